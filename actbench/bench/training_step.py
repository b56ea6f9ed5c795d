"""A callable training step for all benchmarks, and `actbench bench step`, which profiles a recipe's step."""

import re
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
from torch import Tensor
from torch.autograd import DeviceType
from torch.profiler import record_function

from actbench.bench.harness import WARM_UP, Json, Results, profiled, quartiles, with_quartiles
from actbench.config.schema import BertSection, GptSection, HardwareSection, Recipe
from actbench.data.tokens.batches import Batch, CausalSequences, MaskedSequences, Masking, Sequences
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.store import RunWriter
from actbench.store.cuda import has_cuda
from actbench.training.loop import Loop
from actbench.training.module import RecipeModule
from actbench.training.optimization.optimizer import unfreeze
from actbench.training.plan import Plan, plan
from actbench.training.pretrain import initial_model
from actbench.training.runtime.distributed import fabric_on
from actbench.training.runtime.hardware import Hardware, choose, compile_for_training, now
from actbench.training.runtime.machine import peak_memory_bytes
from actbench.training.runtime.peak import Peak, measured_peak
from actbench.training.runtime.prefetch import prefetcher_for
from actbench.training.runtime.signals import interruptible

FAMILIES = ("bert", "gpt")
NEVER = 10**9  # an interval in steps that is never reached
PROFILED_STEPS = 3
PHASES = ("data", "forward", "backward", "optimiser")
# A kernel's class is the first whose pattern matches its name in the profile.
KERNEL_CLASSES = {
    "between kernels": r"^(phase:|(torch::)?autograd::|Torch-Compiled|Optimizer|cuda[A-Z]|cu[A-Z]|[A-Z]\w+$)",
    "compiled elementwise": r"CompiledFxGraph|cpp_fused|^triton_",
    "fused attention": r"scaled_dot_product|efficient_attention|flash|fmha",
    "matmul": r"::_?\w*(mm|mv|matmul|linear|linear_pointwise|dot)$|gemm|gemv|cutlass|cublas|nvjet|xmma",
    "optimiser": r"adam|_foreach_|multi_tensor_apply",
    "embedding": r"embedding|index_?select",
    "copies and casts": r"^aten::(copy_|_to_copy|clone|contiguous|cat|stack)$|memcpy|memset|direct_copy",
    "eager elementwise": r"",
}


def hardware() -> Hardware:
    """The hardware that training would choose here: CUDA where there is a GPU, else the CPU."""
    return choose(HardwareSection(device="cuda" if has_cuda() else "cpu"))


def small_recipe(
    family: str, *, steps: int = 1, sequences: int = 64, length: int = 128, vocabulary: int = 8192, **model: Any
) -> Recipe:
    """A recipe for a "bert" or "gpt" of 4 layers of width 256, unless `model` overrides these sizes.

    The learning rate is constant; validation and checkpointing happen only after the last step.
    """
    machine = hardware()
    size = {"n_layers": 4, "d_model": 256, "n_heads": 4, "d_ff": 1024, "dropout": 0.1}
    recipe = {
        "name": f"bench-{family}",
        "model": {"family": family, **size, **({"layout": "gpt2"} if family == "gpt" else {}), **model},
        "corpus": {"source": "builtin"},
        "tokenizer": {"kind": "wordpiece" if family == "bert" else "byte_bpe", "vocab_size": vocabulary},
        "batch": {"sequences": sequences, "length": length},
        "budget": {"steps": steps},
        "optimizer": {"lr": 5e-4},
        "schedule": {"kind": "constant", "warmup_fraction": 0.0},
        "hardware": {"device": machine.device, "compile": "always" if machine.compiled else "never"},  # as in long runs
        "validation": {"sequences": sequences, "every_steps": NEVER},
        "checkpoint": {"every_steps": NEVER},
        "logging": {"every_steps": 1},
    }
    return Recipe.model_validate(recipe)


def random_batch(
    section: BertSection | GptSection, sequences: int, length: int, vocabulary: int, device: str = "cpu"
) -> Batch:
    """Returns a batch of random tokens from a fixed seed. For a BERT, some of the tokens are masked."""
    tokens = np.random.default_rng(0).integers(0, vocabulary, sequences * length + 1)
    source: Sequences = CausalSequences(tokens, length)
    if isinstance(section, BertSection):
        source = MaskedSequences(tokens, length, 0, 1, Masking(section.mask_fraction, 2, vocabulary))
    batch = source.batch(np.arange(sequences), [("bench", sample) for sample in range(sequences)])
    return {key: value.to(device) for key, value in batch.items()}


