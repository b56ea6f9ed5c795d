"""What `actbench try` concludes from an activation's two comparisons with the baseline: unscaled and scale-matched.

A significant gain that lies entirely within the margin has the verdict "better", as in every command, but is no reason
to switch. tests/trial/test_advice.py simulates how often the conclusion is wrong, and docs/statistics.md shows that.
"""

from bisect import bisect_left

from actbench.analysis.rows import Comparison
from actbench.analysis.statistics import MAX_SEEDS, half_width

PLANNED_HALF_WIDTH = 1 / 3  # as a fraction of the margin; see `seeds_to_decide`
# An activation that trails the baseline by this many nats in the short runs is not expected to catch up. The
# slowest-starting activation that we know of recovers less than a third of this gap.
HOPELESS = 0.25


def deciding(unscaled: Comparison, matched: Comparison, is_baseline_rescaled: bool) -> Comparison:
    """Returns the comparison whose verdict stands: the scale-matched one, because it shows the effect of the shape.

    If scale matching has changed the baseline, it may have weakened it. The less favourable comparison then stands.
    """
    return min(matched, unscaled, key=_favour) if is_baseline_rescaled else matched


def _favour(comparison: Comparison) -> int:
    """Ranks a comparison by how well the activation does in it. One without a verdict is the lowest."""
    verdict = "level" if comparison.is_below_margin else comparison.verdict
    return {"worse": 1, "not shown": 2, "level": 3, "better": 4}.get(verdict, 0)


def is_gain(comparison: Comparison) -> bool:
    """Whether the activation is better, and possibly by more than the margin."""
    return comparison.verdict == "better" and not comparison.is_below_margin


def is_loss(comparison: Comparison) -> bool:
    """Whether the activation is worse, and possibly by more than the margin."""
    return comparison.verdict == "worse" and not comparison.is_below_margin


def needs_scale_matching(unscaled: Comparison) -> bool:
    """Whether the activation differs from the baseline or has failed, so that its scale may be the cause."""
    return is_gain(unscaled) or is_loss(unscaled) or unscaled.verdict == "runs failed"


def is_hopeless(short: Comparison) -> bool:
    """Whether the activation has failed in the short runs, or is too far behind for longer training to help."""
    return short.verdict == "runs failed" or (short.interval is not None and short.interval[0] > HOPELESS)


def seeds_to_decide(comparison: Comparison) -> int | None:
    """Returns how many new seeds would settle an inconclusive comparison, whatever the true effect.

    Returns None if it is conclusive, if it already rules out a gain beyond the margin, or if too many are needed.

    A second trial is a second chance of a false positive, even on new seeds. So the number is chosen to give a
    confidence interval much narrower than the margin. A difference that is significant by chance is then nearly always
    too small to be recommended.
    """
    sd, margin, interval = comparison.sd, comparison.margin, comparison.interval
    if comparison.verdict != "not shown" or not sd or not margin or not interval or interval[0] > -margin:
        return None
    numbers, planned = range(comparison.pairs, MAX_SEEDS + 1), PLANNED_HALF_WIDTH * margin
    index = bisect_left(numbers, True, key=lambda seeds: half_width(sd, seeds, comparison.tests) <= planned)
    return numbers[index] if index < len(numbers) else None
