"""The tables of each activation's losses and scores. differences.py has their differences and tests.

A cohort is a group of runs that may be compared with each other, and a variant is a cohort's runs with one activation.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict
from statistics import fmean

from actbench.analysis.cohorts import Cohort, Variant
from actbench.analysis.comparisons import Comparison, ComparisonSet, results
from actbench.analysis.grids import tuning_mode
from actbench.analysis.quantities import bits_per_byte, tokenizer_drops
from actbench.analysis.statistics import Spread, spread
from actbench.analysis.suites import TITLES, Suite, SuiteVariant
from actbench.config.corpus import MAX_OVERLAP_FRACTION
from actbench.config.finetuning import FULL
from actbench.messages import CONSTANT, ON_CONSTANT
from actbench.report.numbers import LOSS, SCORE, count, fixed, join, mean_and_sd, plural, with_mark
from actbench.report.spelling import task_title
from actbench.report.tables.table import Column, Table, number, text
from actbench.store import Run
from actbench.store.schema import Measure, SetLoss

MODEL, TASK, ACTIVATION = text("model"), text("task", "_task"), text("activation")
PAIR = text("activation", "_pair")
MEAN_LOSS, PERPLEXITY = number("loss", show=mean_and_sd(LOSS.digits)), number("perplexity", show=fixed(2))
MEAN_SCORE = number("score", "score_percent", mean_and_sd(SCORE.digits))
MARKED_SCORE = number(MEAN_SCORE.title, lambda row: with_mark(MEAN_SCORE.cell(row), row["_mark"]))
ZERO_SHOT = (
    "acc: the correct continuation has the highest likelihood or, for last-word prediction, greedy decoding produces "
    "the word. acc_norm, acc_bytes: log-likelihoods are divided by the continuation's length in characters or bytes. "
    "BLiMP: mean over paradigms. se: the standard error over a run's items, averaged over seeds. Differences are "
    "tested over seeds."
)


def row_of(comparison: Comparison) -> dict[str, object]:
    """Returns the keys that identify a comparison's row: its model, task or corpus (if any), activation and runs."""
    cohort, variant = comparison.cohort, comparison.variant
    row: dict[str, object] = {"model": cohort.name}
    if cohort.task is not None:
        row |= {"task": cohort.task, "_task": task_name(comparison)}
    if cohort.text is not None:
        row |= {"text": cohort.text, "_text": cohort.text_label}
    partner_ids = comparison.partner.ids if comparison.stated and comparison.partner else ()
    return {**row, "activation": variant.label, "runs": (*variant.ids, *partner_ids)}


def pair_of(label: str, against: str | None) -> dict[str, object]:
    """Returns a row's keys for the column PAIR. The cell also names `against`, if that is not the usual baseline."""
    return {"_pair": label} if against is None else {"_pair": f"{label} − {against}", "against": against}


def task_name(comparison: Comparison) -> str:
    """Returns the name of the comparison's task with its `task_marks`, or the name of its mean over tasks."""
    cohort = comparison.cohort
    if isinstance(cohort, Suite):
        n_subsets = sum("subset" in task_marks(part.variants[0].first) for part in cohort.parts.values())
        subsets = f", {plural(n_subsets, 'subset')}" if n_subsets else ""
        return f"{TITLES[str(cohort.task)]} (mean of {len(cohort.tasks)}{subsets})"
    return marked_task(comparison.variant.first)


def marked_task(run: Run) -> str:
    """Returns the run's task, as in "rte" or "qqp (subset)"."""
    marks = task_marks(run)
    return f"{run.task} ({', '.join(marks)})" if marks else str(run.task)


def marked_task_titles(suite: Suite) -> list[str]:
    """Returns the suite's tasks as papers spell them, with their `task_marks`, as in ["RTE", "QQP (subset)"]."""
    titles = []
    for task, part in suite.parts.items():
        marks = task_marks(part.runs[0])
        titles.append(f"{task_title(task)} ({', '.join(marks)})" if marks else task_title(task))
    return titles


def task_marks(run: Run) -> list[str]:
    """Returns the qualifiers that follow a task's name: "stand-in" (synthetic data), "subset" or "N-shot"."""
    if run.task is None:
        return []
    data = run.info["data"]
    shots = data.get("shots")
    marks = {"stand-in": run.info["task"]["stand_in"], "subset": data.get("subset"), f"{shots}-shot": shots}
    return [mark for mark, applies in marks.items() if applies]


def constant_mark(variant: Variant) -> str:
    """Returns the dagger if one of the variant's runs predicts the same answer for every example, else ""."""
    parts = variant.parts.values() if isinstance(variant, SuiteVariant) else [variant]
    return CONSTANT if any(run.answers_constantly for part in parts for run in part.runs.values()) else ""


