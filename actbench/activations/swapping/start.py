"""Initialises a new activation to match the function that it replaces, as closely as its coefficients allow."""

import functools
import math
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Any

import numpy as np
import torch
from torch import Tensor

from actbench.activations.base import Activation
from actbench.activations.distance import relative_error
from actbench.activations.functions import fitting
from actbench.activations.functions.rational import RAF
from actbench.activations.options import create, curve
from actbench.activations.registry import is_built_in
from actbench.activations.swapping.coordinates import trainable
from actbench.activations.swapping.record import SwapRecord
from actbench.activations.swapping.slots import Function, copy_on_cpu, on_cpu_in_fp64
from actbench.errors import BadInput, Problem

STARTS = {"init", "numerator", "denominator"}  # options that set the initial coefficients
RADII = [4.0 * 2**power for power in range(11)]  # a RAF is fitted on [-r, r] for one of these
HEADROOM = 2  # other batches and further training produce larger inputs than the sample
ITERATIONS = 40  # iteration limit of a least-squares fit
QUANTILES = 1024  # number of input quantiles on which a RAF is refined
TARGET_ERROR = 2e-3  # the search stops at this error, relative to the outputs' standard deviation
NARROWING_ERROR = 0.02  # above this error, try a radius below RADII[0], although growing inputs would soon exceed it


