"""`--ladder`: how many rungs a trial can climb, and which activations go on to the next."""

import shutil
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.config import Recipe
from actbench.data import cache
from actbench.data.hub import Unreachable
from actbench.data.tokens.packing import needs_download, prepare_recipe
from actbench.errors import BadInput, Problem, RunFailed
from actbench.messages import NOTICE, log, muted, only_from
from actbench.report.numbers import count, duration
from actbench.study.graph import Graph, open_study
from actbench.study.tasks import plan_run
from actbench.training.plan import Plan
from actbench.training.runtime import footprint
from actbench.training.runtime.hardware import choose
from actbench.training.runtime.machine import threads
from actbench.trial import settings
from actbench.trial.plan import write_study
from actbench.trial.request import Trial
from actbench.trial.results.comparison import trial_results
from actbench.trial.results.result import Result
from actbench.trial.timing import Machine, runs_of_setting, seconds_of_setting

CPU_RUNGS = 2  # the higher ones would take a CPU weeks
MAX_PASSES = 2.5  # over its text: the second reads the built-in text twice
OWN_TEXT = "--set 'corpus={source: files, files: [texts/*.txt]}'"


@dataclass(frozen=True)
class Cost:
    """What a climb takes. `total_s` counts finished runs too; the others are what is left."""

    total_s: float = 0.0
    left_s: float = 0.0
    run_bytes: float = 0.0
    cache_bytes: float = 0.0
    download_bytes: float = 0.0

    def __str__(self) -> str:
        if not self.left_s:
            return "finished"
        disk = _size(self.run_bytes + self.cache_bytes)
        download = f"a download of up to {_size(self.download_bytes)}" if self.download_bytes else "no download"
        return f"a verdict after about {duration(self.left_s)}, with {disk} of disk and {download}"


def reach(trial: Trial, machine: Machine) -> tuple[int, str]:
    """Says how far the trial will climb. Returns that many rungs, and what keeps it from the next, if there is one.

    The minutes are those of the whole climb, finished rungs included. So the same command always ends on the same rung.
    Raises BadInput if even the first is out of reach, or if the disk is too small.
    """
    n_shipped = 1 + len(settings.HIGHER_RUNGS)
    n_rungs, cost, obstacle = 0, Cost(), ""
    going_on = trial  # without the losers of the rungs that are finished
    for rung in range(1, n_shipped + 1):
        up_to_here, going_on = replace(trial, rungs=rung), replace(going_on, rungs=rung)
        obstacle = _not_asked_for(trial, rung, machine)
        if not obstacle:
            if rung > CPU_RUNGS:
                log.warning(f"rung {rung} is made for a GPU but is untested on one, and its rate is not tuned")
            try:
                cost = _with_top_rung(cost, up_to_here, going_on, machine)
                obstacle = _lack_of_time(trial, cost.total_s)
                if not obstacle and not cost.download_bytes:  # a download waits until its rung is reached
                    obstacle = lack_of_text(up_to_here, machine.runs)
            except (BadInput, RunFailed) as error:  # as for an override that does not suit it, or too little memory
                if rung == 1:
                    raise
                obstacle = f"cannot be trained: {error}"
        if obstacle:
            obstacle = f"Rung {rung} {obstacle}."
            break
        _check_disk(cost, rung, machine.runs)
        n_rungs = rung
        log.info(f"rung {rung}, {up_to_here.settings[-1].title}: {cost}")
        if not cost.left_s:
            going_on = without_losers(going_on, trial_results(going_on, unsaved_study(going_on, machine.runs)))
            if not going_on.climbers:
                break
    if not n_rungs:
        raise BadInput(Problem(obstacle, "--ladder"))
    log.info(f"climbing to rung {n_rungs} of {n_shipped}. {obstacle}".rstrip())
    _warn_of_weak_ladder(replace(trial, rungs=n_rungs))
    return n_rungs, obstacle


def rungs_begun(trial: Trial, runs: Path) -> int:
    """How many rungs the ladder's stored study has."""
    return len(list((runs / trial.name).glob("recipe-*.yaml")))


