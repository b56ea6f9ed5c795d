"""Pre-training in this process: what is recorded, how a stopped run resumes, and what ends a run."""

import json
import math
import os
import shutil
import signal
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from lightning.pytorch import Trainer

from actbench.config import load_recipe
from actbench.errors import BadInput, Interrupted, RunFailed, silent
from actbench.evaluation.load import load
from actbench.evaluation.perplexity import likelihood
from actbench.nn.build import build
from actbench.store import Run, RunWriter
from actbench.store.atomic import append
from actbench.training import checkpoint, hardware, pretrain
from actbench.training.distributed import leads
from actbench.training.larger_budget import resume_shorter_run
from actbench.training.loop import TrainingModule
from actbench.training.plan import plan
from actbench.training.results import unigram_loss

RAF = {"activation": {"name": "raf"}}
EXPERTS = {"d_ff": None, "moe": {"experts": 4, "top_k": 2, "d_expert": 24, "load_balance": 0.5}}
LOG_LATE = {"logging": {"every_steps": 3}}
ACCUMULATING = {"batch": {"accumulate": 2}, **LOG_LATE}
UNFREEZING = {
    "model": {"activation": {"name": "poly_norm"}, "activation_overrides": [{"layers": 1, "name": "swiglu"}]},
    "optimizer": {"activation": {"lr": 0.05, "unfreeze_after": 4}},
}
CONSTANT = {"schedule": {"kind": "constant", "warmup_fraction": 0.0}}


@pytest.fixture
def planned(tiny_recipe, tmp_path, monkeypatch):
    """Plans the tiny recipe, with eight steps and the sections that differ, in the folder `runs`."""
    monkeypatch.chdir(tmp_path)

    def make(family="bert", runs="runs", **sections):
        often = {"validation": {"every_steps": 3, "sequences": 8}, "budget": {"steps": 8}}
        return plan(load_recipe(tiny_recipe(family, **{**often, **sections})), tmp_path / runs, silent)

    return make


@pytest.fixture
def train(planned, monkeypatch):
    """Trains it to its end, or until a signal that comes during the step `stop_at` or its `validation`."""

    def run(family="bert", stop_at=0, at="step", resume=False, **sections):
        plan = planned(family, **sections)
        if not stop_at:
            return pretrain.pretrain(plan, resume=resume, say=silent)
        with monkeypatch.context() as patched, pytest.raises(Interrupted, match=f"at step {stop_at}; --resume"):
            if at == "step":
                batches = pretrain.Pretraining.micro_batches
                patched.setattr(
                    pretrain.Pretraining,
                    "micro_batches",
                    lambda self, n: (n == stop_at - 1 and stop(), batches(self, n))[1],
                )
            else:
                patched.setattr(pretrain, "likelihood", lambda *inputs: (stop(), likelihood(*inputs))[1])
            pretrain.pretrain(plan, resume=resume, say=silent)
        return Run(plan.folder)

    return run


def stop():
    signal.raise_signal(signal.SIGTERM)


def results(run):
    """All that must be equal between two runs of one recipe: every number but the clock's."""
    clock = ("seconds", "tokens_per_second")
    rows = [{key: value for key, value in row.items() if key not in clock} for row in run.metrics()]
    weights, activations = (run.folder / name for name in ("model.safetensors", "activations.json"))
    return rows, weights.read_bytes(), activations.read_bytes()


def slots(run):
    return {slot["name"]: slot for slot in json.loads((run.folder / "activations.json").read_text())["slots"]}


def rows(run, kind):
    return [row for row in run.metrics() if row["kind"] == kind]


@pytest.mark.parametrize(
    ("family", "sections"),
    [("bert", UNFREEZING), ("gpt", {"model": RAF, **ACCUMULATING}), ("gpt", {"model": EXPERTS, **ACCUMULATING})],
    ids=["unfreezing", "accumulating", "experts"],
)
def test_a_stopped_run_resumes_to_the_same_bits(train, family, sections):
    """With dropout and unlogged losses; stopped between steps, before or in a validation, or by the first release."""
    expected = results(train(family, runs="uninterrupted", **sections))
    stopped = train(family, stop_at=2, runs="trainer", **sections)
    with pytest.raises(BadInput, match="--resume goes on"):
        train(family, runs="trainer", **sections)
    writer = RunWriter(stopped.folder)
    state = checkpoint.read(writer)
    assert state is not None
    torch.save(as_trainer_saved(state), stopped.folder / "trainer")  # the state is mapped from the checkpoint
    (stopped.folder / "trainer").replace(writer.checkpoint)
    assert results(train(family, resume=True, runs="trainer", **sections)) == expected

    train(family, stop_at=3, **sections)
    stopped = train(family, stop_at=3, at="validation", resume=True, **sections)
    assert not rows(stopped, "validation"), "a long validation is not waited for"
    assert results(train(family, resume=True, **sections)) == expected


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


