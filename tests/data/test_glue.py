"""GLUE's and NLI's files mean the same whichever program saved them, and faulty rows are reported with their place."""

import csv
import hashlib
from functools import partial
from pathlib import Path

import pandas
import pytest

from actbench.data.tasks.base import Example, digest
from actbench.data.tasks.glue import NLI, SUBMITTED, TASKS, check_one_folder_each, load_glue, load_tests, read_nli
from actbench.training.hf.pretrained import open_checkpoint
from support.faults import refusal
from support.nli_files import labelled, mnli, pairs
from support.paths import real_data

STSB = "index\tsentence1\tsentence2\tscore\n"
QQP = "id\tqid1\tqid2\tquestion1\tquestion2\tis_duplicate\n"
SST2 = "sentence\tlabel\n"


def write(folder, *splits, content="", **files):
    """A task's folder with these TSV files, or one content for several splits; returns the folder above it."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in (dict.fromkeys(splits, content) | files).items():
        (folder / f"{name}.tsv").write_bytes(text if isinstance(text, bytes) else text.encode())
    return folder.parent


@pytest.mark.parametrize("name", ["cola", "mrpc", "stsb", "qqp", "mnli", "rte", "wnli"])
def test_published_files_give_every_row_and_label(name):
    """The folder may have subsets of QQP and MNLI, which are large."""
    data = load_glue(name, real_data("glue"))
    is_subset = any(facts["rows"] != facts["official_rows"] for facts in data.facts["splits"].values())
    assert data.facts["subset"] == is_subset
    assert not is_subset or name in ("qqp", "mnli")
    for facts in data.facts["splits"].values():
        assert facts["sha256"] == hashlib.sha256(Path(data.facts["folder"], facts["file"]).read_bytes()).hexdigest()
    labels = {example.label for example in data.train}
    assert (min(labels), max(labels)) == (0.0, 5.0 if name == "stsb" else data.task.n_classes - 1)
    for test in () if is_subset else load_tests(name, real_data("glue")):
        assert test.indices == tuple(map(str, range(SUBMITTED[name][test.name]))), "the leaderboard counts from 0"


def test_a_quote_is_text_and_only_a_newline_ends_a_line(tmp_path):
    texts = ['He said "no. The\u2028 end\x85.', ' Second "row. ']
    content = f"gj04\t0\t*\t{texts[0]}\r\nx\t1\t\t{texts[1]}\n"
    data = load_glue("cola", write(tmp_path / "CoLA", "train", "dev", content=content))
    assert data.train == [Example(texts[0], None, 0.0), Example(texts[1], None, 1.0)]


TEXTS = ['She said "no" twice.', "Yes, all of it.", '"What?"', "", "plain"]
LAYOUTS = {
    "sst2": (SST2, "{}\t1\n", TEXTS),
    "cola": ("", "gj04\t1\t\t{}\n", TEXTS),
    "qqp": ("id\tquestion1\tquestion2\tis_duplicate\n", "0\t{}\tq?\t1\n", ['"Who said ""no"" twice?"', "A, or b?"]),
}


@pytest.mark.parametrize("task", LAYOUTS)
def test_quotes_and_columns_that_a_program_adds_are_no_text(tmp_path, task):
    header, row, texts = LAYOUTS[task]
    data = write(tmp_path / task, "train", "dev", content=header + "".join(map(row.format, texts)))
    published = data / task / "dev.tsv"
    table = pandas.read_csv(published, sep="\t", quoting=csv.QUOTE_NONE, header=None, dtype=str, keep_default_na=False)
    save = partial(table.to_csv, sep="\t", header=False, index=False)
    spreadsheet = table.map(lambda text: '"' + text.replace('"', '""') + '"' if set(text) & {'"', ","} else text)
    for content in (
        save(),
        save(quoting=csv.QUOTE_ALL),
        save(index=True, header=task == "cola"),
        "".join("\t".join(row) + "\r\n" for row in spreadsheet.itertuples(index=False)).encode("utf-8-sig"),
    ):
        read = load_glue(task, write(data / task, train=content))
        assert [e.text_a for e in read.evaluation["dev"]] == texts == [e.text_a for e in read.train], content


def test_columns_classes_and_folders_are_known_in_the_usual_spellings(tmp_path):
    content = "Sentence\tLabel \na\tpositive\nb\tNegative\nc\t1.0\n"
    for folder in ("SST-2", "sst_2"):
        data = write(tmp_path / folder / folder, "train", "dev", content=content)
        for place in (data, data / folder):
            assert [example.label for example in load_glue("sst2", place).train] == [1.0, 0.0, 1.0]
    data = write(tmp_path / "STS-B", "train", "dev", content="score\tsentence2\tsentence1\n2.5\tsecond\tfirst\n")
    write(tmp_path / "STS-B", dev="score\tsentence2\tsentence1\n2,5\tsecond\tfirst\n")
    stsb = load_glue("stsb", data)
    assert stsb.train == stsb.evaluation["dev"] == [Example("first", "second", 2.5)]


def test_json_has_keys_in_any_case_and_must_be_valid_unicode(tmp_path):
    row = '{"Premise": "a", "Hypothesis": "%s", "Label": 1}\n'
    (file := tmp_path / "nli.jsonl").write_text(row % "b")
    assert read_nli(file)[0] == [Example("a", "b", 1.0)]
    file.write_text(row % "b" + row % r"\ud83d")
    assert "nli.jsonl:2: 'hypothesis' is not valid Unicode" in refusal(read_nli, file)


BROKEN = [
    ("stsb", "index\tsentence1\tscore\n0\ta\t1\n", "train.tsv:2: no column sentence2 (there are: index, sentence1"),
    ("stsb", STSB + "0\ta\tb\t5.0\n1\ta\tb\n", "train.tsv:3: 3 columns instead of 4"),
    ("stsb", STSB + "0\ta\tb\t5.1\n1\ta\tb\tnan\n", "train.tsv:3: 'nan' is not a score from 0 to 5"),
    ("rte", "sentence1\tsentence2\tlabel\na\tb\t1\n", "unknown label '1', accepted: entailment, not_entailment"),
    ("sst2", '\nsentence\tlabel\n"one\ntwo"\t1\nthree\t7\n', "train.tsv:5: unknown label '7', accepted: 0, 1, neg"),
    ("sst2", SST2 + "no label here\n" * 100, "and 95 more problems"),
    ("qqp", QQP + "0\t1\t2\tq one?\tq two?\t1\n" * 100 + "0\t1\t2\tbroken\n", "train.tsv:102: 4 columns instead of 6"),
    ("sst2", SST2, "the file has no rows"),
]


def test_a_broken_file_is_reported_with_its_lines(tmp_path):
    for number, (task, content, expected) in enumerate(BROKEN):
        data = write(tmp_path / str(number) / task, "train", "dev", content=content)
        message = refusal(load_glue, task, data)
        assert expected in message and len(message.splitlines()) <= 6


def test_qqps_few_broken_rows_are_skipped_and_counted(tmp_path):
    good = "0\t1\t2\tq one?\tq two?\t1\n"
    train = QQP + good * 200 + "0\t1\t2\tbroken by\n" + "a newline?\tq two?\t0\n" + good * 700
    data = load_glue("qqp", write(tmp_path / "QQP", train=train, dev=QQP + good))
    assert len(data.train) == 900 and data.facts["splits"]["train"]["skipped_rows"] == 2


def test_a_missing_task_folder_or_file_is_named_with_those_that_exist(tmp_path):
    for folder in ("CoLA", "RTE", "QNLI-v2"):
        (tmp_path / folder).mkdir()
    message = refusal(load_glue, "qnli", tmp_path)
    assert "no folder QNLI here; task folders found: CoLA, RTE (did you mean 'QNLI-v2'?)" in message
    assert "no such folder" in refusal(load_glue, "qnli", tmp_path / "absent")
    write(tmp_path / "RTE", train="sentence1\tsentence2\tlabel\na\tb\tentailment\n", test="")
    assert refusal(load_glue, "rte", tmp_path).endswith("RTE: no dev.tsv here (found: test.tsv, train.tsv)")
    assert "did you mean 'mnli'?" in refusal(load_glue, "mnlii", tmp_path)


def test_only_the_float32_of_a_score_counts():
    """The hub stores scores as float32."""
    exact, rounded, other = (digest([Example("a", "b", score)]) for score in (3.8, 3.799999952316284, 3.6))
    assert exact == rounded != other


ROWS = {
    "sst2": [{"sentence": 'a "good" one', "label": 1, "idx": 0}, {"sentence": "a bad one", "label": 0, "idx": 1}],
    "mnli": [{"premise": "a", "hypothesis": "b", "label": label, "idx": label} for label in (0, 1, 2)],
    "stsb": [{"sentence1": "a", "sentence2": "b", "label": 3.8, "idx": 0}],
}


@pytest.mark.parametrize("task", ROWS)
def test_the_hubs_rows_are_read_from_parquet_and_tsv(tmp_path, monkeypatch, task):
    table, matched = pandas.DataFrame(ROWS[task]), "_matched" if task == "mnli" else ""
    hub, tsv = tmp_path / "parquet" / task, tmp_path / "tsv" / task
    hub.mkdir(parents=True)
    tsv.mkdir(parents=True)
    table[:1].to_parquet(hub / "train-00000-of-00002.parquet")
    table[1:].to_parquet(hub / "train-00001-of-00002.parquet")
    for split in ("validation", "test"):
        table.to_parquet(hub / f"{split}{matched}-00000-of-00001.parquet")
    for split in ("train", f"dev{matched}"):
        table.to_csv(tsv / f"{split}.tsv", sep="\t", index=False)
    monkeypatch.setattr("huggingface_hub.snapshot_download", lambda *_, **__: str(hub.parent))
    first, second = (load_glue(task, folder) for folder in (None, tsv.parent))
    assert first.facts["source"] == "nyu-mll/glue" and first.facts["subset"]
    assert [e.label for e in first.train] == [row["label"] for row in ROWS[task]]
    assert first.train == second.train == next(iter(first.evaluation.values()))
    if task != "mnli":  # of which there are two test sets
        assert load_tests(task, hub.parent)[0].indices == tuple(str(row["idx"]) for row in ROWS[task])


def test_the_hubs_rows_are_read_as_datasets_exports_them_and_a_copied_shard_once(tmp_path):
    table = pandas.DataFrame(ROWS["sst2"])
    (folder := tmp_path / "sst2").mkdir()
    table.to_csv(folder / "validation.csv", index=False)
    table.to_json(folder / "train.jsonl", orient="records", lines=True)
    exported = load_glue("sst2", tmp_path)
    (folder / "validation.csv").unlink()
    table.to_csv(folder / "val.csv.gz", index=False)
    assert load_glue("sst2", tmp_path).evaluation == exported.evaluation
    for name in ("train-00000-of-00001.parquet", "train-00000-of-00001 (1).parquet"):
        table.to_parquet(folder / name)
    assert load_glue("sst2", tmp_path).train == exported.train == exported.evaluation["dev"]


def test_splits_are_read_from_val_parquet_and_from_a_folder_that_datasets_saved(tmp_path):
    import datasets

    rows = datasets.Dataset.from_list(ROWS["sst2"])
    datasets.DatasetDict(train=rows, validation=rows).save_to_disk(tmp_path / "a" / "sst2", num_shards={"train": 2})
    for split in ("train", "val"):
        rows.to_parquet(tmp_path / "b" / "sst2" / f"{split}.parquet")
    for data in (load_glue("sst2", tmp_path / folder) for folder in "ab"):
        assert [example.label for example in data.train] == [1, 0] and data.train == data.evaluation["dev"]


def test_a_file_and_a_folder_are_not_called_missing_in_each_others_place(tmp_path, monkeypatch):
    write(tmp_path / "SST-2", "train", "dev", content=SST2 + "a\t1\n")
    assert "dev.tsv: is a file, not a folder" in refusal(load_glue, "sst2", tmp_path / "SST-2" / "dev.tsv")
    assert "is a file, not a folder" in refusal(open_checkpoint, str(tmp_path / "SST-2" / "dev.tsv"))
    assert "cannot be read: Is a directory" in refusal(read_nli, tmp_path)
    monkeypatch.chdir(tmp_path / "SST-2")
    assert len(load_glue("sst2", Path()).train) == 1


def test_nli_is_read_in_every_layout_without_rows_that_have_no_gold_label(tmp_path):
    rows = [*pairs(6, 0), ("a river", "a stone", "-"), ("a house", "the wind", "-")]
    for name in ("snli_1.0_test.txt", "snli_1.0_test.jsonl"):
        examples, facts = read_nli(labelled(tmp_path, name, rows))
        assert examples == [Example(a, b, float(NLI.index(label))) for a, b, label in rows[:6]]
        assert (facts["rows"], facts["without_label"], facts["file"]) == (6, 2, name)
    for name, content, message in (
        ("bad.txt", "gold_label\tsentence1\tsentence2\nyes\ta\tb\n", "bad.txt:2: unknown label 'yes', accepted: ent"),
        ("bad.txt", "label\tsentence1\tsentence2\nx\ty\tz\n", "bad.txt:2: no column gold_label"),
        ("bad.jsonl", '{"gold_label": "neutral", "sentence1": "a", "sentence2": []}\n', "no text under sentence2"),
        ("bad.jsonl", '{"gold_label": "-", "sentence1": "a", "sentence2": "b"}', "no labelled rows"),
    ):
        (tmp_path / name).write_text(content)
        assert message in refusal(read_nli, tmp_path / name)


def test_each_test_set_becomes_a_file_of_the_leaderboard(tmp_path):
    data = mnli(tmp_path / "GLUE")
    assert list(load_glue("mnli", data).evaluation) == ["dev_matched", "dev_mismatched"]
    write(data / "diagnostic", diagnostic='index\tsentence1\tsentence2\n0\ta "river\tb\n')
    matched, mismatched, ax = load_tests("mnli", data)
    assert (matched.name, len(matched.examples), mismatched.name, ax.name) == ("MNLI-m", 7, "MNLI-mm", "AX")
    assert ax.written([2.0]) == "index\tprediction\n0\tcontradiction\n" and ax.examples[0].text_a == 'a "river'
    write(tmp_path / "STS-B", test="index\tsentence1\tsentence2\n7\ta\tb\n3\ta\tb\n9\ta\tb\n")
    (scores,) = load_tests("stsb", tmp_path)
    assert scores.written([-0.2, 2.34567, 5.7]) == "index\tprediction\n7\t0.000\n3\t2.346\n9\t5.000\n"
    write(tmp_path / "QQP", test="id\tquestion1\tquestion2\n" + "7\ta?\tb?\n" * 999 + "1\ta\n")
    assert "test.tsv:1001: 2 columns instead of 3" in refusal(load_tests, "qqp", tmp_path), "every row is answered"


def test_tasks_are_judged_by_glues_metrics():
    others = {name: task.headline for name, task in TASKS.items() if task.headline != "accuracy"}
    assert others == {"cola": "matthews", "mrpc": "mean", "qqp": "mean", "stsb": "mean"}


def test_the_files_of_one_task_may_lie_in_the_folder_that_is_given(tmp_path):
    write(tmp_path / "mine", "train", "dev", content=f"{SST2}good\t1\nbad\t0\n")
    assert len(load_glue("sst2", tmp_path / "mine").train) == 2
    assert "files of one task, but 2" in refusal(check_one_folder_each, ["rte", "wnli"], tmp_path / "mine")
    assert "no folder SST-2" in refusal(load_glue, "sst2", tmp_path)
