"""Reads a study file, applies the command line's changes, and resolves the recipe of every run."""

import itertools
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from typing import Any, TypeVar

from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.config import FinetuneSettings, Recipe
from actbench.config.placement import spelt_as_in_runs
from actbench.config.reading.activation_names import with_name_as_key
from actbench.config.reading.problems import find_key
from actbench.config.reading.resolve import (
    Source,
    apply_overrides,
    merge,
    override_source,
    read_chain,
    recipe_from,
    validate,
)
from actbench.config.section import Section
from actbench.config.shipped import find_file
from actbench.errors import BadInput, Problem, nearest, rewriting_problems
from actbench.messages import NOTICE, log
from actbench.store.index import flat
from actbench.study.follow_ups import FinetuneFollowUp, FollowUp
from actbench.study.problems import Problems, study_problems
from actbench.study.schema import Experiment, Study
from actbench.training.hf.import_model import PREFIX, checkpoint_recipe, checkpoint_source
from actbench.training.hf.pretrained import open_checkpoint

S = TypeVar("S", bound=Section)

ZERO_SHOT = "zero-shot"
MANY_RUNS, MAX_RUNS = 2_000, 50_000  # recipes: one for each combination of the axes and the grid
MAX_FINETUNINGS = 500_000


@dataclass(frozen=True)
class Changes:
    """Overrides of a study file.

    `keys` ("key=value") apply to every base recipe, before the axes. A key that begins with a follow-up's name, as in
    "glue.train_size=300", fixes that setting in all such follow-ups and removes it from their grids. `data` names the
    data of follow-ups and of transfer tests, as in {"glue": "GLUE", "snli": "snli_1.0_test.jsonl"}. Where a follow-up
    and a test have the same name, a folder goes to the follow-up and a file to the test.
    """

    keys: tuple[str, ...] = ()
    data: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Job:
    """One pre-training run of a study and its follow-ups; `places` has each follow-up's (location, key) in the file.

    `points` are its recipes at the other points of the experiment's grid, whose two options follow them.
    """

    recipe: Recipe
    follow_ups: tuple[FollowUp, ...]
    places: tuple[tuple[str, str], ...]
    points: tuple[Recipe, ...] = ()
    extend_grid: bool = False
    interpolate_grid: bool = False


@dataclass(frozen=True)
class LoadedStudy:
    """A study file with every recipe resolved and checked."""

    study: Study
    jobs: list[Job]
    warnings: tuple[str, ...] = ()


def load_study(path: Path, changes: Changes | None = None) -> LoadedStudy:
    """Reads a study and resolves every run in it. Raises BadInput listing every problem, before anything runs."""
    path = find_file(path)
    source = read_chain(path)
    recipe_changes = _apply(changes or Changes(), source)
    study = validate(source, Study)
    _check_size(study, source)
    problems: list[Problem] = []
    jobs: list[list[Job]] = []  # by experiment
    warnings: list[str] = []
    for i, experiment in enumerate(study.experiments):
        jobs.append([])
        key = f"experiments.{i}"
        try:
            base = merge(_base_recipe(experiment, source, key, path), recipe_changes)
        except BadInput as error:
            problems += error.problems
            continue
        follow_up_keys = [f"{key}.follow_ups.{j}" for j in range(len(experiment.follow_ups))]
        places = tuple((source.place(follow_up_key), follow_up_key) for follow_up_key in follow_up_keys)
        resolve = checkpoint_recipe if experiment.recipe.startswith(PREFIX) else recipe_from
        grid = _combinations(experiment.grid, source, f"{key}.grid")
        keys_in_recipes: set[str] = set()
        for combination in _combinations(experiment.axes, source, f"{key}.axes"):
            points = [reduce(merge, (*combination, *point), base) for point in grid]
            keys_in_recipes.update(*(point.places for point in points))
            try:
                first, *others = map(resolve, points)
                grid_options = (experiment.extend_grid, experiment.interpolate_grid)
                jobs[-1].append(Job(first, experiment.follow_ups, places, tuple(others), *grid_options))
            except BadInput as error:
                problems += error.problems
        warnings += _without_effect(recipe_changes, experiment, i + 1, keys_in_recipes)
    recipes = [[job.recipe for job in experiment] for experiment in jobs]
    study = _with_names_of_runs(study, {recipe.model.activation_name for recipe in itertools.chain(*recipes)})
    if study.exchange_rate and len({recipe.seed for recipe in itertools.chain(*recipes)}) < ENOUGH_PAIRS:
        warnings.append(f"exchange_rate gives no figure with fewer than {ENOUGH_PAIRS} seeds")
    for key, message, hint in (*_pooling_problems(study, jobs), *study_problems(study, recipes)):
        problems.append(Problem(message, source.place(key), key, hint))
    if problems:
        raise BadInput(list(dict.fromkeys(problems)))
    return LoadedStudy(study, list(itertools.chain(*jobs)), tuple(warnings))


