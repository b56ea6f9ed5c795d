"""`pretrain --from`: continues pre-training a finished run or a published model, optionally with a new activation.

    actbench pretrain --recipe nano/bert --from hf:bert-base-uncased --set model.activation=raf

The recipe describes its own model, but BERT's weights fit only BERT's architecture. So `warm_start_recipe` keeps the
recipe's corpus, budget and optimiser, and takes the model and the tokenizer from the *parent*, the run that training
starts from. `--set` may change only the model settings that the weights do not depend on. The example changes the
activation: a rational activation function (RAF) is *swapped in* for GELU, and is initialised to approximate GELU.
`load_initial_weights` then copies all other weights from the parent. warm_start_defaults.py decides the learning rates.

Throughout, `before` is the parent's recipe, and `recipe` is the new run's.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch

from actbench.activations.notation import name_and_options
from actbench.activations.options import canonical
from actbench.config import Recipe
from actbench.config.model import ActivationSpec
from actbench.config.placement import (
    POOLER,
    as_recorded,
    format_slots,
    is_scaled,
    placement,
    recipe_slot,
    short_name,
)
from actbench.config.reading.layer_index import with_layer_indices
from actbench.config.reading.resolve import apply_overrides, read_recipe, recipe_from
from actbench.config.reading.yaml_source import Source, as_mapping
from actbench.config.scale import with_inherited_scales
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.evaluation.kinds import check_pretrained
from actbench.evaluation.load import TOKENIZER, WEIGHTS, load, recipe_of
from actbench.messages import log
from actbench.nn.bert import Bert
from actbench.nn.build import activation_slots
from actbench.nn.gpt import Gpt
from actbench.nn.width import widths
from actbench.store import Run, find_run
from actbench.training.hf.import_model import PREFIX, gate_problems, import_model, plan_checkpoint, with_raf_init
from actbench.training.warm_start_defaults import (
    Choices,
    is_published,
    with_parents_finetuning,
    with_published_lrs,
    with_swap_defaults,
)

CHANGEABLE = ("activation", "activation_overrides", "dropout", "mask_fraction")
# Weights with a row for each token or position. The new model may need fewer rows.
EMBEDDINGS = ("tokens.weight", "positions.weight", "head.decoder.weight", "head.decoder.bias")


def find_start(reference: str, runs: Path) -> Run:
    """The finished run that `--from` names; a pretrained checkpoint is first imported as a run. Raises BadInput."""
    if reference.startswith(PREFIX):
        return import_model(plan_checkpoint(reference, (), runs))
    return find_parent(reference, runs)


def find_parent(reference: str, runs: Path) -> Run:
    def with_hint(problem: Problem) -> Problem:
        if reference.endswith(".ckpt"):  # a Trainer's checkpoint, for which `find_run` already gives a hint
            return problem
        hint = f"a pretrained checkpoint is {PREFIX}{reference}"
        return replace(problem, hint=f"{problem.hint}; {hint}" if problem.hint else hint)

    with rewriting_problems(with_hint):
        return find_run(reference, runs)


def warm_start_recipe(path: Path, changes: Sequence[str], parent: Run) -> Recipe:
    """Returns the recipe in `path` with its model and tokenizer replaced by the parent's, and logs any differences.

    The model keeps the parent's full context length, however short the recipe's sequences are. `changes` ("key=value")
    may override the activation, dropout or mask fraction.

    Raises BadInput if `changes` contradict the parent, if the recipe's sequences exceed the parent's context length, or
    if it is unclear whether a setting in the user's file is meant for a trained model.
    """
    check_pretrained(parent)
    if parent.recipe.corpus.source == "recall":
        message = f"{parent.id} was trained on associative recall; only a model of text can be trained further"
        raise BadInput(Problem(message, "--from", hint="train it from scratch with a larger budget.steps"))
    before = recipe_of(parent)

    # 1. Merge the user's file, the parent's sections and `--set`, in that order.
    file = read_recipe(path)
    inherited = _inherited_sections(parent, before)
    for name in ("model", "tokenizer"):
        if differences := list(_differences(file.data.get(name), inherited[name])):
            log.info(f"{path}: using the {name} of {parent.id}: {', '.join(differences)}")
    merged = apply_overrides(Source({**file.data, **inherited}, file.places), changes)
    choices = Choices(path, merged)
    merged = with_parents_finetuning(merged, choices, parent)

    # 2. Make it a recipe that fits the parent's weights.
    if not isinstance(merged.data["model"], dict):
        raise BadInput(Problem(f"cannot be changed: it comes from {parent.id}", merged.place("model"), "model"))
    problems = [*_contradictions(merged, inherited, before, parent), *_overruled_choices(path, file, merged, parent)]
    recipe = _fitted_to_parent(merged, before)
    problems += gate_problems(recipe, before)
    if not recipe.model.rotary and recipe.batch.length > before.context_length:
        message = f"{parent.id} has positions for {before.context_length} tokens, not {recipe.batch.length}"
        problems.append(Problem(message, merged.place("batch.length"), "batch.length"))
    if problems:
        raise BadInput(problems)

    # 3. Replace the optimiser's settings where they suit only training from scratch.
    if is_published(parent):
        recipe = with_published_lrs(recipe, choices, parent)
    swapped = placement(recipe.model) if has_swapped_activation(parent) else _swapped(recipe, before)
    recipe = with_swap_defaults(recipe, choices, swapped)
    if choices.problems:
        raise BadInput(choices.problems)
    _report_changes(recipe, before, parent)
    return recipe


def _inherited_sections(parent: Run, before: Recipe) -> dict[str, dict[str, Any]]:
    weights = parent.file_hashes[WEIGHTS]
    return {
        "model": before.model.model_dump(mode="json"),
        "tokenizer": {"kind": before.tokenizer.kind, "file": str(parent.file(TOKENIZER))},
        "start": {"run": str(parent.folder), "weights": weights, "positions": before.context_length},
    }


def _fitted_to_parent(merged: Source, before: Recipe) -> Recipe:
    """Validates the recipe, with activations that continue the parent's: the same widths, layer indices and scales."""
    section = merged.data["model"]
    if section != before.model.model_dump(mode="json"):
        if _fits_new_rafs(before):
            section = with_raf_init(section)
        block_widths = _block_widths(before)
        if len(block_widths) == 1 and getattr(before.model, "moe", None) is None:
            # The linear layers keep their shapes with any activation.
            section = {**section, "d_ff": block_widths.pop(), "ffn_width": "fixed"}
        merged = Source({**merged.data, "model": section}, merged.places)
    recipe = recipe_from(merged)

    swapped_in = {short_name(spec.name) for spec in _swapped(recipe, before).values()}
    trained = [spec.name for spec in placement(recipe.model).values() if short_name(spec.name) not in swapped_in]
    model = with_layer_indices(recipe.model, trained)
    if is_scaled(before.model):
        model = with_inherited_scales(model, before.model)
    return recipe.model_copy(update={"model": model})


