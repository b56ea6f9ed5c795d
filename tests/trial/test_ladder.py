"""`actbench try --ladder` climbs as far as its minutes and its text allow."""

import json
import shlex
from dataclasses import replace
from pathlib import Path

import pytest

from actbench import try_activations
from actbench.config import load_recipe
from actbench.evaluation.load import load
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.trial import settings, timing
from actbench.trial.request import Trial
from actbench.trial.results.evidence import Evidence
from support.commands import command
from support.faults import refusal
from support.studies import Here

TANH = "gelu(approximate='tanh')"  # at GELU's scale as it is, so it is trained once
SHIPPED = Trial(("relu",), recipe=settings.DECODERS["muon"], ladder=True, rungs=5)


@pytest.fixture
def tiny_ladder(tiny_recipe, write, monkeypatch):
    """Three rungs, of which the last has too little text. A run takes a minute, by the plan."""
    first = tiny_recipe("gpt", budget={"steps": 1}, model={"n_layers": 1}, optimizer={"kind": "muon"})
    rung = "{{extends: gpt.yaml, name: rung-{0}, model: {{n_layers: {0}}}, budget: {{steps: {1}}}}}"
    higher = [write(rung.format(number, steps), f"{number}.yaml") for number, steps in {2: 2, 3: 2000}.items()]
    monkeypatch.setitem(settings.DECODERS, "muon", first)
    monkeypatch.setattr(settings, "HIGHER_RUNGS", higher)
    for constant, value in {"TIMED_STEPS": 1, "TIMED_RUNG_STEPS": 1, "START_S": 54}.items():
        monkeypatch.setattr(timing, constant, value)
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.study.run.write_report", lambda *arguments: None)


def test_more_minutes_go_on_from_the_last_rung_until_the_text_would_repeat(tiny_ladder):
    words = ["try", TANH, "--against", "gelu", "--seeds", 2, "--jobs", 1, "--ladder", "--minutes"]
    assert "needs --minutes" in command(*words, 1, check=2).stderr
    first = command(*words, 8)
    assert first.stderr.index("climbing to rung 1 of 3") < first.stderr.index("[1/4]")
    assert "needs --minutes" in first.stdout and not list(Path("runs").glob("rung-*"))

    second = command(*words, 100_000, "--json")
    before, _, after = second.stderr.partition("finished runs: 4; tasks to do: 4")
    assert "MB of text, and has" in before and before.count(": too few seeds") == after.count(": too few seeds") == 1
    report = json.loads(second.stdout)
    assert {row["model"] for row in report["results"]} == {"tiny-gpt", "rung-2"} and "--rungs 2" in report["command"]
    assert json.loads(command(*shlex.split(report["command"])[1:], "--json").stdout) == report
    (folder,) = Path("runs").glob("try-*")
    assert (folder / "ladder.svg").read_text().count('<g id="xtick_') == 2 * 2


def test_a_loser_stays_behind_and_the_climb_ends_with_the_last_of_them(tiny_ladder, monkeypatch):
    monkeypatch.setattr(Evidence, "is_worth_a_larger_model", property(lambda result: result.text != "relu"))
    monkeypatch.setattr(timing, "_seconds_of_run", lambda *arguments: 1.0)
    options = {"against": "gelu", "seeds": 2, "ladder": True}
    assert try_activations("relu", **options).trial.rungs == 1 and not list(Path("runs").glob("rung-*"))
    both = try_activations(["relu", TANH], **options)
    assert [result.text for result in both.results if result.model == "rung-2"] == ["gelu", TANH]


def test_a_rung_that_cannot_be_trained_ends_the_climb_below_it(tiny_ladder, write):
    write("{extends: gpt.yaml, name: rung-2, model: {n_heads: 7}}", "2.yaml")
    summary = try_activations(TANH, against="gelu", seeds=2, ladder=True)
    assert summary.trial.rungs == 1 and summary.next_rung.startswith("Rung 2 cannot be trained")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"thorough": True}, "give one of them"),
        ({"recipe": "nano/gpt"}, "has recipes of its own"),
        ({"recipe": "nano/bert"}, "has recipes of its own"),
        ({"changes": ["model={n_layers: 4}"]}, "has recipes of its own"),
        ({"rungs": 6}, "needs 1 to 5"),
        ({"rungs": 2, "ladder": False}, "add --ladder"),
    ],
)
def test_what_is_no_ladder_is_refused(options, message):
    assert message in refusal(try_activations, "relu", **{"ladder": True, **options})


def test_depth_width_length_and_tokens_grow_together():
    sizes = [
        (recipe.model.n_layers, recipe.model.d_model, recipe.batch.length, recipe.total_steps * recipe.tokens_per_step)
        for recipe in SHIPPED.recipes
    ]
    assert all(list(values) == sorted(set(values)) for values in zip(*sizes, strict=True))
    assert all(recipe.corpus.max_tokens > size[3] for recipe, size in zip(SHIPPED.recipes[3:], sizes[3:], strict=True))
    assert [setting.title.endswith("on other text") for setting in SHIPPED.settings] == [False] * 3 + [True] * 2
    assert SHIPPED.recipes[1:] == [load_recipe(file) for file in settings.HIGHER_RUNGS]


def test_the_first_rungs_optimiser_and_rate_carry_over():
    changed = replace(SHIPPED, recipe=settings.DECODERS["adamw"], changes=("optimizer.lr=2e-3",))
    for recipe, shipped in zip(changed.recipes, SHIPPED.recipes, strict=True):
        assert (recipe.optimizer.kind, recipe.optimizer.lr) == ("adamw", pytest.approx(shipped.optimizer.lr / 10))


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("file", settings.HIGHER_RUNGS, ids=str)
def test_each_rung_takes_real_steps(file, tmp_path):
    """At its whole size and length, but with one sequence, and in fp32: a CPU may only emulate bf16."""
    changes = ["corpus={source: builtin}", "budget.steps=2", "batch.sequences=1", "batch.accumulate=1"]
    changes += ["validation={fraction: 0.05, sequences: 1}", "hardware={precision: fp32, compile: never}"]
    run = pretrain(plan(load_recipe(file, [*changes, "logging.every_steps=1"]), tmp_path), resume=False)
    first_loss = next(row["loss"] for row in run.metrics() if row["kind"] == "train")
    assert run.summary["steps"] == 2 and run.summary["validation_loss"] < 2 * first_loss
    assert load(run).layers[-1].feed_forward.down.weight.any(), "it started at zero"
