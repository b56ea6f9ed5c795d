"""Pre-training: from a plan to a finished run's folder."""

from __future__ import annotations

import math
from contextlib import ExitStack
from typing import Any

import torch
from lightning.fabric import Fabric
from torch import Tensor

from actbench.data.batches import Batch
from actbench.errors import BadInput, Problem, RunFailed, Say, say, silent
from actbench.evaluation.perplexity import likelihood
from actbench.evaluation.weight_rank import model_ranks
from actbench.nn.build import build
from actbench.nn.dropout import set_part
from actbench.nn.router import Losses, RouterWatch
from actbench.store import Run, RunWriter, claim
from actbench.training import checkpoint
from actbench.training.activation_record import Gradients, coefficients, coefficients_row
from actbench.training.distributed import World, connected, launched
from actbench.training.hardware import compile_blocks, has_compiler
from actbench.training.loop import Loop, TrainingModule
from actbench.training.memory import peak_memory_bytes
from actbench.training.plan import Plan
from actbench.training.processes import train_apart
from actbench.training.progress import Display
from actbench.training.results import describe_run, save_results, summary
from actbench.training.signals import Stop
from actbench.training.warm_start import load_initial_weights

MAX_EXPONENT = 700  # exp overflows a little above this


def pretrain(planned: Plan, *, resume: bool, say: Say) -> Run:
    """Trains the planned run, unless it is finished; in several processes if its recipe asks for them.

    Raises BadInput if it was begun and `resume` is not set, RunFailed if the loss stops being finite, Interrupted after
    a signal, with the state saved.
    """
    run, hardware = Run(planned.folder), planned.hardware
    is_worker = hardware.processes > 1 and launched(hardware)
    if run.manifest is not None and not is_worker:
        return _finished(run, say)
    if hardware.processes > 1 and not is_worker:
        train_apart(planned, resume)
        return Run(planned.folder)
    with connected(planned.recipe, hardware) as (fabric, world), ExitStack() as lock:

        def begin() -> bool:
            writer = lock.enter_context(claim(planned.folder))
            if Run(planned.folder).manifest is not None:  # another process has finished it meanwhile
                return False
            if writer.checkpoint.exists():
                if not resume:
                    hint = "--resume goes on, or remove the folder"
                    raise BadInput(Problem(f"{planned.folder} was begun and not finished", hint=hint))
                checkpoint.check(writer, hardware)
            return True

        if not world.on_first(begin):
            return _finished(run, say if world.first else silent)
        if hardware.device == "cpu" and not has_compiler("cpu") and world.first:
            say("training without a compiler: slower")
        writer = RunWriter(planned.folder)
        Pretraining(planned, writer, fabric, world).train(checkpoint.read(writer))
    return Run(planned.folder)


def _finished(run: Run, say: Say) -> Run:
    say(f"{run.id} is finished already: nothing to do")
    return run


