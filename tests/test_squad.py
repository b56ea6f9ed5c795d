"""SQuAD's questions are read or refused with their place, and a model learns to answer them."""

import hashlib
import json
import shutil
from pathlib import Path

import pandas
import pytest
from squad_files import asked, file_of, made_up, write

from actbench.cli import finetune as command
from actbench.config import SquadSettings
from actbench.data.squad import TASKS, load_squad, read_questions
from actbench.data.tasks import Answer, Question, digest
from actbench.errors import BadInput, silent
from actbench.evaluation.load import recipe_of
from actbench.evaluation.metrics import squad_v1, squad_v2
from actbench.study.follow_ups import SquadFollowUp, expected_runs, plan_follow_up
from actbench.training import finetune as training
from actbench.training.finetune_plan import plan_finetuning

REAL = Path(__file__).parents[2] / "shared" / "data" / "squad"
TEXT = "Denver beat Carolina in 2016."
GOOD = asked("q1", "Who won?", ("Denver", 0))


def problem(call, *arguments, **options):
    with pytest.raises(BadInput) as caught:
        call(*arguments, **options)
    return str(caught.value)


@pytest.mark.skipif(not REAL.is_dir(), reason=f"needs SQuAD's files in {REAL}")
def test_real_files_give_every_question_and_are_called_a_subset():
    data = load_squad("squad", REAL)
    assert (len(data.train), len(data.evaluation["dev"])) == (11_877, 4_961)
    assert data.facts["subset_splits"] == ["train", "dev"]
    assert data.facts["splits"]["dev"]["sha256"] == hashlib.sha256((REAL / "dev-v1.1.json").read_bytes()).hexdigest()
    first = data.evaluation["dev"][0]
    assert first.answers == (Answer("Denver Broncos", 177),) * 3 and first.context[177:191] == "Denver Broncos"


def test_hub_and_files_give_the_same_questions(tmp_path, monkeypatch):
    questions = [GOOD, asked("q2", "When?", ("2016", 24), ("in 2016", 21)), asked("q3", "Where?")]
    files = load_squad("squad", write(tmp_path, train=file_of(questions, TEXT), dev=file_of(questions, TEXT)))
    assert files.train == [
        Question("q1", "Who won?", TEXT, (Answer("Denver", 0),)),
        Question("q2", "When?", TEXT, (Answer("2016", 24), Answer("in 2016", 21))),
    ]
    assert files.train[0].context is files.train[1].context, "a text is stored once"
    assert files.facts["splits"]["train"]["without_answer"] == 1
    assert [question.id for question in files.evaluation["dev"]] == ["q1", "q2", "q3"], "a test is never made easier"
    assert digest(files.train[:1]).startswith("118acc8a4c57"), "as in the runs that were made"

    answers = [{name: [a[name] for a in q["answers"]] for name in ("text", "answer_start")} for q in questions]
    rows = [{**q, "context": TEXT, "answers": lists} for q, lists in zip(questions, answers, strict=True)]
    (tmp_path / "plain_text").mkdir()
    for split in ("train", "validation"):
        pandas.DataFrame(rows).to_parquet(tmp_path / "plain_text" / f"{split}-00000-of-00001.parquet")
    for file in tmp_path.glob("*.json"):
        file.unlink()
    monkeypatch.setattr("huggingface_hub.snapshot_download", lambda *_, **__: str(tmp_path))
    hub = load_squad("squad", None)
    assert (hub.train, hub.evaluation) == (files.train, files.evaluation) and hub.facts["source"] == "rajpurkar/squad"
    with pytest.raises(BadInput, match=r"no train-v2\.0\.json here"):  # the shards of 1.1 are not taken for them
        load_squad("squad_v2", tmp_path)


def test_version_two_has_questions_without_an_answer(tmp_path):
    plausible = asked("q2", "Who lost?", is_impossible=True, plausible_answers=[{"text": "Denver", "answer_start": 0}])
    content = file_of([asked("q1", "Who won?", ("Denver", 0), is_impossible=False), plausible], TEXT)
    data = load_squad("squad_v2", write(tmp_path, "2.0", train=content, dev=content))
    assert [question.answers for question in data.train] == [(Answer("Denver", 0),), ()]
    assert data.facts["version"] == "2.0" and {task.headline for task in TASKS.values()} == {"f1"}


