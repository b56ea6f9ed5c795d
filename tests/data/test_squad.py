"""SQuAD's questions are read or refused with their place, and a model learns to answer them."""

import gzip
import json

import pandas
import pytest

from actbench.cli import finetune as command
from actbench.config import SquadSettings
from actbench.data.tasks.base import Answer, Question, digest
from actbench.data.tasks.squad import load_squad, read_questions
from actbench.evaluation.metrics import squad_v1, squad_v2
from actbench.store.archive import export
from actbench.study.follow_ups import SquadFollowUp, plan_follow_up
from support.faults import refusal
from support.paths import real_data
from support.squad_files import asked, file_of, made_up, write
from support.toy_finetuning import finetuned

TEXT = "Denver beat Carolina in 2016."
GOOD, WRONG = asked("q1", "Who won?", ("Denver", 0)), asked("q", "Who?", ("Carolina", 11))


def test_real_files_give_every_question_and_a_subset_is_called_one():
    data = load_squad("squad", real_data("squad"))
    files = [real_data("squad") / f"{split}-v1.1.json" for split in ("train", "dev")]
    counts = [file.read_bytes().count(b'"question":') for file in files]
    assert [len(data.train), len(data.evaluation["dev"])] == counts
    assert data.facts["subset"] == (counts != [87_599, 10_570])
    assert data.evaluation["dev"][0].answers == (Answer("Denver Broncos", 177),) * 3


def test_hub_and_files_give_the_same_questions(tmp_path, monkeypatch):
    questions = [GOOD, asked("q2", "When?", ("2016", 24), ("in 2016", 21)), asked("q3", "Where?")]
    hub = tmp_path / "hub"
    files = load_squad("squad", write(tmp_path, train=file_of(questions, TEXT), dev=file_of(questions[:2], TEXT)))
    assert files.train[1:] == [Question("q2", "When?", TEXT, (Answer("2016", 24), Answer("in 2016", 21)))]
    assert digest(files.train[:1]).startswith("118acc8a4c57"), "as in released runs"
    answers = [{name: [a[name] for a in q["answers"]] for name in ("text", "answer_start")} for q in questions]
    rows = [{**q, "context": TEXT, "answers": lists} for q, lists in zip(questions, answers, strict=True)]
    (hub / "plain_text").mkdir(parents=True)
    for split, n_rows in (("train", 3), ("validation", 2)):
        pandas.DataFrame(rows[:n_rows]).to_parquet(hub / "plain_text" / f"{split}-00000-of-00001.parquet")
    monkeypatch.setattr("huggingface_hub.snapshot_download", lambda *_, **__: str(hub))
    downloaded = load_squad("squad", None)
    assert (downloaded.train, downloaded.evaluation) == (files.train, files.evaluation)
    assert "no train-v2.0.json here" in refusal(load_squad, "squad_v2", hub), "the shards are of 1.1"


def test_an_answer_needs_its_position_only_for_training(tmp_path):
    file = write(tmp_path, train=file_of([asked("tc_1", "Who won?", ("DENVER", -1))], TEXT)) / "train-v1.1.json"
    assert read_questions(file, training=False)[0][0].answers == (Answer("DENVER", -1),)
    assert "answer_start -1" in refusal(read_questions, file, training=True)


def test_questions_may_be_the_hubs_rows_in_a_list_or_in_lines(tmp_path):
    answers = {"text": ["1905", 1905], "answer_start": [3, 3]}  # a program may have written a year or an id as a number
    rows = [{"id": n, "context": "In 1905.", "question": "When?", "answers": answers} for n in (7, 8)]
    articles = file_of([asked(str(n), "When?", ("1905", 3), ("1905", 3)) for n in (7, 8)], "In 1905.")["data"]
    for items in (rows, articles):
        for content in ({"data": items}, items, "".join(json.dumps(item) + "\n" for item in items)):
            questions, _ = read_questions(write(tmp_path, train=content) / "train-v1.1.json", training=True)
            assert questions == [Question(n, "When?", "In 1905.", (Answer("1905", 3),) * 2) for n in ("7", "8")]


def test_a_compressed_file_with_other_line_breaks_is_read(tmp_path):
    content = json.dumps({"data": file_of([GOOD], TEXT)["data"]}).replace(":", ":\n", 1)
    for split in ("train", "dev"):
        (tmp_path / f"{split}-v1.1.json.gz").write_bytes(gzip.compress(content.encode()))
    assert [question.id for question in load_squad("squad", tmp_path).train] == ["q1"]


def test_version_1_refuses_to_score_questions_without_an_answer(tmp_path):
    data = made_up(tmp_path / "data", "2.0")
    for file in data.glob("*-v2.0.json"):
        file.rename(file.with_name(file.name.replace("-v2.0", "")))
    message = refusal(load_squad, "squad", data)
    assert "5 development questions have no answer" in message and "--version 2.0" in message


