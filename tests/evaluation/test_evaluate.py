"""An evaluation is stored as a run: found again by its content, listed, and compared like any other."""

import json
import math

import numpy as np
import pytest
import torch

import actbench
from actbench.analysis.results import compare_runs
from actbench.data.corpus.documents import files_source
from actbench.data.corpus.split import split_hash
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.load import load
from actbench.evaluation.perplexity import plan_perplexity
from actbench.evaluation.text import Text
from actbench.store import Run, identity_hash, list_runs
from actbench.store.index import records
from support import fake_runs, request_files
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.studies import carry_out, experiment
from support.tiny import prose


def test_a_loaded_bert_ignores_padding(encoder):
    model, tokenizer = actbench.load(encoder.folder)
    alone = model(tokenizer("the river", return_tensors="pt")["input_ids"])
    padded = model(tokenizer(["the river", "the " * 8], padding=True, return_tensors="pt")["input_ids"])
    torch.testing.assert_close(padded[:1, : alone.shape[1]], alone, atol=1e-5, rtol=1e-4)


def test_a_text_is_measured_once_wherever_it_is(decoder, corpus_file, tmp_path):
    runs, text, lines = tmp_path / "runs", tmp_path / "text.jsonl", corpus_file.read_text().splitlines()[:50]
    text.write_text("\n".join(lines))
    (run,) = evaluate([plan_perplexity(decoder, [str(text)], runs)])
    summary, texts = run.summary, [json.loads(line)["text"] for line in lines]
    assert summary["perplexity"] == pytest.approx(math.exp(summary["loss"])) == summary["headline"]["value"]
    nats = summary["loss"] * summary["text_tokens"]
    assert summary["word_perplexity"] == pytest.approx(math.exp(nats / sum(len(text.split()) for text in texts)))
    assert summary["bits_per_byte"] == pytest.approx(nats / math.log(2) / sum(map(len, texts)))
    (again,) = evaluate([plan_perplexity(decoder, [str(text.rename(tmp_path / "moved.jsonl"))], runs)])
    assert again.manifest == run.manifest
    text.write_text("\n".join(lines[1:]))
    assert plan_perplexity(decoder, [str(text)], runs).run.id != run.id
    (record,) = records(runs)[0]
    assert record.value("parent") == decoder.id and record.value("val_loss") is None


def test_a_short_text_is_scored_to_its_last_token(decoder, tmp_path):
    (text := tmp_path / "text.txt").write_text("the old river " * 15)
    (run,) = evaluate([plan_perplexity(decoder, [str(text)], tmp_path)])
    ids = torch.tensor(Text(decoder, (str(text),)).sequences()[1].ids.astype(int))[None]
    first, rest = ids[:, :33], ids[:, 32:]
    assert 1 < rest.shape[1] < 33
    model = load(decoder).eval()
    nats = sum(model(part[:, :-1], targets=part[:, 1:]).item() * (part.shape[1] - 1) for part in (first, rest))
    assert run.summary["scored_tokens"] == ids.shape[1] - 1
    assert run.summary["loss"] == pytest.approx(nats / (ids.shape[1] - 1), rel=1e-5)


@pytest.mark.parametrize("n_tokens", [1, 20, 30, 50, 30 * 25 + 20])
def test_a_bert_is_scored_on_its_last_partial_sequence(encoder, tmp_path, n_tokens):
    (text := tmp_path / "text.txt").write_text("the " * n_tokens)
    (run,) = evaluate([plan_perplexity(encoder, [str(text)], tmp_path, length=32)])
    assert run.summary["text_tokens"] == n_tokens
    n_full, rest = divmod(n_tokens, 30)  # [CLS] and [SEP] fill the other two positions
    assert run.summary["scored_tokens"] == 4 * n_full + {0: 0, 1: 1, 20: 3}[rest], "15% of each sequence"