class TrainingStep(Loop):
    """Each call is one step of the loop that `actbench pretrain` runs. Nothing is logged, validated or saved.

    Without a plan, one batch of random tokens is repeated.
    """

    saves_on_failure = False
    progress = 0.5  # fixed, since a benchmark may run past the end of the learning-rate schedule

    def __init__(self, recipe: Recipe, hardware: Hardware, planned: Plan | None = None):
        vocabulary = planned.vocab_size if planned else recipe.tokenizer.vocab_size
        model = initial_model(recipe, vocabulary)
        super().__init__(RecipeModule(model, recipe), fabric_on(hardware), RunWriter(Path()), hardware)
        self.compiler.compile(partial(compile_for_training, model, recipe, hardware))
        # Initially frozen coefficients would make the first steps cheaper than the rest.
        unfreeze(self.optimizer, NEVER)
        for group in self.optimizer.param_groups:
            group["unfreeze_after"] = None
        self.prefetcher = prefetcher_for(hardware, planned.micro_batches) if planned else None
        self.batch = random_batch(recipe.model, recipe.batch.sequences, recipe.batch.length, vocabulary)

    def __call__(self) -> Tensor:
        """Takes a step, and returns the loss of its last micro-batch."""
        self.module.losses.clear()
        with self.recorded_hardware.algorithms():
            self.train_step()
        return self.module.losses[-1][0]

    def micro_batches(self, step: int) -> list[Batch]:
        return self.prefetcher.get(step) if self.prefetcher else [self.batch] * self.recipe.batch.accumulate

    def _do_nothing(self, *_: object) -> None:
        """Replaces the parts of the loop that a benchmark never reaches."""

    describe = finish = log = validate = _do_nothing  # type: ignore[assignment]

    def held_bytes(self) -> int:
        """Bytes of the weights and, after the first step, of the optimiser's state."""
        tensors = [*self.model.parameters(), *self.model.buffers()]
        for state in self.optimizer.state.values():
            tensors += [value for value in state.values() if isinstance(value, Tensor)]
        return sum(tensor.untyped_storage().nbytes() for tensor in tensors)


def run(recipe: Recipe, *, steps: int, tflops: float | None, began: float) -> Results:
    """Times `steps` steps of the recipe, and compares the achieved FLOP/s with the hardware's peak.

    `tflops` is that peak; if it is None, the peak is measured. `began` is the command's start time, from
    time.perf_counter. Nothing is written to disk except the token cache.
    """
    batch = f"{recipe.batch.sequences} x {recipe.batch.length}"
    settings = {"steps": steps, "warm_up": WARM_UP, "profiled": PROFILED_STEPS, "batch": batch}
    results = Results("step", settings, f"{steps} steps after {WARM_UP} to warm up")
    planned = plan(recipe, Path())
    machine = planned.hardware
    if machine.device not in ("cpu", "cuda") or machine.processes > 1:
        hint = "--set hardware.devices=1" if machine.processes > 1 else "--set hardware.device=cpu"
        raise BadInput(Problem("only one process on a CPU or a CUDA device can be profiled", key="hardware", hint=hint))
    with interruptible("stopped: nothing was measured"):
        log.info(f"training {WARM_UP} steps to warm up, {steps} to measure and {PROFILED_STEPS} to profile")
        step = TrainingStep(recipe, machine, planned)
        timed_step = Stopwatch(step)
        timed_step()
        first_step = now(machine.device) - began
        timings = [timed_step() for _ in range(WARM_UP - 1 + steps)][-steps:]
        process_bytes = peak_memory_bytes("cpu")
        peak = Peak(tflops * 1e12) if tflops else measured_peak(machine.precision, machine.device)
        shares, kernels, step_bytes = _profile(timed_step, machine.device)
    total = sum(timing["step"] for timing in timings)
    seconds: Json = {}
    for name in ("step", *PHASES, "rest"):
        times = [timing[name] for timing in timings]
        seconds[name] = {"median": median(times), "quartiles": quartiles(times), "share": sum(times) / total}
    tokens_per_second = recipe.tokens_per_step / seconds["step"]["median"]
    flops, held = tokens_per_second * float(planned.model["flops_per_token"]), step.held_bytes()
    results.data |= {
        "recipe": recipe.name,
        "model": planned.model,
        "hardware": step.hardware.facts(),
        "seconds": seconds,
        "first_step_seconds": first_step,
        "tokens_per_step": recipe.tokens_per_step,
        "tokens_per_second": tokens_per_second,
        "tflops": flops / 1e12,
        "peak": peak.to_json(),
        "utilisation": flops / peak.flops,
        "memory_bytes": {"weights_and_optimiser": held, "tensors": held + step_bytes, "process": process_bytes},
        "shares": shares,
        "kernels": kernels,
    }
    if flops > peak.flops:
        results.note("warnings", "the step exceeded the peak FLOP/s: set a higher --peak, or rerun on an idle machine")
    _add_tables(results, peak)
    return results


