"""The report's sentences: its findings, and a description of the runs."""

from collections.abc import Collection, Iterator, Sequence

from actbench.analysis.cohorts import grouped
from actbench.analysis.comparisons import Comparison, Family, sizes_differ
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.analysis.suites import Suite, with_controls
from actbench.config.corpus import Corpus
from actbench.config.placement import short_name
from actbench.report.numbers import join, other_size, plural, scale_of, significant, value_range, with_interval
from actbench.report.quantities import control_notes
from actbench.report.tables.scores import task_name
from actbench.store import Run

ONE_CHECKPOINT = (
    "Intervals (95 %) over fine-tuning seeds hold for this checkpoint only. They are not corrected for the number of "
    "comparisons, and no difference is tested."
)


def findings(family: Family, shown: Collection[Comparison] = ()) -> dict[str, list[str]]:
    """Returns each model's findings: what is better or worse, what is level, and why the others are inconclusive.

    A comparison that is `shown` in another way gets no sentence, but keeps its warnings.
    """
    untested = family.checkpoint_estimates
    means = [comparison for comparison in family.means if not comparison.cohort.from_checkpoint]
    controlled = _controlled_models(family)
    by_model = {}
    for model, comparisons in grouped([*family.all, *means], lambda comparison: comparison.cohort.name).items():
        baseline = family.baseline_of(comparisons[0].cohort)
        tested = [comparison for comparison in comparisons if comparison not in untested and comparison not in shown]
        judged = [comparison for comparison in tested if not comparison.fails_control]
        sentences = [*_significant(judged), *_level(judged), *_inconclusive(judged, baseline), *control_notes(tested)]
        estimates = [_estimate(untested[comparison]) for comparison in comparisons if comparison in untested]
        if estimates:
            sentences += [*estimates, ONE_CHECKPOINT]
        sentences += [*same_loss_notes(comparisons), *size_notes(comparisons), *_without_result(comparisons)]
        if sentences:
            by_model[model] = sentences
        elif (
            all(comparison.is_baseline for comparison in comparisons) and comparisons[0].cohort.model not in controlled
        ):
            by_model[model] = [f"Only {baseline} was run: there is nothing to compare."]
    if controlled and not any(comparison.difference for comparison in family.all):
        by_model[join(sorted(controlled))] = ["The tables of scores by task compare these models."]
    return by_model


def _controlled_models(family: Family) -> set[str]:
    """The controls, and the models that they are compared with."""
    models = {comparison.control.model for comparison in family.all if comparison.control}
    for suite, controls in with_controls(family.suites, family.baseline).items():
        if controls:
            models.update(each.model for each in (suite, *controls))
    return models


def size_notes(comparisons: Sequence[Comparison]) -> list[str]:
    """A sentence for each pair of activations whose models differ in size."""
    notes = []
    for comparison in comparisons:
        if comparison.partner and sizes_differ(comparison.parameters_ratio):
            model = f"{comparison.cohort.name} has {other_size(comparison.parameters_ratio)}"
            pair = f"with {comparison.variant.label} than with {comparison.partner.label}"
            notes.append(f"{model} {pair}, so a difference may be due to size.")
    return list(dict.fromkeys(notes))


def same_loss_notes(comparisons: Sequence[Comparison]) -> list[str]:
    """A sentence for each pair whose pre-trainings end at equal losses, which rounding alone would prevent."""
    notes = []
    for comparison in comparisons:
        partner, difference = comparison.partner, comparison.difference
        is_zero = difference is not None and difference.mean == 0 and not difference.sd
        if partner and is_zero and comparison.cohort.measure == "pretrain":
            notes.append(
                f"{comparison.variant.label} has exactly the loss of {partner.label} in every pair, so it computed the "
                "same. If it has a bound, that was never reached."
            )
    return list(dict.fromkeys(notes))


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
    ranked = []
    for comparison in comparisons:
        difference, partner = comparison.difference, comparison.partner
        if partner is None or difference is None or not difference.mean:
            continue
        if not difference.is_significant or difference.is_level:
            continue
        scale = scale_of(comparison.cohort.task)
        gain = scale.better * difference.mean
        amount = f"{significant(abs(gain), scale.digits - 1)} {scale.unit} {'better' if gain > 0 else 'worse'}"
        sentence = f"{_on(_task_or_text(comparison))}{comparison.variant.label} is {amount} than {partner.label}."
        ranked.append(((scale.better, -gain), sentence))
    ranked.sort(key=lambda item: item[0])
    return [sentence for _, sentence in ranked]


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
        yield f"{_on(where)}{subject} level with {against}: within {margin:g} nats of it."


