"""Imports a pretrained checkpoint as a finished run, optionally replacing its activation.

The run's recipe records the model and the tokenizer. It has no training corpus and no budget. Replacing the activation
is called a *swap*. A *RAF* is a rational activation function, which can be initialised to imitate another function.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import save_model
from torch import Tensor

from actbench.activations import get
from actbench.activations.constructor import is_gated
from actbench.config import Recipe
from actbench.config.corpus import CheckpointCorpus
from actbench.config.placement import POOLER, as_recorded, placement
from actbench.config.reading.resolve import apply_overrides, recipe_from
from actbench.config.reading.yaml_source import Source
from actbench.data.corpus.builtin import documents
from actbench.data.tokens.batches import Batch, cut, fixed_batches
from actbench.data.tokens.packing import pack_texts
from actbench.data.tokens.tokenizer import unusual_tokens
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import TOKENIZER, WEIGHTS
from actbench.files import read_json
from actbench.legacy.compat import names_by_identity, run_folder
from actbench.messages import log
from actbench.nn.bert import Bert
from actbench.nn.build import build
from actbench.nn.gpt import Gpt
from actbench.store import Run, RunWriter, identity_hash
from actbench.store.atomic import replacing
from actbench.store.schema import ModelSize, Origin
from actbench.store.writer import PlannedRun
from actbench.training.activation_record import coefficients, sample_inputs, write_activations
from actbench.training.hf.conversion import Weights
from actbench.training.hf.pretrained import COPIES, Checkpoint, open_checkpoint
from actbench.training.identity import Identity, import_identity
from actbench.training.plan import RunFacts, model_size, write_description
from actbench.training.runtime.footprint import check_weights_fit
from actbench.training.runtime.hardware import Hardware, choose

PREFIX = "hf:"  # marks a folder or hub ID in arguments that also accept a run
MAX_LENGTH = 2048  # default sequence length, unless the model has fewer positions

# A RAF is initialised to approximate the GELU that it replaces, to within 0.0035 on [-8, 8]. BERT's inputs reach 60,
# where a rational function without linear tails would be far off. In the gate of a GLU, the RAF approximates SiLU.
LIKE_GELU = {"init": "gelu", "range": [-8.0, 8.0], "outside": "linear"}
LIKE_SILU = {**LIKE_GELU, "init": "silu"}
# In the pooler, the RAF approximates tanh: to within 0.0003 on [-8, 8], and 0.008 on [-10, 10].
LIKE_TANH = {"init": "tanh", "range": [-8.0, 8.0]}

UNCASED = {  # how the texts of an uncased BERT are normalised
    "type": "BertNormalizer",
    "clean_text": True,
    "handle_chinese_chars": True,
    "strip_accents": None,
    "lowercase": True,
}

# The checkpoint determines the recipe sections in OF_CHECKPOINT, and only training reads the sections in OF_TRAINING.
# Within those sections, a recipe may override only the keys in CHANGEABLE.
CHANGEABLE = {"model": {"activation", "activation_overrides", "dropout", "mask_fraction"}, "batch": {"length"}}
OF_CHECKPOINT = ("model", "corpus", "tokenizer", "batch", "budget")
OF_TRAINING = ("optimizer", "schedule", "validation", "checkpoint")

# The effect of a swap on the logits is measured on a sample of Python's language reference.
DOCUMENTS = 4
SEQUENCES = 4
LENGTH = 128


@dataclass(frozen=True)
class ImportPlan(PlannedRun):
    """The plan to import a checkpoint as a run. `original` is the checkpoint's recipe before any swap."""

    recipe: Recipe
    original: Recipe
    checkpoint: Checkpoint
    origin: Origin
    identity: Identity
    runs: Path
    model: ModelSize
    hardware: Hardware  # for downstream jobs: fine-tuning and evaluation

    @cached_property
    def folder(self) -> Path:
        return run_folder(self.runs, names_by_identity(self.recipe, self.identity))


