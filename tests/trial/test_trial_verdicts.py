"""What `actbench try` says of a function: its verdicts, the next step, and whether a difference holds."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from actbench.activations.base import UNSCALED, Scale
from actbench.activations.scale import LARGE_INPUTS, NO_INPUT_SCALE
from actbench.analysis.comparisons import compare_runs
from actbench.analysis.statistics import corrected, paired_difference
from actbench.analysis.trials import Failures
from actbench.analysis.verdicts import EARLY_GAIN_CAVEAT
from actbench.trial.request import Trial
from actbench.trial.results import figure
from actbench.trial.results.advice import Commands, conclusion, ladder_conclusion, next_step
from actbench.trial.results.gain_retention import after_long_runs
from actbench.trial.results.result import Result
from actbench.trial.results.sentences import conclusions
from actbench.trial.results.summary import TrialSummary
from actbench.trial.results.table import tables, thorough_tables
from actbench.trial.settings import SHORT_RECIPES
from support import fake_runs

NOISE = (1.0, -1.2, 0.8, -0.9, 1.1, -0.8)
SETTINGS = ("in the base setting", "at 4 times the tokens", "at twice the width", "with Muon")
SMALL = "(by less than the margin)"
COMMANDS = Commands("6 SEEDS", "THOROUGH", "{} NEW SEEDS".format)


def difference(mean, noise=0.002, pairs=6):
    treatment = {seed: mean + noise * each for seed, each in enumerate(NOISE[:pairs])}
    (tested,) = corrected([paired_difference(treatment, dict.fromkeys(range(6), 0.0))])
    return replace(tested, margin=0.01)


@pytest.fixture(scope="module")
def result(tmp_path_factory):
    """Makes SiLU's result from its two differences. Each setting has a larger model, as on a ladder."""
    of_setting = {}
    for i, setting in enumerate(SETTINGS):
        losses = {"gelu": [4.0], "silu": [4.1]}
        runs = fake_runs.over_seeds(tmp_path_factory.mktemp("runs"), losses, parameters=434_816 * 4**i)
        _, of_setting[setting] = compare_runs(runs, "gelu").pretraining

    def make(written, matched, setting=SETTINGS[0]):
        silu = of_setting[setting]
        facts = {"model": "m", "text": "silu", "variant": silu.variant, "matched": silu.variant, "loss": silu.value}
        facts |= {"caveat": "", "baseline_caveat": "", "times_fewer_tokens": None}
        scale = {"scale": Scale(1.722, 0.5789), "baseline_scale": UNSCALED}
        noise = np.roll(NOISE, SETTINGS.index(setting)) / np.std(NOISE, ddof=1)  # not the same luck in every setting
        by_seed = dict(enumerate(matched.mean + matched.sd * noise))
        differences = {"as_written": written, "at_matched_scale": matched, "to_written_baseline": matched}
        return Result(**facts, **scale, **differences, setting=setting, matched_by_seed=by_seed)

    return make


@pytest.mark.parametrize(
    ("written", "matched", "verdict", "advice"),
    [
        ((0.04,), (0.001,), "equivalent to gelu when scale-matched: use 0.579 f(1.72x)", "has no gain over gelu"),
        (
            (-0.004,),
            (-0.004,),
            f"better {SMALL} when unscaled and when scale-matched",
            "by less than the margin. Use silu only if it is cheaper",
        ),
        (
            (-0.03,),
            (-0.03,),
            "better when unscaled and when scale-matched",
            "Keep silu, and check whether the gain holds: THOROUGH",
        ),
        (
            (0.03,),
            (-0.03,),
            "better than gelu when scale-matched: use 0.579 f(1.72x)",
            "Keep silu, but use 0.579 f(1.72x)",
        ),
        ((-0.03,), (0.0,), "better when unscaled, equivalent when scale-matched", "may be due to its scale"),
        (
            (-0.03,),
            (-0.007, 0.01),
            "better when unscaled, inconclusive when scale-matched",
            "the scale-matched difference is not significant. About 43",
        ),
        (
            (-0.009,),
            (-0.007,),
            f"better when unscaled, better {SMALL} when scale-matched",
            "better than gelu both unscaled and scale-matched",
        ),
        ((0.03,), (0.03,), "worse when unscaled and when scale-matched", "so its shape is the cause"),
        (
            (0.066,),
            (0.012,),
            "worse when unscaled and when scale-matched",
            "of its scale: use 0.579 f(1.72x). Its shape still accounts for 0.012",
        ),
        ((0.0,), (0.03,), "equivalent when unscaled, worse when scale-matched", "Change the function"),
        (
            (0.03,),
            (-0.007, 0.01),
            "worse when unscaled, inconclusive when scale-matched",
            "43 new seeds should give a verdict: 43 NEW SEEDS",
        ),
        ((0.03, 0.002, 3), (0.03, 0.002, 3), "too few seeds", "6 SEEDS"),
    ],
)
def test_the_verdict_tells_scale_from_shape_and_the_next_step_follows(result, written, matched, verdict, advice):
    row = result(difference(*written), difference(*matched))
    assert row.verdict("gelu") == verdict and advice in next_step(row, "gelu", COMMANDS)
    assert row.facts()["matched"]["verdict"] in ("better", "worse", "level", "not shown")


