"""Measurements inside a pre-trained model: weight ranks, similarity of hidden states, and activation statistics.

A slot is a place in the model that has an activation, such as one layer's feed-forward block. A unit is a neuron.

Shapes: N tokens of a batch, D model width, S = layers + 1 hidden states (the embeddings, then each block's output), R
rows (tokens that reach an activation), F the activation's width.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import fmean
from typing import Literal

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.activations import Activation
from actbench.config.model import NO_FEED_FORWARD
from actbench.config.placement import has_custom_block, recipe_slot
from actbench.config.schema import Recipe
from actbench.data.tokens.batches import Batch, fixed_batches
from actbench.errors import BadInput, Problem, RunFailed
from actbench.evaluation.evaluate import Evaluation, EvaluationFacts, Result
from actbench.evaluation.inspection.units import units
from actbench.evaluation.inspection.weight_rank import model_ranks
from actbench.evaluation.load import WEIGHTS, check_pretrained, has_untrained_head
from actbench.evaluation.text import Text
from actbench.messages import log
from actbench.nn.bert import Bert
from actbench.nn.build import activation_slots
from actbench.nn.float64 import to_float64, to_float64_device
from actbench.nn.gpt import Gpt
from actbench.store import FINDINGS, Run
from actbench.store.findings import (
    ActivityFindings,
    Distribution,
    GradientNorms,
    RankFindings,
    SimilarityFindings,
    SlotActivity,
)

Analysis = Literal["rank", "similarity", "activity", "units"]

SEQUENCES = 256  # the default number of sequences to analyse
BATCH_TOKENS = 8192  # per batch, which has at least one sequence
BATCH_STATES = 2**25  # tokens × layers × width per batch: a backward pass of this size takes about 5 GB
LIMIT, BINS = 8.0, 128  # the activations' histograms have BINS bins from -LIMIT to LIMIT
WEAK = 0.01  # a unit is weak if its output RMS is at most this fraction of its layer's


def plan_analysis(
    parent: Run,
    analysis: Analysis,
    files: Sequence[str] | None,
    runs: Path,
    sequences: int = SEQUENCES,
    length: int | None = None,
) -> Evaluation:
    """Plans an analysis of a finished run's weights, or of its hidden states or activations on a corpus.

    It reads up to `sequences` sequences of `length` tokens, by default the training length. Raises BadInput for a run
    or a file that cannot be used.
    """
    check_pretrained(parent)
    if analysis != "similarity" and not parent.recipe.model.has_feed_forward:
        raise BadInput(Problem(f"{NO_FEED_FORWARD}, whose {analysis} this measures", parent.id))
    if analysis in ("activity", "units") and has_custom_block(parent.recipe.model):
        raise BadInput(Problem("a custom feed-forward block has no separate activation to measure", parent.id))
    has_loss = not has_untrained_head(parent)
    if analysis == "units" and not has_loss:
        message = "has no masked-LM head, and active neurons are defined by the perplexity"
        raise BadInput(Problem(message, parent.id, hint="actbench pretrain --from trains a head"))
    record: EvaluationFacts
    if analysis == "rank":
        if files:
            raise BadInput(Problem("the rank depends only on the weights: no text is read", hint="leave the text out"))
        record = {"kind": "analyze", "analysis": {"name": "rank"}, "data": {"hash": parent.info["data"]["hash"]}}
        return Evaluation(parent, "rank", runs, {"analysis": "rank"}, record, _measure_ranks, reads=(WEIGHTS,))
    length = length or parent.recipe.batch.length
    text = Text(parent, tuple(files or ()), length=length)
    identity = {"analysis": analysis, **text.identity, "sequences": sequences, **text.other_length}
    if analysis == "activity" and not has_loss:
        identity["gradient_norms"] = False  # avoids reusing stored gradient norms of a random head
    record = {"kind": "analyze", "analysis": {"name": analysis, "sequences": sequences}, "data": text.record}

    def measure(model: Bert | Gpt) -> Result:
        available, _ = text.sequences()
        if not len(available):
            raise BadInput(Problem(f"shorter than one sequence of {length} tokens", text.name))
        count = min(sequences, len(available))
        log.info(f"{parent.id}: {analysis} on {count} sequences of {text.name}")
        batches = fixed_batches(available, sequences_per_batch(parent.recipe, length), sequences)
        sample = {"text": text.name, "sequences": count, "tokens": count * length}
        if analysis == "similarity":
            similarities = similarity(model, batches)
            adjacent = np.diagonal(similarities["cosines"], 1)
            return _result({**sample, **similarities}, "mean cosine of adjacent layers", adjacent)
        if analysis == "units":
            found = units(model, list(batches))
            shares = [slot["share_needed"] for slot in found["slots"].values()]
            return _result({**sample, **found}, "mean share of units needed", shares)
        activities = activity(model, batches)
        if not has_loss:
            activities["gradient_norms"] = {}
        dead = [slot["dead_share"] for slot in activities["slots"].values()]
        return _result({**sample, **activities}, "mean share of dead units", dead)

    return Evaluation(parent, analysis, runs, identity, record, measure)


def sequences_per_batch(recipe: Recipe, length: int) -> int:
    """Returns the batch size. A large model gets smaller batches, so that it can be analysed on a laptop."""
    tokens = min(BATCH_TOKENS, BATCH_STATES // (recipe.model.n_layers * recipe.model.d_model))
    return max(1, tokens // length)


def _measure_ranks(model: Bert | Gpt) -> Result:
    slots = model_ranks(model)
    relative = [ranks["effective_rank_share"] for matrices in slots.values() for ranks in matrices.values()]
    return _result(RankFindings(slots=slots), "mean effective rank over full rank", relative)


def _result(results: Mapping[str, object], headline: str, values: Iterable[float]) -> Result:
    """Stores the results, with the mean of `values` as the number that a list of runs shows."""
    mean = fmean(values)
    if not math.isfinite(mean):
        raise RunFailed(f"the {headline} is not finite")
    return Result({"headline": {"metric": headline, "value": mean}}, files={FINDINGS: results})


@torch.no_grad()
def similarity(model: Bert | Gpt, batches: Iterable[Batch]) -> SimilarityFindings:
    """Returns `cosines` (S, S) between a token's hidden states at two depths, averaged over tokens. Dropout is off."""
    states: list[Tensor] = []
    device = next(model.parameters()).device
    total, tokens = torch.zeros((), dtype=torch.float64), 0
    model.eval()
    with ExitStack() as hooks, torch.compiler.set_stance("force_eager"):
        hooks.enter_context(model.layers[0].register_forward_pre_hook(lambda _, inputs: states.append(inputs[0])))
        for layer in model.layers:
            hooks.enter_context(layer.register_forward_hook(lambda _, inputs, output: states.append(output)))
        for batch in batches:
            states.clear()
            model.encode(**{key: batch[key].to(device) for key in ("tokens", "documents") if key in batch})
            total = total + cosines(torch.stack([state.flatten(0, -2) for state in states])).cpu()
            tokens += batch["tokens"].numel()
    return {"cosines": (total / tokens).clamp(-1, 1).tolist()}  # rounding may exceed this range


