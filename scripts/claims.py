"""The claims of RAFT and of the README, each with its row of `make reproduce`, or else its longest test."""

from collections import Counter
from typing import NamedTuple

import findings
import polycom_tables
from raft_task_tables import BESIDE_THE_PAPER, RAF
from stated_tests import BERT, DECODER, OVER_EIGHT, Test, all_tests
from study_tables import markdown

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

POLY_NORM = Claim("PolyNorm has a lower loss than SwiGLU", "−0.019", "PolyNorm minus SwiGLU", DECODER)
POLY_RELU = Claim("PolyReLU has a lower loss than SwiGLU", "−0.012", "PolyReLU minus SwiGLU", DECODER)
IN_README = [RAF_ON_LOSS, SHAPES, POLY_NORM, POLY_RELU, RAF_ON_GLUE, RAF_ON_SQUAD]


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    return {
        "RAFT's claim": _table(RAFT, with_others=True),
        "the claim": _table(IN_README, with_others=False) + _on_sciq(),
    }


def _on_sciq() -> str:
    claim = next(claim for claim in polycom_tables.claims() if claim.task == "sciq")
    row = polycom_tables.row_of(claim)
    if polycom_tables.rows().finding(claim).failed_control:
        row = row._replace(verdict="no verdict: a quarter of the steps scores as high")
    return f"| {' | '.join(row)} |\n"


def _table(claims: list[Claim], *, with_others: bool) -> str:
    headings = ["the paper", "ours [95 %]", "verdict", "parameters", "steps"]
    if with_others:
        headings += ["all our tests"]
    of_main_job = {row.claim: row for row in findings.rows()}
    assert of_main_job.keys() <= {claim.text for claim in IN_README}, "the README has every claim of the main job"
    lines = []
    for claim in claims:
        cells = list(of_main_job.get(claim.text) or _row(claim))
        if with_others:
            cells.append(_tally(claim.tests))
        lines.append(cells)
    return markdown(headings, lines)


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
