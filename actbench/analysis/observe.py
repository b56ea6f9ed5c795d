"""Turns run folders into observations.

A cohort is a group of runs that differ only in activation and seeds (cohorts.py). Each metric of a cohort is a set-up,
and so is each mean over a suite of tasks (suites.py).
"""

import math
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from typing import Any

from safetensors import safe_open

from actbench.analysis.cohorts import ANALYSIS, Cohort, Variant, cohorts, grouped, seed_key
from actbench.analysis.leaks import discredited
from actbench.analysis.quantities import (
    MATRICES,
    METRICS,
    Quantity,
    has_result,
    main_quantity,
    rank_by_shape,
    values_of,
)
from actbench.analysis.rows import LOSS, Observation, Setup, Status, Suite
from actbench.analysis.suites import TITLES, TRANSFER, VALIDATION_SETS, suites, task_score
from actbench.analysis.tuning import Grids
from actbench.config.placement import has_custom_block
from actbench.errors import BadInput
from actbench.legacy.compat import corrected_faults
from actbench.store import Run
from actbench.store.archive import WEIGHTS
from actbench.store.run import HELD_OUT

MANY_EPOCHS = 4  # up to this many, repeated data trains almost as well as new data (Muennighoff et al. 2023)


def observe(runs: Sequence[Run], chosen: Sequence[str], grids: Grids) -> list[Observation]:
    """Returns an observation for each run and metric. Pre-training comes first, from the smallest model to the largest.

    `chosen` lists the grid-searched keys (see `cohorts`).
    """
    observer = _Observer(runs, grids)
    measured = [run for run in runs if not run.imported and (has_result(run) or run.is_training)]
    groups = cohorts([run for run in measured if run.kind != ANALYSIS], chosen)
    groups.sort(key=lambda cohort: ("pretrain", "finetune", cohort.measure).index(cohort.measure))  # parents first
    analyses = grouped([run for run in measured if run.kind == ANALYSIS], lambda run: run.info["analysis"]["name"])
    for of_analysis in analyses.values():
        groups += cohorts(of_analysis, chosen)

    by_cohort = {cohort: list(observer.of_cohort(cohort)) for cohort in groups}
    with_results = {_with_results(cohort): cohort for cohort in groups if any(map(has_result, cohort.runs))}
    in_suites: list[Observation] = []
    for suite, parts in suites(with_results):
        of_tasks = [each for part in parts for each in by_cohort.pop(with_results[part])]
        in_suites += _in_suite(suite, of_tasks)
    others = [each for observations in by_cohort.values() for each in observations]
    return [*others, *_on_validation_sets(others), *in_suites]


def epochs_of(run: Run) -> float | None:
    """Returns how many times a finished pre-training run read its corpus; None if the corpus has no fixed size.

    For a mixture, this is the maximum over its parts.
    """
    mixture: Mapping[str, Any] = run.summary.get("mixture", {}) if run.measure == "pretrain" else {}
    if mixture:
        return float(max(part["epochs"] for part in mixture.values()))
    data: Mapping[str, Any] = run.info["data"]
    available = data.get("splits", {}).get("train", {}).get("tokens")
    return run.summary["tokens"] / available if available and run.measure == "pretrain" else None


class _Observer:
    """Observes cohorts. A cohort must come after the cohort of its parents, whose failures it inherits."""

    def __init__(self, runs: Sequence[Run], grids: Grids):
        self.grids = grids
        self.leaking = discredited(runs)
        self.failed_beside: dict[str, list[Run]] = {}  # by run ID: the failed runs of that run's activation
        self.overfitting = cache(_overfitting)

    def of_cohort(self, cohort: Cohort) -> Iterator[Observation]:
        runs_by_label = {variant.label: self._runs_that_count(variant) for variant in cohort.variants}
        runs = [run for of_label in runs_by_label.values() for run in of_label]
        values = {run: values_of(run) for run in runs if self._status(run) == "finished"}
        quantities = [] if cohort.measure == ANALYSIS else [main_quantity(cohort.task)]
        quantities += [quantity for of_run in values.values() for quantity in of_run]
        for quantity in dict.fromkeys(quantities):
            setup = Setup(cohort.name, METRICS[quantity], cohort.task or cohort.text_label, cohort.measure)
            for label, of_label in runs_by_label.items():
                for run in of_label:
                    seed, repeat = seed_key(run)
                    observation = Observation(setup=setup, activation=label, seed=seed, repeat=repeat, run=run)
                    if run not in values:
                        yield replace(observation, status=self._status(run))
                    elif quantity in values[run]:
                        yield self._with_facts(replace(observation, value=values[run][quantity]), run, quantity)

    def _status(self, run: Run) -> Status:
        if run.id in self.leaking:
            return "leaked"
        if has_result(run):
            return "finished"
        if run.status not in ("failed", "finished"):
            return "unfinished"
        return "diverged" if run.diverged or run.status == "finished" else "crashed"

    def _runs_that_count(self, variant: Variant) -> list[Run]:
        """Returns each seed's newest run, preferring one with a result, and the failed runs among their ancestors'.

        If one seed's pre-training diverged, the downstream results of the other seeds have survivorship bias too.
        """
        attempts = sorted((*variant.repeats, *variant.runs.values()), key=has_result)
        by_seed = {seed_key(run): run for run in attempts}
        runs = [by_seed[seeds] for seeds in sorted(by_seed)]
        inherited: dict[str, Run] = {}
        for run in runs:
            for ancestor in (run.info.get("parent", ""), run.pretraining.id):
                inherited |= {failed.id: failed for failed in self.failed_beside.get(ancestor, ())}
        runs += inherited.values()
        failed = [run for run in runs if self._status(run) not in ("finished", "unfinished")]
        self.failed_beside |= {run.id: failed for run in runs}
        return runs

    def _with_facts(self, observation: Observation, run: Run, quantity: Quantity) -> Observation:
        """Adds what reasons.py needs to know about a finished run."""
        loss_rise, loss_gap = self.overfitting(run.pretraining)
        return replace(
            observation,
            parameters=run.info["model"]["parameters"],
            conditions=self._conditions(run, quantity),
            from_checkpoint=run.recipe.corpus.source == "checkpoint",
            has_biases=_has_biases(run.pretraining),
            lr_at_edge=self.grids.lr_at_edge(run.pretraining),
            loss_rise=loss_rise,
            loss_gap=loss_gap,
            is_constant=quantity == "score" and run.answers_constantly,
            overlap=_overlap(run),
            outdated=next(iter(corrected_faults(run)), ""),
        )

    def _conditions(self, run: Run, quantity: Quantity) -> dict[str, Hashable]:
        """Returns the confounders in which a cohort's runs can differ, keyed by their wording in a message."""
        model, pretraining = run.recipe.model, run.pretraining
        conditions: dict[str, Hashable] = {"whether their learning rate was tuned": self.grids.is_tuned(pretraining)}
        if model.dropout and model.has_feed_forward:
            conditions["dropout on the attention weights, which only softmax has"] = model.attention == "softmax"
        if quantity in MATRICES:
            conditions["the shapes of their matrices, on which the rank depends"] = rank_by_shape(run, quantity)
        if run.recipe.budget.minutes:
            speed = pretraining.speed_conditions
            conditions["their hardware or compilation, so equal time is not an equal budget"] = speed
        return conditions


