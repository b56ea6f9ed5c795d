"""An evaluation is stored as a run: found again by its content, listed, and compared like any other."""

import json
import math

import fake_runs
import numpy as np
import pytest
import request_files
from studies import carry_out

from actbench.analysis.comparisons import compare
from actbench.errors import BadInput
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.perplexity import Likelihood, plan_perplexity
from actbench.evaluation.text import Text
from actbench.store import list_runs
from actbench.store.index import records


def measured(parent, text, runs):
    """Its perplexity on a text, or on its held-out documents."""
    (run,) = evaluate([plan_perplexity(parent, [str(text)] if text else None, runs)], print)
    return run


def test_a_text_is_measured_once(decoder, corpus_file, tmp_path):
    runs, text = tmp_path / "runs", tmp_path / "text.jsonl"
    text.write_text("".join(corpus_file.read_text().splitlines(keepends=True)[:50]))
    first = measured(decoder, text, runs)
    summary = first.summary
    assert summary["perplexity"] == pytest.approx(math.exp(summary["loss"])) == summary["headline"]["value"]
    texts = [json.loads(line)["text"] for line in text.read_text().splitlines()]
    nats = summary["loss"] * summary["text_tokens"]
    assert summary["word_perplexity"] == pytest.approx(math.exp(nats / sum(len(text.split()) for text in texts)))
    assert summary["bits_per_byte"] == pytest.approx(nats / math.log(2) / sum(map(len, texts)))
    written = (first.folder / "manifest.json").stat().st_mtime_ns
    moved = text.rename(tmp_path / "moved.jsonl")
    assert measured(decoder, moved, runs).id == first.id, "the content decides, not the place"
    assert (first.folder / "manifest.json").stat().st_mtime_ns == written and not first.damaged_files()
    text.write_text(moved.read_text() + json.dumps({"text": "a river"}) + "\n")
    assert plan_perplexity(decoder, [str(text)], runs).run.id != first.id
    held_out = measured(decoder, None, runs)
    assert held_out.summary["loss"] == pytest.approx(decoder.summary["validation_loss"], abs=0.1)
    listed = {record.id: record for record in records(runs)[0]}
    assert listed.keys() == {first.id, held_out.id} and listed[first.id].value("parent") == decoder.id
    assert listed[first.id].value("val_loss") is None, "a search by validation loss finds training runs alone"


def test_a_large_text_is_on_the_disk_and_not_in_memory(decoder, tmp_path):
    text = tmp_path / "text.txt"
    text.write_text("An old river.\r\n" * 100_000, newline="")
    _, tokens = Text(decoder, (str(text),)).sequences(print)
    assert isinstance(tokens.ids, np.memmap) and (tokens.n_bytes, tokens.n_words) == (1_400_000, 300_000)


def test_a_text_that_cannot_be_measured_leaves_no_run_and_stops_no_other(decoder, tmp_path):
    unfinished = fake_runs.pretrain(tmp_path / "runs", finished=False)
    with pytest.raises(BadInput, match="not finished"):
        plan_perplexity(unfinished, None, tmp_path / "runs")
    with pytest.raises(BadInput, match="not a pre-training run"):
        plan_perplexity(measured(decoder, None, tmp_path / "other"), None, tmp_path / "runs")
    (tmp_path / "short.txt").write_text("one stone")
    texts = [[str(tmp_path / "short.txt")], None]
    evaluations = evaluate([plan_perplexity(decoder, text, tmp_path / "runs") for text in texts], print)
    assert next(evaluations).summary["text"] == "held-out documents"
    with pytest.raises(BadInput, match="shorter than one sequence"):
        next(evaluations)
    assert len(list_runs(tmp_path / "runs")) == 2


def test_a_failed_evaluation_is_a_run_that_the_report_names(study_file, tiny_recipe, tmp_path, monkeypatch):
    tiny_recipe("gpt")
    zero_shot = {"eval": "zero-shot", "tasks": ["pick"], "data": str(request_files.choices(tmp_path / "eval"))}
    follow_ups = [{"eval": "perplexity"}, zero_shot, {"analyze": "rank"}]
    path = study_file(experiments=[{"recipe": "gpt.yaml", "axes": {"seed": [0]}, "follow_ups": follow_ups}])
    monkeypatch.setattr("actbench.evaluation.perplexity.likelihood", lambda *_: Likelihood(math.nan, 1))
    monkeypatch.setattr("actbench.evaluation.analyses.headline", lambda *_: ("rank", math.nan))
    nothing = lambda _, rows, windows: [(math.nan, False)] * len(windows)  # noqa: E731
    monkeypatch.setattr("actbench.evaluation.scoring.Scorer._score_windows", nothing)
    outcome = carry_out(path)
    assert outcome.finished == 1 and len(outcome.failed) == 3 and outcome.report is not None
    text = outcome.report.with_name("report.md").read_text()
    assert "2 runs not finished and left out of every number (2 failed)" in text
    assert all(name.replace("_", r"\_") in text for name in outcome.failed)
    assert sorted(run.kind for run in list_runs(tmp_path / "runs")) == ["analyze", "evaluate", "evaluate", "pretrain"]


def test_evaluations_of_models_with_the_same_corpus_are_paired_by_seed(tmp_path):
    models = [
        fake_runs.pretrain(tmp_path, a, seed, loss=x) for a, x in (("gelu", 4.0), ("raf", 3.9)) for seed in (0, 1)
    ]
    runs = [fake_runs.perplexity(tmp_path, model) for model in models]
    _, raf = compare(runs, "gelu").evaluation
    assert raf.difference is not None and raf.cohort.text == "some text"
    assert (raf.difference.mean, raf.difference.pairs) == (pytest.approx(-0.1), 2)
    for run in runs[2:]:
        run.info["data"]["hash"] = "another corpus"
    assert not any(comparison.difference for comparison in compare(runs, "gelu").evaluation)


def test_a_text_may_have_the_field_that_the_run_was_trained_on(tmp_path):
    corpus = {"source": "files", "files": ["a.jsonl"], "text_field": "story"}
    run, texts = fake_runs.pretrain(tmp_path), []
    run.info["recipe"]["corpus"] = corpus
    for number, row in enumerate([{"story": "one"}, {"text": "two"}, {"story": "one", "text": "three"}]):
        (file := tmp_path / f"{number}.jsonl").write_text(json.dumps(row))
        texts += next(Text(run, (str(file),))._source(print).documents(None)).blocks
    assert texts == ["one", "two", "three"]
