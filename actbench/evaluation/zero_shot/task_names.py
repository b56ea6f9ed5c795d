"""The tasks that are known without lm-evaluation-harness, and how a task of the harness is named."""

from dataclasses import dataclass

from actbench.data.tasks.requests import BLIMP

LOCAL = ("piqa", "arc_easy", "sciq", "boolq", "lambada", BLIMP)  # with --data, never taken from the harness


@dataclass(frozen=True)
class HarnessTask:
    """A task of lm-evaluation-harness by its name there, with the first `limit` items or all of them."""

    name: str
    limit: int | None
