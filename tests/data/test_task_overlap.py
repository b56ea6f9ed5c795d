"""No row is both trained on and scored, and the class names that a file stores say what its numbers mean."""

import datasets
import pytest

from actbench.config.table import TableSection
from actbench.data.tasks.glue import load_glue, read_nli
from actbench.data.tasks.overlap import without_overlap
from actbench.data.tasks.table import load_table, read_labelled
from actbench.study.follow_ups import ClassificationFollowUp, SquadFollowUp, TableFollowUp, plan_finetuning_runs
from support.faults import refusal
from support.paths import real_data
from support.squad_files import asked, file_of, write


def sentences(folder, **splits):
    """SST-2's files with the sentences of these numbers. The development set is in upper case."""
    folder.mkdir(exist_ok=True)
    for split, numbers in splits.items():
        word = "STONE " if split == "dev" else "stone"
        rows = "".join(f"{word} {n}\t{n % 2}\n" for n in numbers)
        (folder / f"{split}.tsv").write_text(f"sentence\tlabel\n{rows}")
    return folder


def numbers(examples):
    return {int(example.text_a.split()[-1]) for example in examples}


@pytest.mark.parametrize("kind", ["glue", "table"])
def test_scored_rows_are_left_out_of_training_and_the_run_has_another_name(encoder, tmp_path, kind):
    data = str(sentences(tmp_path / "sst2", train=range(40), dev=range(30, 50)))
    if kind == "glue":
        follow_up = ClassificationFollowUp(finetune="glue", tasks=["sst2"], data=data, seeds=[0])
        whole = load_glue("sst2", tmp_path)
    else:
        follow_up = TableFollowUp(finetune="table", data=data, seeds=[0])
        whole = load_table(follow_up)
    (plan,) = plan_finetuning_runs(encoder, follow_up, tmp_path)
    assert numbers(plan.data.train) == set(range(30)) and numbers(plan.data.evaluation["dev"]) == set(range(30, 50))
    facts = plan.data.facts["splits"]["train"]
    assert (facts["rows"], facts["overlapping_rows"]) == (30, 10)
    assert facts["examples_sha256"] != whole.facts["splits"]["train"]["examples_sha256"]


def test_a_scored_question_is_left_out_whatever_its_id(encoder, tmp_path):
    train = [asked(f"t{n}", f"Who is {n}?", ("Ann", 0)) for n in range(8)]
    write(tmp_path, train=file_of(train, "Ann"), dev=file_of([asked("d", "Who is 0?", ("Ann", 0))], "Ann"))
    (plan,) = plan_finetuning_runs(encoder, SquadFollowUp(finetune="squad", data=str(tmp_path), seeds=[0]), tmp_path)
    assert [question.id for question in plan.data.train] == [f"t{n}" for n in range(1, 8)]


def test_a_fifth_is_held_out_of_two_equal_files(tmp_path):
    data = without_overlap(load_glue("sst2", sentences(tmp_path / "sst2", train=[*range(40)] * 2, dev=range(40))))
    scored = numbers(data.evaluation["dev"])
    assert len(scored) == 8 and numbers(data.train) == set(range(40)) - scored
    one_text = load_glue("sst2", sentences(tmp_path / "sst2", train=[1, 1], dev=[1]))
    assert "too few to hold some out" in refusal(without_overlap, one_text)


@pytest.mark.parametrize(("n_shared", "n_trained"), [(0, 635), (1, 635), (71, 564)])
def test_a_complete_training_set_keeps_only_a_few_shared_rows(tmp_path, n_shared, n_trained):
    for split, rows in (("train", range(635)), ("dev", range(635 - n_shared, 635 - n_shared + 71))):
        lines = "".join(f"stone {n}\triver\t{n % 2}\n" for n in rows)
        (tmp_path / f"{split}.tsv").write_text(f"sentence1\tsentence2\tlabel\n{lines}")
    data = without_overlap(load_glue("wnli", tmp_path))
    assert (len(data.train), data.facts["subset"]) == (n_trained, n_trained < 635)


@pytest.mark.parametrize("name", ["cola", "stsb"])
def test_the_official_sets_that_share_rows_stay_as_published(name):
    data = load_glue(name, real_data("glue"))
    assert without_overlap(data) is data


def stored(names, labels, **texts):
    """A data set of the library `datasets`, whose labels are numbers that stand for these names."""
    columns = {column: [f"{text} {n}" for n in range(len(labels))] for column, text in texts.items()}
    features = {**dict.fromkeys(columns, datasets.Value("string")), "label": datasets.ClassLabel(names=names)}
    return datasets.Dataset.from_dict({**columns, "label": labels}, features=datasets.Features(features))


def test_glue_and_nli_follow_the_stored_class_names(tmp_path):
    rows = stored(["equivalent", "not equivalent"], [0, 0, 1], sentence1="a", sentence2="b")
    datasets.DatasetDict(train=rows, validation=rows).save_to_disk(tmp_path / "mrpc")
    assert [example.label for example in load_glue("mrpc", tmp_path).train] == [1, 1, 0]
    file = tmp_path / "nli.parquet"
    stored(["contradiction", "entailment", "neutral"], [0, 1, 2, -1], premise="a", hypothesis="b").to_parquet(file)
    assert [example.label for example in read_nli(file)[0]] == [2, 0, 1]
    stored(["x", "y", "z"], [0], premise="a", hypothesis="b").to_parquet(file)
    assert "unknown label 'x'" in refusal(read_nli, file)


def test_a_table_follows_each_files_class_names_and_leaves_out_rows_without_a_label(tmp_path):
    stored(["good", "bad"], [0, 1, -1, 1], text="a").to_parquet(tmp_path / "train.parquet")
    stored(["bad", "good"], [0, 1], text="b").to_parquet(dev := tmp_path / "validation.parquet")
    data = load_table(TableSection(data=str(tmp_path)))
    assert data.task.labels == ("good", "bad")
    assert [example.label for example in (*data.train, *data.evaluation["dev"])] == [0, 1, 1, 1, 0]
    assert read_labelled(dev, data.task, data.facts)[0] == data.evaluation["dev"]
    stored(["bad", "good"], [-1, -1], text="b").to_parquet(dev)
    assert "no row has a label" in refusal(load_table, TableSection(data=str(tmp_path)))