def test_no_significant_difference_is_said_only_if_it_is_true_of_every_difference(result):
    unclear = difference(-0.007, 0.01)
    unscaled_only = replace(result(unclear, unclear), is_scale_tested=False, at_matched_scale=None)
    assert next_step(unscaled_only, "gelu", COMMANDS).startswith("There is no significant difference between silu and")
    assert "no significant" not in next_step(result(difference(0.03), unclear), "gelu", COMMANDS)


def test_a_function_whose_scale_could_not_be_matched_is_not_blamed_for_its_shape(result):
    unmatched = replace(result(difference(0.03), difference(0.03)), caveat="no input scale")
    assert "could not be fully matched" in next_step(unmatched, "gelu", COMMANDS)


def test_at_80_columns_an_interval_stays_on_its_line(result):
    row = result(difference(0.04), difference(0.004), SETTINGS[1])
    for table in (*tables([row], "gelu", 0.01), *thorough_tables([row], "gelu", 0.01)):
        assert "+0.040 [+0.038, +0.042]  +0.004 [+0.002, +0.006]" in table.to_text(80)


def test_the_table_has_both_intervals_and_names_what_failed(result):
    (table,) = tables([result(difference(0.04), difference(0.004, pairs=5))], "gelu", 0.01, ["silu-s5"])
    text = table.to_markdown()
    assert r"| silu | +0.040 \[+0.038, +0.042\] | +0.004 \[+0.002, +0.007\] |" in text
    assert "(5 pairs)" in text and "Failed and left out: silu-s5" in text and "silu: c = 0.579, k = 1.72" in text


def test_a_script_reads_a_plain_verdict_and_whether_it_is_below_the_margin(result):
    rows = [result(difference(*numbers), difference(0.004)).facts() for numbers in ((-0.007, 0.01), (-0.004,))]
    assert [(row["verdict"], row["below_margin"]) for row in rows] == [("not shown", False), ("better", True)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("differences", "trend", "words"),
    [
        ([(-0.03,), (-0.031,), (-0.03,), (-0.03,)], "holds", "at twice the width and with Muon. The smallest"),
        (
            [(-0.03, 0.01)] * 3 + [(-0.016, 0.01)],
            "holds",
            "smallest gain is 0.016 [0.005, 0.027] nats, with Muon. Next",
        ),
        ([(-0.03,), (-0.004,), (-0.03,), (-0.03,)], "fades", "fades at 4 times the tokens: better"),
        ([(0.06,), (0.06,), (0.02,), (0.09,)], "fades", "No setting shows a gain"),
        ([(-0.03,), (-0.03,), (-0.06,), (-0.03,)], "grows", "grows at twice the width"),
        ([(0.0,), (0.0,), (0.0,), (-0.03,)], "varies", "changes with Muon"),
        ([(-0.03,), (0.0,), (-0.03,), (0.03,)], "reverses", "worse with Muon. Compare the two"),
        ([(0.0,), (0.0,), (0.0,), (0.0,)], "level", "No setting shows a gain"),
        ([(-0.03,), (-0.03,), (-0.03,), (-0.05, 0.06)], None, "inconclusive with Muon. About"),  # noise shows nothing
        ([(-0.04, 0.045), (-0.013,), (-0.013,), (0.0,)], None, "inconclusive in the base setting"),
        ([(-0.009,), (-0.009,), (-0.021,), (0.004, 0.02)], "varies", "inconclusive with Muon"),
        ([(-0.06,), (-0.06,), (-0.06,), (-0.03,)], "fades", "A gain remains"),
        ([(0.0, 0.05)] * 4, None, "NEW SEEDS"),
    ],
)
def test_a_thorough_trial_says_whether_the_difference_holds(result, differences, trend, words):
    by_setting = zip(differences, SETTINGS, strict=True)
    results = [result(difference(0.05), difference(*numbers), title) for numbers, title in by_setting]
    concluded = conclusion(results, "gelu", COMMANDS)
    assert concluded.trend == trend and words in concluded.sentence


