"""Plans a study: its pre-training runs, the follow-ups of each, and what is left to do. Read from the store.

If an experiment has a grid, its tuning runs come first. The others wait, as their recipes depend on the result.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from actbench.analysis.cohorts import grouped
from actbench.analysis.exchange import ShorterRuns
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.labels import activation_label, with_code_hash
from actbench.config import Recipe
from actbench.config.placement import activation_in_label, as_recorded, short_name
from actbench.data.hub import Unreachable
from actbench.errors import BadInput, Problem, Say, nearest, rewriting_problems
from actbench.messages import Once, filtered, log, sent_to
from actbench.store import Run, identity_hash
from actbench.study.file import Changes, LoadedStudy, load_study
from actbench.study.follow_ups import FollowUp, announce, check_data, expected_runs, plan_follow_up
from actbench.study.labels import follow_up_titles
from actbench.study.schema import Study
from actbench.study.shorter import shortened
from actbench.study.tasks import Task, plan_run
from actbench.training.compat import folder_of
from actbench.training.hf.import_model import ImportPlan
from actbench.training.plan import Plan

MAX_EXTENSIONS = 6  # rates that are added to a grid: one that doubles them then reaches 64 times as far


@dataclass(frozen=True)
class Node:
    """One pre-training run, or a published checkpoint, and its follow-ups.

    With a grid there is one plan per point; its `tuning_runs`, which have a separate seed, select the best.
    `extensions` is the number of rates that may still be added to the grid. A node that `shortens` another
    repeats its run on a smaller budget, at the same point of the grid.
    """

    plans: tuple[Plan | ImportPlan, ...]
    follow_ups: tuple[FollowUp, ...]
    tuning_runs: tuple[Path, ...] = ()
    extensions: int = 0
    shortens: "Node | None" = None

    @property
    def best(self) -> int | None:
        """The point whose tuning run has the lowest validation loss; None until all have one or have diverged."""
        if not self.tuning_runs:
            return 0
        runs = list(map(Run, self.tuning_runs))
        losses = {point: run.summary["validation_loss"] for point, run in enumerate(runs) if run.manifest is not None}
        ended = all(point in losses or run.diverged for point, run in enumerate(runs))
        return min(losses, key=lambda point: losses[point]) if ended and losses else None

    def next_rate(self) -> float | None:
        """The learning rate to add to the grid: a step beyond the best, if that is the lowest or the highest.

        Where every tuning run has diverged, the lowest counts as the best.
        """
        if not self.extensions:
            return None
        rates = sorted({plan.recipe.optimizer.lr for plan in self.plans})
        if self.best is not None:
            best = self.plan.recipe.optimizer.lr
        elif all(Run(folder).diverged for folder in self.tuning_runs):
            best = rates[0]
        else:
            return None
        if rates[0] < best < rates[-1]:
            return None
        neighbour = rates[1] if best == rates[0] else rates[-2]
        return float(f"{best * best / neighbour:.3g}")

    @property
    def plan(self) -> Plan | ImportPlan:
        """The run's plan; the first point's plan while tuning runs are pending."""
        return self.plans[self.best or 0]

    @property
    def run(self) -> Run:
        """The run as it is now."""
        return Run(self.plan.folder)

    def has_run(self, run_id: str) -> bool:
        """Whether that is its run at any point of its grid."""
        return any(plan.folder.name == run_id for plan in self.plans)

    @property
    def activation(self) -> str:
        return short_name(self.plans[0].recipe.model.activation_name)

    @property
    def model(self) -> str:
        return self.plans[0].recipe.name


@dataclass(frozen=True)
class Graph:
    """A study's runs in the folder `runs`. A run shared by several experiments appears once."""

    study: Study
    nodes: tuple[Node, ...]
    runs: Path

    @cached_property
    def tuning_ids(self) -> set[str]:
        """The ids of the grids' tuning runs, which are excluded from all comparisons."""
        return {folder.name for node in self.nodes for folder in node.tuning_runs}

    @cached_property
    def shorter_ids(self) -> set[str]:
        """The ids of the baseline's runs on a smaller budget, which are excluded from all comparisons too."""
        return {node.run.id for node in self.nodes if node.shortens}

    def compared(self, runs: Iterable[Run]) -> list[Run]:
        """Those of the runs that take part in comparisons."""
        return [run for run in runs if run.id not in self.tuning_ids and run.id not in self.shorter_ids]

    def shorter_runs(self) -> ShorterRuns:
        """The baseline's finished runs on a smaller budget, by the id of the run that each shortens."""
        return {node.shortens.run.id: node.run for node in self.nodes if node.shortens and node.run.manifest}

    @property
    def trials(self) -> set[str]:
        """The released name of `tuning_ids`."""
        return self.tuning_ids

    @property
    def folder(self) -> Path:
        """The folder of the study's own files."""
        return self.runs / self.study.name

    @cached_property
    def titles(self) -> dict[FollowUp, str]:
        """A short, unique title for each follow-up."""
        return follow_up_titles(follow_up for node in self.nodes for follow_up in node.follow_ups)

    def extended(self) -> "Graph":
        """The study with the rates that its finished tuning runs ask for, and with tuning runs of those rates.

        The baseline's shorter runs are derived here too, because they follow its grid.
        """
        nodes = []
        tuning_nodes: dict[Path, Node] = {}
        for node in self.nodes:
            if node.shortens:
                continue
            while (rate := node.next_rate()) is not None:
                optimizer = node.plan.recipe.optimizer.model_copy(update={"lr": rate})
                recipe = node.plan.recipe.model_copy(update={"optimizer": optimizer})
                plan = _replanned(node.plan, recipe, self.runs)
                tuning_plan = _replanned(node.plan, _for_tuning(recipe), self.runs)
                tuning_nodes[tuning_plan.folder] = Node((tuning_plan,), ())
                node = replace(
                    node,
                    plans=(*node.plans, plan),
                    tuning_runs=(*node.tuning_runs, tuning_plan.folder),
                    extensions=node.extensions - 1,
                )
            nodes.append(node)
        return replace(self, nodes=(*tuning_nodes.values(), *nodes, *self._shorter_nodes(nodes)))

    def _shorter_nodes(self, nodes: Sequence[Node]) -> Iterator[Node]:
        if not self.study.exchange_rate:
            return
        candidates = [node for node in nodes if node.run.id not in self.tuning_ids]
        for of_model in grouped(candidates, lambda node: node.model).values():
            for node in _baseline_nodes(of_model, self.study.baseline):
                plans = tuple(_replanned(plan, shortened(plan.recipe), self.runs) for plan in node.plans)
                yield Node(plans, (), node.tuning_runs, shortens=node)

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
                for follow_up in node.follow_ups:
                    runs |= {child.id: child for child in self.follow_up_runs(node, follow_up)}
        return list(runs.values())

    def finished(self) -> list[Run]:
        """All finished runs, follow-ups after their parents."""
        return [run for run in self.known() if run.manifest is not None]

    def failed(self) -> dict[str, str]:
        """The failure reason per run. A diverged tuning run is no failure if another point was chosen."""
        decided = {folder for node in self.nodes if node.best is not None for folder in node.tuning_runs}
        return {run.id: run.failure for run in self.known() if run.status == "failed" and run.folder not in decided}

    def next_tasks(self, node: Node, *, retry: bool) -> list[Task]:
        """The tasks of a node that can start now: to train it or, once it is finished, its follow-ups.

        Failed runs are included only with `retry`. Diverged tuning runs never are, so a grid's choice is final.
        """

        def is_pending(run: Run) -> bool:
            return run.manifest is None and (retry or run.status != "failed")

        run = node.run
        if node.best is None or (run.id in self.tuning_ids and run.diverged):
            return []
        if run.manifest is None:
            verb = "import" if isinstance(node.plan, ImportPlan) else "pretrain"
            return [Task(f"{verb} {run.id}", (run.id,), recipe=node.plan.recipe)] if is_pending(run) else []
        tasks = []
        # A run that follow-ups share is made by the first task, so those that keep the weights come first.
        for follow_up in sorted(node.follow_ups, key=lambda follow_up: not follow_up.keeps_weights):
            run_ids = tuple(child.id for child in self.follow_up_runs(node, follow_up) if is_pending(child))
            if run_ids:
                tasks.append(Task(f"{self.titles[follow_up]} {run.id}", run_ids, parent=run.id, follow_up=follow_up))
        return tasks


