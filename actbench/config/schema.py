"""The keys of a recipe, one class per section; `model`, `corpus` and `optimizer` have files of their own.

A key's docstring is its description in the reference, which `make docs` writes. A key's name includes the unit unless
it is obvious.
"""

import math
from typing import Annotated, Any, Literal

from pydantic import (
    BeforeValidator,
    Field,
    SerializerFunctionWrapHandler,
    ValidationInfo,
    field_validator,
    model_serializer,
    model_validator,
)

from actbench.config.corpus import CheckpointCorpus, Corpus, SingleSourceCorpus
from actbench.config.identity import recipe_identity
from actbench.config.model import NO_FEED_FORWARD, ActivationSpec, BertSection, GptSection, Model
from actbench.config.optimizer import (
    ActivationOptimizer,
    OptimizerSection,
    ScheduleSection,
)
from actbench.config.optimizers import OPTIMIZERS
from actbench.config.section import Fraction, Integer, Positive, PositiveFloat, Section

__all__ = [
    "ActivationOptimizer",
    "ActivationSpec",
    "BertSection",
    "GptSection",
    "Model",
    "OptimizerSection",
    "Recipe",
    "ScheduleSection",
]


class TokenizerSection(Section):
    """A tokenizer that is trained on the training documents, or loaded with its vocabulary from a file."""

    kind: Literal["wordpiece", "byte_bpe"] = "byte_bpe"
    """WordPiece or byte-level BPE; a BERT needs `wordpiece`"""
    vocab_size: Annotated[Integer, Field(ge=300)] = 8192
    """vocabulary size, if the tokenizer is trained; at most 4,000,000"""
    lowercase: bool = True
    """lower-cases the text; `wordpiece` only. With a cased `vocab.txt`, the text is never lower-cased"""
    file: str | None = None
    """a `tokenizer.json`, `vocab.txt` or `encoder.json` to use instead of training one on the training documents"""

    @model_validator(mode="after")
    def _lowercase_needs_wordpiece(self) -> TokenizerSection:
        trained = self.file is None and self.kind != "wordpiece"
        if not self.lowercase and (trained or str(self.file).endswith(".json")):
            raise ValueError("lowercase: only with kind wordpiece, trained or from a vocab.txt")
        return self

    @model_serializer(mode="wrap")
    def _without_unused_size(self, write: SerializerFunctionWrapHandler) -> dict[str, Any]:
        written = dict(write(self))
        if self.file is not None:
            written.pop("vocab_size", None)
        return written


class BatchSection(Section):
    sequences: Positive = 64
    """the global batch size: sequences per step, summed over all devices"""
    length: Annotated[Integer, Field(ge=8)] = 128
    """the sequence length in tokens"""
    accumulate: Positive = 1
    """gradient accumulation: equal-sized micro-batches per step, to save memory. Changing it changes the dropout
    masks"""
    separate_documents: bool = False
    """document masking: in a GPT, each token attends only to its own document; needs a `byte_bpe` tokenizer"""
    echo: Fraction = 0.0
    """span-repetition augmentation: the fraction of training sequences whose second part repeats spans of the first. It
    teaches [a BERT to compare two texts](#a-bert-for-sentence-pair-tasks), and [a GPT to
    copy](#a-gpt-that-copies-from-its-context)"""

    @model_validator(mode="after")
    def _micro_batches_are_equal(self) -> BatchSection:
        if self.sequences % self.accumulate:
            raise ValueError(f"sequences ({self.sequences}) must be a multiple of accumulate ({self.accumulate})")
        return self


class BudgetSection(Section):
    """The training length. Exactly one key must be set."""

    steps: Positive | None = None
    """optimiser steps"""
    tokens: Positive | None = None
    """training tokens"""
    minutes: PositiveFloat | None = None
    """minutes of training time, excluding validation, the first step and any other step that compiles"""


