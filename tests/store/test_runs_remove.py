"""`runs rm` asks first, keeps what is needed or in use, and leaves each run whole or gone."""

import json
import os
import pty
import subprocess
from pathlib import Path
from unittest import mock

import pytest

from actbench.store import claim, list_runs
from actbench.store.remove import remove
from support.commands import COMMAND, command
from support.fake_runs import finetune, pretrain, transfer
from support.faults import refusal

RUNS = Path("runs")
pytestmark = pytest.mark.usefixtures("write")  # which makes tmp_path the working folder


def rm(*words, check=0):
    return command("runs", "rm", "--yes", *words, check=check)


def left():
    return {path.name for path in RUNS.iterdir()} - {".index"}


@pytest.mark.slow
def test_nothing_is_removed_without_a_yes():
    run, other = pretrain(RUNS, "gelu"), pretrain(RUNS, "raf")
    assert "--yes removes without asking" in command("runs", "rm", run.id, check=2).stderr
    assert json.loads(rm(run.id, "--dry-run", "--json").stdout)["would_remove"] == [run.id]
    assert "which runs?" in rm(check=2).stderr and "not both" in rm(run.id, "--where", "seed=0", check=2).stderr
    keyboard, terminal = pty.openpty()
    for answer, expected in ((b"\n", {run.id, other.id}), (b"y\n", {other.id})):
        os.write(keyboard, answer)
        words = [COMMAND, "runs", "rm", "--where", "activation=gelu"]
        subprocess.run(words, stdin=terminal, stderr=terminal, check=True, timeout=60)
        assert run.id.encode() in os.read(keyboard, 4096) and left() == expected
    os.close(terminal)
    os.close(keyboard)


def test_a_run_in_training_stays():
    run = pretrain(RUNS, finished=False)
    with claim(run.folder):
        assert "is being trained" in rm(run.id, "--dry-run", check=2).stderr
        assert "is being trained" in refusal(remove, run), "training may begin after the check"
    assert rm(run.id).stdout == f"{run.id}\n" and left() == set()


@pytest.mark.parametrize("target", [None, ".lock", "nowhere", "run.json"])
def test_a_folder_or_a_symlink_in_place_of_the_lock_is_no_lock(target):
    run = pretrain(RUNS, finished=False)
    lock = run.folder / ".lock"
    lock.unlink(missing_ok=True)
    if target is None:
        lock.mkdir()
    else:
        lock.symlink_to(target)
    assert run.status == "interrupted" and rm(run.id) and left() == set()


@pytest.mark.parametrize("damaged", [[], ["run.json"]])
def test_a_parent_is_removed_only_with_its_children(damaged):
    parent, other = pretrain(RUNS, "gelu"), pretrain(RUNS, "raf")
    child = finetune(RUNS, parent)
    transfer(RUNS, child, 0.5)
    for name in damaged:
        (child.folder / name).write_text("{")
    assert f"{child.id} was made from {parent.id} (--with-children" in rm(parent.id, check=2).stderr
    assert rm(parent.id, "--with-children") and left() == {other.id}


def test_a_run_that_was_trained_further_is_a_parent_too():
    parent = pretrain(RUNS)
    child = pretrain(RUNS, "raf", recipe={"start": {"run": str(parent.folder), "weights": "0" * 64}})
    assert f"{child.id} was made from {parent.id}" in rm(parent.id, check=2).stderr


def test_seed_1_is_no_prefix_of_seed_10():
    pretrain(RUNS, name="bert-gelu-s10")
    assert "no run 'bert-gelu-s1'" in rm("bert-gelu-s1", check=2).stderr
    pretrain(RUNS, name="bert-gelu-s100")
    assert rm("bert-gelu-s10") and len(left()) == 1


def test_a_run_elsewhere_and_the_targets_of_symlinks_stay(tmp_path):
    elsewhere, run = pretrain(tmp_path / "elsewhere", "gelu"), pretrain(RUNS, "raf")
    assert "is not in runs/ (--runs " in rm(elsewhere.folder, check=2).stderr
    for link in (RUNS / "linked", run.folder / "data"):
        link.symlink_to(elsewhere.folder)
    assert rm("linked", run.id) and left() == set() and elsewhere.damaged_files() == []


def test_a_kill_leaves_no_half_of_a_run_and_the_next_removal_cleans_up():
    run, other = pretrain(RUNS, "gelu"), pretrain(RUNS, "raf")
    with mock.patch("shutil.rmtree", side_effect=KeyboardInterrupt), pytest.raises(KeyboardInterrupt):
        remove(run)
    assert list_runs(RUNS) == [other] and len(left()) == 2
    for name in ("..index.old.partial", "..index.new.partial"):
        (RUNS / name).touch()
    os.utime(RUNS / "..index.old.partial", (0, 0))
    with claim(RUNS / ".arriving-1"):  # another process's import
        assert rm(other.id) and left() == {".arriving-1", "..index.new.partial"}
