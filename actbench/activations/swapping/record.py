"""Describes how a swapped activation was built, in a form that can be stored in a state dict.

The record is a tensor, because safetensors files, adapters and distributed checkpoints all support tensors. Each bit is
stored as -1 or 1, because signs survive when a program averages, scales, casts or quantises a whole state dict.
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import numpy as np
import torch
from pydantic import BaseModel, ConfigDict
from torch import Tensor

from actbench.activations.base import UNSCALED, Activation, Scale
from actbench.activations.functions.gated import GateOf
from actbench.activations.options import create_with
from actbench.activations.registry import is_import_path, registered_name, source_file
from actbench.errors import BadInput, Problem

# The record's state-dict key. It doubles as a hint: when a model without the swapped activation loads the checkpoint,
# torch and transformers report the key as unexpected.
RECORD = "swapped_activation_needs_actbench_restore"
RANGE_BYTES = 64  # reserved for a fitted range, so that the tensor's shape does not depend on the sample


class SwapRecord(BaseModel):
    """How an activation was built. `fitted` holds the options that fitting a RAF added to the user's `options`."""

    model_config = ConfigDict(ser_json_inf_nan="constants")  # otherwise an option such as cap=inf is saved as null

    slot: str
    name: str
    options: dict[str, Any]
    fitted: dict[str, Any]
    width: int
    # These are saved only where they differ from their defaults, so that earlier releases' tensors keep their shapes.
    from_scratch: bool = False
    scale: Scale = UNSCALED
    takes_value: bool = False  # gated, and not of the form f(gate) * value
    _saved_bytes: int = 0  # the size of the tensor that the record was read from

    def build(self, seed: int = 0) -> Activation:
        """Returns a new activation on the CPU. Raises BadInput for an unknown name or invalid options."""
        if registered_name(self.name) != self.name:  # a plug-in's "PolyNorm" is not the built-in poly_norm
            raise BadInput(Problem(f"unknown activation '{self.name}'", hint="install the plug-in that provides it"))
        with fp32_by_default():
            activation = create_with(self.name, {**self.options, **self.fitted}, self.width, seed)
        if activation.gated:
            activation = GateOf(activation)
        if self.scale != UNSCALED:
            activation.matched_scale = self.scale
        return activation

    def function(self) -> str:
        """Returns the name and options that must match for a state dict to load. Omits the path of a user's file."""
        options = {**self.options, **self.fitted}
        if self.fitted:
            del options["numerator"], options["denominator"], options["range"]
        options |= self.model_dump(include={"from_scratch", "scale"}, exclude_defaults=True)
        return f"{self.name.rpartition(':')[2]} {json.dumps(options, sort_keys=True)}".removesuffix(" {}")

    def code(self) -> str | None:
        """Describes the user code that `build` would run; None if it runs only built-in or plug-in activations."""
        options = json.dumps({**self.options, **self.fitted})
        if source_file(self.name) or is_import_path(self.name) or ".py:" in options:
            return f"{self.name} {options}".removesuffix(" {}")
        return None

    def as_tensor(self) -> Tensor:
        """Encodes the record as a CPU tensor (N,) of -1 and 1, with ~ for the home folder in `name`."""
        record, length = self.model_copy(deep=True), 0
        if record.fitted:
            for key in ("numerator", "denominator"):  # stored under their own keys, and different in each run
                record.fitted[key] = [0] * len(record.fitted[key])
            without_range = record.model_dump_json(exclude={"fitted": {"range"}}, exclude_defaults=True)
            length = len(without_range.encode()) + RANGE_BYTES
        # Measure the length before ~ shortens the path, so that the shape matches checkpoints that hold the full path.
        length = max(length, self._saved_bytes, len(record.model_dump_json(exclude_defaults=True).encode()))
        if record.name.startswith(home := f"{Path.home()}/"):
            record.name = f"~/{record.name.removeprefix(home)}"
        text = record.model_dump_json(exclude_defaults=True).encode().ljust(length)
        bits = np.unpackbits(np.frombuffer(text, dtype=np.uint8))
        return 2 * torch.from_numpy(bits).float() - 1


def read_record(tensor: Tensor, where: str) -> SwapRecord:
    """Decodes a record tensor. Raises BadInput, naming the state-dict key `where`, if it is corrupted."""
    values = tensor.detach().float().cpu().numpy()
    with suppress(ValueError):
        if values.min() > 0:  # earlier releases saved the bytes themselves
            return SwapRecord.model_validate_json(values.round().astype(np.uint8).tobytes())
        if abs(values).min() > abs(values).max() / 2:  # in an average of different records, some signs cancel
            text = np.packbits(values > 0).tobytes()
            record = SwapRecord.model_validate_json(text)
            record._saved_bytes = len(text)
            return record
    hint = "models can be averaged if they were swapped with the same activation, options and sample"
    raise BadInput(Problem("damaged: it does not describe an activation", key=where, hint=hint))


def record_of(module: object) -> SwapRecord | None:
    return getattr(module, "__dict__", {}).get("swap_record")  # `getattr` would also find the record through a wrapper


@contextmanager
def fp32_by_default() -> Iterator[None]:
    default = torch.get_default_dtype()
    torch.set_default_dtype(torch.float32)
    try:
        yield
    finally:
        torch.set_default_dtype(default)
