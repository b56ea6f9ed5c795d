"""Fine-tunes a pre-trained model in many small runs. They run in turn in one process, and share data and weights.

A run's *parent* is the pre-trained run that it starts from. Its *selection set* is the validation data on which the
best epoch is chosen.
"""

import math
import shutil
import tempfile
import time
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import lru_cache, partial
from typing import IO, Any

import numpy as np
import torch
from safetensors.torch import save_model
from torch import Tensor, nn
from torch.nn import functional as F

from actbench.activations import get
from actbench.activations.custom.loading import load_afresh
from actbench.config import Recipe, schema
from actbench.config.placement import placement
from actbench.data.tasks.encoding import EncodedExamples, batches, epoch_order, longest_first
from actbench.data.tasks.overlap import TRAINED_ROWS, row_hashes
from actbench.data.tokens.batches import Batch
from actbench.errors import BadInput, Diverged, RunFailed
from actbench.evaluation.load import TOKENIZER, WEIGHTS, load, recipe_of, task_record, with_head
from actbench.evaluation.predict import BATCH_SIZE, Scored, are_finite, encode_examples, predict, score_outputs
from actbench.messages import log
from actbench.nn.bert import BertClassifier, Finetuned
from actbench.nn.build import activation_parameters
from actbench.nn.moe.router import Router
from actbench.nn.size import count_of
from actbench.store import Run, RunWriter, environment
from actbench.store.atomic import replacing, write_bytes, write_json
from actbench.store.run import PREDICTIONS
from actbench.store.schema import HardwareRecord, Summary, data_record
from actbench.store.writer import files_in
from actbench.training import checkpoint
from actbench.training.activation_record import (
    Gradients,
    coefficients,
    coefficients_row,
    sample_inputs,
    write_activations,
)
from actbench.training.finetuning.plan import HOW_TO_RESUME, FinetunePlan
from actbench.training.finetuning.splitting import continue_dropout, split_micro_batch
from actbench.training.finetuning.trainable import set_trainable
from actbench.training.finetuning.warnings import Warnings
from actbench.training.loop import Loop
from actbench.training.module import RecipeModule
from actbench.training.runtime.distributed import fabric_on
from actbench.training.runtime.footprint import check_finetuning_fits, oom_splits_that_fit
from actbench.training.runtime.hardware import Hardware, choose, compile_for_any_shape, reset_compiler, warm_up_compiler
from actbench.training.runtime.loggers import log_row
from actbench.training.runtime.machine import return_freed_memory
from actbench.training.runtime.signals import Stop

# The minimum steps and model width at which compiling pays off.
COMPILED_STEPS = 500
COMPILED_WIDTH = 256
# The target size of a micro-batch on a CPU, as tokens x layers x width. It needs about 200 MB for the backward pass.
MICRO_BATCH = 2_000_000


def finetune(plans: Iterable[FinetunePlan], partner: HardwareRecord | None = None) -> Iterator[Run]:
    """Trains the planned runs in order and yields each. Finished runs are skipped, and interrupted runs resume.

    A run whose loss becomes non-finite is yielded unfinished, with the reason recorded. Training continues with the
    next run, as it does if another process has locked a run. After a signal, saves the current run's state and raises
    Interrupted.

    `partner` is the hardware record of a paired run. If it is given, the runs train in that run's precision.
    """
    compiled_for = None  # the last compiled run's parent, and the classes of its activations
    warn = Warnings()
    for plan in plans:
        if not plan.run.is_finished:
            hardware = _hardware(plan).in_precision_of(partner)
            return_freed_memory()  # releases the previous model's memory before the next model is loaded
            warn(plan)
            load_afresh(required=False)
            model = recipe_of(plan.parent).model
            code = plan.parent.id, [get(spec.name) for spec in placement(model).values()]
            if hardware.compiled and code != compiled_for:
                compiled_for = code
                reset_compiler(model.n_layers)
            log.info(f"{plan.run.id}: {_finetune(plan, hardware)}")
        yield plan.run


