"""Precision, compilation, determinism, memory and threads."""

import functools
import os
import re
import subprocess
import sys
import threading
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
import torch

from actbench.analysis.results import compare_runs
from actbench.config import load_recipe
from actbench.config.schema import HardwareSection, OptimizerSection
from actbench.data.keys import keyed_generator, keyed_generators
from actbench.nn.build import build
from actbench.nn.dropout import set_keys
from actbench.report.caveats import caveats
from actbench.store import RunWriter
from actbench.study.launchers.local import default_jobs
from actbench.study.tasks import Task, perform
from actbench.training.checkpoint import hardware_as_started
from actbench.training.loop import Loop
from actbench.training.optimization.optimizer import make_optimizer, unfreeze
from actbench.training.pretrain import Pretraining, pretrain
from actbench.training.results import describe_run
from actbench.training.runtime import hardware, machine, peak
from support.faults import refusal
from support.model_sections import LENGTH, VOCABULARY, act, gpt_section, ids
from support.pretraining import plan_run, results, train
from support.toy_finetuning import finetuned

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs glibc and /proc")


@pytest.mark.parametrize(
    ("bf16", "compiler", "width", "expected"),
    [(False, True, 512, "fp32"), (True, True, 64, "bf16"), (True, False, 128, "bf16"), (True, False, 64, "fp32")],
)
def test_bf16_is_chosen_where_it_is_faster_or_asked_for(monkeypatch, bf16, compiler, width, expected):
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: bf16)
    monkeypatch.setattr(hardware, "has_compiler", lambda device: compiler)
    assert hardware.choose(HardwareSection(device="cpu"), width).precision == expected
    assert hardware.choose(HardwareSection(device="cpu", precision="bf16"), width).precision == "bf16"


@pytest.mark.slow
@pytest.mark.parametrize("backend", ["eager", pytest.param("aot_eager", marks=pytest.mark.slow)])
@pytest.mark.parametrize("whole", [False, True])
def test_compiled_layers_of_different_kinds_learn_as_uncompiled_ones(monkeypatch, backend, whole):
    """With dropout, and coefficients that are unfrozen after a step. The graphs are traced and run without C++."""

    def gradients(compiled):
        overrides = [{"layers": 1, "name": "swiglu"}]
        section = gpt_section(dropout=0.3, activation=act("poly_relu"), activation_overrides=overrides)
        model = build(section, VOCABULARY, LENGTH, seed=0)
        optimizer = make_optimizer(model, OptimizerSection(activation={"unfreeze_after": 1}))
        if compiled:
            recipe = load_recipe(Path("femto/gpt" if whole else "nano/gpt"))
            hardware.compile_for_training(model, recipe, hardware.Hardware("cpu", "fp32", True, 1))
            assert ("forward" in vars(model)) == whole
        for step in range(2):
            unfreeze(optimizer, step)
            set_keys(model, 0, step, rank=1)
            model(ids(), ids(seed=2)).backward()
        return [parameter.grad for parameter in model.parameters()]

    monkeypatch.setattr(torch, "compile", functools.partial(torch.compile, backend=backend, fullgraph=True))
    with torch._dynamo.config.patch(fail_on_recompile_limit_hit=True, recompile_limit=1):
        torch.testing.assert_close(gradients(compiled=True), gradients(compiled=False))
    torch.compiler.reset()


def test_a_gpu_fuses_attentions_dropout_unless_the_run_is_deterministic(monkeypatch):
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: True)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    assert hardware.choose(HardwareSection()).facts()["fused_dropout"]
    for section in (HardwareSection(deterministic=True), HardwareSection(device="cpu")):
        assert "fused_dropout" not in hardware.choose(section).facts()


def test_a_deterministic_run_avoids_apples_gpu(monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: True)
    assert hardware.choose(HardwareSection(deterministic=True)).device == "cpu"
    assert "hardware.deterministic" in refusal(hardware.choose, HardwareSection(device="mps", deterministic=True))


@pytest.mark.parametrize(
    ("gpu", "changes", "device", "jobs"),
    [
        ("mps", [], "cpu", 8),
        ("mps", ["model.d_model=256"], "mps", 1),
        ("mps", ["hardware.device=mps"], "mps", 1),
        ("cuda", [], "cuda", 4),
        ("cuda", ["model.d_model=1024"], "cuda", 1),
        ("none", ["batch.sequences=16384"], "cpu", 2),
        ("cuda", ["hardware.device=cpu"], "cpu", 8),
    ],
)
def test_a_small_model_avoids_apples_gpu_and_jobs_follow_the_device(monkeypatch, gpu, changes, device, jobs):
    recipe = load_recipe(Path("femto/gpt"), changes)
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: gpu == "mps")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: gpu == "cuda")
    monkeypatch.setattr(torch.cuda, "device_count", lambda: int(gpu == "cuda"))
    monkeypatch.setattr(torch, "get_num_threads", lambda: 8)
    monkeypatch.setattr("actbench.training.runtime.footprint.device_bytes", lambda device: 16 * 2**30)
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    assert hardware.choose(recipe.hardware, recipe.model.d_model).device == device
    assert default_jobs([recipe]) == jobs


