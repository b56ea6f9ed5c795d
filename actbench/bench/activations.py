"""`actbench bench activations`: an activation's forward and backward time and memory, relative to GELU."""

from __future__ import annotations

import copy
import math
import re
from collections.abc import Callable, Sequence
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from actbench import activations
from actbench.activations import Activation
from actbench.bench.comparison import Comparison, with_quartiles
from actbench.bench.harness import Work, take_turns
from actbench.bench.results import Results
from actbench.bench.training_step import FAMILIES, TrainingStep, hardware, small_recipe
from actbench.errors import BadInput, Problem, nearest
from actbench.training.hardware import Hardware, compile_module

DTYPES = {"fp32": torch.float32, "bf16": torch.bfloat16}
Target = dict[str, float | None]  # an activation's maximum time and memory, relative to GELU
TARGETS: dict[str, Target] = {"compiled": {"time": 1.15, "memory": 1.05}, "eager": {"time": 4.0, "memory": None}}
STEP_TARGETS: dict[str, Target | None] = {"compiled": {"time": 1.1, "memory": 1.05}, "eager": None}
IN_STEPS = ("raf", "poly_relu", "poly_norm")  # measured in whole steps where no activation is named
TITLES = {
    "function": "Activations alone",
    "peer": "The same as others write it",
    "step": "A whole training step",
}
READING = (
    "Each entry: the median over rounds of the time ratio [its quartiles], then the ratio of peak memory. ✗ marks an "
    "activation that learns and misses its target: alone 1.15x the time and 1.05x the memory compiled, 4x the time "
    "eager; in a compiled step 1.1x the time and 1.05x the memory. Gated ones have two inputs, hence no target."
)


def compare(
    activation: nn.Module,
    *,
    shape: tuple[int, int] = (2048, 3072),
    dtype: torch.dtype = torch.float32,
    compiled: bool = False,
    rounds: int = 30,
    device: str = "cpu",
    baseline: nn.Module | None = None,
) -> Comparison:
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

    def both_passes(side: nn.Module) -> Work:
        inputs = [x.detach().requires_grad_() for x in ((first, second) if getattr(side, "gated", False) else (first,))]
        leaves = [*inputs, *(p for p in side.parameters() if p.requires_grad)]
        return lambda: torch.autograd.grad(side(*inputs), leaves, grad, allow_unused=True)

    return Comparison(*take_turns(*map(both_passes, sides), rounds=rounds, device=device))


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
    names: Sequence[str] = (),
    *,
    dtypes: str = "fp32",
    modes: str = "eager",
    shapes: str = "2048x3072",
    rounds: int = 30,
    peers: bool = False,
    in_model: bool = False,
    sequences: int = 16,
    output: Sequence[Path] = (),
) -> Results:
    """Measures each activation in each dtype, mode and shape; by default GELU and all learnable ones.

    Lists are comma-separated, as in "fp32,bf16" and "2048x3072,8192x1024". Raises BadInput listing every problem.
    """
    machine = hardware()
    problems: list[Problem] = []

    def listed(text: str, known: Sequence[str], option: str) -> list[str]:
        words = list(dict.fromkeys(word.strip() for word in text.split(",")))
        problems.extend(Problem(f"unknown '{w}'", option, hint=nearest(w, known)) for w in words if w not in known)
        return words

    chosen_dtypes, chosen_modes = listed(dtypes, tuple(DTYPES), "--dtypes"), listed(modes, tuple(TARGETS), "--modes")
    sizes = []
    for shape in dict.fromkeys(shapes.split(",")):
        if match := re.fullmatch(r"\s*0*([1-9]\d*)x0*([1-9]\d*)\s*", shape):
            sizes.append((int(match[1]), int(match[2])))
        else:
            problems.append(Problem(f"'{shape}' is not a shape", "--shapes", hint="rows and width, as in 2048x3072"))
    learnable = [name for name in activations.available() if _learns(activations.create(name))]
    chosen = list(dict.fromkeys(names)) or ["gelu", *learnable]
    for name in chosen:
        problems += [Problem(message, name, hint=hint) for _, message, hint in activations.option_problems(name, {})]
    in_steps = [] if not in_model else chosen if names else list(IN_STEPS)
    step_mode = "compiled" if machine.compiled else "eager"
    if not problems and chosen_modes == ["compiled"] and not machine.compiled:
        problems.append(Problem(f"no compiler found for {machine.device}", "--modes", hint="use eager"))
    elif in_steps and step_mode not in chosen_modes:  # a page would lose that mode's other tables
        problems.append(Problem(f"steps are {step_mode} here", "--in-model", hint="add that to --modes"))
    if problems:
        raise BadInput(problems)
    settings = {
        "activations": chosen,
        "dtypes": chosen_dtypes,
        "modes": chosen_modes,
        "shapes": [list(size) for size in sizes],
        "rounds": rounds,
        "in_model": in_steps,
        "sequences": sequences,
    }
    sections = [f"activations {mode}" for mode in chosen_modes]
    results = Results(sections, settings, f"{rounds} rounds, both sides in turn", output, {"cells": []})
    with_peers = [name for name in chosen if peers and name in PEERS]
    if "raf" in with_peers and (find_spec("rational") is None or machine.device != "cpu"):
        results.skip("the peer of raf needs a CPU and: pip install --no-deps rational-activations")
        with_peers.remove("raf")
    for mode in chosen_modes:
        if mode == "compiled" and not machine.compiled:
            results.skip(f"compiled: no compiler found for {machine.device}")
            continue
        jobs: dict[str, Callable[[], dict[str, Any]]] = {
            f"{name} {kind} {dtype} {mode} {size[0]}x{size[1]}": partial(
                _alone, kind, name, size, dtype, mode, machine.device, rounds
            )
            for kind, kind_names in (("function", chosen), ("peer", with_peers))
            for name in kind_names
            for dtype in chosen_dtypes
            for size in sizes
        }
        for family in FAMILIES:
            for name in in_steps if mode == step_mode else ():
                jobs[f"{name} in a {family} step"] = partial(_in_step, family, name, sequences, machine, mode, rounds)
        cells = results.measure(jobs, _summary)
        results.data["cells"] += cells
        _add_tables(results, cells, mode)
    return results


