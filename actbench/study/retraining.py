"""Explains why a run will be trained although a finished run has the same model, activation and seed."""

from collections import Counter
from contextlib import suppress
from glob import escape

from actbench.config import Recipe
from actbench.errors import BadInput
from actbench.report.numbers import join, plural
from actbench.store import Run
from actbench.store.index import changes
from actbench.study.graph import Graph
from actbench.training.identity import name_prefix
from actbench.training.plan import Plan

HASH = "[0-9a-f]" * 8  # a glob for the hash at the end of a run's name
MAX_KEYS_SHOWN = 3
WITHOUT_EFFECT = "Every such key is part of a run's name, even if it has no effect"


def retraining_notes(graph: Graph) -> list[str]:
    """Returns notes that name the recipe keys in which planned runs differ from the most similar finished runs.

    Runs that have the same activation and differ in the same keys share one note.
    """
    study_folders = {node.plan.folder for node in graph.nodes}
    counts: Counter[tuple[str, tuple[str, ...], bool]] = Counter()
    for node in graph.nodes:
        plan = node.plan
        if not isinstance(plan, Plan) or node.is_waiting or node.run.is_finished:
            continue
        others = set(graph.runs.glob(f"{escape(name_prefix(plan.recipe))}-{HASH}")) - study_folders
        differences = [keys for folder in sorted(others) if (keys := _differing_keys(plan.recipe, Run(folder)))]
        if differences:
            counts[node.activation, min(differences, key=len), bool(plan.model["activation_parameters"])] += 1
    notes = []
    for (activation, keys, has_coefficients), n_runs in counts.items():
        named = join([*keys[:MAX_KEYS_SHOWN], *(["more"] if len(keys) > MAX_KEYS_SHOWN else [])])
        note = f"{activation} is trained again, in {plural(n_runs, 'run')}: the finished runs differ in {named}."
        if not has_coefficients and all(key.startswith("optimizer.activation") for key in keys):
            note += f" {WITHOUT_EFFECT}: {activation} has no coefficients. A class can set its own lr_multiplier."
        notes.append(note)
    return notes


def _differing_keys(recipe: Recipe, run: Run) -> tuple[str, ...]:
    """Returns the keys in which `recipe` differs from the run's recipe; none if the run is unfinished or unreadable."""
    with suppress(BadInput):
        if run.is_finished:
            return tuple(changes(_settings(recipe), _settings(run.recipe)))
    return ()


def _settings(recipe: Recipe) -> dict[str, object]:
    """Returns the recipe's settings for comparison, without logging, checkpointing and the activation's name.

    The name is left out because a finished run records the path of its own copy of the user's file. That path would
    always differ from the one in a planned recipe.
    """
    left_out = {"logging": True, "checkpoint": True, "model": {"activation": {"name"}}}
    return recipe.model_dump(mode="json", exclude=left_out)  # type: ignore[arg-type]
