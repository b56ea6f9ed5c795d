"""The tables of each activation's losses and scores. differences.py has their differences and tests."""

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from statistics import fmean
from typing import Any

from actbench.analysis.cohorts import Cohort, cohorts, grouped, measure_of
from actbench.analysis.comparisons import Comparison, Family, results
from actbench.analysis.statistics import spread
from actbench.config.finetuning import FULL
from actbench.report.numbers import LOSS, SCORE, count, fixed, join, mean_and_sd, plural, value_range
from actbench.report.tables.table import Column, Table, number, text, value_at
from actbench.store import Run

MODEL, TASK, ACTIVATION = text("model"), text("task", "_task"), text("activation")
MEAN_LOSS, PERPLEXITY = number("loss", show=mean_and_sd(LOSS.digits)), number("perplexity", show=fixed(2))
MEAN_SCORE = number("score", "score_percent", mean_and_sd(SCORE.digits))
ZERO_SHOT = (
    "acc: the right continuation is the likeliest, or a last word is what greedy decoding gives. acc_norm, acc_bytes: "
    "likelihoods divided by the continuation's characters or bytes. BLiMP: mean over paradigms. se: the standard error "
    "over a run's items, mean of the seeds; differences are tested over seeds."
)


def row_of(comparison: Comparison) -> dict[str, Any]:
    """Starts a comparison's row: model, task or text if there is one, activation and runs."""
    cohort, variant = comparison.cohort, comparison.variant
    row: dict[str, Any] = {"model": cohort.name}
    if cohort.task is not None:
        row |= {"task": cohort.task, "_task": task_name(comparison)}
    if cohort.text is not None:
        row["text"] = cohort.text
    partner_ids = comparison.partner.ids if comparison.stated and comparison.partner else ()
    return {**row, "activation": variant.label, "runs": (*variant.ids, *partner_ids)}


def task_name(comparison: Comparison) -> str:
    """Returns the task's name, marked if its data is a stand-in, a subset, or few-shot."""
    cohort, info = comparison.cohort, comparison.variant.first.info
    shots = info["data"].get("shots")
    marks = {"stand-in": info["task"]["stand_in"], "subset": info["data"].get("subset"), f"{shots}-shot": shots}
    applying = ", ".join(mark for mark, applies in marks.items() if applies)
    return f"{cohort.task} ({applying})" if applying else str(cohort.task)


def unigram_notes(compared: Iterable[Cohort]) -> list[str]:
    """The unigram loss as a yardstick: a sentence for each pre-trained model whose runs recorded it."""
    notes = []
    for cohort in compared:
        unigram = next((run.summary["unigram_loss"] for run in cohort.runs if "unigram_loss" in run.summary), None)
        if cohort.measure == "pretrain" and unigram is not None:
            best = min(fmean(results(variant).values()) for variant in cohort.variants)
            reached = f"the best activation reaches {best:.2f}" if best < unigram else "no activation does better yet"
            notes.append(f"{cohort.name}: a unigram model has a loss of {unigram:.2f} nats; {reached}.")
    return notes


def pretraining_table(family: Family) -> Table:
    """A row for each activation and model: its size, and its validation loss over seeds."""
    rows = []
    for comparison in family.pretraining:
        model = comparison.variant.first.info["model"]
        rows.append(
            {
                **row_of(comparison),
                "parameters": model["parameters"],
                "active_parameters": model.get("active_parameters", model["parameters"]),
                "parameters_ratio_to_gelu": model["parameters_ratio_to_gelu"],
                "validation_loss": asdict(comparison.value),
                "validation_perplexity": _mean(comparison.variant.summary_values("validation_perplexity")),
            }
        )
    sparse = any(row["active_parameters"] != row["parameters"] for row in rows)
    columns = [
        MODEL,
        ACTIVATION,
        number("parameters", show=count),
        *([number("active", "active_parameters", count)] if sparse else []),
        number("× gelu", "parameters_ratio_to_gelu", fixed(4)),
        number("seeds", "validation_loss.seeds"),
        number("validation loss", "validation_loss", MEAN_LOSS.show),
        number("perplexity", "validation_perplexity", PERPLEXITY.show),
    ]
    notes = unigram_notes(family.cohorts)
    notes += ["Active: the parameters that take part in the prediction of a token."] if sparse else []
    title = "Pre-training: loss on held-out text, mean ± sd over seeds; lower is better"
    return Table.of("pretraining", title, columns, rows, [*notes, *_omissions(family, "pretrain")])


