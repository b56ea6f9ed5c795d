"""The tables of the set-up, for a paper's method: each model's shape and pre-training, and its fine-tuning."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from actbench.analysis.cohorts import Cohort, grouped
from actbench.analysis.comparisons import Family
from actbench.config.schema import GptSection, Recipe
from actbench.config.section import Section
from actbench.report.numbers import NOTHING, count, join, value_range
from actbench.report.short_runs import tokens_per_parameter
from actbench.report.tables.table import Column, Row, Table, text
from actbench.store import Run

Settings = dict[str, object]  # by their names for readers; None where one does not apply
TOKENIZERS = {"byte_bpe": "byte-level BPE", "wordpiece": "WordPiece"}
MAX_LISTED = 3  # a setting with more numbers than this is given as a range
FINETUNING = {  # keys of the settings, with their names for readers
    "train_size": "training examples",
    "length": "context (tokens)",
    "batch_size": "batch (examples)",
    "epochs": "epochs, at most",
    "patience": "patience (epochs)",
    "lr": "peak learning rate",
    "activation_lr": "rate of coefficients",
    "warmup_fraction": "warm-up (share of steps)",
    "weight_decay": "weight decay",
    "clip_norm": "gradient clipping",
    "tune": "trained parameters",
    "protocol": "protocol",
}
# Keys that have a row of their own, or are part of an activation's label. Any other key of the model, the batch or the
# recipe's fine-tuning is shown wherever it departs from its default, so that a new key cannot be forgotten.
SHOWN_ELSEWHERE = {
    *("layout", "positions", "dropout", "moe", "experts", "top_k", "sequences", "length", "accumulate", "lr"),
    *("activation", "activation_overrides", "activation_scale", "tie_embeddings"),
}
DEPARTURES = {  # the names for readers of keys that do not explain themselves
    "attention_start": "attention at the start",
    "center_scores": "a score's head starts at the mean",
    "copying_heads": "heads that copy from the context",
    "echo": "echo (share of sequences that repeat pieces)",
    "ffn_in_std": "initial sd of feed-forward inputs",
    "ffn_width": "rule for the feed-forward width",
    "head_gelu": "GELU of the head",
    "init_outputs": "initial output projections",
    "init_std": "initial sd of weights",
    "mask_fraction": "masked (share of tokens)",
    "n_kv_heads": "key/value heads",
    "qk_norm": "norm of queries and keys",
    "rope_theta": "base of rotary positions",
}


def setup_tables(family: Family) -> list[Table]:
    """The table of the models and their pre-training, and that of their fine-tuning. Either may have no rows."""
    models = [cohort for cohort in family.cohorts if cohort.measure == "pretrain" or cohort.from_checkpoint]
    tuned = [cohort for cohort in family.cohorts if cohort.measure == "finetune"]
    return [
        _table("setup", "Set-up: the models and their pre-training", models, _pretraining),
        replace(_table("setup-finetuning", "Set-up: fine-tuning with AdamW", tuned, _finetuning), detail=True),
    ]


def _table(name: str, title: str, cohorts: Sequence[Cohort], read: Callable[[Run], Settings]) -> Table:
    """A row for each setting and a column for each model. CSV and JSON have a row for each model and activation."""
    cells: dict[str, dict[str, str]] = {}  # by setting and model
    exported: list[Row] = []
    by_model = grouped(cohorts, lambda cohort: cohort.name)
    for model, of_model in by_model.items():
        labelled: list[tuple[str, Settings]] = []
        for cohort in of_model:
            for variant in cohort.variants:
                settings = {run.id: read(run) for run in variant.runs.values()}
                labelled += [(variant.label, each) for each in settings.values()]
                exported += _exported_rows(model, variant.label, settings)
        for setting in dict.fromkeys(setting for _, settings in labelled for setting in settings):
            cells.setdefault(setting, {})[model] = _cell([(label, each.get(setting)) for label, each in labelled])
    runs = [run.id for cohort in cohorts for run in cohort.runs]
    rows = []
    for setting, of_setting in cells.items():
        if any(of_setting.values()):
            rows.append({"setting": setting, "_cells": of_setting, "runs": runs})
    columns = [text("setting"), *map(_model_column, by_model)]
    return replace(Table.of(name, title, columns, rows), exported=tuple(exported))


def _model_column(model: str) -> Column:
    return text(model, lambda row: row["_cells"].get(model) or NOTHING)


def _exported_rows(model: str, label: str, settings: Mapping[str, Settings]) -> Iterator[Row]:
    """One row for all runs that have the same `settings`, which are given by the runs' ids."""
    for ids in grouped(settings, lambda id_: repr(settings[id_])).values():
        yield Row((), {"model": model, "activation": label, **settings[ids[0]]}, tuple(ids))


