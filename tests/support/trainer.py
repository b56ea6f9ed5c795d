"""A tiny recipe under Lightning's Trainer."""

import torch
from lightning.pytorch import Callback, Trainer

from actbench import PretrainingData, PretrainingModule

QUIET = {
    "accelerator": "cpu",
    "logger": False,
    "enable_checkpointing": False,
    "enable_progress_bar": False,
    "enable_model_summary": False,
}
CLIP_NORM = 0.2
ALL_ON = {
    "budget": {"steps": 7},
    "batch": {"accumulate": 2},
    "schedule": {"kind": "cosine", "warmup_fraction": 0.3},
    "optimizer": {"lr": 1e-2, "clip_norm": CLIP_NORM},
    "validation": {"every_steps": 3, "sequences": 10},  # the last batch is smaller
    "hardware": {"device": "cpu", "precision": "fp32"},
}
MUON = ["optimizer.kind=muon"]
COEFFICIENTS = [
    "model.activation.name=raf",
    "optimizer.activation={whiten: true, clip_apart: true, unfreeze_after: 2}",
    "optimizer.eps_before_bias_correction=true",
]
EXPERTS = ["model.d_ff=null", "model.moe={experts: 4, top_k: 2, d_expert: 24, load_balance: 0.5}"]


class Watch(Callback):
    """Keeps what a logger would get."""

    def __init__(self):
        self.steps = {}
        self.validations = {}

    def on_train_batch_end(self, trainer, *_):
        if "train_loss" in trainer.callback_metrics:
            self.steps[trainer.global_step] = {name: float(x) for name, x in trainer.callback_metrics.items()}

    def on_validation_end(self, trainer, _):
        if not trainer.sanity_checking:
            self.validations[trainer.global_step] = float(trainer.callback_metrics["validation_loss"])


def fit(recipe, ckpt_path=None, **arguments):
    module = PretrainingModule(recipe)
    trainer = Trainer(**QUIET | arguments)
    trainer.fit(module, PretrainingData(recipe), ckpt_path=ckpt_path)
    return module


def have_same_weights(first, second):
    return all(map(torch.equal, first.parameters(), second.parameters(), strict=True))


def as_saved_by_0_5(path):
    """Takes the record out of a checkpoint."""
    checkpoint = torch.load(path)
    del checkpoint["actbench"]
    torch.save(checkpoint, path)
