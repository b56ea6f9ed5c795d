"""The zero-shot tasks that work without lm-evaluation-harness, and a class that names a harness task."""

from dataclasses import dataclass

from actbench.data.tasks.requests import BLIMP

# With --data, these tasks are always read from local files, never from the harness.
LOCAL = ("piqa", "arc_easy", "sciq", "boolq", "lambada", BLIMP)


@dataclass(frozen=True)
class HarnessTask:
    """A task of lm-evaluation-harness, by its name in the harness.

    Only the first `limit` items are scored, or all items if `limit` is None.
    """

    name: str
    limit: int | None
