"""A recipe's language model as a LightningModule.

The module also keeps a *record* of its training (see record.py), which is saved in each checkpoint. The record's *rows*
become the lines of metrics.jsonl when the checkpoint is imported as a run.
"""

import json
import math
import time
import zlib
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Any, Self

import torch
from lightning.pytorch.callbacks import WeightAveraging
from torch import Tensor, nn
from torch.optim import Optimizer

from actbench.config import Recipe
from actbench.config.reading.resolve import read_recorded
from actbench.data.tokens.batches import Batch
from actbench.data.tokens.packing import prepare_recipe
from actbench.errors import BadInput, Leaked, Problem
from actbench.messages import muted
from actbench.nn.attention import use_fused_dropout
from actbench.nn.bert import Bert
from actbench.nn.build import build
from actbench.store import environment
from actbench.store.rows import Clock
from actbench.training.activation_checks import check_activations
from actbench.training.activation_record import coefficients_row, gradients
from actbench.training.causality import sees_later_tokens
from actbench.training.identity import code_hashes
from actbench.training.module import own_loss
from actbench.training.pretrain import initial_model
from actbench.training.runtime.machine import peak_memory_bytes
from actbench.training.trainer.checks import (
    check_agreement,
    check_is_recipe,
    check_place_in_step,
    check_whole_step,
    warn,
    warn_of_unsafe_arguments,
)
from actbench.training.trainer.data import PretrainingData, is_whole_epoch
from actbench.training.trainer.module import TrainingModule
from actbench.training.trainer.record import check_no_custom_code, edited_activations, note_deviation, uncompiled_name
from actbench.training.trainer.watch import (
    Watch,
    described,
    gradient_norm,
    just_before_update,
    optimizer_settings,
    users_callbacks,
    weight_norms,
)
from actbench.training.warm_start import follows_a_swap

# The `trust_code` argument while `load_from_checkpoint` runs, else None. It cannot be a constructor argument: Lightning
# passes only the arguments in the constructor's signature, and a subclass's signature would not include it.
_trust_code: ContextVar[bool | None] = ContextVar("trust_code", default=None)


