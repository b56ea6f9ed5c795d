"""Reads a study file, applies the command line's changes, and resolves the recipe of every run.

A study is a list of experiments. Each has a base recipe and `axes`: recipe keys with lists of values, of which every
combination is a run. It may also have a `grid`: recipe keys whose values are tuned rather than compared.
"""

import itertools
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import reduce
from pathlib import Path
from typing import Any

from actbench.analysis.verdicts import FEWEST_SEEDS
from actbench.config import Recipe
from actbench.config.placement import as_named_in_runs
from actbench.config.reading import yaml_source
from actbench.config.reading.resolve import Source, merge, override_source, read_chain, read_recipe, validate
from actbench.config.section import Section
from actbench.config.shipped import find_file, is_shipped
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.messages import NOTICE, log
from actbench.store.index import flat
from actbench.study.follow_ups import FinetuneFollowUp, FollowUp, ZeroShotFollowUp
from actbench.study.problems import study_problems
from actbench.study.reading.added import ListedRun, add_activation, label_of
from actbench.study.reading.changes import (
    HOW_TO_ADD,
    Changes,
    IgnoredKey,
    apply_changes,
    ignored_keys,
    problems_of_ignored,
    with_corpus,
)
from actbench.study.reading.claimed import Problems
from actbench.study.reading.jobs import Draft, Job
from actbench.study.reading.snapshot import Snapshot, file_hash, snapshot_of, with_code_beside
from actbench.study.schema import Experiment, Study, keys_of
from actbench.training.hf.import_model import PREFIX, checkpoint_source
from actbench.training.hf.pretrained import open_checkpoint

MANY_RUNS, MAX_RUNS = 2_000, 50_000  # counted in recipes: one per combination of the axes and the grid
MAX_FINETUNINGS = 500_000


@dataclass(frozen=True)
class LoadedStudy:
    """A study file with every recipe resolved and checked."""

    study: Study
    jobs: list[Job]
    warnings: tuple[str, ...] = ()
    added: Mapping[str, str] = field(default_factory=dict)  # the arguments of --add, by the label of their runs
    file: Path | None = None
    snapshot: Snapshot | None = None


def load_study(path: Path, changes: Changes | None = None) -> LoadedStudy:
    """Reads a study and resolves every run in it. Raises BadInput listing every problem, before anything runs."""
    changes = changes or Changes()
    source = _read_study(path)
    path = find_file(path)
    source = replace(source, data=with_code_beside(source.data, path))
    recipe_changes = apply_changes(changes, source)
    study = validate(source, Study)
    _check_joint_axes(study, source)
    _check_size(study, source)
    problems: list[Problem] = []
    jobs: list[list[Job]] = []  # by experiment
    listed_runs: list[ListedRun] = []
    bases: list[Source] = []
    ignored: list[IgnoredKey] = []
    warnings = [*_dropped_experiments(path), *_skipped_tasks(study)]
    for i, experiment in enumerate(study.experiments):
        jobs.append([])
        key = f"experiments.{i}"
        try:
            base = with_corpus(_base_recipe(experiment, source, key, path), experiment, changes)
            base = merge(replace(base, data=with_code_beside(base.data, path)), recipe_changes)
        except BadInput as error:
            problems += error.problems
            continue
        bases.append(base)
        keys_in_recipes: set[str] = set()
        for draft in _drafts(experiment, base, source, key):
            keys_in_recipes.update(*(point.places for point in draft.points))
            try:
                job = draft.resolve()
            except BadInput as error:
                problems += error.problems
                continue
            jobs[-1].append(job)
            listed_runs.append(ListedRun(draft, job.recipe))
        ignored += ignored_keys(recipe_changes, experiment, i, keys_in_recipes)
    problems += problems_of_ignored(ignored, recipe_changes, source)
    for each in () if problems else ignored:
        warnings.append(f"--set {each.key} leaves experiment {each.experiment + 1} as it is: {each.reason}")
    recipes = [[job.recipe for job in experiment] for experiment in jobs]
    study = _with_names_of_runs(study, {recipe.model.activation_name for recipe in itertools.chain(*recipes)})
    n_seeds = len({recipe.seed for recipe in itertools.chain(*recipes)})
    if study.exchange_rate and n_seeds < FEWEST_SEEDS:
        warnings.append(f"exchange_rate gives no estimate with fewer than {FEWEST_SEEDS} seeds")
    for key, message, hint in (
        *_pooling_problems(study, jobs),
        *study_problems(study, recipes, is_complete=not problems),
    ):
        problems.append(Problem(message, source.place(key), key, hint))
    if problems:
        for warning in warnings:  # a warning may explain one of the errors
            log.warning(warning)
        raise BadInput(list(dict.fromkeys(problems)))
    added = {}
    for activation in dict.fromkeys(changes.activations):
        study, added_jobs = add_activation(activation, study, listed_runs)
        if added_jobs:
            jobs.append(added_jobs)
            added[label_of(added_jobs[0].recipe)] = activation
    all_jobs = list(itertools.chain(*jobs))
    snapshot = snapshot_of(source, bases, recipe_changes, list(added.values()), (job.recipe for job in all_jobs))
    return LoadedStudy(study, all_jobs, tuple(warnings), added, path, replace(snapshot, file_hash=file_hash(path)))


