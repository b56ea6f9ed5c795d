"""`runs list`: what --where understands, and a list that is fast with ten thousand runs and true without its index."""

import hashlib
import json
import os
import resource
import shutil
import subprocess
import sys

import pytest
from conftest import COMMAND, ROOT, refusal
from fake_runs import OWN, finetune, pretrain
from hypothesis import given, settings
from hypothesis import strategies as st

from actbench.cli.output import readable
from actbench.config import load_recipe
from actbench.errors import BadInput
from actbench.store import claim, list_runs
from actbench.store import index as index_module
from actbench.store.index import INDEX, records
from actbench.store.query import matching, ordered, parse, suggestion


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    """Two pre-trained BERTs, one fine-tuned twice, and one that was interrupted."""
    root = tmp_path_factory.mktemp("runs")
    gelu = pretrain(root, "gelu", loss=4.5)
    pretrain(root, "raf", loss=3.5, options={"degrees": [5, 4]})
    pretrain(root, "relu", finished=False)
    finetune(root, gelu, score=0.7)
    finetune(root, gelu, "cola", 1, score=0.6, settings={"lr": 1e-4})
    return root


@pytest.fixture
def runs(shared, tmp_path):
    """The same as a copy to change, without an index."""
    shutil.copytree(shared, tmp_path / "runs", ignore=shutil.ignore_patterns(INDEX))
    return tmp_path / "runs"


def table(root):
    return records(root)[0]


def names(chosen):
    return [str(record.columns["task"] or record.columns["activation"]) for record in chosen]


def test_runs_are_chosen_by_columns_recipe_and_results(shared):
    for expression, expected in {
        "activation=raf and val_loss<4": {"raf"},
        "loss<4.5 or score>0.65": {"raf", "sst2"},
        "status=interrupted": {"relu"},
        "kind=finetune and not task=cola": {"sst2"},
        "finetune.lr>5e-5 and finetune_seed=1 and scores.dev.accuracy<=0.6": {"cola"},
        "name=bert-nano and model.d_model=64 and optimizer.lr=1e-3 and steps=200": {"gelu", "raf"},
        "model.activation.degrees~'[5, 4]'": {"raf"},
        "loss=null and kind=pretrain": {"relu"},
        "parent~bert-nano and seed=0": {"sst2", "cola"},
        "kind<pretrain and created>2026": {"sst2", "cola"},
    }.items():
        assert set(names(matching(table(shared), expression))) == expected, expression
    up, down = (names(ordered(table(shared), "val_loss", descending=order))[:2] for order in (False, True))
    assert up == ["raf", "gelu"] and down == up[::-1], "runs without a value come last either way"


def test_a_comparison_that_no_run_can_match_is_refused(shared):
    for expression, message in {
        "seed=0 and (optimizer.lrr>1)": "no run has a key 'optimizer.lrr' (did you mean 'optimizer.lr'?)",
        "val_loss<abc": "'val_loss' holds numbers, but 'abc' is not a number (as in val_loss<4, without quotes)",
        "not optimizer.lr!='1e-3'": (
            "'optimizer.lr' holds numbers, but '1e-3' is not a number (as in optimizer.lr!=1e-3, "
        ),
    }.items():
        assert refusal(matching, table(shared), expression).startswith(f"--where: {message}")


