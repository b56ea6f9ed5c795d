"""A fine-tuned run keeps its weights where `keep_weights` is set, and is tested with them on other data."""

import json
import math
from functools import partial
from unittest.mock import Mock

import pytest

from actbench.analysis.results import compare_runs
from actbench.cli import evaluate as command
from actbench.data.tasks.glue import load_glue
from actbench.data.tasks.squad import load_squad
from actbench.errors import RunFailed
from actbench.evaluation import predict
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.transfer import plan_transfer, write_predictions
from support import squad_files
from support.faults import refusal
from support.nli_files import labelled, mnli, pairs
from support.studies import carry_out, experiment, planned
from support.toy_finetuning import finetuned


@pytest.fixture(scope="module")
def glue(tmp_path_factory):
    return mnli(tmp_path_factory.mktemp("GLUE"))


@pytest.fixture(scope="module")
def tuned(encoder, glue, tmp_path_factory):
    """The tiny BERT, fine-tuned on made-up MNLI, in a folder without its parent."""
    options = {"data": load_glue("mnli", glue), "epochs": 4, "lr": 5e-3, "keep_weights": True}
    return finetuned(encoder, tmp_path_factory.mktemp("runs"), **options)


def test_the_kept_weights_give_the_runs_own_score_on_its_development_set(tuned, glue, tmp_path):
    (run,) = evaluate([plan_transfer(tuned, "nli", glue / "MNLI" / "dev_matched.tsv", tmp_path)])
    assert run.summary["scores"]["test"] == tuned.summary["scores"]["dev_matched"]


def test_snli_is_scored_without_unlabelled_rows_and_agrees_with_a_submission(tuned, glue, tmp_path, capsys):
    examples = pairs(7, 2)  # those of test_matched.tsv
    rows = [*examples, ("a river", "a stone", "-")]
    command.transfer([str(tuned.folder)], "snli", labelled(tmp_path, "snli.txt", rows), tmp_path, as_json=True)
    (result,) = json.loads(capsys.readouterr().out)["results"]
    assert (result["task"], result["without_label"], result["examples"]) == ("mnli to snli", 1, 7)
    assert plan_transfer(tuned, "snli", labelled(tmp_path, "moved.jsonl", rows), tmp_path).run.info["data"]["subset"]
    command.predictions([str(tuned.folder)], glue, out := tmp_path / "submission")
    table, messages = capsys.readouterr()
    assert "the official test set has 9,796" in table and "CoLA.tsv" in messages
    assert sorted(path.name for path in out.iterdir()) == ["MNLI-m.tsv", "MNLI-mm.tsv", "provenance.json"]
    answers = [line.split("\t")[1] for line in (out / "MNLI-m.tsv").read_text().splitlines()[1:]]
    correct = sum(answer == label for answer, (_, _, label) in zip(answers, examples, strict=True))
    assert result["scores"]["test"] == {"accuracy": pytest.approx(correct / 7)}


@pytest.mark.slow
def test_unsuitable_runs_tests_and_folders_are_refused(tuned, encoder, glue, tmp_path):
    snli, questions = glue / "MNLI" / "dev_matched.tsv", squad_files.made_up(tmp_path) / "dev-v1.1.json"
    for run, test, file, expected in (
        (tuned, "triviaqa", questions, "triviaqa tests question answering"),
        (tuned, "snl", snli, "did you mean 'snli'"),
        (encoder, "snli", snli, "not a fine-tuned run"),
        (finetuned(encoder, tmp_path / "kept", keep_weights=True), "snli", snli, "snli tests a task with the labels"),
        (finetuned(encoder, tmp_path), "snli", snli, "keeps no weights (fine-tune again"),
    ):
        assert expected in refusal(plan_transfer, run, test, file, tmp_path)
    assert "not empty" in refusal(write_predictions, [tuned], glue, tmp_path)
    assert "are both runs of mnli" in refusal(write_predictions, [tuned, tuned], glue, tmp_path / "new")