def open_study(path: Path, runs: Path, say: Say | None = None, changes: Changes | None = None) -> Graph:
    """Reads a study file and plans its runs. Raises BadInput listing everything that is invalid or cannot run here."""
    return plan_graph(load_study(path, changes), runs, say)


def plan_graph(loaded: LoadedStudy, runs: Path, say: Say | None = None) -> Graph:
    """Prepares every run's tokens and every follow-up's data. Raises BadInput listing everything that cannot run here.

    Shared data is prepared once. If the hub is unreachable, no further requests are made. `say` gets the messages
    instead of stderr.
    """
    with sent_to(say), filtered(Once()):
        return _plan_graph(loaded, runs)


def _plan_graph(loaded: LoadedStudy, runs: Path) -> Graph:
    nodes: dict[tuple[Path, ...], Node] = {}  # by the folders of its plans
    problems: list[Problem] = []
    prepared: dict[str, Plan | ImportPlan] = {}
    checked: set[str] = set()
    for warning in loaded.warnings:
        log.warning(warning)

    def prepare(recipe: Recipe) -> Plan | ImportPlan:
        key = _preparation_key(recipe)
        if key not in prepared:
            prepared[key] = plan_run(recipe, runs)
        return _replanned(prepared[key], recipe, runs)

    for job in loaded.jobs:
        recipe, points = job.recipe, (job.recipe, *job.points)
        data_key = f"{_preparation_key(recipe)} {job.places}"
        if data_key not in checked:
            checked.add(data_key)
            for follow_up, (place, key) in zip(job.follow_ups, job.places, strict=True):
                problems += _missing_data(follow_up, recipe, place, key)
        try:
            plans = [prepare(point) for point in points]
            tuning_plans = [prepare(_for_tuning(point)) for point in points] if job.points else []
        except Unreachable:
            raise
        except BadInput as error:
            problems += error.problems
            continue
        if recipe.hardware.nodes > 1 and Run(plans[0].folder).manifest is None:
            hint = "train this run by torchrun or srun; the study then finds it finished"
            problems.append(Problem("a study gives each run one node", key="hardware.nodes", hint=hint))
        for plan in tuning_plans:
            nodes.setdefault((plan.folder,), Node((plan,), ()))
        folders = tuple(plan.folder for plan in plans)
        others = nodes[folders].follow_ups if folders in nodes else ()
        possible = (follow_up for follow_up in job.follow_ups if expected_runs(follow_up, recipe))
        follow_ups = tuple(dict.fromkeys([*others, *possible]))
        extensions = MAX_EXTENSIONS if job.extend_grid else 0
        nodes[folders] = Node(tuple(plans), follow_ups, tuple(plan.folder for plan in tuning_plans), extensions)
    if problems:
        raise BadInput(list(dict.fromkeys(problems)))
    for follow_up in dict.fromkeys(follow_up for node in nodes.values() for follow_up in node.follow_ups):
        announce(follow_up, runs)
    return Graph(loaded.study, tuple(nodes.values()), runs).extended()


