"""Finds a block's weight matrices, and which projection of the built-in block each corresponds to: gate, up or down.

Names and shapes are not enough: a table of coefficients has two axes too, and an expert's matrices may be square. The
block is therefore run, and each tensor is traced back to the parameters that it was computed from.
"""

import functools
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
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
TOKENS = 256  # enough tokens to reach the experts of a mixture of experts
SHORT_AXIS = 16  # an axis up to this length indexes coefficients or experts, unless its length is D or F
STEPS, STEP_SIZE = 3, 1e-6  # enough to move a weight off zero, but too small to change the expert routing


class Matrix(NamedTuple):
    """The location of a weight matrix in a parameter. A fused parameter holds gate and up as its two halves."""

    parameter: str
    is_transposed: bool = False
    half: int | None = None

    def of(self, tensor: Tensor) -> Tensor:
        """Returns a view of the parameter or its gradient in nn.Linear's layout, (..., outputs, inputs)."""
        matrix = tensor.squeeze()  # a convolution with kernel size 1 has extra axes
        if self.is_transposed:
            matrix = matrix.mT
        return matrix if self.half is None else matrix.chunk(2, -2)[self.half]


class _Tracer(TorchFunctionMode):
    """Records which parameters multiply the input, in order of use, and which parameters are upstream of each.

    A tensor's *origins* are the names of the parameters that it was computed from, plus INPUT if it depends on the
    input.
    """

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
    """Returns the origins of the einsum operands that have an axis which the input lacks, as a weight matrix does.

    In "nfk,fk->nf", for example, the operand "fk" has no such axis.
    """
    subscripts = equation.replace(" ", "").partition("->")[0].split(",")
    operands = list(zip(subscripts, by_operand, strict=False))
    input_axes = "".join(axes for axes, names in operands if INPUT in names)
    return [names for axes, names in operands if set(axes) - set(input_axes)]


def _floats(value: Any) -> Iterator[Tensor]:
    """Yields the floating-point tensors in a value. Integer tensors, such as expert indices, are not traced."""
    if isinstance(value, Tensor) and value.is_floating_point():
        yield value
    elif isinstance(value, list | tuple):
        for entry in value:
            yield from _floats(entry)


def has_linear_layers(block: Any, width: int) -> bool:
    """Whether the module has two or more tables of parameters, and mixes features with them. Changes the parameters.

    Per-channel coefficients form tables too. They mix no features, though a norm beside them may.
    """
    tables = matrix_parameters(block)
    if len(tables) < 2:
        return False
    x = torch.randn(TOKENS, width, generator=torch.Generator().manual_seed(1))
    changed = x.clone()
    changed[:, ::2] += 1
    with observing(), suppress(Exception):  # the later checks report why the user's code fails
        perturbed(block).eval()
        with _Tracer({**tables, INPUT: x}) as tracer:
            y = block.compute(x)
        if are_close(y[:, 1::2], block.compute(changed)[:, 1::2]):
            return False
        # A KAN has a table for every pair of features, and needs no matrix product.
        return bool(tracer.before) or any(table.squeeze().ndim > 2 for table in tables.values())
    return True


@functools.lru_cache  # called for every layer
def find_matrices(factory: BlockFactory) -> dict[str, Matrix]:
    """Returns the weight matrices in order of use, keyed by role: "gate", "up", "down", "2.up", "2.down", ..."""
    with observing():
        block = perturbed(factory.build()).eval()
        x = factory.tokens(TOKENS)
        candidates = matrix_parameters(block)
        linear = [f"{name}.weight" for name, module in block.named_modules() if isinstance(module, nn.Linear)]
        with _Tracer({**candidates, INPUT: x}) as tracer:
            block.compute(x)

        # The tracer misses experts that get no tokens and layers inside compiled code, so add every nn.Linear.
        before = tracer.before | {name: set() for name in linear if name in candidates and name not in tracer.before}
        shapes = {}
        for name in before:
            shape = candidates[name].squeeze().shape[-2:]
            is_wide = all(size > SHORT_AXIS or size in (factory.width, factory.model.inner_width) for size in shape)
            is_in_chain = bool(before[name] & before.keys()) or any(name in names for names in before.values())
            if is_wide or (name in linear and is_in_chain):  # keeps low-rank factors, but not a router
                shapes[name] = shape

        outputs = _outputs(shapes, before, factory.width)
        ups, downs = [], []
        for name, (rows, columns) in shapes.items():
            may_be_transposed = name not in linear and rows != columns
            if name in outputs:
                downs.append(Matrix(name, may_be_transposed and columns == factory.width))
            else:
                ups.append(Matrix(name, may_be_transposed and rows == factory.width))
        return _input_roles(block, ups, downs, x) | _numbered("down", downs)


