"""The hyperparameter tables for a paper: each model's architecture and pre-training, and its fine-tuning."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from actbench.analysis.cohorts import grouped
from actbench.analysis.observe import epochs_of
from actbench.analysis.results import Results
from actbench.analysis.rows import Setup
from actbench.config.corpus import Corpus
from actbench.config.optimizers import OPTIMIZERS
from actbench.config.schema import GptSection, Recipe
from actbench.config.section import Section
from actbench.report.declared import declared_by
from actbench.report.numbers import NOTHING, count, join, millions, value_range
from actbench.report.quantities import tokens_per_parameter
from actbench.report.tables.table import Column, Row, Table, text
from actbench.store import Run

Settings = dict[str, object]  # keyed by display name, which is also the CSV column; None if not applicable
TOKENIZERS = {"byte_bpe": "byte-level BPE", "wordpiece": "WordPiece"}
MAX_LISTED = 3  # a setting with more numbers than this is given as a range
FINETUNING = {  # key -> display name
    "train_size": "training examples",
    "length": "context (tokens)",
    "batch_size": "batch (examples)",
    "epochs": "epochs, at most",
    "patience": "patience (epochs)",
    "lr": "peak learning rate",
    "activation_lr": "learning rate of coefficients",
    "warmup_fraction": "warm-up (share of steps)",
    "weight_decay": "weight decay",
    "clip_norm": "gradient clipping",
    "tune": "trained parameters",
    "protocol": "protocol",
}
# Keys that have a row of their own, or are part of an activation's label. Any other key in the recipe's `model`,
# `batch` or `finetuning` section is shown whenever it differs from its default, so that a new key cannot be forgotten.
SHOWN_ELSEWHERE = {
    *("layout", "positions", "dropout", "moe", "experts", "top_k", "sequences", "length", "accumulate", "lr"),
    *("activation", "activation_overrides", "activation_scale", "tie_embeddings", "init_std"),
}
DISPLAY_NAMES = {  # for keys that are not self-explanatory
    "attention_start": "attention at the start",
    "center_scores": "a score's head starts at the mean",
    "copying_heads": "heads that copy from the context",
    "echo": "echo (share of sequences that repeat pieces)",
    "ffn_in_std": "initial sd of feed-forward inputs",
    "ffn_width": "rule for the feed-forward width",
    "head_gelu": "GELU of the head",
    "init_outputs": "initial output projections",
    "mask_fraction": "masked (share of tokens)",
    "n_kv_heads": "key/value heads",
    "qk_norm": "norm of queries and keys",
    "rope_theta": "base of rotary positions",
}


class Default(str):
    """A default value. Its row is shown only if some other run has a different value."""


def setup_tables(results: Results) -> list[Table]:
    """Returns the hyperparameter tables of pre-training and of fine-tuning. Either may have no rows."""
    tuned = [setup for setup in results.sides if setup.kind == "finetune" and not setup.tasks]
    checkpoints = [setup for setup in tuned if results.first_run(setup).recipe.corpus.source == "checkpoint"]
    models = [*results.models, *checkpoints]
    return [
        _table("setup", "Hyperparameters of the models and their pre-training", models, _pretraining, results),
        _table("setup-finetuning", "Hyperparameters of fine-tuning with AdamW", tuned, _finetuning, results),
    ]


def _table(name: str, title: str, setups: Sequence[Setup], read: Callable[[Run], Settings], results: Results) -> Table:
    """A row for each setting and a column for each model. CSV and JSON have a row for each model and activation."""
    cells: dict[str, dict[str, str]] = {}  # by setting and model
    exported: list[Row] = []
    non_default: set[str] = set()  # the settings that have a row
    by_model = grouped(setups, lambda setup: setup.model)
    for model, of_model in by_model.items():
        labelled: list[tuple[str, Settings]] = []
        for setup in of_model:
            for label, of_label in results.finished_runs(setup).items():
                seeds = sorted({run.info.get("finetune_seed", run.seed) for run in of_label})
                settings = {run.id: read(run) | {"seeds": _seeds(seeds)} for run in of_label}
                labelled += [(label, each) for each in settings.values()]
                exported += _exported_rows(model, label, settings)
        for setting in dict.fromkeys(setting for _, settings in labelled for setting in settings):
            if any(not isinstance(each.get(setting), Default) for _, each in labelled if setting in each):
                non_default.add(setting)
            cells.setdefault(setting, {})[model] = _cell([(label, each.get(setting)) for label, each in labelled])
    runs = [run for row in exported for run in row.runs]
    rows = []
    for setting, of_setting in cells.items():
        if setting in non_default and any(of_setting.values()):
            rows.append({"setting": setting, "_cells": of_setting, "runs": runs})
    columns = [text("setting"), *map(_model_column, by_model)]
    return replace(Table.of(name, title, columns, rows, detail=True), exported=tuple(exported))


def _seeds(seeds: Sequence[int]) -> str:
    is_range = len(seeds) > 2 and seeds[-1] - seeds[0] == len(seeds) - 1
    return f"{seeds[0]} to {seeds[-1]}" if is_range else ", ".join(map(str, seeds))


def _model_column(model: str) -> Column:
    return text(model, lambda row: row["_cells"].get(model) or NOTHING)


def _exported_rows(model: str, label: str, settings: Mapping[str, Settings]) -> Iterator[Row]:
    """Yields one row for each group of runs with equal settings. `settings` is keyed by run ID."""
    for ids in grouped(settings, lambda id_: repr(settings[id_])).values():
        yield Row((), {"model": model, "activation": label, **settings[ids[0]]}, tuple(ids))


def _cell(values: Sequence[tuple[str, object]]) -> str:
    """Formats one setting from each run's (label, value): "256", or "256; 170 with swiglu" if activations differ."""
    by_label: dict[str, list[object]] = {}
    for label, value in values:
        if value is not None and value not in by_label.setdefault(label, []):
            by_label[label].append(value)
    labels = grouped(by_label, lambda label: _listed(by_label[label]))
    if len(labels) > MAX_LISTED:
        return _listed([value for of_label in by_label.values() for value in of_label])
    parts = [f"{shown} with {join(names)}" for shown, names in labels.items()]
    if labels and all(value is not None for _, value in values):
        parts[0] = next(iter(labels))  # the first value is shown without its activations' names
    return "; ".join(parts)


