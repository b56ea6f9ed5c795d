"""Pre-training: from a plan to a finished run's folder."""

import math
from collections.abc import Callable
from contextlib import ExitStack, closing, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import cast

import torch
from lightning.fabric import Fabric
from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn
from torch import Tensor

from actbench.activations.registry import is_built_in
from actbench.config import Recipe
from actbench.config.placement import placement, short_name
from actbench.data.tokens.batches import Batch
from actbench.errors import BadInput, Diverged, Leaked, Problem, stderr_can_redraw
from actbench.evaluation.inspection.weight_rank import model_ranks
from actbench.evaluation.perplexity import accuracy, likelihood
from actbench.legacy.corpora import corpus_as_in
from actbench.messages import log, muted
from actbench.nn.bert import Bert
from actbench.nn.build import build
from actbench.nn.gpt import Gpt
from actbench.nn.moe.router import ROUTER_LOSSES, layer_statistics, model_statistics, watch_routers
from actbench.nn.size import size
from actbench.store import Run, RunWriter, claim
from actbench.store.rows import Clock, RouterLosses, RouterStatistics, Row, ValidationRow
from actbench.store.schema import SetLoss
from actbench.training import checkpoint
from actbench.training.activation_record import Gradients, coefficients, coefficients_row
from actbench.training.block_notes import describe_blocks
from actbench.training.causality import sees_later_tokens
from actbench.training.identity import code_hashes
from actbench.training.loop import Loop
from actbench.training.module import RecipeModule
from actbench.training.plan import Plan, plan
from actbench.training.results import activation_inputs, describe_run, save_results, summary
from actbench.training.runtime.distributed import World, connected, launch_variables
from actbench.training.runtime.footprint import check_model_fits, check_weights_fit, oom_splits_that_fit
from actbench.training.runtime.hardware import NO_COMPILER, compile_for_training, has_compiler
from actbench.training.runtime.machine import peak_memory_bytes
from actbench.training.runtime.prefetch import prefetcher_for
from actbench.training.runtime.processes import spawn
from actbench.training.runtime.signals import Stop
from actbench.training.warm_start import load_initial_weights

MIN_SECONDS = 1e-6  # shorter times are rounding noise, and too short to compute a speed from
MAX_EXPONENT = 700  # exp overflows a little above this


def pretrain(planned: Plan, *, resume: bool) -> Run:
    """Trains the planned run unless it is finished, in several processes if the recipe asks for them.

    Raises BadInput if the model does not fit into memory, or if the run is partly trained and `resume` is not set.
    Raises Diverged if the loss becomes non-finite, and Leaked if a GPT sees later tokens. After a signal, saves a
    checkpoint and raises Interrupted. Progress is logged.
    """
    folder = planned.folder
    hardware = planned.hardware
    is_worker = hardware.processes > 1 and bool(launch_variables(hardware))
    if Run(folder).is_finished and not is_worker:
        return _finished(folder)
    if planned.code not in (None, code_hashes(planned.recipe)):
        raise BadInput(Problem(f"the activation's code was edited after {folder.name} was planned", hint="start again"))
    check_model_fits(planned.recipe, hardware, planned.model["parameters"])
    if hardware.processes > 1 and not is_worker:
        spawn(hardware, partial(_pretrain_in_worker, planned.recipe, folder, hardware.precision, resume))
        return Run(folder)
    planned = _as_started(planned)
    with connected(planned.recipe, planned.hardware) as (fabric, world), hardware.algorithms(), ExitStack() as lock:
        if not world.on_rank_zero(lambda: _claim(planned, resume, lock)):
            return _finished(folder) if world.is_rank_zero else Run(folder)
        if hardware.device == "cpu" and not has_compiler("cpu") and world.is_rank_zero:
            log.info(NO_COMPILER)
        writer = RunWriter(folder)
        Pretraining(planned, writer, fabric, world).train(checkpoint.read(writer))
    return Run(folder)


