"""Turns logged runs into observations, and compares each variant with the baseline.

A *variant* is one of the alternatives being compared, such as an activation.
"""

from collections.abc import Mapping

from actbench.analysis.cohorts import grouped
from actbench.analysis.compare import compare
from actbench.analysis.rows import Budget, Comparison, Metric, Observation, Setup
from actbench.analysis.verdicts import Direction
from actbench.errors import BadInput, Problem
from actbench.verdict.runs import LoggedRun

LOWER = {"loss", "bpb", "bpc", "nll", "ppl", "perplexity", "error", "wer", "mse", "mae", "time", "runtime", "seconds"}
HIGHER = {"acc", "accuracy", "f1", "score", "core", "hellaswag", "bleu", "auc", "reward", "correlation", "match"}


def metric_named(name: str, better: Direction | None) -> Metric:
    """Returns the metric, and infers from its name which direction is better unless `better` is given.

    Raises BadInput if the name does not determine the direction.
    """
    words = set(name.split("_"))
    if better is None:
        if bool(words & LOWER) == bool(words & HIGHER):
            hint = "add --better higher or --better lower"
            raise BadInput(Problem(f"is a higher or a lower {name} better?", hint=hint))
        better = "lower" if words & LOWER else "higher"
    is_in_nats = better == "lower" and bool(words & {"loss", "nll"})
    return Metric(name, better, "nats" if is_in_nats else "")


def observation_of(run: LoggedRun, metric: Metric) -> Observation:
    """Returns the run's row. If its seed is unknown, its source serves as a unique seed."""
    # Within one epoch, a rise in the validation loss is noise and not overfitting.
    may_overfit = metric.unit == "nats" and (run.epoch or 0) > 1
    return Observation(
        setup=Setup(run.model, metric),
        activation=run.variant,
        seed=run.seed or run.source,
        value=run.value,
        status=run.failure or "finished",
        budget=Budget(run.tokens, run.step, run.epoch, run.n_validations, run.seconds),
        parameters=run.parameters,
        loss_rise=max(0.0, run.value - run.lowest) if may_overfit else 0.0,
    )


def compare_logged(runs: Mapping[Observation, LoggedRun], baseline: str, margin: float) -> list[Comparison]:
    """Compares each model's variants with its baseline. Sets `fault` on every run that no test can use."""
    sides = grouped(runs, lambda each: (each.setup, each.activation))
    planned = []
    for (setup, variant), (first, *_) in sides.items():
        if variant != baseline and (setup, baseline) in sides:
            planned.append(Comparison(setup, variant, baseline, family=setup.model.removesuffix(runs[first].task)))
    comparisons = compare(runs, planned, margin, allows_unpaired=True)

    tested = [each for each in comparisons if each.mean is not None]
    used = set()
    for each in tested:
        both = (*each.observations, *each.baseline_observations)
        used |= {observation for observation in both if each.test == "welch" or observation.seed in each.by_seed}
    for observation, run in runs.items():
        if run.fault or observation in used:
            continue
        if any(each.setup == observation.setup for each in tested):
            run.fault = "it has no paired run with the same seed"
        elif run.model:
            run.fault = f"{run.model} does not have both {baseline} and another variant"
    return comparisons
