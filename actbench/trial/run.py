"""`actbench.try_activations`, the Python form of `actbench try`: plans a trial, trains it, and summarises it.

A *trial* is the study behind one such call, and a *node* is one planned run in its job graph. A *rung* is one model
size of `--ladder`.
"""

import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import ModuleType

from actbench.activations import get
from actbench.activations.notation import split_activations, with_registered_name
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.errors import BadInput, Problem
from actbench.files import RUNS, runs_folder, user_path
from actbench.messages import log
from actbench.report.numbers import count, duration, join, plural
from actbench.report.tables.table import Table
from actbench.study import launchers
from actbench.study.graph import Graph, open_study
from actbench.study.launchers.local import LocalLauncher
from actbench.study.launchers.pool import idle
from actbench.study.node import Node
from actbench.study.pairing import check_device
from actbench.study.run import STOPPED, Outcome, run_study
from actbench.study.scheduler import Scheduler, TaskEnded
from actbench.training.plan import Plan
from actbench.trial.checks import announce_setting, check_finished_runs, check_trial
from actbench.trial.defaults import resolved
from actbench.trial.ladder import OWN_CORPUS, corpus_problem, reach, stored_rungs, unsaved_study, without_losers
from actbench.trial.lengths import announce_time, train_both_lengths
from actbench.trial.modes import LADDER
from actbench.trial.plan import write_study
from actbench.trial.request import Trial
from actbench.trial.results.comparison import trends_over_sizes, trial_results
from actbench.trial.results.summary import TrialSummary, tables_of
from actbench.trial.results.table import row_in_words
from actbench.trial.timing import Machine, fitted_to_minutes, seconds_left


@dataclass(frozen=True)
class TrialProgress:
    """A trial's number of finished runs and its tables so far. `failure` is the latest run's error, if it failed."""

    finished: int
    total: int
    tables: Sequence[Table]
    failure: str = ""


OnProgress = Callable[[TrialProgress], None]


def try_activations(
    activations: str | Sequence[str],
    *,
    against: str | Sequence[str] = ("gelu", "swiglu"),
    minutes: float | None = None,
    steps: int | None = None,
    seeds: int = ENOUGH_PAIRS,
    sizes: int = 1,
    quick: bool = False,
    thorough: bool = False,
    ladder: bool = False,
    rungs: int | None = None,
    block: bool = False,
    margin: float | None = None,
    optimizer: str | None = None,
    recipe: str | Path | None = None,
    changes: Sequence[str] = (),
    jobs: int | None = None,
    launcher: str = "local",
    launcher_options: Mapping[str, str] | None = None,
    folder: str | Path | None = None,
    on_progress: Callable[[TrialProgress], None] | None = None,
) -> TrialSummary:
    """Compares activations with a baseline in runs that are paired by seed, and says which is better.

    By default, it trains short runs for an early result, and then long runs for the verdict.

    An activation is a name, such as "relu2" or "raf(degrees=[3, 2])", or is in a file, such as "mine.py:MyAct". The
    first entry of `against` is the baseline. The other arguments are the options of `actbench try`: `changes` are the
    overrides of `--set`, such as "optimizer.lr=1e-3", and `folder` holds the runs. If `on_progress` is given, it is
    called after each run instead of logging a line.

    Finished runs are reused, so repeating a call resumes it. Invalid arguments raise BadInput before any training. A
    failed run raises no exception, and is listed in the summary's `failed`.
    """
    trial = Trial(
        activations=_names(activations, "activations"),
        against=_names(against, "against"),
        changes=(changes,) if isinstance(changes, str) else tuple(changes),
        minutes=None if minutes is None else float(minutes),  # 10 and 10.0 must hash to the same trial name
        steps=steps,
        seeds=seeds,
        sizes=sizes,
        thorough=thorough,
        quick=quick,
        block=block,
        ladder=ladder,
        rungs=rungs,
    )
    runs = runs_folder(folder)
    trial = resolved(trial, recipe=user_path(recipe) if recipe else None, optimizer=optimizer, margin=margin)
    options = dict(launcher_options or {})
    site = _site_options(launcher, options, jobs, runs)
    if jobs is not None:
        options["jobs"] = str(jobs)
    machine = _machine(launcher, options, runs).fitted_to(trial.recipes)

    with _without_calling_script(trial), idle.keeping():  # every stage uses the same workers
        if trial.mode is LADDER:
            summary = _climb(trial, machine, on_progress)
        elif trial.mode.has_first_look:
            summary = _train_in_stages(*plan_trial(trial, machine), machine, on_progress)
        else:
            summary = _train(*plan_trial(trial, machine), machine, on_progress)
    if trial.mode is not LADDER:  # a ladder has already drawn its figure after each rung
        summary = summary.with_figure(runs / trial.name)
    if machine.is_local:  # do not run a model on a cluster's login node
        summary = summary.with_units(runs / trial.name)
    return replace(summary, site=site)


