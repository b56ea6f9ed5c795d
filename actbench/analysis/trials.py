"""The tests behind the advice of `actbench try`: whether a function beats its baseline, and whether that holds.

A gain that is wholly below the margin is "better" here as everywhere, but it is no reason to change one's activation.
tests/trial/test_advice.py simulates how often each is wrong; docs/statistics.md shows the numbers.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from actbench.analysis.estimates import CONFIDENCE, holm, pair_up
from actbench.analysis.observations import sizes_differ
from actbench.analysis.scaling import slope_over_sizes
from actbench.analysis.statistics import MAX_SEEDS, Difference, corrected, half_width, t_test
from actbench.analysis.verdicts import SIGNIFICANT, Policy

ScaleVerdict = Literal[
    "beats",
    "beats once scaled",
    "leads as written",  # and is shown to lose that lead at GELU's scale
    "leads with biases",  # which only its block has; in a small model they can gain as much as a good activation
    "small gain",  # at both scales, but at GELU's it is within the margin
    "weakened baseline",  # it does better against the rescaled baseline than against the one that is in use
    "gain by scale",  # rescaled, it beats the baseline as written, but the rescaled baseline does as well
    "level",  # within the margin, whether or not the difference is significant
    "loses",
    "undecided",
    "disguise",
    "other size",
    "no verdict",  # for another reason, which a difference's `caution` gives
    "too few pairs",
    "failed runs",
]
Trend = Literal["holds", "fades", "grows", "reverses", "varies", "level"]
OverallVerdict = Literal[
    "gain everywhere",
    "smaller gain remains",  # in every setting, though it fades
    "undecided",
    "gain fades away",
    "gain somewhere",
    "lead by scale",  # as written, and not at GELU's scale
    "gain by scale",
    "no gain",
]

NO_PAIR, RUNS_FAILED = "no pair", "runs failed"
VERDICTS = ("better", "level", "not shown", "worse")
WINS: tuple[ScaleVerdict, ...] = ("beats", "beats once scaled")
PLANNED_HALF_WIDTH = 1 / 3  # of the margin; see `seeds_to_decide`
HOPELESS = 0.25  # nats behind at the first look; the slowest starter that we know catches up less than a third of it
TUNING_ERROR = 0.002  # nats: about what is left of the error in the learning rates, at the vertex of their grids
TUNING_NOISE = 0.3  # of a change's standard deviation: noisier runs locate the vertex less well. Found by simulation


class Failures(NamedTuple):
    """The failed runs of an activation or of its baseline, at one scale."""

    label: str
    failed: int
    total: int
    diverged: bool  # all of them
    only_as_written: bool  # they are the activation's, and other runs show it at GELU's scale


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """An activation's differences to the baseline in one model. Each is None where no pair of runs is finished."""

    setting: str  # what sets this model apart in its trial, as in "with Muon"
    as_written: Difference | None
    at_matched_scale: Difference | None
    to_written_baseline: Difference | None  # the activation at GELU's scale, minus the baseline as it is written
    matched_by_seed: Mapping[int, float]  # the pairs of `at_matched_scale`
    parameters_ratio: float | None = None  # its model's parameters over the baseline's
    is_scale_tested: bool = True  # False if it or the baseline was not to be trained at GELU's scale
    bits_per_byte: float | None = None  # that one nat per token is on its held-out text; None for files of token ids
    is_baseline: bool = False
    is_baseline_in_disguise: bool = False  # at GELU's scale, it and the baseline are the same function
    caveat: str = ""  # where the rule of matching does not apply
    baseline_caveat: str = ""
    has_extra_biases: bool = False
    failures: tuple[Failures, ...] = ()

    @property
    def rests_on_survivors(self) -> bool:
        """Whether failed runs leave no form of it to recommend. The pairs that survive are the lucky ones.

        A function that diverges only as it is written can still be judged at GELU's scale.
        """
        return any(not (each.diverged and each.only_as_written) for each in self.failures)

    @property
    def is_matched_in_full(self) -> bool:
        """Whether the difference at GELU's scale is free of the constants that either side was written with."""
        return not self.caveat and not self.baseline_caveat

    @property
    def is_used_scaled(self) -> bool:
        """Whether it beats the baseline only at GELU's scale, so that it should be used in that form."""
        return self.standing == "beats once scaled"

    @property
    def written_verdict(self) -> str:
        """The verdict on the activation as it is written."""
        if self.is_baseline:
            return "baseline"
        return _verdict(self.as_written, has_failures=bool(self.failures))

    @property
    def matched_verdict(self) -> str:
        """The verdict at GELU's scale."""
        if self.is_baseline or self.is_baseline_in_disguise:
            return "level"
        return _verdict(self.at_matched_scale, has_failures=self.rests_on_survivors)

    @property
    def written_effect(self) -> str:
        """`written_verdict`, but "level" for any difference within the margin. The advice follows this."""
        return _effect(self.written_verdict, self.as_written)

    @property
    def matched_effect(self) -> str:
        """Likewise for `matched_verdict`."""
        return _effect(self.matched_verdict, self.at_matched_scale)

    @property
    def why_no_verdict(self) -> str:
        """What makes one of its comparisons unfair; empty if nothing does."""
        differences = filter(None, (self.as_written, self.at_matched_scale, self.to_written_baseline))
        return next((each.caution for each in differences if each.withheld == "no verdict"), "")

    @property
    def standing(self) -> ScaleVerdict:
        """What the differences show together.

        Rescaling can weaken a baseline, so to beat it takes two wins: at GELU's scale, and over it as it is written.
        """
        matched = self.matched_effect
        to_written = _effect(_verdict(self.to_written_baseline), self.to_written_baseline)
        if self.rests_on_survivors:
            return "failed runs"
        if sizes_differ(self.parameters_ratio):
            return "other size"
        if self.is_baseline_in_disguise:
            return "disguise"
        if self.why_no_verdict:
            return "no verdict"
        if not self.is_scale_tested and self.written_effect in ("level", "not shown"):
            return "level" if self.written_effect == "level" else "undecided"
        if matched not in VERDICTS or to_written not in VERDICTS:
            return "too few pairs"
        if self.written_effect == "better":
            return self._standing_of_lead()
        if matched == to_written == "better":
            return "beats once scaled"
        if matched == "worse":
            return "loses"
        if "not shown" in (matched, to_written):
            return "undecided"
        if matched == "level" and to_written == "better":
            return "gain by scale"
        return "weakened baseline" if matched == "better" or to_written == "worse" else "level"

    def _standing_of_lead(self) -> ScaleVerdict:
        """What GELU's scale makes of a function that is better as written. To blame its scale takes a verdict too."""
        if self.matched_effect == "better":
            return "leads with biases" if self.has_extra_biases else "beats"
        if self.matched_effect == "not shown":
            return "undecided"
        if self.matched_verdict == "better" and not lies_below(self.as_written, self.at_matched_scale):
            return "small gain"
        return "leads as written"

    @property
    def needs_scale_test(self) -> bool:
        """Whether it differs from the baseline as written, and only runs at GELU's scale can tell why."""
        if self.is_scale_tested or self.standing in ("failed runs", "other size", "no verdict", "disguise"):
            return False
        return self.written_effect in ("better", "worse", RUNS_FAILED)

    @property
    def is_hopeless(self) -> bool:
        """Whether each form of it that was trained has failed, or is too far behind for more training to help."""
        if self.rests_on_survivors:
            return True
        return all(_lies_above(difference, HOPELESS) for difference in self._usable_forms)

    @property
    def rules_out_gain(self) -> bool:
        """Whether no form of it that was trained can gain more than the margin. More seeds could only show a loss."""
        return all(each is not None and _lies_above(each, -(each.margin or 0)) for each in self._usable_forms)

    @property
    def _usable_forms(self) -> list[Difference | None]:
        """The difference to the baseline as it is written, of each form that was trained and has not diverged."""
        forms = [] if self.failures else [self.as_written]
        if self.is_scale_tested:
            forms.append(self.to_written_baseline)
        return forms

    @property
    def is_worth_a_larger_model(self) -> bool:
        """It is not if it loses at both scales, or if it can get no verdict."""
        clearly_loses = self.standing == "loses" and self.written_effect in ("worse", RUNS_FAILED)
        is_unjudged = self.standing in ("failed runs", "other size", "no verdict", "leads with biases", "disguise")
        return not clearly_loses and not is_unjudged

    @property
    def new_seeds(self) -> int | None:
        """How many new seeds would decide what is inconclusive; None if nothing is, or if no number would."""
        if not self.is_scale_tested:
            return seeds_to_decide(self.as_written)
        numbers = map(seeds_to_decide, (self.at_matched_scale, self.to_written_baseline))
        return max(filter(None, numbers), default=None)

    @property
    def loses_by_scale(self) -> bool:
        """Whether its interval at GELU's scale lies wholly below the one as written."""
        return lies_below(self.at_matched_scale, self.as_written)


