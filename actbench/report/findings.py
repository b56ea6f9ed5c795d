"""The report's sentences: its findings, and a description of the runs."""

from collections.abc import Collection, Iterator, Sequence

from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.suites import Suite, with_controls
from actbench.config.corpus import Corpus
from actbench.config.placement import short_name
from actbench.report.numbers import join, plural, value_range, with_interval
from actbench.report.quantities import control_notes
from actbench.report.sentences import sentence
from actbench.report.tables.scores import task_name
from actbench.store import Run

ONE_CHECKPOINT = (
    "The 95% confidence intervals are over fine-tuning seeds, and hold for this checkpoint only. They are not "
    "corrected for multiple comparisons, and no difference is tested."
)


def findings(comparison_set: ComparisonSet, shown: Collection[Comparison] = ()) -> dict[str, list[str]]:
    """Returns each model's findings: a sentence for each comparison.

    Comparisons in `shown` get no sentence, because the page already displays them in a claim or a figure.
    """
    untested = comparison_set.checkpoint_estimates
    means = [comparison for comparison in comparison_set.means if not comparison.cohort.from_checkpoint]
    controlled = _controlled_models(comparison_set)
    by_model = {}
    for model, comparisons in grouped([*comparison_set.all, *means], lambda comparison: comparison.cohort.name).items():
        baseline = comparison_set.baseline_of(comparisons[0].cohort)
        tested = [comparison for comparison in comparisons if comparison not in untested and comparison not in shown]
        sentences = [*_sentences(tested), *_without_baseline(tested, baseline), *control_notes(tested)]
        estimates = [_estimate(untested[comparison]) for comparison in comparisons if comparison in untested]
        if estimates:
            sentences += [*estimates, ONE_CHECKPOINT]
        sentences += [*same_loss_notes(comparisons), *_without_result(comparisons)]
        if sentences:
            by_model[model] = sentences
        elif (
            all(comparison.is_baseline for comparison in comparisons) and comparisons[0].cohort.model not in controlled
        ):
            by_model[model] = [f"Only {baseline} was run: there is nothing to compare."]
    if controlled and not any(comparison.difference for comparison in comparison_set.all):
        by_model[join(sorted(controlled))] = ["The tables of scores by task compare these models."]
    return by_model


def _controlled_models(comparison_set: ComparisonSet) -> set[str]:
    """Returns the names of the control models, and of the models that they are compared with."""
    models = {comparison.control.model for comparison in comparison_set.all if comparison.control}
    for suite, controls in with_controls(comparison_set.suites, comparison_set.baseline).items():
        if controls:
            models.update(each.model for each in (suite, *controls))
    return models


def no_verdict_notes(comparisons: Sequence[Comparison]) -> list[str]:
    """Returns table notes that say why comparisons have no verdict, such as an unfair set-up or failed runs."""
    withheld = [
        each for each in comparisons if each.difference and each.difference.withheld not in (None, "not tested")
    ]
    has_several_models = len({each.cohort.name for each in comparisons}) > 1
    notes = []
    for model, of_model in grouped(withheld, lambda each: each.cohort.name).items():
        notes += [f"{model}: {each}" if has_several_models else each for each in _sentences(of_model)]
    return notes


def same_loss_notes(comparisons: Sequence[Comparison]) -> list[str]:
    """Returns a note for each activation whose final losses equal the baseline's exactly.

    Different computations would differ at least by rounding, so the two must have computed the same function.
    """
    notes = []
    for comparison in comparisons:
        partner, difference = comparison.partner, comparison.difference
        is_zero = difference is not None and difference.mean == 0 and not difference.sd
        if partner and is_zero and comparison.cohort.measure == "pretrain":
            notes.append(
                f"{comparison.variant.label} has exactly the same loss as {partner.label} in every pair, so the two "
                "computed the same function. If it bounds its values, the bound was never reached."
            )
    return list(dict.fromkeys(notes))


def _estimate(comparison: Comparison) -> str:
    """Describes a checkpoint's difference over fine-tuning seeds, with the settings that a grid search chose."""
    variant, partner, difference = comparison.variant, comparison.partner, comparison.difference
    assert partner and difference and difference.mean is not None
    chosen = "".join(f" at {choice.chosen.description}" for choice in variant.choices.values() if choice.others)
    amount = with_interval(difference.mean, difference.interval_95, 1, "+")
    seeds = plural(difference.pairs, "fine-tuning seed")
    return f"On {task_name(comparison)}, {variant.label}{chosen} minus {partner.label} is {amount} points ({seeds})."


