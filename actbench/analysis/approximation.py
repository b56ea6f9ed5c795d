"""Fits one-hidden-layer networks to smooth functions, and measures how fast each activation's error falls with size.

The target functions are defined on [-1, 1]^D. Parameter counts are matched across activations, as closely as integer
widths allow. Errors are measured on a finer grid than the training points.

Shapes: S seeds, P parameters of one network, W its width, D dimensions of the input, N points.
"""

import contextlib
import json
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import linear_regression
from typing import NamedTuple, NotRequired, TypedDict

import numpy as np
import torch
from torch import Tensor, nn
from torch.func import functional_call, grad, vmap

from actbench.activations import code_hash, create, get
from actbench.activations.notation import name_and_options
from actbench.analysis.estimates import Estimate, paired
from actbench.config.approximation import ApproximationSection
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.messages import log
from actbench.store import identity_hash
from actbench.store.atomic import write_json
from actbench.store.run import data_sha256
from actbench.store.schema import Integer, Number, check

FORMAT = 1  # version of stored fits; increment it when fitting changes
TRAIN_POINTS, TEST_POINTS = {1: 256, 2: 24}, {1: 2003, 2: 101}  # grid points per axis, by input dimension
EXACT = 1e-6  # a maximum error up to this counts as exact: the residual reflects the optimiser, not the size

STEPS = 200
PATIENCE, MIN_IMPROVEMENT = 40, 1e-4  # a fit stops when no seed's loss fell by this fraction in PATIENCE steps
DAMPING, DAMPING_DECREASE, DAMPING_INCREASE, RIDGE = 1e-2, 1 / 3, 4.0, 1e-12


class Target(NamedTuple):
    """A smooth function (N, D) -> (N,) on [-1, 1]^D."""

    formula: str
    dimensions: int
    function: Callable[[Tensor], Tensor]


TARGETS = {
    "square": Target("x^2", 1, lambda x: x[:, 0] ** 2),
    "sine": Target("sin(pi x)", 1, lambda x: torch.sin(math.pi * x[:, 0])),
    "runge": Target("1 / (1 + 25 x^2)", 1, lambda x: 1 / (1 + 25 * x[:, 0] ** 2)),
    "product": Target("x y", 2, lambda x: x[:, 0] * x[:, 1]),
    "ripple": Target("sin(pi x) cos(pi y)", 2, lambda x: torch.sin(math.pi * x[:, 0]) * torch.cos(math.pi * x[:, 1])),
}


@dataclass(frozen=True)
class Fit:
    """The result of fitting one network per seed to a target function, with each seed's RMS and maximum error."""

    target: str
    activation: str
    size: int
    width: int
    parameters: int
    rms: dict[str, float]
    largest: dict[str, float]


class FitIdentity(TypedDict):
    """Everything that a fit depends on."""

    kind: str
    version: int
    target: str
    activation: str
    code: str | None
    size: int
    seeds: list[int]
    steps: int


class FitResult(TypedDict):
    """What a stored fit holds in addition to its `FitIdentity`. The errors are in the order of the seeds."""

    width: Integer
    parameters: Integer
    rms: list[Number]
    largest: list[Number]
    sha256: NotRequired[str]  # checksum of the other keys


class StoredFits(NamedTuple):
    """The stored fits, and how many were `requested`."""

    fits: tuple[Fit, ...]
    requested: int


def check_request(request: ApproximationSection) -> None:
    """Raises BadInput for an unknown target or activation, or a size that is too small. Errors name the flag."""
    unknown = [name for name in request.targets if name not in TARGETS]
    problems = [
        Problem(f"unknown target '{name}'", "--targets", hint=unknown_name_hint(name, list(TARGETS)))
        for name in unknown
    ]
    for name in request.activations:
        try:
            get(name_and_options(name)[0])
        except BadInput as error:
            problems += [Problem(problem.message, "--activations", hint=problem.hint) for problem in error.problems]
    if len(set(request.sizes)) < 2:
        problems.append(Problem("a slope needs two sizes or more", "--sizes", hint="as in 16,32,64"))
    if problems:
        raise BadInput(problems)
    for target in request.targets:
        for activation in request.activations:
            width_of(activation, min(request.sizes), TARGETS[target].dimensions)


def width_of(activation: str, size: int, dimensions: int) -> int:
    """Returns the width of the largest network with at most `size` parameters. Raises BadInput if none fits."""
    smallest, next_larger = (Network(activation, width, dimensions).size for width in (1, 2))
    if smallest > size:
        message = f"a network with {activation} has at least {smallest} parameters"
        raise BadInput(Problem(message, "--sizes", hint="use larger sizes"))
    return 1 + (size - smallest) // (next_larger - smallest)


