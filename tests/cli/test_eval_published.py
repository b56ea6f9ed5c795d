"""`eval` takes a published model as hf:MODEL."""

import json
from pathlib import Path

import pytest

from support.checkpoints import reference, save
from support.commands import command


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_it_is_measured_as_the_run_that_an_import_makes(tmp_path, corpus_file):
    save(reference("gpt2"), tmp_path / "tiny")
    Path("text.txt").write_text(" ".join(json.loads(line)["text"] for line in corpus_file.read_text().splitlines()[:6]))
    (result,) = json.loads(command("eval", "perplexity", "hf:tiny", "--corpus", "text.txt", "--json").stdout)["results"]
    run = json.loads(command("runs", "import-hf", "tiny", "--json").stdout)["run"]
    assert json.loads(command("eval", "perplexity", run, "--corpus", "text.txt", "--json").stdout)["results"] == [
        result
    ]


def test_zero_shot_needs_a_published_decoder(tmp_path):
    save(reference("bert"), tmp_path / "tiny")
    assert "needs a GPT" in command("eval", "zero-shot", "hf:tiny", "--tasks", "piqa", check=2).stderr


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        ("perplexity hf:tiny", "give a corpus with --corpus"),
        ("transfer hf:tiny --task snli --data test.txt", "--from hf:tiny --keep-weights"),
        ("predictions hf:tiny --data GLUE", "--from hf:tiny --keep-weights"),
    ],
)
def test_what_is_missing_is_said_before_the_model_is_read(words, hint):
    assert hint in command("eval", *words.split(), check=2).stderr