@pytest.mark.parametrize("matched", [-0.03, 0.0])
def test_a_baseline_that_rescaling_weakened_is_neither_beaten_nor_equalled(result, matched):
    weakened = {"to_written_baseline": difference(0.02), "baseline_scale": Scale(1, 0.6)}
    rows = [replace(result(difference(0.04), difference(matched), setting), **weakened) for setting in SETTINGS]
    assert "does not beat the unscaled relu2" in next_step(rows[0], "relu2", COMMANDS)
    assert rows[0].verdict("relu2").startswith("worse when unscaled")
    trend, sentence = conclusion(rows, "relu2", COMMANDS)
    assert trend != "holds" and "No setting shows a gain" in sentence


@pytest.mark.parametrize(("ratio", "words"), [(1.4, "40.0% more parameters"), (0.9, "10.0% fewer parameters")])
def test_a_model_of_another_size_gets_its_ratio_instead_of_advice(result, ratio, words):
    rows = [replace(result(difference(-0.03), difference(-0.03), each), parameters_ratio=ratio) for each in SETTINGS]
    trend, sentence = conclusion(rows, "gelu", COMMANDS)
    assert trend is None and words in sentence and sentence == next_step(rows[0], "gelu", COMMANDS)
    assert words in tables(rows, "gelu", 0.01)[0].to_markdown() and rows[0].facts()["parameters_ratio"] == ratio


@pytest.mark.parametrize("side", ["caveat", "baseline_caveat"])
def test_a_win_is_qualified_if_either_scale_was_not_matched_in_full(result, side):
    rows = [replace(result(difference(-0.03), difference(-0.03), each), **{side: "no k"}) for each in SETTINGS]
    for sentence in (next_step(rows[0], "gelu", COMMANDS), conclusion(rows, "gelu", COMMANDS).sentence):
        assert "could not be fully matched" in sentence


@pytest.mark.parametrize(
    ("caveats", "words"),
    [
        (
            {"caveat": NO_INPUT_SCALE},
            "Only the output of silu was scale-matched, not its input",
        ),
        ({"caveat": LARGE_INPUTS}, "could not be fully matched"),
        ({"baseline_caveat": NO_INPUT_SCALE}, "could not be fully matched"),
    ],
)
def test_the_advice_says_when_only_the_output_scale_was_matched(result, caveats, words):
    assert words in next_step(replace(result(difference(-0.03), difference(-0.03)), **caveats), "gelu", COMMANDS)


@pytest.mark.slow
@pytest.mark.parametrize(("mean", "ending"), [(-0.007, "--seeds 43"), (-0.05, "--thorough --seeds 6")])
def test_the_next_command_begins_after_the_last_seed(result, mean, ending):
    row = result(difference(mean, 0.01), difference(mean, 0.01))
    trial = Trial(("silu",), ("gelu", "swiglu"), changes=("seed=10",))
    screen = TrialSummary(trial, "gelu", [row, row], Mock(failed={}), "").to_text()
    assert screen.endswith(f"actbench try silu --against gelu --recipe femto/gpt --set seed=16 {ending}")
    assert "add seeds" not in screen and "tokens/s" not in screen


def test_a_gain_that_a_rescaled_baseline_shares_is_not_called_nothing(result):
    strengthened = {"to_written_baseline": difference(-0.04), "baseline_scale": Scale(2, 0.6)}
    rows = [replace(result(difference(0.0), difference(0.0), setting), **strengthened) for setting in SETTINGS]
    for sentence in (next_step(rows[0], "elu", COMMANDS), conclusion(rows, "elu", COMMANDS).sentence):
        assert sentence.endswith("So rescale elu instead, as 0.6 f(2x).")


