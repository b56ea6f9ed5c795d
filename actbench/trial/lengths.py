"""The default trial: short runs for an early result, then the long runs that give the verdict.

The study lists every activation at both lengths, unscaled and scale-matched, but only the runs that a verdict needs are
trained. A *node* is one planned run in the study's job graph.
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
from actbench.trial.results.table import short_runs_in_words
from actbench.trial.scales import placed
from actbench.trial.timing import Machine, seconds_by_first_setting

SHORT_RUNS, LONG_RUNS = 0, 1  # indices into the trial's settings

Train = Callable[[Graph, Sequence[Node]], None]  # takes the graph of all stages so far, and its new nodes


def train_both_lengths(trial: Trial, study: Graph, machine: Machine, train: Train) -> Graph:
    """Trains stage by stage, and returns the part of the study that was needed."""
    part = replace(study, nodes=())

    def stage(index: int, recipes: Sequence[Recipe]) -> dict[str, Result]:
        """Adds and trains these recipes. Returns the results in setting `index`, keyed by activation."""
        nonlocal part
        known = {node.run.id for node in part.nodes}
        added = [node for node in _nodes(study, recipes) if node.run.id not in known]
        part = replace(part, nodes=(*part.nodes, *added))
        train(part, added)
        return {row.text: row for row in trial_results(trial, part) if row.setting == trial.settings[index].title}

    rows = stage(SHORT_RUNS, _unscaled(trial, SHORT_RUNS, trial.specs))
    # A bad scale alone can make a function fail, so retry it scale-matched before stopping it.
    if far_behind := _hopeless(trial, rows):
        rows = stage(SHORT_RUNS, _rescaled(trial, SHORT_RUNS, far_behind))
    stopped = _hopeless(trial, rows)
    if trial.mode is QUICK or (stopped and stopped == trial.candidates):
        return part
    for line in short_runs_in_words(list(rows.values()), study.study.baseline):
        log.log(NOTICE, line)

    remaining = [text for text in trial.specs if text not in stopped]
    rows = stage(LONG_RUNS, _unscaled(trial, LONG_RUNS, remaining))
    candidates = [text for text in trial.candidates if text in remaining]
    if differing := [text for text in candidates if text not in rows or rows[text].needs_scale_test]:
        rescaled = _rescaled(trial, LONG_RUNS, differing)
        if seconds := seconds_by_first_setting(trial, _nodes(study, rescaled), machine):
            why = f"to separate the effects of shape and scale: about {duration(seconds)} more"
            log.log(NOTICE, f"also training {join(differing)} scale-matched, {why}")
        stage(LONG_RUNS, rescaled)
    return part


def announce_time(trial: Trial, study: Graph, machine: Machine) -> None:
    """Logs the estimated time of the unfinished runs."""

    def seconds(recipes: Sequence[Recipe]) -> float:
        return seconds_by_first_setting(trial, _nodes(study, recipes), machine)

    short_s = seconds(_unscaled(trial, SHORT_RUNS, trial.specs))
    times = [f"the short runs take about {duration(short_s)}"] if short_s else []
    if trial.mode is not QUICK:
        unscaled = _unscaled(trial, LONG_RUNS, trial.specs)
        least_s = short_s + seconds(unscaled)
        most_s = short_s + seconds(unscaled + _rescaled(trial, LONG_RUNS, trial.candidates))
        if least_s:
            at_most = f", or {duration(most_s)} if scale-matched runs are needed too" if most_s > least_s else ""
            times.append(f"the verdict comes after about {duration(least_s)}{at_most}")
    if times:
        log.info(f"with {plural(machine.jobs, 'run')} at a time, {'; '.join(times)}")


def _hopeless(trial: Trial, rows: dict[str, Result]) -> list[str]:
    return [text for text in trial.candidates if text not in rows or rows[text].is_hopeless]


def _unscaled(trial: Trial, index: int, texts: Collection[str]) -> list[Recipe]:
    return [each.written for each in trial.scaled[index] if each.activation in texts]


def _rescaled(trial: Trial, index: int, texts: Collection[str]) -> list[Recipe]:
    """Returns the scale-matched recipes of the baseline and these activations."""
    baseline, *others = trial.scaled[index]
    return [baseline.trained, *(each.trained for each in others if each.activation in texts)]


def _nodes(study: Graph, recipes: Sequence[Recipe]) -> list[Node]:
    """Returns the study's nodes for these recipes, with all seeds."""
    wanted = [(recipe.name, placed(recipe)) for recipe in recipes]
    return [node for node in study.nodes if (node.model, placed(node.plan.recipe)) in wanted]
