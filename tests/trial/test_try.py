"""`actbench try` trains pairs and says which activation is better."""

import json
import math
import re
import shlex
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from statistics import fmean
from unittest.mock import Mock

import pytest

from actbench import try_activations
from actbench.activations.notation import split_activations
from actbench.report.page import write_report
from actbench.store import Run
from actbench.study import load_study
from actbench.training.pretrain import Pretraining
from actbench.training.runtime.hardware import Hardware
from actbench.trial import timing
from actbench.trial.machine import Machine
from actbench.trial.request import Trial, activation_spec
from actbench.trial.run import plan_trial
from support.commands import command
from support.faults import refusal
from support.studies import Here, experiment, planned

MACHINE = Machine(Path("runs"))
FUNCTIONS = "def broken(x):\n    return x.clamp(min=0) / 0\n\ndef squared(x):\n    return x.relu() ** 2\n"
DISGUISES = """from torch.nn import functional as F

def quiet_gelu(x):
    return 0.25 * F.gelu(x)

def loud_silu(x):
    return 4 * F.silu(2 * x)
"""


@pytest.fixture(autouse=True)
def _here(write, monkeypatch):
    """A user's functions in the working folder, tasks in this process, and no report."""
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)
    write(f"{FUNCTIONS}\ngelu = swiglu = squared\n", "mine.py")


def plan(request):
    """The trial as it was planned, and its study."""
    fitted, file = plan_trial(request, MACHINE)
    return fitted, load_study(file)


def test_options_are_typed_as_in_a_call():
    assert activation_spec("raf(degrees=[3, 2])").model_dump() == {"name": "raf", "degrees": [3, 2]}
    assert split_activations("gelu, raf(degrees=(3, 2), init='relu')") == ("gelu", "raf(degrees=(3, 2), init='relu')")
    assert "options are given as in" in refusal(activation_spec, "raf([3, 2])")
    assert "'name' is not an option" in refusal(activation_spec, "raf(name=3)")


@pytest.mark.slow
def test_pairs_are_trained_as_a_study_does_and_the_printed_command_repeats_them(tiny_recipe, study_file, monkeypatch):
    monkeypatch.setattr("actbench.cli.try_.stderr_can_redraw", lambda: True)
    monkeypatch.setenv("FORCE_COLOR", "1")  # rich then draws the live table
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "200")  # or a verdict may wrap
    recipe = tiny_recipe("gpt", budget={"steps": 3})
    first = command("try", "mine.py:squared", "--against", "gelu", "--recipe", recipe, "--seeds", 2, "--json")
    assert "6 of 6 runs finished" in first.stderr and "squared (matched scale)" in first.stderr
    report = json.loads(first.stdout)
    baseline, mine = report["results"]
    assert (baseline["activation"], mine["activation"], mine["pairs"]) == ("gelu", "squared", 2)
    assert mine["difference"] == pytest.approx(mine["loss"] - baseline["loss"])
    words, site = shlex.split(report["command"])[1:], "--launcher slurm --launcher-set partition=gpu"
    text = command(*words, "--markdown", *site.split()).stdout
    assert "| squared | " in text and text.endswith(f"`{report['command']}`\n")
    screen = command(*words, *site.split()).stdout
    assert f"To reproduce: {report['command']}\n" in screen
    by_hand = study_file(experiments=[experiment("gpt.yaml", ["gelu", "mine.py:squared"], [0, 1])])
    assert len(planned(by_hand).finished()) == 4 and len(list(Path("runs").glob("tiny-*"))) == 6, "and two matched"


@pytest.mark.slow
def test_activations_of_one_name_are_told_with_their_files(tiny_recipe, write):
    names = [f"{write(f'def act(x): return {n} * x.relu()', f'v{n}.py')}:act" for n in (1, 2)]
    recipe = tiny_recipe("gpt", budget={"steps": 1})
    done = command("try", *names, "--against", "gelu", "--recipe", recipe, "--seeds", 2)
    labels = re.findall(r"(act #\w+) is \S*v[12].py:act", " ".join(done.stdout.split()))
    assert len(set(labels)) == 2


