"""Renders comparisons as sentences and as JSON data."""

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from actbench.analysis.cohorts import grouped
from actbench.analysis.labels import activation_label
from actbench.analysis.results import Results, run_of
from actbench.analysis.rows import Comparison, Setup
from actbench.analysis.verdicts import in_words
from actbench.report.numbers import digits_for, fixed, join, millions, plural, significant, value_range
from actbench.report.quantities import measured, tokens_per_parameter, wording_of
from actbench.report.tables.table import text

DIFFERENCE_KEYS = ("mean", "sd", "interval_95", "interval", "p_value", "holm_p", "pairs", "dropped", "tests", "margin")
MAX_SENTENCES = 3  # per model and metric; more activations are listed by verdict


def _shown_verdict(row: Mapping[str, Any]) -> str | None:
    if row.get("early") and not row["reason"]:
        return "early result"
    return in_words(row["verdict"], row.get("below_margin", False)) if row.get("verdict") else None


VERDICT = text("verdict", _shown_verdict)


def verdict_facts(comparison: Comparison) -> dict[str, object]:
    """Returns the keys that the column VERDICT shows. `reason` says why there is no verdict, or is empty."""
    return {"verdict": comparison.verdict, "below_margin": comparison.is_below_margin, "reason": comparison.reason}


def difference_facts(comparison: Comparison) -> dict[str, object]:
    """Returns the keys that the rows of `try --json` and `verdict --json` have in common."""
    facts = {"difference": comparison.mean, "interval": comparison.interval, "pairs": comparison.pairs}
    return {**facts, "p": comparison.holm_p, **verdict_facts(comparison)}


def comparison_facts(comparison: Comparison) -> dict[str, object]:
    """Returns the comparison as JSON data, with the same keys in every command."""
    setup = comparison.setup
    return {
        "model": setup.model,
        "measure": setup.metric.name,
        "task": setup.task or None,
        "result": measured(setup),
        "activation": comparison.activation,
        "against": comparison.against,
        "pairs": comparison.pairs,
        "difference": {key: getattr(comparison, key) for key in DIFFERENCE_KEYS},
        "p": comparison.holm_p,
        **verdict_facts(comparison),
        "early": comparison.is_early,
        "runs": comparison.run_ids,
    }


def sentence(comparison: Comparison) -> str:
    """Describes a comparison in one sentence.

    For example: "raf is better than gelu: Δ = −0.0120 nats (95% CI −0.0160 to −0.0080; 6 paired seeds)."
    """
    activation, against, margin = comparison.activation, comparison.against, comparison.margin
    if not comparison.has_verdict:
        return f"{activation} against {against} has no verdict: {comparison.reason}."
    amount = _amount(comparison)
    if comparison.verdict == "level":
        return f"{activation} is equivalent to {against}, within ±{margin:g} nats: {amount}."
    if comparison.verdict == "not shown":
        return f"{activation} does not differ significantly from {against}: {amount}.{_largest_gain(comparison)}"
    small = f", by less than the margin of {margin:g} nats" if comparison.is_below_margin else ""
    return f"{activation} is {comparison.verdict} than {against}{small}: {amount}."


def place(setup: Setup) -> str:
    """Returns the words that say where a comparison was made, as in "In gpt" or "In bert, by the score on rte"."""
    return f"In {setup.model}" if setup.is_pretraining else f"In {setup.model}, by the {measured(setup)}"


def answers(results: Results) -> list[str]:
    """Returns the sentences that open a report: on added functions, and on the main results that no claim is about."""
    compared = [each for each in results.comparisons if each.role != "control" and not each.is_early]
    added, others = added_comparisons(results), []
    for each in list(filter(is_main, compared)) or compared:
        if each not in added and not any(results.is_about(claim, each) for claim in results.plan.claims):
            others.append(each)
    return [*sentences(added), *sentences(others), *without_baseline(results)]


def sentences(comparisons: Iterable[Comparison]) -> list[str]:
    """Returns a sentence for each comparison or, for a set-up with many, one that lists the activations by verdict."""
    lines = []
    for setup, of_setup in grouped(comparisons, lambda each: each.setup).items():
        if len(of_setup) <= MAX_SENTENCES:
            lines += [f"{place(setup)}, {sentence(each)}" for each in of_setup]
            continue
        for against, alike in grouped(of_setup, lambda each: each.against).items():
            by_verdict = grouped(alike, lambda each: in_words(each.verdict, each.is_below_margin))
            lists = [f"{word}: {join(each.activation for each in group)}" for word, group in sorted(by_verdict.items())]
            lines.append(f"{place(setup)}, against {against}, {'; '.join(lists)}.")
    return lines


