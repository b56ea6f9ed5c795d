"""`actbench bench step`: profiles a recipe's training step and compares its FLOP/s with the machine's peak."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any

import torch
from torch.autograd import DeviceType
from torch.profiler import ProfilerActivity, record_function

from actbench.bench.comparison import quartiles, with_quartiles
from actbench.bench.harness import profiled_peak, profiler
from actbench.bench.results import Results
from actbench.bench.training_step import TrainingStep
from actbench.config import Recipe
from actbench.errors import BadInput, Problem, say
from actbench.report.numbers import count
from actbench.training.hardware import now
from actbench.training.memory import peak_memory_bytes
from actbench.training.peak import Peak, measured_peak
from actbench.training.plan import plan
from actbench.training.signals import interruptible

WARM_UP, PROFILED = 3, 3  # untimed steps (the first one compiles); profiled steps
PARTS = ("data", "forward", "backward", "optimiser")
PREFIX = "part of a step: "
# The class of a kernel is the first whose pattern fits its name in the profile.
CLASSES = {
    "between kernels": r"^(part of|(torch::)?autograd::|Torch-Compiled|Optimizer|cuda[A-Z]|cu[A-Z]|[A-Z]\w+$)",
    "compiled elementwise": r"CompiledFxGraph|cpp_fused|^triton_",
    "fused attention": r"scaled_dot_product|efficient_attention|flash|fmha",
    "matmul": r"::_?\w*(mm|mv|matmul|linear|linear_pointwise|dot)$|gemm|gemv|cutlass|cublas|nvjet|xmma",
    "optimiser": r"adam|_foreach_|multi_tensor_apply",
    "embedding": r"embedding|index_?select",
    "copies and casts": r"^aten::(copy_|_to_copy|clone|contiguous|cat|stack)$|memcpy|memset|direct_copy",
    "eager elementwise": r"",
}


class TimedStep(TrainingStep):
    """Times each part of each step. On a GPU, it synchronises at the end of each part."""

    def __init__(self, *arguments: Any):
        super().__init__(*arguments)
        self.seconds: list[dict[str, float]] = []

    def take(self, steps: int) -> list[dict[str, float]]:
        """Runs `steps` steps and returns their seconds: per part, for the whole `step`, and for the `rest`."""
        for _ in range(steps):
            self.seconds.append(dict.fromkeys(PARTS, 0.0))
            began = now(self.hardware.device)
            self()
            step = now(self.hardware.device) - began
            self.seconds[-1] |= {"step": step, "rest": step - sum(self.seconds[-1].values())}
        return self.seconds[-steps:]

    @contextmanager
    def part(self, name: str) -> Iterator[None]:
        """See TrainingStep."""
        with record_function(PREFIX + name):
            began = now(self.hardware.device)
            yield
            self.seconds[-1][name] += now(self.hardware.device) - began


def run(
    recipe: Recipe, *, steps: int = 20, tflops: float | None = None, began: float, output: Sequence[Path] = ()
) -> Results:
    """Times `steps` steps of the recipe and compares them with the peak `tflops`, which is measured if None.

    `began` is the command's start time, from time.perf_counter. Only the token cache is written.
    """
    batch = f"{recipe.batch.sequences} x {recipe.batch.length}"
    settings = {"steps": steps, "warm_up": WARM_UP, "profiled": PROFILED, "batch": batch}
    results = Results([f"step {recipe.name}"], settings, f"{steps} steps after {WARM_UP} to warm up", output)
    planned = plan(recipe, Path(), say)
    hardware = planned.hardware
    if hardware.device not in ("cpu", "cuda"):
        message, hint = f"cannot look into steps on {hardware.device}", "--set hardware.device=cpu"
        raise BadInput(Problem(message, key="hardware.device", hint=hint))
    if hardware.processes > 1:
        hint = "--set hardware.devices=1"
        raise BadInput(Problem("looks into the steps of one process", key="hardware.devices", hint=hint))
    with interruptible("stopped: nothing was measured"):
        say(f"training {WARM_UP} steps to warm up and {steps} to measure")
        training = TimedStep(recipe, hardware, iter(planned.stream), planned.vocab_size)
        training.take(1)
        first_step = now(hardware.device) - began
        training.take(WARM_UP - 1)
        measured = training.take(steps)
        process_bytes = peak_memory_bytes("cpu")
        peak = Peak(tflops * 1e12) if tflops else measured_peak(hardware.precision, hardware.device)
        say(f"profiling {PROFILED} steps")
        shares, kernels, tensor_bytes = _profile(training)
    total = sum(step["step"] for step in measured)
    seconds: dict[str, dict[str, Any]] = {}
    for part in ("step", *PARTS, "rest"):
        times = [step[part] for step in measured]
        seconds[part] = {"median": median(times), "quartiles": quartiles(times), "share": sum(times) / total}
    rate = recipe.tokens_per_step / seconds["step"]["median"]
    flops = rate * float(planned.model["flops_per_token"])
    held = training.held_bytes()
    results.data = {
        "recipe": recipe.name,
        "model": planned.model,
        "hardware": hardware.facts(),
        "seconds": seconds,
        "first_step_seconds": first_step,
        "tokens_per_step": recipe.tokens_per_step,
        "tokens_per_second": rate,
        "tflops": flops / 1e12,
        "peak": peak.to_json(),
        "utilisation": flops / peak.flops,
        "memory_bytes": {"weights_and_optimiser": held, "tensors": held + tensor_bytes, "process": process_bytes},
        "shares": shares,
        "kernels": kernels,
    }
    if flops > peak.flops:
        results.warn("the step was faster than the peak: state a higher one, or run again on an idle machine")
    _add_tables(results, peak)
    return results


def _profile(training: TimedStep) -> tuple[dict[str, float], list[dict[str, Any]], int]:
    """Returns time fractions per class and per kernel, and peak tensor bytes beyond the model's persistent state."""
    on_gpu = training.hardware.device == "cuda"
    if on_gpu:
        torch.cuda.reset_peak_memory_stats()
    with profiler(*([ProfilerActivity.CUDA] if on_gpu else []), record_shapes=True) as profiled:
        steps = training.take(PROFILED)
    peak = torch.cuda.max_memory_allocated() - training.held_bytes() if on_gpu else profiled_peak(profiled)
    microseconds: dict[tuple[str, str, str], list[float]] = defaultdict(list)
    for event in profiled.events() or []:
        if on_gpu:
            if event.device_type == DeviceType.CUDA and not event.is_user_annotation:
                microseconds[event.name, kernel_class(event.name), ""].append(event.time_range.elapsed_us())
            continue
        part = _part(event)
        kind = part if part in ("data", "optimiser") else kernel_class(event.name)
        shapes = [shape for shape in event.input_shapes or [] if len(shape) > 1][-2:] if kind == "matmul" else []
        name = " ".join([event.name, *("x".join(map(str, shape)) for shape in shapes)])
        microseconds[name, kind, part].append(event.self_cpu_time_total)
    total = max(1e6 * sum(step["step"] for step in steps), sum(map(sum, microseconds.values())))
    shares, kernels = dict.fromkeys([*CLASSES, "data"], 0.0), []
    for (name, kind, part), times in microseconds.items():
        share = sum(times) / total
        shares[kind] += share
        if kind != "between kernels":
            kernels.append({"name": name, "class": kind, "part": part, "calls": len(times) / PROFILED, "share": share})
    shares["between kernels"] += 1 - sum(shares.values())
    return shares, sorted(kernels, key=lambda kernel: -kernel["share"]), peak


