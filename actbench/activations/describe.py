"""Describes an activation for `activations show`, `activations list` and the catalogue in the docs."""

import json
import re
import sys
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from pydantic.json_schema import GenerateJsonSchema
from torch import Tensor

from actbench.activations import registry
from actbench.activations.arguments import is_block
from actbench.activations.base import Activation
from actbench.activations.cost import WIDTH, flops_per_element
from actbench.activations.options import curve, example
from actbench.activations.validation import options_model
from actbench.errors import BadInput, Problem

LIMIT = 4.0  # a graph spans [-4, 4]
POINTS = 401  # number of points in a graph
QUANTILES = 4096  # number of standard normal quantiles that stand in for the inputs of a row-wise function


@dataclass(frozen=True)
class Coefficients:
    name: str
    symbol: str
    shape: tuple[int, ...]
    start: list[float]  # flat


@dataclass(frozen=True)
class Option:
    """An option that a recipe can set: its default in a recipe's notation, and its allowed values in words."""

    name: str
    default: str
    allowed: str


@dataclass(frozen=True)
class Description:
    """The properties of an activation with given options, at a width of 256 where that matters."""

    name: str
    about: str
    details: str  # the rest of the docstring
    family: str
    formula: str
    source: str
    distribution: str | None
    gated: bool
    whole_row: bool
    flops_per_element: float
    weight_decay: float
    lr_multiplier: float
    coefficients: list[Coefficients]
    options: list[Option]

    @property
    def count(self) -> int:
        return sum(len(parameter.start) for parameter in self.coefficients)

    @property
    def citation(self) -> str:
        """The authors and year at the start of `source`, as in "Shazeer 2020"."""
        match = re.search(r"[^(]*?\b(?:19|20)\d\d\b", self.source)
        return match[0] if match else self.source


@dataclass(frozen=True)
class SampledFunction:
    """A function and its derivative at the points `x`, each (POINTS,)."""

    x: NDArray[np.float64]
    y: NDArray[np.float64]
    derivative: NDArray[np.float64]
    gated: bool
    whole_row: bool


def describe(name: str, options: Mapping[str, Any] | None = None) -> Description:
    """Describes the activation `name` with these options. Raises BadInput as `create` does."""
    module = _example(name, options or {})
    cls = type(module)
    about, _, details = (cls.__doc__ or "").partition("\n\n")
    coefficients = []
    for key, parameter in module.named_parameters():
        start = parameter.detach().flatten().tolist()
        coefficients.append(Coefficients(key, module.symbols.get(key, ""), tuple(parameter.shape), start))
    return Description(
        name=name,
        about=" ".join(about.split()),
        details=" ".join(details.split()).partition(" Raises ")[0],
        family=_family(cls),
        formula=module.formula,
        source=module.source,
        distribution=registry.distribution(name),
        gated=module.gated,
        whole_row=module.whole_row,
        flops_per_element=round(flops_per_element(module), 1),
        weight_decay=module.weight_decay,
        lr_multiplier=module.lr_multiplier,
        coefficients=coefficients,
        options=_options(cls),
    )


def _example(name: str, options: Mapping[str, Any]) -> Activation:
    if is_block(options):
        raise BadInput(Problem("a custom feed-forward block has no formula or curve to show", key=name))
    return example(name, options, WIDTH)


def _family(cls: type[Activation]) -> str:
    docstring = getattr(sys.modules.get(cls.__module__), "__doc__", "") or ""
    return re.split(r"[.:(]", docstring)[0].strip()


@torch.no_grad()
def graph(name: str, options: Mapping[str, Any] | None = None) -> tuple[Tensor, Tensor]:
    """Samples the function on [-4, 4], and returns x and y (401,). A row-wise function gets standard normal rows."""
    x = torch.linspace(-LIMIT, LIMIT, POINTS)
    module = example(name, options or {}, WIDTH).eval()
    return x, curve(module, x, normal_inputs())


@torch.enable_grad()
def sample_with_derivative(name: str, options: Mapping[str, Any]) -> SampledFunction:
    """Like `graph`, with the derivative that training would use. Raises BadInput as `create` does."""
    module = _example(name, options).eval().requires_grad_(False)
    x = torch.linspace(-LIMIT, LIMIT, POINTS, requires_grad=True)
    y = curve(module, x, normal_inputs())
    if y.requires_grad:
        (derivative,) = torch.autograd.grad(y.sum(), x)  # each y depends on its own x alone
    else:  # a user's `curve` need not be differentiable
        (derivative,) = torch.gradient(y, spacing=(x.detach(),))
    x_array, y_array, derivative_array = (values.detach().double().numpy() for values in (x, y, derivative))
    return SampledFunction(x_array, y_array, derivative_array, module.gated, module.whole_row)


def normal_inputs() -> Tensor:
    """A row (1, QUANTILES) of standard normal quantiles, for `curve` when the real inputs are unknown."""
    return torch.special.ndtri((torch.arange(QUANTILES) + 0.5) / QUANTILES)[None]


class _Schema(GenerateJsonSchema):
    """Gives a placeholder schema, instead of an error, for a type that JSON cannot represent."""

    def handle_invalid_for_json_schema(self, schema: Any, error_info: str) -> dict[str, Any]:
        return {"type": "only its default"}


def _options(cls: type[Activation]) -> list[Option]:
    model = options_model(cls)
    with warnings.catch_warnings(action="ignore"):  # pydantic warns of defaults that are not JSON-serialisable
        schemas = model.model_json_schema(schema_generator=_Schema).get("properties", {})
    options = []
    for key, field in model.model_fields.items():
        default = "required" if field.is_required() else json.dumps(field.default, default=str)
        options.append(Option(key, default, _allowed(schemas[key])))
    return options


def _allowed(schema: Mapping[str, Any]) -> str:
    """Describes a JSON schema in words: "integer from 1 to 16", "rms or l2", "[number, number]"."""
    if "anyOf" in schema:
        return " or ".join(_allowed(part) for part in schema["anyOf"])
    if "enum" in schema or "const" in schema:
        return " or ".join(map(str, schema.get("enum", [schema.get("const")])))
    kind = schema.get("type", "anything")
    kind = {"string": "text", "boolean": "true or false", "object": "mapping"}.get(kind, kind)
    if kind == "array":
        if schema.get("prefixItems"):  # a tuple
            parts = [_allowed(part) for part in schema["prefixItems"]]
        else:
            parts = [_allowed(schema.get("items", {})), "..."]
        return f"[{', '.join(parts)}]"
    if "minimum" in schema and "maximum" in schema:
        return f"{kind} from {schema['minimum']:g} to {schema['maximum']:g}"
    limits = {"minimum": "at least", "exclusiveMinimum": "above", "maximum": "at most", "exclusiveMaximum": "below"}
    bounds = [f"{words} {schema[key]}" for key, words in limits.items() if key in schema]
    return " ".join([kind, *bounds])