def is_main(comparison: Comparison) -> bool:
    """Whether the comparison of activations is by the validation loss, or by a mean loss or score over tasks."""
    setup = comparison.setup
    is_main_metric = setup.metric.name in ("loss", "score")
    if comparison.role == "control" or comparison.is_early:
        return False
    return is_main_metric and (setup.is_pretraining or bool(setup.tasks))


def added_comparisons(results: Results) -> list[Comparison]:
    """Returns the comparisons of the functions of `--add`, by what the claims are about or else by the main results."""
    added = []
    for each in results.comparisons:
        if each.role == "baseline" and activation_label(run_of(each.observations).recipe.model) in results.plan.added:
            added.append(each)
    claimed = [each for each in added if any(results.covers(claim, each.setup) for claim in results.plan.claims)]
    return claimed or [each for each in added if is_main(each)]


def without_baseline(results: Results) -> list[str]:
    """Returns a sentence for each model whose activations have no baseline to be compared with."""
    lines = []
    for setup, sides in results.sides.items():
        if results.baselines[setup] is None:
            why = results.why_not_found(results.baseline_name(setup), setup)
            lines.append(f"In {setup.model}, no comparison is possible for {join(sides)} ({why}).")
    if not lines and not results.comparisons:
        lines.append("Only the baseline was run: there is nothing to compare.")
    return list(dict.fromkeys(lines))


def no_verdict_notes(comparisons: Sequence[Comparison]) -> list[str]:
    """Returns the notes of a table that say why comparisons have no verdict. Each reason is given once."""
    notes = []
    for reason, alike in grouped([each for each in comparisons if each.reason], lambda each: each.reason).items():
        labels = join(dict.fromkeys(each.activation for each in alike))
        models = dict.fromkeys(each.setup.model for each in alike)
        where = f" in {join(models)}" if any(each.setup.model not in models for each in comparisons) else ""
        notes.append(f"No verdict on {labels}{where}: {reason}.")
    return notes


def study_note(results: Results) -> str:
    """Returns the study's `note`, and says which file each label refers to if two functions share a name."""
    runs = {label: run_of(side) for sides in results.sides.values() for label, side in sides.items()}
    notes = [results.plan.note]
    for alike in grouped(runs, lambda label: activation_label(runs[label].recipe.model)).values():
        files = {label: results.plan.files.get(runs[label].activation) for label in alike}
        if len(set(files.values())) > 1:
            notes += [f"{label} is {file}." for label, file in files.items() if file]
    return " ".join(filter(None, notes))


def model_sizes(results: Results) -> str:
    """Returns a sentence with the size and the steps of every model that was pre-trained here; empty without any."""
    described = []
    for setup in results.sides:
        runs = [of_label[0].pretraining for of_label in results.finished_runs(setup).values()]
        if runs and all(map(tokens_per_parameter, runs)):
            size = value_range([run.info["model"]["parameters"] for run in runs], millions)
            model = setup.suite.model if setup.suite else setup.model
            steps = plural(runs[0].summary["steps"], "step")
            described.append(f"{model} has {size} parameters and was pre-trained for {steps}")
    return f"{'; '.join(dict.fromkeys(described))}." if described else ""


def _amount(comparison: Comparison) -> str:
    assert comparison.mean is not None
    unit = comparison.setup.metric.unit
    usual_digits = 1 if unit == "points" else wording_of(comparison.setup.metric).digits
    show = fixed(digits_for(comparison.interval or [comparison.mean], usual_digits), "+")
    amount = f"Δ = {show(comparison.mean)} {unit}".rstrip()
    if comparison.interval is None:
        return f"{amount} (the results do not vary between seeds, so there is no confidence interval)"
    low, high = map(show, comparison.interval)
    n, m = comparison.n_seeds
    test = f"Welch's test, {n} seeds against {m}" if comparison.test == "welch" else plural(n, "paired seed")
    return f"{amount} (95% CI {low} to {high}; {test})"


def _largest_gain(comparison: Comparison) -> str:
    """Returns a sentence on the largest perplexity gain that the loss difference's confidence interval allows."""
    if comparison.setup.metric.unit != "nats" or comparison.interval is None:
        return ""
    low, _ = comparison.interval
    return f" Any gain is at most {significant(-100 * math.expm1(low), 1)}% in perplexity."
