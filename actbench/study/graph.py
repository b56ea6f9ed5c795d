"""Plans a study: its pre-training runs, their downstream jobs, and what is left to do according to the runs on disk.

A node of the graph is one pre-training run with its downstream jobs (`follow_ups`), and a plan is a run's resolved
configuration with its folder.

If an experiment has a grid search, its tuning runs come first. The other runs wait, because their recipes depend on
the result.
"""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from glob import glob
from itertools import cycle, islice
from pathlib import Path

from actbench.analysis.cohorts import grouped
from actbench.analysis.grids import GRID_SEED
from actbench.analysis.learning_rates import extrapolated_lr
from actbench.analysis.plan import PlannedMean
from actbench.config import Recipe
from actbench.config.placement import activation_in_label, as_label, short_name
from actbench.config.sizes import size_independent_key
from actbench.data.hub import Unreachable
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.legacy.compat import folder_of, listing_once
from actbench.messages import Once, filtered, log
from actbench.store import Run
from actbench.store.index import flat
from actbench.study.file import LoadedStudy, load_study
from actbench.study.follow_ups import (
    FollowUp,
    PerplexityFollowUp,
    announce,
    check_data,
    expected_runs,
    plan_follow_up,
    reads_hub,
)
from actbench.study.grid import Grid, LearningRates, Search, split_grid, with_values
from actbench.study.labels import follow_up_titles, planned_labels
from actbench.study.launchers.shared_code import code_key, keys_worth_sharing
from actbench.study.node import ExtrapolatedNode, Node, ShorterNode, TunedNode
from actbench.study.reading.changes import Changes
from actbench.study.reading.snapshot import Snapshot
from actbench.study.schema import Study
from actbench.study.shorter import shortened
from actbench.study.sketch import Sketch, is_slow_to_plan, placeholder, sketch
from actbench.study.tasks import AnyPlan, Task, plan_run
from actbench.training.activation_checks import check_comparable
from actbench.training.hf.import_model import ImportPlan
from actbench.training.plan import Plan

MAX_EXTENSIONS = 6  # values added to each learning rate's grid; with steps of 2x, they reach 64 times beyond its end
NodeKey = tuple[tuple[Path, ...], tuple[object, ...]]  # the folders of a run's points, and the learning rates to search


