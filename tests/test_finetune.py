"""Fine-tuning: runs repeat, resume after a signal and end when they should, in this process and as a command."""

import json
import re
import shutil
import signal
import subprocess
import time
from dataclasses import replace

import fake_runs
import numpy as np
import pytest
import torch
from conftest import COMMAND
from toy_finetuning import SCORES, plans

from actbench.data.tasks import Example
from actbench.errors import BadInput, Interrupted, silent
from actbench.evaluation.objectives import predict
from actbench.store import claim
from actbench.training import finetune as training
from actbench.training import hardware, loop


def results(run):
    """All that must be equal between two runs of one plan: everything but the time."""
    files = [(run.folder / name).read_bytes() for name in ("metrics.jsonl", "activations.json")]
    return run.id, {**run.summary, "seconds": 0}, files


def test_an_interrupted_run_resumes_to_the_same_bits(encoder, tmp_path, monkeypatch):
    """Stopped during the first step, in the middle of the third epoch, and while it is validated and tested."""
    messages = []
    (expected,) = training.finetune(plans(encoder, tmp_path / "uninterrupted"), messages.append)
    line = r"  toy-20-s0-\w+  epoch  \d of 4  loss \d\.\d{4}  accuracy \d\.\d{4}  about \d+ s left"
    assert all(re.fullmatch(line, message) for message in messages[:4]) and len(messages) == 5

    (plan,) = plans(encoder, tmp_path / "interrupted")
    batch, evaluations = training.Finetuning.micro_batches, 0
    for step, evaluation in ((1, 0), (8, 0), (0, 1), (0, 2)):
        evaluations = 0

        def stopping_batch(self, number, step=step):
            if number == step - 1:
                signal.raise_signal(signal.SIGUSR1)
            return batch(self, number)

        def stopping_predict(*arguments, evaluation=evaluation):
            nonlocal evaluations
            evaluations += 1
            if evaluations == evaluation:
                signal.raise_signal(signal.SIGHUP)
            return predict(*arguments)

        monkeypatch.setattr(training.Finetuning, "micro_batches", stopping_batch)
        monkeypatch.setattr(training, "predict", stopping_predict)
        with pytest.raises(Interrupted, match="the same command goes on"):
            list(training.finetune([plan], silent))
        assert plan.run.status == "interrupted"
    monkeypatch.undo()
    (run,) = training.finetune([plan], silent)
    assert results(run) == results(expected)
    assert not (run.folder / "checkpoints").exists(), "its state is large"


def test_a_task_in_characters_that_the_tokenizer_lacks_is_warned_of_once(encoder, tmp_path):
    chinese = {"dev": [Example(f"the river 河{'流' * i}", None, i % 2) for i in range(8)]}
    tasks = [
        replace(plan, data=replace(plan.data, evaluation=chinese)) for plan in plans(encoder, tmp_path, 2, epochs=1)
    ]
    list(training.finetune(tasks, (messages := []).append))
    (warning,) = (message for message in messages if message.startswith("warning"))
    assert re.fullmatch(rf"warning: tokens of toy: \d\d\.\d% are unknown to the tokenizer of {encoder.id}", warning)


def test_recomputed_activations_save_memory_and_change_no_bit(encoder, tmp_path):
    saved, runs = [], []

    def pack(tensor):
        saved[-1] += tensor.nbytes
        return tensor

    for recompute in (False, True):
        saved.append(0)
        with torch.autograd.graph.saved_tensors_hooks(pack, lambda tensor: tensor):
            (plan,) = plans(encoder, tmp_path / str(recompute), epochs=1, checkpoint_activations=recompute)
            runs += training.finetune([plan], silent)
    assert saved[1] < saved[0] / 2
    assert runs[0].id == runs[1].id and results(runs[0]) == results(runs[1])


def test_a_run_that_fails_or_that_another_process_trains_stops_no_other(encoder, tmp_path):
    planned, broken = (plans(encoder, tmp_path, seeds=3, **changes) for changes in ({}, {"lr": 1e38, "accumulate": 2}))
    planned[1] = broken[1]
    messages = []
    with claim(planned[0].folder):
        runs = list(training.finetune(planned, messages.append))
    assert [run.status for run in runs] == ["interrupted", "failed", "finished"]
    assert "another process is training" in messages[0]
    assert "no longer finite at step 2" in str(runs[1].failure)
    last = {"lr": 1e38, "epochs": 1, "tune": "head", "batch_size": 64, "patience": None}
    (run,) = training.finetune(plans(encoder, tmp_path, **last), silent)
    assert "after step 1, first in" in run.failure and run.diverged, "its last step's loss was still finite"