class Stopwatch:
    """Runs steps and times their PHASES, by wrapping the methods that the loop calls in each phase."""

    def __init__(self, step: TrainingStep):
        self.step = step
        self.seconds: dict[str, float] = defaultdict(float)
        methods = [
            ("data", step, "micro_batches"),
            ("forward", step.module, "training_step"),
            ("backward", step.fabric, "backward"),
            *(("optimiser", step.module, name) for name in ("begin_step", "clip_on_device", "take_step")),
        ]
        for phase, owner, name in methods:
            setattr(owner, name, self._timing(phase)(getattr(owner, name)))

    def __call__(self) -> dict[str, float]:
        """Takes a step. Returns the seconds of the whole "step", of each phase and of the "rest"."""
        self.seconds.clear()
        with self._timing("step"):
            self.step()
        return {**self.seconds, "rest": self.seconds["step"] - sum(self.seconds[name] for name in PHASES)}

    @contextmanager
    def _timing(self, name: str) -> Iterator[None]:
        device = self.step.recorded_hardware.device
        with record_function(f"phase:{name}"):
            began = now(device)
            yield
            self.seconds[name] += now(device) - began


def _profile(timed_step: Stopwatch, device: str) -> tuple[dict[str, float], list[Json], int]:
    """Returns the share of time per kernel class, the list of kernels, and the peak bytes that a step allocates."""
    timings: list[dict[str, float]] = []
    profile, peak_bytes = profiled(
        lambda: timings.extend(timed_step() for _ in range(PROFILED_STEPS)), device, kernels=True
    )
    microseconds: dict[tuple[str, str, str], list[float]] = defaultdict(list)
    for event in profile.events() or []:
        kind = next(kind for kind, pattern in KERNEL_CLASSES.items() if re.search(pattern, event.name))
        if device == "cpu":
            phase = _phase(event)
            kind = phase if phase in ("data", "optimiser") else kind
            shapes = [shape for shape in event.input_shapes or [] if len(shape) > 1][-2:] if kind == "matmul" else []
            name = " ".join([event.name, *("x".join(map(str, shape)) for shape in shapes)])
            microseconds[name, kind, phase].append(event.self_cpu_time_total)
        elif event.device_type == DeviceType.CUDA and not event.is_user_annotation:
            microseconds[event.name, kind, ""].append(event.time_range.elapsed_us())
    total = max(1e6 * sum(timing["step"] for timing in timings), sum(map(sum, microseconds.values())))
    shares = dict.fromkeys([*KERNEL_CLASSES, "data"], 0.0)
    kernels: list[Json] = []
    for (name, kind, phase), times in microseconds.items():
        if kind != "between kernels":
            share, calls = sum(times) / total, len(times) / PROFILED_STEPS
            shares[kind] += share
            kernels.append({"name": name, "class": kind, "part": phase, "calls": calls, "share": share})
    shares["between kernels"] = 1 - sum(shares.values())
    return shares, sorted(kernels, key=lambda kernel: -kernel["share"]), peak_bytes


def _phase(event: Any) -> str:
    """The phase in which a CPU event happened; "" between phases."""
    while event is not None and event.name.removeprefix("phase:") not in PHASES:
        event = event.cpu_parent
    return "" if event is None else str(event.name.removeprefix("phase:"))


def _add_tables(results: Results, peak: Peak) -> None:
    data = results.data
    memory = ", ".join(f"{name.replace('_', ' ')} {size / 1e6:,.0f} MB" for name, size in data["memory_bytes"].items())
    phases = [
        {"phase": name, "ms": with_quartiles(s["median"], s["quartiles"], 1000), "share": f"{s['share']:.1%}"}
        for name, s in data["seconds"].items()
    ]
    mode = "compiled" if data["hardware"]["compiled"] else "eager"
    section = f"step {data['recipe']}"
    results.table(
        f"A step of {data['recipe']}: {data['tokens_per_step']:,} tokens, {data['hardware']['precision']}, {mode}",
        phases,
        f"{data['tokens_per_second']:,.0f} tokens per second with {data['model']['parameters']:,} parameters.",
        f"Model FLOPs utilisation: {data['utilisation']:.1%} of {peak.sentence()}.",
        f"Peak memory: {memory}.",
        f"The first step ended after {data['first_step_seconds']:.1f} s, including imports, data and compilation.",
        section=section,
    )
    slowest = [
        {"kernel": k["name"][:70], "phase": k["part"], "calls": f"{k['calls']:.4g}", "share": f"{k['share']:.1%}"}
        for k in data["kernels"][:10]
    ]
    classes = ", ".join(f"{kind} {share:.1%}" for kind, share in data["shares"].items() if share >= 0.0005)
    results.table("Slowest kernels", slowest, f"All kernels by class: {classes}.", section=section)
