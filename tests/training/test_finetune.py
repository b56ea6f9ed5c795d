"""Fine-tuning: runs repeat, resume after a signal and end when they should, in this process and as a command."""

import json
import os
import re
import shutil
import signal
import threading
import time
from dataclasses import replace
from unittest.mock import Mock

import pytest
import torch

from actbench.cli import finetune as command
from actbench.config import FinetuneSettings
from actbench.data.tasks.base import Example
from actbench.errors import Interrupted, RunFailed
from actbench.evaluation import text
from actbench.evaluation.predict import encode_examples
from actbench.legacy.compat import predates_clipping
from actbench.messages import sent_to
from actbench.store import Run, claim
from actbench.study import open_study
from actbench.training.finetuning import finetune as training
from actbench.training.runtime import hardware
from support import fake_runs
from support.faults import flip_a_bit, refusal
from support.nli_files import mnli
from support.studies import experiment, finetuning
from support.tiny import write_recipe
from support.toy_finetuning import SCORES, finetuned, plans, toy_data


def results(run):
    """All that must be equal between two runs of one plan: everything but the time."""
    files = [(run.folder / name).read_bytes() for name in ("metrics.jsonl", "activations.json")]
    return run.id, {**run.summary, "seconds": 0}, files


def epochs(run):
    return [row for row in run.metrics() if row["kind"] == "epoch"]


def signal_at_call(number, function):
    """The function, which also raises a signal at that call."""
    calls = []

    def wrapper(*arguments):
        calls.append(arguments)
        if len(calls) == number:
            signal.raise_signal(signal.SIGUSR1)
        return function(*arguments)

    return wrapper


def test_an_interrupted_run_resumes_to_the_same_bits(encoder, tmp_path, monkeypatch):
    """Stopped in the first step, in the middle of the third epoch, while it is validated, and while it is tested."""
    steps, evaluations = (training.Finetuning, "micro_batches"), (training, "predict")
    for (owner, name), number in ((steps, 1), (steps, 7), (evaluations, 1), (evaluations, 3)):
        with monkeypatch.context() as patch, pytest.raises(Interrupted, match="the same command resumes"):
            patch.setattr(owner, name, signal_at_call(number, getattr(owner, name)))
            finetuned(encoder, tmp_path, epochs=4)
    run = finetuned(encoder, tmp_path, epochs=4)
    assert results(run) == results(finetuned(encoder, tmp_path / "uninterrupted", epochs=4))
    assert not (run.folder / "checkpoints").exists()


def test_a_run_with_a_damaged_checkpoint_starts_over(encoder, tmp_path, monkeypatch):
    with monkeypatch.context() as patch, pytest.raises(Interrupted):
        patch.setattr(training, "predict", signal_at_call(1, training.predict))
        finetuned(encoder, tmp_path)
    flip_a_bit(*tmp_path.glob("*/checkpoints/last.ckpt"))
    run = finetuned(encoder, tmp_path, (messages := []).append)
    assert "damaged checkpoint" in messages[0] and results(run) == results(finetuned(encoder, tmp_path / "whole"))


def test_slurms_tasks_and_checkpoints_change_nothing(encoder, tmp_path, write, monkeypatch):
    expected = results(finetuned(encoder, tmp_path / "plain"))
    write("Lightning's Trainer would load this under Slurm.", "hpc_ckpt_1.ckpt")
    slurm = {"SLURM_NTASKS": "2", "SLURM_JOB_ID": "7", "SLURM_JOB_NAME": "tune", "SLURM_PROCID": "0"}
    monkeypatch.setattr(os, "environ", {**os.environ, **slurm})
    assert results(finetuned(encoder, tmp_path)) == expected


def test_a_changed_tokenizer_is_refused_by_finetuning_and_evaluation(encoder, corpus_file, tmp_path):
    parent = Run(shutil.copytree(encoder.folder, tmp_path / encoder.id))
    path = parent.folder / "tokenizer.json"
    path.write_text(path.read_text(encoding="utf-8") + " ", encoding="utf-8")
    assert "tokenizer.json: damaged" in refusal(encode_examples, parent, FinetuneSettings(), toy_data().train)
    for files in ((), (str(corpus_file),)):
        assert "tokenizer.json: damaged" in refusal(text.Text(parent, files).sequences)


def test_each_epoch_is_reported_until_the_run_no_longer_improves(encoder, tmp_path):
    messages = []
    run = finetuned(encoder, tmp_path, messages.append, data=toy_data(SCORES), patience=1, epochs=20)
    selection, best = [row["selection"]["pearson"] for row in epochs(run)], run.summary["best_epoch"]
    assert selection[best - 1] == max(selection) == run.summary["selection"]
    assert run.summary["epochs"] == len(selection) == best + 1 == len(messages) - 1
    assert re.search(r"epoch  1 of 20  loss \S+  selection \S+  \d+ s left", messages[0])


