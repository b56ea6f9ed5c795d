"""The zero-shot tasks that work without lm-evaluation-harness, and a reference to a task of the harness."""

from dataclasses import dataclass

from actbench.data.tasks.requests import BLIMP

LOCAL = ("piqa", "arc_easy", "sciq", "boolq", "lambada", BLIMP)  # with --data, never taken from the harness


@dataclass(frozen=True)
class HarnessTask:
    """A task of lm-evaluation-harness, by its name in the harness. `limit` keeps only the first items; None, all."""

    name: str
    limit: int | None
