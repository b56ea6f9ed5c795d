"""The last lines of `actbench try`: what to do next with a function, and whether a difference holds."""

from collections.abc import Callable, Mapping, Sequence
from typing import Literal, NamedTuple

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import ENOUGH_PAIRS, Difference
from actbench.report.numbers import join
from actbench.report.trial.result import VERDICTS, Result, seeds_to_decide

Trend = Literal["holds", "fades", "grows", "reverses"]


class Conclusion(NamedTuple):
    """What becomes of an activation's difference in a thorough trial; no trend if the runs cannot tell."""

    trend: Trend | None
    sentence: str


def next_step(result: Result, baseline: str, thorough: str, with_seeds: Callable[[int], str]) -> str:
    """What to do with the activation. `thorough` is the command of a thorough trial; `with_seeds` gives this one's."""
    name, written, matched = result.label, result.written_verdict, result.matched_verdict
    if result.is_baseline_in_disguise:
        action = "Its scale works better here: keep that" if written == "better" else f"Use {baseline}"
        return f"{name} is {baseline} at another scale, so there is nothing new to test. {action}."
    if matched not in VERDICTS:
        seeds = max(ENOUGH_PAIRS, result.loss.seeds)
        return f"{name} needs {ENOUGH_PAIRS} finished pairs for a verdict: {with_seeds(seeds)}"
    if matched == "better":
        keep = "Keep it" if written == "better" or not result.scaling else f"Keep it, but {result.scaling}"
        return f"{name} beats {baseline}. {keep}, and see whether that holds: {thorough}"
    if written == "better":
        return f"{name}'s lead may be due to its scale alone. See whether it holds at each one's best rate: {thorough}"
    if matched == "level":
        how = f"; if you do, {result.scaling}" if result.scaling and written != "level" else ""
        return f"{name} gains nothing over {baseline} here. Use it only if it is cheaper or simpler{how}."
    if matched == "worse":
        return f"{_why_worse(result)} Or give it a second chance: {thorough}"
    seeds_needed = seeds_to_decide(result.at_matched_scale)
    if seeds_needed is None:
        return f"{name} is undecided, and more seeds would hardly change that. Train longer: {thorough}"
    return f"{name} is undecided. About {seeds_needed} seeds would tell: {with_seeds(seeds_needed)}"


def _why_worse(result: Result) -> str:
    name, written, matched = result.label, result.as_written, result.at_matched_scale
    if result.caveat:
        return f"{name} loses, but its scale could not be matched in full. Try it with other constants, as c f(kx)."
    if written and matched and _is_nearer_to_zero(matched, written, sign=+1):
        rest = f"{matched.mean:.3f} of its {written.mean:.3f} nats"
        return f"{name} loses partly by its scale: {result.scaling or 'match it'}. Its shape still costs {rest}."
    return f"{name} loses at GELU's scale, so by its shape. Change the function."


def conclusion(results: Sequence[Result], baseline: str, n_settings: int) -> Conclusion:
    """Concludes from one activation's results in all settings of a thorough trial, the plain setting first.

    The trend is that at GELU's scale, which is the function's own.
    """
    name = results[0].label
    if len(results) < n_settings or any(result.matched_verdict not in VERDICTS for result in results):
        return Conclusion(None, f"{name}: it takes {ENOUGH_PAIRS} finished pairs in every setting to conclude.")
    if any(result.is_baseline_in_disguise for result in results):
        return Conclusion("holds", f"{name} is {baseline} at another scale, which holds in every setting.")
    by_setting = {result.setting: result.at_matched_scale for result in results if result.at_matched_scale}
    by_verdict = grouped(by_setting, lambda setting: by_setting[setting].loss_verdict)
    if set(by_verdict) == {"not shown"}:
        return Conclusion(None, f"{name} is undecided in every setting. Repeat the command with more --seeds.")
    trend, where = trend_of(by_setting)
    verdicts = "; ".join(f"{verdict} {join(settings)}" for verdict, settings in by_verdict.items())
    scale = "" if results[0].is_unchanged_by_matching else " at GELU's scale"
    sentence = f"The difference between {name}{scale} and {baseline} {' '.join([trend, *where])}: {verdicts}."
    return Conclusion(trend, f"{sentence} {_what_follows(trend, set(map(str, by_verdict)), baseline)}")


def trend_of(by_setting: Mapping[str, Difference]) -> tuple[Trend, list[str]]:
    """What the other settings do to the difference in the first one, and where, if it fades or grows.

    It reverses if it is better in one setting and worse in another. It fades or grows only where a setting's interval
    lies wholly beside the first one's: a setting that is merely too noisy to show a difference changes nothing.
    """
    verdicts = {difference.loss_verdict for difference in by_setting.values()}
    if {"better", "worse"} <= verdicts:
        return "reverses", []
    if not {"better", "worse"} & verdicts:
        return "holds", []
    (_, first), *others = by_setting.items()
    sign = -1 if "better" in verdicts else +1
    smaller = [setting for setting, difference in others if _is_nearer_to_zero(difference, first, sign)]
    if smaller and first.is_significant:
        return "fades", [join(smaller)]
    larger = [setting for setting, difference in others if _is_nearer_to_zero(first, difference, sign)]
    if larger:
        return "grows", [join(larger)]
    return "holds", []


def _is_nearer_to_zero(first: Difference, second: Difference, sign: int) -> bool:
    """Whether the first interval lies wholly below the second (`sign` +1), or wholly above it (`sign` -1)."""
    if first.interval is None or second.interval is None:
        return False
    return max(sign * end for end in first.interval) < min(sign * end for end in second.interval)


def _what_follows(trend: Trend, verdicts: set[str], baseline: str) -> str:
    if trend == "reverses":
        return "So it depends on the set-up: compare them in the one that you will use, with --recipe."
    if "better" in verdicts and trend == "fades":
        return "Do not count on the gain in a larger training."
    if "better" in verdicts:
        return "It is worth testing in a larger model: --recipe names one."
    if "worse" in verdicts and trend == "fades":
        return f"It may catch up with {baseline} in a larger training, but no setting shows a gain."
    return f"No setting shows a gain: use {baseline}, unless the other is cheaper."
