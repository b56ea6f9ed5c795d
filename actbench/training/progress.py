"""What a person sees while a run trains: a bar on a terminal, plain lines elsewhere, both on stderr."""

from __future__ import annotations

from typing import Any

from rich.console import Console
from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

from actbench.errors import redraws, say


class Display:
    """Shows rows of metrics.jsonl as they are written: while it is open on a terminal, as a bar of 80 columns.

    Elsewhere there is a line for about every tenth of the budget, and one for each validation.
    """

    def __init__(self, progress: float):
        """`progress` is the fraction of the budget that a resumed run has used up."""
        columns = (
            BarColumn(bar_width=16),
            TextColumn("{task.percentage:>3.0f}%  {task.description}"),
            TimeRemainingColumn(),
        )
        self._bar = Progress(*columns, console=Console(stderr=True), transient=True, disable=not redraws())
        self._task = self._bar.add_task("", total=1.0)
        self._bar.update(self._task, completed=progress)
        self._next, self._validation = progress, ""

    def __enter__(self) -> Display:
        self._bar.start()
        return self

    def __exit__(self, *error: object) -> None:
        self._bar.stop()

    def show(self, row: dict[str, Any], progress: float) -> None:
        step, kind = f"step {row['step']:>6}", row["kind"]
        if kind == "train":
            speed = f"{row['tokens_per_second']:,.0f} tokens/s"
            text = f"step {row['step']}  loss {row['loss']:.3f}{self._validation} {speed}"
            self._bar.update(self._task, completed=progress, description=text)
            if progress >= self._next:
                self._next = progress + 0.1
                remaining = row["seconds"] / progress * (1 - progress)
                self._line(f"{step}  loss {row['loss']:.4f}  {speed}  about {remaining:.0f} s left")
        elif kind == "validation":
            self._validation = f" (validation {row['loss']:.3f})"
            self._line(f"{step}  validation loss {row['loss']:.4f}  perplexity {row['perplexity']:.2f}")
        elif kind == "validation_set":
            loss = "not finite" if row["loss"] is None else format(row["loss"], ".4f")
            self._line(f"{step}  {row['set']} loss {loss}")

    def _line(self, text: str) -> None:
        if self._bar.disable:
            say(f"  {text}")
