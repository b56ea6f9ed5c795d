"""The types of a run's JSON files; rows.py has those of metrics.jsonl.

mypy checks the code against them, and `check` checks the files. A key is optional if only some runs have it: those of
one kind, or those of later versions. A file may have further keys, which no code reads by name.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Annotated, Any, Literal, NotRequired, TypeVar, cast

from pydantic import Field, SkipValidation, TypeAdapter, ValidationError
from typing_extensions import TypedDict  # pydantic takes no other before Python 3.12

from actbench.errors import BadInput, Problem

T = TypeVar("T")

Kind = Literal["pretrain", "finetune", "evaluate", "analyze"]
# What a run measured. That tells apart the kinds of pre-training and of evaluation; "evaluate" is the loss on a text.
Measure = Literal["pretrain", "import", "finetune", "evaluate", "transfer", "zero-shot", "analyze"]

Integer = Annotated[int, Field(ge=-(2**63), lt=2**63)]
Number = Annotated[float, Field(allow_inf_nan=False)]
Scores = dict[str, Number]  # by metric
Settings = dict[str, bool | int | Number | str | None]  # a dump of config.FinetuneSettings
Coefficients = dict[str, Any]  # by the name of an activation's parameter: nested lists, or statistics of many numbers
Ranks = dict[str, dict[str, Scores]]  # by slot, matrix and measure of rank


# run.json


class Named(TypedDict):
    """An activation. Its other keys are its options."""

    name: str


class ExpertsRecord(TypedDict, total=False):
    top_k: int
    router_z: float


class ModelRecord(TypedDict):
    family: Literal["bert", "gpt"]
    activation: Named
    layout: NotRequired[str]
    attention: NotRequired[str]
    ffn_in_std: NotRequired[object]
    moe: NotRequired[ExpertsRecord | None]


class OptimizerRecord(TypedDict, total=False):
    activation: dict[str, object]
    activation_overrides: list[dict[str, object]]


class StartRecord(TypedDict):
    run: str


class RecipeRecord(TypedDict):
    """The keys of a recipe that can be read in a run of any version. `Run.recipe` has all, but is slow to import."""

    name: str
    seed: Integer
    model: ModelRecord
    start: NotRequired[StartRecord | None]
    optimizer: NotRequired[OptimizerRecord]
    budget: NotRequired[object]
    checkpoint: NotRequired[object]


class MixturePart(TypedDict):
    weight: Number


class Hashed(TypedDict):
    hash: str


class DataRecord(Hashed, total=False):
    """What a run learned from or was measured on. Each source of data adds facts of its own."""

    # Of pre-training.
    vocabulary_size: int
    parts: list[MixturePart]
    validation_sets: Mapping[str, Hashed]
    # Of a Trainer's checkpoint that is not the result of its recipe: why not. `hash` then covers both of these.
    departures: list[str]
    tokens_hash: str
    # Of a measurement on a text: its name.
    text: str
    # Of a task.
    source: str
    subset: bool
    # Of a transfer test.
    learned: str
    test: str
    file: str
    without_label: int
    without_answer: int
    trained_rows: int  # those that the run was fine-tuned on
    # Of a zero-shot task: `of` is the size of the published set, if that is known.
    items: int
    of: int | None
    shots: int | None
    paradigms: int
    of_paradigms: int


class ModelSize(TypedDict):
    """The parameters and FLOPs of a model; see `nn.size.size`."""

    parameters: Integer
    active_parameters: NotRequired[Integer]  # of a mixture of experts
    non_embedding_parameters: NotRequired[Integer]
    activation_parameters: Integer
    d_ff: NotRequired[int | list[int]]
    parameters_ratio_to_gelu: Number
    flops_per_token: Number
    ffn_flops_ratio_to_gelu: NotRequired[Number]


class HardwareRecord(TypedDict):
    """The fields of `training.runtime.hardware.Hardware`. Those at their defaults are left out."""

    device: str
    precision: str
    compiled: bool
    threads: NotRequired[int]
    strategy: NotRequired[str]
    devices: NotRequired[int]
    nodes: NotRequired[int]
    deterministic: NotRequired[bool]
    fused_dropout: NotRequired[bool]
    compile_failed: NotRequired[bool]
    pieces: NotRequired[int]
    batch_size: NotRequired[int]  # of a zero-shot evaluation


class Environment(TypedDict, total=False):
    actbench: str
    python: str
    platform: str
    processor: str
    cores: int | None
    gpu: str
    libraries: dict[str, str]


class TaskRecord(TypedDict):
    name: str
    kind: NotRequired[str]
    labels: NotRequired[list[str]]
    metrics: NotRequired[list[str]]
    stand_in: bool
    headline: NotRequired[str]


class AnalysisRecord(TypedDict):
    name: str
    sequences: NotRequired[int]


class EncoderSize(TypedDict):
    vocabulary_size: int
    length: int


# Where an imported checkpoint is from. `new` are the parts that it lacked. A class cannot have the key "from".
Origin = TypedDict(
    "Origin",
    {
        "from": str,
        "commit": str | None,
        "licence": str | None,
        "sha256": dict[str, str],
        "new": list[str],
        "length": int,
    },
    total=False,
)


class Description(TypedDict):
    """What a run is. `KEYS_OF_KIND` says which of the optional keys each kind of run must have."""

    kind: Kind
    recipe: RecipeRecord
    code: NotRequired[dict[str, str]]  # the hash of a user's activation, by slot
    data: DataRecord
    model: ModelSize
    hardware: HardwareRecord
    environment: Environment
    origin: NotRequired[Origin]
    swapped: NotRequired[bool]  # of further training: whether it, or a run before it, changed an activation
    parent: NotRequired[str]  # the ID of the run that it fine-tuned or measured
    measure: NotRequired[Literal["transfer", "zero-shot"]]
    task: NotRequired[TaskRecord]
    finetune: NotRequired[Settings]
    finetune_seed: NotRequired[Integer]
    micro_batches: NotRequired[int]
    encoder: NotRequired[EncoderSize]
    analysis: NotRequired[AnalysisRecord]


class RunInfo(Description):
    """run.json: the description, and what the store adds to it."""

    format: NotRequired[int]
    id: NotRequired[str]
    created: str


KEYS_OF_KIND: dict[Kind, tuple[str, ...]] = {
    "pretrain": (),
    "finetune": ("parent", "task", "finetune", "finetune_seed"),
    "evaluate": ("parent",),
    "analyze": ("parent", "analysis"),
}


# manifest.json


class Headline(TypedDict):
    """The one number that stands for a run; None if it is not finite."""

    metric: str
    value: Number | None


class SetLoss(TypedDict):
    """The loss on a named validation set; None if it is not finite."""

    loss: Number | None
    perplexity: Number | None


MANY_CUT = 0.05  # from this share of a set's examples on, a summary's `truncated` gets a warning


class Summary(TypedDict, total=False):
    """A finished run's results. `KEYS_OF_MEASURE` says which of them each kind of run must have."""

    seconds: Number
    # Of pre-training.
    steps: Integer
    tokens: Integer
    train_loss: Number
    validation_loss: Number
    validation_perplexity: Number
    validation_accuracy: Number  # of associative recall
    validation_sets: dict[str, SetLoss]
    unigram_loss: Number
    tokens_per_second: Number  # of all devices together
    peak_memory_bytes: Integer  # the maximum over processes
    parameters: Integer
    active_parameters: Integer
    experts: dict[str, Number]
    mixture: Mapping[str, object]
    mfu: Number
    peak: Mapping[str, object]
    # Of an imported checkpoint: how far another activation moved its logits.
    swap: Scores | None
    # Of every run that has a parent.
    headline: Headline
    # Of a task. Zero-shot scores are by metric, the others by evaluation set and metric: see `Run.scores`.
    task: str
    scores: dict[str, Scores] | Scores
    # Of fine-tuning and of a transfer test.
    truncated: Scores  # the share of the examples that are cut, by evaluation set; of a fine-tuning also "train"
    constant_answer: dict[str, bool]  # by evaluation set: whether the model gives every example the same answer
    # Of fine-tuning.
    selection: Number | None
    epochs: int
    best_epoch: int
    train_examples: Integer
    trained_parameters: int
    trained_parameters_without_head: int
    null_threshold: float
    # Of a transfer test.
    examples: Integer
    # Of a zero-shot task.
    standard_errors: dict[str, Number | None]
    items: Integer
    bits_per_byte_error: Number | None  # the standard error of `bits_per_byte`, which is that of the right answers
    cut_items: int  # those with a request that is longer than the model's window; the next two count requests
    cut_contexts: int
    split_continuations: int
    paradigms: Mapping[str, object]
    # Of a text.
    text: str
    loss: Number
    perplexity: Number | None
    length: int  # tokens in a sequence
    scored_tokens: int
    text_tokens: int
    bits_per_byte: Number | None
    word_perplexity: Number | None
    tokenizer_drops: list[str]  # why there are no bits per byte, as "case"; also of a zero-shot evaluation
    unknown_share: float  # of the text, which the tokenizer does not know
    trained_share: float | None  # of the text, which the model was trained on; None if that is not known


