"""Two runs side by side: settings, machines, data and results, and whether the runs are a pair.

Two runs are a pair if they have the same seeds, and differ only in the activation or its settings (the "treatment" of
cohorts.py).
"""

from collections.abc import Mapping, Sequence
from typing import TypedDict

from actbench.analysis.cohorts import cohorts, finetune_settings, run_setup, seed_key
from actbench.analysis.grids import tuning_mode
from actbench.analysis.labels import label, without_attention
from actbench.config.placement import placement
from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.index import changes, flat


class Differing(TypedDict):
    """A dotted key whose values differ; None where a run lacks it."""

    key: str
    a: object
    b: object


class NumberPair(TypedDict):
    """A number that both runs have, and b minus a."""

    key: str
    a: float
    b: float
    difference: float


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
    results: list[NumberPair]
    validation: list[NumberPair]  # the loss by step


def side_by_side(a: Run, b: Run) -> SideBySide:
    """Compares two runs, finished or not. Raises BadInput if both are the same run, or a record is damaged."""
    if a.folder.resolve() == b.folder.resolve():
        raise BadInput(Problem(f"{a.id} is the same run twice"))
    is_pair, why = _pair(a, b)
    unfinished = [f"{run.id} is not finished ({run.status})" for run in (a, b) if not run.is_finished]
    mismatched = _mismatched_validation_sets(a, b)
    notes = [f"validation set {name} is a different corpus in each run" for name in mismatched]
    length_a, length_b = _measured_length(a), _measured_length(b)
    if length_a and length_b and length_a != length_b:
        notes.append(f"their losses are on sequences of {length_a} and {length_b} tokens, and so not comparable")
    incomparable = tuple(f"validation_sets.{name}." for name in mismatched)
    results = _number_pairs(_results(a), _results(b))
    data_a, data_b = a.info["data"]["hash"], b.info["data"]["hash"]
    return {
        "a": a.id,
        "b": b.id,
        "pair": is_pair,
        "why": "; ".join([why, *unfinished, *notes]),
        "recipe": differing(settings_of_run(a), settings_of_run(b)),
        "environment": differing(_machine(a), _machine(b)),
        "data": {"a": data_a, "b": data_b, "same": data_a == data_b},
        "results": [row for row in results if not row["key"].startswith(incomparable)],
        "validation": _number_pairs(_validation_losses(a), _validation_losses(b)),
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
    return [{"key": key, "a": of_a, "b": of_b} for key, (of_a, of_b) in changes(a, b).items()]


def unshared_keys(a: Run, b: Run, chosen: Sequence[str] = ()) -> list[str]:
    """Returns the keys, such as "data", that a pair must share but these runs do not. Ignores the `chosen` keys."""
    return [key.removeprefix("recipe.") for key in changes(run_setup(a, chosen), run_setup(b, chosen))]


def _pair(a: Run, b: Run) -> tuple[bool, str]:
    """Returns whether the runs differ in the activation's treatment alone, and the reason."""
    why_not = _why_no_pair(a, b)
    if why_not:
        return False, f"not a pair: {why_not}"
    same_model = "parent" in a.info and a.info["parent"] == b.info["parent"]
    if tuning_mode(a) != tuning_mode(b):
        what = "what is tuned alone" if same_model else "the activation and what is tuned"
        return True, f"a pair: they differ in {what}"
    if same_model:
        return True, "a pair: they differ in how the activation's coefficients are fine-tuned"
    what = _activation_or_attention(a, b)
    if a.recipe.budget.minutes is not None:
        return True, f"a pair by time: they differ in {what}, and so in the steps that fit the time budget"
    return True, f"a pair: they differ in {what} alone"


def _activation_or_attention(a: Run, b: Run) -> str:
    if a.recipe.model.attention == b.recipe.model.attention:
        return "the activation"
    if a.recipe.model.has_feed_forward and without_attention(label(a)) != without_attention(label(b)):
        return "the activation and the attention"
    return "the attention"


def _why_no_pair(a: Run, b: Run) -> str:
    """Returns the reason why the runs are not a pair, or "" if they are."""
    groups = cohorts([a, b])
    if len(groups) > 1:
        return f"they also differ in {', '.join(unshared_keys(a, b))}"
    same_seeds = seed_key(a) == seed_key(b)
    if len(groups[0].variants) == 1:
        return "one activation, trained twice" if same_seeds else "one activation, with other seeds"
    if not same_seeds:
        return "the seeds differ too"
    if a.info["recipe"]["model"].get("ffn_in_std") == "as_released" and _rational_slots(a) != _rational_slots(b):
        return "their feed-forward weights are initialised at different scales, as in RAFT's code"
    return ""


def _rational_slots(run: Run) -> list[str]:
    return [slot for slot, spec in placement(run.recipe.model).items() if spec.name == "raf"]


def _mismatched_validation_sets(a: Run, b: Run) -> list[str]:
    """Returns the names of validation sets that refer to different corpora in the two runs."""
    sets_a = a.info["data"].get("validation_sets", {})
    sets_b = b.info["data"].get("validation_sets", {})
    return [name for name in sets_a if name in sets_b and sets_a[name]["hash"] != sets_b[name]["hash"]]


def _measured_length(run: Run) -> int | None:
    """Returns the sequence length at which a finished run's loss was measured; None if it has no such loss."""
    if not run.is_finished or run.measure not in ("pretrain", "evaluate"):
        return None
    return run.summary.get("length", run.recipe.batch.length)


def _machine(run: Run) -> dict[str, object]:
    return {"hardware": run.info["hardware"], "environment": run.info["environment"]}


def _results(run: Run) -> dict[str, float]:
    """Returns the numbers of a finished run's summary, by dotted key."""
    if not run.is_finished:
        return {}
    return {key: value for key, value in flat(run.summary) if type(value) in (int, float)}


def _validation_losses(run: Run) -> dict[str, float]:
    return {str(row["step"]): row["loss"] for row in run.metrics() if row["kind"] == "validation"}


def _number_pairs(a: Mapping[str, float], b: Mapping[str, float]) -> list[NumberPair]:
    return [{"key": key, "a": a[key], "b": b[key], "difference": b[key] - a[key]} for key in a if key in b]