@pytest.mark.slow
def test_a_disguise_is_named_and_runs_that_would_be_equal_are_trained_once(tiny_recipe, write, monkeypatch):
    write(DISGUISES, "placebo.py")
    words = ["try", "placebo.py:quiet_gelu", "placebo.py:loud_silu", "--against", "gelu,silu", "--seeds", 2]
    words += ["--recipe", tiny_recipe("gpt", budget={"steps": 1})]
    gelu, loud, quiet, silu = json.loads(command(*words, "--json").stdout)["results"]
    assert len(list(Path("runs").glob("tiny-*"))) == 2 * 5, "four as written, and SiLU matched"
    level = {"difference": 0, "interval": [0, 0], "verdict": "level", "p": None, "runs": gelu["runs"]}
    level |= {"below_margin": False, "reason": quiet["matched"]["reason"]}
    assert quiet["matched"] == {"input_scale": 1, "output_scale": 4, **level} and 0 < quiet["p"] <= 1
    assert loud["matched"]["runs"] == silu["matched"]["runs"] != silu["runs"]
    assert loud["matched"]["input_scale"] == pytest.approx(silu["matched"]["input_scale"] / 2, rel=1e-3)
    monkeypatch.setattr("actbench.report.page.write_report", write_report)
    assert "quiet_gelu is a rescaled gelu, so there is nothing new to test" in command(*words).stdout
    (folder,) = Path("runs").glob("try-*")
    for name in ("report.html", "report.md"):
        assert "silu is a rescaled silu" in (folder / name).read_text(encoding="utf-8")


@pytest.mark.slow
def test_a_baseline_other_than_gelu_is_matched_too(tiny_recipe, write):
    write(DISGUISES, "placebo.py")
    words = [
        "try",
        "placebo.py:loud_silu",
        "gelu",
        "gelu(approximate='none')",
        "relu",
        "--against",
        "silu",
        "--seeds",
        2,
        "--json",
    ]
    report = json.loads(command(*words, "--recipe", tiny_recipe("gpt", budget={"steps": 1})).stdout)
    silu, gelu, loud, relu = report["results"]
    matched_silu = fmean(Run(Path("runs", name)).summary["validation_loss"] for name in silu["matched"]["runs"])
    assert gelu["matched"]["difference"] == pytest.approx(gelu["loss"] - matched_silu, abs=1e-9)
    assert gelu["matched"]["difference"] != gelu["difference"] and loud["matched"]["verdict"] == "level"
    matched_relu = fmean(Run(Path("runs", name)).summary["validation_loss"] for name in relu["matched"]["runs"])
    assert relu["matched"]["difference"] == pytest.approx(matched_relu - matched_silu, abs=1e-9)
    text = command(*shlex.split(report["command"])[1:], "--markdown").stdout
    assert "silu is a rescaled silu, so there is nothing new" in text


@pytest.mark.slow
def test_runs_from_two_devices_are_not_paired(tiny_recipe, monkeypatch):
    recipe = tiny_recipe("gpt", budget={"steps": 1}, hardware={"device": "auto"})
    options = {"against": "gelu", "recipe": recipe, "seeds": 2}
    facts = Hardware.facts
    with monkeypatch.context() as patch:
        patch.setattr(Hardware, "facts", lambda self: {**facts(self), "device": "mps"})
        try_activations("gelu(approximate='tanh')", **options)
    assert "--set hardware.device=cpu" in refusal(try_activations, "raf", **options)