class PretrainingModule(TrainingModule):
    """A LightningModule that holds a recipe's BERT or GPT as `model`.

    With `PretrainingData`, a default Trainer trains it exactly like `actbench pretrain`. It logs "train_loss",
    "grad_norm" and "lr" at each step, and "validation_loss". `vocab_size` defaults to the size of the recipe's
    tokenizer, which is trained if it is not in the cache. A checkpoint stores both arguments and the tokenizer, and
    `actbench runs import` converts it into a run.
    """

    def __init__(self, recipe: Recipe | Mapping[str, Any], vocab_size: int | None = None):
        if isinstance(recipe, Mapping):  # `load_from_checkpoint` gives it as it was saved
            written = json.loads(json.dumps(dict(recipe)))  # a name given as bytes would evade the check below
            if _trust_code.get() is False:
                check_no_custom_code(written, "the checkpoint", "load_from_checkpoint(path, trust_code=True)")
            recipe = read_recorded(written, "the checkpoint's recipe")
        check_is_recipe(recipe)
        tokens = None
        if vocab_size is None:
            tokens, _ = prepare_recipe(recipe)
            vocab_size = tokens.facts["vocabulary_size"]
        if _trust_code.get() is None:
            model = initial_model(recipe, vocab_size)
        else:  # the checkpoint has all weights; skip the parent run, which may be missing or contain untrusted code
            model = build(recipe.model, vocab_size, recipe.context_length, recipe.seed)
            model.recompute = recipe.hardware.checkpoint_activations
        super().__init__(model, recipe)
        self.save_hyperparameters({"recipe": recipe.model_dump(mode="json"), "vocab_size": vocab_size})
        if tokens is not None:
            self._record["tokenizer"] = tokens.tokenizer_file.read_text(encoding="utf-8")
        self._vocab_size = vocab_size
        self._code = code_hashes(recipe)  # hashed now, because the user's files may change after `model` is built
        self._watch = Watch(type(self).__name__)
        self._kinds = _kinds_of_modules(self.model)
        self._as_built = _checksums(self.model), _frozen(self.model)
        self._as_trained: list[int] | None = None  # the checksums at the end of the last fit
        self._first_step = 0  # of this fit
        self._step_began = 0.0
        self._unrecorded: list[Tensor] = []  # the losses since the last row
        self._has_validated = False  # whether "validation_loss" is the model's own loss, rather than a subclass's

    @classmethod
    def load_from_checkpoint(cls, *arguments: Any, trust_code: bool = False, **keywords: Any) -> Self:
        """Loads a checkpoint as in Lightning. Code that the checkpoint names is run only if `trust_code` is true.

        Raises BadInput if the checkpoint names a file or module and `trust_code` is false, or if the activation's code
        has changed since the checkpoint was trained.
        """
        token = _trust_code.set(bool(trust_code))
        try:
            return super().load_from_checkpoint(*arguments, **keywords)
        finally:
            _trust_code.reset(token)

    def setup(self, stage: str) -> None:
        """Raises BadInput if the Trainer or the data module contradicts the recipe."""
        super().setup(stage)
        trainer = self.trainer
        is_on_cuda = trainer.strategy.root_device.type == "cuda"
        use_fused_dropout(self.model, is_on_cuda and not self.recipe.hardware.deterministic)
        if stage != "fit":
            return
        check_agreement(trainer, self.recipe)
        with muted():  # needed with a user's own loader; muted because PretrainingData logs the same warnings
            check_activations(self.recipe)
        warn_of_unsafe_arguments(trainer, self._arguments)
        self._check_modules()
        arguments = {name: value for name, value in self._arguments.items() if name != "vocab_size"}
        self._watch = Watch(described(self, arguments), users_callbacks(trainer))
        is_untrained = not self._record.keys() & {"recipe", "seconds"}
        if is_untrained and (_checksums(self.model), _frozen(self.model)) != self._as_built:
            note_deviation(self._record, "its weights were changed or frozen before training")
        if isinstance(self.model, Bert):  # only fine-tuning uses the pooler, and DDP would wait for its gradient
            self._temporarily_frozen = [
                parameter for parameter in self.model.pooler.parameters() if parameter.requires_grad
            ]
            self.model.pooler.requires_grad_(False)

    def configure_optimizers(self) -> Optimizer:
        optimizer = super().configure_optimizers()
        self._watch.note("optimiser", optimizer_settings(optimizer))
        return optimizer

    def on_load_checkpoint(self, checkpoint: dict[str, Any]) -> None:
        """Accepts weights saved with or without the wrapper of torch.compile.

        Raises BadInput if they were trained with different activation code or different modules.
        """
        super().on_load_checkpoint(checkpoint)
        names = {uncompiled_name(name): name for name in self.state_dict()}
        weights = checkpoint["state_dict"].items()
        checkpoint["state_dict"] = {names.get(uncompiled_name(name), name): weight for name, weight in weights}
        if edited := edited_activations(self._record, self.recipe, self._code):
            message = f"the code of {' and '.join(edited)} has changed since this checkpoint was trained"
            raise BadInput(Problem(message, hint="restore that code, or train again"))
        if self._record.get("has_other_modules") and _kinds_of_modules(self.model) == self._kinds:
            hint = "change a new module in the same way, then give the checkpoint to the Trainer as ckpt_path"
            raise BadInput(Problem("the architecture of this checkpoint's model does not match its recipe", hint=hint))

    def on_fit_start(self) -> None:
        super().on_fit_start()
        self._watch.check("optimiser", optimizer_settings(self.trainer.optimizers[0]), self._record)
        self._watch.note("frozen weights", _frozen(self.model))

    def on_train_start(self) -> None:
        """Starts the record from which `runs import` describes the run, or continues the checkpoint's record."""
        super().on_train_start()
        trainer, record = self.trainer, self._record
        self._first_step = self.global_step
        self._unrecorded.clear()
        self._watch.note("optimiser", optimizer_settings(trainer.optimizers[0]))
        self._watch.note("weights", weight_norms(self.model))
        if not trainer.ckpt_path and record.keys() & {"recipe", "seconds"}:
            note_deviation(record, "it was trained in several fits")
            record.update({"rows": [], "seconds": 0.0, "timed_steps": 0})
        if not self._reads_by_step:
            note_deviation(record, "it was trained on the batches of another loader")
        if any(isinstance(callback, WeightAveraging) for callback in trainer.callbacks):
            note_deviation(record, "its weights are an average")
        if self.recipe.start:
            record["swapped"] = follows_a_swap(self.recipe)
        record.setdefault("rows", [])
        record["code"] = self._code
        record["environment"] = environment()
        record["hardware"] = {
            "device": self.device.type,
            "precision": self._precision,
            "compiled": False,
            "threads": torch.get_num_threads(),
        }
        if trainer.world_size > 1:
            record["hardware"].update({"strategy": "ddp", "devices": trainer.num_devices, "nodes": trainer.num_nodes})

    def on_train_batch_start(self, batch: Batch, batch_idx: int) -> None:
        """Raises BadInput after a resume from the middle of a step."""
        if not self._has_begun:
            raise BadInput(Problem("skips the recipe's set-up", key="on_train_start", hint="call super()"))
        if self.trainer.accumulate_grad_batches == self.recipe.batch.accumulate:
            check_place_in_step(self.recipe, batch_idx, len(self.losses))
        if not self.losses:
            self._step_began = time.perf_counter()
        super().on_train_batch_start(batch, batch_idx)

    # These overrides only check a step for deviations from the recipe.

    def begin_step(self, optimizer: Optimizer, *arguments: Any, **keywords: Any) -> None:
        self._watch.check("optimiser", optimizer_settings(optimizer), self._record)
        self._watch.check("frozen weights", _frozen(self.model), self._record)
        super().begin_step(optimizer, *arguments, **keywords)
        self._watch.note("frozen weights", _frozen(self.model))
        self._watch.note("optimiser", optimizer_settings(optimizer))

    def training_step(self, batch: Batch, batch_index: int) -> Tensor:
        # Rebuilding a batch for comparison takes time, so it is done only at the logging interval.
        if self._reads_by_step and self.global_step % self.recipe.logging.every_steps == 0:
            self._watch.note("batches", self.trainer.train_dataloader.batch(self._next_batch))
            self._watch.check("batches", batch, self._record)
        if self.compute_loss is not own_loss:
            self._watch.report_change("loss", self._record)
        loss = super().training_step(batch, batch_index)
        self._watch.note("loss", loss.detach() / self.trainer.accumulate_grad_batches)  # as the Trainer divides it
        return loss

    def backward(self, loss: Tensor, *arguments: Any, **keywords: Any) -> None:
        self._watch.check("loss", loss.detach(), self._record)
        super().backward(loss, *arguments, **keywords)
        self._watch.note("gradients", gradient_norm(self.parameters()))

    def clip(self, optimizer: Optimizer) -> Tensor | None:
        self._watch.check("gradients", gradient_norm(self.parameters()), self._record)
        norm = super().clip(optimizer)
        self._watch.note("gradients", gradient_norm(self.parameters()))
        return norm

    def _check_update(self, optimizer: Optimizer) -> None:
        self._watch.check("gradients", gradient_norm(self.parameters()), self._record)
        self._watch.check("optimiser", optimizer_settings(optimizer), self._record)
        self._watch.check("weights", weight_norms(self.model), self._record)

    def take_step(self, optimizer: Optimizer) -> None:
        """Updates the weights. Raises BadInput if the step has more or fewer micro-batches than the recipe says."""
        if not self.trainer.fast_dev_run:
            check_whole_step(self.recipe, len(self.losses))
        with just_before_update(self.trainer.optimizers[0], self._check_update):
            super().take_step(optimizer)
        self._watch.note("weights", weight_norms(self.model))
        self._watch.note("optimiser", optimizer_settings(self.trainer.optimizers[0]))
        self._record_step(self.global_step + 1)

    def validation_step(self, batch: Batch, batch_idx: int, dataloader_idx: int = 0) -> None:
        """Logs the mean loss per token as "validation_loss", or "validation_loss/NAME" for one of `validation.sets`."""
        if batch_idx == dataloader_idx == 0:
            self._check_causality(batch["tokens"][0])
        self._has_validated = self.compute_loss is own_loss
        names = ["validation_loss", *(f"validation_loss/{name}" for name in self.recipe.validation.sets)]
        with self._fastest_matmul():
            loss = self.compute_loss(self.model, batch)
        self.log(
            names[dataloader_idx],
            loss,
            batch_size=batch["targets"].numel(),
            prog_bar=dataloader_idx == 0,
            add_dataloader_idx=False,
            sync_dist=True,
        )

    def on_validation_epoch_end(self) -> None:
        """Records the loss and the coefficients, if a fit has just validated on all of the recipe's validation data."""
        trainer = self.trainer
        is_whole = isinstance(trainer.datamodule, PretrainingData) and is_whole_epoch(trainer.limit_val_batches)
        # Before its first step, a resumed fit may score only the rest of a validation that was interrupted.
        if self._stage != "fit" or trainer.sanity_checking or not is_whole or self.global_step == self._first_step:
            return
        if not self._has_validated:  # `runs import` will measure the loss instead
            return
        step, rows = self.global_step, self._record["rows"]
        loss = float(trainer.callback_metrics.get("validation_loss", math.nan))
        is_repeated = any(row["kind"] == "validation" and row["step"] == step for row in rows)
        if math.isfinite(loss) and not is_repeated:
            rows.append({"step": step, "kind": "validation", **self._clock(step), "loss": loss})
            if values := coefficients_row(self.model, gradients(self.model)):
                rows.append({"step": step, "kind": "coefficients", **values})

    def on_save_checkpoint(self, checkpoint: dict[str, Any]) -> None:
        """Adds what `runs import` needs."""
        peak = max(self._record.get("peak_memory_bytes", 0), peak_memory_bytes(self.trainer.strategy.root_device.type))
        self._record["peak_memory_bytes"] = peak
        self._record["has_other_modules"] = _kinds_of_modules(self.model) != self._kinds
        checkpoint["hyper_parameters"] = self._arguments
        if self._stage == "fit" and self._watch.has_changed("weights", weight_norms(self.model)):
            self._watch.report_change("weights", self._record)
        if self._stage != "fit" and self._as_trained not in (None, _checksums(self.model)):
            note_deviation(self._record, "its weights were changed after training")
            # The last step's measurements are out of date. Drop them, so that `runs import` measures again.
            rows = self._record.get("rows", [])
            rows[:] = [row for row in rows if row["kind"] == "train" or row["step"] != self.global_step]
        super().on_save_checkpoint(checkpoint)

    def teardown(self, stage: str) -> None:
        """Notes checksums of the weights at the end of a fit, to detect later changes."""
        super().teardown(stage)
        if stage == "fit":
            if self._watch.has_changed("weights", weight_norms(self.model)):
                self._watch.report_change("weights", self._record)
            self._as_trained = _checksums(self.model)

    @property
    def _arguments(self) -> dict[str, Any]:
        """The hyperparameters as plain data. A subclass's `save_hyperparameters()` puts the Recipe itself there."""
        arguments = {**self.hparams, "vocab_size": self._vocab_size}
        for name, value in arguments.items():
            if isinstance(value, Recipe) or (name == "recipe" and isinstance(value, Mapping)):
                arguments[name] = self.recipe.model_dump(mode="json")
        return arguments

    def _check_modules(self) -> None:
        if _kinds_of_modules(self.model) != self._kinds:
            problem = "the model's architecture does not match its recipe, so `runs import` will refuse its checkpoints"
            warn(self.trainer, f"{problem}: only a module that is changed in the same way can load them")
        elif any(name != uncompiled_name(name) for name in self.model.state_dict()):
            note_deviation(self._record, "torch.compile wrapped its model")
            problem = "torch.compile renames the modules that it wraps, and dropout is seeded by their names"
            hint = "module.model.compile() keeps the names"
            warn(self.trainer, f"{problem}: this run cannot be paired with an unmodified run ({hint})")

    def _check_causality(self, tokens: Tensor) -> None:
        """Raises Leaked if a user's code lets a GPT see later tokens. Such a leak may appear only during training."""
        if self._code and self.recipe.model.family == "gpt" and sees_later_tokens(self.model, tokens, self._vocab_size):
            raise Leaked(f"the activation lets the model see later tokens at step {self.global_step}: use only dim=-1")

    def _record_step(self, step: int) -> None:
        record = self._record
        record["seconds"] = record.get("seconds", 0.0) + time.perf_counter() - self._step_began
        record["timed_steps"] = record.get("timed_steps", 0) + 1
        self._unrecorded += self.losses
        if step % self.recipe.logging.every_steps and step not in (self.recipe.total_steps, self.trainer.max_steps):
            return
        loss = float(self.trainer.strategy.reduce(torch.stack(self._unrecorded)[:, 0].mean()))
        self._unrecorded.clear()
        speed = round(record["timed_steps"] * self.recipe.tokens_per_step / record["seconds"], 1)
        record["rows"].append(
            {"step": step, "kind": "train", **self._clock(step), "loss": loss, "tokens_per_second": speed}
        )

    def _clock(self, step: int) -> Clock:
        return {"tokens": step * self.recipe.tokens_per_step, "seconds": round(self._record["seconds"], 3)}


def _checksums(model: nn.Module) -> list[int]:
    return [zlib.crc32(parameter.detach().float().cpu().numpy().tobytes()) for parameter in model.parameters()]


def _frozen(model: nn.Module) -> list[str]:
    return [uncompiled_name(name) for name, parameter in model.named_parameters() if not parameter.requires_grad]


def _kinds_of_modules(model: nn.Module) -> list[str]:
    """Returns the class name of each module. A torch.compile wrapper is replaced by the module that it wraps."""
    kinds = {}
    for name, module in model.named_modules():
        kinds[uncompiled_name(f"{name}.").strip(".")] = type(module).__qualname__
    return list(kinds.values())
