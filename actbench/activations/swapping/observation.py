"""Runs a model on a sample batch, and records its output and the inputs of its activations.

A *slot* is a module attribute that holds an activation. Inputs are recorded as R rows (tokens) of F features.
"""

import contextlib
import inspect
from annotationlib import Format
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn

from actbench.activations.context import seeded
from actbench.activations.swapping.slots import Slot
from actbench.errors import BadInput, Problem, first_line

SAMPLE = 1 << 15  # number of input values recorded per activation
ASSUMED = 1 << 12  # number of synthetic input values used if there is no sample
MIN_ROWS = 16
SAMPLE_HINT = "pass the model's input: a tensor, a tuple of arguments, or a dict of keyword arguments"


@dataclass(frozen=True)
class Observation:
    """The model's first floating-point `output`, if any, and each slot's `inputs` as (R, F) in fp32 on the CPU.

    A slot that was not called has no inputs. It is listed in `bypassed` if its parent module was called.
    """

    output: Tensor | None
    inputs: dict[Slot, Tensor]
    bypassed: list[Slot]


@contextlib.contextmanager
def evaluating(model: nn.Module) -> Iterator[None]:
    """Puts the model into evaluation mode, and restores each module's mode and all RNG states on exit."""
    modes = {module: module.training for module in model.modules()}
    accelerator = torch.accelerator.current_accelerator()
    kind = accelerator.type if accelerator else "cpu"
    devices = {parameter.device for parameter in model.parameters() if parameter.device.type == kind != "cpu"}
    with seeded(), torch.random.fork_rng(devices, device_type=kind):
        try:
            model.eval()
            yield
        finally:
            for module, training in modes.items():
                module.training = training


def observe(model: nn.Module, sample: Any, slots: Sequence[Slot]) -> Observation:
    """Records the slots' inputs on the sample. Raises BadInput if the model fails on the sample."""
    recorders = {slot: _Recorder(slot.get()) for slot in slots}
    called: set[nn.Module] = set()
    with contextlib.ExitStack() as undo:
        undo.enter_context(evaluating(model))
        # torch's fused Transformer layer would not call the recorders.
        undo.callback(torch.backends.mha.set_fastpath_enabled, torch.backends.mha.get_fastpath_enabled())
        torch.backends.mha.set_fastpath_enabled(False)
        for slot, recorder in recorders.items():
            undo.callback(slot.set, slot.get())
            slot.set(recorder)
            undo.enter_context(slot.parent.register_forward_pre_hook(lambda module, _: called.add(module)))
        output = _first_tensor(call(model, sample))

    inputs = {slot: _some_rows(torch.cat(recorder.rows)) for slot, recorder in recorders.items() if recorder.rows}
    bypassed = [slot for slot in slots if slot.parent in called and not recorders[slot].was_called]
    return Observation(output, inputs, bypassed)


def assumed_inputs(width: int) -> Tensor:
    """Returns synthetic inputs (R, F). They are Laplace-distributed, as trained models have heavy-tailed inputs."""
    count = max(MIN_ROWS, ASSUMED // width) * width
    order = torch.randperm(count, generator=torch.Generator().manual_seed(0), device="cpu")
    quantiles = torch.distributions.Laplace(0.0, 2.0).icdf((order + 0.5) / count)
    return quantiles.view(-1, width)


class _Recorder(nn.Module):
    """Wraps an activation and records some rows of each input.

    A hook would not do: if several slots share one module, it could not tell which slot a call came from.
    """

    def __init__(self, function: Any):
        super().__init__()
        self.function = function
        self.rows: list[Tensor] = []
        self.was_called = False

    def forward(self, x: Tensor) -> Any:
        self.was_called = True
        has_other_width = self.rows and self.rows[0].shape[-1] != x.shape[-1]  # one module may serve several layers
        if x.numel() and not has_other_width:  # an expert may get no token
            self.rows.append(_some_rows(x.reshape(-1, x.shape[-1])).float().cpu())
        return self.function(x)


def _some_rows(rows: Tensor) -> Tensor:
    """Returns a copy of evenly spaced rows, plus the rows that contain the minimum and the maximum."""
    count = max(MIN_ROWS, SAMPLE // rows.shape[1])
    spaced = torch.linspace(0, len(rows) - 1, min(count, len(rows)), dtype=torch.float32, device="cpu").long().tolist()
    extremes = int(rows.amin(1).argmin()), int(rows.amax(1).argmax())
    return rows[torch.tensor(sorted({*spaced, *extremes}), device="cpu")]


@torch.no_grad()
def call(model: nn.Module, sample: Any) -> Any:
    device = next(model.parameters(), torch.empty(0)).device

    def moved(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: moved(part) for name, part in value.items()}
        return value.to(device) if isinstance(value, Tensor) and device.type != "meta" else value

    try:
        if isinstance(sample, Mapping) and not _is_one_argument(model, sample):
            return model(**{name: moved(value) for name, value in sample.items()})
        return model(*map(moved, sample if isinstance(sample, tuple | list) else [sample]))
    except Exception as error:  # the model may raise anything
        message = f"the model fails on it: {type(error).__name__}: {first_line(error)}"
        raise BadInput(Problem(message, key="sample", hint=SAMPLE_HINT)) from error


def _is_one_argument(model: nn.Module, sample: Mapping[str, Any]) -> bool:
    """Whether the model takes the dict as a single argument, like a SentenceTransformer, rather than as keywords."""
    parameters = inspect.signature(model.forward, annotation_format=Format.FORWARDREF).parameters
    named = [each for each in parameters.values() if each.kind is each.POSITIONAL_OR_KEYWORD]
    required = [each for each in named if each.default is each.empty]
    return len(required) == 1 and parameters.keys().isdisjoint(sample)


def _first_tensor(output: Any) -> Tensor | None:
    """The logits or hidden states among a model's outputs; the loss only if there is nothing else."""
    tensors = list(_tensors(output))
    return next((tensor for tensor in tensors if tensor.numel() > 1), tensors[0] if tensors else None)


def _tensors(output: Any) -> Iterator[Tensor]:
    if isinstance(output, Tensor):
        if output.is_floating_point():
            yield output
    elif isinstance(output, Mapping | tuple | list):
        for part in output.values() if isinstance(output, Mapping) else output:
            yield from _tensors(part)
    elif hasattr(output, "__dataclass_fields__"):
        yield from _tensors(vars(output))
