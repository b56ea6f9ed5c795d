"""Keeps a constructor's tensors on the CPU. Published activations often move them to CUDA if the machine has it.

The checks run on CPU tensors, and the model moves the activation to the training device later. Letting the
constructor use the GPU and then calling `.cpu()` would not work: its random initial values would come from the GPU's
unseeded generator.
"""

from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode


class CpuOnly(TorchFunctionMode):
    """Replaces the GPU with the CPU in `.cuda()`, `.to(device)` and `device=...`."""

    was_asked_for_gpu = False

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Sequence[Any] = (), kwargs: Any = None
    ) -> Any:
        kwargs = dict(kwargs or {})
        if function is Tensor.cuda:
            self.was_asked_for_gpu = True
            return args[0]
        if function is Tensor.to and len(args) > 1:
            args = (args[0], self._without_gpu(args[1]), *args[2:])
        if "device" in kwargs:
            kwargs["device"] = self._without_gpu(kwargs["device"])
        return function(*args, **kwargs)

    def _without_gpu(self, argument: object) -> object:
        """Returns "cpu" for a GPU, given by name or by index. Any other argument, such as a dtype, is unchanged."""
        is_device = isinstance(argument, str | int | torch.device)
        if not is_device or str(argument).startswith(("cpu", "meta")):
            return argument
        self.was_asked_for_gpu = True
        return "cpu"