def test_a_small_run_that_was_started_on_apples_gpu_resumes_there(tiny_recipe, monkeypatch):
    planned = plan_run(tiny_recipe())
    writer = RunWriter(planned.folder)
    writer.checkpoint.parent.mkdir(parents=True)
    writer.checkpoint.touch()
    describe_run(replace(planned, hardware=replace(planned.hardware, device="mps")), writer)
    assert hardware_as_started(writer, planned.hardware).device == "cpu"
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: True)
    assert hardware_as_started(writer, planned.hardware).device == "mps"


def test_a_deterministic_run_and_its_fine_tuning_use_deterministic_algorithms(tiny_recipe, tmp_path, monkeypatch):
    modes, forward_backward = set(), Loop.forward_backward

    def watched(loop, batches):
        modes.add(torch.are_deterministic_algorithms_enabled())
        forward_backward(loop, batches)

    monkeypatch.setattr(Loop, "forward_backward", watched)
    recipe = tiny_recipe(budget={"steps": 1})
    run = train(recipe, "hardware.deterministic=true")
    assert finetuned(run, tmp_path).info["hardware"]["deterministic"]
    assert modes == {True} and not torch.are_deterministic_algorithms_enabled()
    assert run.id != plan_run(recipe).folder.name == plan_run(recipe, "hardware.deterministic=false").folder.name


@pytest.mark.slow
def test_a_resumed_run_keeps_its_kind_of_dropout_and_a_report_says_if_kinds_differ(tiny_recipe, monkeypatch):
    recipe = tiny_recipe(budget={"steps": 6}, hardware={"device": "cpu"})

    def trained(fused, runs, *changes):
        planned = plan_run(recipe, *changes, runs=runs)
        planned = replace(planned, hardware=replace(planned.hardware, fused_dropout=fused))
        return pretrain(planned, resume=True)

    whole = {}
    for fused in (False, True):
        with monkeypatch.context() as patched, pytest.raises(ZeroDivisionError):
            patched.setattr(Pretraining, "validate", Mock(side_effect=ZeroDivisionError))  # after a checkpoint
            trained(fused, f"resumed-{fused}")
        whole[fused] = trained(fused, f"whole-{fused}")
        assert results(trained(True, f"resumed-{fused}").folder) == results(whole[fused].folder)
    assert results(whole[True].folder) != results(whole[False].folder)
    relu = trained(True, "whole-True", "model.activation.name=relu")
    said = [" ".join(caveats(compare_runs([gelu, relu], "gelu"))) for gelu in whole.values()]
    assert ["fused_dropout" in text for text in said] == [True, False]


def test_the_next_steps_batches_are_built_while_a_step_is_taken(tiny_recipe, monkeypatch):
    planned, forward_backward = plan_run(tiny_recipe(budget={"steps": 3})), Loop.forward_backward
    build_batch, built = planned.stream.batch, [threading.Event() for _ in range(4)]

    def announced(number):
        built[number].set()
        return build_batch(number)

    def waiting(loop, batches):
        assert built[loop.step + 1].wait(timeout=30)
        expected = plan_run(tiny_recipe()).stream.batch(loop.step)
        torch.testing.assert_close(batches, [expected], check_device=False)
        forward_backward(loop, batches)

    monkeypatch.setattr(planned.stream, "batch", announced)
    monkeypatch.setattr(Loop, "forward_backward", waiting)
    pretrain(replace(planned, hardware=replace(planned.hardware, threads=2)), resume=False)
    assert not any(thread.name.startswith("batches") for thread in threading.enumerate())


def test_a_keyed_generator_that_is_used_again_draws_what_a_new_one_does():
    keys = [("mask", 0, number) for number in range(5)]
    for key, reused in zip(keys, keyed_generators(keys), strict=True):
        new = keyed_generator(*key)
        assert (reused.integers(0, 99, 3) == new.integers(0, 99, 3)).all()  # leaves half of a 64-bit number unused


def test_a_run_measures_the_peak_throughput_for_its_utilisation(tiny_recipe, monkeypatch):
    monkeypatch.setattr(peak, "MAX_SIZE", 256)
    run = train(tiny_recipe(), "hardware.peak_tflops=measured", "budget.steps=2")
    measured, flops = run.summary["peak"], run.summary["tokens_per_second"] * run.info["model"]["flops_per_token"]
    assert measured["measured_at"] == 256 and 1e-4 < measured["tflops"] < 100
    assert run.summary["mfu"] == pytest.approx(flops / 1e12 / measured["tflops"], abs=1e-4)


