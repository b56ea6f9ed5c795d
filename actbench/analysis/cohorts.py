"""Groups runs for comparison: a cohort contains variants, and a variant has one run per seed.

The runs of a cohort differ only in activation and seeds. Grouping depends on the recipes' content, not their names. The
activation's *treatment* may differ too: its options, per-layer overrides, the optimiser settings of its coefficients,
and which parameters are fine-tuned. The treatment is part of a variant's label. The attention function (softmax or a
replacement) is treated like an activation.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NotRequired, TypedDict

from actbench.analysis.cohort_names import Group, Subject, cohort_names, model_names
from actbench.analysis.grids import Choice, choose
from actbench.analysis.labels import MAX_VALUE_LENGTH, label, labels, unique_labels
from actbench.analysis.quantities import text_name
from actbench.config import FinetuneSettings, SquadSettings
from actbench.config.finetuning import COEFFICIENT_SETTINGS, UNCLIPPED
from actbench.config.identity import DATA_PATH_KEYS
from actbench.legacy.compat import corrected_faults, recorded_code
from actbench.store import Run, identity_hash
from actbench.store.index import flat
from actbench.store.schema import AnalysisRecord, Measure, Settings

SeedKey = tuple[int, int]  # (pre-training seed, fine-tuning seed); a pre-training run has 0 for the second

TUNE = "tune"  # the fine-tuning setting that is part of labels
TREATMENT = {*COEFFICIENT_SETTINGS, "compile", TUNE}  # fine-tuning settings that may vary in a cohort
ANALYSIS = "analyze"  # the kind of run that inspects a model's internals, and has no loss or score


class SharedSettings(TypedDict):
    """Everything that the runs of a cohort share."""

    kind: str
    recipe: Mapping[str, object]  # without the seed and the activation
    data: str  # hash of the data
    hardware: dict[str, str]  # the device and precision that were actually used
    task: str | None
    finetune: Settings
    metric: NotRequired[str | None]  # of a zero-shot task
    analysis: NotRequired[AnalysisRecord]


@dataclass(frozen=True, eq=False)
class Variant:
    """A cohort's runs with one activation, one per seed."""

    label: str
    runs: Mapping[SeedKey, Run]
    repeats: tuple[Run, ...] = ()  # older runs, superseded by a newer run with the same seeds
    choices: Mapping[int, Choice] = field(default_factory=dict)  # the grid search of each pre-training seed

    @property
    def ids(self) -> tuple[str, ...]:
        return tuple(run.id for run in self.runs.values())

    @property
    def first(self) -> Run:
        """The run of the lowest seed."""
        return next(iter(self.runs.values()))


@dataclass(frozen=True, eq=False)
class Cohort:
    """Runs that may be compared with each other."""

    name: str  # the recipe name, plus the values that distinguish cohorts with the same name
    task: str | None  # set for fine-tuning, transfer and zero-shot runs
    text: str | None  # the evaluation corpus
    measure: Measure
    variants: tuple[Variant, ...]
    model: str = ""  # the name without the fine-tuning settings
    model_hash: str = ""  # hash of the pre-training setup
    text_label: str = ""  # the corpus's display name: without the path, unless that would be ambiguous

    @property
    def runs(self) -> list[Run]:
        return [run for variant in self.variants for run in variant.runs.values()]

    @property
    def parameters(self) -> int:
        """The parameter count that the pre-trained model would have with GELU. It is the same for all variants."""
        return size_with_gelu(self.variants[0].first)

    @property
    def title(self) -> list[str]:
        """The name, followed by the task or evaluation corpus if there is one."""
        return [part for part in (self.name, self.task, self.text_label) if part]

    @property
    def from_checkpoint(self) -> bool:
        """Whether the model is a published checkpoint, and so has only one pre-training seed."""
        return self.variants[0].first.recipe.corpus.source == "checkpoint"

    @property
    def train_size(self) -> int | Literal["all"] | None:
        """The number of fine-tuning examples; None if the models were not fine-tuned."""
        settings = self.variants[0].first.info.get("finetune")
        if settings is None:
            return None
        return int(settings.get("train_size") or 0) or "all"


def grouped[Item, Key: Hashable](items: Iterable[Item], key: Callable[[Item], Key]) -> dict[Key, list[Item]]:
    """Returns the items by their key; keys and items keep their order."""
    groups: dict[Key, list[Item]] = {}
    for item in items:
        groups.setdefault(key(item), []).append(item)
    return groups


def size_with_gelu(run: Run) -> int:
    """Returns the parameter count that the run's pre-trained model would have with GELU. Tables sort by it."""
    model = run.pretraining.info["model"]
    return round(model["parameters"] / model["parameters_ratio_to_gelu"])


def seed_key(run: Run) -> SeedKey:
    """Returns the run's pre-training and fine-tuning seeds. The two runs of a pair have the same key."""
    return run.seed, run.info.get("finetune_seed", 0)


