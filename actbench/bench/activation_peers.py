"""Third-party implementations of actbench's activations, measured by `bench activations --peers`."""

from collections.abc import Callable
from importlib import import_module

import torch
from torch import Tensor, nn


class LigerFormula(nn.Module):
    """The formula of Liger-Kernel's LigerPolyNorm in plain PyTorch; its own kernel needs a GPU."""

    def __init__(self) -> None:
        super().__init__()
        self.weight, self.bias = nn.Parameter(torch.full((3,), 1 / 3)), nn.Parameter(torch.zeros(()))

    def forward(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F): w_0 n(x^3) + w_1 n(x^2) + w_2 n(x) + b with n(u) = u rsqrt(mean(u^2) + 1e-6)."""
        u = x.float()
        powers = ((p * torch.rsqrt(p.square().mean(-1, keepdim=True) + 1e-6)) for p in (u**3, u**2, u))
        return (sum(w * p for w, p in zip(self.weight, powers, strict=True)) + self.bias).to(x.dtype)


class RationalActivations(nn.Module):
    """`rational.torch.Rational` (Molina et al. 2020), version A, degrees (5, 4), where that package is installed."""

    def __init__(self) -> None:
        super().__init__()
        package = import_module("rational.torch")
        self.rational = package.Rational(approx_func="gelu", degrees=(5, 4), cuda=False, version="A")

    def forward(self, x: Tensor) -> Tensor:
        """(..., F) -> (..., F), in the input's dtype."""
        return self.rational(x).to(x.dtype)


# Maps actbench's name of an activation to the third-party implementation's table label and class.
PEERS: dict[str, tuple[str, Callable[[], nn.Module]]] = {
    "raf": ("rational-activations", RationalActivations),
    "poly_norm": ("Liger's formula in plain torch", LigerFormula),
}
