"""`runs list`: what --where understands, and a list that is fast with ten thousand runs and true without its index."""

import contextlib
import hashlib
import json
import re
import shutil
from pathlib import Path
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import actbench
from actbench.config import load_recipe
from actbench.errors import BadInput
from actbench.store import claim
from actbench.store.index import INDEX, IndexRow, records
from actbench.store.query import matching
from support.commands import command
from support.fake_runs import OWN, finetune, pretrain
from support.faults import refusal


@pytest.fixture
def runs(tmp_path):
    """Two pre-trained BERTs, one of them fine-tuned twice, and one with a user's activation that was interrupted."""
    gelu = pretrain(tmp_path, "gelu", loss=4.5)
    pretrain(tmp_path, "raf", loss=3.5, options={"degrees": [5, 4]})
    pretrain(tmp_path, f"{OWN}:Cube", finished=False, recipe={"logging": {"ranks": False}})
    finetune(tmp_path, gelu, score=0.7)
    finetune(tmp_path, gelu, "cola", 1, score=0.6, settings={"lr": 1e-4})
    return tmp_path


def listed(runs, *options):
    """The task or else the activation of each run that the command prints."""
    text = command("runs", "list", "--runs", runs, "--columns", "activation,task", *options).stdout
    return [line.rstrip(" -").split()[-1] for line in text.splitlines()[2:]]


def test_runs_are_selected_by_columns_recipe_and_results(runs):
    for expression, expected in {
        "activation=raf and val_loss<4": {"raf"},
        "loss<4.5 or score>0.65": {"raf", "sst2"},
        "activation=Cube and loss=null": {"Cube"},
        "parent~bert-nano and not task=cola": {"sst2"},
        "finetune.lr>5e-5 and finetune_seed=1 and scores.dev.accuracy<=0.6": {"cola"},
        "activation=Cube and hardware.precision=auto and logging.ranks=no": {"Cube"},
        "name=bert-nano and optimizer.lr=1e-3 and steps=200": {"gelu", "raf"},
    }.items():
        assert set(listed(runs, "--where", expression)) == expected, expression


def test_a_run_is_shown_with_its_failure_or_its_fine_tuning(runs):
    (failed,), (tuned,) = (matching(records(runs)[0], where) for where in ("activation=Cube", "task=cola"))
    with claim(failed.folder) as writer:
        writer.fail("out of memory")
    assert "out of memory" in command("runs", "show", failed.folder).stdout
    assert re.search(r"\nlr +0.0001\n", command("runs", "show", tuned.folder).stdout)


def test_python_is_told_of_a_missing_folder_and_of_damaged_runs(runs):
    assert "no such folder" in refusal(actbench.runs, folder=runs / "typo")
    (pretrain(runs, "relu").folder / "run.json").write_text("{")
    with pytest.warns(UserWarning, match="left out"):
        assert len(actbench.runs(folder=runs)) == 5


def test_runs_without_a_value_are_sorted_last(runs):
    assert listed(runs, "--sort", "val_loss", "--descending", "--limit", 2) == ["gelu", "raf"]
    rows = json.loads(command("runs", "list", "--json", "--runs", runs, "--sort", "score").stdout)["runs"]
    assert [row["score"] for row in rows] == [0.6, 0.7, None, None, None] and rows[0]["status"] == "finished"


def test_typing_mistakes_get_a_hint(runs):
    for options, code, hint in (
        ("--where activation=ref", 0, "none of 5 runs matches (did you mean 'raf'?)"),
        ("--where activation=mine.py:Cub", 0, "did you mean 'Cube'?"),
        ("--where seed=9", 0, "none of 5 runs matches\n"),
        ("--where optimizer.lrr>1", 2, "no run has a key 'optimizer.lrr' (did you mean 'optimizer.lr'?)"),
        ("--where optimizer.lr!='1e-3'", 2, "(as in optimizer.lr!=1e-3, without quotes)"),
        ("--where status!=finishd", 2, "'status' is never 'finishd' (did you mean 'finished'?)"),
        ("--where activation!=mine.py:Cube", 2, "(the name alone: Cube)"),
        ("--where logging.ranks!=off", 2, "is never 'off'"),
        ("--where model.activation!=raf", 2, "model.activation.name"),
        ("--columns tusk", 2, "--columns: no run has a key 'tusk'"),
        ("--sort los", 2, "--sort: no run has a key 'los'"),
    ):
        done = command("runs", "list", "--runs", runs, *options.split(), check=code)
        assert hint in done.stdout + done.stderr


def test_the_index_follows_every_change_and_spares_reading(runs):
    (unfinished,) = matching(records(runs)[0], "status=interrupted")
    with claim(unfinished.folder) as writer:
        assert listed(runs, "--where", "status=running") == ["Cube"]
        for loss in (1.0, 2.0):
            writer.commit({"validation_loss": loss})
            assert listed(runs, "--where", f"status=finished and loss={loss}") == ["Cube"]
    shutil.rmtree(unfinished.folder)
    with mock.patch("actbench.store.index.read_row", side_effect=AssertionError):
        assert len(listed(runs)) == 4 and unfinished.id not in (runs / INDEX).read_text()


