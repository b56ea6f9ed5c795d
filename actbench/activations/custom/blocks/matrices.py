"""Finds the matrices of a block, and the role that each has in the built-in one: gate, up or down.

Names and shapes do not tell: a table of coefficients has two axes too, and an expert's matrices may be square. So the
block is run, and each tensor is followed back to the parameters that it was computed from.
"""

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from actbench.activations.custom.blocks.blueprint import BlockFactory, observing
from actbench.activations.custom.faults import are_close, matrix_parameters, perturbed

PRODUCTS = {
    "linear", "bilinear", "matmul", "mm", "bmm", "addmm", "baddbmm", "grouped_mm", "einsum", "tensordot", "conv1d",
    "conv2d",
}  # fmt: skip
CASTS = {"to", "type_as"}  # their result takes no values from their second argument
INPUT = "the input"
TOKENS = 256  # enough to reach the experts of a mixture
SHORT_AXIS = 16  # an axis up to this length lists coefficients or experts, unless it is D or F
STEPS, STEP_SIZE = 3, 1e-6  # enough to leave zero, and too little to send a token to another expert


class Matrix(NamedTuple):
    """Where a matrix is in a parameter. One parameter may hold gate and up as its halves."""

    parameter: str
    is_transposed: bool = False
    half: int | None = None

    def of(self, tensor: Tensor) -> Tensor:
        """The matrix as nn.Linear has it, (..., outputs, inputs): a view of the parameter, or of its gradient."""
        matrix = tensor.squeeze()  # a convolution of size 1 has further axes
        if self.is_transposed:
            matrix = matrix.mT
        return matrix if self.half is None else matrix.chunk(2, -2)[self.half]


class _Tracer(TorchFunctionMode):
    """Notes which parameters multiply the input, in the order of use, and which others come before each."""

    def __init__(self, tensors: dict[str, Tensor]):
        super().__init__()
        self.origins = {tensor: {name} for name, tensor in tensors.items()}
        self.before: dict[str, set[str]] = {}

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        result = function(*args, **kwargs)
        operation = getattr(function, "__name__", "").strip("_")
        operands = args[:1] if operation in CASTS else [*args, *kwargs.values()]
        by_operand = [self.origins.get(tensor, set()) for tensor in _floats(operands)]
        origins = set().union(*by_operand)
        if operation in PRODUCTS and INPUT in origins:
            for names in _with_new_axes(args[0], by_operand) if operation == "einsum" else by_operand:
                if len(names) == 1 and INPUT not in names:  # a parameter, perhaps transposed, sliced or scaled
                    self.before.setdefault(min(names), origins - names)
        for tensor in _floats(args[0] if operation == "setitem" else result):
            self.origins[tensor] = origins
        return result


def _with_new_axes(equation: str, by_operand: list[set[str]]) -> list[set[str]]:
    """The operands of an einsum that make new features, as a matrix does. The table in "nfk,fk->nf" does not."""
    subscripts = equation.replace(" ", "").partition("->")[0].split(",")
    operands = list(zip(subscripts, by_operand, strict=False))
    input_axes = "".join(axes for axes, names in operands if INPUT in names)
    return [names for axes, names in operands if set(axes) - set(input_axes)]


def _floats(value: Any) -> Iterator[Tensor]:
    """Yields the floating-point tensors in a value. A choice of experts, which is in integers, is not followed."""
    if isinstance(value, Tensor) and value.is_floating_point():
        yield value
    elif isinstance(value, list | tuple):
        for entry in value:
            yield from _floats(entry)


@functools.lru_cache  # every layer asks
def find_matrices(blueprint: BlockFactory) -> dict[str, Matrix]:
    """The matrices by their names in the built-in block, in the order of use. Further ones are "2.up", "2.down"..."""
    with observing():
        block = perturbed(blueprint.build()).eval()
        x = blueprint.tokens(TOKENS)
        tables = matrix_parameters(block)
        linear = [f"{name}.weight" for name, module in block.named_modules() if isinstance(module, nn.Linear)]
        with _Tracer({**tables, INPUT: x}) as tracer:
            block.compute(x)

        # An idle expert, or a layer inside compiled code, is not seen at work. Its class still tells.
        before = tracer.before | {name: set() for name in linear if name in tables and name not in tracer.before}
        shapes = {}
        for name in before:
            shape = tables[name].squeeze().shape[-2:]
            is_wide = all(size > SHORT_AXIS or size in (blueprint.width, blueprint.model.inner_width) for size in shape)
            is_in_chain = bool(before[name] & before.keys()) or any(name in names for names in before.values())
            if is_wide or (name in linear and is_in_chain):  # a factor of low rank is in a chain, and a router is not
                shapes[name] = shape

        outputs = _outputs(shapes, before, blueprint.width)
        ups, downs = [], []
        for name, (rows, columns) in shapes.items():
            may_be_transposed = name not in linear and rows != columns
            if name in outputs:
                downs.append(Matrix(name, may_be_transposed and columns == blueprint.width))
            else:
                ups.append(Matrix(name, may_be_transposed and rows == blueprint.width))
        return _input_roles(block, ups, downs, x) | _numbered("down", downs)


