"""Writes the methods paragraph of a paper from the runs, as Markdown and as LaTeX.

A cohort is a group of runs that differ only in activation and seeds. A variant is a cohort's runs with one activation.
Each model in the paragraph is one cohort.
"""

import math
import re
from collections.abc import Callable, Iterator, Sequence
from pathlib import PurePath
from typing import NamedTuple

from actbench.analysis.cohorts import Cohort, Variant, grouped
from actbench.analysis.comparisons import Comparison, ComparisonSet
from actbench.analysis.labels import activation_label
from actbench.analysis.tuning import is_extrapolated
from actbench.config.optimizer import COEFFICIENT_LR_KEY, LR_KEY
from actbench.config.placement import short_name
from actbench.config.schema import GptSection
from actbench.report.declared import declared_by, returned_expression
from actbench.report.findings import corpus_in_words
from actbench.report.numbers import count, join, millions, plural, value_range
from actbench.report.quantities import WORDINGS
from actbench.report.spelling import spelled
from actbench.report.tables.grids import recipes_with_tuned_lr
from actbench.report.tables.latex import latex
from actbench.report.tables.scores import marked_task_titles
from actbench.report.tables.setup import TOKENIZERS, coefficient_settings
from actbench.report.tables.table import markdown, value_at
from actbench.store import Run

PREAMBLE = "% \\usepackage{amsmath}\n"


class Formula(NamedTuple):
    """A mathematical expression in LaTeX."""

    source: str


class Code(NamedTuple):
    """A line of Python."""

    source: str


Segment = str | Formula | Code


class Methods(NamedTuple):
    """A paragraph made of text, formulas and code. The segments are concatenated without added spaces."""

    segments: Sequence[Segment]

    def to_markdown(self) -> str:
        return self._written(markdown, "`{}`")

    def to_latex(self) -> str:
        return PREAMBLE + self._written(latex, r"\texttt{{{}}}", escapes_code=True)

    def _written(self, escape: Callable[[str], str], code: str, *, escapes_code: bool = False) -> str:
        text = ""
        for segment in self.segments:
            if isinstance(segment, Formula):
                text += f"${segment.source}$"
            elif isinstance(segment, Code):
                text += code.format(escape(segment.source) if escapes_code else segment.source)
            else:
                text += " " * segment.startswith(" ") + escape(segment) + " " * segment.endswith(" ")
        return text.strip() + "\n"


def methods(comparison_set: ComparisonSet, grids: Sequence[Sequence[Run]], keys: Sequence[str] = ()) -> Methods | None:
    """Returns the methods paragraph, or None if the study has no pre-training runs.

    `grids` holds the tuning runs of each grid search, and `keys` are the keys that the searches vary.
    """
    compared = [each.cohort for each in comparison_set.pretraining if each.finding and not each.is_short_run]
    models = list(dict.fromkeys(compared or [each.cohort for each in comparison_set.pretraining]))
    if not models:
        return None
    sentences = [
        *_for_each(models, _architecture),
        *_for_each(models, _data),
        *_for_each(models, _optimizer),
        *_tuning(models, grids),
        *_tuning_of_other_keys(grids, keys),
        *_coefficients(models),
        *_pairing(comparison_set, models),
        *_downstream(comparison_set, models),
        *_test(comparison_set, models),
    ]
    return Methods([*_activations(comparison_set, models), *(f" {sentence}" for sentence in sentences)])


