"""Captures a whole training step in a CUDA graph, and replays it.

A small model's kernels are shorter than the time to launch them, and a replay launches them all at once. It runs the
same kernels as an ordinary step, but no Python. So a step is captured only if all that changes from step to step is on
the device and changes in place: the batch, the learning rates, the weights and the optimiser's state.

`StepGraph.run` watches an ordinary step, captures it, checks the first replay, and then replays.
"""

import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache

import torch
from torch import Tensor
from torch.nn.utils import get_total_norm

from actbench.activations import Activation
from actbench.data.tokens.batches import Batch
from actbench.errors import first_line
from actbench.messages import log
from actbench.training.activation_record import Gradients
from actbench.training.divergence import UpdateGuard
from actbench.training.module import RecipeModule
from actbench.training.runtime.hardware import Hardware

Result = tuple[Tensor, Gradients]
Update = Callable[[list[Batch]], Result]

WATCHED_STEPS = 4  # a run's first steps cannot be captured: they create the optimiser's state, and check the compiler
MAX_MEMORY = 0.25  # a step's peak, as a share of the free memory. A graph keeps its own copy of all activations
TOLERANCE = 0.05  # relative to the update. Backward kernels may sum in any order, and Adam magnifies that rounding


def can_capture(module: RecipeModule, hardware: Hardware) -> bool:
    """Whether a step is one dense forward and backward pass on one GPU, in which the host sets no seed and no eps."""
    recipe = module.recipe
    return (
        (hardware.device, hardware.strategy, recipe.batch.accumulate) == ("cuda", "single", 1)
        and not getattr(recipe.model, "moe", None)
        and not recipe.model.dropout
        and not any(isinstance(part, Activation) and part.draws for part in module.modules())
        and not recipe.optimizer.eps_before_bias_correction
    )


class StepGraph:
    """Takes the steps of a run: as replays where possible, and otherwise as ordinary steps."""

    def __init__(self, module: RecipeModule, guard: UpdateGuard, *, is_enabled: bool):
        self.module, self.guard, self.optimizer = module, guard, guard.optimizer
        self.is_enabled = is_enabled
        self.discard()

    def discard(self) -> None:
        """Frees the graph's memory. The next steps are captured and checked anew."""
        self._replay: Callable[[Batch], Result] | None = None
        self._is_checked = False
        self._steps_to_watch = WATCHED_STEPS

    def run(self, update: Update, batches: list[Batch]) -> Result:
        """Has the effects of `update(batches)`. The next step may overwrite the tensors that it returns."""
        if self._replay is not None:
            return self._replay(batches[0]) if self._is_checked else self._check(self._replay, update, batches)
        if not self.is_enabled or not self._steps_to_watch:
            return update(batches)
        self._steps_to_watch -= 1
        state = self._state()
        with _on_capture_stream():
            with _waits_for_device() as waits:
                result = update(batches)
            is_in_place = list(map(id, state)) == list(map(id, self._state()))
            if is_in_place and not waits and self._fits():
                self._capture(update, batches[0])
        return result

    def _state(self) -> list[Tensor]:
        """All tensors that a step may change."""
        moments = [tensor for state in self.optimizer.state.values() for tensor in state.values()]
        return [*self.module.parameters(), *self.module.buffers(), *moments, self.guard.n_skipped]

    def _fits(self) -> bool:
        free_bytes, _ = torch.cuda.mem_get_info()
        return self.module.oom_splits == 1 and torch.cuda.max_memory_allocated() < MAX_MEMORY * free_bytes

    def _capture(self, update: Update, inputs: Batch) -> None:
        """Records the kernels of a step without running them. Each replay copies its batch into `inputs`."""
        module, graph = self.module, torch.cuda.CUDAGraph()
        n_losses = len(module.losses)
        inputs = {key: value.clone() for key, value in inputs.items()}
        # The thread that prefetches batches allocates pinned memory meanwhile.
        capture = torch.cuda.graph(graph, stream=torch.cuda.current_stream(), capture_error_mode="thread_local")
        try:
            with _capturable(self.optimizer), capture:
                result = update([inputs])
        except Exception as error:  # a user's activation may raise anything
            del module.losses[n_losses:]
            module.zero_grad()
            self._give_up(first_line(error))
            return
        loss = module.losses.pop()

        def replay(batch: Batch) -> Result:
            for key, value in batch.items():
                inputs[key].copy_(value)
            graph.replay()
            module.losses.append(loss.clone())
            return result

        self._replay = replay

    def _check(self, replay: Callable[[Batch], Result], update: Update, batches: list[Batch]) -> Result:
        """Replays the step, undoes it, and takes it as an ordinary step. If the two differ, stops replaying."""
        state, weights = self._state(), list(self.module.parameters())
        before = _copies(state)
        replay(batches[0])
        replayed_loss, replayed = self.module.losses.pop(), _copies(weights)
        for tensor, contents in zip(state, before, strict=True):
            tensor.detach().copy_(contents)

        result = update(batches)
        expected = _copies(weights)
        if not torch.allclose(replayed_loss, self.module.losses[-1], rtol=0, atol=0, equal_nan=True):
            self._give_up("a replayed step has another loss")
        elif not _distance(expected, replayed) <= TOLERANCE * _distance(expected, before[: len(weights)]):
            self._give_up("a replayed step has another update")
        else:
            self._is_checked = True
        return result

    def _give_up(self, reason: str) -> None:
        self.discard()
        self.is_enabled = False
        log.warning(f"training without a CUDA graph, so a small model takes several times as long: {reason}")


def _copies(tensors: list[Tensor] | list[torch.nn.Parameter]) -> list[Tensor]:
    return [tensor.detach().to("cpu", copy=True) for tensor in tensors]


def _distance(first: list[Tensor], second: list[Tensor]) -> Tensor:
    return get_total_norm([a - b for a, b in zip(first, second, strict=True)])


@contextmanager
def _on_capture_stream() -> Iterator[None]:
    """The default stream cannot be captured. cuBLAS prepares another stream when it is first used, before a capture."""
    torch.cuda.synchronize()
    with torch.cuda.stream(_capture_stream(torch.cuda.current_device())):
        yield
    torch.cuda.synchronize()


@cache  # cuBLAS keeps a workspace for each stream
def _capture_stream(gpu: int) -> torch.cuda.Stream:
    return torch.cuda.Stream(gpu)


@contextmanager
def _waits_for_device() -> Iterator[list[warnings.WarningMessage]]:
    """Yields a list that, after the block, has an entry for each time that the host waited for the GPU."""
    with warnings.catch_warnings(record=True, action="ignore") as waits:
        warnings.filterwarnings("always", "called a synchronizing CUDA operation")
        torch.cuda.set_sync_debug_mode("warn")
        try:
            yield waits
        finally:
            torch.cuda.set_sync_debug_mode("default")


@contextmanager
def _capturable(optimizer: torch.optim.Optimizer) -> Iterator[None]:
    """A fused optimiser needs this flag only as a permission. A checkpoint would keep it, so it is not left on."""
    for group in optimizer.param_groups:
        group["capturable"] = True
    try:
        yield
    finally:
        for group in optimizer.param_groups:
            group["capturable"] = False
