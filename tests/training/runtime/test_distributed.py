"""Two CPU processes give the same results as one, stop together, and resume bit-identically."""

import json
import os
import signal
import socket
import time
from functools import partial
from queue import SimpleQueue

import pytest
from torch import nn

from actbench.errors import BadInput, Interrupted, RunFailed
from actbench.nn.block import Block
from actbench.store import Run
from actbench.training.pretrain import Pretraining
from actbench.training.runtime import processes
from actbench.training.runtime.distributed import launch_variables
from actbench.training.runtime.hardware import Hardware
from support.commands import Running
from support.faults import refusal
from support.pretraining import plan_run, results, the_run, train
from support.studies import planned

TWO = Hardware("cpu", "fp32", compiled=False, threads=2, strategy="ddp", devices=2)
ALONE = ["hardware.strategy=single", "hardware.devices=1"]


def train_until_the_second_process_gets_a_signal(recipe):
    if os.environ["LOCAL_RANK"] == "1":
        log = Pretraining.log
        Pretraining.log = lambda *inputs: (log(*inputs), signal.raise_signal(signal.SIGTERM))
    train(recipe)


def experts(over):
    moe = {"experts": 4, "top_k": 2, "d_expert": 16, "load_balance": 0.5, "load_balance_over": over}
    return {"d_ff": None, "moe": moe, "activation": {"name": "poly_norm"}}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("family", "model", "strategy", "n_validated"),  # five validation batches, or too few for the second process
    [
        ("bert", {"activation": {"name": "raf"}}, "ddp", 9),
        ("gpt", experts("step"), "fsdp", 9),
        ("gpt", experts("micro_batch"), "ddp", 2),
    ],
)
def test_two_processes_train_as_one_does(tiny_recipe, family, model, strategy, n_validated):
    """With dropout and accumulation. Experts are balanced over the batch of all processes."""
    recipe = tiny_recipe(
        family,
        model=model,
        batch={"accumulate": 2},
        budget={"steps": 4},
        validation={"sequences": n_validated},
        logging={"every_steps": 2, "ranks": True},
        hardware={"precision": "fp32", "strategy": strategy, "devices": 2, "checkpoint_activations": family == "gpt"},
    )
    run, single = train(recipe, runs="two"), train(recipe, *ALONE, runs="one")
    assert run.id == single.id and run.info["hardware"]["devices"] == 2
    for row, expected in zip(run.metrics(), single.metrics(), strict=True):
        for key in ("loss", "grad_norm", "load_balance", "router_z", "router_entropy", "busiest_expert"):
            assert row.get(key, 0) == pytest.approx(expected.get(key, 0), rel=1e-6 if key == "loss" else 1e-5)
        for slot, gradients in expected.get("gradients", {}).items():
            assert row["gradients"][slot] == {name: pytest.approx(x, abs=1e-6) for name, x in gradients.items()}
        for slot, matrices in expected.get("slots", {}).items():
            assert row["slots"][slot]["in"] == pytest.approx(matrices["in"], rel=1e-3)
    if strategy == "fsdp" or family == "bert":
        with pytest.raises(Interrupted, match="at step 3; --resume"):
            processes.spawn(TWO, partial(train_until_the_second_process_gets_a_signal, recipe))
        assert "hardware.strategy" in refusal(train, recipe, *ALONE)
        assert results(train(recipe).folder) == results(run.folder)


def train_without_moving_the_whole_model(recipe):
    move = nn.Module.to

    def checked(module, *arguments, **options):
        assert not any(isinstance(part, Block) for part in module.modules()), "a device got the whole model"
        return move(module, *arguments, **options)

    nn.Module.to = checked
    train(recipe)


@pytest.mark.slow
def test_fsdp_never_puts_the_whole_model_on_a_device(tiny_recipe, tmp_path):
    recipe = tiny_recipe(hardware={"strategy": "fsdp", "devices": 2}, budget={"steps": 1})
    processes.spawn(TWO, partial(train_without_moving_the_whole_model, recipe))
    assert Run(the_run(tmp_path / "runs")).file("activation_inputs.safetensors").stat().st_size > 1000


def test_a_process_validates_no_more_sequences_at_once_than_it_trains_on(tiny_recipe):
    plan = plan_run(tiny_recipe(hardware={"strategy": "ddp", "devices": 2}))
    assert len(next(plan.validation_batches())["tokens"]) == 4


