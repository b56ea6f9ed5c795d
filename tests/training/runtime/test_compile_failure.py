"""With `compile: auto`, a run whose compilation fails says so in one line and trains as an uncompiled one does."""

import shutil
from contextlib import contextmanager
from functools import partial
from unittest import mock

import pytest

from actbench.analysis.cohorts import cohorts
from actbench.store import Run
from actbench.training import loop, plan
from actbench.training.finetuning import finetune
from actbench.training.pretrain import Pretraining, pretrain
from actbench.training.runtime import hardware, processes
from support.faults import refusal
from support.pretraining import plan_run, results, the_run, train
from support.toy_finetuning import finetuned

SECTIONS = {"budget": {"steps": 6}, "batch": {"accumulate": 2}, "hardware": {"compile": "auto", "device": "cpu"}}
LINE = "warning: compiling failed, so training is uncompiled and takes up to twice as long: fatal error: no kernel\n"


class Crash(BaseException):
    """Ends a run as a kill does."""


def fail(*_):
    raise RuntimeError("C++ compile error\n\nOutput:\nkernel.cpp:1:10: fatal error: no kernel\ncompilation terminated.")


@contextmanager
def failing_compiler(where, call=1):
    """Replaces the compiler by one that computes as eager code does, but fails from that call of a compiled part on."""
    calls = 0

    def compile_(function, **_):
        def compiled(*inputs):
            nonlocal calls
            output = function(*inputs)
            if stance.call_args is None:
                calls += 1
                if calls >= call and where == "forward":
                    fail()
                if calls >= call and output.requires_grad:
                    output.register_hook(fail)
            return output

        return fail() if where == "at once" else compiled

    @contextmanager
    def set_stance(_):
        try:
            yield
        finally:
            stance.reset_mock()

    with (
        mock.patch("torch.compile", compile_),
        mock.patch("torch.compiler.set_stance", side_effect=set_stance) as stance,
        mock.patch.object(hardware, "has_compiler", return_value=True),
        mock.patch.object(hardware, "TINY_LAYERS", 0),  # block by block, so that it can fail within a pass
        mock.patch.object(plan, "COMPILING_S", 0),
        mock.patch.multiple(finetune, COMPILED_STEPS=0, COMPILED_WIDTH=0),
    ):
        yield


def warnings_of(capture):
    return [line for line in capture.readouterr().err.splitlines(keepends=True) if "compil" in line]


def uncompiled(recipe, like):
    return train(recipe, "hardware.compile=never", f"hardware.precision={like.info['hardware']['precision']}")


@pytest.mark.parametrize(("where", "call"), [("at once", 1), ("forward", 1), ("backward", 6), ("backward", 38)])
def test_the_run_has_the_bits_of_an_uncompiled_one_and_records_that(tiny_recipe, capsys, where, call):
    """A micro-batch has 4 calls: the last two fail in the second micro-batch of a step, one after a checkpoint."""
    recipe = tiny_recipe(**SECTIONS)
    with failing_compiler(where, call):
        run = train(recipe)
    assert warnings_of(capsys) == [LINE]
    assert (run.info["hardware"]["compiled"], run.info["hardware"]["compile_failed"]) == (False, True)
    assert results(run.folder) == results(uncompiled(recipe, like=run).folder)


@pytest.mark.slow
@pytest.mark.parametrize("crashes_in", [(loop, "write_json"), (Pretraining, "finish")])
def test_the_run_resumes_in_its_precision_and_is_compared_with_a_compiled_one(tiny_recipe, monkeypatch, crashes_in):
    """A model this narrow would be in fp32 had it been planned without a compiler."""
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: True)
    recipe = tiny_recipe(**SECTIONS)
    with failing_compiler("forward", 38), mock.patch.object(*crashes_in, side_effect=Crash), pytest.raises(Crash):
        train(recipe)
    with failing_compiler("forward"):
        run = train(recipe)
    assert results(run.folder) == results(uncompiled(recipe, like=run).folder)
    with failing_compiler("forward", call=10**9):
        partner = train(recipe, "model.activation.name=relu")
    assert partner.info["hardware"]["compiled"] and len(cohorts([run, partner])) == 1


def test_with_always_a_failure_is_one_error(tiny_recipe):
    with failing_compiler("backward"):
        message = refusal(train, tiny_recipe(**SECTIONS), "hardware.compile=always")
    assert message.startswith("hardware.compile: compiling failed: fatal error: no kernel") and "\n" not in message


def test_an_error_of_the_model_is_not_blamed_on_the_compiler(tiny_recipe, capsys):
    broken = mock.patch("actbench.nn.block.Block.after_attention", side_effect=ZeroDivisionError)
    with failing_compiler("forward", call=10**9), broken, pytest.raises(ZeroDivisionError):
        train(tiny_recipe(**SECTIONS))
    assert not warnings_of(capsys)


@pytest.mark.slow
@pytest.mark.parametrize(("where", "call"), [("backward", 1), ("forward", 12)])  # while warming up, and later
def test_fine_tuning_trains_on_too(encoder, tmp_path, capsys, where, call):
    with failing_compiler(where, call):
        run = finetuned(encoder, tmp_path)
    assert warnings_of(capsys) == [LINE] and run.info["hardware"]["compile_failed"]
    assert run.metrics() == finetuned(encoder, tmp_path, compile="never").metrics()


def train_with_a_failing_compiler(recipe, where):
    with failing_compiler(where, call=14):
        pretrain(plan_run(recipe), resume=True)


@pytest.mark.slow
@pytest.mark.parametrize(("strategy", "where"), [("ddp", "backward"), ("fsdp", "backward"), ("fsdp", "forward")])
def test_several_processes_train_on_together(tiny_recipe, tmp_path, capfd, strategy, where):
    two = {"compile": "auto", "device": "cpu", "precision": "fp32", "strategy": strategy, "devices": 2}
    recipe = tiny_recipe(**SECTIONS | {"hardware": two, "budget": {"steps": 3}})
    processes.spawn(plan_run(recipe).hardware, partial(train_with_a_failing_compiler, recipe, where))
    run = Run(the_run(tmp_path / "runs"))
    assert warnings_of(capfd) == [LINE]
    assert results(run.folder) == results(uncompiled(recipe, like=run).folder)


COMPILER_WITHOUT_HEADERS = """#!/bin/sh
for word in "$@"; do
  shift
  case "$word" in *include/python3*) word=-I/nonexistent;; esac
  set -- "$@" "$word"
done
exec g++ "$@"
"""


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("g++"), reason="no g++")
def test_a_real_compiler_without_pythons_headers(installed, tiny_recipe, tmp_path):
    compiler = tmp_path / "g++"
    compiler.write_text(COMPILER_WITHOUT_HEADERS)
    compiler.chmod(0o755)
    recipe = tiny_recipe(hardware={"compile": "always", "device": "cpu"})
    variables = {"CXX": str(compiler), "TORCHINDUCTOR_CACHE_DIR": str(tmp_path / "cache")}
    errors = installed("pretrain", "-r", recipe, check=2, **variables).stderr
    assert "Python's headers are missing" in errors.splitlines()[-1] and len(errors.splitlines()) < 10