def _as_started(planned: Plan) -> Plan:
    """Returns the plan with micro-batch splits that fit this device. A partly trained run keeps its settings."""
    hardware = replace(planned.hardware, pieces=oom_splits_that_fit(planned.recipe, planned.hardware))
    hardware = checkpoint.hardware_as_started(RunWriter(planned.folder), hardware)
    return replace(planned, hardware=hardware)


def _pretrain_in_worker(recipe: Recipe, folder: Path, precision: str, resume: bool) -> None:
    with corpus_as_in(Run(folder)), muted():
        planned = plan(recipe, folder.parent)
    pretrain(replace(planned, hardware=replace(planned.hardware, precision=precision)), resume=resume)


def _claim(planned: Plan, resume: bool, lock: ExitStack) -> bool:
    """Locks the run's folder and verifies its checkpoint. Returns False if another process has finished the run."""
    writer = lock.enter_context(claim(planned.folder))
    if Run(planned.folder).is_finished:
        return False
    if writer.checkpoint.exists():
        if not resume:
            hint = "continue with --resume, or remove the folder"
            raise BadInput(Problem(f"{planned.folder} was started but not finished", hint=hint))
        checkpoint.check(writer, planned.hardware)
    return True


def _finished(folder: Path) -> Run:
    log.info(f"{folder.name} is finished already: nothing to do")
    return Run(folder)


def initial_model(recipe: Recipe, vocab_size: int) -> Bert | Gpt:
    """Returns the recipe's model before its first step: newly initialised, or with its parent run's weights."""
    check_weights_fit(size(recipe.model, vocab_size, recipe.context_length)["parameters"], recipe.name)
    model = build(recipe.model, vocab_size, recipe.context_length, recipe.seed)
    load_initial_weights(model, recipe)
    model.recompute = recipe.hardware.checkpoint_activations
    return model