def _machine(launcher: str, options: dict[str, str], runs: Path) -> Machine:
    is_local = launcher == "local"

    def open_with_jobs(jobs: int, runs: Path, folder: Path) -> launchers.Launcher:
        return launchers.open_launcher(launcher, runs, folder, {**options, "jobs": str(jobs)})

    jobs = max(1, int(options["jobs"])) if options.get("jobs", "").isdecimal() else 1  # the launcher checks it
    machine = Machine(runs, partial(launchers.open_launcher, launcher, options=options), jobs, is_local)
    return replace(machine, open_with_jobs=open_with_jobs) if is_local and "jobs" not in options else machine


def plan_trial(trial: Trial, machine: Machine) -> tuple[Trial, Path]:
    """Returns the trial with the steps that fit into its minutes, and its study file. Raises BadInput."""
    check_trial(trial)
    fitted = fitted_to_minutes(trial, machine)
    return fitted, write_study(fitted, machine.runs / trial.name)


def _train(trial: Trial, file: Path, machine: Machine, on_progress: OnProgress | None) -> TrialSummary:
    graph = open_study(file, machine.runs)
    check_finished_runs(graph)
    if trial.mode.tunes_lr:
        time = duration(seconds_left(trial, graph, machine))
        extended = "or longer if a grid of learning rates must be extended"
        log.info(f"this takes about {time} with {plural(machine.jobs, 'run')} at a time, {extended}")
    _announce(trial, graph)
    task_ended = log.info if on_progress is None else _Watcher(trial, graph, on_progress)
    outcome = run_study(graph, machine.open_launcher(machine.runs, graph.folder), retry=True, on_progress=task_ended)
    return _summary(trial, graph, outcome)


def _summary(trial: Trial, graph: Graph, outcome: Outcome) -> TrialSummary:
    results, trends = trial_results(trial, graph), trends_over_sizes(trial, graph)
    return TrialSummary(trial, graph.study.baseline, results, outcome, size_trends=trends)


def _train_in_stages(trial: Trial, file: Path, machine: Machine, on_progress: OnProgress | None) -> TrialSummary:
    """Trains the default trial. The report is written once at the end, and covers only the runs that were needed."""
    study = open_study(file, machine.runs)
    check_finished_runs(study)
    if machine.is_local:
        check_device(study)
    announce_time(trial, study, machine)
    _describe_models(trial, study)
    needed = train_both_lengths(trial, study, machine, partial(_train_nodes, trial, machine, on_progress))
    outcome = run_study(needed, machine.open_launcher(machine.runs, study.folder))  # only the report is left to do
    results = trial_results(trial, needed)
    short_results = [result for result in results if result.setting == trial.settings[0].title]
    longest = {result.text: result for result in results}
    return TrialSummary(trial, study.study.baseline, list(longest.values()), outcome, first_look=short_results)


def _train_nodes(
    trial: Trial, machine: Machine, on_progress: OnProgress | None, graph: Graph, nodes: Sequence[Node]
) -> None:
    """Trains some of a study's nodes, and writes no report."""
    task_ended = log.info if on_progress is None else _Watcher(trial, graph, on_progress)
    jobs = machine.jobs if machine.is_local else None
    scheduler = Scheduler(
        replace(graph, nodes=tuple(nodes)), retry=True, jobs=jobs, on_progress=task_ended, study=graph
    )
    launcher = machine.open_launcher(machine.runs, graph.folder)
    if isinstance(launcher, LocalLauncher):
        launcher.on_warning = scheduler.warn_once
    launchers.run_tasks(launcher, scheduler.first_tasks(), scheduler.ended, STOPPED)


def _climb(trial: Trial, machine: Machine, on_progress: OnProgress | None) -> TrialSummary:
    """Trains the ladder one rung at a time, so that each verdict decides which activations continue."""
    check_trial(trial)
    n_rungs, obstacle = reach(trial, machine)
    for rung in range(1, n_rungs + 1):
        trial = replace(trial, minutes=None, rungs=rung)
        if rung > 1:
            announce_setting(trial, rung - 1)
        summary = _train_rung(trial, machine.fitted_to(trial.recipes), on_progress)
        for result in summary.results:
            if result.setting == trial.settings[-1].title and not result.is_baseline:
                log.info(f"rung {rung}, {result.setting}: {row_in_words(result, summary.baseline)}")
        trial = without_losers(trial, summary.results)
        if not trial.remaining_candidates:
            obstacle = ""
            break
        if rung < n_rungs and (problem := corpus_problem(replace(trial, rungs=rung + 1), machine.runs)):
            obstacle = f"Rung {rung + 1} {problem}."
            break
    if rung < stored_rungs(trial, machine.runs):
        stale = (
            "The report and the figure are from an earlier ladder with more rungs, and reflect the code at that time."
        )
        obstacle = f"{stale} {obstacle}".rstrip()
    return replace(summary, trial=trial, next_rung=obstacle)


