"""Pre-training in this process: what is recorded, how a stopped run resumes, and where a budget ends."""

import io
import json
import math
import os
import re
import shutil
import signal
from dataclasses import replace
from functools import partial
from itertools import chain, repeat
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch

from actbench.errors import Interrupted
from actbench.evaluation.load import load
from actbench.evaluation.perplexity import likelihood
from actbench.messages import sent_to
from actbench.store import Run, RunWriter
from actbench.store.atomic import append
from actbench.training import pretrain
from actbench.training.larger_budget import resume_shorter_run
from actbench.training.runtime import hardware
from actbench.training.runtime.distributed import is_main_process
from support.commands import command
from support.faults import flip_a_bit, refusal
from support.pretraining import plan_run, results

RAF = {"activation": {"name": "raf"}}
MOE = {"experts": 4, "top_k": 2, "d_expert": 24, "load_balance": 0.5}
EXPERTS = {"model": {"d_ff": None, "moe": MOE}, "batch": {"accumulate": 2}, "logging": {"every_steps": 3}}
UNFREEZING = {
    "model": {"activation": {"name": "poly_norm"}, "activation_overrides": [{"layers": 1, "name": "swiglu"}]},
    "optimizer": {"activation": {"lr": 0.05, "unfreeze_after": 4}},
}
CONSTANT = {"schedule": {"kind": "constant", "warmup_fraction": 0.0}}


@pytest.fixture
def planned(tiny_recipe, tmp_path, monkeypatch):
    """Plans the tiny recipe, with five steps and the sections that differ, in the folder `runs`."""
    monkeypatch.chdir(tmp_path)

    def make(family="bert", runs="runs", **sections):
        often = {"validation": {"every_steps": 3, "sequences": 8}, "budget": {"steps": 5}}
        return plan_run(tiny_recipe(family, **{**often, **sections}), runs=runs)

    return make


@pytest.fixture
def train(planned):
    """Trains the planned run to its end, or resumes it."""
    return lambda *family, **sections: pretrain.pretrain(planned(*family, **sections), resume=True)


@pytest.fixture
def stop(planned, monkeypatch):
    """Trains the planned run until a signal that comes during `step`, or during the validation after it."""

    def run(step, *family, validating=False, **sections):
        plan, micro_batches = planned(*family, **sections), pretrain.Pretraining.micro_batches

        def stopping_batches(loop, number):
            if number == step - 1:
                signal.raise_signal(signal.SIGTERM)
            return micro_batches(loop, number)

        def stopping_likelihood(*inputs):
            signal.raise_signal(signal.SIGTERM)
            return likelihood(*inputs)

        with monkeypatch.context() as patched, pytest.raises(Interrupted, match=f"at step {step}; --resume"):
            patched.setattr(pretrain.Pretraining, "micro_batches", stopping_batches)
            patched.setattr(pretrain, "likelihood", stopping_likelihood if validating else likelihood)
            pretrain.pretrain(plan, resume=True)
        return Run(plan.folder)

    return run


@pytest.fixture
def resumes_exactly(train):
    """Whether the run ends as one that was never stopped."""

    def compare(*family, **sections):
        resumed, uninterrupted = (train(*family, runs=runs, **sections) for runs in ("runs", "uninterrupted"))
        return results(resumed.folder) == results(uninterrupted.folder)

    return compare


def slots(run):
    return {slot["name"]: slot for slot in json.loads((run.folder / "activations.json").read_text())["slots"]}


def rows(run, kind):
    return [row for row in run.metrics() if row["kind"] == kind]


@pytest.mark.parametrize(("family", "sections"), [("bert", UNFREEZING), ("gpt", EXPERTS)])
def test_a_stopped_run_resumes_to_the_same_bits(planned, stop, resumes_exactly, family, sections):
    """With dropout and unlogged losses; stopped by the first release, before a validation, and during one."""
    writer = RunWriter(stop(2, family, **sections).folder)
    assert "continue with --resume" in refusal(pretrain.pretrain, planned(family, **sections), resume=False)
    torch.save(as_trainer_saved(torch.load(writer.checkpoint)), writer.checkpoint)
    stop(3, family, **sections)
    assert not rows(stop(3, family, validating=True, **sections), "validation"), "a long validation is not waited for"
    assert resumes_exactly(family, **sections)


