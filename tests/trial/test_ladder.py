"""`actbench try --ladder` climbs as far as its minutes and its text allow."""

import json
import runpy
import shlex
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from actbench import try_activations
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
    monkeypatch.setattr("actbench.report.page.write_report", lambda *arguments: None)


@pytest.mark.slow
def test_more_minutes_go_on_from_the_last_rung_until_the_text_would_repeat(tiny_ladder):
    words = ["try", TANH, "--against", "gelu", "--seeds", 2, "--jobs", 1, "--ladder", "--minutes"]
    assert "needs --minutes" in command(*words, 1, check=2).stderr
    first = command(*words, 8)
    assert first.stderr.index("ends at rung 1: rung 2 needs --minutes") < first.stderr.index("[1/4]")
    assert not list(Path("runs").glob("rung-*"))

    second = command(*words, 100_000, "--json")
    assert "MB of text, but has" in second.stderr and second.stderr.count("will take about") == 1
    report = json.loads(second.stdout)
    assert {row["model"] for row in report["results"]} == {"tiny-gpt", "rung-2"} and "--rungs 2" in report["command"]
    assert json.loads(command(*shlex.split(report["command"])[1:], "--json").stdout) == report
    (slope,) = report["scaling"]
    assert [size["model"] for size in slope["sizes"]] == ["tiny-gpt", "rung-2"] and slope["seeds"] == 2

    (folder,) = Path("runs").glob("try-*")
    stored = {path: path.read_bytes() for path in folder.glob("*.*")}
    lower = command(*words, 8)
    assert "will take" not in lower.stderr and f"{folder.name}-1" in lower.stdout
    assert {path: path.read_bytes() for path in stored} == stored


@pytest.mark.slow
def test_a_download_is_announced_and_a_ladder_without_the_hub_ends_below_it(tiny_ladder, write, monkeypatch):
    write("{extends: gpt.yaml, name: rung-2, corpus: {source: hub, dataset: a/b, max_tokens: 2000000}}", "2.yaml")
    monkeypatch.setattr("actbench.data.hub._commit", Mock(side_effect=ConnectionError))
    done = command("try", TANH, "--against", "gelu", "--seeds", 2, "--ladder", "--rungs", 2)
    assert done.stderr.index("a download of up to 5.0 MB") < done.stderr.index("[1/4]")
    assert "the hub cannot be reached" in " ".join(done.stderr.split()) and "--rungs 1" in done.stdout


@pytest.mark.slow
def test_cached_tokens_and_the_baselines_runs_are_not_announced_again(tiny_ladder, write, corpus_file, monkeypatch):
    write("{extends: gpt.yaml, name: rung-2, corpus: {source: hub, dataset: cached/text, max_tokens: 20000}}", "2.yaml")
    texts = corpus_file.read_text().splitlines()
    monkeypatch.setattr("actbench.data.hub._commit", lambda *_: "a" * 40)
    monkeypatch.setattr("actbench.data.hub._documents", lambda *_: (Document([text], None) for text in texts))
    monkeypatch.setattr(timing, "START_S", 600)
    words = ["--against", "gelu", "--seeds", 2, "--jobs", 1, "--ladder", "--rungs", 2]
    first, second = (command("try", name, *words).stderr for name in ("relu", "silu"))
    assert "about 60" in first and "a download of up to" in first
    assert "about 40" in second and "a download of up to" not in second


@pytest.mark.slow
def test_too_little_disk_is_refused_before_anything_trains(tiny_ladder, monkeypatch):
    monkeypatch.setattr("actbench.trial.machine.shutil", Mock(disk_usage=lambda folder: Mock(free=1e6)))
    message = refusal(try_activations, TANH, against="gelu", seeds=2, ladder=True)
    assert "1.0 MB are free" in message and "--runs" in message and not list(Path("runs").glob("tiny-*"))


@pytest.mark.slow
def test_a_rung_has_at_least_the_micro_batches_that_are_asked_for_and_they_divide_its_batch():
    changed = replace(SHIPPED, changes=("batch.accumulate=16",))
    for recipe, shipped in zip(changed.recipes, SHIPPED.recipes, strict=True):
        assert recipe.batch.accumulate >= max(16, shipped.batch.accumulate)
        assert recipe.batch.sequences % recipe.batch.accumulate == 0


@pytest.mark.slow
def test_a_loser_stays_behind_and_the_climb_ends_with_the_last_of_them(tiny_ladder, monkeypatch):
    monkeypatch.setattr("actbench.trial.stages.is_loss", lambda row: row.activation.startswith("relu"))
    options = {"against": "gelu", "seeds": 2, "ladder": True}
    assert len(try_activations("relu", **options).results) == 2 and not list(Path("runs").glob("rung-*"))
    both = try_activations(["relu", TANH], **options)
    assert [result.text for result in both.results if result.model == "rung-2"] == ["gelu", TANH]


@pytest.mark.slow
def test_a_rung_that_cannot_be_trained_ends_the_climb_below_it(tiny_ladder, write):
    write("{extends: gpt.yaml, name: rung-2, model: {n_heads: 7}}", "2.yaml")
    done = command("try", TANH, "--against", "gelu", "--seeds", 2, "--ladder")
    assert "the ladder ends at rung 1" in done.stderr and "n_heads" in done.stderr and "--rungs 1" in done.stdout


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
        assert 17 <= tokens / size < 20.1
        assert recipe.corpus.source == "builtin" or (
            recipe.corpus.max_tokens > tokens and not recipe.model.recency_bias
        )
    assert SHIPPED.recipes[2:] == [load_recipe(Path("fineweb", size)) for size in ("13m", "37m", "124m")]
    assert SHIPPED.recipes[1:] == [load_recipe(file) for file in settings.HIGHER_RUNGS]


@pytest.mark.slow
def test_the_first_rungs_optimiser_and_rate_carry_over():
    changed = replace(SHIPPED, recipe=settings.LONG_RECIPES["adamw"], changes=("optimizer.lr=2e-3",))
    assert {recipe.optimizer.kind for recipe in changed.recipes} == {"adamw"}
    assert [recipe.optimizer.lr for recipe in changed.recipes] == [2e-3, 1e-3, *[3.6e-4] * 3], "a fifth of each"
    assert replace(changed, changes=()).recipes[2:] == SHIPPED.recipes[2:], "the GPU rungs' runs serve both"


@pytest.mark.slow
def test_a_model_of_35m_parameters_fits_a_modest_card_with_each_of_the_papers_functions():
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
    changes += ["batch.accumulate=1", "tokenizer={file: null, vocab_size: 300}"]
    changes += ["validation={fraction: 0.05, sequences: 4}", "hardware={precision: bf16, compile: always}"]
    for file in settings.HIGHER_RUNGS[ladder.CPU_RUNGS - 1 :]:
        run = pretrain(plan(load_recipe(file, changes), tmp_path), resume=False)
        assert run.info["hardware"]["compiled"] and run.info["hardware"]["precision"] == "bf16"
        assert run.summary["validation_loss"] < next(row["loss"] for row in run.metrics() if row["kind"] == "train")