def _overfitting(run: Run) -> tuple[float, float]:
    """Returns `loss_rise` and `loss_gap` of a pre-training run. A run that never repeats its data cannot overfit."""
    epochs = (epochs_of(run) or 0) if run.is_finished else 0
    if epochs <= 1:
        return 0.0, 0.0
    try:
        losses = [row["loss"] for row in run.metrics() if row["kind"] == "validation"]
    except BadInput:
        return math.nan, 0.0
    final = run.summary["validation_loss"]
    training_loss = run.summary.get("train_loss") or final
    return final - min([final, *losses]), final - training_loss if epochs > MANY_EPOCHS else 0.0


def _has_biases(run: Run) -> bool | None:
    """Whether the model's feed-forward layers have biases. A user's block is read from its weights, and never built."""
    model = run.recipe.model
    if not has_custom_block(model):
        return model.family != "gpt" or model.layout != "llama"
    if not (run.folder / WEIGHTS).exists():
        return None
    with safe_open(run.file(WEIGHTS), framework="numpy") as weights:
        names = [name for name in weights.keys() if ".feed_forward." in name]  # noqa: SIM118  (it is not a dict)
        matrices = [name for name in names if len(weights.get_slice(name).get_shape()) > 1]
    return any(f"{name.removesuffix('weight')}bias" in names for name in matrices)


def _overlap(run: Run) -> float | None:
    """Returns the fraction of the evaluation data that the model was trained on; None if that could not be checked."""
    if run.measure == "transfer":
        n_trained = run.info["data"].get("trained_rows")
        return None if n_trained is None else n_trained / run.summary["examples"]
    if run.measure != "evaluate":
        return 0.0
    share = run.summary.get("trained_share")
    return 0.0 if share is None and run.info["data"].get("text") == HELD_OUT else share


def _with_results(cohort: Cohort) -> Cohort:
    variants = []
    for variant in cohort.variants:
        if runs := {seeds: run for seeds, run in variant.runs.items() if has_result(run)}:
            variants.append(replace(variant, runs=runs))
    return replace(cohort, variants=tuple(variants))


def _in_suite(suite: Suite, observations: Sequence[Observation]) -> Iterator[Observation]:
    """Yields the observations of each task, and then yields them again as observations of the mean over the tasks."""
    for metric, of_metric in grouped(observations, lambda each: each.setup.metric).items():
        yield from (replace(each, setup=replace(each.setup, suite=suite)) for each in of_metric)
        tasks = tuple(dict.fromkeys(each.setup.task for each in of_metric))
        if len(tasks) < 2 or suite.kind == TRANSFER:
            continue
        mean = Setup(suite.name, metric, suite.kind, of_metric[0].setup.kind, tasks, suite)
        for each in of_metric:
            value = each.value
            if metric.name == "score" and each.run and each.status == "finished":
                value = 100 * task_score(each.run.summary)  # MNLI counts with both of its evaluation sets
            yield replace(each, setup=mean, task=each.setup.task, value=value)


def _on_validation_sets(observations: Sequence[Observation]) -> Iterator[Observation]:
    """Yields the pre-training runs' final losses on their named validation sets."""
    pretraining = [each for each in observations if each.setup.is_pretraining]
    for model, of_model in grouped(pretraining, lambda each: each.setup.model).items():
        suite = Suite(model, model, VALIDATION_SETS, None, TITLES[VALIDATION_SETS])
        runs = {each: each.run for each in of_model if each.run}
        for name in dict.fromkeys(
            name for run in runs.values() for name in run.info["data"].get("validation_sets", {})
        ):
            setup = Setup(model, LOSS, name, "validation", suite=suite)
            for each, run in runs.items():
                if each.status != "finished":
                    yield replace(each, setup=setup)
                elif name in run.summary.get("validation_sets", {}):
                    loss = run.summary["validation_sets"][name]["loss"]
                    text = {f"the text of the set {name}": run.info["data"]["validation_sets"][name]["hash"]}
                    status: Status = "diverged" if loss is None else "finished"
                    value = math.nan if loss is None else loss
                    yield replace(each, setup=setup, value=value, status=status, conditions={**each.conditions, **text})
