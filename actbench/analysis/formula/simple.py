"""Fits one simple function with four constants to the learned functions of all layers and runs."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import torch
from scipy.optimize import least_squares
from torch import Tensor
from torch.nn import functional as F

from actbench.activations.distance import relative_error
from actbench.analysis.formula.learned import Learned

# Each template is both fitted and given to the user as code. In all of them, b shifts the input or bends one side.
FAMILIES = {
    "shifted GELU": "{a} * F.gelu({c} * x + {b}) + {d}",
    "shifted SiLU": "{a} * F.silu({c} * x + {b}) + {d}",
    "piecewise quadratic": "x * ({a} * F.relu(x) + {b} * F.relu(-x) + {c}) + {d}",
    "shifted ReLU²": "{a} * F.relu(x + {b}) ** 2 + {c} * x + {d}",
    "piecewise linear": "{a} * F.relu(x + {b}) + {c} * x + {d}",
    "cubic": "x * (x * ({b} * x + {a}) + {c}) + {d}",
}
CONSTANTS = "abcd"
STARTS = [(1.0, b, c, 0.0) for b in (-1.0, 0.0, 1.0) for c in (1.0, -1.0)]  # several starts, since b has local minima
# Without a limit, the fit can make a GELU imitate a parabola, using constants in the thousands. Such constants nearly
# cancel, so they cannot be rounded.
MAX_CONSTANT = 10.0
DIGITS = 3  # significant digits of each constant; fits to different seeds agree on fewer digits than this


@dataclass(frozen=True)
class Formula:
    """The best fit of one template, as an expression in x. `error` is its `relative_error` with rounded constants."""

    family: str
    expression: str
    error: float

    def at(self, x: Tensor) -> Tensor:
        return evaluate(self.expression, x=x)


def evaluate(expression: str, **names: Any) -> Tensor:
    """Evaluates an expression that this package generated. It uses `eval`, so never pass it a user's text."""
    value: Tensor = eval(expression, {"F": F, "torch": torch}, names)
    return value


def fit_families(layers: Sequence[Learned]) -> list[Formula]:
    """Fits each template by least squares to all layers, each on its own inputs. The best fit comes first."""
    inputs = [layer.x for layer in layers]
    x = torch.cat(inputs)
    y = torch.cat([layer.at(points) for layer, points in zip(layers, inputs, strict=True)])
    formulas = []
    for form, template in FAMILIES.items():
        constants = (f"{value:.{DIGITS}g}" for value in _best_constants(template, x, y))
        expression = template.format(**dict(zip(CONSTANTS, constants, strict=True))).replace("+ -", "- ")
        formulas.append(Formula(form, expression, relative_error(evaluate(expression, x=x), y)))
    return sorted(formulas, key=lambda formula: formula.error)


def _best_constants(template: str, x: Tensor, y: Tensor) -> list[float]:
    expression = template.format(**{name: name for name in CONSTANTS})

    def errors(constants: np.ndarray) -> np.ndarray:
        return (evaluate(expression, x=x, **dict(zip(CONSTANTS, constants.tolist(), strict=True))) - y).numpy()

    limit = MAX_CONSTANT * max(1.0, float(y.std()))
    fits = [least_squares(errors, start, bounds=(-limit, limit)) for start in STARTS]
    # GELU(x) - GELU(-x) is x, so mirrored fits can be equally good. Rounding lets the first start win such a tie.
    best = min(fits, key=lambda fit: float(f"{fit.cost:.4g}"))
    return list(best.x)
