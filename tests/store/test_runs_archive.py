"""`runs export` and `import`: all that a reader needs is sent, and nothing damaged or foreign arrives."""

import bz2
import gzip
import hashlib
import io
import json
import os
import random
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from actbench.errors import BadInput
from actbench.store import Run, claim
from actbench.store.archive import SUMS, export, import_archive
from actbench.store.private_paths import names_home, runnable_without_folders
from support.commands import command
from support.fake_runs import OWN, finetune, perplexity, pretrain, pretrain_summary, transfer
from support.faults import refusal
from support.pretraining import train

RUNS, THERE, TAR = Path("runs"), Path("there"), Path("a.tar")


@pytest.fixture(autouse=True)
def run(tmp_path, monkeypatch):
    """A finished run in the working folder: with weights, a checkpoint, a figure added later, and private files."""
    monkeypatch.chdir(tmp_path)
    folder = pretrain(RUNS, finished=False, steps=20).folder
    (folder / "model.safetensors").write_bytes(random.Random(0).randbytes(20_000))
    with claim(folder) as writer:
        run = writer.commit(pretrain_summary(3.0, 20))
    for name in ("checkpoints/last.ckpt", "figures/curves.svg", ".hidden"):
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(name)
    (folder / "link").symlink_to(".hidden")
    return run


def send(*words):
    """Exports runs and imports them into THERE. Returns the import's output."""
    command("runs", "export", *words, "-o", TAR)
    return command("runs", "import", TAR, "--runs", THERE)


def tree(folder):
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("options, more", [([], []), (["--with-checkpoints"], ["checkpoints/last.ckpt"])])
def test_a_run_arrives_whole_and_tar_and_sha256sum_can_check_it(run, options, more):
    assert send(run.id, *options).stdout == f"{run.id}\n"
    names = {*run.manifest["files"], "manifest.json", "figures/curves.svg", *more}
    assert tree(THERE / run.id) == {name: (run.folder / name).read_bytes() for name in names}
    assert "all files are intact" in command("runs", "show", THERE / run.id, "--verify").stderr
    subprocess.run(f"tar xf {TAR} && sha256sum -c --quiet {SUMS}", shell=True, check=True)


def test_the_same_runs_give_the_same_bytes(run):
    other = pretrain(RUNS, "raf")
    export([run, other], Path("first.tar"))
    os.utime(run.folder / "run.json", (1, 1))
    (run.folder / "run.json").chmod(0o700)
    export([other, run, other], TAR)
    assert TAR.read_bytes() == Path("first.tar").read_bytes()


def test_files_that_were_left_out_are_not_called_damaged(run):
    assert f"{run.id} came without model.safetensors" in send(run.id, "--no-weights").stderr
    export([Run(THERE / run.id)], Path("again.tar"))
    assert Path("again.tar").read_bytes() == TAR.read_bytes()
    (THERE / run.id / "metrics.jsonl").unlink()
    facts = json.loads(command("runs", "show", THERE / run.id, "--verify", "--json", check=1).stdout)
    assert (facts["damaged"], facts["left_out"]) == (["metrics.jsonl"], ["model.safetensors"])


def test_a_tokenizer_that_was_trained_on_the_users_files_goes_with_the_weights(decoder):
    left_out = export([decoder], TAR, weights=False)["left_out"]
    assert left_out == [f"{decoder.id}/model.safetensors", f"{decoder.id}/tokenizer.json"]
    command("runs", "import", TAR, "--runs", THERE)
    assert "all files are intact" in command("runs", "show", THERE / decoder.id, "--verify").stderr
    assert export([decoder], Path("whole.tar"))["left_out"] == []


def test_runs_are_selected_by_name_by_expression_and_with_their_parents(run):
    child = finetune(RUNS, run)
    test = transfer(RUNS, child, 0.5)
    for words, ids, orphans in (
        ([run.id, "--where", "kind=evaluate"], [run.id, test.id], [test.id]),
        ([test.folder, "--with-parents", "--runs", "elsewhere"], [run.id, child.id, test.id], []),
    ):
        facts = json.loads(command("runs", "export", *words, "-o", TAR, "--json").stdout)
        assert (facts["runs"], facts["orphans"]) == (ids, orphans)


def test_what_cannot_be_exported_leaves_no_archive(run):
    (run.folder / "model.safetensors").write_bytes(b"x")
    for words, code, message in (
        ("-o a.tar", 2, "which runs?"),
        (f"{run.id} --where seed=9 -o a.tar", 2, "no run in runs/ matches"),
        (f"{pretrain(RUNS, 'relu', finished=False).id} -o a.tar", 2, "not finished (interrupted)"),
        (f"{run.id} -o a.zip", 2, "must end in .tar"),
        (f"{run.id} -o no/a.tar", 2, "no such folder"),
        (f"{run.id} -o a.tar", 1, "damaged, not exported: model.safetensors"),
    ):
        assert message in command("runs", "export", *words.split(), check=code).stderr
    assert list(Path().iterdir()) == [RUNS]


