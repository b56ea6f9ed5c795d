"""Fixed element-wise functions. torch's kernels for them compute in fp32 internally, whatever the input's dtype."""

from typing import Literal

import torch
from pydantic import PositiveFloat
from torch import Tensor
from torch.nn import functional as F

from actbench.activations.base import Activation
from actbench.activations.plain_code import Code
from actbench.activations.registry import register


@register("relu")
class ReLU(Activation):
    """The positive part of x."""

    spelling = "ReLU"
    formula = r"\max(0, x)"
    source = "Nair & Hinton 2010, Rectified Linear Units Improve Restricted Boltzmann Machines, ICML"
    native_low_precision = True

    def compute(self, x: Tensor) -> Tensor:
        return F.relu(x)

    def plain_formula(self, x: str, code: Code) -> str:
        return f"F.relu({x})"


@register("leaky_relu")
class LeakyReLU(Activation):
    """x where it is positive, else `slope` times x."""

    spelling = "Leaky ReLU"
    formula = r"\max(0, x) + s \min(0, x)"
    source = "Maas, Hannun & Ng 2013, Rectifier Nonlinearities Improve Neural Network Acoustic Models, ICML workshop"
    native_low_precision = True

    def __init__(self, slope: float = 0.01):
        super().__init__()
        self.slope = slope

    def compute(self, x: Tensor) -> Tensor:
        return F.leaky_relu(x, self.slope)


@register("relu2")
class ReLU2(Activation):
    """The square of ReLU."""

    spelling = "ReLU²"
    formula = r"\max(0, x)^2"
    source = "So et al. 2021, Primer: Searching for Efficient Transformers for Language Modeling, arXiv 2109.08668"

    def compute(self, x: Tensor) -> Tensor:
        return F.relu(x).square()

    def plain_formula(self, x: str, code: Code) -> str:
        return f"F.relu({x}) ** 2"


@register("leaky_relu2")
class LeakyReLU2(Activation):
    """The square of a leaky ReLU of slope 1/2: unlike ReLU^2, it keeps a gradient below zero."""

    spelling = "Leaky ReLU²"
    formula = r"(\max(0, x) + s \min(0, x))^2"
    source = "ReLU^2 (So et al. 2021, arXiv 2109.08668) with a leaky ReLU; no paper proposes it, as far as we know"

    def __init__(self, slope: float = 0.5):
        super().__init__()
        self.slope = slope

    def compute(self, x: Tensor) -> Tensor:
        return F.leaky_relu(x, self.slope).square()


@register("gelu")
class GELU(Activation):
    """x times the standard normal CDF at x, computed exactly or with GPT-2's tanh approximation."""

    spelling = "GELU"
    formula = r"x \Phi(x)"
    source = "Hendrycks & Gimpel 2016, Gaussian Error Linear Units, arXiv 1606.08415"
    native_low_precision = True

    def __init__(self, approximate: Literal["none", "tanh"] = "none"):
        super().__init__()
        self.approximate = approximate

    def compute(self, x: Tensor) -> Tensor:
        return F.gelu(x, approximate=self.approximate)

    def plain_formula(self, x: str, code: Code) -> str:
        return f"F.gelu({x})" if self.approximate == "none" else f'F.gelu({x}, approximate="tanh")'


@register("silu")
class SiLU(Activation):
    """x times its sigmoid, also known as Swish with beta = 1."""

    spelling = "SiLU"
    formula = r"x \sigma(x)"
    source = "Elfwing, Uchibe & Doya 2018, Sigmoid-Weighted Linear Units for Neural Network Function Approximation in \
Reinforcement Learning, arXiv 1702.03118"
    native_low_precision = True

    def compute(self, x: Tensor) -> Tensor:
        return F.silu(x)

    def plain_formula(self, x: str, code: Code) -> str:
        return f"F.silu({x})"


@register("mish")
class Mish(Activation):
    """x times the hyperbolic tangent of its softplus."""

    spelling = "Mish"
    formula = r"x \tanh(\ln(1 + e^x))"
    source = "Misra 2020, Mish: A Self Regularized Non-Monotonic Activation Function, BMVC, arXiv 1908.08681"
    native_low_precision = True

    def compute(self, x: Tensor) -> Tensor:
        return F.mish(x)

    def plain_formula(self, x: str, code: Code) -> str:
        return f"F.mish({x})"


@register("elu")
class ELU(Activation):
    """x where it is positive, else an exponential that saturates at -`alpha`."""

    spelling = "ELU"
    formula = r"\max(0, x) + \alpha \min(0, e^x - 1)"
    source = "Clevert, Unterthiner & Hochreiter 2016, Fast and Accurate Deep Network Learning by Exponential Linear \
Units (ELUs), ICLR, arXiv 1511.07289"
    native_low_precision = True

    def __init__(self, alpha: float = 1.0):
        super().__init__()
        self.alpha = alpha

    def compute(self, x: Tensor) -> Tensor:
        return F.elu(x, self.alpha)


@register("selu")
class SELU(Activation):
    """A scaled ELU that maps standard normal inputs to outputs of mean 0 and variance 1."""

    spelling = "SELU"
    formula = r"1.0507\, (\max(0, x) + 1.6733 \min(0, e^x - 1))"
    source = "Klambauer, Unterthiner, Mayr & Hochreiter 2017, Self-Normalizing Neural Networks, arXiv 1706.02515"
    native_low_precision = True

    def compute(self, x: Tensor) -> Tensor:
        return F.selu(x)


@register("softplus")
class Softplus(Activation):
    """A smooth ReLU, whose derivative is the sigmoid. A larger `beta` brings it closer to ReLU."""

    spelling = "softplus"
    formula = r"\frac{1}{\beta} \ln(1 + e^{\beta x})"
    source = "Dugas et al. 2000, Incorporating Second-Order Functional Knowledge for Better Option Pricing, NIPS"
    native_low_precision = True

    def __init__(self, beta: PositiveFloat = 1.0):
        super().__init__()
        self.beta = beta

    def compute(self, x: Tensor) -> Tensor:
        return F.softplus(x, self.beta)


@register("tanh")
class Tanh(Activation):
    """The hyperbolic tangent, BERT's choice in the pooler."""

    spelling = "tanh"
    formula = r"\tanh(x)"
    source = "LeCun, Bottou, Orr & Müller 1998, Efficient BackProp, Neural Networks: Tricks of the Trade"
    native_low_precision = True

    def compute(self, x: Tensor) -> Tensor:
        return torch.tanh(x)

    def plain_formula(self, x: str, code: Code) -> str:
        return f"torch.tanh({x})"


@register("sigmoid")
class Sigmoid(Activation):
    """The logistic function."""

    spelling = "sigmoid"
    formula = r"\sigma(x) = \frac{1}{1 + e^{-x}}"
    source = "Rumelhart, Hinton & Williams 1986, Learning Representations by Back-Propagating Errors, Nature 323"
    native_low_precision = True

    def compute(self, x: Tensor) -> Tensor:
        return torch.sigmoid(x)

    def plain_formula(self, x: str, code: Code) -> str:
        return f"torch.sigmoid({x})"
