"""Turns gated blocks into the plain ones in which `try` trains a function of one input, and builds those again.

A plain block is an nn.Sequential of up, activation and down. Its model's config cannot describe it, so `restore` builds
it from the saved tensors. Shapes: D the model's width, F the gated block's. The plain block's width is 1.5 F.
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

UP, ACTIVATION, DOWN = "0", "1", "2"  # the names of a plain block's parts
TOKENS = 16  # on which a block is observed: enough for a dropout to show
BY_HAND = "build it as nn.Sequential(up, nn.GELU(), down), 1.5 times as wide, and leave out plain_blocks"


@contextlib.contextmanager
def made_plain(model: nn.Module, where: str | Sequence[str] | None) -> Iterator[list[str]]:
    """Replaces the chosen gated blocks, and yields `where` for the changed model. An error in the body undoes that."""
    with evaluating(model), torch.inference_mode(False), torch.no_grad():
        chosen = choose(model, all_slots(model), where)
        blocks = {_block_name(slot): _from_gated(slot) for slot in chosen if slot.is_gated}
    names = [f"{_block_name(slot)}.{ACTIVATION}" if slot.is_gated else slot.name for slot in chosen]
    with _installed(model, blocks):
        yield [glob.escape(name) for name in names]


def plain_as_saved(
    model: nn.Module, state: Mapping[str, Tensor], activations: Sequence[str]
) -> contextlib.AbstractContextManager[None]:
    """Puts each plain block of the state in the place of the model's gated one. An error in the body undoes that.

    `activations` are the prefixes of the swapped activations' keys, as in "layers.0.mlp.1.".
    """
    with evaluating(model):
        gated = [slot for slot in all_slots(model) if slot.is_gated]
    blocks = {}
    for activation in activations:
        saved_at, _, part = activation.removesuffix(".").rpartition(".")
        # The model may have gained or lost a head, and with it a prefix such as "model.".
        places = [slot for slot in gated if _is_one_place(_block_name(slot), saved_at)]
        keys = [key for key in state if key.startswith(f"{saved_at}.") and not key.startswith(activation)]
        weights = {key.removeprefix(f"{saved_at}.") for key in keys} - {f"{UP}.bias", f"{DOWN}.bias"}
        if part == ACTIVATION and len(places) == 1 and weights == {f"{UP}.weight", f"{DOWN}.weight"}:
            like = next(places[0].parent.parameters())
            tensors = {key.removeprefix(f"{saved_at}."): state[key].to(like, copy=True) for key in keys}
            blocks[_block_name(places[0])] = _plain_block(tensors)
    return _installed(model, blocks)


def _block_name(slot: Slot) -> str:
    return slot.name.rpartition(".")[0]


def _is_one_place(first: str, second: str) -> bool:
    return f".{first}".endswith(f".{second}") or f".{second}".endswith(f".{first}")


@contextlib.contextmanager
def _installed(model: nn.Module, blocks: Mapping[str, nn.Module]) -> Iterator[None]:
    by_place = {slot_at(model, name): block for name, block in blocks.items()}
    with undone_on_error(model, by_place):
        for place, block in by_place.items():
            place.set(block.train(place.get().training))
        yield


def _from_gated(slot: Slot) -> nn.Sequential:
    """A plain block with the gated one's initial values, rearranged.

    So it starts as the model's own initialisation has it, with the model's seed, and draws no random number.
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
    """The block with these weights and biases. Its activation is only there to be replaced."""

    def linear(name: str) -> nn.Linear:
        outputs, inputs = tensors[f"{name}.weight"].shape
        return nn.Linear(inputs, outputs, bias=f"{name}.bias" in tensors, device="meta")

    block = nn.Sequential(linear(UP), nn.SiLU(), linear(DOWN))
    block.load_state_dict(tensors, assign=True)
    return block


def _layers(slot: Slot) -> list[nn.Module]:
    """The gated block's linear layers, the one that leads back last. Raises BadInput if it is more than those."""
    block, name = slot.parent, _block_name(slot)
    layers = [part for part in block.children() if matrix_of(part)]
    others = [part for part in block.children() if part not in layers and part is not slot.get()]
    has_other_parts = any(list(part.parameters()) or getattr(part, "p", 0) for part in others)  # p is a dropout's rate
    is_dense_cpu_tensor = all(dict(layer.named_parameters()).keys() - {"bias"} == {"weight"} for layer in layers)
    if name and layers and is_dense_cpu_tensor and not has_other_parts and not list(block.parameters(recurse=False)):
        with contextlib.suppress(Exception):  # it may need further arguments
            return _observed(slot, layers)
    message = f"{name or 'the model'} is more than a gate, a value and a way back, or cannot be called on its own"
    raise BadInput(Problem(message, key="plain_blocks", hint=BY_HAND))


def _observed(slot: Slot, layers: Sequence[nn.Module]) -> list[nn.Module]:
    """The layers in the order of their calls. Raises unless the block is down(act(gate(x)) * up(x)) in training."""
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
    """(outputs, inputs), however the layer stores it."""
    weight, matrix = layer.get_parameter("weight").detach(), matrix_of(layer)
    return weight if matrix and weight.shape == (matrix.outputs, matrix.inputs) else weight.T