KEYS_OF_MEASURE: dict[Measure, tuple[str, ...]] = {
    "pretrain": (
        *("steps", "tokens", "seconds", "validation_loss", "validation_perplexity"),
        *("tokens_per_second", "peak_memory_bytes"),
    ),
    "import": ("parameters", "swap"),
    "finetune": ("headline", "seconds", "scores", "selection", "train_examples"),
    "evaluate": ("headline", "seconds", "loss", "perplexity", "bits_per_byte"),
    "transfer": ("headline", "seconds", "scores", "examples"),
    "zero-shot": ("headline", "seconds", "scores", "standard_errors", "items"),
    "analyze": ("headline", "seconds"),
}


class Manifest(TypedDict):
    format: NotRequired[int]
    id: NotRequired[str]
    finished: NotRequired[str]
    summary: SkipValidation[Summary]  # `Run.summary` checks it, so that a run with a damaged one can be removed
    files: dict[str, str]  # the sha256 of each
    sha256: NotRequired[str]  # of the other keys


# The other files.


class Slot(TypedDict):
    """A place in the model that holds an activation, with its coefficients before and after training."""

    name: str
    activation: Named
    width: NotRequired[int]
    initial: Coefficients
    final: Coefficients
    formula: NotRequired[str]  # of a user's activation, so that a report need not run its code
    lr_multiplier: NotRequired[Number]  # likewise