def test_to_score_an_answer_its_words_are_enough(tmp_path):
    file = write(tmp_path, train=file_of([asked("tc_1", "Who won?", ("DENVER", -1))], TEXT)) / "train-v1.1.json"
    assert read_questions(file, training=False)[0][0].answers == (Answer("DENVER", -1),)
    assert "answer_start -1" in problem(read_questions, file, training=True)


def test_questions_may_be_the_hubs_rows_and_stand_in_a_list_or_in_lines(tmp_path):
    answers = {"text": ["1905", 1905], "answer_start": [3, 3]}  # a program may have written a year or an id as a number
    rows = [{"id": n, "context": "In 1905.", "question": "When?", "answers": answers} for n in (7, 8)]
    articles = file_of([asked(str(n), "When?", ("1905", 3), ("1905", 3)) for n in (7, 8)], "In 1905.")["data"]
    for items in (rows, articles):
        for content in ({"data": items}, items, "".join(json.dumps(item) + "\n" for item in items)):
            questions, _ = read_questions(write(tmp_path, train=content) / "train-v1.1.json", training=True)
            assert questions == [Question(n, "When?", "In 1905.", (Answer("1905", 3),) * 2) for n in ("7", "8")]


WRONG = asked("q", "Who?", ("Carolina", 11))
BROKEN = [
    ("{", "train-v1.1.json:1: not JSON: "),
    ({"version": "1.1"}, "data[0]: no key 'paragraphs' (SQuAD's format is"),
    ({"data": {"a": 1}}, "not in SQuAD's format (SQuAD's format is"),
    (file_of([{"question": "?", "answers": []}], TEXT), "data[0].paragraphs[0].qas[0]: no key 'id'"),
    (file_of([{**GOOD, "answers": [{"text": "Denver"}]}], TEXT), "qas[0]: no key 'answer_start'"),
    (file_of([{**GOOD, "id": [2]}], TEXT), "qas[0]: no text under id"),
    (file_of([asked("q", "Who?", ("a", float("inf")))], TEXT), "qas[0]: not in SQuAD's format"),
    (file_of([GOOD, GOOD], TEXT), "qas[1]: the id 'q1' comes twice"),
    (file_of([WRONG], TEXT), "answer_start 11 leads to ' Carolin' instead of 'Carolina'"),
    (file_of([asked("q", "Who?", ("", 0))], TEXT), "qas[0]: answer_start 0 leads to '' instead of ''"),
    (file_of([{**GOOD, "is_impossible": True}], TEXT), "qas[0]: is_impossible, and yet it has answers"),
    ({"data": []}, "the file has no questions"),
    (file_of([{**WRONG, "id": f"q{i}"} for i in range(100)], TEXT), "and 95 more problems"),
]


def test_a_broken_or_missing_file_is_reported_with_the_place(tmp_path):
    for content, expected in BROKEN:
        message = problem(load_squad, "squad", write(tmp_path / "squad", train=content, dev=file_of([GOOD], TEXT)))
        assert expected in message and len(message.splitlines()) <= 6
    assert "no such folder" in problem(load_squad, "squad", tmp_path / "absent")
    assert "is a file, not a folder" in problem(load_squad, "squad", tmp_path / "squad" / "dev-v1.1.json")
    made_up(tmp_path, "2.0", train=2, dev=2)
    expected = "no train-v1.1.json here (found: dev-v2.0.json, squad, train-v2.0.json)"
    assert expected in problem(load_squad, "squad", tmp_path)
    assert "did you mean 'squad_v2'?" in problem(load_squad, "squad_v3", tmp_path)


LEARN = {"train_size": None, "epochs": 6, "lr": 5e-3, "patience": None}
FEW = {"train_size": 16, "epochs": 2, "batch_size": 8, "precision": "fp32"}


def finetuned(parent, data, runs, name="squad", **changes):
    plans = plan_finetuning(parent, [load_squad(name, data)], [0], SquadSettings(**{**FEW, **changes}), runs)
    (run,) = training.finetune(plans, silent)
    assert run.manifest is not None, run.failure
    return run


def predictions(run):
    return json.loads((run.folder / "predictions.json").read_text())