def test_coefficients_are_recorded_with_gradients_before_clipping(train):
    overrides = [{"slot": "pooler", "name": "raf"}, {"layers": 1, "name": "raf", "sharing": "channel"}]
    optimizer = {"clip_norm": 1e-6, "activation": {"lr": 0.1}, "activation_overrides": [{"layers": 0, "frozen": True}]}
    run = train(model={**RAF, "activation_overrides": overrides, "d_ff": 256}, optimizer=optimizer)
    recorded = rows(run, "coefficients")
    assert [row["step"] for row in recorded] == [3, 6, 8]
    values, gradients = recorded[-1]["values"], recorded[-1]["gradients"]
    assert values["layers.0"] == slots(run)["layers.0"]["final"] == slots(run)["layers.0"]["initial"]
    for slot in ("layers.0", "pooler"):  # frozen, and never used in pre-training
        assert gradients[slot] == {"numerator": None, "denominator": None}
    assert gradients["layers.1"]["numerator"]["max"] > 1e-5
    numbers = torch.tensor(slots(run)["layers.1"]["final"]["numerator"], dtype=torch.float64)  # more than a thousand
    summary = {"mean": numbers.mean(), "std": numbers.std(correction=0), "min": numbers.min(), "max": numbers.max()}
    assert values["layers.1"]["numerator"] == pytest.approx({name: x.item() for name, x in summary.items()}, rel=1e-9)


@pytest.mark.parametrize("family", ["bert", "gpt", "experts"])
def test_micro_batches_add_up_to_one_large_batch(train, family):
    """BERT's masks follow from the sequence, however a batch is cut. Dropout is keyed by micro-batch, so it is off."""
    keys = ("loss", "load_balance", "router_z", "grad_norm") if family == "experts" else ("loss",)

    def logged(accumulate, **moe):
        model = {"d_ff": None, "moe": {**EXPERTS["moe"], **moe}} if family == "experts" else RAF
        run = train(
            "bert" if family == "bert" else "gpt",
            runs=f"{accumulate}{moe}",
            model={"dropout": 0.0, **model},
            batch={"accumulate": accumulate},
            hardware={"precision": "fp32"},
        )
        return [row[key] for row in rows(run, "train") for key in keys]

    assert logged(4) == pytest.approx(logged(1), rel=1e-5)
    if family == "experts":
        assert logged(4, load_balance_over="micro_batch") != pytest.approx(logged(1), rel=1e-4)


# Breaks in the 13th training pass, which is in the 7th step of two, and in the second layer alone.
BREAKS = """\
import os, torch
from actbench.activations import Activation, register
made = []

@register("breaks")
class Breaks(Activation):
    def __init__(self):
        super().__init__()
        self.a = torch.nn.Parameter(torch.tensor(0.5))
        self.passes = 0
        made.append(self)

    def compute(self, x):
        self.passes += self.training and torch.is_grad_enabled()
        y = torch.nn.functional.gelu(x) + self.a * 0.01 * x
        if self.passes < 13 or self is not made[-1] or "BREAKS" not in os.environ:
            return y
        return y * float(os.environ["BREAKS"]) + (self.a - self.a.detach()).sqrt()  # whose slope is infinite there
"""


@pytest.mark.parametrize(
    ("factor", "place"),
    [("nan", "the output of the activation of layers.1"), ("1", "the gradient of 'a' of the activation of layers.1")],
)
def test_a_step_that_is_not_finite_is_located_and_not_taken(train, tmp_path, monkeypatch, factor, place):
    (tmp_path / "own.py").write_text(BREAKS)
    rarely = {key: {"every_steps": 100} for key in ("logging", "validation", "checkpoint")}
    sections = {"model": {"activation": {"name": "own.py:Breaks"}}, "batch": {"accumulate": 2}, **rarely}
    with monkeypatch.context() as patched:
        patched.setenv("BREAKS", factor)
        with pytest.raises(RunFailed, match=f"at step 7, first in {place}; .* step 6 is saved"):
            train(**sections)
    assert results(train(resume=True, **sections)) == results(train(runs="uninterrupted", **sections))


