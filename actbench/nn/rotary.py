"""Rotary position embedding.

Shapes: B batch, H heads, T time, C width of a head.
"""

import torch
from torch import Tensor, nn


class Rotary(nn.Module):
    """Rotary position embedding (Su et al. 2021, arXiv 2104.09864), in LLaMA's rotate-half layout."""

    cos: Tensor
    sin: Tensor

    def __init__(self, d_head: int, length: int, theta: float):
        super().__init__()
        # A model on the meta device is built only to count parameters, and arithmetic there would import the compiler.
        if torch.get_default_device().type == "meta":
            length = 0
        positions = torch.arange(length, dtype=torch.float64, device="cpu")
        channels = torch.arange(0, d_head, 2, dtype=torch.float64, device="cpu")
        self.frequency = theta ** (-channels / d_head)  # (C/2,), highest first
        angle = torch.outer(positions, self.frequency)  # (T, C/2)
        cos, sin = angle.cos().float(), angle.sin().float()
        self.register_buffer("cos", torch.cat((cos, cos), dim=-1), persistent=False)  # (T, C)
        self.register_buffer("sin", torch.cat((-sin, sin), dim=-1), persistent=False)

    def forward(self, x: Tensor, positions: Tensor | None = None) -> Tensor:
        """Rotates x (B, H, T, C) by its positions: 0 to T - 1, or the given `positions` (B, T)."""
        if positions is None:
            cos, sin = self.cos[: x.shape[-2]], self.sin[: x.shape[-2]]
        else:
            cos, sin = self.cos[positions][:, None], self.sin[positions][:, None]
        half = x.shape[-1] // 2
        if torch.compiler.is_compiling():
            first, second = x.float().chunk(2, dim=-1)
            cos, sin = cos[..., half:], sin[..., half:]
            return torch.cat((first * cos - second * sin, second * cos + first * sin), dim=-1).to(x.dtype)
        # Bit-identical to the above, but faster in eager mode, where half a head is too short to be vectorised.
        whole = x.float().contiguous()
        return (whole * cos + whole.roll(half, dims=-1) * sin).to(x.dtype)
