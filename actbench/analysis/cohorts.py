"""Groups runs for comparison: a cohort contains variants, and a variant has one run per seed.

The runs of a cohort differ only in activation and seeds. Grouping depends on the recipes' content, not their
names. The activation's treatment may differ too, and is part of a variant's label: its options, per-layer
overrides, the optimiser settings of its coefficients, and which parameters are fine-tuned.
"""

import json
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import reduce
from typing import Any, TypeVar

from actbench.analysis.grids import Choice, choose
from actbench.analysis.labels import MAX_VALUE_LENGTH, label, labels
from actbench.config import FinetuneSettings, SquadSettings
from actbench.config.finetuning import COEFFICIENT_SETTINGS, UNCLIPPED
from actbench.config.placement import activation_in_label, recorded_code, short_name
from actbench.config.schema import DATA_PATH_KEYS
from actbench.errors import nearest
from actbench.store import Run, identity_hash
from actbench.store.index import flat
from actbench.store.outdated import corrected_faults

Item = TypeVar("Item")
Key = TypeVar("Key", bound=Hashable)
SeedKey = tuple[int, int]  # (pre-training seed, fine-tuning seed); a pre-training run has 0 for the second

TUNE = "tune"  # the fine-tuning setting that is part of labels
TREATMENT = {*COEFFICIENT_SETTINGS, "compile", TUNE}  # fine-tuning settings that may vary in a cohort
ANALYSIS = "analyze"  # the kind of run that inspects a model's internals and has no result to compare
MAX_KEYS = 3  # maximum number of recipe keys in a cohort's name


@dataclass(frozen=True, eq=False)
class Variant:
    """A cohort's runs with one activation, one per seed."""

    label: str
    runs: Mapping[SeedKey, Run]
    repeats: tuple[Run, ...] = ()  # runs that a newer one replaces
    choices: Mapping[int, Choice] = field(default_factory=dict)  # the grid search of each pre-training seed

    @property
    def ids(self) -> tuple[str, ...]:
        return tuple(run.id for run in self.runs.values())

    @property
    def first(self) -> Run:
        """The run of the lowest seed."""
        return next(iter(self.runs.values()))

    def summary_values(self, key: str) -> list[Any]:
        """Returns each run's value of a key of its summary; None where it has none."""
        return [run.summary.get(key) for run in self.runs.values()]


@dataclass(frozen=True, eq=False)
class Cohort:
    """Runs that may be compared with each other."""

    name: str  # the recipe name, plus the values that distinguish cohorts with the same name
    task: str | None  # set for fine-tuning, transfer and zero-shot runs
    text: str | None  # the evaluation corpus
    measure: str  # see `measure_of`
    variants: tuple[Variant, ...]
    unfinished: frozenset[str] = frozenset()  # labels of runs that have no result yet

    @property
    def runs(self) -> list[Run]:
        return [run for variant in self.variants for run in variant.runs.values()]

    @property
    def title(self) -> list[str]:
        """The name, and the task or text if there is one."""
        return [part for part in (self.name, self.task, self.text) if part]

    @property
    def from_checkpoint(self) -> bool:
        """Whether its model is a pretrained checkpoint, of which there are no other pre-training seeds."""
        return self.variants[0].first.recipe.corpus.source == "checkpoint"

    def find_variant(self, name: str) -> Variant | None:
        """Returns the variant labelled `name`, or else the only one with that activation.

        Returns None if `name` is the label of an unfinished variant. In a cohort that was not fine-tuned, a label
        with a tuning mode, such as "raf (tune=bitfit)", matches by its activation.
        """
        exact = [variant for variant in self.variants if variant.label == name]
        candidates = exact or self._with_activation(name)
        return candidates[0] if len(candidates) == 1 else None

    def why_not_found(self, name: str) -> str:
        """Returns the reason why `find_variant` returns None."""
        known = [variant.label for variant in self.variants]
        if self._with_activation(name):
            return f"several variants of {name}: choose one of {', '.join(known)}"
        return f"no finished run with {name} here to compare with ({nearest(name, known)})"

    def _with_activation(self, name: str) -> list[Variant]:
        if name in self.unfinished:
            return []
        is_tuned = "finetune" in self.variants[0].first.info
        activation = activation_in_label(name) if f"{TUNE}=" in name and not is_tuned else short_name(name)
        return [variant for variant in self.variants if short_name(variant.first.activation) == activation]


