"""Finds the cores, main memory and GPUs available to this process, and configures its use of threads and memory.

Control groups ("cgroups") may limit a container or a Slurm job to a part of the machine. Neither Python nor torch reads
these limits. `joblib.cpu_count` reads only the outermost group's CPU quota, and no memory limit.
Importing this file does not import torch.
"""

import ctypes
import math
import os
import re
import resource
import sys
from collections.abc import Iterator
from itertools import takewhile
from pathlib import Path

STATUS = Path("/proc/self/status")  # Linux only; some sandboxes omit some of its fields
MAPS = Path("/proc/self/maps")
OWN_GROUP, GROUPS = Path("/proc/self/cgroup"), Path("/sys/fs/cgroup")
GPU_NAME = re.compile(r"\d+|(GPU|MIG)-.+")
_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3  # glibc's malloc.h
_HUGE_PAGES, _COLLAPSE = 14, 25  # Linux's mman.h
_WAITING = ("OMP_WAIT_POLICY", "GOMP_SPINCOUNT", "KMP_BLOCKTIME")  # each lets the user set the wait policy


def cores() -> int:
    """How many processors this process may keep busy."""
    allowed = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min([allowed, *_cpu_quotas()])


def threads() -> int:
    """The total threads for all runs of a command: torch's count (set by OMP_NUM_THREADS), capped by any CPU quota."""
    import torch

    return min([torch.get_num_threads(), *_cpu_quotas()])


def machine_bytes() -> int:
    """The main memory that this process may use."""
    limits = [os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")]
    for folder in _control_groups("memory"):
        limits += _numbers(folder / "memory.max")  # version 2 of control groups
        limits += _numbers(folder / "memory.limit_in_bytes")  # version 1
    return min(limits)


def visible_gpus() -> list[str]:
    """The machine's GPUs, or those that CUDA_VISIBLE_DEVICES names.

    As in CUDA, the list ends before the first invalid entry, such as -1, NoDevFiles or an index that is out of range.
    """
    import torch

    count = torch.cuda.device_count()
    names = os.environ.get("CUDA_VISIBLE_DEVICES")
    if names is None:
        return [str(number) for number in range(count)]
    entries = [entry.strip() for entry in names.split(",")]
    return list(takewhile(GPU_NAME.fullmatch, entries[:count]))


def gpu_bytes() -> int:
    import torch

    return int(torch.cuda.get_device_properties(0).total_memory)


def _cpu_quotas() -> Iterator[int]:
    """Each quota as a number of cores. A quota is the processor time that a group may have in a period."""
    for folder in _control_groups("cpu"):
        version_2 = _numbers(folder / "cpu.max")
        version_1 = _numbers(folder / "cpu.cfs_quota_us") + _numbers(folder / "cpu.cfs_period_us")
        match version_2 or version_1:
            case [quota, period]:
                yield math.ceil(quota / period)


def _control_groups(controller: str) -> Iterator[Path]:
    """Yields the folders of this process's cgroup and its ancestors. In a container, only the outermost exists."""
    for line in _text(OWN_GROUP).splitlines():
        _number, controllers, path = line.split(":", 2)
        # Version 1 has a tree for each set of controllers, such as "cpu,cpuacct". Version 2 has one, with no name.
        if controllers and controller not in controllers.split(","):
            continue
        group = Path(path.lstrip("/"))
        for tree in {controllers, controller} if controllers else {""}:
            yield from (GROUPS / tree / folder for folder in (group, *group.parents))


def _numbers(file: Path) -> list[int]:
    """Returns the numbers in a cgroup file, skipping "max" and -1, which mean that there is no limit."""
    return [int(word) for word in _text(file).split() if word.isdecimal()]


def _text(file: Path) -> str:
    try:
        return file.read_text()
    except OSError:
        return ""


def keep_threads_within_quota() -> None:
    """Limits torch's threads to the CPU quota, unless the user has set their number.

    By default torch starts one thread per core of the machine, and the kernel would throttle them all for most of each
    period. Must be called before torch is imported.
    """
    if any(_cpu_quotas()):
        os.environ.setdefault("OMP_NUM_THREADS", str(cores()))


def let_threads_sleep() -> None:
    """Makes waiting OpenMP threads sleep, unless the user has set a wait policy.

    By default they spin. With another program busy on one of two cores, a training step took two to eight times as long
    with spinning threads as with sleeping ones. On an idle machine, sleeping reduced the speed by at most a fifth.
    Must be called before torch is imported.
    """
    if not any(name in os.environ for name in _WAITING):
        os.environ["OMP_WAIT_POLICY"] = "passive"


def keep_freed_memory() -> None:
    """Keeps the memory that a step frees for the next step. Changes this process alone, and only with glibc.

    glibc returns each large tensor to the kernel at once. The first access to each page of the next tensor is then a
    page fault, and these faults take up to half of the time per step on a CPU.
    """
    if sys.platform != "linux":
        return
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_MMAP_THRESHOLD, 1 << 30)
        mallopt(_TRIM_THRESHOLD, 2**31 - 1)


def use_huge_pages() -> None:
    """Asks Linux to back the heap with 2 MB pages. Call it after a step, when the heap has reached its full size.

    A step touches more 4 kB pages than the TLB holds. On a virtual Xeon, huge pages cut the time per compiled step of
    femto/bert-findings by about 5%. Does nothing where Linux does not support it.
    """
    for line in _text(MAPS).splitlines():
        if line.endswith("[heap]"):
            start, end = (int(address, 16) for address in line.split()[0].split("-"))
            for advice in (_HUGE_PAGES, _COLLAPSE):
                ctypes.CDLL(None).madvise(ctypes.c_void_p(start), ctypes.c_size_t(end - start), advice)


def return_freed_memory() -> None:
    """Returns to the kernel what `keep_freed_memory` has kept so far."""
    if sys.platform == "linux" and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)):
        trim(0)


def is_out_of_memory(error: BaseException) -> bool:
    """Whether an allocation has failed. Only CUDA's allocator has its own error type; others are matched by message."""
    if isinstance(error, MemoryError) or type(error).__name__ == "OutOfMemoryError":
        return True
    words = "out of memory|can't allocate memory|ALLOC_FAILED"
    return isinstance(error, RuntimeError) and bool(re.search(words, str(error)))


def peak_memory_bytes(device: str) -> int:
    """Peak memory so far: allocated by torch's tensors on a GPU, otherwise used by this process."""
    if device == "cuda":
        import torch

        return int(torch.cuda.max_memory_allocated())
    for line in _text(STATUS).splitlines():
        if line.startswith("VmHWM:"):  # ru_maxrss would include the memory of the process that started this one
            return int(line.split()[1]) * 1024
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit
