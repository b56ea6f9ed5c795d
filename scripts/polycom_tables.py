"""The per-task tables of polycom-details.md, from the study polycom-verdicts, in the layout of a study's report."""

import pandas as pd
from study_tables import comparisons_on, markdown, read_rows, results_of, scores_table

from actbench.analysis.quantities import METRICS, Quantity
from actbench.report.spelling import spelled, task_title
from actbench.report.tables.by_task import SUBSET

QUARTER = "SwiGLU, a quarter of the steps"


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    return {
        "loss, nats": _by_task("dense", "loss"),
        "accuracy, %": _by_task("copying", "score"),
        "bits per byte": _by_task("copying", "bits_per_byte"),
        "zero-shot task": _items(),
    }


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


def _items() -> str:
    bigrams = read_rows("zero-shot-baselines").query("baseline == 'bigrams and context'")
    tasks = _follow_ups().drop_duplicates("task").set_index("task")
    lines = []
    for baseline in bigrams.sort_values("task").to_dict("records"):
        task = tasks.loc[baseline["task"]]
        assert (task["items"], task["metric"]) == (baseline["items"], baseline["metric"])
        counts = [f"{task[column]:,.0f}" for column in ("items", "cut_items")]
        scores = [f"{100 * baseline['score']:.1f}", f"{baseline['bits_per_byte']:.3f}"]
        lines.append([_title(baseline["task"]), f"`{task['metric']}`", *counts, *scores])
    headings = ["metric", "items", "truncated items", "bigram accuracy, %", "bigram bits per byte"]
    return markdown(headings, lines)