def cohorts(runs: Iterable[Run], chosen: Sequence[str] = ()) -> list[Cohort]:
    """Groups runs of any kind into cohorts, ordered by model family, size and name, and then by task and corpus.

    `chosen` lists the keys that were tuned by grid search. For a fine-tuning setting, such as lr, the best grid point
    is chosen on the selection set (see analysis/grids.py). Only the runs at that point are kept, along with their
    transfer evaluations. A dotted name is a recipe key, such as optimizer.lr, in which the runs of a cohort may differ.
    """
    recipe_keys = [key for key in chosen if "." in key]
    settings = [key for key in chosen if "." not in key]
    runs = sorted(runs, key=lambda run: (run.info["created"], run.id))
    choices = _choices(runs, settings)
    runs = _at_chosen_points(runs, choices)

    setups = {}
    for run in runs:
        is_in_grid = _finetuning_id(run) in choices
        setups[run.id] = run_setup(run, chosen if is_in_grid else recipe_keys)
    runs_by_setup = grouped(runs, lambda run: identity_hash(setups[run.id]))

    groups = [_group(members, setups[members[0].id], recipe_keys) for members in runs_by_setup.values()]
    results = []
    names, models = cohort_names(groups), model_names(groups)
    for name, model, group, members in zip(names, models, groups, runs_by_setup.values(), strict=True):
        task, text, measure = group.subject
        variants = _variants(members, settings, choices)
        cohort = Cohort(name, task, text, measure, variants)
        results.append(replace(cohort, model=model, model_hash=group.pretraining_hash))
    label_of_text = _text_labels(results)
    results = [replace(cohort, text_label=label_of_text.get(cohort.text or "", "")) for cohort in results]
    return sorted(results, key=_table_order)


def _table_order(cohort: Cohort) -> tuple[str, int, str, str, str]:
    family = cohort.variants[0].first.recipe.model.family
    return family, cohort.parameters, cohort.name, cohort.task or "", cohort.text or ""


def _text_labels(groups: Sequence[Cohort]) -> dict[str, str]:
    """Returns each corpus's name or, if different corpora share that name, its path."""
    hashes = {cohort.text: cohort.runs[0].info["data"]["hash"] for cohort in groups if cohort.text is not None}
    label_of: dict[str, str] = {}
    for name, paths in grouped(hashes, text_name).items():
        is_one_corpus = len({hashes[path] for path in paths}) == 1
        label_of |= {path: name if is_one_corpus else path for path in paths}
    return label_of


def named_variants(groups: Sequence[Cohort]) -> dict[str, Variant]:
    """Returns the variants of all cohorts, keyed by label.

    With several cohorts, each label is prefixed with the parts of its cohort's title that distinguish that cohort.
    """
    variants = {}
    for cohort in groups:
        differing = [part for part in cohort.title if any(part not in other.title for other in groups)]
        prefix = f"{' '.join(differing or cohort.title)}: " if len(groups) > 1 else ""
        for variant in cohort.variants:
            variants[prefix + variant.label] = variant
    return variants


def run_setup(run: Run, chosen: Sequence[str] = ()) -> SharedSettings:
    """Returns the settings that all runs of this run's cohort share, without the grid-searched keys in `chosen`."""
    settings = finetune_settings(run)
    shared: SharedSettings = {
        "kind": run.kind,
        "recipe": _shared_recipe(run, chosen),
        "data": run.info["data"]["hash"],
        "hardware": _shared_hardware(run),
        "task": run.task,
        "finetune": {key: value for key, value in settings.items() if key not in TREATMENT and key not in chosen},
    }
    if run.measure == "zero-shot":
        shared["metric"] = run.info["task"].get("headline")
    if run.kind == ANALYSIS:
        shared["analysis"] = run.info["analysis"]
    return shared


def _shared_recipe(run: Run, chosen: Sequence[str]) -> Mapping[str, object]:
    """Returns the recipe without the seed, the activation's treatment, and the keys that change no result."""
    excluded = dict.fromkeys(("name", "seed", "hardware", "logging", "checkpoint"), True)
    recipe = run.recipe.model_dump(mode="json", exclude={**excluded, **DATA_PATH_KEYS})
    model = recipe["model"]
    for section in (model, recipe["optimizer"]):
        del section["activation"], section["activation_overrides"]
    del model["activation_scale"], model["attention"]  # they are part of labels
    del recipe["validation"]["every_steps"]
    if run.recipe.start is not None:  # the checkpoint fixes the width, but swapping the activation changes these keys
        del model["d_ff"], model["ffn_width"]
        recipe["start"]["weights"] = recipe["start"]["weights"][:MAX_VALUE_LENGTH]  # it is shown in names
    if model.get("moe"):
        del model["moe"]["activation_sharing"]
        if run.recipe.batch.accumulate == 1:
            del model["moe"]["load_balance_over"]  # a step is one micro-batch
    for key in chosen:
        if "." in key:
            _remove(recipe, key)
    faults = corrected_faults(run)
    if faults:
        recipe["outdated"] = "; ".join(faults)
    return recipe


def _remove(section: dict[str, Any], dotted_key: str) -> None:
    *path, name = dotted_key.split(".")
    for part in path:
        section = section.get(part) or {}
    section.pop(name, None)


