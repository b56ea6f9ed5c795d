"""Pre-training as a command: resumable to the last bit after a kill, never repeated, and clear about errors."""

import json
import math
import signal
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from safetensors.torch import save_file

from actbench.cli.output import readable
from actbench.data.tokens.packing import TokenData
from actbench.store import Run, RunWriter
from actbench.store.atomic import replacing, write_json
from actbench.training import checkpoint
from actbench.training.results import unigram_loss
from support.faults import full_disk, refusal
from support.pretraining import killed_after, plan_run, results, started, the_run


def test_a_killed_run_resumes_to_the_same_bits(actbench, tiny_recipe, tmp_path):
    """Dropout is on, and a validation is due at every checkpoint. Then also killed before its manifest was written."""
    every = {"every_steps": 7}
    recipe = tiny_recipe(budget={"steps": 30}, checkpoint=every, validation=every)
    actbench("pretrain", "-r", recipe, "--runs", "uninterrupted", check=0)
    expected = results(the_run(tmp_path / "uninterrupted"))
    folder = killed_after(10, recipe, tmp_path / "killed")
    actbench("pretrain", "-r", recipe, "--runs", "killed", "--resume", check=0)
    assert results(folder) == expected
    for name in ("manifest.json", "model.safetensors", "activations.json"):
        (folder / name).unlink()
    actbench("pretrain", "-r", recipe, "--runs", "killed", "--resume", check=0)
    assert results(folder) == expected and (folder / "manifest.json").exists()


@pytest.mark.slow
def test_a_run_is_locked_while_it_trains_and_ctrl_c_ends_it_with_130(actbench, tiny_recipe, tmp_path):
    recipe = tiny_recipe(budget={"steps": 5000})
    process = started(recipe, tmp_path / "runs", step=1)
    try:
        assert "another process" in actbench("pretrain", "-r", recipe, "--resume", check=2).stderr
        assert Run(the_run(tmp_path / "runs")).status == "running"
    finally:
        process.send_signal(signal.SIGINT)
    assert process.wait(60) == 130
    last_line = process.communicate()[1].splitlines()[-1]
    assert last_line.startswith("stopped at step") and "--resume" in last_line


@pytest.mark.slow
def test_a_finished_run_is_verified_and_not_trained_again(actbench, tiny_recipe, tmp_path):
    recipe = tiny_recipe()
    done = actbench("pretrain", "-r", recipe, "--json", check=0)
    assert "validation loss" in done.stderr and "tokens/s" in done.stderr and "\x1b" not in done.stderr
    first = json.loads(done.stdout)
    folder = tmp_path / first["folder"]
    recorded = {"run.json", "recipe.yaml", "metrics.jsonl", "model.safetensors", "tokenizer.json"}
    files = json.loads((folder / "manifest.json").read_text())["files"]
    assert set(files) == recorded | {"activations.json", "activation_inputs.safetensors"}
    stamps = {path: path.stat().st_mtime_ns for path in folder.rglob("*") if path.is_file() and path.name != ".lock"}
    again = actbench("pretrain", "-r", recipe, "--json", check=0)
    assert json.loads(again.stdout) == first and "finished" in again.stderr
    assert stamps == {path: path.stat().st_mtime_ns for path in stamps}
    shown = [line.split() for line in actbench("pretrain", "-r", recipe, check=0).stdout.splitlines()]
    assert ["seconds", readable("seconds", Run(folder).summary["seconds"])] in shown
    actbench("recipe", "check", folder / "recipe.yaml", check=0)
    actbench("runs", "show", folder.name, "--verify", check=0)
    weights = folder / "model.safetensors"
    weights.write_bytes(weights.read_bytes()[:-1])
    assert weights.name in actbench("runs", "show", folder.name, "--verify", check=1).stderr


def test_a_runs_hash_depends_on_its_text_but_not_on_its_name_or_logging(tiny_recipe, tmp_path, corpus_file):
    text = tmp_path / "own.jsonl"
    text.write_text(corpus_file.read_text())

    def run_hash(**sections):
        return plan_run(tiny_recipe(corpus={"files": [str(text)]}, **sections)).folder.name[-8:]

    first = run_hash()
    assert run_hash(name="other", logging={"every_steps": 3, "tensorboard": True}) == first
    text.write_text(text.read_text().partition("\n")[2])
    assert run_hash() != first


def test_what_cannot_run_is_refused_before_a_folder_is_made(tiny_recipe, tmp_path):
    for sections, message in (
        ({"tokenizer": {"kind": "byte_bpe"}}, "wordpiece"),
        ({"batch": {"length": 4096}}, "shorter than one sequence"),
        ({"batch": {"sequences": 4096}}, "fewer than one batch"),
    ):
        assert message in refusal(plan_run, tiny_recipe(**sections))
    assert not (tmp_path / "runs").exists()


@pytest.mark.parametrize("writes", ["checkpoint", "safetensors", "json", "rows"])
def test_a_full_disk_names_the_file_and_leaves_what_was_there(tmp_path, writes):
    writer, large = RunWriter(tmp_path), torch.zeros(100_000)
    path = {"checkpoint": writer.checkpoint, "rows": writer.metrics_path}.get(writes, tmp_path / "file")
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(b"good\n")
    with full_disk(100_000), pytest.raises(OSError) as caught:
        if writes == "checkpoint":
            checkpoint.write({"weights": large}, writer)
        elif writes == "safetensors":
            with replacing(path) as temporary:
                save_file({"weights": large}, temporary)
        elif writes == "json":
            write_json(path, "x" * 200_000)
        else:
            writer.log({"text": "x" * 200_000})
    assert caught.value.filename == str(path) and caught.value.strerror == "File too large"
    assert path.read_bytes().startswith(b"good\n")
    assert not list(tmp_path.rglob("*.partial"))


def test_a_batch_that_does_not_fit_into_memory_ends_in_one_line(actbench, tiny_recipe, tmp_path):
    code = "import torch\ndef large(x):\n    return x if x.numel() < 10_000 else x + torch.empty(10**15)[0]\n"
    (tmp_path / "large.py").write_text(code)
    recipe = tiny_recipe(model={"activation": {"name": str(tmp_path / "large.py:large")}})
    done = actbench("pretrain", "-r", recipe, check=1)
    assert "error: out of memory" in done.stderr and "Traceback" not in done.stderr


def test_the_unigram_loss_is_that_of_word_frequencies(decoder):
    """Three of token 0 and one of token 1, each counted once more, give 4/6 and 2/6."""
    text = np.array([0, 0, 0, 1], dtype=np.uint16)
    tokens = TokenData(text, text, decoder.folder, "", {"splits": {"train": {"tokens": 4}}}, built=False)
    batches = [{"targets": torch.tensor([[0, 1]])}]
    planned = SimpleNamespace(recipe=decoder.recipe, tokens=tokens, vocab_size=2, validation_batches=lambda: batches)
    assert unigram_loss(planned) == pytest.approx(-math.log(4 / 6 * 2 / 6) / 2)
    tokens.facts["parts"] = [{"weight": 0.5, "splits": {"train": {"tokens": n}}} for n in (3, 1)]
    assert unigram_loss(planned) == pytest.approx(-math.log((4 / 5 + 1 / 3) / 2 * (1 / 5 + 2 / 3) / 2) / 2)
    assert 1 < decoder.summary["unigram_loss"] < math.log(decoder.info["data"]["vocabulary_size"])
