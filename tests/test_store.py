"""Runs on disk: found by what a user types, told from unfinished ones, checked by their hashes."""

import errno
import json
import os

import pytest

from actbench.errors import BadInput
from actbench.store import Run, claim, find_run, identity_hash


def make(root, name, finished=True):
    with claim(root / name) as writer:
        writer.describe({"kind": "pretrain"})
        writer.log({"step": 1, "kind": "epoch", "loss": 2.0})
        return writer.commit({"validation_loss": 2.0}) if finished else Run(writer.folder)


def test_a_run_is_found_by_folder_name_and_beginning(tmp_path, monkeypatch):
    run, raf = make(tmp_path, "bert-gelu-s0-12345678"), make(tmp_path, "bert-raf-s0-abcdef01")
    make(tmp_path, f"{run.id}-cola-100-s0-00000000")  # fine-tuned from it: does not make its name ambiguous
    for reference in (str(run.folder), run.id, "bert-gelu", "bert-g"):
        assert find_run(reference, tmp_path).folder == run.folder
    for reference, message in (("bert", "could be any of 3"), ("bert-raff-s0-abcdef01", raf.id)):
        with pytest.raises(BadInput, match=message):
            find_run(reference, tmp_path)
    (run.folder / "checkpoints").mkdir()
    for place, reference in (("", "."), ("checkpoints", "..")):
        monkeypatch.chdir(run.folder / place)
        assert find_run(reference, tmp_path).id == run.id


def test_status_follows_the_folder(tmp_path):
    run = make(tmp_path, "a", finished=False)
    assert run.status == "interrupted"
    with claim(run.folder) as writer:
        assert run.status == "running"
        with pytest.raises(BadInput, match="another process is training"), claim(run.folder):
            pass
        writer.fail("the loss is no longer finite")
    assert run.status == "failed" and "finite" in run.failure
    with claim(run.folder) as writer:
        writer.commit({})
    assert run.status == "finished" and not (run.folder / "failure.json").exists()


def test_status_is_known_where_nothing_can_be_written(tmp_path, monkeypatch):
    """On a read-only disk or in another user's folder; a folder in the lock's place hides no run either."""
    runs = [make(tmp_path, name, finished=False) for name in ("interrupted", "folder", "running")]
    (tmp_path / "folder" / ".lock").unlink(missing_ok=True)
    (tmp_path / "folder" / ".lock").mkdir()
    real_open = os.open

    def read_only(path, flags, *rest, **options):
        if flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT):
            raise OSError(errno.EROFS, "Read-only file system", str(path))
        return real_open(path, flags, *rest, **options)

    with claim(tmp_path / "running"):
        monkeypatch.setattr(os, "open", read_only)
        assert [run.status for run in runs] == ["interrupted", "interrupted", "running"]
        monkeypatch.undo()


def test_changed_and_missing_files_are_noticed(tmp_path):
    run = make(tmp_path, "a")
    assert run.damaged_files() == []
    (run.folder / "metrics.jsonl").write_text('{"step": 1, "kind": "a"}\n{"st\n{"step": 3}\n')
    with pytest.raises(BadInput, match=r"metrics\.jsonl:2: damaged"):
        run.metrics()
    (run.folder / "run.json").unlink()
    assert sorted(run.damaged_files()) == ["metrics.jsonl", "run.json"]


def test_a_torn_row_is_left_out_and_rows_past_the_checkpoint_are_dropped(tmp_path):
    with claim(tmp_path / "a") as writer:
        for step in range(1, 6):
            writer.log({"step": step, "kind": "a"})
        with writer.metrics_path.open("a") as file:
            file.write('{"step": 6, "lo')
        assert [row["step"] for row in Run(writer.folder).metrics()] == [1, 2, 3, 4, 5]
        writer.keep_metrics_until(3)
        assert [json.loads(line)["step"] for line in writer.metrics_path.read_text().splitlines()] == [1, 2, 3]
        with pytest.raises(ValueError):
            writer.log({"loss": float("nan")})  # not JSON


def test_identity_does_not_depend_on_the_order_of_keys():
    assert identity_hash({"a": 1, "b": 2}) == identity_hash({"b": 2, "a": 1}) != identity_hash({"a": 1, "b": 3})


def test_what_a_mac_or_jupyter_leaves_is_no_part_of_a_run(tmp_path):
    folder = tmp_path / ".hidden" / "a"
    (folder / ".ipynb_checkpoints").mkdir(parents=True)
    for name in (".DS_Store", ".ipynb_checkpoints/run-checkpoint.json"):
        (folder / name).write_text("it changes later")
    assert list(make(folder.parent, "a").manifest["files"]) == ["metrics.jsonl", "run.json"]