@pytest.mark.slow
def test_a_thorough_trial_says_its_time_first_and_tunes_the_rate_in_four_settings(tiny_recipe, monkeypatch):
    monkeypatch.setattr(timing, "TIMED_STEPS", 2)
    monkeypatch.setattr("actbench.study.graph.MAX_EXTENSIONS", 1)
    recipe = tiny_recipe("gpt", model={"n_layers": 1}, budget={"steps": 1}, optimizer={"lr": 1e-4})
    words = ["try", "gelu(approximate='tanh')", "--against", "gelu", "--recipe", recipe, "--seeds", 2, "--thorough"]
    done = command(*words, "--json")
    assert done.stderr.index("will take about") < done.stderr.index("[1/")
    report = json.loads(done.stdout)
    runs = [Run(Path("runs", row["runs"][0])) for row in report["results"][1::2]]
    settings = [(run.summary["steps"], run.recipe.model.d_model, run.recipe.optimizer.kind) for run in runs]
    assert settings == [(1, 32, "adamw"), (4, 32, "adamw"), (1, 64, "adamw"), (1, 32, "muon")]
    assert {row["lr"] for row in report["results"]} == {4e-4}, "the grid ended at 2e-4, and was extended"
    assert "is at the edge of its grid" in report["advice"][0] and "--thorough" in report["command"]
    again = command(*words)
    assert "jobs remaining: 0" in again.stderr and "will take" not in again.stderr


@pytest.mark.slow
def test_faults_are_reported_before_anything_trains():
    for request, message in {
        Trial(("mine.py:broken",)): "for details: actbench activations check mine.py:broken",
        Trial(("gelu",)): "gelu is the baseline itself",
        Trial(("mine.py:gelu",)): "it has the baseline's name",
        Trial(("relu",), changes=("budget.steps=9",), steps=5): "give one of them",
        Trial(("relu",), changes=("model.activation_scale=matched",)): "both unscaled and scale-matched",
        Trial(("relu",), thorough=True, minutes=10): "cannot be given a time limit",
    }.items():
        assert message in refusal(plan, request) and not Path("runs").exists()


@pytest.mark.slow
def test_a_changed_recipe_or_activation_is_read_again(write, tiny_recipe):
    for lr in (1e-3, 2e-3):
        request = Trial(("mine.py:squared",), recipe=tiny_recipe("gpt", optimizer={"lr": lr}))
        assert {job.recipe.optimizer.lr for job in plan(request)[1].jobs} == {lr}
    write(FUNCTIONS.replace("** 2", "/ 0"), "mine.py")
    assert "for details: actbench activations check" in refusal(plan, request)


@pytest.mark.slow
def test_the_baseline_keeps_its_options_and_others_may_share_a_name():
    _, loaded = plan(Trial(("mine.py:swiglu",), ("gelu(approximate='tanh')", "swiglu")))
    assert loaded.study.baseline == "gelu (approximate=tanh)" and len(loaded.jobs) == 30
    for slope, label in {0.01: "leaky_relu", 1: "leaky_relu (slope=1.0)"}.items():  # as its runs record them
        assert plan(Trial(("leaky_relu(slope=0.2)",), (f"leaky_relu(slope={slope})",)))[1].study.baseline == label


def test_a_short_trial_is_not_compiled_begins_at_the_recipes_seed_and_widens_experts(monkeypatch):
    monkeypatch.setattr(timing, "seconds_of_step", lambda *_: 0.01)
    request = Trial(("relu",), recipe=Path("polycom/moe-nano"), changes=("seed=10",), minutes=10, seeds=2, sizes=2)
    recipes = [job.recipe for job in plan(request)[1].jobs]
    assert {(recipe.seed, recipe.hardware.compile) for recipe in recipes} == {(10, "never"), (11, "never")}
    assert recipes[-1].model.moe.d_expert == 2 * recipes[0].model.moe.d_expert