def test_a_task_that_the_tokenizer_cannot_read_is_refused_before_training(encoder, tmp_path):
    chinese = replace(toy_data(), evaluation={"dev": [Example(f"the the the 河{'流' * i}", None, i) for i in (0, 1)]})
    (plan,) = plans(encoder, tmp_path, seeds=1, data=chinese)
    assert "23.1% are unknown to the tokenizer" in refusal(list, training.finetune([plan]))
    assert not plan.run.folder.exists()


def test_unknown_tokens_are_warned_of_once_and_the_tokenizer_is_read_once(encoder, tmp_path):
    examples = [Example(f"{'the ' * (8 + i)}河", None, i % 2) for i in range(8)]
    chinese = replace(toy_data(), evaluation={"dev": examples})
    messages = []
    text.load_tokenizer_once.cache_clear()
    with sent_to(messages.append):
        list(training.finetune(plans(encoder, tmp_path, seeds=2, data=chinese)))
    assert sum("are unknown to the tokenizer" in message for message in messages) == 1
    assert text.load_tokenizer_once.cache_info().misses == 1


def test_activation_checkpointing_saves_memory_and_changes_no_bit(encoder, tmp_path):
    def train(recompute):
        sizes = []
        with torch.autograd.graph.saved_tensors_hooks(lambda x: sizes.append(x.nbytes) or x, lambda x: x):
            return results(finetuned(encoder, tmp_path / str(recompute), checkpoint_activations=recompute)), sum(sizes)

    (expected, all_saved), (actual, fewer_saved) = train(False), train(True)
    assert actual == expected and fewer_saved < all_saved / 2


@pytest.mark.slow
def test_a_run_that_fails_or_that_another_process_trains_stops_no_other(encoder, tmp_path):
    locked, good = plans(encoder, tmp_path, seeds=2)
    diverging = plans(encoder, tmp_path, lr=1e38, accumulate=2)
    in_last_step = plans(encoder, tmp_path, lr=1e38, tune="head", batch_size=64)
    messages = []
    with claim(locked.folder), sent_to(messages.append):
        runs = list(training.finetune([locked, *diverging, *in_last_step, good]))
    assert [run.status for run in runs] == ["interrupted", "failed", "failed", "finished"]
    assert "another process is training" in messages[0]
    assert "no longer finite at step 2" in runs[1].failure and "after step 1, first in" in runs[2].failure


@pytest.mark.parametrize("keep_weights", [False, True])
def test_a_diverged_run_leaves_its_last_finite_weights_if_they_are_wanted(encoder, tmp_path, keep_weights):
    run = finetuned(encoder, tmp_path, lr=1e30, keep_weights=keep_weights)
    assert run.diverged and (run.folder / "checkpoints").exists() == ("is saved" in run.failure) == keep_weights


def test_gradients_are_clipped_where_the_settings_say_so(encoder, tmp_path):
    unclipped, loose, tight = (finetuned(encoder, tmp_path, clip_norm=norm) for norm in (None, 1e9, 1e-9))
    assert unclipped.metrics() == loose.metrics() != tight.metrics()


def test_released_runs_are_found_and_new_ones_beside_them_do_not_clip_either(encoder, corpus_file, tmp_path):
    def norm(**changes):
        predates_clipping.cache_clear()
        return plans(encoder, tmp_path, **changes)[0].settings.clip_norm

    run = finetuned(encoder, tmp_path, clip_norm=None)
    assert norm() == 1.0, "a run that was asked not to clip changes no default"
    del run.info["finetune"]["clip_norm"], run.info["finetune"]["accumulate"]
    (run.folder / "run.json").write_text(json.dumps(run.info))
    fake_runs.reseal(run)
    assert norm() is None and norm(clip_norm=1.0) == 1.0
    assert plans(encoder, tmp_path)[0].run.id == run.id

    def planned(**settings):
        follow_up = finetuning(tmp_path, **settings)
        study = {"name": "a", "title": "A", "experiments": [experiment(follow_ups=[follow_up])]}
        (tmp_path / "study.yaml").write_text(json.dumps(study))
        with sent_to((messages := []).append):
            open_study(tmp_path / "study.yaml", tmp_path)
        return " ".join(messages)

    write_recipe(tmp_path, corpus_file)
    assert planned().count("warning: gradients are not clipped") == 1 and "clipped" not in planned(clip_norm=1.0)
    write_recipe(tmp_path, corpus_file, name="another")
    assert "clipped" not in planned(), "another model in the same folder gets today's default"