def unsaved_study(trial: Trial, runs: Path) -> Graph:
    """Plans the trial's study, and leaves the one in its folder as it is."""
    with tempfile.TemporaryDirectory() as scratch, muted():
        return open_study(write_study(trial, Path(scratch) / trial.name), runs)


def _with_top_rung(below: Cost, trial: Trial, going_on: Trial, machine: Machine) -> Cost:
    """Adds the trial's top rung to the cost of those below it. Only `going_on` trains there. Downloads nothing."""
    index, recipe = len(trial.settings) - 1, trial.recipes[-1]
    machine = machine.fitted_to([recipe])
    n_finished, fetched_tokens = 0, 0
    if needs_download(recipe):
        trained_tokens = (recipe.total_steps or 0) * recipe.tokens_per_step
        fetched_tokens = getattr(recipe.corpus, "max_tokens", None) or trained_tokens
    elif not below.download_bytes:  # planning the study would fetch the text of a lower rung
        _prepare_text(recipe)
        finished = unsaved_study(going_on, machine.runs).finished()
        n_finished = sum(run.recipe.name == recipe.name for run in finished)
    n_left = runs_of_setting(going_on, index) - n_finished
    return Cost(
        total_s=below.total_s + seconds_of_setting(trial, index, machine),
        left_s=below.left_s + seconds_of_setting(going_on, index, machine, n_finished),
        run_bytes=below.run_bytes + n_left * footprint.STORED_BYTES * footprint.parameters(recipe),
        cache_bytes=below.cache_bytes + packing_bytes(recipe, fetched_tokens),
        download_bytes=below.download_bytes + text_bytes(recipe, fetched_tokens),
    )


def _prepare_text(recipe: Recipe) -> None:
    """Packs the recipe's text on all cores. It says so only if that takes a while."""
    with only_from(NOTICE):
        prepare_recipe(recipe, jobs=threads())


def _check_disk(cost: Cost, rung: int, runs: Path) -> None:
    """Raises BadInput if the runs or the tokens would fill their disk, which may be the same one."""
    by_disk: dict[int, float] = {}
    places = ((runs, cost.run_bytes, "--runs"), (cache.root(), cost.cache_bytes, "ACTBENCH_CACHE"))
    for folder, n_bytes, option in places:
        existing = next(path for path in (folder, *folder.resolve().parents) if path.exists())
        disk, free = existing.stat().st_dev, shutil.disk_usage(existing).free
        by_disk[disk] = by_disk.get(disk, 0) + n_bytes
        if by_disk[disk] > free:
            message = f"the climb to rung {rung} needs {_size(by_disk[disk])} of disk, and {_size(free)} are free"
            lower = f", or give --rungs {rung - 1}" if rung > 1 else ""
            raise BadInput(Problem(message, str(folder), hint=f"name another disk with {option}{lower}"))


def text_bytes(recipe: Recipe, tokens: int) -> float:
    """About how much English text gives that many tokens, with the share that is held out."""
    return tokens * (2.5 if recipe.tokenizer.vocab_size < 1000 else 4.7)


def packing_bytes(recipe: Recipe, tokens: int) -> float:
    """The cache's peak: the text, two bytes a token in the shards, and as many again while these are joined."""
    return text_bytes(recipe, tokens) + 4 * tokens


def _size(n_bytes: float) -> str:
    return f"{n_bytes / 1e9:,.1f} GB" if n_bytes >= 1e9 else f"{n_bytes / 1e6:,.1f} MB"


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


def lack_of_text(trial: Trial, runs: Path) -> str:
    """Prepares the text of the trial's top rung. Returns what is wrong with it, if anything is."""
    recipe = trial.recipes[-1]
    needed = round((recipe.total_steps or 0) * recipe.tokens_per_step / MAX_PASSES)
    need = f"needs {count(needed)} tokens, or about {_size(text_bytes(recipe, needed))} of text"
    try:
        _prepare_text(recipe)
        planned = plan_run(recipe, runs)
    except Unreachable:
        return f"{need}, and the hub cannot be reached. Give your own with {OWN_TEXT}, and all rungs train on it anew"
    except (BadInput, RunFailed) as error:
        return f"cannot be trained: {error}"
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
