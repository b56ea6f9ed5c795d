"""A write to a swapped coefficient raises an error, because it would be lost. Reading works as with any tensor."""

import pytest
import torch
from torch import nn

import actbench
from support.faults import refusal


@pytest.fixture
def model():
    model = nn.Sequential(nn.Linear(4, 8), nn.GELU(), nn.Linear(8, 4))
    actbench.swap(model, "raf", from_scratch=True)
    model(torch.ones(2, 4))
    return model


WRITES = {
    "assignment": lambda raf: setattr(raf, "numerator", torch.zeros(6)),
    "a parameter": lambda raf: setattr(raf, "numerator", nn.Parameter(torch.zeros(6))),
    "copy_": lambda raf: raf.numerator.copy_(torch.zeros(6)),
    "data": lambda raf: setattr(raf.numerator, "data", torch.zeros(6)),
    "data.zero_": lambda raf: raf.numerator.data.zero_(),
    "an item": lambda raf: raf.numerator.__setitem__(0, 1.0),
    "a slice": lambda raf: raf.numerator[1:].mul_(2),
    "a view": lambda raf: raf.numerator.flatten().zero_(),
    "nn.init": lambda raf: nn.init.normal_(raf.numerator),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_is_refused(model, write):
    with torch.no_grad():
        assert "load_state_dict" in refusal(write, model[1])


def test_a_coefficient_can_be_read_and_penalised(model):
    assert model[1].numerator.tolist() == model.state_dict()["1.numerator"].tolist()
    assert model[1].numerator.detach().numpy().shape == (6,)
    penalty = model[1].numerator.square().sum()
    penalty *= 2
    penalty.backward()
    (offset,) = model[1].parameters()
    assert type(penalty) is torch.Tensor and offset.grad[:6].tolist() == (4 * model[1].numerator).tolist()


def test_the_remedy_works(model):
    model.load_state_dict(model.state_dict() | {"1.numerator": torch.zeros(6)})
    assert not model[1](torch.randn(5, 8)).any()
