"""A checkpoint says what has trained it, and can be loaded whatever a script has done to the module."""

import json
import shutil
from pathlib import Path

import pytest
import torch
from lightning.pytorch import Trainer
from lightning.pytorch.callbacks import Callback, LambdaCallback

from actbench import PretrainingData, PretrainingModule
from actbench.config import load_recipe
from actbench.errors import Leaked
from actbench.evaluation.load import load
from actbench.store import Run
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.trainer import ALL_ON, QUIET, fit, have_same_weights

pytestmark = pytest.mark.filterwarnings("ignore:::lightning")

OPENS_LATE = """import torch

class OpensLate(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.shift = torch.nn.Parameter(torch.zeros(2))

    def forward(self, x):
        ahead = x.roll(-1, -2) if self.shift.min() < 0 else 0
        return (x + self.shift[0] - self.shift[1] + ahead).relu()
"""


@pytest.fixture
def file(tiny_recipe, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tiny_recipe("gpt", **ALL_ON | {"budget": {"steps": 3}})


def fitted(module, ckpt_path=None, **arguments):
    """Trains the module, and saves it as model.ckpt."""
    trainer = Trainer(**QUIET | arguments)
    trainer.fit(module, PretrainingData(module.recipe), ckpt_path=ckpt_path)
    trainer.save_checkpoint("model.ckpt")
    return module


def imported():
    (name,) = json.loads(command("runs", "import", "model.ckpt", "--runs", "runs", "--json").stdout)["imported"]
    return Run(Path("runs", name))


@pytest.mark.slow
@pytest.mark.parametrize("part", ["model", "layer"])
def test_a_model_that_torch_compile_has_wrapped_loads_resumes_and_is_imported(file, capsys, part):
    def wrapped():
        module = PretrainingModule(load_recipe(file))
        if part == "model":
            module.model = torch.compile(module.model, backend="eager")
        else:
            module.model.layers[0] = torch.compile(module.model.layers[0], backend="eager")
        return module

    with torch.compiler.set_stance("force_eager"):
        fitted(wrapped(), max_steps=1)
        module = fitted(wrapped(), "model.ckpt")
    assert "module.model.compile() keeps the names" in capsys.readouterr().err
    run = imported()
    assert run.info["data"]["departures"] == ["torch.compile wrapped its model"]
    assert have_same_weights(load(run), module)
    assert have_same_weights(PretrainingModule.load_from_checkpoint("model.ckpt"), module)


class Logging(PretrainingModule):
    """Overrides much, and trains as its parent does."""

    def __init__(self, recipe, vocab_size=None, note="plain"):
        super().__init__(load_recipe(Path(recipe)) if isinstance(recipe, str) else recipe, vocab_size)
        self.save_hyperparameters()
        self.register_buffer("seen", torch.zeros(()))

    def configure_optimizers(self):
        return [super().configure_optimizers()]

    def training_step(self, batch, batch_index):
        self.seen += 1
        return {"loss": super().training_step(batch, batch_index)}


@pytest.mark.slow
@pytest.mark.parametrize("given", [load_recipe, str])
def test_a_subclass_that_saves_its_arguments_and_only_logs_is_a_plain_run(file, capsys, given):
    module = fitted(Logging(given(file), note="mine"))
    assert "warning" not in capsys.readouterr().err and "departures" not in imported().info["data"]
    loaded = Logging.load_from_checkpoint("model.ckpt")
    assert loaded.hparams.note == "mine" and have_same_weights(loaded, module)


def test_a_fit_says_beforehand_why_its_checkpoint_will_not_be_imported(file, capsys):
    module = Logging(load_recipe(file), note=Path("notes"))
    module.model.layers[0].feed_forward.activation = torch.nn.Tanh()
    before = LambdaCallback(on_train_start=lambda *_: warnings.append(capsys.readouterr().err))
    warnings = []
    fitted(module, callbacks=[before])
    assert "ignore=['note']" in warnings[0] and "does not match its recipe" in warnings[0]
    # Tanh has no weights, so the recipe's GELU would take its place unnoticed.
    assert "does not match its recipe" in refusal(Logging.load_from_checkpoint, "model.ckpt", weights_only=False)


class LatePenalty(PretrainingModule):
    def training_step(self, batch, batch_index):
        return super().training_step(batch, batch_index) + 1e-3 * self.global_step * self.model.tokens.weight.norm()


class OwnLoss(PretrainingModule):
    def on_train_epoch_start(self):
        self.compute_loss = lambda model, batch: model(**batch) ** 2


class NoDecay(PretrainingModule):
    def configure_optimizers(self):
        optimizer = super().configure_optimizers()
        optimizer.param_groups[0]["weight_decay"] += 0.1
        return optimizer


class OwnRate(PretrainingModule):
    def on_before_optimizer_step(self, optimizer):
        optimizer.param_groups[0]["lr"] = 1e-4


class EarlyEdit(PretrainingModule):
    def on_after_backward(self):
        self.model.tokens.weight.grad.zero_()


class LateEdit(PretrainingModule):
    def on_before_optimizer_step(self, optimizer):
        self.model.tokens.weight.grad.mul_(2)


class BetweenSteps(PretrainingModule):
    def on_train_epoch_start(self):
        self.trainer.optimizers[0].param_groups[0]["peak_lr"] *= 10


class Freezing(PretrainingModule):
    def on_train_epoch_start(self):
        self.model.tokens.requires_grad_(False)


class OwnClipping(PretrainingModule):
    def configure_gradient_clipping(self, optimizer, *_, **__):
        self.clip_gradients(optimizer, 1e-9, "value")


class LateClipping(PretrainingModule):
    def configure_gradient_clipping(self, optimizer, *arguments, **keywords):
        super().configure_gradient_clipping(optimizer, *arguments, **keywords)
        torch.nn.utils.clip_grad_value_(self.parameters(), 1e-9)


class Shrinking(PretrainingModule):
    def on_train_batch_end(self, *arguments):
        super().on_train_batch_end(*arguments)
        self.model.tokens.weight.data.mul_(0.9)


class Shrink(Callback):
    def __init__(self, factor):
        self.factor = factor

    def on_train_batch_start(self, trainer, module, *_):
        module.model.tokens.weight.data.mul_(self.factor)


def test_a_callback_that_edits_the_weights_is_named_with_its_numbers(file):
    fitted(PretrainingModule(load_recipe(file)), callbacks=[Shrink(0.5)])
    assert imported().info["data"]["departures"] == ["PretrainingModule or Shrink(factor=0.5) changed its weights"]


class Reversed(PretrainingModule):
    def on_after_batch_transfer(self, batch, dataloader_idx):
        return {**batch, "tokens": batch["tokens"].flip(1)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("subclass", "what"),
    [
        (LatePenalty, "loss"),
        (OwnLoss, "loss"),
        (NoDecay, "optimiser"),
        (OwnRate, "optimiser"),
        (EarlyEdit, "gradients"),
        (LateEdit, "gradients"),
        (BetweenSteps, "optimiser"),
        (Freezing, "frozen weights"),
        (OwnClipping, "gradients"),
        (LateClipping, "gradients"),
        (Shrinking, "weights"),
        (Reversed, "batches"),
    ],
)
def test_a_subclass_that_trains_otherwise_is_no_pair(file, subclass, what):
    fitted(subclass(load_recipe(file)))
    assert imported().info["data"]["departures"] == [f"{subclass.__name__} or a callback changed its {what}"]


class Penalised(PretrainingModule):
    """Has another name for its recipe, and validates in bits."""

    def __init__(self, cfg, vocab_size=None, weight=0.1):
        super().__init__(cfg, vocab_size)
        self.save_hyperparameters()

    def training_step(self, batch, batch_index):
        return super().training_step(batch, batch_index) + self.hparams.weight * self.model.tokens.weight.norm()

    def validation_step(self, batch, batch_index):
        self.log("validation_loss", 100 + self.model(**batch), batch_size=1)


@pytest.mark.slow
def test_a_subclass_is_known_by_its_numbers_and_its_own_measure_is_not_taken_for_the_loss(file):
    module = fitted(Penalised(load_recipe(file), weight=0.5))
    run = imported()
    assert run.info["data"]["departures"] == ["Penalised(weight=0.5) or a callback changed its loss"]
    assert run.summary["validation_loss"] < 10
    assert have_same_weights(Penalised.load_from_checkpoint("model.ckpt"), module)


@pytest.mark.slow
@pytest.mark.parametrize("hook", ["on_train_start", "optimizer_step"])
def test_a_hook_that_leaves_out_the_recipes_part_is_refused_by_its_name(file, hook):
    def step_alone(self, epoch=0, batch_idx=0, optimizer=None, optimizer_closure=None):
        if optimizer:
            optimizer.step(closure=optimizer_closure)

    subclass = type("Own", (PretrainingModule,), {hook: step_alone})
    assert refusal(fitted, subclass(load_recipe(file))).startswith(hook)


def test_a_step_without_the_recipes_is_refused_by_its_name(file):
    class Replaced(PretrainingModule):
        def training_step(self, batch, batch_index):
            return self.model(**batch)

    assert "super().training_step" in refusal(fitted, Replaced(load_recipe(file, ["batch.accumulate=1"])))


@pytest.mark.slow
def test_weights_are_not_used_with_an_edited_activation(file):
    Path("mine.py").write_text("def bent(x):\n    return x.relu()\n")
    recipe = load_recipe(file, ["model.activation=mine.py:bent"])
    fitted(PretrainingModule(recipe), max_steps=1)
    Path("mine.py").write_text("def bent(x):\n    # only a comment\n    return x.relu()\n")
    assert fit(recipe, "model.ckpt").trainer.global_step == 3
    Path("mine.py").write_text("def bent(x):\n    return x.sin()\n")
    assert "mine.py:bent has changed" in refusal(fit, recipe, "model.ckpt")
    assert "mine.py:bent has changed" in refusal(PretrainingModule.load_from_checkpoint, "model.ckpt", trust_code=True)
    validate = Trainer(**QUIET).validate
    assert "has changed" in refusal(validate, PretrainingModule(recipe), PretrainingData(recipe), "model.ckpt")


@pytest.mark.slow
@pytest.mark.parametrize("kind", [PretrainingModule, Logging])
def test_a_checkpoints_code_runs_only_if_it_is_allowed(file, kind):
    Path("mine.py").write_text("def bent(x):\n    return x.sin()\n")
    recipe = load_recipe(file, ["model.activation=mine.py:bent"])
    module = fitted(kind(recipe), max_steps=1)
    assert have_same_weights(kind.load_from_checkpoint("model.ckpt", trust_code=True), module)
    assert have_same_weights(kind.load_from_checkpoint("model.ckpt", recipe=recipe), module)

    Path("mine.py").write_text("open('ran', 'w').close()\ndef bent(x):\n    return x.sin()\n")
    assert "trust_code=True" in refusal(kind.load_from_checkpoint, "model.ckpt")
    assert "model.activation" in refusal(fit, load_recipe(file), "model.ckpt")
    assert not Path("ran").exists()


@pytest.mark.slow
def test_a_checkpoint_of_further_training_loads_without_its_parent(file):
    parent = train(file)
    start = f"start={{run: {parent.folder}, weights: '{parent.file_hashes['model.safetensors']}'}}"
    module = fitted(PretrainingModule(load_recipe(file, [start])), max_steps=1)
    shutil.rmtree(parent.folder)
    assert have_same_weights(PretrainingModule.load_from_checkpoint("model.ckpt"), module)


@pytest.mark.slow
def test_an_activation_that_begins_to_see_later_tokens_ends_the_fit(file):
    Path("late.py").write_text(OPENS_LATE)
    recipe = load_recipe(file, ["model.activation=late.py:OpensLate"])
    with pytest.raises(Leaked, match="at step 3"):
        fit(recipe)
    fitted(PretrainingModule(recipe), limit_val_batches=0)
    assert "see later tokens" in command("runs", "import", "model.ckpt", "--trust-code", check=2).stderr


def test_a_method_that_would_never_compute_the_loss_is_refused(file):
    subclass = type("Own", (PretrainingModule,), {"compute_loss": lambda self, model, batch: 2 * model(**batch)})
    assert refusal(fitted, subclass(load_recipe(file))).startswith("compute_loss")


def test_a_fit_multiplies_as_the_commands_do_and_leaves_no_setting_behind(file, monkeypatch):
    monkeypatch.setattr("actbench.nn.matmul._onednn_is_faster", lambda: True)
    monkeypatch.setattr("actbench.nn.matmul._onednn_keeps_fp32", lambda: True)
    settings, seen = torch.backends.mkldnn.matmul, []
    before = settings.fp32_precision
    module = PretrainingModule(load_recipe(file))
    module.model.register_forward_pre_hook(lambda *_: seen.append(settings.fp32_precision))
    module.model.tokens.weight.register_hook(lambda _: seen.append(settings.fp32_precision))
    with pytest.raises(ZeroDivisionError):
        fitted(module, callbacks=[LambdaCallback(on_train_epoch_end=lambda *_: 1 / 0)])
    assert set(seen) == {"bf16"} and settings.fp32_precision == before


def test_a_global_seed_must_be_the_recipes(file, monkeypatch):
    monkeypatch.setenv("PL_GLOBAL_SEED", "7")  # as seed_everything does
    assert '["seed=7"]' in refusal(fit, load_recipe(file))
    assert fit(load_recipe(file, ["seed=7"]), max_steps=1).global_step == 1
