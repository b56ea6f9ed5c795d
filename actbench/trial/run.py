"""`actbench.try_activations`, the Python form of `actbench try`: writes a study, runs it, and returns its rows.

A *trial* is the study behind one such call, and a *node* is one planned run in its job graph.
"""

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

from actbench.activations import get
from actbench.activations.notation import split_activations, with_registered_name
from actbench.analysis.verdicts import DEFAULT_SEEDS
from actbench.errors import BadInput, Problem
from actbench.files import runs_folder, user_path
from actbench.study.graph import open_study
from actbench.study.launchers.pool import idle
from actbench.training.runtime.footprint import stored_bytes
from actbench.trial.checks import check_finished_runs, check_trial
from actbench.trial.defaults import resolved
from actbench.trial.ladder import with_rungs
from actbench.trial.machine import Machine, check_disk
from actbench.trial.plan import write_study
from actbench.trial.request import Trial
from actbench.trial.results import results_of
from actbench.trial.stages import Stages, TrialProgress
from actbench.trial.summary import TrialSummary
from actbench.trial.timing import fitted_to_minutes


def try_activations(
    activations: str | Sequence[str],
    *,
    against: str | Sequence[str] = ("gelu", "swiglu"),
    minutes: float | None = None,
    steps: int | None = None,
    seeds: int = DEFAULT_SEEDS,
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
    trial = resolved(trial, recipe=user_path(recipe) if recipe else None, optimizer=optimizer, margin=margin)
    options = dict(launcher_options or {})
    if jobs is not None:
        options["jobs"] = str(jobs)
    machine = Machine(runs_folder(folder), launcher, options)

    with _without_calling_script(trial), idle.keeping():  # every stage uses the same workers
        trial, file = plan_trial(trial, machine)
        study = open_study(file, machine.runs)
        check_finished_runs(study)
        unfinished = [node for node in study.nodes if not node.run.is_finished]
        n_bytes = sum(stored_bytes(node.plan.recipe) * node.parameters for node in unfinished)
        check_disk(machine.runs, n_bytes, "name another disk with --runs")
        stages = Stages(trial, study, machine, on_progress)
        outcome = stages.run()
    results = results_of(trial, stages.needed.extended(), outcome.results)
    return TrialSummary(trial, results, outcome, machine.arguments)


def plan_trial(trial: Trial, machine: Machine) -> tuple[Trial, Path]:
    """Returns the trial with the steps or rungs that fit into its minutes, and its study file. Raises BadInput."""
    check_trial(trial)
    fitted = with_rungs(trial, machine) if trial.ladder else fitted_to_minutes(trial, machine)
    folder = machine.runs / trial.name
    if trial.ladder and (folder / f"recipe-{fitted.rungs}.yaml").exists():  # keep the report of that higher ladder
        folder = folder.with_name(f"{folder.name}-{fitted.rungs}")
    return fitted, write_study(fitted, folder)


def _names(given: str | Sequence[str], argument: str) -> tuple[str, ...]:
    if isinstance(given, str):
        given = split_activations(given)
    if not isinstance(given, Sequence) or not given or not all(isinstance(name, str) for name in given):
        hint = "the runs train in other processes, so put a function into a file, and name it as 'mine.py:function'"
        raise BadInput(Problem("expected one name or more", argument, hint=hint))
    return tuple(map(with_registered_name, given))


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