def test_a_large_text_is_on_the_disk_and_not_in_memory(decoder, tmp_path):
    (text := tmp_path / "text.txt").write_text("An old river.\r\n" * 100_000, newline="")
    _, tokens = Text(decoder, (str(text),)).sequences()
    assert isinstance(tokens.ids, np.memmap) and (tokens.n_bytes, tokens.n_words) == (1_400_000, 300_000)


def test_a_text_may_have_the_field_that_the_run_was_trained_on(decoder, tmp_path):
    run = Run(decoder.folder)
    run.info["recipe"]["corpus"]["text_field"] = "story"
    for row, words in (({"story": "one " * 50}, 50), ({"story": "one " * 50, "text": "two " * 60}, 60)):
        (file := tmp_path / f"{words}.jsonl").write_text(json.dumps(row))
        assert Text(run, (str(file),)).sequences()[1].n_words == words


def test_what_cannot_be_measured_leaves_no_run_and_stops_no_other(encoder, decoder, tmp_path):
    assert "not finished" in refusal(plan_perplexity, fake_runs.pretrain(tmp_path, finished=False), None, tmp_path)
    (short := tmp_path / "short.txt").write_text("\N{ZERO WIDTH SPACE}", encoding="utf-8")  # no token
    pairs = ((encoder, [str(short)]), (decoder, None))
    evaluations = evaluate([plan_perplexity(run, text, tmp_path / "runs") for run, text in pairs])
    held_out = next(evaluations)
    assert held_out.summary["loss"] == pytest.approx(decoder.summary["validation_loss"], abs=0.1)
    assert "too short to score" in refusal(next, evaluations) and list_runs(tmp_path / "runs") == [held_out]
    assert "not a pre-training run" in refusal(plan_perplexity, held_out, None, tmp_path)


@pytest.mark.slow
def test_a_failed_evaluation_is_a_run_that_the_report_names(study_file, tiny_recipe, tmp_path, monkeypatch):
    def broken(run):
        model = load(run)
        model.tokens.weight.data.fill_(math.nan)
        return model

    monkeypatch.setattr("actbench.evaluation.evaluate.load_on_device", broken)
    tiny_recipe("gpt", budget={"steps": 2})
    zero_shot = {"eval": "zero-shot", "tasks": ["pick"], "data": str(request_files.choices(tmp_path / "eval"))}
    follow_ups = [{"eval": "perplexity"}, zero_shot, {"analyze": "similarity"}]
    outcome = carry_out(study_file(experiments=[experiment("gpt.yaml", ["gelu"], follow_ups=follow_ups)]))
    assert [run.status for run in list_runs(tmp_path / "runs")] == ["finished", "failed", "failed", "failed"]
    report = outcome.report.with_name("report.md").read_text()
    assert len(outcome.failed) == 3 and all(name.replace("_", r"\_") in report for name in outcome.failed)


def test_evaluations_of_models_with_the_same_corpus_are_paired_by_seed(tmp_path):
    models = fake_runs.over_seeds(tmp_path, {"gelu": [4.0, 4.0], "raf": [3.9, 3.9]})
    runs = [fake_runs.perplexity(tmp_path, model) for model in models]
    (raf,) = compare_runs(runs, "gelu").comparisons
    assert (raf.mean, raf.pairs) == (pytest.approx(-0.1), 2)
    for run in runs[2:]:
        run.info["data"]["hash"] = "another corpus"
    assert not compare_runs(runs, "gelu").comparisons


def test_blank_rows_are_not_scored(decoder, tmp_path):
    (file := tmp_path / "text.json").write_text(json.dumps(["one " * 50]))
    _, plain = Text(decoder, (str(file),)).sequences()
    file.write_text(json.dumps(["", "one " * 50, " \n"]))
    _, tokens = Text(decoder, (str(file),)).sequences()
    assert np.array_equal(tokens.ids, plain.ids) and tokens.n_bytes == plain.n_bytes


