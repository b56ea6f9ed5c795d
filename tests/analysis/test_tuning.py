"""A grid whose best point is at an edge is recognised from its run folders."""

import pytest

from actbench.analysis.grids import GRID_SEED
from actbench.analysis.tuning import Grids
from actbench.config.optimizer import COEFFICIENT_LR_KEY
from support import fake_runs


@pytest.mark.parametrize(
    ("best", "at_edge"),
    [
        ((2e-3, 0.02), None),
        ((4e-3, 0.02), ("optimizer.lr", 4e-3)),
        ((2e-3, 0.01), (COEFFICIENT_LR_KEY, 0.01)),
        ((2e-3, 0.04), (COEFFICIENT_LR_KEY, 0.04)),
    ],
)
def test_either_learning_rate_can_be_at_an_edge(tmp_path, best, at_edge):
    runs = []
    for lr, coefficient_lr in [(1e-3, 0.02), (2e-3, 0.02), (4e-3, 0.02), (2e-3, 0.01), (2e-3, 0.04)]:
        recipe = {"optimizer": {"lr": lr, "activation": {"lr": coefficient_lr}}}
        loss = 4.0 if (lr, coefficient_lr) == best else 5.0
        runs.append(fake_runs.pretrain(tmp_path, "raf", GRID_SEED, loss=loss, recipe=recipe))
    assert Grids(runs, [COEFFICIENT_LR_KEY]).lr_at_edge(runs[0]) == at_edge
