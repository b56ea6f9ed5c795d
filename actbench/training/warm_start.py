"""Continued pre-training of a finished run or a pretrained checkpoint on another corpus."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch

from actbench.activations import has_coefficients
from actbench.config import Recipe
from actbench.config.model import ActivationSpec
from actbench.config.placement import (
    POOLER,
    as_recorded,
    coefficient_settings,
    format_slots,
    is_scaled,
    placement,
    recipe_slot,
)
from actbench.config.resolve import apply_overrides, read_chain, recipe_from
from actbench.config.scale import with_inherited_scales
from actbench.config.yaml_source import Source
from actbench.errors import BadInput, Problem, Say, rewriting_problems
from actbench.evaluation.load import TOKENIZER, WEIGHTS, load, recipe_of
from actbench.nn.bert import Bert
from actbench.nn.build import activation_slots
from actbench.nn.gpt import Gpt
from actbench.nn.width import widths
from actbench.store import Run, find_run
from actbench.training.hf.import_model import PREFIX, gate_problems, import_model, plan_checkpoint, with_raf_init

CHANGEABLE = ("activation", "activation_overrides", "dropout", "mask_fraction")
# Weights with a row for each token or position. The new model may need fewer rows.
EMBEDDINGS = ("tokens.weight", "positions.weight", "head.decoder.weight", "head.decoder.bias")
MAY_FORGET = "warning: a published model may forget what it knows"
HIGHEST_LR = 3e-4  # for a published model, without a warning


def find_start(reference: str, runs: Path, say: Say) -> Run:
    """The finished run that `--from` names; a pretrained checkpoint is imported as one. Raises BadInput."""
    if reference.startswith(PREFIX):
        return import_model(plan_checkpoint(reference, (), runs), say)
    return find_parent(reference, runs)


def find_parent(reference: str, runs: Path) -> Run:
    """The run that `reference` names. Raises BadInput, which also says how to name a pretrained checkpoint."""
    checkpoint = f"a pretrained checkpoint is {PREFIX}{reference}"
    with rewriting_problems(lambda problem: replace(problem, hint="; ".join(filter(None, (problem.hint, checkpoint))))):
        return find_run(reference, runs)


def warm_start_recipe(path: Path, changes: Sequence[str], parent: Run, say: Say) -> Recipe:
    """The recipe in `path` with the parent's model and tokenizer in the place of its own.

    Reports any differences. `changes` ("key=value") may override the activation, dropout or mask fraction. Raises
    BadInput if they contradict the parent, or if the recipe's sequences exceed the parent's positions.
    """
    if parent.kind != "pretrain" or parent.manifest is None:
        raise BadInput(Problem(f"{parent.id} is not a finished pre-training", "--from", hint="finish it with --resume"))
    before, file = recipe_of(parent), read_chain(path)
    inherited: dict[str, dict[str, Any]] = {
        "model": before.model.model_dump(mode="json"),
        "tokenizer": {"kind": before.tokenizer.kind, "file": str(parent.file(TOKENIZER))},
    }
    for name, section in inherited.items():
        if differences := list(_differences(file.data.get(name), section)):
            say(f"{path}: using the {name} of {parent.id}: {', '.join(differences)}")
    start = {"run": str(parent.folder), "weights": parent.manifest["files"][WEIGHTS]}
    source = apply_overrides(Source({**file.data, **inherited, "start": start}, file.places), changes)
    model, requested = inherited["model"], source.data["model"]
    if not isinstance(requested, dict):
        raise BadInput(Problem(f"cannot be changed: it comes from {parent.id}", source.place("model"), "model"))
    width = {size for slot, size in widths(before.model).items() if slot != POOLER}
    same_size: dict[str, Iterable[Any]] = {"d_ff": width, "ffn_width": ["fixed"]}  # other ways to state the parent's
    problems = [
        Problem(f"{parent.id} has {model[key]}, not {value}", source.place(f"model.{key}"), f"model.{key}")
        for key, value in requested.items()
        if key in model and key not in CHANGEABLE and value not in (model[key], *same_size.get(key, ()))
    ]
    if source.data["tokenizer"] != inherited["tokenizer"]:
        message = f"cannot be changed: it comes from {parent.id}"
        problems.append(Problem(message, source.place("tokenizer"), "tokenizer"))
    # A new RAF is fitted to the activation that it replaces. An existing one would lose what it has learned.
    fits_raf = before.model.activation.name in ("gelu", "swiglu") and not _has_raf(before)
    if requested != model:
        changed = with_raf_init(requested) if fits_raf else requested
        if len(width) == 1 and model.get("moe") is None:  # the matrices keep their size with any activation
            changed = {**changed, "d_ff": width.pop(), "ffn_width": "fixed"}
        source = Source({**source.data, "model": changed}, source.places)
    recipe = recipe_from(source)
    if is_scaled(before.model):
        recipe = recipe.model_copy(update={"model": with_inherited_scales(recipe.model, before.model)})
    problems += gate_problems(recipe, before)
    if not recipe.model.rotary and recipe.batch.length > before.batch.length:
        message = f"{parent.id} has positions for {before.batch.length} tokens, not {recipe.batch.length}"
        problems.append(Problem(message, source.place("batch.length"), "batch.length"))
    if problems:
        raise BadInput(problems)
    if parent.imported:
        if recipe.optimizer.lr > HIGHEST_LR:
            say(f"{MAY_FORGET} at a learning rate of {recipe.optimizer.lr:g} (--set optimizer.lr=5e-5)")
        if recipe.batch.length > (length := parent.info["origin"].get("length", recipe.batch.length)):
            say(f"warning: {parent.id} was trained to attend to {length} tokens, and now attends to more")
    if recipe.corpus == before.corpus and recipe.seed == before.seed:
        say(f"warning: with the seed of {parent.id}, its batches are read again in the same order (--seed N)")
    if recipe.corpus == before.corpus and recipe.validation.fraction > before.validation.fraction:
        hint = f"--set validation.fraction={before.validation.fraction:g}"
        say(f"warning: {parent.id} was trained on a part of the text that is now held out ({hint})")
    if slots := [slot for slot, spec in _swapped(recipe, before).items() if not (fits_raf and _fits(slot, spec))]:
        say(f"warning: {parent.id} was trained with another activation in {format_slots(slots)}: it must recover first")
    swapped = placement(recipe.model) if has_swapped_activation(parent) else _swapped(recipe, before)
    return _with_swap_defaults(recipe, swapped)


def has_swapped_activation(run: Run) -> bool:
    """Whether an activation was swapped into a pre-trained run's model: on import, or in training it further.

    The second shows in the run's whitened coefficients. Its ancestors are not asked, because they may be gone.
    """
    if run.imported:
        return run.summary.get("swap") is not None
    return run.recipe.start is not None and run.recipe.optimizer.activation.whiten


def _with_swap_defaults(recipe: Recipe, swapped: Iterable[str]) -> Recipe:
    """Whitens and clips apart if coefficients learn in one of the `swapped` slots, unless the recipe says otherwise."""
    optimizer, placed = recipe.optimizer, placement(recipe.model)
    settings = coefficient_settings(optimizer, list(placed))
    trained = [placed[slot] for slot in swapped if slot != POOLER and not settings[slot].frozen]
    if not any(has_coefficients(spec.name, spec.options) for spec in trained):
        return recipe
    defaults = {"whiten": True, "clip_apart": optimizer.clip_norm is not None}
    changes = {key: value for key, value in defaults.items() if key not in optimizer.activation.model_fields_set}
    optimizer = optimizer.model_copy(update={"activation": optimizer.activation.model_copy(update=changes)})
    return recipe.model_copy(update={"optimizer": optimizer})


def _has_raf(recipe: Recipe) -> bool:
    return any(map(_is_raf, placement(recipe.model).values()))


def _is_raf(spec: ActivationSpec) -> bool:
    return "raf" in (spec.name, spec.options.get("inner"))


def _fits(slot: str, spec: ActivationSpec) -> bool:
    """Whether it is a RAF that starts as the GELU, the gate's SiLU or the pooler's tanh that it replaces."""
    replaced = "tanh" if slot == POOLER else "silu" if "inner" in spec.options else "gelu"
    return _is_raf(spec) and spec.options.get("inner_options", spec.options).get("init", "gelu") == replaced


def _swapped(recipe: Recipe, before: Recipe) -> dict[str, ActivationSpec]:
    """The slots whose activation changes, ignoring differences in file paths and explicitly written defaults."""
    new, old = (placement(as_recorded(each).model) for each in (recipe, before))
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
    if parent.manifest is None or parent.manifest["files"].get(WEIGHTS) != recipe.start.weights:
        raise BadInput(Problem("the run to start from is missing or has changed", str(parent.folder), "start.run"))
    weights, swapped = load(parent).state_dict(), _swapped(recipe, recipe_of(parent))
    new = {
        id(tensor)
        for slot, activation in activation_slots(model).items()
        if recipe_slot(slot) in swapped
        for tensor in activation.state_dict(keep_vars=True).values()
    }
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
    for key, value in section.items() if isinstance(section, dict) else ():
        actual = parent.get(key)
        if key in ("vocab_size", "lowercase") or value == actual:
            continue
        if isinstance(value, dict) and isinstance(actual, dict) and value.items() <= actual.items():
            continue
        yield f"{key} {actual}, not {value}"