class Activations(TypedDict):
    """activations.json."""

    slots: list[Slot]


class Failure(TypedDict):
    """failure.json."""

    failed: NotRequired[str]  # when
    reason: str
    diverged: NotRequired[bool]
    leaked: NotRequired[bool]


class LeftOut(TypedDict):
    """left_out.json."""

    left_out: list[str]


def check(data: object, expected: type[T], where: str) -> T:
    """Returns the data as that type. Raises BadInput naming the first key that is missing or has the wrong type."""
    try:
        _adapter(expected).validate_python(data, strict=True)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        message = "missing" if first["type"] == "missing" else first["msg"]
        raise BadInput(Problem(f"damaged: {message}", where, ".".join(map(str, first["loc"])))) from None
    return cast(T, data)


def require(data: Mapping[str, object], keys: Iterable[str], where: str) -> None:
    """Raises BadInput naming the first of the keys that the data lacks."""
    for key in keys:
        if key not in data:
            raise BadInput(Problem("damaged: missing", where, key))


def data_record(data_hash: str, facts: Mapping[str, object]) -> DataRecord:
    """Returns the `data` section of run.json. `facts` are those that the source of the data reports."""
    return cast(DataRecord, {"hash": data_hash, **facts})


_adapter: Callable[[Any], TypeAdapter[Any]] = lru_cache(TypeAdapter)  # building one is slow
