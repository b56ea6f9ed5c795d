"""The training loop of pre-training and fine-tuning: batch, forward, backward, clip, step, log, validate, save.

Begin with `Loop.run` and `Loop.train_step`. The parts of a training step are defined in module.py.
The fallback from torch.compile to eager mode is in runtime/compiler_guard.py.

A step only queues work for the device, and reads nothing back. The loop waits for the device in `_catch_up`, before it
logs, validates or saves.
"""

import contextlib
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

import torch
from lightning.fabric import Fabric
from torch import Tensor, nn

from actbench.config import Recipe
from actbench.data.tokens.batches import Batch, split_batches
from actbench.errors import Diverged, Interrupted, Leaked, RunFailed
from actbench.messages import log
from actbench.nn.attention import use_fused_dropout
from actbench.store import Run, RunWriter
from actbench.store.atomic import write_json
from actbench.store.rows import Row
from actbench.training import checkpoint
from actbench.training.activation_record import Gradients, gradients
from actbench.training.divergence import UpdateGuard, watch_finite
from actbench.training.module import RecipeModule
from actbench.training.optimization.optimizer import move_learning_rates, optimizer_dtype
from actbench.training.runtime.compiler_guard import CompilerGuard
from actbench.training.runtime.distributed import average_unsharded_gradients
from actbench.training.runtime.footprint import possible_oom_splits
from actbench.training.runtime.hardware import Hardware
from actbench.training.runtime.loggers import Logger, enabled_loggers, log_row, open_loggers
from actbench.training.runtime.machine import is_out_of_memory, use_huge_pages
from actbench.training.runtime.signals import Stop, stoppable
from actbench.training.trainer.module import TrainingModule as TrainingModule  # users' scripts import it from here


