"""The last lines of `actbench try` in words: what to do next with a function, and whether a difference holds."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from actbench.analysis.cohorts import grouped, size_with_gelu
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.analysis.trials import WINS, Trend, course, outlook, wins_everywhere
from actbench.config.placement import placement
from actbench.evaluation.load import recipe_of
from actbench.nn.size import size
from actbench.report.numbers import join, other_size, with_interval
from actbench.training.block_notes import WITHOUT_BIASES, bias_remedy, size_remedy
from actbench.trial.results.result import Result
from actbench.trial.results.table import DIGITS

MANY_SEEDS = 60  # ten times the usual trial


class Commands(NamedTuple):
    """The commands that the advice on an activation may name."""

    complete: str  # this trial, with enough seeds for a first verdict
    thorough: str
    with_new_seeds: Callable[[int], str]
    ladder: str = ""  # empty if the trial's model is not its first rung


class Conclusion(NamedTuple):
    """What becomes of an activation's difference over a trial's settings; no trend if the runs cannot tell."""

    trend: Trend | None
    sentence: str


def next_step(result: Result, baseline: str, commands: Commands) -> str:
    """What to do with the activation."""
    return failed_runs([result]) + _next_step(result, baseline, commands)


def _next_step(result: Result, baseline: str, commands: Commands) -> str:
    name, written, thorough = result.label, result.written_effect, commands.thorough
    match result.standing:
        case "failed runs":
            return _after_failures(result)
        case "too few pairs" if result.unshared:
            return _not_paired(result, baseline)
        case "other size":
            return _sizes_differ(result, baseline)
        case "no verdict":
            return _unfair(result)
        case "disguise":
            action = "Its scale works better here: keep that" if written == "better" else f"Use {baseline}"
            return f"{name} is {baseline} at another scale, so there is nothing new to test. {action}."
        case "too few pairs":
            return f"{name} needs {ENOUGH_PAIRS} finished pairs for a verdict: {commands.complete}"
        case "beats" | "beats once scaled":
            keep = "Keep it" if written == "better" or not result.scaling else f"Keep it, but {result.scaling}"
            holds = f"holds in larger models: {commands.ladder}" if commands.ladder else f"holds: {thorough}"
            return f"{name} beats {baseline}.{_partly_matched([result])} {keep}, and see whether that {holds}"
        case "leads as written":
            return f"{name}'s lead may be due to its scale alone. Compare at each one's best rate: {thorough}"
        case "leads with biases":
            return _lead_with_biases(result, baseline)
        case "small gain":
            return (
                f"{name} is ahead of {baseline} at both scales, but at GELU's by less than the margin. "
                f"If so small a gain matters to you, see whether it holds, with a smaller --margin: {thorough}"
            )
        case "weakened baseline":
            how = "ahead of" if result.matched_effect == "better" else "within the margin of"
            return (
                f"{name} is only {how} a rescaled {baseline}, and does not beat {baseline} as it is written. "
                f"Stay with {baseline}, or compare at each one's best rate: {thorough}"
            )
        case "gain by scale":
            return _gain_by_scale(result, baseline)
        case "level":
            return without_gain(result, baseline)
        case "loses":
            return f"{_why_worse(result)} Or give it a second chance: {thorough}"
        case "undecided":
            what = "better as written, and inconclusive at GELU's scale" if written == "better" else "inconclusive"
            return f"{name} is {what}. {_how_to_decide([result], commands)}"


def without_gain(result: Result, baseline: str) -> str:
    """The advice where no form of the activation that was trained gains more than the margin."""
    is_rescaled = result.is_scale_tested and result.scaling and result.written_effect != "level"
    used = result.to_written_baseline if is_rescaled else result.as_written
    may_lose = ""
    if used is not None and used.interval is not None and used.interval[1] > (used.margin or 0):
        may_lose = f", and may lose up to {used.interval[1]:.3f} nats"
    form = "" if result.is_scale_tested else "As written, "
    how = f"; if you do, {result.scaling}" if is_rescaled else ""
    outcome = f"gains nothing beyond the margin over {baseline}{may_lose}"
    if result.written_verdict == "better":
        outcome = f"is better than {baseline}, but by less than the margin"
    return f"{form}{result.label} {outcome}.{_partly_matched([result])} Use it only if it is cheaper or simpler{how}."


def failed_runs(results: Sequence[Result]) -> str:
    """A sentence for each activation and setting with failed runs. They stand before any advice."""
    text = ""
    for result in results:
        where = f" {result.setting}" if result.setting else ""
        for each in result.failures:
            verb = "diverged" if each.diverged else "failed"
            text += f"{each.label} {verb} in {each.failed} of {each.total} runs{where}. "
    return text


def _after_failures(result: Result) -> str:
    remedy = "Each failed run's error says why, and the same command tries it again."
    if all(each.diverged for each in result.failures):
        remedy = f"They trained at an optimizer.lr of {result.recipe.optimizer.lr:g}, and a lower one may be stable."
    return f"So {result.label} gets no verdict: the runs that survived may be the lucky ones. {remedy}"


def _unfair(result: Result) -> str:
    return f"{result.label} gets no verdict: {result.why_no_verdict}."


def _lead_with_biases(result: Result, baseline: str) -> str:
    remedy = WITHOUT_BIASES
    if _is_block(result):
        remedy = bias_remedy(recipe_of(result.variant.first).model)
    return (
        f"{result.label} is ahead of {baseline}, but only it has biases, and they alone can explain a lead. "
        f"For a verdict, {remedy}."
    )


def _not_paired(result: Result, baseline: str) -> str:
    return (
        f"{result.label} has too few pairs with {baseline}, because the runs differ in {join(result.unshared)}. "
        "Train all of them on one machine, into a new folder: --runs DIR"
    )


def _gain_by_scale(result: Result, baseline: str) -> str:
    k, c = result.baseline_scale
    where = f" {result.setting}" if result.setting else ""
    return (
        f"Once scaled, {result.label} beats {baseline} as written{where}, but is within the margin of a rescaled "
        f"{baseline}. So rescale {baseline} instead, as {c:.3g} f({k:.3g}x)."
    )


def _sizes_differ(result: Result, baseline: str) -> str:
    recipe = recipe_of(result.variant.first)
    model = recipe.model
    to_gelu = size(model, recipe.tokenizer.vocab_size, recipe.batch.length)["parameters_ratio_to_gelu"]
    baseline_to_gelu = to_gelu / (result.parameters_ratio or 1)
    if model.ffn_width == "matched" and abs(baseline_to_gelu - 1) > abs(to_gelu - 1):
        remedy = f"give --against gelu, or match {baseline} as the warning before the training says"
    else:
        remedy = size_remedy(model, placement(model)["layers.0"], may_set_d_ff=not result.setting)
    return (
        f"{result.label}'s model has {other_size(result.parameters_ratio)} than {baseline}'s, so a difference may be "
        f"due to size. For a verdict, {remedy}"
    )


def _is_block(result: Result) -> bool:
    return result.recipe.model.activation.is_block


def _partly_matched(results: Sequence[Result]) -> str:
    """A sentence to append if a verdict at GELU's scale is not one on shape alone."""
    if all(result.is_matched_in_full for result in results):
        return ""
    if not any(difference for result in results for difference in result.matched_by_seed.values()):
        return ""  # it has the baseline's very losses
    if _is_block(results[0]):
        return " A block's scale is not matched, so that may be due to scale."
    return " Scale could not be matched in full, so other constants, as in f(4x), may change that."


