"""Plans a study: its pre-training runs, the follow-ups of each, and what is left to do. Read from the store.

If an experiment has a grid, its grid-search runs come first. The others wait, as their recipes depend on the result.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import cache, cached_property
from pathlib import Path

from actbench.analysis.grids import GRID_SEED
from actbench.config import Recipe
from actbench.data.batches import TrainingStream
from actbench.data.hub import Unreachable
from actbench.errors import BadInput, Problem, Say
from actbench.store import Run
from actbench.study.file import Changes, Job, LoadedStudy, Study, load_study
from actbench.study.follow_ups import FinetuneFollowUp, FollowUp, check_data, expected_runs, plan_follow_up
from actbench.study.labels import follow_up_titles
from actbench.study.tasks import Task, plan_run
from actbench.training.import_model import ImportPlan
from actbench.training.plan import Plan, folder_of


@dataclass(frozen=True)
class Node:
    """One pre-training run, or a published checkpoint, and its follow-ups.

    With a grid there is one plan per point; `trials`, which are runs with a separate seed, select the best.
    """

    plans: tuple[Plan | ImportPlan, ...]
    follow_ups: tuple[FollowUp, ...]
    trials: tuple[Path, ...] = ()

    @property
    def best(self) -> int | None:
        """The point whose trial has the lowest validation loss; None until all have one or have diverged."""
        if not self.trials:
            return 0
        runs = list(map(Run, self.trials))
        losses = {point: run.summary["validation_loss"] for point, run in enumerate(runs) if run.manifest is not None}
        ended = all(point in losses or run.diverged for point, run in enumerate(runs))
        return min(losses, key=lambda point: losses[point]) if ended and losses else None

    @property
    def plan(self) -> Plan | ImportPlan:
        """The run's plan; the first point's plan while trials are pending."""
        return self.plans[self.best or 0]

    @property
    def run(self) -> Run:
        """The run as it is now."""
        return Run(self.plan.folder)


@dataclass(frozen=True)
class Graph:
    """A study's runs in the folder `runs`. A run shared by several experiments appears once."""

    study: Study
    nodes: tuple[Node, ...]
    runs: Path

    @cached_property
    def trials(self) -> set[str]:
        """The ids of the grid-search runs, which are excluded from all comparisons."""
        return {folder.name for node in self.nodes for folder in node.trials}

    @property
    def folder(self) -> Path:
        """The folder of the study's own files."""
        return self.runs / self.study.name

    @cached_property
    def titles(self) -> dict[FollowUp, str]:
        """A short, unique title for each follow-up."""
        return follow_up_titles(follow_up for node in self.nodes for follow_up in node.follow_ups)

    def follow_up_runs(self, node: Node, follow_up: FollowUp) -> list[Run]:
        """The runs of a finished node's follow-up, as they are now. Raises BadInput when its data cannot be read."""
        return [plan.run for plan in plan_follow_up(node.run, follow_up, self.runs)]

    def known(self) -> list[Run]:
        """All runs whose names are known; a follow-up's runs are known only once its parent is finished."""
        runs: dict[str, Run] = {}  # follow-ups may share runs, and so may nodes after grid selection
        for node in self.nodes:
            if node.best is None:
                continue
            run = node.run
            runs[run.id] = run
            if run.manifest is not None:
                following = (run for follow_up in node.follow_ups for run in self.follow_up_runs(node, follow_up))
                runs |= {run.id: run for run in following}
        return list(runs.values())

    def finished(self) -> list[Run]:
        """All finished runs, follow-ups after their parents."""
        return [run for run in self.known() if run.manifest is not None]

    def failed(self) -> dict[str, str]:
        """The failure reason per run. A diverged trial is not a failure if another grid point was chosen."""
        decided = {folder for node in self.nodes if node.best is not None for folder in node.trials}
        return {run.id: run.failure for run in self.known() if run.status == "failed" and run.folder not in decided}

    def next_tasks(self, node: Node, *, retry: bool) -> list[Task]:
        """The tasks of a node that can start now: to train it or, once it is finished, its follow-ups.

        Failed runs are included only with `retry`. Diverged trials never are, so a grid's choice is final.
        """

        def is_pending(run: Run) -> bool:
            return run.manifest is None and (retry or run.status != "failed")

        def keeps_weights(follow_up: FollowUp) -> bool:
            return isinstance(follow_up, FinetuneFollowUp) and follow_up.keeps_weights

        run = node.run
        if node.best is None or (run.id in self.trials and run.diverged):
            return []
        if run.manifest is None:
            verb = "import" if isinstance(node.plan, ImportPlan) else "pretrain"
            return [Task(f"{verb} {run.id}", (run.id,), recipe=node.plan.recipe)] if is_pending(run) else []
        tasks: list[Task] = []
        submitted: set[str] = set()
        for follow_up in sorted(node.follow_ups, key=keeps_weights, reverse=True):  # these first: runs may be shared
            pending = [each.id for each in self.follow_up_runs(node, follow_up) if is_pending(each)]
            if run_ids := tuple(run_id for run_id in pending if run_id not in submitted):
                submitted.update(run_ids)
                title = f"{self.titles[follow_up]} {run.id}"
                tasks.append(Task(title, run_ids, parent=run.id, follow_up=follow_up))
        return tasks