def _listed(values: Sequence[object]) -> str:
    shown = list(dict.fromkeys(map(_shown, values)))
    numbers = [value for value in values if isinstance(value, int | float)]
    if len(shown) > MAX_LISTED and len(numbers) == len(values):
        return value_range(numbers, _shown)
    return ", ".join(shown)


def _shown(value: object) -> str:
    if isinstance(value, list | tuple):
        return ", ".join(map(_shown, value))
    if isinstance(value, int):
        return count(value) if value >= 1e6 else f"{value:,}"
    return f"{value:g}" if isinstance(value, float) else str(value)


def _pretraining(run: Run) -> Settings:
    run = run.pretraining
    if run.recipe.corpus.source == "checkpoint":  # how it was trained is not recorded
        return _model(run) | {"checkpoint": run.info.get("origin", {}).get("from")}
    recipe, length, epochs = run.recipe, tokens_per_parameter(run), epochs_of(run)
    return {
        **_model(run),
        **other_settings(recipe.batch),
        **other_settings(recipe.finetuning),
        "objective": "masked tokens, no next-sentence task" if recipe.model.family == "bert" else "next token",
        "corpus": _corpus(recipe.corpus),
        "held out (share of corpus)": recipe.validation.fraction,
        "tokenizer": recipe.tokenizer.file or TOKENIZERS[recipe.tokenizer.kind],
        "starts from": recipe.start and Path(recipe.start.run).name,
        **_optimizer(recipe),
        **_coefficient_settings(run),
        "batch (sequences)": recipe.batch.sequences,
        "steps": run.summary["steps"],
        "tokens": run.summary["tokens"],
        "tokens per parameter": length and float(f"{length:.2g}"),
        "epochs": epochs and float(f"{epochs:.3g}"),
        "precision": run.info["hardware"]["precision"],
    }