def _how_to_decide(results: Sequence[Result], commands: Commands) -> str:
    seeds = max(result.new_seeds or 0 for result in results)
    if not seeds:
        return "No feasible number of seeds is sure to tell at this --margin."
    fewer = " (twice the --margin needs about a quarter of them)" if seeds > MANY_SEEDS else ""
    return f"About {seeds} new seeds would tell{fewer}: {commands.with_new_seeds(seeds)}"


def _why_worse(result: Result) -> str:
    name, written, matched = result.label, result.as_written, result.at_matched_scale
    if _is_block(result):
        return f"{name} loses as it is written. Change the block, or the scale of its output."
    if not result.is_matched_in_full:
        return f"{name} loses, but scale could not be matched in full. Try it with other constants, as c f(kx)."
    if written and matched and result.loses_by_scale:
        rest = f"{matched.mean:.3f} of its {written.mean:.3f} nats"
        return f"{name} loses partly by its scale: {result.scaling or 'match it'}. Its shape still costs {rest}."
    return f"{name} loses at GELU's scale, so by its shape. Change the function."


def conclusion(results: Sequence[Result], baseline: str, commands: Commands) -> Conclusion:
    """Concludes from one activation's results in all settings of a thorough trial, the plain setting first."""
    concluded = _without_course(results, baseline)
    if concluded is None:
        trend, sentence = _course(results, baseline)
        concluded = Conclusion(trend, f"{sentence} {_what_follows(trend, results, baseline, commands)}")
    return concluded._replace(sentence=failed_runs(results) + concluded.sentence)


def ladder_conclusion(
    results: Sequence[Result], baseline: str, commands: Commands, *, has_failed_above: bool = False
) -> Conclusion:
    """Concludes from one activation's results on the rungs that it climbed, and says nothing of any other."""
    *lower, top = results
    if lower and top.rests_on_survivors:
        below = ladder_conclusion(lower, baseline, commands, has_failed_above=True)
        return Conclusion(None, f"{failed_runs([top])}So that rung gives no verdict. {below.sentence}")
    concluded = _without_course(results, baseline)
    if concluded is None:
        trend, sentence = None, f"{top.label} against {baseline} {top.setting}: {top.verdict(baseline)}."
        if lower:
            trend, sentence = _course(results, baseline, [size_with_gelu(each.variant.first) for each in results])
        if not top.is_worth_a_larger_model:
            sentence += f" It clearly loses {top.setting}, so it climbs no further."
        elif lower and not has_failed_above:
            sentence += _after_ladder(trend, results, baseline, commands)
        concluded = Conclusion(trend, sentence)
    return concluded._replace(sentence=failed_runs(results) + concluded.sentence)