def checkpoint_source(checkpoint: Checkpoint) -> Source:
    """A checkpoint's configuration as the source of a recipe. Raises BadInput for a model that is not supported."""
    architecture = checkpoint.architecture
    max_length = MAX_LENGTH if architecture.model.get("layout") == "llama" else architecture.length
    return Source(
        {
            "name": checkpoint.name,
            "model": architecture.model,
            "corpus": {"source": "checkpoint", "checkpoint": checkpoint.reference},
            "tokenizer": {"kind": checkpoint.tokenizer_kind, "file": "tokenizer.json"},
            "batch": {"sequences": 1, "length": min(architecture.length, max_length)},
            "budget": {},
        },
        {"": str(checkpoint.folder / "config.json")},
    )


def checkpoint_recipe(source: Source) -> Recipe:
    """Builds the recipe from a checkpoint's source and overrides. A RAF is initialised as the function it replaces.

    Raises BadInput for an invalid recipe, including one with a training corpus.
    """
    corpus = source.data.get("corpus")
    model = source.data.get("model")
    if isinstance(corpus, dict) and corpus.get("source") != "checkpoint":
        message = "a pretrained checkpoint is not trained on a corpus here"
        hint = f"actbench pretrain --from {PREFIX}MODEL trains it further"
        raise BadInput(Problem(message, source.place("corpus.source"), "corpus.source", hint))
    if isinstance(model, dict):
        source = Source({**source.data, "model": with_raf_init(model)}, source.places)
    return recipe_from(source)


def with_raf_init(model: Mapping[str, Any]) -> dict[str, Any]:
    """Adds a default initialisation to each RAF in an unvalidated model section.

    The RAF approximates tanh in the pooler, SiLU in the gate of a GLU, and GELU elsewhere.
    """

    def initialised(spec: Any) -> Any:
        if not isinstance(spec, dict):
            return spec
        if spec.get("name") == "glu" and spec.get("inner") == "raf":
            return {**spec, "inner_options": _with_default_init(spec.get("inner_options") or {}, LIKE_SILU)}
        like = LIKE_TANH if spec.get("slot") == POOLER else LIKE_GELU
        return _with_default_init(spec, like) if spec.get("name") == "raf" else spec

    changed = dict(model)
    if "activation" in model:
        changed["activation"] = initialised(model["activation"])
    overrides = model.get("activation_overrides")
    if isinstance(overrides, list):
        changed["activation_overrides"] = [initialised(spec) for spec in overrides]
    return changed


def _with_default_init(options: dict[str, Any], like: dict[str, Any]) -> dict[str, Any]:
    return options if options.keys() & {"init", "numerator", "denominator"} else {**like, **options}


def plan_checkpoint(reference: str, changes: Sequence[str], runs: Path) -> ImportPlan:
    """Plans to import a checkpoint, with `changes` ("key=value") applied to its recipe.

    `reference` is a folder, a hub ID, or ID@REVISION. Raises BadInput if the checkpoint cannot be read, and wherever
    `plan_import` does.
    """
    source = checkpoint_source(open_checkpoint(reference.removeprefix(PREFIX)))
    return plan_import(checkpoint_recipe(apply_overrides(source, changes)), runs)


def plan_import(recipe: Recipe, runs: Path) -> ImportPlan:
    """Plans to import the checkpoint that a recipe names.

    Raises BadInput if the recipe contradicts the checkpoint, or if the model does not fit this machine's memory. Also
    raises BadInput for a setting that would change the run's name but not its model, such as the seed.
    """
    assert isinstance(recipe.corpus, CheckpointCorpus)
    checkpoint = open_checkpoint(recipe.corpus.checkpoint)
    original = recipe_from(checkpoint_source(checkpoint))
    if problems := list(_contradictions(recipe, original, checkpoint.architecture.length)):
        raise BadInput(problems)
    model = model_size(recipe, checkpoint.architecture.vocab_size)
    # After a swap, the original model is also built for comparison, which needs one more copy of the weights.
    is_swapped = placement(recipe.model) != placement(original.model)
    check_weights_fit(model["parameters"], checkpoint.reference, COPIES + 1 if is_swapped else COPIES)
    checkpoint.check_is_as_configured()
    origin = checkpoint.facts()
    tokenizer = checkpoint.tokenizer()
    normalizer = json.loads(tokenizer.to_str())["normalizer"]
    unusual = {} if normalizer == _usual_normalizer(checkpoint.vocabulary) else {"normalizer": normalizer}
    identity = import_identity(recipe, origin["sha256"], unusual_tokens(tokenizer), unusual)
    hardware = choose(recipe.hardware, recipe.model.d_model)
    return ImportPlan(recipe, original, checkpoint, origin, identity, runs, model, hardware)