@pytest.mark.slow
def test_the_machine_is_timed_once_and_more_seeds_keep_the_runs(tiny_recipe, monkeypatch):
    monkeypatch.setattr(timing, "TIMED_STEPS", 4)
    request = Trial(("relu",), recipe=tiny_recipe("gpt"), minutes=60)
    fitted, study = plan(request)
    assert [path.name for path in Path("runs").iterdir()] == [request.name], "the timed runs are gone"
    assert {job.recipe.budget.steps for job in study.jobs} == {fitted.steps}
    assert f"--steps {fitted.steps}" in fitted.command and "--minutes" not in fitted.command
    monkeypatch.delattr(timing, "seconds_of_step")
    assert plan(request) == (fitted, study)
    assert [job for job in plan(replace(fitted, seeds=7))[1].jobs if job.recipe.seed < 6] == study.jobs


@pytest.mark.slow
def test_one_job_prints_no_more_than_two(actbench, tiny_recipe):
    recipe = tiny_recipe("gpt", budget={"steps": 2})
    words = ["try", "gelu", "--against", "relu", "--recipe", recipe, "--seeds", 2]
    two, one = (actbench(*words, "--jobs", jobs, "--runs", f"runs-{jobs}", check=0) for jobs in (2, 1))
    assert one.stderr.count("\n") <= two.stderr.count("\n")
    assert "validation loss" in next(recipe.parent.glob("runs-1/try-*/logs/*.log")).read_text()


SCRIPT = """
import actbench
summary = actbench.try_activations(["mine.py:squared"], against="torch.nn:GELU", recipe="gpt.yaml", seeds=2, jobs=2)
print(summary.results[1].as_written.pairs, summary.to_frame()["activation"].tolist(), summary.report.exists())
"""


@pytest.mark.slow
def test_a_plain_script_can_try_an_activation_without_a_main_guard(tiny_recipe, write):
    tiny_recipe("gpt", budget={"steps": 1})
    done = subprocess.run([sys.executable, write(SCRIPT, "script.py")], capture_output=True, text=True)
    assert done.stdout == "2 ['GELU', 'squared'] True\n", done.stderr


def test_a_function_object_is_refused_with_what_to_write():
    assert "'mine.py:function'" in refusal(try_activations, abs) and "needs 2 to" in refusal(
        try_activations, "relu", seeds=1
    )


@pytest.mark.slow
def test_the_minutes_decide_how_long_each_run_trains(monkeypatch):
    monkeypatch.setattr(timing, "seconds_of_step", lambda *_: 0.1)
    monkeypatch.setattr(timing, "time", Mock(perf_counter=lambda: 0))
    request = Trial(("raf",), recipe=Path("nano/gpt"), minutes=10, seeds=5)

    def steps(trial, jobs=1):
        return timing.fitted_to_minutes(trial, Machine(Path("runs"), options={"jobs": str(jobs)})).steps

    # 90% of 580 s leave each of 10 runs 52.2 s: 3 to start, 6.9 to validate, and 42.3 for steps of 0.1 s.
    assert [steps(request), steps(request, jobs=2)] == [420, 940]
    assert steps(replace(request, seeds=6)) < 0.75 * 420, "the baseline's shorter runs count too"
    assert "--minutes 5" in refusal(steps, replace(request, minutes=3))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "is_matched"), [("gelu", False), ("silu", False), ("silu", True)])
def test_a_diverged_run_rules_out_the_rows_that_rest_on_it(tiny_recipe, monkeypatch, name, is_matched):
    def loss(self, **_):
        activation, seed = self.recipe.model.activation, self.recipe.seed
        return math.nan if (activation.name, bool(activation.matched_scale), seed) == (name, is_matched, 0) else 3.0

    monkeypatch.setattr(Pretraining, "_validation_loss", loss)
    _, silu = try_activations("silu", against="gelu", recipe=tiny_recipe("gpt", budget={"steps": 1}), seeds=2).results
    assert (silu.as_written.verdict == "runs failed") == (not is_matched)
    assert (silu.standing == "runs failed") == (name == "gelu" or is_matched)
