"""`runs export` and `import`: all that a reader needs travels, and nothing false or foreign arrives."""

import hashlib
import io
import json
import os
import random
import shutil
import subprocess
import tarfile

import pytest
from conftest import refusal
from fake_runs import finetune, pretrain, pretrain_summary, transfer

from actbench.errors import BadInput, RunFailed
from actbench.store import Run, claim
from actbench.store.archive import SUMS, export, import_archive


def make(root, activation="gelu"):
    """A finished run with weights, a checkpoint, a figure drawn into its folder, and what must not travel."""
    run = pretrain(root, activation, finished=False)
    with claim(run.folder) as writer:
        (run.folder / "model.safetensors").write_bytes(random.Random(activation).randbytes(20_000))
        (run.folder / "checkpoints").mkdir()
        (run.folder / "checkpoints" / "last.ckpt").write_bytes(b"state")
        run = writer.commit(pretrain_summary(3.0, 20))
    (run.folder / "figures").mkdir()
    (run.folder / "figures" / "curves.svg").write_text("<svg/>")
    (run.folder / ".hidden").write_text("x")
    (run.folder / "outside.txt").symlink_to("/etc/hostname")
    return run


@pytest.fixture
def run(tmp_path):
    return make(tmp_path / "runs")


def tree(folder):
    return {str(p.relative_to(folder)): p.read_bytes() for p in sorted(folder.rglob("*")) if p.is_file()}


def test_a_run_travels_whole_and_verifies(actbench, run, tmp_path):
    """With its checkpoint where asked for; `tar` and `sha256sum` check it too."""
    assert "runs: 1, files: 5" in actbench("runs", "export", run.id, "-o", "a.tar", check=0).stderr
    assert actbench("runs", "import", "a.tar", "--runs", "b", check=0).stdout == f"{run.id}\n"
    arrived = tree(tmp_path / "b" / run.id)
    assert arrived.items() <= tree(run.folder).items()
    assert set(arrived) == {*(run.manifest or {})["files"], "manifest.json", "figures/curves.svg"}
    assert "all files are intact" in actbench("runs", "show", run.id, "--verify", "--runs", "b", check=0).stderr
    export([run], tmp_path / "c.tar", checkpoints=True)
    import_archive(tmp_path / "c.tar", tmp_path / "c")
    assert (tmp_path / "c" / run.id / "checkpoints" / "last.ckpt").read_bytes() == b"state"
    subprocess.run(["tar", "xf", "a.tar", "--one-top-level=d"], cwd=tmp_path, check=True)
    subprocess.run(["sha256sum", "-c", "--quiet", SUMS], cwd=tmp_path / "d", check=True)


def test_the_same_runs_make_the_same_bytes(run, tmp_path):
    """In any order, whatever their times and modes are; also runs that came without weights."""
    other = make(tmp_path / "runs", "raf")
    export([run, other], tmp_path / "a.tar")
    for path in run.folder.rglob("*"):
        if not path.is_symlink():
            os.utime(path, (1, 1))
            path.chmod(0o700)
    export([other, run, other], tmp_path / "b.tar")
    assert (tmp_path / "a.tar").read_bytes() == (tmp_path / "b.tar").read_bytes()
    export([run], tmp_path / "c.tar", weights=False)
    import_archive(tmp_path / "c.tar", tmp_path / "c")
    export([Run(tmp_path / "c" / run.id)], tmp_path / "d.tar")
    assert (tmp_path / "c.tar").read_bytes() == (tmp_path / "d.tar").read_bytes()


def test_what_is_left_out_by_choice_is_told_from_what_is_lost(actbench, run, tmp_path):
    actbench("runs", "export", run.id, "--no-weights", "-o", "a.tar", check=0)
    told = actbench("runs", "import", "a.tar", "--runs", "b", check=0).stderr
    assert f"{run.id} came without model.safetensors" in told
    shown = actbench("runs", "show", run.id, "--verify", "--json", "--runs", "b", check=0)
    assert "not here and not checked, as its archive came without: model.safetensors" in shown.stderr
    facts = json.loads(shown.stdout)
    assert (facts["damaged"], facts["left_out"]) == ([], ["model.safetensors"])
    (tmp_path / "b" / run.id / "metrics.jsonl").unlink()
    assert "damaged: metrics.jsonl" in actbench("runs", "show", run.id, "--verify", "--runs", "b", check=1).stderr
    (tmp_path / "b" / run.id / "model.safetensors").write_bytes(b"others")
    assert Run(tmp_path / "b" / run.id).damaged_files() == ["metrics.jsonl", "model.safetensors"]


