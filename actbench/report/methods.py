"""Writes the methods paragraph of a paper from the runs, as Markdown and as LaTeX.

Its account of the statistical tests is read from the comparisons.
"""

import math
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from html import escape
from pathlib import PurePath
from statistics import fmean
from typing import Any, NamedTuple

from actbench.analysis.cohorts import grouped, size_with_gelu
from actbench.analysis.observe import epochs_of
from actbench.analysis.results import Results
from actbench.analysis.rows import finished
from actbench.analysis.tuning import is_extrapolated
from actbench.config.optimizer import COEFFICIENT_LR_KEY, LR_KEY
from actbench.config.optimizers import Optimizer
from actbench.config.placement import has_custom_block, short_name
from actbench.config.schema import GptSection
from actbench.errors import BadInput
from actbench.report.declared import declared_by, initial_coefficients
from actbench.report.numbers import count, join, millions, plural, value_range
from actbench.report.quantities import measured, task_marks
from actbench.report.spelling import spelled, task_title
from actbench.report.tables.latex import latex
from actbench.report.tables.setup import TOKENIZERS, Default, corpus_in_words, other_settings
from actbench.report.tables.table import markdown, value_at
from actbench.store import Run

MAX_COEFFICIENTS = 12  # a parameter with more values is described by their mean
PREAMBLE = "% \\usepackage{amsmath}\n"


class Formula(NamedTuple):
    """A mathematical expression in LaTeX."""

    source: str


Segment = str | Formula


class Methods(NamedTuple):
    """A paragraph made of text and formulas. The segments are concatenated without added spaces."""

    segments: Sequence[Segment]

    def to_markdown(self) -> str:
        return self._written(markdown)

    def to_latex(self) -> str:
        return PREAMBLE + self._written(latex)

    def to_html(self) -> str:
        """The page has no renderer for mathematics, so it shows a formula as its LaTeX source."""
        parts = [
            escape(each) if isinstance(each, str) else f"<code>{escape(each.source)}</code>" for each in self.segments
        ]
        return "".join(parts)

    def _written(self, escaped: Callable[[str], str]) -> str:
        text = ""
        for segment in self.segments:
            if isinstance(segment, Formula):
                text += f"${segment.source}$"
            else:
                text += " " * segment.startswith(" ") + escaped(segment) + " " * segment.endswith(" ")
        return text.strip() + "\n"


class Model(NamedTuple):
    """A model's name and, for each of its activations, one run and the tuning runs. The baseline comes first."""

    name: str
    runs: Mapping[str, Run]
    grids: Mapping[str, Sequence[Run]]

    @property
    def first(self) -> Run:
        return next(iter(self.runs.values()))

    @property
    def tried_lrs(self) -> set[float]:
        return {run.recipe.optimizer.lr for grid in self.grids.values() for run in grid}


def methods(results: Results) -> Methods | None:
    """Returns the methods paragraph, or None if the study has no pre-training runs."""
    compared = {each.setup for each in results.pretraining if not each.is_early}
    models = []
    for setup in [setup for setup in results.models if setup in compared] or results.models:
        runs = {label: of_label[0] for label, of_label in results.finished_runs(setup).items()}
        models.append(Model(setup.model, runs, results.grids_of(setup)))
    if not models:
        return None
    sentences = [
        *_for_each(models, _architecture),
        *_for_each(models, _length),
        *_for_each(models, _data),
        *_removed_copies(models),
        *_for_each(models, _optimizer),
        *_tuning(models, list(results.grids.grids.values())),
        *_tuning_of_other_keys(models, results.chosen),
        *_initial_values(models),
        *_downstream(results),
        _pairing([model.first for model in models]),
        *_tests(results),
    ]
    return Methods([*_activations(results, models), *(f" {sentence}" for sentence in sentences)])


