"""The tables of PolyCom's page, made by the report's own code from the rows of the study polycom-verdicts."""

from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from pathlib import Path

import pandas as pd
from collected import Collected, Measure
from study_tables import RESULTS, markdown

from actbench.analysis.claims import Claim
from actbench.analysis.statistics import Difference
from actbench.analysis.suites import TEXTS, ZERO_SHOT
from actbench.analysis.verdicts import NO_VERDICT, in_words
from actbench.report.claims import ClaimRow, claim_row
from actbench.report.numbers import difference_cell
from actbench.report.quantities import WORDINGS, measured
from actbench.report.spelling import spelled, task_title
from actbench.report.tables.by_task import SUBSET, task_table, verdict_on

STUDY = "polycom-verdicts"
MEANS = {  # by the first heading of their tables
    "loss, nats": Measure("dense", "loss", TEXTS),
    "accuracy, %": Measure("copying", "score", ZERO_SHOT),
    "bits per byte": Measure("copying", "bits_per_byte", ZERO_SHOT),
}
INSIDE = [Measure("dense", "rank_up"), Measure("dense", "rank_down"), Measure("dense", "similarity")]
PAIRS = [(name, rival) for rival in ("swiglu", "gelu") for name in ("poly_norm", "poly_relu")]


@cache
def rows() -> Collected:
    return Collected(Path(STUDY))


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    headings = ["the paper", "ours [95 %]", "verdict", "parameters", "steps"]
    return {
        "PolyCom's claim": markdown(headings, [list(row_of(claim)) for claim in rows().study.claims]),
        **{heading: _by_task(measure) for heading, measure in MEANS.items()},
        "zero-shot task": _items(),
        "difference in": _all_pairs(),
    }


def row_of(claim: Claim) -> ClaimRow:
    """The claim's cells. Its verdict says what the report has in notes."""
    finding = rows().finding(claim)
    row = claim_row(claim, [finding], [rows().training(claim)])
    verdict = row.verdict
    if finding.failed_control:
        control = finding.failed_control.difference
        amount = difference_cell(control, WORDINGS[claim.quantity].scale.digits)
        verdict = f"{NO_VERDICT}: a quarter of the steps is not surely worse, at {amount}"
    if finding.holds_paper is not None:
        verdict += f"; our interval {'holds' if finding.holds_paper else 'excludes'} the paper's figure"
    return row._replace(claim=row.claim + (" (a subset)" if claim.task in _subsets() else ""), verdict=verdict)


def _subsets() -> set[str]:
    return set(rows().follow_ups.query("subset == True")["task"])


def _title(task: str) -> str:
    return task_title(task) + (SUBSET if task in _subsets() else "")


def _by_task(measure: Measure) -> str:
    headings = {task: _title(task) for task in rows().tasks(measure)}
    shown = [replace(row, label=spelled(row.label)) for row in rows().task_rows(measure)]
    shown[-1] = replace(shown[-1], label="a quarter of the steps")
    table = task_table("", "", headings, shown, WORDINGS[measure.quantity].scale)
    return table.to_markdown().partition("| activation ")[2]


def _items() -> str:
    bigrams = pd.read_csv(RESULTS / "zero-shot-baselines.csv").query("baseline == 'bigrams and context'")
    tasks = rows().follow_ups.drop_duplicates("task").set_index("task")
    lines = []
    for baseline in bigrams.sort_values("task").to_dict("records"):
        task = tasks.loc[baseline["task"]]
        assert (task["items"], task["metric"]) == (baseline["items"], baseline["metric"])
        counts = [f"{task[column]:,.0f}" for column in ("items", "cut_items")]
        scores = [f"{100 * baseline['score']:.1f}", f"{baseline['bits_per_byte']:.3f}"]
        lines.append([_title(baseline["task"]), f"`{task['metric']}`", *counts, *scores])
    headings = ["metric", "items", "cut to fit the context", "bigrams: accuracy, %", "bigrams: bits per byte"]
    return markdown(headings, lines)


def _all_pairs() -> str:
    lines = []
    for measure in _measures():
        control, differences = rows().control(measure), rows().differences(measure)
        assert control is not None
        task = measure.task and _title(measure.task)
        cells = [_cell(differences[pair], measure, has_verdict=control.is_passed) for pair in PAIRS]
        name = measured(measure.quantity, task) + (" of the copying decoder" if measure == Measure("copying") else "")
        lines.append([name, _cell(control.difference, measure, has_verdict=True), *cells])
    pairs = [spelled(f"{name} minus {rival}") for name, rival in PAIRS]
    return markdown(["a quarter of the steps minus all", *pairs], lines)


def _measures() -> Iterator[Measure]:
    yield from (Measure("dense"), Measure("copying"))
    for mean in MEANS.values():
        yield from (mean._replace(task=task) for task in rows().tasks(mean))
        yield mean
    yield from INSIDE


def _cell(difference: Difference, measure: Measure, *, has_verdict: bool) -> str:
    scale = WORDINGS[measure.quantity].scale
    verdict = in_words(verdict_on(difference, scale)) if has_verdict else NO_VERDICT
    return f"{difference_cell(difference, scale.digits - 1)} {verdict}"