@pytest.mark.parametrize("checked", ["checkpoint", "validation"])
def test_weights_that_are_not_finite_are_never_saved(train, tmp_path, checked):
    often = {"logging": {"every_steps": 100}, "validation": {"every_steps": 100}, checked: {"every_steps": 1}}
    with pytest.raises(RunFailed, match="finite"):
        train(optimizer={"lr": 1e38, "clip_norm": None}, **often)
    (folder,) = (tmp_path / "runs").iterdir()
    assert Run(folder).status == "failed" and "finite" in str(Run(folder).failure)
    assert not RunWriter(folder).checkpoint.exists()


STARTED_BY = {  # the variables of a process that trains alone, though its job may have more tasks
    "sbatch --ntasks=2": {"SLURM_NTASKS": "2", "SLURM_JOB_ID": "7", "SLURM_JOB_NAME": "train", "SLURM_PROCID": "0"},
    "srun --ntasks=1": {"SLURM_NTASKS": "1", "SLURM_JOB_ID": "7", "SLURM_STEP_NUM_TASKS": "1", "SLURM_PROCID": "0"},
    "srun --ntasks=4, a seed each": {
        "SLURM_NTASKS": "4", "SLURM_JOB_ID": "7", "SLURM_STEP_NUM_TASKS": "4", "SLURM_STEP_TASKS_PER_NODE": "4",
        "SLURM_PROCID": "3", "SLURM_LOCALID": "3", "SLURM_NODEID": "0", "MASTER_ADDR": "127.0.0.1",
    },
    "torchrun --nproc-per-node=1": {
        "TORCHELASTIC_RUN_ID": "x", "RANK": "0", "WORLD_SIZE": "1", "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1",
        "GROUP_RANK": "0",
    },
}  # fmt: skip


@pytest.mark.parametrize("command", STARTED_BY)
def test_a_process_trains_alone_whatever_started_it(train, monkeypatch, command):
    monkeypatch.setattr(os, "environ", {**os.environ, **STARTED_BY[command]})
    assert leads() and train(budget={"steps": 2}).summary["steps"] == 2


def test_lightnings_trainer_runs_the_module_as_it_is(planned, train):
    sections = {**CONSTANT, "optimizer": {"clip_norm": None}}
    plan = planned(**sections)
    recipe = plan.recipe
    module = TrainingModule(build(recipe.model, plan.vocab_size, recipe.batch.length, recipe.seed), recipe)
    quietly = {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
    trainer = Trainer(max_steps=3, accelerator="cpu", enable_model_summary=False, **quietly)
    trainer.fit(module, plan.stream)
    expected = [row["loss"] for row in rows(train(**sections), "train")[:3]]
    assert [loss.item() for loss in module.losses] == pytest.approx(expected, rel=1e-2)


def test_a_budget_in_tokens_or_minutes_ends_where_it_says(train):
    assert train(budget={"steps": None, "tokens": 8 * 32 * 7 + 5}).summary["steps"] == 7
    rarely = {"every_steps": 10_000}
    run = train(budget={"steps": None, "minutes": 0.02}, validation=rarely, logging=rarely)
    assert 1.2 <= run.summary["seconds"] < 5


def test_a_run_is_compiled_where_that_saves_time_alike_for_both_of_a_pair(planned, monkeypatch):
    monkeypatch.setattr(hardware, "has_compiler", lambda device: True)
    budgets = {"long": {"steps": 20_000}, "short": {"steps": 48}, "hour": {"steps": None, "minutes": 60.0}}

    def compiled(way, name="gelu"):
        model = {"activation": {"name": name}}
        plans = [planned(budget=budget, hardware={"compile": way}, model=model) for budget in budgets.values()]
        return [plan.hardware.compiled for plan in plans]

    assert compiled("auto") == compiled("auto", "raf") == compiled("auto", "swiglu") == [True, False, True]
    assert compiled("always") == [True] * 3 and compiled("never") == [False] * 3
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: True)  # but not for narrow models uncompiled
    long, short = (planned(budget=budgets[name], hardware={"compile": "auto"}) for name in ("long", "short"))
    assert (long.hardware.precision, short.hardware.precision) == ("bf16", "fp32")
    writer = RunWriter(short.folder)
    writer.folder.mkdir(parents=True)
    pretrain.describe_run(short, writer)
    info = json.loads((short.folder / "run.json").read_text())
    info["hardware"]["compiled"] = True  # as a release did that compiled all runs
    (short.folder / "run.json").write_text(json.dumps(info))
    assert planned(budget=budgets["short"], hardware={"compile": "auto"}).hardware.compiled, "it resumes as it began"


