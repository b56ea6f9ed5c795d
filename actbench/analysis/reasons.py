"""The reasons for which a comparison gets no verdict. Every command applies all of them.

Each function takes a tested comparison, and returns a clause that says what is wrong, or "" if nothing is.
"""

import math
from collections.abc import Callable, Iterable
from statistics import fmean

from actbench.analysis.rows import Budget, Comparison, Observation, finished
from actbench.analysis.verdicts import FEWEST_SEEDS, MARGIN, Withheld
from actbench.config.corpus import MAX_OVERLAP_FRACTION

SIZE_TOLERANCE = 0.01  # parameter counts within this fraction count as matched
# The relative tolerance on tokens, steps or epochs. It is tight, because 1% more training can lower the loss as much as
# a good activation does.
LENGTH_TOLERANCE = 0.002
TIME_TOLERANCE = 0.02  # looser, because a time budget ends only after a whole step
MAX_LOSS_GAP = 1.0  # nats between validation and training loss; a larger gap means that the corpus is memorised
FAILURES = {"diverged": "diverged", "crashed": "crashed", "leaked": "is discredited by a leak of future tokens"}


def why_no_verdict(comparison: Comparison) -> tuple[Withheld, str] | None:
    """Returns the first reason that applies, with the word that is shown in place of a verdict."""
    for word, check in REASONS:
        if reason := check(comparison):
            return word, reason
    return None


def sizes_differ(parameters_ratio: float | None) -> bool:
    """Whether two models differ so much in size that their results may differ for that reason."""
    return parameters_ratio is not None and abs(parameters_ratio - 1) > SIZE_TOLERANCE


def failed_runs(comparison: Comparison) -> str:
    clauses = []
    for side in (comparison.observations, comparison.baseline_observations):
        n_seeds = len({each.seed for each in side})
        for status, verb in FAILURES.items():
            if failed := {each.seed for each in side if each.status == status}:
                clauses.append(f"{side[0].activation} {verb} on {len(failed)} of {n_seeds} seeds")
    return f"{' and '.join(clauses)}, so the remaining runs may be a biased sample" if clauses else ""


def failed_control(comparison: Comparison) -> str:
    """Two activations differ by far less than a model and its control, so the metric must at least detect that."""
    control = comparison.control
    if control is None or detects(control):
        return ""
    return f"the metric does not distinguish the baseline from its control, {control.activation}"


def detects(control: Comparison) -> bool:
    """Whether a control is significantly worse or, if the metric has no better direction, significantly different."""
    if control.interval is None or control.test == "one model":
        return False
    low, high = control.interval
    better = control.setup.metric.better
    return (low > 0 and better != "higher") or (high < 0 and better != "lower")


def constant_answers(comparison: Comparison) -> str:
    for each in _both_sides(comparison):
        if each.is_constant:
            task = each.task or each.setup.task
            return f"on {task}, a run of {each.activation} predicts the same answer for every example"
    return ""


def trained_on_evaluation_data(comparison: Comparison) -> str:
    for each in _both_sides(comparison):
        if each.overlap is None:
            return f"whether {each.activation} was trained on the evaluation data could not be checked"
        if each.overlap > MAX_OVERLAP_FRACTION:
            return f"a run of {each.activation} was trained on {each.overlap:.0%} of the evaluation data"
    return ""


def outdated_runs(comparison: Comparison) -> str:
    for each in _both_sides(comparison):
        if each.outdated:
            trained = f"an earlier version of actbench trained {each.activation} with {each.outdated}"
            return f"{trained}, so it must be trained again"
    return ""


def unequal_sizes(comparison: Comparison) -> str:
    size, baseline_size = (_mean(each.parameters for each in side) for side in _sides(comparison))
    if not size or not baseline_size or not sizes_differ(size / baseline_size):
        return ""
    excess = size / baseline_size - 1
    amount = f"{abs(excess):.1%} {'more' if excess > 0 else 'fewer'} parameters"
    return f"the model with {comparison.activation} has {amount} than the one with {comparison.against}"


def unequal_budgets(comparison: Comparison) -> str:
    """The sides must match in training time, or in the most exact unit of length that both recorded."""
    known = {}
    for unit in Budget._fields:
        spent, baseline_spent = (_mean(getattr(each.budget, unit) for each in side) for side in _sides(comparison))
        if spent and baseline_spent:
            known[unit] = spent, baseline_spent
    seconds = known.pop("seconds", None)
    are_all_timed = all(each.budget.seconds for each in _both_sides(comparison))
    if not known or (seconds and are_all_timed and math.isclose(*seconds, rel_tol=TIME_TOLERANCE)):
        return ""
    unit, (spent, baseline_spent) = next(iter(known.items()))
    off_by_one = 1 if unit == "steps" else 0  # some trainers count from zero
    if math.isclose(spent, baseline_spent, rel_tol=LENGTH_TOLERANCE, abs_tol=off_by_one):
        return ""
    lengths = f"{round(spent, 1):,.12g} {unit} against {round(baseline_spent, 1):,.12g}"
    return f"the budgets are unequal: {lengths}. A verdict needs equal {unit} or equal training time"