def _inconclusive(comparisons: Sequence[Comparison], baseline: str) -> Iterator[str]:
    """Yields one sentence for all activations, tasks and texts that are inconclusive for the same reason."""
    is_tuned = any("finetune" in comparison.variant.first.info for comparison in comparisons)
    seeds = "pre-training seeds" if is_tuned else "seeds"
    too_few = f"it takes {ENOUGH_PAIRS} {seeds} to tell"
    labels_by_place: dict[tuple[str, str, str], list[str]] = {}  # by task or text, partner and reason
    for comparison in comparisons:
        difference, partner = comparison.difference, comparison.partner
        if comparison.is_baseline or (difference and (difference.is_significant or difference.is_level)):
            continue
        if difference is None or partner is None:
            against, reason = "", comparison.cohort.why_not_found(baseline)
        elif 0 < difference.pairs < ENOUGH_PAIRS:
            against, reason = partner.label, too_few
        else:
            against, reason = partner.label, difference.caution
        labels_by_place.setdefault((_task_or_text(comparison), against, reason), []).append(comparison.variant.label)

    places_by_labels: dict[tuple[str, str, str], list[str]] = {}  # by activations, partner and reason
    for (place, against, reason), labels in labels_by_place.items():
        places_by_labels.setdefault((join(labels), against, reason), []).append(place)

    for (activations, against, reason), places in places_by_labels.items():
        where = join(place or "held-out text" for place in places) if any(places) else ""
        why = f" ({reason})" if reason else ""
        if not against:
            yield f"{_no(where)} comparison is possible for {activations}{why}."
            continue
        outcome = "has too few seeds" if reason == too_few else "is inconclusive"
        yield f"{_on(where)}{'the' if where else 'The'} difference of {activations} to {against} {outcome}{why}."


def _without_result(comparisons: Sequence[Comparison]) -> Iterator[str]:
    """A sentence for each task, and for pre-training, where all runs of an activation failed or are unfinished."""
    one_per_cohort = {comparison.cohort: comparison for comparison in comparisons}
    for cohort, comparison in one_per_cohort.items():
        if cohort.unfinished and not isinstance(cohort, Suite):
            labels = join(sorted(cohort.unfinished))
            yield f"{_no(_task_or_text(comparison))} run of {labels} has a result (failed or unfinished)."


def _on(where: str) -> str:
    """Begins a sentence on a task or text."""
    return f"On {where}, " if where else ""


def _no(where: str) -> str:
    return f"On {where}, no" if where else "No"


def _task_or_text(comparison: Comparison) -> str:
    """The task or text; empty for pre-training."""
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
        size += f" ({value_range(active)} per token in mixtures of experts)"
    activations = {short_name(run.activation) for run in runs}
    tokens = value_range([run.summary["tokens"] for run in runs])
    texts = sorted({_corpus(run.recipe.corpus) for run in runs})
    return [
        f"{plural(len(runs), 'finished pre-training run')} with {plural(len(activations), 'activation')}: "
        f"models of {size}, trained on {tokens} tokens.",
        f"The text is {join(texts)}.",
    ]


def _imported(run: Run) -> str:
    swap = run.summary["swap"]
    origin = run.info["origin"]["from"].removeprefix("hf:")
    sentence = f"{run.id} is the pretrained checkpoint {origin}: how it was trained is not recorded here."
    if swap is None:
        return sentence
    moved = f"{100 * swap['relative']:.2g} % of their spread"
    return f"{sentence} Its activation was swapped for {short_name(run.activation)}; its logits changed by {moved}."


def _corpus(corpus: Corpus) -> str:
    if corpus.source == "builtin":
        return "the built-in corpus, English prose from the documentation of Python and its libraries"
    if corpus.source == "hub":
        return f"the data set {corpus.dataset}"
    if corpus.source == "recall":
        return f"generated for associative recall, with {corpus.pairs} pairs in each example"
    if corpus.source == "mixture":
        total = sum(part.weight for part in corpus.parts)
        parts = [f"{100 * part.weight / total:.3g} % {_corpus(part)}" for part in corpus.parts]
        return f"a mixture: {join(parts)}"
    assert corpus.source == "files", "a checkpoint is not pre-trained here"
    return f"the files {join(corpus.files)}"