def _files(value: Any) -> Any:
    return {"source": "files", "files": value} if isinstance(value, str | list) else value


class ValidationSection(Section):
    fraction: Annotated[float, Field(gt=0, lt=0.5)] = 0.05
    """the fraction of the corpus that is held out for validation"""
    sequences: Positive = 512
    """the number of validation sequences; every validation uses the same sequences and masks"""
    every_steps: Positive = 100
    """steps between validations"""
    sets: dict[
        Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9_-]{0,30}$")],
        Annotated[SingleSourceCorpus, BeforeValidator(_files)],
    ] = Field(default_factory=dict)
    """additional validation corpora by name, as in `{books: [books/*.txt]}`, evaluated at the same steps"""


class CheckpointSection(Section):
    every_steps: Positive = 500
    """steps between checkpoints of the training state"""


class HardwareSection(Section):
    """Device, precision, compilation and parallelism. `auto` picks a value that suits the machine."""

    device: Literal["auto", "cpu", "cuda", "mps"] = "auto"
    """`auto`: a GPU if there is one; an Apple GPU (`mps`) only for a model width of 256 or more"""
    precision: Literal["auto", "fp32", "bf16"] = "auto"
    """`auto`: bf16 where it is faster"""
    compile: Literal["auto", "always", "never"] = "auto"
    """`auto`: uses `torch.compile` if a compiler is available and the run is long enough, and falls back to eager mode
    if compilation fails"""
    deterministic: bool = False
    """uses torch's [deterministic algorithms](./models.md#determinism) on an NVIDIA GPU too, which costs time and
    memory"""
    strategy: Literal["single", "ddp", "fsdp"] = "single"
    """how one run is [distributed over several devices](scaling-out.md#one-run-on-several-devices)"""
    devices: Positive = 1
    """processes per node, each with a GPU or a share of the cores"""
    nodes: Positive = 1
    """number of machines"""
    checkpoint_activations: bool = False
    """activation (gradient) checkpointing: keeps only each block's input, and recomputes the rest in the backward
    pass"""
    peak_tflops: PositiveFloat | Literal["measured"] | None = None
    """the peak TFLOP/s of one device, or `measured`. If it is set, the summary reports the model FLOPs utilisation
    (`mfu`)"""

    @model_validator(mode="after")
    def _several_need_a_strategy(self) -> HardwareSection:
        if self.strategy == "single" and self.processes > 1:
            raise ValueError(f"{self.processes} processes need a strategy: ddp or fsdp")
        return self

    @property
    def processes(self) -> int:
        return self.devices * self.nodes


class FinetuningSection(Section):
    """Fine-tuning defaults for models that were pre-trained with this recipe."""

    lr: PositiveFloat | None = None
    """the default learning rate for fine-tuning this model. null: for a GPT it depends on the width, and for a BERT it
    is RAFT's, which is too low for a small model"""
    length: Positive | None = None
    """the maximum sequence length in fine-tuning, if it should exceed `batch.length`; needs rotary positions"""
    center_scores: bool = False
    """initialises the bias of a BERT's regression head, as for STS-B, to the mean training label instead of zero"""


class StartSection(Section):
    """The parent run whose weights initialise this run (a warm start). `pretrain --from` writes this section."""

    run: str
    """the parent's folder"""
    weights: str
    """the SHA-256 hash of the parent's weights"""
    positions: Positive | None = None
    """the parent's context length, which the model keeps even if `batch.length` is shorter"""
    skipped_sequences: Positive | None = None
    """the number of sequences in this run's data order that the parent already trained on; training continues after
    them"""


class LoggingSection(Section):
    """What is logged during training, besides `metrics.jsonl`. These keys do not affect results."""

    every_steps: Positive = 10
    """steps between logged training losses"""
    ranks: bool = False
    """logs the ranks of the feed-forward matrices at every validation"""
    tensorboard: bool = False
    """also logs the metrics for TensorBoard, locally in the run's folder"""
    trackio: bool = False
    """also logs the metrics for Trackio"""
    wandb: bool = False
    """also logs the metrics for Weights & Biases, in offline mode"""
    mlflow: bool = False
    """also logs the metrics for MLflow"""