def test_runs_are_taken_by_name_by_what_matches_and_with_parents(actbench, run, tmp_path):
    def exported(*options):
        return list(json.loads(actbench("runs", "export", *options, "-o", "a.tar", "--json", check=0).stdout)["runs"])

    root = run.folder.parent
    raf = make(root, "raf")
    assert exported(run.id, "--where", "activation=raf") == sorted([raf.id, run.id])
    child = finetune(root, run)
    grandchild = transfer(root, child, 0.5)
    family = sorted([run.id, child.id, grandchild.id])
    assert exported("--where", "kind=evaluate") == [grandchild.id]
    assert exported("--where", "kind=evaluate", "--with-parents") == family
    told = actbench("runs", "export", child.id, "-o", "a.tar", check=0).stderr
    assert f"note: {child.id} was made from a run that is not in the archive (--with-parents takes it too)" in told
    root.rename(tmp_path / "elsewhere")
    assert exported(f"elsewhere/{grandchild.id}", "--with-parents") == family, "what lies beside it"


def test_what_cannot_be_exported_leaves_no_archive(actbench, run, tmp_path):
    for options, message in {
        (): "which runs? (give names, or --where with an expression)",
        (run.id, "--where", "activation=relu"): "--where activation=relu: no run in runs/ matches",
        ("--where", "activatoin=raf"): "did you mean 'activation'?",
    }.items():
        assert message in actbench("runs", "export", *options, "-o", "a.tar", check=2).stderr
    unfinished = pretrain(tmp_path / "runs", "relu", finished=False)
    for runs, name, message in (
        ([run, unfinished], "a.tar", r"not finished \(interrupted\)"),
        ([run], "a.zip", r"must end in \.tar"),
        ([run], "no/a.tar", "no such folder"),
    ):
        with pytest.raises(BadInput, match=message):
            export(runs, tmp_path / name)
    (run.folder / "model.safetensors").write_bytes(b"x")
    with pytest.raises(RunFailed, match=r"damaged, not exported: model\.safetensors"):
        export([run], tmp_path / "a.tar")
    assert {path.name for path in tmp_path.iterdir()} == {"runs"}


def test_the_same_run_is_skipped_and_another_of_its_name_refused(actbench, run, tmp_path):
    new, b = make(tmp_path / "runs", "raf"), tmp_path / "b"
    export([run, new], tmp_path / "a.tar")
    (b / ".arriving-0000" / "x").mkdir(parents=True)  # of a killed import
    shutil.copytree(run.folder, b / run.id)
    (b / run.id / "model.safetensors").unlink()
    done = actbench("runs", "import", "a.tar", "--runs", "b", check=0)
    assert f"{run.id} is here already, without model.safetensors" in done.stderr and done.stdout == f"{new.id}\n"
    assert {path.name for path in b.iterdir()} == {run.id, new.id}
    shutil.rmtree(b / new.id)
    manifest = b / run.id / "manifest.json"
    manifest.write_text(manifest.read_text() + " ")
    assert "is not the same run" in actbench("runs", "import", "a.tar", "--runs", "b", check=2).stderr
    assert [path.name for path in b.iterdir()] == [run.id]


def test_the_code_of_an_imported_run_runs_once_it_is_allowed(actbench, tmp_path):
    """All that needs no code works before, and what was exported again is as it was."""
    text = "import torch\nfrom actbench.activations import Activation, register\n\n\n@register('own')\n"
    text += "class Own(Activation):\n    def compute(self, x):\n        return x\n"
    text += f"\n\nopen({str(tmp_path / 'ran')!r}, 'w').close()\n"
    run = pretrain(tmp_path / "runs", "activation-1f2e3d4c.py:Own", copy_of_own=text)
    (tmp_path / "ran").unlink()
    export([run], tmp_path / "a.tar")
    assert f"actbench runs trust {run.id}" in actbench("runs", "import", "a.tar", "--runs", "b", check=0).stderr
    draw = ("plot", "activations", run.id, "--runs", "b", "-o", "a.svg")
    for words in (
        ("runs", "list"),
        ("runs", "show", run.id, "--verify"),
        ("runs", "test", "--baseline", "Own"),
        ("runs", "export", run.id, "-o", "again.tar"),
        ("plot", "curves", run.id, "-o", "c.svg"),
    ):
        actbench(*words, "--runs", "b", check=0)
    assert f"actbench runs trust b/{run.id}" in actbench(*draw, check=2).stderr.replace(f"{tmp_path}/", "")
    assert not (tmp_path / "ran").exists()
    assert (tmp_path / "again.tar").read_bytes() == (tmp_path / "a.tar").read_bytes()
    trusted = actbench("runs", "trust", run.id, "--runs", "b", "--json", check=0)
    assert json.loads(trusted.stdout) == {"trusted": [run.id]}
    actbench(*draw, check=0)
    assert (tmp_path / "ran").exists()