def _activations(results: Results, models: Sequence[Model]) -> Iterator[Segment]:
    labelled = [(spelled(label), run) for model in models for label, run in model.runs.items()]
    labels = dict.fromkeys(label for label, _ in labelled)
    baselines = dict.fromkeys(spelled(label) for setup in results.models if (label := results.baselines[setup]))
    others = [label for label in labels if label not in baselines]
    yield f"We compare {join(others)} with {join(baselines)}." if others and baselines else f"We train {join(labels)}."
    names_gate = False
    for name, (run, *_) in grouped((run for _, run in labelled), lambda run: short_name(run.activation)).items():
        if not run.recipe.model.has_feed_forward:
            continue
        if formula := declared_by(run).formula:
            yield from (f" {spelled(name)} is ", Formula(formula), ".")
            names_gate |= {"g", "v"} <= set(re.findall("[a-zA-Z]+", formula))
        else:
            yield f" {spelled(name)} is defined by its source code."
    if names_gate:
        yield from (" The gate ", Formula("g"), " and the value ", Formula("v"), " are two projections of the input.")
    if resized := dict.fromkeys(label for label, run in labelled if _has_another_width(run)):
        gap = max(abs(run.info["model"]["parameters"] / size_with_gelu(run) - 1) for _, run in labelled)
        yield f" With {join(resized)}, we adjust the feed-forward width to match the baseline's parameter count."
        yield f" Within a model, the parameter counts differ by at most {math.ceil(1000 * gap) / 10:g}%."


def _has_another_width(run: Run) -> bool:
    return run.info["model"].get("d_ff", 0) not in (0, run.recipe.model.d_ff)


def _for_each(models: Sequence[Model], describe: Callable[[Run], str]) -> Iterator[str]:
    """Yields a sentence for each distinct description. Models with the same description share a sentence."""
    by_description = grouped(models, lambda model: describe(model.first))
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
    size = f"{shape}, {millions(run.info['model']['parameters'])} parameters"
    changes = [f"{name}: {value}" for name, value in other_settings(model).items() if not isinstance(value, Default)]
    return f"is {kind} ({'; '.join([size, *changes])})"


def _length(run: Run) -> str:
    recipe, epochs = run.recipe, epochs_of(run)
    if recipe.budget.minutes:
        return f"is trained for {recipe.budget.minutes:g} minutes, in batches of {recipe.batch.sequences:,} sequences"
    steps = f"{plural(run.summary['steps'], 'step')} of {recipe.batch.sequences:,} × {recipe.batch.length:,} tokens"
    repeats = f", {epochs:.3g} epochs" if epochs and epochs > 1 else ""
    return f"is trained on {count(run.summary['tokens'])} tokens ({steps}{repeats})"


def _data(run: Run) -> str:
    recipe = run.recipe
    objective = "masked language modelling" if recipe.model.family == "bert" else "next-token prediction"
    vocabulary = run.info["data"].get("vocabulary_size", recipe.tokenizer.vocab_size)
    tokenizer = PurePath(recipe.tokenizer.file).name if recipe.tokenizer.file else TOKENIZERS[recipe.tokenizer.kind]
    return f"learns {objective} on {corpus_in_words(recipe.corpus)}, with a vocabulary of {vocabulary:,} ({tokenizer})"


def _removed_copies(models: Sequence[Model]) -> Iterator[str]:
    """Says what was left out because a held-out document had a copy in the training data."""
    sentences = []
    for model in models:
        data: Mapping[str, Any] = model.first.info["data"]
        sets = {f"the validation set {name}": facts for name, facts in data.get("validation_sets", {}).items()}
        for name, facts in {"the validation data": data, **sets}.items():
            if (copies := facts.get("copies", {})).get("documents"):
                removed = {
                    f"{copies['training_bytes']:,} bytes of the training data": copies["training_bytes"],
                    f"{copies['validation_tokens']:,} tokens of {name}": copies["validation_tokens"],
                }
                found = f"{plural(copies['documents'], 'held-out document')} had a copy in the training data"
                sentences.append(f"{found}, so we left out {join(filter(removed.get, removed))}.")
    yield from dict.fromkeys(sentences)


