"""Finds an activation's faults before training, by calling it on a few rows (N, F).

These checks are quick and run for every recipe. The thorough checks of `activations check` are in check.py.
`smoke_test` also runs when a run is loaded, so it must accept every activation that a released version could train.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from actbench.activations.arguments import BLOCK, is_block, is_wrapped_module
from actbench.activations.constructor import is_gated
from actbench.activations.context import seeded, widen
from actbench.activations.custom.construction import construct_as_written
from actbench.activations.custom.isolation import DEVICE, isolated

if TYPE_CHECKING:
    from torch import Tensor, nn

    from actbench.activations.base import Activation

MIXES_TOKENS = "mixes tokens, which would leak future tokens in a GPT: work on dim=-1 alone"
UNREGISTERED = "uses a parameter that is neither trained nor saved: make it an attribute, or use nn.ParameterList"
NO_GRADIENT = (
    "gets no gradient, so it is never trained: use it as a tensor, without .item(), float() or .detach(), "
    "or set requires_grad=False"
)
IS_COMPLEX = (
    "is complex, and the optimiser trains only real numbers: store it as nn.Parameter(torch.view_as_real(...)), "
    "and call torch.view_as_complex on it in forward"
)
TOO_LATE = "too late to be trained or loaded: create it in __init__, whose argument `width` receives the width"
OTHER_AXIS = (
    "works on an axis that holds the features in (tokens, F), but the tokens in (B, T, F). If it means the features, "
    "write dim=-1; an activation must not mix tokens"
)
ROUNDING = 1e-4  # tolerance, relative to a tensor's largest absolute value
MANY_ROWS = 1024  # enough tokens to reach the experts of a mixture of experts


def example_inputs(activation: Activation, width: int) -> list[Tensor]:
    """Returns two rows (2, F) for each input of the activation."""
    import torch

    n_inputs = 2 if activation.gated else 1
    return [torch.linspace(-1, 2, 2 * width).view(2, width) for _ in range(n_inputs)]


def smoke_test(cls: type[Activation], options: Mapping[str, Any], width: int) -> None:
    """Builds the activation and runs it forward and backward on two rows. Raises an exception if it is faulty."""
    import torch

    name = cls.__name__
    if not hasattr(cls, "compute"):
        raise ValueError(f"{name} has no compute(self, x)")
    x = torch.linspace(-1, 1, 2 * width).view(2, width).requires_grad_()
    inputs = [x, x] if is_gated(cls, options) else [x]  # cloned for each call, since real inputs are not leaves

    activation, settings = construct_as_written(cls, options, width)
    if DEVICE in settings:  # torch cannot undo this while a model is being built on the meta device
        raise ValueError(f"{name}'s constructor sets the default device: use hardware.device instead")
    widen(activation.eval())
    state_before = _state_of(activation)
    _kept_alive = list(activation.parameters())  # keeps Python from reusing their ids for new parameters

    shape = activation.compute(*map(torch.clone, inputs)).shape
    y = activation(*map(torch.clone, inputs))
    rule = "shape and dtype must not change"
    if shape != x.shape:
        raise ValueError(f"{name} turns shape {tuple(x.shape)} into {tuple(shape)}; {rule}")
    if y.dtype != x.dtype:
        raise ValueError(f"{name} turns dtype {x.dtype} into {y.dtype}; {rule}")
    if is_block(options):
        if not matrix_parameters(activation):
            raise ValueError(f"{name} has no weight matrix, so it is not a whole block: omit --block or {BLOCK}")
    elif is_wrapped_module(cls) and _mixes_two_rows(activation, width):
        raise ValueError(f"{name} {MIXES_TOKENS}")

    if y.requires_grad:
        y.sum().backward()
        # A second backward pass fails if the constructor stored a tensor computed from a parameter.
        activation.train()
        activation(*map(torch.clone, inputs)).sum().backward()
    changed_keys = [key for key, _ in _state_of(activation).items() ^ state_before.items()]
    if changed_keys:
        raise ValueError(f"{name} creates {min(changed_keys)} when it is called, {TOO_LATE}")


def matrix_parameters(module: nn.Module) -> dict[str, nn.Parameter]:
    """Returns the parameters with at least two axes longer than 1, by name. This excludes a gain of shape (1, 1, D)."""
    return {name: value for name, value in module.named_parameters() if sum(size > 1 for size in value.shape) > 1}


def perturbed(activation: Activation) -> Activation:
    """Adds noise to the parameters in place, so that zero-initialised parts affect the output, as after training."""
    import torch

    matrices = matrix_parameters(activation)
    with torch.no_grad(), seeded():
        for name, parameter in activation.named_parameters():
            if parameter.is_floating_point() and name in matrices:
                parameter.add_(torch.randn_like(parameter) * min(0.1, max(parameter.shape) ** -0.5))
            elif parameter.is_floating_point():
                # Positive, as some coefficients must stay positive.
                parameter.add_(0.05 + 0.1 * torch.rand_like(parameter))
    return activation


def are_close(a: Tensor, b: Tensor) -> bool:
    """Whether the tensors are equal up to rounding error, such as that of a solver or a matrix multiplication."""
    if a.shape != b.shape or not a.is_floating_point() or not a.numel():
        return a.equal(b)
    a, b = (tensor.nan_to_num(0, 0, 0) for tensor in (a, b))
    return bool((a - b).abs().max() <= ROUNDING * a.abs().max())


def _state_of(activation: Activation) -> dict[str, Any]:
    """Returns what the optimiser and a checkpoint rely on: each tensor's shape, and each parameter's identity."""
    from torch import Tensor
    from torch.nn.parameter import is_lazy

    state: dict[str, Any] = {}
    for key, tensor in activation.state_dict(keep_vars=True).items():
        if isinstance(tensor, Tensor) and not is_lazy(tensor):
            state[key] = tensor.shape
    for key, parameter in activation.named_parameters():
        state[key] = (state.get(key), id(parameter))
    return state


def _mixes_two_rows(activation: Activation, width: int) -> bool:
    import torch

    x = torch.linspace(-1, 1, 2 * width).view(2, width)
    first_rows = []
    for scale_of_second_row in (1, -3):
        with seeded():
            first_rows.append(_call(activation, x * x.new_tensor([[1], [scale_of_second_row]]))[0])
    return not torch.allclose(first_rows[0], first_rows[1], atol=1e-6, equal_nan=True)


def _call(activation: Activation, x: Tensor) -> Tensor:
    return activation(x.clone(), x.clone()) if activation.gated else activation(x.clone())


def mixes_tokens(build: Callable[[], Activation], width: int, length: int, *, training: bool) -> bool:
    """Whether a token's output depends on other tokens. Tested on two sequences, with perturbed parameters."""
    import torch

    def output(x: Tensor, seed: int = 0) -> Tensor:
        activation = perturbed(build()).train(training)  # a new instance, since a call may change its state
        with seeded(seed):
            return _call(activation, x)

    with seeded():
        x, other = torch.randn(2, 2, length, width)
        half = torch.rand(2, length) < 0.5  # a random mask, so that dependencies at any distance are covered
    y = output(x.requires_grad_())
    is_random = not are_close(y, output(x, seed=1))
    for is_kept in (half, ~half):
        # In a mixture of experts, the random numbers that a token gets depend on which other tokens reach its expert.
        # So if the output is random, inspect the gradients instead of comparing outputs.
        if is_random and y.requires_grad:
            (gradient,) = torch.autograd.grad(y[is_kept].square().sum(), x, retain_graph=True, materialize_grads=True)
            if gradient[~is_kept].nan_to_num().any():
                return True
        elif not are_close(y[is_kept], output(torch.where(is_kept[..., None], x, 2 * other))[is_kept]):
            return True
    return False


