"""`actbench try --ladder` climbs as far as its minutes and its text allow."""

import json
import runpy
import shlex
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from actbench import try_activations
from actbench.analysis.trials import Evidence
from actbench.config import load_recipe
from actbench.data.corpus.source import Document
from actbench.evaluation.load import load
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.runtime.footprint import PROCESS_BYTES, parameters
from actbench.training.runtime.hardware import has_compiler
from actbench.trial import ladder, settings, timing
from actbench.trial.request import Trial
from support.commands import command
from support.faults import refusal
from support.paths import ROOT
from support.studies import Here

TANH = "gelu(approximate='tanh')"  # at GELU's scale as it is, so it is trained once
SHIPPED = Trial(("relu",), recipe=settings.LONG_RECIPES["muon"], ladder=True, rungs=5)


@pytest.fixture
def tiny_ladder(tiny_recipe, write, monkeypatch):
    """Three rungs, of which the last has too little text. A run takes a minute, by the plan."""
    first = tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1}, optimizer={"kind": "muon"})
    rung = "{{extends: gpt.yaml, name: rung-{0}, model: {{n_layers: {0}}}, budget: {{steps: {1}}}}}"
    higher = [write(rung.format(number, steps), f"{number}.yaml") for number, steps in {2: 2, 3: 2000}.items()]
    monkeypatch.setitem(settings.LONG_RECIPES, "muon", first)
    monkeypatch.setattr(settings, "HIGHER_RUNGS", higher)
    monkeypatch.setattr(ladder, "CPU_RUNGS", 3)
    for constant, value in {"TIMED_STEPS": 1, "TIMED_RUNG_STEPS": 1, "START_S": 54}.items():
        monkeypatch.setattr(timing, constant, value)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.study.record.write_report", lambda *arguments: None)


@pytest.mark.slow
def test_more_minutes_go_on_from_the_last_rung_until_the_text_would_repeat(tiny_ladder):
    words = ["try", TANH, "--against", "gelu", "--seeds", 2, "--jobs", 1, "--ladder", "--minutes"]
    assert "needs --minutes" in command(*words, 1, check=2).stderr
    first = command(*words, 8)
    assert first.stderr.index("training up to rung 1 of 3") < first.stderr.index("[1/4]")
    assert "needs --minutes" in first.stdout and not list(Path("runs").glob("rung-*"))

    second = command(*words, 100_000, "--json")
    before, _, after = second.stderr.partition("finished runs: 4; jobs remaining: 4")
    assert "MB of text, but has" in before and before.count(": too few seeds") == after.count(": too few seeds") == 1
    report = json.loads(second.stdout)
    assert {row["model"] for row in report["results"]} == {"tiny-gpt", "rung-2"} and "--rungs 2" in report["command"]
    assert json.loads(command(*shlex.split(report["command"])[1:], "--json").stdout) == report
    (folder,) = Path("runs").glob("try-*")
    assert (folder / "ladder.svg").read_text().count('<g id="xtick_') == 2
    (slope,) = report["scaling"]
    assert [size["model"] for size in slope["sizes"]] == ["tiny-gpt", "rung-2"] and slope["seeds"] == 2

    stored = {path: path.read_bytes() for path in folder.glob("*.*")}
    lower = command(*words, 8)
    assert "parameters: finished" in lower.stderr and "an earlier ladder with more rungs" in lower.stdout
    assert {path: path.read_bytes() for path in stored} == stored and "writing" not in lower.stderr


@pytest.mark.slow
def test_a_download_is_announced_first_and_begins_when_its_rung_is_reached(tiny_ladder, write, monkeypatch):
    write("{extends: gpt.yaml, name: rung-2, corpus: {source: hub, dataset: a/b, max_tokens: 2000000}}", "2.yaml")
    finished_by_then = []

    def offline(*_):
        finished_by_then.append(len(list(Path("runs").glob("*/manifest.json"))))
        raise ConnectionError

    monkeypatch.setattr("actbench.data.hub._commit", offline)
    done = command("try", TANH, "--against", "gelu", "--seeds", 2, "--ladder", "--rungs", 2)
    assert done.stderr.index("a download of up to 5.0 MB") < done.stderr.index("[1/4]")
    assert finished_by_then == [4] and "the hub cannot be reached" in done.stdout