@pytest.mark.parametrize(
    ("gold", "prediction", "n_english", "f1"),
    [
        ("长江", "长江口", 0, 0.8),
        ("iPhone 手机", "iPhone手", 0, 0.8),
        ("서울", "서울시", 0, 0.0),
        ("长江", "长江口", 100, 0.0),
    ],
)
def test_f1_counts_characters_in_a_file_whose_script_has_no_spaces(tmp_path, gold, prediction, n_english, f1):
    rows = [asked("q", "?", (gold, 0)), *(asked(str(n), "?", ("river", 0)) for n in range(n_english))]
    questions, _ = read_questions(write(tmp_path, dev=file_of(rows, TEXT)) / "dev-v1.1.json", training=False)
    for score in (squad_v1, squad_v2):
        assert score(questions[:1], {"q": prediction})["f1"] == pytest.approx(f1)


def test_a_broken_file_is_reported_with_the_place(tmp_path):
    for content, expected in (
        ("{", "train-v1.1.json:1: not JSON"),
        ({"version": "1.1"}, "data[0]: no key 'paragraphs' (SQuAD's format is"),
        ({"data": {"a": 1}}, "not in SQuAD's format"),
        ({"data": []}, "no questions"),
        (file_of([{"question": "?", "answers": []}], TEXT), "data[0].paragraphs[0].qas[0]: no key 'id'"),
        (file_of([{**GOOD, "id": [2]}], TEXT), "qas[0]: no text under id"),
        (file_of([asked("q", "Who?", ("a", float("inf")))], TEXT), "qas[0]: not in SQuAD's format"),
        (file_of([GOOD, GOOD], TEXT), "qas[1]: duplicate id 'q1'"),
        (file_of([WRONG], TEXT), "' Carolin' instead of 'Carolina'"),
        (file_of([asked("q", "Who?", ("", 0))], TEXT), "qas[0]: answer_start 0"),
        (file_of([{**GOOD, "is_impossible": True}], TEXT), "qas[0]: is_impossible"),
        (file_of([{**WRONG, "id": f"q{i}"} for i in range(100)], TEXT), "and 95 more problems"),
    ):
        assert expected in refusal(load_squad, "squad", write(tmp_path, train=content, dev=file_of([GOOD], TEXT)))


@pytest.mark.slow
@pytest.mark.parametrize(("name", "version", "score"), [("squad", "1.1", squad_v1), ("squad_v2", "2.0", squad_v2)])
def test_it_learns_to_answer_and_the_scores_are_those_of_the_prediction_file(encoder, tmp_path, name, version, score):
    data = load_squad(name, made_up(tmp_path / "data", version, train=80))
    run = finetuned(encoder, tmp_path, data=data, train_size=None, epochs=6, lr=5e-3)
    scores, predictions = run.summary["scores"]["dev"], json.loads(run.file("predictions.json").read_text())
    assert scores == score(data.evaluation["dev"], predictions) and min(scores.values()) > 0.7
    assert run.summary["headline"] == {"metric": "f1", "value": scores["f1"]}
    assert export([run], tmp_path / "shared.tar")["left_out"] == [f"{run.id}/predictions.json"], "they quote the texts"
    assert export([run], tmp_path / "backup.tar", keep_paths=True)["left_out"] == []


def test_the_threshold_for_no_answer_is_that_of_the_best_epoch_on_the_selection_set(encoder, tmp_path, monkeypatch):
    sizes = []

    def choose(questions, spans):
        sizes.append(len(questions))
        return float(len(sizes))

    monkeypatch.setattr("actbench.evaluation.predict.choose_threshold", choose)
    run = finetuned(encoder, tmp_path, data=load_squad("squad_v2", made_up(tmp_path / "data", "2.0")), epochs=2)
    assert sizes == [15, 15] and run.summary["null_threshold"] == run.summary["best_epoch"]


def test_epochs_are_rafts_unless_given():
    assert [SquadSettings(**given).epochs for given in ({}, {"train_size": 100}, {"epochs": 3})] == [10, 20, 3]


def test_the_command_makes_the_runs_of_a_study_and_names_bad_input(encoder, tmp_path, capsys):
    options = {"from_run": str(encoder.folder), "data": str(made_up(tmp_path / "data")), "runs": tmp_path}
    command.squad(**options, train_size="16", epochs=1)
    printed = capsys.readouterr()
    assert "exact_match" in printed.out and "squad: a subset" in printed.err
    settings = SquadSettings(train_size=16, epochs=1)
    follow_up = SquadFollowUp(finetune="squad", seeds=(0,), data=options["data"], settings=settings)
    assert [plan.run.status for plan in plan_follow_up(encoder, follow_up, tmp_path)] == ["finished"]
    assert "did you mean '2.0'?" in refusal(command.squad, **options, version="2.1")
    assert "no train-v2.0.json here (found: dev-v1.1.json" in refusal(command.squad, **options, version="2.0")
    assert "did you mean 'doc_stride'?" in refusal(command.squad, **options, settings=["docstride=64"])
