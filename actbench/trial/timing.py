"""Times a few training steps, to estimate how long a trial takes or how many steps fit into its minutes."""

import logging
import math
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import fmean

import torch

from actbench.analysis.cohorts import grouped
from actbench.config import Recipe, load_recipe
from actbench.errors import BadInput, Problem, RunFailed
from actbench.files import read_object
from actbench.messages import filtered, log
from actbench.store import Run
from actbench.store.atomic import write_json
from actbench.study.graph import Graph, open_study
from actbench.study.launchers import Launcher, run_tasks
from actbench.study.launchers.local import default_jobs
from actbench.study.node import Node
from actbench.study.shorter import SHORTER
from actbench.study.tasks import Task, TaskResult
from actbench.training.plan import Plan, is_long_enough_to_compile
from actbench.training.runtime.hardware import choose
from actbench.trial.modes import LADDER
from actbench.trial.plan import write_study
from actbench.trial.request import VALIDATIONS, Trial

TIMED_STEPS, MIN_STEPS = 40, 100
START_S, REPORT_S = 3.0, 20.0  # to start and save a run; to write the report
# In minutes. Shorter trials run uncompiled: compiling would use much of their budget, and timing does not measure it.
COMPILED_FROM = 60
PLANNED = 0.9  # fraction of the budget to plan for: a machine is not always as fast as measured
# For the default GPT: a compiled step's time relative to an eager step, and the compile time in eager steps.
COMPILED_SHARE, COMPILING_STEPS = 0.7, 250
# The ladder's larger models have slow steps, so timing a few is enough.
RUNG_TIMING = ("logging.every_steps=2",)
TIMED_RUNG_STEPS = 8

Timed = Sequence[tuple[Recipe, float]]  # seconds per step


@dataclass(frozen=True)
class Machine:
    """Where a trial trains: the runs folder, the launcher, and the number of parallel runs."""

    runs: Path
    open_launcher: Callable[[Path, Path], Launcher]  # takes the runs folder and the study folder
    jobs: int = 1
    is_local: bool = True
    open_with_jobs: Callable[[int, Path, Path], Launcher] | None = None  # None if the number of jobs is given

    def fitted_to(self, recipes: Sequence[Recipe]) -> Machine:
        """Returns the machine with a number of parallel runs that suits these recipes, unless the user has set it."""
        if self.open_with_jobs is None:
            return self
        jobs = default_jobs(recipes)
        return replace(self, open_launcher=partial(self.open_with_jobs, jobs), jobs=jobs)


def fitted_to_minutes(trial: Trial, machine: Machine) -> Trial:
    """Converts the trial's `minutes`, if given, into `steps`. Raises BadInput if too few steps fit.

    The step count is calibrated once, so the same command resumes, and reuses the baseline's runs after a change to an
    activation.
    """
    began, minutes = time.perf_counter(), trial.minutes
    if minutes is None:
        return trial
    planned = machine.runs / trial.name / "recipe-0.yaml"
    if minutes < COMPILED_FROM and trial.recipes[0].hardware.compile == "auto":
        trial = replace(trial, changes=(*trial.changes, "hardware.compile=never"))
    if planned.exists():
        return replace(trial, minutes=None, steps=load_recipe(planned).budget.steps)
    timed = _train_briefly(trial, machine, TIMED_STEPS)
    spent_s = time.perf_counter() - began
    if replace(trial, minutes=None, steps=MIN_STEPS).has_exchange_rate:
        timed = [*timed, *_shorter_baselines(timed)]
    has_interval = trial.keeps_validation_interval or trial.sets("validation.every_steps")
    validations = None if has_interval else VALIDATIONS
    steps = steps_that_fit(timed, trial.seeds, machine.jobs, minutes, spent_s, validations)
    return replace(trial, minutes=None, steps=steps)


def _train_briefly(trial: Trial, machine: Machine, steps: int) -> Timed:
    """Returns the seconds per step for each setting and activation, measured with the trial's launcher."""
    failures: list[str] = []

    def ended(task: Task, result: TaskResult) -> list[Task]:
        if result.failure is not None:
            failures.append(f"{task.title}: {result.failure}")  # without its log, which is deleted with the folder
            if not Run(graph.runs / task.run_ids[0]).diverged:  # another scale or learning rate may be stable
                raise RunFailed(failures[-1])
        return []

    machine.runs.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".timing-", dir=machine.runs) as name:  # also visible to cluster nodes
        brief = replace(trial, steps=steps, seeds=1)
        with filtered(lambda record: record.levelno < logging.WARNING):  # the trial's own study gives the warnings
            graph = open_study(write_study(brief, Path(name) / "study"), Path(name))
        log.info(f"timing a few steps of {trial.recipes[0].name} with each activation")
        tasks = [task for node in graph.nodes for task in graph.next_tasks(node, retry=False)]
        run_tasks(machine.open_launcher(graph.runs, graph.folder), tasks, ended, "stopped before anything was planned")
        speeds = {run.id: run.summary["tokens_per_second"] for run in graph.finished()}
        if not speeds:
            raise RunFailed(failures[0])
        slowest = min(speeds.values())  # stands in for a run that diverged
        recipes = {node.run.id: node.plan.recipe for node in graph.nodes}
        return [(recipe, recipe.tokens_per_step / speeds.get(run, slowest)) for run, recipe in recipes.items()]


def _shorter_baselines(timed: Timed) -> Timed:
    """Returns a timing for each model's shorter baseline run, modelled as a full-length run with faster steps."""
    by_model = grouped(timed, lambda each: each[0].name)
    baselines = [of_model[0] for of_model in by_model.values()]  # a study begins with its baseline
    return [(recipe, SHORTER * seconds) for recipe, seconds in baselines]


