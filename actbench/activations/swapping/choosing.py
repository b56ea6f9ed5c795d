"""Selects the activations to replace: by default those of all feed-forward blocks, or else those matching `where`.

Other modules also have an activation between two linear layers: adapters, recurrent mixers, the gate of Gemma's
per-layer inputs. A module counts as *certainly* a feed-forward block if it is named like one, or if it contains only
the linear layers of such a block. Any other candidate is *uncertain*. A *slot* is a module attribute that holds an
activation.
"""

import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase

from torch import nn

from actbench.activations.swapping.inline import lines_to_change
from actbench.activations.swapping.slots import (
    PEFT_COPY,
    LinearShape,
    Slot,
    block_matrices,
    block_width,
    has_gate,
    matrix_of,
    some,
)
from actbench.errors import BadInput, Problem, did_you_mean

BLOCK_NAME = re.compile(r"(mlp|ffn|feed_?forward|moe|experts?|intermediate)(_?block)?$", re.IGNORECASE)
HEAD_NAME = re.compile(r"head|pool|project|merger|connector")
ATTENTION_NAME = re.compile(r"attn|attention", re.IGNORECASE)


def choose(model: nn.Module, slots: Sequence[Slot], where: str | Sequence[str] | None) -> list[Slot]:
    """Returns the slots that match a pattern in `where`, or else those of the feed-forward blocks. Raises BadInput."""
    slots = [slot for slot in slots if not slot.is_set_aside]
    if not slots:
        raise nothing_to_replace(model, "no attribute of the model is an activation function")
    if where is not None:
        return _matching(slots, [where] if isinstance(where, str) else where)

    candidates = [slot for slot in slots if slot.width]
    if not candidates:
        hint = f"where='PATTERN' selects other activations: {some([slot.name for slot in slots])}"
        raise nothing_to_replace(model, f"no feed-forward block has its activation as an attribute ({hint})")
    chosen = _without_lookalikes(_without_heads(candidates))
    missed = dict(_missed_blocks(model, candidates, chosen))
    if missed:
        kinds = ", ".join(dict.fromkeys(type(block).__name__ for block in missed.values()))
        raise BadInput(
            f"some feed-forward blocks have no activation that can be replaced: {some(list(missed))} ({kinds}). "
            f"To swap only the other blocks, pass {_as_where(chosen)}. {lines_to_change(missed.values())}"
        )
    return chosen


def nothing_to_replace(model: nn.Module, reason: str) -> BadInput:
    blocks = [module for module in model.modules() if block_matrices(module)]
    return BadInput(f"nothing to replace: {reason}. {lines_to_change(blocks)}")


def _matching(slots: Sequence[Slot], patterns: Sequence[str]) -> list[Slot]:
    if not patterns:
        raise BadInput(Problem("has no pattern", key="where", hint="leave it out for all feed-forward blocks"))
    matches: set[Slot] = set()
    for pattern in patterns:
        found = [slot for slot in slots if fnmatchcase(slot.name, pattern) or fnmatchcase(_own_name(slot), pattern)]
        if not found:
            names = [slot.name for slot in slots]
            hint = did_you_mean(pattern, names) or f"the model has {some(names)}"
            raise BadInput(Problem(f"no activation's name matches '{pattern}'", key="where", hint=hint))
        matches.update(found)
    return [slot for slot in slots if slot in matches and not slot.is_inside(matches)]


def _own_name(slot: Slot) -> str:
    return PEFT_COPY.sub("", slot.name)


def _as_where(slots: Sequence[Slot]) -> str:
    """Returns the `where=` argument that selects these slots, as text for a hint."""
    patterns = dict.fromkeys(re.sub(r"\b\d+\.", "*.", _own_name(slot)) for slot in slots)
    return f"where={list(patterns)}"


def _layer(name: str) -> str:
    """Returns the name of the numbered layer that is or contains the module, such as "model.layers.3"; else ""."""
    match = re.match(r"(.*?\.)??\d+(?=\.|$)", name)
    return match[0] if match else ""


def _block_name(slot: Slot) -> str:
    return _own_name(slot).rpartition(".")[0]


