"""The rule that turns a confidence interval into a verdict, and the wording in which verdicts are shown."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:  # this imports scipy, which commands that only list runs do not need
    from actbench.analysis.estimates import Interval

# These are the values in JSON and CSV. People are shown the terms in WORDS: "level" means equivalent, and both
# "not shown" and "not supported" mean inconclusive.
Withheld = Literal["too few seeds", "runs failed", "no verdict", "not tested"]
Verdict = Literal["better", "worse", "lower", "higher", "level", "not shown"] | Withheld
ClaimVerdict = Literal["refuted", "not supported", "cannot be judged", "supported"]  # the worst first
Direction = Literal["lower", "higher"]

ENOUGH_PAIRS = 6  # the minimum for a permutation test to reach significance at 5%: 2 / 2**6 = 0.031
MARGIN = 0.005  # nats, or 0.5% in perplexity: about the smallest gain that persists in published long runs
EARLY_GAIN_CAVEAT = "An early gain may fade: only a comparison of two training lengths shows whether it persists."
SIGNIFICANT: tuple[Verdict, ...] = ("better", "worse", "lower", "higher")
WORDS = {"level": "equivalent", "not shown": "inconclusive", "not supported": "inconclusive"}


@dataclass(frozen=True, kw_only=True)
class Policy:
    """The criteria for a verdict. Without a `margin`, no difference is judged equivalent.

    `better` is None for a metric that has no better direction. With `allows_unpaired`, activations that share too
    few seeds are compared by Welch's test.
    """

    margin: float | None = MARGIN
    fewest_seeds: int = ENOUGH_PAIRS
    better: Direction | None = "lower"
    allows_unpaired: bool = False


def decide(interval: Interval | None, seeds: int, policy: Policy) -> Verdict:
    """Returns the verdict for a confidence interval that is already corrected for multiple comparisons.

    An interval that excludes zero gives "better" or "worse", however small the difference. An interval that includes
    zero and lies within the margin shows equivalence ("level"), by two one-sided tests (Schuirmann 1987). Any other
    interval is inconclusive ("not shown").
    """
    if seeds < policy.fewest_seeds:
        return "too few seeds"
    if interval is None:
        return "not shown"
    low, high = interval
    if low <= 0 <= high:
        return "level" if lies_within(interval, policy.margin) else "not shown"
    direction: Direction = "lower" if high < 0 else "higher"
    if policy.better is None:
        return direction
    return "better" if direction == policy.better else "worse"


def lies_within(interval: Interval | None, margin: float | None) -> bool:
    """Whether the whole interval lies within ± the margin."""
    return interval is not None and margin is not None and max(map(abs, interval)) < margin


def on_claim(verdict: Verdict) -> ClaimVerdict:
    """Converts a verdict on a difference into a verdict on the claim that the variant is better."""
    if verdict == "better":
        return "supported"
    if verdict == "worse":
        return "refuted"
    return "not supported" if verdict in ("level", "not shown") else "cannot be judged"


def in_words(verdict: str, is_below_margin: bool = False) -> str:
    """Returns the wording in which a verdict on a difference or on a claim is shown to people."""
    if is_below_margin and verdict in SIGNIFICANT:
        return f"{verdict} (by less than the margin)"
    return WORDS.get(verdict, verdict)
