"""Measures the peak memory and the time of a training step of DistilGPT-2, with and without `actbench.swap`.

    OMP_NUM_THREADS=1 python benchmarks/swap.py gelu_new raf

It runs on the CPU, uncompiled and in fp32. The memory counts only the tensors that the forward and backward passes
allocate, so it excludes the weights and the optimiser state.
"""

import copy
import sys
import time
from functools import partial

import torch
from torch import Tensor, nn
from transformers import AutoModelForCausalLM

import actbench
from actbench.bench.harness import profiled
from actbench.training.runtime.machine import keep_freed_memory

BATCH = (4, 256)  # sequences, and tokens per sequence
ROUNDS = 2


def step(model: nn.Module, ids: Tensor) -> None:
    model(ids, labels=ids, use_cache=False).loss.backward()
    model.zero_grad()


def main(activations: list[str]) -> None:
    keep_freed_memory()
    original = AutoModelForCausalLM.from_pretrained("distilbert/distilgpt2").train()
    ids = torch.randint(original.config.vocab_size, BATCH, generator=torch.Generator().manual_seed(0))
    models = {"unswapped": original}
    for name in activations:
        models[name] = copy.deepcopy(original)
        actbench.swap(models[name], name, sample=ids[:1, :32])

    for name, model in models.items():  # this also warms up
        _, peak = profiled(partial(step, model, ids), "cpu")
        print(f"{name}: {peak / 1e6:,.0f} MB")
    for _ in range(ROUNDS):
        for name, model in models.items():
            start = time.process_time()
            step(model, ids)
            print(f"{name}: {time.process_time() - start:.2f} s of CPU time")


if __name__ == "__main__":
    main(sys.argv[1:])
