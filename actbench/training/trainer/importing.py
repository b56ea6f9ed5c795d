"""Converts a PretrainingModule's checkpoint into a finished run, for `actbench runs import`."""

import json
import math
import time
import zipfile
from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

import torch
from safetensors.torch import save_model
from tokenizers import Tokenizer
from torch import Tensor

from actbench.config import Recipe, dump
from actbench.config.placement import as_recorded
from actbench.config.reading.resolve import read_recorded_settings
from actbench.data.tokens.packing import cached_tokenizer, needs_download
from actbench.errors import BadInput, Problem, first_line
from actbench.evaluation.load import WEIGHTS
from actbench.evaluation.perplexity import accuracy, likelihood
from actbench.messages import log
from actbench.nn.bert import Bert
from actbench.nn.build import build
from actbench.nn.gpt import Gpt
from actbench.store import Run, RunWriter, claim, identity_hash
from actbench.store.archive import Imported
from actbench.store.atomic import replacing, sha256, write_json, write_text
from actbench.store.rows import ValidationRow
from actbench.store.schema import Summary, data_record
from actbench.training.activation_record import coefficients, write_activations
from actbench.training.causality import sees_later_tokens
from actbench.training.identity import code_hashes, run_name
from actbench.training.plan import Plan, RunFacts, model_size, write_description
from actbench.training.pretrain import capped_perplexity
from actbench.training.results import activation_inputs, unigram_loss
from actbench.training.runtime.machine import peak_memory_bytes
from actbench.training.trainer.data import plan_for_trainer
from actbench.training.trainer.record import (
    KEY,
    NO_TOKENIZER,
    Record,
    check_no_custom_code,
    note_deviation,
    read_record,
    uncompiled_name,
)

FORWARD_PASSES_PER_STEP = 3  # a backward pass costs about two forward passes


@dataclass(frozen=True)
class CheckpointContents:
    recipe: Recipe
    vocab_size: int
    step: int
    weights: dict[str, Tensor]
    record: Record

    @property
    def validation(self) -> ValidationRow | None:
        """The validation row of the checkpoint's own step, or None if that step was not validated."""
        for row in reversed(self.record.get("rows", [])):
            if row["kind"] == "validation" and row["step"] == self.step:
                return row
        return None


def import_checkpoint(file: Path, runs: Path, *, trust_code: bool) -> Imported:
    """Imports the checkpoint, unless it was imported before. On an error, raises BadInput and writes no run."""
    saved = _read(file, trust_code)
    recipe = saved.recipe
    code = code_hashes(recipe)
    if saved.record.get("code", code) != code:
        hint = "restore the code that was used for training"
        raise BadInput(Problem("the activation's code has changed since training", str(file), hint=hint))
    if saved.record.get("has_other_modules"):
        hint = "choose the activation in the recipe, as model.activation"
        raise BadInput(Problem("its model's architecture does not match its recipe", str(file), hint=hint))
    if saved.step != recipe.total_steps:
        note_deviation(saved.record, f"it has {saved.step} of the recipe's {recipe.total_steps} steps")
        recipe = recipe.model_copy(update={"name": f"{recipe.name[:40]}-step{saved.step}"})
    run = Run(runs / run_name(recipe, {"kind": "trainer", "data": sha256(file)}, code))
    if run.is_finished:
        return {"imported": [], "already_here": {run.id: []}, "left_out": {}, "studies": {}, "with_code": []}

    model = build(recipe.model, saved.vocab_size, recipe.context_length, recipe.seed)
    initial = coefficients(model)
    try:
        model.load_state_dict(saved.weights)
    except RuntimeError as error:
        raise BadInput(Problem(f"the weights are not those of its recipe's model: {error}", str(file))) from None
    planned = _open_corpus(saved, file)
    has_custom_code = bool(code)
    if planned and has_custom_code and isinstance(model, Gpt):  # Trainer.fit() checks causality only if it validates
        tokens = next(planned.validation_batches())["tokens"][0]
        if sees_later_tokens(model, tokens, saved.vocab_size):
            raise BadInput(Problem("its activation lets the model see later tokens", str(file), hint="use only dim=-1"))
    if planned and saved.validation is None:
        _validate(saved, model, planned)
    summary = _summary(saved, planned)
    if planned and isinstance(model, Gpt) and recipe.corpus.source == "recall":
        summary["validation_accuracy"] = accuracy(model, planned.validation_batches(), nullcontext())
    inputs = activation_inputs(model, planned) if planned else {}

    with claim(run.folder) as writer:
        if not run.is_finished:  # another process may have imported it meanwhile
            _write_metadata(writer, recipe, saved)
            with replacing(run.folder / WEIGHTS) as temporary:
                save_model(model, str(temporary))
            write_activations(run.folder, model, as_recorded(recipe).model, initial, inputs)
            writer.commit(summary)
    if recipe_deviations := saved.record.get("departures"):
        log.warning(f"{run.id} is not paired with other runs of its recipe: {'; '.join(recipe_deviations)}")
    return {"imported": [run.id], "already_here": {}, "left_out": {}, "studies": {}, "with_code": []}