def test_the_same_run_is_skipped_and_another_of_its_name_refused(run):
    new = pretrain(RUNS, "raf")
    (THERE / ".arriving-0000").mkdir(parents=True)  # of a killed import
    send(run.id, "--no-weights")
    done = send(run.id, new.id)
    assert f"{run.id} is here already, without model.safetensors" in done.stderr and done.stdout == f"{new.id}\n"
    shutil.rmtree(THERE / new.id)
    (THERE / run.id / "manifest.json").write_text("{}")
    assert "into another folder" in refusal(import_archive, TAR, THERE) and list(THERE.iterdir()) == [THERE / run.id]


@pytest.mark.slow
def test_the_code_of_an_imported_run_runs_only_once_it_is_trusted(tmp_path):
    code = "from actbench.activations import Activation\nclass Own(Activation):\n    def compute(self, x): return x\n"
    run = pretrain(tmp_path / RUNS, f"{OWN}:Own", layers=1, copy_of_own=f"{code}open('ran', 'w').close()\n")
    Path("ran").unlink()
    assert f"actbench runs trust {run.id} --runs {THERE}" in send(run.id).stderr
    for words in ("runs list", f"runs show {run.id}", "runs test --baseline Own", f"plot curves {run.id}"):
        command(*words.split(), "--runs", THERE)
    assert "actbench runs trust" in command("plot", "activations", THERE / run.id, check=2).stderr
    subprocess.run(["tar", "xf", TAR], check=True)
    assert "actbench runs trust" in command("plot", "activations", f"./{run.id}", check=2).stderr
    assert not Path("ran").exists()
    assert json.loads(command("runs", "trust", THERE / run.id, "--json").stdout) == {"trusted": [run.id]}
    command("plot", "activations", THERE / run.id)


@pytest.fixture
def home(tmp_path, monkeypatch):
    """The user's home folder. The working directory is a project in it."""
    home = tmp_path / "ada.lovelace"
    (home / "project").mkdir(parents=True)
    monkeypatch.setenv("HOME", str(home))
    monkeypatch.chdir(home / "project")
    return home


@pytest.mark.slow
def test_an_archive_names_no_folder_of_the_user_and_its_run_is_whole(home, tiny_recipe, corpus_file):
    text = home / "project" / "texts" / corpus_file.name
    text.parent.mkdir()
    shutil.copy(corpus_file, text)
    recipe = tiny_recipe("gpt", schedule={"kind": "constant", "warmup_fraction": 0}, budget={"steps": 2})
    run = train(recipe, f"corpus.files=[{text}]")
    before = tree(run.folder)
    send(run.folder, "--with-checkpoints")
    assert b"lovelace" not in TAR.read_bytes() and tree(run.folder) == before

    arrived = Run(THERE / run.id)
    assert not arrived.damaged_files() and arrived.summary == run.summary
    assert list(arrived.recipe.corpus.files) == [f"texts/{text.name}"]
    command("eval", "perplexity", arrived.folder, "--runs", THERE)
    longer = ["--set", f"corpus.files=[texts/{text.name}]", "--set", "budget.steps=3", "--resume", "--runs", THERE]
    assert "resuming from step 2" in command("pretrain", "-r", recipe, *longer).stderr
    assert list(import_archive(TAR, run.folder.parent)["already_here"]) == [run.id]


def test_of_a_path_outside_the_project_only_the_name_is_exported(home):
    texts = [home / "Secret, Inc" / "a.txt", "../secret/b.txt", "~/secret/c.txt", "/mnt/secret/d.txt"]
    measured = perplexity(RUNS, pretrain(RUNS), ", ".join(map(str, texts)))
    send(measured.id)
    assert Run(THERE / measured.id).info["data"]["text"] == "a.txt, b.txt, c.txt, d.txt"
    shutil.rmtree(THERE)
    send(measured.id, "--keep-paths")
    assert Run(THERE / measured.id).info == measured.info


def test_code_that_names_the_home_folder_is_exported_only_on_request(home):
    run = pretrain(RUNS, copy_of_own=f"# from {home}/drafts\n")
    assert OWN in refusal(export, [run], TAR) and not TAR.exists()
    assert export([run], TAR, keep_paths=True)["runs"] == [run.id]


