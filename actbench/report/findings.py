"""The report's sentences: its findings, a description of the runs, and the verdicts on the study's claims."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC
from typing import Any

from actbench.analysis.claims import Change, Claim, Finding, Statement, Verdict, changes, judge, preregistered_at
from actbench.analysis.cohorts import grouped, measure_of
from actbench.analysis.comparisons import Comparison, Family
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.config.placement import short_name
from actbench.report.numbers import join, p_value, plural, scale_of, significant, value_range, with_interval
from actbench.report.tables.scores import task_name
from actbench.store import Run

PROVISIONAL = "Verdicts are provisional: p-values are corrected only for the comparisons that are here."
ONE_CHECKPOINT = (
    "Intervals (95 %) over fine-tuning seeds hold for this checkpoint only. They are not corrected for the number of "
    "comparisons, and no difference is tested."
)
MEANING: dict[Verdict, str] = {
    "supported": "The difference has the claimed sign and is statistically significant.",
    "not supported": "The runs neither confirm the claim nor rule it out.",
    "refuted": "The runs show that the claim is wrong.",
    "cannot be judged": "These runs cannot tell.",
}


def findings(family: Family) -> dict[str, list[str]]:
    """Returns each model's findings: what is better or worse, what is level, and why the others are inconclusive."""
    untested, by_model = family.checkpoint_estimates, {}
    for model, comparisons in grouped(family.all, lambda comparison: comparison.cohort.name).items():
        tested = [comparison for comparison in comparisons if comparison not in untested]
        sentences = [*_significant(tested), *_level(tested), *_inconclusive(tested, family.baseline)]
        if estimates := [_estimate(untested[comparison]) for comparison in comparisons if comparison in untested]:
            sentences += [*estimates, ONE_CHECKPOINT]
        sentences += _without_result(comparisons)
        by_model[model] = sentences or [f"Only {family.baseline} was run: there is nothing to compare."]
    return by_model


def _estimate(comparison: Comparison) -> str:
    """A sentence with a checkpoint's difference over fine-tuning seeds, and the settings that a grid chose."""
    variant, partner, difference = comparison.variant, comparison.partner, comparison.difference
    assert partner and difference and difference.mean is not None
    chosen = "".join(f" at {choice.chosen.words}" for choice in variant.choices.values() if choice.others)
    amount = with_interval(difference.mean, difference.interval_95, 1, "+")
    seeds = plural(difference.pairs, "fine-tuning seed")
    return f"On {task_name(comparison)}, {variant.label}{chosen} minus {partner.label} is {amount} points ({seeds})."


def _significant(comparisons: Sequence[Comparison]) -> list[str]:
    """A sentence for each significant difference: losses before scores, the best first."""
    sentences = []
    for comparison in comparisons:
        difference, partner, scale = comparison.difference, comparison.partner, scale_of(comparison.cohort.task)
        if partner and difference and difference.mean and difference.is_significant and not difference.is_level:
            gain, where = scale.better * difference.mean, _task_or_text(comparison)
            amount = f"{significant(abs(gain), scale.digits - 1)} {scale.unit} {'better' if gain > 0 else 'worse'}"
            sentence = f"{f'On {where}, ' if where else ''}{comparison.variant.label} is {amount} than {partner.label}."
            sentences.append((scale.better, -gain, sentence))
    return [sentence for *_, sentence in sorted(sentences, key=lambda item: item[:2])]


def _level(comparisons: Sequence[Comparison]) -> Iterator[str]:
    """Yields one sentence for all activations that are level with the same partner on the same text."""
    labels: dict[tuple[str, str, float | None], list[str]] = {}
    for comparison in comparisons:
        difference, partner = comparison.difference, comparison.partner
        if partner and difference and difference.is_level:
            key = (_task_or_text(comparison), partner.label, difference.margin)
            labels.setdefault(key, []).append(comparison.variant.label)
    for (where, against, margin), level in labels.items():
        subject = f"{join(level)} {'is' if len(level) == 1 else 'are'}"
        yield f"{f'On {where}, ' if where else ''}{subject} level with {against}: within {margin:g} nats of it."