@pytest.mark.slow
def test_outputs_that_are_not_finite_are_not_submitted(tuned, glue, tmp_path, monkeypatch):
    monkeypatch.setattr("actbench.evaluation.transfer.predict", lambda *_: [[0.0, math.nan, 1.0]])
    with pytest.raises(RunFailed, match="not a number"):
        write_predictions([tuned], glue, tmp_path / "submission")


@pytest.mark.parametrize(("name", "version", "unanswerable"), [("squad", "1.1", 0), ("squad_v2", "2.0", 5)])
def test_questions_are_answered_as_in_fine_tuning(encoder, tmp_path, monkeypatch, name, version, unanswerable):
    """With the threshold that it chose, if any. The windows of each run would fill the memory if they were cached."""
    monkeypatch.setattr("actbench.evaluation.predict.choose_threshold", Mock(side_effect=[100.0]))  # only once
    folder = squad_files.made_up(tmp_path / "squad", version)
    tuned = finetuned(encoder, tmp_path, data=load_squad(name, folder), keep_weights=True)
    predict._windows_of.cache_clear()
    (run,) = evaluate([plan_transfer(tuned, "triviaqa", folder / f"dev-v{version}.json", tmp_path)])
    assert run.summary["scores"]["test"] == tuned.summary["scores"]["dev"]
    assert run.info["data"]["without_answer"] == unanswerable and not predict._windows_of.cache_info().currsize
    assert run.file("predictions.json").read_text() == tuned.file("predictions.json").read_text()


def test_a_model_that_always_answers_is_scored_only_on_questions_that_have_an_answer(encoder, tmp_path):
    data = load_squad("squad", squad_files.made_up(tmp_path / "squad"))
    tuned = finetuned(encoder, tmp_path, data=data, keep_weights=True)
    file = squad_files.made_up(tmp_path / "other", "2.0") / "dev-v2.0.json"
    (run,) = evaluate([plan_transfer(tuned, "squad", file, tmp_path)])
    assert (run.summary["examples"], run.info["data"]["without_answer"]) == (15, 5)


def study(study_file, glue, *tests, tasks=("mnli",)):
    """GELU and ReLU, with a follow-up for each test. All of them fine-tune the same runs."""
    tuning = {"finetune": "glue", "tasks": list(tasks), "data": str(glue), "seeds": [0], "settings": {"epochs": 1}}
    follow_ups = [{**tuning, "transfer": [{"task": task, "data": str(file)}]} for task, file in tests]
    return study_file(experiments=[experiment(activations=["gelu", "relu"], follow_ups=follow_ups)])


@pytest.mark.slow
def test_a_study_tests_its_fine_tuned_runs_and_repeats_only_what_is_missing(study_file, tiny_recipe, glue, tmp_path):
    tiny_recipe(budget={"steps": 2})
    path = study(study_file, glue, *((name, glue / "MNLI" / "dev_matched.tsv") for name in ("snli", "nli")))
    outcome, graph = carry_out(path), planned(path)
    assert outcome.finished == 2 * (1 + 1 + 2) and "mnli to snli" in outcome.report.with_suffix(".md").read_text()
    *_, relu = (each for each in compare_runs(graph.finished(), "gelu").comparisons if each.setup.kind == "transfer")
    assert relu.pairs == 1
    test = relu.observations[0].run
    weights = graph.runs / test.info["parent"] / "model.safetensors"
    moved = weights.rename(tmp_path / "moved")
    test.folder.rename(tmp_path / "gone")
    outcome = carry_out(path)
    assert list(outcome.failed) == [test.id] and "is not here" in outcome.failed[test.id] and outcome.finished == 7
    moved.rename(weights)
    assert carry_out(path).failed == outcome.failed and carry_out(path, retry=True).finished == 8


def test_a_study_that_tests_on_unsuitable_data_is_refused(study_file, tiny_recipe, glue):
    tiny_recipe()
    write = partial(study, study_file, glue)
    assert "needs mnli among its tasks" in refusal(planned, write(("snli", "x.txt"), tasks=["rte"]))
    assert "needs finetune: squad" in refusal(planned, write(("triviaqa", "x.json")))
    assert "no such file" in refusal(planned, write(("snli", "absent.txt")))
