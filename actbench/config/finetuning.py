"""Fine-tuning of a pre-trained model: the settings, the modes (which parameters train), and grids of settings."""

import itertools
import re
from collections.abc import Iterable, Mapping
from typing import Annotated, Any, Literal, TypeVar

from pydantic import AfterValidator, Field, model_validator

from actbench.config.reading.resolve import validate
from actbench.config.reading.yaml_source import Source, parse_value
from actbench.config.section import Fraction, Integer, NonNegativeFloat, Positive, PositiveFloat, Section, Several
from actbench.errors import BadInput, Problem, unknown_name_hint

FULL = "full"
# What each mode trains besides the head: biases, the activations' coefficients, and all other weights.
TRAINED: Mapping[str, frozenset[str]] = {
    FULL: frozenset({"bias", "activation", "weight"}),
    "fixed-activation": frozenset({"bias", "weight"}),
    "bitfit": frozenset({"bias"}),
    "activation": frozenset({"activation"}),
    "bitfit+activation": frozenset({"bias", "activation"}),
    "head": frozenset(),
}
# Modes that involve coefficients, and their equivalents for a model that has none.
WITHOUT_COEFFICIENTS: Mapping[str, str] = {
    "fixed-activation": FULL,
    "activation": "head",
    "bitfit+activation": "bitfit",
}
RANDOM_BIAS = re.compile(r"random-bias:([1-9][0-9]{0,17})")
EXAMPLE = "random-bias:117"  # as in RAFT's code
SWAP_SETTINGS = ("activation_whiten", "activation_clip_apart")  # on by default where the activation was swapped in
# These settings have an effect only if the coefficients are trained.
COEFFICIENT_SETTINGS = ("activation_lr", "activation_weight_decay", *SWAP_SETTINGS)
WHITENED_LR = 1e-3  # the default learning rate of whitened coefficients
UNCLIPPED = {"clip_norm": None}  # no clipping; also assumed for a run that did not record `clip_norm`


def trained_kinds(mode: str) -> frozenset[str]:
    """Which of "bias", "activation" and "weight" a mode trains besides the head; random-bias trains some biases."""
    return TRAINED[mode] if mode in TRAINED else frozenset({"bias"})


def random_bias_count(mode: str) -> int | None:
    match = RANDOM_BIAS.fullmatch(mode)
    return None if match is None else int(match[1])


def _known_mode(mode: str) -> str:
    if mode in TRAINED or RANDOM_BIAS.fullmatch(mode):
        return mode
    if mode.partition(":")[0] == EXAMPLE.partition(":")[0]:
        raise ValueError(f"'{mode}' does not say how many biases (as in {EXAMPLE})")
    raise ValueError(f"no mode '{mode}' ({unknown_name_hint(mode, [*TRAINED, EXAMPLE])})")


class FinetuneSettings(Section):
    """Settings to fine-tune a model on one task. Epochs, batch, `lr` and patience follow RAFT's low-data setup."""

    train_size: Positive | None = None
    """the number of training examples; null: all"""
    tune: Annotated[str, AfterValidator(_known_mode)] = FULL
    """[which parameters are trained](#freezing-parameters)"""
    protocol: Literal["raft", "official"] = "raft"
    """the data on which the best epoch is selected (the selection set). `raft`: a held-out part of the training set.
    `official`: the development set, on which the score is also reported"""
    keep_weights: bool = False
    """saves the fine-tuned weights; a run that finished without saving them is trained again"""
    epochs: Positive = 20
    """the maximum number of epochs; on the full SQuAD training set the default is 10"""
    batch_size: Positive = 32
    """examples per step"""
    accumulate: Positive | None = None
    """gradient accumulation: micro-batches per step. null: one on a GPU, and on a CPU enough to keep memory low.
    Changing it changes the dropout masks"""
    length: Annotated[Integer, Field(ge=8)] = 128
    """the maximum sequence length in tokens. It cannot exceed the model's pre-training length, or its recipe's
    `finetuning.length`. For a table with longer rows, that upper limit replaces this default"""
    lr: PositiveFloat = 5e-5
    """peak learning rate of the weights. A GPT has [another default](tasks.md#fine-tuning-a-gpt), and the recipe's
    `finetuning.lr`
    overrides either default"""
    activation_lr: PositiveFloat | None = None
    """learning rate of the activations' coefficients (their trainable parameters); null: 1e-3 if they are whitened,
    otherwise `lr` times the activation's own multiplier, which is usually 1"""
    activation_whiten: bool | None = None
    """trains the coefficients in [whitened coordinates](recipes.md#whitening-and-separate-gradient-clipping), a form of
    preconditioning; null: on if the activation was swapped into a trained model"""
    activation_clip_apart: bool | None = None
    """separate gradient clipping: clips the coefficients' gradient separately from the weights'; null: on if the
    activation was swapped into a trained model"""
    weight_decay: NonNegativeFloat = 0.1
    """weight decay of the weight matrices"""
    activation_weight_decay: NonNegativeFloat | None = None
    """weight decay of the coefficients; null: the activation's own default, usually 0"""
    warmup_fraction: Fraction = 0.0
    """the fraction of the steps used for learning-rate warm-up; a linear decay follows"""
    clip_norm: PositiveFloat | None = 1.0
    """the maximum gradient norm, as in the code of BERT, RAFT and Hugging Face's Trainer; null: no clipping"""
    eps: PositiveFloat = 1e-8
    """AdamW's epsilon; RAFT's code uses 1e-6"""
    eps_before_bias_correction: bool = False
    """adds `eps` before Adam's bias correction, like RAFT's code; early steps are then smaller"""
    patience: Positive | None = 10
    """early stopping: stops after this many epochs without a better score on the selection set; null: never"""
    precision: Literal["auto", "fp32", "bf16"] = "auto"
    """`auto`: bf16 where it is faster"""
    compile: Literal["auto", "always", "never"] = "auto"
    """whether to use `torch.compile`. `auto`: only on a CPU, for long runs of wide models"""
    logger: Literal["tensorboard", "wandb", "mlflow"] | None = None
    """an additional logger, which writes into each run's folder. Trackio is unsupported because it allows only one run
    per process"""
    checkpoint_activations: bool = False
    """activation (gradient) checkpointing: recomputes each block in the backward pass. It uses less memory and more
    time, with identical results"""

    @property
    def switched_off(self) -> set[str]:
        """The SWAP_SETTINGS that are off. They are omitted from a run's name and record, as if they did not exist."""
        return {name for name in SWAP_SETTINGS if not getattr(self, name)}


