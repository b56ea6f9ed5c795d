"""A study's progress, read from the runs on disk: one line per pre-training run and per downstream job."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from actbench.config import Recipe
from actbench.store import Run
from actbench.study.follow_ups import FollowUp, expected_runs
from actbench.study.graph import Graph
from actbench.study.labels import run_labels
from actbench.study.node import Node

# A run is "waiting" until its parent run or its tuning runs have ended.
State = Literal["finished", "running", "failed", "interrupted", "to do", "waiting"]


@dataclass(frozen=True)
class Progress:
    """The progress of a pre-training run (in steps), a downstream job (in runs), or function approximation (in fits).

    Function approximation fits small networks to smooth functions.

    `label` distinguishes runs whose names differ only in the hash. `total` is None for a budget in minutes. `loss` is
    the validation loss of a finished run, and the last training loss otherwise. `failed` maps the ids of failed runs to
    their reasons.
    """

    title: str
    state: State
    done: int
    total: int | None
    loss: float | None = None
    tokens_per_second: float | None = None
    seconds_left: float | None = None
    failed: dict[str, str] | None = None
    label: str = ""


def status(graph: Graph) -> list[Progress]:
    """Returns a line for each pre-training run, followed by its downstream jobs. Function approximation comes last."""
    return [line for group in status_by_node(graph) for line in group]


def status_by_node(graph: Graph) -> list[list[Progress]]:
    """Groups the lines of `status`: one group per pre-training run (node), then one for function approximation."""
    groups = []
    labels = run_labels({node.run.id: node.plan.recipe for node in graph.nodes})
    for node in graph.nodes:
        label = labels[node.run.id]
        if node.is_waiting:
            line = Progress(node.run.id.rpartition("-")[0], "waiting", 0, node.plan.recipe.total_steps, label=label)
        else:
            line = _pretraining(node.run, node.plan.recipe, label)
        finished = line.state == "finished"
        groups.append([line, *(_follow_up(graph, node, follow_up, finished) for follow_up in node.follow_ups)])
    if graph.study.approximation is not None:
        from actbench.analysis.approximation import stored_fits

        fits = stored_fits(graph.study.approximation, graph.runs)
        state: State = "finished" if len(fits.fits) == fits.requested else "to do"
        groups.append([Progress("approximation", state, len(fits.fits), fits.requested)])
    return groups


def _pretraining(run: Run, recipe: Recipe, label: str) -> Progress:
    state = _state(run)
    if state == "finished":
        if run.imported:
            return Progress(run.id, state, 0, 0, label=label)
        steps, loss, speed = run.summary["steps"], run.summary["validation_loss"], run.summary["tokens_per_second"]
        return Progress(run.id, state, steps, steps, loss, speed, label=label)
    failed = {run.id: run.failure} if state == "failed" else None
    logged = [row for row in run.metrics() if row["kind"] == "train"]
    if not logged:
        return Progress(run.id, state, 0, recipe.total_steps, failed=failed, label=label)
    last = logged[-1]
    speed = last["tokens_per_second"]
    seconds = None
    if state == "running" and recipe.budget.minutes is not None:
        seconds = max(0.0, 60 * recipe.budget.minutes - float(last["seconds"]))
    elif state == "running" and recipe.total_steps is not None and speed:
        seconds = float((recipe.total_steps - last["step"]) * recipe.tokens_per_step / speed)
    return Progress(run.id, state, last["step"], recipe.total_steps, last["loss"], speed, seconds, failed, label)


def _follow_up(graph: Graph, node: Node, follow_up: FollowUp, parent_finished: bool) -> Progress:
    title = f"  {graph.titles[follow_up]}"
    total = len(expected_runs(follow_up, node.plan.recipe))
    if not parent_finished:
        return Progress(title, "waiting", 0, total)
    states = {run: _state(run) for run in graph.follow_up_runs(node, follow_up)}
    failed = {run.id: run.failure for run, state in states.items() if state == "failed"}
    done = list(states.values()).count("finished")
    return Progress(title, _combined_state(list(states.values())), done, max(len(states), total), failed=failed or None)


def _combined_state(states: Sequence[State]) -> State:
    if "running" in states:
        return "running"
    if "interrupted" in states or {"finished", "to do"} <= set(states):
        return "interrupted"
    if "failed" in states:
        return "failed"
    return "to do" if "to do" in states else "finished"


def _state(run: Run) -> State:
    return run.status if run.folder.exists() else "to do"