def _inconclusive(comparisons: Sequence[Comparison], baseline: str) -> Iterator[str]:
    """Yields one sentence for all activations, tasks and texts that are inconclusive for the same reason."""
    seeds = "pre-training seeds" if any("finetune" in c.variant.first.info for c in comparisons) else "seeds"
    reasons: dict[tuple[str, str, str], list[str]] = {}
    for comparison in comparisons:
        difference = comparison.difference
        if comparison.is_baseline or (difference and (difference.is_significant or difference.is_level)):
            continue
        against, reason = "", comparison.cohort.why_not_found(baseline)
        if difference and comparison.partner:
            against, is_few = comparison.partner.label, 0 < difference.pairs < ENOUGH_PAIRS
            reason = f"it takes {ENOUGH_PAIRS} {seeds} to tell" if is_few else difference.caution
        reasons.setdefault((_task_or_text(comparison), against, reason), []).append(comparison.variant.label)
    for (labels, against, reason), keys in grouped(reasons, lambda key: (join(reasons[key]), *key[1:])).items():
        places = [place for place, *_ in keys]
        where = join([place or "held-out text" for place in places]) if any(places) else ""
        why = f" ({reason})" if reason else ""
        outcome = f"difference to {against} is shown" if against else "comparison is possible"
        yield f"{f'On {where}, no' if where else 'No'} {outcome} for {labels}{why}."


def _without_result(comparisons: Sequence[Comparison]) -> Iterator[str]:
    """A sentence for each task, and for pre-training, where all runs of an activation failed or are unfinished."""
    for comparison in {comparison.cohort: comparison for comparison in comparisons}.values():
        if labels := sorted(comparison.cohort.unfinished):
            where = _task_or_text(comparison)
            yield f"{f'On {where}, no' if where else 'No'} run of {join(labels)} has a result (failed or unfinished)."


def _task_or_text(comparison: Comparison) -> str:
    """The task or text; empty for pre-training."""
    where = task_name(comparison) if comparison.cohort.task else comparison.cohort.text or ""
    return f"zero-shot {where}" if comparison.cohort.measure == "zero-shot" else where


def describe_runs(runs: Sequence[Run]) -> list[str]:
    """Describes the finished runs: their number, sizes, corpus and tasks."""
    by_measure = grouped(runs, measure_of)
    sentences = [_imported(run) for run in by_measure.get("import", [])]
    if pretrained := by_measure.get("pretrain"):
        models = [run.info["model"] for run in pretrained]
        active = [model["active_parameters"] for model in models if "active_parameters" in model]
        per_token = f" ({value_range(active)} per token in mixtures of experts)" if active else ""
        activations = {short_name(run.activation) for run in pretrained}
        sentences += [
            f"{plural(len(pretrained), 'finished pre-training run')} with {plural(len(activations), 'activation')}: "
            f"models of {value_range([model['parameters'] for model in models])} parameters{per_token}, trained on "
            f"{value_range([run.summary['tokens'] for run in pretrained])} tokens.",
            f"The text is {join(sorted({_corpus(run.info['recipe']['corpus']) for run in pretrained}))}.",
        ]
    for measure, noun in (("finetune", "finished fine-tuning run"), ("zero-shot", "zero-shot evaluation")):
        if evaluated := by_measure.get(measure):
            tasks = sorted({str(run.info["task"]["name"]) for run in evaluated})
            sentences.append(f"{plural(len(evaluated), noun)} on {join(tasks)}.")
    return sentences


def _imported(run: Run) -> str:
    swap, origin = run.summary["swap"], run.info["origin"]["from"].removeprefix("hf:")
    sentence = f"{run.id} is the pretrained checkpoint {origin}: how it was trained is not recorded here."
    if swap is None:
        return sentence
    moved = f"{100 * swap['relative']:.2g} % of their spread"
    return f"{sentence} Its activation was swapped for {short_name(run.activation)}; its logits changed by {moved}."


def _corpus(corpus: dict[str, Any]) -> str:
    if corpus["source"] == "builtin":
        return "the built-in corpus, English prose from the documentation of Python and its libraries"
    if corpus["source"] == "hub":
        return f"the data set {corpus['dataset']}"
    if corpus["source"] == "mixture":
        total = sum(part["weight"] for part in corpus["parts"])
        parts = [f"{100 * part['weight'] / total:.3g} % {_corpus(part)}" for part in corpus["parts"]]
        return f"a mixture: {join(parts)}"
    return f"the files {join(corpus['files'])}"


