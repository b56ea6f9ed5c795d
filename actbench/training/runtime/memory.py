"""Allocator and thread wait settings for CPU training, and peak memory use. Does not import torch."""

import ctypes
import os
import re
import resource
import sys
from pathlib import Path

STATUS = Path("/proc/self/status")  # Linux's; some sandboxes leave out a part of it
OWN_GROUP, GROUPS = Path("/proc/self/cgroup"), Path("/sys/fs/cgroup")
_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3  # glibc's malloc.h
_WAITING = ("OMP_WAIT_POLICY", "GOMP_SPINCOUNT", "KMP_BLOCKTIME")  # each lets the user set the wait policy


def let_threads_sleep() -> None:
    """Makes waiting OpenMP threads sleep, unless the user has set a wait policy.

    They spin by default. Where another program keeps one of two cores busy, a training step then took two to eight
    times as long as with sleeping threads. On an idle machine, sleeping cost a fifth of the speed at most.
    Must be called before torch is imported.
    """
    if not any(name in os.environ for name in _WAITING):
        os.environ["OMP_WAIT_POLICY"] = "passive"


def keep_freed_memory() -> None:
    """Keeps the memory that a step frees for the next step. Changes this process alone, and only with glibc.

    glibc returns each large tensor to the kernel at once. The first access to each page of the next tensor is then a
    page fault: up to half of a step on a CPU.
    """
    if sys.platform != "linux":
        return
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_MMAP_THRESHOLD, 1 << 30)
        mallopt(_TRIM_THRESHOLD, 2**31 - 1)


def return_freed_memory() -> None:
    """Returns to the kernel what `keep_freed_memory` has kept so far."""
    if sys.platform == "linux" and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)):
        trim(0)


def is_out_of_memory(error: BaseException) -> bool:
    """Whether an allocation has failed. Only CUDA's allocator has an error of its own; the others' words must tell."""
    if isinstance(error, MemoryError) or type(error).__name__ == "OutOfMemoryError":
        return True
    words = "out of memory|can't allocate memory|ALLOC_FAILED"
    return isinstance(error, RuntimeError) and bool(re.search(words, str(error)))


def machine_bytes() -> int:
    """The machine's memory, or the lower limit that a container or a Slurm job has by its control group."""
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    if OWN_GROUP.exists():
        group = Path(OWN_GROUP.read_text().rpartition(":")[2].strip().lstrip("/"))
        for file in (GROUPS / folder / "memory.max" for folder in (group, *group.parents)):
            if os.access(file, os.R_OK) and (limit := file.read_text().strip()).isdecimal():  # or else it is "max"
                limits.append(int(limit))
    return min(limits)


def peak_memory_bytes(device: str) -> int:
    """Peak memory so far: allocated by torch's tensors on a GPU, otherwise used by this process."""
    if device == "cuda":
        import torch

        return int(torch.cuda.max_memory_allocated())
    lines = STATUS.read_text().splitlines() if STATUS.exists() else []
    for line in lines:
        if line.startswith("VmHWM:"):  # ru_maxrss would include the memory of the process that started this one
            return int(line.split()[1]) * 1024
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