def _usual_normalizer(vocabulary: Path) -> Any:
    """Returns, as JSON data, the normaliser that the `vocabulary` file implies if no other file overrides it."""
    if vocabulary.name == "tokenizer.json":
        return read_json(vocabulary).get("normalizer")
    return UNCASED if vocabulary.name == "vocab.txt" else None


def gate_problems(recipe: Recipe, original: Recipe) -> Iterator[Problem]:
    """Yields a problem for each activation site where the original's weights would not fit the recipe's model.

    This happens if only one of the two recipes is gated there, or if a custom block is added, removed or changed.
    """
    before = placement(original.model)
    for slot, spec in placement(recipe.model).items():
        if (spec.is_block or before[slot].is_block) and spec != before[slot]:
            message = "a whole block cannot be swapped in or out: the trained weights would be lost"
            yield Problem(message, key=f"the activation of {slot}")
            continue
        gated = is_gated(get(spec.name), spec.options)
        if gated == is_gated(get(before[slot].name), before[slot].options):
            continue
        if gated:
            message = f"'{spec.name}' is gated, and the model has no weights for a gate"
        else:
            message = f"'{spec.name}' is not gated, and the model has weights for a gate"
        yield Problem(message, key=f"the activation of {slot}")


def _contradictions(recipe: Recipe, original: Recipe, length: int) -> Iterator[Problem]:
    """Yields a problem for each setting that conflicts with the checkpoint or applies only to training."""
    if recipe.model.family != original.model.family:
        yield Problem(f"the checkpoint is a {original.model.family}, not a {recipe.model.family}", key="model.family")
        return
    if recipe.batch.length > length:
        yield Problem(f"the checkpoint has positions for {length} tokens", key="batch.length")
    if recipe.seed != original.seed:
        hint = "fine-tuning has seeds of its own"
        yield Problem("a pretrained checkpoint is the same for every seed: leave it out", key="seed", hint=hint)
    yield from gate_problems(recipe, original)
    values = recipe.model_dump(mode="json")
    expected = original.model_dump(mode="json")
    for section in (*OF_CHECKPOINT, *OF_TRAINING):
        for key, value in expected[section].items():
            if key in CHANGEABLE.get(section, ()) or values[section].get(key, value) == value:
                continue
            message = f"the checkpoint has {value}, not {values[section][key]}"
            if section in OF_TRAINING:
                message = "a pretrained checkpoint is not trained here: this does nothing, leave it out"
            yield Problem(message, key=f"{section}.{key}")


def import_model(plan: ImportPlan) -> Run:
    """Imports the planned checkpoint, unless that is done already. Raises BadInput for weights that do not fit."""
    if plan.run.is_finished:
        return plan.run
    recipe = plan.recipe
    weights = _weights(plan)
    vocab_size = plan.checkpoint.architecture.vocab_size
    model, new = _model(recipe, vocab_size, weights)

    def write(writer: RunWriter) -> None:
        facts: RunFacts = {
            "origin": {**plan.origin, "new": new, "length": plan.checkpoint.architecture.length},
            "data": {"hash": identity_hash(plan.identity["data"]), "vocabulary_size": vocab_size},
            "model": plan.model,
            "hardware": {"device": "cpu", "precision": "fp32", "compiled": False, "threads": torch.get_num_threads()},
        }
        write_description(writer, recipe, plan.checkpoint.tokenizer().to_str(), facts)
        if new:
            log.info(f"{plan.run.id}: the checkpoint has no {' and no '.join(new)}: randomly initialised")
        batch = _sample(recipe, writer.folder / TOKENIZER)
        swap = None
        if placement(recipe.model) != placement(plan.original.model):
            original, _ = _model(recipe.model_copy(update={"model": plan.original.model}), vocab_size, weights)
            swap = _logit_change(original, model, batch["tokens"])
            same_pooler = placement(recipe.model).get(POOLER) == placement(plan.original.model).get(POOLER)
            _report_swap(plan.run, swap, "" if same_pooler else ". The logits bypass the pooler")
        with replacing(writer.folder / WEIGHTS) as temporary:
            save_model(model, str(temporary))
        initial = coefficients(model)
        inputs = sample_inputs(model, batch, nullcontext())
        write_activations(writer.folder, model, as_recorded(recipe).model, initial, inputs)
        writer.commit({"parameters": plan.model["parameters"], "swap": swap})

    return plan.write_once(write)