def constant_notes(variants: Iterable[Variant | None]) -> list[str]:
    """Returns the note that explains the dagger, if one of the variants has it."""
    return [ON_CONSTANT] if any(constant_mark(variant) for variant in variants if variant) else []


def unigram_notes(compared: Iterable[Cohort]) -> list[str]:
    """Returns a note with the loss of a unigram model, as a reference, for each model whose runs recorded it."""
    notes = []
    for cohort in compared:
        recorded = [run.summary["unigram_loss"] for run in cohort.runs if "unigram_loss" in run.summary]
        if cohort.measure == "pretrain" and recorded:
            unigram = recorded[0]
            best = min(fmean(results(variant).values()) for variant in cohort.variants)
            reached = f"the best activation reaches {best:.2f}" if best < unigram else "no activation does better yet"
            notes.append(f"{cohort.name}: a unigram model has a loss of {unigram:.2f} nats; {reached}.")
    return notes


def recall_accuracy(variant: Variant) -> Spread | None:
    """Returns the validation accuracy on associative recall in percent; None for runs that were trained on text."""
    if "validation_accuracy" not in variant.first.summary:
        return None
    return spread([100 * summary["validation_accuracy"] for summary in variant.summaries])


def pretraining_table(comparison_set: ComparisonSet) -> Table:
    """A row for each activation and model: its size, and its validation loss over seeds."""
    rows = []
    for comparison in comparison_set.pretraining:
        model = comparison.variant.first.info["model"]
        perplexities = [summary["validation_perplexity"] for summary in comparison.variant.summaries]
        rows.append(
            {
                **row_of(comparison),
                "parameters": model["parameters"],
                "active_parameters": model.get("active_parameters", model["parameters"]),
                "parameters_ratio_to_gelu": model["parameters_ratio_to_gelu"],
                "validation_loss": asdict(comparison.value),
                "validation_perplexity": fmean(perplexities),
            }
        )
        if accuracy := recall_accuracy(comparison.variant):
            rows[-1]["accuracy_percent"] = asdict(accuracy)
    sparse = any(row["active_parameters"] != row["parameters"] for row in rows)
    models = [comparison.variant.first.recipe.model for comparison in comparison_set.pretraining]
    only_attention = bool(models) and not any(model.has_feed_forward for model in models)
    columns = [
        MODEL,
        ACTIVATION,
        number("parameters", show=count),
        *([number("active", "active_parameters", count)] if sparse else []),
        number("× softmax" if only_attention else "× gelu", "parameters_ratio_to_gelu", fixed(4)),
        number("seeds", "validation_loss.seeds"),
        number("validation loss", "validation_loss", MEAN_LOSS.show),
        number("perplexity", "validation_perplexity", PERPLEXITY.show),
    ]
    if any("accuracy_percent" in row for row in rows):
        columns.append(number("recalled, %", "accuracy_percent", MEAN_SCORE.show))
    notes = unigram_notes(comparison_set.cohorts)
    if sparse:
        notes.append("Active: the parameters that are used for each token.")
    title = "Pre-training: validation loss, mean ± sd over seeds; lower is better"
    return Table.of("pretraining", title, columns, rows, [*notes, *_omissions(comparison_set, "pretrain")])


def validation_sets_table(comparison_set: ComparisonSet) -> Table:
    """A row for each activation, model and named validation set: the loss over seeds at the end of training."""
    rows = []
    for comparison in comparison_set.pretraining:
        for name, measured in _validation_sets(comparison).items():
            losses = [values["loss"] for values in measured if values["loss"] is not None]
            are_finite = len(losses) == len(measured)
            rows.append(
                {
                    **row_of(comparison),
                    "set": name,
                    "loss": asdict(spread(losses)) if are_finite else None,
                    "perplexity": _mean([values["perplexity"] for values in measured]),
                    "_seeds": len(measured),
                }
            )
    title = "Pre-training: loss on named validation sets, mean ± sd over seeds; lower is better"
    columns = [MODEL, text("set"), ACTIVATION, number("seeds", "_seeds"), MEAN_LOSS, PERPLEXITY]
    return Table.of("validation-sets", title, columns, rows, detail=True)


