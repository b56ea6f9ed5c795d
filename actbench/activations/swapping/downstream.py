"""Checks that a block's down projection receives the activation's output unchanged, and not, say, its square.

The block is run twice, with the activation replaced by a probe. The probe returns known values t in the first pass, and
-2 t in the second. The down projection must receive those values or, in a gated block, their product with a tensor that
is the same in both passes.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode

from actbench.activations.swapping.observation import call
from actbench.activations.swapping.slots import AsModule, Slot, matrix_of
from actbench.activations.swapping.value import GateAndValue, NotAProduct
from actbench.errors import BadInput, Problem

PRODUCTS = {"linear", "matmul", "__matmul__", "mm", "addmm", "bmm", "baddbmm", "einsum"}
FACTORS = (1.0, -2.0)  # powers of two scale exactly, even in 16 bits, except for subnormals
TOKENS = 3


def check_downstream(model: nn.Module, slots: Sequence[Slot], sample: Any) -> None:
    """Raises BadInput if a block class modifies its activation's output, or cannot be run to find out."""
    first_of_kind = {type(slot.parent): slot for slot in reversed(slots) if slot.width}
    for kind, slot in first_of_kind.items():
        is_changed = _try_is_changed(model, slot, sample)
        if is_changed is None and hasattr(model, "dummy_inputs"):  # the models of transformers come with a sample
            is_changed = _try_is_changed(model, slot, model.dummy_inputs)
        if is_changed is None and sample is None and not _has_no_data(slot):
            message = f"{kind.__name__} cannot be called on its own, to check what it does with the activation's output"
            hint = "give sample=, an input of the model; or name the activations with where="
            raise BadInput(Problem(message, hint=hint))
        if is_changed:
            message = (
                f"{kind.__name__} changes the output of {slot.name} before the down projection (e.g. with a square, "
                "a factor or a norm), so it would not compute the function that try trained"
            )
            raise BadInput(Problem(message, hint="remove that step, or keep it by naming the activations with where="))


def _try_is_changed(model: nn.Module, slot: Slot, sample: Any) -> bool | None:
    try:
        with torch.compiler.set_stance("force_eager"):
            return _is_changed(slot, _caller(model, slot, sample))
    except Exception:  # a block may raise anything
        return None


def _has_no_data(slot: Slot) -> bool:
    """Whether the block is on the meta device, where no sample could be run either."""
    return any(parameter.is_meta for parameter in slot.parent.parameters())


def check_products(model: nn.Module, slots: Sequence[Slot]) -> None:
    """Raises BadInput if a block class does not multiply act(gate) by the value. Skips blocks that cannot be run."""
    first_of_kind = {type(slot.parent): slot for slot in reversed(slots) if isinstance(slot.get(), GateAndValue)}
    for kind, slot in first_of_kind.items():
        try:
            with torch.compiler.set_stance("force_eager"):
                _caller(model, slot, None)()
        except NotAProduct as error:
            raise BadInput(f"{kind.__name__}: {error}") from None
        except Exception:  # it may need more arguments; the model's first call is checked anyway
            continue


def _caller(model: nn.Module, slot: Slot, sample: Any) -> Callable[[], object]:
    """Returns a function that runs the model on the sample or, if there is no sample, the block alone."""
    if sample is not None:
        return lambda: call(model, sample)
    block = slot.parent
    weight = next(parameter for parameter in block.parameters() if parameter.ndim > 1)
    matrices = [matrix for part in block.children() if (matrix := matrix_of(part))]
    sizes = [matrix.inputs for matrix in matrices] or weight.shape[-2:]
    d_model = next((size for size in sizes if size != slot.width), sizes[0])
    x = torch.randn(1, TOKENS, d_model).to(weight)
    return lambda: block(x)


def _is_changed(slot: Slot, run: Callable[[], object]) -> bool:
    first, second = (_Probe(factor).observe(slot, run) for factor in FACTORS)
    if slot.is_gated:
        pairs = zip(first.operands, second.operands, strict=True)
        matches = [torch.allclose(FACTORS[1] * a, b, atol=torch.finfo(b.dtype).tiny) for a, b in pairs]
    else:
        matches = [torch.allclose(operand, second.given.to(operand)) for operand in second.operands]
    return bool(matches) and not any(matches)


class _Probe(TorchFunctionMode):
    """Stands in for an activation, and records each later matmul operand that has as many elements as its output."""

    def __init__(self, factor: float):
        super().__init__()
        self.factor = factor
        self.given = torch.empty(0)
        self.operands: list[Tensor] = []

    def observe(self, slot: Slot, run: Callable[[], object]) -> _Probe:
        old = slot.get()
        slot.set(AsModule(self._give))
        try:
            with self:
                run()
        finally:
            slot.set(old)
        return self

    def _give(self, x: Tensor) -> Tensor:
        values = self.factor * torch.linspace(-2, 2, x.numel(), device=x.device).view(x.shape).to(x.dtype)
        if not self.given.numel():  # several experts may share the slot
            self.given = values.flatten().clone()
        return values

    def __torch_function__(
        self, function: Any, types: Any, arguments: Sequence[Any] = (), options: Mapping[str, Any] | None = None
    ) -> Any:
        if self.given.numel() and getattr(function, "__name__", "") in PRODUCTS:
            for operand in arguments:
                is_like_it = isinstance(operand, Tensor) and operand.numel() == self.given.numel()
                if is_like_it and not operand.requires_grad:  # under no_grad, only weights require gradients
                    self.operands.append(operand.flatten().clone())
        return function(*arguments, **(options or {}))
