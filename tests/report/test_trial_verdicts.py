"""What `actbench try` says of a function: its verdicts, the next step, and whether a difference holds."""

from dataclasses import replace

import pytest

from actbench.activations.base import UNSCALED, Scale
from actbench.analysis.comparisons import compare
from actbench.analysis.statistics import corrected, paired_difference
from actbench.report.trial.advice import conclusion, next_step
from actbench.report.trial.result import Result
from actbench.report.trial.table import tables, thorough_table
from support import fake_runs

NOISE = (1.0, -1.2, 0.8, -0.9, 1.1, -0.8)
SETTINGS = ("at its best rate", "at 4 times the tokens", "at twice the width", "with Muon")


def difference(mean, noise=0.002, pairs=6):
    treatment = {seed: mean + noise * each for seed, each in enumerate(NOISE[:pairs])}
    (tested,) = corrected([paired_difference(treatment, dict.fromkeys(range(6), 0.0))])
    return replace(tested, margin=0.01)


@pytest.fixture(scope="module")
def result(tmp_path_factory):
    """Makes SiLU's result from its two differences."""
    runs = fake_runs.over_seeds(tmp_path_factory.mktemp("runs"), {"gelu": [4.0], "silu": [4.1]})
    _, silu = compare(runs, "gelu").pretraining
    facts = {"model": "m", "text": "silu", "variant": silu.variant, "matched": silu.variant, "loss": silu.value}
    facts |= {"is_baseline": False, "is_baseline_in_disguise": False, "caveat": "", "times_fewer_tokens": None}

    def make(written, matched, setting=""):
        scale = {"scale": Scale(1.722, 0.5789), "baseline_scale": UNSCALED}
        return Result(**facts, **scale, setting=setting, as_written=written, at_matched_scale=matched)

    return make


@pytest.mark.parametrize(
    ("written", "matched", "verdict", "advice"),
    [
        ((0.04,), (0.004,), "level with gelu once scaled: use 0.579 f(1.72x)", "gains nothing"),
        ((-0.03,), (-0.03,), "better either way", "Keep it, and see whether that holds: THOROUGH"),
        ((0.03,), (-0.03,), "better than gelu once scaled: use 0.579 f(1.72x)", "Keep it, but use 0.579 f(1.72x)"),
        ((-0.03,), (0.0,), "better as written, level once scaled", "may be due to its scale"),
        ((0.03,), (0.03,), "worse either way", "so by its shape"),
        ((0.066,), (0.012,), "worse either way", "by its scale: use 0.579 f(1.72x). Its shape still costs 0.012"),
        ((0.0,), (0.03,), "level as written, worse once scaled", "Change the function"),
        ((0.03,), (-0.015, 0.02), "worse as written, not shown once scaled", "About 19 seeds would tell: 19 SEEDS"),
        ((0.03, 0.002, 3), (0.03, 0.002, 3), "too few seeds", "6 SEEDS"),
    ],
)
def test_the_verdict_tells_scale_from_shape_and_the_next_step_follows(result, written, matched, verdict, advice):
    row = result(difference(*written), difference(*matched))
    assert row.verdict("gelu") == verdict and advice in next_step(row, "gelu", "THOROUGH", "{} SEEDS".format)
    assert row.facts()["matched"]["verdict"] in ("better", "worse", "level", "not shown")


def test_a_function_whose_scale_could_not_be_matched_is_not_blamed_for_its_shape(result):
    unmatched = replace(result(difference(0.03), difference(0.03)), caveat="no input scale")
    assert "could not be matched in full" in next_step(unmatched, "gelu", "THOROUGH", str)


def test_at_80_columns_an_interval_stays_on_its_line(result):
    row = result(difference(0.04), difference(0.004), SETTINGS[1])
    for table in (*tables([row], "gelu", 0.01), thorough_table([row], "gelu", 0.01)):
        assert "+0.040 [+0.038, +0.042]  +0.004 [+0.002, +0.006]" in table.to_text(80)


def test_the_table_has_both_intervals_and_names_what_failed(result):
    (table,) = tables([result(difference(0.04), difference(0.004, pairs=5))], "gelu", 0.01, ["silu-s5"])
    text = table.to_markdown()
    assert r"| silu | +0.040 \[+0.038, +0.042\] | +0.004 \[+0.002, +0.007\] |" in text
    assert "(5 pairs)" in text and "Failed and left out: silu-s5" in text and "silu: c = 0.579, k = 1.72" in text


def test_a_script_learns_how_many_seeds_would_decide(result):
    row = result(difference(-0.015, 0.02), difference(0.004)).facts()
    assert row["verdict"] == "not shown; needs about 19 seeds" and row["p"] > 0.05


@pytest.mark.parametrize(
    ("differences", "trend", "words"),
    [
        ([(-0.03,), (-0.031,), (-0.029,), (-0.03,)], "holds", "at twice the width and with Muon. It is worth testing"),
        ([(-0.03,), (-0.004,), (-0.03,), (-0.03,)], "fades", "fades at 4 times the tokens: better"),
        ([(0.06,), (0.06,), (0.02,), (0.09,)], "fades", "It may catch up"),
        ([(-0.03,), (-0.03,), (-0.06,), (-0.03,)], "grows", "grows at twice the width"),
        ([(0.0,), (0.0,), (0.0,), (-0.03,)], "grows", "better with Muon"),
        ([(-0.03,), (0.0,), (-0.03,), (0.03,)], "reverses", "worse with Muon. So it depends"),
        ([(0.0,), (0.0,), (0.0,), (0.0,)], "holds", "No setting shows a gain"),
        ([(-0.03,), (-0.03,), (-0.03,), (-0.05, 0.06)], "holds", "not shown with Muon"),  # noise is no fading
        ([(-0.04, 0.045), (-0.013,), (-0.013,), (0.0,)], "holds", "not shown at its best rate"),  # nor is it growth
        ([(0.0, 0.05)] * 4, None, "undecided in every setting"),
    ],
)
def test_a_thorough_trial_says_whether_the_difference_holds(result, differences, trend, words):
    by_setting = zip(differences, SETTINGS, strict=True)
    results = [result(difference(0.05), difference(*numbers), title) for numbers, title in by_setting]
    concluded = conclusion(results, "gelu", 4)
    assert concluded.trend == trend and words in concluded.sentence
    assert conclusion(results[:3], "gelu", 4).trend is None