def _baseline_nodes(nodes: Sequence[Node], baseline: str) -> list[Node]:
    """The nodes that have the baseline's label or, if there are none, its activation."""
    labelled = []
    for node in nodes:
        label = activation_label(as_recorded(node.plan.recipe).model)
        code = node.plan.code if isinstance(node.plan, Plan) else None
        if baseline in (label, with_code_hash(label, identity_hash(code or {}))):
            labelled.append(node)
    return labelled or [node for node in nodes if node.activation == short_name(activation_in_label(baseline))]


def _for_tuning(recipe: Recipe) -> Recipe:
    return recipe.model_copy(update={"seed": GRID_SEED})


def _preparation_key(recipe: Recipe) -> str:
    """A key of everything that determines a run's data and model size. Recipes with equal keys are prepared once.

    A checkpoint is imported for a whole recipe.
    """
    others = {"name", "seed", "optimizer", "schedule", "budget", "checkpoint"}
    return recipe.model_dump_json(exclude=None if recipe.corpus.source == "checkpoint" else others)


def _replanned(plan: Plan | ImportPlan, recipe: Recipe, runs: Path) -> Plan | ImportPlan:
    """Adapts a plan to another recipe with the same preparation key. It is not for training: a task plans anew."""
    if isinstance(plan, ImportPlan):
        return plan
    return replace(plan, recipe=recipe, folder=folder_of(recipe, runs, plan.tokens, plan.set_facts))