def _finetune(plan: FinetunePlan, hardware: Hardware) -> str:
    """Trains a run. Returns its score as text, or the reason why it has no score."""

    def train(writer: RunWriter) -> None:
        as_started = checkpoint.hardware_as_started(writer, hardware)
        with hardware.algorithms():
            loop = Finetuning(plan, writer, as_started)
            has_checkpoint = writer.checkpoint.exists()
            loop.train(checkpoint.read_if_usable(writer, as_started) if has_checkpoint else None)

    try:
        run = plan.write_once(train)
        headline = run.summary["headline"]
    except RunFailed as error:
        return f"failed: {error}"
    except BadInput as error:
        if plan.run.status in ("running", "finished"):  # another process had the lock
            return str(error)
        raise
    remark = " (the same answer to every example)" if run.answers_constantly else ""
    return f"{headline['metric']} {headline['value']:.2%}{remark}"


class Finetuning(Loop):
    """One fine-tuning run. It validates on the selection set after each epoch, and tests the best epoch's weights."""

    saves_regularly = False  # a run is short, and its checkpoint is large
    how_to_resume = HOW_TO_RESUME
    compile_key = "compile"
    best_file: IO[bytes]  # open during `train`

    def __init__(self, plan: FinetunePlan, writer: RunWriter, hardware: Hardware):
        self.plan = plan
        self.began = time.perf_counter()
        self.saves_on_failure = plan.settings.keep_weights
        self.encode = partial(encode_examples, plan.parent, plan.settings)
        self.examples, self.selection = map(self.encode, plan.train_and_selection())
        self.order = lru_cache(maxsize=1)(partial(epoch_order, len(self.examples), plan.seed))  # by epoch
        model = with_head(load(plan.parent), plan.parent.recipe, plan.data.task, plan.seed)
        if plan.data.task.kind == "regression" and plan.parent.recipe.finetuning.center_scores:
            assert isinstance(model, BertClassifier)
            # Start at the mean label. Otherwise the few steps on a hundred examples would be spent on learning it.
            nn.init.constant_(model.classifier.dense.bias, float(self.examples.labels.mean()))
        encoder = model.encoder
        self.initial_coefficients = coefficients(encoder)
        encoder.recompute = plan.settings.checkpoint_activations
        for router in encoder.modules():
            if isinstance(router, Router):  # only the task's loss is minimised, as in transformers' classifiers
                router.loss_weights = (0.0, 0.0)
        self.trained = set_trainable(model, plan.settings.tune, plan.seed)
        n_trained = sum(weight.numel() for weight in model.parameters() if weight.requires_grad)
        check_finetuning_fits(plan.parent.id, hardware.device, count_of(model), n_trained)
        loss = partial(_loss, regression=plan.data.task.kind == "regression")
        recipe = _recipe(plan, self.examples, hardware)
        if not writer.checkpoint.exists():  # a resumed run keeps its micro-batch splits
            hardware = replace(hardware, pieces=_oom_splits(recipe, self.examples, hardware))
        fabric = fabric_on(hardware)
        # On a CPU, a dense embedding gradient for each micro-batch is slow. Apple's GPU has no sparse gradients.
        encoder.tokens.sparse = recipe.batch.accumulate > 1 and fabric.device.type == "cpu"
        super().__init__(RecipeModule(model, recipe, loss), fabric, writer, hardware)
        self.epochs = self.best_epoch = 0
        self.best_score = -math.inf
        self.null_threshold: float | None = None  # SQuAD 2.0's no-answer threshold at the best epoch
        self.compiler.compile(partial(compile_for_any_shape, encoder))
        if self.hardware.compiled:
            self.compiler.run(self._warm_up_compiler)

    def _warm_up_compiler(self) -> None:
        last_step = self.recipe.validation.every_steps - 1
        first_and_last = self.split([*self.micro_batches(0), *self.micro_batches(last_step)])
        if self.module.oom_splits > 1:  # the graphs of a split batch take an offset for dropout
            continue_dropout(self.model, n_sequences=0, n_tokens=0)
        with self.fabric.autocast():
            warm_up_compiler(self.model, {len(batch["tokens"]) for batch in first_and_last})

    def describe(self) -> None:
        (self.writer.folder / WEIGHTS).unlink(missing_ok=True)
        plan = self.plan
        parent = self.plan.parent
        encoder = self.model.encoder
        unrecorded = {"logger", "checkpoint_activations", *plan.settings.switched_off}
        self.writer.describe(
            {
                "kind": "finetune",
                "parent": parent.id,
                "recipe": parent.info["recipe"],
                "code": parent.info["code"],
                "fingerprints": parent.info.get("fingerprints", {}),
                "model": parent.info["model"],
                "encoder": {"vocabulary_size": encoder.tokens.num_embeddings, "length": encoder.length},
                "task": task_record(plan.data.task),
                "finetune": plan.settings.model_dump(mode="json", exclude=unrecorded),
                "micro_batches": self.recipe.batch.accumulate,
                "finetune_seed": plan.seed,
                "data": data_record(plan.data_hash, plan.data.facts),
                "hardware": self.hardware.facts(),
                "environment": environment(),
            }
        )

    def micro_batches(self, step: int) -> list[Batch]:
        """Splits a step's batch into micro-batches with similar numbers of tokens.

        Each micro-batch has a `weight` that scales its loss, so that all examples count equally.
        """
        size = self.recipe.batch.sequences
        epoch, place = divmod(step, self.recipe.validation.every_steps)
        examples = longest_first(self.examples, size, self.order(epoch)[place * size : (place + 1) * size])
        count = math.ceil(self.recipe.batch.accumulate * len(examples) / size)
        micro_batches = []
        for first in range(count):
            part = examples[first::count]  # they are sorted by length, so each part gets long and short ones
            batch = next(batches(self.examples, size, part))
            batch["weight"] = torch.tensor(count * len(part) / len(examples))
            micro_batches.append(batch)
        return micro_batches

    def split(self, batches: list[Batch]) -> list[Batch]:
        parts = []
        for batch in batches:
            parts += split_micro_batch(batch, self.module.oom_splits)
        return parts

    def log(self, grad_norm: Tensor) -> None:
        """Does nothing: `validate` records the losses of an epoch."""

    @property
    def progress(self) -> float:
        """The fraction of epochs completed, or 1 after `patience` epochs without improvement."""
        patience = self.plan.settings.patience
        if patience is not None and self.epochs - self.best_epoch >= patience:
            return 1.0
        return super().progress

    def validate(self, coefficient_grads: Gradients) -> None:
        """Records the epoch that has just ended, and keeps its weights if it has the best score so far."""
        scores, _, null_threshold, _ = self._score(self.selection)
        loss = torch.stack(self.module.losses)[:, 0].cpu().double().mean().item()  # without the routers' losses
        if not math.isfinite(loss):
            raise Diverged(f"the loss is no longer finite at step {self.step}")
        self.module.losses.clear()
        self.epochs += 1
        self.write({"step": self.step, "kind": "epoch", "epoch": self.epochs, "loss": loss, "selection": scores})
        if any(parameter.requires_grad for parameter in activation_parameters(self.model)):
            values = coefficients_row(self.model, coefficient_grads)
            assert values is not None
            self.write({"step": self.step, "kind": "coefficients", **values})
        epochs = self.plan.settings.epochs
        score = float(scores[self.plan.data.task.headline])
        if score > self.best_score:
            self.best_score = score
            self.best_epoch = self.epochs
            self.null_threshold = null_threshold
            # Skips the unused language-model head, which shares its largest tensor with the embeddings.
            weights = self.model.state_dict().items()
            self.best_weights = {name: x for name, x in weights if not name.startswith("encoder.head.")}
        remaining = (time.perf_counter() - self.began) / self.epochs * (epochs - self.epochs)
        name = self.plan.run.id.removeprefix(f"{self.plan.parent.id}-")  # output of parallel --jobs interleaves
        progress = f"epoch {self.epochs:>2} of {epochs}  loss {loss:.4f}  selection {score:.2%}"
        log.info(f"  {name}  {progress}  {remaining:.0f} s left")

    @property
    def best_weights(self) -> dict[str, Tensor]:
        """The best epoch's weights. They are kept on disk: in memory, they would add 25% to the training state."""
        self.best_file.seek(0)
        if not self.best_epoch:
            return {}
        return {name: torch.from_numpy(x) for name, x in np.load(self.best_file).items()}

    @best_weights.setter
    def best_weights(self, weights: dict[str, Tensor]) -> None:
        arrays: dict[str, Any] = {name: x.numpy(force=True) for name, x in weights.items()}
        self.best_file.seek(0)
        self.best_file.truncate()
        np.savez(self.best_file, **arrays)

    def train(self, state: checkpoint.State | None) -> None:
        with tempfile.TemporaryFile(dir=self.writer.folder) as self.best_file:
            super().train(state)

    def state(self) -> checkpoint.State:
        return {
            **super().state(),
            "elapsed": time.perf_counter() - self.began,
            "epochs": self.epochs,
            "best": (self.best_epoch, self.best_score, self.best_weights, self.null_threshold),
        }

    def restore(self, state: checkpoint.State) -> None:
        super().restore(state)
        self.began -= state["elapsed"]
        self.epochs = state["epochs"]
        self.best_epoch, self.best_score, self.best_weights, self.null_threshold = state["best"]

    def finish(self, stop: Stop) -> None:
        """Tests the best weights on every evaluation set, and commits the run."""
        self.model.load_state_dict(self.best_weights, strict=False)
        data = self.plan.data
        encoded = {name: self.encode(examples) for name, examples in data.evaluation.items()}
        with self.interruptible(stop):
            tests = {name: self._score(examples, self.null_threshold) for name, examples in encoded.items()}
        self._save_results()
        first = next(iter(tests.values()))
        head = sum(p.numel() for name, p in self.model.named_parameters() if not name.startswith("encoder."))
        if first.answers is not None:
            write_json(self.writer.folder / PREDICTIONS, first.answers)
        summary: Summary = {
            "task": data.task.name,
            "scores": {name: test.scores for name, test in tests.items()},
            "headline": {"metric": data.task.headline, "value": first.scores[data.task.headline]},
            "truncated": {name: examples.cut.share for name, examples in {"train": self.examples, **encoded}.items()},
            "constant_answer": {name: test.is_constant for name, test in tests.items()},
            "selection": self.best_score,
            "epochs": self.epochs,
            "best_epoch": self.best_epoch,
            "train_examples": self.plan.train_examples,
            "trained_parameters": self.trained + head,
            "trained_parameters_without_head": self.trained,
            "seconds": round(time.perf_counter() - self.began, 3),
        }
        if first.null_threshold is not None:
            summary["null_threshold"] = first.null_threshold
        log_row(self.loggers, {"step": self.step, "kind": "evaluation", "scores": summary["scores"]})
        self.writer.commit(summary)
        shutil.rmtree(self.writer.checkpoint.parent, ignore_errors=True)

    def _score(self, examples: EncodedExamples, null_threshold: float | None = None) -> Scored:
        batch_size = math.ceil(BATCH_SIZE / (self.recipe.batch.accumulate * self.module.oom_splits))

        def compute() -> list[np.ndarray]:
            return predict(self.model, examples, self.hardware.autocast(), batch_size)

        outputs = compute()
        if not are_finite(outputs):
            self.fail(f"the outputs are no longer finite after step {self.step}", compute)
        return score_outputs(self.plan.data.task, self.plan.settings, examples, outputs, null_threshold)

    def _save_results(self) -> None:
        parent = self.plan.parent
        folder = self.writer.folder
        if self.plan.settings.keep_weights:
            with replacing(folder / WEIGHTS) as temporary:
                save_model(self.model, str(temporary))
            write_bytes(folder / TOKENIZER, parent.file(TOKENIZER).read_bytes())
            trained_on, _ = self.plan.train_and_selection()
            write_bytes(folder / TRAINED_ROWS, row_hashes(trained_on).tobytes())
        for name in files_in(parent.folder, without=()):
            if name.startswith("activation-"):  # the code of a user's activation, and the files that it needs
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                write_bytes(folder / name, parent.file(name).read_bytes())
        batch = next(batches(self.examples, 16, np.arange(len(self.examples))))
        del batch["labels"]
        inputs = sample_inputs(self.model, batch, self.hardware.autocast())
        write_activations(folder, self.model, parent.recipe.model, self.initial_coefficients, inputs)


