"""Computes the peak memory of an uncompiled training step for the GPU model sizes of `try --ladder`.

    python benchmarks/ladder_memory.py ladder/35m gelu raf

Fake tensors have a shape but no data, so no GPU is needed. The result excludes the kernels' scratch space and the
allocator's overhead. This script uses private torch APIs, because no public API creates or tracks fake tensors.
"""

import sys
from pathlib import Path
from types import SimpleNamespace

import torch
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.multiprocessing.reductions import StorageWeakRef
from torch.utils._python_dispatch import TorchDispatchMode

from actbench.config import Recipe, load_recipe
from actbench.nn.build import skeleton
from actbench.training.runtime import footprint


class Peak(TorchDispatchMode):
    """Tracks the peak total size, in bytes, of the operation outputs that are alive at the same time."""

    def __init__(self) -> None:
        super().__init__()
        self.alive: dict[StorageWeakRef, int] = {}
        self.bytes = 0

    def __torch_dispatch__(self, operation, types, arguments=(), options=None):
        result = operation(*arguments, **(options or {}))
        for tensor in result if isinstance(result, tuple | list) else [result]:
            if isinstance(tensor, torch.Tensor):
                self.alive[StorageWeakRef(tensor.untyped_storage())] = tensor.untyped_storage().nbytes()
        if sum(self.alive.values()) > self.bytes:
            self.alive = {storage: size for storage, size in self.alive.items() if not storage.expired()}
            self.bytes = max(self.bytes, sum(self.alive.values()))
        return result


def counted_bytes(recipe: Recipe) -> int:
    """Returns the peak memory of a bf16 forward and backward pass on a micro-batch, plus weights and AdamW moments."""
    batch = recipe.batch
    model = skeleton(recipe.model, recipe.tokenizer.vocab_size, batch.length)
    for layer in model.layers:  # selects the fused attention kernel, as on a GPU
        vars(layer.attention).update(fused_dropout=True, dropout=SimpleNamespace(active=True, p=0.0, seed=0))
    with FakeTensorMode(allow_non_fake_inputs=True), Peak() as peak:
        tokens = torch.zeros(batch.sequences // batch.accumulate, batch.length, dtype=torch.int64)
        with torch.autocast("cpu", torch.bfloat16):
            loss = model(tokens, tokens)
        torch.autograd.grad(loss, list(model.parameters()))
    return peak.bytes + 3 * sum(parameter.nbytes for parameter in model.parameters())


def main(name: str, *activations: str) -> None:
    """Prints actbench's memory estimate, without the process's own overhead, and then each activation's peak."""
    estimate = footprint.memory_bytes(load_recipe(Path(name)), "bf16") - footprint.PROCESS_BYTES
    print(f"estimate: {estimate / 2**30:.2f} GiB")
    for activation in activations:
        recipe = load_recipe(Path(name), [f"model.activation.name={activation}"])
        print(f"{activation}: {counted_bytes(recipe) / 2**30:.2f} GiB", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
