"""The learning rate at the vertex of a grid, and that of a larger model."""

import pytest

from actbench.analysis.learning_rates import extrapolated_lr, vertex_lr


@pytest.mark.parametrize(
    ("losses", "rate"),
    [
        ({1: 3.1, 2: 3.0, 4: 3.1}, 2),
        ({1: 3.3, 2: 3.0, 4: 3.1}, 2.38),  # (3.3 - 3.1) / (2 * 0.4) = 1/4 of an octave above
        ({4: 3.0, 2: 3.0, 1: 3.1, 8: 9.0, 16: None}, 2.83),  # only the neighbours count
        ({1: 4.0, 2: 1.0, 16: 4.0}, 4),  # on (log2(rate) - 2)²
        ({1: 3.3, 2: 3.0, 4: None}, 2),
        ({1: 3.0, 2: 3.1, 4: 3.3}, 1),
        ({1: 3.3, 2: 3.1, 4: 3.0}, 4),
        ({1: 3.0, 2: 3.0, 4: 3.0}, 1),
    ],
)
def test_the_vertex_needs_a_loss_on_each_side_of_the_best(losses, rate):
    assert vertex_lr(losses) == rate


@pytest.mark.parametrize(
    ("rates", "rate"),
    [
        ({100: 8e-3, 400: 4e-3}, 2e-3),
        ({400: 4e-3, 100: 8e-3}, 2e-3),
        ({100: 4e-3, 400: 4e-3}, 4e-3),
        ({100: 2e-3, 400: 4e-3}, 4e-3),  # it does not rise
        ({25: 16e-3, 100: 16e-3, 400: 4e-3}, 2e-3),  # the exponent of all three, from the largest one's value
        ({100: 9e-3, 400: 7e-3}, 5.44e-3),
    ],
)
def test_a_larger_model_gets_the_learning_rate_of_a_power_law(rates, rate):
    assert extrapolated_lr(rates, 1600) == rate