def _block_widths(recipe: Recipe) -> set[int]:
    return {width for slot, width in widths(recipe.model).items() if slot != POOLER}


def _contradictions(
    source: Source, inherited: dict[str, dict[str, Any]], before: Recipe, parent: Run
) -> Iterator[Problem]:
    """Yields a problem for each change to the inherited sections that the parent's weights do not allow."""
    model = inherited["model"]
    keep_the_width: dict[str, Iterable[Any]] = {"d_ff": _block_widths(before), "ffn_width": ["fixed"]}
    for key, value in source.data["model"].items():
        if key in model and key not in CHANGEABLE and value not in (model[key], *keep_the_width.get(key, ())):
            yield Problem(f"{parent.id} has {model[key]}, not {value}", source.place(f"model.{key}"), f"model.{key}")
    for section in ("tokenizer", "start"):
        if source.data[section] != inherited[section]:
            yield Problem(f"cannot be changed: it comes from {parent.id}", source.place(section), section)


def _overruled_choices(path: Path, file: Source, source: Source, parent: Run) -> Iterator[Problem]:
    """Yields a problem for each changeable key that the user's file sets, and that the parent's value would replace.

    The file may have been written for training from scratch, so it is unclear which of the two values the user wants.
    `source` is the file with the parent's model and the `--set` overrides.
    """
    in_file = Choices(path, file)
    for name in CHANGEABLE:
        key = f"model.{name}"
        written, inherited = as_mapping(file.data.get("model")).get(name), source.data["model"].get(name)
        if name.startswith("activation"):
            is_overruled = in_file.is_written_by_user(key) and not _is_same_activation(written, inherited)
        else:  # if the file describes a whole model, its dropout is meant for that model, so there is no conflict
            is_overruled = in_file.is_chosen(key) and written != inherited
        places = [place for inner, place in source.places.items() if inner == key or inner.startswith(f"{key}.")]
        if is_overruled and not any(place.startswith("--set") for place in places):
            hint = f"to change it, give --set '{key}={json.dumps(written)}'; to keep it, remove the key from the file"
            yield Problem(f"differs from that of {parent.id}", file.place(key), key, hint)


def _is_same_activation(written: Any, inherited: Any) -> bool:
    """Whether an activation, or a list of overrides, agrees with the parent's in every key that the user wrote."""
    if isinstance(written, list):
        others = inherited or []
        return len(written) == len(others) and all(map(_is_same_activation, written, others, strict=True))
    if isinstance(written, str):
        name, options = name_and_options(written)
        written = {"name": name, **options}
    if not isinstance(written, dict) or not isinstance(inherited, dict):
        return written == inherited
    name = str(written.get("name", inherited["name"]))
    if short_name(name) != short_name(inherited["name"]):
        return False
    shared = (written.keys() & inherited.keys()) - {"name"}
    if any(str(written[key]) != str(inherited[key]) for key in shared):
        return False
    further = {key: value for key, value in written.items() if key not in inherited and key != "matched_scale"}
    return not further or not canonical(name, further)  # the parent's recipe leaves out options at their defaults


