"""A ~ means the home folder in every path, also where no shell expands it; an unusable home is reported."""

import json
from pathlib import Path

import pytest

from actbench.cli.main import main
from actbench.data import cache
from actbench.store import find_run
from actbench.study import load_study
from support.commands import command
from support.recipe_text import GOOD

STUDY = """\
name: made
title: Made
experiments:
  - recipe: ~/r.yaml
    axes: {model.activation.name: [gelu, ~/mine.py:mine]}
    follow_ups:
      - {finetune: glue, seeds: [0], tasks: [rte], data: ~/glue}
"""
FILES = {
    "r.yaml": GOOD,
    "mine.py": "def mine(x): return x",
    "c.json": json.dumps({"models": {"a": [{"num": [0, 1], "den": [1]}]}}),
    "study.yaml": STUDY,
    "glue/README": "",
    "runs/README": "",
}


def test_a_path_may_begin_at_home(tmp_path, monkeypatch):
    home, here = tmp_path / "home", tmp_path / "here"
    for name, text in FILES.items():
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(text, encoding="utf-8")
    here.mkdir()
    monkeypatch.chdir(here)
    monkeypatch.setenv("HOME", str(home))
    Path("above.yaml").write_text("extends: ~/r.yaml\n", encoding="utf-8")
    command("recipe", "check", "~/r.yaml", "above.yaml")
    command("recipe", "check", "~/r.yaml", "--set", "model.activation={name: raf, init: ~/c.json:a}")
    command("recipe", "check", "~/r.yaml", "--set=model.activation.name=~/mine.py:mine")
    command("activations", "show", "~/mine.py:mine")
    command("activations", "fit", "--target=gelu", "--output=~/new/fit.json")
    command("runs", "list", "--runs=~/runs")
    monkeypatch.setenv("ACTBENCH_RUNS", "~/runs")
    for words in (["runs", "show", "x"], ["finetune", "probes", "--from", "x"]):
        assert f"no run 'x' in {home}/runs/" in command(*words, check=2).stderr
    assert not Path("~").exists() and (home / "new/fit.json").exists()
    monkeypatch.delenv("ACTBENCH_CACHE")
    monkeypatch.setenv("XDG_CACHE_HOME", "~/cache")
    assert cache.root() == home / "cache" / "actbench"
    study = load_study(Path("~/study.yaml"))
    assert study.study.experiments[0].follow_ups[0].data == str(home / "glue") and len(study.jobs) == 2


def test_a_home_that_cannot_be_used_is_told_with_the_variable_that_moves_the_cache(actbench, tiny_recipe, monkeypatch):
    """A name that is too long fails as a closed folder does, for root too."""
    for variable, value in (("HOME", "/" + "x" * 300), ("ACTBENCH_CACHE", ""), ("XDG_CACHE_HOME", "")):
        monkeypatch.setenv(variable, value)
    done = actbench("pretrain", "-r", tiny_recipe(), "--dry-run", check=1)
    assert "cannot write the cache" in done.stderr and "set ACTBENCH_CACHE" in done.stderr


def test_a_user_without_a_home_is_told_so(monkeypatch, capsys):
    for variable in ("HOME", "ACTBENCH_CACHE", "XDG_CACHE_HOME"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setattr("pwd.getpwuid", {}.__getitem__)
    monkeypatch.setattr("sys.argv", ["actbench", "data", "list"])
    with pytest.raises(SystemExit, match="2"):
        main()
    assert "you have no home folder (set HOME, or ACTBENCH_CACHE" in capsys.readouterr().err


def test_a_runs_folder_may_begin_at_home_in_python(decoder, monkeypatch):
    monkeypatch.setenv("HOME", str(decoder.folder.parent))
    assert find_run(f"~/{decoder.id}", Path("runs")) == decoder