def _loss(model: Finetuned, batch: Batch, *, regression: bool) -> Tensor:
    """Returns the mean squared error for regression, and the cross-entropy otherwise.

    For question answering, the cross-entropy is averaged over the start and the end of the answer span.
    """
    if "preceding" in batch:
        continue_dropout(model, *batch["preceding"].tolist())
    outputs = model(batch["tokens"], batch["segments"], batch["attention"]).float()
    if regression:
        return batch["weight"] * F.mse_loss(outputs[:, 0], batch["labels"])
    if torch.are_deterministic_algorithms_enabled():  # CUDA's built-in mean over span ends is not deterministic
        return batch["weight"] * F.cross_entropy(outputs, batch["labels"].long(), reduction="none").mean()
    return batch["weight"] * F.cross_entropy(outputs, batch["labels"].long())


def _recipe(plan: FinetunePlan, examples: EncodedExamples, hardware: Hardware) -> Recipe:
    """Returns the pre-trained run's recipe with the fine-tuning settings applied. It validates after each epoch."""
    settings = plan.settings
    steps_per_epoch = math.ceil(len(examples) / settings.batch_size)
    activation = schema.ActivationOptimizer(
        lr=settings.activation_lr,
        weight_decay=settings.activation_weight_decay,
        whiten=bool(settings.activation_whiten),
        clip_apart=bool(settings.activation_clip_apart),
    )
    optimizer = schema.OptimizerSection(  # type: ignore[call-arg]  # mypy does not see the registered keys
        lr=settings.lr,
        betas=(0.9, 0.999),
        eps=settings.eps,
        eps_before_bias_correction=settings.eps_before_bias_correction,
        weight_decay=settings.weight_decay,
        clip_norm=settings.clip_norm,
        activation=activation,
    )
    batch = schema.BatchSection(sequences=settings.batch_size, length=settings.length)
    changes = {
        "seed": plan.seed,
        # `model_copy` skips pydantic's checks, since `accumulate` need not divide the batch size here.
        "batch": batch.model_copy(update={"accumulate": _accumulate(plan, examples, hardware)}),
        "budget": schema.BudgetSection(steps=settings.epochs * steps_per_epoch),
        "optimizer": optimizer,
        "schedule": schema.ScheduleSection(kind="linear", warmup_fraction=settings.warmup_fraction),
        "validation": schema.ValidationSection(every_steps=steps_per_epoch),
        "hardware": schema.HardwareSection(
            compile=settings.compile, checkpoint_activations=settings.checkpoint_activations
        ),
        "logging": schema.LoggingSection.model_validate({settings.logger: True} if settings.logger else {}),
    }
    recipe = recipe_of(plan.parent)
    if recipe.model.family == "gpt" and recipe.model.moe:  # without load balancing, any split gives the same gradient
        moe = recipe.model.moe.model_copy(update={"load_balance": 0.0, "load_balance_over": "step"})
        changes["model"] = recipe.model.model_copy(update={"moe": moe})
    return recipe.model_copy(update=changes)


