"""The classes that every activation derives from.

Shapes: F is the activation's width, so it maps (..., F) to (..., F). A *row* is one token's F features. G is the
number of channel groups, each with its own set of learnable parameters (*coefficients*).
"""

import warnings
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated, Any, ClassVar, Literal, NamedTuple, Self

import torch
from pydantic import Field
from torch import Tensor, nn
from torch.nn.parameter import is_lazy
from torch.utils.checkpoint import checkpoint

from actbench.activations.plain_code import Code, NotWritten

Sharing = Literal["layer", "channel"] | Annotated[int, Field(ge=1, le=65536)]
LOW_PRECISION = (torch.bfloat16, torch.float16)
PROBES = 8  # a row-wise function is plotted as the mean of this many curves, each varying one element of a row
BUILT_ON_META = (
    "this activation was constructed on the meta device, so to_empty leaves its coefficients uninitialised (NaN): "
    "load them, or build it with actbench.activations.create"
)


class Scale(NamedTuple):
    """The constants of c f(k x): k scales the input (the gate, in a gated function), and c scales the output."""

    input: float
    output: float


UNSCALED = Scale(1.0, 1.0)


class Activation(nn.Module):
    """Base class of activation functions. They act element-wise or row-wise, and may have learnable coefficients.

    A subclass implements `compute` in plain PyTorch. `compute` always receives at least fp32, even under bf16 autocast.
    The constructor's keyword arguments are the activation's options in a recipe, except `width`, which receives F, or
    None if F is unknown.
    """

    name: ClassVar[str] = ""
    spelling: ClassVar[str] = ""  # a built-in activation's name in figures and LaTeX, as its paper writes it
    formula: ClassVar[str] = ""  # what `compute` computes, in LaTeX
    source: ClassVar[str] = ""  # who proposed it: authors, year, where
    symbols: ClassVar[Mapping[str, str]] = {}  # parameter name -> its LaTeX symbol in the formula
    gated: ClassVar[bool] = False  # a gated activation's compute takes (gate, value), each (..., F)
    whole_row: ClassVar[bool] = False  # an element's value depends on its whole row, as in a normalisation
    surrogate_gradient: ClassVar[bool] = False  # True: the backward pass deliberately differs from the derivative
    weight_decay: ClassVar[float] = 0.0  # weight decay of the coefficients, unless a recipe overrides it
    lr_multiplier: ClassVar[float] = 1.0  # multiplies the learning rate of the coefficients; a recipe may override it
    not_fitted: ClassVar[tuple[str, ...]] = ()  # coefficients that `swap` does not fit to the old activation
    native_low_precision: ClassVar[bool] = False  # True: torch's kernel already computes in fp32 internally
    compute: Callable[..., Tensor]  # the function itself: (..., F) -> (..., F)
    block_width: int | None = None  # F, if the activation was built for a specific width
    matched_scale: Scale = UNSCALED  # set by scale matching; applied around `compute`, which stays unscaled
    # Copies of the parameters and buffers, saved on a move to the meta device, where tensors hold no values.
    values_off_meta: Mapping[str, Tensor] = {}

    def forward(self, *inputs: Tensor) -> Tensor:
        """(..., F) -> (..., F) in the inputs' dtype; computed in fp32, or wider if the inputs are."""
        if torch.compiler.is_compiling() and torch.is_grad_enabled() and not self.draws:
            # Recompute from the inputs in the backward pass. Otherwise the compiler saves x > 0 as a boolean mask,
            # which a CPU writes so slowly that relu takes five times as long as gelu.
            output: Tensor = checkpoint(self._in_fp32, *(x.clone() for x in inputs), use_reentrant=False)
            return output
        return self._in_fp32(*inputs)

    def _in_fp32(self, *inputs: Tensor) -> Tensor:
        x = inputs[0]
        if self.native_low_precision and self.matched_scale == UNSCALED:
            return self.compute_at_scale(*inputs)
        with torch.autocast(x.device.type, enabled=False):
            if x.dtype in LOW_PRECISION:
                return self.compute_at_scale(*(tensor.float() for tensor in inputs)).to(x.dtype)
            return self.compute_at_scale(*inputs)

    def compute_at_scale(self, x: Tensor, *value: Tensor) -> Tensor:
        """Returns c * compute(k * x), with k and c from `matched_scale`. A gated function also receives `value`."""
        k, c = self.matched_scale
        compute = self.compute if torch.compiler.is_compiling() else self._compute_eagerly
        y = compute(x if k == 1 else k * x, *value)
        return y if c == 1 else c * y

    def _compute_eagerly(self, *inputs: Tensor) -> Tensor:
        """Calls `compute`. Some built-in activations override this with a faster `EagerForm`, for their exact class."""
        return self.compute(*inputs)

    def _apply(self, fn: Callable[[Tensor], Tensor], recurse: bool = True) -> Self:
        """Preserves the values of parameters and buffers across a move to the meta device and `to_empty`.

        A model's own initialisation cannot restore them, and torch has no hook for these moves. torch's RNN and
        torchmetrics override this method to track such moves too.
        """
        before = {name: tensor.data for name, tensor in tensors_of(self).items() if not is_lazy(tensor)}
        super()._apply(fn, recurse)
        for name, new in tensors_of(self).items():
            if name in before:
                self._carry_over(name, before[name], new)
        return self

    def _carry_over(self, name: str, old: Tensor, new: Tensor) -> None:
        if _holds_values(old) and new.is_meta:
            self.values_off_meta = {**self.values_off_meta, name: old.cpu()}
        elif _holds_values(old) and _holds_values(new) and new.data_ptr() != old.data_ptr():
            _fill(new, old)
        elif old.is_meta and not new.is_meta:
            if name in self.values_off_meta:
                _fill(new, self.values_off_meta[name])
            elif new.is_floating_point():  # NaN, so that uninitialised memory is not mistaken for coefficients
                new.detach().fill_(torch.nan)
                warnings.warn(BUILT_ON_META, stacklevel=1)

    @property
    def draws(self) -> bool:
        """Whether `compute` draws random numbers in the module's current mode (training or evaluation)."""
        return any(isinstance(part, Activation) and part.draws for part in self.children())

    @property
    def differs_by_channel(self) -> bool:
        """Whether the coefficients are per channel or per group of channels."""
        by_group = any(getattr(part, "sets", None) is not None for part in self.modules())
        return by_group or any(self.block_width in parameter.shape for parameter in self.parameters())

    def curve(self, x: Tensor, inputs: Tensor) -> Tensor:
        """Evaluates the function at `x` (N,) for plotting, averaged over channels if they differ.

        A gated function is plotted against its gate, with a value of 1. For a row-wise function, one element varies
        while the rest of its row is held fixed. The rows come from `inputs` (R, F), a sample of the activation's
        inputs.
        """
        if not self.whole_row:
            if self.block_width is None or not self.differs_by_channel:
                return self._with_unit_value(x)
            return self.channel_curves(x).mean(-1)
        if self.block_width not in (None, inputs.shape[1]):
            inputs = inputs[:, torch.linspace(0, inputs.shape[1] - 1, self.block_width).long()]
        total = torch.zeros_like(x)
        for probe in range(PROBES):
            rows = inputs[probe % len(inputs)].to(x.dtype).repeat(len(x), 1)
            column = probe * rows.shape[1] // PROBES
            rows[:, column] = x
            total += self._with_unit_value(rows)[:, column] / PROBES
        return total

    def channel_curves(self, x: Tensor) -> Tensor:
        """Evaluates each channel's function at `x` (N,), giving (N, F). For element-wise activations of known width."""
        return self._with_unit_value(x[:, None].expand(-1, self.block_width or 1))

    def _with_unit_value(self, x: Tensor) -> Tensor:
        """Evaluates the unscaled activation. A gated one is evaluated as a function of its gate, with a value of 1."""
        return self.compute(x, torch.ones_like(x)) if self.gated else self.compute(x)

    def plain_formula(self, x: str, code: Code) -> str:
        """Returns the activation as PyTorch source code in the variable `x`, with its coefficients as constants.

        A gated activation omits the multiplication by its value. Raises NotWritten if it has no such expression.
        """
        raise NotWritten(f"{self.name} cannot be written as a formula")

    @classmethod
    def expand(cls, options: Mapping[str, Any]) -> list[dict[str, Any]]:
        """Resolves file references in the options. Returns one set of options for all layers, or one set per layer.

        Per-layer sets are in layer order, optionally followed by a set for BERT's pooler. Raises ValueError.
        """
        return [dict(options)]

    @classmethod
    def fixed_width(cls, options: Mapping[str, Any]) -> int | None:
        """Returns the only width F at which the activation works, or None if it works at any width."""
        return None