def _outputs(shapes: dict[str, torch.Size], before: dict[str, set[str]], width: int) -> list[str]:
    """Returns the down projections: the matrices that end a chain of two or more matrices and map back to width D."""

    def last_of(names: list[str]) -> list[str]:
        later = [name for name in names if before[name] & shapes.keys() and width in shapes[name]]
        return [name for name in later if not any(name in before[other] for other in names)]

    # A square matrix after a non-square down projection, such as an output gate, is not a down projection.
    oblong = last_of([name for name in shapes if shapes[name] != (width, width)])
    others = [name for name in last_of(list(shapes)) if name not in oblong and before[name].isdisjoint(oblong)]
    return oblong + others or list(shapes)[-1:]


def _input_roles(block: Any, ups: list[Matrix], downs: list[Matrix], x: Tensor) -> dict[str, Matrix]:
    """Assigns the roles `gate` and `up`. The block is linear in `up`; if that is ambiguous, the gate comes first."""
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
    for factor in (-1, 0, 1):  # the last factor restores the weights
        weights.copy_(factor * original)
        outputs[factor] = block.compute(x)
    return are_close(outputs[1] - outputs[0], outputs[0] - outputs[-1])


def _numbered(role: str, matrices: list[Matrix]) -> dict[str, Matrix]:
    return {role if number == 1 else f"{number}.{role}": matrix for number, matrix in enumerate(matrices, start=1)}


@functools.lru_cache
def random_parameters(factory: BlockFactory) -> set[str]:
    """Returns the trainable parameters that are randomly initialised, meaning that two seeds give unrelated values.

    This excludes constants, and nearly constant values such as an identity matrix with a little noise.
    """
    with observing():
        first, second = (dict(factory.build(seed).named_parameters()) for seed in range(2))
        trainable = [name for name in first if first[name].requires_grad]
        # The mean squared difference of independent draws is twice their variance.
        differences = {name: (first[name] - second[name]).abs().square().mean() for name in trainable}
        return {name for name in trainable if differences[name] > first[name].var(correction=0) / 2}


@functools.lru_cache
def random_biases(factory: BlockFactory) -> list[str]:
    with observing():
        parts = dict(factory.build().named_modules())
    biases = [f"{name}.bias" for name, part in parts.items() if isinstance(part, nn.Linear | nn.Conv1d | nn.Conv2d)]
    return [name for name in biases if name in random_parameters(factory)]


@functools.lru_cache
def learns_from_zero(factory: BlockFactory) -> bool:
    """Whether the down projections get gradients when they are zero-initialised.

    They get none if their output passes through a ReLU, or is multiplied by a factor that is also zero.
    """
    outputs = {matrix.parameter for role, matrix in find_matrices(factory).items() if role.endswith("down")}
    biases = set(random_biases(factory))
    in_use = outputs & _parameters_with_gradients(factory, at_zero=biases)  # an expert may get no token
    return bool(in_use) and in_use <= _parameters_with_gradients(factory, at_zero=biases | outputs)


def _parameters_with_gradients(factory: BlockFactory, at_zero: set[str]) -> set[str]:
    """Returns the parameters that get a gradient within a few steps, after zeroing those in `at_zero`.

    Several steps are needed because a parameter may get a gradient only after another has moved off zero.
    """
    with_gradients = set()
    with observing():
        block = factory.build().train()
        for name in at_zero:
            block.get_parameter(name).zero_()
        x = factory.tokens(TOKENS).requires_grad_()
        for _ in range(STEPS):
            with torch.enable_grad():
                (block.compute(x) * x).sum().backward()
            for name, parameter in block.named_parameters():
                if parameter.grad is not None and 0 < parameter.grad.norm() < torch.inf:
                    with_gradients.add(name)
                    parameter.add_(parameter.grad.sgn(), alpha=STEP_SIZE)
    return with_gradients
