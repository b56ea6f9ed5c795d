"""`--add`: adds an activation to a study.

A study may name its activations in a recipe, in any axis, or in separate experiments, so there is no single axis to
extend. Instead, each run of the baseline is repeated with the new activation, which thus gets the same seeds, grid and
downstream jobs. A *variant* is an activation together with the optimiser settings for its coefficients.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from actbench.analysis.cohorts import TUNE, grouped
from actbench.analysis.labels import MATCHED, activation_label
from actbench.analysis.plan import PlannedComparison
from actbench.config import Recipe
from actbench.config.model import NO_FEED_FORWARD
from actbench.config.placement import activation_in_label, activation_spec, as_label, as_recorded, short_name
from actbench.config.reading.activation_names import ACTIVATION
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.messages import log
from actbench.study.follow_ups import expected_runs
from actbench.study.reading.jobs import Draft, Job
from actbench.study.schema import Study


class ListedRun(NamedTuple):
    """A run that the study file lists."""

    draft: Draft
    recipe: Recipe


def add_activation(text: str, study: Study, runs: Sequence[ListedRun]) -> tuple[Study, list[Job]]:
    """Adds the activation `text`, such as "mine.py:x_gelu", to the study.

    Returns the study with the activation's comparisons added, and the jobs that train the activation. Raises BadInput
    if the study's models cannot be built with the activation.
    """
    place = f"--add {text}"
    runs = [run for run in runs if run.recipe.model.has_feed_forward]
    if not runs:
        raise BadInput(Problem(f"the study's models have no activation: {NO_FEED_FORWARD}", place))
    jobs: list[Job] = []
    comparisons = list(study.comparisons)
    for model_runs in _models_without_controls(runs):
        baseline = study.baseline_of(model_runs[0].recipe.name)
        with rewriting_problems(lambda problem: replace(problem, where=problem.where or place)):
            added = list(_repeated_with(text, place, model_runs, baseline))
        if added and not any(_have_same_function(run.recipe, added[0].recipe) for run in model_runs):
            _check_name(_name(label_of(added[0].recipe)), study, model_runs, place)
            jobs += added
            comparisons += _comparisons(added[0], study, model_runs)
    if not jobs:
        log.warning(f"{place} has no effect: the study has that activation already")
    return study.model_copy(update={"comparisons": tuple(dict.fromkeys(comparisons))}), jobs


def _models_without_controls(runs: Sequence[ListedRun]) -> list[list[ListedRun]]:
    """Groups the runs by model, and leaves out controls such as an untrained model.

    A control is recognised by having only one activation. If no model has several, only a model that trains for a
    single step counts as a control.
    """
    models = list(grouped(runs, lambda run: (run.recipe.name, run.recipe.budget)).values())
    comparing = [model_runs for model_runs in models if len({_variant(run.recipe) for run in model_runs}) > 1]
    trained = [model_runs for model_runs in models if model_runs[0].recipe.total_steps != 1]
    return comparing or trained or models


def _repeated_with(text: str, place: str, runs: Sequence[ListedRun], baseline: str) -> Iterator[Job]:
    """Yields the baseline's jobs with the activation `text`, once for each `activation_scale` among the runs."""
    activation = activation_spec(text).model_dump()
    for scale in sorted({run.recipe.model.activation_scale for run in runs}):
        for run in _baseline_runs(runs, baseline):
            draft = run.draft.with_key(ACTIVATION, None, place)  # clears the baseline's options first
            draft = draft.with_key(ACTIVATION, activation, place)
            yield draft.with_key("model.activation_scale", scale, place).resolve()


def _baseline_runs(runs: Sequence[ListedRun], baseline: str) -> list[ListedRun]:
    """Returns the runs of the first variant that has the baseline's label.

    If no variant has that label, the first variant with the baseline's activation is used.
    """
    labelled = [run for run in runs if label_of(run.recipe) == as_label(baseline)]
    candidates = labelled or [run for run in runs if _name(label_of(run.recipe)) == _name(baseline)]
    by_variant = grouped(candidates, lambda run: _variant(run.recipe))
    return next(iter(by_variant.values()), [])


def _check_name(name: str, study: Study, runs: Sequence[ListedRun], place: str) -> None:
    """Raises BadInput if the study uses `name` as shorthand for a longer label.

    After adding an activation of that name, a claim could silently refer to different runs.
    """
    used = [study.baseline_of(runs[0].recipe.name), *(claim.activation for claim in study.all_claims)]
    for pair in study.comparisons:
        used += [pair.activation, pair.against]
    labels = {label_of(run.recipe) for run in runs if _name(label_of(run.recipe)) == name}
    if name in used and labels and name not in labels:
        message = f"the study says '{name}' for '{min(labels)}', which would become ambiguous"
        raise BadInput(Problem(message, place, hint="write that whole label in the study's file"))


def _comparisons(job: Job, study: Study, runs: Sequence[ListedRun]) -> Iterator[PlannedComparison]:
    """Yields the study's extra comparisons that also apply to the added job.

    These compare the activation with another baseline, or with itself in another fine-tuning mode.
    """
    label = label_of(job.recipe)
    other_baselines = {_name(label_of(run.recipe)) for run in runs} - {_name(study.baseline_of(job.recipe.name))}
    for pair in study.comparisons:
        if _name(pair.activation) == _name(pair.against):
            for mode in _tuning_modes(job):
                if f"{TUNE}={mode})" in pair.against and f"{TUNE}=" not in pair.activation:
                    yield PlannedComparison(activation=label, against=label_of(job.recipe, f"{TUNE}={mode}"))
        elif _name(pair.against) in other_baselines and (MATCHED in pair.against) == (MATCHED in label):
            yield PlannedComparison(activation=label, against=pair.against)


def _tuning_modes(job: Job) -> set[str]:
    modes: set[str] = set()
    for follow_up in job.follow_ups:
        modes.update(run.settings.tune for run in expected_runs(follow_up, job.recipe) if run.settings)
    return modes


def _have_same_function(first: Recipe, second: Recipe) -> bool:
    return as_recorded(first).model.activation == as_recorded(second).model.activation


def _variant(recipe: Recipe) -> str:
    """Returns a key for the recipe's variant: its activation's label and the coefficients' optimiser settings."""
    return f"{label_of(recipe)} {recipe.optimizer.activation} {recipe.optimizer.activation_overrides}"


def label_of(recipe: Recipe, *settings: str) -> str:
    """The label of a recipe's activation, as its runs will have it."""
    return activation_label(as_recorded(recipe).model, settings)


def _name(label: str) -> str:
    return short_name(activation_in_label(label))