def kernel_class(name: str) -> str:
    """The class of a kernel by its name in a profile."""
    return next(kind for kind, pattern in CLASSES.items() if re.search(pattern, name))


def _part(event: Any) -> str:
    """The part of the step in which a CPU's event happened."""
    while event is not None and not event.name.startswith(PREFIX):
        event = event.cpu_parent
    return "" if event is None else str(event.name.removeprefix(PREFIX))


def _add_tables(results: Results, peak: Peak) -> None:
    data = results.data
    memory, model, hardware = data["memory_bytes"], data["model"], data["hardware"]
    facts = {
        "tokens a second": f"{data['tokens_per_second']:,.0f}",
        "model FLOPs a token": count(float(model["flops_per_token"])),
        "model-FLOPs utilisation": f"{100 * data['utilisation']:.1f} % of {peak.sentence()}",
        "memory: weights and optimiser": f"{memory['weights_and_optimiser'] / 1e6:,.0f} MB",
        "memory: all tensors, at the peak": f"{memory['tensors'] / 1e6:,.0f} MB",
        "memory: the process, at the peak": f"{memory['process'] / 1e6:,.0f} MB",
        "until the first step is done": f"{data['first_step_seconds']:.1f} s, with imports, data and compiling",
    }
    how = f"{hardware['precision']}, {'compiled' if hardware['compiled'] else 'without a compiler'}"
    title = f"{data['recipe']}: {count(model['parameters'])} parameters, {data['tokens_per_step']} tokens a step, {how}"
    results.table(title, [{"quantity": name, "value": value} for name, value in facts.items()], texts=2)
    times = []
    for part, seconds in data["seconds"].items():
        milliseconds = with_quartiles(1000 * seconds["median"], [1000 * q for q in seconds["quartiles"]], ".3g")
        times.append({"part": part, "milliseconds": milliseconds, "share": _percent(seconds["share"])})
    results.table("Where the time of a step goes", times)
    classes = [{"class": kind, "share": _percent(share)} for kind, share in data["shares"].items() if share >= 0.0005]
    results.table("The same by class of kernels", classes)
    slowest = [
        {
            "kernel": kernel["name"][:70],
            "class": kernel["class"],
            "part": kernel["part"],
            "calls a step": f"{kernel['calls']:.4g}",
            "share": _percent(kernel["share"]),
        }
        for kernel in data["kernels"][:10]
    ]
    results.table("The slowest kernels", slowest, texts=3)


def _percent(share: float) -> str:
    return f"{100 * share:.1f} %"