def test_the_command(actbench, shared):
    """A table, one object, and a hint where nothing matches."""
    options = ["--runs", shared, "--sort", "optimizer.lr", "--where", "score!=null", "--descending", "--limit", "1"]
    text = actbench("runs", "list", *options, "--columns", "task,finetune.lr,score", check=0).stdout
    assert [line.split() for line in text.splitlines()[::2]] == [
        ["task", "finetune.lr", "score"],
        ["cola", "0.0001", "0.6000"],
    ]
    rows = json.loads(actbench("runs", "list", "--json", "--runs", shared, "--sort", "score", check=0).stdout)["runs"]
    assert [row["score"] for row in rows] == [0.6, 0.7, None, None, None]
    assert {"task": "cola", "metric": "accuracy", "status": "finished", "loss": None}.items() <= rows[0].items()
    for expression, hint in {
        "seed=0 and activation=RAF": " (did you mean 'raf'?)",
        "kind=zebra": "",
        "seed=9": "",
    }.items():
        said = actbench("runs", "list", "--runs", shared, "--where", expression, check=0).stdout
        assert said == f"none of 5 runs matches{hint}\n"
    for words, message in {
        ("--runs", shared, "--columns", "tusk"): "--columns: no run has a key 'tusk'",
        ("--runs", shared, "--sort", "los"): "--sort: no run has a key 'los' (did you mean 'loss'?)",
        ("--runs", "nowhere"): "--runs nowhere: no such folder (give the folder that holds the runs)",
    }.items():
        assert message in actbench("runs", "list", *words, check=2).stderr


def never_read(run):
    raise AssertionError(f"{run.id} was read again")


def test_the_index_holds_what_did_not_change(runs, monkeypatch):
    before = {record.id: record.value("loss") for record in table(runs)}
    changed, removed = [record.id for record in table(runs) if record.value("loss")]
    path = runs / changed / "manifest.json"
    old = path.stat()
    text = path.read_text().replace('"validation_loss": ', '"validation_loss": 1', 1)
    path.write_text(text.replace('"sha256"', '"former sha256"'))
    os.utime(path, ns=(old.st_atime_ns, old.st_mtime_ns))  # its size tells
    shutil.rmtree(runs / removed)
    new = pretrain(runs, "poly_norm", loss=2.0).id
    after = {record.id: record.value("loss") for record in table(runs)}
    assert after == {name: loss for name, loss in before.items() if name != removed} | {
        new: 2.0,
        changed: float(f"1{before[changed]}"),
    }
    monkeypatch.setattr(index_module, "read_row", never_read)
    shutil.rmtree(runs / new)
    assert len(table(runs)) == len(before) - 1 and new not in (runs / INDEX).read_text()


def test_the_status_of_an_unfinished_run_is_that_of_this_moment(runs):
    (unfinished,) = matching(table(runs), "status=interrupted")
    with claim(unfinished.folder) as writer:
        assert names(matching(table(runs), "status=running")) == ["relu"]
        writer.fail("no more")
    assert names(matching(table(runs), "status=failed")) == ["relu"]
    with claim(unfinished.folder) as writer:
        writer.commit({"validation_loss": 1.0})
    assert names(matching(table(runs), "status=finished and loss=1")) == ["relu"]


def test_a_damaged_or_forbidden_index_is_done_without(runs, monkeypatch):
    first, path = table(runs), runs / INDEX
    whole = path.read_bytes()
    flipped = bytearray(whole)
    flipped[whole.index(b'"loss": 4.5') + 8] ^= 1  # 5.5: still a number
    for broken in (whole[:-100], b"", bytes(flipped), whole.replace(b"index 2", b"index 0")):
        path.write_bytes(broken)
        assert table(runs) == first == table(runs)
    path.unlink()
    path.mkdir()
    assert table(runs) == first


def test_what_cannot_be_read_is_named_and_hides_no_run(actbench, runs):
    """A damaged record, a link in a circle; a hidden folder is no run."""
    for name, text in {"torn": '{"kind": ', "strange": "{}"}.items():
        (runs / name).mkdir()
        (runs / name / "run.json").write_text(text)
    (runs / "circle").symlink_to("circle")
    (runs / "barred").mkdir()
    (runs / "barred" / "run.json").symlink_to("run.json")
    shutil.copytree(runs / table(runs)[0].id, runs / ".removed-x")
    done = actbench("runs", "list", "--json", check=0)
    assert len(json.loads(done.stdout)["runs"]) == 5 == len(list_runs(runs)) - 2
    assert [line.split(": ")[1] for line in done.stderr.splitlines()] == ["barred", "strange", "torn"]
    assert "run.json: kind: damaged: missing" in actbench("runs", "show", "strange", check=2).stderr