@dataclass(frozen=True)
class Graph:
    """A study's runs in the folder `runs`. A run shared by several experiments appears once.

    `shared_code` holds the keys of the code that a local launcher compiles once for several runs. It depends only on
    the study file, and not on which runs are finished, so a resumed study has the same rounding as an uninterrupted
    one.
    """

    study: Study
    nodes: tuple[Node, ...]
    runs: Path
    shared_code: frozenset[str] = frozenset()
    added: Mapping[str, str] = field(default_factory=dict)  # for `added`, `file` and `snapshot`, see LoadedStudy
    file: Path | None = None
    snapshot: Snapshot | None = None

    @cached_property
    def tuning_ids(self) -> set[str]:
        """The ids of the grids' tuning runs, which are excluded from all comparisons."""
        return {folder.name for node in self.nodes for folder in node.tuning_runs}

    @cached_property
    def shorter_ids(self) -> set[str]:
        """The ids of the baseline's runs on a smaller budget, which are excluded from all comparisons too."""
        return {node.run.id for node in self.nodes if node.shortens}

    @property
    def grids(self) -> list[list[Run]]:
        """The tuning runs of each grid whose best point is known."""
        tuned = [node for node in self.nodes if isinstance(node, TunedNode) and not node.is_waiting]
        return [[Run(folder) for folder in grid] for grid in dict.fromkeys(node.tuning_runs for node in tuned)]

    @property
    def tuning_to_come(self) -> list[AnyPlan]:
        """A stand-in for each tuning run that is certain to be trained, but has no node until earlier ones end."""
        searches = {id(search): search for node in self.nodes for search in node.searches}  # shared among seeds
        return [plan for search in searches.values() for plan in search.to_come]

    def compared(self, runs: Iterable[Run]) -> list[Run]:
        """Returns the runs that take part in comparisons: all but tuning runs and the baseline's shorter runs."""
        return [run for run in runs if run.id not in self.tuning_ids and run.id not in self.shorter_ids]

    @property
    def folder(self) -> Path:
        """The folder of the study's own files."""
        return self.runs / self.study.name

    @cached_property
    def titles(self) -> dict[FollowUp, str]:
        """A short, unique title for each downstream job."""
        return follow_up_titles(follow_up for node in self.nodes for follow_up in node.follow_ups)

    @cached_property
    def claimed_means(self) -> tuple[PlannedMean, ...]:
        """The means over tasks that the study's claims refer to. One mean may span several downstream jobs."""
        means = []
        for model, nodes in grouped(self.nodes, lambda node: node.model).items():
            follow_ups = [follow_up for node in nodes for follow_up in node.follow_ups]
            for (kind, size), alike in grouped(follow_ups, lambda each: (each.suite, each.train_size)).items():
                tasks = sorted({task for follow_up in alike for task in follow_up.task_names})
                if kind and len(tasks) > 1:
                    means.append(PlannedMean(model=model, kind=kind, train_size=size, tasks=tuple(tasks)))
        return tuple(mean for mean in means if any(map(mean.is_claimed_by, self.study.all_claims)))

    @property
    def files(self) -> dict[str, str]:
        """Maps each user activation's name in the runs' records to the name as typed, such as "mine.py:act"."""
        code = self.snapshot.code if self.snapshot else {}
        return {kept: os.path.relpath(typed) for typed, kept in code.items()}

    def shares_code(self, recipe: Recipe) -> bool:
        """Whether a local launcher compiles this recipe's model once for several runs, if a compiler is installed."""
        return bool(self.shared_code) and code_key(recipe) in self.shared_code

    @listing_once()
    def extended(self) -> Graph:
        """Returns the graph updated with the results of its finished tuning runs.

        This adds the next tuning runs of each grid search, gives the other runs their tuned or extrapolated learning
        rates, and adds the baseline's shorter runs.
        """
        searches: dict[str, Search] = {}

        def tuned(node: TunedNode) -> TunedNode:
            key = node.grid.key
            if key not in searches:
                searches[key] = node.grid.search(self._with_lrs) if node.is_waiting else node.search
            search = searches[key]
            if node.is_waiting and search.lrs is not None:
                node = replace(node, plan=self._with_lrs(node.points[search.point], search.lrs))
            return replace(node, search=search)

        nodes: list[Node] = []
        for node in self.nodes:
            if isinstance(node, TunedNode):
                nodes.append(tuned(node))
            elif isinstance(node, ExtrapolatedNode):
                nodes.append(self._extrapolated(replace(node, smaller=tuple(map(tuned, node.smaller)))))
            elif not node.shortens and node.run.id not in self.tuning_ids:
                nodes.append(node)
        tuning = {plan.folder: Node(plan) for search in searches.values() for plan in search.tried}
        return replace(self, nodes=(*tuning.values(), *nodes, *self._shorter_nodes(nodes)))

    def _extrapolated(self, node: ExtrapolatedNode) -> ExtrapolatedNode:
        """Extrapolates each of the node's learning rates, once the smaller models are tuned."""
        if node.is_waiting:
            return node
        by_key: dict[str, dict[int, float]] = {}
        for smaller in node.smaller:
            for key, lr in (smaller.search.lrs or {}).items():
                by_key.setdefault(key, {})[smaller.parameters] = lr
        lrs = {key: extrapolated_lr(by_size, node.parameters) for key, by_size in by_key.items()}
        return replace(node, plan=self._with_lrs(node.plan, lrs))

    def replanned(self, plan: AnyPlan, recipe: Recipe) -> AnyPlan:
        """Adapts a plan to another recipe with the same data and model size.

        The result identifies the run, but is not used for training: each task makes its own plan.
        """
        if isinstance(plan, ImportPlan):
            return plan
        if isinstance(plan, Sketch):
            return replace(plan, recipe=recipe, folder=placeholder(recipe, self.runs))
        return replace(plan, recipe=recipe, folder=folder_of(recipe, self.runs, plan.tokens, plan.set_facts))

    def _with_lrs(self, plan: AnyPlan, lrs: LearningRates) -> AnyPlan:
        return self.replanned(plan, with_values(plan.recipe, lrs))

    def _shorter_nodes(self, nodes: Sequence[Node]) -> Iterator[Node]:
        if not self.study.exchange_rate:
            return
        nodes = [node for node in nodes if node.model not in self.study.first_looks.values()]  # they get no verdict
        for model_nodes in grouped(nodes, lambda node: node.model).values():
            for node in _baseline_nodes(model_nodes, self.study.baseline):
                yield ShorterNode(self.replanned(node.plan, shortened(node.plan.recipe)), full=node)

    def follow_up_runs(self, node: Node, follow_up: FollowUp) -> list[Run]:
        """Returns the runs of a finished node's downstream job. Raises BadInput if the job's data cannot be read."""
        return [plan.run for plan in plan_follow_up(node.run, follow_up, self.runs)]

    def known(self) -> list[Run]:
        """All runs whose names are known. A downstream job's runs are known only once their parent is finished."""
        runs: dict[str, Run] = {}  # two downstream jobs may share a run, and two tuned nodes may choose the same run
        for node in self.nodes:
            if node.is_waiting:
                continue
            run = node.run
            runs[run.id] = run
            if run.is_finished:
                for follow_up in node.follow_ups:
                    runs |= {child.id: child for child in self.follow_up_runs(node, follow_up)}
        return list(runs.values())

    def finished(self) -> list[Run]:
        """All finished runs, with downstream runs after their parents."""
        return [run for run in self.known() if run.is_finished]

    def failed(self) -> dict[str, str]:
        """The reason for each failure, by run id. A diverged tuning run does not count if another point was chosen."""
        decided = {folder for node in self.nodes if not node.is_waiting for folder in node.tuning_runs}
        return {run.id: run.failure for run in self.known() if run.status == "failed" and run.folder not in decided}

    def next_tasks(self, node: Node, *, retry: bool) -> list[Task]:
        """Returns the node's tasks that can start now: its pre-training or, once that is finished, its downstream jobs.

        Failed runs are included only with `retry`. Diverged tuning runs are never retried, so a grid's choice is final.
        """

        def is_pending(run: Run) -> bool:
            return not run.is_finished and (retry or run.status != "failed")

        run = node.run
        if node.is_waiting or (run.id in self.tuning_ids and run.diverged):
            return []
        if not run.is_finished:
            verb = "import" if isinstance(node.plan, ImportPlan) else "pretrain"
            return [Task(f"{verb} {run.id}", (run.id,), recipe=node.plan.recipe)] if is_pending(run) else []
        tasks = []
        # If jobs share a run, the first job's task trains it. So jobs that must save the run's weights come first.
        for follow_up in sorted(node.follow_ups, key=lambda follow_up: not follow_up.keeps_weights):
            run_ids = tuple(child.id for child in self.follow_up_runs(node, follow_up) if is_pending(child))
            if run_ids:
                tasks.append(Task(f"{self.titles[follow_up]} {run.id}", run_ids, parent=run.id, follow_up=follow_up))
        return tasks