def grouped(items: Iterable[Item], key: Callable[[Item], Key]) -> dict[Key, list[Item]]:
    """Returns the items by their key; keys and items keep their order."""
    groups: dict[Key, list[Item]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups


def measure_of(run: Run) -> str:
    """Returns what a run measured: pretrain, import, finetune, transfer, evaluate (on a text), zero-shot or analyze."""
    return "import" if run.imported else str(run.info.get("measure", run.kind))


def seed_key(run: Run) -> SeedKey:
    """Returns the seeds, which the two runs of a pair share."""
    return run.seed, int(run.info.get("finetune_seed", 0))


def cohorts(runs: Iterable[Run], chosen: Sequence[str] = ()) -> list[Cohort]:
    """Groups runs of any kinds into cohorts, in the order of their names, tasks and texts.

    `chosen` names grid-searched fine-tuning settings: only the runs at the best point on the selection set (see
    analysis/grids.py) and their transfer tests are kept. Dotted names are recipe keys, such as
    optimizer.lr, in which the runs of a cohort may differ.
    """
    recipe_keys = [key for key in chosen if "." in key]
    chosen = [key for key in chosen if "." not in key]
    runs = sorted(runs, key=lambda run: (run.info["created"], run.id))
    choices = _choices(runs, chosen)
    not_chosen = {run.id for choice in choices.values() if choice for run in choice.not_chosen}
    runs = [run for run in runs if _finetuning_id(run) not in not_chosen]
    setups = {run.id: setup(run, [*recipe_keys, *(chosen if _finetuning_id(run) in choices else ())]) for run in runs}
    groups = grouped(runs, lambda run: identity_hash(setups[run.id]))
    names = _names(groups, setups, recipe_keys)
    unordered = [
        Cohort(names[key], *_subject(runs[0]), _variants(runs, chosen, choices)) for key, runs in groups.items()
    ]
    return sorted(unordered, key=lambda cohort: (cohort.name, cohort.task or "", cohort.text or ""))


def named_variants(groups: Sequence[Cohort]) -> dict[str, Variant]:
    """Returns the cohorts' variants by label, prefixed with the cohort's title if there are several cohorts."""
    return {
        f"{' '.join(cohort.title)}: {variant.label}" if len(groups) > 1 else variant.label: variant
        for cohort in groups
        for variant in cohort.variants
    }


def setup(run: Run, chosen: Sequence[str] = ()) -> dict[str, Any]:
    """Returns everything that the runs of a cohort share, including the data hash and the hardware actually used."""
    excluded = dict.fromkeys(("name", "seed", "hardware", "logging", "checkpoint"), True)
    recipe = run.recipe.model_dump(mode="json", exclude={**excluded, **DATA_PATH_KEYS})
    for section in (recipe["model"], recipe["optimizer"]):
        section.pop("activation")
        section.pop("activation_overrides")
    del recipe["model"]["activation_scale"]  # it is part of labels
    del recipe["validation"]["every_steps"]  # it changes no result
    if run.recipe.start is not None:  # the checkpoint fixes the width, but swapping the activation changes these keys
        del recipe["model"]["d_ff"], recipe["model"]["ffn_width"]
        recipe["start"]["weights"] = recipe["start"]["weights"][:MAX_VALUE_LENGTH]  # it is shown in names
    if experts := recipe["model"].get("moe"):
        experts.pop("activation_sharing")
        if run.recipe.batch.accumulate == 1:
            experts.pop("load_balance_over")  # a step is one micro-batch
    for key in chosen:
        *sections, name = key.split(".")
        if sections:
            reduce(lambda outer, inner: outer.get(inner) or {}, sections, recipe).pop(name, None)
    if faults := corrected_faults(run):
        recipe["outdated"] = "; ".join(faults)
    precision = run.pretraining.info["hardware"]["precision"]  # evaluation itself is always in fp32
    hardware = {"device": run.info["hardware"]["device"], "precision": precision}
    if run.kind == "finetune":
        hardware |= {"precision": run.info["hardware"]["precision"], "pretraining_precision": precision}
    return {
        "kind": run.kind,
        "recipe": recipe,
        "data": data_hash(run),
        "hardware": hardware,
        "task": run.info.get("task", {}).get("name"),
        "finetune": {key: x for key, x in finetune_settings(run).items() if key not in {*TREATMENT, *chosen}},
        **({"metric": run.info["task"].get("headline")} if measure_of(run) == "zero-shot" else {}),
        **({"analysis": run.info["analysis"]} if run.kind == ANALYSIS else {}),
    }


def finetune_settings(run: Run) -> dict[str, Any]:
    """Returns the fine-tuning settings of a run, or of the run it tests, with defaults for keys older records lack."""
    if "finetune" not in run.info:
        return {}
    section = SquadSettings if run.info.get("task", {}).get("kind") == "spans" else FinetuneSettings
    settings = {**section().model_dump(mode="json"), **UNCLIPPED, **run.info["finetune"]}
    return {key: value for key, value in settings.items() if key != "keep_weights"}


def data_hash(run: Run) -> str | None:
    """Returns the fingerprint of the data a run saw, if it recorded one."""
    value = run.info["data"].get("hash")
    return None if value is None else str(value)


def _subject(run: Run) -> tuple[str | None, str | None, str]:
    """Returns a run's task, evaluation corpus and measure."""
    measure = measure_of(run)
    text = run.info["data"].get("text", "") if measure == "evaluate" else None
    return run.info.get("task", {}).get("name"), text, measure


def _variants(runs: list[Run], chosen: Sequence[str], choices: Mapping[str, Choice | None]) -> tuple[Variant, ...]:
    """Groups a cohort's runs by label, and by the code of a user's activation, which may have changed."""
    groups = grouped(zip(labels(runs, chosen), runs, strict=True), lambda pair: (pair[0], _code_hash(pair[1])))
    uses = Counter(name for name, _ in groups)
    variants = []
    for name, code_hash in sorted(groups):
        by_seed = grouped((run for _, run in groups[name, code_hash]), seed_key)
        newest = {seeds: by_seed[seeds][-1] for seeds in sorted(by_seed)}
        repeats = tuple(run for seeds in newest for run in by_seed[seeds][:-1])
        grids = {run.seed: choice for run in newest.values() if (choice := choices.get(run.id))}
        unique = f"{name} #{code_hash[:4]}" if uses[name] > 1 and code_hash else name
        variants.append(Variant(unique, newest, repeats, grids))
    return tuple(variants)


def _code_hash(run: Run) -> str:
    """Returns the hash of a user's activation, whose code may have changed between runs; empty for a built-in one."""
    code = run.info.get("code")
    if not code:
        return ""
    parent = run.folder.parent / str(run.info.get("parent"))  # an evaluation's code is stored with its parent
    return identity_hash(recorded_code(run.recipe, recorded_code(run.recipe, code, parent), run.folder))


def _finetuning_id(run: Run) -> str:
    """Returns the id that grid selection applies to: the run's own or, for a transfer test, its parent's."""
    return str(run.info["parent"]) if measure_of(run) == "transfer" else run.id


def _choices(runs: Sequence[Run], chosen: Sequence[str]) -> dict[str, Choice | None]:
    """Returns the choice for each fine-tuned run's parent, task and label; None where no run is finished.

    Runs with protocol=official are excluded: their selection set is also their test set.
    """
    if not chosen:
        return {}
    tuned = [run for run in runs if run.kind == "finetune" and run.info["finetune"].get("protocol") != "official"]
    groups = grouped(tuned, lambda run: (identity_hash(setup(run, chosen)), run.info["parent"], label(run, chosen)))
    choices: dict[str, Choice | None] = {}
    for group in groups.values():
        finished = [run for run in group if run.status == "finished"]
        choices |= dict.fromkeys((run.id for run in group), choose(finished, chosen) if finished else None)
    return choices


def _names(
    groups: Mapping[str, Sequence[Run]], setups: Mapping[str, Mapping[str, Any]], chosen: Sequence[str]
) -> dict[str, str]:
    """Names each group after its recipes, adding the settings that distinguish groups with the same name.

    If these are too many or too long, the hash of the pre-training setup replaces them, so that a model has the same
    name on every task. If names still collide, the group's own hash is added.
    """
    models, subjects, values = {}, {}, {}
    for key, runs in groups.items():
        models[key] = " / ".join(sorted({str(run.info["recipe"]["name"]) for run in runs}))
        subjects[key] = (models[key], *_subject(runs[0]))
        values[key] = dict(flat({part: setups[runs[0].id][part] for part in ("recipe", "hardware", "finetune")}))
    names = {}
    for key, settings in values.items():
        same_model = [values[other] for other in groups if models[other] == models[key]]
        same_subject = [values[other] for other in groups if subjects[other] == subjects[key]]
        keys = [*_differing(same_model, "recipe."), *_differing(same_subject, "hardware.")]
        texts = [json.dumps(x) for name in keys for other in same_model if not isinstance(x := other.get(name), str)]
        if len(keys) > MAX_KEYS or any(len(text) > MAX_VALUE_LENGTH for text in texts):
            keys = []
        keys = [name for name in keys if settings.get(name) is not None] or [n for n in keys if n != "recipe.outdated"]
        words = [f"{name.removeprefix('recipe.')}={_formatted(settings.get(name))}" for name in keys]
        for name in _differing(same_subject, "finetune."):
            if name in settings:
                unset = "all" if name == "finetune.train_size" else "none"
                words.append(f"{name.removeprefix('finetune.')} {unset if settings[name] is None else settings[name]}")
        names[key] = f"{models[key]} ({', '.join(words)})" if words else models[key]
    origins = {key: identity_hash(setup(runs[0].pretraining, chosen)) for key, runs in groups.items()}
    return _with_hashes(_with_hashes(names, subjects, origins), subjects, {key: key for key in groups})


def _with_hashes(
    names: Mapping[str, str], subjects: Mapping[str, Hashable], hashes: Mapping[str, str]
) -> dict[str, str]:
    """Appends hashes that distinguish groups with the same name and subject. All groups with such a hash get it."""
    collisions = grouped(names, lambda key: (names[key], subjects[key])).values()
    needed = {hashes[key] for keys in collisions if len({hashes[key] for key in keys}) > 1 for key in keys}
    return {key: f"{name} #{hashes[key][:4]}" if hashes[key] in needed else name for key, name in names.items()}


def _differing(groups: Sequence[Mapping[str, Any]], section: str) -> list[str]:
    """Returns the keys of a section that do not have the same value in all groups."""
    keys = dict.fromkeys(key for values in groups for key in values if key.startswith(section))
    return [key for key in keys if len({json.dumps(values.get(key, "")) for values in groups}) > 1]


def _formatted(value: Any) -> str:
    return f"{value:g}" if isinstance(value, float) else value if isinstance(value, str) else json.dumps(value)
