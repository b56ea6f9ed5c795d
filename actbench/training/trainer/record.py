"""The record that actbench adds to a Trainer's checkpoint, and the checks of a resumed fit against that record."""

import json
from collections.abc import Iterator, Mapping
from typing import Any, TypedDict

from tokenizers import Tokenizer

from actbench.config import Recipe
from actbench.config.placement import placement, short_name
from actbench.data.tokens.packing import cached_tokenizer
from actbench.data.tokens.tokenizer import identity
from actbench.errors import BadInput, Problem
from actbench.store import schema
from actbench.store.index import changes
from actbench.store.rows import Row

KEY = "actbench"  # of the record in a checkpoint
NO_TOKENIZER = "actbench 0.5.0 saved no tokenizer in this checkpoint, so it is rebuilt from the recipe's corpus"

# Prefixes of the recipe keys that do not affect training with a Trainer.
IGNORED_KEYS = ("name", "hardware.", "logging.", "checkpoint.", "finetuning.", "start.run", "validation.every_steps")
# Prefixes of the keys that must match a checkpoint's to load its weights.
MUST_MATCH_TO_LOAD = ("model.",)
# To resume, the optimiser state and the position in the corpus must be valid too.
MUST_MATCH_TO_RESUME = (
    *MUST_MATCH_TO_LOAD,
    "optimizer.kind",
    "optimizer.activation",
    "batch.sequences",
    "batch.length",
    "batch.accumulate",
    "validation.fraction",  # another split would validate on documents that were trained on
)
CHANGEABLE = ("model.dropout", "model.mask_fraction")


class Record(TypedDict, total=False):
    """How a module's weights were trained. Checkpoints written by actbench 0.5.0 hold at most the recipe."""

    recipe: dict[str, Any]
    plain_adamw: bool  # training began with actbench 0.5.0, and resumes with that version's parameter groups
    # Only with PretrainingData.
    tokenizer: str  # its JSON
    data: schema.DataRecord
    # Only for a PretrainingModule: what `runs import` needs to write the run.
    code: dict[str, str]
    swapped: bool
    hardware: schema.HardwareRecord
    environment: schema.Environment
    rows: list[Row]
    seconds: schema.Number
    timed_steps: int  # the number of steps that `seconds` covers
    peak_memory_bytes: int
    has_other_modules: bool  # the model's modules differ from the recipe's, so no run could load it
    departures: list[str]  # deviations from the recipe: why these weights differ from those of `pretrain`


def read_record(checkpoint: Mapping[str, Any], where: str) -> Record:
    if KEY not in checkpoint:
        recipe = checkpoint.get("hyper_parameters", {}).get("recipe")
        return {"recipe": recipe} if isinstance(recipe, dict) else {}
    try:
        return schema.check(json.loads(checkpoint[KEY]), Record, where)
    except (TypeError, ValueError) as error:
        raise BadInput(Problem(f"damaged: {error}", where)) from None


def note_deviation(record: Record, reason: str) -> None:
    """Adds a deviation from the recipe to the record's "departures", unless it is already there.

    Do not reword a `reason`: it is part of the hash that decides which imported runs are paired.
    """
    record["departures"] = sorted({*record.get("departures", ()), reason})


def changed_keys(saved: Recipe, recipe: Recipe, fixed: tuple[str, ...]) -> list[str]:
    """Returns the keys in which `recipe` differs from `saved`. Raises BadInput for a key with a prefix in `fixed`."""
    changed = changes(_values(saved), _values(recipe))
    keys = [key for key in changed if not key.startswith(IGNORED_KEYS)]
    problems = []
    for key in keys:
        if key.startswith(fixed) and key not in CHANGEABLE:
            before, now = changed[key]
            message = f"is {now}, but the checkpoint has {before}"
            problems.append(Problem(message, key=key, hint="use the checkpoint's value"))
    if problems:
        raise BadInput(problems)
    return keys


def _values(recipe: Recipe) -> dict[str, Any]:
    values = recipe.model_dump(mode="json")
    for spec in (values["model"]["activation"], *values["model"]["activation_overrides"]):
        spec["name"] = short_name(spec["name"])  # a user's file may have moved
    return values


def edited_activations(record: Record, recipe: Recipe, code: Mapping[str, str]) -> list[str]:
    """Returns the user's activations whose code has changed since training. `code` has the current hashes, by site."""
    trained_with, placed = record.get("code", {}), placement(recipe.model)
    return sorted({placed[slot].name for slot in code if trained_with.get(slot, code[slot]) != code[slot]})


def uncompiled_name(name: str) -> str:
    return name.replace("_orig_mod.", "")


def check_tokenizer(of_model: str, of_data: str) -> None:
    """Raises BadInput if two tokenizers, given as JSON, differ. The error names a file with the model's tokenizer."""
    tokenizer = Tokenizer.from_str(of_model)
    if identity(tokenizer) != identity(Tokenizer.from_str(of_data)):
        hint = f"to use the model's tokenizer, set tokenizer.file={cached_tokenizer(tokenizer, 'the model')}"
        raise BadInput(Problem("the data and the model have different tokenizers", key="tokenizer", hint=hint))


def check_same_corpus(saved: Recipe, recipe: Recipe) -> None:
    """Raises BadInput if the recipe names no tokenizer file and would train a different tokenizer from `saved`.

    This check is for checkpoints that do not hold their tokenizer.
    """
    if not recipe.tokenizer.file and (recipe.corpus, recipe.tokenizer) != (saved.corpus, saved.tokenizer):
        message = "differs from the checkpoint's, which holds no tokenizer"
        hint = "use the checkpoint's corpus and tokenizer, or name the model's tokenizer in tokenizer.file"
        raise BadInput(Problem(message, key="corpus", hint=hint))


def check_no_custom_code(written: Mapping[str, Any], where: str, option: str) -> None:
    """Raises BadInput if building the model of a checkpoint's recipe, given as JSON data, would run code."""
    if names := dict.fromkeys(_code_in(written.get("model"))):
        hint = f"read it, then allow it with {option}"
        raise BadInput(Problem(f"its model would run the code of {', '.join(names)}", where, hint=hint))


def _code_in(value: object) -> Iterator[str]:
    """Yields each string in a model section, including activation options, that could name a file or a module."""
    if isinstance(value, str) and set(value) & set(".:(") and not value.removeprefix("layers.").isdigit():
        yield value
    elif isinstance(value, Mapping):
        yield from _code_in(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from _code_in(item)


def rewind_to_step(checkpoint: dict[str, Any], n_batches: int) -> None:
    """Rewinds a checkpoint's batch counters to `n_batches`, so that later micro-batches are read again on resume.

    An exception or a time limit may end a fit in the middle of a step, and checkpoints hold no accumulated gradients.
    """
    progress = checkpoint["loops"]["fit_loop"]["epoch_loop.batch_progress"]
    total, of_epoch = progress["total"], progress["current"]
    if total["ready"] == total["processed"] == n_batches:
        return
    before_epoch = total["completed"] - of_epoch["completed"]
    progress["total"] = dict.fromkeys(total, n_batches)
    progress["current"] = dict.fromkeys(of_epoch, n_batches - before_epoch)
    progress["is_last_batch"] = False