def open_study(path: Path, runs: Path, *, changes: Changes | None = None) -> Graph:
    """Reads a study file and plans its runs. Raises BadInput listing everything that is invalid or cannot run here."""
    return plan_graph(load_study(path, changes), runs)


def plan_graph(loaded: LoadedStudy, runs: Path, *, for_estimate: bool = False) -> Graph:
    """Prepares every run's tokens and every downstream job's data, and returns the study's graph.

    Raises BadInput listing everything that cannot run here. Shared data is prepared once. If the hub is unreachable, no
    further requests are made. `for_estimate` downloads nothing and reads no large corpus for the first time: the runs
    on such data get a Sketch in place of a plan.
    """
    with filtered(Once()), listing_once():
        return _plan_graph(loaded, runs, for_estimate)


def _plan_graph(loaded: LoadedStudy, runs: Path, for_estimate: bool) -> Graph:
    graph = Graph(loaded.study, (), runs, added=loaded.added, file=loaded.file, snapshot=loaded.snapshot)
    nodes: dict[NodeKey, Node] = {}
    problems: list[Problem] = []
    prepared: dict[str, AnyPlan] = {}
    checked: set[str] = set()
    across_sizes: list[NodeKey] = []  # the keys of the nodes with `extrapolate_grid`
    for warning in loaded.warnings:
        log.warning(warning)

    def prepare(recipe: Recipe) -> AnyPlan:
        key = _preparation_key(recipe)
        if key not in prepared:
            is_sketch = for_estimate and is_slow_to_plan(recipe, runs)
            prepared[key] = sketch(recipe, runs) if is_sketch else plan_run(recipe, runs)
        return graph.replanned(prepared[key], recipe)

    for job in loaded.jobs:
        recipe = job.recipe
        points, lrs = split_grid([recipe, *job.points])
        data_key = f"{_preparation_key(recipe)} {job.places}"
        if data_key not in checked:
            checked.add(data_key)
            for follow_up, (place, key) in zip(job.follow_ups, job.places, strict=True):
                if not (for_estimate and reads_hub(follow_up)):
                    problems += _missing_data(follow_up, recipe, place, key)
        try:
            plans = [prepare(point) for point in points]
            tuning_plans = [prepare(_for_tuning(point)) for point in points] if job.points else []
            if not any(Run(plan.folder).is_finished for plan in (*plans, *tuning_plans)):
                check_comparable(recipe.model)
        except Unreachable:
            raise
        except BadInput as error:
            problems += error.problems
            continue
        if recipe.hardware.nodes > 1 and not Run(plans[0].folder).is_finished:
            hint = "train this run by torchrun or srun; the study then finds it finished"
            problems.append(Problem("a study gives each run one node", key="hardware.nodes", hint=hint))
        node_key = (tuple(plan.folder for plan in plans), tuple(lrs.items()))
        others = nodes[node_key].follow_ups if node_key in nodes else ()
        possible = (follow_up for follow_up in job.follow_ups if expected_runs(follow_up, recipe))
        follow_ups = tuple(dict.fromkeys([*others, *possible]))
        if tuning_plans:
            grid = Grid(tuple(tuning_plans), lrs, MAX_EXTENSIONS if job.extend_grid else 0, job.interpolate_grid)
            nodes[node_key] = TunedNode(plans[0], follow_ups, points=tuple(plans), grid=grid)
            if job.extrapolate_grid:
                across_sizes.append(node_key)
        else:
            nodes[node_key] = Node(plans[0], follow_ups)
    if problems:
        raise BadInput(list(dict.fromkeys(problems)))
    _extrapolate_largest(nodes, across_sizes)
    for follow_up in dict.fromkeys(follow_up for node in nodes.values() for follow_up in node.follow_ups):
        announce(follow_up, runs, [node.plan.recipe for node in nodes.values() if follow_up in node.follow_ups])
    grids = {node.grid.key: node.grid for node in nodes.values() if isinstance(node, TunedNode)}
    listed = [node.plan for node in nodes.values()]
    for grid in grids.values():
        listed += islice(cycle(grid.points), grid.n_runs)  # learning rates do not change the compiled code
    shared_code = keys_worth_sharing([plan for plan in listed if isinstance(plan, Plan)])
    return replace(graph, nodes=tuple(nodes.values()), shared_code=shared_code).extended()


