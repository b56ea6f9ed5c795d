"""What is said of an early lead, once the same seeds have been trained for longer."""

import re

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.gain_retention import gain_retention
from actbench.analysis.plan import StudyPlan
from actbench.analysis.results import compare_runs
from actbench.report.ending import further_answers
from support import fake_runs
from support.rows import comparison_of


def test_the_interval_ends_where_a_t_test_rejects_the_ratio():
    random = np.random.default_rng(0)
    early = random.normal(-0.03, 0.008, 6)
    late = 0.3 * early + random.normal(0, 0.004, 6)
    low, high = gain_retention(comparison_of(early), comparison_of(late)).interval
    assert low < late.mean() / early.mean() < high
    for ratio in (low, high):
        assert stats.ttest_1samp(late - ratio * early, 0).pvalue == pytest.approx(0.05)


def notes_on(root, early, late, early_layers=1):
    runs = []
    for name, steps, layers, gain in (("short", 5, early_layers, early), ("long", 10, 1, late)):
        losses = {"gelu": [5.0] * 6, "raf": [5 + gain + noise / 10 for noise in fake_runs.NOISE]}
        runs += fake_runs.over_seeds(root, losses, name=name, layers=layers, steps=steps)
    return " ".join(further_answers(compare_runs(runs, "gelu", StudyPlan(first_looks={"long": "short"}))))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("early", "late", "words"),
    [
        (
            -0.04,
            -0.01,
            r"In the 5-step runs, raf's loss is 0.040 nats lower than gelu's. "
            r"After the 10 steps of .+, 25% of that gain remains \(95% CI 23% to 27%\)",
        ),
        (-0.04, 0.01, r"none of that gain remains \(−25%"),
        (-0.04, 0.0003, r"the gain is −1% of its early size \(95% CI −\d% to \d%\)"),  # some may remain
        (-0.04, -0.08, "the gain is 200%"),
        (0.04, -0.01, r"5-step runs, raf minus gelu is \+0.040 .* After the 10 steps of .+, it is −0.010 "),
    ],
)
def test_only_a_sure_early_lead_has_a_share_that_is_left(tmp_path, early, late, words):
    notes = notes_on(tmp_path, early, late)
    assert re.search(words, notes) and "An early gain may fade" not in notes


def test_another_model_is_no_first_look(tmp_path):
    notes = notes_on(tmp_path, -0.04, -0.01, early_layers=2)
    assert "An early gain may fade" in notes and "that gain remains" not in notes