def _without_heads(slots: Sequence[Slot]) -> list[Slot]:
    """Drops heads and projectors, which look like feed-forward blocks but lie outside the numbered layers.

    A module outside the layers is kept if it has the same class as a block inside them, and is not named like a head.
    """
    in_layers = [slot for slot in slots if _layer(_block_name(slot))]
    if not in_layers:
        return list(slots)
    classes = {type(slot.parent) for slot in in_layers} - {nn.Sequential}
    alike = [slot for slot in slots if type(slot.parent) in classes and not HEAD_NAME.search(slot.name)]
    return [slot for slot in slots if slot in in_layers or slot in alike]


def _without_lookalikes(slots: Sequence[Slot]) -> list[Slot]:
    """Drops the uncertain modules that only look like feed-forward blocks.

    If an uncertain module shares a layer with a module that is certainly a feed-forward block, all uncertain modules of
    its class are dropped. Raises BadInput if any other uncertain module remains.
    """
    simple = [slot for slot in slots if _is_simple(slot.parent, slot.matrices)]
    certain = []
    for slot in slots:
        holds_a_block = any(_block_name(other).startswith(f"{_block_name(slot)}.") for other in simple)
        if _is_named_block(_block_name(slot), slot.parent) or (slot in simple and not holds_a_block):
            certain.append(slot)
    if not certain:
        return list(slots)

    layers = {_layer(_block_name(slot)) for slot in certain}
    doubtful = [slot for slot in slots if slot not in certain]
    lookalikes = {type(slot.parent) for slot in doubtful if _layer(_block_name(slot)) in layers}
    unknown = [slot for slot in doubtful if type(slot.parent) not in lookalikes]
    if unknown:
        message = f"cannot tell whether {some([slot.name for slot in unknown])} is in a feed-forward block"
        hint = f"pass {_as_where([*certain, *unknown])} if it is, and {_as_where(certain)} if not"
        raise BadInput(Problem(message, hint=hint))
    return certain


def _is_named_block(name: str, module: nn.Module) -> bool:
    attribute = name.rstrip("0123456789.").rpartition(".")[2]  # "experts" for "mlp.experts.3"
    return bool(BLOCK_NAME.search(attribute) or BLOCK_NAME.search(type(module).__name__))


def _is_simple(module: nn.Module, matrices: Sequence[LinearShape]) -> bool:
    """Whether the module has only a block's linear layers, with no convolution and no adapter-like bottleneck."""
    if any(isinstance(child, nn.Conv1d | nn.Conv2d) for child in module.children()):
        return False
    if has_gate(matrices):
        return len(matrices) <= 3
    return len(matrices) == 2 and (matrices[0].outputs > matrices[0].inputs or not block_width(matrices))


def _missed_blocks(
    model: nn.Module, candidates: Sequence[Slot], chosen: Sequence[Slot]
) -> Iterator[tuple[str, nn.Module]]:
    """Yields (name, module) for each feed-forward block that has no activation attribute."""
    blocks = {_block_name(slot) for slot in candidates}
    holders = {".".join(name.split(".")[:depth]) for name in blocks for depth in range(name.count(".") + 2)}
    swapped = tuple(f"{_block_name(slot)}." for slot in chosen if _is_named_block(_block_name(slot), slot.parent))
    has_layers = any(_layer(name) for name in blocks)
    for name, module in model.named_modules():
        is_elsewhere = has_layers and not _layer(name)
        if name in holders or name.startswith(swapped) or is_elsewhere or PEFT_COPY.search(name):
            continue
        if _is_block(name, module):
            yield name, module


def _is_block(name: str, module: nn.Module) -> bool:
    if matrix_of(module):  # ALBERT calls its first linear layer "ffn"
        return False
    if BLOCK_NAME.search(type(module).__name__) or BLOCK_NAME.match(name.rpartition(".")[2]):
        return any(weight.ndim > 1 for weight in module.parameters())
    matrices = block_matrices(module)
    if not matrices or isinstance(module, nn.ModuleList) or ATTENTION_NAME.search(name + type(module).__name__):
        return False
    widens = (block_width(matrices) or 0) > matrices[0].inputs
    return _is_named_block(name, module) or (widens and _is_simple(module, matrices))