def _oom_splits(recipe: Recipe, examples: EncodedExamples, hardware: Hardware) -> int:
    """Returns the fewest splits of a micro-batch with which the longest examples should fit into device memory."""
    batch = recipe.batch.model_copy(update={"length": int(examples.lengths.max())})
    return oom_splits_that_fit(recipe.model_copy(update={"batch": batch}), hardware)


def _accumulate(plan: FinetunePlan, examples: EncodedExamples, hardware: Hardware) -> int:
    """The number of micro-batches per step. It does not depend on the activation, so paired runs match."""
    settings = plan.settings
    model = plan.parent.recipe.model
    size = settings.batch_size * examples.lengths.mean() * model.n_layers * model.d_model
    needed = max(1, int(size / MICRO_BATCH)) if hardware.device == "cpu" else 1
    return min(settings.accumulate or needed, settings.batch_size)


def _hardware(plan: FinetunePlan) -> Hardware:
    """Chooses the hardware settings, independently of the seed, the learning rate and the other planned runs."""
    settings = plan.settings
    recipe = plan.parent.recipe
    compile_ = settings.compile
    width = recipe.model.d_model
    steps = settings.epochs * plan.train_examples / settings.batch_size
    if compile_ == "auto" and (steps < COMPILED_STEPS or width < COMPILED_WIDTH):
        compile_ = "never"
    section = schema.HardwareSection(
        device="cpu" if recipe.hardware.device == "cpu" else "auto",  # the pre-training GPU may not be available
        precision=settings.precision,
        compile=compile_,
        deterministic=recipe.hardware.deterministic,
    )
    hardware = choose(section, width, compile_key="compile")
    if compile_ == "auto" and hardware.device != "cpu":  # the speed-up is only measured on CPUs
        return replace(hardware, compiled=False)
    return hardware
