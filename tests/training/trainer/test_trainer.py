"""Under Lightning's own Trainer, a recipe trains as it does with `pretrain`, or is refused by name."""

import csv
import os
from pathlib import Path
from unittest import mock

import pytest
import torch
from lightning.pytorch import Trainer
from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint
from lightning.pytorch.loggers import CSVLogger
from torch.multiprocessing import ProcessRaisedException
from torch.utils.data import DataLoader

from actbench import PretrainingData, PretrainingModule
from actbench.config import load_recipe
from actbench.errors import Diverged
from actbench.evaluation.load import load
from actbench.nn.build import build
from actbench.training.loop import TrainingModule
from support.faults import refusal
from support.pretraining import plan_run, train
from support.trainer import ALL_ON, CLIP_NORM, COEFFICIENTS, EXPERTS, MUON, QUIET, Watch, fit

pytestmark = pytest.mark.filterwarnings("ignore:::lightning")


def column(run, kind, key="loss"):
    return {row["step"]: row[key] for row in run.metrics() if row["kind"] == kind}


def assert_same_weights(module, run):
    torch.testing.assert_close(module.model.state_dict(), load(run).state_dict(), rtol=0, atol=0)


@pytest.fixture
def file(tiny_recipe, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tiny_recipe("gpt", **ALL_ON)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("family", "changes"),
    [("bert", []), ("bert", MUON), ("gpt", []), ("gpt", MUON), ("bert", COEFFICIENTS), ("gpt", EXPERTS)],
)
def test_a_plain_trainer_has_the_losses_and_the_weights_of_pretrain(tiny_recipe, family, changes):
    file = tiny_recipe(family, **ALL_ON)
    run, watch = train(file, *changes), Watch()
    module = fit(load_recipe(file, changes), callbacks=[watch])
    assert min(column(run, "train", "grad_norm").values()) > CLIP_NORM, "every step is clipped"
    for logged, key in {"train_loss": "loss", "lr": "lr", "grad_norm": "grad_norm"}.items():
        assert {step: row[logged] for step, row in watch.steps.items()} == pytest.approx(column(run, "train", key))
    assert watch.validations == pytest.approx(column(run, "validation")) and list(watch.validations) == [3, 6, 7]
    assert_same_weights(module, run)
    assert all(parameter.requires_grad for parameter in module.parameters())


@pytest.mark.slow
def test_bf16_is_that_of_pretrain(file):
    changes = ["hardware.precision=bf16", "budget.steps=2"]
    module = fit(load_recipe(file, changes), precision="bf16-mixed", gradient_clip_val=CLIP_NORM)
    assert_same_weights(module, train(file, *changes))


@pytest.mark.slow
def test_a_logger_gets_every_step_and_every_validation_set(file, tmp_path):
    other = tmp_path / "other.txt"
    other.write_text("Stone near the wind holds one child. " * 40)
    changes = [f"validation.sets={{other: [{other}]}}"]
    logger = CSVLogger(tmp_path)
    fit(load_recipe(file, changes), logger=logger, log_every_n_steps=1)
    with Path(logger.log_dir, "metrics.csv").open() as table:
        rows = list(csv.DictReader(table))
    run = train(file, *changes)
    for name, kind in {"train_loss": "train", "validation_loss/other": "validation_set"}.items():
        assert [float(row[name]) for row in rows if row[name]] == pytest.approx(list(column(run, kind).values()))


@pytest.mark.slow
@pytest.mark.parametrize("when", [{"monitor": "validation_loss"}, {"every_n_train_steps": 3}, None])
def test_a_resumed_trainer_ends_as_one_that_never_stopped(file, when):
    recipe = load_recipe(file, [*MUON, *COEFFICIENTS])
    if when is None:
        fit(recipe, max_steps=4).trainer.save_checkpoint("half.ckpt")
    else:
        fit(recipe, max_steps=4, enable_checkpointing=True, callbacks=[ModelCheckpoint(".", "half", **when)])
    watch = Watch()
    module = fit(recipe, "half.ckpt", callbacks=[watch])
    assert_same_weights(module, train(file, *MUON, *COEFFICIENTS))
    assert {6, 7} <= set(watch.validations) <= {3, 4, 6, 7}


def test_a_quick_trial_of_the_trainer_trains_and_validates(file):
    assert "validation_loss" in fit(load_recipe(file), fast_dev_run=2).trainer.callback_metrics


def test_early_stopping_stops_and_the_best_checkpoint_loads_without_the_text(file, monkeypatch):
    best = ModelCheckpoint(".", monitor="validation_loss")
    stopping = EarlyStopping("validation_loss", min_delta=100, patience=1)
    module = fit(load_recipe(file), enable_checkpointing=True, callbacks=[best, stopping])
    assert module.global_step == 6
    monkeypatch.setattr("actbench.training.trainer.pretraining.prepare_recipe", None)
    loaded = PretrainingModule.load_from_checkpoint(best.best_model_path, weights_only=True)
    torch.testing.assert_close(loaded.state_dict(), module.state_dict())
    assert loaded.recipe.identity() == module.recipe.identity()