def _shared_hardware(run: Run) -> dict[str, str]:
    """Returns the device and the precision of training. Evaluation itself is always in fp32."""
    hardware = run.info["hardware"]
    pretraining_precision = run.pretraining.info["hardware"]["precision"]
    if run.kind != "finetune":
        return {"device": hardware["device"], "precision": pretraining_precision}
    return {
        "device": hardware["device"],
        "precision": hardware["precision"],
        "pretraining_precision": pretraining_precision,
    }


def finetune_settings(run: Run) -> Settings:
    """Returns the fine-tuning settings of a run, or of the run it evaluates. Keys that old runs lack get defaults."""
    if "finetune" not in run.info:
        return {}
    answers_questions = "task" in run.info and run.info["task"].get("kind") == "spans"
    defaults = SquadSettings() if answers_questions else FinetuneSettings()
    settings = {**defaults.model_dump(mode="json"), **UNCLIPPED, **run.info["finetune"]}
    del settings["keep_weights"]
    return settings


def _group(runs: Sequence[Run], shared: SharedSettings, recipe_keys: Sequence[str]) -> Group:
    """Returns the metadata from which `cohort_names` builds a name for the cohort of these runs."""
    first = runs[0]
    text = first.info["data"].get("text", "") if first.measure == "evaluate" else None
    sections = {"recipe": shared["recipe"], "hardware": shared["hardware"], "finetune": shared["finetune"]}
    has_parent = first.pretraining.kind == "pretrain"  # the parent's folder may have been deleted
    return Group(
        model=" / ".join(sorted({run.info["recipe"]["name"] for run in runs})),
        subject=Subject(first.task, text, first.measure),
        settings=dict(flat(sections)),
        pretraining_hash=identity_hash(run_setup(first.pretraining, recipe_keys) if has_parent else shared["recipe"]),
        setup_hash=identity_hash(shared),
    )


def _variants(runs: list[Run], chosen: Sequence[str], choices: Mapping[str, Choice | None]) -> tuple[Variant, ...]:
    """Groups a cohort's runs by label, and by the code of a user's activation, which may have changed."""
    groups: dict[tuple[str, str], list[Run]] = {}
    for run, name in zip(runs, labels(runs, chosen), strict=True):
        groups.setdefault((name, _code_hash(run)), []).append(run)
    unique = unique_labels(groups)
    variants = []
    for name, code_hash in sorted(groups):
        variants.append(_variant(unique[name, code_hash], groups[name, code_hash], choices))
    return tuple(variants)


def _variant(name: str, runs: Sequence[Run], choices: Mapping[str, Choice | None]) -> Variant:
    """Builds a variant from runs that are given oldest first. For each seed, the newest run is used."""
    by_seed = grouped(runs, seed_key)
    newest: dict[SeedKey, Run] = {}
    repeats: list[Run] = []
    grids: dict[int, Choice] = {}
    for seeds in sorted(by_seed):
        *older, run = by_seed[seeds]
        newest[seeds] = run
        repeats += older
        choice = choices.get(run.id)
        if choice is not None:
            grids[run.seed] = choice
    return Variant(name, newest, tuple(repeats), grids)


def _code_hash(run: Run) -> str:
    """Returns the hash of a user's activation, whose code may have changed between runs; empty for a built-in one."""
    code = run.info.get("code")
    if not code:
        return ""
    parent = run.folder.parent / str(run.info.get("parent"))  # an evaluation's code is stored with its parent
    for folder in (parent, run.folder):
        code = recorded_code(run.recipe, code, folder)
    return identity_hash(code)


def _finetuning_id(run: Run) -> str:
    """Returns the ID that grid selection applies to: the run's own or, for a transfer evaluation, its parent's."""
    return run.info["parent"] if run.measure == "transfer" else run.id


def _choices(runs: Sequence[Run], chosen: Sequence[str]) -> dict[str, Choice | None]:
    """Returns the grid search result for each fine-tuned run, by run ID; None if no run of its grid is finished.

    There is one grid per setup, parent and label. Runs with protocol=official are excluded, because their selection set
    is also their test set.
    """
    if not chosen:
        return {}
    tuned = [run for run in runs if run.kind == "finetune" and run.info["finetune"].get("protocol") != "official"]
    groups = grouped(tuned, lambda run: (identity_hash(run_setup(run, chosen)), run.info["parent"], label(run, chosen)))
    choices: dict[str, Choice | None] = {}
    for group in groups.values():
        finished = [run for run in group if run.status == "finished"]
        choice = choose(finished, chosen) if finished else None
        for run in group:
            choices[run.id] = choice
    return choices


def _at_chosen_points(runs: Sequence[Run], choices: Mapping[str, Choice | None]) -> list[Run]:
    """Drops the fine-tuning runs at grid points that were not chosen, and their transfer evaluations."""
    not_chosen: set[str] = set()
    for choice in choices.values():
        if choice is not None:
            not_chosen.update(run.id for run in choice.not_chosen)
    return [run for run in runs if _finetuning_id(run) not in not_chosen]
