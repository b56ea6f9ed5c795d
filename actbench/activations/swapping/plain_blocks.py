"""Converts gated feed-forward blocks (GLU) into the ungated ("plain") two-layer MLPs that `try` trains.

An ungated block is nn.Sequential(up, activation, down). The model's config cannot describe such a block, so `restore`
rebuilds it from the saved tensors. D is the model's width and F the gated block's inner width. The ungated block has
the inner width 1.5 F, and therefore the same number of weights.
"""

import contextlib
import glob
from collections.abc import Iterator, Mapping, Sequence

import torch
from torch import Tensor, nn

from actbench.activations.swapping.choosing import choose
from actbench.activations.swapping.observation import evaluating
from actbench.activations.swapping.slots import Slot, all_slots, matrix_of, slot_at, undone_on_error
from actbench.errors import BadInput, Problem

UP, ACTIVATION, DOWN = "0", "1", "2"  # the submodule names in an ungated block
TOKENS = 16  # tokens in the test input: enough to detect dropout
BY_HAND = "build it as nn.Sequential(up, nn.GELU(), down), 1.5 times as wide, and leave out plain_blocks"


@contextlib.contextmanager
def converted_to_ungated(model: nn.Module, where: str | Sequence[str] | None) -> Iterator[list[str]]:
    """Converts the gated blocks that match the name patterns in `where`. Reverts on an exception.

    Yields the name patterns that select the same activations after the conversion.
    """
    with evaluating(model), torch.inference_mode(False), torch.no_grad():
        chosen = choose(model, all_slots(model), where)
        blocks = {_block_name(slot): _from_gated(slot) for slot in chosen if slot.is_gated}
    names = [f"{_block_name(slot)}.{ACTIVATION}" if slot.is_gated else slot.name for slot in chosen]
    with _installed(model, blocks):
        yield [glob.escape(name) for name in names]


def ungated_as_saved(
    model: nn.Module, state: Mapping[str, Tensor], activations: Sequence[str]
) -> contextlib.AbstractContextManager[None]:
    """Replaces the model's gated blocks with the ungated blocks saved in `state`. Reverts on an exception.

    `activations` are the prefixes of the swapped activations' keys, as in "layers.0.mlp.1.".
    """
    with evaluating(model):
        gated = [slot for slot in all_slots(model) if slot.is_gated]
    blocks = {}
    for activation in activations:
        saved_at, _, part = activation.removesuffix(".").rpartition(".")
        # The checkpoint may be of a model with or without a task head, so key prefixes such as "model." can differ.
        places = [slot for slot in gated if _is_same_module(_block_name(slot), saved_at)]
        keys = [key for key in state if key.startswith(f"{saved_at}.") and not key.startswith(activation)]
        weights = {key.removeprefix(f"{saved_at}.") for key in keys} - {f"{UP}.bias", f"{DOWN}.bias"}
        if part == ACTIVATION and len(places) == 1 and weights == {f"{UP}.weight", f"{DOWN}.weight"}:
            like = next(places[0].parent.parameters())
            tensors = {key.removeprefix(f"{saved_at}."): state[key].to(like, copy=True) for key in keys}
            blocks[_block_name(places[0])] = _plain_block(tensors)
    return _installed(model, blocks)


def _block_name(slot: Slot) -> str:
    return slot.name.rpartition(".")[0]


def _is_same_module(first: str, second: str) -> bool:
    return f".{first}".endswith(f".{second}") or f".{second}".endswith(f".{first}")


@contextlib.contextmanager
def _installed(model: nn.Module, blocks: Mapping[str, nn.Module]) -> Iterator[None]:
    by_place = {slot_at(model, name): block for name, block in blocks.items()}
    with undone_on_error(model, by_place):
        for place, block in by_place.items():
            place.set(block.train(place.get().training))
        yield