def with_own_model(planned):
    recipe = planned.recipe
    return TrainingModule(build(recipe.model, planned.vocab_size, recipe.batch.length, recipe.seed), recipe)


@pytest.mark.slow
def test_a_model_with_a_bare_stream_follows_the_recipe_and_resumes(file):
    first = Trainer(max_steps=3, **QUIET)
    first.fit(with_own_model(plan_run(file)), plan_run(file).stream)
    first.save_checkpoint("half.ckpt")
    module = with_own_model(plan_run(file))
    Trainer(**QUIET).fit(module, plan_run(file).stream, ckpt_path="half.ckpt")
    assert module.global_step == 7
    assert_same_weights(module, train(file))
    module.trainer.save_checkpoint("end.ckpt")
    again = Trainer(**QUIET)
    again.fit(with_own_model(plan_run(file)), plan_run(file).stream, ckpt_path="end.ckpt")
    assert again.global_step == 7


def test_a_loader_of_ones_own_has_new_dropout_masks_in_each_epoch(file):
    planned, watch = plan_run(file, "optimizer.lr=1e-12", "batch.accumulate=1"), Watch()
    loader = DataLoader([planned.stream.batch(0)], batch_size=None)
    Trainer(max_epochs=3, callbacks=[watch], **QUIET).fit(with_own_model(planned), loader)
    assert len({round(row["train_loss"], 5) for row in watch.steps.values()}) == 3


def test_a_budget_in_minutes_is_refused(file):
    assert "budget.minutes" in refusal(fit, load_recipe(file, ["budget={steps: null, minutes: 1}"]))


@pytest.mark.parametrize("kind", [PretrainingModule, PretrainingData])
def test_a_recipes_name_gets_the_way_to_the_recipe(kind):
    assert "load_recipe" in refusal(kind, "nano/gpt")


def test_data_that_does_not_suit_the_recipe_is_refused_by_name(file):
    other_seed = PretrainingData(load_recipe(file, ["seed=1"]))
    assert refusal(Trainer(**QUIET).fit, PretrainingModule(load_recipe(file)), other_seed).startswith("seed: differs")
    planned = plan_run(file, *EXPERTS)
    loader = DataLoader([planned.stream.batch(0)], batch_size=None)
    assert "load_balance_over" in refusal(Trainer(**QUIET).fit, with_own_model(planned), loader)


def test_keys_that_the_trainer_decides_itself_are_named(file, capsys):
    fit(load_recipe(file, ["hardware={device: cuda, compile: always}"]), max_steps=1)
    assert "does not follow hardware.device, hardware.compile\n" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("changes", "arguments", "remedy"),
    [
        (["hardware.precision=bf16"], {}, 'Trainer(precision="bf16-mixed")'),
        (["hardware.deterministic=true"], {}, "Trainer(deterministic=True)"),
        ([], {"max_steps": 8}, "raise budget.steps"),
        ([], {"max_epochs": 2}, "budget.steps sets the length"),
    ],
)
def test_a_trainer_that_would_train_something_else_is_refused(file, changes, arguments, remedy):
    assert remedy in refusal(fit, load_recipe(file, changes), **arguments)


def test_a_step_that_is_not_finite_is_not_taken(file):
    planned = plan_run(file)
    module = with_own_model(planned)
    module.compute_loss = lambda model, batch: model(**batch) * float("inf")
    with pytest.raises(Diverged, match="at step 1"):
        Trainer(**QUIET).fit(module, planned.stream)
    assert all(parameter.isfinite().all() for parameter in module.parameters())


@pytest.mark.slow
@mock.patch.dict(os.environ)  # Lightning leaves its port there
def test_two_processes_share_each_batch(tiny_recipe):
    """A BERT, because DDP must not wait for the gradient of its pooler."""
    file = tiny_recipe("bert", **ALL_ON)
    run = train(file)

    def in_two(*changes):
        os.environ.pop("MASTER_PORT", None)
        recipe = load_recipe(file, changes)
        trainer = Trainer(strategy="ddp_spawn", devices=2, **QUIET)
        trainer.fit(PretrainingModule(recipe), PretrainingData(recipe))
        return trainer.callback_metrics

    metrics = in_two()
    assert float(metrics["train_loss"]) == pytest.approx(column(run, "train")[7], rel=1e-4)
    assert float(metrics["validation_loss"]) == pytest.approx(run.summary["validation_loss"], rel=1e-4)
    with pytest.raises(ProcessRaisedException, match=r"batch\.sequences: 2 processes"):
        in_two("batch.sequences=6")
    with pytest.raises(ProcessRaisedException, match=r"optimizer\.activation: .*ddp_find_unused_parameters_true"):
        in_two(*COEFFICIENTS)
