"""Applies the command line's `--set` and `--data` to a study. added.py handles `--add`.

A *follow-up* is a downstream job: the fine-tuning, evaluation or analysis of a pre-trained model. A *transfer test*
evaluates a fine-tuned model on another dataset.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from actbench.config import FinetuneSettings, Recipe
from actbench.config.reading.activation_names import ACTIVATION, with_name_as_key
from actbench.config.reading.problems import find_key
from actbench.config.reading.resolve import Source, apply_overrides, merge, override_source
from actbench.config.reading.yaml_source import as_mapping
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.store.index import flat
from actbench.study.follow_ups import KNOWN_TASKS
from actbench.study.schema import Experiment
from actbench.training.hf.import_model import PREFIX

CORPUS, ZERO_SHOT, PERPLEXITY = "corpus", "zero-shot", "perplexity"
JOB_KEYS = ("tasks", "seeds")  # the keys outside `settings` that --set can change in a fine-tuning job
TRAINING_PREFIXES = ("budget.", "optimizer.", "schedule.")
HOW_TO_ADD = "--add NAME adds an activation to a study"


@dataclass(frozen=True)
class Changes:
    """Overrides of a study file.

    `keys` ("key=value") apply to every base recipe, before the axes. A key that begins with the name of a downstream
    job, as in "glue.train_size=300", fixes that setting in all such jobs and removes it from their grids.

    `data` gives the paths to the data of downstream jobs and transfer tests, as in {"glue": "GLUE", "snli":
    "snli_1.0_test.jsonl"}. If a job and a transfer test have the same name, a folder goes to the job and a file to the
    test. The name "corpus" stands for the pre-training corpus of every base recipe.

    `activations`, such as "mine.py:x_gelu", are trained and compared in addition to the study's own.
    """

    keys: tuple[str, ...] = ()
    data: Mapping[str, str] = field(default_factory=dict)
    activations: tuple[str, ...] = ()


def apply_changes(changes: Changes, study: Source) -> Source:
    """Applies the changes to the downstream jobs in `study`, and returns the overrides for every base recipe.

    Raises BadInput for a key without a value, and for data that no downstream job uses.
    """
    overrides = apply_overrides(Source({}), changes.keys)
    _move_to_follow_ups(overrides, study)
    _set_data({name: path for name, path in changes.data.items() if name != CORPUS}, study)
    return overrides


def with_corpus(base: Source, experiment: Experiment, changes: Changes) -> Source:
    """Replaces a base recipe's corpus by the files that `changes` name, if any, and keeps its `max_tokens`.

    Raises BadInput if the experiment has no single corpus to replace.
    """
    if CORPUS not in changes.data:
        return base
    place = f"--data {changes.data[CORPUS]}"
    if experiment.recipe.startswith(PREFIX):
        raise BadInput(Problem("a published model is not pre-trained here", place, hint="for a job's data: NAME=DIR"))
    if any(key.partition(".")[0] == CORPUS for key, _ in experiment.values_by_key):
        raise BadInput(Problem("the study varies the corpus", place, hint="change its axis in the file"))
    limit = as_mapping(base.data.get(CORPUS)).get("max_tokens")
    files = {"source": "files", "files": [changes.data[CORPUS]], "max_tokens": limit}
    return merge(merge(base, override_source(CORPUS, None, place)), override_source(CORPUS, files, place))


class IgnoredKey(NamedTuple):
    """A key from --set or from an axis that has no effect on an experiment's runs."""

    key: str
    experiment: int  # the experiment's index
    reason: str
    hint: str = ""
    is_lost: bool = False  # a later axis drops it; if False, the experiment overrides it or does not use it


def ignored_keys(changes: Source, experiment: Experiment, index: int, in_recipes: set[str]) -> Iterator[IgnoredKey]:
    """Yields each key from --set or from an axis that has no effect on the experiment.

    The experiment may override the key or not use it, or a later axis may replace the section that contains the key.
    """
    listed = dict(experiment.values_by_key) | experiment.grid
    varied: set[str] = set()  # if an axis lists whole sections, the keys inside those sections count as varied
    for name, values in listed.items():
        for value in values:
            change = with_name_as_key(override_source(name, value, ""))
            varied.update(key for key, _ in flat(change.data))
    given = [key for key, _ in flat(changes.data)]
    for key in dict.fromkeys([*listed, *given]):
        if key in given and any(f"{other}.".startswith(f"{key}.") for other in varied):
            hint = HOW_TO_ADD if key == f"{ACTIVATION}.name" else "change its axis in the file"
            yield IgnoredKey(key, index, "it lists its own values", hint)
        elif key in given and key.startswith(TRAINING_PREFIXES) and experiment.recipe.startswith(PREFIX):
            yield IgnoredKey(key, index, "a published model is not pre-trained here", "leave it out")
        elif key not in in_recipes:
            hint = "list it as an axis after that section"
            yield IgnoredKey(key, index, "a later axis replaces its section", hint, is_lost=True)


