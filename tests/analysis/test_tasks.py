"""Numbers over several tasks: hand-computed cases, scipy's, and the runs they are computed from."""

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.aggregates import (
    TaskScores,
    expanded_confidence,
    interquartile_difference,
    interquartile_mean,
    over_tasks,
    performance_profile,
    probability_of_improvement,
)
from actbench.analysis.comparisons import PlannedComparison, compare_runs
from actbench.report.figures.results import plot_profiles
from actbench.report.tables.differences import one_pretraining_table, tasks_table
from support import fake_runs


def noisy(seed, seeds=7, tasks=4):
    """Scores of tasks of different height."""
    return np.random.default_rng(seed).normal(70, 2, (seeds, tasks)) + np.arange(tasks)


def test_the_interquartile_mean_is_of_the_middle_half():
    """The middle half of 1..8 is 3, 4, 5, 6, wherever they stand."""
    scores = np.array([[800.0, 1.0], [3.0, 4.0], [7.0, 2.0], [6.0, 5.0]])
    assert interquartile_mean(scores).value == pytest.approx(4.5)


def test_all_tasks_and_both_sides_draw_the_same_seeds():
    """One point better at every seed is so in every resample; tasks that share their luck make nothing surer."""
    baseline = noisy(1)
    better = interquartile_difference(baseline + 1, baseline)
    assert (better.value, better.interval_95) == (pytest.approx(1.0), pytest.approx((1.0, 1.0)))
    luck = np.random.default_rng(2).normal(70, 2, (8, 1))
    single, many = (interquartile_mean(np.repeat(luck, tasks, axis=1)).interval_95 for tasks in (1, 12))
    assert single and many and many[1] - many[0] > 0.9 * (single[1] - single[0])


def test_intervals_need_six_seeds_contain_their_value_and_are_as_wide_as_students():
    for seeds in (5, 7):
        a, b = noisy(3, seeds), noisy(4, seeds)
        for estimate in (interquartile_mean(a), interquartile_difference(a, b), probability_of_improvement(a, b)):
            assert (estimate.interval_95 is None) is (seeds < 6)
            assert estimate.interval_95 is None or estimate.interval_95[0] < estimate.value < estimate.interval_95[1]
        share, band = performance_profile(a, np.linspace(60, 85, 30))
        assert (share[0], share[-1]) == (1.0, 0.0) and np.all(np.diff(share) <= 0) and (band is None) is (seeds < 6)
        assert band is None or np.all((band[0] <= share + 1e-12) & (share <= band[1] + 1e-12))
    x = np.random.default_rng(5).normal(70, 2, 12)
    means, tail = x[np.random.default_rng(0).integers(0, 12, (40_000, 12))].mean(1), (1 - expanded_confidence(12)) / 2
    expected = stats.ttest_1samp(x, 0.0).confidence_interval(0.95)
    assert np.ptp(np.quantile(means, [tail, 1 - tail])) == pytest.approx(expected.high - expected.low, rel=0.05)


def test_profiles_are_drawn_with_a_band_from_six_seeds_on(tmp_path):
    for seeds in (5, 6):
        raf = TaskScores("bert", "raf", tuple("abcd"), tuple(range(seeds)), (), noisy(3, seeds), noisy(4, seeds))
        plot_profiles([raf], "gelu", {"raf": "red"}, tmp_path / "p.svg")
        assert (tmp_path / "p.svg").read_text(encoding="utf-8").count('id="FillBetween') == (seeds == 6)


def test_the_probability_of_improvement_is_mann_and_whitneys_between_seeds():
    treatment, baseline, seeds = noisy(0, 4, 3).round(), noisy(1, 4, 3).round(), np.arange(4)
    u = [
        stats.mannwhitneyu([a[seed]], b[seeds != seed]).statistic / 3
        for a, b in zip(treatment.T, baseline.T, strict=True)
        for seed in seeds
    ]
    assert probability_of_improvement(treatment, baseline).value == pytest.approx(np.mean(u))


def tuned(root, activation, seed, task, *scores, **more):
    """A fine-tuning for each score, in percent."""
    parent = fake_runs.pretrain(root, activation, seed, steps=20)
    return [fake_runs.finetune(root, parent, task, i, score=score / 100, **more) for i, score in enumerate(scores)]


