"""Plans one fine-tuning run per task, grid point and seed. Importing this file does not import Lightning.

A run's *parent* is the pre-trained run that it starts from. RAFT is the method of Fang et al. 2023, whose fine-tuning
protocol is the default.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from actbench.config import FinetuneSettings
from actbench.config.finetuning import (
    COEFFICIENT_SETTINGS,
    UNCLIPPED,
    WITHOUT_COEFFICIENTS,
    FinetuneGrid,
    random_bias_count,
    trained_kinds,
    with_swap_defaults,
)
from actbench.config.schema import BertSection, GptSection
from actbench.data.tasks.base import TaskData, sample, shuffled
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.evaluation.kinds import check_pretrained
from actbench.evaluation.load import WEIGHTS, check_reads_text, recipe_of
from actbench.evaluation.predict import encode_examples
from actbench.legacy.compat import finetuning_folder, turns_clipping_off
from actbench.legacy.outer_space import stripping_tag
from actbench.store import Run, identity_hash
from actbench.store.schema import MANY_CUT
from actbench.store.writer import PlannedRun
from actbench.training.finetuning.trainable import count_tunable
from actbench.training.identity import activation_tag, example_hashes, finetuning_name
from actbench.training.runtime.loggers import check_installed
from actbench.training.warm_start import has_swapped_activation
from actbench.training.warm_start_defaults import is_published

SPLIT_SEED = 96  # as in RAFT's code
TRAIN_FRACTION = 0.75  # as in RAFT's code; the rest is the selection set
MIN_EXAMPLES = 4  # leaves one example for epoch selection
# With Adam, a step changes a layer's outputs in proportion to its width, so a GPT's learning rate scales as 1 / width.
GPT2_LR, GPT2_WIDTH = 1e-4, 768
HIGHEST_GPT_LR = 1e-3  # caps the default learning rate of a GPT that was trained from scratch
HOW_TO_RESUME = "the same command resumes from there, and keeps finished runs"
NOT_CLIPPED = (
    "gradients are not clipped, as in this model's earlier fine-tuning runs; to clip them, give "
    "--set clip_norm=1, or in a study clip_norm: 1 under settings"
)


@dataclass(frozen=True)
class FinetunePlan(PlannedRun):
    parent: Run
    data: TaskData
    settings: FinetuneSettings
    seed: int
    runs: Path
    coefficients_learn: bool

    @cached_property
    def folder(self) -> Path:
        """The run's folder.

        Finished runs are never rewritten. So if `keep_weights` is set and the finished run did not save its weights,
        this is the folder of a second run.
        """
        name_without = partial(
            finetuning_name, self.parent, self.data.task.name, self._examples, self.settings, self.seed
        )
        folder = finetuning_folder(self.runs, name_without, self.unused_settings)
        if self.settings.keep_weights:
            second = self.runs / name_without(self.unused_settings)
            manifest = Run(folder).manifest
            if second.exists() or (manifest and WEIGHTS not in manifest["files"]):
                return second
        return folder

    @property
    def unused_settings(self) -> tuple[str, ...]:
        """The settings left out of the run's name: those for coefficients, if the run trains no coefficients.

        One baseline run can then be compared with runs at every coefficient learning rate.
        """
        return () if self.coefficients_learn else COEFFICIENT_SETTINGS

    @property
    def data_hash(self) -> str:
        """The hash of all data that the run is trained or tested on: the parent's corpus and the task's examples."""
        return identity_hash({"parent": self.parent.info["data"]["hash"], "examples": self._examples})

    @property
    def _examples(self) -> dict[str, str]:
        return example_hashes(self.data) | stripping_tag(self.parent, self.data.has_outer_space)

    @property
    def train_examples(self) -> int:
        return self.settings.train_size or max_train_size(self.data, self.settings)

    def train_and_selection(self) -> tuple[list[Any], list[Any]]:
        """The training examples, and the selection set that picks the best epoch.

        RAFT's protocol takes both from the official training set, shuffled with a fixed seed and split 75 : 25. With a
        train_size of N, the run's seed samples N examples from each part, or the whole selection set if that is
        smaller. The official evaluation set is used only for testing.

        The official protocol trains on the whole training set, or on N examples of it. It picks the best epoch on the
        task's first evaluation set.
        """
        N = self.settings.train_size
        if self.settings.protocol == "official":
            train = self.data.train if N is None else sample(self.data.train, N, self.seed)
            first_evaluation_set, *_ = self.data.evaluation.values()
            return list(train), list(first_evaluation_set)
        examples = shuffled(self.data.train, SPLIT_SEED)
        cut = max_train_size(self.data, self.settings)
        train = examples[:cut]
        selection = examples[cut:]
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
    check_reads_text(parent)
    model = recipe_of(parent).model
    tasks = list(tasks)
    seeds = list(seeds)
    check_request(tasks, settings, model)
    if turns_clipping_off(runs, parent.recipe, settings):
        settings = settings.model_copy(update=UNCLIPPED)
    if "lr" not in settings.model_fields_set:
        settings = settings.model_copy(update={"lr": _default_lr(parent) or settings.lr})
    grid = grid or FinetuneGrid()
    plans = []
    swapped = has_swapped_activation(parent)
    for data in tasks:
        has_trainable = trains_coefficients(settings.tune, model, spans=data.task.kind == "spans")
        task_settings = settings if grid.length else _with_room_for_table(settings, parent, data)
        for point in grid.points(task_settings, coefficients_learn=has_trainable):
            decided = with_swap_defaults(point, swapped=swapped, coefficients_learn=has_trainable)
            plans += [FinetunePlan(parent, data, decided, seed, runs, has_trainable) for seed in seeds]
    return plans


def _default_lr(parent: Run) -> float | None:
    """Returns the fine-tuning learning rate that the parent's recipe sets.

    If the recipe sets none, a GPT gets a learning rate based on its width. For a BERT the result is then None, and the
    default in the fine-tuning settings applies.
    """
    recipe = parent.recipe
    if recipe.finetuning.lr is not None or recipe.model.family == "bert":
        return recipe.finetuning.lr
    by_width = GPT2_LR * GPT2_WIDTH / recipe.model.d_model
    highest = GPT2_LR if is_published(parent) else HIGHEST_GPT_LR
    return float(f"{min(by_width, highest):.2g}")


def _with_room_for_table(settings: FinetuneSettings, parent: Run, data: TaskData) -> FinetuneSettings:
    """Raises the sequence length to the model's context length if the default would truncate rows of a user's table.

    The default length follows GLUE's protocol. A length that the user has set is kept. Raises BadInput if many rows
    exceed the context length too.
    """
    if data.facts.get("source") != "table" or "length" in settings.model_fields_set:
        return settings
    examples = [*data.train, *data.evaluation["dev"]]
    context = parent.recipe.finetuning_length
    cut = encode_examples(parent, settings.model_copy(update={"length": context}), examples).cut
    if cut.share >= MANY_CUT:
        message = f"{data.task.name}: {cut.examples:,} of {cut.of_examples:,} rows are longer than the {context} tokens"
        hint = f"use a model with a longer context, or truncate the rows with --set length={context}"
        raise BadInput(Problem(f"{message} that {parent.id} can read", hint=hint))
    if min(cut.longest, context) <= settings.length:
        return settings
    return settings.model_copy(update={"length": context})


def trains_coefficients(mode: str, model: BertSection | GptSection, *, spans: bool) -> bool:
    """Whether a mode trains any of the model's activation coefficients. A task with `spans` uses no pooler."""
    return "activation" in trained_kinds(mode) and count_tunable(model, pools=not spans)["activation"] > 0