@pytest.mark.slow
def test_cached_tokens_and_the_baselines_runs_are_not_announced_again(tiny_ladder, write, corpus_file, monkeypatch):
    write("{extends: gpt.yaml, name: rung-2, corpus: {source: hub, dataset: cached/text, max_tokens: 20000}}", "2.yaml")
    texts = corpus_file.read_text().splitlines()
    monkeypatch.setattr("actbench.data.hub._commit", lambda *_: "a" * 40)
    monkeypatch.setattr("actbench.data.hub._documents", lambda *_: (Document([text], None) for text in texts))
    monkeypatch.setattr(timing, "_seconds_of_run", lambda *arguments: 600.0)
    words = ["--against", "gelu", "--seeds", 2, "--jobs", 1, "--ladder", "--rungs", 2]
    first, second = (command("try", name, *words).stderr for name in (TANH, "raf"))
    assert "about 80" in first and "a download of up to" in first
    assert "about 40" in second and "a download of up to" not in second


@pytest.mark.slow
def test_too_little_disk_is_refused_before_anything_trains(tiny_ladder, monkeypatch):
    monkeypatch.setattr(timing, "_seconds_of_run", lambda *arguments: 1.0)
    monkeypatch.setattr(ladder, "shutil", Mock(disk_usage=lambda folder: Mock(free=2e6)))
    message = refusal(try_activations, TANH, against="gelu", seeds=2, ladder=True)
    assert "2.0 MB are free" in message and "--rungs 1" in message and not list(Path("runs").glob("tiny-*"))


def test_runs_and_tokens_that_fit_apart_are_refused_on_one_disk(monkeypatch, tmp_path):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(ladder, "shutil", Mock(disk_usage=lambda folder: Mock(free=5e6)))
    ladder._check_disk(ladder.Cost(run_bytes=3e6, cache_bytes=2e6), 1, tmp_path / "runs")
    message = refusal(ladder._check_disk, ladder.Cost(run_bytes=3e6, cache_bytes=3e6), 1, tmp_path / "runs")
    assert "needs 6.0 MB of disk, and 5.0 MB are free" in message


@pytest.mark.slow
def test_a_rung_is_timed_compiled_if_it_trains_compiled(monkeypatch, tmp_path):
    def seconds(trial, *_):
        return [(None, 1.0 if trial.recipes[0].hardware.compile == "always" else 2.0)]

    monkeypatch.setattr("actbench.training.runtime.hardware.has_compiler", lambda device: True)
    monkeypatch.setattr(timing, "_train_briefly", seconds)
    trials = SHIPPED, replace(SHIPPED, steps=2)
    assert [timing._seconds_of_step(each, 1, timing.Machine(tmp_path, None)) for each in trials] == [1.0, 2.0]


@pytest.mark.slow
def test_a_rung_has_at_least_the_micro_batches_that_are_asked_for_and_they_divide_its_batch():
    changed = replace(SHIPPED, changes=("batch.accumulate=16",))
    for recipe, shipped in zip(changed.recipes, SHIPPED.recipes, strict=True):
        assert recipe.batch.accumulate >= max(16, shipped.batch.accumulate)
        assert recipe.batch.sequences % recipe.batch.accumulate == 0


@pytest.mark.slow
def test_a_loser_stays_behind_and_the_climb_ends_with_the_last_of_them(tiny_ladder, monkeypatch):
    monkeypatch.setattr(Evidence, "is_worth_a_larger_model", property(lambda result: result.text != "relu"))
    monkeypatch.setattr(timing, "_seconds_of_run", lambda *arguments: 1.0)
    options = {"against": "gelu", "seeds": 2, "ladder": True}
    assert try_activations("relu", **options).trial.rungs == 1 and not list(Path("runs").glob("rung-*"))
    both = try_activations(["relu", TANH], **options)
    assert [result.text for result in both.results if result.model == "rung-2"] == ["gelu", TANH]
    again = command("try", "relu", TANH, "--against", "gelu", "--seeds", 2, "--ladder").stderr
    assert again.count("parameters: finished") == 2 and "a verdict after" not in again.partition("rung 3")[0]


@pytest.mark.slow
def test_a_rung_that_cannot_be_trained_ends_the_climb_below_it(tiny_ladder, write):
    write("{extends: gpt.yaml, name: rung-2, model: {n_heads: 7}}", "2.yaml")
    summary = try_activations(TANH, against="gelu", seeds=2, ladder=True)
    assert summary.trial.rungs == 1 and summary.next_rung.startswith("Rung 2 cannot be trained")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"thorough": True}, "give one of them"),
        ({"recipe": "nano/gpt"}, "uses its own recipes"),
        ({"recipe": "femto/gpt-quiet"}, "starts from the recipe of the long runs"),
        ({"recipe": "nano/bert"}, "uses its own recipes"),
        ({"changes": ["model={n_layers: 4}"]}, "uses its own recipes"),
        ({"rungs": 6}, "needs 1 to 5"),
        ({"rungs": 2, "ladder": False}, "add --ladder"),
    ],
)
def test_what_is_no_ladder_is_refused(options, message):
    assert message in refusal(try_activations, "relu", **{"ladder": True, **options})


