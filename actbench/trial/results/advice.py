"""The advice that ends `actbench try`: what to do next with an activation, and whether its difference holds.

A `Result` compares an activation with the baseline in one *setting*, a model and its training recipe. Its *standing*
combines the unscaled and the scale-matched verdict; `ScaleVerdict` in analysis/trials.py explains the values.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from actbench.activations.scale import DISTANT_BEND, LEAVES_CONSTANT, NO_INPUT_SCALE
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

MANY_SEEDS = 60  # ten times the default
# With these caveats, scale matching sets the output scale c in c f(kx), but not the input scale k.
ONLY_OUTPUT_MATCHED = (NO_INPUT_SCALE, DISTANT_BEND, LEAVES_CONSTANT)


class Commands(NamedTuple):
    """The commands that the advice on an activation can suggest."""

    complete: str  # this trial, with enough seeds for a first verdict
    thorough: str
    with_new_seeds: Callable[[int], str]
    ladder: str = ""  # empty if --ladder cannot start from the trial's model


class Conclusion(NamedTuple):
    """The advice on an activation, and the trend of its difference over the settings (None if undetermined)."""

    trend: Trend | None
    sentence: str


def next_step(result: Result, baseline: str, commands: Commands) -> str:
    """Returns the advice on an activation in one setting, preceded by a sentence on any failed runs."""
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
            return _no_verdict(result)
        case "disguise":
            action = "Its scale works better here, so keep that scale" if written == "better" else f"Use {baseline}"
            return f"{name} is a rescaled {baseline}, so there is nothing new to test. {action}."
        case "too few pairs":
            return f"{name} needs {ENOUGH_PAIRS} finished pairs of runs for a verdict: {commands.complete}"
        case "beats" | "beats once scaled":
            keep = f"Keep {name}" if written == "better" or not result.scaling else f"Keep {name}, but {result.scaling}"
            holds = f"holds in larger models: {commands.ladder}" if commands.ladder else f"holds: {thorough}"
            return f"{name} beats {baseline}.{_partly_matched([result])} {keep}, and check whether the gain {holds}"
        case "leads as written":
            return f"{name}'s gain may be due to its scale alone. Compare at tuned learning rates: {thorough}"
        case "leads with biases":
            return _gain_with_biases(result, baseline)
        case "small gain":
            return (
                f"{name} is better than {baseline} both unscaled and scale-matched, but the scale-matched gain is less "
                "than the margin. If such a small gain matters to you, check whether it holds, with a smaller "
                f"--margin: {thorough}"
            )
        case "weakened baseline":
            how = "better than" if result.matched_effect == "better" else "within the margin of"
            return (
                f"{name} is only {how} a scale-matched {baseline}, and does not beat the unscaled {baseline}. "
                f"Keep {baseline}, or compare at tuned learning rates: {thorough}"
            )
        case "gain by scale":
            return _gain_by_scale(result, baseline)
        case "level":
            return without_gain(result, baseline)
        case "loses":
            return f"{_why_worse(result)} Or retest it at tuned learning rates and in other settings: {thorough}"
        case "undecided":
            return f"{_inconclusive(result, baseline)} {_how_to_decide([result], commands)}"


def _inconclusive(result: Result, baseline: str) -> str:
    name = result.label
    if result.written_effect == "better":
        return f"{name} is better than {baseline} when unscaled, but the scale-matched difference is not significant."
    if not result.is_scale_tested or result.is_unchanged_by_matching:  # there is only one difference
        return f"There is no significant difference between {name} and {baseline}."
    return f"The comparison of {name} with {baseline} is inconclusive."


def without_gain(result: Result, baseline: str) -> str:
    """Returns the advice for an activation that gains no more than the margin at any scale that was trained."""
    is_rescaled = result.is_scale_tested and result.scaling and result.written_effect != "level"
    used = result.to_written_baseline if is_rescaled else result.as_written
    may_lose = ""
    if used is not None and used.interval is not None and used.interval[1] > (used.margin or 0):
        may_lose = f", and may be up to {used.interval[1]:.3f} nats worse"
    form = "" if result.is_scale_tested else "When unscaled, "
    how = f"; if you do, {result.scaling}" if is_rescaled else ""
    outcome = f"has no gain over {baseline} beyond the margin{may_lose}"
    if result.written_verdict == "better":
        outcome = f"is better than {baseline}, but by less than the margin"
    action = f"Use {result.label} only if it is cheaper or simpler{how}."
    return f"{form}{result.label} {outcome}.{_partly_matched([result])} {action}"


def failed_runs(results: Sequence[Result]) -> str:
    """Returns a sentence for each activation and setting with failed runs. These sentences precede the advice."""
    text = ""
    for result in results:
        where = f" {result.setting}" if result.setting else ""
        for each in result.failures:
            verb = "diverged" if each.diverged else "failed"
            text += f"{each.label} {verb} in {each.failed} of {each.total} runs{where}. "
    return text


def _after_failures(result: Result) -> str:
    remedy = "See each failed run's error for the cause. Repeating the command retries those runs."
    if all(each.diverged for each in result.failures):
        remedy = f"A learning rate below optimizer.lr={result.recipe.optimizer.lr:g} may be stable."
    return f"So {result.label} gets no verdict: the runs that finished may be a biased sample. {remedy}"


def _no_verdict(result: Result) -> str:
    return f"{result.label} gets no verdict: {result.why_no_verdict}."


def _gain_with_biases(result: Result, baseline: str) -> str:
    remedy = WITHOUT_BIASES
    if _is_block(result):
        remedy = bias_remedy(recipe_of(result.variant.first).model)
    return (
        f"{result.label} is better than {baseline}, but has biases that {baseline} lacks, "
        "which alone could explain the gain. "
        f"For a verdict, {remedy}."
    )


def _not_paired(result: Result, baseline: str) -> str:
    return (
        f"{result.label} has too few runs that can be paired with {baseline}'s, "
        f"because the runs differ in {join(result.unshared)}. "
        "Train all of them on one machine, into a new folder: --runs DIR"
    )


def _gain_by_scale(result: Result, baseline: str) -> str:
    k, c = result.baseline_scale
    where = f" {result.setting}" if result.setting else ""
    return (
        f"When scale-matched, {result.label} beats the unscaled {baseline}{where}, but is within the margin of a "
        f"scale-matched {baseline}. So rescale {baseline} instead, as {c:.3g} f({k:.3g}x)."
    )


def _sizes_differ(result: Result, baseline: str) -> str:
    recipe = recipe_of(result.variant.first)
    model = recipe.model
    to_gelu = size(model, recipe.tokenizer.vocab_size, recipe.batch.length)["parameters_ratio_to_gelu"]
    baseline_to_gelu = to_gelu / (result.parameters_ratio or 1)
    if model.ffn_width == "matched" and abs(baseline_to_gelu - 1) > abs(to_gelu - 1):
        remedy = f"give --against gelu, or resize {baseline}'s model as the warning before training describes"
    else:
        remedy = size_remedy(model, placement(model)["layers.0"], may_set_d_ff=not result.setting)
    return (
        f"{result.label}'s model has {other_size(result.parameters_ratio)} than {baseline}'s, so a difference may be "
        f"due to size. For a verdict, {remedy}"
    )


def _is_block(result: Result) -> bool:
    return result.recipe.model.activation.is_block


def _partly_matched(results: Sequence[Result]) -> str:
    """Returns a caveat to append if the scale-matched difference may still depend on scale, or else ""."""
    if all(result.is_matched_in_full for result in results):
        return ""
    if not any(difference for result in results for difference in result.matched_by_seed.values()):
        return ""  # its losses are identical to the baseline's
    if _is_block(results[0]):
        return " Whole blocks are not scale-matched, so this result may be due to scale."
    if all(result.caveat in ONLY_OUTPUT_MATCHED and not result.baseline_caveat for result in results):
        return (
            f" Only the output of {results[0].label} was scale-matched, not its input, so this result may still depend "
            "on the scale of the input."
        )
    return " The scale could not be fully matched to GELU's, so rescaling, as in f(4x), might change the result."


def _how_to_decide(results: Sequence[Result], commands: Commands) -> str:
    seeds = max(result.new_seeds or 0 for result in results)
    if not seeds:
        return "At this --margin, no feasible number of seeds would reliably give a verdict."
    fewer = " (doubling --margin needs about a quarter as many)" if seeds > MANY_SEEDS else ""
    return f"About {seeds} new seeds should give a verdict{fewer}: {commands.with_new_seeds(seeds)}"


def _why_worse(result: Result) -> str:
    name, written, matched = result.label, result.as_written, result.at_matched_scale
    if _is_block(result):
        return f"{name} is worse than the baseline. Change the block, or the scale of its output."
    if not result.is_matched_in_full:
        return f"{name} is worse, but the scale could not be fully matched. Try other constants c and k in c f(kx)."
    if written and matched and result.loses_by_scale:
        remedy = result.scaling or "match its scale"
        rest = f"{matched.mean:.3f} of the {written.mean:.3f} nats"
        return f"{name} is worse partly because of its scale: {remedy}. Its shape still accounts for {rest}."
    return f"{name} is worse when scale-matched, so its shape is the cause. Change the function."


def conclusion(results: Sequence[Result], baseline: str, commands: Commands) -> Conclusion:
    """Returns the conclusion of `--thorough` from one activation's results in all settings, base setting first."""
    concluded = _conclusion_without_trend(results, baseline)
    if concluded is None:
        trend, sentence = _trend_conclusion(results, baseline)
        concluded = Conclusion(trend, f"{sentence} {_advice_on_trend(trend, results, baseline, commands)}")
    return concluded._replace(sentence=failed_runs(results) + concluded.sentence)