def cosines(states: Tensor) -> Tensor:
    """(S, N, D) -> (S, S) in fp64: the cosine of each pair of states, summed over tokens. A zero state gives 0."""
    unit = F.normalize(states.float(), dim=-1)
    return to_float64(torch.einsum("ind,jnd->ij", unit, unit))


def activity(model: Bert | Gpt, batches: Iterable[Batch]) -> ActivityFindings:
    """Returns the statistics of each activation's inputs and outputs, and each layer's gradient norms.

    A unit is dead if, for every token, its output is 0 and no gradient flows to its inputs. It is weak if the RMS of
    its outputs is at most WEAK times the RMS over all the activation's units. Dead units are weak too.

    The gradients are those of the mean loss over the batches, with respect to a block's weights. Dropout is off.
    Activations that are never called, such as that of BERT's pooler, are omitted.
    """
    device = next(model.parameters()).device
    observed = {slot: _Statistics(activation) for slot, activation in activation_slots(model).items()}
    model.eval()
    model.zero_grad(set_to_none=True)
    tokens = 0
    with ExitStack() as hooks, torch.enable_grad(), torch.compiler.set_stance("force_eager"):
        for stats in observed.values():
            hooks.enter_context(stats.hook)
        for batch in batches:
            count = batch["targets"].numel()
            loss = model(**{key: value.to(device) for key, value in batch.items()})
            (loss * count).backward()
            tokens += count
    norms = gradient_norms(model, tokens)
    model.zero_grad(set_to_none=True)
    slots: dict[str, list[_Statistics]] = {}
    for name, stats in observed.items():
        if stats.rows:
            slots.setdefault(recipe_slot(name), []).append(stats)  # several, if each expert has its own activation
    edges = torch.linspace(-LIMIT, LIMIT, BINS + 1).tolist()
    facts = {slot: _facts(group) for slot, group in slots.items()}
    return {"slots": facts, "gradient_norms": norms, "edges": edges, "scored_tokens": tokens}