@torch.no_grad()
def _logit_change(original: Bert | Gpt, swapped: Bert | Gpt, tokens: Tensor) -> dict[str, float]:
    """Measures how much the swap changes the logits of `tokens` (B, T), and returns JSON data.

    `rms` and `max` describe the differences. `relative` is their RMS divided by the standard deviation of a position's
    logits. `same_top` is the fraction of positions whose top-1 token is unchanged.
    """
    before, after = (model.eval().logits(tokens) for model in (original, swapped))  # (B, T, V)
    difference = after - before
    rms = difference.square().mean().sqrt()
    spread = before.var(-1).mean().sqrt()
    same = (before.argmax(-1) == after.argmax(-1)).float().mean()
    values = {"rms": rms, "max": difference.abs().max(), "relative": rms / spread, "same_top": same}
    return {name: value.item() for name, value in values.items()}


def _report_swap(run: Run, swap: dict[str, float], remark: str) -> None:
    message = f"{run.id}: the swap changes the logits by {swap['relative']:.2%} of their standard deviation"
    log.info(f"{message}; the top-1 token is unchanged at {swap['same_top']:.1%} of the positions{remark}")


def _weights(plan: ImportPlan) -> Weights:
    """The checkpoint's weights, with position embeddings truncated to the recipe's sequence length."""
    weights = plan.checkpoint.tensors()
    architecture = plan.checkpoint.architecture
    head = weights.get("head.decoder.weight", torch.empty(0))
    if getattr(plan.original.model, "tie_embeddings", True) and not torch.equal(head, weights["tokens.weight"]):
        message = "the head's decoder has weights of its own, and config.json says that they are the embeddings"
        raise BadInput(Problem(message, where=str(plan.checkpoint.weights[0])))
    if "positions.weight" in weights:
        positions = weights["positions.weight"][architecture.first_position :]
        weights["positions.weight"] = positions[: plan.recipe.batch.length]
    if "segments.weight" in weights and len(weights["segments.weight"]) == 1:  # use it for both token types
        weights["segments.weight"] = weights["segments.weight"].repeat(2, 1)
    return weights


def _model(recipe: Recipe, vocab_size: int, weights: Weights) -> tuple[Bert | Gpt, list[str]]:
    """Returns the model with `weights` loaded, and the names of the missing parts, which are randomly initialised."""
    model = build(recipe.model, vocab_size, recipe.batch.length, recipe.seed)
    missing = model.load_state_dict(weights, strict=False).missing_keys
    return model, sorted({name.partition(".")[0] for name in missing if ".activation." not in name})


def _sample(recipe: Recipe, tokenizer: Path) -> Batch:
    """Returns a few sequences of the built-in corpus. For a BERT, some of their tokens are masked."""
    length = min(LENGTH, recipe.batch.length)
    tokens = pack_texts(tokenizer, islice(documents(), DOCUMENTS), ends=recipe.model.family == "gpt")
    shorter = recipe.model_copy(update={"batch": recipe.batch.model_copy(update={"length": length})})
    return next(fixed_batches(cut(shorter, tokenizer, tokens), SEQUENCES))
