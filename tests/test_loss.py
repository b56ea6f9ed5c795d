"""The chunked cross-entropy equals the plain one, in value and gradient."""

from unittest.mock import Mock

import pytest
import torch
from torch.nn import functional as F

from actbench.nn.loss import CrossEntropy

N, D, V = 75, 8, 50  # 32 rows at a time, and a remainder


def inputs():
    """Hidden states, targets, weight and bias."""
    torch.manual_seed(0)
    hidden, weight, bias = (torch.randn(shape, requires_grad=True) for shape in ((N, D), (V, D), (V,)))
    return hidden, torch.randint(V, (N,)), weight, bias


@pytest.mark.parametrize(("bf16", "tolerance"), [(False, 1e-6), (True, 2e-2)])
def test_value_and_gradients_are_the_plain_ones(bf16, tolerance):
    hidden, targets, weight, bias = inputs()
    expected = F.cross_entropy(F.linear(hidden, weight, bias), targets)
    with torch.autocast("cpu", torch.bfloat16, enabled=bf16):
        loss = CrossEntropy()(hidden, targets, weight, bias)
    torch.testing.assert_close(loss, expected, rtol=tolerance, atol=0)
    gradients, plain = (torch.autograd.grad(3 * value, [hidden, weight, bias]) for value in (loss, expected))
    for gradient, other in zip(gradients, plain, strict=True):
        assert (gradient - other).norm() <= tolerance * other.norm()
    # A row's gradients add up to 0. If the bias summed them in bf16, the targets' would all be off the same way.
    assert gradients[-1].sum().abs() < 3e-6


@pytest.mark.parametrize("gradients", [True, False])
def test_no_product_makes_all_logits(gradients, monkeypatch):
    monkeypatch.setattr("actbench.nn.loss.MAX_LOGITS", 10 * V)
    monkeypatch.setattr(F, "linear", linear := Mock(wraps=F.linear))
    with torch.set_grad_enabled(gradients):
        CrossEntropy()(*inputs())
    rows = [len(call.args[0]) for call in linear.call_args_list if call.args[1].shape == (V, D)]
    assert sum(rows) == N and max(rows) == 10
