"""Data classes for a log entry and for another trainer's run, and parsers for the numbers in a table."""

import math
import re
from dataclasses import dataclass, field
from typing import Literal

from actbench.errors import BadInput, Problem

MAX_QUOTE = 240  # characters of a line that are shown
SAME_LENGTH = 0.02  # runs whose steps or times differ by a smaller fraction count as equally long
TIME_BUDGET = 0.1  # under a fixed time budget, the runs' step counts may differ by this fraction
SUMS_UP = "it summarises other runs"  # a reason for skipping a file or a row

_GROUPED_DIGITS = re.compile(r"[1-9]\d{0,2}([,.'’\s]\d{3})+")


@dataclass
class Entry:
    """The numbers of one line, row, JSON object or TensorBoard step, by their canonical names."""

    numbers: dict[str, float]
    where: str
    text: str = ""  # this field and those below are set only for text logs
    step_seconds: float | None = None
    is_stop: bool = False  # the trainer says that it stops early
    is_crash: bool = False  # the line begins a traceback
    # a possibly truncated number: it has at most two decimals, and ends the file without a newline
    short_end: float | None = None

    def quote(self, name: str) -> str:
        """Returns the entry's location and text, so that the user can check that the right number was read."""
        line = " ".join(self.text.split())
        if not line or len(line) > MAX_QUOTE:
            shown = [key for key in ("epoch", "step", name) if key in self.numbers]
            line = ", ".join(f"{key} {self.numbers[key]:.9g}" for key in shown)
        return f"{self.where}: {line}"


@dataclass
class LoggedRun:
    """A run's last value of the metric, and the metadata that decides whether it can be compared with other runs."""

    source: str  # its file, or its row
    variant: str = ""
    model: str = ""  # only runs of one model are compared
    task: str = ""  # the suffix of `model` if a table names a task; a model's tasks share one Holm correction
    seed: str | None = None
    seconds: float | None = None
    tokens: int | None = None
    parameters: int | None = None

    # The run's last validation, and its first.
    value: float = math.nan
    line: str = ""
    step: int | None = None
    epoch: float | None = None
    first_step: int | None = None
    first_epoch: float | None = None
    n_validations: int = 0
    lowest: float = math.inf  # the minimum over all validations

    # What the log says after the last validation.
    planned_steps: int | None = None
    trained_steps: int | None = None
    later_loss: float = 0.0  # the last training loss
    is_finished: bool = False  # the trainer reported that it finished, at whatever step
    has_traceback: bool = False

    fingerprint: int | None = None  # equal for two copies of a run
    cautions: list[str] = field(default_factory=list)
    fault: str = ""  # why the run is excluded
    has_empty_result: bool = False  # the table's cell is empty, which is how pandas writes NaN
    failure: Literal["diverged", "crashed"] | None = None  # set if the variant itself may have caused the fault
    is_side_file: bool = False  # an auxiliary file, not a run

    @property
    def start(self) -> float:
        """The step or epoch of the first validation, in the same unit as `end`."""
        return (self.first_epoch if self.step is None else self.first_step) or 0

    @property
    def end(self) -> float:
        """The step of the last validation, or else its epoch, or else 0."""
        return (self.epoch if self.step is None else self.step) or 0

    @property
    def is_curve(self) -> bool:
        """Whether the run was also validated in the first half of its training."""
        return self.end > 0 and self.start <= self.end / 2

    @property
    def unit(self) -> str:
        """What `end` counts: "step", "epoch", or "" if the log has neither."""
        if self.step is not None:
            return "step"
        return "" if self.epoch is None else "epoch"


def show_label(label: float) -> str:
    """A step or an epoch as text."""
    return f"{round(label, 2):,.12g}"


def parse_number(cell: str, where: str) -> float | None:
    """A cell's number, also with a decimal comma; None if the cell is empty. Raises BadInput for other text."""
    if cell.lower() in ("", "-", "na", "n/a", "#n/a", "none", "null"):
        return None
    try:
        return float(cell.replace(",", ".").replace("\N{MINUS SIGN}", "-"))
    except ValueError:
        raise BadInput(Problem(f"'{cell}' is not a number", where, hint="write it as in 1234.5")) from None


def parse_size(cell: str, where: str) -> int | None:
    """A count that may be abbreviated, as in 124M or 1.3 B."""
    if abbreviated := re.fullmatch(r"(\d+(?:\.\d+)?) ?([kmbgt])", cell.lower()):
        exponent = {"k": 3, "m": 6, "b": 9, "g": 9, "t": 12}[abbreviated[2]]
        return round(float(abbreviated[1]) * 10**exponent)
    return parse_count(cell, where)


def parse_count(cell: str, where: str) -> int | None:
    """A cell's whole number, in which a comma or a point before three digits separates thousands."""
    if _GROUPED_DIGITS.fullmatch(cell):
        cell = re.sub(r"\D", "", cell)
    number = parse_number(cell, where)
    return int(number) if number is not None and number.is_integer() else None