def ladder_conclusion(
    results: Sequence[Result], baseline: str, commands: Commands, *, has_failed_above: bool = False
) -> Conclusion:
    """Returns the conclusion of `--ladder` from one activation's results. It covers only the trained model sizes."""
    *lower, top = results
    if lower and top.rests_on_survivors:
        below = ladder_conclusion(lower, baseline, commands, has_failed_above=True)
        return Conclusion(None, f"{failed_runs([top])}So that model size gives no verdict. {below.sentence}")
    concluded = _conclusion_without_trend(results, baseline)
    if concluded is None:
        trend, sentence = None, f"{top.label} against {baseline} {top.setting}: {top.verdict(baseline)}."
        if lower:
            trend, sentence = _trend_conclusion(
                results, baseline, [size_with_gelu(each.variant.first) for each in results]
            )
        if not top.is_worth_a_larger_model:
            sentence += f" It is clearly worse {top.setting}, so it is not trained in larger models."
        elif lower and not has_failed_above:
            sentence += _after_ladder(trend, results, baseline, commands)
        concluded = Conclusion(trend, sentence)
    return concluded._replace(sentence=failed_runs(results) + concluded.sentence)


def _after_ladder(trend: Trend | None, results: Sequence[Result], baseline: str, commands: Commands) -> str:
    """Returns the advice that follows the trend sentence. That sentence covers only the scale-matched difference."""
    top = results[-1]
    if top.standing in WINS:
        smallest = f" {_smallest_gain(results)}" if wins_everywhere(results) else ""
        form = f"{top.scaling} and " if top.is_used_scaled and top.scaling else ""
        return f"{smallest} Next, {form}train it in your own code, and compare the logs with actbench verdict."
    if outlook(results, trend) in ("undecided", "lead by scale", "gain by scale"):
        return f" {_advice_on_trend(trend, results, baseline, commands)}"
    if top.written_effect != top.matched_effect:
        return f" In the largest model, it is {top.verdict(baseline)}."
    return ""


