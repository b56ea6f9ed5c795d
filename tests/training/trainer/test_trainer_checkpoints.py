"""A Trainer's checkpoint resumes exactly, keeps its recipe and its tokenizer, and becomes a run."""

import json
import re
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from lightning.pytorch import Trainer
from lightning.pytorch.callbacks import LambdaCallback, ModelCheckpoint, OnExceptionCheckpoint

import actbench
from actbench import PretrainingData, PretrainingModule
from actbench.analysis.cohorts import cohorts
from actbench.analysis.curves import slot_curves
from actbench.config import load_recipe
from actbench.evaluation.load import load
from actbench.store import Run
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.tiny import write_recipe
from support.toy_finetuning import finetuned
from support.trainer import ALL_ON, QUIET, Watch, as_saved_by_0_5, fit, have_same_weights

pytestmark = pytest.mark.filterwarnings("ignore:::lightning")


@pytest.fixture(scope="module")
def file(tmp_path_factory, corpus_file):
    optimizer = {**ALL_ON["optimizer"], "activation": {"unfreeze_after": 2}}
    sections = ALL_ON | {"model": {"activation": {"name": "raf"}}, "optimizer": optimizer}
    return write_recipe(tmp_path_factory.mktemp("trainer"), corpus_file, "bert", **sections)


@pytest.fixture(scope="module")
def whole(file):
    """The trained module. Beside the recipe is a checkpoint of each step, and `end.ckpt`."""
    saver = ModelCheckpoint(file.parent, "{step}", every_n_train_steps=1, save_top_k=-1)
    return fit(load_recipe(file), enable_checkpointing=True, callbacks=[saver, ModelCheckpoint(file.parent, "end")])


@pytest.fixture
def half(file, whole):
    return file.parent / "step=4.ckpt"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def imported(checkpoint, *options):
    (name,) = json.loads(command("runs", "import", checkpoint, "--runs", "runs", "--json", *options).stdout)["imported"]
    return Run(Path("runs", name))


