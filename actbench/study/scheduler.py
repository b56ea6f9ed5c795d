"""Decides which of a study's tasks can start, and reports each one that ends.

A *node* is one pre-training run with its downstream jobs (`follow_ups`). *Tuning runs* are the runs of a grid search.
"""

import re
import textwrap
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from actbench.errors import BadInput
from actbench.messages import log
from actbench.report.numbers import duration, plural
from actbench.report.tables.by_task import metric_name
from actbench.store import Run, claim
from actbench.study.graph import Graph
from actbench.study.node import Node
from actbench.study.pace import Pace
from actbench.study.pairing import PrecisionReferences
from actbench.study.tasks import Task, TaskResult
from actbench.training.plan import Plan
from actbench.training.runtime import hardware


@dataclass(frozen=True)
class TaskEnded:
    """The event that a task has ended. With this task, `done` of the `total` tasks have ended.

    `summary` gives the task's result in a few words.
    """

    task: Task
    done: int
    total: int
    summary: str
    has_failed: bool
    seconds_left: float | None  # None on a cluster, at the end, and until enough tasks have ended for an estimate
    follow_ups_left: int = 0  # downstream jobs that `seconds_left` does not include, while it covers only pre-training

    def __str__(self) -> str:
        left = "" if self.seconds_left is None else f"; about {duration(self.seconds_left)} left"
        if left and self.follow_ups_left:
            left += f", then {plural(self.follow_ups_left, 'downstream job')}"
        return f"[{self.done}/{self.total}] {self.task.title}: {self.summary}{left}"

    def to_text(self, width: int) -> str:
        """Formats the progress line for a terminal of this width, wrapping only between words."""
        return textwrap.fill(str(self), width, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False)


