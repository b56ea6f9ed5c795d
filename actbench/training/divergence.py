"""Keeps a gradient that is not finite out of the weights, and finds the module in which it first appears."""

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from actbench.nn.build import activation_slots
from actbench.training.runtime.distributed import local


class UpdateGuard:
    """Makes the optimiser skip every update from the first gradient that is not finite on, and counts these updates.

    The device decides this alone. Whenever the host reads `n_skipped`, the weights and the optimiser's state are still
    those of the last good step. The optimiser must be fused, and have its learning rates on the device.
    """

    def __init__(self, optimizer: torch.optim.Optimizer, device: torch.device):
        self.optimizer = optimizer
        self.n_skipped = torch.zeros((), dtype=torch.int64, device=device)
        self.found_inf = torch.zeros((), device=device)
        # A fused optimiser does nothing while this is 1. torch.amp.GradScaler skips its updates in the same way.
        optimizer.found_inf = self.found_inf  # type: ignore[attr-defined]

    def skip_unless_finite(self, norms: list[Tensor]) -> None:
        """Call this before the update, with the norms of the gradients."""
        skips = self.n_skipped > 0
        for norm in norms:
            skips |= ~(norm < torch.inf)  # NaN is not below infinity either
        self.n_skipped += skips
        self.found_inf.copy_(skips)
        for group in self.optimizer.param_groups:  # Muon and whitening change weights outside the fused kernel
            group["lr"].masked_fill_(skips, 0)


@contextlib.contextmanager
def watch_finite(model: nn.Module) -> Iterator[list[str]]:
    """Yields a list that receives the name of the first non-finite value computed inside the `with` block.

    A huge but finite output of an activation may overflow only in a later module, so the activation with the largest
    output is named too.
    """
    places: list[str] = []
    peaks: dict[Any, float] = {}  # the largest finite output of each activation
    activations = {activation: f"the activation of {slot}" for slot, activation in activation_slots(model).items()}

    def check(place: str, value: Any) -> None:
        if places or not isinstance(value, Tensor) or local(value.detach()).to_dense().isfinite().all():
            return
        if peaks and "the activation of" not in place:
            largest, peak = max(peaks.items(), key=lambda item: item[1])
            place += f"; outputs reached {peak:.3g} in {activations[largest]}{_largest(largest)}"
        places.append(place)

    def check_pass(name: str, module: nn.Module, inputs: tuple[Any, ...], output: Any) -> None:
        check(f"the output of {name}{_largest(module) if module in activations else ''}", output)
        if module in activations and output.numel() and not places:
            peaks[module] = max(peaks.get(module, 0.0), output.detach().abs().max().item())
        for x in inputs:
            if isinstance(x, Tensor) and x.requires_grad:
                x.register_hook(partial(check, f"the gradient of the input of {name}"))

    with contextlib.ExitStack() as hooks:
        for path, module in model.named_modules():
            name = activations.get(module, path)
            is_activation = module in activations
            parameters = dict(module.named_parameters(recurse=is_activation))
            if parameters or is_activation:
                hooks.enter_context(module.register_forward_hook(partial(check_pass, name)))
            for parameter_name, parameter in parameters.items():
                place = f"'{parameter_name}' of {name}"
                check(place, parameter)
                if parameter.requires_grad:
                    hooks.enter_context(parameter.register_hook(partial(check, f"the gradient of {place}")))
        yield places


def _largest(activation: nn.Module) -> str:
    """Formats each coefficient's largest magnitude, as in " (|numerator| up to 0.51)".

    Coefficients can cause a divergence while they are still finite.
    """
    sizes = [f"|{name}| up to {local(x.detach()).abs().max():.3g}" for name, x in activation.named_parameters()]
    return f" ({', '.join(sizes)})" if sizes else ""
