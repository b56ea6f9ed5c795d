"""The study at full size: its cost is known before anything is downloaded or read, and `--data` gives it a corpus."""

import json
import struct
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
from tokenizers import Tokenizer, models

from actbench.config import load_recipe
from actbench.study import Changes, load_study
from actbench.study.estimate import estimate
from actbench.training.runtime import footprint
from actbench.training.runtime.hardware import Hardware
from support import fake_runs
from support.commands import command
from support.faults import refusal
from support.studies import experiment, planned

H100 = ("--set", "hardware.peak_tflops=989")
TOKENS = {"13m": 8052 * 32 * 1024, "37m": 5646 * 128 * 1024, "124m": 4713 * 512 * 1024}


@pytest.fixture(autouse=True)
def _nothing_is_fetched(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "hub"))
    monkeypatch.setattr("actbench.data.hub._commit", hub := mock.Mock(side_effect=ConnectionError))
    yield
    assert not hub.called


def plan(*words):
    return json.loads(command("study", "plan", *words, "--json").stdout)


def write_shard(path, n_tokens):
    path.parent.mkdir(exist_ok=True)
    header = struct.pack("<3i", 20240520, 1, n_tokens).ljust(1024, b"\0")
    path.write_bytes(header + np.arange(n_tokens, dtype="<u2").tobytes())


@pytest.mark.parametrize("size", TOKENS)
def test_each_size_trains_on_twenty_tokens_per_parameter(size):
    recipe = load_recipe(Path("fineweb", size))
    parameters = footprint.parameters(recipe)
    assert f"{parameters / 1e6:.0f}m" == size and recipe.total_steps * recipe.tokens_per_step == TOKENS[size]
    assert TOKENS[size] / parameters == pytest.approx(20, abs=0.01) and TOKENS[size] < recipe.corpus.max_tokens


def test_the_plan_counts_the_runs_that_will_happen_and_their_flops():
    cost = plan("fineweb", "--add", "swish_beta", *H100)
    full_runs = {"13m": 3 + 5 + 6, "37m": 3 + 5 + 6, "124m": 6}  # GELU's tuning, Swish's tuning, three pairs
    assert cost["tokens"] == pytest.approx(sum((full_runs[size] + 2) * TOKENS[size] for size in TOKENS), rel=1e-4)
    largest = next(part for part in cost["parts"] if part["model"] == "fineweb-124m")
    matrices = 12 * 12 * 768**2 + 50257 * 768
    assert largest["flops"] == TOKENS["124m"] * (6 * matrices + 12 * 12 * 1024 * 768)
    assert cost["hours"] == pytest.approx(cost["flops"] / (0.3 * 989e12) / 3600)
    assert cost["disk_bytes"] > 2 * 2.5e9 + sum(part["disk_bytes"] for part in cost["parts"]), "with the corpus"
    assert plan("fineweb", "--add", "swish_beta", *H100, "--jobs", 4)["hours"] == pytest.approx(cost["hours"] / 4)


def test_a_part_of_the_study_is_planned_for_this_machine():
    text = command("study", "plan", "fineweb", "--only", "fineweb-13m", "--seeds", 1).stdout
    assert "fineweb-13m" in text and "fineweb-37m" not in text and "?" not in text
    assert "measured on this machine" in " ".join(text.split()) and not Path("runs").exists()


def test_the_plan_counts_a_folders_tokens_without_reading_them():
    write_shard(Path("shards/fineweb_train_000001.bin"), 40_000)
    write_shard(Path("shards/fineweb_val_000000.bin"), 10_000)
    with mock.patch("actbench.data.cache.file_sha256", side_effect=AssertionError):
        cost = plan("fineweb", "--data", "shards", "--only", "fineweb-13m", *H100)
    assert cost["parts"][0]["epochs"] == TOKENS["13m"] / 40_000
    assert "shardz" in command("study", "plan", "fineweb", "--data", "shardz", check=2).stderr


def test_a_large_corpus_is_first_read_by_the_study_and_then_by_its_plan(study_file, tiny_recipe, monkeypatch):
    monkeypatch.setattr("actbench.study.sketch.QUICK_BYTES", 1000)
    tiny_recipe("bert")
    path = study_file()
    with mock.patch("actbench.study.graph.plan_run", side_effect=AssertionError):
        assert plan(path, *H100)["finished"] == 0
    fake_runs.finish(planned(path).nodes[0].plan)
    assert plan(path, *H100)["finished"] == 1


def test_data_replaces_the_corpus_and_keeps_its_limit(study_file, tiny_recipe):
    corpora = {str(job.recipe.corpus) for job in load_study(Path("fineweb"), Changes(data={"corpus": "a"})).jobs}
    (corpus,) = corpora
    assert "files=['a']" in corpus and "max_tokens=2500000000" in corpus
    tiny_recipe("bert")
    varied = experiment()
    varied["axes"]["corpus"] = [{"source": "builtin"}]
    assert "varies the corpus" in refusal(load_study, study_file(experiments=[varied]), Changes(data={"corpus": "a"}))


def test_memory_counts_the_vocabulary_of_the_named_tokenizer():
    Tokenizer(models.BPE({str(i): i for i in range(30_000)}, [])).save("tokenizer.json")
    named = load_recipe(Path("fineweb/13m"), ["tokenizer.file=tokenizer.json"])
    trained = load_recipe(Path("fineweb/13m"), ["tokenizer.file=", "tokenizer.vocab_size=30000"])
    assert footprint.memory_bytes(named, "bf16") == footprint.memory_bytes(trained, "bf16")
    notes = plan("fineweb", "--set", "tokenizer.file=hf:some/other", "--only", "fineweb-13m", *H100)["basis"]
    assert any("hf:some/other is not on this machine" in note for note in notes)


@pytest.mark.parametrize(("gpus", "jobs", "speed_up"), [(4, 4, 4), (4, 2, 2), (1, 4, 1)])
def test_jobs_save_time_as_far_as_each_has_its_own_gpu(study_file, tiny_recipe, monkeypatch, gpus, jobs, speed_up):
    tiny_recipe("bert")
    monkeypatch.setattr("actbench.training.plan.choose", lambda *_: Hardware("cuda", "bf16", False, 1))
    monkeypatch.setattr("actbench.study.estimate.visible_gpus", lambda: ["0"] * gpus)
    monkeypatch.setattr("actbench.study.estimate._measured_flops", lambda *_: 1e12)
    monkeypatch.setattr(footprint, "gpu_bytes", lambda: 40 << 30)
    graph = planned(study_file(experiments=[experiment(activations=["gelu"], seeds=range(8))]))
    assert estimate(graph)["hours"] / estimate(graph, jobs)["hours"] == pytest.approx(speed_up)