class Scheduler:
    """Finds runnable tasks, at the start and whenever one ends, and reports each task's result.

    A run that depends on a grid search waits for the tuning runs of all grids, not only its own grid. The waiting runs
    can then start in the order in which the study lists them.
    """

    def __init__(
        self,
        graph: Graph,
        retry: bool,
        jobs: int | None,
        on_progress: Callable[[TaskEnded], None],
        study: Graph | None = None,
    ):
        """If `graph` is only a part of a study, `study` is the whole study."""
        self.study = study or graph
        self.warned: set[tuple[str, str]] = set()
        self.graph, self.retry, self.on_progress = graph, retry, on_progress
        self.jobs = jobs  # tasks at a time; None on a cluster, whose queue decides
        self.pace = Pace()
        self.submitted: dict[str, int | None] = {}  # maps a run's id to the value of `_failed_at` at submission
        self.under_way: dict[str, Task] = {}  # the tasks that were submitted and have not yet ended, by run id
        self.tuning: set[str] = set()  # the ids of the tuning runs in `under_way`
        self.unrecorded: dict[str, str] = {}  # failure reasons not stored in a run's folder, by run id
        self.total = self.done = 0  # tasks

    @cached_property
    def precision_references(self) -> PrecisionReferences:
        """The existing runs whose precision new runs must match. Cached, and computed only once a task needs it."""
        return PrecisionReferences(self.study)

    def first_tasks(self) -> list[Task]:
        """Returns the tasks that can start at once, and sets `total`, which also counts the tasks that will follow."""
        nodes = self.graph.nodes
        tasks = self._new_tasks(node for node in nodes if not node.tuning_runs)
        self.tuning = self.submitted.keys() & self.graph.tuning_ids
        tasks += self._after_tuning()
        self.total = len(tasks) + len(self.graph.tuning_to_come)
        for node in nodes:
            is_waiting = bool(node.tuning_runs and self.tuning) or node.is_waiting
            if is_waiting or node.run.id in self.submitted:
                self.total += len(node.follow_ups)
            if is_waiting:
                self.total += 1
        return tasks

    def ended(self, task: Task, result: TaskResult) -> list[Task]:
        """Reports a task's result and returns the newly runnable tasks."""
        self.done += 1
        for run_id in task.run_ids:
            self.under_way.pop(run_id, None)
        for warning in result.warnings:
            self.warn_once(task, warning)
        runs = [Run(self.graph.runs / run_id) for run_id in task.run_ids]
        has_failed = any(not run.is_finished for run in runs)
        if has_failed:
            summary = self._record_failure(runs, result.reason or "it ended without a result")
        else:
            summary = "; ".join(filter(None, [_summary(runs), result.reason]))
        if result.seconds is not None and not has_failed and not runs[0].imported:
            self.pace.add(task, runs[0], result.seconds)
        self.on_progress(TaskEnded(task, self.done, self.total, summary, has_failed, *self._time_left()))
        run_id = task.parent or task.run_ids[0]
        if run_id in self.tuning:
            self.tuning.remove(run_id)
            return self._after_tuning()
        if task.follow_up is not None and not task.follow_up.keeps_weights:
            return []
        tasks = self._new_tasks(node for node in self.graph.nodes if node.run.id == run_id)
        if task.follow_up is not None:  # these are transfer tests, which were not counted
            self.total += len(tasks)
        return tasks

    def model_completed_by(self, task: Task) -> str | None:
        """Returns the model's name if `task` was that model's last pre-training run, and None otherwise."""
        if task.recipe is None or self.tuning:  # during tuning, some runs are not submitted yet
            return None
        nodes = [node for node in self.graph.nodes if node.model == task.recipe.name]
        return None if any(node.run.id in self.under_way for node in nodes) else task.recipe.name

    def _time_left(self) -> tuple[float | None, int]:
        """Returns the estimated seconds left, and the number of downstream jobs that this estimate leaves out.

        Downstream jobs come after pre-training and may take seconds or hours, so the two kinds of task are timed
        separately.
        """
        if self.jobs is None:
            return None, 0
        plans = self.graph.tuning_to_come
        for node in self.graph.nodes:
            if node.run.id in self.under_way or (self.tuning and node.tuning_runs):
                plans.append(node.plan)
        n_follow_ups = max(0, self.total - self.done - len(plans))
        if plans:
            return self.pace.seconds_of_runs(plans, self.jobs), n_follow_ups
        return self.pace.seconds_of_follow_ups(n_follow_ups, self.jobs), 0

    def _after_tuning(self) -> list[Task]:
        """Returns the tasks that follow the tuning runs, or an empty list if a tuning run has not yet ended.

        If a grid search goes on, the tasks are its new tuning runs. Otherwise they are the runs that waited for tuning.
        """
        if self.tuning:
            return []
        known, n_counted = self.graph.tuning_ids, len(self.graph.tuning_to_come)
        self.graph = self.graph.extended()
        added = self.graph.tuning_ids - known
        tasks = self._new_tasks(node for node in self.graph.nodes if node.run.id in added)
        self.total += len(tasks) + len(self.graph.tuning_to_come) - n_counted
        if tasks:
            self.tuning = {task.run_ids[0] for task in tasks}
            return tasks
        return self._new_tasks(node for node in self.graph.nodes if node.tuning_runs)

    def _new_tasks(self, nodes: Iterable[Node]) -> list[Task]:
        """The nodes' runnable tasks, without the runs that were already submitted."""
        tasks = []
        for node in nodes:
            for task in self.graph.next_tasks(node, retry=self.retry):
                run_ids = tuple(run_id for run_id in task.run_ids if run_id not in self.submitted)
                if run_ids:
                    task = replace(task, run_ids=run_ids, shares_code=self._shares_code(task, node))
                    tasks.append(self.precision_references.added_to(task, node))
                    self.under_way |= dict.fromkeys(run_ids, task)
                    self.submitted |= {run_id: _failed_at(self.graph.runs / run_id) for run_id in run_ids}
        return tasks

    def _shares_code(self, task: Task, node: Node) -> bool:
        """Whether the task's run shares compiled code with other runs. Warns if it would, but a compiler is missing."""
        is_local = self.jobs is not None
        if not is_local or task.recipe is None or not self.study.shares_code(task.recipe):
            return False
        if isinstance(node.plan, Plan) and not hardware.has_compiler(node.plan.hardware.device):
            self.warn_once(task, hardware.NO_COMPILER)
            return False
        return True

    def warn_once(self, task: Task, warning: str) -> None:
        """Logs a task's warning, unless another task has already given the same warning.

        The downstream jobs of one model repeat their warnings, which differ only in the run's name and in counts that
        depend on the seed, such as the number of truncated examples. So the name, and all numbers after the first
        colon, are ignored in the comparison.
        """
        model, kind = "", warning
        if task.parent:
            model = Run(self.graph.runs / task.parent).info["recipe"]["name"]
            subject, _, rest = warning.replace(task.parent, "").partition(": ")
            kind = subject + re.sub(r"\d[\d,.]*", "", rest)
        if self.warned.isdisjoint({(model, kind), ("", warning)}):
            log.warning(warning)
        self.warned |= {(model, kind), ("", warning)}

    def _record_failure(self, runs: list[Run], reason: str) -> str:
        """Records the reason in the folder of each of a task's runs that has failed, and returns a summary."""
        failed = [run for run in runs if not run.is_finished]
        started = [run for run in failed if run.folder.exists()] or failed[:1]
        for run in failed:
            if run not in started:  # the run never started, so the same command tries it again
                self.unrecorded[run.id] = f"not reached: {reason}"
            elif _failed_at(run.folder) in (None, self.submitted.get(run.id)):  # this attempt has recorded nothing
                try:
                    with claim(run.folder) as writer:
                        writer.fail(reason)
                except (BadInput, OSError) as error:  # another process trains it, or its folder cannot be written
                    self.unrecorded[run.id] = str(error)
        why = failed[0].failure or self.unrecorded.get(failed[0].id, "")
        return f"failed: {why}" if len(runs) == 1 else f"{len(failed)} of {len(runs)} failed: {why}"


def _failed_at(folder: Path) -> int | None:
    """When the run's failure was recorded, in nanoseconds; None without one."""
    path = folder / "failure.json"
    return path.stat().st_mtime_ns if path.exists() else None


def _summary(runs: list[Run]) -> str:
    """Summarises the results of a task's finished runs in a few words."""
    n_constant = sum(run.answers_constantly for run in runs)
    if len(runs) > 1:
        return f"{len(runs)} runs finished" + (f", {n_constant} with a constant answer" if n_constant else "")
    summary = runs[0].summary
    if runs[0].imported:
        return "imported"
    if "validation_loss" in summary:
        return f"validation loss {summary['validation_loss']:.4f} after {summary['seconds']:.0f} s"
    metric, value = metric_name(runs[0]), summary["headline"]["value"]
    remark = " (a constant answer)" if n_constant else ""
    if value is None:
        return f"{metric} not finite"
    return f"{metric} {value:.2%}{remark}" if runs[0].task else f"{metric} {value:.4g}"