def fit_once(target: str, activation: str, size: int, seeds: Sequence[int], runs: Path) -> Fit:
    """Returns the fit that is stored under `runs`, or fits and stores it. Raises BadInput for a damaged file."""
    path, identity = _locate(target, activation, size, seeds, runs)
    if not path.exists():
        log.info(f"fitting {activation} to {target}, {size} parameters")
        path.parent.mkdir(parents=True, exist_ok=True)
        threads = torch.get_num_threads()
        torch.set_num_threads(1)  # matrices this small are slower with two threads
        try:
            data = {**identity, **_fit(target, activation, size, seeds)}
            write_json(path, {**data, "sha256": data_sha256(data)})
        finally:
            torch.set_num_threads(threads)
    return _read(path, identity)


def stored_fits(request: ApproximationSection, runs: Path) -> StoredFits:
    """Returns the requested fits that are already stored and readable. Does not run any missing fit."""
    fits = []
    for combination in request.combinations:
        with contextlib.suppress(BadInput, FileNotFoundError):
            fits.append(_read(*_locate(*combination, request.seeds, runs)))
    return StoredFits(tuple(fits), len(request.combinations))


def slopes(fits: Sequence[Fit]) -> dict[str, float]:
    """Returns each seed's log-log slope of maximum error against parameters, for one target and activation.

    Only errors above EXACT count, and a seed needs two sizes with such an error.
    """
    by_seed = {}
    for seed in fits[0].largest:
        points = [(math.log(fit.parameters), math.log(fit.largest[seed])) for fit in fits if fit.largest[seed] > EXACT]
        if len({x for x, _ in points}) > 1:
            by_seed[seed] = linear_regression(*zip(*points, strict=True)).slope
    return by_seed


def mean_slope(by_seed: dict[str, float]) -> Estimate | None:
    """Returns the mean of the per-seed `slopes`, with its standard error; None if no seed has a slope."""
    return paired(list(by_seed.values())) if by_seed else None


def _locate(target: str, activation: str, size: int, seeds: Sequence[int], runs: Path) -> tuple[Path, FitIdentity]:
    """Returns the path of a fit's file, and the identity that is hashed into its name."""
    name, options = name_and_options(activation)
    identity: FitIdentity = {
        "kind": "approximation",
        "version": FORMAT,
        "target": target,
        "activation": activation,
        "code": code_hash(name, options=options),
        "size": size,
        "seeds": list(seeds),
        "steps": STEPS,
    }
    legacy = {**identity, "code": code_hash(name, whole_file=True)}  # the hash used by earlier versions
    path = runs / "approximation" / f"{identity_hash(identity)}.json"
    legacy_path = path.with_stem(identity_hash(legacy))
    if legacy_path.exists() and not path.exists():
        return legacy_path, identity
    return path, identity


def _read(path: Path, identity: FitIdentity) -> Fit:
    damaged = BadInput(Problem("damaged: the stored fit is unreadable or was modified", str(path), hint="remove it"))
    try:
        data = check(json.loads(path.read_text(encoding="utf-8")), FitResult, str(path))
        seeds = [str(seed) for seed in identity["seeds"]]
        rms = dict(zip(seeds, data["rms"], strict=True))
        largest = dict(zip(seeds, data["largest"], strict=True))
    except BadInput, ValueError:
        raise damaged from None
    digest = data.pop("sha256", None)  # older files have none
    if digest is not None and digest != data_sha256(data):
        raise damaged
    width, parameters = data["width"], data["parameters"]
    return Fit(identity["target"], identity["activation"], identity["size"], width, parameters, rms, largest)


def _fit(target: str, activation: str, size: int, seeds: Sequence[int]) -> FitResult:
    _, D, function = TARGETS[target]
    width = width_of(activation, size, D)
    network = Network(activation, width, D)
    x, x_test = _grid(TRAIN_POINTS[D], D), _grid(TEST_POINTS[D], D)
    initial = torch.stack([network.initial_parameters(seed) for seed in seeds])
    parameters = fit(network, initial, x, function(x))
    error = (network.predict(parameters, x_test) - function(x_test)).abs()
    rms, largest = error.square().mean(1).sqrt().tolist(), error.amax(1).tolist()
    return {"width": width, "parameters": network.size, "rms": rms, "largest": largest}


def _grid(points: int, D: int) -> Tensor:
    """Returns (points ** D, D): a uniform grid on [-1, 1]^D that includes the boundary."""
    line = torch.linspace(-1, 1, points, dtype=torch.float64)
    return torch.cartesian_prod(*[line] * D).view(-1, D)