def _train_rung(trial: Trial, machine: Machine, on_progress: OnProgress | None) -> TrialSummary:
    """Trains up to the trial's top rung. Keeps the study, report and figure of an earlier ladder with more rungs."""
    folder = machine.runs / trial.name
    if len(trial.settings) >= stored_rungs(trial, machine.runs):
        return _train(trial, write_study(trial, folder), machine, on_progress).with_figure(folder)
    graph = unsaved_study(trial, machine.runs)
    check_finished_runs(graph)
    _train_nodes(trial, machine, on_progress, graph, graph.nodes)
    outcome = Outcome(folder / "report.html", len(graph.finished()), graph.failed())
    return replace(_summary(trial, graph, outcome), figure=folder / LADDER.figure)


def _names(given: str | Sequence[str], argument: str) -> tuple[str, ...]:
    if isinstance(given, str):
        given = split_activations(given)
    if not isinstance(given, Sequence) or not given or not all(isinstance(name, str) for name in given):
        hint = "the runs train in other processes, so put a function into a file, and name it as 'mine.py:function'"
        raise BadInput(Problem("expected one name or more", argument, hint=hint))
    return tuple(map(with_registered_name, given))


def _site_options(launcher: str, options: Mapping[str, str], jobs: int | None, runs: Path) -> str:
    """Returns the machine-specific options, which are left out of the command that reproduces the trial."""
    words = [] if launcher == "local" else ["--launcher", launcher]
    for key, value in options.items():
        words += ["--launcher-set", f"{key}={value}"]
    if jobs is not None:
        words += ["--jobs", str(jobs)]
    if runs != RUNS:
        words += ["--runs", str(runs)]
    return shlex.join(words)


@contextmanager
def _without_calling_script(trial: Trial) -> Iterator[None]:
    """Hides the user's script from multiprocessing, which would rerun it in every worker and start another trial.

    The script is not hidden if it defines one of the activations. It then needs `if __name__ == "__main__":`.
    """
    script = sys.modules["__main__"]
    is_needed = any(get(spec.name).__module__ == "__main__" for spec in trial.specs.values())
    if not is_needed and hasattr(script, "__file__"):
        sys.modules["__main__"] = ModuleType("__main__")
    try:
        yield
    finally:
        sys.modules["__main__"] = script


def _announce(trial: Trial, graph: Graph) -> None:
    """Logs what will be trained."""
    scales = "unscaled and scale-matched"
    log.info(f"training {len(graph.nodes)} models: {join(trial.specs)}, {scales}, with {trial.seeds} seeds each")
    if graph.shorter_ids:
        purpose = "to convert a gain into training tokens"
        log.info(f"{len(graph.shorter_ids)} of them train the baseline for fewer steps, {purpose}")
    _describe_models(trial, graph)


def _describe_models(trial: Trial, graph: Graph) -> None:
    plans = {node.model: node.plan for node in graph.nodes if isinstance(node.plan, Plan)}
    for recipe in trial.recipes:
        planned = plans[recipe.name].facts()
        facts = [
            f"{plural(recipe.model.n_layers, 'layer')} of width {recipe.model.d_model}",
            f"a context of {recipe.batch.length:,} tokens",
            f"a vocabulary of {planned['vocabulary']:,}",
        ]
        if recipe.total_steps:
            facts.append(f"trained on {count(recipe.total_steps * recipe.tokens_per_step)} tokens")
        log.info(f"{recipe.name}: {', '.join(facts)}")
        epochs = (planned["tokens"] or 0) / planned["training_tokens_available"]
        if epochs > 1:
            hint = f"for more data, give {OWN_CORPUS}" if recipe.corpus.source == "builtin" else "use a larger corpus"
            log.warning(f"{recipe.name} trains for {epochs:.2f} epochs, so its corpus repeats ({hint})")


class _Watcher:
    """Reports a trial's progress at its start, and whenever a task ends."""

    def __init__(self, trial: Trial, graph: Graph, on_progress: OnProgress):
        self.trial, self.graph, self.on_progress = trial, graph, on_progress
        self.n_compared = 0
        self.tables: Sequence[Table] = ()
        self._report(failure="")

    def __call__(self, ended: TaskEnded) -> None:
        self._report(failure=str(ended) if ended.has_failed else "")

    def _report(self, failure: str) -> None:
        graph = self.graph = self.graph.extended()
        finished = graph.finished()
        n_compared = len(graph.compared(finished))
        if n_compared > self.n_compared:  # tuning runs and shorter baseline runs do not affect the tables
            self.n_compared = n_compared
            self.tables = tables_of(self.trial, graph.study.baseline, trial_results(self.trial, graph))
        self.on_progress(TrialProgress(len(finished), len(graph.nodes), self.tables, failure))