def gradient_norms(model: nn.Module, tokens: int) -> dict[str, GradientNorms]:
    """Returns three gradient L2 norms per layer, divided by `tokens`: whole block, feed-forward and attention."""
    squares: dict[str, dict[str, float]] = {}
    for name, parameter in model.named_parameters():
        if name.startswith("layers.") and parameter.grad is not None:
            _, number, part, *_ = name.split(".")
            layer = squares.setdefault(f"layers.{number}", {"block": 0.0, "feed_forward": 0.0, "attention": 0.0})
            for key in {"block", part} & layer.keys():
                layer[key] += to_float64(parameter.grad).square().sum().item()
    norms = {}
    for name, layer in squares.items():
        norms[name] = GradientNorms(
            block=math.sqrt(layer["block"]) / tokens,
            feed_forward=math.sqrt(layer["feed_forward"]) / tokens,
            attention=math.sqrt(layer["attention"]) / tokens,
        )
    return norms


class _Statistics:
    """Accumulates statistics of an activation of F units over all its rows, in the forward and backward passes."""

    def __init__(self, activation: Activation):
        self.rows = 0
        self.inputs = self.outputs = torch.zeros(6 + BINS, dtype=torch.float64)
        self.squares = torch.tensor(0.0, dtype=torch.float64)  # broadcasts to (F,) on first use, as do the next two
        self.has_output = self.has_gradient = torch.tensor(False)
        self.hook = activation.register_forward_hook(self._forward)

    def _forward(self, module: nn.Module, inputs: tuple[Tensor, ...], output: Tensor) -> None:
        outputs = to_float64_device(output.detach()).float().flatten(0, -2)  # (R, F)
        self.rows += len(outputs)
        self.has_output = (outputs != 0).any(0) | self.has_output
        self.squares = outputs.double().square().sum(0) + self.squares
        self.inputs = self.inputs + _sums(to_float64_device(inputs[0].detach()).float())
        self.outputs = self.outputs + _sums(outputs)
        for x in inputs:
            x.register_hook(self._backward)

    def _backward(self, gradient: Tensor) -> None:
        self.has_gradient = to_float64_device((gradient != 0).flatten(0, -2).any(0)) | self.has_gradient


def _sums(x: Tensor) -> Tensor:
    """Returns statistics of `x` that can be summed over batches, as one vector (6 + BINS,).

    The layout is [count, zeros, count below the histogram's range, count above it, sum, sum of squares, *histogram].
    """
    exact, inside = x.double(), x[(x >= -LIMIT) & (x < LIMIT)]
    sums = [(x == 0).sum(), (x < -LIMIT).sum(), (x >= LIMIT).sum(), exact.sum(), exact.square().sum()]
    counts = [torch.tensor([x.numel()]), torch.stack([value.double() for value in sums]).cpu()]
    return torch.cat([*counts, torch.histc(inside, BINS, -LIMIT, LIMIT).double().cpu()])


def _facts(observed: list[_Statistics]) -> SlotActivity:
    """Returns one layer's statistics. With several experts, dead and weak fractions are means weighted by row count."""
    rows = sum(stats.rows for stats in observed)
    dead = weak = 0.0
    for stats in observed:
        is_dead = ~(stats.has_output | stats.has_gradient)  # (F,)
        is_weak = stats.squares <= WEAK**2 * stats.squares.mean()
        dead += is_dead.double().mean().item() * stats.rows
        weak += is_weak.double().mean().item() * stats.rows
    inputs, _ = _distribution([stats.inputs for stats in observed])
    outputs, zero_share = _distribution([stats.outputs for stats in observed])
    return {
        "units": observed[0].squares.numel(),
        "rows": rows,
        "dead_share": dead / rows,
        "weak_share": weak / rows,
        "zero_share": zero_share,
        "inputs": inputs,
        "outputs": outputs,
    }


def _distribution(sums: list[Tensor]) -> tuple[Distribution, float]:
    """Combines the results of `_sums` into the values' distribution and their fraction of zeros."""
    total = torch.stack(sums).sum(0)
    _, zeros, below, above, mean, mean_square, *histogram = (total / total[0]).tolist()
    sd = math.sqrt(max(0.0, mean_square - mean**2))
    return {"mean": mean, "sd": sd, "below": below, "above": above, "fractions": histogram}, zeros