def _from_gated(slot: Slot) -> nn.Sequential:
    """Returns an ungated block whose weights are the gated block's initial weights, rearranged.

    This preserves the model's own initialisation scheme and seed, and consumes no random numbers.
    """
    *ups, down = _layers(slot)
    rows = torch.cat([_weight(up) for up in ups])  # (2 F, D)
    columns = _weight(down)  # (D, F)
    width = 3 * columns.shape[1] // 2
    spare = rows[width : 2 * width - columns.shape[1]].T * (columns.float().std() / rows.float().std())
    tensors = {f"{UP}.weight": rows[:width].clone(), f"{DOWN}.weight": torch.cat([columns, spare], dim=1)}
    for name, layer in ((UP, ups[0]), (DOWN, down)):
        if getattr(layer, "bias", None) is not None:
            tensors[f"{name}.bias"] = rows.new_zeros(len(tensors[f"{name}.weight"]))
    return _plain_block(tensors)


def _plain_block(tensors: Mapping[str, Tensor]) -> nn.Sequential:
    """Returns an ungated block with these weights and biases. Its activation is a placeholder."""

    def linear(name: str) -> nn.Linear:
        outputs, inputs = tensors[f"{name}.weight"].shape
        return nn.Linear(inputs, outputs, bias=f"{name}.bias" in tensors, device="meta")

    block = nn.Sequential(linear(UP), nn.SiLU(), linear(DOWN))
    block.load_state_dict(tensors, assign=True)
    return block


def _layers(slot: Slot) -> list[nn.Module]:
    """Returns the gated block's linear layers, the down projection last. Raises BadInput if it has other parts."""
    block, name = slot.parent, _block_name(slot)
    layers = [part for part in block.children() if matrix_of(part)]
    others = [part for part in block.children() if part not in layers and part is not slot.get()]
    # `p` is nn.Dropout's probability.
    has_other_parts = any(list(part.parameters()) or bool(getattr(part, "p", 0)) for part in others)
    has_simple_layers = all(dict(layer.named_parameters()).keys() - {"bias"} == {"weight"} for layer in layers)
    if name and layers and has_simple_layers and not has_other_parts and not list(block.parameters(recurse=False)):
        with contextlib.suppress(Exception):  # it may need more arguments
            return _observed(slot, layers)
    message = f"{name or 'the model'} has more than gate, up and down projections, or cannot be called on its own"
    raise BadInput(Problem(message, key="plain_blocks", hint=BY_HAND))


def _observed(slot: Slot, layers: Sequence[nn.Module]) -> list[nn.Module]:
    """Returns the layers in call order. Raises unless the block computes down(act(gate(x)) * up(x)) in training."""
    calls: dict[nn.Module, tuple[Tensor, Tensor]] = {}

    def note(layer: nn.Module, inputs: tuple[Tensor, ...], output: Tensor) -> None:
        calls[layer] = inputs[0].clone(), output.clone()

    sizes = [_weight(layer).shape[1] for layer in layers]
    d_model = next((size for size in sizes if size != slot.width), sizes[0])
    x = 2 * torch.randn(1, TOKENS, d_model).to(_weight(layers[0]))
    with contextlib.ExitStack() as hooks, torch.compiler.set_stance("force_eager"):
        for layer in layers:
            hooks.enter_context(layer.register_forward_hook(note))
        y = slot.parent.train()(x)

    *ups, (hidden, output) = calls.values()
    halves = torch.cat([projected for _, projected in ups], dim=-1).chunk(2, dim=-1)
    products = [slot.get()(gate.clone()) * value for gate, value in (halves, halves[::-1])]
    if not x.is_meta:
        has_product = any(torch.allclose(hidden, product, rtol=0.02) for product in products)
        if not (has_product and torch.equal(y, output) and all(torch.equal(given, x) for given, _ in ups)):
            raise ValueError("it has a further step, such as a norm, a dropout or a residual path")
    return list(calls)


def _weight(layer: nn.Module) -> Tensor:
    """Returns the layer's weight as (outputs, inputs), transposing it if necessary."""
    weight, matrix = layer.get_parameter("weight").detach(), matrix_of(layer)
    return weight if matrix and weight.shape == (matrix.outputs, matrix.inputs) else weight.T