def _with_names_of_runs(study: Study, activations: set[str]) -> Study:
    """The study with the activations of its baseline, claims and comparisons spelt as its runs spell them."""

    def respelt(section: S, *keys: str) -> S:
        labels = {key: getattr(section, key) for key in keys}
        changed = {key: spelt_as_in_runs(label, activations) for key, label in labels.items() if label is not None}
        return section.model_copy(update=changed)

    pair = ("activation", "against")
    parts = {
        "baselines": {model: spelt_as_in_runs(label, activations) for model, label in study.baselines.items()},
        "claim": study.claim and respelt(study.claim, *pair),
        "claims": tuple(respelt(claim, *pair) for claim in study.claims),
        "comparisons": tuple(respelt(comparison, *pair) for comparison in study.comparisons),
    }
    return respelt(study, "baseline").model_copy(update=parts)


def _check_size(study: Study, source: Source) -> None:
    """Raises BadInput for more combinations than can be planned, and says so if planning them takes a while."""
    n_runs = n_finetunings = 0
    for i, experiment in enumerate(study.experiments):
        combinations = math.prod(map(len, experiment.axes.values()))
        n_runs += combinations * math.prod(map(len, experiment.grid.values()))
        n_finetunings += combinations * sum(map(_n_finetunings, experiment.follow_ups))
        for count, limit, noun in ((n_runs, MAX_RUNS, "recipes"), (n_finetunings, MAX_FINETUNINGS, "fine-tunings")):
            if count > limit:
                key, message = f"experiments.{i}", f"its combinations make {count:,} {noun}, and the limit is {limit:,}"
                raise BadInput(Problem(message, source.place(key), key, "list fewer values, or divide the study"))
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
    naming_file = Path(place.rpartition(":")[0])  # the study's own, or one that it extends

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
        by_axis.append([override_source(name, value, place) for value in values])
    return list(itertools.product(*by_axis))


def _without_effect(changes: Source, experiment: Experiment, number: int, in_recipes: set[str]) -> Iterator[str]:
    """Yields a warning for each key that the experiment sets again, or that none of its recipes has in the end."""
    listed = experiment.axes | experiment.grid
    varied: set[str] = set()  # an axis of whole sections varies the keys within them
    for name, values in listed.items():
        for value in values:
            change = with_name_as_key(override_source(name, value, ""))
            varied.update(key for key, _ in flat(change.data))
    given = [key for key, _ in flat(changes.data)]
    for key in dict.fromkeys([*listed, *given]):
        name = f"--set {key}" if key in given else key
        if key in given and any(f"{other}.".startswith(f"{key}.") for other in varied):
            yield f"{name} has no effect in experiment {number}, which lists its own values of it"
        elif key not in in_recipes:
            why = "a later axis replaces its section (list it as an axis after that one)"
            yield f"{name} has no effect in experiment {number}: {why}"


def _pooling_problems(study: Study, jobs: list[list[Job]]) -> Problems:
    """Finds experiments whose runs the report would pool with others, because it ignores the keys of all grids."""
    keys = sorted({key for experiment in study.experiments for key in experiment.grid})
    prefixes = tuple(f"{key}." for key in keys if ".activation" not in key)  # the others are part of labels
    if not prefixes:
        return
    tried: dict[str, set[str]] = {}  # the points of a grid, by the rest of the recipe

    def values(recipe: Recipe, *, of_grid: bool) -> str:
        items = flat(recipe.model_dump(mode="json", exclude={"name", "seed", "logging", "checkpoint"}))
        return str([(key, value) for key, value in items if f"{key}.".startswith(prefixes) == of_grid])

    for i, experiment in enumerate(jobs):
        for job in experiment:
            points = {values(recipe, of_grid=True) for recipe in (job.recipe, *job.points)}
            if tried.setdefault(values(job.recipe, of_grid=False), points) != points:
                message = f"has runs that differ from others in {', '.join(keys)} alone, which a grid chooses"
                yield f"experiments.{i}", message, "give them the same grid, or a study of their own"


