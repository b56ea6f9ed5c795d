"""The types of a run's JSON files. rows.py has the types of metrics.jsonl.

mypy checks the code against these types, and `check` validates the files. A key is optional if only runs of one kind,
or only runs of later versions, have it. A file may have further keys, which no code reads by name.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Annotated, Any, Literal, NotRequired, TypedDict, cast

from pydantic import Field, SkipValidation, TypeAdapter, ValidationError

from actbench.errors import BadInput, Problem

Kind = Literal["pretrain", "finetune", "evaluate", "analyze"]
# What a run measured. This refines `Kind` for pre-training and evaluation; "evaluate" is the loss on a corpus.
Measure = Literal["pretrain", "import", "finetune", "evaluate", "transfer", "zero-shot", "analyze"]

Integer = Annotated[int, Field(ge=-(2**63), lt=2**63)]
Number = Annotated[float, Field(allow_inf_nan=False)]
Scores = dict[str, Number]  # by metric
Settings = dict[str, bool | int | Number | str | None]  # a dump of config.FinetuneSettings
Coefficients = dict[str, Any]  # by parameter name: its values as nested lists or, if there are many, their statistics
Ranks = dict[str, dict[str, Scores]]  # by activation site, weight matrix and measure of rank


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
    """The recipe keys that can be read from a run of any version. `Run.recipe` has all keys, but needs slow imports."""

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
    """The data that a run was trained or evaluated on. Each data source adds its own keys."""

    # Pre-training.
    vocabulary_size: int
    parts: list[MixturePart]
    validation_sets: Mapping[str, Hashed]
    copies: Mapping[str, int]  # what was left out as a copy of held-out data, since 0.9; see `data.facts.CopyFacts`
    # Only for an imported Lightning checkpoint that deviates from its recipe: the deviations, and the hash of its
    # tokens. `hash` is then computed from these two keys.
    departures: list[str]
    tokens_hash: str
    # An evaluation or analysis on a corpus: the name of the corpus.
    text: str
    # Task data.
    source: str
    subset: bool
    # Transfer tests.
    learned: str  # the task that the model was fine-tuned on
    test: str
    file: str
    without_label: int
    without_answer: int
    trained_rows: int  # the number of test rows that the model was also fine-tuned on
    # Zero-shot tasks. `of` is the size of the published set, if that is known.
    items: int
    of: int | None
    shots: int | None
    paradigms: int
    of_paradigms: int


class ModelSize(TypedDict):
    """The parameters and FLOPs of a model; see `nn.size.size`."""

    parameters: Integer
    active_parameters: NotRequired[Integer]  # only for a mixture of experts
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
    pieces: NotRequired[int]  # the number of splits of each micro-batch, to fit into memory
    batch_size: NotRequired[int]  # only for a zero-shot evaluation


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


# The source of an imported checkpoint. `new` lists the parts that the checkpoint lacked. This uses the functional
# syntax because a class cannot have the key "from".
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
    code: NotRequired[dict[str, str]]  # the hash of a user's activation, by activation site
    fingerprints: NotRequired[dict[str, list[Number]]]  # by activation site; see activations/custom/fingerprint.py
    data: DataRecord
    model: ModelSize
    hardware: HardwareRecord
    environment: Environment
    origin: NotRequired[Origin]
    swapped: NotRequired[bool]  # continued pre-training: whether this run or an ancestor changed an activation
    parent: NotRequired[str]  # the ID of the run that was fine-tuned or measured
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
    """A run's main metric. `value` is None if it is not finite."""

    metric: str
    value: Number | None


class SetLoss(TypedDict):
    """The loss on a named validation set; None if it is not finite."""

    loss: Number | None
    perplexity: Number | None


MANY_CUT = 0.05  # warn if at least this fraction of a set's examples is truncated


