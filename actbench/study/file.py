"""Reads a study file: base recipes, the axes to vary, what to do with each run, and the baseline."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from typing import Annotated, Any

from pydantic import Field

from actbench.analysis.claims import Claim
from actbench.analysis.comparisons import Stated
from actbench.config import Recipe
from actbench.config.approximation import ApproximationSection
from actbench.config.resolve import Source, apply_overrides, merge, override_source, read_chain, recipe_from, validate
from actbench.config.section import PathText, Section, Several
from actbench.config.shipped import find_file
from actbench.data.pretrained import open_checkpoint
from actbench.errors import BadInput, Problem, nearest
from actbench.store.index import flat
from actbench.study.checks import study_problems
from actbench.study.follow_ups import FinetuneFollowUp, FollowUp
from actbench.training.import_model import PREFIX, checkpoint_recipe, checkpoint_source

ZERO_SHOT = "zero-shot"


class Experiment(Section):
    """A base recipe, run with every combination of the axes' values."""

    recipe: PathText
    """a recipe's name, a path relative to the study file, or a published model as `hf:MODEL`"""
    axes: dict[str, Annotated[list[Any], Field(min_length=1)]]
    """keys of the recipe, or whole sections, each with a list of values. Every combination is a run. The first key
    varies slowest: with `seed` first, whole pairs finish early"""
    grid: dict[str, Annotated[list[Any], Field(min_length=1)]] = Field(default_factory=dict)
    """keys that are tuned separately for each activation, as in `{optimizer.lr: [2e-3, 4e-3, 8e-3]}`. Runs of
    another seed try them, and the lowest validation loss wins. Not for text, tokenizer or validation, which change what
    the loss measures"""
    follow_ups: Several[FollowUp] = ()
    """[what is done with each run](#follow-ups)"""


class Study(Section):
    """A study file."""

    name: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9._-]{0,60}$")]
    """the report's folder among the runs"""
    title: str
    """the report's heading"""
    about: str = ""
    """its introduction"""
    claim: Claim | None = None
    """the hypothesis, stated before the runs; needs six seeds per side"""
    baseline: str = "gelu"
    """the activation that the others are compared with, or a label as the report shows it"""
    comparisons: Several[Stated] = ()
    """extra pairs, each as `{activation: poly_norm, against: swiglu}`"""
    approximation: ApproximationSection | None = None
    """[fits of smooth functions](runs.md#looking-into-models) by small networks"""
    experiments: Annotated[list[Experiment], Field(min_length=1)]
    """the runs to make"""

    @property
    def chosen(self) -> tuple[str, ...]:
        """The recipe keys and fine-tuning settings that any experiment or follow-up grid-searches."""
        follow_ups = (follow_up for experiment in self.experiments for follow_up in experiment.follow_ups)
        grids = [follow_up.grid for follow_up in follow_ups if isinstance(follow_up, FinetuneFollowUp)]
        keys = [key for experiment in self.experiments for key in experiment.grid]
        return tuple(dict.fromkeys([*keys, *(axis for grid in grids for axis in grid.axes)]))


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

    `points` are its recipes at the other points of the experiment's grid.
    """

    recipe: Recipe
    follow_ups: tuple[FollowUp, ...]
    places: tuple[tuple[str, str], ...]
    points: tuple[Recipe, ...] = ()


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
    problems: list[Problem] = []
    jobs: list[list[Job]] = []  # by experiment
    for i, experiment in enumerate(study.experiments):
        jobs.append([])
        key = f"experiments.{i}"
        try:
            base = merge(_base(path.parent, experiment.recipe), recipe_changes)
        except BadInput as error:
            key, place = f"{key}.recipe", source.place(f"{key}.recipe")
            for problem in error.problems:
                missing = problem.message == "no such file"
                message = f"no such file: {problem.where}"
                problems.append(Problem(message, place, key, problem.hint) if missing else problem)
            continue
        keys = [f"{key}.follow_ups.{j}" for j in range(len(experiment.follow_ups))]
        places = tuple((source.place(key), key) for key in keys)
        resolve = checkpoint_recipe if experiment.recipe.startswith(PREFIX) else recipe_from
        axes, grid = (
            [[(name, value, source.place(f"{key}.{part}.{name}")) for value in values] for name, values in keys.items()]
            for part, keys in (("axes", experiment.axes), ("grid", experiment.grid))
        )
        for combination in itertools.product(*axes):
            points = (reduce(_set, (*combination, *point), base) for point in itertools.product(*grid))
            try:
                first, *others = map(resolve, points)
                jobs[-1].append(Job(first, experiment.follow_ups, places, tuple(others)))
            except BadInput as error:
                problems += error.problems
    chosen = sorted({key for experiment in study.experiments for key in experiment.grid})
    for key in _ambiguous(jobs, chosen):
        message = f"has runs that differ from others in {', '.join(chosen)} alone, which a grid chooses"
        problems.append(Problem(message, source.place(key), key, "give them the same grid, or a study of their own"))
    for key, message, hint in study_problems(study, [[job.recipe for job in experiment] for experiment in jobs]):
        problems.append(Problem(message, source.place(key), key, hint))
    if problems:
        raise BadInput(list(dict.fromkeys(problems)))
    return LoadedStudy(study, list(itertools.chain(*jobs)), tuple(_overridden(recipe_changes, study)))


def _overridden(changes: Source, study: Study) -> Iterator[str]:
    """Yields a warning for each changed key that an experiment's axes or grid set again, alone or in a section."""
    for number, experiment in enumerate(study.experiments, start=1):
        listed = (experiment.axes | experiment.grid).items()
        varied = {key for name, values in listed for value in values for key, _ in flat({name: value})}
        for key, _ in flat(changes.data):
            if key in varied:
                yield f"warning: --set {key} has no effect in experiment {number}, which lists its own values of it"