@pytest.mark.parametrize(("diverged", "words"), [(True, "A learning rate below"), (False, "error for the cause")])
def test_the_pairs_that_survive_give_no_recommendation(result, diverged, words):
    failures = (Failures("silu", 6, 12, diverged, only_as_written=not diverged),)
    rows = [result(difference(-0.03), difference(-0.03), setting) for setting in SETTINGS]
    rows[3] = replace(rows[3], failures=failures)
    trend, sentence = conclusion(rows, "gelu", COMMANDS)
    assert trend is None and sentence == next_step(rows[3], "gelu", COMMANDS)
    assert "in 6 of 12 runs with Muon. So silu gets no verdict" in sentence and words in sentence
    assert "better" not in str(rows[3].facts()) + rows[3].verdict("gelu")


def test_a_function_that_diverges_only_as_written_is_recommended_scaled_and_with_that_fact(result):
    failures = (Failures("silu", 1, 12, diverged=True, only_as_written=True),)
    row = replace(result(difference(-0.03), difference(-0.03)), failures=failures, setting="")
    assert next_step(row, "gelu", COMMANDS).startswith(
        "silu diverged in 1 of 12 runs. silu beats gelu. Keep silu, but use 0.579 f(1.72x)"
    )


@pytest.mark.slow
def test_a_win_in_the_decoder_of_try_leads_to_the_ladder_and_names_the_optimiser(result):
    trial = Trial(("silu",), ("gelu", "swiglu"), recipe=SHORT_RECIPES["muon"], steps=900)
    screen = TrialSummary(trial, "gelu", [result(difference(-0.05), difference(-0.05))], Mock(failed={})).to_text()
    assert screen.endswith("try silu --against gelu --recipe femto/gpt-lasting --set seed=6 --ladder --seeds 6")
    assert "These runs use Muon" in screen and "--recipe femto/gpt-quiet-adamw" in screen


@pytest.mark.parametrize(
    ("means", "trend", "ending"),
    [
        ([-0.03], None, "better when unscaled and when scale-matched."),
        ([-0.03, -0.03], "holds", "compare the logs with actbench verdict."),
        ([-0.03, 0.0], "fades", "equivalent at 4 times the tokens."),
        ([-0.03, 0.03], "reverses", "so it is not trained in larger models."),
    ],
)
def test_a_ladder_speaks_only_of_the_rungs_that_were_trained(result, means, trend, ending):
    rows = [result(difference(mean), difference(mean), title) for mean, title in zip(means, SETTINGS, strict=False)]
    concluded = ladder_conclusion(rows, "gelu", COMMANDS)
    assert concluded.trend == trend and concluded.sentence.endswith(ending)
    assert "larger" not in concluded.sentence.removesuffix(ending)


@pytest.mark.parametrize(
    ("written", "matched", "words"),
    [
        ((-0.03,), (0.0,), "When unscaled, it is better"),
        ((0.03,), (-0.03,), "Next, use 0.579 f(1.72x) and train it"),
        ((0.03,), (0.0,), "it is equivalent to gelu when scale-matched"),
        ((0.0, 0.02), (0.0, 0.02), "NEW SEEDS"),
    ],
)
def test_a_ladder_ends_with_what_to_do_at_either_scale(result, written, matched, words):
    rows = [result(difference(*written), difference(*matched), title) for title in SETTINGS[:2]]
    assert words in ladder_conclusion(rows, "gelu", COMMANDS).sentence


def test_a_failure_on_the_top_rung_keeps_the_lower_ones_and_recommends_nothing(result):
    *lower, top = (result(difference(-0.03), difference(-0.03), title) for title in SETTINGS[:3])
    top = replace(top, failures=(Failures("silu", 1, 6, diverged=True, only_as_written=False),))
    trend, sentence = ladder_conclusion([*lower, top], "gelu", COMMANDS)
    assert trend is None and sentence.startswith("silu diverged in 1 of 6 runs at twice the width.")
    assert sentence.endswith("better in the base setting and at 4 times the tokens.")


def test_a_figure_leaves_out_what_rests_on_survivors(result, monkeypatch):
    sound = result(difference(-0.03), difference(-0.03))
    lucky = result(difference(-0.5), difference(-0.5), SETTINGS[1])
    lucky = replace(lucky, failures=(Failures("silu", 1, 6, diverged=True, only_as_written=False),))
    saved = []
    monkeypatch.setattr(figure, "save", lambda drawn, path: saved.append(drawn))
    figure.plot_settings([sound, lucky], "gelu", 0.01, Path("unwritten.svg"))
    lines = [line for axes in saved[0].axes for line in axes.lines]
    coordinates = {round(value, 2) for line in lines for value in line.get_xydata().flat}
    assert -0.03 in coordinates and -0.5 not in coordinates


