"""`actbench bench tricks`: ablates each optimisation of the training step to measure its benefit."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import median
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.bench import harness
from actbench.bench.harness import CostRatios, Json, Results, unknown, with_quartiles
from actbench.bench.sides import Gate
from actbench.bench.training_step import FAMILIES, TrainingStep, hardware, small_recipe
from actbench.config.schema import Recipe
from actbench.errors import BadInput, Problem
from actbench.nn.attention import Attention
from actbench.nn.bert import Bert
from actbench.nn.dropout import Dropout
from actbench.nn.loss import CrossEntropy, CrossEntropyChunk
from actbench.nn.moe.experts import MixtureOfExperts
from actbench.nn.padding import pick
from actbench.training.runtime.machine import keep_freed_memory

LEGEND = (
    "Ratios are without / with the optimisation, so a ratio above 1 means that it helps. Time is the median over "
    "rounds [quartiles]. Memory is the peak of a step's tensors, or of the whole process for freed-memory-kept. Loss "
    "is the largest relative difference between the losses with and without it (– if the dropout masks differ)."
)


# Unoptimised implementations. Each replaces its base class and has the same parameters.


class UnchunkedCrossEntropy(CrossEntropy):
    """Computes all logits at once and leaves the gradient to autograd."""

    def forward(self, hidden: Tensor, targets: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        """(N, D), (N,), (V, D), (V,) -> the mean loss."""
        return self.part(hidden, targets, weight, bias, 1.0)


class UnchunkedLoss(CrossEntropyChunk):
    """The computation of UnchunkedCrossEntropy, in the module that training compiles."""

    def forward(
        self, hidden: Tensor, targets: Tensor, weight: Tensor, bias: Tensor | None, scale: float, *_: Any
    ) -> Tensor:
        """(N, D), (N,) -> the mean loss, times `scale`."""
        return F.cross_entropy(F.linear(hidden, weight, bias).float(), targets) * scale


class TorchDropout(Dropout):
    """Samples dropout masks from torch's generator."""

    def forward(self, x: Tensor, *_: Any) -> Tensor:
        """(...) -> (...)."""
        return F.dropout(x, self.p, self.training)


class TorchAttention(Attention):
    """Uses F.scaled_dot_product_attention."""

    def attend(self, qkv: Tensor, query_positions: Tensor | None = None, *_: Any) -> Tensor:
        """Queries, keys and values (B, T, 3 D) -> (B, T, D), or (B, M, D) at the `query_positions` (B, M)."""
        q, k, v = qkv.split(self.widths, dim=-1)
        q = q if query_positions is None else pick(q, query_positions)
        q, k, v = (y.unflatten(-1, (self.n_heads, -1)).transpose(1, 2) for y in (q, k, v))
        dropout_p = self.dropout.p if self.dropout.active else 0.0
        y = F.scaled_dot_product_attention(q, k, v, dropout_p=dropout_p, is_causal=self.causal)
        return y.transpose(1, 2).flatten(2)


class AllPositionsBert(Bert):
    """Runs the last block at all positions, like the other blocks."""

    def encode(
        self, tokens: Tensor, segments: Any = None, attention_mask: Any = None, query_positions: Tensor | None = None
    ) -> Tensor:
        """Token ids (B, T) -> hidden states (B, T, D), or (B, M, D) at the `query_positions` (B, M)."""
        x = super().encode(tokens, segments, attention_mask)
        return x if query_positions is None else pick(x, query_positions)


class LoopOverExperts(MixtureOfExperts):
    """Loops over the experts: gathers each one's tokens and accumulates its outputs."""

    @torch.compiler.disable  # the number of an expert's tokens changes with every batch
    def forward(self, x: Tensor) -> Tensor:
        """(..., D) -> (..., D), summed in fp32."""
        tokens = x.reshape(-1, x.shape[-1])
        _, experts, weights = self.router(tokens)
        output = torch.zeros(tokens.shape, dtype=weights.dtype, device=x.device)
        for expert in range(self.router.out_features):
            rows, nth = torch.where(experts == expert)
            layers = [layer for layer in (self.gate, self.up) if layer is not None]
            hidden = self.activation(*(F.linear(tokens[rows], layer.weight[expert]) for layer in layers))
            output = output.index_add(0, rows, F.linear(hidden, self.down.weight[expert]) * weights[rows, nth, None])
        return output.view(x.shape)


