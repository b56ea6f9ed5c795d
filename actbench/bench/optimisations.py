"""`actbench bench tricks`: ablates each optimisation of the training step to measure its benefit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.bench import harness, processes
from actbench.bench.comparison import Comparison, with_quartiles
from actbench.bench.peers import use_equal_threads
from actbench.bench.results import Results
from actbench.bench.training_step import FAMILIES, TrainingStep, hardware, small_recipe
from actbench.config.schema import Recipe
from actbench.errors import BadInput, Problem, nearest
from actbench.nn.attention import Attention, pick
from actbench.nn.bert import Bert
from actbench.nn.dropout import Dropout
from actbench.nn.experts import MixtureOfExperts
from actbench.nn.loss import CrossEntropy, CrossEntropyPart
from actbench.training.hardware import Hardware
from actbench.training.memory import keep_freed_memory
from actbench.training.signals import interruptible

READING = (
    "Ratios are without / with an optimisation, so above 1 it helps. Time is the median over rounds [its "
    "quartiles], memory the peak of tensors above what was held before the step (of freed-memory-kept: the process's). "
    "Loss: the largest relative difference between the losses of both sides; – where dropout's masks differ."
)


# Unoptimised implementations. Each replaces its base class and has the same parameters.


class WholeLogits(CrossEntropy):
    """Computes all logits at once and leaves the gradient to autograd."""

    def forward(self, hidden: Tensor, targets: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        """(N, D), (N,), (V, D), (V,) -> the mean loss."""
        return self.part(hidden, targets, weight, bias, 1.0)


class WholeLogitsPart(CrossEntropyPart):
    """The computation of WholeLogits, in the module that training compiles."""

    def forward(
        self, hidden: Tensor, targets: Tensor, weight: Tensor, bias: Tensor | None, scale: float, *_: Any
    ) -> Tensor:
        """(N, D), (N,) -> the mean loss, times `scale`."""
        return F.cross_entropy(F.linear(hidden, weight, bias).float(), targets) * scale


class TorchDropout(Dropout):
    """Draws dropout's masks from torch's generator."""

    def forward(self, x: Tensor, *_: Any) -> Tensor:
        """(...) -> (...)."""
        return F.dropout(x, self.p, self.training)


class TorchAttention(Attention):
    """Uses torch's own function for attention."""

    def attend(self, qkv: Tensor, at: Tensor | None = None, *_: Any) -> Tensor:
        """Queries, keys and values (B, T, 3 D) -> (B, T, D), or (B, M, D) of the positions `at` (B, M)."""
        q, k, v = qkv.split(self.widths, dim=-1)
        q = q if at is None else pick(q, at)
        q, k, v = (y.unflatten(-1, (self.n_heads, -1)).transpose(1, 2) for y in (q, k, v))
        dropped = self.dropout.p if self.dropout.active else 0.0
        y = F.scaled_dot_product_attention(q, k, v, dropout_p=dropped, is_causal=self.causal)
        return y.transpose(1, 2).flatten(2)


class WholeLastBlock(Bert):
    """Runs the last block at all positions, like the other blocks."""

    def encode(self, tokens: Tensor, segments: Any = None, real: Any = None, at: Tensor | None = None) -> Tensor:
        """Token ids (B, T) -> hidden states (B, T, D), or (B, M, D) of the positions `at` (B, M)."""
        x = super().encode(tokens, segments, real)
        return x if at is None else pick(x, at)


class LoopOverExperts(MixtureOfExperts):
    """Loops over the experts: gathers each one's tokens and accumulates its outputs."""

    @torch.compiler.disable  # the number of an expert's tokens changes with every batch
    def forward(self, x: Tensor) -> Tensor:
        """(..., D) -> (..., D), summed in fp32."""
        tokens = x.reshape(-1, x.shape[-1])
        _, experts, weights = self.router(tokens)
        served = torch.zeros(tokens.shape, dtype=weights.dtype, device=x.device)
        for expert in range(self.router.out_features):
            rows, nth = torch.where(experts == expert)
            layers = [layer for layer in (self.gate, self.up) if layer is not None]
            hidden = self.activation(*(F.linear(tokens[rows], layer.weight[expert]) for layer in layers))
            served = served.index_add(0, rows, F.linear(hidden, self.down.weight[expert]) * weights[rows, nth, None])
        return served.view(x.shape)


@dataclass(frozen=True)
class Optimisation:
    """An optimisation of the training step, and how to disable it.

    modules: unoptimised replacement classes. groups: overrides of the optimiser's groups. hardware: overrides of
    Hardware. With none of these, two processes are compared, one of which returns freed memory to the OS.
    tolerance: the largest relative difference between losses with and without it.
    model: settings of the model that it is measured in.
    needs: "compiler"; "cpu", if it does not apply to other devices; "bf16", if that must be the faster precision.
    """

    name: str
    what: str
    instead: str
    modules: Mapping[type[nn.Module], type[nn.Module]] = field(default_factory=dict)
    groups: Mapping[str, bool] = field(default_factory=dict)
    hardware: Mapping[str, Any] = field(default_factory=dict)
    tolerance: float = 1e-5
    families: Sequence[str] = FAMILIES
    model: Mapping[str, Any] = field(default_factory=dict)
    changes_masks: bool = False
    needs: str = ""

    @property
    def in_process(self) -> bool:
        """Whether a step without it can be taken in the same process."""
        return bool(self.modules or self.groups or self.hardware)


EXPERTS = {"layout": "llama", "moe": {"experts": 16, "top_k": 4, "d_expert": 256}, "d_ff": 256}
OPTIMISATIONS = (
    Optimisation(
        "loss-by-parts", "cross-entropy a few rows of logits at a time", "all logits at once",
        modules={CrossEntropy: WholeLogits, CrossEntropyPart: WholeLogitsPart},
    ),
    Optimisation(
        "masked-only", "BERT's last block works at masked positions only", "at all positions",
        modules={Bert: WholeLastBlock}, families=("bert",), changes_masks=True,
    ),
    Optimisation(
        "dropout-by-hash", "dropout's masks are computed by hashing", "F.dropout, also in attention",
        modules={Dropout: TorchDropout, Attention: TorchAttention}, changes_masks=True,
    ),
    Optimisation(
        "attention-written-out", "attention as its formula, on a CPU", "F.scaled_dot_product_attention",
        modules={Attention: TorchAttention}, model={"dropout": 0.0}, needs="cpu",
    ),
    Optimisation(
        "compiled-blocks", "each block and the loss are compiled", "an operation at a time",
        hardware={"compiled": False}, tolerance=1e-4, needs="compiler",
    ),
    Optimisation(
        "experts-sorted", "rows are sorted by expert", "a loop over experts, which cannot be compiled",
        modules={MixtureOfExperts: LoopOverExperts}, tolerance=1e-4, families=("gpt",), model=EXPERTS,
    ),
    Optimisation(
        "bf16", "matrix products in bf16", "in fp32",
        hardware={"precision": "fp32"}, tolerance=2e-2, needs="bf16",
    ),
    Optimisation(
        "fused-adamw", "AdamW in one pass over each parameter", "a loop of operations",
        groups={"fused": False, "foreach": False},
    ),
    Optimisation(
        "freed-memory-kept", "a process keeps the memory that it frees", "glibc's own settings", needs="cpu",
    ),
)  # fmt: skip


