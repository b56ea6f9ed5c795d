"""An evaluation gives no bits per byte where the model's tokenizer loses a part of the text."""

import json

import pytest
from tokenizers import Tokenizer, decoders, models

from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.perplexity import plan_perplexity
from actbench.evaluation.zero_shot.accuracy import find_tasks, plan_zero_shot
from support import request_files
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.tiny import write_recipe


@pytest.fixture(scope="module")
def uncased(tmp_path_factory, corpus_file):
    """A decoder with a BERT's tokenizer, which has seen no digit."""
    folder = tmp_path_factory.mktemp("uncased")
    return train(write_recipe(folder, corpus_file, "gpt", tokenizer={"kind": "wordpiece"}, budget={"steps": 1}))


def summary_of(plan):
    (run,) = evaluate([plan])
    return run.summary


def test_there_are_no_bits_per_byte_without_case_and_spaces(uncased, decoder, tmp_path):
    summary = summary_of(plan_perplexity(uncased, None, tmp_path))
    assert summary["bits_per_byte"] is None and summary["tokenizer_drops"] == ["case", "accents", "white space"]
    assert summary_of(plan_perplexity(decoder, None, tmp_path))["bits_per_byte"] > 1
    shown = command("eval", "perplexity", uncased.folder, "--runs", tmp_path).stdout
    assert "bits_per_byte" not in shown and "bits per byte cannot be computed" in shown


@pytest.mark.parametrize("unknown", ["<?>", None])
def test_a_tokenizer_of_characters_gets_them_only_for_a_text_that_it_knows(corpus_file, tmp_path, unknown):
    letters = {letter for line in corpus_file.read_text().splitlines() for letter in json.loads(line)["text"]}
    vocabulary = {token: number for number, token in enumerate(["<|endoftext|>", "<?>", "\n", *sorted(letters)])}
    tokenizer = Tokenizer(models.BPE(vocabulary, [], unk_token=unknown))
    tokenizer.decoder = decoders.Fuse()
    tokenizer.add_special_tokens(["<|endoftext|>"])
    tokenizer.save(str(file := tmp_path / "tokenizer.json"))
    recipe = write_recipe(tmp_path, corpus_file, "gpt", budget={"steps": 1})
    run = train(recipe, f"tokenizer={{file: {file}}}")
    for text, share in (("the river ", 0), ("the river 1 the river 2 ", 1 / 12)):
        (path := tmp_path / f"{share}.txt").write_text(text * 50)
        summary = summary_of(plan_perplexity(run, [str(path)], tmp_path))
        assert summary["unknown_share"] == pytest.approx(share, abs=0.01)
        assert (summary["bits_per_byte"] is None) == (summary["word_perplexity"] is None) == (share > 0)
    (path := tmp_path / "digits.txt").write_text("the 12345 " * 50)
    assert "% are unknown" in refusal(summary_of, plan_perplexity(run, [str(path)], tmp_path))


def task(folder, name, answers):
    requests = [{"context": "the river", "continuation": f" {answer}"} for answer in answers]
    rows = [{"doc_id": 0, "idx": i, "label": 0, "request": request} for i, request in enumerate(requests)]
    request_files.lines(folder / name / "requests.jsonl", rows)
    return find_tasks([name], folder, None)


def test_zero_shot_refuses_unknown_answers_and_gives_no_bits_without_case(uncased, decoder, tmp_path):
    counting = task(tmp_path, "counting", [f"{'the ' * 9}{n}" for n in range(4)])  # few tokens are unknown
    words = task(tmp_path, "words", ["stone", "wind"])
    runs = tmp_path / "runs"
    assert "answers of counting: 100.0% are unknown" in refusal(summary_of, *plan_zero_shot(uncased, counting, runs))
    assert "bits_per_byte" not in summary_of(*plan_zero_shot(uncased, words, runs))
    assert summary_of(*plan_zero_shot(decoder, counting, runs))["bits_per_byte"] > 1