def _base(recipe: str, *folders: Path) -> Source:
    """The source of an experiment's recipe or checkpoint, from the first of the folders that has it."""
    if recipe.startswith(PREFIX):
        name = recipe.removeprefix(PREFIX)
        beside = [str(folder / name) for folder in folders if (folder / name).is_dir() and not Path(name).is_dir()]
        return checkpoint_source(open_checkpoint(beside[0] if beside else name))
    files = [find_file(recipe, folder) for folder in folders]
    return read_chain(next(filter(Path.exists, files), files[0]))


def _apply(changes: Changes, study: Source) -> Source:
    """Changes the follow-ups in a study's source, and returns what to merge over every base recipe.

    Raises BadInput for a key without a value, and for data that no follow-up has.
    """
    overrides = apply_overrides(Source({}), changes.keys)
    _move_settings(overrides, study)
    _set_data(changes.data, study)
    return overrides


def _move_settings(overrides: Source, study: Source) -> None:
    """Moves the overrides that begin with a fine-tuning's name, as glue.lr does, into the study's follow-ups."""
    finetunings = {key: section for key, section in _sections(study.data) if "finetune" in section}
    for key, section in finetunings.items():
        name = str(section["finetune"])
        _check_prefixes(overrides, name)
        if name not in overrides.data:
            continue
        settings = overrides.data[name]
        if not isinstance(settings, dict):
            hint = f"name one of its settings, as in --set {name}.train_size=300"
            raise BadInput(Problem(f"'{name}' is a follow-up", overrides.place(name), hint=hint))
        section["settings"] = {**_mapping(section.get("settings")), **settings}
        grid = _mapping(section.get("grid"))
        section["grid"] = {axis: values for axis, values in grid.items() if axis not in settings}
        for setting in settings:
            study.places[f"{key}.settings.{setting}"] = overrides.place(f"{name}.{setting}")
    for section in finetunings.values():
        overrides.data.pop(str(section["finetune"]), None)


def _set_data(paths: Mapping[str, str], study: Source) -> None:
    """Gives the study's follow-ups and transfer tests their data, by their names."""
    sections = dict(_sections(study.data))
    names = {key: _name(section) for key, section in sections.items()}
    for name, path in paths.items():
        keys = [key for key in names if names[key] == name]
        if not keys:
            hint = nearest(name, sorted(set(names.values()) - {""})) or "the study has none"
            raise BadInput(Problem(f"no follow-up is called '{name}'", f"--data {name}", hint=hint))
        tests = [key for key in keys if ".transfer." in key]
        follow_ups = [key for key in keys if key not in tests]
        if tests and follow_ups:  # SQuAD: a folder to learn from, and a file to test on
            keys = tests if Path(path).is_file() else follow_ups
        for key in keys:
            sections[key]["data"] = path
            study.places[f"{key}.data"] = f"--data {name}={path}"


def _check_prefixes(changes: Source, follow_up: str) -> None:
    """Raises BadInput for a fine-tuning setting that is given without its follow-up's name."""
    for key in changes.data:
        if key in FinetuneSettings.model_fields and not find_key(key, Recipe):
            hint = f"did you mean '{follow_up}.{key}'?"
            raise BadInput(Problem(f"'{key}' is a setting of fine-tuning", changes.place(key), hint=hint))


def _sections(study: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the key and the data of every follow-up and every transfer test of the file."""
    for i, experiment in enumerate(_list(_mapping(study).get("experiments"))):
        for j, follow_up in enumerate(_list(_mapping(experiment).get("follow_ups"))):
            if isinstance(follow_up, dict):
                key = f"experiments.{i}.follow_ups.{j}"
                yield key, follow_up
                for k, test in enumerate(_list(follow_up.get("transfer"))):
                    if isinstance(test, dict):
                        yield f"{key}.transfer.{k}", test


def _name(section: Mapping[str, Any]) -> str:
    """The name by which --data finds a follow-up or a transfer test; empty where it reads no data."""
    scored = ZERO_SHOT if section.get("eval") == ZERO_SHOT else ""
    return str(section.get("name") or section.get("finetune") or section.get("task") or scored)


def _mapping(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else []
