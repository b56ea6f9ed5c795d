"""Plans fine-tunings: a run for each task, point of a grid and seed. Importing this does not import Lightning."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache, cached_property
from pathlib import Path
from typing import Any

from actbench.config import FinetuneSettings
from actbench.config.finetuning import (
    COEFFICIENT_SETTINGS,
    UNCLIPPED,
    WITHOUT_COEFFICIENTS,
    FinetuneGrid,
    random_biases,
    trained_kinds,
    with_swap_defaults,
)
from actbench.config.placement import activation_tag
from actbench.config.schema import BertSection
from actbench.data.tasks.base import TaskData, sample, shuffled
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.evaluation.load import WEIGHTS, check_pretrained, recipe_of
from actbench.store import Run, identity_hash
from actbench.store.writer import PlannedRun
from actbench.training.finetuning.trainable import tunable
from actbench.training.loggers import check_installed
from actbench.training.warm_start import has_swapped_activation

SPLIT_SEED, TRAIN_FRACTION = 96, 0.75  # of RAFT's code
SAMPLING = "2022-RAFT"  # hashed, to distinguish earlier runs that sampled 2 N examples from one order
MIN_EXAMPLES = 4  # leaves one example for epoch selection
HOW_TO_RESUME = "the same command resumes from there, and keeps finished runs"
NOT_CLIPPED = (
    "warning: gradients are not clipped, as in this folder's earlier fine-tunings; to clip them, give "
    "--set clip_norm=1, or in a study clip_norm: 1 under settings"
)


@dataclass(frozen=True)
class FinetunePlan(PlannedRun):
    """One task, one seed, one pre-trained run."""

    parent: Run
    data: TaskData
    settings: FinetuneSettings
    seed: int
    runs: Path
    coefficients_learn: bool

    @cached_property
    def folder(self) -> Path:
        """Settings that change no result are not hashed, so that one baseline serves every rate of the coefficients.

        A finished run is never rewritten: if it lacks the weights that are now asked for, there is a second run.
        """
        unused = () if self.coefficients_learn else COEFFICIENT_SETTINGS
        folder = self._folder_ignoring("keep_weights")  # earlier versions hashed the unused settings
        if unused and not folder.exists():
            folder = self._folder_ignoring("keep_weights", *unused)
        if self.settings.keep_weights:
            second, manifest = self._folder_ignoring(*unused), Run(folder).manifest
            if second.exists() or (manifest and WEIGHTS not in manifest["files"]):
                return second
        return folder

    def _folder_ignoring(self, *settings: str) -> Path:
        assert self.parent.manifest is not None
        excluded = {"logger", "checkpoint_activations", "clip_norm", *self.settings.switched_off, *settings}
        changed = self.settings.model_dump(mode="json", exclude_defaults=True, exclude=excluded)
        identity = {
            "kind": "finetune",
            "parent": self.parent.manifest["files"][WEIGHTS],
            "task": self.data.task.name,
            "data": self._example_hashes,
            "settings": changed | self.settings.model_dump(include={"clip_norm"}, exclude_none=True),
            "seed": self.seed,
        }
        name = f"{self.parent.id}-{self.data.task.name}-{self.settings.train_size or 'all'}-s{self.seed}"
        return self.runs / f"{name}-{identity_hash(identity)}"

    @property
    def data_hash(self) -> str:
        """The hash of all text that the run learns from or is tested on: its parent's and the task's."""
        return identity_hash({"parent": self.parent.info["data"]["hash"], "examples": self._example_hashes})

    @property
    def _example_hashes(self) -> dict[str, str]:
        splits = {split: str(facts["examples_sha256"]) for split, facts in self.data.facts["splits"].items()}
        return {"drawing": SAMPLING, **splits}

    @property
    def train_examples(self) -> int:
        """The number of training examples."""
        return self.settings.train_size or max_train_size(self.data, self.settings)

    def train_and_selection(self) -> tuple[list[Any], list[Any]]:
        """The training examples, and the selection set that picks the best epoch.

        RAFT's protocol takes both from the official training set, shuffled with a fixed seed and split 75 : 25. With a
        train_size of N, the run's seed draws N from each part, or all of the second if it is smaller. The official
        evaluation set is used only for testing. The official protocol trains on the whole training set, or N examples
        of it, and selects on the evaluation set (the first, if there are several).
        """
        N = self.settings.train_size
        if self.settings.protocol == "official":
            train = self.data.train if N is None else sample(self.data.train, N, self.seed)
            return list(train), list(next(iter(self.data.evaluation.values())))
        examples, cut = shuffled(self.data.train, SPLIT_SEED), max_train_size(self.data, self.settings)
        train, selection = examples[:cut], examples[cut:]
        if N is None:
            return train, selection
        return sample(train, N, self.seed), sample(selection, min(N, len(selection)), self.seed)


def max_train_size(data: TaskData[Any], settings: FinetuneSettings) -> int:
    """The number of a task's examples available for training under the settings' protocol."""
    return len(data.train) if settings.protocol == "official" else int(TRAIN_FRACTION * len(data.train))


def plan_finetuning(
    parent: Run,
    tasks: Iterable[TaskData],
    seeds: Iterable[int],
    settings: FinetuneSettings,
    runs: Path,
    grid: FinetuneGrid | None = None,
) -> list[FinetunePlan]:
    """One plan for each task, point of the grid and seed. Raises BadInput if the parent or a task is unusable."""
    check_pretrained(parent)
    model = recipe_of(parent).model
    if not isinstance(model, BertSection):
        raise BadInput(Problem(f"{parent.id} is not a pre-trained BERT", hint="fine-tuning starts from one"))
    tasks, seeds = list(tasks), list(seeds)
    check_request(tasks, settings, model)
    if turns_clipping_off(runs, settings):
        settings = settings.model_copy(update=UNCLIPPED)
    plans, swapped = [], has_swapped_activation(parent)
    for data in tasks:
        learn = trains_coefficients(settings.tune, model, spans=data.task.kind == "spans")
        for point in (grid or FinetuneGrid()).points(settings, coefficients_learn=learn):
            decided = with_swap_defaults(point, swapped=swapped, coefficients_learn=learn)
            plans += [FinetunePlan(parent, data, decided, seed, runs, learn) for seed in seeds]
    return plans


def turns_clipping_off(runs: Path, settings: FinetuneSettings) -> bool:
    """Whether `clip_norm` is left to its default, and that is no clipping in this folder."""
    return "clip_norm" not in settings.model_fields_set and predates_clipping(runs.resolve())


@cache  # a study calls this once per run
def predates_clipping(runs: Path) -> bool:
    """Whether the folder has fine-tunings of a version that did not clip by default.

    Such a folder keeps the old default, so that its runs are still found and new ones can be paired with them.
    """
    for record in runs.glob("*-s*-s*/run.json"):
        with suppress(BadInput, KeyError):  # damaged, or of another kind
            if "accumulate" not in Run(record.parent).info["finetune"]:  # a setting that came with the new default
                return True
    return False


def trains_coefficients(mode: str, model: BertSection, *, spans: bool) -> bool:
    """Whether a mode trains any of the model's activation coefficients. A task with `spans` uses no pooler."""
    return "activation" in trained_kinds(mode) and tunable(model, pools=not spans)["activation"] > 0


