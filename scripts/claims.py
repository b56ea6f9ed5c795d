"""The claims of RAFT and of the README, each with its row of `make reproduce`, or else its longest test."""

from collections import Counter
from typing import NamedTuple

import findings
import polycom_tables
from raft_task_tables import BESIDE_THE_PAPER, RAF
from stated import BERT, Test
from stated_on_berts import OVER_EIGHT
from stated_tests import all_tests
from study_tables import markdown

from actbench.analysis.verdicts import NO_VERDICT
from actbench.report.claims import ClaimRow
from actbench.report.numbers import millions

GAIN_ON_GLUE = 5.71  # RAFT's with 100 examples, in points
ON_CLAIM = {"better": "supported", "differs": "supported", "worse": "refuted"}


class Claim(NamedTuple):
    """A paper's claim and its figure. Our tests of it are those with this subject, in this kind of model."""

    text: str
    published: str
    subject: str
    kind: str
    remark: str = ""  # what the verdict alone would hide

    @property
    def tests(self) -> list[Test]:
        return [test for test in all_tests() if (test.subject, test.model.kind) == (self.subject, self.kind)]

    @property
    def best_test(self) -> Test:
        """The one with the most tokens a parameter; of equals, the one in the larger model."""
        return max(self.tests, key=lambda test: (test.model.tokens_a_parameter, test.model.parameters))


def _remark_on_glue() -> str:
    """Only an interval that includes the draw of the examples can be held against the paper's gain."""
    assert not BESIDE_THE_PAPER.n_shared_draws
    interval = BESIDE_THE_PAPER.as_reported(RAF).interval
    is_ruled_out = interval is not None and interval[1] < GAIN_ON_GLUE
    return "the paper's gain is ruled out at our size" if is_ruled_out else "the paper's gain is not ruled out"


RAF_ON_LOSS = Claim("RAF gives a BERT a lower loss than GELU", "lower", "RAF minus GELU", BERT)
SHAPES = Claim("RAF's shapes differ by layer", "they do", "variance of the shapes between the layers", BERT)
RAF_ON_GLUE = Claim(
    "RAF scores higher on GLUE with 100 examples",
    f"{GAIN_ON_GLUE:+} points",
    f"RAF minus GELU on GLUE with 100 examples, {OVER_EIGHT}",
    BERT,
    _remark_on_glue(),
)
RAF_ON_SQUAD = Claim("RAF scores higher on SQuAD", "+2.05 points", "RAF minus GELU on SQuAD", BERT)
RAFT = [
    RAF_ON_LOSS,
    SHAPES,
    RAF_ON_GLUE,
    Claim("and with all examples", "no verified figure", "RAF minus GELU on GLUE with all examples", BERT),
    RAF_ON_SQUAD,
]
HEADINGS = ["the paper", "ours [95 %]", "verdict", "parameters", "steps"]


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    of_main_job = {row.claim: row for row in findings.rows()}
    of_raft = [[*(of_main_job.get(claim.text) or _row(claim)), _tally(claim.tests)] for claim in RAFT]
    in_readme = [*of_main_job.values(), _row(RAF_ON_GLUE), _row(RAF_ON_SQUAD), _on_sciq()]
    return {
        "RAFT's claim": markdown([*HEADINGS, "all our tests"], of_raft),
        "the claim": markdown(HEADINGS, [list(row) for row in in_readme]),
    }


def _on_sciq() -> ClaimRow:
    claim = next(claim for claim in polycom_tables.rows().study.claims if claim.task == "sciq")
    row = polycom_tables.row_of(claim)
    if polycom_tables.rows().finding(claim).failed_control:
        return row._replace(verdict=f"{NO_VERDICT}: a quarter of the steps scores as high")
    return row


def _row(claim: Claim) -> ClaimRow:
    test = claim.best_test
    its_verdict = f"{_verdict(test)}; {claim.remark}" if claim.remark else _verdict(test)
    parameters, steps = millions(test.model.parameters), f"{test.model.steps:,}"
    return ClaimRow(claim.text, claim.published, test.result, its_verdict, parameters, steps)


def _verdict(test: Test) -> str:
    return ON_CLAIM.get(test.verdict, test.verdict)


def _tally(tests: list[Test]) -> str:
    counts = Counter(test.verdict for test in tests)
    return "only this" if len(tests) == 1 else ", ".join(f"{n} {word}" for word, n in counts.most_common())