@dataclass(frozen=True)
class ClaimText:
    """The claim and its verdict for readers; `data` is the same as JSON data.

    `tested` is the claim in exact terms, and when it was stated if that was before the first run was finished.
    """

    text: str
    tested: str
    verdict: Verdict
    meaning: str
    reasons: tuple[str, ...]
    data: dict[str, Any]


def claim_text(claim: Claim, family: Family, statements: Sequence[Statement] = (), not_begun: int = 0) -> ClaimText:
    """The verdict on a claim, in words. `statements` tell when it was stated, if that is known."""
    verdict, results = judge(claim, family)
    what = "validation loss after pre-training" if claim.task is None else f"score on {claim.task}"
    margin = f" by more than {claim.margin:g} {scale_of(claim.task).unit}" if claim.margin else ""
    models = "every model" if claim.model is None else claim.model
    than = f"than {family.baseline}{margin}"
    tested = f"Tested: {claim.activation} has a {claim.expected_direction} {what} {than}, in {models}."
    data = {
        **claim.model_dump(mode="json"),
        "direction": claim.expected_direction,
        "verdict": verdict,
        "findings": [
            {
                "model": result.model,
                "verdict": result.verdict,
                "mean": result.difference and result.difference.mean,
                "p_value": result.p_value,
                "why": result.why,
            }
            for result in results
        ],
    }
    reasons = tuple(f"{result.model}: {result.verdict}, {_reason(result, claim)}." for result in results)
    tested = " ".join(filter(None, (tested, preregistration(claim, statements))))
    meaning = MEANING[verdict] + ("" if statements else " No record says that the claim was stated before the runs.")
    is_one_of_several = bool(statements) and len(statements[-1].all_claims) > 1
    if is_one_of_several and preregistered_at(claim, statements) is None:
        meaning += " This claim was not stated before the runs."
    if missing := len(family.unfinished) + not_begun:
        meaning += f" This leaves out {plural(missing, 'failed or unfinished run')} of the study. {PROVISIONAL}"
    return ClaimText(claim.text, tested, verdict, meaning, reasons, data)


def preregistration(claim: Claim, statements: Sequence[Statement]) -> str:
    """Returns a sentence with the claim's date if it was last changed before any run finished; otherwise ""."""
    time = preregistered_at(claim, statements)
    if time is None:
        return ""
    return f"Stated on {time.astimezone(UTC).date()}, before the first run was finished."


def late_changes(statements: Sequence[Statement]) -> list[str]:
    """A sentence for each change that was made after some runs had finished."""
    return list(dict.fromkeys(_late(change) for change in changes(statements) if change.statement.finished))


def _late(change: Change) -> str:
    parts = change.parts
    if change.kept or len(change.statement.all_claims) > 1:
        parts = ["claims" if part == "claim" else part for part in parts]
    subject = join(f"the {part}" for part in parts).capitalize()
    be = "was" if parts in (["claim"], ["baseline"]) else "were"
    finished = change.statement.finished
    runs = f"{finished} of the study's runs {'was' if finished == 1 else 'were'} finished"
    return f"{subject} {be} {change.verb} after {runs}."


def _reason(finding: Finding, claim: Claim) -> str:
    difference = finding.difference
    if difference is None or difference.mean is None:
        return finding.why
    scale = scale_of(claim.task)
    measured = with_interval(difference.mean, difference.interval, scale.digits, "+")
    over = f"{measured} {scale.unit} over {plural(difference.pairs, 'seed')}"
    if finding.why == "too few seeds":
        return f"{over}; it takes {ENOUGH_PAIRS} to conclude"
    if finding.why or finding.p_value is None:
        return f"{over}; {finding.why}"
    against = f" against the margin of {claim.margin:g}" if claim.margin else ""
    p = f"p = {p_value(finding.p_value)}".replace("= <", "<")
    correction = f" after Holm's correction for {difference.tests} comparisons" if difference.tests > 1 else ""
    return f"{over}; paired t-test{against}, {p}{correction}"
