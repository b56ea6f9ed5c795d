"""`actbench bench activations`: an activation's forward and backward time and memory, relative to GELU.

Each measurement compares two implementations and produces a "cell": one JSON entry and one table row. The kinds are:

    function              the activation alone, against nn.GELU
    peer                  a third-party implementation of the activation, against actbench's
    bert step, gpt step   a small model's training step with the activation, against the same step with GELU
"""

import copy
import re
from collections.abc import Iterator, Sequence
from functools import partial
from importlib.util import find_spec
from itertools import product
from statistics import median

import torch
from torch import Tensor, nn

from actbench import activations
from actbench.activations import Activation
from actbench.activations.notation import name_and_options, with_registered_name
from actbench.bench.activation_peers import PEERS
from actbench.bench.harness import CostRatios, Json, Results, Work, take_turns, unknown, with_quartiles
from actbench.bench.training_step import FAMILIES, TrainingStep, hardware, small_recipe
from actbench.config.placement import activation_spec
from actbench.errors import BadInput, Problem
from actbench.training.runtime.hardware import Hardware, compile_module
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
    "activation that misses its target. The targets for the activation alone are 1.15x the time and 1.05x the memory "
    "when compiled, and 4x the time in eager mode. For a compiled training step, they are 1.1x the time and 1.05x the "
    "memory. Gated activations have two inputs, so they have no target."
)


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
    names = list(dict.fromkeys(map(with_registered_name, names)))
    names_alone = names or ["gelu", *_learnable_names()]
    names_in_model = list(names or DEFAULT_IN_MODEL) if in_model else []
    problems = [*_invalid_values(names_alone, dtypes, modes, shapes), *_impossible_modes(modes, in_model, machine)]
    if problems:
        raise BadInput(problems)

    sizes = [list(map(int, shape.split("x"))) for shape in shapes]
    settings = {
        "activations": names_alone,
        "dtypes": dtypes,
        "modes": modes,
        "shapes": sizes,
        "rounds": rounds,
        "in_model": names_in_model,
        "sequences": sequences,
    }
    results = Results("activations", settings, f"{rounds} rounds, alternating with the baseline")
    results.data["cells"] = []

    subjects = [("function", name) for name in names_alone]
    if peers:
        subjects += [("peer", name) for name in _with_usable_peer(names_alone, machine, results)]

    for mode in modes:
        if mode == "compiled" and not machine.compiled:
            results.note("skipped", f"compiled: no compiler found for {machine.device}")
            continue
        jobs = {}  # keyed by the title shown in progress messages
        for (kind, name), dtype, size in product(subjects, dtypes, sizes):
            title = f"{name} {kind} {dtype} {mode} {size[0]}x{size[1]}"
            jobs[title] = partial(_measure_function, kind, name, size, dtype, mode, rounds)
        if mode == _mode_of_steps(machine):
            for family, name in product(FAMILIES, names_in_model):
                jobs[f"{name} in a {family} step"] = partial(_measure_step, family, name, sequences, mode, rounds)
        cells = results.measure(jobs, lambda cell: "time {time}, memory {memory}".format_map(_row(cell)))
        results.data["cells"] += cells
        results.table(f"Activations, {mode}", [_row(cell) for cell in cells], LEGEND, section=f"activations {mode}")
    return results


def _learnable_names() -> list[str]:
    return [name for name in activations.available() if _is_learnable(activations.create(name))]


def _is_learnable(activation: Activation) -> bool:
    return bool(list(activation.parameters()))


def _mode_of_steps(machine: Hardware) -> str:
    """Returns the mode in which training would run a step: compiled if a compiler is available, else eager."""
    return "compiled" if machine.compiled else "eager"


def _invalid_values(
    names: Sequence[str], dtypes: Sequence[str], modes: Sequence[str], shapes: Sequence[str]
) -> Iterator[Problem]:
    yield from unknown("dtype", dtypes, DTYPES, "--dtypes")
    yield from unknown("mode", modes, MODES, "--modes")
    for shape in shapes:
        if not re.fullmatch(r"0*[1-9]\d*x0*[1-9]\d*", shape):  # two numbers above zero
            yield Problem(f"'{shape}' is not a shape", "--shapes", hint="rows and width, as in 2048x3072")
    for name in names:
        for _, message, hint in activations.option_problems(*name_and_options(name)):
            yield Problem(message, name, hint=hint)


def _impossible_modes(modes: Sequence[str], in_model: bool, machine: Hardware) -> Iterator[Problem]:
    step_mode = _mode_of_steps(machine)
    if list(modes) == ["compiled"] and not machine.compiled:
        yield Problem(f"no compiler found for {machine.device}", "--modes", hint="use eager")
    elif in_model and step_mode not in modes:  # in a Markdown page, a steps-only table would replace the full one
        yield Problem(f"steps are {step_mode} on this machine", "--in-model", hint=f"add {step_mode} to --modes")


