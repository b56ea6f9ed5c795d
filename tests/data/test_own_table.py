"""One's own labelled table is read as it is meant, and is a task of its own name in every command."""

import json
import random

import pandas
import pytest
import torch
import transformers
import yaml

from actbench.analysis.results import compare_runs
from actbench.config.table import TableSection
from actbench.data.tasks.glue import load_glue
from actbench.data.tasks.table import labels_of, load_table, own_table_in, table_name
from actbench.store import Run, list_runs
from actbench.training.hf.export_model import export_model
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.studies import carry_out, experiment
from support.tiny import write_recipe

WORDS = {"wet": "river", "hard": "stone", "=loud": "wind"}  # by the label that they give away


def write(path, header, labels, row="text {n},{label}", n_rows=30):
    """A table whose rows take the labels in turn."""
    rows = [row.format(n=n, label=labels[n % len(labels)]) for n in range(n_rows)]
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("\n".join([header, *rows]) + "\n")
    return path


def load(path, **keys):
    return load_table(TableSection(data=str(path), **keys))


def written_labels(data):
    """The label of each text, as predictions would spell it."""
    labels = labels_of(data.task, data.facts)
    return {example.text_a: labels.written(example.label) for example in (*data.train, *data.evaluation["dev"])}


@pytest.mark.parametrize(
    ("column", "labels", "classes", "first"),
    [
        ("label", ["spam", "Ham", " ham", "ham"], ("ham", "spam"), "spam"),
        ("label", ["é", "e\u0301", "é", "no", "no", "No."], ("no", "é"), "é"),
        ("Stars", ["10", "2", "2.0", "-3"], ("-3", "2", "10"), "10"),
        ("label", ["1", "01", "001", "1.0"], ("001", "01", "1"), "1"),
        ("score", ['"2,5"', "1"], (), "2.5"),
        ("score", ["1", "0"], ("0", "1"), "1"),
        ("score", ["1", "4", "2"], (), "1"),
        ("label", ["7.5E-01", '"2,5"', "-3"], (), "0.75"),
    ],
)
def test_labels_are_classes_or_a_score(tmp_path, column, labels, classes, first):
    data = load(write(tmp_path / "a.csv", f"text,{column}", labels))
    assert data.task.labels == classes and written_labels(data)["text 0"] == first
    assert data.task.kind == ("classification" if classes else "regression")


def test_codes_that_spell_the_same_number_are_different_classes(tmp_path):
    codes = ("1.1", "1.10", "1.2", "2", "2.0.0")
    data = load(write(tmp_path / "a.csv", "text,label", codes), kind="classes")
    assert data.task.labels == codes and written_labels(data)["text 1"] == "1.10"


@pytest.mark.parametrize(
    ("labels", "kind"),
    [
        ("0 1 2 -1", "classes"),
        ("0 1 -1.0", "classes"),
        ("yes no -", "classes"),
        ("0.5 4.2 -1.0", "score"),
        ("-1 1", None),
        ("-2 -1 0 1 2", None),
        ("+ -", None),
    ],
)
def test_a_label_that_may_mean_none_needs_the_kind(tmp_path, labels, kind):
    path = write(tmp_path / "a.csv", "text,label", labels.split())
    if kind:
        assert "may mean that the row has no label" in refusal(load, path)
    assert len(set(written_labels(load(path, kind=kind)).values())) == len(labels.split())


def test_what_the_labels_mean_names_the_run_and_the_format_does_not(tmp_path):
    def fingerprint(path, **keys):
        return load(path, **keys).facts["splits"]["train"]["examples_sha256"]

    numbers, words = write(tmp_path / "a.csv", "text,label", "01"), write(tmp_path / "b.csv", "text,label", "ny")
    assert len({fingerprint(numbers), fingerprint(numbers, kind="score"), fingerprint(words)}) == 3
    pandas.read_csv(numbers).to_parquet(tmp_path / "a.parquet")
    pandas.read_csv(numbers).to_json(tmp_path / "a.jsonl.gz", orient="records", lines=True)
    assert fingerprint(numbers) == fingerprint(tmp_path / "a.parquet") == fingerprint(tmp_path / "a.jsonl.gz")


@pytest.mark.parametrize(
    ("header", "keys", "texts", "label"),
    [
        ("id,Sentence 2,Sentence 1,Gold Label", {}, ["sentence 1", "sentence 2"], "gold label"),
        (",id,Kommentar,category", {}, ["kommentar"], "category"),
        ("title,text,score,label", {}, ["text"], "label"),
        ("A,B,C,D", {"text": ["C", "a"], "label": "D"}, ["c", "a"], "d"),
    ],
)
def test_columns_are_found_by_their_usual_names_or_given(tmp_path, header, keys, texts, label):
    data = load(write(tmp_path / "a.csv", header, "ab", "x{n},y{n},z{n},{label}"), **keys)
    assert data.facts["columns"] == {"text": texts, "label": label}
    assert (data.train[0].text_b is None) == (len(texts) == 1)


