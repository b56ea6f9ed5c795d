"""Judges a study's claims. A claim is a comparison that was planned, and its verdict is read from that comparison.

A claim is one-sided: in every model that it covers, the activation's result is lower (or higher) than its baseline's by
more than a margin. A claim about the shapes of learned functions has no baseline: see layer_shapes.py.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple, get_args

from actbench.analysis.layer_shapes import LayerEffect, layer_curves, layer_effect
from actbench.analysis.plan import Claim
from actbench.analysis.results import Results
from actbench.analysis.rows import Comparison, Observation, Setup, runs_of
from actbench.analysis.verdicts import FEWEST_SEEDS, ClaimVerdict, on_claim, verdict_on
from actbench.errors import BadInput


class Judgement(NamedTuple):
    """The verdict of one model's runs on a claim.

    `p_value` is that of the test against the claim's margin, corrected for multiple comparisons. A claim about shapes
    has an `effect` in place of a `comparison`.
    """

    model: str
    verdict: ClaimVerdict
    why: str = ""  # why the claim cannot be judged
    comparison: Comparison | None = None
    p_value: float | None = None
    effect: LayerEffect | None = None


def judge(claim: Claim, results: Results) -> list[Judgement]:
    """Returns a judgement for each model that the claim covers. A mean is judged once all its tasks have a result."""
    judgements = []
    for mean in results.plan.means:
        if mean.is_claimed_by(claim) and (absent := results.absent_tasks(mean, claim.quantity)):
            size = f" with {mean.train_size} examples" if mean.train_size else ""
            judgements.append(_unjudged(mean.model, f"the mean over tasks{size} has no result on {', '.join(absent)}"))
    if judgements:
        return judgements
    judgements = [_in_setup(claim, setup, results) for setup in results.sides if results.covers(claim, setup)]
    started = {run.recipe.name for run in results.runs}
    for model in dict.fromkeys(runs.model for runs in results.plan.planned_runs):
        if model not in started and claim.model is None and claim.is_on_pretraining:
            judgements.append(_unjudged(model, "none of its runs is finished"))
    return judgements or [_unjudged(claim.model or "no model", "no finished run has measured what the claim is about")]


def overall_verdict(judgements: Sequence[Judgement]) -> ClaimVerdict:
    """Returns the worst verdict, because a claim holds only if it holds in every model."""
    return min((each.verdict for each in judgements), key=get_args(ClaimVerdict).index)


def _unjudged(model: str, why: str) -> Judgement:
    return Judgement(model, "cannot be judged", why)


def _in_setup(claim: Claim, setup: Setup, results: Results) -> Judgement:
    label = results.find(claim.activation, setup)
    if label is None:
        return _unjudged(setup.model, results.why_not_found(claim.activation, setup))
    if claim.about == "shapes":
        return _on_shapes(setup.model, results.sides[setup][label])
    for comparison in results.comparisons:
        if comparison.setup == setup and results.is_about(claim, comparison):
            return _on_difference(claim, comparison)
    if label == results.baselines[setup] and claim.against is None:
        return _unjudged(setup.model, "it is the baseline itself")
    return _unjudged(setup.model, results.why_not_found(claim.against or results.baseline_name(setup), setup))


def _on_difference(claim: Claim, comparison: Comparison) -> Judgement:
    model, interval, p_value = comparison.setup.model, comparison.interval, comparison.holm_p
    if not comparison.has_verdict:
        return Judgement(model, "cannot be judged", comparison.reason, comparison, p_value)
    if claim.margin and comparison.estimate and comparison.estimate.error:
        # Holm's steps were taken for tests against zero, so a test against a margin gets Bonferroni's correction.
        threshold = claim.margin if claim.expected_direction == "higher" else -claim.margin
        beyond = replace(comparison.estimate, mean=comparison.estimate.mean - threshold)
        interval, p_value = beyond.interval(comparison.tests), min(1.0, comparison.tests * (beyond.p_value or 0.0))
    return Judgement(model, on_claim(verdict_on(interval, claim.expected_direction)), "", comparison, p_value)


def _on_shapes(model: str, observations: Sequence[Observation]) -> Judgement:
    """The test cannot show that shapes are equal, so it never refutes the claim."""
    runs = runs_of(observations)
    if len(runs) < len(observations):
        return _unjudged(model, "some of its runs have failed or are unfinished")
    if len(runs) < FEWEST_SEEDS:
        return _unjudged(model, f"it needs {FEWEST_SEEDS} seeds, and has {len(runs)}")
    try:
        effect = layer_effect(layer_curves(runs))
    except BadInput as error:
        return _unjudged(model, str(error))
    verdict: ClaimVerdict = "supported" if effect.is_significant else "not supported"
    return Judgement(model, verdict, p_value=effect.p_value, effect=effect)
