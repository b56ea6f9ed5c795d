"""The training loop of pre-training and fine-tuning: batch, forward, backward, clip, step, log, validate, save.

Begin with `Loop.run` and `Loop.train_step`. The rules of a step are in module.py.
The fallback from the compiler is in runtime/compiler_guard.py.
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
from actbench.training.divergence import watch_finite
from actbench.training.module import RecipeModule
from actbench.training.optimization.muon import muon_dtype
from actbench.training.runtime.compiler_guard import CompilerGuard
from actbench.training.runtime.distributed import average_unsharded_gradients
from actbench.training.runtime.footprint import possible_pieces
from actbench.training.runtime.hardware import Hardware
from actbench.training.runtime.loggers import Logger, enabled_loggers, log_row, open_loggers
from actbench.training.runtime.machine import is_out_of_memory, use_huge_pages
from actbench.training.runtime.signals import Stop, stoppable
from actbench.training.trainer.module import TrainingModule as TrainingModule  # users' scripts import it from here


class Loop(ABC):
    """Trains a model by a recipe. Pre-training and fine-tuning define their batches, and what they log and validate.

    Batches and all randomness depend only on the seed and the step, so a resumed run is bit-identical wherever the
    kernels are deterministic.
    """

    saves_regularly = True  # and not only after a signal
    saves_on_failure = True
    how_to_resume = "--resume continues from there"
    compile_key = "hardware.compile"  # the user's name for that setting
    loggers: Sequence[Logger] = ()

    def __init__(self, module: RecipeModule, fabric: Fabric, writer: RunWriter, hardware: Hardware):
        self.recipe = module.recipe
        self.world = module.world
        self.fabric = fabric
        self.writer = writer
        self.module = module
        module.pieces = hardware.pieces
        self.recorded_hardware = hardware  # as run.json has it
        self.model: Any = module.model
        use_fused_dropout(self.model, hardware.fused_dropout)
        if hardware.strategy != "fsdp":  # FSDP moves a block at a time: the whole model may not fit
            module.to(fabric.device)
        self.compiler = CompilerGuard(module, fabric, hardware, self.compile_key)
        module.muon_dtype = muon_dtype(hardware.device, hardware.precision)
        self.optimizer = module.configure_optimizers()
        # The weights whose gradients are sparse, which AdamW does not take. Only fine-tuning has one.
        self.sparse = [part.weight for part in self.model.modules() if isinstance(part, nn.Embedding) and part.sparse]
        self.step, self.seconds = 0, 0.0  # of training, without validation
        self.start_up = 0.0  # seconds of a process's first step and of steps that compile; not part of the budget
        # None unless a validation is due. Then it has the gradients of the activations' coefficients, for its record.
        self.pending_validation: Gradients | None = None

    @abstractmethod
    def describe(self) -> None:
        """Writes the run's description into its folder before training starts."""

    @abstractmethod
    def finish(self, stop: Stop) -> None:
        """Writes the results of the trained model, and commits the run's folder."""

    @abstractmethod
    def micro_batches(self, step: int) -> list[Batch]:
        """The batch of a step, in at most `batch.accumulate` parts."""

    @abstractmethod
    def log(self, grad_norm: Tensor) -> None:
        """Records the losses since the last call, and the norm of the last gradient before clipping."""

    @abstractmethod
    def validate(self, coefficient_gradients: Gradients) -> None:
        """Measures the model and records the result. A signal may interrupt it before it has recorded anything."""

    def write(self, row: Row) -> None:
        """Adds a row to metrics.jsonl and sends it to the loggers."""
        self.writer.log(row)
        log_row(self.loggers, row)

    @property
    def progress(self) -> float:
        """The fraction of the budget that is used up."""
        return budget_used(self.recipe, self.step, self.seconds - self.start_up)

    def train(self, state: checkpoint.State | None) -> None:
        """Trains a run to its end, from a saved state if there is one.

        Raises Diverged for numbers that are not finite, and Interrupted after a signal, with the state saved.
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
        self._validate_if_pending(stop)
        first_step = self.step + 1
        while self.progress < 1:
            began, n_compilations = time.perf_counter(), self.compiler.n_compilations
            grad_norm, coefficient_gradients = self.train_step()
            is_start_up = self.step == first_step or self.compiler.n_compilations > n_compilations
            signal = self._end_step(began, stop, is_start_up=is_start_up)

            if self._due(recipe.logging.every_steps):
                self.log(grad_norm)
            if self._due(recipe.validation.every_steps):
                self.pending_validation = coefficient_gradients  # after a signal, the resumed run makes up for it
            if self.hardware != self.recorded_hardware:
                self._record_hardware()
            if signal:
                self._interrupt(signal)
            self._validate_if_pending(stop)
            if self.saves_regularly and self._due(recipe.checkpoint.every_steps):
                self.save()

    def train_step(self) -> tuple[Tensor, Gradients]:
        """Takes one optimiser step.

        Returns the gradient's norm before clipping and, if a validation may follow, the coefficients' gradients.
        """
        module, optimizer = self.module, self.optimizer
        batches = self.fabric.to_device(self.micro_batches(self.step))
        module.begin_step(optimizer, self.step, self.progress, batches[0], self.fabric.autocast)  # sets learning rates
        self.compute_gradients(batches)  # by `forward_backward`
        coefficient_gradients = gradients(self.model) if self._may_validate_after_step else {}
        grad_norm = module.clip(optimizer)
        if grad_norm is None:
            self._fail_step(batches)
        module.take_step(optimizer)
        self.step += 1
        return grad_norm, coefficient_gradients

    def compute_gradients(self, batches: list[Batch]) -> None:
        """Calls `forward_backward`. For as long as memory runs out, it splits the micro-batches and tries again."""
        n_losses = len(self.module.losses)
        while True:
            try:
                return self._run_passes(self.split(batches))
            except (RuntimeError, MemoryError) as error:
                finer = [pieces for pieces in possible_pieces(self.recipe) if pieces > self.module.pieces]
                if not is_out_of_memory(error) or not finer:
                    raise
            # Only here, after the except clause, has the error let go of the tensors of the failed pass.
            self.compiler.discard_passes(n_losses, "out of memory")
            self.module.pieces = finer[0]
            log.info(f"out of memory at step {self.step + 1}: splitting each micro-batch into {finer[0]} smaller ones")

    def split(self, batches: list[Batch]) -> list[Batch]:
        """Each micro-batch as `pieces` smaller ones. They stay whole, unless memory is short."""
        return split_batches(batches, self.module.pieces)

    def _run_passes(self, batches: list[Batch]) -> None:
        """Calls `forward_backward`, uncompiled if the compiler fails."""
        # The compiler starts anew when the batches' size or keys change, or when frozen parameters begin to learn.
        n_learning = sum(group["params"][0].requires_grad for group in self.optimizer.param_groups)
        graph_key = (self.module.pieces, list(batches[0].keys()), n_learning)
        self.compiler.run_step(partial(self.forward_backward, batches), graph_key, self.step)

    @property
    def _first_pass(self) -> int:
        """The number of this step's first forward pass."""
        return self.step * self.recipe.batch.accumulate * self.module.pieces

    def forward_backward(self, batches: Sequence[Batch]) -> None:
        """Accumulates the gradients of the micro-batches of this step."""
        wrapped = self.compiler.wrapped  # the module, within what Fabric needs for several processes
        first = self._first_pass
        # In a mixture of experts, the loss of each part of a batch may depend on the experts' load in all its parts.
        splits_experts_batch = self.module.pieces > 1 and getattr(self.recipe.model, "moe", None)
        if self.recipe.needs_expert_load_pass or splits_experts_batch:
            with self.fabric.autocast():
                self.module.measure_expert_loads(batches, first)
        for number, batch in enumerate(batches, start=first):
            defers_sync = self.recipe.hardware.strategy == "ddp" and batch is not batches[-1]
            with self.fabric.no_backward_sync(wrapped, enabled=defers_sync):
                with self.fabric.autocast():
                    loss = wrapped.training_step(batch, number)
                self.fabric.backward(loss / len(batches))
        for weight in self.sparse:
            weight.grad = None if weight.grad is None else weight.grad.to_dense()
        if self.recipe.hardware.strategy == "fsdp":
            average_unsharded_gradients(self.model, self.world)

    @property
    def _may_validate_after_step(self) -> bool:
        """Under a budget in minutes, any step may turn out to be the last."""
        step = self.step + 1
        return self.recipe.total_steps in (None, step) or step % self.recipe.validation.every_steps == 0

    def _end_step(self, began: float, stop: Stop, *, is_start_up: bool) -> int:
        """Counts the step's time. Returns the number of a signal that any process has got, or 0."""
        if is_start_up and self.compiler.is_compiling and self.fabric.device.type == "cpu":
            use_huge_pages()
        # All processes must agree: their clocks differ, and a signal may reach only one of them.
        signals, seconds = zip(*self.world.all_gather((stop.number or 0, time.perf_counter() - began)), strict=True)
        self.seconds += seconds[0]
        self.start_up += seconds[0] if is_start_up else 0.0
        return int(max(signals))

    @property
    def hardware(self) -> Hardware:
        """What the run trains with now. It may have given up compiling, or have split its batches further."""
        hardware = replace(self.compiler.hardware, pieces=self.module.pieces)
        return replace(hardware, compiled=False, compile_failed=True) if self.compiler.has_failed else hardware

    def _record_hardware(self) -> None:
        """Corrects run.json. A checkpoint refuses a changed run.json, so it is first saved without that file's hash."""
        if self.world.on_rank_zero(self.writer.checkpoint.exists):
            self.save(unsealed=["run.json"])
        record = self.writer.folder / "run.json"
        self.world.on_rank_zero(
            lambda: write_json(record, {**Run(record.parent).info, "hardware": self.hardware.facts()})
        )
        self.recorded_hardware = self.hardware

    def _due(self, every_steps: int) -> bool:
        return self.step % every_steps == 0 or self.progress >= 1

    def _validate_if_pending(self, stop: Stop) -> None:
        if self.pending_validation is not None:
            with self.interruptible(stop):
                self.validate(self.pending_validation)
            self.pending_validation = None

    @contextlib.contextmanager
    def interruptible(self, stop: Stop) -> Iterator[None]:
        """Lets a signal interrupt an evaluation before its next batch, saving the state first."""

        def check(*_: Any) -> None:
            if signal := max(self.world.all_gather(stop.number or 0)):
                self._interrupt(signal)

        with self.model.register_forward_pre_hook(check, prepend=True):
            yield

    def _interrupt(self, signal: int) -> NoReturn:
        self.save()
        raise Interrupted(signal, f"stopped at step {self.step}; {self.how_to_resume}")

    def _fail_step(self, batches: list[Batch]) -> NoReturn:
        """Ends the run without taking the step, whose gradient is not finite."""
        batches = self.split(batches)

        def replay() -> None:
            for number, batch in enumerate(batches, start=self._first_pass):
                with self.fabric.autocast():
                    loss = self.module.training_step(batch, number)
                loss.backward()

        del self.module.losses[-len(batches) :]
        self.fail(f"the loss or its gradient is no longer finite at step {self.step + 1}", replay)

    def fail(self, message: str, compute: Callable[[], object]) -> NoReturn:
        """Saves the state if its weights are finite, and raises Diverged with the place where `compute` is not."""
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
        """The state needed to resume, apart from the weights, the optimiser and the unlogged losses."""
        return {
            "step": self.step,
            "seconds": self.seconds,
            "start_up": self.start_up,
            "unvalidated": self.pending_validation,
        }

    def save(self, unsealed: Collection[str] = ()) -> None:
        """Saves the state, as `checkpoint.save` does. Raises Diverged rather than save weights that are not finite."""
        losses = self.world.all_gather([loss.cpu() for loss in self.module.losses])
        progress = {**self.state(), "losses": losses}
        checkpoint.save(self.writer, self.model, self.optimizer, self.world, progress, unsealed)

    def restore(self, state: checkpoint.State) -> None:
        """Restores a saved state."""
        self.step = state["step"]
        self.seconds = state["seconds"]
        self.pending_validation = state.get("unvalidated")
        self.start_up = state.get("start_up", 0.0)
        self.module.losses = [loss.to(self.fabric.device) for loss in state["losses"][self.world.rank]]
        checkpoint.restore(state, self.model, self.optimizer)


def budget_used(recipe: Recipe, step: int, seconds: float) -> float:
    """The fraction of the recipe's budget that is used up after `step` steps and `seconds` of training."""
    if recipe.total_steps is not None:
        return step / recipe.total_steps
    assert recipe.budget.minutes is not None
    return seconds / (60 * recipe.budget.minutes)