def _ambiguous(jobs: list[list[Job]], keys: list[str]) -> Iterator[str]:
    """Yields experiments whose runs the report would pool with others, because it ignores the grid `keys`."""
    prefixes = tuple(f"{key}." for key in keys if ".activation" not in key)  # the others are part of labels
    tried: dict[str, set[str]] = {}  # the points of a grid, by the rest of the recipe

    def values(recipe: Recipe, *, of_grid: bool) -> str:
        items = flat(recipe.model_dump(mode="json", exclude={"name", "seed", "logging", "checkpoint"}))
        return str([(key, value) for key, value in items if f"{key}.".startswith(prefixes) == of_grid])

    for i, experiment in enumerate(jobs if prefixes else ()):
        for job in experiment:
            points = {values(recipe, of_grid=True) for recipe in (job.recipe, *job.points)}
            if tried.setdefault(values(job.recipe, of_grid=False), points) != points:
                yield f"experiments.{i}"


def _set(recipe: Source, change: tuple[str, Any, str]) -> Source:
    return merge(recipe, override_source(*change))


def _base(folder: Path, recipe: str) -> Source:
    if recipe.startswith(PREFIX):
        return checkpoint_source(open_checkpoint(recipe.removeprefix(PREFIX)))
    return read_chain(find_file(recipe, folder))


def _apply(changes: Changes, study: Source) -> Source:
    """Changes the follow-ups in a study's source, and returns what to merge over every base recipe.

    Raises BadInput for a key without a value, and for data that no follow-up has.
    """
    recipe_changes = apply_overrides(Source({}), changes.keys)
    sections = dict(_sections(study.data))
    for key, section in sections.items():
        name = str(section.get("finetune"))
        if name not in recipe_changes.data:
            continue
        settings, place = recipe_changes.data[name], recipe_changes.place(name)
        if not isinstance(settings, dict):
            hint = f"a setting of it is meant, as in --set {name}.train_size=300"
            raise BadInput(Problem(f"'{name}' is a follow-up", place, hint=hint))
        section["settings"] = {**_mapping(section.get("settings")), **settings}
        grid = _mapping(section.get("grid"))
        section["grid"] = {axis: values for axis, values in grid.items() if axis not in settings}
        study.places |= {f"{key}.settings.{setting}": recipe_changes.place(f"{name}.{setting}") for setting in settings}
    for name in {str(section.get("finetune")) for section in sections.values()}:
        recipe_changes.data.pop(name, None)
    names = {key: _name(section) for key, section in sections.items()}
    for name, path in changes.data.items():
        keys = [key for key in names if names[key] == name]
        if len({".transfer." in key for key in keys}) == 2:  # SQuAD: a folder to learn from, and a file to test on
            keys = [key for key in keys if (".transfer." in key) == Path(path).is_file()]
        elif not keys:
            known = sorted(set(names.values()) - {""})
            hint = nearest(name, known) or "the study has none"
            raise BadInput(Problem(f"no follow-up is called '{name}'", f"--data {name}", hint=hint))
        for key in keys:
            sections[key]["data"] = path
            study.places[f"{key}.data"] = f"--data {name}={path}"
    return recipe_changes


def _sections(study: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the key and the data of every follow-up and every transfer test of the file."""
    for i, experiment in enumerate(_list(_mapping(study).get("experiments"))):
        for j, follow_up in enumerate(_list(_mapping(experiment).get("follow_ups"))):
            if isinstance(follow_up, dict):
                key = f"experiments.{i}.follow_ups.{j}"
                yield key, follow_up
                tests = enumerate(_list(follow_up.get("transfer")))
                yield from ((f"{key}.transfer.{k}", test) for k, test in tests if isinstance(test, dict))


def _name(section: Mapping[str, Any]) -> str:
    """The name by which --data finds a follow-up or a transfer test; empty where it reads no data."""
    scored = ZERO_SHOT if section.get("eval") == ZERO_SHOT else ""
    return str(section.get("finetune") or section.get("task") or scored)


def _mapping(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else []
