"""Turns actbench's own runs into observations.

A cohort is a group of runs that differ only in activation and seeds, and a variant is a cohort's runs with one
activation (cohorts.py). Since a cohort's runs share a recipe, few confounders need checking.
"""

from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping
from dataclasses import replace

from actbench.analysis.cohorts import Cohort, Variant, seed_key
from actbench.analysis.labels import activation_label
from actbench.analysis.observations import Observation
from actbench.analysis.quantities import MATRICES, METRICS, Quantity, rank_by_shape, values_of
from actbench.analysis.suites import SuiteVariant
from actbench.config.corpus import MAX_OVERLAP_FRACTION
from actbench.legacy.compat import corrected_faults
from actbench.store import Run

Failures = Mapping[str, Collection[Run]]  # maps a finished run's ID to the failed runs of its variant
Tuned = Collection[tuple[str, str]]  # the (recipe, activation) pairs whose learning rate was tuned


def failures_in(cohorts: Iterable[Cohort]) -> Failures:
    """For each finished run of these cohorts, the runs of its variant that have failed."""
    return {run_id: variant.failed for cohort in cohorts for variant in cohort.variants for run_id in variant.ids}


def tuned_by(tuning_runs: Iterable[Run]) -> Tuned:
    """Returns the (recipe, activation) pairs for which these runs tried more than one learning rate."""
    lrs: dict[tuple[str, str], set[float]] = {}
    for run in tuning_runs:
        lrs.setdefault(_tuning_key(run), set()).add(run.recipe.optimizer.lr)
    return {key for key, tried in lrs.items() if len(tried) > 1}


def observations_of(cohort: Cohort, failures: Failures, tuned: Tuned = ()) -> Iterator[Observation]:
    """Yields an observation for each run of the cohort, and for each failed run that left a seed without a result."""
    for variant in cohort.variants:
        blank = Observation(setup=cohort, variant=variant.label, seed=None, metric=METRICS[cohort.quantity])
        parts = variant.parts if isinstance(variant, SuiteVariant) else {"": variant}
        for task, part in parts.items():
            for seeds, run in part.runs.items():
                yield replace(
                    blank,
                    seed=seeds[0],
                    repeat=seeds[1],
                    task=task,
                    value=_value(variant, task, run, cohort.quantity),
                    parameters=run.info["model"]["parameters"],
                    conditions=_conditions(run, cohort.quantity, tuned),
                    defect=_defect(run, variant.label, cohort.quantity),
                )
            for run in _failed(part, failures):
                has_crashed = run.status == "failed" and not run.diverged
                yield replace(blank, seed=run.seed, status="crashed" if has_crashed else "diverged")


def _value(variant: Variant, task: str, run: Run, quantity: Quantity) -> float:
    if isinstance(variant, SuiteVariant):
        return variant.results[task][seed_key(run)]
    return values_of(run)[quantity]


def _failed(variant: Variant, failures: Failures) -> list[Run]:
    """Returns the failed runs of the variant, and of the variants that its parent and pre-training runs belong to.

    If one seed's pre-training diverged, the downstream results of the other seeds have survivorship bias too.
    """
    failed: dict[str, Run] = {}
    for run in variant.runs.values():
        for ancestor in (run.id, run.info.get("parent", ""), run.pretraining.id):
            failed |= {each.id: each for each in failures.get(ancestor, ())}
    return list(failed.values())


def _defect(run: Run, label: str, quantity: Quantity) -> str:
    if quantity == "score" and run.answers_constantly:
        return f"on {run.task}, a run of {label} predicts the same answer for every example"
    if (share := run.summary.get("trained_share") or 0) > MAX_OVERLAP_FRACTION:
        return f"a run of {label} was trained on {share:.0%} of the evaluation corpus"
    if (n_trained := run.info["data"].get("trained_rows")) and n_trained > MAX_OVERLAP_FRACTION * run.summary[
        "examples"
    ]:
        return f"a run of {label} was fine-tuned on {n_trained / run.summary['examples']:.0%} of the test examples"
    if faults := corrected_faults(run):
        return f"an earlier version of actbench trained {label} with {faults[0]}, so it must be trained again"
    return ""


def _conditions(run: Run, quantity: Quantity, tuned: Tuned) -> dict[str, Hashable]:
    """Returns the possible confounders in which a cohort's runs can differ, keyed by their wording in a message."""
    model, pretraining = run.recipe.model, run.pretraining
    conditions: dict[str, Hashable] = {"whether their learning rate was tuned": _tuning_key(run) in tuned}
    if model.dropout and model.has_feed_forward:
        conditions["dropout on the attention weights, which only softmax has"] = model.attention == "softmax"
    if quantity in MATRICES:
        conditions["the shapes of their matrices, on which the rank depends"] = rank_by_shape(run, quantity)
    if run.recipe.budget.minutes:
        conditions["their hardware or compilation, so equal time is not an equal budget"] = pretraining.speed_conditions
    return conditions


def _tuning_key(run: Run) -> tuple[str, str]:
    return run.recipe.name, activation_label(run.recipe.model)
