"""Activations in disguise, for the study `controls`. They hide c and k from actbench, which has to find them again."""

from torch import Tensor

from actbench.activations import Activation, create


class Disguised(Activation):
    """c f(k x), where f is the built-in `function`."""

    def __init__(self, function: str = "gelu", c: float = 1.0, k: float = 1.0):
        super().__init__()
        self.original, self.c, self.k = create(function), c, k

    def compute(self, x: Tensor, *value: Tensor) -> Tensor:
        return self.c * self.original.compute(self.k * x, *value)


class DisguisedSwiGLU(Disguised):
    """c SiLU(k g) v."""

    gated = True

    def __init__(self, c: float = 1.0, k: float = 1.0):
        super().__init__("swiglu", c, k)
