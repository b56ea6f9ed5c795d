"""`actbench try`: tests whether an activation beats others, with a study sized to fit a time budget."""

import ast
import json
import math
import re
import shlex
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from operator import attrgetter
from pathlib import Path
from statistics import fmean
from typing import Any

import yaml

from actbench.activations import source_file
from actbench.activations.check import check
from actbench.analysis.labels import activation_label
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.config import Recipe, dump, load_recipe
from actbench.config.placement import as_recorded, short_name
from actbench.errors import BadInput, Problem, RunFailed, Say
from actbench.report.trial_table import results
from actbench.store import Run, identity_hash
from actbench.store.atomic import write_text
from actbench.study.graph import open_study
from actbench.study.launchers import Launcher, run_tasks
from actbench.study.tasks import Task

RECIPE = Path("nano/gpt")
CHECKS = ("made", "shape", "repeatable", "state", "rows", "gradient", "nan")  # those that a comparison needs
TIMED_STEPS, MIN_STEPS, VALIDATIONS = 40, 100, 12
START_S, REPORT_S = 3.0, 20.0  # to start and save a run; to write the report
COMPILED_FROM = 60  # minutes: below this, compiling takes a large share of the budget that the timed steps miss
PLANNED = 0.9  # fraction of the budget to plan for: a machine is not always as fast as measured

OpenLauncher = Callable[[Path, Path], Launcher]  # takes the runs folder and the study folder


@dataclass(frozen=True)
class Trial:
    """Activations to compare with `against`, whose first entry is the baseline.

    Each model trains for `steps`, or for as many as fit into `minutes`, or else by the recipe's own budget. Each of the
    `sizes` is twice as wide as the last. `changes` are recipe overrides, as "key=value".
    """

    activations: tuple[str, ...]
    against: tuple[str, ...] = ("gelu",)
    recipe: Path = RECIPE
    changes: tuple[str, ...] = ()
    minutes: float | None = None
    steps: int | None = None
    seeds: int = ENOUGH_PAIRS
    sizes: int = 1

    @cached_property
    def specs(self) -> dict[str, dict[str, Any]]:
        """The spec of each distinct activation, baseline first, keyed by its command-line text."""
        return {text: activation_spec(text) for text in (*self.against[:1], *self.activations, *self.against[1:])}

    @cached_property
    def recipes(self) -> list[Recipe]:
        """The recipe of each size."""
        changes = list(self.changes)
        if self.steps is not None:
            changes += ["budget.tokens=", "budget.minutes=", f"budget.steps={self.steps}"]
            changes += [f"validation.every_steps={max(TIMED_STEPS // 2, self.steps // VALIDATIONS)}"]
        recipes = [load_recipe(self.recipe, changes)]
        if self.steps is not None:  # or "gpt-nano-gelu-s0" would no longer name the recipe's own run
            recipes = [load_recipe(self.recipe, [*changes, f"name={recipes[0].name}-try"])]
        for _ in range(1, self.sizes):
            model = recipes[-1].model
            keys = ("d_model", "n_heads", "moe.d_expert" if getattr(model, "moe", None) else "d_ff")
            widths = {key: 2 * attrgetter(key)(model) for key in keys}
            wider = [f"model.{key}={value}" for key, value in widths.items()]
            recipes.append(load_recipe(self.recipe, [*changes, *wider, f"name={recipes[0].name}-{widths['d_model']}"]))
        return recipes

    @property
    def sets_budget(self) -> bool:
        """Whether `changes` say how long to train."""
        return any(change.startswith("budget") for change in self.changes)

    @property
    def name(self) -> str:
        """The study's name, which is deterministic so that the same request resumes it."""
        names = "-".join(short_name(self.specs[text]["name"]) for text in self.activations)
        digest = identity_hash({**asdict(self), "recipe": dump(self.recipes[0])})
        return f"try-{re.sub(r'[^a-z0-9_-]', '_', names.lower())[:46]}-{digest}"

    @property
    def command(self) -> str:
        """The command that reproduces the runs of a planned trial on any machine. It names no launcher or folder."""
        words = ["actbench", "try", *self.activations, "--against", ",".join(self.against)]
        words += [] if self.recipe == RECIPE else ["--recipe", str(self.recipe)]
        words += [word for change in self.changes for word in ("--set", change)]
        words += [] if self.sizes == 1 else ["--sizes", str(self.sizes)]
        words += [] if self.steps is None else ["--steps", str(self.steps)]
        return shlex.join([*words, "--seeds", str(self.seeds)])


def split_activations(text: str) -> tuple[str, ...]:
    """Splits "gelu,raf(degrees=[3, 2])" at the commas outside parentheses."""
    names = [""]
    for character in text:
        if character == "," and names[-1].count("(") == names[-1].count(")"):
            names.append("")
        else:
            names[-1] += character
    return tuple(name.strip() for name in names)


def activation_spec(text: str) -> dict[str, Any]:
    """Parses "raf(degrees=[3, 2])" or "mine.py:MyAct" into a recipe's `model.activation`. Raises BadInput."""
    name, bracket, _ = text.partition("(")
    options: dict[str, Any] = {}
    if bracket:
        try:
            call = ast.parse(f"f({text[len(name) + 1 :]}", mode="eval").body
            assert isinstance(call, ast.Call) and not call.args
            options = {str(keyword.arg): ast.literal_eval(keyword.value) for keyword in call.keywords}
        except (SyntaxError, ValueError, AssertionError):
            raise BadInput(Problem("options are given as in 'raf(degrees=[3, 2])'", text)) from None
    file = source_file(name)
    if file is not None:
        name = f"{file.resolve()}:{name.rpartition(':')[2]}"
    return {"name": name, **options}


