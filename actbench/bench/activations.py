"""`actbench bench activations`: an activation's forward and backward time and memory, relative to GELU."""

import copy
import math
import re
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from itertools import product
from statistics import median

import torch
from torch import Tensor, nn

from actbench import activations
from actbench.activations import Activation
from actbench.bench.harness import CostRatios, Json, Results, Work, take_turns, unknown, with_quartiles
from actbench.bench.training_step import FAMILIES, TrainingStep, hardware, small_recipe
from actbench.errors import BadInput, Problem
from actbench.training.runtime.hardware import compile_module
from actbench.training.runtime.peak import DTYPES

MODES = ("eager", "compiled")
DEFAULT_IN_MODEL = ("raf", "poly_relu", "poly_norm")  # measured by --in-model if no activation is named
TARGETS: dict[tuple[str, str], Json] = {  # the largest ratios to GELU for a learnable activation, by kind and mode
    ("function", "eager"): {"time": 4.0, "memory": None},
    ("function", "compiled"): {"time": 1.15, "memory": 1.05},
    ("bert step", "compiled"): {"time": 1.1, "memory": 1.05},
    ("gpt step", "compiled"): {"time": 1.1, "memory": 1.05},
}
LEGEND = (
    "Time and peak memory are ratios to the baseline; time is the median over rounds [quartiles]. ✗ marks a learnable "
    "activation that misses its target: alone 1.15x the time and 1.05x the memory compiled, 4x the time eager; in a "
    "compiled step 1.1x the time and 1.05x the memory. Gated activations have two inputs, hence no target."
)


def compare(
    activation: nn.Module,
    *,
    shape: Sequence[int],
    dtype: torch.dtype = torch.float32,
    compiled: bool = False,
    rounds: int,
    device: str = "cpu",
    baseline: nn.Module | None = None,
) -> CostRatios:
    """Compares forward and backward passes with the baseline's, by default torch's own nn.GELU.

    The inputs (rows, width) and the upstream gradient are standard normal. The backward pass gives the gradients of
    the inputs and the coefficients. A copy of the activation is measured.
    """
    sides = [copy.deepcopy(module).to(device) for module in (baseline or nn.GELU(), activation)]
    if compiled:
        torch.compiler.reset()  # graphs of earlier comparisons would count against the limit of recompiles
        for side in sides:
            side.compile(dynamic=False) if isinstance(side, nn.GELU) else compile_module(side)
    generator = torch.Generator().manual_seed(0)
    first, second, grad = (torch.randn(shape, generator=generator).to(device, dtype) for _ in range(3))

    def forward_backward(side: nn.Module) -> Work:
        inputs = [x.detach().requires_grad_() for x in ((first, second) if getattr(side, "gated", False) else (first,))]
        leaves = [*inputs, *(p for p in side.parameters() if p.requires_grad)]
        return lambda: torch.autograd.grad(side(*inputs), leaves, grad, allow_unused=True)

    return CostRatios(*take_turns(*map(forward_backward, sides), rounds=rounds, device=device))


class LigerFormula(nn.Module):
    """The formula of Liger-Kernel's LigerPolyNorm in plain PyTorch; its own kernel needs a GPU."""

    def __init__(self) -> None:
        super().__init__()
        self.weight, self.bias = nn.Parameter(torch.full((3,), 1 / 3)), nn.Parameter(torch.zeros(()))

    def forward(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F): w_0 n(x^3) + w_1 n(x^2) + w_2 n(x) + b with n(u) = u rsqrt(mean(u^2) + 1e-6)."""
        u = x.float()
        powers = ((p * torch.rsqrt(p.square().mean(-1, keepdim=True) + 1e-6)) for p in (u**3, u**2, u))
        return (sum(w * p for w, p in zip(self.weight, powers, strict=True)) + self.bias).to(x.dtype)


class RationalActivations(nn.Module):
    """`rational.torch.Rational` (Molina et al. 2020), version A, degrees (5, 4), where that package is installed."""

    def __init__(self) -> None:
        super().__init__()
        package = import_module("rational.torch")
        self.rational = package.Rational(approx_func="gelu", degrees=(5, 4), cuda=False, version="A")

    def forward(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F), in the input's dtype."""
        return self.rational(x).to(x.dtype)


# Third-party implementations, keyed by actbench's name for the activation.
PEERS: dict[str, tuple[str, Callable[[], nn.Module]]] = {
    "raf": ("rational-activations", RationalActivations),
    "poly_norm": ("Liger's formula in plain torch", LigerFormula),
}