class Pretraining(Loop):
    """The language-model training loop. All ranks train, validate and synchronise; only rank 0 writes."""

    display: Display  # set by `run`

    def __init__(self, planned: Plan, writer: RunWriter, fabric: Fabric, world: World):
        recipe = planned.recipe
        self.planned = planned
        planned.stream.shard(world.rank, world.size)
        model = initial_model(recipe, planned.vocab_size)
        self.initial_coefficients = coefficients(model)
        self.block_lines = describe_blocks(recipe.model)
        names = {spec.name for spec in placement(recipe.model).values()}
        self.users_activations = sorted(short_name(name) for name in names if not is_built_in(name))
        super().__init__(RecipeModule(model, recipe, world=world), fabric, writer, planned.hardware)
        self.compiler.compile(partial(compile_for_training, model, recipe, planned.hardware))
        self.prefetcher = prefetcher_for(planned.hardware, planned.micro_batches)
        self._first_log: tuple[int, float] | None = None  # (step, seconds without compiling)

    def describe(self) -> None:
        describe_run(self.planned, self.writer)

    def run(self, stop: Stop) -> None:
        if self.world.is_rank_zero:
            counts = self.planned.model
            active = f", {counts['active_parameters']:,} active per token" if "active_parameters" in counts else ""
            progress = f": resuming from {self.progress:.0%}" if self.step else ""
            log.info(f"{self.writer.folder.name}: {counts['parameters']:,} parameters{active}{progress}")
            for line in self.block_lines:
                log.info(line)
        self.display = Display(self.progress)
        with closing(self.prefetcher), self.display.bar if self.world.is_rank_zero else nullcontext():
            if self.step == 0:
                self._check_causality()
                self._record_ranks()
            super().run(stop)

    def finish(self, stop: Stop) -> None:
        memory = max(self.world.all_gather(peak_memory_bytes(self.planned.hardware.device)))
        inputs = activation_inputs(self.model, self.planned)  # in every process, because the model may be sharded

        def commit() -> None:
            save_results(self.writer, self.model, self.initial_coefficients, inputs, self.planned)
            self.writer.commit(summary(self.planned, self.writer, self.tokens_per_second(), memory))

        self.world.on_rank_zero(commit)

    def micro_batches(self, step: int) -> list[Batch]:
        return self.prefetcher.get(step)

    def compute_gradients(self, batches: list[Batch]) -> None:
        super().compute_gradients(batches)
        if self.planned.hardware.pieces != self.module.oom_splits:  # validation needs smaller batches too
            self.planned = replace(self.planned, hardware=self.hardware)

    def log(self, grad_norm: Tensor) -> None:
        """Records the mean loss since the last call. Raises Diverged if it is not finite."""
        by_rank = self.world.all_gather(torch.stack(self.module.losses).cpu())
        loss, *router_means = torch.stack([losses.double().mean(0) for losses in by_rank]).mean(0).tolist()
        if not math.isfinite(loss):
            raise Diverged(f"the loss is no longer finite at step {self.step}")
        speed = round(self.tokens_per_second(), 1)
        self._first_log = self._first_log or (self.step, self.seconds - self.start_up)
        router_losses = cast(RouterLosses, dict(zip(ROUTER_LOSSES, router_means, strict=False)))
        self._record(
            {
                "step": self.step,
                "kind": "train",
                **self._clock(),
                "loss": loss,
                **router_losses,
                "grad_norm": float(grad_norm),
                "lr": float(self.optimizer.param_groups[0]["lr"]),
                "tokens_per_second": speed,
            }
        )
        # The last step is logged even between regular intervals. The losses are then not cleared, so that a run that is
        # resumed with a larger budget includes them in its next mean.
        if self.step % self.recipe.logging.every_steps == 0:
            self.module.losses.clear()

    def validate(self, coefficient_grads: Gradients) -> None:
        """Records the validation losses, the experts' routing statistics, the coefficients and the weights' ranks.

        Raises Diverged if the held-out loss is not finite. A non-finite loss on an extra validation set is recorded as
        null.
        """
        self._check_causality()  # every run ends with a validation, so this also checks the final weights
        with ExitStack() as hooks:
            routed = hooks.enter_context(watch_routers(self.model))
            loss = self._validation_loss(before_repeat=hooks.close)
        if not math.isfinite(loss):
            self.fail(f"the validation loss is no longer finite at step {self.step}", self._validation_loss)
        first, *others = self.world.all_gather(routed)  # a process without a batch has no sums
        layers = {}
        for name, sums in first.items():
            of_others = sum(part.get(name, 0) for part in others)
            layers[name] = layer_statistics(sums + of_others)
        experts = cast(RouterStatistics, model_statistics(list(layers.values())) if layers else {})
        set_losses = {name: self._validation_loss(name) for name in self.recipe.validation.sets}
        step = self.step
        clock = self._clock()
        perplexity = capped_perplexity(loss)
        row: ValidationRow = {"step": step, "kind": "validation", **clock, "loss": loss, "perplexity": perplexity}
        if self.recipe.corpus.source == "recall":
            row["accuracy"] = accuracy(self.model, self.planned.validation_batches(), self.fabric.autocast())
        self._record({**row, **experts})
        for name, set_loss in set_losses.items():
            self._record({"step": step, "kind": "validation_set", **clock, "set": name, **_set_loss(set_loss)})
        if layers:
            self._record({"step": step, "kind": "experts", "layers": layers})
        values = coefficients_row(self.model, coefficient_grads)
        if values is not None:
            self._record({"step": step, "kind": "coefficients", **values})
        self._record_ranks()

    def tokens_per_second(self) -> float:
        """Returns the throughput since the first logged step, excluding compilation.

        Until a step has followed the first logged step, returns the throughput since the start of training.
        """
        steps, seconds = self.step, self.seconds
        if self._first_log is not None:
            first_step, first_seconds = self._first_log
            since_first_log = self.seconds - self.start_up - first_seconds
            if self.step > first_step and since_first_log > MIN_SECONDS:
                steps, seconds = self.step - first_step, since_first_log
        return steps * self.recipe.tokens_per_step / max(MIN_SECONDS, seconds)

    def _check_causality(self) -> None:
        """Raises Leaked if a user's code lets a GPT see later tokens. Such a leak may appear only during training."""
        if self.recipe.model.family != "gpt" or not self.users_activations:
            return
        tokens = next(self.planned.validation_batches())["tokens"][0].to(self.fabric.device)
        if any(self.world.all_gather(sees_later_tokens(self.model, tokens, self.planned.vocab_size))):
            raise Leaked(
                f"{' or '.join(self.users_activations)} lets the model see later tokens: at step {self.step}, a "
                "prediction changes with the tokens after it. The loss is meaningless, so the run gets no verdict"
            )

    def _validation_loss(self, name: str | None = None, before_repeat: Callable[[], object] = lambda: None) -> float:
        batches = self.planned.validation_batches(name=name)
        autocast = self.fabric.autocast()
        part = likelihood(self.model, batches, autocast, self.world.rank, self.world.size, before_repeat)
        nats, tokens = zip(*self.world.all_gather((part.nats, part.tokens)), strict=True)
        return sum(nats) / sum(tokens)

    def _record_ranks(self) -> None:
        if self.recipe.logging.ranks:
            self._record({"step": self.step, "kind": "ranks", **self._clock(), "slots": model_ranks(self.model)})

    def _clock(self) -> Clock:
        return {"tokens": self.step * self.recipe.tokens_per_step, "seconds": round(self.seconds, 3)}

    def _record(self, row: Row) -> None:
        def write() -> None:
            self.write(row)
            self.display.show(row, min(1.0, self.progress))

        self.world.on_rank_zero(write)