def lies_below(lower: Difference | None, upper: Difference | None) -> bool:
    """Whether the first interval ends before the second begins."""
    if not (lower and lower.interval and upper and upper.interval):
        return False
    return lower.interval[1] < upper.interval[0]


def _lies_above(difference: Difference | None, bound: float) -> bool:
    return difference is not None and difference.interval is not None and difference.interval[0] > bound


def _verdict(difference: Difference | None, *, has_failures: bool = False) -> str:
    if difference is None or difference.mean is None:
        return RUNS_FAILED if has_failures else NO_PAIR
    return difference.verdict(Policy(margin=difference.margin), has_failures=has_failures)


def _effect(verdict: str, difference: Difference | None) -> str:
    is_negligible = verdict in ("better", "worse") and difference is not None and difference.is_within_margin
    return "level" if is_negligible else verdict


def seeds_to_decide(difference: Difference | None) -> int | None:
    """How many new seeds would decide a result that is inconclusive, whatever its true size; None if no number would.

    A second trial is a second chance of a false verdict, even on new seeds. So it is planned for an interval well
    within the margin: a difference that is significant by luck is then nearly always too small to be recommended.
    """
    if difference is None or difference.loss_verdict != "not shown" or not difference.sd or not difference.margin:
        return None
    sd, tests, planned = difference.sd, difference.tests, PLANNED_HALF_WIDTH * difference.margin
    numbers = range(difference.pairs, MAX_SEEDS + 1)
    index = bisect_left(numbers, True, key=lambda seeds: half_width(sd, seeds, tests) <= planned)
    return numbers[index] if index < len(numbers) else None


