"""`--ladder`: how many rungs a trial can climb, and which activations go on to the next."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.config import Recipe
from actbench.data.hub import Unreachable
from actbench.errors import BadInput, Problem, RunFailed
from actbench.messages import log
from actbench.report.numbers import count, duration
from actbench.study.tasks import plan_run
from actbench.training.plan import Plan
from actbench.training.runtime.hardware import choose
from actbench.trial import settings
from actbench.trial.request import Trial
from actbench.trial.results.result import Result
from actbench.trial.timing import Machine, seconds_of_setting

CPU_RUNGS = 3  # the higher ones would take a CPU weeks
BYTES_PER_TOKEN = 2.5  # of English text in the ladder's vocabulary, with the share that is held out
OWN_TEXT = "--set 'corpus={source: files, files: [texts/*.txt]}'"


def reach(trial: Trial, machine: Machine) -> tuple[int, str]:
    """Says how far the trial will climb. Returns that many rungs, and what keeps it from the next, if there is one.

    The minutes are those of the whole climb, finished rungs included. So the same command always ends on the same rung.
    Raises BadInput if even the first is out of reach.
    """
    n_shipped = 1 + len(settings.HIGHER_RUNGS)
    n_rungs, total_s, obstacle = 0, 0.0, ""
    for rung in range(1, n_shipped + 1):
        up_to_here = replace(trial, rungs=rung)
        obstacle = _not_asked_for(trial, rung, machine)
        if not obstacle:
            if rung > CPU_RUNGS:
                log.warning(f"rung {rung} is made for a GPU but is untested on one, and its rate is extrapolated")
            try:
                total_s += seconds_of_setting(up_to_here, rung - 1, machine)
                obstacle = _lack_of_time(trial, total_s) or _lack_of_text(up_to_here.recipes[-1], machine.runs)
            except (BadInput, RunFailed) as error:  # as for an override that does not suit it, or too little memory
                if rung == 1:
                    raise
                obstacle = f"cannot be trained: {error}"
        if obstacle:
            obstacle = f"Rung {rung} {obstacle}."
            break
        n_rungs = rung
        log.info(f"rung {rung}, {up_to_here.settings[-1].title}: a verdict after about {duration(total_s)}")
    if not n_rungs:
        raise BadInput(Problem(obstacle, "--ladder"))
    log.info(f"climbing to rung {n_rungs} of {n_shipped}. {obstacle}".rstrip())
    _warn_of_weak_ladder(replace(trial, rungs=n_rungs))
    return n_rungs, obstacle


def _warn_of_weak_ladder(trial: Trial) -> None:
    if trial.seeds < ENOUGH_PAIRS:
        log.warning(f"with fewer than {ENOUGH_PAIRS} seeds, no rung gives a verdict, and no loser is stopped")
    first, top = trial.recipes[0], trial.recipes[-1]
    if top is not first and (top.budget == first.budget or top.batch.length == first.batch.length):
        log.warning("every rung has the budget or the length that you gave, so these do not grow with the model")


def _not_asked_for(trial: Trial, rung: int, machine: Machine) -> str:
    if trial.rungs is not None:
        return f"needs --rungs {rung}" if rung > trial.rungs else ""
    if rung <= CPU_RUNGS:
        return ""
    if machine.is_local and choose(trial.recipes[0].hardware).device != "cuda":
        return "is made for an NVIDIA GPU"
    return f"needs --minutes or --rungs {rung}" if trial.minutes is None else ""


def _lack_of_time(trial: Trial, total_s: float) -> str:
    if trial.minutes is None or total_s <= 60 * trial.minutes:
        return ""
    return f"needs --minutes {int(total_s / 60) + 1}"


def _lack_of_text(recipe: Recipe, runs: Path) -> str:
    needed = (recipe.total_steps or 0) * recipe.tokens_per_step
    need = f"needs {count(needed)} tokens, or about {BYTES_PER_TOKEN * needed / 1e6:,.1f} MB of text"
    try:
        planned = plan_run(recipe, runs)
    except Unreachable:
        return f"{need}, and the hub cannot be reached. Give your own with {OWN_TEXT}, and all rungs train on it anew"
    assert isinstance(planned, Plan)
    available = planned.facts()["training_tokens_available"]
    if needed <= available:
        return ""
    return f"{need}, and has {count(available)} tokens. Give more with {OWN_TEXT}, and all rungs train on it anew"


def without_losers(trial: Trial, results: Sequence[Result]) -> Trial:
    """The trial with a last rung for each activation that clearly loses on the top one, or has no verdict there."""
    top = trial.settings[-1]
    going_on = {result.text for result in results if result.setting == top.title and result.is_worth_a_larger_model}
    stopped = tuple((text, len(trial.settings)) for text in trial.climbers if text not in going_on)
    return replace(trial, last_rungs=trial.last_rungs + stopped)