def by_torchrun(rank, port):
    """On one node."""
    variables = {"RANK": rank, "LOCAL_RANK": rank, "GROUP_RANK": "0", "WORLD_SIZE": "2", "LOCAL_WORLD_SIZE": "2"}
    return {**variables, "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port}


def by_srun(rank, port):
    """On two nodes."""
    step = {"ID": "0", "NUM_TASKS": "2", "NUM_NODES": "2", "TASKS_PER_NODE": "1(x2)", "NODELIST": "127.0.0.1"}
    job = {"JOB_ID": port, "NTASKS": "2", "PROCID": rank, "NODEID": rank, "LOCALID": "0"}
    return {f"SLURM_STEP_{key}": step[key] for key in step} | {f"SLURM_{key}": job[key] for key in job}


@pytest.mark.slow
@pytest.mark.parametrize(("started", "topology"), [(by_torchrun, {"devices": 2}), (by_srun, {"nodes": 2})])
def test_processes_that_a_cluster_started_train_together(tiny_recipe, tmp_path, monkeypatch, started, topology):
    """Only the first writes and prints; an error reaches both."""
    recipe = tiny_recipe(hardware={"strategy": "ddp", "peak_tflops": 0.001, **topology}, budget={"steps": 2})

    def both(code, *options):
        """The output and the errors of each process."""
        with socket.create_server(("127.0.0.1", 0)) as free:
            port, ranks = str(free.getsockname()[1]), []
        for rank in "01":
            with monkeypatch.context() as patched:
                for name, value in started(rank, port).items():
                    patched.setenv(name, value)
                ranks.append(Running(["pretrain", "-r", recipe, "--json", *options], tmp_path))
        outputs = [process.communicate(timeout=100) for process in ranks]
        assert [process.wait() for process in ranks] == [code, code], outputs
        return outputs

    (output, errors), (no_output, other_errors) = both(0)
    assert "validation loss" in errors and "loss" not in other_errors and not no_output
    summary, run = json.loads(output), Run(the_run(tmp_path / "runs"))
    flops = summary["tokens_per_second"] * run.info["model"]["flops_per_token"]
    assert summary["mfu"] == pytest.approx(flops / 2e9, abs=1e-3)
    if started is by_srun:
        (run.folder / "manifest.json").unlink()
        (_, errors), (_, other_errors) = both(2)
        assert "--resume" in errors and "--resume" not in other_errors
        assert "2 processes were started" in both(2, "--set", "hardware.devices=4")[0][1]


def end_the_first_process(way):
    """The second process hangs."""
    if os.environ["LOCAL_RANK"] == "1":
        time.sleep(1000)
    if way == "error":
        raise MemoryError
    if way == "kill":
        signal.raise_signal(signal.SIGKILL)
    else:
        os.kill(int(os.environ["COMMAND_PID"]), signal.SIGTERM)
    time.sleep(1000)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "error", "message"),
    [("error", RunFailed, "MemoryError"), ("kill", RunFailed, "SIGKILL"), ("signal", Interrupted, "--resume")],
)
def test_all_processes_end_together_and_the_cause_is_reported(monkeypatch, way, error, message):
    monkeypatch.setenv("COMMAND_PID", str(os.getpid()))
    with pytest.raises(error, match=message):
        processes.spawn(TWO, partial(end_the_first_process, way))


def test_an_error_of_actbench_is_preferred_to_what_followed_from_it():
    reports = SimpleQueue()
    reports.put((0, "connection closed"))
    reports.put((2, "bad key"))
    error = processes._error(None, reports)
    assert isinstance(error, BadInput) and str(error) == "bad key"


def test_what_cannot_be_distributed_is_refused(tiny_recipe, study_file, tmp_path):
    for hardware, message in (
        ({"devices": 2}, "need a strategy"),
        ({"strategy": "ddp", "devices": 3}, "cannot split 8 sequences"),
        ({"strategy": "ddp", "nodes": 2}, "torchrun"),
    ):
        assert message in refusal(train, tiny_recipe(hardware=hardware))
    assert "hardware.nodes" in refusal(planned, study_file()) and not (tmp_path / "runs").exists()


def test_an_interactive_shell_of_several_tasks_starts_its_own_processes(monkeypatch):
    for name, value in {**by_srun("0", "1"), "SLURM_PTY_PORT": "2"}.items():
        monkeypatch.setenv(name, value)
    assert launch_variables(TWO) == {}