def _alone(
    kind: str, name: str, shape: tuple[int, int], dtype: str, mode: str, device: str, rounds: int
) -> dict[str, Any]:
    """Compares the activation in isolation with GELU, or with its peer."""
    activation = activations.create(name, width=shape[1])
    label, make_peer = PEERS[name] if kind == "peer" else (name, None)
    sides = (activation, None) if make_peer is None else (make_peer(), activation)
    options: dict[str, Any] = {"dtype": DTYPES[dtype], "compiled": mode == "compiled", "device": device}
    comparison = compare(sides[0], baseline=sides[1], shape=shape, rounds=rounds, **options)
    about = {"kind": kind, "name": label, "against": "nn.GELU" if make_peer is None else name, "shape": list(shape)}
    target = TARGETS[mode] if make_peer is None else None
    return _cell({**about, "dtype": dtype, "mode": mode}, comparison, activation, target)


def _in_step(family: str, name: str, sequences: int, machine: Hardware, mode: str, rounds: int) -> dict[str, Any]:
    """Compares a small model's training step with the activation in every block against the same step with GELU."""
    model = {"n_heads": 8, **({"layout": "llama"} if family == "gpt" else {})}
    recipes = [
        small_recipe(family, {**model, "activation": {"name": activation}}, sequences=sequences)
        for activation in ("gelu", name)
    ]
    steps = (TrainingStep(recipe, machine) for recipe in recipes)
    comparison = Comparison(*take_turns(*steps, rounds=rounds, device=machine.device))
    shape = [sequences, recipes[0].batch.length]
    about = {"kind": f"{family} step", "name": name, "against": "gelu", "shape": shape}
    activation = activations.create(name, width=recipes[0].model.d_ff)
    return _cell({**about, "dtype": machine.precision, "mode": mode}, comparison, activation, STEP_TARGETS[mode])


def _cell(
    about: dict[str, Any], comparison: Comparison, activation: Activation, target: Target | None
) -> dict[str, Any]:
    """A measured combination as JSON data. Only learnable, non-gated activations have a target."""
    met = None
    if activation.gated or not _learns(activation):
        target = None
    if target is not None:
        time, memory = (target[key] or math.inf for key in ("time", "memory"))
        met = comparison.time_ratio <= time and comparison.memory_ratio <= memory
    return {**about, "gated": activation.gated, **comparison.to_json(), "target": target, "met": met}


def _summary(cell: dict[str, Any]) -> str:
    missed = " ✗" if cell["met"] is False else ""
    return f"{with_quartiles(cell['time_ratio'], cell['time_quartiles'])} {cell['memory_ratio']:.2f}{missed}"


def _add_tables(results: Results, cells: Sequence[dict[str, Any]], mode: str) -> None:
    """Adds tables for isolated activations, peers and steps: a row per activation, a column per dtype and shape."""
    section = f"activations {mode}"
    for kind, title in TITLES.items():
        rows: dict[str, dict[str, str]] = {}
        for cell in cells:
            if cell["kind"].endswith(kind):
                family = f"{cell['kind'].split()[0].upper()} " if kind == "step" else ""
                heading = f"{family}{cell['dtype']} {'x'.join(map(str, cell['shape']))}"
                rows.setdefault(f"{cell['against']}, its time", {})[heading] = f"{cell['baseline_milliseconds']:.3g} ms"
                rows.setdefault(f"{cell['name']}{' (gated)' * cell['gated']}", {})[heading] = _summary(cell)
        named = [{"": name, **row} for name, row in rows.items()]
        notes = () if results.tables.get(section) else (READING,)
        results.table(f"{title}, {mode}, as ratios to the first row", named, notes, section=section)


def _learns(activation: Activation) -> bool:
    return next(activation.parameters(), None) is not None
