"""A study and `try` train the baseline on a second budget, and say what a difference matches the baseline."""

import html
import json
import math
import os
from dataclasses import replace
from unittest import mock

import pytest

import actbench
from actbench.analysis.exchange import StepTimes, Worth, effective_speed_up
from actbench.analysis.results import compare_runs
from actbench.report.tokens import times as times_in_words
from actbench.store import Run, environment
from actbench.study import load_study
from actbench.study.launchers.local import LocalLauncher
from actbench.study.selection import select
from support import fake_runs
from support.faults import refusal
from support.rows import screen
from support.studies import Here, MadeUp, carry_out, experiment, planned

LEARNS = {"model": {"n_layers": 1}, "budget": {"steps": 6}, "optimizer": {"lr": 1e-2}}


@pytest.mark.slow
def test_a_study_reports_the_worth_and_compares_no_shorter_run(tiny_recipe, study_file):
    tiny_recipe("gpt", **LEARNS)
    path = study_file(exchange_rate=True, experiments=[experiment("gpt.yaml", ["gelu", "relu"], range(6))])
    outcome = carry_out(path)
    tables = json.loads((outcome.report.parent / "tables.json").read_text())["tables"]
    (row,) = (row["worth"] for table in tables for row in table["rows"] if "worth" in row)
    graph = planned(path)
    losses = {"gelu": 0.0, "relu": 0.0}
    for run in graph.compared(graph.finished()):
        losses[run.activation] += run.summary["validation_loss"]
    shorter = [Run(graph.runs / name) for name in row["shorter_runs"]]
    assert [(run.activation, run.seed, run.summary["steps"]) for run in shorter] == [("gelu", n, 4) for n in range(6)]
    cost = sum(run.summary["validation_loss"] for run in shorter) - losses["gelu"]
    assert row["tokens_ratio"] == pytest.approx(1.5 ** ((losses["gelu"] - losses["relu"]) / cost))
    assert "to reach relu's loss" in screen(outcome.results)
    assert "to reach relu's loss" in html.unescape(outcome.report.read_text())
    assert not any("-shorter" in run.id for run in outcome.results.runs)


@pytest.mark.slow
def test_the_shorter_runs_take_the_baselines_tuned_rate_and_follow_only(tiny_recipe, study_file, monkeypatch):
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)
    monkeypatch.setattr("actbench.study.graph.MAX_EXTENSIONS", 1)
    tiny_recipe("gpt", **LEARNS)
    grid = {"grid": {"optimizer.lr": [1e-4, 2e-4]}}
    path = study_file(exchange_rate=True, experiments=[experiment("gpt.yaml", ["gelu", "relu", "silu"], **grid)])
    assert "fewer than 2 seeds" in load_study(path).warnings[0]
    assert len(select(planned(path), ["relu"]).shorter_ids) == 1
    outcome = carry_out(path, only=["relu"])
    ((full, shorter),) = outcome.results.shorter.items()
    assert shorter.recipe.optimizer.lr == Run(shorter.folder.parent / full).recipe.optimizer.lr == 4e-4
    assert len(list(shorter.folder.parent.glob("*-shorter-*/"))) == 1


def test_a_budget_in_minutes_has_no_exchange_rate(tiny_recipe, study_file):
    tiny_recipe("bert", budget={"steps": None, "minutes": 1})
    assert "exchange_rate: needs a budget in steps or tokens" in refusal(load_study, study_file(exchange_rate=True))


@pytest.mark.slow
def test_try_says_the_worth_before_its_advice_in_every_form(tiny_recipe, tmp_path, monkeypatch):
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)
    recipe = tiny_recipe("gpt", **LEARNS)
    summary = actbench.try_activations("raf", against="gelu", recipe=recipe, folder=tmp_path / "runs")
    text = " ".join(str(summary).split())
    assert text.index("baseline needs") < text.index("to reach raf's loss") < text.rindex(summary.advice[0][:20])
    assert "baseline needs" in summary.to_markdown() == summary._repr_markdown_()
    gelu, raf = summary.facts()["results"]
    assert gelu["worth"] is None and raf["worth"]["at_least"] < raf["worth"]["tokens_ratio"] < raf["worth"]["at_most"]
    assert summary.to_frame()["worth.tokens_ratio"][1] == summary.results[1].worth.ratio


