"""The keys that a run's JSON files must have for the code that reads them. Extra keys are allowed."""

from collections.abc import Mapping
from functools import lru_cache
from typing import Annotated, Any, Literal, NotRequired

from pydantic import Field, TypeAdapter, ValidationError
from typing_extensions import TypedDict

from actbench.errors import BadInput, Problem

Shape = Any  # a TypedDict, or another type that pydantic checks


def shape(**keys: Any) -> Shape:
    """A JSON object with these keys, and perhaps others."""
    typed_dict: Any = TypedDict  # type checkers cannot follow dynamic keys
    return typed_dict("shape", keys)


Integer = Annotated[int, Field(ge=-(2**63), lt=2**63)]
Number = Annotated[float, Field(allow_inf_nan=False)]
Scores = dict[str, Number]
Settings = dict[str, bool | int | Number | str | None]
Named = shape(name=str)
Task = shape(name=str, stand_in=bool)

# run.json, by the kind of run.
_RUN = {
    "kind": Literal["pretrain", "finetune", "evaluate", "analyze"],
    "created": str,
    "recipe": shape(
        name=str,
        seed=Integer,
        model=shape(family=Literal["bert", "gpt"], activation=Named),
        start=NotRequired[shape(run=str) | None],
        optimizer=NotRequired[
            shape(activation=NotRequired[dict[str, Any]], activation_overrides=NotRequired[list[dict[str, Any]]])
        ],
    ),
    "code": NotRequired[dict[str, str]],
    "data": shape(hash=str, text=NotRequired[str], parts=NotRequired[list[shape(weight=Number)]]),  # type: ignore[misc]
    "model": shape(
        parameters=Integer,
        activation_parameters=Integer,
        active_parameters=NotRequired[Integer],
        parameters_ratio_to_gelu=Number,
        flops_per_token=Number,
    ),
    "hardware": shape(device=str, precision=str, compiled=bool),
    "environment": dict[str, Any],
    "origin": NotRequired[dict[str, Any]],
}
RECORDS = {
    "pretrain": shape(**_RUN),
    "finetune": shape(**_RUN, parent=str, task=Task, finetune=Settings, finetune_seed=Integer),
    "evaluate": shape(
        **_RUN,
        parent=str,
        measure=NotRequired[Literal["transfer", "zero-shot"]],
        task=NotRequired[Task],
        finetune=NotRequired[Settings],
        finetune_seed=NotRequired[Integer],
    ),
    "analyze": shape(**_RUN, parent=str, analysis=Named),
}

Manifest = shape(summary=dict[str, Any], files=dict[str, str])

# The manifest's summary, by the kind of run and what an evaluation measures.
_MEASURED = {"headline": shape(metric=str, value=Number | None), "seconds": Number}
RESULTS = {
    "pretrain": shape(
        steps=Integer,
        tokens=Integer,
        seconds=Number,
        validation_loss=Number,
        validation_perplexity=Number,
        unigram_loss=NotRequired[Number],  # older runs have none
        tokens_per_second=Number,
        peak_memory_bytes=Integer,
        validation_sets=NotRequired[dict[str, dict[str, Number | None]]],
    ),
    "import": shape(parameters=Integer, swap=Scores | None),
    "finetune": shape(**_MEASURED, scores=dict[str, Scores], selection=Number | None, train_examples=Integer),
    "evaluate": shape(**_MEASURED, loss=Number, perplexity=Number | None, bits_per_byte=Number | None),
    "transfer": shape(**_MEASURED, scores=dict[str, Scores], examples=Integer),
    "zero-shot": shape(**_MEASURED, scores=Scores, standard_errors=dict[str, Number | None], items=Integer),
    "analyze": shape(**_MEASURED),
}

# A line of metrics.jsonl, by its kind; "" stands for all others.
_ROW = {"step": Integer, "kind": str}
_PROGRESS = {**_ROW, "loss": Number, "tokens": Number, "seconds": Number}
ROWS = {
    "": shape(**_ROW),
    "train": shape(**_PROGRESS, tokens_per_second=Number),
    "validation": shape(**_PROGRESS),
    "epoch": shape(**_ROW, loss=Number),
    "coefficients": shape(**_ROW, values=dict[str, dict[str, Any]]),
    "ranks": shape(**_ROW, slots=dict[str, dict[str, Scores]]),
}

Activations = shape(slots=list[shape(name=str, activation=Named, initial=dict[str, Any], final=dict[str, Any])])  # type: ignore[misc]
StoredFit = shape(width=Integer, parameters=Integer, rms=list[Number], largest=list[Number])
Failure = shape(reason=str)
LeftOut = shape(left_out=list[str])


def check(data: Any, expected: Shape, where: str) -> dict[str, Any]:
    """Validates and returns the data. Raises BadInput naming the first key that is missing or has the wrong type."""
    try:
        _adapter(expected).validate_python(data, strict=True)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        message = "missing" if first["type"] == "missing" else first["msg"]
        raise BadInput(Problem(f"damaged: {message}", where, ".".join(map(str, first["loc"])))) from None
    return dict(data)


def check_by_kind(data: Any, shapes: Mapping[str, Shape], where: str) -> dict[str, Any]:
    """Like `check`, with the shape for the data's "kind", or the first shape if the kind is unknown."""
    kind = str(data.get("kind")) if isinstance(data, dict) else ""
    return check(data, shapes.get(kind, next(iter(shapes.values()))), where)


@lru_cache
def _adapter(expected: Shape) -> TypeAdapter[Any]:
    return TypeAdapter(expected)
