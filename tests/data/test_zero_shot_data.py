"""Request files become items: every layout is read, and every fault is reported with its place."""

import gzip
import json
import shutil

import pytest

from actbench.data.tasks.requests import Request, load_blimp, load_requests
from actbench.evaluation.zero_shot.accuracy import find_tasks
from support import request_files
from support import request_files as files
from support.faults import refusal
from support.paths import real_data


def test_choices_come_from_the_folder_without_examples(tmp_path):
    task = load_requests("pick", files.choices(tmp_path), None)
    assert (task.kind, task.headline, len(task.items)) == ("choice", "acc_norm", 12)
    assert [len(item.requests) for item in task.items[:4]] == [2, 3, 4, 2]
    assert all(request.context != "Answer:" for item in task.items for request in item.requests), "without its question"
    assert (task.facts["subset"], task.facts["shots"], task.facts["split"]) == (False, 0, "validation")
    few = load_requests("pick", tmp_path, 5)
    assert few.items == task.items[:5] and few.facts["subset"] is True and few.facts["of"] == 12


def test_last_words_have_no_gold_and_pairs_are_read_by_paradigm(tmp_path):
    task = load_requests("lambada", files.last_words(tmp_path), None)
    assert (task.kind, task.headline, len(task.items)) == ("last word", "acc", 8)
    assert task.facts["subset"] is True, "the published set has more"
    task = load_blimp(files.pairs(tmp_path), 4)
    assert [item.group for item in task.items] == ["stone_last"] * 4 + ["wind_first"] * 4
    assert task.items[0].gold == 0 and task.items[0].requests[0].context == ""
    assert (task.facts["subset"], task.facts["paradigms"], task.facts["of_paradigms"]) == (True, 2, 67)