def _missing_data(follow_up: FollowUp, recipe: Recipe, place: str, key: str) -> list[Problem]:
    """The problems with a follow-up's data, located in the study file. Raises Unreachable immediately."""

    def located(problem: Problem) -> Problem:
        message = f"{problem.where}: {problem.message}" if problem.where else problem.message
        return Problem(message, place, key, problem.hint)

    try:
        with rewriting_problems(located):
            if expected_runs(follow_up, recipe):
                check_data(follow_up, recipe)
    except Unreachable:
        raise
    except BadInput as error:
        return error.problems
    return []


def select(graph: Graph, names: Collection[str]) -> Graph:
    """The part that `--only` names: the runs of these activations, models and tasks, their baselines and tuning runs.

    If no activation is named, all are kept; likewise for models and tasks. Raises BadInput for a name that the study
    lacks, and for names that have no run in common.
    """
    if not names:
        return graph
    nodes = [node for node in graph.nodes if node.run.id not in graph.tuning_ids and not node.shortens]
    activations, models, tasks = _names_by_kind(names, nodes)
    if models:
        nodes = [node for node in nodes if node.model in models]
    if tasks:
        nodes = [replace(node, follow_ups=_on_tasks(node.follow_ups, tasks)) for node in nodes]
        nodes = [node for node in nodes if node.follow_ups]
    if activations:
        models = {node.model for node in nodes if node.activation in activations}
        activations |= _partners(graph.study, activations)
        nodes = [node for node in nodes if node.model in models and node.activation in activations]
    if not nodes:
        raise BadInput(Problem(f"no run has {' and '.join(names)} together", "--only"))
    folders = {folder for node in nodes for folder in node.tuning_runs}
    tuning_nodes = [node for node in graph.nodes if node.plan.folder in folders]
    study = graph.study.model_copy(update={"approximation": None})
    return Graph(study, (*tuning_nodes, *nodes), graph.runs).extended()


def _names_by_kind(names: Collection[str], nodes: list[Node]) -> tuple[set[str], set[str], set[str]]:
    """Sorts the names into activations, models and tasks. Raises BadInput for a name that none of the nodes has."""
    activations = {node.activation for node in nodes}
    models = {node.model for node in nodes}
    tasks = {task for node in nodes for follow_up in node.follow_ups for task in follow_up.task_names}
    known = activations | models | tasks
    wanted = set(map(short_name, names))
    if wanted - known:
        message = "not the name of an activation, a recipe or a follow-up's task in this study"
        raise BadInput(Problem(message, f"--only {name}", hint=nearest(name, known)) for name in sorted(wanted - known))
    return wanted & activations, wanted & models, wanted & tasks


def _partners(study: Study, activations: set[str]) -> set[str]:
    """The activations that the study compares these with."""
    labels = [study.baseline]
    for pair in study.comparisons:
        if short_name(activation_in_label(pair.activation)) in activations:
            labels.append(pair.against)
    return {short_name(activation_in_label(label)) for label in labels}


def _on_tasks(follow_ups: tuple[FollowUp, ...], tasks: set[str]) -> tuple[FollowUp, ...]:
    """The follow-ups that have any of the tasks, without their other tasks."""
    kept = []
    for follow_up in follow_ups:
        names = [name for name in follow_up.task_names if name in tasks]
        if not names:
            continue
        is_whole = names == follow_up.task_names
        kept.append(follow_up if is_whole else follow_up.model_copy(update={"tasks": tuple(names)}))
    return tuple(kept)