def _read_study(path: Path) -> Source:
    """Reads a study file. Raises one clear BadInput if it is a recipe, instead of reporting each key as unknown."""
    source = read_chain(path)
    if "model" in source.data and "experiments" not in source.data:
        hint = f"train it: actbench pretrain --recipe {path}"
        raise BadInput(Problem("is a recipe, not a study", str(path), hint=hint))
    return source


def _dropped_experiments(path: Path) -> Iterator[str]:
    """Yields a warning wherever a user's study file extends another file and replaces that file's experiments."""
    source = yaml_source.read(path)
    parent = source.data.get("extends")
    if parent is None or is_shipped(path):
        return
    parent_file = find_file(parent, path.parent)
    if isinstance(source.data.get("experiments"), list) and read_chain(parent_file).data.get("experiments"):
        yield f"{source.place('experiments')}: these experiments replace all those of {parent} ({HOW_TO_ADD})"
    yield from _dropped_experiments(parent_file)


def _skipped_tasks(study: Study) -> Iterator[str]:
    follow_ups = [follow_up for experiment in study.experiments for follow_up in experiment.follow_ups]
    if any(isinstance(follow_up, ZeroShotFollowUp) and follow_up.is_skipped for follow_up in follow_ups):
        yield "zero-shot tasks are left out: they need --data zero-shot=DIR, or actbench's extra [eval]"


def _drafts(experiment: Experiment, base: Source, study: Source, key: str) -> Iterator[Draft]:
    """Yields each combination of the experiment's axes, merged over its base recipe."""
    follow_up_keys = [f"{key}.follow_ups.{j}" for j in range(len(experiment.follow_ups))]
    places = tuple((study.place(follow_up_key), follow_up_key) for follow_up_key in follow_up_keys)
    grid = _combinations(experiment.grid, study, f"{key}.grid")
    for combination in _combinations(experiment.axes, study, f"{key}.axes"):
        yield Draft(experiment, places, [reduce(merge, (*combination, *point), base) for point in grid])


def _with_names_of_runs(study: Study, activations: set[str]) -> Study:
    """Returns the study with the activation names in its baselines, claims and comparisons spelt as in its runs."""

    def respelt[S: Section](section: S, *keys: str) -> S:
        labels = {key: getattr(section, key) for key in keys}
        changed = {key: as_named_in_runs(label, activations) for key, label in labels.items() if label is not None}
        return section.model_copy(update=changed)

    pair = ("activation", "against")
    parts = {
        "baselines": {model: as_named_in_runs(label, activations) for model, label in study.baselines.items()},
        "claim": study.claim and respelt(study.claim, *pair),
        "claims": tuple(respelt(claim, *pair) for claim in study.claims),
        "comparisons": tuple(respelt(comparison, *pair) for comparison in study.comparisons),
    }
    return respelt(study, "baseline").model_copy(update=parts)


def _check_joint_axes(study: Study, source: Source) -> None:
    """Raises BadInput unless each entry of an axis with several keys has one value per key."""
    problems = []
    for i, experiment in enumerate(study.experiments):
        for axis, rows in experiment.axes.items():
            n_keys, key = len(keys_of(axis)), f"experiments.{i}.axes.{axis}"
            for j, row in enumerate(rows if n_keys > 1 else ()):
                if not isinstance(row, list) or len(row) != n_keys:
                    message = f"entry {j + 1} must be a list of {n_keys} values, one for each key"
                    hint = "as in model.d_model, model.d_ff: [[64, 256], [128, 512]]"
                    problems.append(Problem(message, source.place(f"{key}.{j}"), key, hint))
    if problems:
        raise BadInput(problems)