class Pretraining(Loop):
    """The language-model training loop. All ranks train, validate and synchronise; only rank 0 writes."""

    display: Display | None = None

    def __init__(self, planned: Plan, writer: RunWriter, fabric: Fabric, world: World):
        recipe, self.planned = planned.recipe, planned
        planned.stream.take_part(world.rank, world.size)
        model = build(recipe.model, planned.vocab_size, recipe.batch.length, recipe.seed)
        load_initial_weights(model, recipe)
        model.recompute = recipe.hardware.checkpoint_activations
        self.initial_coefficients = coefficients(model)
        set_part(model, world.rank)
        if planned.hardware.compiled:
            compile_blocks(model)
        super().__init__(TrainingModule(model, recipe, world=world), fabric, writer)
        self._first_log: tuple[int, float] | None = None  # (step, seconds); everything is compiled by then

    def describe(self) -> None:
        describe_run(self.planned, self.writer)

    def run(self, stop: Stop) -> None:
        with ExitStack() as stack:
            if self.world.first:
                size = self.planned.model
                active = f", {size['active_parameters']:,} active per token" if "active_parameters" in size else ""
                progress = f": going on from {self.progress:.0%}" if self.step else ""
                say(f"{self.writer.folder.name}: {size['parameters']:,} parameters{active}{progress}")
                self.display = stack.enter_context(Display(self.progress))
            if self.step == 0:
                self._record_ranks()
            super().run(stop)

    def finish(self, stop: Stop) -> None:
        memory = max(self.world.all(peak_memory_bytes(self.planned.hardware.device)))

        def commit() -> None:
            save_results(self.writer, self.model, self.initial_coefficients, self.planned)
            self.writer.commit(summary(self.planned, self.writer, self.tokens_per_second(), memory))

        self.world.on_first(commit)

    def micro_batches(self, step: int) -> list[Batch]:
        count = self.recipe.batch.accumulate
        return [self.planned.stream.batch(step * count + number) for number in range(count)]

    def log(self, grad_norm: Tensor) -> None:
        """Records the mean loss since the last call. Raises RunFailed if it is not finite."""
        losses = torch.stack(self.module.losses).cpu()
        means = torch.stack([rank_losses.double().mean(0) for rank_losses in self.world.all(losses)]).mean(0).tolist()
        if not math.isfinite(means[0]):
            raise RunFailed(f"the loss is no longer finite at step {self.step}")
        speed = round(self.tokens_per_second(), 1)
        self._first_log = self._first_log or (self.step, self.seconds)
        lr = self.optimizer.param_groups[0]["lr"]
        values = dict(zip(("loss", *Losses._fields), means, strict=False))
        self._record("train", {**values, "grad_norm": float(grad_norm), "lr": lr, "tokens_per_second": speed})
        if self.step % self.recipe.logging.every_steps == 0:  # otherwise kept for a resume with a larger budget
            self.module.losses.clear()

    def validate(self, coefficient_gradients: Gradients) -> None:
        """Records the losses on held-out text and named sets, and the state of experts, coefficients and weights.

        Raises RunFailed if the held-out loss is not finite; a named set's is null then.
        """
        with RouterWatch(self.model) as watch:
            loss = self._validation_loss()
        watch.join(lambda sums: torch.stack(self.world.all(sums)))
        if not math.isfinite(loss):
            place = self.locate(self._validation_loss)
            raise RunFailed(f"the validation loss is no longer finite at step {self.step}{place}")
        set_losses = {name: self._validation_loss(name) for name in self.recipe.validation.sets}
        self._record("validation", {**_with_perplexity(loss), **watch.overall()})
        for name, set_loss in set_losses.items():
            self._record("validation_set", {"set": name, **_with_perplexity(set_loss)})
        if layers := watch.by_layer():
            self._record("experts", {"layers": layers}, clock=False)
        if row := coefficients_row(self.model, coefficient_gradients):
            self._record("coefficients", row, clock=False)
        self._record_ranks()

    def tokens_per_second(self) -> float:
        """The speed since the first logged step, or since the start before that."""
        first_step, first_seconds = self._first_log or (0, 0.0)
        if self.step == first_step:
            first_step, first_seconds = 0, 0.0
        return (self.step - first_step) * self.recipe.tokens_per_step / max(1e-9, self.seconds - first_seconds)

    def _validation_loss(self, name: str | None = None) -> float:
        batches, autocast = self.planned.validation_batches(name=name), self.fabric.autocast()
        part = likelihood(self.model, batches, autocast, self.world.rank, self.world.size)
        nats, tokens = zip(*self.world.all((part.nats, part.tokens)), strict=True)
        return sum(nats) / sum(tokens)

    def _record_ranks(self) -> None:
        if self.recipe.logging.ranks:
            self._record("ranks", {"slots": model_ranks(self.model)})

    def _record(self, kind: str, values: dict[str, Any], *, clock: bool = True) -> None:
        row: dict[str, Any] = {"step": self.step, "kind": kind}
        if clock:
            row |= {"tokens": self.step * self.recipe.tokens_per_step, "seconds": round(self.seconds, 3)}
        row |= values

        def write() -> None:
            self.write(row)
            if self.display is not None:
                self.display.show(row, min(1.0, self.progress))

        self.world.on_first(write)


def _with_perplexity(loss: float) -> dict[str, float | None]:
    if not math.isfinite(loss):
        return {"loss": None, "perplexity": None}
    return {"loss": loss, "perplexity": math.exp(min(loss, MAX_EXPONENT))}
