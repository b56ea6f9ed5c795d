"""`--resume` with a larger budget: continues a shorter run of the same recipe, when that is valid."""

import json
import shutil
from contextlib import suppress
from dataclasses import replace

from actbench.config.identity import LEFT_OUT
from actbench.config.placement import as_recorded
from actbench.config.schema import BudgetSection, CheckpointSection
from actbench.errors import BadInput
from actbench.legacy.compat import has_wrong_mixture_weights, run_names, sibling_runs
from actbench.messages import log
from actbench.store import Run, RunWriter, claim
from actbench.store.atomic import write_text
from actbench.store.index import changes
from actbench.training import checkpoint
from actbench.training.loop import budget_used
from actbench.training.plan import Plan
from actbench.training.results import describe_run
from actbench.training.runtime.distributed import is_main_process


def resume_shorter_run(planned: Plan) -> None:
    """Lets the planned run resume from a run with a smaller budget, unless it has a checkpoint of its own.

    A shorter run qualifies if its steps are exactly the first steps of the planned run. The longest such run is used.
    Logs the step at which the planned run resumes, or why it trains from the start.
    """
    is_started = Run(planned.folder).is_finished or RunWriter(planned.folder).checkpoint.exists()
    if is_started or not is_main_process(planned.hardware):
        return
    runs = planned.folder.parent
    schedule = planned.recipe.schedule
    siblings = [Run(runs / name) for name in sibling_runs(planned.folder) if (runs / name / "run.json").is_file()]
    shorter = [run for run in siblings if _differs_in_budget_alone(run, planned)]
    if shorter and (schedule.kind != "constant" or schedule.warmup_fraction):
        log.info(
            f"{shorter[0].id} differs in its budget alone, but its learning rate schedule depended on the budget "
            "(unlike with schedule.kind=constant and schedule.warmup_fraction=0): training from the start"
        )
        return
    states = []
    for run in shorter:
        state = _state(run, planned)
        if state is not None:
            states.append((run, state))
    if not states:
        _log_why_not_resumed([run for run in siblings if run not in shorter], planned)
        return
    run, state = max(states, key=lambda pair: pair[1]["step"])
    with claim(planned.folder) as writer:
        fused_dropout = bool(run.info["hardware"].get("fused_dropout"))  # keeps the same kind of dropout masks
        hardware = replace(planned.hardware, fused_dropout=fused_dropout)
        describe_run(replace(planned, hardware=hardware), writer)
        _copy(run, state, planned, writer)
    same_compilation = run.info["hardware"]["compiled"] == planned.hardware.compiled
    rounding = "" if same_compilation else " (only one of the two is compiled, which changes the rounding)"
    log.info(f"resuming from step {state['step']} of {run.id}, which differs in its budget alone{rounding}")


def _log_why_not_resumed(others: list[Run], planned: Plan) -> None:
    """Logs why the most similar other run cannot be resumed.

    Interrupted runs are preferred, because the user most likely meant one of them.
    """
    differences = {}
    for run in others:
        with suppress(BadInput):  # damaged, or of another version
            differences[run.id] = _differences(run, planned)
    comparable = [run for run in others if differences.get(run.id)]
    if not comparable:
        log.info("nothing to resume: training from the start")
        return
    stopped = [run for run in comparable if run.status == "interrupted"]
    nearest = min(stopped or comparable, key=lambda run: len(differences[run.id]))
    say = log.warning if stopped else log.info
    say(f"nothing to resume: training from the start. {nearest.id} differs in {', '.join(differences[nearest.id])}")


def _differences(run: Run, planned: Plan) -> list[str]:
    """Lists the keys in which a stored run differs from the planned run, as "optimizer.lr (0.001, now 0.002)"."""
    left_out = LEFT_OUT | {"checkpoint": True}
    stored = run.recipe.model_dump(mode="json", exclude=left_out)
    wanted = as_recorded(planned.recipe).model_dump(mode="json", exclude=left_out)
    if changed := changes(stored, wanted):
        return [f"{key} ({json.dumps(before)}, now {json.dumps(now)})" for key, (before, now) in changed.items()]
    # A run's name also hashes the contents of the files that its recipe refers to.
    contents = {
        "its corpus or its tokenizer": run.info["data"]["hash"] != planned.tokens.hash,
        "the code of its activation": run.info["code"] != planned.code,
        "validation.sets": run.recipe.validation.sets != planned.recipe.validation.sets,
    }
    return [what for what, differs in contents.items() if differs]


def _state(run: Run, planned: Plan) -> checkpoint.State | None:
    """Returns the last checkpoint of a run with another budget, if the planned run would train beyond it."""
    writer = RunWriter(run.folder)
    if not writer.checkpoint.exists():
        log.info(f"{run.id} differs in its budget alone, but its checkpoint is gone")
        return None
    if run.recipe.context_length != planned.recipe.context_length:
        log.info(f"{run.id} differs in its budget alone, but it has not kept its parent's context length")
        return None
    # The budget decides whether a run is worth compiling, so one of the two runs may be compiled and the other not.
    hardware = replace(planned.hardware, compiled=run.info["hardware"]["compiled"])
    state = checkpoint.read_if_usable(writer, hardware)
    if not state:
        return None
    training_seconds = state["seconds"] - state.get("start_up", 0.0)
    return state if budget_used(planned.recipe, state["step"], training_seconds) < 1 else None


def _differs_in_budget_alone(run: Run, planned: Plan) -> bool:
    try:
        recorded = run.info["recipe"]
        budget = BudgetSection.model_validate(recorded["budget"])
        saving = CheckpointSection.model_validate(recorded["checkpoint"])
    except BadInput, KeyError, ValueError:  # damaged, or of another version
        return False
    if budget == planned.recipe.budget:
        return False
    recipe = planned.recipe.model_copy(update={"budget": budget, "checkpoint": saving})
    return run.id in run_names(recipe, planned.tokens, planned.set_facts) and not has_wrong_mixture_weights(run)


def _copy(run: Run, state: checkpoint.State, planned: Plan, writer: RunWriter) -> None:
    """Copies the metrics and the checkpoint, without the rows that were logged only because the shorter run ended."""
    # Every run logs and validates at its last step. The longer run does so at that step only if its intervals say so.
    last_step = state["step"]
    is_logging_due = last_step % planned.recipe.logging.every_steps == 0
    is_validation_due = last_step % planned.recipe.validation.every_steps == 0
    keeps_validation = is_validation_due and state.get("unvalidated") is None

    shutil.copyfile(run.file(writer.metrics_path.name), writer.metrics_path)
    writer.keep_metrics_until(last_step, state.get("seal"))  # a run that was killed has later rows
    lines = []
    for row in Run(writer.folder).metrics():
        is_due = is_logging_due if row["kind"] == "train" else keeps_validation
        if row["step"] < last_step or is_due:
            lines.append(json.dumps(row) + "\n")
    write_text(writer.metrics_path, "".join(lines))

    if not is_validation_due:
        state = {**state, "unvalidated": None}
    checkpoint.write(state, writer)