@pytest.mark.slow
def test_a_thorough_trial_gives_the_worth_in_each_setting(tiny_recipe, tmp_path, monkeypatch):
    def loss(recipe):
        gain = (0.05 + fake_runs.NOISE[recipe.seed % 6]) * (recipe.model.activation.name == "raf")
        return 5 - gain + 0.2 * recipe.name.endswith("-shorter") + math.log(recipe.optimizer.lr / 1e-3) ** 2

    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, *_: MadeUp(runs, loss))
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)
    monkeypatch.setattr("actbench.trial.stages.seconds_of_step", lambda *arguments: 1.0)
    recipe = tiny_recipe("gpt", budget={"steps": 3}, optimizer={"lr": 1e-3})
    summary = actbench.try_activations("raf", against="gelu", recipe=recipe, thorough=True, folder=tmp_path / "runs")
    assert [result.worth.ratio for result in summary.results[1::2]] == pytest.approx([1.5**0.25] * 4, rel=0.01)


@pytest.mark.slow
def test_a_slow_activation_gets_its_effective_speed_up_from_alternating_steps(tiny_recipe, study_file, write):
    """Its runs' own speeds say that it is fast, as they might on a machine that was busy during the baseline's runs."""
    tiny_recipe("gpt", **LEARNS, hardware={"compile": "never"})
    slow = "import time, torch\ndef slow(x):\n    time.sleep(0.1)\n    return torch.relu(x)\n"
    activations = ["gelu", f"{write(slow, 'mine.py')}:slow"]
    path = study_file(exchange_rate=True, experiments=[experiment("gpt.yaml", activations, range(6))])
    with mock.patch("time.sleep"):
        assert "effective speed-up" not in screen(carry_out(path).results), "another launcher's device is elsewhere"
    variables = dict(os.environ)
    outcome = carry_out(path, LocalLauncher(path.parent / "runs", None))
    (times,), (comparison,) = outcome.results.step_times, outcome.results.pretraining
    assert min(times.seconds) > 0.1 and len(times.baseline_seconds) == 20 and os.environ == variables
    speed_up = outcome.results.speed_up(comparison)
    assert f"on {environment()['processor']}." in screen(outcome.results)
    assert f"slow's effective speed-up is {speed_up.ratio:.2f}× (95% CI" in screen(outcome.results)
    assert "effective speed-up (95% CI)" in (outcome.report.parent / "report.md").read_text(encoding="utf-8")
    with mock.patch("actbench.study.step_times.run_in_process", side_effect=AssertionError):
        assert carry_out(path, LocalLauncher(path.parent / "runs", None)).results.step_times == (times,)


@pytest.mark.parametrize(
    ("worth", "expected"),
    [(Worth(1.2, 1.1, 1.3), "0.96× (0.87 to 1.05)"), (Worth(None, 1.5, None), "at least 1.19×"), (Worth(), None)],
)
def test_the_effective_speed_up_is_the_ratio_of_tokens_times_that_of_throughputs(worth, expected, tmp_path):
    """The steps take 1.25 times as long, and the 95% CI of their 20 rounds is a factor of 1.0096 on either side."""
    runs = fake_runs.pairs(tmp_path)
    (comparison,) = compare_runs(runs, "gelu").pretraining
    seconds = tuple(1.25 * math.exp(noise) for noise in (0.02, -0.02) * 10)
    times = StepTimes(runs[-1].id, runs[0].id, "a GPU", seconds, (1.0,) * 20)
    with mock.patch("actbench.analysis.exchange.token_equivalent", return_value=worth):
        speed_up = effective_speed_up(comparison, {}, [times])
        assert effective_speed_up(comparison, {}, [replace(times, run="another")]) is None
    assert (speed_up and times_in_words(speed_up)) == expected
