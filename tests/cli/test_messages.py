"""Messages are short, give a hint and reach every terminal and file, and no name in them steers a terminal."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from actbench.cli.output import readable
from actbench.errors import BadInput, Problem, unknown_name_hint
from support import fake_runs


def test_a_hint_names_the_nearest_word():
    for word, known, hint in (
        ("Gelu", ["relu", "gelu"], "did you mean 'gelu'?"),
        ("raf", ["RAF", "ref"], "did you mean 'RAF'?"),
        ("x", ["relu", "gelu"], "known: gelu, relu"),
        ("x", [f"name{number}" for number in range(500)], ""),
        ("x" * 1_000_000, ["x" * 1_000_001] * 1000, ""),
    ):
        assert unknown_name_hint(word, known) == hint


def test_seconds_are_shown_to_a_tenth_unless_they_are_less():
    assert [readable("seconds", value) for value in (1234.567, 0.126, 0.044)] == ["1,234.6", "0.1", "0.0440"]


def test_a_message_repeats_no_long_text():
    problem = Problem("not a number: " + "x" * 1_000_000 + " here", "--set a=" + "x" * 1_000_000, "a" * 5000)
    assert len(str(problem)) < 4000 and str(problem).endswith("x here")
    assert str(BadInput([problem] * 5000)).endswith("\nand 4,900 more problems")


NAME = "−é\x1b]0;title\x07\x9b2J"


@pytest.mark.slow
@pytest.mark.parametrize(("encoding", "shown_as"), [("utf-8", "−é�]0;title��2J"), ("ascii", "-??]0;title??2J")])
def test_a_name_is_shown_in_every_encoding_and_steers_no_terminal(installed, tmp_path, encoding, shown_as):
    run = fake_runs.pretrain(tmp_path / "runs", name=NAME)
    assert shown_as in installed("runs", "show", run.id, check=0, PYTHONIOENCODING=encoding).stdout
    assert shown_as in installed("runs", "show", f"no{NAME}", check=2, PYTHONIOENCODING=encoding).stderr
    (listed,) = json.loads(installed("runs", "list", "--json", check=0, PYTHONIOENCODING=encoding).stdout)["runs"]
    assert listed["run"] == run.id


needs_full_device = pytest.mark.skipif(not Path("/dev/full").exists(), reason="no /dev/full, as on macOS")


@needs_full_device
def test_a_full_disk_is_told(tmp_path):
    with Path("/dev/full").open("w") as full:
        command = [sys.executable, "-m", "actbench", "runs", "list", "--runs", str(tmp_path)]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, "error: cannot write any more: No space left on device\n")


@needs_full_device
def test_messages_that_cannot_be_written_change_no_exit_code(tmp_path):
    with Path("/dev/full").open("w") as full:
        command = [sys.executable, "-m", "actbench", "runs", "show", "none"]
        assert subprocess.run(command, cwd=tmp_path, stderr=full, check=False).returncode == 2