def open_study(path: Path, runs: Path, say: Say, changes: Changes | None = None) -> Graph:
    """Reads a study file and plans its runs. Raises BadInput listing everything that is invalid or cannot run here."""
    return plan_graph(load_study(path, changes), runs, say)


def plan_graph(loaded: LoadedStudy, runs: Path, say: Say) -> Graph:
    """Prepares every run's tokens and every follow-up's data. Raises BadInput listing everything that cannot run here.

    Shared data is prepared once. If the hub is unreachable, no further requests are made.
    """
    nodes: dict[tuple[Path, ...], Node] = {}  # by the folders of its plans
    problems: list[Problem] = []
    prepared: dict[str, Plan | ImportPlan] = {}
    checked: set[str] = set()
    say = cache(say)  # print each distinct warning once
    for warning in loaded.warnings:
        say(warning)

    def prepare(recipe: Recipe) -> Plan | ImportPlan:
        key = _preparation_key(recipe)
        if key not in prepared:
            prepared[key] = plan_run(recipe, runs, say)
        return _replanned(prepared[key], recipe, runs)

    for job in loaded.jobs:
        recipe, points = job.recipe, (job.recipe, *job.points)
        if (data_key := f"{_preparation_key(recipe)} {job.places}") not in checked:
            checked.add(data_key)
            problems += _missing_data(job)
        try:
            plans = [prepare(point) for point in points]
            trials = [prepare(point.model_copy(update={"seed": GRID_SEED})) for point in points if job.points]
        except Unreachable:
            raise
        except BadInput as error:
            problems += error.problems
            continue
        if recipe.hardware.nodes > 1 and Run(plans[0].folder).manifest is None:
            hint = "train this run by torchrun or srun; the study then finds it finished"
            problems.append(Problem("a study gives each run one node", key="hardware.nodes", hint=hint))
        for trial in trials:
            nodes.setdefault((trial.folder,), Node((trial,), ()))
        key = tuple(plan.folder for plan in plans)
        others = nodes[key].follow_ups if key in nodes else ()
        possible = (follow_up for follow_up in job.follow_ups if expected_runs(follow_up, recipe))
        follow_ups = tuple(dict.fromkeys([*others, *possible]))
        nodes[key] = Node(tuple(plans), follow_ups, tuple(trial.folder for trial in trials))
    if problems:
        raise BadInput(list(dict.fromkeys(problems)))
    return Graph(loaded.study, tuple(nodes.values()), runs)


def _preparation_key(recipe: Recipe) -> str:
    """A key of everything that determines a run's data and model size. Recipes with equal keys are prepared once.

    The seed decides the order of a mixture, and a checkpoint is imported for a whole recipe.
    """
    others = {"name", "seed", "optimizer", "schedule", "budget", "checkpoint"}
    return recipe.model_dump_json(exclude=None if recipe.corpus.source in ("mixture", "checkpoint") else others)


def _replanned(plan: Plan | ImportPlan, recipe: Recipe, runs: Path) -> Plan | ImportPlan:
    """Adapts a plan to another recipe with the same preparation key."""
    if isinstance(plan, ImportPlan):
        return plan
    stream = TrainingStream(plan.stream.sequences, plan.stream.batch_size, recipe.seed)
    folder = folder_of(recipe, runs, plan.tokens, plan.set_facts)
    return replace(plan, recipe=recipe, folder=folder, stream=stream)


def _missing_data(job: Job) -> Iterator[Problem]:
    """Yields the follow-ups' missing data, with locations in the study file. Raises Unreachable immediately."""
    for follow_up, (place, key) in zip(job.follow_ups, job.places, strict=True):
        try:
            if expected_runs(follow_up, job.recipe):
                check_data(follow_up, job.recipe)
        except BadInput as error:
            problems = [
                Problem(
                    f"{problem.where}: {problem.message}" if problem.where else problem.message,
                    place,
                    key,
                    problem.hint,
                )
                for problem in error.problems
            ]
            if isinstance(error, Unreachable):
                raise Unreachable(problems) from None
            yield from problems
