"""The rule that turns a confidence interval into a verdict, and the wording in which verdicts are shown."""

from typing import Literal

from actbench.analysis.estimates import Interval

# These are the values in JSON and CSV. People are shown the terms in WORDS: "level" means equivalent, and both
# "not shown" and "not supported" mean inconclusive.
Withheld = Literal["too few seeds", "runs failed", "no verdict", "not tested"]
Verdict = Literal["better", "worse", "lower", "higher", "level", "not shown"] | Withheld
ClaimVerdict = Literal["refuted", "not supported", "cannot be judged", "supported"]  # the worst first
Direction = Literal["lower", "higher"]

FEWEST_SEEDS = 2  # the minimum for a verdict: a t-interval needs two values
DEFAULT_SEEDS = 6  # with fewer, an interval is wide, and relies on the differences being normally distributed
MARGIN = 0.005  # nats, or 0.5% in perplexity: about the smallest gain that persists in published long runs
LENGTH_CAVEAT = "A gain may fade with longer training."
SIGNIFICANT: tuple[Verdict, ...] = ("better", "worse", "lower", "higher")
WORDS = {"level": "equivalent", "not shown": "inconclusive", "not supported": "inconclusive"}


def verdict_on(interval: Interval | None, better: Direction | None, margin: float | None = None) -> Verdict:
    """Returns the verdict for a confidence interval that is already corrected for multiple comparisons.

    An interval that excludes zero gives "better" or "worse", however small the difference. An interval that includes
    zero and lies within the margin shows equivalence ("level"), by two one-sided tests (Schuirmann 1987). Any other
    interval is inconclusive ("not shown").
    """
    if interval is None:
        return "not shown"
    low, high = interval
    if low <= 0 <= high:
        return "level" if lies_within(interval, margin) else "not shown"
    direction: Direction = "lower" if high < 0 else "higher"
    if better is None:
        return direction
    return "better" if direction == better else "worse"


def lies_within(interval: Interval | None, margin: float | None) -> bool:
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