def test_finetunings_are_averaged_and_only_seeds_with_all_tasks_count(tmp_path):
    """RAF is 2 points better than GELU on each task at seed 0, and 4 at seed 1."""
    runs = tuned(tmp_path, "raf", 2, "cola", 99) + tuned(tmp_path, "silu", 0, "cola", 50)
    for seed in (0, 1):
        for task, level in (("cola", 50), ("sst2", 80)):
            runs += tuned(tmp_path, "gelu", seed, task, level + seed - 1, level + seed + 1)
            runs += tuned(tmp_path, "raf", seed, task, level + 3 * seed, level + 3 * seed + 4)
    table = tasks_table(compare_runs(runs, "gelu"))
    assert table.rows[1].cells[1:4] == ("raf", "2", "2")
    assert table.rows[1].cells[5:] == ("68.50", "+3.00", "1.00")
    assert table.rows[1].values["mean_difference"]["interval_95"] == pytest.approx((-9.71, 15.71), abs=0.01)
    assert "mean_difference.value" in table.to_csv()
    assert "because no seed was run on all tasks: bert-nano silu." in table.notes[-1]
    assert all(result.baseline is None for result in over_tasks(compare_runs(runs, "silu").finetuning))


def test_the_mean_over_tasks_names_a_partner_with_another_attention(tmp_path):
    runs = []
    for activation, attention, score in (("gelu", "softmax", 0.8), ("gelu", "based", 0.6), ("raf", "based", 0.7)):
        model = fake_runs.pretrain(tmp_path / attention, activation).info["recipe"]["model"]
        parent = fake_runs.pretrain(tmp_path, activation, recipe={"model": {**model, "attention": attention}})
        for task in ("cola", "rte"):
            runs += [fake_runs.finetune(tmp_path, parent, task, seed, score=score) for seed in (0, 1)]
    comparison_set = compare_runs(runs, "gelu")
    cells = tasks_table(comparison_set).rows[-1].cells
    assert (cells[1], cells[-2]) == ("raf (based attention) − gelu (based attention)", "+10.00")
    cells = one_pretraining_table(comparison_set).rows[-1].cells
    assert cells[1:4] == ("mean of 2", "raf (based attention)", "gelu (based attention)")


def test_the_mean_over_tasks_leaves_out_finetunings_without_a_partner(tmp_path):
    runs = tuned(tmp_path, "gelu", 0, "cola", 50) + tuned(tmp_path, "gelu", 0, "rte", 70, 50)
    runs += tuned(tmp_path, "raf", 0, "cola", 49, 99) + tuned(tmp_path, "raf", 0, "rte", 69)
    _, raf = over_tasks(compare_runs(runs, "gelu").finetuning)
    assert raf.mean_difference.mean == pytest.approx(-1) and len(raf.runs) == 2


def test_models_with_one_pretraining_are_compared_over_finetuning_seeds(tmp_path):
    gelu, raf = {"cola": (50, 51, 53), "sst2": (80, 82, 81)}, {"cola": (52, 54, 53.5), "sst2": (79, 84, 82)}
    runs = tuned(tmp_path, "raf", 0, "cola", 51, 52, settings={"tune": "fixed-activation"})
    for task in gelu:
        runs += tuned(tmp_path, "gelu", 0, task, *gelu[task]) + tuned(tmp_path, "raf", 0, task, *raf[task])
    stated = PlannedComparison(activation="raf", against="raf (tune=fixed-activation)")
    table = one_pretraining_table(compare_runs(runs, "gelu", (), [stated]))
    cola, _, against_fixed, mean = (row.values["difference"] for row in table.rows if row.cells[2] == "raf")
    assert cola["interval_95"] == pytest.approx(stats.ttest_rel(raf["cola"], gelu["cola"]).confidence_interval(0.95))
    assert (against_fixed["pairs"], against_fixed["dropped"]) == (2, 1)
    assert mean["mean"] == pytest.approx(np.mean([*raf.values()]) - np.mean([*gelu.values()]))
    assert not one_pretraining_table(compare_runs(runs + tuned(tmp_path, "gelu", 1, "cola", 50), "gelu")).rows
