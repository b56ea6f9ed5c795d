"""Two runs side by side: settings, machines, data and results, and whether the runs are a pair."""

from typing import Any

from actbench.analysis.cohorts import cohorts, data_hash, finetune_settings, seed_key, setup
from actbench.config.finetuning import FULL
from actbench.config.placement import placement
from actbench.errors import BadInput, Problem
from actbench.store import Run
from actbench.store.index import flat


def compare(a: Run, b: Run) -> dict[str, Any]:
    """Compares two runs, finished or not, as JSON data; `why` explains why they are or are not a pair.

    Raises BadInput if both are the same run, or a record is damaged.
    """
    if a.folder.resolve() == b.folder.resolve():
        raise BadInput(Problem(f"{a.id} is the same run twice"))
    pair, why = _pair(a, b)
    unfinished = [f"{run.id} is not finished ({run.status})" for run in (a, b) if run.manifest is None]
    machines = ({key: run.info.get(key, {}) for key in ("hardware", "environment")} for run in (a, b))
    summaries = (dict(flat(run.summary)) if run.manifest else {} for run in (a, b))
    losses = ({str(row["step"]): row["loss"] for row in run.metrics() if row["kind"] == "validation"} for run in (a, b))
    sets_a, sets_b = (run.info["data"].get("validation_sets", {}) for run in (a, b))
    mismatched = [name for name in sets_a if name in sets_b and sets_a[name]["hash"] != sets_b[name]["hash"]]
    notes = [f"validation set {name} is another text in each" for name in mismatched]
    excluded_keys = tuple(f"validation_sets.{name}." for name in mismatched)
    return {
        "a": a.id,
        "b": b.id,
        "pair": pair,
        "why": "; ".join([why, *unfinished, *notes]),
        "recipe": differing(settings_of_run(a), settings_of_run(b)),
        "environment": differing(*machines),
        "data": {"a": data_hash(a), "b": data_hash(b), "same": data_hash(a) == data_hash(b)},
        "results": [row for row in _numeric_differences(*summaries) if not row["key"].startswith(excluded_keys)],
        "validation": _numeric_differences(*losses),
    }


def settings_of_run(run: Run) -> dict[str, Any]:
    """Returns the recipe, plus a fine-tuned run's task, seed and settings, with the defaults in effect when it ran.

    Raises BadInput for a record from another version of actbench.
    """
    settings = run.recipe.model_dump(mode="json")
    settings |= {key: run.info[key] for key in ("task", "finetune", "finetune_seed") if key in run.info}
    if "finetune" in settings:
        settings["finetune"] = finetune_settings(run)
    return settings


def differing(a: dict[str, Any], b: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns {"key", "a", "b"} for each dotted key of nested data whose values differ; None where one has none."""
    flat_a, flat_b = dict(flat(a)), dict(flat(b))
    keys = dict.fromkeys([*flat_a, *flat_b])
    return [{"key": k, "a": flat_a.get(k), "b": flat_b.get(k)} for k in keys if flat_a.get(k) != flat_b.get(k)]


def _pair(a: Run, b: Run) -> tuple[bool, str]:
    """Returns whether the runs differ in the activation's treatment alone, and the reason."""
    groups = cohorts([a, b])
    if len(groups) > 1:
        keys = [row["key"].removeprefix("recipe.") for row in differing(setup(a), setup(b))]
        return False, f"not a pair: they also differ in {', '.join(keys)}"
    same_seeds = seed_key(a) == seed_key(b)
    if len(groups[0].variants) == 1:
        return False, f"not a pair: one activation, {'trained twice' if same_seeds else 'with other seeds'}"
    if not same_seeds:
        return False, "not a pair: the seeds differ too"
    rational = {tuple(spec.name == "raf" for spec in placement(run.recipe.model).values()) for run in (a, b)}
    if a.info["recipe"]["model"].get("ffn_in_std") == "as_released" and len(rational) > 1:
        return False, "not a pair: their feed-forward weights are initialised at different scales, as in RAFT's code"
    same_model = "parent" in a.info and a.info["parent"] == b.info["parent"]
    if len({finetune_settings(run).get("tune", FULL) for run in (a, b)}) == 1:
        if same_model:
            return True, "a pair: they differ in how the activation's coefficients are fine-tuned"
        if a.recipe.budget.minutes is not None:
            return True, "a pair by time: they differ in the activation, and so in the steps that fit their minutes"
        return True, "a pair: they differ in the activation alone"
    return True, f"a pair: they differ in {'what is tuned alone' if same_model else 'the activation and what is tuned'}"


def _numeric_differences(a: dict[str, Any], b: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns a row for each numeric key that both have: the two values, and b minus a."""
    keys = [key for key in a if key in b and {type(a[key]), type(b[key])} <= {int, float}]
    return [{"key": key, "a": a[key], "b": b[key], "difference": b[key] - a[key]} for key in keys]