def has_coefficients_for(mode: str, model: BertSection | GptSection, *, spans: bool) -> bool:
    """Returns False if the mode specifically trains or freezes activation coefficients, and the model has none."""
    return mode not in WITHOUT_COEFFICIENTS or count_tunable(model, pools=not spans)["activation"] > 0


def check_request(tasks: Sequence[TaskData], settings: FinetuneSettings, model: BertSection | GptSection) -> None:
    """Raises BadInput for a missing logger, too few examples, or a task or mode that the model does not support."""
    with rewriting_problems(lambda problem: replace(problem, key="logger")):
        check_installed([settings.logger] if settings.logger else [])
    for data in tasks:
        if data.task.kind == "spans" and model.family != "bert":
            hint = "give a BERT; a GPT can be fine-tuned on glue, probes or a table"
            raise BadInput(Problem("fine-tuning on SQuAD needs a BERT, and this is a GPT", hint=hint))
        _check_size(data, settings)
        _check_mode(settings.tune, model, spans=data.task.kind == "spans")


def _check_size(data: TaskData, settings: FinetuneSettings) -> None:
    has_selection_set = settings.protocol == "raft"
    too_few = f"{data.task.name} has {len(data.train)} training examples: too few"
    if has_selection_set and len(data.train) < MIN_EXAMPLES:
        raise BadInput(Problem(f"{too_few} for a training and a selection set"))
    max_size = max_train_size(data, settings)
    if settings.train_size and settings.train_size > max_size:
        message = f"{too_few} for a train size of {settings.train_size}"
        if has_selection_set:
            message += " when a quarter is held out for selection"
        raise BadInput(Problem(message, hint=f"a train size of at most {max_size}"))


def _check_mode(mode: str, model: BertSection | GptSection, *, spans: bool) -> None:
    if not has_coefficients_for(mode, model, spans=spans):
        message = f"'{mode}' needs activation coefficients, and {activation_tag(model)} has none"
        raise BadInput(Problem(message, key="tune", hint=f"use '{WITHOUT_COEFFICIENTS[mode]}' instead"))
    if "weight" in trained_kinds(mode) or "bias" not in trained_kinds(mode):
        return
    n_biases = count_tunable(model, pools=not spans)["bias"]
    if n_biases == 0:  # as in LLaMA's layout
        hint = "use 'full', 'activation' or 'head' instead"
        raise BadInput(Problem(f"'{mode}' trains biases, and the model has none", key="tune", hint=hint))
    n_requested = random_bias_count(mode)
    if n_requested is not None and n_requested > n_biases:
        message = f"the model has fewer biases than {n_requested:,}"
        raise BadInput(Problem(message, key="tune", hint=f"at most random-bias:{n_biases}"))
