"""The sentence that `actbench try` makes of an unscaled and a scale-matched row, and the command that it suggests."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from actbench.activations.base import UNSCALED, Scale
from actbench.analysis.compare import compare
from actbench.analysis.rows import Comparison, Observation, Setup
from actbench.analysis.trials import seeds_to_decide
from actbench.trial.advice import advice
from actbench.trial.request import Trial
from actbench.trial.results import Result
from actbench.trial.settings import SHORT_RECIPES

NOISE = (1.0, -1.2, 0.8, -0.9, 1.1, -0.8)
ONE_MODEL = Trial(("silu",), ("gelu", "swiglu"), changes=("seed=10",))
DEFAULT = Trial(("silu",), recipe=SHORT_RECIPES["muon"], has_first_look=True)


def row(mean, noise=0.002, **facts):
    """SiLU against GELU, with a margin of 0.01."""
    setup, observations = Setup("m"), []
    for seed, each in enumerate(NOISE):
        observations.append(Observation(setup=setup, activation="gelu", seed=seed, value=0.0, parameters=100))
        observations.append(Observation(setup=setup, activation="silu", seed=seed, value=mean + noise * each, **facts))
    return compare(observations, [Comparison(setup, "silu", "gelu")], 0.01)[0]


BETTER, SMALL, LEVEL, WORSE, OPEN = row(-0.03), row(-0.004), row(0.0), row(0.03), row(-0.007, 0.01)
DIVERGED = row(0.0, status="diverged")


def result(unscaled, matched, model="m", baseline_scale=UNSCALED, caveat=""):
    return Result(
        model=model,
        label="silu",
        as_written=unscaled,
        at_matched_scale=matched,
        worth=None,
        scaled=Mock(activation="silu", scale=Scale(1.722, 0.5789), caveat=caveat),
        baseline=Mock(scale=baseline_scale, caveat=""),
        observations=(),
        matched_observations=(),
    )


def said(*results, trial=ONE_MODEL):
    return advice(trial, "silu", results, "")


@pytest.mark.parametrize(
    ("unscaled", "matched", "standing", "wins", "sentence"),
    [
        (BETTER, row(-0.02), "better", True, "is better than gelu, both unscaled and scale-matched."),
        (BETTER, BETTER, "better", True, "is better than gelu."),
        (SMALL, row(-0.005), "better", False, "is better than gelu by less than the margin, both unscaled and"),
        (WORSE, BETTER, "better", True, "is worse than gelu when unscaled, and is better than it when scale-matched"),
        (WORSE, LEVEL, "level", False, "is equivalent to it when scale-matched as 0.579 f(1.72x)."),
        (BETTER, LEVEL, "level", False, "is equivalent to it when scale-matched, so its gain is due to scale."),
        (BETTER, OPEN, "not shown", False, "does not differ significantly from it when scale-matched as 0.579"),
        (LEVEL, None, "level", False, "is equivalent to gelu when unscaled."),
        (BETTER, None, "better", False, "is better than gelu when unscaled."),
        (DIVERGED, BETTER, "better", True, "has no verdict against gelu when unscaled, and is better than it"),
        (BETTER, DIVERGED, "runs failed", False, "gets no verdict: silu diverged on 6 of 6 seeds"),
        (row(-0.03, parameters=140), None, "no verdict", False, "gets no verdict: the model with silu has 40.0% more"),
        (None, None, "no verdict", False, "gets no verdict, because it has no run that can be paired"),
    ],
)
def test_the_scale_matched_row_decides(unscaled, matched, standing, wins, sentence):
    both = result(unscaled, matched)
    assert (both.standing, both.wins) == (standing, wins) and sentence in said(both)
    assert ("To test it" in said(both)) == wins


@pytest.mark.parametrize("matched", [BETTER, LEVEL])
def test_a_baseline_that_scale_matching_may_have_weakened_is_neither_beaten_nor_equalled(matched):
    weakened = result(WORSE, matched, baseline_scale=Scale(1, 0.6))
    assert weakened.standing == "worse" and said(weakened).endswith("which may have weakened gelu.")
    assert replace(weakened, as_written=BETTER).wins == (matched is BETTER)


def test_a_win_says_if_the_scale_could_not_be_matched_in_full():
    assert "scale-matched as far as possible." in said(result(BETTER, row(-0.02), caveat="no input scale"))


def test_new_seeds_are_suggested_only_while_a_gain_is_possible():
    assert seeds_to_decide(OPEN) == 43 and seeds_to_decide(row(0.007, 0.01)) is None
    assert seeds_to_decide(BETTER) is None and seeds_to_decide(row(0, 1000)) is None
    assert advice(ONE_MODEL, "silu", [result(OPEN, OPEN)], "--runs here").endswith(
        "actbench try silu --against gelu --recipe femto/gpt --set seed=16 --seeds 43 --runs here"
    )


def test_a_win_leads_to_a_harder_test_on_new_seeds():
    win = result(BETTER, BETTER)
    assert said(win).endswith("--recipe femto/gpt --set seed=16 --thorough --seeds 6")
    assert said(result(WORSE, None), win, trial=DEFAULT) == (
        "silu is better than gelu. To test it in larger models: "
        "actbench try silu --against gelu --recipe femto/gpt-lasting --set seed=6 --ladder --seeds 6"
    )


def test_short_runs_give_no_verdict():
    sentence = said(result(BETTER, BETTER), trial=replace(DEFAULT, quick=True))
    assert sentence.startswith("Short runs cannot show") and sentence.endswith(f"For a verdict: {DEFAULT.command}")


def test_a_gain_must_be_there_in_every_model():
    trial = Trial(("silu",), recipe=Path("nano/bert"), sizes=3)
    results = [result(each, each, model) for model, each in {"a": BETTER, "b": BETTER, "c": LEVEL}.items()]
    assert said(*results, trial=trial) == "In a and b, silu is better than gelu. In c, silu is equivalent to gelu."
    assert "To test it" not in said(*results[:2], trial=trial), "the third model has no result"
