"""Says how a swapped activation was built, in a form that a state dict can carry.

A tensor is all that safetensors, adapters and distributed checkpoints have in common. Programs average, scale, cast and
quantise every tensor of a state dict, and none of that changes a sign. So each bit of the record is saved as -1 or 1.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import numpy as np
import torch
from pydantic import BaseModel, ConfigDict
from torch import Tensor

from actbench.activations.base import UNSCALED, Activation, Scale
from actbench.activations.functions.gated import GateOf
from actbench.activations.options import create_with
from actbench.activations.registry import is_import_path, plain_name, source_file
from actbench.errors import BadInput, Problem

# A model without the activation has no use for this key, so torch and transformers show it to whoever loads one.
RECORD = "swapped_activation_needs_actbench_restore"
RANGE_BYTES = 64  # are kept free for a fitted range, so that the tensor's shape does not depend on the sample


class SwapRecord(BaseModel):
    """How an activation was built. `fitted` are the options that the fit of a RAF has added to the user's."""

    model_config = ConfigDict(ser_json_inf_nan="constants")  # or an option such as cap=inf would be saved as null

    slot: str
    name: str
    options: dict[str, Any]
    fitted: dict[str, Any]
    width: int
    # These are saved only where they differ from their defaults, so that earlier releases' tensors keep their shapes.
    from_scratch: bool = False
    scale: Scale = UNSCALED
    takes_value: bool = False  # it is gated, and more than a function of the gate times the value

    def build(self) -> Activation:
        """A new activation on the CPU. Raises BadInput as `create` does."""
        if plain_name(self.name) != self.name:  # a plug-in's "PolyNorm" is not the built-in poly_norm
            raise BadInput(Problem(f"unknown activation '{self.name}'", hint="install the plug-in that provides it"))
        with fp32_by_default():
            activation = create_with(self.name, {**self.options, **self.fitted}, self.width)
        if activation.gated:
            activation = GateOf(activation)
        if self.scale != UNSCALED:
            activation.matched_scale = self.scale
        return activation

    def function(self) -> str:
        """What must be the same for a state dict to fit. A user's file may have moved."""
        options = {**self.options, **self.fitted}
        if self.fitted:
            del options["numerator"], options["denominator"], options["range"]
        options |= self.model_dump(include={"from_scratch", "scale"}, exclude_defaults=True)
        return f"{self.name.rpartition(':')[2]} {json.dumps(options, sort_keys=True)}".removesuffix(" {}")

    def code(self) -> str | None:
        """What names the code that `build` would run, as text; None if it runs only what is installed."""
        options = json.dumps({**self.options, **self.fitted})
        if source_file(self.name) or is_import_path(self.name) or ".py:" in options:
            return f"{self.name} {options}".removesuffix(" {}")
        return None

    def as_tensor(self) -> Tensor:
        """The record as signs (N,), on the CPU."""
        record, length = self.model_copy(deep=True), 0
        if record.fitted:
            for key in ("numerator", "denominator"):  # their values have keys of their own, and differ between runs
                record.fitted[key] = [0] * len(record.fitted[key])
            without_range = record.model_dump_json(exclude={"fitted": {"range"}}, exclude_defaults=True)
            length = len(without_range.encode()) + RANGE_BYTES
        text = record.model_dump_json(exclude_defaults=True).encode().ljust(length)
        bits = np.unpackbits(np.frombuffer(text, dtype=np.uint8))
        return 2 * torch.from_numpy(bits).float() - 1


def read_record(tensor: Tensor, where: str) -> SwapRecord:
    """The record that a state dict has under the key `where`. Raises BadInput if it is damaged."""
    values = tensor.detach().float().cpu().numpy()
    with suppress(ValueError):
        if values.min() > 0:  # earlier releases saved the bytes themselves
            return SwapRecord.model_validate_json(values.round().astype(np.uint8).tobytes())
        if abs(values).min() > abs(values).max() / 2:  # in an average of different records, some signs cancel
            return SwapRecord.model_validate_json(np.packbits(values > 0).tobytes())
    hint = "models can be averaged if they were swapped with the same activation, options and sample"
    raise BadInput(Problem("damaged: it does not describe an activation", key=where, hint=hint))


def record_of(module: object) -> SwapRecord | None:
    """The record of a swapped activation; None for any other module or function."""
    return getattr(module, "__dict__", {}).get("swap_record")  # a wrapper would pass `getattr` on to what it holds


@contextmanager
def fp32_by_default() -> Iterator[None]:
    """Makes new tensors fp32, also where the user's program has another default."""
    default = torch.get_default_dtype()
    torch.set_default_dtype(torch.float32)
    try:
        yield
    finally:
        torch.set_default_dtype(default)