def test_the_row_says_if_the_text_is_training_data(decoder, corpus_file, tmp_path):
    texts = [json.loads(line)["text"] for line in corpus_file.read_text().splitlines()[:60]]
    (tmp_path / "seen.txt").write_text("\n".join(text for text in texts if split_hash(text) >= 0.1))
    (tmp_path / "new.txt").write_text("\n".join(text for text in texts if split_hash(text) < 0.1))

    def measured(name, *options):
        arguments = ("--corpus", tmp_path / name, "--runs", tmp_path / "runs", *options)
        return command("eval", "perplexity", decoder.folder, *arguments).stdout

    shares = [json.loads(measured(name, "--json"))["results"][0]["trained_share"] for name in ("seen.txt", "new.txt")]
    assert shares[0] > 0.9 and shares[1] == 0
    assert "training" in measured("seen.txt") and "training" not in measured("new.txt")


def test_rows_that_are_lines_get_the_tokens_of_their_text_file(decoder, tmp_path):
    lines = [" \n", " = The river = \n", " \n", *(f" The {n} stones . \n" for n in range(30))]
    (tmp_path / "text.txt").write_text("".join(lines))
    (tmp_path / "rows.json").write_text(json.dumps([line if line.strip() else "" for line in lines]))
    text, rows = (Text(decoder, (str(tmp_path / name),)) for name in ("text.txt", "rows.json"))
    assert np.array_equal(text.sequences()[1].ids, rows.sequences()[1].ids)
    read_as_documents = identity_hash({"text": files_source(list(rows.files)).key})
    assert rows.identity["text"] != read_as_documents, "a stored result of that reading is not reused"


def test_a_file_that_was_trained_on_is_recognised_after_it_has_moved(tiny_recipe, tmp_path, monkeypatch):
    (tmp_path / "a.txt").write_text(prose(0, 5000))
    run = train(tiny_recipe("gpt", budget={"steps": 1}), f"corpus.files=[{tmp_path / 'a.txt'}]")
    moved = (tmp_path / "a.txt").rename(tmp_path / "moved.txt")
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "empty"))
    assert Text(run, (str(moved),)).trained_share() == 1
    moved.write_text(prose(0, 5000)[:-100])
    output = command("eval", "perplexity", run.folder, "--corpus", moved, "--runs", tmp_path / "runs").stdout
    assert "may be training data" in " ".join(output.split()), "the overlap of an edited copy is unknown"


def test_a_run_that_validated_on_the_test_file_too_still_has_its_held_out_text(tiny_recipe, tmp_path, monkeypatch):
    for seed, split in enumerate(("train", "valid", "test")):
        (tmp_path / f"{split}.txt").write_text(prose(seed, 3000))
    corpus = f"corpus.files=[{tmp_path}/*.txt]"
    run = Run(train(tiny_recipe("gpt", budget={"steps": 1}), corpus, "corpus.validate_on_test=true").folder)
    del run.info["recipe"]["corpus"]["validate_on_test"]  # as earlier releases recorded it
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "empty"))
    _, tokens = Text(run, ()).sequences()
    assert not run.recipe.corpus.validate_on_test
    assert tokens.n_bytes == sum((tmp_path / name).stat().st_size for name in ("valid.txt", "test.txt"))


def test_a_run_that_read_more_of_a_long_document_still_has_its_held_out_text(tiny_recipe, tmp_path, monkeypatch):
    (tmp_path / "a.txt").write_text(prose(0, 50_000))
    corpus = (f"corpus.files=[{tmp_path / 'a.txt'}]", "corpus.max_tokens=1000")
    run = train(tiny_recipe("gpt", budget={"steps": 1}), *corpus)
    _, expected = Text(run, ()).sequences()
    monkeypatch.setattr("actbench.data.corpus.shards.DOCUMENT_CHARACTERS", 40_000)
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "empty"))
    assert np.array_equal(Text(run, ()).sequences()[1].ids, expected.ids)