def test_a_run_that_is_removed_while_it_is_listed_is_not_spoken_of(runs, monkeypatch):
    def remove(run):
        shutil.rmtree(run.folder)
        raise BadInput("no such file")

    monkeypatch.setattr(index_module, "read_row", remove)
    assert records(runs) == ([], {})


def many_runs(root, n):
    """Copies what `runs list` reads of a run, with a recipe of all keys: the i-th has validation loss 4 + i / n."""
    one = pretrain(root, "gelu")
    info, manifest = (json.loads((one.folder / name).read_text()) for name in ("run.json", "manifest.json"))
    del manifest["sha256"]  # its own, which is not there in older runs
    info["recipe"] = load_recipe(ROOT / "recipes" / "nano" / "bert.yaml").model_dump(mode="json")
    for i in range(n):
        (folder := root / f"bert-nano-{i:08x}").mkdir()
        info["recipe"]["model"]["activation"] = {"name": ("gelu", "raf", "poly_norm", "swiglu")[i % 4]}
        info["recipe"]["optimizer"]["lr"] = (1 + i % 3) / 1000
        info["id"] = manifest["id"] = folder.name
        (folder / "run.json").write_text(json.dumps(info))
        manifest["summary"]["validation_loss"] = 4 + i / n
        manifest["files"]["run.json"] = hashlib.sha256((folder / "run.json").read_bytes()).hexdigest()
        (folder / "manifest.json").write_text(json.dumps(manifest))
        (folder / ".lock").touch()
    shutil.rmtree(one.folder)


def test_ten_thousand_runs_are_listed_within_a_second(tmp_path):
    """Of the processor, the best of a few, with the interpreter's start; or three empty lists where those take long."""
    many_runs(tmp_path / "runs", 10_000)
    (tmp_path / "empty").mkdir()
    assert len(listed(tmp_path)[1]) == 10_002
    where = ["--where", "activation=raf and val_loss<4.5 and optimizer.lr<0.0015", "--sort", "val_loss"]
    for arguments, lines in (([], 10_002), (where, 418)):
        seconds, empty = [], []
        for _ in range(4):
            empty.append(listed(tmp_path, "--runs", "empty")[0])
            took, printed = listed(tmp_path, *arguments)
            assert len(printed) == lines
            seconds.append(took)
            if took < 1:
                break
        assert min(seconds) < max(1, 3 * min(empty)), (arguments, seconds, empty)


def listed(folder, *arguments):
    """Processor seconds that a `runs list` took, and the lines it printed."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    done = subprocess.run([COMMAND, "runs", "list", *arguments], cwd=folder, check=True, capture_output=True, text=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, done.stdout.splitlines()


def test_a_list_imports_nothing_heavy(shared):
    code = (
        "import sys\n"
        f"sys.argv = ['actbench', 'runs', 'list', '--where', 'optimizer.lr<1', '--runs', {str(shared)!r}]\n"
        "from actbench.cli.main import main\n"
        "main()\n"
        "heavy = {'torch', 'lightning', 'numpy', 'yaml', 'matplotlib', 'scipy', 'rich', 'actbench.config'}\n"
        "sys.exit(', '.join(sorted(heavy & set(sys.modules))) or 0)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def test_the_name_of_an_activation_in_a_file_is_suggested(tmp_path):
    """Whether it is typed as the run's name has it, or with the file that it came from."""
    pretrain(tmp_path, f"{OWN}:SoftCube", finished=False)
    assert len(matching(table(tmp_path), "activation=SoftCube")) == 1
    for typed in ("softcube", "SoftCub", "mine.py:SoftCube"):
        assert suggestion(table(tmp_path), f"activation={typed}") == "did you mean 'SoftCube'?"
    assert readable("activation", f"{OWN}:SoftCube") == "SoftCube"


