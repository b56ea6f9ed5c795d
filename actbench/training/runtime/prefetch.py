"""Builds the next step's batches in a thread, so that a GPU does not wait for them."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from actbench.data.tokens.batches import Batch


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
        """Ends the thread."""
        self._thread.shutdown(cancel_futures=True)
