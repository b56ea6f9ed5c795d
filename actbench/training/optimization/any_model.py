"""Finds the layers, weight matrices and activations of a user's own model, for the recipe's `optimizer` settings.

A module counts as a layer if it contains at least two weight matrices and is an element of a ModuleList or a
Sequential. A *slot* is an activation's site in the model, such as "layers.0" or "pooler".
"""

from collections.abc import Iterator
from dataclasses import replace

from torch import nn

from actbench.activations import Activation
from actbench.config.placement import LAYER, POOLER, coefficient_settings, expert_slot, recipe_slot
from actbench.config.schema import ActivationOptimizer, OptimizerSection
from actbench.errors import rewriting_problems
from actbench.nn.bert import Bert
from actbench.nn.block import FeedForward
from actbench.nn.build import activation_slots
from actbench.nn.gpt import Gpt
from actbench.nn.moe.experts import MixtureOfExperts

ROUTERS = ("gate", "router")  # common attribute names of the router in a module that has `experts`


def is_users_model(model: nn.Module) -> bool:
    """Whether the model is not made of actbench's blocks."""
    return not any(isinstance(module, Bert | Gpt | FeedForward | MixtureOfExperts) for module in model.modules())


def activations_of(model: nn.Module) -> dict[str, Activation]:
    """Like `activation_slots`, but also finds the activations that `swap` or `create` put into a user's model."""
    if not is_users_model(model):
        return activation_slots(model)
    layer_of: dict[nn.Module, str] = {}
    for number, layer in enumerate(_layers(model)):
        layer_of |= dict.fromkeys(layer.modules(), f"{LAYER}{number}")
    activations: dict[str, Activation] = {}
    nested: set[nn.Module] = set()  # modules inside an activation, which is listed only once
    for name, module in model.named_modules():
        if not isinstance(module, Activation) or module in nested:
            continue
        nested.update(module.modules())
        slot_outside_layers = POOLER if POOLER in name.split(".") else f"model.{name}"
        slot = layer_of.get(module, slot_outside_layers)
        if slot in activations:  # several activations in one layer share its settings, like experts
            slot = expert_slot(slot, len(activations))  # any unique number will do
        activations[slot] = module
    return activations


def settings_by_slot(model: nn.Module, section: OptimizerSection) -> dict[str, ActivationOptimizer]:
    """Returns the optimiser settings for each slot in `activations_of`.

    Raises BadInput if an override names a layer that the model lacks.
    """
    activations = activations_of(model)
    slots = list(map(recipe_slot, activations))
    if is_users_model(model):  # a layer counts even if its activation was not swapped
        slots += [f"{LAYER}{number}" for number in range(len(_layers(model)))]
        slots.append(POOLER)
    with rewriting_problems(lambda problem: replace(problem, key="optimizer.activation_overrides")):
        settings = coefficient_settings(section, list(dict.fromkeys(slots)))
    return {slot: settings[recipe_slot(slot)] for slot in activations}


def layer_matrices(model: nn.Module) -> list[nn.Parameter]:
    """Returns the weight matrices inside the model's layers, including the stacked matrices of experts."""
    matrices: list[nn.Parameter] = []
    for layer in _layers(model):
        matrices += _matrices(layer)
    return matrices


def _layers(module: nn.Module) -> list[nn.Module]:
    layers = []
    for name, child in module.named_children():
        if name.isdigit() and len(list(_matrices(child))) > 1:
            layers.append(child)
        else:
            layers += _layers(child)
    if len(layers) == 1 and isinstance(layers[0], nn.Sequential):
        # A single match is probably the whole stack, as `blocks` is in Sequential(embedding, blocks, head).
        return _layers(layers[0]) or layers
    return layers


def _matrices(module: nn.Module) -> Iterator[nn.Parameter]:
    if isinstance(module, Activation | nn.Embedding | nn.Conv1d | nn.LayerNorm | nn.RMSNorm):
        return
    for name, parameter in module.named_parameters(recurse=False):
        if parameter.ndim in (2, 3) and min(parameter.shape[-2:]) > 1 and "bias" not in name:
            yield parameter
    for name, child in module.named_children():
        if not (name in ROUTERS and hasattr(module, "experts")):
            yield from _matrices(child)
