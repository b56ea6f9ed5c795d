"""Loads a finished run's model, and reads the parts of its record that are needed to use it."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import torch
from safetensors import SafetensorError
from safetensors.torch import load_model
from torch import nn

from actbench.config import FinetuneSettings, Recipe, SquadSettings
from actbench.config.placement import finding_copies
from actbench.config.resolve import read_recorded_settings
from actbench.data.encoding import encoder_tokenizer
from actbench.data.tasks import Task
from actbench.data.tokenizer import encoder_specials, end_of_text
from actbench.data.tokenizer import load as load_tokenizer
from actbench.errors import BadInput, Problem
from actbench.evaluation.objectives import objective_of
from actbench.nn.bert import Bert, Finetuned
from actbench.nn.build import skeleton
from actbench.nn.gpt import Gpt
from actbench.store import Run

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

WEIGHTS, TOKENIZER = "model.safetensors", "tokenizer.json"


def recipe_of(run: Run) -> Recipe:
    """Returns the run's recipe, with user-defined activations pointing to the run's own copies of their files."""
    return finding_copies(run.recipe, run.file)


def tokenizer_of(run: Run) -> PreTrainedTokenizerFast:
    """The run's tokenizer as `transformers` has it. A BERT's puts [CLS] and [SEP] around a text."""
    from transformers import PreTrainedTokenizerFast

    recipe, file = recipe_of(run), run.file(TOKENIZER)
    if recipe.model.family == "bert":
        tokenizer, _ = encoder_tokenizer(file)
        pad, unknown, first, separator, mask = encoder_specials(tokenizer)
        specials = {"pad": pad, "unk": unknown, "cls": first, "sep": separator, "mask": mask}
    else:
        tokenizer = load_tokenizer(file)
        end = end_of_text(tokenizer)
        specials = {"bos": end, "eos": end} if end else {}
    return PreTrainedTokenizerFast(
        tokenizer_object=tokenizer,
        model_max_length=recipe.batch.length,
        model_input_names=["input_ids", *(["token_type_ids"] if "cls" in specials else []), "attention_mask"],
        **{f"{name}_token": token for name, token in specials.items()},
    )


def task_of(run: Run) -> Task:
    """Returns the task that a run was fine-tuned on."""
    task = run.info["task"]
    return Task(task["name"], task["kind"], tuple(task["labels"]), tuple(task["metrics"]), bool(task["stand_in"]))


def settings_of(run: Run) -> FinetuneSettings:
    """Returns the settings of a fine-tuned run. Raises BadInput for what another version of actbench recorded."""
    section = SquadSettings if run.info["task"]["kind"] == "spans" else FinetuneSettings
    return read_recorded_settings(run.info["finetune"], section, str(run.folder / "run.json"))


def device_of(recipe: Recipe) -> str:
    """Returns the device on which to use a finished run's model."""
    return "cuda" if torch.cuda.is_available() and recipe.hardware.device != "cpu" else "cpu"


def load_on_device(run: Run) -> Bert | Gpt | Finetuned:
    """Returns a pre-trained or fine-tuned run's model on its device. Raises as `load` and `load_finetuned`."""
    return load_any(run).to(device_of(recipe_of(run)))


def load_any(run: Run) -> Bert | Gpt | Finetuned:
    """Returns a pre-trained or fine-tuned run's model on the CPU. Raises as `load` and `load_finetuned`."""
    return load_finetuned(run) if run.kind == "finetune" else load(run)


def load(run: Run) -> Bert | Gpt:
    """Returns a pre-trained run's model. Raises BadInput for another run, and for weights that do not load."""
    check_pretrained(run)
    recipe = recipe_of(run)
    model = skeleton(recipe.model, int(run.info["data"]["vocabulary_size"]), recipe.batch.length)
    _load_weights(model, run.file(WEIGHTS))
    return model


def load_finetuned(run: Run) -> Finetuned:
    """Returns a fine-tuned run's encoder and head. Raises BadInput as `load`, and for a run without its weights."""
    check_keeps_weights(run)
    config, size = recipe_of(run).model, run.info["encoder"]
    encoder = skeleton(config, int(size["vocabulary_size"]), int(size["length"]))
    assert isinstance(encoder, Bert) and config.family == "bert"
    model = objective_of(task_of(run), settings_of(run)).model(encoder, config, seed=0)
    _load_weights(model, run.file(WEIGHTS))
    return model


def check_pretrained(run: Run) -> None:
    """Raises BadInput unless the run is a finished pre-training run."""
    if run.kind != "pretrain":
        raise BadInput(Problem(f"{run.id} is not a pre-training run", hint=f"it is a run of kind {run.kind}"))
    if run.manifest is None:
        raise BadInput(Problem(f"run {run.id} is not finished ({run.status})", hint="finish it with --resume"))


def check_keeps_weights(run: Run) -> None:
    """Raises BadInput unless the run is a finished fine-tuning that keeps its weights."""
    if run.kind != "finetune":
        raise BadInput(Problem(f"{run.id} is not a fine-tuned run", hint="fine-tune it with --keep-weights"))
    if run.manifest is None:
        raise BadInput(Problem(f"run {run.id} is not finished ({run.status})", hint="the same command finishes it"))
    if WEIGHTS not in run.manifest["files"]:
        again = f"actbench runs rm {run.id} removes it; fine-tune again with --keep-weights"
        raise BadInput(Problem(f"run {run.id} keeps no weights", hint=again))


def _load_weights(model: nn.Module, path: Path) -> None:
    try:
        load_model(model, path)
    except (SafetensorError, RuntimeError) as error:
        raise BadInput(Problem(f"the weights do not load: {error}", where=str(path))) from None
