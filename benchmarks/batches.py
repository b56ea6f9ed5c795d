"""Measures how long a GPU would wait for the batches of small/bert: `python benchmarks/batches.py`.

The GPU is simulated. Its step is a series of short operations that each release the GIL, like kernel launches, followed
by a sleep for the rest of the step time. The batches have the recipe's shape and masking, and contain random tokens.
"""

import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import numpy as np
import torch

from actbench.config import load_recipe
from actbench.data.tokens.batches import Batch, MaskedSequences, Masking, TrainingStream
from actbench.training.runtime.prefetch import Prefetcher

RECIPE = Path(__file__).parents[1] / "recipes" / "small" / "bert.yaml"
DEVICE_STEP_S, KERNELS = 0.08, 2000
STEPS = 100
TOKENS = 20_000_000


def device_step() -> None:
    """Simulates a GPU step, which takes DEVICE_STEP_S, or longer if another thread delays the kernel launches."""
    end, x = time.perf_counter() + DEVICE_STEP_S, torch.zeros(1)
    for _ in range(KERNELS):
        x.add_(1)
    time.sleep(max(0.0, end - time.perf_counter()))


def measure(title: str, batches_of: Callable[[int], list[Batch]]) -> None:
    """Prints the device's idle time per step. The first step always waits for its batches, so it is excluded."""
    batches_of(0)
    device_step()
    start = time.perf_counter()
    for step in range(1, STEPS + 1):
        batches_of(step)
        device_step()
    step_s = (time.perf_counter() - start) / STEPS
    waiting_s = step_s - DEVICE_STEP_S
    print(f"{title}: the device waits {1000 * waiting_s:.1f} ms per step, {waiting_s / step_s:.1%} of the time")


def main() -> None:
    """Measures the idle time without and with prefetching."""
    recipe = load_recipe(RECIPE)
    assert recipe.model.family == "bert"
    vocabulary, accumulate = recipe.tokenizer.vocab_size, recipe.batch.accumulate
    tokens = np.random.default_rng(0).integers(0, vocabulary, TOKENS, dtype=np.uint16)
    masking = Masking(recipe.model.mask_fraction, mask_id=4, vocab_size=vocabulary)
    sequences = MaskedSequences(tokens, recipe.batch.length, cls_id=2, sep_id=3, masking=masking)
    stream = TrainingStream(sequences, recipe.batch.sequences // accumulate, recipe.seed)

    def build(step: int) -> list[Batch]:
        return [stream.batch(step * accumulate + number) for number in range(accumulate)]

    measure("without prefetching", build)
    with closing(Prefetcher(build)) as prefetcher:
        measure("with prefetching, as in training", prefetcher.get)


if __name__ == "__main__":
    main()
