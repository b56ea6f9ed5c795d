"""The one rule that turns a difference into a verdict, and the words that people read for it.

`try`, studies, claims and `actbench verdict` all call `decide`. They differ only in their `Policy`.
"""

from dataclasses import dataclass
from typing import Literal

from actbench.analysis.estimates import Interval

# These are the values in JSON and CSV. People read `in_words` of them.
Verdict = Literal["better", "worse", "level", "not shown", "too few seeds", "runs failed"]
ClaimVerdict = Literal["refuted", "not supported", "cannot be judged", "supported"]  # the worst first
Direction = Literal["lower", "higher"]

ENOUGH_PAIRS = 6  # the minimum for a permutation test to reach significance at 5 %: 2 / 2**6 = 0.031
MARGIN = 0.01  # nats, or 1 % of perplexity: losses that differ by less are level, unless a study says otherwise
LIMIT = "A lead may be a head start: only a comparison of two lengths shows whether it lasts."
UNTESTED = "not tested"  # in the place of a verdict: a pretrained checkpoint has no pre-training seeds
NO_VERDICT = "no verdict"  # likewise: the measure has failed its control

ON_CLAIM: dict[Verdict, ClaimVerdict] = {  # that one side is better
    "better": "supported",
    "worse": "refuted",
    "level": "refuted",
    "not shown": "not supported",
    "too few seeds": "cannot be judged",
    "runs failed": "cannot be judged",
}


@dataclass(frozen=True, kw_only=True)
class Policy:
    """What a verdict takes. Without a `margin`, no difference is level.

    The runs that survive a divergence may be the lucky ones, so they get a verdict only if it `judges_survivors`.
    """

    margin: float | None = None
    fewest_seeds: int = ENOUGH_PAIRS
    judges_survivors: bool = False
    better: Direction = "lower"


def decide(interval: Interval | None, seeds: int, policy: Policy, *, has_failures: bool = False) -> Verdict:
    """The verdict on a difference with this interval, which is already corrected for its family of tests.

    An interval within the margin is level even if it excludes zero. That is two one-sided tests (Schuirmann 1987),
    each at 2.5 % or less.
    """
    if has_failures and not policy.judges_survivors:
        return "runs failed"
    if seeds < policy.fewest_seeds:
        return "too few seeds"
    if interval is None:
        return "not shown"
    low, high = interval
    if policy.margin is not None and -policy.margin < low and high < policy.margin:
        return "level"
    if low <= 0 <= high:
        return "not shown"
    is_lower = high < 0
    return "better" if is_lower == (policy.better == "lower") else "worse"


def in_words(verdict: str) -> str:
    """A verdict on a difference or on a claim, as people read it."""
    return "inconclusive" if verdict in ("not shown", "not supported") else verdict
