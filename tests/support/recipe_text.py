"""A valid recipe, and helpers that change it and collect its problems."""

import pytest

from actbench.config import load_recipe
from actbench.errors import BadInput

GOOD = """\
name: good
seed: 0
model:
  family: bert
  n_layers: 2
  d_model: 16
  n_heads: 2
  d_ff: 32
  activation: {name: raf, init: relu}
corpus:
  source: builtin
tokenizer:
  vocab_size: 512
batch:
  sequences: 8
budget:
  steps: 10
optimizer:
  lr: 1e-3
"""


def changed(old, new):
    assert GOOD.count(old) == 1
    return GOOD.replace(old, new)


def problems(path, *overrides):
    with pytest.raises(BadInput) as caught:
        load_recipe(path, overrides)
    return caught.value.problems


def the_problem(path, *overrides):
    found = problems(path, *overrides)
    assert len(found) == 1, found
    return found[0]
