"""Speed-ups of runs with synthetic losses: known ratios, bounds, and differences at equal cost."""

import json
import math

import numpy as np
import pytest

from actbench.analysis.cohorts import cohorts
from actbench.analysis.speedups import Crossing, Curve, smoothed, speedups
from actbench.cli.compare import compare
from actbench.report.tables.costs import speedup_table, speedups_of_report
from support import fake_runs
from support.faults import refusal

STEPS, RATE = 2000, 100.0  # tokens a step


def power_law(tokens):
    """A loss that keeps falling, so that each value is reached once."""
    return 2 + 3 * (tokens / 1000) ** -0.5


def run_with(root, activation, seed, ratio=1.0, *, pace=1.0, flops=10.0, first=20):
    """A run that needs `ratio` times fewer tokens, `pace` seconds a step and `flops` a token; logged from `first`."""
    run = fake_runs.pretrain(root, activation, seed, steps=20)
    rows = [
        {"step": n, "kind": kind, "tokens": n * RATE, "seconds": pace * n, "loss": power_law(ratio * n * RATE)}
        | {"tokens_per_second": RATE / pace}
        for n in range(first, STEPS + 1, 20)
        for kind in ("validation", "train")
    ]
    (run.folder / "metrics.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    fake_runs.reseal(run)
    run.info["model"]["flops_per_token"] = flops
    return run


@pytest.fixture
def gelu(tmp_path):
    return [run_with(tmp_path, "gelu", seed) for seed in range(6)]


def test_a_known_speed_up_is_measured_by_every_cost(tmp_path, gelu):
    runs = [*gelu, run_with(tmp_path, "raf", 0, 1.45, pace=1.2, flops=11.0)]
    tokens, seconds, flops = speedups(runs, "gelu")
    assert [tokens.ratio, seconds.ratio, flops.ratio] == pytest.approx([1.45, 1.45 / 1.2, 1.45 / 1.1], rel=1e-3)
    end = STEPS * RATE
    assert seconds.difference.mean == pytest.approx(power_law(1.45 * end / 1.2) - power_law(end), abs=1e-5)
    assert speedups(runs, "gelu", "train")[0].ratio == pytest.approx(1.45, rel=0.02)


def test_the_interval_is_that_of_the_logarithms_unless_it_overflows(tmp_path, gelu):
    ratios = [1.2, 1.3, 1.5]
    speedup = speedups(gelu + [run_with(tmp_path, "raf", *pair) for pair in enumerate(ratios)], "gelu")[0]
    mean, half = np.log(ratios).mean(), 4.302653 * np.log(ratios).std(ddof=1) / math.sqrt(3)
    assert [speedup.ratio, *speedup.interval] == pytest.approx(np.exp([mean, mean - half, mean + half]), rel=2e-3)
    ratios = [*(1 + 1e-9 * seed for seed in range(5)), 2.0]  # a resample without the last has next to no spread
    speedup = speedups(gelu + [run_with(tmp_path, "raf", *pair) for pair in enumerate(ratios)], "gelu")[0]
    assert speedup.interval is not None and speedup.bootstrap is None


def test_runs_that_reach_the_loss_never_or_before_their_first_log_give_bounds(tmp_path, gelu):
    exact, never = run_with(tmp_path, "raf", 0, 2), run_with(tmp_path, "raf", 1, 0.5)
    early = run_with(tmp_path, "raf", 2, 4, first=STEPS // 2)
    for runs, cells in (
        ([exact, never], ("1 of 2", "at most 1.414")),  # as if it had reached the loss at its end
        ([exact, early], ("2 of 2", "at least 2.000")),
        ([never, early], ("1 of 2", "unbounded")),
    ):
        table = speedup_table(speedups(gelu + runs, "gelu")[:1])
        assert table.rows[0].cells[-2:] == cells and table.notes[-1].lower().startswith(cells[1][:7])
    assert table.rows[0].values["spent_on_arrival_at_most"] == {"1": None, "2": STEPS * RATE / 2}


def test_a_pair_without_a_loss_at_equal_cost_is_left_out_of_that_difference(tmp_path, gelu):
    runs = [run_with(tmp_path, "raf", seed, pace=2.0, first=first) for seed, first in enumerate((20, STEPS))]
    seconds = speedup_table(speedups(gelu + runs, "gelu")).exported[1]
    assert "(no loss logged yet in 1 of 2 pairs" in seconds.cells[4] and seconds.values["loss_difference"]["pairs"] == 1


def test_a_loss_is_reached_when_the_curve_stays_below_it_and_smoothing_shifts_nothing():
    curve = Curve(np.array([1.0, 2.0, 3.0, 4.0, 5.0]), np.array([5.0, 3.0, 4.0, 3.0, 2.0]))
    crossings = [curve.crossing(loss) for loss in (3.5, 2.0, 1.9, 9.0)]
    assert crossings == [Crossing(3.5), Crossing(5.0), None, Crossing(1.0, exact=False)]
    rises = Curve(np.array([1.0, 2.0, 3.0]), np.array([5.0, 3.0, 4.0]))
    assert rises.end() == Crossing(1.5) and Curve(np.array([2.0]), np.array([3.0])).end() == Crossing(2.0)
    line, noise = np.linspace(4, 2, 101), np.where(np.arange(101) % 2, 0.1, -0.1)
    assert np.abs(smoothed(line + noise) - line)[5:-5].max() < 0.021


def test_the_reports_table_names_damaged_runs_and_other_thread_counts(tmp_path):
    runs = [fake_runs.pretrain(tmp_path, a, name=f"n{n}", layers=n) for n in (1, 2) for a in ("gelu", "raf")]
    (runs[0].folder / "metrics.jsonl").unlink()
    runs[3].info["hardware"]["threads"] = 64
    table = speedups_of_report(cohorts(runs), "gelu")
    assert {row.values["model"] for row in table.rows} == {"n2"} and table.notes[-1].startswith("Left out: n1:")
    assert "differ in number of threads" in " ".join(table.notes)


@pytest.mark.slow
def test_the_command_needs_a_pair_and_writes_figure_table_and_json(tmp_path, gelu, capsys):
    assert "no runs to compare with gelu" in refusal(compare, runs=tmp_path)
    run_with(tmp_path, "raf", 0, 1.5)
    assert "did you mean 'raf'?" in refusal(compare, runs=tmp_path, baseline="rafs")
    fake_runs.pretrain(tmp_path, "raf", 1, finished=False)
    compare(runs=tmp_path, output=tmp_path / "s.png", table=tmp_path / "s.csv", as_json=True)
    (table,) = json.loads(capsys.readouterr().out)["tables"]
    assert table["rows"][0]["speedup"]["ratio"] == pytest.approx(1.5, rel=1e-3)
    assert all(words in " ".join(table["notes"]) for words in ("interrupted: bert-nano raf (1)", "bert-nano gelu (5)"))
    assert (tmp_path / "s.png").read_bytes()[:4] == b"\x89PNG" and "speedup.ratio" in (tmp_path / "s.csv").read_text()


def test_a_crossing_is_named_as_such_and_only_scripts_get_it_in_seconds(tmp_path, gelu):
    table = speedup_table(speedups([*gelu, run_with(tmp_path, "raf", 0, 1.5)], "gelu"))
    assert table.title.startswith("Crossing of loss curves") and "seconds" not in table.to_markdown()
    assert [row["spent"] for row in table.to_json()["rows"]] == ["tokens", "seconds", "flops"]
    assert ",seconds," in table.to_csv()