@pytest.mark.parametrize(
    ("header", "labels", "keys", "message"),
    [
        ("text,mood", "ab", {}, "no label among the columns text, mood (name it with --label"),
        ("text,mood", "ab", {"label": "mod"}, "no column 'mod' (did you mean 'mood'?)"),
        ("text,rating,sentiment", ["1,a", "2,b"], {}, "the label may be in rating or sentiment"),
        ("text,label", "ab", {"text": "label", "label": "label"}, "cannot be both"),
        ("text,label", ["a", "b", ""], {}, "a.csv:4: no label under label"),
        ("text,label", ["a", "b", "NaN"], {}, "a.csv:4: the label 'NaN' looks like a missing value"),
        ("text,label", ["0.5", "?"], {}, "a.csv:3: the label '?' is not a number"),
        ("text,label", "ab", {"kind": "score"}, "a.csv:2: the score 'a' is not a number"),
        ("text,label", ["900", '"1,250"'], {"kind": "score"}, "a.csv:3: the comma in '1,250' may mark thousands"),
        ("text,label", ["1", '"2,5"', '"0,4"'], {}, "a.csv:3: the label '2,5' may be one number or several labels"),
        ("text,label", ["1.5", "1.50"], {}, "nothing to learn"),
        ("text,label", "a", {}, "nothing to learn"),
        ("text,label", range(30), {}, "would be 30 classes"),
        ("text,label", ["a", "b, or c"], {}, "a.csv:3: 3 columns instead of 2"),
    ],
)
def test_what_is_in_doubt_is_refused_with_its_line(tmp_path, header, labels, keys, message):
    assert message in refusal(load, write(tmp_path / "a.csv", header, labels), **keys)


def test_a_row_of_totals_and_a_second_header_are_no_examples_and_a_lone_class_needs_the_kind(tmp_path):
    path = write(tmp_path / "a.csv", "text,label", ["good", "bad"])
    content = path.read_text()
    for row, message in ((",30", "a.csv:32: no text"), ("Text,Label", "a.csv:32: a repeated header row")):
        path.write_text(content + row)
        assert message in refusal(load, path)
    path.write_text(content + "fine,godo")
    assert "a.csv:32: only one row has the label 'godo'" in refusal(load, path)
    assert load(path, kind="classes").task.labels == ("bad", "godo", "good")


def test_a_fifth_is_held_out_evenly_whatever_the_order_and_equal_texts_stay_together(tmp_path):
    path = write(tmp_path / "a.csv", "text,label", "aaaaaaaaab", n_rows=100)
    header, *rows = path.read_text().splitlines()
    dev = load(path).evaluation["dev"]
    assert [sum(example.label == label for example in dev) for label in (0, 1)] == [18, 2]
    path.write_text("\n".join([header, *random.Random(0).sample(rows * 2, 200)]))
    data = load(path)
    assert set(data.evaluation["dev"]) == set(dev) and not set(data.train) & set(dev)


def test_a_validation_file_is_found_or_given_and_has_the_training_rows_classes(tmp_path):
    folder = write(tmp_path / "Moods" / "train.csv", "text,label", "abc").parent
    write(folder / "validation.csv", "label,text", "C", "{label},text {n}", n_rows=4)
    data = load(folder)
    assert len(data.train) == 30 and [example.label for example in data.evaluation["dev"]] == [2] * 4
    other = write(tmp_path / "other.csv", "text,label", "ad")
    assert "other.csv:3: the training rows have no label 'd'" in refusal(load, folder, validation=str(other))


def test_a_table_never_has_the_name_of_a_published_task():
    names = {"My Reviews.csv.gz": "my-reviews", "spam/train.tsv": "spam", "x/SST-2": "own-sst2", "glue.csv": "own-glue"}
    assert {path: table_name(TableSection(data=path)) for path in names} == names
    assert table_name(TableSection(data="a.csv", name="../SQuAD")) == "own-squad"


@pytest.mark.parametrize(("suffix", "first_line", "separator"), [("csv", "sep=|", "|"), ("csv", '"sep=;"\r', ";")])
def test_excels_first_line_names_the_separator(tmp_path, suffix, first_line, separator):
    header, row = f"{first_line}\ntext{separator}label", f'"a{separator} b, {{n}}"{separator}{{label}}'
    path = tmp_path / f"a.{suffix}"
    assert written_labels(load(write(path, header, "ab", row)))[f"a{separator} b, 1"] == "b"
    assert f"{path}:4: no label" in refusal(load, write(path, header, ["a", ""], row))


def test_glues_scores_may_have_an_exponent(tmp_path):
    for split in ("train", "dev"):
        write(tmp_path / "STS-B" / f"{split}.csv", "sentence1,sentence2,score", ["7.5E-01"], "a,b,{label}")
    assert load_glue("stsb", tmp_path).train[0].label == 0.75 and own_table_in("stsb", tmp_path) is None


