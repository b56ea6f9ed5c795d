"""`--resume` with a changed recipe: how often a run saves does not matter, and a key that does is named."""

import signal
from unittest import mock

import pytest

from actbench.errors import Interrupted
from actbench.store import Run, RunWriter
from actbench.training.larger_budget import resume_shorter_run
from actbench.training.pretrain import Pretraining, pretrain
from support.faults import refusal
from support.pretraining import plan_run, results, the_run, train

MORE_OFTEN = "checkpoint.every_steps=1"


@pytest.fixture
def recipe(tiny_recipe):
    return tiny_recipe("gpt", budget={"steps": 4})


def stopped(recipe, *changes):
    """The folder of the recipe's run, stopped after one more step."""
    log = Pretraining.log
    stopping = mock.patch.object(
        Pretraining, "log", lambda *inputs: (log(*inputs), signal.raise_signal(signal.SIGTERM))
    )
    with stopping, pytest.raises(Interrupted):
        train(recipe, *changes)
    return plan_run(recipe, *changes).folder


def test_a_stopped_run_goes_on_under_its_name_and_saves_as_often_as_it_is_now_told(recipe, tmp_path, capsys):
    folder = stopped(recipe)
    assert "was started but not finished" in refusal(pretrain, plan_run(recipe, MORE_OFTEN), resume=False)
    with mock.patch.object(Pretraining, "save", autospec=True, side_effect=Pretraining.save) as save:
        run = train(recipe, MORE_OFTEN)
    assert "resuming from 50%" in capsys.readouterr().err and save.call_count == 2
    assert run.folder == folder == the_run(tmp_path / "runs")
    assert results(folder) == results(train(recipe, runs="whole").folder)
    assert plan_run(recipe, "checkpoint.every_steps=9").folder == folder, "the finished run is found too"


def test_a_run_without_a_state_keeps_its_name_to_itself(recipe):
    folder = stopped(recipe)
    RunWriter(folder).checkpoint.unlink()
    assert plan_run(recipe, MORE_OFTEN).folder != folder


def test_the_keys_that_differ_from_the_stopped_run_are_named(recipe, tmp_path, corpus_file, capsys):
    def message(*changes):
        planned = plan_run(recipe, MORE_OFTEN, *changes)
        capsys.readouterr()
        resume_shorter_run(planned)
        return capsys.readouterr().err

    train(recipe, "optimizer.lr=0.5", "model.dropout=0.2")  # nearer, but finished
    name = Run(stopped(recipe, "optimizer.lr=0.25")).id
    keys = "model.dropout (0.1, now 0.3), optimizer.lr (0.25, now 0.5)"
    said = message("optimizer.lr=0.5", "model.dropout=0.3")
    assert said == f"warning: nothing to resume: training from the start. {name} differs in {keys}\n"
    shorter = tmp_path / "shorter.jsonl"
    shorter.write_text("".join(corpus_file.read_text().splitlines(keepends=True)[:200]))
    assert f"{name} differs in its corpus" in message("optimizer.lr=0.25", f"corpus.files=[{shorter}]")


def test_checkpoints_are_saved_as_often_as_the_recipe_says(tiny_recipe, monkeypatch):
    steps = []
    monkeypatch.setattr("actbench.training.loop.Loop.save", lambda loop: steps.append(loop.step))
    train(tiny_recipe(), "checkpoint.every_steps=5")
    assert steps == [5, 10, 12]
