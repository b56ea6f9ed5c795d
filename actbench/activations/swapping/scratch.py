"""Sets up an activation for training from scratch in the same way as `try`, and writes the Python lines that do so.

`try` trains a single-input activation in ungated blocks, and a gated activation in gated blocks. A swap can convert
gated blocks into ungated ones (plain_blocks.py), but not the reverse.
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

UNGATED = "down(act(up(x)))"
GATED = "down(act(gate(x)) * up(x))"
# The function applied to the gate.
GATES = {"swiglu": "silu", "geglu": "gelu", "reglu": "relu", "poly_norm_glu": "poly_norm"}


def training_lines(text: str, scale: Scale = UNSCALED, activation_lr: float | None = None) -> list[str]:
    """Returns Python lines that train an activation in the user's new `model` in the same way as `try` trained it.

    `text` names the activation in command-line syntax, and `scale` is the input and output scaling with which it beat
    the baseline. `activation_lr` is the learning rate of its coefficients; the lines take the weights' learning rate
    from a variable `lr`. A whole block is the user's own module and needs no lines. Raises BadInput for an unknown name
    or invalid options.
    """
    name, options = name_and_options(text)
    if is_block(options):
        return []
    quoted = json.dumps(text, ensure_ascii=False)
    scaled = "" if scale == UNSCALED else f", matched_scale={json.dumps(scale._asdict())}"
    swap = f"actbench.swap(model, {quoted}, from_scratch=True{scaled})"
    lr_argument = "" if activation_lr is None else f", activation_lr={activation_lr:g}"
    optimizer = f"optimizer = torch.optim.AdamW(actbench.parameter_groups(model, lr=lr{lr_argument}))"
    if not is_gated(get(name), options):
        plain = f"actbench.swap(model, {quoted}, from_scratch=True, plain_blocks=True{scaled})"
        return [f"# each gated MLP becomes {UNGATED}, with as many parameters", plain, optimizer]
    return [f"# in gated blocks, {GATED}, as in LLaMA", swap, optimizer]


def check_blocks(
    name: str, options: Mapping[str, Any], slots: Sequence[Slot], from_scratch: bool, may_keep_gates: bool
) -> None:
    """Raises BadInput if the activation does not suit the model's feed-forward blocks.

    A gated activation needs gated blocks. When training from scratch, a single-input activation may go into gated
    blocks only if `may_keep_gates` is set.
    """
    if not is_gated(get(name), options):
        if from_scratch and not may_keep_gates and any(slot.is_gated for slot in slots):
            message = f"try trains '{name}' in ungated blocks, {UNGATED}, but this model's are gated, {GATED}"
            hint = "add plain_blocks=True to replace the blocks, or plain_blocks=False to put it into their gates"
            raise BadInput(Problem(message, hint=hint))
        return
    for slot in slots:
        if not slot.is_gated:
            hint = f"write the block as {GATED}, with 2/3 of the inner width to keep its size"
            if not from_scratch:
                hint = f"name a function of one input, such as '{GATES.get(name) or options.get('inner') or 'raf'}'"
            raise BadInput(Problem(f"'{name}' is gated, but no gate is found at {slot.name}", hint=hint))


def takes_value(name: str, options: Mapping[str, Any], width: int) -> bool:
    """Whether the activation is gated and may not be of the form f(gate) * value.

    This is always assumed for a custom gated activation, whose form may change later through a buffer or other state. A
    built-in one is tested at the block's own width, because on a narrow test input a sparse gate would pass either all
    channels or none.
    """
    if not is_gated(get(name), options):
        return False
    return not is_built_in(name) or not is_product(example(name, _numbered(name, options), width))


def options_in_slot(name: str, options: Mapping[str, Any], slot: Slot, slots: Sequence[Slot]) -> Mapping[str, Any]:
    """Returns the options, plus the slot's layer index if the activation takes one.

    `slots` must list every activation site of the model.
    """
    numbered = _numbered(name, options)
    if not per_layer(numbered):
        return options
    blocks = [other for other in slots if other.width or other is slot]
    # The first number that differs between the blocks' names is the layer index. A later one may index experts.
    for depth in range(1, len(slot.numbers) + 1):
        layers = sorted({block.numbers[:depth] for block in blocks if block.numbers})
        if len(layers) > 1:
            return in_layer(numbered, layers.index(slot.numbers[:depth]))
    return in_layer(numbered, blocks.index(slot))


def _numbered(name: str, options: Mapping[str, Any]) -> dict[str, Any]:
    indices = {index.name: PER_LAYER for index in open_indices(get(name), options)}
    return {**options, **indices}
