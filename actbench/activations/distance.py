"""The relative error between two functions' values, used for swapped activations and for fitted formulas."""

import torch
from torch import Tensor


@torch.no_grad()
def relative_error(values: Tensor, target: Tensor) -> float:
    """Returns the RMS error divided by the standard deviation of the target, over its finite elements."""
    finite = target.isfinite()  # a model may mask its logits with minus infinity
    values, target = values[finite].float(), target[finite].float()
    difference = (values - target).square().mean().sqrt()
    # If the target is constant, divide by its magnitude; if it is all zero, by 1.
    spread = target.std(correction=0) or target.abs().mean() or 1.0
    return float(difference / spread)