def problems_of_ignored(ignored: Sequence[IgnoredKey], changes: Source, study: Source) -> Iterator[Problem]:
    """Yields a problem for each key that an axis drops, and for each --set key that no experiment uses."""
    n_experiments = len(study.data["experiments"])
    counts = Counter(each.key for each in ignored)
    given = {key for key, _ in flat(changes.data)}
    for each in ignored:
        if each.is_lost or counts[each.key] == n_experiments:
            place = changes.place(each.key) if each.key in given else study.place(f"experiments.{each.experiment}.axes")
            message = f"has no effect in experiment {each.experiment + 1}: {each.reason}"
            yield Problem(message, place, each.key, each.hint)


def _move_to_follow_ups(overrides: Source, study: Source) -> None:
    """Moves overrides for downstream jobs, such as glue.lr and zero-shot.limit, from `overrides` into the study."""
    follow_ups = {key: section for key, section in _sections(study.data) if _kind(section)}
    for prefix in list(overrides.data):
        named = {key: section for key, section in follow_ups.items() if _kind(section) == prefix}
        if not named:
            _check_prefix(prefix, overrides.place(prefix), follow_ups.values())
            continue
        values = overrides.data.pop(prefix)
        if not isinstance(values, dict):
            hint = f"name one of its keys: --set {prefix}.KEY=VALUE"
            raise BadInput(Problem(f"'{prefix}' is a downstream job", overrides.place(prefix), hint=hint))
        for key, follow_up in named.items():
            for name, value in values.items():
                changed_key = _set_key(follow_up, name, value)
                study.places[f"{key}.{changed_key}"] = overrides.place(f"{prefix}.{name}")


def _set_key(follow_up: dict[str, Any], name: str, value: object) -> str:
    """Sets a key of a downstream job, and returns its dotted name. A fine-tuning setting is removed from the grid."""
    if "finetune" not in follow_up or name in JOB_KEYS:
        follow_up[name] = value
        return name
    follow_up["settings"] = {**as_mapping(follow_up.get("settings")), name: value}
    follow_up["grid"] = {axis: values for axis, values in as_mapping(follow_up.get("grid")).items() if axis != name}
    return f"settings.{name}"


def _check_prefix(prefix: str, place: str, follow_ups: Collection[dict[str, Any]]) -> None:
    """Raises BadInput for a key that is meant for a downstream job, but does not name any of the study's jobs."""
    if prefix in Recipe.model_fields or find_key(prefix, Recipe):
        return
    for follow_up in follow_ups:
        if "finetune" in follow_up and prefix in FinetuneSettings.model_fields:
            hint = f"did you mean '{_kind(follow_up)}.{prefix}'?"
            raise BadInput(Problem(f"'{prefix}' is a setting of fine-tuning", place, hint=hint))
    kinds = sorted(set(map(_kind, follow_ups)))
    if prefix in (*KNOWN_TASKS, ZERO_SHOT, "zero_shot"):
        raise _no_follow_up(prefix, place, kinds)


def _no_follow_up(name: str, place: str, known: Collection[str]) -> BadInput:
    hint = unknown_name_hint(name, known) or "the study has none"
    return BadInput(Problem(f"no downstream job is called '{name}'", place, hint=hint))


def _set_data(paths: Mapping[str, str], study: Source) -> None:
    """Sets the data paths of downstream jobs and transfer tests. `paths` maps a job's or test's name to its path."""
    sections = dict(_sections(study.data))
    names = {key: _name(section) for key, section in sections.items()}
    # Read all corpora before changing any: with YAML aliases, several keys may refer to the same section object.
    corpora = {key: section.get("corpus") for key, section in sections.items()}
    for name, path in paths.items():
        keys = [key for key in names if names[key] == name]
        if not keys:
            raise _no_follow_up(name, f"--data {name}", sorted(set(names.values()) - {""}))
        tests = [key for key in keys if ".transfer." in key]
        follow_ups = [key for key in keys if key not in tests]
        if tests and follow_ups:  # SQuAD: a folder to train on, and a file to test on
            keys = tests if Path(path).is_file() else follow_ups
        for key in keys:
            if _kind(sections[key]) == PERPLEXITY:
                sections[key]["corpus"] = [str(Path(path, str(file))) for file in _list(corpora[key]) or [corpora[key]]]
            else:
                sections[key]["data"] = path
                study.places[f"{key}.data"] = f"--data {name}={path}"


def _sections(study: Any) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yields the dotted key and the data of every downstream job and every transfer test in the file."""
    for i, experiment in enumerate(_list(as_mapping(study).get("experiments"))):
        for j, follow_up in enumerate(_list(as_mapping(experiment).get("follow_ups"))):
            if isinstance(follow_up, dict):
                key = f"experiments.{i}.follow_ups.{j}"
                yield key, follow_up
                for k, test in enumerate(_list(follow_up.get("transfer"))):
                    if isinstance(test, dict):
                        yield f"{key}.transfer.{k}", test


def _kind(section: Mapping[str, Any]) -> str:
    """The name by which --set refers to a downstream job; empty for a transfer test."""
    return str(section.get("finetune") or section.get("eval") or section.get("analyze") or "")


def _name(section: Mapping[str, Any]) -> str:
    """The name by which --data refers to a downstream job or a transfer test; empty if the job reads no data."""
    if _kind(section) == PERPLEXITY and section.get("corpus"):
        return PERPLEXITY
    scored = ZERO_SHOT if section.get("eval") == ZERO_SHOT else ""
    return str(section.get("name") or section.get("finetune") or section.get("task") or scored)


def _list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else []
