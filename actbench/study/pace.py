"""Estimates the remaining time of a local study from the tasks that have ended.

A pre-training task's time has two parts. Its steps take longer in a larger model, though less than in proportion to
their FLOPs, because a small model uses a device poorly. The rest does not grow with the budget: starting a process,
saving, and compiling, which only the first run of each model and activation pays for in full.
"""

from collections import defaultdict
from collections.abc import Sequence
from statistics import fmean, linear_regression, median

from actbench.config import Recipe
from actbench.store import Run
from actbench.study.launchers.shared_code import code_key
from actbench.study.tasks import AnyPlan, Task
from actbench.training.hf.import_model import ImportPlan
from actbench.training.runtime.footprint import flops_per_step


class Pace:
    """The times of a study's ended tasks."""

    def __init__(self) -> None:
        self.step_s: dict[float, list[float]] = defaultdict(list)  # by the FLOPs of a step
        self.step_s_of_code: dict[str, float] = {}  # by `code_key`: activations differ in speed
        self.first_extra_s: list[float] = []  # a task's time besides its steps, for the first run of some code
        self.later_extra_s: list[float] = []
        self.follow_up_s: list[float] = []

    def add(self, task: Task, run: Run, seconds: float) -> None:
        """Records that a task took this long, and has finished `run`."""
        if task.recipe is None:
            self.follow_up_s.append(seconds)
            return
        code = code_key(task.recipe)
        extra_s = self.later_extra_s if code in self.step_s_of_code else self.first_extra_s
        step_s = task.recipe.tokens_per_step / run.summary["tokens_per_second"]
        extra_s.append(max(0.0, seconds - step_s * run.summary["steps"]))
        self.step_s[flops_per_step(task.recipe)].append(step_s)
        self.step_s_of_code[code] = step_s

    def seconds_of_runs(self, plans: Sequence[AnyPlan], jobs: int) -> float | None:
        """Estimates the time to finish these pre-training runs, `jobs` at a time; None until a run has ended."""
        if not self.step_s:
            return None
        times, compiled = [0.0], set(self.step_s_of_code)
        for plan in plans:
            if isinstance(plan, ImportPlan):
                continue
            code = code_key(plan.recipe)
            seconds = self._training_s(plan.recipe, code)
            if trained_s := _trained_s(Run(plan.folder)):
                seconds = max(0.0, seconds - trained_s)
            else:
                seconds += median(self.later_extra_s or [0.0]) if code in compiled else median(self.first_extra_s)
            times.append(seconds)
            compiled.add(code)
        return max(sum(times) / jobs, *times)

    def seconds_of_follow_ups(self, n_tasks: int, jobs: int) -> float | None:
        """Estimates the time of this many downstream jobs, `jobs` at a time; None until one has ended."""
        if not n_tasks or not self.follow_up_s:
            return None
        return fmean(self.follow_up_s) * max(1, n_tasks / jobs)

    def _training_s(self, recipe: Recipe, code: str) -> float:
        if recipe.total_steps is None:
            return 60 * (recipe.budget.minutes or 0)
        return recipe.total_steps * (self.step_s_of_code.get(code) or self._step_s(flops_per_step(recipe)))

    def _step_s(self, flops: float) -> float:
        """Estimates a step's time from the two timed sizes that are nearest to its FLOPs."""
        nearest, *others = sorted(self.step_s, key=lambda timed: abs(timed - flops))[:2]
        nearest_s = median(self.step_s[nearest])
        proportional = nearest_s / nearest
        slope = proportional / 2  # the true slope is between 0 and `proportional`
        if others:
            fitted = linear_regression([nearest, *others], [nearest_s, median(self.step_s[others[0]])]).slope
            slope = min(proportional, max(fitted, 0.0))
        return nearest_s + slope * (flops - nearest)


def _trained_s(run: Run) -> float:
    """Returns the seconds for which an unfinished run has trained."""
    if run.is_finished:  # a stand-in for a run that waits for tuning
        return 0.0
    return max((float(row["seconds"]) for row in run.metrics() if row["kind"] == "train"), default=0.0)