def output(code):
    """What the code prints in a new process, which does not import torch."""
    return subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()


@on_linux
def test_the_peak_memory_is_not_that_of_the_parent_process():
    (child,) = output(
        "from actbench.training.runtime.machine import peak_memory_bytes; print(peak_memory_bytes('cpu'))"
    )
    assert 0 < int(child) < machine.peak_memory_bytes("cpu") / 2


def test_the_peak_memory_is_known_without_proc(tmp_path, monkeypatch):
    monkeypatch.setattr(machine, "STATUS", tmp_path / "absent")
    assert machine.peak_memory_bytes("cpu") > 1_000_000


PAGE_FAULTS = """
import resource
from actbench.training.runtime.machine import keep_freed_memory
for _ in range(2):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(12):
        bytearray(40 << 20)
    print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
    keep_freed_memory()
"""


@pytest.mark.slow
@on_linux
def test_freed_memory_is_kept_in_a_studys_processes_too(monkeypatch, tmp_path):
    returned, kept = map(int, output(PAGE_FAULTS))
    assert 4 * kept < returned
    monkeypatch.setattr(machine, "ctypes", ctypes := Mock())
    perform(Task("nothing to do", ()), tmp_path)
    assert ctypes.CDLL().mallopt.called


WAIT_POLICY = """
import atexit, os, sys
from actbench.cli.main import main
atexit.register(lambda: print("torch" in sys.modules, os.environ["OMP_WAIT_POLICY"]))
sys.argv = ["actbench", "--version"]
main()
"""


def test_threads_sleep_while_they_wait_unless_the_user_says_otherwise(monkeypatch):
    monkeypatch.delenv("OMP_WAIT_POLICY", raising=False)
    assert output(WAIT_POLICY)[-2:] == ["False", "passive"], "OpenMP reads it when torch is imported"
    monkeypatch.setenv("OMP_WAIT_POLICY", "active")
    machine.let_threads_sleep()
    assert os.environ["OMP_WAIT_POLICY"] == "active"


@on_linux
@pytest.mark.slow
def test_openmp_takes_the_wait_policy(installed, tiny_recipe, monkeypatch):
    """GNU OpenMP shows PASSIVE by default too, but spins first."""
    monkeypatch.delenv("OMP_WAIT_POLICY", raising=False)
    shown = installed("pretrain", "-r", tiny_recipe(), "--dry-run", check=0, OMP_DISPLAY_ENV="verbose").stderr
    assert set(re.findall(r"GOMP_SPINCOUNT = '(\d+)'", shown)) == {"0"}


@pytest.mark.skipif(sys.platform != "linux", reason="on a Mac, torch calls clang++")
@pytest.mark.parametrize(
    ("installed", "cxx", "is_found"),
    [("g++", None, True), ("clang++", None, False), ("clang++", "clang++", True), ("g++", "clang++", False)],
)
def test_only_the_compiler_that_torch_would_call_counts(tmp_path, monkeypatch, installed, cxx, is_found):
    (tmp_path / installed).touch(mode=0o755)
    monkeypatch.setattr(os, "environ", {"PATH": str(tmp_path)} | ({"CXX": cxx} if cxx else {}))
    assert hardware.has_compiler("cpu") == is_found
    if not is_found:
        assert "install g++, or name another C++ compiler in CXX" in refusal(
            hardware.choose, HardwareSection(device="cpu", compile="always")
        )


def test_a_space_in_the_path_of_torch_is_named_where_linking_fails(monkeypatch):
    linking = RuntimeError("/usr/bin/ld: cannot find Projects/torch/lib\ncollect2: error: ld returned 1 exit status")
    assert hardware.compiler_error(linking) == "error: ld returned 1 exit status"
    monkeypatch.setattr(torch, "__file__", "/home/My Projects/torch/__init__.py")
    assert "a space in the path '/home/My Projects/torch'" in hardware.compiler_error(linking)
    assert hardware.compiler_error(RuntimeError("main.cpp:3: error: no such type")) == "error: no such type"


def test_the_compiler_gets_no_more_processes_than_the_job_has_cores(monkeypatch):
    """torch reads its variable when the compiler is imported, which may be before a job learns its share."""
    options = {}
    monkeypatch.setattr(torch.nn.Module, "compile", lambda module, **arguments: options.update(arguments["options"]))
    monkeypatch.setenv(hardware.COMPILER_THREADS, "3")
    hardware.compile_module(torch.nn.GELU())
    assert options["compile_threads"] == 3
