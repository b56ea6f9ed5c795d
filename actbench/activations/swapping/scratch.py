"""What a training from scratch needs to get the activation that `try` has trained, and the lines that ask for it.

`try` gives a function of one input a plain block, and a gated function a gated one. A swap can make a gated block
plain (plain_blocks.py), but it gives no block a gate.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from actbench.activations.arguments import PER_LAYER, in_layer, is_block, open_indices, per_layer
from actbench.activations.base import UNSCALED, Scale
from actbench.activations.constructor import is_gated
from actbench.activations.functions.gated import is_product
from actbench.activations.notation import name_and_options
from actbench.activations.options import example
from actbench.activations.registry import get, is_built_in
from actbench.activations.swapping.slots import Slot
from actbench.errors import BadInput, Problem

PLAIN = "down(act(up(x)))"
GATED = "down(act(gate(x)) * up(x))"
GATES = {"swiglu": "silu", "geglu": "gelu", "reglu": "relu", "poly_norm_glu": "poly_norm"}  # the functions in them


def training_lines(text: str, scale: Scale = UNSCALED, activation_lr: float | None = None) -> list[str]:
    """The lines of Python that train an activation in a user's new `model`, at the rate `lr`, as `try` has trained it.

    `text` names it as on the command line, and `scale` is that at which it has won. `activation_lr` was the rate of its
    coefficients. A whole block needs no lines: it is the user's own module. Raises BadInput as `create` does.
    """
    name, options = name_and_options(text)
    if is_block(options):
        return []
    quoted = json.dumps(text, ensure_ascii=False)
    scaled = "" if scale == UNSCALED else f", matched_scale={json.dumps(scale._asdict())}"
    swap = f"actbench.swap(model, {quoted}, from_scratch=True{scaled})"
    rate = "" if activation_lr is None else f", activation_lr={activation_lr:g}"
    optimizer = f"optimizer = torch.optim.AdamW(actbench.parameter_groups(model, lr=lr{rate}))"
    if not is_gated(get(name), options):
        plain = f"actbench.swap(model, {quoted}, from_scratch=True, plain_blocks=True{scaled})"
        return [f"# gated blocks, as LLaMA's, become plain ones of their size: {PLAIN}", plain, optimizer]
    return [f"# in gated blocks, {GATED}, as in LLaMA", swap, optimizer]


def check_blocks(
    name: str, options: Mapping[str, Any], slots: Sequence[Slot], from_scratch: bool, may_keep_gates: bool
) -> None:
    """Raises BadInput if these blocks cannot compute the activation, or would gate it unasked in a new model."""
    if not is_gated(get(name), options):
        if from_scratch and not may_keep_gates and any(slot.is_gated for slot in slots):
            message = f"try trains '{name}' in ungated blocks, {PLAIN}, but this model's are gated, {GATED}"
            hint = "add plain_blocks=True to replace the blocks, or plain_blocks=False to put it into their gates"
            raise BadInput(Problem(message, hint=hint))
        return
    for slot in slots:
        if not slot.is_gated:
            hint = f"write the block as {GATED}: two thirds of the width keep its size"
            if not from_scratch:
                hint = f"name a function of one input, such as '{GATES.get(name) or options.get('inner') or 'raf'}'"
            raise BadInput(Problem(f"'{name}' is gated, but no gate is found at {slot.name}", hint=hint))


def takes_value(name: str, options: Mapping[str, Any], width: int) -> bool:
    """Whether the activation is gated, and may be more than a function of the gate times the value.

    A user's own may become so later, through a buffer or any other state. For a built-in one, it takes the block's own
    width to tell: in a short row, a sparse gate is all open or all shut.
    """
    if not is_gated(get(name), options):
        return False
    return not is_built_in(name) or not is_product(example(name, _numbered(name, options), width))


def options_in_slot(name: str, options: Mapping[str, Any], slot: Slot, slots: Sequence[Slot]) -> Mapping[str, Any]:
    """The options, with the index of the slot's layer if the activation asks for it. `slots` are all of the model's."""
    numbered = _numbered(name, options)
    if not per_layer(numbered):
        return options
    blocks = [other for other in slots if other.width or other is slot]
    # The first number in which the blocks' names differ counts the layers. A later one may count experts.
    for depth in range(1, len(slot.numbers) + 1):
        layers = sorted({block.numbers[:depth] for block in blocks if block.numbers})
        if len(layers) > 1:
            return in_layer(numbered, layers.index(slot.numbers[:depth]))
    return in_layer(numbered, blocks.index(slot))


def _numbered(name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    indices = {index.name: PER_LAYER for index in open_indices(get(name), options)}
    return {**options, **indices}
