"""The logic behind the advice of `actbench try`: whether an activation beats its baseline, and in which settings.

A trial is one invocation of `try`. A setting is one of the models that it trains, such as a larger size or one with
another optimiser. An activation's standing in a setting combines its unscaled ("as written") and scale-matched
comparisons into one verdict.

A significant gain that lies entirely within the margin has the verdict "better", as in every command, but the advice
does not recommend switching for it. tests/trial/test_advice.py simulates how often each conclusion is wrong, and
docs/statistics.md shows the numbers.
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
    "beats",  # better, unscaled and scale-matched
    "beats once scaled",  # better only when scale-matched
    "leads as written",  # better unscaled, and the gain is shown to disappear with scale matching
    # better, but its block has bias terms and the baseline's block has none. In a small model, the biases alone can
    # lower the loss as much as a good activation.
    "leads with biases",
    "small gain",  # better, unscaled and scale-matched, but the scale-matched gain is within the margin
    "weakened baseline",  # it does better against the scale-matched baseline than against the unscaled one
    "gain by scale",  # scale-matched, it beats the unscaled baseline, but so does the scale-matched baseline
    "level",  # equivalent: within the margin, whether or not the difference is significant
    "loses",
    "undecided",
    "disguise",  # it is the baseline up to rescaling
    "other size",  # its parameter count differs from the baseline's
    "no verdict",  # for another reason, which a difference's `caution` gives
    "too few pairs",
    "failed runs",
]
Trend = Literal["holds", "fades", "grows", "reverses", "varies", "level"]
OverallVerdict = Literal[
    "gain everywhere",
    "smaller gain remains",  # a gain in every setting, but smaller in some than in the first
    "undecided",
    "gain fades away",
    "gain somewhere",
    "lead by scale",  # a gain when unscaled, but not when scale-matched
    "gain by scale",
    "no gain",
]

NO_PAIR, RUNS_FAILED = "no pair", "runs failed"
VERDICTS = ("better", "level", "not shown", "worse")
WINS: tuple[ScaleVerdict, ...] = ("beats", "beats once scaled")
PLANNED_HALF_WIDTH = 1 / 3  # as a fraction of the margin; see `seeds_to_decide`
# An activation that trails the baseline by this many nats in the short runs is not expected to catch up. The
# slowest-starting activation that we know of recovers less than a third of this gap.
HOPELESS = 0.25
TUNING_ERROR = 0.002  # nats: roughly the loss error that remains after interpolating the learning rate in its grid
# A second bound on the tuning error, as a fraction of the standard deviation of a change between settings: noisier runs
# locate the best learning rate less well. The value was found by simulation.
TUNING_NOISE = 0.3


class Failures(NamedTuple):
    """The failed runs of an activation or of its baseline, at one scale."""

    label: str
    failed: int
    total: int
    diverged: bool  # whether all of the failed runs diverged
    only_as_written: bool  # only the unscaled activation failed, and there are scale-matched runs of it


@dataclass(frozen=True, kw_only=True)
class Evidence:
    """An activation's differences from the baseline in one model. Each is None if no pair of runs is finished.

    `as_written` compares the two unscaled, and `at_matched_scale` compares them with both scale-matched to GELU.
    `to_written_baseline` compares the scale-matched activation with the unscaled baseline.
    """

    setting: str  # what distinguishes this model from the trial's others, as in "with Muon"
    as_written: Difference | None
    at_matched_scale: Difference | None
    to_written_baseline: Difference | None  # the scale-matched activation minus the unscaled baseline
    matched_by_seed: Mapping[int, float]  # the paired differences behind `at_matched_scale`
    parameters_ratio: float | None = None  # the model's parameter count divided by the baseline's
    is_scale_tested: bool = True  # False if no scale-matched runs were planned for the activation or the baseline
    # the factor that converts nats per token to bits per byte on the validation data; None for token ID files
    bits_per_byte: float | None = None
    is_baseline: bool = False
    is_baseline_in_disguise: bool = False  # the activation equals the baseline up to rescaling
    caveat: str = ""  # why the activation's scale could not be fully matched
    baseline_caveat: str = ""
    has_extra_biases: bool = False
    failures: tuple[Failures, ...] = ()

    @property
    def rests_on_survivors(self) -> bool:
        """Whether failed runs rule out a recommendation at either scale, since the remaining pairs are biased.

        An activation that diverges only when unscaled can still be judged on its scale-matched runs.
        """
        return any(not (each.diverged and each.only_as_written) for each in self.failures)

    @property
    def is_matched_in_full(self) -> bool:
        """Whether both sides were fully scale-matched, so that their original scales do not affect the difference."""
        return not self.caveat and not self.baseline_caveat

    @property
    def is_used_scaled(self) -> bool:
        """Whether the activation beats the baseline only when scale-matched, and so should be used in that form."""
        return self.standing == "beats once scaled"

    @property
    def written_verdict(self) -> str:
        """The verdict on the unscaled activation."""
        if self.is_baseline:
            return "baseline"
        return _verdict(self.as_written, has_failures=bool(self.failures))

    @property
    def matched_verdict(self) -> str:
        """The verdict on the scale-matched activation."""
        if self.is_baseline or self.is_baseline_in_disguise:
            return "level"
        return _verdict(self.at_matched_scale, has_failures=self.rests_on_survivors)

    @property
    def written_effect(self) -> str:
        """`written_verdict`, but "level" (equivalent) for any difference within the margin. The advice uses this."""
        return _effect(self.written_verdict, self.as_written)

    @property
    def matched_effect(self) -> str:
        """`matched_verdict`, but "level" (equivalent) for any difference within the margin."""
        return _effect(self.matched_verdict, self.at_matched_scale)

    @property
    def why_no_verdict(self) -> str:
        """The reason why one of the comparisons is unfair; empty if all are fair."""
        differences = filter(None, (self.as_written, self.at_matched_scale, self.to_written_baseline))
        return next((each.caution for each in differences if each.withheld == "no verdict"), "")

    @property
    def standing(self) -> ScaleVerdict:
        """The combined verdict of the unscaled and the scale-matched comparisons.

        Scale matching can weaken a baseline. So a scale-matched activation wins only if it beats both the scale-matched
        baseline and the unscaled baseline.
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
            return self._standing_of_unscaled_gain()
        if matched == to_written == "better":
            return "beats once scaled"
        if matched == "worse":
            return "loses"
        if "not shown" in (matched, to_written):
            return "undecided"
        if matched == "level" and to_written == "better":
            return "gain by scale"
        return "weakened baseline" if matched == "better" or to_written == "worse" else "level"

    def _standing_of_unscaled_gain(self) -> ScaleVerdict:
        """Returns the combined verdict for an activation that is better when unscaled.

        The gain is attributed to scale only if the scale-matched comparison is conclusive too.
        """
        if self.matched_effect == "better":
            return "leads with biases" if self.has_extra_biases else "beats"
        if self.matched_effect == "not shown":
            return "undecided"
        if self.matched_verdict == "better" and not lies_below(self.as_written, self.at_matched_scale):
            return "small gain"
        return "leads as written"

    @property
    def needs_scale_test(self) -> bool:
        """Whether the unscaled activation differs from the baseline, and scale-matched runs are needed to say why."""
        if self.is_scale_tested or self.standing in ("failed runs", "other size", "no verdict", "disguise"):
            return False
        return self.written_effect in ("better", "worse", RUNS_FAILED)

    @property
    def is_hopeless(self) -> bool:
        """Whether the activation has failed, or is too far behind for longer training to help, at every scale tried."""
        if self.rests_on_survivors:
            return True
        return all(_lies_above(difference, HOPELESS) for difference in self._usable_forms)

    @property
    def rules_out_gain(self) -> bool:
        """Whether a gain above the margin is ruled out at every scale tried.

        If so, more seeds cannot lead to a recommendation: at most, they could show that the activation is worse.
        """
        return all(each is not None and _lies_above(each, -(each.margin or 0)) for each in self._usable_forms)

    @property
    def _usable_forms(self) -> list[Difference | None]:
        """The difference from the unscaled baseline, for each scale that was trained and did not diverge."""
        forms = [] if self.failures else [self.as_written]
        if self.is_scale_tested:
            forms.append(self.to_written_baseline)
        return forms

    @property
    def is_worth_a_larger_model(self) -> bool:
        """Whether to test the activation in a larger model.

        False if it is worse than the baseline both unscaled and scale-matched, or if it cannot get a verdict.
        """
        clearly_loses = self.standing == "loses" and self.written_effect in ("worse", RUNS_FAILED)
        is_unjudged = self.standing in ("failed runs", "other size", "no verdict", "leads with biases", "disguise")
        return not clearly_loses and not is_unjudged

    @property
    def new_seeds(self) -> int | None:
        """How many new seeds would settle an inconclusive result.

        None if the result is conclusive, or if no number of seeds would settle it.
        """
        if not self.is_scale_tested:
            return seeds_to_decide(self.as_written)
        numbers = map(seeds_to_decide, (self.at_matched_scale, self.to_written_baseline))
        return max(filter(None, numbers), default=None)

    @property
    def loses_by_scale(self) -> bool:
        """Whether the scale-matched confidence interval lies entirely below the unscaled one."""
        return lies_below(self.at_matched_scale, self.as_written)


