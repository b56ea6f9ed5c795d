"""Times a few training steps, to estimate how long a trial takes or how many steps fit into its minutes."""

import logging
import math
import tempfile
import time
from bisect import bisect_right
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import torch

from actbench.config import Recipe, load_recipe
from actbench.errors import BadInput, Problem, RunFailed
from actbench.files import read_object
from actbench.messages import filtered, log
from actbench.store import Run
from actbench.store.atomic import write_json
from actbench.study.graph import open_study
from actbench.study.launchers import run_tasks
from actbench.study.shorter import shortened
from actbench.study.tasks import Task, TaskResult
from actbench.training.plan import is_long_enough_to_compile
from actbench.training.runtime.hardware import choose
from actbench.trial.machine import Machine
from actbench.trial.plan import write_study
from actbench.trial.request import Trial
from actbench.trial.settings import Setting

TIMED_STEPS, TIMED_RUNG_STEPS = 40, 8  # the ladder's larger models have slow steps, so timing a few is enough
POSSIBLE_STEPS = range(100, 10**8, 10)  # that --minutes chooses from
START_S, REPORT_S = 3.0, 20.0  # to start and save a run; to write the report
COMPILED_FROM = 60  # minutes; a shorter trial would spend much of its budget on compiling
PLANNED = 0.9  # fraction of the budget to plan for: a machine is not always as fast as measured
# For the default GPT: a compiled step's time relative to an eager step, and the compile time in eager steps.
COMPILED_SHARE, COMPILING_STEPS = 0.7, 250


def fitted_to_minutes(trial: Trial, machine: Machine) -> Trial:
    """Converts the trial's `minutes`, if given, into `steps`. Raises BadInput if too few steps fit.

    The number of steps is chosen once, so the same command resumes, and reuses the baseline's runs after a change to an
    activation.
    """
    if trial.minutes is None:
        return trial
    began, fitted = time.perf_counter(), replace(trial, minutes=None)
    if trial.minutes < COMPILED_FROM and trial.recipes[0].hardware.compile == "auto":
        fitted = replace(fitted, changes=(*trial.changes, "hardware.compile=never"))
    planned = machine.runs / trial.name / "recipe-0.yaml"
    if planned.exists():
        return replace(fitted, steps=load_recipe(planned).budget.steps)
    step_times = [seconds_of_step(trial, setting, machine) for setting in trial.settings]
    spent_s = time.perf_counter() - began

    def minutes_for(steps: int) -> float:
        longer, seconds = replace(fitted, steps=steps), 0.0
        for index, (recipe, step_s) in enumerate(zip(longer.recipes, step_times, strict=True)):
            seconds += seconds_of_runs(recipe, trial.n_runs(index), step_s, machine)
            if longer.has_exchange_rate:
                seconds += seconds_of_runs(shortened(recipe), trial.seeds, step_s, machine)
        return (spent_s + seconds / PLANNED + REPORT_S) / 60

    n_fitting = bisect_right(POSSIBLE_STEPS, trial.minutes, key=minutes_for)
    if not n_fitting:
        hint = f"--minutes {math.ceil(minutes_for(POSSIBLE_STEPS[0])) + 1}"
        raise BadInput(Problem("too short to train all runs on this machine", "--minutes", hint=hint))
    return replace(fitted, steps=POSSIBLE_STEPS[n_fitting - 1])


def seconds_of_runs(recipe: Recipe, n_runs: int, step_s: float, machine: Machine) -> float:
    """Estimates the time of this many runs of a recipe, from the time of an uncompiled step."""
    steps: float = recipe.total_steps or 0
    # Without a backward pass, a sequence costs a third as much.
    steps += math.ceil(steps / recipe.validation.every_steps) * recipe.validation.sequences / recipe.batch.sequences / 3
    hardware = choose(recipe.hardware, recipe.model.d_model)
    if hardware.compiled and is_long_enough_to_compile([recipe], hardware.device):
        steps = COMPILING_STEPS + COMPILED_SHARE * steps
    return math.ceil(n_runs / machine.jobs([recipe])) * (START_S + steps * step_s)


def seconds_of_step(trial: Trial, setting: Setting, machine: Machine) -> float:
    """Returns the time of an uncompiled step in a setting, averaged over the activations. It is measured only once."""
    if trial.has_first_look:  # the long runs have the same steps as the short runs
        setting = trial.settings[0]
    recipe = setting.recipe
    file = machine.runs / trial.name / "seconds-per-step.json"
    step_s = read_object(file) if file.exists() else {}
    where = choose(recipe.hardware).device if machine.is_local else "a cluster"
    if where == "cuda":  # a notebook may get a different GPU each day
        where = torch.cuda.get_device_name()
    key = f"{recipe.name} on {where}, {machine.jobs([recipe])} at a time"
    if key not in step_s:
        changes, steps = [*setting.changes, "validation.sequences=1", "hardware.compile=never"], TIMED_STEPS
        if trial.ladder and setting != trial.settings[0]:
            changes, steps = [*changes, "logging.every_steps=2"], TIMED_RUNG_STEPS
        # A corpus from the hub may be a large download, and does not affect the time per step.
        if trial.ladder and recipe.corpus.source == "hub":
            changes.append("corpus={source: builtin}")
        brief = Trial(trial.activations, trial.against, setting.file, tuple(changes), steps=steps, block=trial.block)
        log.info(f"timing a few steps of {recipe.name} with each activation")
        step_s[key] = recipe.tokens_per_step * _seconds_per_token(replace(brief, seeds=1), machine)
        file.parent.mkdir(parents=True, exist_ok=True)
        write_json(file, step_s)
    return float(step_s[key])


def _seconds_per_token(brief: Trial, machine: Machine) -> float:
    """Trains a trial in a temporary folder, and returns the mean over its runs that do not diverge."""
    failures: list[str] = []

    def ended(task: Task, result: TaskResult) -> list[Task]:
        if result.failure is not None:
            failures.append(f"{task.title}: {result.failure}")  # without its log, which is deleted with the folder
            if not Run(graph.runs / task.run_ids[0]).diverged:  # another scale or learning rate may be stable
                raise RunFailed(failures[-1])
        return []

    machine.runs.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".timing-", dir=machine.runs) as name:  # also visible to cluster nodes
        with filtered(lambda record: record.levelno < logging.WARNING):  # the trial's own study gives the warnings
            graph = open_study(write_study(brief, Path(name) / "study"), Path(name))
        tasks = [task for node in graph.nodes for task in graph.next_tasks(node, retry=False)]
        run_tasks(machine.open_launcher(graph), tasks, ended, "stopped before anything was planned")
        if not graph.finished():
            raise RunFailed(failures[0])
        return fmean(1 / run.summary["tokens_per_second"] for run in graph.finished())