def _activations(comparison_set: ComparisonSet, models: Sequence[Cohort]) -> Iterator[Segment]:
    variants = [variant for model in models for variant in model.variants]
    labels = dict.fromkeys(spelled(variant.label) for variant in variants)
    baselines = dict.fromkeys(spelled(each.variant.label) for each in comparison_set.pretraining if each.is_baseline)
    others = [label for label in labels if label not in baselines]
    yield f"We compare {join(others)} with {join(baselines)}." if others and baselines else f"We train {join(labels)}."
    names_gate = False
    for name, (variant, *_) in grouped(variants, lambda each: short_name(each.first.activation)).items():
        if not variant.first.recipe.model.has_feed_forward:
            continue
        if formula := declared_by(variant.first).formula:
            yield from (f" {spelled(name)} is ", Formula(formula), ".")
            names_gate |= {"g", "v"} <= set(re.findall("[a-zA-Z]+", formula))
        elif expression := returned_expression(variant.first):
            yield from (f" {name} computes ", Code(expression), ".")
    if names_gate:
        yield from (" The gate ", Formula("g"), " and the value ", Formula("v"), " are two projections of the input.")
    if resized := dict.fromkeys(spelled(each.label) for each in variants if _has_another_width(each.first)):
        gap = max(abs(each.parameters / model.parameters - 1) for model in models for each in model.variants)
        yield f" With {join(resized)}, we adjust the feed-forward width to match the baseline's parameter count."
        yield f" Within a model, the parameter counts differ by at most {math.ceil(1000 * gap) / 10:g}%."


def _has_another_width(run: Run) -> bool:
    return run.info["model"].get("d_ff", 0) not in (0, run.recipe.model.d_ff)


def _for_each(models: Sequence[Cohort], describe: Callable[[Run], str]) -> Iterator[str]:
    """Yields a sentence for each distinct description. Models with the same description share a sentence."""
    by_description = grouped(models, lambda model: describe(model.variants[0].first))
    for description, alike in by_description.items():
        subject = f"The model {alike[0].name}" if len(alike) == 1 else f"Each of {join(each.name for each in alike)}"
        if len(by_description) == 1:
            subject = "Each model" if len(models) > 1 else "The model" if describe is _architecture else "It"
        yield f"{subject} {description}."


def _architecture(run: Run) -> str:
    model = run.recipe.model
    kind = "a BERT-style encoder"
    if isinstance(model, GptSection):
        kind = {"llama": "a LLaMA-style decoder", "gpt2": "a GPT-2-style decoder"}.get(model.layout, "a decoder")
        if model.moe:
            kind += f" with {model.moe.experts} experts per layer, of which {model.moe.top_k} are active"
    shape = f"{plural(model.n_layers, 'layer')}, width {model.d_model:,}, {plural(model.n_heads, 'head')}"
    return f"is {kind} ({shape}, {millions(run.info['model']['parameters'])} parameters)"


def _data(run: Run) -> str:
    recipe = run.recipe
    objective = "masked language modelling" if recipe.model.family == "bert" else "next-token prediction"
    length = f"{count(run.summary['tokens'])} tokens ({plural(run.summary['steps'], 'step')}"
    length += f" of {recipe.batch.sequences:,} sequences of {recipe.batch.length:,} tokens)"
    if recipe.budget.minutes:
        length = f"{recipe.budget.minutes:g} minutes, in batches of {recipe.batch.sequences:,} sequences"
    vocabulary = run.info["data"].get("vocabulary_size", recipe.tokenizer.vocab_size)
    tokenizer = PurePath(recipe.tokenizer.file).name if recipe.tokenizer.file else TOKENIZERS[recipe.tokenizer.kind]
    corpus = corpus_in_words(recipe.corpus)
    return f"is trained by {objective} for {length} on {corpus}, with a vocabulary of {vocabulary:,} ({tokenizer})"


