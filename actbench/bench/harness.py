"""Interleaves the measurements of several implementations, so that machine load affects all of them alike."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from itertools import accumulate
from typing import Any

import torch
from torch.profiler import ProfilerActivity, profile

from actbench.bench.comparison import Measured
from actbench.training.hardware import now

Work = Callable[[], object]

WARM_UP = 3  # untimed calls per workload; the first one compiles
SHORTEST = 0.005  # seconds; shorter work is called several times for one measurement


def take_turns(*works: Work, rounds: int, device: str) -> list[Measured]:
    """Times the workloads round-robin, for two rounds or more."""
    for _ in range(WARM_UP):
        for work in works:
            work()
    memory = [peak_memory(work, device) for work in works]
    calls = [max(1, math.ceil(SHORTEST / max(1e-9, _seconds(work, 1, device)))) for work in works]
    turns = [[_seconds(work, n, device) for work, n in zip(works, calls, strict=True)] for _ in range(rounds)]
    return [Measured(seconds, peak) for seconds, peak in zip(zip(*turns, strict=True), memory, strict=True)]


def peak_memory(work: Work, device: str) -> int:
    """Bytes of tensors that `work` holds at its peak, above what was held before it began.

    On a CPU this is the running sum of what PyTorch's profiler saw allocated and freed.
    """
    if device == "cuda":
        torch.cuda.reset_peak_memory_stats()
        before = torch.cuda.memory_allocated()
        work()
        return int(torch.cuda.max_memory_allocated()) - before
    with profiler() as profiled:
        work()
    return profiled_peak(profiled)


def profiler(*activities: ProfilerActivity, **options: Any) -> profile:
    """A quiet profiler of the CPU and its memory, and of other `activities`."""
    os.environ.setdefault("KINETO_LOG_LEVEL", "99")  # silences the profiler, which reads it on first use
    return profile(activities=[ProfilerActivity.CPU, *activities], profile_memory=True, **options)


def profiled_peak(profiled: profile) -> int:
    """Bytes of tensors on the CPU at the peak of a profile, above what was held when it began."""
    recorded: Any = profiled.profiler  # its events() merge what a kernel allocates with what it frees
    events = [event for event in recorded.kineto_results.events() if event.name() == "[memory]"]
    events.sort(key=lambda event: event.start_ns())
    return max(accumulate(event.nbytes() for event in events), default=0)


def _seconds(work: Work, calls: int, device: str) -> float:
    """The mean time per call."""
    began = now(device)
    for _ in range(calls):
        work()
    return (now(device) - began) / calls