def test_a_damaged_or_unwritable_index_is_ignored(runs):
    first, path = records(runs), runs / INDEX
    whole = path.read_bytes()
    for damaged in (whole[:-100], whole.replace(b'"loss": 4.5', b'"loss": 5.5')):
        path.write_bytes(damaged)
        assert records(runs) == first
    path.unlink()
    path.mkdir()
    assert records(runs) == first


def test_unreadable_runs_are_named_and_hide_no_other(runs):
    for name, text in {"torn": '{"kind": ', "strange": "{}", ".hidden": "{}"}.items():
        (runs / name).mkdir()
        (runs / name / "run.json").write_text(text)
    (runs / "loop").symlink_to("loop")
    (runs / "barred").mkdir()
    (runs / "barred" / "run.json").symlink_to("run.json")
    assert len(listed(runs)) == 5
    messages = command("runs", "list", "--runs", runs).stderr.splitlines()
    assert [message.split(": ")[1] for message in messages] == ["barred", "strange", "torn"]


def test_a_run_that_is_removed_while_it_is_listed_is_not_called_damaged(runs):
    with mock.patch("actbench.store.index.read_row", lambda run: shutil.rmtree(run.folder) or run.info):
        assert records(runs) == ([], {})


@pytest.mark.slow
def test_ten_thousand_runs_are_listed_from_the_index_alone(tmp_path):
    run, runs = pretrain(tmp_path / "one"), tmp_path / "runs"
    info = {**run.info, "recipe": load_recipe(Path("nano/bert")).model_dump(mode="json")}
    for i in range(10_000):
        (folder := runs / f"bert-nano-{i:08x}").mkdir(parents=True)
        info["recipe"]["optimizer"]["lr"] = 1 + i % 10
        (folder / "run.json").write_bytes(record := json.dumps(info).encode())
        manifest = {"summary": run.summary, "files": {"run.json": hashlib.sha256(record).hexdigest()}}
        (folder / "manifest.json").write_text(json.dumps(manifest))
    assert command("runs", "list", "--runs", runs).stdout.count("\n") == 10_002  # which builds the index
    with mock.patch("actbench.store.index.read_row", side_effect=AssertionError):
        selected = command("runs", "list", "--runs", runs, "--where", "loss>4 and optimizer.lr<2", "--sort", "loss")
    assert selected.stdout.count("\n") == 1002


RUN = {"act": "raf", "loss": 3.5, "n": 0, "id": "12", "betas": [0.9, 0.98], "on": True, "day": "2026-11-25", "x": None}
RUN["created"] = "2026-11-25T10:00:00+00:00"
MATCHING = """
act=raf | act == 'raf' | act="raf" | act!=gelu | act~af | loss>3.4 and loss>=3.5 | loss=3.50 | loss<=35e-1 | loss>.1
id=12 | id='12' | on=true | betas~0.98 | betas='[0.9, 0.98]' | day>2026-11-01 and day<2026-12 | x=null | x!=0.5
loss!=null | not (loss<3 or n=1) | act=raf or loss<3 and n=1 | (n=1 or act=raf) AND NOT loss<3 | (loss<4)and(n<1)
created=2026-11-25 | not created!=2026-11-25 | created>2026-11-25 | created>2026-11-25T09
"""
NOT_MATCHING = "x<1 | x>=0 | x=0 | x~0 | loss<null | act<1 | on=1 | act=RAF | (act=raf or loss<3) and n=1"


def matches(expression):
    return bool(matching([IndexRow(Path(), "run", "", RUN, {}, {})], expression))


def test_expressions_match_as_they_read():
    for text, expected in ((MATCHING, True), (NOT_MATCHING, False)):
        for expression in text.strip().replace("\n", "|").split("|"):
            assert (matches(expression), matches(f"not ({expression})")) == (expected, not expected), expression
    assert matches(" and ".join(["(loss<4)"] * 2000)), "side by side is not deep"


CONDITIONS = st.recursive(
    st.sampled_from([f"{key} {sign} 1" for key in "ab" for sign in ("==", "!=", "<", ">=")]),
    lambda inner: st.builds(str.format, st.sampled_from(["not {}", "({})", "{} and {}", "{} or {}"]), inner, inner),
    max_leaves=8,
)


@settings(max_examples=60, deadline=None)
@given(CONDITIONS)
def test_nested_conditions_mean_what_they_do_in_python(condition):
    table = [IndexRow(Path(), "run", "", {"a": a, "b": b}, {}, {}) for a in range(3) for b in range(3)]
    assert matching(table, condition) == [record for record in table if eval(condition, {}, record.columns)]


def test_an_expression_that_cannot_be_read_is_refused():
    for expression, message in {
        "": "cannot be read",
        "n=0 and act=": "'act=' is not a comparison",
        "loss<4 und n=0": "did you mean 'and'?",
        "loss<4(n=0)": "cannot be read",
        "(loss<4 or (n=0)": "'(' was never closed",
        "not " * 3000 + "n=1": "nested too deeply",
    }.items():
        assert message in refusal(matches, expression)


@settings(deadline=None)
@given(st.text(alphabet="nx=<>!~()'\" .0ortdé_\n", max_size=30))
def test_no_text_ends_in_a_traceback(text):
    with contextlib.suppress(BadInput):
        matches(text)
