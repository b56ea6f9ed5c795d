"""The table of zero-shot accuracy in polycom.md, from the study polycom-verdicts, in the layout of a study's report."""

import pandas as pd
from study_tables import comparisons_on, read_rows, results_of, scores_table

from actbench.analysis.quantities import METRICS, Quantity
from actbench.report.spelling import spelled, task_title
from actbench.report.tables.by_task import SUBSET

QUARTER = "SwiGLU, a quarter of the steps"


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {"accuracy, %": _by_task("copying", "score")}


def _follow_ups() -> pd.DataFrame:
    return read_rows("polycom-verdicts-follow-ups")


def _title(task: str) -> str:
    is_subset = task in set(_follow_ups().query("subset == True")["task"])
    return task_title(task) + (SUBSET if is_subset else "")


def _by_task(model: str, quantity: Quantity) -> str:
    measured = _follow_ups().dropna(subset=quantity)
    of_model = measured[measured["model"] == model]
    results = {spelled(name): results_of(rows, quantity) for name, rows in of_model.groupby("activation")}
    results = {"SwiGLU": results["SwiGLU"], **results}
    _, *others = results
    results[QUARTER] = results_of(measured[measured["model"] == f"{model}-quarter"], quantity)
    metric = METRICS[quantity]
    (control,) = comparisons_on(results, [(QUARTER, "SwiGLU")], metric).values()
    comparisons = [control]
    for name in others:
        comparisons += comparisons_on(results, [(name, "SwiGLU")], metric, control=control).values()
    return scores_table(metric, {task: _title(task) for task in sorted(results["SwiGLU"])}, results, comparisons)