def _optimizer(run: Run) -> str:
    optimizer, schedule = run.recipe.optimizer, run.recipe.schedule
    *for_matrices, for_the_rest = optimizer.in_use
    name = for_the_rest.title
    for each in for_matrices:
        name = f"{each.title} for its weight matrices ({', '.join(_own_settings(each, run))}), and otherwise {name}"
    settings = [*_own_settings(for_the_rest, run), f"weight decay {optimizer.weight_decay:g}"]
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


def _own_settings(optimizer: Optimizer, run: Run) -> Iterator[str]:
    for name, value in optimizer.shown_settings(run.recipe.optimizer).items():
        if value is not None:
            yield f"{'β =' if name == 'betas' else name} {tuple(value) if isinstance(value, list) else value}"


def _initial_values(models: Sequence[Model]) -> Iterator[str]:
    def shown(values: Sequence[float]) -> str:
        if len(values) > MAX_COEFFICIENTS:
            return f"{fmean(values):.4g} on average"
        listed = ", ".join(f"{value:.4g}" for value in values)
        return listed if len(values) == 1 else f"({listed})"

    sentences = []
    for model in models:
        for label, run in model.runs.items():
            with suppress(BadInput):  # the figure of the learned activations reports a damaged record
                if not has_custom_block(run.recipe.model) and (initial := initial_coefficients(run)):
                    values = join(f"{name} = {shown(numbers)}" for name, numbers in initial.items())
                    sentences.append(f"In the first layer, {spelled(label)} starts at {values}.")
    yield from dict.fromkeys(sentences)


def _tuning(models: Sequence[Model], grids: Sequence[Sequence[Run]]) -> Iterator[str]:
    tuned = [model for model in models if len(model.tried_lrs) > 1]
    if tuned:
        ranges = grouped(tuned, lambda model: f"from {min(model.tried_lrs):g} to {max(model.tried_lrs):g}")
        spans = [f"{span} in {join(model.name for model in group)}" for span, group in ranges.items()]
        where = f"In {join(model.name for model in tuned)}, we" if len(tuned) < len(models) else "We"
        yield (
            f"{where} tune the peak learning rate of each activation by validation loss on a separate seed, "
            f"over a grid {', and '.join(spans if len(spans) > 1 else ranges)}."
        )
        if any(
            model.runs[label].recipe.optimizer.lr not in model.tried_lrs for model in tuned for label in model.grids
        ):
            yield "We then train at the minimum of the parabola through the best grid point and its two neighbours."

    def learning_rates(model: Model) -> str:
        lrs = {label: run.recipe.optimizer.lr for label, run in model.runs.items()}
        if all(is_extrapolated(run, grids) for run in model.runs.values()):
            return "each learning rate is extrapolated from the smaller models, by a power law"
        if len(set(lrs.values())) == 1:
            return f"every activation has the peak learning rate {model.first.recipe.optimizer.lr:g}"
        return f"the peak learning rates are {join(f'{lr:g} ({spelled(label)})' for label, lr in lrs.items())}"

    for description, alike in grouped([model for model in models if model not in tuned], learning_rates).items():
        yield f"In {join(model.name for model in alike)}, {description}."


def _tuning_of_other_keys(models: Sequence[Model], keys: Sequence[str]) -> Iterator[str]:
    for key in keys:
        if "." not in key or key == LR_KEY:  # settings of fine-tuning have no dot
            continue
        labels: dict[str, None] = {}
        values: dict[str, Any] = {}  # by their text, since a list cannot be hashed
        for label, grid in (item for model in models for item in model.grids.items()):
            tried = {str(value): value for value in (value_at(run.info["recipe"], key) for run in grid)}
            if len(tried) > 1:
                labels[spelled(label)] = None
                values |= tried
        if labels:
            setting = "the learning rate of the coefficients" if key == COEFFICIENT_LR_KEY else key
            grid_text = f"the values {join(values)}"
            if all(isinstance(value, float) for value in values.values()):
                grid_text = f"a grid from {value_range([*values.values()], '{:g}'.format)}"
            yield f"For {join(labels)}, we tune {setting} on a separate seed, over {grid_text}."


