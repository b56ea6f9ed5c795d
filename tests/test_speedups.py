"""Speed-ups of runs whose losses are made for it: known ratios, runs that never arrive, equal cost."""

import json
import math

import fake_runs
import numpy as np
import pytest

from actbench.analysis.cohorts import cohorts
from actbench.analysis.speedups import Arrival, Curve, smoothed, speedups
from actbench.errors import BadInput
from actbench.report.cost_tables import speedup_table, speedup_tables
from actbench.report.figures_results import mean_curve

STEPS, RATE = 2000, 100.0  # tokens a step


def power_law(tokens):
    """A loss that falls without end, so that each loss is reached once."""
    return 2 + 3 * (tokens / 1000) ** -0.5


def run_with(root, activation, seed, loss, *, pace=1.0, flops=10.0, first=20):
    """A finished run with the loss as a function of tokens, `pace` seconds a step and `flops` a token.

    It is logged every 20 steps from the step `first` on.
    """
    run = fake_runs.pretrain(root, activation, seed, name="gpt-nano")
    rows = [
        {"step": step, "kind": kind, "tokens": step * RATE, "seconds": pace * step, "loss": loss(step * RATE)}
        for step in range(first, STEPS + 1, 20)
        for kind in ("validation", "train")
    ]
    (run.folder / "metrics.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    info = json.loads((run.folder / "run.json").read_text())
    info["model"]["flops_per_token"] = flops
    (run.folder / "run.json").write_text(json.dumps(info))
    fake_runs.reseal(run)
    return run


def by_tokens(runs):
    return speedups(runs, "gelu")[0]


def test_a_known_speed_up_is_measured_by_every_cost(tmp_path):
    """A variant that has each loss after 1 / 1.45 of the tokens, 1.2 times as many seconds and 1.1 times the FLOPs."""
    runs = [run_with(tmp_path, "gelu", 0, power_law)]
    runs.append(run_with(tmp_path, "raf", 0, lambda t: power_law(1.45 * t), pace=1.2, flops=11.0))
    tokens, seconds, flops = speedups(runs, "gelu")
    ratios = [tokens.ratio, seconds.ratio, flops.ratio]
    assert ratios == pytest.approx([1.45, 1.45 / 1.2, 1.45 / 1.1], rel=1e-3)
    assert tokens.interval is None and tokens.caution == "one seed: no interval"
    end = STEPS * RATE
    assert seconds.difference.mean == pytest.approx(power_law(1.45 * end / 1.2) - power_law(end), abs=1e-5)
    assert speedups(runs, "gelu", "train")[0].ratio == pytest.approx(1.45, rel=0.02)


def test_the_interval_is_that_of_the_logarithms_over_pairs(tmp_path):
    ratios = [1.2, 1.3, 1.5]
    runs = [run_with(tmp_path, "gelu", seed, power_law) for seed in range(6)]
    tuned = [run_with(tmp_path, "raf", s, lambda t, ratio=r: power_law(ratio * t)) for s, r in enumerate(ratios)]
    speedup, logs = by_tokens(runs + tuned), np.log(ratios)
    half = 4.302653 * logs.std(ddof=1) / math.sqrt(3)
    assert speedup.ratio == pytest.approx(math.exp(logs.mean()), rel=1e-3) and len(speedup.arrivals) == 3
    assert speedup.interval == pytest.approx((math.exp(logs.mean() - half), math.exp(logs.mean() + half)), rel=2e-3)
    assert speedup.bootstrap is None and speedup.caution == "too few seeds"
    nearly_equal = [*(1 + 1e-9 * seed for seed in range(5)), 2.0]  # a resample without the last has next to no spread
    runs += [run_with(tmp_path, "raf", s, lambda t, ratio=r: power_law(ratio * t)) for s, r in enumerate(nearly_equal)]
    speedup = by_tokens(runs)
    assert speedup.interval is not None and speedup.bootstrap is None, "an interval beyond all numbers is none"


def test_a_run_that_never_arrives_bounds_the_speed_up_from_above(tmp_path):
    runs = [run_with(tmp_path, "gelu", seed, power_law) for seed in (0, 1)]
    runs.append(run_with(tmp_path, "raf", 0, lambda t: power_law(2 * t)))
    runs.append(run_with(tmp_path, "raf", 1, lambda t: power_law(t) + 0.01))
    speedup = by_tokens(runs)
    assert (speedup.arrivals[1], speedup.ratio, speedup.interval) == (None, None, None)
    assert speedup.at_most == pytest.approx(math.sqrt(2 * 1), rel=1e-3), "as if the other had arrived at its end"
    assert speedup_table([speedup]).rows[0].cells[-2:] == ("1 of 2", f"at most {speedup.at_most:.3f}")


def test_a_first_loss_already_as_low_bounds_it_from_below(tmp_path):
    """One of three seeds logs first at the half of its steps, and is below by then."""
    runs = [run_with(tmp_path, "gelu", seed, power_law) for seed in range(3)]
    runs.append(run_with(tmp_path, "raf", 0, lambda t: power_law(4 * t), first=STEPS // 2))
    runs += [run_with(tmp_path, "raf", seed, lambda t: power_law(4 * t)) for seed in (1, 2)]
    speedup = by_tokens(runs)
    assert (speedup.ratio, speedup.at_most) == (None, None)
    assert speedup.at_least == pytest.approx((2 * 4 * 4) ** (1 / 3), rel=1e-3)
    table = speedup_table([speedup])
    assert table.rows[0].values["spent_on_arrival"]["0"] is None
    assert table.rows[0].values["spent_on_arrival_at_most"] == {"0": STEPS * RATE / 2, "1": None, "2": None}
    assert any(note.startswith("At least") for note in table.notes)
    runs[1:3] = [run_with(tmp_path, "raf", 7, power_law), run_with(tmp_path, "gelu", 7, lambda t: power_law(t) - 0.01)]
    assert speedup_table(speedups(runs, "gelu")).rows[0].cells[-1] == "unbounded", "from either side"


def test_a_pair_without_a_loss_by_then_has_no_part_in_equal_cost(tmp_path):
    """A slow run that logged late has no loss at what the other spent in all."""
    runs = [run_with(tmp_path, "gelu", seed, power_law) for seed in range(3)]
    runs += [run_with(tmp_path, "raf", seed, lambda t: power_law(t) - 0.1, pace=2.0) for seed in (0, 1)]
    runs.append(run_with(tmp_path, "raf", 2, power_law, pace=2.0, first=STEPS))
    table = speedup_table(speedups(runs, "gelu"))
    (row,) = (row for row in table.rows if row.values["spent"] == "seconds")
    assert "(no loss so early in 1 of 3 pairs" in row.cells[4]
    assert row.values["pairs"] == 3 and row.values["loss_difference"]["pairs"] == 2


def test_an_arrival_is_for_good_and_smoothing_shifts_nothing():
    curve = Curve(np.array([1.0, 2.0, 3.0, 4.0, 5.0]), np.array([5.0, 3.0, 4.0, 3.0, 2.0]))
    assert [curve.arrival(loss) for loss in (3.5, 2.0, 1.9)] == [Arrival(3.5), Arrival(5.0), None]
    assert curve.arrival(9.0) == Arrival(1.0, exact=False), "the curve before is unknown"
    rises = Curve(np.array([1.0, 2.0, 3.0]), np.array([5.0, 3.0, 4.0]))
    assert rises.end() == Arrival(1.5) and Curve(np.array([2.0]), np.array([3.0])).end() == Arrival(2.0)
    line, noise = np.linspace(4, 2, 101), np.where(np.arange(101) % 2, 0.1, -0.1)
    np.testing.assert_allclose(smoothed(line)[5:-5], line[5:-5])
    assert np.abs(smoothed(line + noise) - line)[5:-5].max() < 0.03


def test_runs_without_a_speed_up_are_refused_or_left_out(tmp_path):
    gelu, raf = (run_with(tmp_path, name, 0, power_law) for name in ("gelu", "raf"))
    for runs, baseline, why in (
        ([fake_runs.pretrain(tmp_path, "silu", finished=False)], "gelu", "no finished pre-training run"),
        ([gelu, raf], "relu", "no finished run with relu"),
        ([gelu, run_with(tmp_path, "raf", 7, power_law)], "gelu", "no runs to compare with gelu"),
    ):
        with pytest.raises(BadInput, match=why):
            speedups(runs, baseline)
    models = (("one", 3), ("two", 4))
    runs = [fake_runs.pretrain(tmp_path, a, name=name, layers=n) for name, n in models for a in ("gelu", "raf")]
    (runs[0].folder / "metrics.jsonl").unlink()
    (table,) = speedup_tables(cohorts(runs), "gelu")
    assert {row.values["model"] for row in table.rows} == {"two"} and table.notes[-1].startswith("Left out: one:")


def test_seeds_that_were_slow_and_fast_are_drawn_where_both_were():
    slow = Curve(np.array([19.0, 25, 37]), np.array([6.2, 5.8, 5.4]))
    fast = Curve(np.array([11.0, 18, 24]), np.array([6.3, 5.9, 5.5]))
    line = mean_curve("swiglu", "black", [slow, fast])
    assert line.x.tolist() == [19, 24]
    assert line.y == pytest.approx([(6.2 + 5.9 - 0.4 / 6) / 2, (6.2 - 0.4 * 5 / 6 + 5.5) / 2])


def test_the_command_writes_figure_table_and_json(actbench, tmp_path):
    for name, ratio in (("gelu", 1.0), ("raf", 1.5)):
        run_with(tmp_path / "runs", name, 0, lambda t, ratio=ratio: power_law(ratio * t))
    facts = json.loads(actbench("compare", "-o", "s.png", "--table", "s.csv", "--json", check=0).stdout)
    ((first, *_),) = (table["rows"] for table in facts["tables"])
    assert first["spent"] == "tokens" and first["speedup"]["ratio"] == pytest.approx(1.5, rel=1e-3)
    assert (tmp_path / "s.png").read_bytes()[:4] == b"\x89PNG" and facts["output"] == ["s.png"]
    assert "speedup.ratio" in (tmp_path / "s.csv").read_text()
    assert "did you mean 'raf'?" in actbench("compare", "--baseline", "rafs", check=2).stderr


def test_seconds_with_other_threads_are_not_credited_to_the_activation(tmp_path):
    runs = [run_with(tmp_path, name, 0, power_law) for name in ("gelu", "raf")]
    assert "threads" not in speedup_tables(cohorts(runs), "gelu")[0].notes[-1]
    runs[1].info["hardware"]["threads"] = 64
    assert "differ in number of threads" in speedup_tables(cohorts(runs), "gelu")[0].notes[-1]
