"""Finds the activation sites ("slots") in a model's feed-forward blocks, without knowing the architecture.

An activation is recognised by its behaviour: it is element-wise and non-linear. A feed-forward block is recognised by
its linear layers: one maps the model's width d to a width F, and the next maps back to d. Poolers and task heads have
no such pair of layers.
"""

import contextlib
import copy
import inspect
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from actbench.activations.base import Activation
from actbench.activations.swapping.coordinates import coordinates_of
from actbench.activations.swapping.sharding import Host
from actbench.activations.swapping.value import of_gate

Function = Callable[[Tensor], Tensor]
PROBE_WIDTH = 8  # width of the test inputs if the block's width is unknown
NAMES_SHOWN = 3
# peft wraps each of its `modules_to_save`. The wrapper holds the original, and a copy for each adapter.
PEFT_COPY = re.compile(r"(^|\.)(original_module|modules_to_save\.[^.]+)")


class LinearShape(NamedTuple):
    inputs: int
    outputs: int


@dataclass(frozen=True, eq=False)
class Slot:
    """A module attribute that holds an activation. `width` is the inner width F; None outside a feed-forward block."""

    name: str
    parent: nn.Module
    attribute: str
    width: int | None = None
    is_gated: bool = False  # the block multiplies the activation's output by a second projection to width F
    matrices: tuple[LinearShape, ...] = ()  # the shapes of the block's linear layers, in order

    def get(self) -> Any:
        return getattr(self.parent, self.attribute)

    def set(self, function: Any) -> None:
        if not isinstance(function, nn.Module):
            delattr(self.parent, self.attribute)  # torch refuses to overwrite a submodule with a non-module
        setattr(self.parent, self.attribute, function)
        if isinstance(self.parent, nn.TransformerDecoderLayer):
            vars(self.parent)[self.attribute] = function  # otherwise a copy of the layer falls back to ReLU

    @property
    def has_channels_first(self) -> bool:
        """Whether the activation is between convolutions, whose channels are on axis 1 rather than the last axis."""
        neighbours = list(self.parent.children())
        has_convolution = any(isinstance(module, nn.Conv1d | nn.Conv2d | nn.Conv3d) for module in neighbours)
        return has_convolution and not _matrices(neighbours)

    @property
    def numbers(self) -> tuple[int, ...]:
        """The indices in the slot's name: (3, 1) for "layers.3.experts.1.act"."""
        return tuple(int(part) for part in self.name.split(".") if part.isdigit())

    @property
    def is_set_aside(self) -> bool:
        """Whether the slot is in a module that peft has wrapped and bypasses, calling an adapter's copy instead."""
        return "original_module" in self.name.split(".")

    def is_inside(self, others: Iterable[Slot]) -> bool:
        """Whether the slot is nested in one of `others`, like the nn.ReLU inside a squared-ReLU module."""
        return any(self.name.startswith(f"{other.name}.") for other in others)


class AsModule(nn.Module):
    def __init__(self, function: Function):
        super().__init__()
        self.function = function

    def forward(self, x: Tensor) -> Tensor:
        return self.function(x)


def slot_at(model: nn.Module, name: str) -> Slot:
    parent, _, attribute = name.rpartition(".")
    return Slot(name, model.get_submodule(parent), attribute)


def install(model: nn.Module, slot: Slot, activation: Activation) -> None:
    """Puts the activation into the slot, and disables any fused fast path of torch that would bypass it."""
    device = device_of(model, slot)
    coordinates = coordinates_of(activation)
    if coordinates is not None:
        coordinates.host = Host(model)
    slot.set(activation.train(slot.parent.training).to(device))
    for module, switch in _fast_paths(model, slot):
        setattr(module, switch, False)


@contextlib.contextmanager
def undone_on_error(model: nn.Module, slots: Iterable[Slot]) -> Iterator[None]:
    with contextlib.ExitStack() as undo:
        for slot in slots:
            undo.callback(slot.set, slot.get())
            for module, switch in _fast_paths(model, slot):
                undo.callback(setattr, module, switch, getattr(module, switch))
        yield
        undo.pop_all()


def _fast_paths(model: nn.Module, slot: Slot) -> Iterator[tuple[nn.Module, str]]:
    """Yields (module, flag name) for the fast paths of torch's encoder layer, which hard-code ReLU or GELU."""
    if isinstance(slot.parent, nn.TransformerEncoderLayer):
        yield slot.parent, "activation_relu_or_gelu"
        for encoder in model.modules():
            if isinstance(encoder, nn.TransformerEncoder) and slot.parent in encoder.layers:
                yield encoder, "use_nested_tensor"


def ancestors(model: nn.Module, slot: Slot) -> list[nn.Module]:
    path = slot.name.split(".")
    return [model.get_submodule(".".join(path[:depth])) for depth in range(len(path))]


def device_of(model: nn.Module, slot: Slot) -> torch.device:
    for ancestor in reversed(ancestors(model, slot)):
        for module in ancestor.modules():
            if list(module.parameters(recurse=False)):
                with _loaded(module):
                    return next(module.parameters()).device
    return torch.get_default_device()