def _outputs(shapes: dict[str, torch.Size], before: dict[str, set[str]], width: int) -> list[str]:
    """The matrices that lead back to D: each follows another matrix, and none follows it."""

    def last_of(names: list[str]) -> list[str]:
        later = [name for name in names if before[name] & shapes.keys() and width in shapes[name]]
        return [name for name in later if not any(name in before[other] for other in names)]

    # A square matrix after an oblong one, as in a gate on the output, does not count.
    oblong = last_of([name for name in shapes if shapes[name] != (width, width)])
    others = [name for name in last_of(list(shapes)) if name not in oblong and before[name].isdisjoint(oblong)]
    return oblong + others or list(shapes)[-1:]


def _input_roles(block: Any, ups: list[Matrix], downs: list[Matrix], x: Tensor) -> dict[str, Matrix]:
    """Of two matrices, `up` is the one in which the block is linear. Where that does not tell, the gate comes first."""
    if len(ups) == len(downs) == 1:
        up, down = (matrix.of(block.get_parameter(matrix.parameter)) for matrix in (*ups, *downs))
        if up.shape[-2] == 2 * down.shape[-1]:
            ups = [ups[0]._replace(half=half) for half in range(2)]
    if (len(ups), len(downs)) != (2, 1):
        return _numbered("up", ups)
    first, second = ups
    if _is_linear_in(block, first, x) and not _is_linear_in(block, second, x):
        return {"up": first, "gate": second}
    return {"gate": first, "up": second}


def _is_linear_in(block: Any, matrix: Matrix, x: Tensor) -> bool:
    weights = matrix.of(block.get_parameter(matrix.parameter))
    original = weights.clone()
    outputs = {}
    for factor in (-1, 0, 1):  # the last one restores it
        weights.copy_(factor * original)
        outputs[factor] = block.compute(x)
    return are_close(outputs[1] - outputs[0], outputs[0] - outputs[-1])


def _numbered(role: str, matrices: list[Matrix]) -> dict[str, Matrix]:
    return {role if number == 1 else f"{number}.{role}": matrix for number, matrix in enumerate(matrices, start=1)}


@functools.lru_cache
def drawn_parameters(blueprint: BlockFactory) -> set[str]:
    """The trainable parameters that the constructor draws: what two seeds give is unrelated.

    Listed values are not among them, and neither is an identity matrix with a little noise.
    """
    with observing():
        first, second = (dict(blueprint.build(seed).named_parameters()) for seed in range(2))
        trainable = [name for name in first if first[name].requires_grad]
        # The mean squared difference of independent draws is twice their variance.
        differences = {name: (first[name] - second[name]).abs().square().mean() for name in trainable}
        return {name for name in trainable if differences[name] > first[name].var(correction=0) / 2}


@functools.lru_cache
def drawn_biases(blueprint: BlockFactory) -> list[str]:
    """The biases of its layers that the constructor draws."""
    with observing():
        parts = dict(blueprint.build().named_modules())
    biases = [f"{name}.bias" for name, part in parts.items() if isinstance(part, nn.Linear | nn.Conv1d | nn.Conv2d)]
    return [name for name in biases if name in drawn_parameters(blueprint)]


@functools.lru_cache
def learns_from_zero(blueprint: BlockFactory) -> bool:
    """Whether its output matrices still learn if they start at zero. Before a ReLU or another zero, they do not."""
    outputs = {matrix.parameter for role, matrix in find_matrices(blueprint).items() if role.endswith("down")}
    biases = set(drawn_biases(blueprint))
    in_use = outputs & _learning(blueprint, at_zero=biases)  # an expert may get no token
    return bool(in_use) and in_use <= _learning(blueprint, at_zero=biases | outputs)


def _learning(blueprint: BlockFactory, at_zero: set[str]) -> set[str]:
    """The parameters that get a gradient within a few steps. One may have to wait until another has left zero."""
    learning = set()
    with observing():
        block = blueprint.build().train()
        for name in at_zero:
            block.get_parameter(name).zero_()
        x = blueprint.tokens(TOKENS).requires_grad_()
        for _ in range(STEPS):
            with torch.enable_grad():
                (block.compute(x) * x).sum().backward()
            for name, parameter in block.named_parameters():
                if parameter.grad is not None and 0 < parameter.grad.norm() < torch.inf:
                    learning.add(name)
                    parameter.add_(parameter.grad.sgn(), alpha=STEP_SIZE)
    return learning