def _report_changes(recipe: Recipe, before: Recipe, parent: Run) -> None:
    if recipe.batch.length < before.context_length:
        kept = f"the model keeps the {before.context_length} positions of {parent.id}"
        log.info(f"{kept}; training and validation use the first {recipe.batch.length} (batch.length)")
    trained_length = parent.info.get("origin", {}).get("length", before.context_length)
    if recipe.batch.length > trained_length:
        log.info(f"the context of {parent.id} grows from {trained_length} to {recipe.batch.length} tokens")
    is_fitted = _fits_new_rafs(before)
    slots = [slot for slot, spec in _swapped(recipe, before).items() if not (is_fitted and _fits(slot, spec))]
    if slots:
        log.info(f"{parent.id} was trained with another activation in {format_slots(slots)}, so the loss starts higher")


def has_swapped_activation(run: Run) -> bool:
    """Whether an activation was swapped into the run's model, either on import or in continued pre-training."""
    if run.imported:
        return run.summary.get("swap") is not None
    if run.recipe.start is None:
        return False
    if "swapped" in run.info:
        return run.info["swapped"]
    try:
        return follows_a_swap(recipe_of(run))
    except BadInput:  # run.json does not record it, and the parent run is missing
        return run.recipe.optimizer.activation.whiten


def follows_a_swap(recipe: Recipe) -> bool:
    """Whether the recipe replaces an activation of its parent run, or the parent already has a swapped-in one."""
    assert recipe.start is not None
    parent = Run(Path(recipe.start.run))
    return bool(_swapped(recipe, recipe_of(parent))) or has_swapped_activation(parent)


def _fits_new_rafs(before: Recipe) -> bool:
    """Whether a new RAF is initialised to approximate the activation that it replaces.

    This is false if the model already has a RAF, which would lose its trained coefficients.
    """
    has_raf = any(map(_is_raf, placement(before.model).values()))
    return before.model.activation.name in ("gelu", "swiglu") and not has_raf


def _is_raf(spec: ActivationSpec) -> bool:
    return "raf" in (spec.name, spec.options.get("inner"))


def _fits(slot: str, spec: ActivationSpec) -> bool:
    """Whether `spec` is a RAF initialised to what it replaces: GELU, SiLU in a gate, or tanh in the pooler."""
    if not _is_raf(spec):
        return False
    init = spec.options.get("inner_options", spec.options).get("init", "gelu")
    if slot == POOLER:
        return bool(init == "tanh")
    is_in_gate = "inner" in spec.options
    return bool(init == ("silu" if is_in_gate else "gelu"))


def _swapped(recipe: Recipe, before: Recipe) -> dict[str, ActivationSpec]:
    """Returns the new activation of each site where it changes, ignoring file paths and explicitly written defaults."""
    new = placement(as_recorded(recipe).model)
    old = placement(as_recorded(before).model)
    return {slot: spec for slot, spec in new.items() if spec != old.get(slot)}


@torch.no_grad()
def load_initial_weights(model: Bert | Gpt, recipe: Recipe) -> None:
    """Loads the weights of `recipe.start` into a new model, if that is set.

    A replacement activation keeps its own initial coefficients. Raises BadInput if the parent run is missing, or its
    weights have changed or do not fit.
    """
    if recipe.start is None:
        return
    parent = Run(Path(recipe.start.run))
    if parent.file_hashes.get(WEIGHTS) != recipe.start.weights:
        raise BadInput(Problem("the run to start from is missing or has changed", str(parent.folder), "start.run"))
    weights = load(parent).state_dict()
    swapped = _swapped(recipe, recipe_of(parent))
    new: set[int] = set()  # the ids of the tensors of replacement activations
    for slot, activation in activation_slots(model).items():
        if recipe_slot(slot) in swapped:
            new.update(map(id, activation.state_dict(keep_vars=True).values()))
    for name, tensor in model.state_dict(keep_vars=True).items():
        if id(tensor) in new:
            continue
        weight = weights.get(name)
        if weight is not None and name in EMBEDDINGS:
            weight = weight[: len(tensor)]
        if weight is None or weight.shape != tensor.shape:
            message = f"{parent.id} has no {name} of shape {tuple(tensor.shape)}, which the activation needs"
            raise BadInput(Problem(message, key="model.activation"))
        tensor.copy_(weight)


def _differences(section: Any, parent: dict[str, Any]) -> Iterator[str]:
    """Yields the differences between a recipe's section and the parent's, as "key value, not other value"."""
    if not isinstance(section, dict):
        return
    for key, value in section.items():
        actual = parent.get(key)
        if key in ("vocab_size", "lowercase") or value == actual:
            continue
        if isinstance(value, dict) and isinstance(actual, dict) and value.items() <= actual.items():
            continue
        yield f"{key} {actual}, not {value}"