def test_it_learns_to_point_and_scores_are_those_of_the_prediction_file(encoder, tmp_path):
    data = made_up(tmp_path / "data", train=80)
    run, questions = finetuned(encoder, data, tmp_path, **LEARN), load_squad("squad", data).evaluation["dev"]
    scores = run.summary["scores"]["dev"]
    assert scores == squad_v1(questions, predictions(run)) and scores["f1"] > 0.7 and scores["exact_match"] > 0.7
    assert predictions(run).keys() == {question.id for question in questions}
    assert run.summary["headline"] == {"metric": "f1", "value": scores["f1"]}
    assert run.info["task"]["kind"] == "spans" and run.info["data"]["subset"] is True
    assert "predictions.json" in (run.manifest or {})["files"] and run.damaged_files() == []
    slots = json.loads((run.folder / "activations.json").read_text())["slots"]
    learnt = {slot["name"]: slot["initial"] != slot["final"] for slot in slots}
    assert learnt == {"layers.0": True, "layers.1": True, "pooler": False}


def test_where_there_is_no_answer_it_learns_to_give_none(encoder, tmp_path):
    data = made_up(tmp_path / "data", "2.0", train=80)
    run = finetuned(encoder, data, tmp_path, "squad_v2", **LEARN)
    scores, questions = run.summary["scores"]["dev"], load_squad("squad_v2", data).evaluation["dev"]
    assert scores == squad_v2(questions, predictions(run))
    assert scores["no_answer_f1"] > 0.7 and scores["has_answer_f1"] > 0.7


def test_the_threshold_for_no_answer_is_chosen_on_the_selection_set_alone(encoder, tmp_path, monkeypatch):
    sizes = []

    def choose(questions, spans):
        sizes.append(len(questions))
        return float(len(sizes))

    monkeypatch.setattr("actbench.evaluation.objectives.choose_threshold", choose)
    run = finetuned(encoder, made_up(tmp_path / "data", "2.0"), tmp_path, "squad_v2")
    assert sizes == [15, 15], "once an epoch"
    assert run.summary["null_threshold"] == run.summary["best_epoch"]


def test_epochs_are_rafts_unless_given():
    assert SquadSettings().epochs == 10 and SquadSettings(train_size=100).epochs == 20
    assert SquadSettings(train_size=100, epochs=3).epochs == 3
    assert (SquadSettings().lr, SquadSettings().activation_lr) == (1e-4, 5e-4)


def test_a_command_and_a_study_make_the_same_runs(actbench, encoder, tmp_path):
    data = made_up(tmp_path / "data")
    shutil.copytree(encoder.folder, tmp_path / "runs" / encoder.id)
    words = ("finetune", "squad", "--from", encoder.id, "--data", data, "--train-size", 16, "--set", "epochs=1")
    shown = actbench(*words, "--seeds", "0-1", check=0).stdout
    assert [line.split()[:2] for line in shown.splitlines()[2:]] == [["squad", "f1"], ["squad", "exact_match"]]
    settings = SquadSettings(train_size=16, epochs=1)
    follow_up = SquadFollowUp(finetune="squad", seeds=(0, 1), data=str(data), settings=settings)
    assert [task for _, task, _ in expected_runs(follow_up, recipe_of(encoder))] == ["squad"] * 2
    assert all(plan.run.manifest for plan in plan_follow_up(encoder, follow_up, tmp_path / "runs"))
    with pytest.raises(BadInput, match="at most 45"):
        plan_follow_up(encoder, follow_up.model_copy(update={"settings": SquadSettings(train_size=46)}), tmp_path)


def test_bad_input_is_named_and_nothing_is_made(encoder, tmp_path):
    data = made_up(tmp_path / "data")
    cases = [
        ({"train_size": "46"}, "at most 45"),
        ({"train_size": "few"}, "--train-size: 'few' is not a number of examples (a number, or all)"),
        ({"train_size": "0"}, "--train-size: train_size: "),
        ({"version": "2.1"}, "--version: no SQuAD 2.1 (did you mean '2.0'?)"),
        ({"version": "2.0"}, "no train-v2.0.json here"),
        ({"settings": ["docstride=64"]}, "did you mean 'doc_stride'?"),
    ]
    for arguments, message in cases:
        options = {"data": str(data), "train_size": "all", "runs": tmp_path, **arguments}
        assert message in problem(command.squad, str(encoder.folder), **options)
    assert not list(tmp_path.glob("*squad*"))