def _sentences(comparisons: Sequence[Comparison]) -> Iterator[str]:
    """Yields a sentence for each finding. Tasks and corpora that have no verdict for the same reason share one."""
    places: dict[str, list[str]] = {}
    for comparison in comparisons:
        if comparison.finding and not comparison.fails_control:  # `control_notes` reports a failed control
            places.setdefault(sentence(comparison.finding), []).append(_task_or_text(comparison))
    for text, of_text in places.items():
        where = join(place or "the validation data" for place in of_text) if any(of_text) else ""
        yield f"On {where}, {text}" if where else text


def _without_baseline(comparisons: Sequence[Comparison], baseline: str) -> Iterator[str]:
    alone = [each for each in comparisons if each.partner is None and not each.is_baseline]
    for why, alike in grouped(alone, lambda each: each.cohort.why_not_found(baseline)).items():
        places = dict.fromkeys(map(_task_or_text, alike))
        where = join(place or "the validation data" for place in places) if any(places) else ""
        labels = dict.fromkeys(each.variant.label for each in alike)
        yield f"{_no(where)} comparison is possible for {join(labels)} ({why})."


def _without_result(comparisons: Sequence[Comparison]) -> Iterator[str]:
    """Yields a sentence wherever all runs of an activation failed or are unfinished, in pre-training or on a task."""
    one_per_cohort = {comparison.cohort: comparison for comparison in comparisons}
    for cohort, comparison in one_per_cohort.items():
        if cohort.unfinished and not isinstance(cohort, Suite):
            labels = join(sorted(cohort.unfinished))
            yield f"{_no(_task_or_text(comparison))} run of {labels} has a result (failed or unfinished)."


def _no(where: str) -> str:
    return f"On {where}, no" if where else "No"


def _task_or_text(comparison: Comparison) -> str:
    """Returns the name of the comparison's task or evaluation corpus; empty for pre-training."""
    where = task_name(comparison) if comparison.cohort.task else comparison.cohort.text_label
    needs_kind = comparison.cohort.measure == "zero-shot" and not isinstance(comparison.cohort, Suite)
    return f"zero-shot {where}" if needs_kind else where


def describe_runs(runs: Sequence[Run]) -> list[str]:
    """Describes the finished runs: their number, sizes, corpus and tasks."""
    sentences = [_imported(run) for run in runs if run.imported]
    pretrained = [run for run in runs if run.measure == "pretrain"]
    if pretrained:
        sentences += _pretrained(pretrained)
    for measure, noun in (("finetune", "finished fine-tuning run"), ("zero-shot", "zero-shot evaluation")):
        tasks = [run.info["task"]["name"] for run in runs if run.measure == measure]
        if tasks:
            sentences.append(f"{plural(len(tasks), noun)} on {join(sorted(set(tasks)))}.")
    return sentences


def _pretrained(runs: Sequence[Run]) -> list[str]:
    models = [run.info["model"] for run in runs]
    size = f"{value_range([model['parameters'] for model in models])} parameters"
    active = [model["active_parameters"] for model in models if "active_parameters" in model]
    if active:
        size += f" ({value_range(active)} active per token in the mixtures of experts)"
    activations = {short_name(run.activation) for run in runs}
    tokens = value_range([run.summary["tokens"] for run in runs])
    texts = sorted({corpus_in_words(run.recipe.corpus) for run in runs})
    return [
        f"{plural(len(runs), 'finished pre-training run')} with {plural(len(activations), 'activation')}: "
        f"models of {size}, trained on {tokens} tokens.",
        f"The models were trained on {join(texts)}.",
    ]


def _imported(run: Run) -> str:
    swap = run.summary["swap"]
    origin = run.info["origin"]["from"].removeprefix("hf:")
    sentence = f"{run.id} is the pretrained checkpoint {origin}: how it was trained is not recorded here."
    if swap is None:
        return sentence
    change = f"{100 * swap['relative']:.2g}% of their standard deviation"
    return f"{sentence} Its activation was swapped for {short_name(run.activation)}; its logits changed by {change}."


def corpus_in_words(corpus: Corpus) -> str:
    """Describes a corpus for use in a sentence, as in "the data set wikitext"."""
    if corpus.source == "builtin":
        return "the built-in corpus"
    if corpus.source == "hub":
        return f"the data set {corpus.dataset}"
    if corpus.source == "recall":
        return f"data generated for associative recall, with {corpus.pairs} pairs in each example"
    if corpus.source == "mixture":
        total = sum(part.weight for part in corpus.parts)
        parts = [f"{100 * part.weight / total:.3g}% {corpus_in_words(part)}" for part in corpus.parts]
        return f"a mixture: {join(parts)}"
    assert corpus.source == "files", "a checkpoint is not pre-trained here"
    return f"the corpus in {join(corpus.files)}"
