"""`runs rm`: asks, spares what is needed or in use, and leaves each run whole or gone."""

import json
import os
import pty
import subprocess
import time

import pytest
from conftest import COMMAND
from fake_runs import finetune, pretrain, transfer

from actbench.errors import BadInput
from actbench.store import Run, claim
from actbench.store import remove as removing
from actbench.store.index import records


@pytest.fixture
def root(tmp_path):
    return tmp_path / "runs"


def ids(root):
    return {path.name for path in root.iterdir() if path.name != ".index"}


def check(root, *runs):
    removing.check_removable(runs, root)


def with_children(root, run):
    return [found.id for found in removing.with_children([run], root)]


def test_without_a_terminal_it_needs_a_yes_and_a_terminal_is_asked(actbench, root):
    run, other, third = (pretrain(root, name) for name in ("gelu", "raf", "relu"))
    assert "--yes removes without asking" in actbench("runs", "rm", run.id, check=2).stderr
    assert json.loads(actbench("runs", "rm", run.id, "--dry-run", "--json", check=0).stdout)["would_remove"] == [run.id]
    assert ids(root) == {run.id, other.id, third.id}
    assert actbench("runs", "rm", run.id, "--yes", check=0).stdout == f"{run.id}\n"
    assert "which runs?" in actbench("runs", "rm", "--yes", check=2).stderr
    assert "not both" in actbench("runs", "rm", other.id, "--where", "seed=9", "--yes", check=2).stderr
    for answer, left in (("\n", {other.id, third.id}), ("y\n", {other.id})):
        ours, theirs = pty.openpty()
        command = [COMMAND, "runs", "rm", "--where", f"run={third.id}"]
        process = subprocess.Popen(command, cwd=root.parent, stdin=theirs, stdout=theirs, stderr=theirs)
        asked = b""
        while b"[y/N]" not in asked:
            asked += os.read(ours, 4096)
        assert third.id.encode() in asked and other.id.encode() not in asked
        os.write(ours, answer.encode())
        assert process.wait(timeout=60) == 0 and ids(root) == left
        os.close(theirs)
        os.close(ours)


def test_an_unset_variable_names_no_run(actbench, root):
    run = pretrain(root, "gelu")
    assert "no run ''" in actbench("runs", "rm", "", "--yes", check=2).stderr and ids(root) == {run.id}


def test_a_run_in_training_stays(root):
    run = pretrain(root, "gelu", finished=False)
    with claim(run.folder):
        with pytest.raises(BadInput, match="is being trained"):
            check(root, run)
        with pytest.raises(BadInput, match="is being trained"):  # begun after the check
            removing.remove(run)
    check(root, run)
    removing.remove(run)
    assert ids(root) == set()


def test_a_parent_stays_without_its_children(root):
    """Be they damaged."""
    parent, other = pretrain(root, "gelu"), pretrain(root, "raf")
    child = finetune(root, parent)
    test = transfer(root, child, 0.5)
    assert with_children(root, parent) == [parent.id, child.id, test.id]
    for file in (None, "manifest.json", "run.json"):
        if file is not None:
            (child.folder / file).write_text("{")
        with pytest.raises(BadInput, match=rf"{child.id} was made from {parent.id} \(--with-children"):
            check(root, parent)
        assert with_children(root, parent) == [parent.id, child.id, test.id]
        check(root, parent, child, test)
        check(root, other)


def test_a_run_elsewhere_and_what_links_lead_to_stay(root, tmp_path):
    elsewhere, run = pretrain(tmp_path / "elsewhere", "gelu"), pretrain(root, "raf")
    with pytest.raises(BadInput, match=r"is not in .*runs/ \(--runs "):
        check(root, elsewhere)
    link = root / "linked"
    link.symlink_to(elsewhere.folder)
    before = removing.size_bytes(run)
    (run.folder / "data").symlink_to(elsewhere.folder)
    assert removing.size_bytes(run) < before + 1000
    check(root, Run(link), run)
    removing.remove(Run(link))
    removing.remove(run)
    assert ids(root) == set() and elsewhere.damaged_files() == []


def test_a_kill_in_the_middle_leaves_no_half_of_a_run(actbench, root, monkeypatch):
    run, other = pretrain(root, "gelu"), pretrain(root, "raf")

    def killed(folder):
        (folder / "manifest.json").unlink()
        raise KeyboardInterrupt

    monkeypatch.setattr(removing, "_delete", killed)
    with pytest.raises(KeyboardInterrupt):
        removing.remove(run)
    monkeypatch.undo()
    assert run.id not in ids(root) and [record.id for record in records(root)[0]] == [other.id]
    old, new = root / "..index.a.partial", root / "..index.b.partial"
    for path in (old, new):
        path.touch()
    os.utime(old, (time.time() - 7200,) * 2)
    with claim(root / ".arriving-1"):  # another process's
        actbench("runs", "rm", pretrain(root, "relu").id, "--yes", check=0)
        assert ids(root) == {other.id, ".arriving-1", new.name}
    removing.clean(root)
    assert ids(root) == {other.id, new.name}