def means_other_axis(activation: Any, width: int) -> bool:
    """Whether wrapped code accepts both (N, F) and (1, N, F) but gives different results, as with dim=1."""
    import torch

    def output(*shape: int) -> Tensor:
        with seeded(), torch.no_grad():
            inputs = [torch.randn(shape) for _ in example_inputs(activation, width)]
            return activation.call(*activation.arguments(*inputs))

    with suppress(Exception):  # it accepts only one of the two shapes, or is not wrapped code
        perturbed(activation).eval()
        of_rows, of_sequence = output(6, width), output(1, 6, width)
        return of_sequence.shape == (1, 6, width) and not are_close(of_rows, of_sequence[0])
    return False


def loose_tensors(activation: Activation) -> dict[str, Tensor]:
    """Returns the tensor attributes that are neither parameters nor buffers, by name. `.to()` does not move them."""
    from torch import Tensor

    loose = {}
    for path, module in activation.named_modules():
        for key, value in vars(module).items():
            is_recomputed = bool(path) and getattr(value, "grad_fn", None)  # e.g. by weight_norm, before every call
            if isinstance(value, Tensor) and (value.requires_grad or value.dim()) and not is_recomputed:
                loose[f"{path}.{key}".lstrip(".").removeprefix("module.")] = value
    return loose