def _loaded(module: nn.Module) -> contextlib.AbstractContextManager[None]:
    """Fetches the weights of a module that accelerate has offloaded. Between calls, they are on the meta device."""
    accelerate = sys.modules.get("accelerate.utils")
    if accelerate is None or not next(module.parameters()).is_meta:
        return contextlib.nullcontext()
    return accelerate.align_module_device(module)


def all_slots(model: nn.Module) -> list[Slot]:
    """Returns every activation site. A module shared by several layers has a slot in each of them."""
    slots: dict[tuple[int, str], Slot] = {}
    inside_activations = {
        part for module in model.modules() if isinstance(module, Activation) for part in module.modules()
    }
    modules = dict(model.named_modules(remove_duplicate=False))
    children: dict[str, dict[str, nn.Module]] = {name: {} for name in modules}
    for name, module in list(modules.items())[1:]:
        parent_name, _, attribute = name.rpartition(".")
        children[parent_name][attribute] = module

    for name, parent in modules.items():
        if parent in inside_activations:
            continue
        siblings = list(children[name.rpartition(".")[0]].values()) if name else [parent]
        following = siblings[siblings.index(parent) + 1 :]
        for path, width, is_gated, matrices in _activations(model, parent, children[name], following):
            holder, _, attribute = path.rpartition(".")
            full_name = f"{name}.{path}".removeprefix(".")
            slot = Slot(full_name, parent.get_submodule(holder), attribute, width, is_gated, matrices)
            slots.setdefault((id(slot.parent), attribute), slot)
    return list(slots.values())