def test_a_large_batch_is_split_and_has_the_same_gradient(encoder, tmp_path, monkeypatch):
    """Without dropout, whose masks depend on the split. The steps have 8, 8 and 4 examples."""
    norms, loss = [], Mock(wraps=training._loss)
    monkeypatch.setattr("actbench.nn.dropout.Dropout.active", False)
    monkeypatch.setattr(training, "_loss", loss)
    monkeypatch.setattr(training.Finetuning, "log", lambda self, norm: norms.append(norm))  # after the last step
    for limit, accumulate in ((training.MICRO_BATCH, None), (1, 3), (1, None)):
        monkeypatch.setattr(training, "MICRO_BATCH", limit)
        finetuned(encoder, tmp_path / str(limit), accumulate=accumulate)
    sizes = [len(call.args[1]["tokens"]) for call in loss.call_args_list]
    assert sizes == [8, 8, 4, *(3, 3, 2, 3, 3, 2, 2, 2), *[1] * 20]
    torch.testing.assert_close(norms[1:], 2 * norms[:1], rtol=1e-4, atol=0)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("c++") is None, reason="needs a C++ compiler")
def test_a_compiled_run_learns_the_same_and_repeats(encoder, tmp_path):
    compiled, eager = (finetuned(encoder, tmp_path, compile=way) for way in ("always", "never"))
    assert compiled.info["hardware"]["compiled"] and not eager.info["hardware"]["compiled"]
    assert epochs(compiled)[0]["loss"] == pytest.approx(epochs(eager)[0]["loss"], rel=1e-3)
    assert results(finetuned(encoder, tmp_path / "again", compile="always")) == results(compiled)


def test_long_runs_of_wide_models_are_compiled(encoder, tmp_path, monkeypatch):
    def compiled(**changes):
        return training._hardware(*plans(encoder, tmp_path, **changes)).compiled

    monkeypatch.setattr(hardware, "has_compiler", lambda device: True)
    assert not compiled(epochs=200), "500 steps, but narrow"
    monkeypatch.setattr(training, "COMPILED_WIDTH", 32)
    assert compiled(epochs=200) and not compiled(epochs=199) and not compiled(epochs=200, compile="never")
    monkeypatch.setattr(hardware, "has_compiler", lambda device: False)
    assert "compile: no compiler" in refusal(compiled, compile="always")


@pytest.fixture
def glue(encoder, tmp_path, capsys):
    """Runs `finetune glue` in this process on made-up MNLI and STS-B, and returns what it printed."""
    data = mnli(tmp_path / "GLUE")
    (data / "STS-B").mkdir()
    for split, thing in (("train", "stone"), ("dev", "house")):
        rows = "".join(f"the {'old ' * (i % 6)}river\ta {thing}\t{i % 6}.0\n" for i in range(40))
        (data / "STS-B" / f"{split}.tsv").write_text(f"sentence1\tsentence2\tscore\n{rows}")
    defaults = {"data": str(data), "tasks": "mnli", "epochs": 1, "runs": tmp_path / "runs"}

    def run(**options):
        command.glue(str(encoder.folder), **{**defaults, **options})
        return capsys.readouterr()

    return run


def test_each_task_and_seed_is_a_run_and_the_scores_are_averaged(glue):
    options = {"tasks": "mnli,stsb", "seeds": "0-1", "train_size": "30", "protocol": "official"}
    output = json.loads(glue(**options, as_json=True).out)
    runs, average = output["results"], output["over_tasks"]
    assert len({run["run"] for run in runs}) == 4 and set(runs[-1]["scores"]["dev"]) == {"pearson", "spearman", "mean"}
    assert all(run["selection"] == run["headline"]["value"] and run["train_examples"] == 30 for run in runs)
    assert (average["tasks"], average["seeds"], average["subsets"]) == (["mnli", "stsb"], 2, ["mnli", "stsb"])
    table, messages = glue(**options)
    assert "epoch" not in messages, "nothing is trained twice"
    assert "accuracy (dev_mismatched)" in table and "mean over 2 tasks" in table and "mnli (a subset of the" in table


@pytest.mark.slow
def test_a_grid_shows_the_point_that_learns_and_no_other(glue):
    options = {"grid": ["lr=1e-6,5e-3"], "epochs": 15, "settings": ["patience=null", "batch_size=16"]}
    output = json.loads(glue(**options, as_json=True).out)
    (run,), (best, other) = output["results"], output["grid"][0]["points"]
    assert best["runs"] == [run["run"]] and best["selection"] > other["selection"] and run["headline"]["value"] > 0.8
    assert glue(**options).out.split()[-2:] == ["2", "lr=0.005"]