def _conclusion_without_trend(results: Sequence[Result], baseline: str) -> Conclusion | None:
    """Returns the conclusion when no trend can be tested, for example after failed runs. Otherwise returns None."""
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
        return Conclusion(None, _no_verdict(by_standing["no verdict"][0]))
    if "too few pairs" in by_standing:
        return Conclusion(None, f"{name} needs {ENOUGH_PAIRS} finished pairs of runs in every setting for a verdict.")
    if "leads with biases" in by_standing:
        return Conclusion(None, _gain_with_biases(results[0], baseline))
    if "disguise" in by_standing:
        return Conclusion("level", f"{name} is a rescaled {baseline}, so there is nothing new to test.")
    return None


def _trend_conclusion(results: Sequence[Result], baseline: str, sizes: Sequence[int] = ()) -> Conclusion:
    name = results[0].label
    trend, where = course(results, sizes)
    outcome = {None: "is inconclusive", "level": "stays within the margin"}.get(trend, trend)
    if where:
        outcome = f"{'changes' if trend == 'varies' else trend} {join(where)}"
    by_verdict = grouped(results, lambda result: _verdict_in_setting(result, baseline))
    verdicts = "; ".join(f"{verdict} {_settings(group)}" for verdict, group in by_verdict.items())
    scale = "" if results[0].is_unchanged_by_matching else "scale-matched "
    sentence = f"The {scale}difference between {name} and {baseline} {outcome}: {verdicts}.{_partly_matched(results)}"
    return Conclusion(trend, sentence)


