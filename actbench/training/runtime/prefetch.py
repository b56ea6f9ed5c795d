"""Prefetches batches: in a thread, so that a GPU does not wait for them, or several steps at a time on one core."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

import torch

from actbench.data.tokens.batches import Batch
from actbench.training.runtime.hardware import Hardware

STEPS_IN_A_BLOCK = 16


class Prefetcher:
    """Returns `build(step)` and starts on the next step. `build` must depend on the step alone.

    One thread makes all calls of `build`, so it may keep a cache without a lock.
    """

    def __init__(self, build: Callable[[int], list[Batch]]):
        self._build = build
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="batches")
        self._started: dict[int, Future[list[Batch]]] = {}

    def get(self, step: int) -> list[Batch]:
        """The micro-batches of a step. Raises what `build` raised for that step."""
        batches = self._started.get(step) or self._thread.submit(self._build, step)
        self._started = {step + 1: self._thread.submit(self._build, step + 1)}
        return batches.result()

    def close(self) -> None:
        self._thread.shutdown(cancel_futures=True)


class BlockPrefetcher:
    """Returns `build(step)`. Builds several steps' batches in a row, while the code of `build` is in the CPU cache."""

    def __init__(self, build: Callable[[int], list[Batch]]):
        self._build = build
        self._built: dict[int, list[Batch]] = {}

    def get(self, step: int) -> list[Batch]:
        if step not in self._built:
            self._built = {later: self._build(later) for later in range(step, step + STEPS_IN_A_BLOCK)}
        return self._built[step]

    def close(self) -> None:
        self._built = {}


def prefetcher_for(hardware: Hardware, build: Callable[[int], list[Batch]]) -> Prefetcher | BlockPrefetcher:
    """Returns a threaded prefetcher, except on a single core, where a thread would only compete for the GIL."""
    if hardware.device == "cuda":
        return Prefetcher(partial(_pinned, build, torch.cuda.current_device()))
    has_one_core = hardware.device == "cpu" and hardware.threads == 1
    return BlockPrefetcher(build) if has_one_core else Prefetcher(build)


def _pinned(build: Callable[[int], list[Batch]], gpu: int, step: int) -> list[Batch]:
    """Returns `build(step)` in pinned memory, from which the GPU can copy while the host goes on."""
    with torch.cuda.device(gpu):  # a new thread would use the first GPU, and take memory on it
        return [{key: value.pin_memory() for key, value in batch.items()} for batch in build(step)]