def some(names: Sequence[str]) -> str:
    more = len(names) - NAMES_SHOWN
    return ", ".join(names[:NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")


def copy_on_cpu(module: nn.Module, dtype: torch.dtype) -> Any:
    copied = copy.deepcopy(module).to("cpu", dtype).requires_grad_(False)
    copied.load_state_dict(module.state_dict())  # state dicts hold full-precision coefficients, even in a 16-bit model
    return copied


def on_cpu_in_fp64(function: Any) -> Function:
    """Wraps an activation to run in fp64 on the CPU, without modifying the model or the inputs."""
    if isinstance(function, nn.Module) and function.state_dict():
        function = copy_on_cpu(function, torch.float64)
    return lambda x: of_gate(function)(x.clone()).cpu()


def _activations(
    model: nn.Module, parent: nn.Module, children: dict[str, nn.Module], following: Sequence[nn.Module]
) -> Iterator[tuple[str, int | None, bool, tuple[LinearShape, ...]]]:
    """Yields the path to each activation that `parent` calls, and the fields of a Slot that describe its block."""
    matrices = _matrices(children.values())
    if len(matrices) == 1 and following:  # in BERT, the down projection is in the next module
        matrices += _matrices(following[0].children())
    of_block = matrices if block_width(matrices) else _experts(parent)
    width = block_width(of_block)
    is_gated = has_gate(of_block) and not isinstance(parent, nn.Sequential)
    is_plain_mlp = len(matrices) > 1 and _count_matrices(parent) == _count_matrices(model) == len(matrices)

    candidates: dict[str, Any] = dict(children)
    if matrices:
        candidates |= {key: value for key, value in vars(parent).items() if _is_function(key, value)}
    for position, (attribute, function) in enumerate(candidates.items()):
        if isinstance(parent, nn.Sequential):  # only here does attribute order equal call order
            layers = list(children.values())
            of_block = matrices = _matrices(layers[:position])[-1:] + _matrices(layers[position:])[:1]
            width = block_width(matrices)
        if is_plain_mlp and len(matrices) > 1:
            width = matrices[0].outputs
        copies = getattr(function, "modules_to_save", None)
        if isinstance(copies, nn.ModuleDict):  # peft's wrapper must stay, since peft saves its contents
            for adapter in function.active_adapters:
                if adapter in copies and _is_activation(copies[adapter], width):
                    yield f"{attribute}.modules_to_save.{adapter}", width, is_gated, tuple(of_block)
        elif _is_activation(function, width):
            yield attribute, width, is_gated, tuple(of_block)


def _is_function(key: str, value: Any) -> bool:
    """Whether an attribute may be a function such as F.gelu, and not a method that somebody has wrapped."""
    is_method = inspect.ismethod(value) or key == "forward"
    return callable(value) and not (key.startswith("_") or is_method or isinstance(value, type))


def _is_activation(function: Any, width: int | None) -> bool:
    if isinstance(function, Activation):
        return not function.gated
    if isinstance(function, nn.Module):
        tensors = [*function.parameters(), *function.buffers()]
        if any(is_lazy(tensor) or tensor.ndim > 1 for tensor in tensors) or _matrices(function.modules()):
            return False
    return _behaves_as_activation(function, width) or _would_with_other_coefficients(function, width)


def _would_with_other_coefficients(function: Any, width: int | None) -> bool:
    """A module's coefficients may be uninitialised memory: transformers leaves them so if a checkpoint lacks them."""
    if not isinstance(function, nn.Module) or not list(function.parameters()):
        return False
    with contextlib.suppress(Exception):  # a module may be on the meta device, or refuse to be copied
        copied = copy_on_cpu(function, torch.float64)
        for tensor in copied.state_dict().values():
            tensor.fill_(0.25)
        return _behaves_as_activation(copied, width)
    return False


def _behaves_as_activation(function: Any, width: int | None) -> bool:
    x = torch.linspace(-9, 9, 2 * (width or PROBE_WIDTH), dtype=torch.float64, device="cpu").view(2, -1)
    changed = x.clone()
    changed[0, 0] = 20
    with contextlib.suppress(Exception), torch.no_grad():  # most other modules fail on such an input
        call = on_cpu_in_fp64(function)
        y = call(x)
        is_elementwise = y.shape == x.shape and torch.equal(call(changed).flatten()[1:], y.flatten()[1:])
        line = y[0, 0] + (y[-1, -1] - y[0, 0]) * (x - x[0, 0]) / (x[-1, -1] - x[0, 0])
        is_linear = torch.allclose(y, line, atol=1e-4)
        if is_elementwise and isinstance(function, nn.Module) and list(function.children()):
            # Dropout or batch norm inside the module shows only in training mode, and a swap would remove it.
            is_elementwise = torch.equal(on_cpu_in_fp64(copy.deepcopy(function).train())(x), y)
        return is_elementwise and not is_linear
    return False


def _matrices(modules: Iterable[nn.Module]) -> list[LinearShape]:
    return [matrix for module in modules if (matrix := matrix_of(module))]


def matrix_of(module: nn.Module) -> LinearShape | None:
    """Returns a linear layer's widths; None for other modules. A layer without width attributes is probed."""
    for names in (("in_features", "out_features"), ("nx", "nf")):  # nn.Linear, and GPT-2's Conv1D
        if all(hasattr(module, name) for name in names):
            return LinearShape(*(getattr(module, name) for name in names))
    weights = [weight for weight in module.parameters(recurse=False) if not is_lazy(weight) and weight.ndim > 1]
    if len(weights) != 1 or weights[0].ndim != 2 or list(module.children()) or isinstance(module, nn.Embedding):
        return None
    rows, columns = weights[0].shape
    if 1 in (rows, columns):  # a per-channel scale, which broadcasting makes look like a linear layer
        return None
    for matrix in (LinearShape(columns, rows), LinearShape(rows, columns)):
        with contextlib.suppress(Exception), torch.no_grad():  # most other modules fail on such an input
            if module.forward(weights[0].new_zeros(1, 1, matrix.inputs)).shape == (1, 1, matrix.outputs):
                return matrix
    return None


def _count_matrices(module: nn.Module) -> int:
    return sum(not is_lazy(parameter) and parameter.ndim > 1 for parameter in module.parameters())


def block_matrices(module: nn.Module) -> list[LinearShape]:
    """Returns the shapes of the module's linear layers if they map to an inner width and back, else an empty list."""
    matrices = _matrices(module.children())
    return matrices if block_width(matrices) else _experts(module)


def block_width(matrices: Sequence[LinearShape]) -> int | None:
    """Returns F if a layer from d to F (or 2 F, for gate and value) is followed by a layer from F to d; else None."""
    widths = []
    for up, down in pairwise(matrices):
        if up.inputs == down.outputs and up.outputs in (down.inputs, 2 * down.inputs):
            # Prefer non-square layers, since square ones may be attention projections.
            widths.append((down.inputs != down.outputs, down.inputs))
    return max(widths)[1] if widths else None


def has_gate(matrices: Sequence[LinearShape]) -> bool:
    """Whether the block is gated: its up projections produce twice as many values as its down projection takes."""
    width = block_width(matrices)
    if width is None:
        return False
    down = [matrix for matrix in matrices if matrix.inputs == width][-1]
    up = LinearShape(down.outputs, width)
    if LinearShape(down.outputs, 2 * width) in matrices:
        return True
    if up == down:  # square layers: a gated block has three, and attention may add four
        return matrices.count(up) % 4 == 3
    return matrices.count(up) == 2 * matrices.count(down)


def _experts(parent: nn.Module) -> list[LinearShape]:
    """Returns a block's layer shapes if the module holds the weights as its own parameters, else an empty list.

    An example is a mixture of E experts, whose weight matrices are stacked into tensors (E, ., .).
    """
    weights = [weight for weight in parent.parameters(recurse=False) if not is_lazy(weight) and weight.ndim > 1]
    stacks = [weight for weight in weights if weight.ndim == 3] or weights  # a stack's biases are (E, .)
    as_in_linear = [LinearShape(weight.shape[-1], weight.shape[-2]) for weight in stacks]
    transposed = [LinearShape(outputs, inputs) for inputs, outputs in as_in_linear]
    return next(filter(block_width, (as_in_linear, transposed)), [])