def test_a_run_ends_when_it_no_longer_improves(encoder, tmp_path):
    for run in training.finetune(plans(encoder, tmp_path, seeds=2, task=SCORES, patience=1, epochs=8), silent):
        selection = [row["selection"]["pearson"] for row in run.metrics() if row["kind"] == "epoch"]
        best, epochs = run.summary["best_epoch"], run.summary["epochs"]
        assert selection[best - 1] == max(selection) == run.summary["selection"]
        assert epochs == len(selection) == min(8, best + 1)


def test_gradients_are_clipped_where_the_settings_say_so(encoder, tmp_path):
    unclipped, loose, tight = (
        next(training.finetune(plans(encoder, tmp_path, epochs=1, clip_norm=norm), silent))
        for norm in (None, 1e9, 1e-9)
    )
    assert len({unclipped.id, loose.id, tight.id}) == 3
    assert unclipped.metrics() == loose.metrics() != tight.metrics()


def test_released_runs_are_found_and_new_ones_beside_them_do_not_clip_either(encoder, tmp_path):
    def norms(**changes):
        training.predates_clipping.cache_clear()
        return [plan.settings.clip_norm for plan in plans(encoder, tmp_path, seeds=2, task=SCORES, **changes)]

    (run,) = training.finetune(plans(encoder, tmp_path, epochs=1, clip_norm=None), silent)
    assert norms() == [1.0, 1.0], "a run that was asked not to clip changes no default"
    record = json.loads((run.folder / "run.json").read_text())
    del record["finetune"]["clip_norm"], record["finetune"]["accumulate"]
    (run.folder / "run.json").write_text(json.dumps(record))
    fake_runs.reseal(run)
    assert norms() == [None, None] and norms(clip_norm=1.0) == [1.0, 1.0]
    messages = []
    found, _ = training.finetune(plans(encoder, tmp_path, seeds=2, epochs=1), messages.append)
    assert found.id == run.id and "gradients are not clipped" in messages[0]


def test_a_large_batch_is_split_and_has_the_same_gradient(encoder, tmp_path, monkeypatch):
    """Without dropout, whose masks depend on the split. The steps have 8, 8 and 4 examples."""
    sizes, norms, loss, clip = [], [], training._loss, loop.clip_gradients
    monkeypatch.setattr("actbench.nn.dropout.Dropout.active", False)
    monkeypatch.setattr(training, "_loss", lambda m, b, **k: sizes.append(len(b["tokens"])) or loss(m, b, **k))
    monkeypatch.setattr(loop, "clip_gradients", lambda *inputs: norms.append(clip(*inputs)) or norms[-1])
    for limit, accumulate in ((training.MICRO_BATCH, None), (1, 3), (1, None)):
        monkeypatch.setattr(training, "MICRO_BATCH", limit)
        list(training.finetune(plans(encoder, tmp_path / str(limit), epochs=1, accumulate=accumulate), silent))
    assert sizes == [8, 8, 4, *(3, 3, 2, 3, 3, 2, 2, 2), *[1] * 20]
    torch.testing.assert_close(norms[3:], 2 * norms[:3], rtol=1e-4, atol=0)


def test_a_rate_that_ruins_a_swapped_in_raf_is_warned_of(encoder, tmp_path, monkeypatch):
    def warns(**changes):
        messages = []
        list(training.finetune(plans(encoder, tmp_path, epochs=1, **changes), messages.append))
        return any("where raf learns at 0.002 (--set activation_lr=1e-6)" in message for message in messages)

    assert not warns(train_size=8), "it was there in pre-training"
    assert encoder.summary  # read before it passes for an imported run
    monkeypatch.setattr(type(encoder), "imported", property(lambda run: run is encoder))
    assert warns() and not warns(activation_lr=1e-6) and not warns(tune="fixed-activation")


def test_a_logger_holds_what_the_metrics_do_and_changes_no_run(encoder, tmp_path):
    from test_loggers import of_tensorboard

    (run,) = training.finetune(plans(encoder, tmp_path, epochs=2, logger="tensorboard"), silent)
    assert run.id == plans(encoder, tmp_path, epochs=2)[0].run.id and "logger" not in run.info["finetune"]
    epochs = [row for row in run.metrics() if row["kind"] == "epoch"]
    expected = [("epoch/loss", row["step"], row["loss"]) for row in epochs]
    expected += [("selection/accuracy", row["step"], row["selection"]["accuracy"]) for row in epochs]
    points = sorted(of_tensorboard(run.folder / "tensorboard"))
    assert [point[:2] for point in points] == [point[:2] for point in expected]
    assert [point[2] for point in points] == pytest.approx([point[2] for point in expected])