RUN = {
    "activation": "raf",
    "loss": 3.5,
    "seed": 0,
    "name": "12",
    "optimizer.lr": 1e-3,
    "optimizer.betas": [0.9, 0.98],
    "lowercase": True,
    "created": "2026-11-25T10:00:00+00:00",
    "score": None,
}
MATCHING = """
activation=raf | activation == 'raf' | activation="raf" | activation!=gelu | activation~af | loss<4 | loss<=3.5
loss>3.4 and loss>=3.5 | loss=3.50 | optimizer.lr=1e-3 | optimizer.lr>=.001 | seed=0 | name=12 | name='12'
lowercase=true | optimizer.betas~0.98 | optimizer.betas='[0.9, 0.98]' | created>2026-11-01 and created<2026-12
score=null | score!=0.5 | loss!=null | not loss<3 | not (loss<3 or seed=1) | seed=1 or activation=raf and loss<4
activation=raf or loss<3 and seed=1 | (seed=1 or activation=raf) AND NOT loss<3 | activation=raf and (loss<4)and(seed<1)
"""
OTHERS = """
score<1 | score>=0 | score=0 | score~0 | loss<null | loss<'4' | activation<1 | lowercase=1 | activation=RAF
(activation=raf or loss<3) and seed=1
"""


def matches(expression, run=RUN):
    return parse(expression)[0](run.get)


def test_comparisons_match_as_they_read():
    """A missing value is only ever equal to null; a number in quotes is a word, and no number is before a word."""
    for lines, expected in ((MATCHING, True), (OTHERS, False)):
        for expression in (part for line in lines.strip().splitlines() for part in line.split("|")):
            assert matches(expression) is expected, expression
            assert matches(f"not ({expression})") is not expected, expression
    assert matches(" and ".join(["(loss<4)"] * 2000)), "side by side is not deep"


def test_an_expression_that_cannot_be_read_is_refused():
    for expression, message in (
        ("", "cannot be read"),
        (
            "seed=0 and activation=",
            "'activation=' is not a comparison (as in 'activation=raf and loss<4'; operators: = ",
        ),
        ("loss<4 und seed=0", "'und' is not a comparison (did you mean 'and'?)"),
        ("loss<4 seed=0", "cannot be read"),
        ("loss<4(seed=0)", "cannot be read"),
        ("(loss<4 or (seed=0)", "'(' was never closed"),
        ("name='a", "is not a comparison"),
        ("(" * 3000 + "a=1" + ")" * 3000, "too many nested parentheses"),
        ("not " * 3000 + "a=1", "nested too deeply"),
    ):
        text = refusal(matches, expression)
        assert text.startswith("--where") and message in text


CONDITIONS = st.recursive(
    st.sampled_from([f"{key} {sign} {n}" for key in "ab" for sign in ("==", "!=", "<", ">=") for n in (0, 1, 2)]),
    lambda inner: st.one_of(
        st.builds("not {}".format, inner),
        st.builds("({} and {})".format, inner, inner),
        st.builds("({} or {})".format, inner, inner),
    ),
    max_leaves=8,
)


@settings(max_examples=60, deadline=None)
@given(CONDITIONS, st.integers(0, 2), st.integers(0, 2))
def test_nested_conditions_mean_what_python_says(condition, a, b):
    assert matches(condition, {"a": a, "b": b}) == eval(condition, {}, {"a": a, "b": b})


@settings(max_examples=200, deadline=None)
@given(st.text(alphabet="ab=<>!~()'\" .0nortdcé_\n", max_size=30))
def test_any_text_is_read_or_refused(text):
    try:
        matches(text, {})
    except BadInput as error:
        assert str(error).startswith("--where")