class Loop(ABC):
    """Trains a model according to a recipe. Subclasses define the batches, the logging and the validation.

    Batches and all randomness depend only on the seed and the step, so a resumed run is bit-identical wherever the
    kernels are deterministic.
    """

    saves_regularly = True  # if False, a checkpoint is saved on a signal but not at regular intervals
    saves_on_failure = True
    how_to_resume = "--resume continues from there"
    compile_key = "hardware.compile"  # the setting that turns compilation on, as error messages name it
    loggers: Sequence[Logger] = ()

    def __init__(self, module: RecipeModule, fabric: Fabric, writer: RunWriter, hardware: Hardware):
        self.recipe = module.recipe
        self.world = module.world
        self.fabric = fabric
        self.writer = writer
        self.module = module
        module.oom_splits = hardware.pieces
        self.recorded_hardware = hardware  # as recorded in run.json
        self.model: Any = module.model
        use_fused_dropout(self.model, hardware.fused_dropout)
        if hardware.strategy != "fsdp":  # FSDP moves a block at a time: the whole model may not fit
            module.to(fabric.device)
        self.compiler = CompilerGuard(module, fabric, hardware, self.compile_key)
        module.optimizer_dtype = optimizer_dtype(hardware.device, hardware.precision)
        self.optimizer = module.configure_optimizers()
        move_learning_rates(self.optimizer, fabric.device)
        self.guard = UpdateGuard(self.optimizer, fabric.device)
        self._n_losses_before: list[int] = []  # the length of `module.losses` before each step since `_catch_up`
        # Weights with sparse gradients, which occur only in fine-tuning. AdamW does not accept sparse gradients, so
        # `forward_backward` makes them dense.
        self.sparse_weights = [
            part.weight for part in self.model.modules() if isinstance(part, nn.Embedding) and part.sparse
        ]
        self.step, self.seconds = 0, 0.0  # the seconds count training only, not validation
        # Seconds spent on a process's first step and on steps that compile. They do not count towards the budget.
        self.start_up = 0.0
        self.validation_due = False
        self.coefficient_grads: Gradients = {}  # gradients of activation coefficients, for the pending validation

    @abstractmethod
    def describe(self) -> None:
        """Writes the run's description into its folder before training starts."""

    @abstractmethod
    def finish(self, stop: Stop) -> None:
        """Writes the results of the trained model, and commits the run's folder."""

    @abstractmethod
    def micro_batches(self, step: int) -> list[Batch]:
        """Returns the batch of a step as at most `batch.accumulate` micro-batches."""

    @abstractmethod
    def log(self, grad_norm: Tensor) -> None:
        """Records the losses since the last call. `grad_norm` is the last step's gradient norm before clipping."""

    @abstractmethod
    def validate(self, coefficient_grads: Gradients) -> None:
        """Evaluates the model and records the result. A signal may interrupt this before anything is recorded."""

    def write(self, row: Row) -> None:
        """Adds a row to metrics.jsonl and sends it to the loggers."""
        self.writer.log(row)
        log_row(self.loggers, row)

    @property
    def progress(self) -> float:
        return budget_used(self.recipe, self.step, self.seconds - self.start_up)

    def train(self, state: checkpoint.State | None) -> None:
        """Trains a run to its end, from a saved state if there is one.

        Raises Diverged on a NaN or an infinity. After a signal, saves a checkpoint and raises Interrupted.
        """
        if state is not None:
            self.restore(state)

        def begin() -> None:
            if state is None:
                self.describe()
                self.writer.metrics_path.write_bytes(b"")
            else:
                self.writer.keep_metrics_until(self.step, state.get("seal"))  # the hashes of the run's files
            self.writer.begin()
            self.loggers = open_loggers(enabled_loggers(self.recipe.logging), self.writer.folder)

        self.world.on_rank_zero(begin)
        try:
            with stoppable(f"stopped; {self.how_to_resume}") as stop:
                self.run(stop)
                self.finish(stop)
        except RunFailed as error:
            if self.world.is_rank_zero:
                self.writer.fail(str(error), diverged=isinstance(error, Diverged), leaked=isinstance(error, Leaked))
            raise
        finally:
            for logger in self.loggers:
                logger.close()

    def run(self, stop: Stop) -> None:
        """Trains until the budget is used up. Raises Interrupted after a signal, with the state saved."""
        recipe = self.recipe
        self._validate_if_due(stop)
        first_step = self.step + 1
        while self.progress < 1:
            began, n_compilations = time.perf_counter(), self.compiler.n_compilations
            grad_norm, coefficient_grads = self.train_step()
            is_start_up = self.step == first_step or self.compiler.n_compilations > n_compilations
            signal = self._end_step(began, stop, is_start_up=is_start_up)

            if self._due(recipe.logging.every_steps):
                self.log(grad_norm)
            if self._due(recipe.validation.every_steps):
                self.validation_due = True  # if a signal stops the run first, the resumed run validates
                self.coefficient_grads = coefficient_grads
            if self.hardware != self.recorded_hardware:
                self._record_hardware()
            if signal:
                self._interrupt(signal)
            self._validate_if_due(stop)
            if self.saves_regularly and self._due(recipe.checkpoint.every_steps):
                self.save()

    def train_step(self) -> tuple[Tensor, Gradients]:
        """Takes one optimiser step.

        Returns the gradient's norm before clipping and, if a validation may follow, the coefficients' gradients.
        """
        module, optimizer = self.module, self.optimizer
        self._n_losses_before.append(len(module.losses))
        batches = self.fabric.to_device(self.micro_batches(self.step))
        module.begin_step(optimizer, self.step, self.progress, batches[0], self.fabric.autocast)  # sets learning rates
        grad_norm, coefficient_grads = self.update(batches)
        self.step += 1
        return grad_norm, coefficient_grads

    def update(self, batches: list[Batch]) -> tuple[Tensor, Gradients]:
        """The device's work in a step: forward, backward, clip, update. Returns the same as `train_step`."""
        self.compute_gradients(batches)  # calls `forward_backward`
        coefficient_grads = gradients(self.model) if self._may_validate_after_step else {}
        return self.apply_gradients(), coefficient_grads

    def apply_gradients(self) -> Tensor:
        """Clips the gradients and updates the weights. Returns the weights' gradient norm before clipping."""
        norms = self.module.clip_on_device(self.optimizer)
        self.guard.skip_unless_finite(norms)
        self.module.take_step(self.optimizer)
        return norms[0]

    def compute_gradients(self, batches: list[Batch]) -> None:
        """Calls `forward_backward`. After each out-of-memory error, splits the micro-batches further and retries."""
        n_losses = len(self.module.losses)
        while True:
            try:
                return self._run_passes(self.split(batches))
            except (RuntimeError, MemoryError) as error:
                finer = [splits for splits in possible_oom_splits(self.recipe) if splits > self.module.oom_splits]
                if not is_out_of_memory(error) or not finer:
                    raise
            # The exception keeps the failed pass's tensors alive until the except clause ends.
            self.compiler.discard_passes(n_losses, "out of memory")
            self.module.oom_splits = finer[0]
            log.info(f"out of memory at step {self.step + 1}: splitting each micro-batch into {finer[0]} smaller ones")

    def split(self, batches: list[Batch]) -> list[Batch]:
        """Splits each micro-batch into `oom_splits` smaller ones. That number is 1 unless memory is short."""
        return split_batches(batches, self.module.oom_splits)

    def _run_passes(self, batches: list[Batch]) -> None:
        """Calls `forward_backward`, falling back to eager mode if compilation fails."""
        # torch.compile recompiles when the batches' size or keys change, or when frozen parameters become trainable.
        n_trainable_groups = sum(group["params"][0].requires_grad for group in self.optimizer.param_groups)
        graph_key = (self.module.oom_splits, list(batches[0].keys()), n_trainable_groups)
        self.compiler.run_step(partial(self.forward_backward, batches), graph_key, self.step)

    @property
    def _first_forward_index(self) -> int:
        """The index of this step's first forward pass, counted from the start of training."""
        return self.step * self.recipe.batch.accumulate * self.module.oom_splits

    def forward_backward(self, batches: Sequence[Batch]) -> None:
        """Accumulates the gradients of the micro-batches of this step."""
        wrapped = self.compiler.wrapped  # the module in Fabric's wrapper for distributed training
        first = self._first_forward_index
        # In a mixture of experts, the load-balancing loss of each micro-batch may depend on the experts' load over the
        # whole batch.
        splits_experts_batch = self.module.oom_splits > 1 and getattr(self.recipe.model, "moe", None)
        if self.recipe.needs_expert_load_pass or splits_experts_batch:
            with self.fabric.autocast():
                self.module.measure_expert_loads(batches, first)
        for forward_index, batch in enumerate(batches, start=first):
            defers_sync = self.recipe.hardware.strategy == "ddp" and batch is not batches[-1]
            with self.fabric.no_backward_sync(wrapped, enabled=defers_sync):
                with self.fabric.autocast():
                    loss = wrapped.training_step(batch, forward_index)
                self.fabric.backward(loss / len(batches))
        for weight in self.sparse_weights:
            weight.grad = None if weight.grad is None else weight.grad.to_dense()
        if self.recipe.hardware.strategy == "fsdp":
            average_unsharded_gradients(self.model, self.world)

    @property
    def _may_validate_after_step(self) -> bool:
        """Whether a validation may follow this step. With a budget in minutes, any step may be the last."""
        step = self.step + 1
        return self.recipe.total_steps in (None, step) or step % self.recipe.validation.every_steps == 0

    def _end_step(self, began: float, stop: Stop, *, is_start_up: bool) -> int:
        """Adds the step's duration to `seconds`. Returns the signal number if any process received a signal, else 0."""
        if is_start_up and self.compiler.is_compiling and self.fabric.device.type == "cpu":
            use_huge_pages()
        if is_start_up or self._needs_results:
            self._catch_up()  # before the clock is read, because the wait is training time
        # All processes must agree: their clocks differ, and a signal may reach only one of them.
        signals, seconds = zip(*self.world.all_gather((stop.number or 0, time.perf_counter() - began)), strict=True)
        self.seconds += seconds[0]
        self.start_up += seconds[0] if is_start_up else 0.0
        if any(signals) or self.progress >= 1:  # the run stops here, which only the clock or a signal could tell
            self._catch_up()
        return int(max(signals))

    @property
    def _needs_results(self) -> bool:
        """Whether what follows this step depends on its results: a record of the run, or unfreezing parameters."""
        sections = (self.recipe.logging, self.recipe.validation, self.recipe.checkpoint)
        is_due = any(self._due(section.every_steps) for section in sections)
        unfreezes = any(group["unfreeze_after"] == self.step for group in self.optimizer.param_groups)
        return is_due or unfreezes or self.hardware != self.recorded_hardware

    def _catch_up(self) -> None:
        """Waits until the device has taken all queued steps. Raises Diverged if a gradient was not finite."""
        if n_skipped := int(self.guard.n_skipped):
            self._fail_step(n_skipped)
        self._n_losses_before.clear()

    @property
    def hardware(self) -> Hardware:
        """The current hardware settings. They change if compilation fails or micro-batches are split further."""
        hardware = replace(self.compiler.hardware, pieces=self.module.oom_splits)
        return replace(hardware, compiled=False, compile_failed=True) if self.compiler.has_failed else hardware

    def _record_hardware(self) -> None:
        """Updates the hardware settings in run.json.

        A run cannot resume if run.json does not match the hash in its checkpoint. An existing checkpoint is therefore
        first replaced by one without that hash.
        """
        if self.world.on_rank_zero(self.writer.checkpoint.exists):
            self.save(unhashed=["run.json"])
        record = self.writer.folder / "run.json"
        self.world.on_rank_zero(
            lambda: write_json(record, {**Run(record.parent).info, "hardware": self.hardware.facts()})
        )
        self.recorded_hardware = self.hardware

    def _due(self, every_steps: int) -> bool:
        return self.step % every_steps == 0 or self.progress >= 1

    def _validate_if_due(self, stop: Stop) -> None:
        if self.validation_due:
            with self.interruptible(stop):
                self.validate(self.coefficient_grads)
            self.validation_due = False
            self.coefficient_grads = {}

    @contextlib.contextmanager
    def interruptible(self, stop: Stop) -> Iterator[None]:
        """Lets a signal interrupt an evaluation between batches. A checkpoint is saved before Interrupted is raised."""

        def check(*_: Any) -> None:
            if signal := max(self.world.all_gather(stop.number or 0)):
                self._interrupt(signal)

        with self.model.register_forward_pre_hook(check, prepend=True):
            yield

    def _interrupt(self, signal: int) -> NoReturn:
        self.save()
        raise Interrupted(signal, f"stopped at step {self.step}; {self.how_to_resume}")

    def _fail_step(self, n_skipped: int) -> NoReturn:
        """Raises Diverged for the first of the last `n_skipped` steps, none of which has changed the weights."""
        self.step -= n_skipped
        del self.module.losses[self._n_losses_before[-n_skipped] :]
        batches = self.split(self.fabric.to_device(self.micro_batches(self.step)))

        def replay() -> None:
            for forward_index, batch in enumerate(batches, start=self._first_forward_index):
                with self.fabric.autocast():
                    loss = self.module.training_step(batch, forward_index)
                loss.backward()

        self.fail(f"the loss or its gradient is no longer finite at step {self.step + 1}", replay)

    def fail(self, message: str, compute: Callable[[], object]) -> NoReturn:
        """Raises Diverged, naming the place where `compute` first gives a non-finite value.

        With `saves_on_failure`, first saves a checkpoint if the weights are still finite.
        """
        saved = ""
        if self.saves_on_failure and self.step:
            with contextlib.suppress(RunFailed):  # the last checkpoint stays
                self.save()
                saved = f"; the state after step {self.step} is saved"
        with watch_finite(self.model) as places, torch.compiler.set_stance("force_eager"):
            compute()
        where = next((f", first in {of_rank[0]}" for of_rank in self.world.all_gather(places) if of_rank), "")
        raise Diverged(f"{message}{where}{saved}")

    def state(self) -> checkpoint.State:
        """The loop's own state for resuming. `save` adds the weights, the optimiser and the losses not yet logged."""
        return {
            "step": self.step,
            "seconds": self.seconds,
            "start_up": self.start_up,
            "unvalidated": self.coefficient_grads if self.validation_due else None,
        }

    def save(self, unhashed: Collection[str] = ()) -> None:
        """Saves a checkpoint with `checkpoint.save`. Raises Diverged, and saves nothing, if a weight is not finite."""
        losses = self.world.all_gather([loss.cpu() for loss in self.module.losses])
        progress = {**self.state(), "losses": losses}
        checkpoint.save(self.writer, self.model, self.optimizer, self.world, progress, unhashed)

    def restore(self, state: checkpoint.State) -> None:
        self.step = state["step"]
        self.seconds = state["seconds"]
        self.validation_due = state.get("unvalidated") is not None
        self.coefficient_grads = state.get("unvalidated") or {}
        self.start_up = state.get("start_up", 0.0)
        self.module.losses = [loss.to(self.fabric.device) for loss in state["losses"][self.world.rank]]
        checkpoint.restore(state, self.model, self.optimizer)
        move_learning_rates(self.optimizer, self.fabric.device)


def budget_used(recipe: Recipe, step: int, seconds: float) -> float:
    """The fraction of the recipe's budget that is used up after `step` steps and `seconds` of training."""
    if recipe.total_steps is not None:
        return step / recipe.total_steps
    assert recipe.budget.minutes is not None
    return seconds / (60 * recipe.budget.minutes)