def _validation_steps(recipe: Recipe) -> float:
    """The cost of one validation, in training steps. Without a backward pass, a sequence costs a third as much."""
    return recipe.validation.sequences / recipe.batch.sequences / 3


def steps_that_fit(
    timed: Timed, seeds: int, jobs: int, minutes: float, spent_s: float, validations: int | None = VALIDATIONS
) -> int:
    """Returns how many steps every seed of the timed recipes can train in the time left. Raises BadInput for too few.

    Each run validates `validations` times, or at its recipe's interval if that is None.
    """
    turns = math.ceil(seeds * len(timed) / jobs) / PLANNED
    step_s = turns * fmean(seconds for _, seconds in timed)
    recipe = timed[0][0]
    validation_s = _validation_steps(recipe) * step_s
    other_s = spent_s + turns * START_S + (validations or 1) * validation_s + REPORT_S
    if validations is None:
        step_s += validation_s / recipe.validation.every_steps
    steps = int((60 * minutes - other_s) / step_s) // 10 * 10
    if steps < MIN_STEPS:
        enough = math.ceil((other_s + MIN_STEPS * step_s) / 60) + 1
        message = f"too short to train {seeds * len(timed)} models on this machine"
        raise BadInput(Problem(message, "--minutes", hint=f"--minutes {enough}"))
    return steps


def seconds_left(trial: Trial, graph: Graph, machine: Machine) -> float:
    """Estimates the time of the unfinished runs of a trial's study."""
    by_model = {recipe.name: _seconds_of_run(trial, index, machine) for index, recipe in enumerate(trial.recipes)}
    unfinished = [node for node in graph.nodes if node.best is None or not node.run.is_finished]
    return sum(by_model[node.model] for node in unfinished) / machine.jobs


def runs_of_setting(trial: Trial, index: int) -> int:
    """Returns the number of runs in a setting, not counting a learning-rate grid."""
    return trial.seeds * sum(1 + each.needs_runs for each in trial.scaled[index])


def seconds_of_setting(trial: Trial, index: int, machine: Machine, n_finished: int = 0) -> float:
    """Estimates the time of a setting's runs, excluding `n_finished` of them."""
    n_runs = runs_of_setting(trial, index) - n_finished
    if not n_runs:
        return 0.0
    return math.ceil(n_runs / machine.jobs) * _seconds_of_run(trial, index, machine) + REPORT_S


def seconds_by_first_setting(trial: Trial, nodes: Sequence[Node], machine: Machine) -> float:
    """Estimates the time of the unfinished runs in `nodes`. All must use the first setting's model, which is timed."""
    costs = []
    for node in nodes:
        if not node.run.is_finished and isinstance(node.plan, Plan):
            steps = _steps_with_validation(node.plan.recipe)
            costs.append(COMPILING_STEPS + COMPILED_SHARE * steps if node.plan.hardware.compiled else steps)
    if not costs:
        return 0.0
    return math.ceil(len(costs) / machine.jobs) * (START_S + fmean(costs) * _seconds_of_step(trial, 0, machine))


def _steps_with_validation(recipe: Recipe) -> float:
    steps = recipe.total_steps or 0
    return steps + math.ceil(steps / recipe.validation.every_steps) * _validation_steps(recipe)


def _seconds_of_run(trial: Trial, index: int, machine: Machine) -> float:
    """The time of a run in that setting, as the mean over the activations."""
    steps = _steps_with_validation(trial.recipes[index])
    return (START_S + steps * _seconds_of_step(trial, index, machine)) / PLANNED


def _is_compiled_for_its_length(recipe: Recipe) -> bool:
    """Whether `compile: auto` compiles the recipe's full runs. It would not compile the few steps that are timed."""
    hardware = choose(recipe.hardware, recipe.model.d_model)
    if recipe.hardware.compile != "auto" or not hardware.compiled:
        return False
    return is_long_enough_to_compile([recipe], hardware.device)


def _seconds_of_step(trial: Trial, index: int, machine: Machine) -> float:
    """The time of a step in that setting, as the mean over the activations. Each setting is timed once."""
    setting = trial.settings[index]
    recipe = setting.recipe
    file = machine.runs / trial.name / "seconds-per-step.json"
    step_s = read_object(file) if file.exists() else {}
    where = choose(recipe.hardware).device if machine.is_local else "a cluster"
    if where == "cuda":  # a notebook may get a different GPU each day
        where = torch.cuda.get_device_name()
    key = f"{recipe.name} on {where}, {machine.jobs} at a time"
    is_compiled = _is_compiled_for_its_length(recipe)
    if is_compiled:
        key += ", compiled"
    if key not in step_s:
        changes, timed_steps = (*setting.changes, "validation.sequences=1"), TIMED_STEPS
        if trial.mode is LADDER and index > 0:
            changes, timed_steps = (*changes, *RUNG_TIMING), TIMED_RUNG_STEPS
        # A corpus from the hub may be a large download, and does not affect the time per step.
        if trial.mode is LADDER and recipe.corpus.source == "hub":
            first = trial.recipes[0].corpus
            changes += (f"corpus={'{source: builtin}' if first.source == 'hub' else first.model_dump_json()}",)
        alone = Trial(trial.activations, trial.against, setting.file, changes, block=trial.block)
        timed: Timed = ()
        if is_compiled:
            with suppress(RunFailed):  # if the compiler fails, the real runs train without it too
                compiled = replace(alone, changes=(*changes, "hardware.compile=always"))
                timed = _train_briefly(compiled, machine, timed_steps)
        step_s[key] = fmean(seconds for _, seconds in timed or _train_briefly(alone, machine, timed_steps))
        file.parent.mkdir(parents=True, exist_ok=True)
        write_json(file, step_s)
    return float(step_s[key])
