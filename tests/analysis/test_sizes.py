"""A difference against the size of the model: its slope, the coverage of that slope's interval, and its figure."""

import json
import math

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.results import compare_runs
from actbench.analysis.sizes import size_trends, slope_over_sizes
from actbench.report.sizes import plot_scaling, scaling_table, trend_sentences
from support import fake_runs
from support.commands import command
from support.fake_runs import NOISE
from support.figures import collected
from support.rows import reported, screen

SIZES = {"small": 100_000, "medium": 400_000, "large": 1_600_000}  # by name, they would be in the opposite order
UNEVEN = (130_000, 430_000, 1_500_000)
DRAWS = 10_000


def by_size(differences, first_seeds=(0, 0, 0)):
    rows = zip(UNEVEN, differences, first_seeds, strict=True)
    return {size: dict(enumerate(row, start=first)) for size, row, first in rows}


def test_each_shared_seed_has_its_own_slope_per_doubling():
    differences = np.random.default_rng(0).normal([[-0.05], [-0.03], [0.0]], 0.005, (3, 6))
    slopes = np.polyfit(np.log2(UNEVEN), differences, 1)[0]
    slope = slope_over_sizes(by_size(differences))
    assert (slope.estimate.mean, slope.seeds, slope.verdict) == (pytest.approx(slopes.mean()), 6, "higher")
    assert slope.estimate.interval() == pytest.approx(tuple(stats.ttest_1samp(slopes, 0).confidence_interval()))
    assert slope_over_sizes(by_size(-differences)).verdict == "lower"
    fewer = slope_over_sizes(by_size([*differences[:2], differences[2, :1]]))
    assert (fewer.estimate.mean, fewer.verdict) == (pytest.approx(slopes[0]), "too few seeds")


def test_two_sizes_with_other_seeds_get_welchs_test():
    small, large = np.random.default_rng(0).normal(0, [[0.01], [0.03]], (2, 6))
    slope = slope_over_sizes({100: dict(enumerate(small)), 400: dict(enumerate(large, start=6))})
    expected = stats.ttest_ind(large / 2, small / 2, equal_var=False).confidence_interval()
    assert slope.estimate.interval() == pytest.approx(tuple(expected))


def test_seeds_that_only_some_sizes_share_give_no_slope():
    assert slope_over_sizes(by_size([NOISE] * 3, first_seeds=(0, 3, 6))) is None


def coverage(seed_effect, noise, first_seeds):
    """The share of intervals that hold the true slope, with six seeds at each of three sizes."""
    generator, truth, n_covered = np.random.default_rng(0), 0.004, 0
    for _ in range(DRAWS):
        differences = truth * np.log2(UNEVEN)[:, None] + np.outer(seed_effect, generator.normal(size=6))
        differences += np.array(noise)[:, None] * generator.normal(size=(3, 6))
        low, high = slope_over_sizes(by_size(differences.tolist(), first_seeds)).estimate.interval()
        n_covered += low <= truth <= high
    return n_covered / DRAWS


SCENARIOS = {  # at each size: the sd of a seed's common effect, the sd of the noise, and the first seed
    "shared seeds with a strong effect": ((0.03, 0.02, 0.015), (0.008, 0.004, 0.002), (0, 0, 0)),
    "shared seeds without an effect": ((0, 0, 0), (0.005, 0.005, 0.005), (0, 0, 0)),
    "other seeds at each size": ((0, 0, 0), (0.008, 0.004, 0.002), (0, 6, 12)),
}


@pytest.mark.slow
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_interval_holds_the_true_slope_in_95_percent_of_draws(scenario):
    """The standard error of the simulation is 0.2 points."""
    assert coverage(*SCENARIOS[scenario]) == pytest.approx(0.95, abs=0.007)


def series(root, suffix="", **more):
    """RAF's lead of 0.1 nats shrinks by 0.02 per doubling. Larger models train for longer."""
    runs = []
    for i, (name, parameters) in enumerate(SIZES.items()):
        losses = {"gelu": [5.0] * 6, "raf": [4.9 + 0.04 * i + (1 + i / 2) * noise for noise in NOISE]}
        shape = {"layers": i + 1, "steps": 20 * (i + 1), "parameters": parameters}
        runs += fake_runs.over_seeds(root, losses, name=name + suffix, **shape, **more)
    return runs


SLOPE = 0.02 + np.mean(NOISE) / 4


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    return series(tmp_path_factory.mktemp("runs"))


def test_models_are_ordered_by_size_and_form_one_trend(runs):
    results = compare_runs(runs[::-1], "gelu")
    assert [setup.model for setup in results.models] == list(SIZES)
    (trend,) = size_trends(results)
    assert (trend.activation, trend.against, trend.unit) == ("raf", "gelu", "nats")
    assert [point.parameters for point in trend.points] == list(SIZES.values())
    assert (trend.slope.estimate.mean, trend.slope.verdict) == (pytest.approx(SLOPE), "higher")