def _verdict_in_setting(result: Result, baseline: str) -> str:
    if result.matched_effect == "better" and result.standing not in WINS:
        return f"only shown to be better than a scale-matched {baseline}"
    return result.matched_words


def _settings(results: Sequence[Result]) -> str:
    return join(result.setting for result in results)


def _smallest_gain(results: Sequence[Result]) -> str:
    """Returns a sentence on the smallest gain in any setting.

    A few seeds rarely detect that a gain has halved, so "holds" alone would overstate the result.
    """
    differences = {result.setting: result.at_matched_scale for result in results if result.at_matched_scale}
    units = {result.setting: result.bits_per_byte or 1.0 for result in results}
    setting = max(differences, key=lambda setting: units[setting] * (differences[setting].mean or 0.0))
    smallest = differences[setting]
    assert smallest.mean is not None and smallest.interval is not None  # it has a verdict
    low, high = smallest.interval
    return f"The smallest gain is {with_interval(-smallest.mean, (-high, -low), DIGITS)} nats, {setting}."


def _advice_on_trend(trend: Trend | None, results: Sequence[Result], baseline: str, commands: Commands) -> str:
    match outlook(results, trend):
        case "gain everywhere":
            how = commands.ladder or "choose one with --recipe."
            return f"{_smallest_gain(results)} Next, test it in a larger model: {how}"
        case "smaller gain remains":
            caveat = "It may shrink further in larger training runs."
            return f"A gain remains in every setting. {_smallest_gain(results)} {caveat}"
        case "undecided":
            return _how_to_decide(results, commands)
        case "gain fades away":
            return "Do not expect the gain to persist in larger training runs."
        case "gain somewhere":
            return "Compare the two activations in the set-up that you will use, with --recipe."
        case "lead by scale":
            better_unscaled = [result for result in results if result.standing == "leads as written"]
            return f"When unscaled, it is better {_settings(better_unscaled)}, which may be due to its scale alone."
        case "gain by scale":
            return _gain_by_scale(next(result for result in results if result.standing == "gain by scale"), baseline)
        case "no gain":
            name = results[0].label
            return f"No setting shows a gain beyond the margin: use {baseline}, unless {name} is cheaper."