def _optimizer(run: Run) -> str:
    optimizer, schedule = run.recipe.optimizer, run.recipe.schedule
    name = "AdamW"
    if optimizer.kind == "muon":
        lr = f"peak learning rate {optimizer.muon_lr:g}, " if optimizer.muon_lr else ""
        name = f"Muon for its weight matrices ({lr}momentum {optimizer.muon_momentum:g}), and otherwise AdamW"
    settings = [f"β = ({optimizer.betas[0]:g}, {optimizer.betas[1]:g})", f"weight decay {optimizer.weight_decay:g}"]
    if optimizer.clip_norm:
        settings.append(f"gradient clipping at {optimizer.clip_norm:g}")
    end = f"{schedule.final_fraction * 100:g}% of its peak" if schedule.final_fraction else "zero"
    decay = f"a {schedule.kind} decay of the learning rate to {end}"
    if schedule.kind == "constant":
        decay = "a constant learning rate"
    if schedule.kind == "wsd":
        decay = f"a constant learning rate, with a linear decay to {end} in the last {schedule.decay_fraction * 100:g}%"
    if schedule.warmup_fraction:
        decay = f"a warm-up over {schedule.warmup_fraction * 100:g}% of training and then {decay}"
    return f"uses {name} ({', '.join(settings)}) in {run.info['hardware']['precision']}, with {decay}"


def _coefficients(models: Sequence[Cohort]) -> Iterator[str]:
    """Yields sentences on how the activations' own parameters are trained, if they have any."""
    places: dict[str, dict[str, list[str]]] = {}  # description -> activation -> models
    for model in models:
        for variant in model.variants:
            lr, schedule = coefficient_settings(variant.first).values()
            if isinstance(lr, float):
                description = f"have a {'constant' if schedule == 'constant' else 'peak'} learning rate of {lr:g}"
            elif lr == "frozen":
                description = "are frozen"
            else:
                continue
            places.setdefault(description, {}).setdefault(spelled(variant.label), []).append(model.name)
    for description, models_of in places.items():
        where = {label: f" in {join(names)}" if len(models) > 1 else "" for label, names in models_of.items()}
        subjects = [f"of {join(labels)}{place}" for place, labels in grouped(where, where.__getitem__).items()]
        yield f"The coefficients {' and '.join(subjects)} {description}."


def _range_of_lrs(runs: Sequence[Run]) -> str:
    lrs = [run.recipe.optimizer.lr for run in runs]
    return f"from {min(lrs):g} to {max(lrs):g}"


def _tuning(models: Sequence[Cohort], grids: Sequence[Sequence[Run]]) -> Iterator[str]:
    tried = grouped((run for grid in grids for run in grid), lambda run: run.recipe.name)
    with_tuned_lr = recipes_with_tuned_lr(grids)
    tuned = [model for model in models if model.runs[0].recipe.name in with_tuned_lr]
    untuned = [model for model in models if model.runs[0].recipe.name not in with_tuned_lr]
    if tuned:
        runs = [run for model in tuned for run in tried[model.runs[0].recipe.name]]
        ranges = grouped(tuned, lambda model: _range_of_lrs(tried[model.runs[0].recipe.name]))
        spans = [f"{span} in {join(model.name for model in group)}" for span, group in ranges.items()]
        where = f"In {join(model.name for model in tuned)}, we" if untuned else "We"
        yield (
            f"{where} tune the peak learning rate of each activation by validation loss on a separate seed, "
            f"over a grid {', and '.join(spans if len(spans) > 1 else ranges)}."
        )
        points = {(run.recipe.name, activation_label(run.recipe.model), run.recipe.optimizer.lr) for run in runs}
        used = [variant.first.recipe for model in tuned for variant in model.variants]
        if any((each.name, activation_label(each.model), each.optimizer.lr) not in points for each in used):
            yield (
                "We then use the learning rate at the minimum of the parabola through the best grid point and its two "
                "neighbours."
            )
    for model in untuned:
        lrs = {variant.first.recipe.optimizer.lr for variant in model.variants}
        if all(is_extrapolated(variant.first, grids) for variant in model.variants):
            yield f"For {model.name}, each learning rate is extrapolated from the smaller models, by a power law."
        elif len(lrs) == 1:
            yield f"In {model.name}, every activation has the peak learning rate {min(lrs):g}."
        else:
            yield f"In {model.name}, the peak learning rates are {_by_activation(model.variants)}."