def _read(file: Path, trust_code: bool) -> CheckpointContents:
    where = str(file)
    try:
        with zipfile.ZipFile(file) as archive:  # torch does not compare the checksums
            if member := archive.testzip():
                raise zipfile.BadZipFile(member)
        checkpoint = torch.load(file, map_location="cpu", weights_only=True, mmap=True)
    except Exception:  # torch's own message would advise loading it unsafely
        raise BadInput(Problem("is damaged, or holds more than tensors and plain data", where)) from None
    try:
        arguments = checkpoint["hyper_parameters"]
        vocab_size = int(arguments["vocab_size"])
        if not isinstance(arguments.get("recipe"), dict):  # a subclass may not store it in hyper_parameters
            arguments = json.loads(checkpoint[KEY])
        recipe_data = json.loads(json.dumps(arguments["recipe"]))  # a name given as bytes would evade the check below
        if not trust_code:
            check_no_custom_code(recipe_data, where, "--trust-code")
        step = int(checkpoint["global_step"])
        weights = _weights_of_model(checkpoint["state_dict"])
    except LookupError, TypeError, ValueError, AttributeError:
        hint = "for a model of transformers, use save_pretrained and then actbench runs import-hf"
        raise BadInput(Problem("is not a Trainer's checkpoint of a PretrainingModule", where, hint=hint)) from None
    if step < 1:
        raise BadInput(Problem("its Trainer has taken no step", where, hint="save it with ModelCheckpoint"))
    # This also validates the recipe's name, which becomes a folder name.
    recipe = read_recorded_settings(recipe_data, Recipe, where)
    return CheckpointContents(recipe, vocab_size, step, weights, read_record(checkpoint, where))