def _with_usable_peer(names: Sequence[str], machine: Hardware, results: Results) -> list[str]:
    """Returns the names whose third-party implementation runs here. Records any that is skipped in `results`."""
    usable = [name for name in names if name in PEERS]
    if "raf" in usable and (find_spec("rational") is None or machine.device != "cpu"):
        results.note("skipped", "the peer of raf needs a CPU and: pip install --no-deps rational-activations")
        usable.remove("raf")
    return usable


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
            if isinstance(side, nn.GELU):
                side.compile(dynamic=False)
            else:
                compile_module(side)
    generator = torch.Generator().manual_seed(0)
    x, value, upstream = (torch.randn(shape, generator=generator).to(device, dtype) for _ in range(3))
    passes = [_forward_and_backward(side, x, value, upstream) for side in sides]
    return CostRatios(*take_turns(*passes, rounds=rounds, device=device))


def _forward_and_backward(module: nn.Module, x: Tensor, value: Tensor, upstream: Tensor) -> Work:
    """Returns the work that is timed. Only a gated activation receives the `value`."""
    inputs = [x.detach().requires_grad_()]
    if getattr(module, "gated", False):
        inputs.append(value.detach().requires_grad_())
    coefficients = [parameter for parameter in module.parameters() if parameter.requires_grad]
    leaves = [*inputs, *coefficients]
    return lambda: torch.autograd.grad(module(*inputs), leaves, upstream, allow_unused=True)


def _measure_function(kind: str, name: str, shape: list[int], dtype: str, mode: str, rounds: int) -> Json:
    """Returns a cell of the kind "function" or "peer"."""
    activation = activations.create(name, width=shape[1])
    about = {"kind": kind, "name": name, "against": "nn.GELU", "shape": shape, "dtype": dtype, "mode": mode}
    measure = partial(
        compare, shape=shape, dtype=DTYPES[dtype], compiled=mode == "compiled", rounds=rounds, device=hardware().device
    )
    if kind == "peer":
        label, peer = PEERS[name]
        about |= {"name": label, "against": name}
        comparison = measure(peer(), baseline=activation)
    else:
        comparison = measure(activation)
    return _cell(about, comparison, activation)


def _measure_step(family: str, name: str, sequences: int, mode: str, rounds: int) -> Json:
    """Returns the cell of a training step, in a model that has the activation in every block."""
    machine = hardware()
    model: Json = {"n_heads": 8}
    if family == "gpt":
        model["layout"] = "llama"
    baseline = small_recipe(family, sequences=sequences, activation={"name": "gelu"}, **model)
    candidate = small_recipe(family, sequences=sequences, activation=activation_spec(name).model_dump(), **model)
    steps = TrainingStep(baseline, machine), TrainingStep(candidate, machine)
    comparison = CostRatios(*take_turns(*steps, rounds=rounds, device=machine.device))
    about = {
        "kind": f"{family} step",
        "name": name,
        "against": "gelu",
        "shape": [sequences, baseline.batch.length],
        "dtype": machine.precision,
        "mode": mode,
    }
    return _cell(about, comparison, activations.create(name, width=baseline.model.d_ff))


def _cell(about: Json, comparison: CostRatios, activation: Activation) -> Json:
    """Returns a comparison as JSON data. It starts with the keys of `about`, which say what was compared."""
    target = None
    if _is_learnable(activation) and not activation.gated:
        target = TARGETS.get((about["kind"], about["mode"]))
    cell = {
        **about,
        "gated": activation.gated,
        "milliseconds": 1000 * median(comparison.candidate.seconds),
        "baseline_milliseconds": 1000 * median(comparison.baseline.seconds),
        "time_ratio": comparison.time_ratio,
        "time_quartiles": comparison.time_quartiles,
        "memory_bytes": comparison.candidate.memory_bytes,
        "baseline_memory_bytes": comparison.baseline.memory_bytes,
        "memory_ratio": comparison.memory_ratio,
        "target": target,
        "met": None,
    }
    if target:
        cell["met"] = not _missed_targets(cell)
    return cell


def _missed_targets(cell: Json) -> list[str]:
    """Which of "time" and "memory" are above their limit."""
    limits = cell["target"] or {}
    return [cost for cost, limit in limits.items() if limit and cell[f"{cost}_ratio"] > limit]


def _row(cell: Json) -> dict[str, str]:
    row = {
        "activation": cell["name"] + (" (gated)" if cell["gated"] else ""),
        "kind": cell["kind"],
        "input": "{dtype} {shape[0]}x{shape[1]}".format_map(cell),
        "baseline": "{against}, {baseline_milliseconds:,.2f} ms".format_map(cell),
        "time": with_quartiles(cell["time_ratio"], cell["time_quartiles"]),
        "memory": f"{cell['memory_ratio']:.2f}",
    }
    for cost in _missed_targets(cell):
        row[cost] += " ✗"
    return row