@pytest.fixture(scope="module")
def bert(tmp_path_factory, corpus_file):
    folder = tmp_path_factory.mktemp("bert")
    return train(write_recipe(folder, corpus_file, model={"activation": {"name": "raf"}}, budget={"steps": 2}))


def learnable(path, labels=tuple(WORDS)):
    pairs = list(zip(WORDS.values(), labels, strict=True))
    rows = [(f"the {word} the {n}", label) for n in range(20) for word, label in pairs]
    pandas.DataFrame(rows, columns=["Note", "Mood"]).to_csv(path, index=False)
    return path


@pytest.mark.slow
@pytest.mark.parametrize("labels", [tuple(WORDS), (1990.5, 2000.0, 2020.0)], ids=["classes", "score"])
def test_predictions_tests_and_exports_keep_the_labels(bert, tmp_path, labels):
    table, runs = learnable(tmp_path / "notes.csv", labels), tmp_path / "runs"
    options = ("--label", "mood", "--keep-weights", "--epochs", 12, "--set", "lr=5e-3", "--set", "batch_size=8")
    done = command("finetune", "table", "--from", bert.folder, "--data", table, *options, "--runs", runs, "--json")
    (result,) = json.loads(done.stdout)["results"]
    run = Run(runs / result["run"])
    assert "-notes-all-s0-" in run.id and "scored on 12 rows held out from the table" in done.stderr
    tested = command("eval", "transfer", run.folder, "--task", "table", "--data", table, "--runs", runs, "--json")
    assert json.loads(tested.stdout)["results"][0]["headline"]["value"] > 0.9
    assert json.loads(tested.stdout)["results"][0]["trained_rows"] == result["train_examples"] == 36
    (test_run,) = (each for each in list_runs(runs) if each.measure == "transfer")
    assert [each.overlap for each in compare_runs([test_run], "raf").observations] == [0.6]

    texts = [f"the {word} the 3" for word in WORDS.values()]
    (tmp_path / "new.csv").write_text("\n".join(["note", *texts]))
    done = command("eval", "predictions", run.folder, "--data", tmp_path / "new.csv", "-o", tmp_path / "out")
    assert "submission" not in done.stderr and "tokens of new.csv: 16.7% are unknown" in done.stderr
    predicted = pandas.read_csv(tmp_path / "out" / f"{run.id}.csv")["prediction"].tolist()
    export_model(run, tmp_path / "model")
    pipeline = transformers.pipeline("text-classification", str(tmp_path / "model"), trust_remote_code=True)
    if run.info["task"]["labels"]:
        assert predicted == ["wet", "hard", "'=loud"], "a spreadsheet takes no label for a formula"
        assert [answer["label"] for answer in pipeline(texts)] == list(labels)
    else:
        assert predicted == pytest.approx(labels, abs=8)
        torch.testing.assert_close([answer["score"] for answer in pipeline(texts)], predicted, rtol=0, atol=0.01)


def test_a_table_in_a_folder_of_glue_is_not_called_glue(bert, tmp_path):
    for split in ("train", "dev"):
        write(tmp_path / "SST-2" / f"{split}.csv", "text,label", "01", f"{split} {{n}},{{label}}")
    options = ("--from", bert.folder, "--data", tmp_path, "--epochs", 1, "--runs", tmp_path / "runs")
    done = command("finetune", "glue", "--tasks", "sst2", *options)
    assert "own-sst2" in done.stdout and "your own table" in done.stderr and "subset" not in done.stderr
    assert "`finetune table`" in command("finetune", "glue", "--tasks", "sst2,rte", *options, check=2).stderr
    assert "--kind" in command("finetune", "table", "--kind", "scores", *options, check=2).stderr


@pytest.mark.slow
def test_a_study_fine_tunes_on_a_table_and_reports_it_by_its_name(tmp_path, corpus_file):
    write_recipe(tmp_path, corpus_file, budget={"steps": 1})
    table = learnable(tmp_path / "notes.csv")
    follow_up = {"finetune": "table", "data": str(table), "text": "note", "label": "mood", "seeds": [0]}
    follow_up |= {"settings": {"epochs": 1}, "transfer": [{"task": "table", "data": str(table)}]}
    study = {"name": "own", "title": "Own", "experiments": [experiment(follow_ups=[follow_up])]}
    (tmp_path / "study.yaml").write_text(yaml.safe_dump(study))
    outcome = carry_out(tmp_path / "study.yaml")
    assert (outcome.finished, outcome.failed) == (6, {})
    page = outcome.report.read_text()
    assert "notes to table" in page and "GLUE" not in page and "published set" not in page


def test_a_pair_without_its_second_text_is_refused_by_its_line(tmp_path):
    path = write(tmp_path / "pairs.csv", "text1,text2,score", ["0.5", "1.5"], row="a {n},b,{label}")
    path.write_text(path.read_text() + "Total,,30\n")
    assert "pairs.csv:32: no text under text2" in refusal(load, path)