@pytest.mark.skipif(shutil.which("c++") is None, reason="needs a C++ compiler")
def test_compiled_a_run_learns_what_it_does_uncompiled(encoder, tmp_path):
    def trained(folder, way):
        return next(training.finetune(plans(encoder, tmp_path / folder, epochs=1, compile=way), silent))

    compiled, plain = trained("runs", "always"), trained("runs", "never")
    assert compiled.info["hardware"]["compiled"] and not plain.info["hardware"]["compiled"]
    losses = [[row["loss"] for row in run.metrics() if row["kind"] == "epoch"] for run in (compiled, plain)]
    assert losses[0] == pytest.approx(losses[1], rel=1e-3)
    assert results(trained("again", "always")) == results(compiled), "with the graphs that the first one made"


def test_long_runs_of_wide_models_are_compiled(encoder, tmp_path, monkeypatch):
    monkeypatch.setattr(training, "COMPILED_STEPS", 10)  # 20 examples in batches of 8 take 2.5 an epoch
    monkeypatch.setattr(hardware, "has_compiler", lambda device: True)

    def compiled(**changes):
        return {training._hardware(plan).compiled for plan in plans(encoder, tmp_path, seeds=2, **changes)}

    assert compiled(epochs=4) == {False}, "narrow"
    monkeypatch.setattr(training, "COMPILED_WIDTH", 32)
    assert compiled(epochs=4) == {True} and compiled(epochs=3) == compiled(epochs=4, compile="never") == {False}
    monkeypatch.setattr(hardware, "has_compiler", lambda device: False)
    with pytest.raises(BadInput, match="compile: no compiler found for cpu"):
        compiled(compile="always")


@pytest.fixture
def pretrained(encoder, tmp_path):
    """The name of a copy of the tiny BERT among a test's own runs."""
    shutil.copytree(encoder.folder, tmp_path / "runs" / encoder.id)
    return encoder.id


@pytest.fixture
def glue(tmp_path):
    """Small made-up files in the layout of GLUE's CoLA, RTE and STS-B."""
    random = np.random.default_rng(0)
    words = ["river", "stone", "house", "wind", "child", "sees", "holds", "finds"]

    def sentence():
        return " ".join(random.choice(words, 6))

    layouts = {
        "CoLA": ("", lambda i: f"x\t{i % 2}\t\t{('a', 'the')[i % 2]} {sentence()}\n"),
        "RTE": ("sentence1\tsentence2\tlabel\n", lambda i: f"{sentence()}\tb\t{'not_' * (i % 2)}entailment\n"),
        "STS-B": ("sentence1\tsentence2\tscore\n", lambda i: f"{sentence()}\t{sentence()}\t{i % 6}.0\n"),
    }
    for name, (header, row) in layouts.items():
        (tmp_path / "GLUE" / name).mkdir(parents=True)
        for split, rows in (("train", 60), ("dev", 20)):
            (tmp_path / "GLUE" / name / f"{split}.tsv").write_text(header + "".join(map(row, range(rows))))
    return tmp_path / "GLUE"


def finetune(actbench, run, glue, *more, runs="runs", **options):
    words = ("finetune", "glue", "--from", run, "--data", glue, "--set", "epochs=2", "--runs", runs, "--json")
    return actbench(*words, *more, **options)


def test_each_task_and_seed_is_a_run_with_its_metrics(actbench, pretrained, glue, tmp_path):
    select = ("--tasks", "cola,rte,stsb", "--train-size", 20, "--seeds", "0-1")
    runs = json.loads(finetune(actbench, pretrained, glue, *select, check=0).stdout)["results"]
    assert len({run["run"] for run in runs}) == 6 and all(run["train_examples"] == 20 for run in runs)
    metrics = {run["task"]: set(run["scores"]["dev"]) for run in runs}
    assert metrics == {"cola": {"matthews"}, "rte": {"accuracy"}, "stsb": {"pearson", "spearman", "mean"}}
    info = json.loads((tmp_path / "runs" / runs[0]["run"] / "run.json").read_text())
    assert info["parent"] == pretrained and info["finetune"]["train_size"] == 20
    again = finetune(actbench, pretrained, glue, *select, check=0)
    assert json.loads(again.stdout)["results"] == runs and again.stderr == "", "nothing is trained twice"


def test_fine_tuning_learns(actbench, pretrained, glue):
    """The labels of the made-up CoLA follow from its first words."""
    more = ("--tasks", "cola", "--set", "lr=5e-3", "--set", "epochs=20", "--set", "patience=null")
    (run,) = json.loads(finetune(actbench, pretrained, glue, *more, check=0).stdout)["results"]
    assert run["scores"]["dev"]["matthews"] > 0.8


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--tasks", "colla"), "did you mean 'cola'?"),
        (("--train-size", 46), "at most 45"),
        (("--seeds", "4-0"), "'4-0'"),
        (("--set", "learning_rate=1"), "unknown key"),
        (("--set", "logger=trackio"), "logger"),
        (("--tune", "bitfti"), "--tune: tune: no mode 'bitfti' (did you mean 'bitfit'?)"),
        (("--tune", "random-bias:641"), "fewer biases than 641 (at most random-bias:640)"),
        (("--grid", "lrr=1"), "--grid lrr=1: lrr: unknown key (did you mean 'lr'?)"),
    ],
)
def test_bad_input_is_named_and_nothing_is_made(actbench, pretrained, glue, tmp_path, arguments, message):
    tasks = () if "--tasks" in arguments else ("--tasks", "cola")
    assert message in finetune(actbench, pretrained, glue, *tasks, *arguments, check=2).stderr
    assert not list((tmp_path / "runs").glob("*cola*"))