class ElementwiseActivation(Activation):
    """An element-wise function with coefficients per layer, per group of channels or per channel.

    `sharing` is "layer", "channel", or a number of groups of neighbouring channels, which must divide F.
    """

    def __init__(self, sharing: Sharing = "layer", width: int | None = None):
        super().__init__()
        self.width = self.block_width = width
        self.sets: int | None = None
        if sharing == "layer":
            return
        if width is None:
            raise ValueError(f"sharing {sharing!r} needs to know the width")
        self.sets = width if sharing == "channel" else int(sharing)
        if width % self.sets:
            raise ValueError(f"{self.sets} groups do not divide a width of {width}")

    def coefficient(self, start: float | Sequence[float]) -> nn.Parameter:
        """Creates a parameter that holds one set of coefficients per channel group, each initialised to `start`.

        Its shape is () or (k,) if the whole layer shares one set of coefficients, and (G,) or (G, k) for G sets.
        """
        value = torch.tensor(start, dtype=torch.float32)
        if self.sets is None:
            return nn.Parameter(value)
        return nn.Parameter(value.expand(self.sets, *value.shape).clone(memory_format=torch.contiguous_format))

    def spread(self, parameter: Tensor) -> Tensor:
        """Expands a parameter to broadcast with (..., F): unchanged if it is per layer, else (F,) or (F, k)."""
        if self.sets is None or self.width is None:
            return parameter
        return parameter.repeat_interleave(self.width // self.sets, dim=0)

    def terms(self, parameter: Tensor) -> tuple[Tensor, ...]:
        """Splits a parameter's last axis into k coefficients, each () or (F,), which broadcast with (..., F)."""
        return self.spread(parameter).unbind(-1)


def tensors_of(module: nn.Module) -> dict[str, Tensor]:
    return {**dict(module.named_parameters()), **dict(module.named_buffers())}


def _holds_values(tensor: Tensor) -> bool:
    """Whether the tensor is dense and stores all its values, unlike a shard or a tensor on the meta device."""
    return type(tensor) in (Tensor, nn.Parameter) and tensor.layout == torch.strided and not tensor.is_meta


@torch.no_grad()
def _fill(tensor: Any, values: Tensor) -> None:
    if hasattr(tensor, "placements"):  # FSDP has sharded it, and every rank knows all the values
        from torch.distributed.tensor import distribute_tensor

        values = distribute_tensor(values, tensor.device_mesh, tensor.placements, src_data_rank=None)
    tensor.copy_(values)


def set_inner(outer: Activation, inner: Activation) -> None:
    """Makes `inner` a submodule of `outer`, and copies `whole_row` and the parameters' symbols from it to `outer`."""
    outer.inner = inner
    outer.whole_row = inner.whole_row  # type: ignore[misc]  # here it depends on an option
    symbols = {f"inner.{parameter}": symbol for parameter, symbol in inner.symbols.items()}
    outer.symbols = {**outer.symbols, **symbols}  # type: ignore[misc]


def horner(coefficients: Sequence[Any], x: Any) -> Any:
    """c_0 + c_1 x + c_2 x^2 + ..., by Horner's rule, for numbers or for tensors that broadcast to x."""
    total = coefficients[-1]
    for coefficient in reversed(coefficients[:-1]):
        total = total * x + coefficient
    return total