def has_coefficients_for(mode: str, model: BertSection, *, spans: bool) -> bool:
    """Whether the model has the coefficients that a mode trains or freezes; True for other modes."""
    return mode not in WITHOUT_COEFFICIENTS or tunable(model, pools=not spans)["activation"] > 0


def check_request(tasks: Sequence[TaskData], settings: FinetuneSettings, model: BertSection) -> None:
    """Raises BadInput for a missing logger, a task with too few examples, and a mode that the model does not allow."""
    with rewriting_problems(lambda problem: replace(problem, key="logger")):
        check_installed([settings.logger] if settings.logger else [])
    raft, mode = settings.protocol == "raft", settings.tune
    for data in tasks:
        too_few = f"{data.task.name} has {len(data.train)} training examples: too few"
        if raft and len(data.train) < MIN_EXAMPLES:
            raise BadInput(Problem(f"{too_few} for a training and a selection set"))
        if (settings.train_size or 0) > (max_size := max_train_size(data, settings)):
            others = " when a quarter is held out for selection" if raft else ""
            hint = f"a train size of at most {max_size}"
            raise BadInput(Problem(f"{too_few} for a train size of {settings.train_size}{others}", hint=hint))
        spans, count = data.task.kind == "spans", random_biases(mode)
        if not has_coefficients_for(mode, model, spans=spans):
            message = f"'{mode}' needs activation coefficients, and {activation_tag(model)} has none"
            raise BadInput(Problem(message, key="tune", hint=f"use '{WITHOUT_COEFFICIENTS[mode]}' instead"))
        if count is not None and count > (biases := tunable(model, pools=not spans)["bias"]):
            message = f"the model has fewer biases than {count:,}"
            raise BadInput(Problem(message, key="tune", hint=f"at most random-bias:{biases}"))
