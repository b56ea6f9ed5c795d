"""A verdict can be read off its interval, and each question is a family of tests of its own."""

import json
from datetime import UTC, datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from actbench.analysis.claims import judge
from actbench.analysis.plan import Claim, Statement, StudyPlan
from actbench.analysis.results import compare_runs
from actbench.report.answers import sentence
from support import fake_runs
from support.commands import command
from support.rows import family_of

NOISE = (1.0, -1.2, 0.8, -0.9, 1.1, -0.8)  # its mean is 0, and its standard deviation 1.07


def losses(shift, noise):
    return [4.0 + shift + noise * each for each in NOISE]


@settings(derandomize=True, max_examples=25, deadline=None)
@given(st.lists(st.floats(-3, 3), min_size=1, max_size=6))
def test_an_interval_excludes_zero_exactly_if_the_difference_is_significant(shifts):
    for difference in family_of(*([shift + noise for noise in NOISE] for shift in shifts)):
        low, high = difference.interval
        assert (difference.holm_p <= 0.05) == (not low <= 0 <= high)
        assert low <= difference.interval_95[0] + 1e-9 and difference.tests == len(shifts)


def test_an_interval_that_excludes_zero_is_never_equivalent(tmp_path):
    by_name = {"gelu": [4.0] * 6, "silu": losses(0.003, 0.001), "mish": losses(0, 0.02), "relu": losses(0.011, 0.002)}
    runs = fake_runs.over_seeds(tmp_path, {**by_name, "elu": losses(0, 0.001), "tanh": [4.0] * 6})

    def verdicts(**options):
        found = compare_runs(runs, "gelu", StudyPlan(**options)).pretraining
        return {each.activation: (each.verdict, each.is_below_margin) for each in found}

    assert verdicts() == {
        "elu": ("level", False),
        "mish": ("not shown", False),
        "relu": ("worse", False),
        "silu": ("worse", True),
        "tanh": ("level", False),
    }
    assert verdicts(margin=0.002)["silu"] == ("worse", False) and verdicts(margin=0.05)["mish"] == ("level", False)
    elu, mish, relu, silu, *_ = map(sentence, compare_runs(runs, "gelu").pretraining)
    assert elu.startswith("elu is equivalent to gelu, within ±0.005 nats")
    assert mish.endswith("(95% CI −0.0277 to +0.0277; 6 paired seeds). Any gain is at most 2.7% in perplexity.")
    assert relu.startswith("relu is worse than gelu: Δ = +0.0110 nats") and "by less than the margin" in silu
    printed = command("runs", "test", "--runs", tmp_path, "--margin", 0.05, "--json").stdout
    assert {row["activation"]: row["verdict"] for row in json.loads(printed)["tables"][-1]["rows"]}["mish"] == "level"
    assert "not a positive number" in command("runs", "test", "--runs", tmp_path, "--margin", 0, check=2).stderr


def test_each_model_is_corrected_alone(tmp_path):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [4.0] * 6, "raf": losses(-0.012, 0.01)}, name="one")
    others = {"gelu": [4.0] * 6, "relu": losses(0.001, 0.02), "silu": losses(0.002, 0.02)}
    runs += fake_runs.over_seeds(tmp_path, others, name="two", layers=2)
    differences = {c.activation: c for c in compare_runs(runs, "gelu").pretraining}
    assert (differences["raf"].tests, differences["raf"].verdict, differences["relu"].tests) == (1, "better", 2)


@pytest.mark.parametrize(("finished", "tests", "verdict"), [(0, 1, "supported"), (18, 2, "not supported")])
def test_a_claim_is_a_family_of_its_own_only_if_it_was_stated_before_the_runs(tmp_path, finished, tests, verdict):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": [4.0] * 6, "raf": losses(-0.012, 0.01), "relu": losses(0, 0.02)})
    claim = Claim(text="RAF is better.", activation="raf")
    statement = Statement(time=datetime.now(UTC), finished=finished, baseline="gelu", claim=claim)
    results = compare_runs(runs, "gelu", StudyPlan(claims=(claim,), statements=(statement,)))
    (judgement,) = judge(claim, results)
    assert (judgement.verdict, judgement.comparison.tests) == (verdict, tests)
    assert (judgement.comparison.interval[1] < 0) == (verdict == "supported")