def with_swap_defaults[S: FinetuneSettings](settings: S, *, swapped: bool, coefficients_learn: bool) -> S:
    """Fills in the defaults of the SWAP_SETTINGS and of the learning rate of whitened coefficients.

    `swapped` says whether the activation was swapped into a trained model. A setting that would have no effect is
    switched off.
    """
    whiten = swapped if settings.activation_whiten is None else settings.activation_whiten
    clip_apart = swapped if settings.activation_clip_apart is None else settings.activation_clip_apart
    changes: dict[str, Any] = {
        "activation_whiten": whiten and coefficients_learn,
        "activation_clip_apart": clip_apart and coefficients_learn and settings.clip_norm is not None,
    }
    if changes["activation_whiten"] and settings.activation_lr is None:
        changes["activation_lr"] = WHITENED_LR
    return settings.model_copy(update=changes)


class SquadSettings(FinetuneSettings):
    """How a pre-trained BERT is fine-tuned on SQuAD: learning rates and epochs are RAFT's, windows are BERT's."""

    length: Annotated[Integer, Field(ge=16)] = 384
    """tokens per window; a longer context is split into several windows"""
    lr: PositiveFloat = 1e-4
    """peak learning rate of the weights; the recipe's `finetuning.lr` overrides this default"""
    activation_lr: PositiveFloat | None = 5e-4
    """learning rate of the activations' coefficients"""
    max_query_length: Positive = 64
    """the maximum length of a question in tokens; at most half of a window"""
    doc_stride: Positive = 128
    """the stride between windows in tokens; at most half of the context tokens that fit into a window"""
    n_best_size: Positive = 20
    """top start and end positions per window considered for an answer"""
    max_answer_length: Positive = 30
    """the maximum length of an answer in tokens"""

    @model_validator(mode="before")
    @classmethod
    def _default_epochs(cls, data: Any) -> Any:
        if not isinstance(data, dict) or "epochs" in data:
            return data
        return {**data, "epochs": 20 if data.get("train_size") else 10}


def _not_empty[V](values: tuple[V, ...]) -> tuple[V, ...]:
    if not values:
        raise ValueError("no values to try")
    return values


V = TypeVar("V")
Values = Annotated[Several[V], AfterValidator(_not_empty)] | None  # None: the setting is not searched


class FinetuneGrid(Section):
    """Values to try per setting. Every combination runs; the selection set alone picks the best."""

    epochs: Values[Positive] = None
    batch_size: Values[Positive] = None
    length: Values[Annotated[Integer, Field(ge=8)]] = None
    lr: Values[PositiveFloat] = None
    activation_lr: Values[PositiveFloat] = None
    weight_decay: Values[NonNegativeFloat] = None
    activation_weight_decay: Values[NonNegativeFloat] = None
    warmup_fraction: Values[Fraction] = None
    clip_norm: Values[PositiveFloat] = None
    eps: Values[PositiveFloat] = None
    patience: Values[Positive] = None

    @property
    def axes(self) -> tuple[str, ...]:
        return tuple(name for name in type(self).model_fields if getattr(self, name) is not None)

    def points[S: FinetuneSettings](self, settings: S, *, coefficients_learn: bool) -> list[S]:
        """Returns a copy of `settings` for each distinct combination of the grid's values.

        Settings of the coefficients are not varied if no coefficients are trained.
        """
        axes = [name for name in self.axes if coefficients_learn or name not in COEFFICIENT_SETTINGS]
        values_by_axis = [getattr(self, name) for name in axes]
        points = []
        for values in itertools.product(*values_by_axis):
            changes = dict(zip(axes, values, strict=True))
            points.append(settings.model_copy(update=changes))
        return list(dict.fromkeys(points))


class SquadGrid(FinetuneGrid):
    """A `FinetuneGrid` that also has SQuAD's settings."""

    length: Values[Annotated[Integer, Field(ge=16)]] = None
    max_query_length: Values[Positive] = None
    doc_stride: Values[Positive] = None
    n_best_size: Values[Positive] = None
    max_answer_length: Values[Positive] = None


def read_grid[G: FinetuneGrid](axes: Iterable[str], section: type[G]) -> G:
    """Parses "key=value,value" strings into a grid. Raises BadInput that quotes the offending --grid argument."""
    source = Source({})
    for axis in axes:
        key, equals, values = axis.partition("=")
        if not equals or not key:
            raise BadInput(Problem("expected key=value,value", f"--grid {axis}", hint="as in --grid lr=5e-5,1e-4"))
        if key in source.data:
            raise BadInput(Problem("given twice", f"--grid {axis}", key, hint="list all its values in one --grid"))
        try:
            source.data[key] = parse_value(f"[{values}]").data["value"]
        except BadInput as error:
            raise BadInput(Problem(error.problems[0].message, f"--grid {axis}", key)) from None
        source.places[key] = f"--grid {axis}"
    return validate(source, section)
