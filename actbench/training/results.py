"""The files of a pre-training run: its description before training, and its results afterwards."""

import math
from collections.abc import Iterator
from typing import Final

import numpy as np
from safetensors.torch import save_model
from torch import Tensor

from actbench.config import dump
from actbench.data.tokens.batches import fixed_batches
from actbench.data.tokens.token_files import FileTokens, Packed
from actbench.nn.bert import Bert
from actbench.nn.build import skeleton
from actbench.nn.gpt import Gpt
from actbench.store import Run, RunWriter
from actbench.store.atomic import replacing, write_text
from actbench.store.schema import Coefficients, SetLoss, Summary, data_record
from actbench.training import checkpoint
from actbench.training.activation_record import sample_inputs, write_activations
from actbench.training.plan import Plan, RunFacts, write_description
from actbench.training.runtime.peak import Peak, measured_peak
from actbench.training.warm_start import follows_a_swap

COUNTED_AT_ONCE = 1 << 22  # tokens counted per chunk; counting needs 8 bytes per token
SAMPLE_BLOCKS = 1000  # in large token files, only this many blocks are counted
SAMPLE_BLOCK = 100_000  # tokens per block
EXPERT_KEYS: Final = ("router_entropy", "busiest_expert", "idle_experts", "dropped_tokens", "load_balance", "router_z")


def describe_run(planned: Plan, writer: RunWriter) -> None:
    write_text(writer.folder / "recipe.yaml", dump(planned.recipe))
    data = data_record(planned.tokens.hash, planned.tokens.facts)
    if planned.set_facts:
        data["validation_sets"] = planned.set_facts
    facts: RunFacts = {"data": data, "model": planned.model, "hardware": planned.hardware.facts()}
    if planned.recipe.start:
        facts["swapped"] = follows_a_swap(planned.recipe)
    write_description(writer, planned.recipe, planned.tokens.tokenizer_file.read_text(encoding="utf-8"), facts)


def activation_inputs(model: Bert | Gpt, planned: Plan) -> dict[str, Tensor]:
    per_process = planned.stream.batch_size // planned.hardware.processes  # a larger batch may not fit a device
    batch = next(fixed_batches(planned.validation, per_process, limit=16))
    return sample_inputs(model, batch, planned.hardware.autocast())


def save_results(
    writer: RunWriter, model: Bert | Gpt, initial: dict[str, Coefficients], inputs: dict[str, Tensor], planned: Plan
) -> None:
    # A sharded model holds only this process's shard. The full weights come from the checkpoint and stay on the CPU.
    if planned.hardware.strategy == "fsdp" and (state := checkpoint.read(writer)) is not None:
        model = skeleton(planned.recipe.model, planned.vocab_size, planned.recipe.context_length)
        model.load_state_dict(state["model"])
    with replacing(writer.folder / "model.safetensors") as temporary:
        save_model(model, str(temporary))
    recorded = Run(writer.folder).recipe  # refers to the copy of the user's file that was made when the run started
    write_activations(writer.folder, model, recorded.model, initial, inputs)


def summary(planned: Plan, writer: RunWriter, tokens_per_second: float, peak_memory: int) -> Summary:
    rows = Run(writer.folder).metrics()
    training = [row for row in rows if row["kind"] == "train"]
    validation = [row for row in rows if row["kind"] == "validation"][-1]
    step = validation["step"]
    last_tenth = training[-max(1, len(training) // 10) :]
    results: Summary = {
        "steps": step,
        "tokens": int(validation["tokens"]),
        "seconds": validation["seconds"],
        "train_loss": sum(row["loss"] for row in last_tenth) / len(last_tenth),
        "validation_loss": validation["loss"],
        "validation_perplexity": validation["perplexity"],
        "unigram_loss": unigram_loss(planned),
        "tokens_per_second": round(tokens_per_second, 1),
        "peak_memory_bytes": peak_memory,
        "parameters": planned.model["parameters"],
    }
    if "accuracy" in validation:
        results["validation_accuracy"] = validation["accuracy"]
    if "active_parameters" in planned.model:
        results["active_parameters"] = planned.model["active_parameters"]
    if "router_entropy" in validation:
        results["experts"] = {key: validation[key] for key in EXPERT_KEYS}
    sets = [row for row in rows if row["kind"] == "validation_set" and row["step"] == step]
    if sets:
        results["validation_sets"] = {
            row["set"]: SetLoss(loss=row["loss"], perplexity=row["perplexity"]) for row in sets
        }
    mixture = planned.mixture(step)
    if mixture:
        results["mixture"] = mixture
    stated = planned.recipe.hardware.peak_tflops
    if stated is not None:
        hardware = planned.hardware
        peak = measured_peak(hardware.precision, hardware.device) if stated == "measured" else Peak(stated * 1e12)
        utilisation = tokens_per_second * planned.model["flops_per_token"] / (peak.flops * hardware.processes)
        results["mfu"] = round(utilisation, 4)
        results["peak"] = peak.to_json()
    return results


def unigram_loss(planned: Plan) -> float:
    """The validation loss of a unigram model of the training tokens, in nats per token.

    A model with a higher loss has learnt nothing from context. In a mixture, each corpus's token frequencies are
    scaled by its mixture weight.
    """
    if planned.recipe.corpus.source == "recall":  # only the key-value pairs' values are scored; all are equally likely
        return math.log(planned.vocab_size / 2)
    tokens = planned.tokens
    frequencies = np.zeros(planned.vocab_size)
    for span, weight in zip(tokens.spans("train"), tokens.weights, strict=True):
        counts = np.ones(planned.vocab_size)  # add-one smoothing keeps every probability above 0
        for block in _counted_blocks(tokens.train[span]):
            counts += np.bincount(block, minlength=planned.vocab_size)
        frequencies += weight * counts / counts.sum()
    targets = np.concatenate([batch["targets"].numpy().ravel() for batch in planned.validation_batches()])
    return float(-np.log(frequencies[targets]).mean())


def _counted_blocks(text: Packed) -> Iterator[Packed]:
    """Yields all tokens in blocks. For large token files, yields only an evenly spaced sample of blocks."""
    size = stride = COUNTED_AT_ONCE
    if isinstance(text, FileTokens) and len(text) > SAMPLE_BLOCKS * SAMPLE_BLOCK:
        size = SAMPLE_BLOCK
        stride = math.ceil(len(text) / SAMPLE_BLOCKS)
    for start in range(0, len(text), stride):
        yield text[start : start + size]