def lies_below(lower: Difference | None, upper: Difference | None) -> bool:
    """Whether the confidence interval of `lower` lies entirely below that of `upper`."""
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
    """Returns how many new seeds would settle an inconclusive result, whatever the true effect.

    Returns None if the result is conclusive, or if no number of seeds would settle it.

    A second trial is a second chance of a false positive, even on new seeds. So the number is chosen to give a
    confidence interval much narrower than the margin. A difference that is significant by chance is then nearly always
    too small to be recommended.
    """
    if difference is None or difference.loss_verdict != "not shown" or not difference.sd or not difference.margin:
        return None
    sd, tests, planned = difference.sd, difference.tests, PLANNED_HALF_WIDTH * difference.margin
    numbers = range(difference.pairs, MAX_SEEDS + 1)
    index = bisect_left(numbers, True, key=lambda seeds: half_width(sd, seeds, tests) <= planned)
    return numbers[index] if index < len(numbers) else None


class TrendOverSettings(NamedTuple):
    """How a difference changes across settings, and in which settings. `trend` is None if that is inconclusive."""

    trend: Trend | None
    where: Sequence[str] = ()


def course(settings: Sequence[Evidence], sizes: Sequence[int] = ()) -> TrendOverSettings:
    """Returns how the scale-matched difference in the first setting changes in the other settings.

    Every setting must have a verdict. If the settings are models of the given `sizes`, the difference counts as changed
    if and only if its slope over the sizes is significant. Every kind of trend must be shown by a significant test, so
    noisy runs give None instead of a default trend.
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
    # A claim about every setting needs no correction (intersection-union test): a false claim must pass the test in a
    # setting where it is untrue.
    if verdicts == {"worse"} or wins_everywhere(settings):
        return TrendOverSettings("grows", list(changes)) if changes else TrendOverSettings("holds")
    return TrendOverSettings("varies", list(changes)) if changes else TrendOverSettings(None)


def outlook(settings: Sequence[Evidence], trend: Trend | None) -> OverallVerdict:
    """Returns the overall recommendation on the activation, given its results in all settings and their `trend`."""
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
    """Returns the scale-matched verdicts that remain significant after Holm's correction over the settings."""
    p_values = holm([each.at_matched_scale.holm_p if each.at_matched_scale else None for each in settings])
    verdicts = set()
    for each, p in zip(settings, p_values, strict=True):
        if p is not None and p <= 1 - CONFIDENCE:
            verdicts.add(each.matched_effect)
    return verdicts


def _change_over_sizes(settings: Sequence[Evidence], sizes: Sequence[int]) -> dict[str, float]:
    """Returns {setting of the largest model: slope over sizes} if the slope is significant, and else {}."""
    differences = {}
    for each, size in zip(settings, sizes, strict=True):
        differences[size] = {seed: (each.bits_per_byte or 1.0) * value for seed, value in each.matched_by_seed.items()}
    slope = slope_over_sizes(differences)
    return {settings[-1].setting: slope.estimate.mean} if slope and slope.verdict in SIGNIFICANT else {}


def _changes(settings: Sequence[Evidence]) -> dict[str, float]:
    """Returns each setting's change in the difference relative to the first setting, if it is significant.

    The settings share their seeds, so a change is paired by seed too. The changes are one family for Holm's correction.
    An error in the tuned learning rates affects every seed alike, so a change counts only if its whole confidence
    interval lies beyond the size of that error.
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