class TrendOverSettings(NamedTuple):
    """What becomes of a difference over settings, and in which of them it changes. No trend if that is undecided."""

    trend: Trend | None
    where: Sequence[str] = ()


def course(settings: Sequence[Evidence], sizes: Sequence[int] = ()) -> TrendOverSettings:
    """What the other settings do to the difference at GELU's scale in the first one. Each needs a verdict.

    If the settings are models of these `sizes`, the difference changes exactly if its slope over them is significant.
    Every trend must be shown by a test: none is what remains when the runs are too noisy for the others.
    """
    first = settings[0]
    verdicts = {each.matched_effect for each in settings}
    if verdicts == {"level"}:
        return TrendOverSettings("level")
    if {"better", "worse"} <= _verdicts_anywhere(settings):
        return TrendOverSettings("reverses")
    changes = _change_over_sizes(settings, sizes) if sizes else _changes(settings)
    sign = {"better": -1, "worse": +1}.get(first.matched_effect, 0)
    smaller = [setting for setting, change in changes.items() if sign * change < 0]
    if smaller:
        return TrendOverSettings("fades", smaller)
    # A claim about every setting needs no correction: to be wrong, it must pass the test where it is untrue.
    if verdicts == {"worse"} or wins_everywhere(settings):
        return TrendOverSettings("grows", list(changes)) if changes else TrendOverSettings("holds")
    return TrendOverSettings("varies", list(changes)) if changes else TrendOverSettings(None)


def outlook(settings: Sequence[Evidence], trend: Trend | None) -> OverallVerdict:
    """What the settings and their `trend` mean for someone who thinks of using the activation."""
    if wins_everywhere(settings):
        return "smaller gain remains" if trend == "fades" else "gain everywhere"
    is_undecided = any(each.standing == "undecided" for each in settings)
    if trend is None and is_undecided:
        return "undecided"
    if trend == "fades" and settings[0].standing in WINS:
        return "gain fades away"
    if any(each.standing in WINS for each in settings):
        return "gain somewhere"
    if any(each.standing == "leads as written" for each in settings):
        return "lead by scale"
    if any(each.standing == "gain by scale" for each in settings):
        return "gain by scale"
    return "undecided" if is_undecided else "no gain"


def wins_everywhere(settings: Sequence[Evidence]) -> bool:
    """Whether the activation beats the baseline in every setting."""
    return all(each.standing in WINS for each in settings)


def _verdicts_anywhere(settings: Sequence[Evidence]) -> set[str]:
    """The verdicts that stand once they are corrected for the number of settings, each of which may be lucky."""
    p_values = holm([each.at_matched_scale.holm_p if each.at_matched_scale else None for each in settings])
    verdicts = set()
    for each, p in zip(settings, p_values, strict=True):
        if p is not None and p <= 1 - CONFIDENCE:
            verdicts.add(each.matched_effect)
    return verdicts


def _change_over_sizes(settings: Sequence[Evidence], sizes: Sequence[int]) -> dict[str, float]:
    """The slope, under the name of the largest model, if it is significant."""
    differences = {}
    for each, size in zip(settings, sizes, strict=True):
        differences[size] = {seed: (each.bits_per_byte or 1.0) * value for seed, value in each.matched_by_seed.items()}
    slope = slope_over_sizes(differences)
    return {settings[-1].setting: slope.estimate.mean} if slope and slope.verdict in SIGNIFICANT else {}


def _changes(settings: Sequence[Evidence]) -> dict[str, float]:
    """By how much each setting changes the first one's difference, where that is significant.

    The settings share their seeds, so a change is paired by seed too. The changes are one family of tests.
    Every seed inherits the error of the tuned rates, so an interval must stay clear of that too.
    """
    first, *others = settings
    tests = []
    for other in others:
        tests.append(t_test(pair_up(other.matched_by_seed, first.matched_by_seed).values()))
    changes = {}
    for other, change in zip(others, corrected(tests), strict=True):
        if not change.is_significant or change.mean is None or change.interval is None:
            continue
        if min(map(abs, change.interval)) > max(TUNING_ERROR, TUNING_NOISE * (change.sd or 0)):
            changes[other.setting] = change.mean
    return changes