def test_a_size_without_a_verdict_leaves_no_slope_and_is_not_drawn(runs, tmp_path, monkeypatch):
    shape = {"layers": 3, "steps": 60, "parameters": SIZES["large"]}
    failed = fake_runs.failed_copy(fake_runs.pretrain(tmp_path, "raf", 6, name="large", finished=False, **shape))
    trends, panels = size_trends(compare_runs([*runs, failed], "gelu")), collected(monkeypatch, "sizes")
    assert trend_sentences(trends)[0].endswith("the comparison in large has no verdict.")
    assert not scaling_table(trends).rows
    plot_scaling(trends, tmp_path / "unwritten.svg")
    assert list(panels[0].lines[-1].get_xdata()) == [0.1, 0.4]


def test_another_setup_is_a_series_of_its_own(runs, tmp_path):
    with_muon = series(tmp_path, "-muon", recipe={"optimizer": {"kind": "muon", "lr": 1e-3}})
    trends = size_trends(compare_runs(runs + with_muon, "gelu"))
    models = sorted([point.comparison.setup.model for point in trend.points] for trend in trends)
    assert models == [list(SIZES), [f"{name}-muon" for name in SIZES]]
    (mixed,) = size_trends(compare_runs(runs[:12] + with_muon[12:24], "gelu"))
    assert (mixed.slope, mixed.reason) == (None, "the models also differ in optimizer.kind")


def test_models_with_other_tokenizers_are_compared_in_bits_per_byte(tmp_path):
    runs = series(tmp_path)[:24]
    for run in runs:
        n_tokens = {"small": 400, "medium": 200}[run.recipe.name]
        run.info["data"] |= {"hash": str(n_tokens), "splits": {"validation": {"tokens": n_tokens, "bytes": 1000}}}
    (trend,) = size_trends(compare_runs(runs, "gelu"))
    small, medium = -0.1 + np.mean(NOISE), -0.06 + 1.5 * np.mean(NOISE)
    assert trend.unit == "bits per byte"
    assert trend.slope.estimate.mean == pytest.approx((0.2 * medium - 0.4 * small) / 2 / math.log(2))


def test_plot_scaling_draws_each_difference_with_its_interval(runs, tmp_path, monkeypatch):
    panels = collected(monkeypatch, "sizes")
    words = ["plot", "scaling", "--runs", runs[0].folder.parent, "-o", tmp_path / "s.svg", "--json"]
    facts = json.loads(command(*words).stdout)
    (row,), (panel,) = facts["scaling"], panels
    assert row["slope"]["mean"] == pytest.approx(SLOPE) and f"{SLOPE:+.4f}" in facts["sentences"][0]
    assert list(panel.get_xticks()) == list(panel.lines[-1].get_xdata()) == [size / 1e6 for size in SIZES.values()]
    assert panel.lines[-1].get_ydata() == pytest.approx([-0.1, -0.06, -0.02], abs=1e-3)
    bars = [bar[:, 1].tolist() for bar in panel.collections[0].get_segments()]
    assert bars == [size["interval"] for size in row["sizes"]]
    (reverse,) = json.loads(command(*words, "--baseline", "raf").stdout)["scaling"]
    assert reverse["slope"]["mean"] == pytest.approx(-SLOPE)
    command(*words, "--where", "name=small", check=2)
    assert "'gelu'" in command(*words, "--baseline", "gleu", check=2).stderr


@pytest.mark.slow
def test_a_report_ends_with_the_slope_and_has_the_figure(runs, tmp_path):
    ending = screen(reported(tmp_path, runs))
    for text in (ending, *((tmp_path / name).read_text(encoding="utf-8") for name in ("report.md", "report.html"))):
        assert f"{SLOPE:+.4f} nats per doubling" in text
    assert (tmp_path / "figures/scaling.pdf").read_bytes().startswith(b"%PDF")


@pytest.mark.parametrize(("embeddings", "counted"), [(40_000, "parameters"), (60_000, "non-embedding parameters")])
def test_embeddings_are_not_counted_if_they_dominate_a_model(tmp_path, embeddings, counted):
    runs = []
    for name, size in SIZES.items():
        for run in fake_runs.pairs(tmp_path, seeds=2, name=name, parameters=size, layers=size // 100_000):
            run.info["model"]["non_embedding_parameters"] = run.info["model"]["parameters"] - embeddings
            runs.append(run)
    (trend,) = size_trends(compare_runs(runs, "gelu"))
    left_out = 0 if counted == "parameters" else embeddings
    assert [point.parameters for point in trend.points] == [size - left_out for size in SIZES.values()]
    assert f" M {counted}, the loss" in trend_sentences([trend])[0]
    plot_scaling([trend], tmp_path / "scaling.svg")
    assert ("non-embedding" in (tmp_path / "scaling.svg").read_text()) == bool(left_out)