class Recipe(Section):
    """The full configuration of a pre-training run: model, data, budget, optimiser and activation."""

    name: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9._-]{0,60}$")]
    """the prefix of the run's name"""
    seed: Annotated[Integer, Field(ge=0, lt=2**31)] = 0
    """the random seed of the initial weights, data order, masks and dropout"""
    model: Model
    """[architecture and activation](#the-model)"""
    corpus: Corpus
    """[the training data](text.md)"""
    tokenizer: TokenizerSection
    """[the tokenizer to train or load](#the-tokenizer); `{}` uses the defaults"""
    batch: BatchSection
    """[batch size and sequence length](#batches-budget-and-optimiser); `{}` uses the defaults"""
    budget: BudgetSection
    """the training length, in steps, tokens or minutes"""
    optimizer: OptimizerSection = OptimizerSection()
    """the optimiser and its settings"""
    schedule: ScheduleSection = ScheduleSection()
    """the learning-rate schedule"""
    validation: ValidationSection = ValidationSection()
    """[the validation data](#validation), and how often it is evaluated"""
    checkpoint: CheckpointSection = CheckpointSection()
    """[how often the training state is saved](#logging-and-checkpoints)"""
    hardware: HardwareSection = HardwareSection()
    """[device, precision, compilation](#hardware)"""
    logging: LoggingSection = LoggingSection()
    """what is logged, and where"""
    finetuning: FinetuningSection = FinetuningSection()
    """[defaults for fine-tuning this model later](#a-bert-for-sentence-pair-tasks)"""
    start: StartSection | None = None
    """a warm start, written by `--from`: the parent run's folder (`run`), the hash of its `weights`, its context length
    (`positions`), and the number of sequences that it already trained on (`skipped_sequences`)"""

    @field_validator("budget")
    @classmethod
    def _exactly_one(cls, budget: BudgetSection, info: ValidationInfo) -> BudgetSection:
        published = isinstance(info.data.get("corpus"), CheckpointCorpus)
        keys = [key for key, value in budget if value is not None]
        if len(keys) != (0 if published else 1):
            rule = "a published model has no budget" if published else "give exactly one of steps, tokens, minutes"
            raise ValueError(f"{rule} (given: {', '.join(keys) or 'none'}; null unsets an inherited key)")
        return budget

    @model_validator(mode="after")
    def _sections_fit_together(self) -> Recipe:
        for section in (self.optimizer.activation, *self.optimizer.activation_overrides):
            if section.unfreeze_after and self.total_steps and section.unfreeze_after >= self.total_steps:
                rest = f"leaves none of {self.total_steps} steps for training"
                raise ValueError(f"optimizer: unfreeze_after {section.unfreeze_after} {rest}")
        micro_batch = self.batch.sequences // self.batch.accumulate
        processes = self.hardware.processes
        if micro_batch % processes:
            shared = f"{micro_batch} sequences (batch.sequences / accumulate)"
            per_process, extra = divmod(self.batch.sequences, processes)
            accumulate = math.gcd(per_process, self.batch.accumulate)
            hint = "change batch.sequences or hardware.devices" if extra else f"set batch.accumulate to {accumulate}"
            raise ValueError(f"hardware: {processes} processes cannot split {shared} evenly: {hint}")
        if OPTIMIZERS[self.optimizer.kind].matrices_only and self.hardware.strategy == "fsdp":
            needs = f"optimizer.kind {self.optimizer.kind} needs whole matrices, which fsdp splits"
            raise ValueError(f"{needs}: use hardware.strategy ddp")
        if self.batch.separate_documents and self.model.family != "gpt":
            raise ValueError("batch.separate_documents needs a GPT: no token separates a BERT's documents")
        if self.batch.echo and self.batch.separate_documents:
            conflict = "batch.echo copies across documents, but batch.separate_documents blocks attention between them"
            raise ValueError(f"{conflict}: switch one off")
        if self.finetuning.center_scores and self.model.family != "bert":
            raise ValueError("finetuning.center_scores needs a BERT: a GPT's classifier has no bias")
        if self.finetuning_length > self.context_length and not self.model.rotary:
            learned = f"only {self.context_length} are learned"
            raise ValueError(f"finetuning.length needs rotary positions: {learned} (null unsets the key)")
        return self

    @model_validator(mode="after")
    def _fits_hybrid(self) -> Recipe:
        if self.model.has_feed_forward:
            return self
        if self.batch.separate_documents:
            raise ValueError("batch.separate_documents: the convolution of layout hybrid reads across documents")
        if self.optimizer.activation != ActivationOptimizer() or self.optimizer.activation_overrides:
            raise ValueError(f"optimizer.activation: {NO_FEED_FORWARD}")
        if self.logging.ranks:
            raise ValueError(f"logging.ranks: {NO_FEED_FORWARD}")
        return self

    @model_validator(mode="after")
    def _fits_recall(self) -> Recipe:
        if self.corpus.source != "recall":
            return self
        if self.model.family != "gpt":
            raise ValueError("corpus.source recall needs a GPT (model.family gpt)")
        pairs = self.corpus.pairs
        if self.batch.length < 4 * pairs:
            raise ValueError(f"corpus.pairs: {pairs} pairs need a batch.length of at least {4 * pairs}")
        if self.tokenizer.vocab_size < 2 * pairs + 2:
            raise ValueError(f"corpus.pairs: {pairs} pairs need a tokenizer.vocab_size of at least {2 * pairs + 2}")
        if self.corpus.examples < self.batch.sequences // self.batch.accumulate:
            raise ValueError(f"corpus.examples: {self.corpus.examples} are too few for a batch")
        for_text = {
            "tokenizer.file": self.tokenizer.file,
            "validation.sets": self.validation.sets,
            "batch.separate_documents": self.batch.separate_documents,
            "batch.echo": self.batch.echo,
        }
        for key, value in for_text.items():
            if value:
                raise ValueError(f"{key} needs a text corpus, but corpus.source is recall")
        return self

    @property
    def context_length(self) -> int:
        """The model's maximum sequence length: `batch.length`, or the parent run's context length if that is longer."""
        inherited = self.start.positions if self.start else None
        return max(self.batch.length, inherited or 0)

    @property
    def finetuning_length(self) -> int:
        """The maximum sequence length in fine-tuning. With rotary positions it can exceed the pre-training length."""
        return max(self.context_length, self.finetuning.length or 0)

    @property
    def tokens_per_step(self) -> int:
        return self.batch.sequences * self.batch.length

    @property
    def total_steps(self) -> int | None:
        """Optimiser steps in the budget, or None when the budget is a time, or there is none."""
        if self.budget.tokens is not None:
            return max(1, self.budget.tokens // self.tokens_per_step)
        return self.budget.steps

    @property
    def needs_expert_load_pass(self) -> bool:
        """Whether the load-balancing loss spans several micro-batches, which costs an extra forward pass."""
        moe = self.model.moe if isinstance(self.model, GptSection) else None
        return bool(moe and moe.load_balance and moe.load_balance_over == "step" and self.batch.accumulate > 1)

    def identity(self) -> dict[str, Any]:
        """Returns everything that decides the run's result, as JSON data.

        Defaults are left out, so that keys added by later versions do not change identities. Paths are left out too:
        hashes of the data, the tokenizer and the activation's code replace them. Activations and their optimiser
        settings are listed per layer, however the recipe writes them.
        """
        return recipe_identity(self)
