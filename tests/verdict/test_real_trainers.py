"""`actbench verdict` reads what the Trainer and Lightning really write, and agrees with what they measured."""

import json
import shutil

import lightning
import pytest
import torch
from lightning.pytorch.loggers import CSVLogger
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments

from support.commands import command

TOKENS = torch.randint(16, (8, 6), generator=torch.Generator().manual_seed(0))
ACTIVATIONS = ("gelu", "relu")


def tiny_gpt(activation, seed):
    torch.manual_seed(seed)
    config = GPT2Config(vocab_size=16, n_positions=6, n_embd=8, n_layer=1, n_head=1, activation_function=activation)
    return GPT2LMHeadModel(config)


def verdict(folder):
    return json.loads(command("verdict", *(folder / name for name in ACTIVATIONS), "--json").stdout)


@pytest.mark.slow
def test_the_trainers_states_count_once_a_run(tmp_path):
    examples = [{"input_ids": ids, "labels": ids} for ids in TOKENS]
    settings = {"max_steps": 10, "save_steps": 5, "eval_steps": 5, "eval_strategy": "steps", "disable_tqdm": True}
    losses, seconds = [], []
    for activation in ACTIVATIONS:
        for seed in range(2):
            arguments = TrainingArguments(tmp_path / activation / f"seed{seed}", use_cpu=True, seed=seed, **settings)
            trainer = Trainer(tiny_gpt(activation, seed), arguments, train_dataset=examples, eval_dataset=examples)
            seconds.append(trainer.train().metrics["train_runtime"])
            trainer.save_state()
            losses.append(trainer.evaluate()["eval_loss"])
    baseline, row = verdict(tmp_path)["results"]
    assert baseline["values"] + row["values"] == losses and row["pairs"] == 2
    assert row["time_ratio"] == pytest.approx(sum(seconds[2:]) / sum(seconds[:2]))

    for state in tmp_path.glob("*/*/trainer_state.json"):  # only the checkpoints are left
        state.unlink()
    shutil.rmtree(tmp_path / "relu/seed1/checkpoint-10")
    facts = verdict(tmp_path)
    assert facts["results"][0]["values"] == losses[:2]
    assert list(facts["failed"].values()) == ["it is cut off at step 5 of 10"]


class Model(lightning.LightningModule):
    def __init__(self, activation, seed):
        super().__init__()
        self.save_hyperparameters()
        self.gpt = tiny_gpt(activation, seed)

    def training_step(self, ids):
        loss = self.gpt(ids, labels=ids).loss
        self.log("train_loss", loss, on_epoch=True)
        return loss

    def validation_step(self, ids):
        self.log("val_loss", self.gpt(ids, labels=ids).loss)

    def configure_optimizers(self):
        return torch.optim.AdamW(self.parameters())


def test_lightnings_runs_are_paired_by_their_hyperparameters(tmp_path):
    batches = torch.utils.data.DataLoader(TOKENS, batch_size=4)
    quiet = {"enable_checkpointing": False, "enable_progress_bar": False, "enable_model_summary": False}
    losses = []
    for activation in ACTIVATIONS:
        for seed in (7, 8):
            logger = CSVLogger(tmp_path, name=activation)
            trainer = lightning.Trainer(accelerator="cpu", max_epochs=2, logger=logger, log_every_n_steps=1, **quiet)
            trainer.fit(Model(activation, seed), batches, batches)
            losses.append(trainer.callback_metrics["val_loss"].item())
    facts = verdict(tmp_path)
    baseline, row = facts["results"]
    assert baseline["values"] + row["values"] == losses and row["pairs"] == 2 and facts["failed"] == {}