BROKEN = [
    ([files.row(0, 0, "a", " b", gold=0), '{"a"'], "requests.jsonl:2"),
    ([{"doc_id": 0}], "requests.jsonl:1: no key 'request'"),
    ([files.row(0, 0, "a", " ", gold=0)], "must not be empty"),
    ([files.row(0, 1, "a", " b", gold=0)], "found continuation 1, expected 0"),
    ([files.row(0, 0, "a", " b"), files.row(0, 1, "a", " c")], "neither doc.gold"),
    ([files.row(0, 0, "a", " b", gold=2), files.row(0, 1, "a", " c", gold=2)], "gold is 2 of 2"),
    ([files.row(0, 0, "a", " b", gold=float("inf"))], "requests.jsonl:1: "),
    ([files.row(n // 2, n % 2, "a", " b", gold=0) for n in range(3)], "item 1: one continuation, where others have"),
    ([files.row(0, number, "a", " b", gold=number) for number in range(2)], "item 0: its rows name different answers"),
    ([files.row(1_000_000, 0, "Answer:", " b", gold=0)], "no items"),
    ([], "requests.jsonl: the file is empty"),
]


def test_a_broken_or_missing_file_is_reported_with_its_place(tmp_path):
    path = tmp_path / "mine" / "requests.jsonl"
    path.parent.mkdir()
    for rows, expected in BROKEN:
        path.write_text("".join((line if isinstance(line, str) else json.dumps(line)) + "\n" for line in rows))
        message = refusal(load_requests, "mine", tmp_path, None)
        assert expected in message and str(path.parent) in message
    files.choices(tmp_path)
    assert "did you mean 'pick'" in refusal(load_requests, "pik", tmp_path, None)
    assert "no BLiMP here" in refusal(load_blimp, tmp_path, None)
    files.lines(tmp_path / "pick" / "more" / "requests.jsonl", [files.row(0, 0, "a", " b", gold=0)])
    (tmp_path / "pick" / "rc_0shot" / "config.json").unlink()
    assert "several sets of requests" in refusal(load_requests, "pick", tmp_path, None)


REQUESTS = [files.row(n // 2, n % 2, "café", f" {n}", gold=1) for n in range(4)]
PAIRS = [{"sentence_good": "A café.", "sentence_bad": "A.", "UID": "u", "pairID": number} for number in range(4)]


@pytest.mark.parametrize(("name", "rows"), [("mine", REQUESTS), ("blimp", PAIRS)])
def test_copies_encodings_and_hidden_files_change_nothing(tmp_path, name, rows):
    def read():
        return (load_blimp(tmp_path, None) if name == "blimp" else load_requests(name, tmp_path, None)).items

    file = files.lines(tmp_path / name / "part.jsonl", rows)
    expected, text = read(), file.read_text().replace(r"\u00e9", "é")
    file.write_text(text.replace("pairID", "pair_id"), "utf-8-sig")  # which the hub calls it
    assert read() == expected
    file.with_name(f"{file.name}.gz").write_bytes(gzip.compress(text.replace("A.", "An older text.").encode()))
    files.lines(file.with_name("part2.jsonl"), rows[:2])  # the first items again
    file.with_name(f"._{file.name}").write_bytes(b"\0\5\26\7")  # as a Mac leaves them on other disks
    notebook = file.parent / ".ipynb_checkpoints"
    notebook.mkdir()
    shutil.copy(file, notebook / f"{file.stem}-checkpoint.jsonl")
    assert read() == expected


def test_the_right_continuation_may_be_named_beside_the_document(tmp_path):
    for label in (1, 1.0):
        rows = [{**files.row(0, number, "a", f" {number}", answer="2"), "label": label} for number in range(2)]
        files.lines(tmp_path / "mine" / "a.jsonl", rows)
        assert load_requests("mine", tmp_path, None).items[0].gold == 1
    files.lines(tmp_path / "mine" / "a.jsonl", [{**rows[0], "label": 3}])
    assert load_requests("mine", tmp_path, None).items[0].gold == 0, "of a single one it numbers others"


def test_an_item_may_have_any_id_and_the_first_of_hellaswag_are_a_subset(tmp_path):
    ids = ["0", "1000000", "7000000", "q-17"]
    rows = [files.row(doc, n, f"Is it {doc}? Say:", f" {n}", gold=0) for doc in ids for n in range(2)]
    files.lines(tmp_path / "hellaswag" / "a.jsonl", [*rows, files.row(8_000_000, 0, "Say:", " 0", gold=0)])
    task = load_requests("hellaswag", tmp_path, None)
    assert [item.id for item in task.items] == ids and task.facts["subset"]


def test_requests_that_were_cut_when_they_were_made_are_a_subset(tmp_path):
    """As OLMES makes them; how many there were is not in the file."""
    limits = [("mine", 3, None), ("mine", 0.5, None), ("mine", None, 3), ("mine", 9, 3), ("lambada", 3, None)]
    for name, limit, of in [*limits, ("mine", "all", 3)]:
        files.lines(tmp_path / name / "a.jsonl", [files.row(doc, 0, "a", " b") for doc in range(3)])
        config = tmp_path / name / "config.json"
        config.write_text(json.dumps({"task_config": {"limit": limit}, "num_instances": 3}))
        facts = load_requests(name, tmp_path, None).facts
        assert (facts["of"], facts["subset"]) == (of, of is None)
    config.write_text(json.dumps({"num_instances": "all"}))
    assert "config.json: num_instances is not an integer" in refusal(load_requests, name, tmp_path, None)


def test_a_published_set_is_known_by_its_split_and_under_other_names(tmp_path):
    rows = [files.row(n // 2, n % 2, f"a{n // 2}", " b", gold=0) for n in range(2 * 570)]
    cut = {"task_name": "arc_easy", "split": "test", "limit": 570}
    for name, config, settings, of in (
        ("ARC-Easy", "config.json", {}, 570),
        ("PIQA", "config.json", {}, 1838),
        ("mine", "config.json", {"task_name": "arc_easy", "split": "test"}, 2376),
        ("arc_challenge", "config.json", {"split": "train"}, 1119),
        ("results", "rc/task-000-metrics.json", cut, None),
        ("above", "config.json", cut, None),
    ):
        files.lines(tmp_path / name / "rc" / "task-000-requests.jsonl", rows)
        files.lines(tmp_path / name / "rc" / "task-000-predictions.jsonl", [{"doc_id": 0}])
        (tmp_path / name / config).write_text(json.dumps({"task_config": settings}))
        assert load_requests(name, tmp_path, None).facts["of"] == of, name
    (tmp_path / "config.json").write_text(json.dumps({"task_config": cut}))  # outside the task's folder
    files.lines(tmp_path / "other" / "requests.jsonl", rows)
    assert load_requests("other", tmp_path, None).facts["of"] == 570
    files.lines(tmp_path / "sciq" / "requests.jsonl", rows[::2])
    assert "sciq needs a row for each choice" in refusal(load_requests, "sciq", tmp_path, None)


def write_task(folder, rows=REQUESTS, **settings):
    files.lines(folder / "requests.jsonl", rows)
    (folder / "config.json").write_text(json.dumps({"task_config": settings}))


@pytest.mark.parametrize(
    ("name", "settings", "metric"),
    [
        ("hellaswag", {}, "acc_norm"),
        ("ARC-Challenge", {"primary_metric": "acc_uncond"}, "acc_norm"),
        ("arc_easy", {"primary_metric": "acc_per_char"}, "acc"),
        ("mine", {"task_name": "piqa"}, "acc_norm"),
        ("mine", {"primary_metric": "acc_per_byte"}, "acc_bytes"),
        ("mine", {"primary_metric": "acc_norm"}, "acc_norm"),
        ("mine", {}, "acc"),
    ],
)
def test_the_main_metric_is_polycoms_or_else_the_one_that_the_files_state(tmp_path, name, settings, metric):
    write_task(tmp_path / name, **settings)
    assert load_requests(name, tmp_path, None).headline == metric


def test_an_unknown_metric_is_not_taken_for_acc(tmp_path):
    write_task(tmp_path / "mine", primary_metric="acc_per_token")
    message = refusal(load_requests, "mine", tmp_path, None)
    assert "config.json: task_config.primary_metric: unknown metric 'acc_per_token'" in message
    for name in ("lambada", "words"):
        write_task(tmp_path / name, REQUESTS[::2], primary_metric="logits_per_byte")
    assert load_requests("lambada", tmp_path, None).headline == "acc", "a known task has its published metric"
    assert "'logits_per_byte' cannot be computed" in refusal(load_requests, "words", tmp_path, None)


def test_published_files():
    for name, headline, of in (("piqa", "acc_norm", 1838), ("arc_easy", "acc", 570)):
        task = load_requests(name, real_data("eval"), 20)
        assert (task.kind, task.headline, len(task.items), task.facts["of"]) == ("choice", headline, 20, of)
        assert all(request.continuation.startswith(" ") for item in task.items for request in item.requests)
    task = load_requests("lambada", real_data("eval"), None)
    assert (task.kind, len(task.items), task.facts["subset"]) == ("last word", 5153, False)
    task = load_blimp(real_data("eval"), 1)
    assert Request("", " Lucille's sisters are confused by Amy.") in [item.requests[0] for item in task.items]


def test_the_requests_of_one_task_may_lie_in_the_folder_that_is_given(tmp_path):
    request_files.choices(tmp_path, "mine", too_long=False)
    folder = tmp_path / "mine" / "rc_0shot"
    assert len(find_tasks(["piqa"], folder, None)[0].items) == 12
    assert "no folder piqa" in refusal(find_tasks, ["piqa", "sciq"], folder, None)