def rational_like(old: Any, inputs: Tensor, raf: RAF, options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that make `raf` match `old` on `inputs` (R, F). Raises BadInput if no fit is found.

    A rational function cannot match GELU over the whole input range of trained models, which reaches -60 and beyond. It
    is therefore fitted on the range that minimises the error on the inputs, and extrapolated linearly outside it. The
    user's `options` take precedence.
    """
    target = _as_scalar_function(old, inputs)
    x = torch.cat([inputs.flatten(), HEADROOM * inputs.flatten()]).double()
    form: dict[str, Any] = {"degrees": raf.degrees, "version": raf.version, "outside": options.get("outside", "linear")}
    intervals = [raf.range] if "range" in options else [(-radius, radius) for radius in RADII]
    best: dict[str, Any] = {}
    least_error = math.inf
    for interval in intervals:
        try:
            fitted, fit_error = _fitted_on(interval, form, x, target)
        except ValueError as error:
            if best:
                break
            hint = "fit=False initialises it from its options instead"
            raise BadInput(
                Problem(f"cannot be fitted to the model's function: {error}", key="raf", hint=hint)
            ) from None
        if best and not fit_error < least_error:
            break
        best, least_error = fitted, fit_error
        if least_error <= TARGET_ERROR or interval[1] >= x.abs().max():
            break

    if "range" not in options:
        best = _narrowed(best, form, inputs.flatten().double(), target)
    return {**best, "outside": form["outside"]}


def _narrowed(fitted: dict[str, Any], form: Mapping[str, Any], x: Tensor, target: Function) -> dict[str, Any]:
    """Refits the RAF on just the range of the inputs x (N,), if they are small and `fitted` is inaccurate on them.

    Returns the options of the better fit.

    An error that is small relative to the whole range can exceed the entire output of a squared ReLU on small inputs.
    """
    error = relative_error(create("raf", **form, **fitted).eval()(x), target(x))
    reach = x.abs().max().item()
    if error <= NARROWING_ERROR or not 0 < reach < RADII[0]:
        return fitted
    radius = 2 ** (math.ceil(4 * math.log2(reach)) / 4)  # rounded up, so that layers can share a cached fit
    with suppress(ValueError):
        narrower, its_error = _fitted_on((-radius, radius), form, x, target)
        if its_error < error:
            return narrower
    return fitted


def _fitted_on(
    interval: tuple[float, float], form: Mapping[str, Any], x: Tensor, target: Function
) -> tuple[dict[str, Any], float]:
    """Fits a RAF of this form on the interval. Returns its options and its error on x (N,). May raise ValueError."""
    values = target(torch.linspace(interval[0], interval[1], fitting.POINTS, dtype=torch.float64))
    fit = _fit(values.numpy().tobytes(), form["version"], form["degrees"], interval)
    fitted: dict[str, Any] = {"numerator": fit.numerator, "denominator": fit.denominator, "range": interval}
    y = target(x)
    candidate = create("raf", **form, **fitted).double().eval()
    if relative_error(candidate(x), y) > TARGET_ERROR:
        fitted |= _refined(candidate, x, target)
    return fitted, relative_error(create("raf", **form, **fitted).eval()(x), y)


def _refined(raf: Any, x: Tensor, target: Function) -> dict[str, list[float]]:
    """The coefficients with the least squared error on the inputs x (N,), starting from those of `raf`.

    A minimax fit weights its whole range equally, and its slopes at the ends are slightly off. Real inputs cluster in a
    small part of the range or lie far outside it. On T5's inputs, the minimax fit to ReLU ruins the model.
    """
    from scipy.optimize import least_squares

    quantiles = x.sort().values[torch.linspace(0, len(x) - 1, QUANTILES).long()]
    low, high = raf.range
    # A uniform grid keeps the fit close to the target where there are no inputs.
    grid = torch.linspace(low, high, QUANTILES // 8, dtype=torch.float64)
    points = torch.cat([quantiles, grid])
    values, sizes = target(points), [len(raf.numerator), len(raf.denominator)]

    def errors(coefficients: fitting.Array) -> fitting.Array:
        raf.numerator.data, raf.denominator.data = torch.tensor(coefficients).split(sizes)
        differences: fitting.Array = (raf.compute(points) - values).detach().numpy()
        return differences

    start = torch.cat([raf.numerator, raf.denominator]).detach().numpy()
    solution = least_squares(errors, start, x_scale="jac", max_nfev=ITERATIONS, ftol=1e-3).x.tolist()
    return {"numerator": solution[: sizes[0]], "denominator": solution[sizes[0] :]}


def _as_scalar_function(old: Any, inputs: Tensor) -> Function:
    """Returns `old` as a scalar function (N,) -> (N,) in fp64, averaged over channels if it differs between them."""
    if isinstance(old, Activation):
        copied = copy_on_cpu(old, torch.float64)
        return lambda x: curve(copied, x, inputs.double()).detach()
    function = on_cpu_in_fp64(old)
    if isinstance(old, torch.nn.Module) and any(parameter.numel() > 1 for parameter in old.parameters()):
        return lambda x: torch.cat(
            [function(part[:, None].repeat(1, inputs.shape[1])).mean(1) for part in x.split(256)]
        )
    return lambda x: function(x[:, None])[:, 0]


@functools.lru_cache
def _fit(
    values: bytes, version: fitting.Version, degrees: tuple[int, int], interval: tuple[float, float]
) -> fitting.Fit:
    """Fits the function given by these fp64 values on the interval. Cached, since most layers share a function."""
    table = np.frombuffer(values)
    points = np.linspace(*interval, len(table))
    return fitting.fit(lambda x: np.interp(x, points, table), version, degrees, interval)


def initialised_by_options(record: SwapRecord, activation: Activation) -> set[str]:
    """Returns the coefficients that the options initialise, and that must therefore not be fitted.

    `activation` must be newly built from `record`. A custom activation's options can have any name, so they are
    detected by their effect: changing the option changes the coefficient's initial value.
    """
    starts = trainable(activation)
    parts = [part for part in activation.modules() if isinstance(part, Activation)]  # a gate wraps its function
    if not_fitted := tuple(name for part in parts for name in part.not_fitted):
        return {name for name in starts if name.endswith(not_fitted)}
    if is_built_in(record.name):
        has_inner_start = STARTS.intersection(record.options.get("inner_options") or {})
        return {name for name in starts if has_inner_start and name.startswith("inner.")}

    names: set[str] = set()
    for key, value in record.options.items():
        without = dict(record.options)
        del without[key]
        # Omitting the option is not enough: it may be required, or set to its default value.
        for options in (without, {**without, key: _another(value)}):
            try:
                others = trainable(record.model_copy(update={"options": options}).build())
            except BadInput:
                continue
            if _shapes(others) == _shapes(starts):  # otherwise the option is a size
                names.update(name for name in starts if not torch.equal(starts[name], others[name]))
    return names


def _shapes(parameters: Mapping[str, Tensor]) -> dict[str, torch.Size]:
    return {name: parameter.shape for name, parameter in parameters.items()}


def _another(value: Any) -> Any:
    """A value near this one, of the same type. Text stays as it is."""
    if isinstance(value, list | tuple):
        return [_another(part) for part in value]
    if isinstance(value, bool):
        return not value
    if isinstance(value, int):
        return value + 1
    if isinstance(value, float):
        return 0.9 * value or 0.1
    return value


@torch.enable_grad()
def fit_coefficients(activation: Activation, inputs: Tensor, outputs: Tensor, kept: Collection[str]) -> None:
    """Fits all coefficients except `kept` by least squares, so that `inputs` map to `outputs`, both (R, F)."""
    coefficients = [parameter for name, parameter in trainable(activation).items() if name not in kept]
    if not coefficients or not activation(inputs.clone()).requires_grad:  # they may act only in training
        return
    before = [coefficient.detach().clone() for coefficient in coefficients]
    error_before = relative_error(activation(inputs.clone()), outputs)
    optimizer = torch.optim.LBFGS(coefficients, max_iter=ITERATIONS, line_search_fn="strong_wolfe")
    size = outputs.square().mean()

    def loss() -> Tensor:
        optimizer.zero_grad()
        squared_error = (activation(inputs.clone()) - outputs).square().mean() / size
        squared_error.backward(inputs=coefficients)
        return squared_error

    if error_before > 0:
        optimizer.step(loss)
        optimizer.zero_grad()
    if not relative_error(activation(inputs.clone()), outputs) < error_before:  # also true for NaN
        for coefficient, value in zip(coefficients, before, strict=True):
            coefficient.detach().copy_(value)
