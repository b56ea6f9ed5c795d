"""Two runs side by side: settings, machines, data and results, and whether the runs are a pair.

Two runs are a pair if they have the same seeds, and differ only in the activation or its settings (the "treatment" of
cohorts.py).
"""

from collections.abc import Mapping, Sequence
from typing import NotRequired, TypedDict

from actbench.analysis.cohorts import cohorts, finetune_settings, run_setup, seed_key
from actbench.analysis.labels import label
from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.index import changes


class Differing(TypedDict):
    """A dotted key whose values differ; None where a run lacks it. Two numbers have a `difference`, b minus a."""

    key: str
    a: object
    b: object
    difference: NotRequired[float]


class DataHashes(TypedDict):
    a: str
    b: str
    same: bool


class SideBySide(TypedDict):
    """Two runs, as `actbench runs compare --json` shows them."""

    a: str
    b: str
    pair: bool
    why: str  # why the runs are or are not a pair
    recipe: list[Differing]
    environment: list[Differing]
    data: DataHashes
    results: list[Differing]


def side_by_side(a: Run, b: Run) -> SideBySide:
    """Compares two runs, finished or not. Raises BadInput if both are the same run, or a record is damaged."""
    if a.folder.resolve() == b.folder.resolve():
        raise BadInput(Problem(f"{a.id} is the same run twice"))
    why_not = _why_no_pair(a, b)
    why = f"not a pair: {why_not}" if why_not else f"a pair: {label(b)} against {label(a)}"
    unfinished = [f"{run.id} is not finished ({run.status})" for run in (a, b) if not run.is_finished]
    data_a, data_b = a.info["data"]["hash"], b.info["data"]["hash"]
    return {
        "a": a.id,
        "b": b.id,
        "pair": not why_not,
        "why": "; ".join([why, *unfinished]),
        "recipe": differing(settings_of_run(a), settings_of_run(b)),
        "environment": differing(_machine(a), _machine(b)),
        "data": {"a": data_a, "b": data_b, "same": data_a == data_b},
        "results": [row for row in differing(_results(a), _results(b)) if "difference" in row],
    }


def settings_of_run(run: Run) -> dict[str, object]:
    """Returns the recipe, plus a fine-tuned run's task, seed and settings, with the defaults in effect when it ran.

    Raises BadInput for a record from another version of actbench.
    """
    settings = run.recipe.model_dump(mode="json")
    if "task" in run.info:
        settings["task"] = run.info["task"]
    if "finetune" in run.info:
        settings["finetune"] = finetune_settings(run)
    if "finetune_seed" in run.info:
        settings["finetune_seed"] = run.info["finetune_seed"]
    return settings


def differing(a: Mapping[str, object], b: Mapping[str, object]) -> list[Differing]:
    """Returns each dotted key of nested data whose values differ."""
    rows = []
    for key, (of_a, of_b) in changes(a, b).items():
        rows.append(Differing(key=key, a=of_a, b=of_b))
        if {type(of_a), type(of_b)} <= {int, float}:
            rows[-1]["difference"] = of_b - of_a
    return rows


def unshared_keys(a: Run, b: Run, chosen: Sequence[str] = ()) -> list[str]:
    """Returns the keys, such as "data", that a pair must share but these runs do not. Ignores the `chosen` keys."""
    return [key.removeprefix("recipe.") for key in changes(run_setup(a, chosen), run_setup(b, chosen))]


def _why_no_pair(a: Run, b: Run) -> str:
    """Returns the reason why the runs are not a pair, or "" if they are."""
    groups = cohorts([a, b])
    if len(groups) > 1:
        return f"they also differ in {', '.join(unshared_keys(a, b))}"
    same_seeds = seed_key(a) == seed_key(b)
    if len(groups[0].variants) == 1:
        return "one activation, trained twice" if same_seeds else "one activation, with other seeds"
    return "" if same_seeds else "the seeds differ too"


def _machine(run: Run) -> dict[str, object]:
    return {"hardware": run.info["hardware"], "environment": run.info["environment"]}


def _results(run: Run) -> dict[str, object]:
    """Returns a finished run's summary, without the validation sets, whose names may stand for other corpora."""
    return {key: value for key, value in run.summary.items() if key != "validation_sets"} if run.is_finished else {}
