"""Reads a log's entries in order, splits them into runs, and keeps the last validation of each run."""

import math
from collections import deque
from statistics import median

from actbench.verdict.names import TIMES, TRAINING_LOSSES, TRAINING_TIMES, first_of, name_of
from actbench.verdict.runs import Entry, LoggedRun

TIMED_STEPS = 1000  # if no total time is logged, it is estimated from the median of this many final step times
RESUMED = 0.95  # a run was resumed if its reported time and speed account for less than this share of its steps


class Log:
    """The runs found in a log so far. There can be several, since some scripts log all seeds to one file.

    Steps and epochs are used only as labels, to detect where a new run begins and how far each run got.
    """

    def __init__(self, source: str, variant: str, metric: str):
        self.source, self.variant, self.metric = source, variant, metric
        self.runs: list[LoggedRun] = []
        self.seed: str | None = None
        self.step: int | None = None
        self.epoch: float | None = None
        self.training_loss: float | None = None
        self.seconds: float | None = None
        self.step_times: deque[float] = deque(maxlen=TIMED_STEPS)
        self.has_steps_per_epoch = False
        self.has_own_name = False  # whether the metric's exact name has appeared in an entry with a step
        self.stopped_at: tuple[int | None, float | None] | None = None  # the step and the epoch
        self.extremes = (math.inf, -math.inf)  # the minimum and maximum of the current run's values
        self.curve = 0  # a hash of the current run's values
        self.history = 0  # a hash of all entries that have a step

    def add(self, entry: Entry) -> None:
        """Processes the log's next entry."""
        self._advance(entry)
        name = name_of(self.metric, entry.numbers)
        if name and self._is_validation(entry, name):
            self._measure(entry, name)
        if self.runs:
            self._follow(self.runs[-1], entry, is_measured=bool(name))

    def _advance(self, entry: Entry) -> None:
        numbers = entry.numbers
        if "seed" in numbers:
            self.seed = f"{numbers['seed']:.0f}"
        if math.isfinite(numbers.get("epoch", math.nan)) and numbers["epoch"] != self.epoch:
            self.epoch, self.step = numbers["epoch"], None  # the step of an earlier epoch is out of date
        if math.isfinite(numbers.get("step", math.nan)):
            self.step = None if self.has_steps_per_epoch else int(numbers["step"])
            self.history = hash((self.history, str(numbers)))
            self.seconds = numbers.get(first_of(TIMES, numbers), self.seconds)
        if entry.step_seconds is not None:
            self.step_times.append(entry.step_seconds)
        self.training_loss = numbers.get(first_of(TRAINING_LOSSES, numbers), self.training_loss)

    def _is_validation(self, entry: Entry, name: str) -> bool:
        if "step" in entry.numbers:
            self.has_own_name |= name == self.metric
            if self.has_own_name and name != self.metric and "final" not in name:
                return False  # if a log has curves of both val_loss and eval_loss, they are different metrics
        # A process that is killed while writing 3.2871 may leave 3.2. The previous value shows how many decimals to
        # expect.
        if self.runs and entry.short_end == entry.numbers[name]:
            return round(self.runs[-1].value, 2) == self.runs[-1].value
        return True

    def _measure(self, entry: Entry, name: str) -> None:
        value = entry.numbers[name]
        if self.runs and self._restarts_steps_each_epoch(self.runs[-1]):
            self.has_steps_per_epoch = True
            self.step = self.runs[-1].first_step = self.runs[-1].planned_steps = None
        if not self.runs or self._starts_after(self.runs[-1]):
            self.runs.append(LoggedRun(self.source, self.variant, seed=self.seed))
            self.extremes, self.curve = (value, value), 0
        elif self._since(self.runs[-1].step, self.runs[-1].epoch) < 0 and value in self.extremes:
            return  # this is a final summary that repeats the best checkpoint's value
        run = self.runs[-1]
        if run.first_step is None and run.first_epoch is None:
            run.first_step, run.first_epoch = self.step, self.epoch
        run.n_validations += (self.step, self.epoch, value) != (run.step, run.epoch, run.value)
        run.step, run.epoch, run.value, run.seconds = self.step, self.epoch, value, self.seconds
        run.line, run.later_loss, run.has_traceback = entry.quote(name), 0.0, False
        run.is_finished = self.stopped_at == (self.step, self.epoch)
        if self.seconds is None and self.step and self.step_times:
            run.seconds = self.step * median(self.step_times)
        self.extremes = min(self.extremes[0], value), max(self.extremes[1], value)
        run.lowest = self.extremes[0]
        self.curve = hash((self.curve, self.step, value))
        # Two runs may agree in one rounded value by chance, but not in a whole curve.
        if run.n_validations > 1:
            run.fingerprint = self.curve
        elif self.history:
            run.fingerprint = hash((self.curve, self.history, run.seed))

    def _follow(self, run: LoggedRun, entry: Entry, is_measured: bool) -> None:
        """Records what the log says about a run at or after its last validation."""
        numbers = entry.numbers
        if self._since(run.step, run.epoch) < 0:  # the next run has begun
            return
        run.has_traceback |= entry.is_crash
        if total := first_of(TRAINING_TIMES, numbers):
            run.seconds = self.seconds = numbers[total]
            # After a resume, Hugging Face's Trainer reports the time and the speed of the resumed part only.
            if numbers[total] * numbers.get("train_steps_per_second", math.inf) < RESUMED * (self.step or 0):
                run.seconds = self.seconds = None
        if entry.is_stop or "train_runtime" in numbers:
            run.is_finished, self.stopped_at = True, (self.step, self.epoch)
        if run.step is not None and 0 < numbers.get("max_steps", 0) < math.inf:
            run.planned_steps = int(numbers["max_steps"])
        if not is_measured and (loss := first_of(TRAINING_LOSSES, numbers)):
            run.later_loss, run.trained_steps = numbers[loss], self.step

    def _since(self, step: int | None, epoch: float | None) -> float:
        """Returns the steps since `step`, or else the epochs since `epoch`. NaN if neither can be computed."""
        if self.step is not None and step is not None:
            return self.step - step
        if self.epoch is not None and epoch is not None:
            return self.epoch - epoch
        return math.nan

    def _restarts_steps_each_epoch(self, run: LoggedRun) -> bool:
        return self._since(None, run.epoch) >= 1 and self._since(run.first_step, None) <= 0

    def _starts_after(self, run: LoggedRun) -> bool:
        """Whether a new run has begun. A resumed run also goes back in steps, but not to its first validation."""
        if self._since(run.first_step, run.first_epoch) > 0:
            return False
        has_new_seed = run.seed is not None and self.seed != run.seed
        return has_new_seed or self._since(run.step, run.epoch) < 0