def run(
    names: Sequence[str],
    *,
    dtypes: Sequence[str],
    modes: Sequence[str],
    shapes: Sequence[str],
    rounds: int,
    peers: bool,
    in_model: bool,
    sequences: int,
) -> Results:
    """Measures each activation in each dtype, mode and shape; by default GELU and all learnable ones.

    Raises BadInput listing every problem.
    """
    machine = hardware()
    step_mode = "compiled" if machine.compiled else "eager"
    in_steps = list(dict.fromkeys(names or DEFAULT_IN_MODEL)) if in_model else []
    learnable = [name for name in activations.available() if _is_learnable(activations.create(name))]
    names = list(dict.fromkeys(names)) or ["gelu", *learnable]
    problems = unknown("dtype", dtypes, DTYPES, "--dtypes") + unknown("mode", modes, MODES, "--modes")
    for shape in shapes:
        if not re.fullmatch(r"0*[1-9]\d*x0*[1-9]\d*", shape):
            problems.append(Problem(f"'{shape}' is not a shape", "--shapes", hint="rows and width, as in 2048x3072"))
    for name in names:
        problems += [Problem(message, name, hint=hint) for _, message, hint in activations.option_problems(name, {})]
    if list(modes) == ["compiled"] and not machine.compiled:
        problems.append(Problem(f"no compiler found for {machine.device}", "--modes", hint="use eager"))
    elif in_model and step_mode not in modes:  # steps alone would overwrite that mode's table in a page
        problems.append(Problem(f"steps are {step_mode} here", "--in-model", hint="add that to --modes"))
    if problems:
        raise BadInput(problems)

    sizes = [[int(n) for n in shape.split("x")] for shape in shapes]
    settings = {"activations": names, "dtypes": dtypes, "modes": modes, "shapes": sizes, "rounds": rounds}
    method = f"{rounds} rounds, both sides in turn"
    results = Results("activations", {**settings, "in_model": in_steps, "sequences": sequences}, method)
    results.data["cells"] = []
    alone = [("function", name) for name in names] + [("peer", name) for name in names if peers and name in PEERS]
    if ("peer", "raf") in alone and (find_spec("rational") is None or machine.device != "cpu"):
        results.note("skipped", "the peer of raf needs a CPU and: pip install --no-deps rational-activations")
        alone.remove(("peer", "raf"))
    for mode in modes:
        if mode == "compiled" and not machine.compiled:
            results.note("skipped", f"compiled: no compiler found for {machine.device}")
            continue
        jobs = {}
        for (kind, name), dtype, size in product(alone, dtypes, sizes):
            title = f"{name} {kind} {dtype} {mode} {size[0]}x{size[1]}"
            jobs[title] = partial(_measure_function, kind, name, size, dtype, mode, rounds)
        for family, name in product(FAMILIES, in_steps if mode == step_mode else ()):
            jobs[f"{name} in a {family} step"] = partial(_measure_step, family, name, sequences, mode, rounds)
        cells = results.measure(jobs, lambda cell: "time {time}, memory {memory}".format_map(_row(cell)))
        results.data["cells"] += cells
        results.table(f"Activations, {mode}", [_row(cell) for cell in cells], LEGEND, section=f"activations {mode}")
    return results


def _measure_function(kind: str, name: str, shape: list[int], dtype: str, mode: str, rounds: int) -> Json:
    """Compares the activation with GELU. The kind "peer" compares a third-party implementation with actbench's."""
    activation = activations.create(name, width=shape[1])
    about = {"kind": kind, "name": name, "against": "nn.GELU", "shape": shape, "dtype": dtype, "mode": mode}
    options: Json = {"dtype": DTYPES[dtype], "compiled": mode == "compiled", "device": hardware().device}
    if kind == "function":
        return _cell(about, compare(activation, shape=shape, rounds=rounds, **options), activation)
    label, peer = PEERS[name]
    comparison = compare(peer(), baseline=activation, shape=shape, rounds=rounds, **options)
    return _cell({**about, "name": label, "against": name}, comparison, activation)


def _measure_step(family: str, name: str, sequences: int, mode: str, rounds: int) -> Json:
    """Compares a small model's training step with the activation in every block against the same step with GELU."""
    machine = hardware()
    model: Json = {"n_heads": 8, **({"layout": "llama"} if family == "gpt" else {})}
    recipes = [small_recipe(family, sequences=sequences, activation={"name": n}, **model) for n in ("gelu", name)]
    steps = [TrainingStep(recipe, machine) for recipe in recipes]
    comparison = CostRatios(*take_turns(*steps, rounds=rounds, device=machine.device))
    about = {"kind": f"{family} step", "name": name, "against": "gelu", "shape": [sequences, recipes[0].batch.length]}
    activation = activations.create(name, width=recipes[0].model.d_ff)
    return _cell({**about, "dtype": machine.precision, "mode": mode}, comparison, activation)


def _cell(about: Json, comparison: CostRatios, activation: Activation) -> Json:
    """A comparison as JSON data. Only learnable, non-gated activations have a target."""
    target = TARGETS.get((about["kind"], about["mode"])) if _is_learnable(activation) and not activation.gated else None
    time, memory = comparison.time_ratio, comparison.memory_ratio
    return {
        **about,
        "gated": activation.gated,
        "milliseconds": 1000 * median(comparison.candidate.seconds),
        "baseline_milliseconds": 1000 * median(comparison.baseline.seconds),
        "time_ratio": time,
        "time_quartiles": comparison.time_quartiles,
        "memory_bytes": comparison.candidate.memory_bytes,
        "baseline_memory_bytes": comparison.baseline.memory_bytes,
        "memory_ratio": memory,
        "target": target,
        "met": target and time <= target["time"] and memory <= (target["memory"] or math.inf),
    }


def _row(cell: Json) -> dict[str, str]:
    missed = {key: " ✗" for key, limit in (cell["target"] or {}).items() if limit and cell[f"{key}_ratio"] > limit}
    return {
        "activation": cell["name"] + (" (gated)" if cell["gated"] else ""),
        "kind": cell["kind"],
        "input": "{dtype} {shape[0]}x{shape[1]}".format_map(cell),
        "baseline": "{against}, {baseline_milliseconds:,.2f} ms".format_map(cell),
        "time": with_quartiles(cell["time_ratio"], cell["time_quartiles"]) + missed.get("time", ""),
        "memory": f"{cell['memory_ratio']:.2f}" + missed.get("memory", ""),
    }


def _is_learnable(activation: Activation) -> bool:
    return next(activation.parameters(), None) is not None