def capped_perplexity(loss: float) -> float:
    return math.exp(min(loss, MAX_EXPONENT))


def _set_loss(loss: float) -> SetLoss:
    if not math.isfinite(loss):
        return {"loss": None, "perplexity": None}
    return {"loss": loss, "perplexity": capped_perplexity(loss)}


class Display:
    """Shows the rows of metrics.jsonl on stderr as they are written.

    A terminal gets the progress bar `bar`, which fits 80 columns. Any other output gets a line for about every tenth of
    the budget, and a line for each validation.
    """

    def __init__(self, progress: float):
        """`progress` is the fraction of the budget that a resumed run has used up."""
        columns = (
            BarColumn(bar_width=16),
            TextColumn("{task.percentage:>3.0f}%  {task.description}"),
            TimeRemainingColumn(),
        )
        self.bar = Progress(*columns, console=Console(stderr=True), transient=True, disable=not stderr_can_redraw())
        self._task = self.bar.add_task("", total=1.0)
        self.bar.update(self._task, completed=progress)
        self._next = progress
        self._validation = ""
        self._first: tuple[float, float] | None = None  # (progress, seconds) of the first row that is shown

    def show(self, row: Row, progress: float) -> None:
        step = f"step {row['step']:>6}"
        if row["kind"] == "train":
            speed = f"{row['tokens_per_second']:,.0f} tokens/s"
            text = f"step {row['step']}  loss {row['loss']:.3f}{self._validation} {speed}"
            self.bar.update(self._task, completed=progress, description=text)
            if progress > self._next:
                self._next = progress + 0.1
                self._line(f"{step}  loss {row['loss']:.4f}  {speed}{self._time_left(progress, row['seconds'])}")
        elif row["kind"] == "validation":
            self._validation = f" (validation {row['loss']:.3f})"
            recalled = f"  accuracy {row['accuracy']:.1%}" if "accuracy" in row else ""
            self._line(f"{step}  validation loss {row['loss']:.4f}  perplexity {row['perplexity']:.2f}{recalled}")
        elif row["kind"] == "validation_set":
            loss = "not finite" if row["loss"] is None else format(row["loss"], ".4f")
            self._line(f"{step}  {row['set']} loss {loss}")

    def _time_left(self, progress: float, seconds: float) -> str:
        """Extrapolates the remaining time from the first row on, since earlier steps may include compilation."""
        if self._first is None:
            self._first = (progress, seconds)
            return ""
        first_progress, first_seconds = self._first
        remaining = (seconds - first_seconds) / (progress - first_progress) * (1 - progress)
        return f"  about {remaining:.0f} s left"

    def _line(self, text: str) -> None:
        if self.bar.disable:
            log.info(f"  {text}")