class Network(nn.Module):
    """A one-hidden-layer network, sum_j v_j act(w_j . x + b_j) + c. A gated activation takes two such projections.

    Fitting flattens all parameters, including the activation's coefficients, into one vector (P,).
    """

    def __init__(self, activation: str, width: int, dimensions: int):
        super().__init__()
        module = create(activation, width=width)
        rows = width * (2 if module.gated else 1)
        self.weights = nn.Parameter(torch.zeros(rows, dimensions))
        self.biases = nn.Parameter(torch.zeros(rows))
        self.out, self.constant = nn.Parameter(torch.zeros(width)), nn.Parameter(torch.zeros(()))
        self.activation = module
        self.double().eval()
        self.size = sum(p.numel() for p in self.parameters())
        first = rows * (dimensions + 1)
        self.linear = slice(first, first + width + 1)  # v and c, in which the network is linear

    def forward(self, x: Tensor) -> Tensor:
        """(D,) -> (): the value at one point."""
        inputs = (self.weights @ x + self.biases).view(-1, len(self.out))
        value: Tensor = self.out @ self.activation.compute(*inputs) + self.constant
        return value

    def initial_parameters(self, seed: int) -> Tensor:
        """Returns initial parameters (P,): each unit's pre-activation is zero at a random point of [-1, 1]^D.

        They depend on the seed, not on the activation, whose coefficients are initialised as in a model.
        """
        random = np.random.default_rng(seed)
        weights = random.normal(size=self.weights.shape)
        weights *= 2 / np.linalg.norm(weights, axis=1, keepdims=True)
        biases = -(weights * random.uniform(-1, 1, size=weights.shape)).sum(1)
        out = random.normal(size=len(self.out)) / np.sqrt(len(self.out))
        values = [torch.from_numpy(x.reshape(-1)) for x in (weights, biases, out, np.zeros(1))]
        return torch.cat([*values, *(p.detach().reshape(-1) for p in self.activation.parameters())])

    def value(self, parameters: Tensor, x: Tensor) -> Tensor:
        """(P,), (D,) -> (): the value at one point with these parameters."""
        named = dict(self.named_parameters())
        parts = parameters.split([p.numel() for p in named.values()])
        state = {name: part.view_as(p) for (name, p), part in zip(named.items(), parts, strict=True)}
        value: Tensor = functional_call(self, state, (x,))
        return value

    def predict(self, parameters: Tensor, x: Tensor) -> Tensor:
        """(S, P), (N, D) -> (S, N): the values of all seeds' networks at all points."""
        values: Tensor = vmap(vmap(self.value, (None, 0)), (0, None))(parameters, x)
        return values


def fit(network: Network, initial: Tensor, x: Tensor, y: Tensor, steps: int = STEPS) -> Tensor:
    """(S, P) initial values -> (S, P) parameters that minimise the mean squared error on x (N, D), y (N,).

    Uses the Levenberg-Marquardt method, with a separate damping for each seed (Marquardt 1963, *An algorithm for
    least-squares estimation of nonlinear parameters*): a step that does not lower the error is discarded, and the next
    step is damped more. After every step, the output weights and bias are set by linear least squares, as in variable
    projection (Golub & Pereyra 1973).
    """
    gradients = vmap(vmap(grad(network.value), (None, 0)), (0, None))  # (S, P), (N, D) -> (S, N, P)

    def solve_outputs(parameters: Tensor) -> Tensor:
        features = gradients(parameters, x)[..., network.linear]  # (S, N, W + 1)
        solved = parameters.clone()
        solved[:, network.linear] = _least_squares(features, y.expand(len(parameters), -1), RIDGE)
        return solved

    parameters = solve_outputs(initial)
    damping = torch.full((len(initial),), DAMPING, dtype=initial.dtype)
    error = network.predict(parameters, x) - y
    best, stalled_steps = error.square().mean(1), 0
    for _ in range(steps):
        proposed = solve_outputs(parameters - _least_squares(gradients(parameters, x), error, damping))
        proposed_error = network.predict(proposed, x) - y
        improved = proposed_error.square().mean(1) < error.square().mean(1)  # False for nan
        parameters = torch.where(improved[:, None], proposed, parameters)
        error = torch.where(improved[:, None], proposed_error, error)
        damping = (damping * torch.where(improved, DAMPING_DECREASE, DAMPING_INCREASE)).clamp(1e-15, 1e12)
        stalled_steps += 1
        if bool((error.square().mean(1) < (1 - MIN_IMPROVEMENT) * best).any()):
            best, stalled_steps = error.square().mean(1), 0
        if stalled_steps >= PATIENCE:
            break
    return parameters


def _least_squares(jacobian: Tensor, target: Tensor, damping: Tensor | float) -> Tensor:
    """(S, N, P), (S, N) -> (S, P): the damped least squares solution; damping is relative to mean(diag(J'J))."""
    normal = jacobian.mT @ jacobian
    scale = damping * normal.diagonal(dim1=1, dim2=2).mean(1).clamp_min(1e-30)
    damped = normal + torch.diag_embed(scale[:, None].expand(-1, normal.shape[-1]))
    solution, _ = torch.linalg.solve_ex(damped, jacobian.mT @ target[..., None])
    return solution[..., 0]
