"""Cross-entropy over a large vocabulary, without materialising all logits at once.

A batch's logits are many times larger than anything else in a small model, and each pass over them goes through main
memory. So the loss and its gradient are computed together, a few rows at a time (as in Liger-Kernel's fused linear
cross-entropy, Hsu et al. 2024, arXiv 2410.10989).

Shapes: N tokens, D model width, V vocabulary, R rows taken at a time.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable
from torch.nn import functional as F

MAX_LOGITS = 1 << 26  # per chunk: 128 MB in bf16
ALIGNMENT = {"cuda": 64}  # by device: its fastest matmul kernels need sizes that are multiples of this


class CrossEntropy(nn.Module):
    """The mean negative log-likelihood of target ids under softmax(hidden weight' + bias)."""

    def __init__(self) -> None:
        super().__init__()
        self.part = CrossEntropyChunk()

    def forward(self, hidden: Tensor, targets: Tensor, weight: Tensor, bias: Tensor | None) -> Tensor:
        """`hidden` (N, D), `targets` (N,), `weight` (V, D), `bias` (V,) -> nats, in fp32; not twice differentiable.

        Matrix products follow autocast.
        """
        weight, bias = _padded(weight, bias)
        if torch.is_grad_enabled():
            return _WithGradient.apply(self.part, hidden, targets, weight, bias)
        nats = [
            F.cross_entropy(F.linear(rows, weight, bias).float(), row_targets, reduction="sum")
            for rows, row_targets in _chunks(hidden, weight, targets)
        ]
        return torch.stack(nats).sum() / len(targets)


def _padded(weight: Tensor, bias: Tensor | None) -> tuple[Tensor, Tensor | None]:
    """Pads the vocabulary to the device's ALIGNMENT. The added tokens have a logit of -inf, so they change no loss."""
    n_added = -len(weight) % ALIGNMENT.get(weight.device.type, 1)
    if not n_added:
        return weight, bias
    if bias is None:
        bias = weight.new_zeros(len(weight))
    return F.pad(weight, (0, 0, 0, n_added)), F.pad(bias, (0, n_added), value=-torch.inf)


class Gradients(NamedTuple):
    """Gradients of the loss with respect to the hidden states (R, D), the weight (V, D) and any bias (V,)."""

    hidden: Tensor
    weight: Tensor
    bias: Tensor | None


class CrossEntropyChunk(nn.Module):
    """Computes a chunk's summed loss times `scale`, and its gradients. It is a module so it can be compiled alone."""

    def forward(
        self, hidden: Tensor, targets: Tensor, weight: Tensor, bias: Tensor | None, scale: float, into: Gradients
    ) -> Tensor:
        """`hidden` (R, D), `targets` (R,) -> the loss. Overwrites `into.hidden` and accumulates the other gradients.

        Each exponential is computed once, for both the normaliser and the gradient. Accumulating the weight's gradient
        here saves a pass through memory.
        """
        product, target_index = F.linear(hidden, weight, bias), targets[:, None]
        dtype, logits = product.dtype, product.float()
        largest, target_logits = logits.amax(-1, keepdim=True), logits.gather(-1, target_index)
        exponentials = (logits - largest).exp_()
        del product, logits  # frees their memory in eager mode
        normaliser = exponentials.sum(-1, keepdim=True)
        nats = (normaliser.log() + largest - target_logits).sum()
        # A logit's gradient is its scaled probability, minus `scale` for the target. The targets' gradients are
        # scattered in, because comparing every logit's index with the target would take a third of the time spent
        # between the matmuls.
        probabilities = exponentials.mul_(scale / normaliser)
        if into.bias is not None:
            into.bias.add_(probabilities.sum(0)).index_add_(0, targets, torch.full_like(target_logits[:, 0], -scale))
        d_targets = (target_logits - largest).exp() * (scale / normaliser) - scale
        d_logits = probabilities.to(dtype).scatter_(-1, target_index, d_targets.to(dtype))  # cast once, not per matmul
        into.hidden.copy_(F.linear(d_logits, weight.t()))
        into.weight.add_(F.linear(d_logits.t(), hidden.t()))
        return nats * scale


class _WithGradient(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, part: CrossEntropyChunk, hidden: Tensor, targets: Tensor, weight: Tensor, bias: Tensor | None
    ) -> Tensor:
        d_bias = torch.zeros_like(bias) if bias is not None and ctx.needs_input_grad[4] else None
        into = Gradients(torch.empty_like(hidden), torch.zeros_like(weight), d_bias)
        loss = torch.zeros((), device=hidden.device)
        device = hidden.device.type
        if torch.is_autocast_enabled(device):  # cast once for all chunks
            weight = weight.to(torch.get_autocast_dtype(device))
        for rows, row_targets, d_rows in _chunks(hidden, weight, targets, into.hidden):
            # Not `+=`: torch 2.11 compiles a zero gradient for a result that was changed in place (pytorch#180642).
            loss = loss + part(rows, row_targets, weight, bias, 1 / len(targets), into._replace(hidden=d_rows))
        ctx.save_for_backward(*into)
        return loss

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad: Tensor) -> tuple[Tensor | None, ...]:
        d_hidden, d_weight, d_bias = (None if saved is None else saved * grad for saved in ctx.saved_tensors)
        return None, d_hidden, None, d_weight, d_bias


def _chunks(hidden: Tensor, weight: Tensor, *others: Tensor) -> Iterator[tuple[Tensor, ...]]:
    """Splits `hidden` (N, D) and the other tensors into chunks of rows; `weight` is (V, D).

    A chunk has 4 D rows, capped at MAX_LOGITS logits. With fewer rows, accumulating the weight gradient would cost as
    much as the logits. torch.compile would trace each chunk separately, so under compilation the chunks are as large as
    the cap allows.
    """
    rows = max(1, MAX_LOGITS // len(weight))
    if not torch.compiler.is_compiling():
        rows = min(rows, 4 * hidden.shape[-1])
    return zip(*(x.split(rows) for x in (hidden, *others)), strict=True)
