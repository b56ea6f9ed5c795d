"""The usual trial: a first look at short runs, then the long runs that give the verdict.

Its study has every activation at both lengths and both scales. Only the runs that a verdict needs are trained.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace

from actbench.config import Recipe
from actbench.messages import NOTICE, log
from actbench.report.numbers import duration, join, plural
from actbench.study.graph import Graph
from actbench.study.node import Node
from actbench.trial.modes import QUICK
from actbench.trial.request import Trial
from actbench.trial.results.comparison import trial_results
from actbench.trial.results.result import Result
from actbench.trial.results.table import first_look_in_words
from actbench.trial.scales import placed
from actbench.trial.timing import Machine, seconds_by_first_setting

FIRST_LOOK, LONG_RUNS = 0, 1  # among the trial's settings

Train = Callable[[Graph, Sequence[Node]], None]  # takes the part of the study so far, and its nodes that are new


def train_both_lengths(trial: Trial, study: Graph, machine: Machine, train: Train) -> Graph:
    """Trains stage by stage, and returns the part of the study that was needed."""
    part = replace(study, nodes=())

    def stage(index: int, recipes: Sequence[Recipe]) -> dict[str, Result]:
        """Trains these recipes too, and returns the results in that setting by activation."""
        nonlocal part
        known = {node.run.id for node in part.nodes}
        added = [node for node in _nodes(study, recipes) if node.run.id not in known]
        part = replace(part, nodes=(*part.nodes, *added))
        train(part, added)
        return {row.text: row for row in trial_results(trial, part) if row.setting == trial.settings[index].title}

    rows = stage(FIRST_LOOK, _as_written(trial, FIRST_LOOK, trial.specs))
    # Its scale alone can ruin a function, so it gets a second chance before it is stopped.
    if ruined := _hopeless(trial, rows):
        rows = stage(FIRST_LOOK, _rescaled(trial, FIRST_LOOK, ruined))
    stopped = _hopeless(trial, rows)
    if trial.mode is QUICK or (stopped and stopped == trial.asked_about):
        return part
    for line in first_look_in_words(list(rows.values()), study.study.baseline):
        log.log(NOTICE, line)

    going_on = [text for text in trial.specs if text not in stopped]
    rows = stage(LONG_RUNS, _as_written(trial, LONG_RUNS, going_on))
    asked = [text for text in trial.asked_about if text in going_on]
    if differing := [text for text in asked if text not in rows or rows[text].needs_scale_test]:
        rescaled = _rescaled(trial, LONG_RUNS, differing)
        if seconds := seconds_by_first_setting(trial, _nodes(study, rescaled), machine):
            why = f"to tell shape from scale: about {duration(seconds)} more"
            log.log(NOTICE, f"training {join(differing)} at GELU's scale too, {why}")
        stage(LONG_RUNS, rescaled)
    return part


def announce_time(trial: Trial, study: Graph, machine: Machine) -> None:
    """Says how long the unfinished runs take."""

    def seconds(recipes: Sequence[Recipe]) -> float:
        return seconds_by_first_setting(trial, _nodes(study, recipes), machine)

    first_look_s = seconds(_as_written(trial, FIRST_LOOK, trial.specs))
    times = [f"the first look comes after about {duration(first_look_s)}"] if first_look_s else []
    if trial.mode is not QUICK:
        written = _as_written(trial, LONG_RUNS, trial.specs)
        least_s = first_look_s + seconds(written)
        most_s = first_look_s + seconds(written + _rescaled(trial, LONG_RUNS, trial.asked_about))
        if least_s:
            at_most = f", or {duration(most_s)} if scale must be tested too" if most_s > least_s else ""
            times.append(f"the verdict comes after about {duration(least_s)}{at_most}")
    if times:
        log.info(f"with {plural(machine.jobs, 'run')} at a time, {'; '.join(times)}")


def _hopeless(trial: Trial, rows: dict[str, Result]) -> list[str]:
    return [text for text in trial.asked_about if text not in rows or rows[text].is_hopeless]


def _as_written(trial: Trial, index: int, texts: Collection[str]) -> list[Recipe]:
    return [each.written for each in trial.scaled[index] if each.activation in texts]


def _rescaled(trial: Trial, index: int, texts: Collection[str]) -> list[Recipe]:
    """The recipes that show these activations and the baseline at GELU's scale."""
    baseline, *others = trial.scaled[index]
    return [baseline.trained, *(each.trained for each in others if each.activation in texts)]


def _nodes(study: Graph, recipes: Sequence[Recipe]) -> list[Node]:
    """The nodes of all seeds of these recipes."""
    wanted = [(recipe.name, placed(recipe)) for recipe in recipes]
    return [node for node in study.nodes if (node.model, placed(node.plan.recipe)) in wanted]