def _downstream(results: Results) -> Iterator[str]:
    scored = [each for each in results.sides if each.metric.name == "score" and each.kind in ("finetune", "zero-shot")]
    sentences = []
    for suite, setups in grouped([setup for setup in scored if not setup.tasks], lambda setup: setup.suite).items():
        if suite is None:
            continue
        titles = []
        for setup in setups:
            marks = task_marks(results.first_run(setup))
            titles.append(f"{task_title(setup.task)} ({', '.join(marks)})" if marks else task_title(setup.task))
        if setups[0].kind == "zero-shot":
            sentences.append(f"We evaluate each run of {suite.model} zero-shot on {join(titles)}.")
            continue
        side = next(filter(None, map(finished, results.sides[setups[0]].values())))
        n_seeds = plural(sum(each.seed == side[0].seed for each in side), "fine-tuning seed")
        examples = f"{suite.train_size} training examples per task and {n_seeds}"
        sentences.append(f"We fine-tune each run of {suite.model} on {join(titles)}, with {examples}.")
    if sentences:
        yield from dict.fromkeys(sentences)
        if searched := [key for key in results.chosen if "." not in key]:  # keys of a recipe have a dot
            yield f"For each pre-trained model and task, we choose {join(searched)} on the selection set."
        yield "Scores are averaged within each pre-training seed before they are tested."


def _pairing(runs: Sequence[Run]) -> str:
    batches, weights = "see the same batches", "their weights of the same shape are initialised identically"
    if any(run.recipe.budget.minutes for run in runs):
        batches += " until their time is up"
    if any(run.info["recipe"]["model"].get("ffn_in_std") == "as_released" for run in runs):
        weights += ", except for the smaller input weights of a rational function, as in RAFT's code"
    return f"Runs with the same seed {batches}, and {weights}."


def _tests(results: Results) -> Iterator[str]:
    """Describes the tests that were made, and their correction for multiple comparisons."""
    compared = [each for each in results.comparisons if each.role != "control"]
    tested = [each for each in compared if each.has_verdict]
    if tested:
        n_seeds = value_range([each.pairs for each in tested])
        yield f"We test the final differences with two-sided paired t-tests over {n_seeds} seeds, at the 5% level."
    if any(each.verdict == "level" or each.is_below_margin for each in tested):
        yield f"A loss difference is negligible if its confidence interval is within ±{results.plan.margin:g} nats."
    for first, *_ in grouped([each for each in tested if each.is_preregistered], lambda each: each.family).values():
        how = f"with Holm's correction for its {first.tests} comparisons" if first.tests > 1 else "without correction"
        subject = f"the {measured(first.setup)} of {spelled(first.activation)}"
        yield f"Our hypothesis on {subject} was stated before the runs, and is tested {how}."
    if any(claim.margin for claim in results.plan.claims):
        yield "A hypothesis with a margin is tested against it, with Bonferroni's correction instead of Holm's."
    if sizes := [each.tests for each in tested if each.tests > 1 and not each.is_preregistered]:
        others = "other " if any(each.is_preregistered for each in tested) else ""
        family = "model, metric and scale" if len({each.scale for each in tested}) > 1 else "model and metric"
        yield f"The {others}tests have Holm's correction within each {family} ({value_range(sizes)} tests)."
    if any(each.tests > 1 for each in tested):
        yield "The 95% confidence intervals are widened to agree with the corrected tests."
    if n_withheld := len(compared) - len(tested):
        yield f"We give no verdict on {n_withheld} of {plural(len(compared), 'comparison')}; the tables say why."
