"""The last lines of `actbench try`: what to do next with a function, and whether a difference holds."""

from collections.abc import Callable, Mapping, Sequence
from typing import Literal, NamedTuple

from actbench.analysis.statistics import ENOUGH_PAIRS, Difference
from actbench.report.numbers import join
from actbench.report.trial_result import BEST_FIRST, Result, seeds_to_decide

Trend = Literal["holds", "fades", "grows", "reverses"]
SHOWN = {"better", "worse"}


class Conclusion(NamedTuple):
    """What becomes of an activation's difference in the settings of a thorough trial; no trend if runs are missing."""

    trend: Trend | None
    sentence: str


def next_step(result: Result, baseline: str, thorough: str, with_seeds: Callable[[int], str]) -> str:
    """What to do with the activation. `thorough` is the command of a thorough trial; `with_seeds` gives this one's."""
    name, written, matched = result.label, result.written_verdict, result.matched_verdict
    if result.is_baseline_in_disguise:
        return f"{name} is {baseline} at another scale, so there is nothing new to test. Use {baseline}."
    if not {written, matched} <= set(BEST_FIRST):
        seeds = max(ENOUGH_PAIRS, result.loss.seeds)
        return f"{name} needs {ENOUGH_PAIRS} finished pairs for a verdict: {with_seeds(seeds)}"
    if matched == "better":
        keep = "Keep it" if written == "better" or not result.scaling else f"Keep it, but {result.scaling}"
        return f"{name} beats {baseline} at the same scale. {keep}, and see whether that holds: {thorough}"
    if written == "better":
        return f"{name}'s lead may be due to its scale alone. See whether it holds at each one's best rate: {thorough}"
    if matched == "level":
        how = f"; if you do, {result.scaling}" if result.scaling and written != "level" else ""
        return f"{name} gains nothing over {baseline} here. Use it only if it is cheaper or simpler{how}."
    if matched == "worse" and written == "worse":
        return f"{name} loses by its shape, not its scale. Change the function, or give it a second chance: {thorough}"
    if matched == "worse":
        return f"{name} shows no gain, and loses at GELU's scale. Use {baseline}, or change the function."
    seeds_needed = seeds_to_decide(result.at_matched_scale)
    if seeds_needed is None:
        return f"{name} is undecided, and more seeds would hardly change that. Train longer: {thorough}"
    return f"{name} is undecided. About {seeds_needed} seeds would tell: {with_seeds(seeds_needed)}"


def conclusion(results: Sequence[Result], baseline: str, n_settings: int) -> Conclusion:
    """Concludes from one activation's results in all settings of a thorough trial, the plain setting first.

    The trend is that at GELU's scale, which is the function's own. The sentence adds the trend as written.
    """
    name = results[0].label
    verdicts = {verdict for result in results for verdict in (result.written_verdict, result.matched_verdict)}
    if len(results) < n_settings or not verdicts <= set(BEST_FIRST):
        return Conclusion(None, f"{name}: it takes {ENOUGH_PAIRS} finished pairs in every setting to conclude.")
    if any(result.is_baseline_in_disguise for result in results):
        return Conclusion("holds", f"{name} is {baseline} at another scale, which holds in every setting.")
    matched = {result.setting: result.at_matched_scale for result in results if result.at_matched_scale}
    trend, evidence = trend_of(matched)
    sentence = f"{name} {_compared(results[0].matched_verdict, baseline)}, and that {trend}: {evidence}."
    if all(result.is_unchanged_by_matching for result in results):
        return Conclusion(trend, sentence)
    written_trend, _ = trend_of({result.setting: result.as_written for result in results if result.as_written})
    as_written = f"As written it {_compared(results[0].written_verdict, baseline)}, and that {written_trend}."
    return Conclusion(trend, f"At GELU's scale {sentence} {as_written}")


def trend_of(by_setting: Mapping[str, Difference]) -> tuple[Trend, str]:
    """What the other settings do to the difference in the first one, and the evidence in words.

    It reverses if it is better in one setting and worse in another. Otherwise it fades if a setting no longer shows it,
    or has a whole interval nearer to zero. Otherwise it grows if a setting has a whole interval further from zero, or
    is the first to show it.
    """
    (_, first), *others = by_setting.items()

    def where(verdicts: set[str]) -> list[str]:
        return [setting for setting, difference in by_setting.items() if difference.loss_verdict in verdicts]

    better, worse, hidden = where({"better"}), where({"worse"}), where({"level", "not shown"})
    if better and worse:
        return "reverses", f"it is better {join(better)}, but worse {join(worse)}"
    if not better and not worse:
        return "holds", "no setting shows it to be better or worse"
    if first.loss_verdict not in SHOWN:
        return "grows", f"it is {'better' if better else 'worse'} {join(better or worse)}"
    if hidden:
        return "fades", f"it is no longer {first.loss_verdict} {join(hidden)}"
    if smaller := [setting for setting, difference in others if _is_smaller(difference, first)]:
        return "fades", f"the difference is smaller {join(smaller)}"
    if larger := [setting for setting, difference in others if _is_smaller(first, difference)]:
        return "grows", f"the difference is larger {join(larger)}"
    return "holds", f"it is {first.loss_verdict} {join(setting for setting, _ in others)} too"


def _is_smaller(first: Difference, second: Difference) -> bool:
    """Whether the first interval is all nearer to zero than the second. Both lie on one side of zero."""
    assert first.interval is not None and second.interval is not None
    return max(map(abs, first.interval)) < min(map(abs, second.interval))


def _compared(verdict: str, baseline: str) -> str:
    words = {"better": "is better than", "worse": "is worse than", "level": "is level with"}
    return f"{words.get(verdict, 'is not shown to differ from')} {baseline}"
