"""Counts an activation's arithmetic operations per element by tracing a forward pass.

Operations are counted as follows:

- An addition, multiplication, division, comparison, selection, maximum, absolute value, exponential, logarithm, error
  function, hyperbolic tangent or root counts as one operation per output element.
- A sum or mean counts as one operation per input element.
- An integer power counts as the multiplications needed to compute it by repeated squaring.
- A matrix product counts as two operations per multiply-add.
- A fused function counts as the sum of its parts; see FUSED.
- Copies, casts and reshapes are free. Work that does not depend on the input, such as on the coefficients, is free too.
"""

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor

from actbench.activations.base import Activation

ROWS, WIDTH = 2, 256  # wide enough that per-row operations are negligible

FUSED = {  # operations per element
    2: "addcdiv addcmul lerp norm tanhshrink",
    3: "celu elu layer_norm leaky_relu normalize rms_norm softsign",
    4: "hardsigmoid logsumexp sigmoid softplus",
    5: "gelu hardswish log_softmax selu silu softmax",
    6: "logsigmoid mish",
    9: "gelu_tanh",
}
MATMULS = "bmm linear matmul mm mv"
FREE = """
bfloat16 broadcast_to cat chunk clone contiguous detach double expand expand_as flatten flip float gather get
getitem half index_select movedim narrow permute repeat repeat_interleave requires_grad reshape roll select set
setitem split squeeze stack t tensor_split to transpose type unbind unflatten unsqueeze view view_as
"""
CONSTRUCTORS = "empty_like full_like new_empty new_full new_ones new_tensor new_zeros ones_like zeros_like"
COSTS = {name: count for count, names in FUSED.items() for name in names.split()} | dict.fromkeys(FREE.split(), 0)

# These counts must never change: with `ffn_width: matched_flops`, a stored model's width is derived from them at every
# load. The extra operations below keep these activations at the counts that stored models were built with, although
# their formulas need fewer. For the same reason, the `atleast_2d` in the wrapper of a plain function counts as 1.
FORMER_EXTRA = {"raf": 2, "apl": 2, "xielu": 9}


def flops_per_element(activation: Activation, width: int | None = None) -> float:
    """Returns the number of arithmetic operations per output element in one call of `compute`.

    `width` is F; it defaults to the width the activation was built for, else 256. It affects only row-wise functions,
    and only slightly.
    """
    columns = width or activation.block_width or WIDTH
    total = 0

    class Counted(Tensor):
        """Marks tensors that depend on the activation's inputs; PyTorch propagates the subclass to results."""

        @classmethod
        def __torch_function__(
            cls, function: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Any = None
        ) -> Any:
            nonlocal total
            result = super().__torch_function__(function, types, args, kwargs or {})
            name = function.__name__.strip("_")
            if (kwargs or {}).get("approximate") == "tanh":
                name += "_tanh"
            if name in CONSTRUCTORS.split():
                return result.as_subclass(Tensor)
            if isinstance(result, Tensor):
                total += _operations(name, (*args, *(kwargs or {}).values()), result)
            return result

    x = torch.linspace(-2, 2, ROWS * columns).view(ROWS, columns)
    inputs = [x, x.flip(0)] if activation.gated else [x]
    with torch.no_grad(), torch.autocast("cpu", enabled=False):
        activation.compute(*(x.as_subclass(Counted) for x in inputs))
    parts = (part for part in activation.modules() if isinstance(part, Activation))
    return total / x.numel() + sum(FORMER_EXTRA.get(part.name, 0) for part in parts)


def _operations(name: str, args: Sequence[Any], result: Tensor) -> int:
    if name in MATMULS.split():
        return 2 * args[0].shape[-1] * result.numel()
    elements = max(tensor.numel() for tensor in (*args, result) if isinstance(tensor, Tensor))
    if name in ("mul", "rmul") and isinstance(args[1], float) and args[1] == 1:
        return 0
    power = args[1] if name == "pow" else None
    if isinstance(power, int | float) and power >= 1 and power == int(power):
        return elements * (int(power).bit_length() + int(power).bit_count() - 2)
    return elements * COSTS.get(name, 1)
