"""A ~ means the home folder in every path, on the command line and in files, also where no shell expands it."""

import json
from pathlib import Path

from recipe_text import GOOD
from typer.testing import CliRunner

from actbench.cli.main import app
from actbench.data import cache
from actbench.study import load_study

ACTIVATION = """\
from actbench.activations import Activation
class Mine(Activation):
    def compute(self, x):
        return x
"""
STUDY = """\
name: made
title: Made
experiments:
  - recipe: ~/r.yaml
    axes: {model.activation.name: [gelu, ~/mine.py:Mine]}
    follow_ups:
      - {finetune: glue, seeds: [0], tasks: [rte], data: ~/glue}
"""
FILES = {
    "r.yaml": GOOD,
    "mine.py": ACTIVATION,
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
    for command in (
        ["recipe", "check", "~/r.yaml", "above.yaml"],
        ["recipe", "check", "~/r.yaml", "--set", "model.activation={name: raf, init: ~/c.json:a}"],
        ["recipe", "check", "~/r.yaml", "--set=model.activation.name=~/mine.py:Mine"],
        ["activations", "show", "~/mine.py:Mine"],
        ["activations", "fit", "--target=gelu", "--output=~/new/fit.json"],
        ["runs", "list", "--runs=~/runs"],
    ):
        result = CliRunner().invoke(app, command, catch_exceptions=False)
        assert result.exit_code == 0, (command, result.output)
    monkeypatch.setenv("ACTBENCH_RUNS", "~/runs")
    for command in (["runs", "show", "x"], ["finetune", "probes", "--from", "x"]):
        assert f"no run 'x' in {home}/runs/" in str(CliRunner().invoke(app, command).exception)
    assert not Path("~").exists() and (home / "new/fit.json").exists()
    monkeypatch.delenv("ACTBENCH_CACHE")
    monkeypatch.setenv("XDG_CACHE_HOME", "~/cache")
    assert cache.root() == home / "cache" / "actbench"
    study = load_study(Path("~/study.yaml"))
    assert study.study.experiments[0].follow_ups[0].data == str(home / "glue") and len(study.jobs) == 2