@pytest.mark.slow
def test_attention_that_starts_local_resumes_to_the_same_bits(stop, resumes_exactly):
    model = {"positions": "rotary", "attention_start": "local"}
    stop(2, "bert", model=model)
    assert resumes_exactly("bert", model=model)


def test_the_time_left_leaves_out_the_compiling_in_the_first_steps(capsys):
    display = pretrain.Display(0.0)
    for step, seconds in ((10, 110.0), (30, 130.0)):
        row = {"kind": "train", "step": step, "seconds": seconds, "loss": 5.0, "tokens_per_second": 1.0}
        display.show(row, step / 100)
    assert capsys.readouterr().err.endswith("about 70 s left\n")


def as_trainer_saved(state):
    """A checkpoint of the first release: without a seal, and with losses apart from the routers'."""
    (losses,) = state["losses"]
    return {
        "global_step": state["step"],
        "state_dict": {f"model.{name}": weight for name, weight in state["model"].items()},
        "optimizer_states": [state["optimizer"]],
        "callbacks": {"Recorder": {"seconds": state["seconds"], "coefficients": None}},
        "unlogged_losses": [loss[0] for loss in losses],
        "unlogged_router_losses": [loss[1:] for loss in losses if len(loss) > 1],
    }


@pytest.mark.slow
def test_a_run_does_not_resume_from_a_damaged_file_or_in_another_precision(planned, stop, tmp_path):
    (tmp_path / "own.py").write_text(CURVE.format(start=1.0))
    model = {"activation": {"name": "own.py:Curve"}}
    writer, plan = RunWriter(stop(2, model=model).folder), planned(model=model)
    resume = partial(pretrain.pretrain, resume=True)
    for name in ("checkpoints/last.ckpt", "metrics.jsonl", "tokenizer.json", "recipe.yaml", "run.json", "activ*.py"):
        (path,) = writer.folder.glob(name)
        content = path.read_bytes()
        flip_a_bit(path)
        assert path.name in refusal(resume, plan)
        path.write_bytes(content[: len(content) // 2])
        assert path.name in refusal(resume, plan)
        path.write_bytes(content)
    assert "hardware.compiled" in refusal(resume, replace(plan, hardware=replace(plan.hardware, compiled=True)))


@pytest.mark.slow
def test_a_run_is_saved_and_resumed_without_the_temporary_folder(stop, train, monkeypatch):
    """On a cluster's node that folder may be small."""
    train(runs="first")  # torch looks for the folder when its optimisers are first used
    monkeypatch.setattr("tempfile.tempdir", os.devnull)
    assert RunWriter(stop(2).folder).checkpoint.exists()
    assert train().manifest


def test_coefficients_are_recorded_with_gradients_before_clipping(train):
    overrides = [{"slot": "pooler", "name": "raf"}, {"layers": 1, "name": "raf", "sharing": "channel"}]
    optimizer = {"clip_norm": 1e-6, "activation": {"lr": 0.1}, "activation_overrides": [{"layers": 0, "frozen": True}]}
    run = train(model={**RAF, "activation_overrides": overrides, "d_ff": 256}, optimizer=optimizer)
    recorded = rows(run, "coefficients")
    assert [row["step"] for row in recorded] == [3, 5]
    values, gradients = recorded[-1]["values"], recorded[-1]["gradients"]
    assert values["layers.0"] == slots(run)["layers.0"]["final"] == slots(run)["layers.0"]["initial"]
    for slot in ("layers.0", "pooler"):  # frozen, and never used in pre-training
        assert gradients[slot] == {"numerator": None, "denominator": None}
    assert gradients["layers.1"]["numerator"]["max"] > 1e-5
    numbers = torch.tensor(slots(run)["layers.1"]["final"]["numerator"], dtype=torch.float64)  # more than a thousand
    summary = {"mean": numbers.mean(), "std": numbers.std(correction=0), "min": numbers.min(), "max": numbers.max()}
    assert values["layers.1"]["numerator"] == pytest.approx({name: x.item() for name, x in summary.items()}, rel=1e-9)


@pytest.mark.slow
def test_a_run_records_what_its_routers_decide(train, actbench):
    model = {"d_ff": None, "moe": {**MOE, "activation_sharing": "expert"}, "activation": {"name": "poly_norm"}}
    run = train("gpt", model=model, validation={"sequences": 20})
    experts, layers = run.summary["experts"], rows(run, "experts")[-1]["layers"]
    assert list(layers) == ["layers.0", "layers.1"]
    assert all(sum(layer["load"]) == pytest.approx(1) for layer in layers.values())
    assert experts["busiest_expert"] == 4 * max(max(layer["load"]) for layer in layers.values())
    # The routers have hardly left uniform probabilities.
    uniform = {"router_entropy": math.log(4), "load_balance": 1, "router_z": math.log(4) ** 2, "dropped_tokens": 0}
    assert {key: experts[key] for key in uniform} == pytest.approx(uniform, rel=0.1)
    assert list(slots(run)) == [f"layers.{layer}.expert.{expert}" for layer in range(2) for expert in range(4)]
    actbench("plot", "activations", run.folder, "-o", "a.svg", check=0)


@pytest.mark.parametrize(("family", "model"), [("bert", RAF), ("gpt", EXPERTS["model"])])
def test_micro_batches_add_up_to_one_large_batch(train, family, model):
    """BERT's masks follow from the sequence, however a batch is cut. Dropout is keyed by micro-batch, so it is off."""

    def logged(accumulate, **changes):
        sections = {"model": {**model, "dropout": 0.0, **changes}, "batch": {"accumulate": accumulate}}
        run = train(family, runs=str(accumulate), hardware={"precision": "fp32"}, budget={"steps": 3}, **sections)
        return [row.get(key, 0) for row in rows(run, "train") for key in ("loss", "load_balance", "grad_norm")]

    assert logged(2) == pytest.approx(logged(1), rel=1e-5)
    if "moe" in model:
        assert logged(2, moe={**MOE, "load_balance_over": "micro_batch"}) != pytest.approx(logged(1), rel=1e-4)


STARTED_BY = {  # the variables of a process that trains alone, though its job may have more tasks
    "sbatch --ntasks=2": {"SLURM_NTASKS": "2", "SLURM_JOB_ID": "7", "SLURM_JOB_NAME": "train", "SLURM_PROCID": "0"},
    "srun --ntasks=4, a seed each": {
        "SLURM_NTASKS": "4", "SLURM_JOB_ID": "7", "SLURM_STEP_NUM_TASKS": "4", "SLURM_STEP_TASKS_PER_NODE": "4",
        "SLURM_PROCID": "3", "SLURM_LOCALID": "3", "SLURM_NODEID": "0", "MASTER_ADDR": "127.0.0.1",
    },
    "torchrun --nproc-per-node=1": {
        "TORCHELASTIC_RUN_ID": "x", "RANK": "0", "WORLD_SIZE": "1", "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1",
        "GROUP_RANK": "0",
    },
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("command", STARTED_BY)
def test_a_process_trains_alone_whatever_started_it(planned, train, monkeypatch, command):
    monkeypatch.setattr(os, "environ", {**os.environ, **STARTED_BY[command]})
    Path("hpc_ckpt_1.ckpt").write_text("Lightning's Trainer would load this under Slurm.")
    assert is_main_process(planned().hardware) and train(budget={"steps": 1}).summary["steps"] == 1


def let_steps_take(monkeypatch, first, later):
    """Replaces the loop's clock, which it reads before and after each step."""
    readings = (reading for seconds in chain([first], repeat(later)) for reading in (0.0, seconds))
    monkeypatch.setattr("actbench.training.loop.time", SimpleNamespace(perf_counter=lambda: next(readings)))


@pytest.mark.slow
def test_a_budget_in_tokens_or_minutes_ends_where_it_says(train, monkeypatch):
    assert train(budget={"steps": None, "tokens": 8 * 32 * 2 + 5}).summary["steps"] == 2
    let_steps_take(monkeypatch, first=0.0, later=7.0)
    summary = train(budget={"steps": None, "minutes": 1}).summary
    assert (summary["steps"], summary["seconds"]) == (10, 63.0)


def test_a_slow_first_step_takes_nothing_from_a_budget_in_minutes(train, monkeypatch):
    """It compiles. Otherwise the warm-up would be over before the second step."""
    let_steps_take(monkeypatch, first=100.0, later=7.0)
    assert train(budget={"steps": None, "minutes": 1}).summary["steps"] == 10


def test_a_run_is_compiled_where_that_saves_time_alike_for_both_of_a_pair(planned, monkeypatch):
    monkeypatch.setattr(hardware, "has_compiler", lambda device: True)
    budgets = {"long": {"steps": 20_000}, "short": {"steps": 48}, "hour": {"steps": None, "minutes": 60.0}}

    def compiled(way, name="gelu"):
        model = {"activation": {"name": name}}
        plans = [planned(budget=budget, hardware={"compile": way}, model=model) for budget in budgets.values()]
        return [plan.hardware.compiled for plan in plans]

    assert compiled("auto") == compiled("auto", "raf") == [True, False, True]
    assert compiled("always") == [True] * 3 and compiled("never") == [False] * 3
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: True)  # but not for narrow models uncompiled
    long, short = (planned(budget=budgets[name], hardware={"compile": "auto"}) for name in ("long", "short"))
    assert (long.hardware.precision, short.hardware.precision) == ("bf16", "fp32")
    short.folder.mkdir(parents=True)  # as a release left it that compiled all runs
    pretrain.describe_run(replace(short, hardware=long.hardware), RunWriter(short.folder))
    assert planned(budget=budgets["short"], hardware={"compile": "auto"}).hardware.compiled, "it resumes as it began"


CURVE = """
import torch

class Curve(torch.nn.PReLU):
    def __init__(self):
        super().__init__(init={start})
"""


@pytest.mark.slow
def test_a_users_activations_travel_with_their_run(train, tmp_path):
    """The run's identity depends on their code, not on where the files lie."""
    for name, start in (("one", 1.0), ("two", 3.0)):
        text = "# -*- coding: latin-1 -*-\r\n# \xe9" + CURVE.format(start=start)  # copied to the byte, whatever it is
        (tmp_path / f"{name}.py").write_bytes(text.encode("latin-1"))

    def model(folder):
        overrides = [{"layers": 1, "name": f"{folder}/two.py:Curve"}]
        return {"activation": {"name": f"{folder}/one.py:Curve"}, "activation_overrides": overrides}

    run = train(model=model("."), budget={"steps": 2})
    assert "-curve-s0-" in run.id and len(set(run.info["code"].values())) == 2
    assert [slots(run)[f"layers.{i}"]["initial"]["weight"] for i in range(2)] == [[1.0], [3.0]]
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    for file in tmp_path.glob("*.py"):
        file.rename(elsewhere / file.name)
    final = load(run).state_dict()["layers.1.feed_forward.activation.weight"]
    assert final.tolist() == slots(run)["layers.1"]["final"]["weight"]
    assert train(model=model("elsewhere"), budget={"steps": 2}).id == run.id
    (elsewhere / "two.py").write_text(CURVE.format(start=2.0), encoding="utf-8")
    assert train(model=model("elsewhere"), budget={"steps": 2}).id != run.id


@pytest.mark.slow
def test_a_larger_budget_continues_a_smaller_one(train, resumes_exactly):
    sections = {**CONSTANT, "logging": {"every_steps": 3}}
    train(budget={"steps": 2}, checkpoint={"every_steps": 7}, **sections)
    done = command("pretrain", "-r", "bert.yaml", "--resume", "--set=budget.steps=5", "--set=checkpoint.every_steps=4")
    assert "resuming from step 2" in done.stderr and resumes_exactly(**sections)
    assert len(list(Path("runs").iterdir())) == 2, "it is the run that the command trained"


@pytest.mark.slow
def test_a_larger_budget_says_why_it_does_not_continue_a_smaller_one(train, planned, monkeypatch):
    def message(plan):
        with sent_to((messages := []).append):
            resume_shorter_run(plan)
        return " ".join(messages)

    train(budget={"steps": 1})
    assert "its learning rate schedule depended" in message(planned())
    short, longer = train(budget={"steps": 1}, **CONSTANT), planned(**CONSTANT)
    assert "nothing to resume" in message(planned(seed=1, **CONSTANT))
    assert "validation.every_steps (3, now 7)" in message(planned(validation={"every_steps": 7}, **CONSTANT))
    with monkeypatch.context() as patched:
        patched.setattr("actbench.training.larger_budget.has_wrong_mixture_weights", lambda run: True)
        assert "nothing to resume" in message(longer)
    flip_a_bit(RunWriter(short.folder).checkpoint)
    assert "damaged checkpoint" in message(longer) and "remove" not in message(longer), "the finished run is good"
    shutil.rmtree(short.folder / "checkpoints")
    assert "its checkpoint is gone" in message(longer)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [2, 4])
def test_another_budget_takes_from_a_killed_run_only_what_its_own_training_has(stop, planned, resumes_exactly, steps):
    """Not the rows after the checkpoint, and no last step without its validation."""
    killed = stop(2, **CONSTANT)
    RunWriter(killed.folder).log({**killed.metrics()[-1], "step": 3})
    append(killed.folder / "metrics.jsonl", "\0\0\0\n")  # as after a power cut
    resume_shorter_run(planned(budget={"steps": steps}, **CONSTANT))
    assert resumes_exactly(budget={"steps": steps}, **CONSTANT)


def test_a_budget_that_is_worth_compiling_continues_one_that_was_not(train, planned):
    train(budget={"steps": 1}, **CONSTANT)
    longer, messages = planned(**CONSTANT), []
    with sent_to(messages.append):
        resume_shorter_run(replace(longer, hardware=replace(longer.hardware, compiled=True)))
    assert "resuming from step 1" in messages[0] and "only one of the two is compiled" in messages[0]


def test_only_the_first_task_of_srun_looks_for_a_shorter_run(planned, monkeypatch):
    monkeypatch.setattr(os, "environ", {**os.environ, **STARTED_BY["srun --ntasks=4, a seed each"]})
    with sent_to(pytest.fail):
        resume_shorter_run(planned(hardware={"strategy": "ddp", "devices": 4}))


@pytest.mark.slow
def test_a_run_that_starts_over_reads_nothing_of_the_attempt_before(stop, resumes_exactly):
    folder = stop(2).folder
    shutil.rmtree(folder / "checkpoints")
    (folder / "metrics.jsonl").write_text("\0\0\0\n")
    assert resumes_exactly()


def test_a_signal_saves_the_state_when_nobody_reads_the_progress(stop, monkeypatch):
    """Ctrl-C also ends the `tee` of `actbench pretrain 2>&1 | tee log`."""
    monkeypatch.setattr("sys.stderr", Mock(write=Mock(side_effect=BrokenPipeError), isatty=lambda: False))
    assert RunWriter(stop(1).folder).checkpoint.exists()


@pytest.mark.slow
@pytest.mark.parametrize("notebook", [{}, {"JPY_PARENT_PID": "1"}])
def test_a_terminal_shows_a_bar_of_one_line_unless_it_is_a_notebooks(train, monkeypatch, notebook):
    terminal = io.StringIO()
    terminal.isatty = lambda: True
    monkeypatch.setattr("sys.stderr", terminal)
    monkeypatch.setattr(os, "environ", {**os.environ, "TERM": "xterm", "COLUMNS": "80", **notebook})
    train()
    bar = r"100%  step 5  loss [\d.]+ \(validation [\d.]+\) [\d,]+ tokens/s.*0:00:00"
    assert bool(re.search(bar, terminal.getvalue())) == ("\x1b" in terminal.getvalue()) == (not notebook)