def text_of_half(corpus_file):
    """The change to a recipe that gives it a text of its own."""
    lines = corpus_file.read_text().splitlines(keepends=True)
    copy = Path(corpus_file.name).resolve()
    copy.write_text("".join(lines[: len(lines) // 2]))
    return f"corpus.files=[{copy}]"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hook", "call"),
    [
        ("on_train_batch_start", 3),
        ("on_train_batch_start", 7),
        ("on_train_batch_end", 9),
        ("on_train_batch_end", 8),
        ("on_after_backward", 14),
        ("on_validation_batch_start", 4),
    ],
)
def test_a_resume_after_an_exception_ends_as_if_there_had_been_none(file, whole, hook, call):
    calls = []

    def fail(*_):
        calls.append(None)
        if len(calls) == call:
            raise OSError("the disk is gone")

    recipe, watch = load_recipe(file), Watch()
    module = PretrainingModule(recipe)
    trainer = Trainer(
        callbacks=[OnExceptionCheckpoint("."), LambdaCallback(**{hook: fail}), watch],
        **QUIET | {"enable_checkpointing": True},
    )
    with pytest.raises(OSError, match="disk"):
        trainer.fit(module, PretrainingData(recipe))
    Trainer(callbacks=[watch], **QUIET).fit(module, PretrainingData(recipe), ckpt_path="on_exception.ckpt")
    assert have_same_weights(module, whole) and {6, 7} <= set(watch.validations) <= {3, 6, 7}
    assert watch.validations[7] == float(whole.trainer.callback_metrics["validation_loss"])


@pytest.mark.slow
def test_a_fit_that_is_stopped_within_a_step_resumes(file, whole):
    def stop(trainer, module, output, batch, index):  # as max_time does
        trainer.should_stop = index == 8

    callbacks = [ModelCheckpoint(".", "during"), LambdaCallback(on_train_batch_end=stop)]
    fit(load_recipe(file), enable_checkpointing=True, callbacks=callbacks).trainer.save_checkpoint("after.ckpt")
    for checkpoint in ("during.ckpt", "after.ckpt"):
        assert have_same_weights(fit(load_recipe(file), checkpoint), whole)


@pytest.mark.slow
def test_a_resume_follows_a_changed_recipe_and_names_the_keys(file, whole, capsys):
    changes = ["optimizer={lr: 1e-5, weight_decay: 0.3}", "schedule.kind=constant", "budget.steps=9", "name=other"]
    module = fit(load_recipe(file, changes), file.parent / "end.ckpt")
    group = module.trainer.optimizers[0].param_groups[0]
    assert (module.global_step, group["lr"], group["weight_decay"]) == (9, 1e-5, 0.3)
    assert "step 8 on: budget.steps, optimizer.lr, optimizer.weight_decay, schedule.kind\n" in capsys.readouterr().err


@pytest.mark.slow
def test_a_resume_refuses_the_keys_that_its_state_depends_on(file, half):
    changes = ["model.n_heads=4", "batch.accumulate=1", "optimizer.kind=muon", "optimizer.activation.whiten=true"]
    changes.append("validation.fraction=0.3")
    message = refusal(fit, load_recipe(file, changes), half)
    assert all(f"{change.partition('=')[0]}: is" in message for change in changes)


def test_a_refused_resume_leaves_the_checkpoint_of_an_exception_whole(file, half, corpus_file, capsys):
    saved = Path("on_exception.ckpt")
    saved.write_bytes(half.read_bytes())
    saving = {"enable_checkpointing": True, "callbacks": [OnExceptionCheckpoint(".")]}
    for changes, arguments, named in [
        (["batch.accumulate=1"], {}, "batch.accumulate"),
        ([text_of_half(corpus_file)], {}, "different tokenizers"),
        ([], {"min_steps": 99}, "min_steps"),
    ]:
        assert named in refusal(partial(fit, load_recipe(file, changes), saved, **saving, **arguments))
        assert saved.read_bytes() == half.read_bytes()
    assert "applied from" not in capsys.readouterr().err


@pytest.mark.slow
def test_another_tokenizer_is_refused_with_the_way_to_the_models(file, half, corpus_file):
    text = text_of_half(corpus_file)
    other = load_recipe(file, [text])
    module = PretrainingModule.load_from_checkpoint(half)
    message = refusal(Trainer(**QUIET).validate, module, PretrainingData(other))
    assert message == refusal(fit, other, half)
    mended = load_recipe(file, [text, re.search(r"tokenizer\.file=[^)]+", message)[0]])
    assert Trainer(**QUIET).validate(module, PretrainingData(mended), verbose=False)
    assert fit(mended, half, max_steps=5).global_step == 5


@pytest.mark.slow
def test_a_checkpoint_becomes_the_run_that_pretrain_gives(file, whole, half):
    run, expected = imported(file.parent / "end.ckpt"), train(file)
    assert have_same_weights(load(run), load(expected))
    for name in ("tokenizer.json", "activations.json"):
        assert run.file(name).read_text() == expected.file(name).read_text()
    for kind in ("train", "validation"):
        ours, theirs = ([row["loss"] for row in each.metrics() if row["kind"] == kind] for each in (run, expected))
        assert ours == pytest.approx(theirs)
    assert finetuned(run, Path("runs")).status == "finished"
    assert "here already" in command("runs", "import", file.parent / "end.ckpt", "--runs", "runs").stderr

    early = imported(half)
    assert early.summary["steps"] == 4
    assert len(cohorts([run, expected])) == 1 and len(cohorts([early, expected])) == 2
    command("eval", "perplexity", early.folder, "--runs", "runs")
    assert f"runs import {half}" in command("plot", "activations", half, "-o", "a.svg", check=2).stderr


@pytest.mark.slow
@pytest.mark.parametrize("change", [torch.nn.init.ones_, lambda weight: weight.requires_grad_(False)])
def test_a_model_that_was_changed_before_its_fit_is_not_taken_for_the_recipes(file, change):
    recipe = load_recipe(file, ["budget.steps=3"])
    module, trainer = PretrainingModule(recipe), Trainer(**QUIET)
    change(module.model.segments.weight)
    trainer.fit(module, PretrainingData(recipe))
    trainer.save_checkpoint("changed.ckpt")
    assert imported("changed.ckpt").info["data"]["departures"] == ["its weights were changed or frozen before training"]


def test_a_model_with_another_activation_than_its_recipes_is_not_imported(file):
    recipe = load_recipe(file, ["budget.steps=3", "model.activation=gelu"])
    module, trainer = PretrainingModule(recipe), Trainer(**QUIET)
    module.model.layers[0].feed_forward.activation = actbench.activations.create("relu2")
    trainer.fit(module, PretrainingData(recipe))
    trainer.save_checkpoint("other.ckpt")
    assert "does not match its recipe" in command("runs", "import", "other.ckpt", check=2).stderr


@pytest.mark.slow
def test_weights_that_were_changed_after_the_fit_are_validated_again(file):
    module = fit(load_recipe(file, ["budget.steps=3"]))
    module.requires_grad_(False)
    module.trainer.save_checkpoint("trained.ckpt")
    module.model.tokens.weight.zero_()
    module.trainer.save_checkpoint("pruned.ckpt")
    trained, pruned = imported("trained.ckpt"), imported("pruned.ckpt")
    assert "departures" not in trained.info["data"]
    assert pruned.info["data"]["departures"] == ["its weights were changed after training"]
    assert pruned.summary["validation_loss"] != pytest.approx(trained.summary["validation_loss"], abs=0.01)


def test_an_import_needs_the_text_only_for_a_step_that_was_not_validated(file, corpus_file):
    recipe = load_recipe(file, [text_of_half(corpus_file)])
    fit(recipe, max_steps=1).trainer.save_checkpoint("validated.ckpt", weights_only=True)
    fit(recipe, max_steps=1, limit_val_batches=0).trainer.save_checkpoint("not.ckpt")
    Path(corpus_file.name).unlink()
    assert "has no validation loss" in command("runs", "import", "not.ckpt", check=2).stderr
    assert slot_curves(imported("validated.ckpt"))


def test_a_checkpoint_of_0_5_resumes_and_is_imported(file, whole, half, corpus_file):
    Path("old.ckpt").write_bytes(half.read_bytes())
    as_saved_by_0_5("old.ckpt")
    assert have_same_weights(fit(load_recipe(file), "old.ckpt"), whole)
    assert "holds no tokenizer" in refusal(fit, load_recipe(file, [text_of_half(corpus_file)]), "old.ckpt")
    assert imported("old.ckpt").summary["validation_loss"] == imported(half).summary["validation_loss"]


class Trap:
    def __reduce__(self):
        return open, ("ran", "w")


def test_an_import_runs_no_code_and_writes_nothing_from_a_bad_file(half):
    Path("trap.py").write_text("open('ran', 'w')\ndef f(x): return x\n")
    good = torch.load(half)
    recipe = good["hyper_parameters"]["recipe"]

    def refused(checkpoint):
        torch.save(checkpoint, "bad.pt")
        return command("runs", "import", "bad.pt", "--runs", "runs", check=2).stderr

    def changed(**keys):
        return good | {"hyper_parameters": good["hyper_parameters"] | {"recipe": recipe | keys}}

    for activation in ({"name": "trap.py:f"}, {"name": "trap.f"}, {"name": "glu", "inner": "trap.py:f"}):
        assert "--trust-code" in refused(changed(model=recipe["model"] | {"activation": activation}))
    assert "PretrainingModule" in refused(changed(model=recipe["model"] | {"activation": {"name": b"trap.py:f"}}))
    assert "more than tensors" in refused(good | {"extra": Trap()})
    assert "name" in refused(changed(name="../outside"))
    assert "PretrainingModule" in refused(good["state_dict"])
    assert not Path("ran").exists() and not Path("runs").exists()


@pytest.mark.slow
def test_a_trusted_activation_is_kept_in_the_run(file):
    Path("mine.py").write_text("def bent(x):\n    return x * x.sigmoid()\n")
    module = fit(load_recipe(file, ["model.activation=mine.py:bent"]), max_steps=1)
    module.trainer.save_checkpoint("mine.ckpt")
    run = imported("mine.ckpt", "--trust-code")
    Path("mine.py").write_text("def bent(x):\n    return x.relu()\n")
    assert "code has changed" in command("runs", "import", "mine.ckpt", "--trust-code", check=2).stderr
    assert have_same_weights(load(run), module)


@pytest.mark.slow
def test_a_modules_activations_are_drawn_as_those_of_its_run(file, whole, monkeypatch):
    actbench.plot_activations(whole.model, "raf.svg")
    assert Path("raf.svg").stat().st_size
    drawn = []
    monkeypatch.setattr("actbench.report.figures.swapped.plot_by_layer", lambda models, *_: drawn.extend(models))
    actbench.plot_activations(whole.model, "raf.svg", sample=torch.arange(5, 21)[None])
    curve, expected = drawn[0].slots["layers.0"], slot_curves(train(file))[0]
    np.testing.assert_allclose([curve.initial, curve.final], [expected.initial, expected.final], atol=1e-5)
