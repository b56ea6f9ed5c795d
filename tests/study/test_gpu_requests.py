"""A launcher says so if its jobs ask for another number of GPUs than their runs use. The clusters are mocks."""

import os
from pathlib import Path
from unittest import mock

import pytest

from actbench.config import load_recipe
from actbench.messages import copying_warnings
from actbench.study.launchers import open_launcher
from actbench.study.launchers.gpus import gpus_in_sbatch
from actbench.study.tasks import Task
from support.faults import refusal


def pretraining(recipe, *keys):
    return Task(recipe, (recipe,), load_recipe(Path(recipe), keys))


def warnings_of(launcher, *tasks):
    """Submits the tasks twice, which must not repeat a warning."""
    warnings = []
    for _ in range(2):
        with copying_warnings(warnings.append):
            launcher.submit(tasks)
    return warnings


@pytest.fixture
def slurm(tmp_path, monkeypatch):
    """Opens a launcher with the given options, on a Slurm that accepts every job."""
    pytest.importorskip("submitit")
    for name, text in {"srun": "", "squeue": "", "sbatch": "echo Submitted batch job $$"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return lambda **options: open_launcher("slurm", tmp_path, tmp_path, options)


@pytest.mark.slow
def test_slurm_jobs_without_a_gpu_get_one_warning(slurm):
    (warning,) = warnings_of(slurm(partition="gpu"), pretraining("small/bert"))
    assert "ask for no GPU" in warning and "--launcher-set gpus_per_node=1" in warning
    assert not warnings_of(slurm(), pretraining("small/bert", "hardware.device=cpu"))
    assert not warnings_of(slurm(gpus_per_node="1"), pretraining("small/bert"))
    assert not warnings_of(slurm(additional_parameters="{gpus: 1}"), pretraining("small/bert"))


@pytest.mark.parametrize(("device", "gpus", "n_warnings"), [("auto", "0", 1), ("cpu", "0", 0), ("auto", "8", 0)])
def test_a_follow_up_needs_a_gpu_unless_its_parent_asks_for_the_cpu(slurm, monkeypatch, device, gpus, n_warnings):
    monkeypatch.setattr("actbench.store.Run.recipe", pretraining("small/bert", f"hardware.device={device}").recipe)
    assert len(warnings_of(slurm(gpus_per_node=gpus), Task("glue", ("child",), parent="parent"))) == n_warnings


def test_too_few_gpus_are_refused_and_idle_ones_are_named(slurm):
    dense, mixture = pretraining("polycom/dense-paper"), pretraining("polycom/moe-paper-fsdp")
    too_few = slurm(gres="gpu")
    assert "--only polycom-moe --launcher-set gpus_per_node=8" in refusal(too_few.submit, [dense, mixture])
    assert not too_few.active
    (idle,) = warnings_of(slurm(gpus_per_node="8"), mixture, dense)
    assert "--only polycom-1b --launcher-set gpus_per_node=1" in idle


@pytest.mark.parametrize(
    ("options", "count"),
    [
        ({"partition": "gpu", "gres": "gpumem:20G", "mem_per_gpu": "8G"}, 0),
        ({"gres": "gpu:0"}, 0),
        ({"gres": "gpu:a100"}, 1),
        ({"gres": "shard:4"}, 1),
        ({"gres": "scratch:10,gpu:a100:2"}, 2),
        ({"gpus-per-task": "a100:2,v100:1"}, 3),
        ({"tres_per_task": "cpu=8,gres/gpu:a100=4"}, 4),
    ],
)
def test_gpus_are_counted_in_each_of_slurms_spellings(options, count):
    assert gpus_in_sbatch(options) == count


def test_a_variable_of_sbatch_overrides_the_script(monkeypatch):
    monkeypatch.setenv("SBATCH_GRES", "gpu:2")
    assert gpus_in_sbatch({}) == gpus_in_sbatch({"gres": "gpu:4"}) == 2


def test_ray_tasks_without_a_gpu_get_one_warning(tmp_path, monkeypatch):
    module = pytest.importorskip("actbench.study.launchers.ray")
    node = {"Alive": True, "Resources": {"CPU": 8, "GPU": 1}}
    monkeypatch.setattr(module, "ray", mock.Mock(nodes=lambda: [node]))
    task = pretraining("small/bert")
    (warning,) = warnings_of(open_launcher("ray", tmp_path, tmp_path, {}), task)
    assert "ask for no GPU" in warning and "--launcher-set num_gpus=1" in warning
    assert not warnings_of(open_launcher("ray", tmp_path, tmp_path, {"num_gpus": "0.25"}), task)