@dataclass(frozen=True)
class Optimisation:
    """An optimisation of the training step, and how to disable it.

    modules: maps module classes to their unoptimised replacements.
    groups: overrides for the optimiser's parameter groups.
    hardware: overrides for Hardware. If `modules`, `groups` and `hardware` are all empty, two processes are compared,
        one of which returns freed memory to the OS.
    tolerance: the largest acceptable relative difference between the losses with and without the optimisation.
    model: settings of the model in which the optimisation is measured.
    needs: what the machine must offer. "compiler": a compiler; "cpu": training on the CPU; "bf16": bf16 that is faster
        than fp32.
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


EXPERTS = {"layout": "llama", "moe": {"experts": 16, "top_k": 4, "d_expert": 256}, "d_ff": 256}
OPTIMISATIONS = (
    Optimisation(
        "loss-by-parts", "cross-entropy a few rows of logits at a time", "all logits at once",
        modules={CrossEntropy: UnchunkedCrossEntropy, CrossEntropyChunk: UnchunkedLoss},
    ),
    Optimisation(
        "masked-only", "BERT's last block works at masked positions only", "at all positions",
        modules={Bert: AllPositionsBert}, families=("bert",), changes_masks=True,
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


def run(names: Sequence[str], *, families: Sequence[str], rounds: int, sizes: Mapping[str, int]) -> Results:
    """Measures the named optimisations, by default all, at `sizes`: layers, width, vocabulary and sequences.

    Raises BadInput listing every problem.
    """
    chosen = [each for each in OPTIMISATIONS if each.name in names or not names]
    problems = unknown("optimisation", names, [each.name for each in OPTIMISATIONS])
    problems += unknown("model", families, FAMILIES, "--models")
    if (width := sizes["width"]) % 8:
        problems.append(Problem(f"{width} is not a multiple of 8", "--width", hint=f"{width // 8 * 8}"))
    applicable = [each for each in chosen if set(each.families) & set(families)]
    if not problems and not applicable:
        problems.append(Problem(f"{chosen[0].name} applies only to {chosen[0].families[0]}", "--models"))
    if problems:
        raise BadInput(problems)

    machine = hardware()
    settings = {"tricks": [each.name for each in chosen], "models": families, "rounds": rounds, **sizes}
    results = Results(
        "tricks", {**settings, "hardware": machine.facts()}, f"{rounds} rounds, alternating with and without"
    )
    missing = {
        "compiler": "" if machine.compiled else "no compiler found",
        "cpu": "" if machine.device == "cpu" else f"it does not apply to {machine.device}",
        "bf16": "" if machine.precision == "bf16" else "fp32 is faster on this processor",
    }
    jobs = {}
    for each in chosen:
        if reason := missing.get(each.needs):
            results.note("skipped", f"{each.name}: {reason}")
            continue
        model = {"n_layers": sizes["layers"], "d_model": width, "d_ff": 4 * width, **each.model}
        for family in families:
            if family in each.families:
                recipe = small_recipe(family, vocabulary=sizes["vocabulary"], sequences=sizes["sequences"], **model)
                jobs[f"without {each.name}, {family}"] = partial(measure, each, recipe, rounds)
    results.data["tricks"] = ablations = results.measure(jobs, lambda ablation: _row(ablation)["time"])
    results.table("A training step without each of its optimisations", [_row(each) for each in ablations], LEGEND)
    return results


def measure(optimisation: Optimisation, recipe: Recipe, rounds: int) -> Json:
    """Measures the step with and without the optimisation, from the same weights."""
    if in_process := bool(optimisation.modules or optimisation.groups or optimisation.hardware):
        with_it, without = TrainingStep(recipe, hardware()), _step_without(optimisation, recipe)
        losses: list[float] = []
        losses_without: list[float] = []
        works = (lambda: losses.append(with_it().item())), (lambda: losses_without.append(without().item()))
        optimised, plain = harness.take_turns(*works, rounds=rounds, device=hardware().device)
    else:
        arguments = {"recipe": recipe, "steps": harness.PROCESS_WARM_UP + rounds}
        sides = [(f"{__name__}:take_steps", {**arguments, "keep": keep}) for keep in (True, False)]
        optimised, plain = harness.take_turns_in_processes(*sides, rounds=rounds)
        losses, losses_without = optimised.report["losses"], plain.report["losses"]
    pairs = zip(losses, losses_without, strict=False)  # the faster side may have taken more steps
    difference = max(abs(a - b) / abs(a) for a, b in pairs)
    comparison = CostRatios(optimised, plain)
    return {
        "name": optimisation.name,
        "what": optimisation.what,
        "instead": optimisation.instead,
        "model": recipe.model.family,
        "milliseconds": 1000 * median(optimised.seconds),
        "milliseconds_without": 1000 * median(plain.seconds),
        "time_ratio": comparison.time_ratio,
        "time_quartiles": comparison.time_quartiles,
        "memory": "tensors" if in_process else "process",
        "memory_bytes": optimised.memory_bytes,
        "memory_bytes_without": plain.memory_bytes,
        "memory_ratio": comparison.memory_ratio,
        "loss_difference": None if optimisation.changes_masks and recipe.model.dropout else difference,
        "tolerance": optimisation.tolerance,
    }


def _step_without(optimisation: Optimisation, recipe: Recipe) -> TrainingStep:
    """Returns a step without the optimisation. Classes can be replaced here because compilation is lazy."""
    step = TrainingStep(recipe, replace(hardware(), **optimisation.hardware))
    for module in step.model.modules():
        module.__class__ = optimisation.modules.get(type(module), type(module))
    for group in step.optimizer.param_groups:
        group.update(optimisation.groups)
    if optimisation.groups:
        del step.optimizer.found_inf  # type: ignore[attr-defined]  # only fused AdamW can skip an update by itself
    return step


def take_steps(gate: Gate, *, recipe: Recipe, keep: bool, steps: int) -> Json:
    """Trains in a process that either keeps freed memory or returns it to the OS. Returns each step's loss."""
    if keep:
        keep_freed_memory()
    step = TrainingStep(recipe, hardware())
    losses = []
    for _ in range(steps):
        losses.append(step().item())
        gate.step_done()
    return {"losses": losses}


def _row(ablation: Json) -> dict[str, str]:
    return {
        "optimisation": ablation["name"],
        "without it": ablation["instead"],
        "model": ablation["model"],
        "step with it": f"{ablation['milliseconds']:,.0f} ms",
        "time": with_quartiles(ablation["time_ratio"], ablation["time_quartiles"]),
        "memory": f"{ablation['memory_ratio']:.2f}",
        "loss": "–" if ablation["loss_difference"] is None else f"{ablation['loss_difference']:.1g}",
    }
