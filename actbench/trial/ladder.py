"""`--ladder`: how many model sizes (rungs) the study file lists, given the options, the machine and the corpus."""

from dataclasses import replace

from actbench.config import Recipe
from actbench.data import cache
from actbench.data.hub import Unreachable
from actbench.data.tokens.packing import needs_download, prepare_recipe
from actbench.errors import BadInput, Problem, RunFailed
from actbench.messages import NOTICE, log, only_from
from actbench.report.numbers import count
from actbench.study.tasks import plan_run
from actbench.training.plan import Plan
from actbench.training.runtime.footprint import packing_bytes, text_bytes
from actbench.training.runtime.hardware import choose
from actbench.training.runtime.machine import threads
from actbench.trial import settings
from actbench.trial.machine import Machine, check_disk, disk_size
from actbench.trial.request import Trial
from actbench.trial.timing import PLANNED, seconds_of_runs, seconds_of_step

CPU_RUNGS = 2  # the larger models would take weeks on a CPU
MAX_EPOCHS = 2.5  # rung 2 trains for 1.4 epochs of the built-in corpus
OWN_CORPUS = "--set 'corpus={source: files, files: [texts/*.txt]}'"


def with_rungs(trial: Trial, machine: Machine) -> Trial:
    """Returns the trial with as many rungs as it can train, and logs why the next rung is left out.

    `trial.minutes` covers all rungs, including finished ones, so the same command always ends on the same rung. Raises
    BadInput if even the first rung cannot be trained.
    """
    fitted, total_s = trial, 0.0
    for rung in range(1, 2 + len(settings.HIGHER_RUNGS)):
        higher = replace(trial, minutes=None, rungs=rung)
        try:
            _check_is_wanted(trial, rung, machine)
            step_s = seconds_of_step(higher, higher.settings[-1], machine)
            total_s += seconds_of_runs(higher.recipes[-1], higher.n_runs(rung - 1), step_s, machine) / PLANNED
            if trial.minutes is not None and total_s > 60 * trial.minutes:
                raise BadInput(f"rung {rung} needs --minutes {int(total_s / 60) + 1}")
            _prepare_corpus(higher.recipes[-1], machine)
        except (BadInput, RunFailed) as error:  # also for an incompatible override, or too little memory
            if rung == 1:
                raise
            log.log(NOTICE, f"the ladder ends at rung {rung - 1}: {error}")
            break
        fitted = higher
    first, top = fitted.recipes[0], fitted.recipes[-1]
    if len(fitted.recipes) > CPU_RUNGS:
        log.warning(f"the rungs above {CPU_RUNGS} are untested on a GPU, and their learning rates are not tuned")
    if top is not first and (top.budget == first.budget or top.batch.length == first.batch.length):
        log.warning("the budget or sequence length that you set is the same for all model sizes")
    return fitted


def _check_is_wanted(trial: Trial, rung: int, machine: Machine) -> None:
    """Raises BadInput unless the options ask for this rung. Without --rungs, a large one needs a GPU and minutes."""
    if trial.rungs is not None:
        if rung > trial.rungs:
            raise BadInput(f"rung {rung} needs --rungs {rung}")
    elif rung > CPU_RUNGS:
        if machine.is_local and choose(trial.recipes[0].hardware).device != "cuda":
            raise BadInput(f"rung {rung} needs an NVIDIA GPU")
        if trial.minutes is None:
            raise BadInput(f"rung {rung} needs --minutes or --rungs {rung}")


def _prepare_corpus(recipe: Recipe, machine: Machine) -> None:
    """Downloads and tokenises a rung's corpus on all cores. Raises BadInput if it is unavailable or too small."""
    tokens = (recipe.total_steps or 0) * recipe.tokens_per_step
    needed = round(tokens / MAX_EPOCHS)
    need = f"{recipe.name} needs {count(needed)} tokens, or about {disk_size(text_bytes(recipe, needed))} of text"
    hint = f"give your own corpus with {OWN_CORPUS}, which retrains all rungs"
    if needs_download(recipe):
        fetched = getattr(recipe.corpus, "max_tokens", None) or tokens
        check_disk(cache.root(), packing_bytes(recipe, fetched), "name another disk with ACTBENCH_CACHE")
        log.info(f"{recipe.name} needs a download of up to {disk_size(text_bytes(recipe, fetched))}")
    try:
        with only_from(NOTICE):
            prepare_recipe(recipe, jobs=threads())
    except Unreachable:
        raise BadInput(Problem(f"{need}, and the hub cannot be reached", hint=hint)) from None
    planned = plan_run(recipe, machine.runs)
    assert isinstance(planned, Plan)
    available = planned.facts()["training_tokens_available"]
    if needed > available:
        raise BadInput(Problem(f"{need}, but has {count(available)} tokens", hint=hint))
