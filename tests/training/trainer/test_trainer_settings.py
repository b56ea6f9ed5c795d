"""Every argument and built-in callback of Lightning's Trainer is followed, or named in a refusal or a warning."""

import inspect
from pathlib import Path

import pytest
import torch
from lightning.pytorch import Trainer, callbacks
from lightning.pytorch.tuner import Tuner

from actbench import PretrainingData, PretrainingModule
from actbench.config import load_recipe
from support.faults import refusal
from support.tiny import write_recipe
from support.trainer import ALL_ON, CLIP_NORM, QUIET, Watch, fit, have_same_weights

pytestmark = pytest.mark.filterwarnings("ignore:::lightning")

USUAL = (7, [3, 6, 7])
SAME_TRAINING = {
    "num_sanity_val_steps": -1,
    "log_every_n_steps": 1,
    "logger": True,
    "enable_autolog_hparams": False,
    "inference_mode": False,
    "use_distributed_sampler": False,
    "sync_batchnorm": True,
    "profiler": "simple",
    "default_root_dir": "elsewhere",
    "enable_progress_bar": True,
    "enable_model_summary": True,
    "callbacks": [
        callbacks.LearningRateMonitor(),
        callbacks.DeviceStatsMonitor(cpu_stats=False),
        callbacks.LambdaCallback(),
        callbacks.TQDMProgressBar(),
        callbacks.ModelSummary(),
        callbacks.OnExceptionCheckpoint("."),
        callbacks.ModelCheckpoint(),
        callbacks.SpikeDetection(),
    ],
}
# The arguments, and either the last step with the validated ones, or what the refusal says.
TABLE = [
    (SAME_TRAINING, USUAL),
    ({"max_steps": 5}, (5, [3, 5])),
    ({"max_steps": 1, "detect_anomaly": True}, (1, [1])),
    ({"max_steps": 4, "limit_val_batches": 0}, (4, [])),
    ({"limit_val_batches": 0}, (7, [])),
    ({"min_steps": 2, "limit_val_batches": 1}, USUAL),
    ({"min_steps": 8}, "min_steps"),
    ({"min_epochs": 1, "max_epochs": 1, "max_time": {"days": 1}}, USUAL),
    ({"min_epochs": 2}, "min_epochs"),
    ({"limit_train_batches": 4, "max_epochs": 2}, (4, [2, 4])),
    ({"limit_train_batches": 4, "reload_dataloaders_every_n_epochs": 1}, (7, [2, 4, 6, 7])),
    ({"limit_train_batches": 5}, "limit_train_batches"),
    ({"val_check_interval": 8}, (7, [4, 7])),
    ({"val_check_interval": {"days": 1}}, (7, [7])),
    ({"check_val_every_n_epoch": 2}, "check_val_every_n_epoch"),
    ({"overfit_batches": 2}, "overfit_batches"),
    ({"accumulate_grad_batches": 4}, "batch.accumulate is 2"),
    ({"gradient_clip_val": 5.0}, "optimizer.clip_norm is 0.2"),
    ({"gradient_clip_val": CLIP_NORM, "gradient_clip_algorithm": "value"}, "gradient_clip_algorithm"),
    ({"precision": "bf16-true"}, "Trainer(precision)"),
    ({"callbacks": [callbacks.EarlyStopping("validation_loss", min_delta=9, patience=1)]}, (6, [3, 6])),
    ({"callbacks": [callbacks.ThroughputMonitor(lambda batch: len(batch["tokens"]))]}, USUAL),
    ({"callbacks": [callbacks.ModelCheckpoint(every_n_epochs=2)]}, "every_n_epochs"),
    ({"callbacks": [callbacks.StochasticWeightAveraging(1e-3)]}, "StochasticWeightAveraging"),
    ({"callbacks": [callbacks.GradientAccumulationScheduler({1: 4})]}, "GradientAccumulationScheduler"),
    ({"callbacks": [callbacks.LearningRateFinder()]}, "LearningRateFinder"),
    ({"callbacks": [callbacks.BatchSizeFinder()]}, "BatchSizeFinder"),
    ({"callbacks": [callbacks.BackboneFinetuning()]}, "BackboneFinetuning"),
    ({"callbacks": [callbacks.ModelPruning("l1_unstructured")]}, "ModelPruning"),
]
NOT_IN_TABLE = {
    "have tests of their own": "accelerator strategy devices fast_dev_run barebones WeightAveraging EMAWeightAveraging",
    "rows use them": "enable_checkpointing Timer",
    "the modules do not see them": "num_nodes plugins deterministic benchmark model_registry",
    "only draw": "RichModelSummary RichProgressBar",
    "Lightning refuses these stages": "limit_test_batches limit_predict_batches BasePredictionWriter",
    "base classes": "Callback Checkpoint ProgressBar BaseFinetuning",
}


@pytest.fixture(scope="module")
def plain(tmp_path_factory, corpus_file):
    return fit(load_recipe(write_recipe(tmp_path_factory.mktemp("plain"), corpus_file, "gpt", **ALL_ON)))


@pytest.fixture
def recipe(plain, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return plain.recipe


def test_the_table_leaves_out_nothing_of_lightning():
    known = set(" ".join(NOT_IN_TABLE.values()).split())
    for arguments, _ in TABLE:
        known.update(arguments, (type(callback).__name__ for callback in arguments.get("callbacks", [])))
    assert {*inspect.signature(Trainer).parameters, *callbacks.__all__} <= known


@pytest.mark.slow
@pytest.mark.parametrize(("arguments", "expected"), TABLE)
def test_a_setting_is_followed_and_the_last_step_saved_or_it_is_refused(recipe, plain, arguments, expected):
    watch = Watch()
    arguments = arguments | {"enable_checkpointing": True, "callbacks": [watch, *arguments.get("callbacks", [])]}
    if isinstance(expected, str):
        assert expected in refusal(fit, recipe, **arguments)
        return
    module = fit(recipe, **arguments)
    assert (module.global_step, list(watch.validations)) == expected
    assert [torch.load(file)["global_step"] for file in Path().rglob("*.ckpt")] == [module.global_step]
    assert have_same_weights(module, plain) == (module.global_step == 7)


def test_the_quickest_trial_needs_no_whole_step(recipe):
    assert fit(recipe, fast_dev_run=True).global_step == 1


def test_weights_are_averaged(recipe):
    weights = {}

    def keep(trainer, module, *_):
        weights[trainer.global_step] = module.model.tokens.weight.detach().clone()

    for averaging, share in ((callbacks.WeightAveraging(), 0.5), (callbacks.EMAWeightAveraging(decay=0.9), 0.1)):
        module = fit(recipe, max_steps=2, callbacks=[averaging, callbacks.LambdaCallback(on_train_batch_end=keep)])
        torch.testing.assert_close(module.model.tokens.weight, weights[1].lerp(weights[2], share))


@pytest.mark.parametrize("method", ["lr_find", "scale_batch_size"])
def test_the_tuner_is_refused(recipe, method):
    tune = getattr(Tuner(Trainer(**QUIET)), method)
    assert f"Tuner.{method}" in refusal(tune, PretrainingModule(recipe), datamodule=PretrainingData(recipe))


def test_a_trainer_that_has_trained_is_refused(recipe):
    trainer = fit(recipe, max_steps=1).trainer
    assert "make a new Trainer" in refusal(trainer.fit, PretrainingModule(recipe), PretrainingData(recipe))