def plan_trial(trial: Trial, runs: Path, launcher: OpenLauncher, jobs: int, say: Say) -> tuple[Trial, Path]:
    """Returns the trial with the steps that fit into its minutes, `jobs` runs at a time, and its study file.

    The step count is calibrated once, so the same command resumes, and reuses the baseline's runs after a change to an
    activation. Raises BadInput for an activation with a fault that invalidates comparisons, and for too few minutes.
    """
    began = time.perf_counter()
    _check(trial)
    folder = runs / trial.name
    if (minutes := trial.minutes) is not None:
        if minutes < COMPILED_FROM and trial.recipes[0].hardware.compile == "auto":
            trial = replace(trial, changes=(*trial.changes, "hardware.compile=never"))
        if (planned := folder / "recipe-0.yaml").exists():
            steps = load_recipe(planned).budget.steps
        else:
            timed = _train_briefly(trial, runs, launcher, say)
            steps = steps_that_fit(timed, trial.seeds, jobs, minutes, time.perf_counter() - began)
        trial = replace(trial, minutes=None, steps=steps)
    return trial, _write_study(trial, folder)


def _check(trial: Trial) -> None:
    if len(trial.specs) < 2:
        raise BadInput(Problem(f"{trial.against[0]} is the baseline itself", hint="--against names another baseline"))
    if sum((trial.minutes is not None, trial.steps is not None, trial.sets_budget)) > 1:
        raise BadInput("--minutes, --steps and --set budget all set the training length: give one of them")
    for text, spec in trial.specs.items():
        options = {key: value for key, value in spec.items() if key != "name"}
        failed = [verdict for verdict in check(spec["name"], options, CHECKS) if verdict.status == "fail"]
        if failed:
            hint = f"for details: actbench activations check {text.partition('(')[0]}"
            raise BadInput(Problem(f"{failed[0].check}: {failed[0].words}", text, hint=hint))
    baseline, *others = dict.fromkeys(spec["name"] for spec in trial.specs.values())
    for name in others:
        if short_name(name) == short_name(baseline):
            raise BadInput(Problem("it has the baseline's name", name, hint="rename it in its file"))


def _write_study(trial: Trial, folder: Path) -> Path:
    baseline, *others = trial.specs
    axes = {
        "seed": [trial.recipes[0].seed + n for n in range(trial.seeds)],
        "model.activation": list(trial.specs.values()),
    }
    recipes = {f"recipe-{size}.yaml": recipe for size, recipe in enumerate(trial.recipes)}
    of_baseline = load_recipe(trial.recipe, [*trial.changes, f"model.activation={json.dumps(trial.specs[baseline])}"])
    study = {
        "name": folder.name,
        "title": f"Is {' or '.join(others)} better than {baseline}?",
        "baseline": activation_label(as_recorded(of_baseline).model),
        "experiments": [{"recipe": name, "axes": axes} for name in recipes],
    }
    folder.mkdir(parents=True, exist_ok=True)
    for name, recipe in recipes.items():
        write_text(folder / name, dump(recipe))
    write_text(folder / "study.yaml", yaml.safe_dump(study, sort_keys=False))
    return folder / "study.yaml"


def _train_briefly(trial: Trial, runs: Path, launcher: OpenLauncher, say: Say) -> list[tuple[Recipe, float]]:
    """Returns the seconds per step for each size and activation, measured with the trial's launcher."""

    def ended(task: Task, reason: str) -> list[Task]:
        if reason:
            raise RunFailed(f"{task.title}: {reason.partition(' (see ')[0]}")  # its log is deleted with the folder
        return []

    runs.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".timing-", dir=runs) as name:  # also visible to cluster nodes
        brief = replace(trial, steps=TIMED_STEPS, seeds=1)
        graph = open_study(_write_study(brief, Path(name) / "study"), Path(name), say)
        say("timing a few steps with each activation")
        tasks = [task for node in graph.nodes for task in graph.next_tasks(node, retry=False)]
        run_tasks(launcher(graph.runs, graph.folder), tasks, ended, "stopped before anything was planned")
        return [(run.recipe, run.recipe.tokens_per_step / run.summary["tokens_per_second"]) for run in graph.finished()]


def steps_that_fit(timed: Sequence[tuple[Recipe, float]], seeds: int, jobs: int, minutes: float, spent_s: float) -> int:
    """How many steps all seeds of the timed recipes can take in the time left. Raises BadInput for too few."""
    turns = math.ceil(seeds * len(timed) / jobs) / PLANNED
    step_s = turns * fmean(seconds for _, seconds in timed)
    recipe = timed[0][0]
    validation_steps = VALIDATIONS * recipe.validation.sequences / recipe.batch.sequences / 3  # without a backward pass
    other_s = spent_s + turns * START_S + validation_steps * step_s + REPORT_S
    steps = int((60 * minutes - other_s) / step_s) // 10 * 10
    if steps < MIN_STEPS:
        enough = math.ceil((other_s + MIN_STEPS * step_s) / 60) + 1
        message = f"too short to train {seeds * len(timed)} models on this machine"
        raise BadInput(Problem(message, "--minutes", hint=f"--minutes {enough}"))
    return steps


def trial_results(runs: Sequence[Run], baseline: str) -> list[dict[str, Any]]:
    """The rows of `results`. A model without a finished run of the baseline has no baseline.

    `results` alone would take "gelu (approximate=tanh)" for "gelu" there, as the only variant of that activation.
    """
    models = {run.recipe.name for run in runs if activation_label(run.recipe.model) == baseline}
    with_baseline = [run for run in runs if run.recipe.name in models]
    return results(with_baseline, baseline) + results([run for run in runs if run.recipe.name not in models], "")