@pytest.mark.parametrize("folder", ["/", "/h"])
def test_bytes_that_look_like_a_short_home_folder_do_not_stop_an_export(monkeypatch, tmp_path, folder):
    monkeypatch.setenv("HOME", folder)
    (weights := tmp_path / "model.safetensors").write_bytes(b"\x00//\x00/h/\x00")
    assert not names_home(weights) and not names_home(b"half = n // 2")


def test_paths_of_a_recipe_that_would_become_one_get_numbered_folders():
    paths = ["../news/*.txt", "/mnt/code/a.txt", "../news/b.csv", "texts/*.txt", "hf:/mnt/a/bert", "hf:/mnt/b/bert"]
    assert runnable_without_folders({"files": paths}, Path.cwd())["files"] == [
        *("folder-1/*.txt", "folder-2/a.txt", "b.csv", "texts/*.txt", "hf:folder-3/bert", "hf:folder-4/bert")
    ]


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
NO_HASH = "is not a valid 'HASH  RUN/FILE' entry"
BAD_WITH_ITS_SUMS = [
    (add("{run}/../../out"), NO_HASH),
    (add("/{run}/out"), NO_HASH),
    (add(".arriving/x"), NO_HASH),
    (add("{run}/weights", tarfile.SYMTYPE, "../outside"), "is not a regular file"),
    (add("{run}/weights", tarfile.LNKTYPE, "../outside"), "is not a regular file"),
    (sparse, "is not a regular file"),
    (add("{run}/run.json/x"), "collides with another name"),
    (replace("manifest.json", b'"summary"', b'"sumary"'), "is not a finished run's folder"),
    (without("manifest.json"), "is not a finished run's folder"),
    (OTHER_WEIGHTS, "not what its manifest records: model.safetensors"),
    (without(".safetensors"), "not what its manifest records: model.safetensors"),
]
BAD_AGAINST_ITS_SUMS = [
    (add("{run}/more"), "is not in its SHA256SUMS"),
    (lambda members: [*members, members[-1]], "occurs twice"),
    (lambda members: members[1:], "does not begin with SHA256SUMS"),
    (lambda members: members[:1], "is missing"),
    (lambda members: [(members[0][0], b"")], "holds no runs"),
    (OTHER_WEIGHTS, "is damaged: its sha256 is not the one in SHA256SUMS"),
]


def test_a_bad_archive_is_refused_and_nothing_arrives(run):
    for change, message in [*BAD_WITH_ITS_SUMS, *BAD_AGAINST_ITS_SUMS]:
        export([run], TAR)
        with tarfile.open(TAR) as tar:
            members = change([(member, tar.extractfile(member).read()) for member in tar])
        if (change, message) in BAD_WITH_ITS_SUMS:
            lines = [f"{hashlib.sha256(content).hexdigest()}  {member.name}\n" for member, content in members[1:]]
            members[0] = members[0][0], "".join(lines).encode()
        with tarfile.open(TAR, "w") as tar:
            for member, content in members:
                member.size = len(content)
                tar.addfile(member, io.BytesIO(content))
        assert message in refusal(import_archive, TAR, THERE) and set(Path().iterdir()) == {RUNS, TAR}


def test_a_gzipped_archive_is_read_unless_it_is_damaged(run):
    export([run], TAR)
    whole = gzip.compress(TAR.read_bytes())
    for damaged in (whole[: len(whole) // 2], whole[:40] + bytes(40) + whole[80:], whole[:5]):
        TAR.write_bytes(damaged)
        assert refusal(import_archive, TAR, THERE) and not THERE.exists()
    TAR.write_bytes(whole)
    assert import_archive(TAR, THERE)["imported"] == [run.id] and not Run(THERE / run.id).damaged_files()


def test_an_archive_in_bzip2_is_read_and_another_file_refused(run):
    export([run], TAR)
    TAR.write_bytes(bz2.compress(TAR.read_bytes()))
    assert import_archive(TAR, THERE)["imported"] == [run.id]
    TAR.write_bytes(b"no archive" * 100)
    assert "cannot be read as a tar file" in refusal(import_archive, TAR, THERE)


def test_a_cut_archive_or_one_with_a_flipped_bit_is_refused_or_harmless(run):
    send(run.id)
    whole, sent, draw = TAR.read_bytes(), tree(THERE), random.Random(0)
    for i in range(30):
        content, place = bytearray(whole), draw.randrange(3 * 512 if i % 2 else len(whole))
        content[place] ^= 1 << draw.randrange(8)
        TAR.write_bytes(content if i % 5 else whole[:place])
        shutil.rmtree(THERE, ignore_errors=True)
        try:
            import_archive(TAR, THERE)
            assert tree(THERE) == sent
        except BadInput:
            assert not THERE.exists()