def recipe_grid_table(grids: Sequence[Sequence[Run]], keys: Sequence[str]) -> Table:
    """A row for each grid search over recipe `keys`, listing its finished or diverged trials, the best first."""

    def loss(run: Run) -> float | None:
        return run.summary["validation_loss"] if run.manifest else None

    def show(point: Mapping[str, Any]) -> str:
        result = "diverged" if point["validation_loss"] is None else fixed(LOSS.digits)(point["validation_loss"])
        return f"{' '.join(str(point[key]) for key in keys)}: {result}"

    ranked = [sorted(trials, key=lambda run: (loss(run) is None, loss(run))) for trials in grids]
    by_best = {trials[0]: trials for trials in ranked}
    rows, edges = [], []
    for cohort in cohorts(by_best, keys):
        for variant in cohort.variants:
            points = [
                {
                    **{key: value_at(run.info["recipe"], key) for key in keys},
                    "validation_loss": loss(run),
                    "run": run.id,
                }
                for run in by_best[variant.first]
            ]
            runs = [point["run"] for point in points]
            rows.append({"model": cohort.name, "activation": variant.label, "points": points, "runs": runs})
            for key in keys:
                values = sorted({point[key] for point in points if isinstance(point[key], int | float)})
                if len(values) > 2 and points[0][key] in (values[0], values[-1]):
                    edges.append(variant.label)
    notes = ["The first value was chosen. These runs use a separate seed and are not part of any comparison."]
    if edges:
        notes.append(f"The best of {join(dict.fromkeys(edges))} is at the end of the grid: a wider grid may do better.")
    tried = text(f"{' '.join(keys)}: validation loss", "points", lambda points: ", ".join(map(show, points)))
    title = f"Values of {', '.join(keys)} tried for each activation, and the loss on held-out text"
    return Table.of("tried", title, [MODEL, ACTIVATION, tried], rows, notes, detail=True)


def validation_sets_table(family: Family) -> Table:
    """A row for each activation, model and named validation set: the loss over seeds at the end of training."""
    rows = []
    for comparison in family.pretraining:
        for name, measured in _validation_sets(comparison).items():
            finite = None not in [values["loss"] for values in measured]
            rows.append(
                {
                    **row_of(comparison),
                    "set": name,
                    "loss": asdict(spread(values["loss"] for values in measured)) if finite else None,
                    "perplexity": fmean(values["perplexity"] for values in measured) if finite else None,
                    "_seeds": len(measured),
                }
            )
    title = "Pre-training: loss on named validation sets, mean ± sd over seeds; lower is better"
    columns = [MODEL, text("set"), ACTIVATION, number("seeds", "_seeds"), MEAN_LOSS, PERPLEXITY]
    return Table.of("validation-sets", title, columns, rows, detail=True)


def finetuning_table(family: Family) -> Table:
    """A row for each activation, model and task: the headline score over pre-training seeds."""
    rows, trained, notes = [], set(), []
    for comparison in family.finetuning:
        run = comparison.variant.first
        rows.append(
            {
                **_scores(comparison),
                "stand_in": bool(run.info["task"]["stand_in"]),
                "train_examples": run.summary["train_examples"],
                "trained_parameters": run.summary.get("trained_parameters"),  # None in runs of older versions
            }
        )
        if run.info["finetune"].get("tune", FULL) != FULL:
            trained.add((comparison.variant.label, count(run.summary["trained_parameters_without_head"])))
    if family.chosen:
        how = "chosen on the selection set where several were tried"
        how = how if family.searched else "as given for each activation and mode"
        notes.append(f"{join(family.chosen)}: {how}, see the table of settings.")
    if trained:
        counts = ", ".join(f"{label} {number}" for label, number in sorted(trained))
        notes.append(f"Parameters trained besides the head: {counts}.")
    title = "Fine-tuning: headline score in percent, mean ± sd over pre-training seeds; higher is better"
    columns = _score_columns(number("examples", "train_examples", fixed(0)))
    return Table.of("finetuning", title, columns, rows, [*notes, *_omissions(family, "finetune")])