def loose_tensor_message(name: str, tensor: Tensor) -> str:
    key = name.rpartition(".")[2]
    remedy = f"nn.Parameter({key})" if tensor.requires_grad else f'self.register_buffer("{key}", ...)'
    return f"self.{name} is a tensor, but neither an nn.Parameter nor a buffer: make it {remedy}"


def complex_parameters(module: nn.Module) -> list[str]:
    parameters = module.named_parameters()
    return [name.removeprefix("module.") for name, value in parameters if value.requires_grad and value.is_complex()]


def changes_buffers(activation: Activation, width: int) -> bool:
    """Whether a forward pass changes a buffer, such as the running statistics of a batch norm."""
    import torch

    before = [buffer.clone() for buffer in activation.buffers()]
    with seeded():
        activation(*example_inputs(activation, width))
    return not all(map(torch.equal, before, activation.buffers(), strict=False))


def unsaved_state(activation: Activation, width: int) -> list[str]:
    """Returns the attributes that change from call to call, like a step counter, but are not in the state dict."""
    from torch import Tensor

    def after_a_call() -> dict[str, str]:
        with seeded():
            activation(*example_inputs(activation, width))
        saved = {id(tensor) for tensor in activation.state_dict(keep_vars=True).values()}
        values = {}
        for module in activation.modules():
            for name, value in (vars(module) | dict(module.named_buffers(recurse=False))).items():
                if isinstance(value, int | float):
                    values[name] = repr(value)  # compared as text, since nan != nan
                elif isinstance(value, Tensor) and id(value) not in saved:
                    values[name] = repr(value.tolist())
        return values

    first, second = after_a_call(), after_a_call()
    return [name for name in first if first[name] != second.get(name)]


def unreached_parameters(activation: Activation, width: int) -> list[str]:
    import torch

    def reached_by(n_rows: int) -> set[str]:
        with seeded():
            output = _call(activation, torch.randn(n_rows, width))
        if output.requires_grad:
            output.sum().backward()
        return {name for name, value in activation.named_parameters() if value.grad is not None}

    perturbed(activation).train()
    by_few, by_many = reached_by(2), reached_by(MANY_ROWS)
    # If more rows reach more parameters, tokens are routed to experts. Assume that the other experts are reachable too.
    routed = {re.sub(r"\d+", "", name) for name in by_many - by_few}
    unreached = [name for name, value in activation.named_parameters() if value.requires_grad and name not in by_many]
    return [name for name in unreached if re.sub(r"\d+", "", name) not in routed]


def changed_settings(activation: Activation, width: int) -> set[str]:
    """Returns the names of the torch settings that a forward pass changes. Training would not restore them."""
    with isolated() as changed:
        activation(*example_inputs(activation, width))
    return changed


def has_unregistered_parameters(activation: Activation, width: int) -> bool:
    """Whether the output depends on a trainable tensor that is not a registered parameter. Freezes the activation."""
    activation.requires_grad_(False).eval()
    output = activation(*example_inputs(activation, width))
    return bool(output.requires_grad)