def _check_size(study: Study, source: Source) -> None:
    """Raises BadInput if the study has too many combinations to plan, and logs a notice if planning will be slow."""
    n_runs = n_finetunings = 0
    for i, experiment in enumerate(study.experiments):
        combinations = math.prod(map(len, experiment.axes.values()))
        n_runs += combinations * math.prod(map(len, experiment.grid.values()))
        n_finetunings += combinations * sum(map(_n_finetunings, experiment.follow_ups))
        for count, limit, noun in ((n_runs, MAX_RUNS, "recipes"), (n_finetunings, MAX_FINETUNINGS, "fine-tunings")):
            if count > limit:
                key, message = f"experiments.{i}", f"its combinations make {count:,} {noun}, and the limit is {limit:,}"
                raise BadInput(Problem(message, source.place(key), key, "list fewer values, or split the study"))
    if n_runs > MANY_RUNS:
        log.log(NOTICE, f"planning {n_runs:,} recipes, which takes a while")


def _n_finetunings(follow_up: FollowUp) -> int:
    if not isinstance(follow_up, FinetuneFollowUp):
        return 0
    n_points = math.prod(len(getattr(follow_up.grid, axis)) for axis in follow_up.grid.axes)
    return len(follow_up.seeds) * len(follow_up.task_names) * n_points


def _base_recipe(experiment: Experiment, study: Source, key: str, path: Path) -> Source:
    """The source of an experiment's recipe. A missing file is reported at the line of the study that names it."""
    place = study.place(f"{key}.recipe")
    naming_file = Path(place.rpartition(":")[0])  # the study file, or a file that it extends

    def located(problem: Problem) -> Problem:
        if problem.kind != "no file":
            return problem
        return Problem(f"no such file: {problem.where}", place, f"{key}.recipe", problem.hint)

    with rewriting_problems(located):
        return _base(experiment.recipe, path.parent, naming_file.parent)


def _combinations(axes: Mapping[str, list[Any]], study: Source, key: str) -> list[tuple[Source, ...]]:
    """Every combination of the axes' values, as changes to merge over a recipe. The first axis varies slowest."""
    by_axis = []
    for name, values in axes.items():
        place = study.place(f"{key}.{name}")
        by_axis.append([_change(keys_of(name), value, place) for value in values])
    return list(itertools.product(*by_axis))


def _change(keys: list[str], entry: Any, place: str) -> Source:
    """Turns one entry of an axis into a recipe override. The entry has a value for each of the axis's keys."""
    values = entry if len(keys) > 1 else [entry]
    return reduce(merge, (override_source(key, value, place) for key, value in zip(keys, values, strict=True)))


def _pooling_problems(study: Study, jobs: list[list[Job]]) -> Problems:
    """Finds experiments whose runs the report would wrongly pool with other runs.

    When it groups runs, the report ignores every key that any of the study's grids tunes. Runs that differ only in such
    a key must therefore have the same grid.
    """
    keys = sorted({key for experiment in study.experiments for key in experiment.grid})
    prefixes = tuple(f"{key}." for key in keys if ".activation" not in key)  # activation keys appear in labels
    if not prefixes:
        return
    tried: dict[str, set[str]] = {}  # the grid's points, by the values of all other keys

    def values(recipe: Recipe, *, of_grid: bool) -> str:
        items = flat(recipe.model_dump(mode="json", exclude={"name", "seed", "logging", "checkpoint"}))
        return str([(key, value) for key, value in items if f"{key}.".startswith(prefixes) == of_grid])

    for i, experiment in enumerate(jobs):
        for job in experiment:
            points = {values(recipe, of_grid=True) for recipe in (job.recipe, *job.points)}
            if tried.setdefault(values(job.recipe, of_grid=False), points) != points:
                message = f"has runs that differ from others only in {', '.join(keys)}, which a grid tunes"
                yield f"experiments.{i}", message, "give them the same grid, or a study of their own"


def _base(recipe: str, *folders: Path) -> Source:
    """The source of an experiment's recipe or checkpoint, from the first of the folders that has it."""
    if recipe.startswith(PREFIX):
        name = recipe.removeprefix(PREFIX)
        beside = [str(folder / name) for folder in folders if (folder / name).is_dir() and not Path(name).is_dir()]
        return checkpoint_source(open_checkpoint(beside[0] if beside else name))
    files = [find_file(recipe, folder) for folder in folders]
    return read_recipe(next(filter(Path.exists, files), files[0]))