def grid_table(family: Family) -> Table:
    """A row for each activation, model and task with a grid of settings: how many points, the best, and its score."""
    rows = []
    for comparison in family.finetuning:
        choices = comparison.variant.choices
        if not choices:
            continue
        points = sorted({choice.points for choice in choices.values()})
        settings = Counter(choice.chosen.words for choice in choices.values() if choice.chosen.words)
        selection = fmean(choice.chosen.selection for choice in choices.values())
        rows.append(
            {
                **row_of(comparison),
                "points": points[-1],
                "selection_percent": 100 * selection if math.isfinite(selection) else None,
                "by_pretraining_seed": {str(seed): choice.facts() for seed, choice in choices.items()},
                "_points": value_range(points),
                "_settings": ", ".join(f"{words} ({times})" for words, times in settings.most_common()) or None,
            }
        )
    title, notes = "Fine-tuning: settings given to each activation and mode", ["Nothing was chosen among them."]
    if family.searched:
        title = "Fine-tuning: settings chosen on the selection set"
        notes = [
            f"Chosen: {', '.join(family.chosen)}. For each pre-trained model and task the point with the best mean "
            "score over seeds on the selection set, a part of the training set. A single point was given, not chosen.",
            "Only the points with the most fine-tuning seeds compete: one with fewer may be unfinished or diverged.",
            "Test scores were not used to choose. All other tables show only the chosen points; "
            "actbench runs test without --grid compares all.",
        ]
    columns = [MODEL, TASK, ACTIVATION, number("points", "_points"), text("settings (models)", "_settings")]
    columns.append(number("selection score", "selection_percent", fixed(SCORE.digits)))
    return Table.of("grid", title, columns, rows, notes, detail=True)


def transfer_table(family: Family) -> Table:
    """A row for each activation, model, learnt task and test data: the headline score over pre-training seeds."""
    rows, notes = [], list(_omissions(family, "transfer"))
    for comparison in family.transfer:
        run = comparison.variant.first
        data = run.info["data"]
        rows.append(
            {
                **_scores(comparison),
                "learned": data["learned"],
                "tested_on": data["test"],
                "file": data["file"],
                "stand_in": bool(run.info["task"]["stand_in"]),
                "examples": run.summary["examples"],
            }
        )
        where = f"{comparison.cohort.name}, {comparison.cohort.task}, {data['file']}"
        if data.get("without_label"):
            notes.append(f"{where}: {plural(data['without_label'], 'row')} without an agreed label left out.")
        if data.get("without_answer"):
            notes.append(f"{where}: {data['without_answer']:,} questions have no answer.")
    title = "Transfer: headline score in percent without learning from the data, mean ± sd over pre-training seeds"
    columns = _score_columns(number("tested on", "examples", fixed(0)))
    return Table.of("transfer", title, columns, rows, dict.fromkeys(notes))


def evaluation_table(family: Family) -> Table:
    """A row for each activation, model and text: the loss over seeds."""
    rows = [
        {
            **row_of(comparison),
            "loss": asdict(comparison.value),
            **{key: _mean(comparison.variant.summary_values(key)) for key in ("perplexity", "bits_per_byte")},
        }
        for comparison in family.evaluation
    ]
    bits = number("bits per byte", "bits_per_byte", fixed(4))
    columns = [MODEL, text("text"), ACTIVATION, number("seeds", "loss.seeds"), MEAN_LOSS, PERPLEXITY, bits]
    title = "Evaluation: loss on whole texts, mean ± sd over seeds; lower is better"
    return Table.of("evaluation", title, columns, rows, _omissions(family, "evaluate"))


