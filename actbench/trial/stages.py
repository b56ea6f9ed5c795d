"""Runs a trial's study in stages. The results of one stage decide which runs the next one needs.

The study file lists every activation in every model, unscaled and scale-matched. A *node* is one planned run in it.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, replace

from actbench.analysis.trials import is_gain, is_loss, needs_scale_matching
from actbench.messages import NOTICE, log
from actbench.report.numbers import difference_cell, duration, join
from actbench.report.tables.comparisons import differences_table
from actbench.report.tables.table import Table
from actbench.study import launchers
from actbench.study.graph import Graph
from actbench.study.launchers.local import LocalLauncher
from actbench.study.node import Node
from actbench.study.pairing import check_device
from actbench.study.run import STOPPED, Outcome, current_results, run_study
from actbench.study.scheduler import Scheduler, TaskEnded
from actbench.study.shorter import why_not_shortened
from actbench.trial.machine import Machine
from actbench.trial.request import Trial
from actbench.trial.results import Result, nodes_of, results_of
from actbench.trial.timing import seconds_of_runs, seconds_of_step

SHORT, LONG = 0, 1  # indices into the default trial's settings


@dataclass(frozen=True)
class TrialProgress:
    """A trial's number of finished runs and its tables so far. `failure` is the latest run's error, if it failed."""

    finished: int
    total: int
    tables: Sequence[Table]
    failure: str = ""


class Stages:
    """Trains the runs of `study` that a verdict needs. `needed` is the part that has been chosen so far."""

    def __init__(
        self, trial: Trial, study: Graph, machine: Machine, on_progress: Callable[[TrialProgress], None] | None
    ):
        self.trial, self.study, self.machine, self.on_progress = trial, study, machine, on_progress
        self.needed = replace(study, nodes=())

    def run(self) -> Outcome:
        """Trains all stages, and then writes the report on their runs."""
        if self.machine.is_local:
            check_device(self.study)
        if self.trial.has_first_look:
            self._train_both_lengths()
        elif self.trial.ladder:
            self._climb()
        else:
            if self.trial.thorough:
                self._announce("training and tuning", self.study.nodes)
            self.needed = self.study
        # Failed runs are retried once in each command, and the stages have already retried theirs.
        is_one_stage = self.needed is self.study
        if is_one_stage:
            self._show_progress()
        launcher = self.machine.open_launcher(self.needed)
        return run_study(self.needed, launcher, retry=is_one_stage, on_progress=self._task_ended)

    def _train_both_lengths(self) -> None:
        """The default trial: short runs, then long runs, and more long runs where there is a difference."""
        everything = list(self.trial.specs)
        short = self._unscaled(SHORT, everything)
        self._announce("the short runs", short)
        if not self.trial.quick:
            self._announce("the long runs", self._unscaled(LONG, everything))
        results = self._train(SHORT, short)
        # A bad scale alone can make a function fail, so try it scale-matched before stopping it.
        if behind := [result.text for result in results if result.is_hopeless]:
            results = self._train(SHORT, self._matched(SHORT, behind))
        stopped = [result.text for result in results if result.is_hopeless]
        if self.trial.quick or (stopped and stopped == self.trial.candidates):
            return
        for row in filter(None, (result.as_written for result in results)):
            log.log(NOTICE, f"early result: {row.activation} minus {row.against} is {difference_cell(row)}")
        results = self._train(LONG, self._unscaled(LONG, [text for text in everything if text not in stopped]))
        distinct = [result for result in results if not result.is_rescaled_baseline]
        if differing := [result.text for result in distinct if any(map(needs_scale_matching, result.comparisons))]:
            matched = self._matched(LONG, differing)
            self._announce(f"the scale-matched runs of {join(differing)}", matched)
            self._train(LONG, matched)
        has_gain = any(result.as_written and is_gain(result.as_written) for result in distinct)
        if has_gain and not why_not_shortened(self.trial.recipes[LONG]):  # `run` trains the runs that this adds
            log.log(NOTICE, "training the baseline on fewer tokens too, for the effective speed-up")
            study = self.needed.study.model_copy(update={"exchange_rate": True})
            self.needed = replace(self.needed, study=study).extended()

    def _climb(self) -> None:
        """`--ladder`: one model size after another, each without the candidates that have lost in a smaller one."""
        for recipe in self.trial.recipes:
            self._announce(recipe.name, [node for node in self.study.nodes if node.model == recipe.name])
        remaining = list(self.trial.specs)
        for index in range(len(self.trial.settings)):
            results = self._train(index, self._unscaled(index, remaining) + self._matched(index, remaining))
            stopped = [result.text for result in results if not _may_win(result)]
            if len(stopped) == len(results):
                return
            remaining = [text for text in remaining if text not in stopped]

    def _unscaled(self, index: int, texts: Collection[str]) -> list[Node]:
        """Returns the unscaled runs of these activations in a setting."""
        return nodes_of(self.study, [each.written for each in self.trial.scaled[index] if each.activation in texts])

    def _matched(self, index: int, texts: Collection[str]) -> list[Node]:
        """Returns the scale-matched runs of the baseline and these activations in a setting."""
        baseline, *others = self.trial.scaled[index]
        return nodes_of(self.study, [baseline.trained, *(each.trained for each in others if each.activation in texts)])

    def _announce(self, what: str, nodes: Sequence[Node]) -> None:
        """Logs the estimated time of the unfinished nodes, if there are any."""
        seconds = 0.0
        for setting in self.trial.settings:
            if n_runs := sum(node.model == setting.recipe.name and not node.run.is_finished for node in nodes):
                step_s = seconds_of_step(self.trial, setting, self.machine)
                seconds += seconds_of_runs(setting.recipe, n_runs, step_s, self.machine)
        if seconds:
            log.log(NOTICE, f"{what} will take about {duration(seconds)}")

    def _train(self, index: int, nodes: Sequence[Node]) -> list[Result]:
        """Trains the nodes that no earlier stage had, and returns the candidates' results in setting `index`."""
        known = {node.run.id for node in self.needed.nodes}
        added = {node.run.id: node for node in nodes if node.run.id not in known}
        if added:
            stage = replace(self.study, nodes=tuple(added.values()))
            self.needed = replace(self.needed, nodes=self.needed.nodes + stage.nodes)
            self._show_progress()
            launcher = self.machine.open_launcher(stage)
            jobs = launcher.jobs if isinstance(launcher, LocalLauncher) else None
            scheduler = Scheduler(stage, retry=True, jobs=jobs, on_progress=self._task_ended, study=self.needed)
            if isinstance(launcher, LocalLauncher):
                launcher.on_warning = scheduler.warn_once
            launchers.run_tasks(launcher, scheduler.first_tasks(), scheduler.ended, STOPPED)
        model = self.trial.recipes[index].name
        results = results_of(self.trial, self.needed, current_results(self.needed))
        return [result for result in results if result.model == model and result.text in self.trial.candidates]

    def _task_ended(self, ended: TaskEnded) -> None:
        if self.on_progress is None:
            log.info(ended)
        self._show_progress(str(ended) if ended.has_failed else "")

    def _show_progress(self, failure: str = "") -> None:
        if self.on_progress is not None:
            graph = self.needed.extended()
            rows = current_results(graph)
            tables = [differences_table(rows.pretraining)] if rows and rows.pretraining else []
            self.on_progress(TrialProgress(len(graph.finished()), len(graph.nodes), tables, failure))


def _may_win(result: Result) -> bool:
    """Whether the activation is worth a larger model: at some scale, it has a verdict and has not clearly lost."""
    return not result.is_rescaled_baseline and any(row.has_verdict and not is_loss(row) for row in result.comparisons)