def _model(run: Run) -> Settings:
    model = run.recipe.model
    moe = model.moe if isinstance(model, GptSection) else None
    return {
        "architecture": f"GPT ({model.layout})" if isinstance(model, GptSection) else "BERT",
        "depth (layers)": model.n_layers,
        "width": model.d_model,
        "attention heads": model.n_heads,
        "feed-forward width": run.info["model"].get("d_ff", model.d_ff) if model.has_feed_forward else None,
        "experts": moe and moe.experts,
        "experts per token": moe and moe.top_k,
        "positions": "rotary" if model.rotary else "learned",
        "context (tokens)": run.recipe.batch.length,
        "vocabulary": _vocabulary(run),
        "dropout": model.dropout,
        "parameters": millions(run.info["model"]["parameters"]),
        "tied embeddings": _in_words(model.tie_embeddings if isinstance(model, GptSection) else True),
        "initial sd of weights": float(f"{model.weight_std:.3g}"),
        **other_settings(model),
        **({"norm placement": Default("pre")} if isinstance(model, GptSection) else {}),
        **(other_settings(moe) if moe else {}),
    }


def other_settings(section: Section) -> Settings:
    """Returns the section's keys that are not in SHOWN_ELSEWHERE, as in {"pooling": "mean"}.

    Values that equal their default are wrapped in `Default`.
    """
    settings: Settings = {}
    for key, field in type(section).model_fields.items():
        value = getattr(section, key)
        if key not in SHOWN_ELSEWHERE and not field.is_required():
            words = _in_words(getattr(section, "n_heads", value) if key == "n_kv_heads" and value is None else value)
            settings[DISPLAY_NAMES.get(key, _in_words(key))] = Default(words) if value == field.default else words
    return settings


def _in_words(value: object) -> str:
    if isinstance(value, bool) or value is None:
        return "yes" if value else "no"
    return _shown(value).replace("_", " ")


def _vocabulary(run: Run) -> int:
    """Returns the actual vocabulary size. A small corpus can give fewer tokens than the recipe asks for."""
    return run.info["data"].get("vocabulary_size", run.recipe.tokenizer.vocab_size)


def _optimizer(recipe: Recipe) -> Settings:
    optimizer, schedule = recipe.optimizer, recipe.schedule
    settings: Settings = {"optimiser": join(each.title for each in optimizer.in_use)}
    settings["peak learning rate"] = optimizer.lr
    for each in reversed(OPTIMIZERS.values()):
        own_lr = {"peak learning rate": optimizer.matrix_lr} if each.matrices_only else {}
        for name, value in (each.shown_settings(optimizer) | own_lr).items():
            settings[f"{name} of {each.title}"] = value if each in optimizer.in_use else None
    return settings | {
        "weight decay": optimizer.weight_decay,
        "gradient clipping": optimizer.clip_norm or "none",
        "schedule": schedule.kind,
        "warm-up (share of budget)": schedule.warmup_fraction,
        "decay (share of budget)": schedule.decay_fraction if schedule.kind == "wsd" else None,
        "final learning rate (share of peak)": None if schedule.kind == "constant" else schedule.final_fraction,
    }


def _coefficient_settings(run: Run) -> Settings:
    """Returns the learning rate and schedule for the activation's coefficients; both are None without coefficients."""
    optimizer = run.recipe.optimizer
    settings = optimizer.activation
    if not run.info["model"]["activation_parameters"]:
        return {"learning rate of coefficients": None, "schedule of coefficients": None}
    multiplier = settings.lr_multiplier or declared_by(run).lr_multiplier
    lr = settings.lr or (float(f"{optimizer.lr * multiplier:.3g}") if multiplier else "as the activation sets it")
    return {
        "learning rate of coefficients": "frozen" if settings.frozen else lr,
        "schedule of coefficients": run.recipe.schedule.kind if settings.schedule == "same" else "constant",
    }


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


def _corpus(corpus: Corpus) -> str:
    return "built-in" if corpus.source == "builtin" else corpus_in_words(corpus).removeprefix("the corpus in ")


def _finetuning(run: Run) -> Settings:
    recorded: dict[str, Any] = {**run.info["finetune"], "train_size": run.summary["train_examples"]}
    if "length" in recorded:  # the setting is a limit, and the model may have a lower one
        recorded["length"] = min(recorded["length"], run.recipe.finetuning_length)
    return {"task": run.task} | {name: recorded.get(key) for key, name in FINETUNING.items()}