class Summary(TypedDict, total=False):
    """A finished run's results. `KEYS_OF_MEASURE` says which of them each kind of run must have."""

    seconds: Number
    # Pre-training.
    steps: Integer
    tokens: Integer
    train_loss: Number
    validation_loss: Number
    validation_perplexity: Number
    validation_accuracy: Number  # only for associative recall
    validation_sets: dict[str, SetLoss]
    unigram_loss: Number
    tokens_per_second: Number  # summed over all devices
    peak_memory_bytes: Integer  # the maximum over processes
    parameters: Integer
    active_parameters: Integer
    experts: dict[str, Number]
    mixture: Mapping[str, object]
    mfu: Number
    peak: Mapping[str, object]
    # An imported checkpoint: how much swapping the activation changed its logits.
    swap: Scores | None
    # Every run that has a parent.
    headline: Headline
    # Tasks. Zero-shot scores are by metric, and the others by evaluation set and metric: see `Run.scores`.
    task: str
    scores: dict[str, Scores] | Scores
    # Fine-tuning and transfer tests.
    truncated: Scores  # the fraction of truncated examples, by evaluation set; fine-tuning adds "train"
    constant_answer: dict[str, bool]  # by evaluation set: whether the model gives every example the same answer
    # Fine-tuning.
    selection: Number | None
    epochs: int
    best_epoch: int
    train_examples: Integer
    trained_parameters: int
    trained_parameters_without_head: int
    null_threshold: float
    # Transfer tests.
    examples: Integer
    # Zero-shot tasks.
    standard_errors: dict[str, Number | None]
    items: Integer
    bits_per_byte_error: Number | None  # the standard error of `bits_per_byte`, measured on the correct answers
    cut_items: int  # items with a request longer than the context window; the next two keys count requests
    cut_contexts: int
    split_continuations: int
    paradigms: Mapping[str, object]
    # Evaluation on a corpus.
    text: str
    loss: Number
    perplexity: Number | None
    length: int  # tokens per sequence
    scored_tokens: int
    text_tokens: int
    bits_per_byte: Number | None
    word_perplexity: Number | None
    # What the tokenizer discards, such as "case", which rules out bits per byte. Zero-shot runs have this key too.
    tokenizer_drops: list[str]
    unknown_share: float  # the fraction of the corpus that the tokenizer does not know
    trained_share: float | None  # the fraction of the corpus that the model was trained on; None if unknown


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
    # `Run.summary` validates this later, so that a run with a damaged summary can still be removed.
    summary: SkipValidation[Summary]
    files: dict[str, str]  # the sha256 of each file, by name
    sha256: NotRequired[str]  # the hash of the manifest's other keys


# The other files.


class Slot(TypedDict):
    """An activation site, such as a layer or the pooler, with its coefficients before and after training."""

    name: str
    activation: Named
    width: NotRequired[int]
    initial: Coefficients
    final: Coefficients
    formula: NotRequired[str]  # stored for a user's activation, so that a report need not run its code
    lr_multiplier: NotRequired[Number]  # stored for the same reason


class Activations(TypedDict):
    """activations.json."""

    slots: list[Slot]


class Failure(TypedDict):
    """failure.json."""

    failed: NotRequired[str]  # the time of the failure
    reason: str
    diverged: NotRequired[bool]
    leaked: NotRequired[bool]


class LeftOut(TypedDict):
    """left_out.json."""

    left_out: list[str]


def check[T](data: object, expected: type[T], where: str) -> T:
    """Returns the data as that type. Raises BadInput naming the first key that is missing or has the wrong type."""
    try:
        _adapter(expected).validate_python(data, strict=True)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        message = "missing" if first["type"] == "missing" else first["msg"]
        raise BadInput(Problem(f"damaged: {message}", where, ".".join(map(str, first["loc"])))) from None
    return cast(T, data)


def require(data: Mapping[str, object], keys: Iterable[str], where: str) -> None:
    for key in keys:
        if key not in data:
            raise BadInput(Problem("damaged: missing", where, key))


def data_record(data_hash: str, facts: Mapping[str, object]) -> DataRecord:
    """Returns the `data` section of run.json. `facts` are the keys that the data source reports about itself."""
    return cast(DataRecord, {"hash": data_hash, **facts})


_adapter: Callable[[Any], TypeAdapter[Any]] = lru_cache(TypeAdapter)  # building one is slow
