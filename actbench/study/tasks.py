"""A task is the work that a launcher does in one process: one pre-training run, or one downstream job of a run."""

import logging
import time
import traceback
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from actbench.config import Recipe
from actbench.errors import ActbenchError, Interrupted, Problem
from actbench.evaluation.evaluate import Evaluation, evaluate
from actbench.messages import NOTICE, copying_warnings, log, muted, only_from
from actbench.store import Run
from actbench.store.schema import HardwareRecord
from actbench.study.follow_ups import FollowUp, plan_follow_up
from actbench.study.sketch import Sketch
from actbench.training.finetuning.plan import FinetunePlan
from actbench.training.hf.import_model import ImportPlan, import_model, plan_import
from actbench.training.plan import Plan, plan
from actbench.training.runtime.machine import keep_freed_memory

MAX_REASON = 2000  # characters
POLL_S = 1.0  # polling interval while another process holds a run
AnyPlan = Plan | ImportPlan | Sketch


@dataclass(frozen=True)
class Task:
    """The work that finishes the runs `run_ids`. It can be pickled.

    A task either pre-trains `recipe`, or runs the downstream job `follow_up` on the finished run `parent`.
    """

    title: str
    run_ids: tuple[str, ...]
    recipe: Recipe | None = None
    parent: str = ""
    follow_up: FollowUp | None = None
    partner: str = ""  # the id of an existing run to compare with; these runs use its dtype (bf16 or fp32)
    shares_code: bool = False  # other runs reuse its compiled code, so even a short run is compiled


@dataclass(frozen=True)
class TaskResult:
    """How a task's job ended. The results themselves are in the runs' folders."""

    failure: str | None = None  # why it failed
    where: str = ""  # where to read more, as in "see logs/pretrain.log"
    again: bool = False  # the job did not fail, but the task must be submitted again
    warnings: tuple[str, ...] = ()  # passed on to the user, who does not see the job's log
    seconds: float | None = field(default=None, compare=False)  # from launch to end, if the launcher knows them

    @property
    def reason(self) -> str:
        """Why the job failed and where to read more; empty if it did not fail."""
        if self.failure is None:
            return ""
        return f"{self.failure} ({self.where})" if self.where else self.failure


def plan_run(recipe: Recipe, runs: Path, shares_code: bool = False) -> Plan | ImportPlan:
    """Plans to train the recipe or import its checkpoint. Logs only warnings, and slow work such as tokenising."""
    if recipe.corpus.source == "checkpoint":
        return plan_import(recipe, runs)
    with only_from(NOTICE):
        return plan(recipe, runs, shares_code=shares_code)


def perform(task: Task, runs: Path) -> TaskResult:
    """Runs the task in this process. Finished runs are skipped.

    If another process has locked one of the runs, waits for that process, and resumes the run if it is left unfinished.
    Raises Interrupted after a signal, with the state saved. A run's manifest records whether it succeeded.
    """
    keep_freed_memory()
    warnings: list[str] = []
    while True:
        failure = None
        try:
            partner = Run(runs / task.partner).info["hardware"] if task.partner else None
            with copying_warnings(warnings.append):
                if task.recipe is not None:
                    _pretrain(task.recipe, task.run_ids, runs, partner, task.shares_code)
                elif task.follow_up is not None:
                    _follow_up(task.follow_up, Run(runs / task.parent), task.run_ids, runs, partner)
        except Interrupted:
            raise
        except ActbenchError as error:
            failure = str(error)[:MAX_REASON]
        except OSError as error:  # such as a full disk
            failure = str(Problem(error.strerror or str(error), str(error.filename or "")))
        except Exception as error:
            traceback.print_exc()
            failure = f"{type(error).__name__}: {error}"[:MAX_REASON]
        running = [run_id for run_id in task.run_ids if Run(runs / run_id).status == "running"]
        for run_id in running:
            log.warning(f"{run_id}: another process is working on it; waiting for its result")
            while Run(runs / run_id).status == "running":
                time.sleep(POLL_S)
        unfinished = tuple(run_id for run_id in task.run_ids if Run(runs / run_id).status == "interrupted")
        if not unfinished or (failure is not None and not running):
            return TaskResult(None if running else failure, warnings=tuple(warnings))
        task = replace(task, run_ids=unfinished)


def _pretrain(
    recipe: Recipe, run_ids: Sequence[str], runs: Path, partner: HardwareRecord | None, shares_code: bool
) -> None:
    with muted():  # the study has already logged the messages from planning
        planned = plan_run(recipe, runs, shares_code)
    if planned.folder.name not in run_ids:
        raise ActbenchError(
            f"on this machine the recipe gives run {planned.folder.name}, not {run_ids[0]}: its corpus, tokenizer "
            "or activation code has changed since the study started (after an edit, run the command again)"
        )
    if isinstance(planned, ImportPlan):
        import_model(planned)
    else:
        from actbench.training.pretrain import pretrain

        planned = replace(planned, hardware=planned.hardware.in_precision_of(partner))
        pretrain(planned, resume=True)


def _follow_up(
    follow_up: FollowUp, parent: Run, run_ids: Sequence[str], runs: Path, partner: HardwareRecord | None
) -> None:
    """Executes a downstream job's runs. A failure is recorded in that run's folder and does not stop the others."""
    from actbench.training.finetuning.finetune import finetune

    plans = [planned for planned in plan_follow_up(parent, follow_up, runs) if planned.run.id in run_ids]
    if len(plans) < len(run_ids):
        raise ActbenchError(
            "the downstream job's run IDs on this machine differ from the planned ones: its corpus or task data "
            "differs from that on the machine that runs the study"
        )
    for _ in finetune([planned for planned in plans if isinstance(planned, FinetunePlan)], partner):
        pass
    with only_from(logging.WARNING):
        for _ in evaluate([planned for planned in plans if isinstance(planned, Evaluation)]):
            pass
