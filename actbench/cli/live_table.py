"""The table that `actbench try` redraws on a terminal while it trains."""

import sys
import time
from contextlib import ExitStack

from rich.console import Console
from rich.live import Live
from rich.text import Text

from actbench.cli.output import terminal_width
from actbench.errors import strip_control_chars
from actbench.messages import NOTICE, only_from
from actbench.trial.run import TrialProgress


class LiveTable(ExitStack):
    """Shows a progress line above the results so far, from the first `update` until its `with` block ends."""

    progress: TrialProgress | None = None

    def update(self, progress: TrialProgress) -> None:
        """Updates the display with the trial's latest progress."""
        is_first = self.progress is None
        self.progress = progress
        self.tables = "\n".join(table.to_text(terminal_width(sys.stderr)) for table in progress.tables)
        if is_first:
            self.began = time.monotonic()
            console = Console(stderr=True)
            self.enter_context(only_from(NOTICE))
            self.enter_context(Live(get_renderable=self._screen, console=console, transient=True, refresh_per_second=1))

    def _screen(self) -> Text:
        assert self.progress is not None
        minutes, seconds = divmod(int(time.monotonic() - self.began), 60)
        head = f"{self.progress.finished} of {self.progress.total} runs finished after {minutes}:{seconds:02}"
        return Text(
            strip_control_chars(
                f"{head}; Ctrl-C stops, the same command resumes\n\n{self.tables}{self.progress.failure}"
            )
        )