def test_a_grid_shows_the_chosen_point_alone_and_repeats_no_run(actbench, pretrained, glue, tmp_path):
    more = ("--tasks", "cola", "--seeds", "0-1", "--grid", "lr=1e-4,5e-3", "--grid", "activation_lr=1e-3,1e-2")
    shown = json.loads(finetune(actbench, pretrained, glue, *more, check=0).stdout)
    ((task, points),) = (row.values() for row in shown["grid"])
    assert task == "cola" and len(points) == 4 and all(point["seeds"] == 2 for point in points)
    assert [run["run"] for run in shown["results"]] == points[0]["runs"]
    assert points[0]["selection"] == max(point["selection"] for point in points)
    assert len(list((tmp_path / "runs").glob("*cola*"))) == 8
    again = actbench("finetune", "glue", "--from", pretrained, "--data", glue, "--set", "epochs=2", *more, check=0)
    assert again.stderr == "", "nothing is trained twice"
    heads, _, row = (line.split() for line in again.stdout.splitlines())
    assert heads[-2:] == ["points", "chosen"]
    assert row[5:] == ["4", f"lr={points[0]['lr']:g}", f"activation_lr={points[0]['activation_lr']:g}"]


def test_without_data_the_stand_ins_are_named_as_such(actbench, pretrained):
    refused = actbench("finetune", "glue", "--from", pretrained, "--tasks", "cola", check=2)
    assert "--data" in refused.stderr and "finetune probes" in refused.stderr
    done = actbench("finetune", "probes", "--from", pretrained, "--train-size", 20, "--set", "epochs=1", check=0)
    assert all(f"{name} (stand-in)" in done.stdout for name in ("probe_swap", "probe_order", "probe_overlap"))


def test_a_failed_run_is_reported(actbench, pretrained, glue):
    done = finetune(actbench, pretrained, glue, "--tasks", "cola", "--seeds", "0-1", "--set", "lr=1e38", check=1)
    assert json.loads(done.stdout)["results"] == [] and "finite" in done.stderr


def test_jobs_share_the_runs_and_change_none(actbench, pretrained, glue, tmp_path):
    shutil.copytree(tmp_path / "runs" / pretrained, tmp_path / "jobs" / pretrained)
    select = ("--tasks", "cola,rte", "--train-size", 20, "--seeds", "0-2", "--grid", "lr=1e-4,5e-4")
    alone = finetune(actbench, pretrained, glue, *select, check=0)
    parallel = finetune(actbench, pretrained, glue, *select, "--jobs", 2, runs="jobs", check=0)
    runs, expected = (json.loads(done.stdout)["results"] for done in (parallel, alone))
    assert len(runs) == 6 and [run["run"] for run in runs] == [run["run"] for run in expected]
    for run, other in zip(runs, expected, strict=True):
        assert run["scores"]["dev"] == pytest.approx(other["scores"]["dev"], abs=0.15), "of twenty examples"
    assert parallel.stderr.count("-cola-20-") == 6
    assert json.loads((tmp_path / "jobs" / runs[0]["run"] / "run.json").read_text())["hardware"]["threads"] == 1


@pytest.mark.parametrize(("number", "code", "jobs"), [(signal.SIGTERM, 143, 2), (signal.SIGINT, 130, 1)])
def test_a_signal_ends_the_command_with_its_exit_code(pretrained, glue, tmp_path, number, code, jobs):
    words = ("finetune", "glue", "--from", pretrained, "--data", glue, "--tasks", "cola", "--set", "epochs=100000")
    command = [str(word) for word in (COMMAND, *words, "--set", "patience=null", "--seeds", "0-1", "--jobs", jobs)]
    process = subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    end = time.time() + 200  # a busy machine takes its time to import torch
    while time.time() < end and not any(f.stat().st_size for f in (tmp_path / "runs").glob("*cola*/metrics.jsonl")):
        time.sleep(0.05)
    process.send_signal(number)
    try:
        _, errors = process.communicate(timeout=60)
    finally:
        process.kill()  # 100,000 epochs would outlive the tests
    assert process.returncode == code and "stopped" in errors, errors
    assert list((tmp_path / "runs").glob("*cola*/checkpoints/last.ckpt")), "the same command goes on from there"