def test_bad_input_is_named_and_nothing_is_made(glue, tmp_path):
    for options, message in (
        ({"tasks": "mnlii"}, "did you mean 'mnli'?"),
        ({"data": "hub"}, "finetune probes"),
        ({"train_size": "46"}, "at most 45"),
        ({"train_size": "61", "protocol": "official"}, "at most 60"),
        ({"train_size": "few"}, "--train-size: 'few' is not a number"),
        ({"seeds": "4-0"}, "'4-0'"),
        ({"settings": ["learning_rate=1"]}, "unknown key"),
        ({"settings": ["logger=trackio"]}, "not 'trackio'"),  # it keeps one folder per process
        ({"protocol": "oficial"}, "--protocol: "),
        ({"protocol": "official", "grid": ["lr=1e-4,1e-3"]}, "would select on the test data"),
        ({"tune": "bitfti"}, "did you mean 'bitfit'?"),
        ({"tune": "random-bias:0"}, "how many biases"),
        ({"tune": "random-bias:641"}, "at most random-bias:640"),
        ({"grid": ["lrr=1"]}, "--grid lrr=1: lrr: unknown key"),
        ({"grid": ["lr=1e-4,fast"]}, "not 'fast'"),
        ({"grid": ["lr"]}, "expected key=value,value"),
        ({"grid": ["lr="]}, "no values to try"),
        ({"grid": ["lr=1e-4", "lr=1e-3"]}, "given twice"),
        ({"activation": "raf"}, "only a pretrained checkpoint can change"),
    ):
        assert message in refusal(glue, **options)
    assert not (tmp_path / "runs").exists()


@pytest.mark.slow
def test_the_command_fails_and_says_whether_a_run_failed_or_is_trained_elsewhere(glue, tmp_path):
    with pytest.raises(RunFailed, match=r"failed: .*-mnli-all-s0-"):
        glue(settings=["lr=1e38"])
    (folder,) = (tmp_path / "runs").glob("*-mnli-all-s0-*")
    with claim(folder), pytest.raises(RunFailed, match=f"^left to another process: {folder.name}$"):
        glue(settings=["lr=1e38"])


@pytest.mark.slow
def test_jobs_share_the_runs_and_change_none(glue, tmp_path):
    parallel = json.loads(glue(seeds="0-2", jobs=2, as_json=True).out)["results"]
    serial = json.loads(glue(seeds="0-2", runs=tmp_path / "serial", as_json=True).out)["results"]
    assert len(parallel) == 3 and [run["run"] for run in parallel] == [run["run"] for run in serial]
    for run in serial:
        (first,), (second,) = (epochs(Run(tmp_path / folder / run["run"])) for folder in ("runs", "serial"))
        assert first["loss"] == pytest.approx(second["loss"], rel=1e-4)


@pytest.mark.slow
@pytest.mark.parametrize(("number", "jobs", "code"), [(signal.SIGINT, 1, 130), (signal.SIGTERM, 2, 143)])
def test_a_signal_stops_all_jobs_with_their_state_saved(glue, tmp_path, number, jobs, code):
    def stop_after_an_epoch():
        while not any(file.stat().st_size for file in tmp_path.glob("runs/*/metrics.jsonl")):
            time.sleep(0.05)
        os.kill(os.getpid(), number)

    threading.Thread(target=stop_after_an_epoch, daemon=True).start()
    with pytest.raises(Interrupted, match="the same command resumes") as caught:
        glue(seeds="0-1", jobs=jobs, epochs=100_000, settings=["patience=null"])
    assert caught.value.exit_code == code and list(tmp_path.glob("runs/*/checkpoints/last.ckpt"))


def test_a_resumed_run_counts_the_time_of_both_attempts(encoder, tmp_path, monkeypatch):
    clock = Mock(perf_counter=Mock(return_value=1000.0))
    monkeypatch.setattr(training, "time", clock)

    def seven_seconds_later(*arguments, predict=training.predict):
        clock.perf_counter.return_value += 7
        signal.raise_signal(signal.SIGUSR1)
        return predict(*arguments)

    with monkeypatch.context() as patch, pytest.raises(Interrupted):
        patch.setattr(training, "predict", seven_seconds_later)
        finetuned(encoder, tmp_path, epochs=2)
    clock.perf_counter.return_value = 5000.0
    assert finetuned(encoder, tmp_path, epochs=2).summary["seconds"] == 7


def test_the_time_left_is_that_of_the_epochs_to_come(encoder, tmp_path, monkeypatch):
    """The clock stands still, but for ten seconds in each epoch."""
    now, lines, predict = [0.0], [], training.predict

    def slow_predict(*arguments, **options):
        now[0] += 10
        return predict(*arguments, **options)

    monkeypatch.setattr(training, "time", Mock(perf_counter=lambda: now[0]))
    monkeypatch.setattr(training, "predict", slow_predict)
    finetuned(encoder, tmp_path, lines.append, epochs=3)
    assert re.findall(r"(\d+) s left", "\n".join(lines)) == ["20", "10", "0"]