def finetuning_table(comparison_set: ComparisonSet) -> Table:
    """A row for each activation, model and task: the headline score over pre-training seeds."""
    rows, trained, notes = [], set(), []
    for comparison in comparison_set.finetuning:
        run = comparison.variant.first
        rows.append(
            {
                **_scores(comparison),
                "stand_in": run.info["task"]["stand_in"],
                "train_examples": run.summary["train_examples"],
                "trained_parameters": run.summary.get("trained_parameters"),  # None in runs of older versions
            }
        )
        if tuning_mode(run) != FULL:
            trained.add((comparison.variant.label, count(run.summary["trained_parameters_without_head"])))
    if comparison_set.chosen:
        how = "as given for each activation and mode"
        if comparison_set.searched:
            how = "chosen on the selection set where several were tried"
        notes.append(f"{join(comparison_set.chosen)}: {how}, see the table of settings.")
    if trained:
        counts = ", ".join(f"{label} {number}" for label, number in sorted(trained))
        notes.append(f"Parameters trained besides the head: {counts}.")
    notes += constant_notes(comparison.variant for comparison in comparison_set.finetuning)
    title = "Fine-tuning: headline score in percent, mean ± sd over pre-training seeds; higher is better"
    columns = _score_columns(number("examples", "train_examples", fixed(0)))
    return Table.of("finetuning", title, columns, rows, [*notes, *_omissions(comparison_set, "finetune")])


def transfer_table(comparison_set: ComparisonSet) -> Table:
    """Returns a row for each activation, model, fine-tuning task and test set: the headline score over seeds."""
    rows, notes = [], list(_omissions(comparison_set, "transfer"))
    for comparison in comparison_set.transfer:
        run = comparison.variant.first
        data = run.info["data"]
        rows.append(
            {
                **_scores(comparison),
                "learned": data["learned"],
                "tested_on": data["test"],
                "file": data["file"],
                "stand_in": run.info["task"]["stand_in"],
                "examples": run.summary["examples"],
            }
        )
        where = f"{comparison.cohort.name}, {comparison.cohort.task}, {data['file']}"
        if data.get("without_label"):
            notes.append(f"{where}: {plural(data['without_label'], 'row')} without an agreed label left out.")
        if data.get("without_answer"):
            notes.append(f"{where}: {data['without_answer']:,} questions have no answer.")
        if data.get("trained_rows"):
            notes.append(f"{where}: the training data includes {plural(data['trained_rows'], 'row')} of this file.")
    notes += constant_notes(comparison.variant for comparison in comparison_set.transfer)
    title = "Transfer: headline score in percent without training on this data, mean ± sd over pre-training seeds"
    columns = _score_columns(number("tested on", "examples", fixed(0)))
    return Table.of("transfer", title, columns, rows, dict.fromkeys(notes))


def evaluation_table(comparison_set: ComparisonSet) -> Table:
    """A row for each activation, model and evaluation corpus: the loss over seeds."""
    rows = []
    for comparison in comparison_set.evaluation:
        summaries = comparison.variant.summaries
        row = row_of(comparison)
        trained_share = max(summary.get("trained_share") or 0 for summary in summaries)
        if trained_share > MAX_OVERLAP_FRACTION:
            row["_text"] = f"{row['_text']} ({trained_share:.0%} training data)"
        rows.append(
            {
                **row,
                "loss": asdict(comparison.value),
                "perplexity": _mean([summary["perplexity"] for summary in summaries]),
                "bits_per_byte": _mean([bits_per_byte(run) for run in comparison.variant.runs.values()]),
            }
        )
    bits = number("bits per byte", "bits_per_byte", fixed(4))
    columns = [MODEL, text("corpus", "_text"), ACTIVATION, number("seeds", "loss.seeds"), MEAN_LOSS, PERPLEXITY, bits]
    title = "Evaluation: loss on whole corpora, mean ± sd over seeds; lower is better"
    notes = [
        *lossy_tokenizer_notes(each.cohort for each in comparison_set.evaluation),
        *_omissions(comparison_set, "evaluate"),
    ]
    return Table.of("evaluation", title, columns, rows, notes)


def lossy_tokenizer_notes(compared: Iterable[Cohort]) -> list[str]:
    """Returns a note for each model whose tokenizer discards part of the text, such as its case."""
    notes = []
    for cohort in compared:
        if drops := tokenizer_drops(cohort.runs[0]):
            notes.append(f"The tokenizer of {cohort.model} drops {join(drops)}, so it has no bits per byte.")
    return list(dict.fromkeys(notes))