CURVE = """
import torch

class Curve(torch.nn.PReLU):
    def __init__(self):
        super().__init__(init={start})
"""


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


@pytest.mark.parametrize(
    ("sections", "message"),
    [
        ({**CONSTANT, **LOG_LATE}, "going on from step 4"),
        ({}, "its learning rate depended"),
        (CONSTANT, "its checkpoint is gone"),
        ({**CONSTANT, "seed": 1}, "nothing to resume: training from the start"),
    ],
)
def test_a_larger_budget_continues_a_smaller_one_where_that_is_the_same_training(train, planned, sections, message):
    short = train(budget={"steps": 4}, **{**sections, "seed": 0})
    if "gone" in message:
        shutil.rmtree(short.folder / "checkpoints")
    messages = []
    resume_shorter_run(planned(**sections), messages.append)
    assert message in messages[0]
    if "going on" in message:
        assert results(train(resume=True, **sections)) == results(train(runs="uninterrupted", **sections))


@pytest.mark.parametrize("steps", [4, 7])
def test_another_budget_takes_from_a_killed_run_only_what_its_own_training_has(train, planned, steps):
    """Not the rows after the checkpoint, and no last step without its validation."""
    killed = train(stop_at=4, **CONSTANT)
    RunWriter(killed.folder).log({**killed.metrics()[-1], "step": 5})
    append(killed.folder / "metrics.jsonl", "\0\0\0\n")  # as after a power cut
    sections = {**CONSTANT, "budget": {"steps": steps}}
    resume_shorter_run(planned(**sections), silent)
    assert results(train(resume=True, **sections)) == results(train(runs="uninterrupted", **sections))


def test_one_task_of_srun_copies_the_shorter_run(train, planned, monkeypatch):
    train(budget={"steps": 4}, **CONSTANT)
    longer = planned(hardware={"strategy": "ddp", "devices": 4}, **CONSTANT)
    monkeypatch.setattr(os, "environ", {**os.environ, **STARTED_BY["srun --ntasks=4, a seed each"]})
    resume_shorter_run(longer, pytest.fail)
    assert not longer.folder.exists()


def test_a_run_that_starts_over_reads_nothing_of_the_attempt_before(train):
    folder = train(stop_at=2).folder
    shutil.rmtree(folder / "checkpoints")
    (folder / "metrics.jsonl").write_text("\0\0\0\n")
    assert results(train(resume=True)) == results(train(runs="uninterrupted"))


def test_a_signal_saves_the_state_when_nobody_reads_the_progress(train, monkeypatch):
    """Ctrl-C also ends the `tee` of `actbench pretrain 2>&1 | tee log`."""
    monkeypatch.setattr("sys.stderr", Mock(write=Mock(side_effect=BrokenPipeError), isatty=lambda: False))
    assert RunWriter(train(stop_at=1).folder).checkpoint.exists()


def test_no_budget_continues_a_mixture_with_wrong_weights(train, planned, monkeypatch):
    train(budget={"steps": 4}, **CONSTANT)
    monkeypatch.setattr("actbench.training.larger_budget.has_other_weights", lambda run: True)
    messages = []
    resume_shorter_run(planned(**CONSTANT), messages.append)
    assert "nothing to resume" in messages[0]


def test_a_budget_that_is_worth_compiling_continues_one_that_was_not(train, planned):
    train(budget={"steps": 4}, **CONSTANT)
    longer, messages = planned(**CONSTANT), []
    resume_shorter_run(replace(longer, hardware=replace(longer.hardware, compiled=True)), messages.append)
    assert "going on from step 4" in messages[0] and "only one of the two is compiled" in messages[0]


def test_the_unigram_loss_is_that_of_word_frequencies(decoder):
    """Three of token 0 and one of token 1, each counted once more, give 4/6 and 2/6."""
    tokens = SimpleNamespace(train=np.array([0, 0, 0, 1], dtype=np.uint16))
    batches = [{"targets": torch.tensor([[0, 1]])}]
    planned = SimpleNamespace(tokens=tokens, vocab_size=2, validation_batches=lambda: batches)
    assert unigram_loss(planned) == pytest.approx(-math.log(4 / 6 * 2 / 6) / 2)
    assert 1 < decoder.summary["unigram_loss"] < math.log(decoder.info["data"]["vocabulary_size"])
