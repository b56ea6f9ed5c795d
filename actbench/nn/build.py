"""Builds a model from a recipe's model section, and finds the activations in a model.

A "slot" is the name of an activation site: a layer, an expert in a layer, or BERT's pooler.
"""

from typing import cast

import torch
from torch import nn

from actbench.activations import Activation
from actbench.activations.context import keyed_seed
from actbench.activations.options import create_with
from actbench.activations.registry import is_built_in
from actbench.config.placement import EXPERT, expert_slot, placement
from actbench.config.schema import BertSection, GptSection
from actbench.nn.bert import Bert
from actbench.nn.block import FeedForward
from actbench.nn.gpt import Gpt
from actbench.nn.heads import Pooler
from actbench.nn.init import initialize
from actbench.nn.moe.experts import ExpertActivations, MixtureOfExperts
from actbench.nn.width import with_resized_blocks


def build(config: BertSection | GptSection, vocab_size: int, length: int, seed: int) -> Bert | Gpt:
    """A new model whose initial weights depend only on (config, seed)."""
    model = skeleton(config, vocab_size, length)
    initialize(model, config, seed)
    seed_activations(model, seed)
    return model


def skeleton(config: BertSection | GptSection, vocab_size: int, length: int) -> Bert | Gpt:
    """Builds the model without actbench's initialisation of the weights, for loading a state dict."""
    resized = with_resized_blocks(config)
    model = Bert(resized, vocab_size, length) if isinstance(resized, BertSection) else Gpt(resized, vocab_size, length)
    vars(model)["built_from"] = config
    return model


def seed_activations(model: Bert | Gpt, seed: int) -> None:
    """Gives each activation site its own random initialisation, if a user's constructor uses random values.

    Only parameters and buffers are re-initialised. Other attributes must stay as in `skeleton`, because a checkpoint
    does not store them.
    """
    specs = placement(vars(model)["built_from"])
    for slot, (activation, width) in _slots(model).items():
        spec = specs[slot.partition(EXPERT)[0]]
        if activation.state_dict() and not is_built_in(spec.name):
            drawn = create_with(spec.name, spec.options, width, keyed_seed(slot, seed))
            activation.load_state_dict(drawn.state_dict())
    vars(model)["activation_seed"] = seed


def trained_and_untrained(model: nn.Module) -> dict[str, tuple[Activation, Activation]]:
    """Returns, per activation site, the model's activation and a newly initialised copy.

    The result is empty unless the model was built by this module.
    """
    built = next((module for module in model.modules() if "built_from" in vars(module)), None)
    if built is None:
        return {}
    with torch.random.fork_rng(devices=[]):
        new = skeleton(vars(built)["built_from"], vocab_size=1, length=1)
    if "activation_seed" in vars(built):
        seed_activations(new, vars(built)["activation_seed"])
    untrained = activation_slots(new)
    return {slot: (activation, untrained[slot]) for slot, activation in activation_slots(built).items()}


def activation_slots(model: nn.Module) -> dict[str, Activation]:
    """Returns every activation in the model, by the name of its site: "layers.0", ..., "pooler".

    If each expert has its own activation, the names are "layers.0.expert.0", ...
    """
    return {slot: module for slot, (module, _) in _slots(model).items()}


def slot_widths(model: nn.Module) -> dict[str, int]:
    """Returns the input width of every activation, by the name of its site."""
    return {slot: width for slot, (_, width) in _slots(model).items()}


def activation_parameters(model: nn.Module) -> set[nn.Parameter]:
    parameters: set[nn.Parameter] = set()
    for activation in activation_slots(model).values():
        parameters.update(activation.parameters())
    return parameters


def _slots(model: nn.Module) -> dict[str, tuple[Activation, int]]:
    """Returns every activation and its input width, by the name of its site."""
    slots: dict[str, tuple[Activation, int]] = {}
    for name, module in model.named_modules():
        if not isinstance(module, FeedForward | MixtureOfExperts | Pooler):
            continue
        slot = name.removeprefix("encoder.").removesuffix(".feed_forward")
        if isinstance(module.activation, ExpertActivations):
            for number, activation in enumerate(module.activation.experts):
                slots[expert_slot(slot, number)] = (cast(Activation, activation), module.width)
        else:
            slots[slot] = (module.activation, module.width)
    return slots