def _after_ladder(trend: Trend | None, results: Sequence[Result], baseline: str, commands: Commands) -> str:
    """What to append to the course, which speaks only of GELU's scale."""
    top = results[-1]
    if top.standing in WINS:
        smallest = f" {_smallest_gain(results)}" if wins_everywhere(results) else ""
        form = f"{top.scaling} and " if top.is_used_scaled and top.scaling else ""
        return f"{smallest} Next, {form}train it in your own code: actbench verdict tests the logs."
    if outlook(results, trend) in ("undecided", "lead by scale", "gain by scale"):
        return f" {_what_follows(trend, results, baseline, commands)}"
    if top.written_effect != top.matched_effect:
        return f" On the top rung, it is {top.verdict(baseline)}."
    return ""


def _without_course(results: Sequence[Result], baseline: str) -> Conclusion | None:
    """The conclusion where there are no differences to follow over the settings."""
    name = results[0].label
    by_standing = grouped(results, lambda result: result.standing)
    if "failed runs" in by_standing:
        return Conclusion(None, _after_failures(by_standing["failed runs"][0]))
    for result in by_standing.get("too few pairs", ()):
        if result.unshared:
            return Conclusion(None, _not_paired(result, baseline))
    if "other size" in by_standing:
        return Conclusion(None, _sizes_differ(by_standing["other size"][0], baseline))
    if "no verdict" in by_standing:
        return Conclusion(None, _unfair(by_standing["no verdict"][0]))
    if "too few pairs" in by_standing:
        return Conclusion(None, f"{name}: it takes {ENOUGH_PAIRS} finished pairs in every setting to conclude.")
    if "leads with biases" in by_standing:
        return Conclusion(None, _lead_with_biases(results[0], baseline))
    if "disguise" in by_standing:
        return Conclusion("level", f"{name} is {baseline} at another scale, so there is nothing new to test.")
    return None


def _course(results: Sequence[Result], baseline: str, sizes: Sequence[int] = ()) -> Conclusion:
    name = results[0].label
    trend, where = course(results, sizes)
    outcome = {None: "is inconclusive", "level": "stays within the margin"}.get(trend, trend)
    if where:
        outcome = f"{'changes' if trend == 'varies' else trend} {join(where)}"
    by_verdict = grouped(results, lambda result: _verdict_in_setting(result, baseline))
    verdicts = "; ".join(f"{verdict} {_settings(group)}" for verdict, group in by_verdict.items())
    scale = "" if results[0].is_unchanged_by_matching else " at GELU's scale"
    sentence = f"The difference between {name}{scale} and {baseline} {outcome}: {verdicts}.{_partly_matched(results)}"
    return Conclusion(trend, sentence)


def _verdict_in_setting(result: Result, baseline: str) -> str:
    if result.matched_effect == "better" and result.standing not in WINS:
        return f"only shown to be ahead of a rescaled {baseline}"
    return result.matched_words


def _settings(results: Sequence[Result]) -> str:
    return join(result.setting for result in results)


def _smallest_gain(results: Sequence[Result]) -> str:
    """Few seeds seldom show that a gain has halved, so "holds" alone would promise too much."""
    differences = {result.setting: result.at_matched_scale for result in results if result.at_matched_scale}
    units = {result.setting: result.bits_per_byte or 1.0 for result in results}
    setting = max(differences, key=lambda setting: units[setting] * (differences[setting].mean or 0.0))
    smallest = differences[setting]
    assert smallest.mean is not None and smallest.interval is not None  # it has a verdict
    low, high = smallest.interval
    return f"The smallest gain is {with_interval(-smallest.mean, (-high, -low), DIGITS)} nats, {setting}."


def _what_follows(trend: Trend | None, results: Sequence[Result], baseline: str, commands: Commands) -> str:
    match outlook(results, trend):
        case "gain everywhere":
            how = commands.ladder or "--recipe names one."
            return f"{_smallest_gain(results)} It is worth testing in a larger model: {how}"
        case "smaller gain remains":
            return f"A gain remains in every setting. {_smallest_gain(results)} A larger training may keep less."
        case "undecided":
            return _how_to_decide(results, commands)
        case "gain fades away":
            return "Do not count on the gain in a larger training."
        case "gain somewhere":
            return "Compare them in the set-up that you will use, with --recipe."
        case "lead by scale":
            leads = [result for result in results if result.standing == "leads as written"]
            return f"As written it is better {_settings(leads)}, which may be due to its scale alone."
        case "gain by scale":
            return _gain_by_scale(next(result for result in results if result.standing == "gain by scale"), baseline)
        case "no gain":
            return f"No setting shows a gain beyond the margin: use {baseline}, unless the other is cheaper."