@pytest.mark.slow
def test_every_rung_is_larger_and_trains_as_long_for_its_size():
    sizes = list(map(parameters, SHIPPED.recipes))
    assert sizes == sorted(set(sizes))
    for recipe, size in zip(SHIPPED.recipes, sizes, strict=True):
        tokens = recipe.total_steps * recipe.tokens_per_step
        assert 17 <= tokens / size < 18
        assert recipe.corpus.source == "builtin" or (
            recipe.corpus.max_tokens > tokens and not recipe.model.recency_bias
        )
    assert [setting.title.endswith("on another corpus") for setting in SHIPPED.settings] == [False] * 2 + [True] * 3
    assert SHIPPED.recipes[1:] == [load_recipe(file) for file in settings.HIGHER_RUNGS]


@pytest.mark.slow
def test_the_first_rungs_optimiser_and_rate_carry_over():
    changed = replace(SHIPPED, recipe=settings.LONG_RECIPES["adamw"], changes=("optimizer.lr=2e-3",))
    assert {recipe.optimizer.kind for recipe in changed.recipes} == {"adamw"}
    assert [recipe.optimizer.lr for recipe in changed.recipes] == [2e-3, 1e-3, 2e-4, 2e-4, 1.2e-4], "a fifth of each"
    assert replace(changed, changes=()).recipes[2:] == SHIPPED.recipes[2:], "the GPU rungs' runs serve both"


@pytest.mark.slow
def test_the_fourth_rung_fits_a_modest_card_with_each_of_the_papers_functions():
    counted_bytes = runpy.run_path(str(ROOT / "benchmarks/ladder_memory.py"))["counted_bytes"]
    peaks = [
        counted_bytes(load_recipe(Path("ladder/35m"), ["batch.accumulate=2", f"model.activation.name={name}"]))
        for name in ("gelu", "raf", "poly_relu", "poly_norm", "swiglu")
    ]
    assert max(peaks) < min(1.3 * peaks[0], 10 * 2**30 - PROCESS_BYTES)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_the_second_rung_takes_real_steps(tmp_path):
    """At its whole size and length, but with one sequence, and in fp32: a CPU may only emulate bf16."""
    changes = ["corpus={source: builtin}", "budget.steps=2", "batch.sequences=1", "batch.accumulate=1"]
    changes += ["validation={fraction: 0.05, sequences: 1}", "hardware={precision: fp32, compile: never}"]
    recipe = load_recipe(settings.HIGHER_RUNGS[0], [*changes, "logging.every_steps=1"])
    run = pretrain(plan(recipe, tmp_path), resume=False)
    first_loss = next(row["loss"] for row in run.metrics() if row["kind"] == "train")
    assert run.summary["steps"] == 2 and run.summary["validation_loss"] < 2 * first_loss
    assert load(run).layers[-1].feed_forward.down.weight.any(), "it started at zero"


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.skipif(not has_compiler("cpu"), reason="needs a C++ compiler")
def test_each_gpu_rung_takes_steps_compiled_and_in_bf16(tmp_path, corpus_file):
    """All are shrunk to one size, so that they share the compiled code. It is too wide to be compiled whole."""
    changes = [f"corpus={{source: files, files: [{corpus_file}]}}", "budget.steps=4", "logging.every_steps=1"]
    changes += ["model={n_layers: 1, d_model: 96, n_heads: 2, d_ff: 64}", "batch={sequences: 2, length: 16}"]
    changes += ["validation={fraction: 0.05, sequences: 4}", "hardware={precision: bf16, compile: always}"]
    for file in settings.HIGHER_RUNGS[ladder.CPU_RUNGS - 1 :]:
        run = pretrain(plan(load_recipe(file, changes), tmp_path), resume=False)
        assert run.info["hardware"]["compiled"] and run.info["hardware"]["precision"] == "bf16"
        assert run.summary["validation_loss"] < next(row["loss"] for row in run.metrics() if row["kind"] == "train")