def _tuning_of_other_keys(grids: Sequence[Sequence[Run]], keys: Sequence[str]) -> Iterator[str]:
    for key in keys:
        if "." not in key or key == LR_KEY:  # settings of fine-tuning have no dot
            continue
        labels: dict[str, None] = {}
        values: dict[str, None] = {}
        for grid in grids:
            tried = dict.fromkeys(str(value_at(run.info["recipe"], key)) for run in grid)
            if len(tried) > 1:
                labels[spelled(activation_label(grid[0].recipe.model))] = None
                values |= tried
        if labels:
            setting = "the learning rate of the coefficients" if key == COEFFICIENT_LR_KEY else key
            yield f"For {join(labels)}, we tune {setting} on a separate seed, over the values {join(values)}."


def _by_activation(variants: Sequence[Variant]) -> str:
    return join(f"{each.first.recipe.optimizer.lr:g} ({spelled(each.label)})" for each in variants)


def _pairing(comparison_set: ComparisonSet, models: Sequence[Cohort]) -> Iterator[str]:
    seeds = value_range([len(variant.runs) for model in models for variant in model.variants])
    yield (
        f"Each activation is trained with {seeds} {'seed' if seeds == '1' else 'seeds'}. Runs with the same seed form "
        "a pair: they see the same batches, and weights of the same shape are initialised identically."
    )
    failed = [run for run in comparison_set.unfinished if run.kind == "pretrain" and run.status == "failed"]
    if failed:
        labels = join(dict.fromkeys(spelled(activation_label(run.recipe.model)) for run in failed))
        yield f"We do not test activations that have a failed run ({plural(len(failed), 'run')} failed, with {labels})."


def _downstream(comparison_set: ComparisonSet, models: Sequence[Cohort]) -> Iterator[str]:
    hashes = {model.model_hash for model in models}
    suites = [suite for suite in comparison_set.suites if suite.model_hash in hashes and suite.quantity == "score"]
    descriptions: dict[str, list[str]] = {}
    for suite in suites:
        tasks = join(marked_task_titles(suite))
        description = f"evaluate {{}} zero-shot on {tasks.replace('{', '{{').replace('}', '}}')}"
        if suite.measure == "finetune":
            n_seeds = len({seeds for seeds in suite.rows[0].runs if seeds[0] == suite.rows[0].first.seed})
            examples = f"{suite.key.train_size} training examples per task and {plural(n_seeds, 'fine-tuning seed')}"
            description = description.replace("evaluate {} zero-shot", "fine-tune {}") + f", with {examples}"
        descriptions.setdefault(description, []).append(suite.model)
    for description, names in descriptions.items():
        yield f"We {description.format('each run of ' + join(names) if len(names) < len(models) else 'each run')}."
    if suites:
        yield "Scores are averaged within each pre-training seed before they are tested."


def _test(comparison_set: ComparisonSet, models: Sequence[Cohort]) -> Iterator[str]:
    tested = [each for each in comparison_set.with_derived if each.finding]
    if not tested:
        return
    yield (
        "We report the loss on held-out documents at the end of training. Differences are tested with two-sided paired "
        "t-tests over the seeds at the 5% level, with Holm's correction for the comparisons within each model and "
        "metric, and the 95% confidence intervals are widened to agree with the corrected tests."
    )
    claimed = dict.fromkeys(_subject(each) for each in tested if comparison_set.claim_of(each))
    if len(claimed) == 1:
        yield f"Our hypothesis on {join(claimed)} was stated before the runs, and is tested without correction."
    elif claimed:
        yield f"Our hypotheses on {join(claimed)} were stated before the runs, and each is tested without correction."


def _subject(comparison: Comparison) -> str:
    """Names what a hypothesis is about, as in "the loss of RAF in bert"."""
    cohort = comparison.cohort
    return f"the {WORDINGS[cohort.quantity].noun} of {spelled(comparison.variant.label)} in {cohort.model}"