def _extrapolate_largest(nodes: dict[NodeKey, Node], keys: Sequence[NodeKey]) -> None:
    """In each group of nodes that differ only in size, replaces the largest model's tuning by extrapolation."""
    tuned = {key: node for key in keys if isinstance(node := nodes[key], TunedNode)}

    def setup(key: NodeKey) -> str:
        return size_independent_key(flat(tuned[key].plan.recipe.model_dump(mode="json")))

    for size_keys in grouped(tuned, setup).values():
        *smaller, largest = sorted(size_keys, key=lambda key: tuned[key].parameters)
        if len({tuned[key].parameters for key in size_keys}) < max(len(size_keys), 3):
            message = "needs three models or more that differ in size, and only one model of each size"
            hint = "add an axis such as model.d_model, model.d_ff: [[32, 128], [64, 256], [128, 512]]"
            raise BadInput(Problem(message, key="extrapolate_grid", hint=hint))
        node = tuned[largest]
        nodes[largest] = ExtrapolatedNode(node.plan, node.follow_ups, smaller=tuple(tuned[key] for key in smaller))


def _baseline_nodes(nodes: Sequence[Node], baseline: str) -> list[Node]:
    """Returns the nodes with the baseline's label or, if there are none, the nodes with the baseline's activation."""
    plans = [node.plan for node in nodes]
    labels = planned_labels((plan.recipe, plan.code if isinstance(plan, Plan) else None) for plan in plans)
    labelled = [node for node, label in zip(nodes, labels, strict=True) if label == as_label(baseline)]
    return labelled or [node for node in nodes if node.activation == short_name(activation_in_label(baseline))]


def _for_tuning(recipe: Recipe) -> Recipe:
    return recipe.model_copy(update={"seed": GRID_SEED})


def _preparation_key(recipe: Recipe) -> str:
    """Returns a key that is equal for recipes with the same data and model size, so that they are prepared only once.

    For an imported checkpoint the key is the whole recipe, because its plan cannot be adapted to another recipe.
    """
    others = {"name", "seed", "optimizer", "schedule", "budget", "checkpoint"}
    return recipe.model_dump_json(exclude=None if recipe.corpus.source == "checkpoint" else others)


def _missing_data(follow_up: FollowUp, recipe: Recipe, place: str, key: str) -> list[Problem]:
    """Returns the problems with a downstream job's data, located in the study file. Unreachable is re-raised."""

    def located(problem: Problem) -> Problem:
        message = f"{problem.where}: {problem.message}" if problem.where else problem.message
        if isinstance(follow_up, PerplexityFollowUp) and follow_up.files and not any(map(glob, follow_up.files)):
            message += "; --data perplexity=DIR names the folder of the corpora"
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
