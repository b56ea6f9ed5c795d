"""The limits of a container or a Slurm job count, and so do a run's devices. The machines here are mocks."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

from actbench.config import load_recipe
from actbench.study.launchers.local import default_jobs
from actbench.training.runtime import machine

GIB = 2**30
VERSION_1 = "7:cpu,cpuacct:/job/step\n3:memory:/job/step\n1:name=systemd:/other\n0::/"
VERSION_2 = "0::/job/step"


@pytest.fixture
def host(monkeypatch, tmp_path):
    """Makes this a machine of 48 cores and 256 GiB, with the control groups that the returned function gets."""

    def with_groups(own, files):
        for name, text in {"own": own, **files}.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(f"{text}\n")

    monkeypatch.setattr(machine, "OWN_GROUP", tmp_path / "own")
    monkeypatch.setattr(machine, "GROUPS", tmp_path)
    sizes, sysconf = {"SC_PAGE_SIZE": GIB, "SC_PHYS_PAGES": 256}, os.sysconf
    monkeypatch.setattr(os, "sysconf", lambda name: sizes.get(name) or sysconf(name))
    monkeypatch.setattr(os, "sched_getaffinity", lambda process: range(48), raising=False)
    monkeypatch.setattr(torch, "get_num_threads", lambda: 48)
    return with_groups


@pytest.mark.parametrize(
    ("own", "files", "gib", "cores"),
    [
        (VERSION_2, {"job/memory.max": "max", "job/cpu.max": "max 100000"}, 256, 48),
        (VERSION_2, {"job/memory.max": 3 * GIB, "job/step/memory.max": "max"}, 3, 48),
        (VERSION_2, {"cpu.max": "250000 100000", "job/step/cpu.max": "800000 100000"}, 256, 3),
        (VERSION_1, {"memory/memory.limit_in_bytes": 3 * GIB}, 3, 48),
        (
            VERSION_1,
            {"memory/job/memory.limit_in_bytes": 2**63 - 4096, "memory/other/memory.limit_in_bytes": 1},
            256,
            48,
        ),
        (VERSION_1, {"cpu,cpuacct/job/cpu.cfs_quota_us": 50_000, "cpu,cpuacct/job/cpu.cfs_period_us": 100_000}, 256, 1),
        (VERSION_1, {"cpu/cpu.cfs_quota_us": 400_000, "cpu/cpu.cfs_period_us": 100_000}, 256, 4),
        (VERSION_1, {"cpu/cpu.cfs_quota_us": -1, "cpu/cpu.cfs_period_us": 100_000}, 256, 48),
    ],
)
def test_the_lowest_limit_of_any_enclosing_control_group_counts(host, own, files, gib, cores):
    host(own, files)
    assert (machine.machine_bytes(), machine.cores(), machine.threads()) == (gib * GIB, cores, cores)


@pytest.mark.parametrize(
    ("quota", "given", "threads"), [("200000", None, "2"), ("200000", "5", "5"), ("max", None, None)]
)
def test_a_quota_sets_the_threads_unless_the_user_has(host, monkeypatch, quota, given, threads):
    host(VERSION_2, {"cpu.max": f"{quota} 100000"})
    monkeypatch.setattr(os, "environ", {"OMP_NUM_THREADS": given} if given else {})
    machine.keep_threads_within_quota()
    assert os.environ.get("OMP_NUM_THREADS") == threads


@pytest.mark.parametrize(
    ("gpus", "limits", "recipe", "devices", "jobs"),
    [
        (0, {}, "femto/gpt-lasting", 1, 48),
        (0, {}, "femto/gpt-lasting", 4, 12),
        (0, {"memory.max": 3 * GIB}, "femto/gpt-lasting", 1, 2),
        (0, {"cpu.max": "400000 100000"}, "femto/gpt-lasting", 1, 4),
        (4, {}, "femto/gpt-lasting", 1, 16),
        (4, {"memory.max": 6 * GIB}, "femto/gpt-lasting", 1, 4),
        (4, {}, "ladder/110m", 1, 4),
        (4, {}, "ladder/110m", 2, 2),
        (4, {}, "ladder/110m", 4, 1),
    ],
)
def test_as_many_runs_start_as_fit(host, monkeypatch, gpus, limits, recipe, devices, jobs):
    host(VERSION_2, limits)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: False)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: gpus > 0)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: gpus)
    monkeypatch.setattr(torch.cuda, "is_bf16_supported", lambda including_emulation: True)
    monkeypatch.setattr(torch.cuda, "get_device_properties", lambda index: SimpleNamespace(total_memory=40 * GIB))
    several = ["hardware.strategy=ddp", f"hardware.devices={devices}"] if devices > 1 else []
    assert default_jobs([load_recipe(Path(recipe), several)]) == jobs
