"""`--ladder`: how many model sizes (rungs) a trial can train, and which activations continue to the next size."""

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

CPU_RUNGS = 2  # the larger models would take weeks on a CPU
MAX_EPOCHS = 2.5  # rung 2 trains for 1.4 epochs of the built-in corpus
OWN_CORPUS = "--set 'corpus={source: files, files: [texts/*.txt]}'"


@dataclass(frozen=True)
class Cost:
    """The time, disk space and download that a ladder needs. Only `total_s` includes finished runs."""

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
    """Logs the ladder's plan. Returns the number of rungs to train, and why the next rung, if any, is left out.

    `trial.minutes` covers all rungs, including finished ones, so the same command always ends on the same rung. Raises
    BadInput if even the first rung cannot be trained, or if there is too little disk space.
    """
    n_shipped = 1 + len(settings.HIGHER_RUNGS)
    n_rungs, cost, obstacle = 0, Cost(), ""
    remaining = trial  # without the activations that were stopped on a finished rung
    for rung in range(1, n_shipped + 1):
        up_to_here, remaining = replace(trial, rungs=rung), replace(remaining, rungs=rung)
        obstacle = _reason_to_skip(trial, rung, machine)
        if not obstacle:
            if rung > CPU_RUNGS:
                log.warning(f"rung {rung} needs a GPU but is untested on one, and its learning rate is not tuned")
            try:
                cost = _with_top_rung(cost, up_to_here, remaining, machine)
                obstacle = _time_problem(trial, cost.total_s)
                if not obstacle and not cost.download_bytes:  # a download waits until its rung is reached
                    obstacle = corpus_problem(up_to_here, machine.runs)
            except (BadInput, RunFailed) as error:  # such as an incompatible override, or too little memory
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
            remaining = without_losers(remaining, trial_results(remaining, unsaved_study(remaining, machine.runs)))
            if not remaining.remaining_candidates:
                break
    if not n_rungs:
        raise BadInput(Problem(obstacle, "--ladder"))
    log.info(f"training up to rung {n_rungs} of {n_shipped}. {obstacle}".rstrip())
    _warn_of_weak_ladder(replace(trial, rungs=n_rungs))
    return n_rungs, obstacle


def stored_rungs(trial: Trial, runs: Path) -> int:
    """Returns the number of rungs in the ladder's stored study."""
    return len(list((runs / trial.name).glob("recipe-*.yaml")))


def unsaved_study(trial: Trial, runs: Path) -> Graph:
    """Plans the trial's study in a temporary folder, so that the stored study is not changed."""
    with tempfile.TemporaryDirectory() as scratch, muted():
        return open_study(write_study(trial, Path(scratch) / trial.name), runs)


def _with_top_rung(below: Cost, trial: Trial, remaining: Trial, machine: Machine) -> Cost:
    """Adds the top rung's cost to `below`, the cost of the lower rungs. Downloads nothing.

    `remaining` is `trial` without the activations that were stopped on a lower rung.
    """
    index, recipe = len(trial.settings) - 1, trial.recipes[-1]
    machine = machine.fitted_to([recipe])
    n_finished, fetched_tokens = 0, 0
    if needs_download(recipe):
        trained_tokens = (recipe.total_steps or 0) * recipe.tokens_per_step
        fetched_tokens = getattr(recipe.corpus, "max_tokens", None) or trained_tokens
    elif not below.download_bytes:  # planning the study would download the corpus of a lower rung
        _prepare_corpus(recipe)
        finished = unsaved_study(remaining, machine.runs).finished()
        n_finished = sum(run.recipe.name == recipe.name for run in finished)
    n_left = runs_of_setting(remaining, index) - n_finished
    return Cost(
        total_s=below.total_s + seconds_of_setting(trial, index, machine),
        left_s=below.left_s + seconds_of_setting(remaining, index, machine, n_finished),
        run_bytes=below.run_bytes + n_left * footprint.STORED_BYTES * footprint.parameters(recipe),
        cache_bytes=below.cache_bytes + packing_bytes(recipe, fetched_tokens),
        download_bytes=below.download_bytes + text_bytes(recipe, fetched_tokens),
    )


def _prepare_corpus(recipe: Recipe) -> None:
    """Tokenises and packs the recipe's corpus on all cores. Logs a message only if that is slow."""
    with only_from(NOTICE):
        prepare_recipe(recipe, jobs=threads())


def _check_disk(cost: Cost, rung: int, runs: Path) -> None:
    """Raises BadInput if the runs or the token cache would fill their disk. The two may share a disk."""
    by_disk: dict[int, float] = {}
    places = ((runs, cost.run_bytes, "--runs"), (cache.root(), cost.cache_bytes, "ACTBENCH_CACHE"))
    for folder, n_bytes, option in places:
        existing = next(path for path in (folder, *folder.resolve().parents) if path.exists())
        disk, free = existing.stat().st_dev, shutil.disk_usage(existing).free
        by_disk[disk] = by_disk.get(disk, 0) + n_bytes
        if by_disk[disk] > free:
            message = f"training up to rung {rung} needs {_size(by_disk[disk])} of disk, and {_size(free)} are free"
            lower = f", or give --rungs {rung - 1}" if rung > 1 else ""
            raise BadInput(Problem(message, str(folder), hint=f"name another disk with {option}{lower}"))


def text_bytes(recipe: Recipe, tokens: int) -> float:
    """Estimates the bytes of English text that yield this many training tokens, including the held-out share."""
    return tokens * (2.5 if recipe.tokenizer.vocab_size < 1000 else 4.7)


def packing_bytes(recipe: Recipe, tokens: int) -> float:
    """Estimates the cache's peak size: the text, two bytes per token in the shards, and two in their joined copy."""
    return text_bytes(recipe, tokens) + 4 * tokens


def _size(n_bytes: float) -> str:
    return f"{n_bytes / 1e9:,.1f} GB" if n_bytes >= 1e9 else f"{n_bytes / 1e6:,.1f} MB"


def _warn_of_weak_ladder(trial: Trial) -> None:
    if trial.seeds < ENOUGH_PAIRS:
        log.warning(
            f"with fewer than {ENOUGH_PAIRS} seeds, no model size gets a verdict, and no activation stops early"
        )
    first, top = trial.recipes[0], trial.recipes[-1]
    if top is not first and (top.budget == first.budget or top.batch.length == first.batch.length):
        log.warning(
            "the budget or sequence length that you set applies to all model sizes, and does not grow with them"
        )


def _reason_to_skip(trial: Trial, rung: int, machine: Machine) -> str:
    if trial.rungs is not None:
        return f"needs --rungs {rung}" if rung > trial.rungs else ""
    if rung <= CPU_RUNGS:
        return ""
    if machine.is_local and choose(trial.recipes[0].hardware).device != "cuda":
        return "needs an NVIDIA GPU"
    return f"needs --minutes or --rungs {rung}" if trial.minutes is None else ""


def _time_problem(trial: Trial, total_s: float) -> str:
    if trial.minutes is None or total_s <= 60 * trial.minutes:
        return ""
    return f"needs --minutes {int(total_s / 60) + 1}"


def corpus_problem(trial: Trial, runs: Path) -> str:
    """Prepares the corpus of the trial's top rung. Returns why it is unavailable or too small, or else ""."""
    recipe = trial.recipes[-1]
    needed = round((recipe.total_steps or 0) * recipe.tokens_per_step / MAX_EPOCHS)
    need = f"needs {count(needed)} tokens, or about {_size(text_bytes(recipe, needed))} of text"
    retrains = "which retrains all rungs"
    try:
        _prepare_corpus(recipe)
        planned = plan_run(recipe, runs)
    except Unreachable:
        return f"{need}, and the hub cannot be reached. Give your own corpus with {OWN_CORPUS}, {retrains}"
    except (BadInput, RunFailed) as error:
        return f"cannot be trained: {error}"
    assert isinstance(planned, Plan)
    available = planned.facts()["training_tokens_available"]
    if needed <= available:
        return ""
    return f"{need}, but has {count(available)} tokens. Give a larger corpus with {OWN_CORPUS}, {retrains}"


def without_losers(trial: Trial, results: Sequence[Result]) -> Trial:
    """Returns the trial after stopping each candidate that is clearly worse on the top rung or has no verdict there."""
    top = trial.settings[-1]
    remaining = {result.text for result in results if result.setting == top.title and result.is_worth_a_larger_model}
    stopped = tuple((text, len(trial.settings)) for text in trial.remaining_candidates if text not in remaining)
    return replace(trial, last_rungs=trial.last_rungs + stopped)
