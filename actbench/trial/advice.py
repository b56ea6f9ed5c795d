"""The sentence that ends `actbench try`, from the unscaled and the scale-matched verdict, and what to run next."""

from collections.abc import Sequence
from dataclasses import replace

from actbench.analysis.cohorts import grouped
from actbench.analysis.rows import Comparison
from actbench.analysis.trials import HOPELESS, is_gain, seeds_to_decide
from actbench.report.numbers import join
from actbench.trial.request import Trial
from actbench.trial.results import Result

PHRASES = {
    "better": "is better than",
    "worse": "is worse than",
    "level": "is equivalent to",
    "not shown": "does not differ significantly from",
}


def advice(trial: Trial, text: str, results: Sequence[Result], arguments: str) -> str:
    """Returns the sentence on one activation, given its results, and then any command that is worth running next.

    `arguments` are the machine's options, which are appended to that command.
    """
    if not results:
        return f"{text} gets no verdict, because none of its runs has finished."
    if trial.has_first_look and len(results) == 1 and not results[0].is_rescaled_baseline:
        sentence = _after_short_runs(results[0])
        following = None if results[0].is_hopeless else ("For a verdict", replace(trial, quick=False))
    else:
        results = results[-1:] if trial.has_first_look else results
        sentence, following = _in_all_models(trial, results), _next_trial(trial, results)
    return f"{sentence} {following[0]}: {following[1].command} {arguments}".rstrip() if following else sentence


def _after_short_runs(short: Result) -> str:
    row = short.at_matched_scale or short.as_written
    if row is None or row.verdict == "runs failed":
        return f"{_clause(short)}."
    if short.is_hopeless:
        gap = f"{short.label} is over {HOPELESS} nats worse than {row.against} in the short runs"
        return f"{gap}, even when scale-matched, which is too much to catch up."
    return f"Short runs cannot show whether {short.label} has a gain that persists."


def _in_all_models(trial: Trial, results: Sequence[Result]) -> str:
    """Returns one sentence for all models that have the same verdicts, and one more for each other outcome."""
    if len(trial.settings) == 1 or trial.has_first_look:
        return f"{_clause(results[0])}."
    by_clause = grouped(results, _clause)
    return " ".join(f"In {join(each.model for each in alike)}, {clause}." for clause, alike in by_clause.items())


def _clause(result: Result) -> str:
    """Says how the activation compares with the baseline in one model."""
    name, unscaled, matched, deciding = result.label, result.as_written, result.at_matched_scale, result.deciding
    if unscaled is None or deciding is None:
        return f"{name} gets no verdict, because it has no run that can be paired with the baseline's"
    baseline = unscaled.against
    if result.is_rescaled_baseline:
        return f"{name} is a rescaled {baseline}, so there is nothing new to test"
    if not deciding.has_verdict:
        return f"{name} gets no verdict: {deciding.reason}"
    clause = f"{name} {_phrase(unscaled, baseline)}"
    if matched is None:
        return f"{clause} when unscaled"
    if matched is unscaled:
        return clause
    if _phrase(matched, baseline) == _phrase(unscaled, baseline):
        is_partial = result.wins and (result.scaled.caveat or result.baseline.caveat)
        return f"{clause}, both unscaled and scale-matched{' as far as possible' if is_partial else ''}"
    clause += f" when unscaled, and {_phrase(matched, 'it')} when scale-matched"
    if is_gain(unscaled) and matched.verdict in ("level", "worse"):
        return f"{clause}, so its gain is due to scale"
    if deciding is unscaled and not is_gain(unscaled):
        return f"{clause}, which may have weakened {baseline}"
    k, c = result.scaled.scale
    return clause if k == c == 1 else f"{clause} as {c:.3g} f({k:.3g}x)"


def _phrase(comparison: Comparison, baseline: str) -> str:
    small = " by less than the margin" if comparison.is_below_margin else ""
    return f"{PHRASES.get(comparison.verdict, 'has no verdict against')} {baseline}{small}"


def _next_trial(trial: Trial, results: Sequence[Result]) -> tuple[str, Trial] | None:
    """Returns the purpose of the trial to run next, and that trial: more seeds, or a harder test of a gain."""
    # New seeds, because reusing the seeds that prompted another experiment would bias its result.
    kept = [change for change in trial.changes if change.partition("=")[0].strip() != "seed"]
    changes = (*kept, f"seed={trial.recipes[0].seed + trial.seeds}")
    again = replace(trial, activations=(results[0].text,), against=trial.against[:1], changes=changes)
    if seeds := max((each.deciding and seeds_to_decide(each.deciding)) or 0 for each in results):
        return f"About {seeds} new seeds should decide it", replace(again, seeds=seeds)
    n_models = 1 if trial.has_first_look else len(trial.settings)
    if trial.ladder or trial.thorough or sum(each.wins for each in results) < n_models:
        return None
    recipe = trial.settings[-1].file if trial.has_first_look else trial.recipe
    again = replace(again, recipe=recipe, has_first_look=False, sizes=1)
    if trial.has_first_look and again.is_first_rung and not trial.sets("batch.length"):
        return "To test it in larger models", replace(again, ladder=True)
    return "To test it at tuned learning rates and in other settings", replace(again, thorough=True)