def _cell(values: Sequence[tuple[str, object]]) -> str:
    """A setting from each run's label and value: "256", or "256; 170 with swiglu" where the activations differ."""
    by_label: dict[str, list[object]] = {}
    for label, value in values:
        if value is not None and value not in by_label.setdefault(label, []):
            by_label[label].append(value)
    labels = grouped(by_label, lambda label: _listed(by_label[label]))
    if len(labels) > MAX_LISTED:
        return _listed([value for of_label in by_label.values() for value in of_label])
    parts = [f"{shown} with {join(those)}" for shown, those in labels.items()]
    if labels and all(value is not None for _, value in values):
        parts[0] = next(iter(labels))  # the usual value needs no names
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
    recipe, length = run.recipe, tokens_per_parameter(run)
    return {
        **_model(run),
        **_departures(recipe.batch),
        **_departures(recipe.finetuning),
        "objective": "masked tokens, no next-sentence task" if recipe.model.family == "bert" else "next token",
        "tokenizer": recipe.tokenizer.file or TOKENIZERS[recipe.tokenizer.kind],
        "starts from": recipe.start and Path(recipe.start.run).name,
        **_optimizer(recipe),
        "batch (sequences)": recipe.batch.sequences,
        "steps": run.summary["steps"],
        "tokens": run.summary["tokens"],
        "tokens a parameter": length and float(f"{length:.3g}"),
        "precision": run.info["hardware"]["precision"],
    }


def _model(run: Run) -> Settings:
    model = run.recipe.model
    moe = model.moe if isinstance(model, GptSection) else None
    return {
        "architecture": f"decoder ({model.layout})" if isinstance(model, GptSection) else "encoder (BERT)",
        "depth (layers)": model.n_layers,
        "width": model.d_model,
        "attention heads": model.n_heads,
        "feed-forward width": run.info["model"].get("d_ff", model.d_ff) if model.has_feed_forward else None,
        "experts": moe and moe.experts,
        "experts a token": moe and moe.top_k,
        "positions": "rotary" if model.rotary else "learned",
        "context (tokens)": run.recipe.batch.length,
        "vocabulary": _vocabulary(run),
        "dropout": model.dropout,
        # LLaMA's are not tied and GPT-2's are, so no default stands for both.
        "tied embeddings": _in_words(model.tie_embeddings) if isinstance(model, GptSection) else None,
        **_departures(model),
        **(_departures(moe) if moe else {}),
    }


def _departures(section: Section) -> Settings:
    """The section's keys that are not at their defaults, as in {"pooling": "mean (usually cls)"}."""
    settings: Settings = {}
    for key, field in type(section).model_fields.items():
        value = getattr(section, key)
        if key in SHOWN_ELSEWHERE or field.is_required() or value == field.default:
            continue
        usual = "" if field.default is None else f" (usually {_in_words(field.default)})"
        settings[DEPARTURES.get(key, _in_words(key))] = _in_words(value) + usual
    return settings


def _in_words(value: object) -> str:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return _shown(value).replace("_", " ")


def _vocabulary(run: Run) -> int:
    """The size that the tokenizer came to have: a small text gives fewer tokens than the recipe asks for."""
    return run.info["data"].get("vocabulary_size", run.recipe.tokenizer.vocab_size)


def _optimizer(recipe: Recipe) -> Settings:
    optimizer, schedule = recipe.optimizer, recipe.schedule
    is_muon = optimizer.kind == "muon"
    return {
        "optimiser": "Muon and AdamW" if is_muon else "AdamW",
        "peak learning rate": optimizer.lr,
        "peak rate of Muon": (optimizer.muon_lr or optimizer.lr) if is_muon else None,
        "momentum of Muon": optimizer.muon_momentum if is_muon else None,
        "rate of coefficients": optimizer.activation.lr,
        "their rate multiplier": optimizer.activation.lr_multiplier,
        "betas of AdamW": list(optimizer.betas),
        "weight decay": optimizer.weight_decay,
        "gradient clipping": optimizer.clip_norm or "none",
        "schedule": schedule.kind,
        "warm-up (share of budget)": schedule.warmup_fraction,
        "final rate (share of peak)": None if schedule.kind == "constant" else schedule.final_fraction,
    }


def _finetuning(run: Run) -> Settings:
    recorded: dict[str, Any] = {**run.info["finetune"], "train_size": run.summary["train_examples"]}
    if "length" in recorded:  # the setting is a limit, and the model may have a lower one
        recorded["length"] = min(recorded["length"], run.recipe.finetuning_length)
    return {"task": run.task} | {name: recorded.get(key) for key, name in FINETUNING.items()}