@pytest.mark.slow
def test_a_thorough_trial_that_lacks_a_setting_has_no_trend(result):
    trial = Trial(("silu",), recipe=SHORT_RECIPES["adamw"], thorough=True)
    rows = [result(difference(-0.03), difference(-0.03), title) for title in SETTINGS]
    assert conclusions(trial, "gelu", rows, "")["silu"].trend == "holds"
    assert conclusions(trial, "gelu", rows[:3], "")["silu"].trend is None


def test_a_win_in_one_size_is_no_advice_if_every_run_of_another_has_failed(result):
    trial = Trial(("silu",), recipe=Path("nano/bert"), sizes=2)
    narrow = result(difference(-0.05), difference(-0.05))
    (sentence,) = TrialSummary(trial, "gelu", [narrow], Mock(failed={"wide": "not finite"})).advice
    assert sentence.startswith("silu gets no verdict: it has no result in bert-nano-256")


def test_a_block_that_alone_has_biases_is_not_said_to_beat_the_baseline(result):
    rows = [replace(result(difference(-0.03), difference(-0.03), each), has_extra_biases=True) for each in SETTINGS]
    said = (rows[0].verdict("gelu"), next_step(rows[0], "gelu", COMMANDS), conclusion(rows, "gelu", COMMANDS)[1])
    assert said[0] == "better, but has extra biases"
    assert all("has biases that gelu lacks" in words and "beats" not in words for words in said[1:])


@pytest.mark.parametrize(
    ("first", "long", "words"),
    [
        (
            -0.05,
            (-0.02,),
            "0.050 nats lower than gelu's in the short runs, and 0.020 lower in the long runs, so the gain shrank",
        ),
        (-0.02, (-0.02,), "in the short runs, and still 0.020 lower in the long runs. silu beats gelu"),
        (-0.02, (-0.05,), "in the short runs, and 0.050 lower in the long runs, so the gain grew."),
        (-0.05, (0.02,), "0.050 nats in the short runs faded: the difference in the long runs is +0.020"),
        (-0.05, (-0.007, 0.01), "faded at least in part"),
        (0.05, (0.007, 0.01), "silu has no gain over gelu beyond the margin, and may be up to 0.018 nats worse"),
        (0.05, (0.02,), "silu starts slowly"),
    ],
)
def test_the_last_sentence_tells_a_lasting_gain_from_a_head_start(result, first, long, words):
    rows = result(difference(first), difference(first)), result(difference(*long), difference(*long))
    assert words in after_long_runs(*rows, "gelu", COMMANDS)


def test_a_function_that_loses_by_its_scale_alone_is_to_be_used_rescaled(result):
    row = result(difference(0.05), difference(0.001))
    assert after_long_runs(row, row, "gelu", COMMANDS).endswith("simpler; if you do, use 0.579 f(1.72x).")


@pytest.mark.slow
@pytest.mark.parametrize("thorough", [False, True])
def test_advice_names_its_steps_and_their_limit(result, thorough):
    rows = [result(difference(-0.05), difference(-0.05), each) for each in SETTINGS[: 4 if thorough else 1]]
    summary = TrialSummary(
        Trial(("silu",), recipe=SHORT_RECIPES["muon"], thorough=thorough), "gelu", rows, Mock(failed={})
    )
    text = summary.to_text()
    assert "Measured after 200 steps." in text
    assert (
        "Longer training may" if thorough else f"{EARLY_GAIN_CAVEAT} For long runs, use --recipe femto/gpt-lasting"
    ) in text


def test_a_gain_lasts_only_if_it_was_there_at_two_lengths(result, tmp_path):
    (short,) = compare_runs([fake_runs.pretrain(tmp_path, "silu", steps=20)], "silu").pretraining
    ahead, behind = (result(difference(mean), difference(mean)) for mean in (-0.02, 0.02))
    for first, words in ((ahead, "after 20 steps, and still"), (behind, "nats lower after 200 steps")):
        assert words in after_long_runs(replace(first, variant=short.variant), ahead, "gelu", COMMANDS)


def test_rungs_with_other_tokenizers_are_compared_by_the_byte(result):
    low = replace(result(difference(-0.02), difference(-0.02)), bits_per_byte=0.7)
    high = result(difference(-0.04), difference(-0.04), SETTINGS[1])
    trends = [ladder_conclusion([low, replace(high, bits_per_byte=each)], "gelu", COMMANDS)[0] for each in (0.7, 0.35)]
    assert trends == ["grows", "holds"]
