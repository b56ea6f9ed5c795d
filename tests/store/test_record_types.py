"""A misspelt key of a run's record is found before anything runs, and a damaged record when it is read."""

import ast
import json
import subprocess
import sys
from typing import get_args, is_typeddict

import pytest

from actbench.store import Run, claim, rows, schema
from support import fake_runs
from support.faults import refusal
from support.paths import ROOT

IMPORTS = """
from actbench.store import Run, RunWriter
from actbench.study.estimate import StudyCost
from actbench.training.plan import Plan

def use(run: Run, writer: RunWriter, plan: StudyCost, planned: Plan) -> None:
"""
# Each line has its key in the place of KEY.
USES = {
    'run.info["KEY"]': "hardware",
    'run.info["model"]["KEY"]': "parameters",
    'run.summary["KEY"]': "validation_loss",
    'run.manifest and run.manifest["KEY"]': "files",
    '[row["KEY"] for row in run.metrics() if row["kind"] == "train"]': "tokens_per_second",
    'writer.commit({"KEY": 3.5})': "validation_loss",
    'writer.log({"step": 1, "kind": "epoch", "KEY": 3.5})': "loss",
    'plan["parts"][0]["KEY"]': "seconds",
    'planned.tokens.facts["splits"]["train"]["KEY"]': "tokens",
    'planned.set_facts["books"]["KEY"]': "hash",
}


@pytest.mark.slow
def test_a_misspelt_key_is_a_type_error(tmp_path):
    right = [use.replace("KEY", key) for use, key in USES.items()]
    wrong = [use.replace("KEY", f"{key}x") for use, key in USES.items()]
    program = IMPORTS + "".join(f"    {line}\n" for line in right + wrong)
    (tmp_path / "uses.py").write_text(program)
    command = [sys.executable, "-m", "mypy", "--follow-imports=silent", str(tmp_path / "uses.py")]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    numbers = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    assert {program.splitlines()[number - 1].strip() for number in numbers} == set(wrong), output


def optional_keys(tree):
    """Yields each key of `RECORD.get("key")` and `"key" in RECORD`, where RECORD is in a run's info or summary."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(record, "get"), [ast.Constant(key), *_]):
                pass
            case ast.Compare(ast.Constant(key), [ast.In() | ast.NotIn()], [record]):
                pass
            case _:
                continue
        if isinstance(record, ast.Subscript) and getattr(record.slice, "value", None) == "finetune":
            continue  # its keys are those of the fine-tuning settings
        while isinstance(record, ast.Subscript):
            record = record.value
        if isinstance(record, ast.Attribute) and record.attr in ("info", "summary"):
            yield key


@pytest.mark.slow
def test_optional_keys_are_spelt_right_where_mypy_does_not_look():
    known = {key for kind in vars(schema).values() if is_typeddict(kind) for key in kind.__annotations__}
    assert list(optional_keys(ast.parse('run.info["data"].get("a") or "b" in run.summary'))) == ["a", "b"]
    for path in (ROOT / "actbench").rglob("*.py"):
        assert set(optional_keys(ast.parse(path.read_text(encoding="utf-8")))) <= known, path


def test_every_kind_of_run_and_row_is_checked(tmp_path):
    assert set(schema.KEYS_OF_KIND) == set(get_args(schema.Kind))
    assert set(schema.KEYS_OF_MEASURE) == set(get_args(schema.Measure))
    assert set(rows.ROW_OF_KIND.values()) == set(get_args(rows.Row))
    parent = fake_runs.pretrain(tmp_path, steps=20)
    without_task = fake_runs.follow_up(tmp_path / "a", parent, {"kind": "finetune"}, {})
    assert "run.json: task: damaged: missing" in refusal(lambda: without_task.info)
    without_loss = fake_runs.follow_up(tmp_path / "b", parent, {"kind": "evaluate"}, {})
    assert "summary: headline: damaged: missing" in refusal(lambda: without_loss.summary)


def test_divergence_is_a_field_and_older_failures_are_read_by_their_message(tmp_path):
    with claim(tmp_path) as writer:
        writer.fail("in other words", diverged=True)
        assert Run(tmp_path).diverged
        writer.fail("a user's error: the patience is no longer finite")
        assert not Run(tmp_path).diverged
    for reason, diverged in (("the loss is no longer finite at step 3", True), ("no space left", False)):
        (tmp_path / "failure.json").write_text(json.dumps({"reason": reason}))
        assert Run(tmp_path).diverged == diverged