def zero_shot_table(family: Family) -> Table:
    """A row for each activation, model and task: the headline score over seeds."""
    rows = []
    for comparison in family.zero_shot:
        scores, variant = _scores(comparison), comparison.variant
        mean_error = _mean([errors[scores["metric"]] for errors in variant.summary_values("standard_errors")])
        rows.append(
            {
                **scores,
                "subset": bool(variant.first.info["data"]["subset"]),
                "items": variant.first.summary["items"],
                "standard_error_percent": mean_error and 100 * mean_error,
                "perplexity": _mean(variant.summary_values("perplexity")),
            }
        )
    error = number("se", "standard_error_percent", fixed(SCORE.digits))
    title = "Zero-shot: headline score in percent, mean ± sd over seeds; higher is better"
    notes = [ZERO_SHOT, *_omissions(family, "zero-shot")]
    return Table.of("zero-shot", title, _score_columns(number("items", show=fixed(0)), error), rows, notes)


def _scores(comparison: Comparison) -> dict[str, Any]:
    """The headline, and the means of other scores by metric, and by evaluation set where there are several."""
    headline = str(comparison.variant.first.summary["headline"]["metric"])
    values: dict[str, list[float]] = {}
    for run in comparison.variant.runs.values():
        sets = {"": run.summary["scores"]} if comparison.cohort.measure == "zero-shot" else run.summary["scores"]
        for name, scores in sets.items():
            for metric, value in scores.items():
                if (name, metric) != (next(iter(sets)), headline):
                    values.setdefault(metric if len(sets) == 1 else f"{name} {metric}", []).append(100 * value)
    return {
        **row_of(comparison),
        "metric": headline,
        "score_percent": asdict(comparison.value),
        "other_scores_percent": {name: fmean(scores) for name, scores in values.items()},
    }


def _score_columns(examples: Column, error: Column | None = None) -> list[Column]:
    """The columns of a table of scores; zero-shot ones have an error, and one run for each seed."""

    def others(row: Mapping[str, Any]) -> str | None:
        scores = [f"{name} {fixed(SCORE.digits)(score)}" for name, score in row["other_scores_percent"].items()]
        scores += [f"perplexity {row['perplexity']:.4g}"] if row.get("perplexity") else []
        return ", ".join(scores) or None

    score = [MEAN_SCORE, error] if error else [number("runs", lambda row: len(row["runs"])), MEAN_SCORE]
    seeds = number("seeds", "score_percent.seeds")
    return [MODEL, TASK, ACTIVATION, text("metric"), examples, seeds, *score, text("other scores", others)]


def _mean(values: Sequence[Any]) -> float | None:
    """The mean over runs; None if a run has no value."""
    return None if None in values else fmean(values)


def _validation_sets(comparison: Comparison) -> dict[str, list[dict[str, Any]]]:
    """Returns the measurements by validation set. A hash distinguishes different texts with the same name."""
    recorded = (run.info["data"].get("validation_sets", {}) for run in reversed(comparison.cohort.runs))
    first_texts = {name: str(text["hash"]) for texts in recorded for name, text in texts.items()}
    sets: dict[str, list[dict[str, Any]]] = {}
    for run in comparison.variant.runs.values():
        for name, measured in run.summary.get("validation_sets", {}).items():
            digest = str(run.info["data"]["validation_sets"][name]["hash"])
            sets.setdefault(name if digest == first_texts[name] else f"{name} #{digest[:4]}", []).append(measured)
    return sets


def _omissions(family: Family, measure: str) -> Iterator[str]:
    """Notes on a missing baseline, on runs that newer ones replace, and on unfinished runs."""
    for cohort in (cohort for cohort in family.cohorts if cohort.measure == measure):
        where = ", ".join(cohort.title)
        if cohort.find_variant(family.baseline) is None:
            yield f"{where}: {cohort.why_not_found(family.baseline)}."
        if repeats := [run.id for variant in cohort.variants for run in variant.repeats]:
            yield f"{where}: a newer run of the same recipe and seed replaces {', '.join(repeats)}."
    if unfinished := grouped(family.unfinished, measure_of).get(measure):
        yield "Left out, not finished: " + ", ".join(f"{run.id} ({run.status})" for run in unfinished) + "."