def zero_shot_table(comparison_set: ComparisonSet) -> Table:
    """A row for each activation, model and task: the headline score over seeds."""
    rows = []
    for comparison in comparison_set.zero_shot:
        variant = comparison.variant
        metric = variant.first.summary["headline"]["metric"]
        mean_error = _mean([summary["standard_errors"][metric] for summary in variant.summaries])
        perplexity = _mean([summary.get("perplexity") for summary in variant.summaries])
        row = _scores(comparison, also=f"perplexity {perplexity:.4g}" if perplexity else "")
        rows.append(
            {
                **row,
                "subset": variant.first.info["data"]["subset"],
                "items": variant.first.summary["items"],
                "standard_error_percent": None if mean_error is None else 100 * mean_error,
                "perplexity": perplexity,
            }
        )
    error = number("se", "standard_error_percent", fixed(SCORE.digits))
    title = "Zero-shot: headline score in percent, mean ± sd over seeds; higher is better"
    notes = [
        ZERO_SHOT,
        *lossy_tokenizer_notes(each.cohort for each in comparison_set.zero_shot),
        *constant_notes(each.variant for each in comparison_set.zero_shot),
        *_omissions(comparison_set, "zero-shot"),
    ]
    return Table.of("zero-shot", title, _score_columns(number("items", show=fixed(0)), error), rows, notes)


def _scores(comparison: Comparison, also: str = "") -> dict[str, object]:
    """Returns a row with the headline score and the other scores. `also` is appended to the other scores."""
    others = _other_scores(comparison.variant)
    words = [f"{name} {fixed(SCORE.digits)(score)}" for name, score in others.items()]
    if also:
        words.append(also)
    return {
        **row_of(comparison),
        "metric": comparison.variant.first.summary["headline"]["metric"],
        "score_percent": asdict(comparison.value),
        "other_scores_percent": others,
        "_other_scores": ", ".join(words) or None,
        "_mark": constant_mark(comparison.variant),
    }


def _other_scores(variant: Variant) -> dict[str, float]:
    """Returns every score except the headline score, in percent and averaged over the variant's runs.

    The keys name the metric, and also the evaluation set if there are several.
    """
    headline = variant.first.summary["headline"]["metric"]
    percents: dict[str, list[float]] = {}
    for run in variant.runs.values():
        first_set, *other_sets = run.scores
        for evaluation_set, scores in run.scores.items():
            for metric, value in scores.items():
                if (evaluation_set, metric) != (first_set, headline):
                    name = f"{evaluation_set} {metric}" if other_sets else metric
                    percents.setdefault(name, []).append(100 * value)
    return {name: fmean(values) for name, values in percents.items()}


def _score_columns(examples: Column, error: Column | None = None) -> list[Column]:
    """Returns the columns of a table of scores. Zero-shot tables show `error` instead of the number of runs."""
    score = [MARKED_SCORE, error] if error else [number("runs", lambda row: len(row["runs"])), MARKED_SCORE]
    seeds = number("seeds", "score_percent.seeds")
    return [MODEL, TASK, ACTIVATION, text("metric"), examples, seeds, *score, text("other scores", "_other_scores")]


def _mean(values: Sequence[float | None]) -> float | None:
    """The mean over runs; None if a run has no value."""
    numbers = [value for value in values if value is not None]
    return fmean(numbers) if len(numbers) == len(values) else None


def _validation_sets(comparison: Comparison) -> dict[str, list[SetLoss]]:
    """Returns the measurements by validation set. If different sets share a name, a hash is appended to later ones."""
    first_texts: dict[str, str] = {}  # name -> the hash of the first set with that name
    for run in comparison.cohort.runs:
        for name, recorded in run.info["data"].get("validation_sets", {}).items():
            first_texts.setdefault(name, recorded["hash"])
    sets: dict[str, list[SetLoss]] = {}
    for run in comparison.variant.runs.values():
        for name, measured in run.summary.get("validation_sets", {}).items():
            digest = run.info["data"]["validation_sets"][name]["hash"]
            unique_name = name if digest == first_texts[name] else f"{name} #{digest[:4]}"
            sets.setdefault(unique_name, []).append(measured)
    return sets


def _omissions(comparison_set: ComparisonSet, measure: Measure) -> Iterator[str]:
    """Notes on a missing baseline, on runs that newer ones replace, and on unfinished runs."""
    for cohort in comparison_set.cohorts:
        if cohort.measure != measure:
            continue
        where = ", ".join(cohort.title)
        if cohort.find_variant(comparison_set.baseline_of(cohort)) is None:
            yield f"{where}: {cohort.why_not_found(comparison_set.baseline_of(cohort))}."
        repeats = [run.id for variant in cohort.variants for run in variant.repeats]
        if repeats:
            yield f"{where}: a newer run of the same recipe and seed replaces {', '.join(repeats)}."
    unfinished = [f"{run.id} ({run.status})" for run in comparison_set.unfinished if run.measure == measure]
    if unfinished:
        yield f"Left out, not finished: {', '.join(unfinished)}."