def _weights_of_model(state: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Returns the weights of `model`, without any other state of a subclass, such as a metric's running sums."""
    names = [name for name in state if name.startswith("model.")]
    return {uncompiled_name(name).removeprefix("model."): state[name] for name in names}


def _open_corpus(saved: CheckpointContents, file: Path) -> Plan | None:
    """Returns a plan with the model's training corpus.

    Without the corpus, the checkpoint needs a validation loss: returns None if it has one, and raises BadInput if not.
    """
    record = saved.record
    recipe = saved.recipe.model_copy(update={"start": None})  # the run that training started from is not needed
    if recipe.tokenizer.file and "tokenizer" in record:
        tokenizer_path = cached_tokenizer(Tokenizer.from_str(record["tokenizer"]), file.name)
        recipe = recipe.model_copy(
            update={"tokenizer": recipe.tokenizer.model_copy(update={"file": str(tokenizer_path)})}
        )
    try:
        if needs_download(recipe):
            raise BadInput("its corpus is not in the cache")
        planned = plan_for_trainer(recipe)
        data = record.setdefault("data", data_record(planned.tokens.hash, planned.tokens.facts))
        if data["hash"] != planned.tokens.hash or planned.vocab_size > saved.vocab_size:
            raise BadInput("its corpus has changed since training")
    except BadInput as error:
        if saved.validation is None:
            message = f"step {saved.step} has no validation loss, and none can be computed here: {first_line(error)}"
            raise BadInput(Problem(message, str(file), hint="import it where it was trained")) from None
        log.warning(f"figures will not show the activations' inputs: {first_line(error)}")
        return None
    if "tokenizer" not in record:
        log.warning(NO_TOKENIZER)
        record["tokenizer"] = planned.tokens.tokenizer_file.read_text(encoding="utf-8")
    return planned


def _validate(saved: CheckpointContents, model: Bert | Gpt, planned: Plan) -> None:
    """Adds the validation loss to the record, and estimates of time and memory if the record has none."""
    record = saved.record
    batches = list(planned.validation_batches())
    began = time.perf_counter()
    scored = likelihood(model, batches)
    loss = scored.nats / scored.tokens
    if not math.isfinite(loss):
        raise BadInput("the checkpoint's validation loss is not finite")
    tokens = saved.step * saved.recipe.tokens_per_step
    if "seconds" not in record:
        per_token = (time.perf_counter() - began) / sum(batch["tokens"].numel() for batch in batches)
        record["seconds"] = FORWARD_PASSES_PER_STEP * per_token * tokens
        record["timed_steps"] = saved.step
        record["peak_memory_bytes"] = peak_memory_bytes("cpu")
        record["hardware"] = planned.hardware.facts()
        note_deviation(record, "its hardware, time and memory were not recorded, and are estimates from this machine")
    record.setdefault("rows", []).append(
        {"step": saved.step, "kind": "validation", "tokens": tokens, "seconds": record["seconds"], "loss": loss}
    )


def _summary(saved: CheckpointContents, planned: Plan | None) -> Summary:
    assert saved.validation is not None
    loss = saved.validation["loss"]
    seconds_per_step = saved.record["seconds"] / saved.record["timed_steps"]
    summary: Summary = {
        "steps": saved.step,
        "tokens": saved.step * saved.recipe.tokens_per_step,
        "seconds": round(saved.step * seconds_per_step, 3),
        "validation_loss": loss,
        "validation_perplexity": capped_perplexity(loss),
        "tokens_per_second": round(saved.recipe.tokens_per_step / seconds_per_step, 1),
        "peak_memory_bytes": saved.record["peak_memory_bytes"],
        "parameters": model_size(saved.recipe, saved.vocab_size)["parameters"],
    }
    if planned:
        summary["unigram_loss"] = unigram_loss(planned)
    return summary


def _write_metadata(writer: RunWriter, recipe: Recipe, saved: CheckpointContents) -> None:
    record = saved.record
    data = record["data"].copy()
    data["vocabulary_size"] = saved.vocab_size
    if recipe_deviations := record.get("departures"):
        # Runs are paired by their data hash. Adding the deviations to it keeps this run, and all runs derived from it,
        # from being paired with unmodified runs.
        data["tokens_hash"] = data["hash"]
        data["departures"] = recipe_deviations
        data["hash"] = identity_hash({"tokens": data["hash"], "departures": recipe_deviations})
    facts: RunFacts = {"data": data, "model": model_size(recipe, saved.vocab_size), "hardware": record["hardware"]}
    if recipe.start:
        # Older checkpoints do not record a swap. A swap switches whitening on, so that setting reveals one.
        facts["swapped"] = record.get("swapped", recipe.optimizer.activation.whiten)
    write_description(writer, recipe, record["tokenizer"], facts)
    if "environment" in record:  # describe the machine that trained the model, not this one
        write_json(writer.folder / "run.json", {**Run(writer.folder).info, "environment": record["environment"]})
    write_text(writer.folder / "recipe.yaml", dump(recipe))
    write_text(writer.metrics_path, "".join(f"{json.dumps(row)}\n" for row in record["rows"]))
