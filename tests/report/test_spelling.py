"""Figures and LaTeX spell activations as their papers do."""

import pytest

from actbench.activations import available, get
from actbench.activations.registry import is_built_in
from actbench.report.spelling import SPELLINGS, spelled


def test_every_built_in_activation_has_a_spelling():
    of_classes = {name: vars(get(name))["spelling"] for name in filter(is_built_in, available())}  # none inherited
    assert of_classes == SPELLINGS, "run `make docs`"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("raf (init=relu) minus gelu", "RAF (init=relu) minus GELU"),
        ("poly_norm, poly_relu, swiglu and relu2.", "PolyNorm, PolyReLU, SwiGLU and ReLU²."),
        ("gpt-gelu: loss minus gelu's", "gpt-gelu: loss minus GELU's"),
        ("gelu (layers 0-1 raf)", "GELU (layers 0-1 RAF)"),
        ("bert-raf-s0 gelu.py:relu my_gelu data/raf", "bert-raf-s0 gelu.py:relu my_gelu data/raf"),
    ],
)
def test_only_a_name_that_stands_alone_is_respelled(text, expected):
    assert spelled(text) == expected