def add(name, kind=tarfile.REGTYPE, link=""):
    def change(members):
        member = tarfile.TarInfo(name.format(run=members[1][0].name.partition("/")[0]))
        member.type, member.linkname = kind, link
        return [*members, (member, b"x" if kind == tarfile.REGTYPE else b"")]

    return change


def sparse(members):
    """A file of which the archive holds one byte of a million."""
    (member, content) = add("{run}/sparse")(members)[-1]
    member.pax_headers = {"GNU.sparse.map": "1000000,1", "GNU.sparse.size": "1000001"}
    return [*members, (member, content)]


def replace(ending, old, new):
    return lambda members: [(m, c.replace(old, new) if m.name.endswith(ending) else c) for m, c in members]


def without(name):
    return lambda members: [pair for pair in members if not pair[0].name.endswith(name)]


OTHER_WEIGHTS = replace(".safetensors", b"\x00", b"\x01")
NO_HASH = "does not give a run's file its hash"
BAD_WITH_ITS_SUMS = [
    (add("{run}/../../out"), NO_HASH),
    (add("/tmp/out"), NO_HASH),
    (add(".arriving/x"), NO_HASH),
    (add("out"), NO_HASH),
    (add("{run}/weights", tarfile.SYMTYPE, "/etc/passwd"), "is not a regular file"),
    (add("{run}/weights", tarfile.LNKTYPE, "/etc/passwd"), "is not a regular file"),
    (add("{run}/pipe", tarfile.FIFOTYPE), "is not a regular file"),
    (sparse, "is not a regular file"),
    (add("{run}/run.json/x"), "collides with another name"),
    (add("other/x"), "other is not a finished run's folder"),
    (replace("manifest.json", b'"summary"', b'"sumary"'), "is not a finished run's folder"),
    (without("manifest.json"), "is not a finished run's folder"),
    (OTHER_WEIGHTS, "not what its manifest records: model.safetensors"),
    (without(".safetensors"), "not what its manifest records: model.safetensors"),
]
BAD_AGAINST_ITS_SUMS = [
    (add("{run}/more"), "is not in its SHA256SUMS"),
    (lambda members: [*members, members[-1]], "is in it twice"),
    (lambda members: members[1:], "does not begin with SHA256SUMS"),
    (lambda members: members[:1], "is missing"),
    (lambda members: [(members[0][0], b"")], "holds no runs"),
    (OTHER_WEIGHTS, "is damaged: its sha256 is not the one in SHA256SUMS"),
]


def test_a_bad_archive_is_refused_and_nothing_arrives(run, tmp_path):
    export([run], tmp_path / "a.tar")
    for change, message in [*BAD_WITH_ITS_SUMS, *BAD_AGAINST_ITS_SUMS]:
        with tarfile.open(tmp_path / "a.tar") as tar:
            members = change([(member, tar.extractfile(member).read()) for member in tar])
        if (change, message) in BAD_WITH_ITS_SUMS:
            lines = [f"{hashlib.sha256(content).hexdigest()}  {member.name}\n" for member, content in members[1:]]
            members[0] = members[0][0], "".join(lines).encode()
        with tarfile.open(tmp_path / "bad.tar", "w") as tar:
            for member, content in members:
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
        before = sorted(tmp_path.iterdir())
        text = refusal(import_archive, tmp_path / "bad.tar", tmp_path / "b")
        assert message in text and "bad.tar" in text
        assert sorted(tmp_path.iterdir()) == before, message


def test_a_cut_or_flipped_archive_is_refused_or_the_same(run, tmp_path):
    """Wherever it was cut, and whichever bit was flipped: what arrives is what was sent, or nothing."""
    export([run], tmp_path / "a.tar")
    whole, bad, b = (tmp_path / "a.tar").read_bytes(), tmp_path / "bad.tar", tmp_path / "b"
    import_archive(tmp_path / "a.tar", b)
    sent, draw, end = tree(b), random.Random(0), len(whole.rstrip(b"\0"))
    refused = 0
    for i in range(75):
        content = bytearray(whole if i % 5 else whole[: draw.randrange(end)])
        if i % 5:
            content[draw.randrange(3 * 512) if i % 2 else draw.randrange(end)] ^= 1 << draw.randrange(8)
        bad.write_bytes(content)
        shutil.rmtree(b, ignore_errors=True)
        try:
            import_archive(bad, b)
        except BadInput:
            refused += 1
            assert not b.exists()
        else:
            assert tree(b) == sent
    assert refused >= 60