def run(
    names: Sequence[str] = (),
    *,
    models: str = "bert,gpt",
    layers: int = 4,
    width: int = 256,
    vocabulary: int = 8192,
    sequences: int = 16,
    rounds: int = 5,
    output: Sequence[Path] = (),
) -> Results:
    """Measures the named optimisations, by default all, in `models` (such as "bert,gpt") of the given size.

    Raises BadInput listing every problem.
    """
    known = [optimisation.name for optimisation in OPTIMISATIONS]
    families = list(dict.fromkeys(word.strip() for word in models.split(",")))
    problems = [Problem(f"unknown trick '{name}'", hint=nearest(name, known)) for name in names if name not in known]
    for family in families:
        if family not in FAMILIES:
            problems.append(Problem(f"unknown '{family}'", "--models", hint=nearest(family, FAMILIES)))
    if width % 8:
        problems.append(Problem(f"{width} is not a multiple of 8", "--width", hint=f"{width // 8 * 8}"))
    chosen = [optimisation for optimisation in OPTIMISATIONS if not names or optimisation.name in names]
    if not problems and not any(family in optimisation.families for optimisation in chosen for family in families):
        problems.append(Problem(f"{chosen[0].name} is for {chosen[0].families[0]} alone", "--models"))
    if problems:
        raise BadInput(problems)
    machine = hardware()
    sizes = {"layers": layers, "width": width, "vocabulary": vocabulary, "sequences": sequences}
    settings = {"tricks": [each.name for each in chosen], "models": families, "rounds": rounds, **sizes}
    how = f"{rounds} rounds, with and without in turn"
    results = Results(["tricks"], {**settings, "hardware": machine.facts()}, how, output)
    skip_reasons = {
        "compiler": "" if machine.compiled else "no compiler found",
        "cpu": "" if machine.device == "cpu" else f"nothing of the kind is done on {machine.device}",
        "bf16": "" if machine.precision == "bf16" else "fp32 is faster on this processor",
    }
    size = {"n_layers": layers, "d_model": width, "d_ff": 4 * width}
    jobs = {}
    for optimisation in chosen:
        if reason := skip_reasons.get(optimisation.needs):
            results.skip(f"{optimisation.name}: {reason}")
            continue
        for family in families:
            if family in optimisation.families:
                model = {**size, **optimisation.model}
                recipe = small_recipe(family, model, vocabulary=vocabulary, sequences=sequences)
                job = partial(measure, optimisation, recipe, machine, rounds)
                jobs[f"without {optimisation.name}, {family}"] = job
    use_equal_threads()
    with interruptible("stopped"):
        rows = results.measure(jobs, _time_without)
    results.data = {"tricks": rows}
    cells = []
    for row in rows:
        difference = row["loss_difference"]
        cells.append(
            {
                "trick": row["name"],
                "what": row["what"],
                "instead": row["instead"],
                "model": row["model"],
                "step with it": f"{row['milliseconds']:,.0f} ms",
                "time without": _time_without(row),
                "memory without": f"{row['memory_ratio']:.2f}",
                "loss": None if difference is None else f"{difference:.0e}" if difference else "the same",
            }
        )
    results.table("A training step without each of its optimisations", cells, [READING], texts=4)
    return results


def measure(optimisation: Optimisation, recipe: Recipe, machine: Hardware, rounds: int) -> dict[str, Any]:
    """Measures the step with and without the optimisation, from the same weights. Returns JSON data."""
    difference: float | None = 0.0
    if optimisation.in_process:
        losses: tuple[list[float], list[float]] = ([], [])
        steps = TrainingStep(recipe, machine), step_without(optimisation, recipe, machine)
        works = [partial(_record_loss, step, recorded) for step, recorded in zip(steps, losses, strict=True)]
        comparison = Comparison(*harness.take_turns(*works, rounds=rounds, device=machine.device))
        difference = max(abs(a - b) / abs(a) for a, b in zip(*losses, strict=False))
        if optimisation.changes_masks and recipe.model.dropout:
            difference = None
    else:
        function, total = "actbench.bench.optimisations:take_steps", processes.WARM_UP + rounds
        sides = ((function, {"recipe": recipe, "keep": keep, "steps": total}) for keep in (True, False))
        comparison = Comparison(*processes.take_turns(*sides, rounds=rounds, steps=1))
    c = comparison.to_json()
    return {
        "name": optimisation.name,
        "what": optimisation.what,
        "instead": optimisation.instead,
        "model": recipe.model.family,
        "milliseconds": c["baseline_milliseconds"],
        "milliseconds_without": c["milliseconds"],
        "time_ratio": c["time_ratio"],
        "time_quartiles": c["time_quartiles"],
        "memory": "tensors" if optimisation.in_process else "process",
        "memory_bytes": c["baseline_memory_bytes"],
        "memory_bytes_without": c["memory_bytes"],
        "memory_ratio": c["memory_ratio"],
        "loss_difference": difference,
        "tolerance": optimisation.tolerance,
    }


def step_without(optimisation: Optimisation, recipe: Recipe, machine: Hardware) -> TrainingStep:
    """A training step without the optimisation."""
    plain = replace(machine, **optimisation.hardware)
    return TrainingStep(recipe, plain, modules=optimisation.modules, groups=optimisation.groups)


def take_steps(gate: processes.Gate, *, recipe: Recipe, keep: bool, steps: int) -> None:
    """Runs `steps` training steps in a process that either keeps freed memory or returns it to the OS."""
    if keep:
        keep_freed_memory()
    step = TrainingStep(recipe, hardware())
    for _ in range(steps):
        step()
        gate.step_done()


def _record_loss(step: TrainingStep, losses: list[float]) -> None:
    losses.append(step().item())


def _time_without(row: dict[str, Any]) -> str:
    return with_quartiles(row["time_ratio"], row["time_quartiles"])