def unequal_conditions(comparison: Comparison) -> str:
    observations = _both_sides(comparison)
    for name in dict.fromkeys(name for each in observations for name in each.conditions):
        if len({each.conditions.get(name) for each in observations}) > 1:
            return f"the runs also differ in {name}"
    return ""


def gain_from_biases(comparison: Comparison) -> str:
    """In a small model, bias terms alone can lower the loss as much as a good activation does."""
    side, baseline = _sides(comparison)
    has_extra_biases = any(each.has_biases for each in side) and any(each.has_biases is False for each in baseline)
    sign = {"lower": -1, "higher": +1, None: 0}[comparison.setup.metric.better]
    if not has_extra_biases or sign * (comparison.mean or 0) <= 0:
        return ""
    return (
        f"the block of {comparison.activation} has biases and that of {comparison.against} has none, which may explain "
        "its gain. Build its layers with bias=False, or compare it with a block that has biases"
    )


def overfitted(comparison: Comparison) -> str:
    """Once runs overfit, the activation that memorises the corpus more slowly has the lower validation loss."""
    for side in filter(None, _sides(comparison)):
        rise, gap = fmean(each.loss_rise for each in side), fmean(each.loss_gap for each in side)
        if math.isnan(rise):
            return f"whether {side[0].activation} overfits could not be checked, because a run's log is damaged"
        if rise > MARGIN:
            sign = f"{rise:.2g} nats above its lowest value"
        elif gap > MAX_LOSS_GAP:
            sign = f"{gap:.2g} nats above its training loss"
        else:
            continue
        return f"{side[0].activation} overfits: its validation loss ends {sign}. Use a larger corpus or fewer steps"
    return ""


def lr_at_edge_of_grid(comparison: Comparison) -> str:
    """At too low a learning rate, the activation that learns sooner wins, even if it would lose once both are tuned."""
    for each in _both_sides(comparison):
        if each.lr_at_edge is not None:
            key, lr = each.lr_at_edge
            best = f"the best learning rate of {each.activation}, {lr:g}, is at the edge of its grid"
            return f"{best}. Add values of {key} beyond it"
    return ""


def one_pretrained_model(comparison: Comparison) -> str:
    if comparison.test != "one model":
        return ""
    return "each side has one pre-trained model, so the interval is over fine-tuning seeds and holds for it alone"


def seeds_to_come(comparison: Comparison) -> str:
    """Testing again after every new seed would find a difference where there is none."""
    if comparison.pairs >= comparison.planned_seeds:
        return ""
    return f"only {comparison.pairs} of its {comparison.planned_seeds} planned seeds are finished"


def too_few_seeds(comparison: Comparison) -> str:
    if min(comparison.n_seeds) >= FEWEST_SEEDS:
        return ""
    unit = "on each side" if comparison.test == "welch" else "paired"
    return f"too few seeds ({min(comparison.n_seeds)} {unit}, {FEWEST_SEEDS} needed)"


REASONS: tuple[tuple[Withheld, Callable[[Comparison], str]], ...] = (
    ("runs failed", failed_runs),
    ("no verdict", failed_control),
    ("no verdict", constant_answers),
    ("no verdict", outdated_runs),
    ("no verdict", unequal_sizes),
    ("no verdict", unequal_budgets),
    ("no verdict", unequal_conditions),
    ("not tested", one_pretrained_model),
    ("no verdict", trained_on_evaluation_data),
    ("no verdict", gain_from_biases),
    ("no verdict", overfitted),
    ("no verdict", lr_at_edge_of_grid),
    ("too few seeds", seeds_to_come),
    ("too few seeds", too_few_seeds),
)


def _sides(comparison: Comparison) -> tuple[list[Observation], list[Observation]]:
    """Returns the observations that the test used: the activation's, and the baseline's."""

    def used(side: Iterable[Observation]) -> list[Observation]:
        return [each for each in finished(side) if comparison.test != "paired" or each.seed in comparison.by_seed]

    return used(comparison.observations), used(comparison.baseline_observations)


def _both_sides(comparison: Comparison) -> list[Observation]:
    side, baseline = _sides(comparison)
    return side + baseline


def _mean(values: Iterable[float | None]) -> float | None:
    """The mean of the known values; None if there is none."""
    known = [value for value in values if value is not None]
    return fmean(known) if known else None
