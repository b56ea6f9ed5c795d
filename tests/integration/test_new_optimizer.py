"""An optimiser is one registry entry and one file: CONTRIBUTING.md's example, added to a copy of the package."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from support.paths import ROOT

USE = """
import json, sys
from pathlib import Path
from actbench.cli.main import main
from actbench.config import load_recipe
from actbench.training.runtime.footprint import stored_bytes
from actbench.trial.defaults import resolved
from actbench.trial.request import Trial

for words in ("study plan study.yaml", "study run study.yaml --jobs 1"):
    sys.argv = ["actbench", *words.split()]
    try:
        main()
    except SystemExit as end:
        assert not end.code, words

facts = {"old name": Trial(("relu2",), ("gelu", "swiglu"), minutes=10.0).name}
for mode, options in {"default": {}, "thorough": {"thorough": True}, "ladder": {"ladder": True, "rungs": 3}}.items():
    trial = resolved(Trial(("relu2",), **options), optimizer="lion")
    facts[mode] = [f"{each.name} {each.optimizer.kind} {each.optimizer.lr}" for each in trial.recipes]
facts["bytes"] = stored_bytes(trial.recipes[0])
Path("facts.json").write_text(json.dumps(facts))
"""


@pytest.mark.slow
def test_a_third_optimiser_is_planned_trained_and_reported(tmp_path, tiny_recipe, study_file):
    section = (ROOT / "CONTRIBUTING.md").read_text(encoding="utf-8").partition("### An optimiser")[2]
    entry, file = re.findall(r"```python\n(.*?)```", section, re.DOTALL)[:2]
    package = shutil.copytree(ROOT / "actbench", tmp_path / "source/actbench")
    with (package / "config/optimizers.py").open("a", encoding="utf-8") as registry:
        registry.write(f"\n\n{entry}")
    (package / "training/optimization/lion.py").write_text(file, encoding="utf-8")

    tiny_recipe("gpt", optimizer={"kind": "lion", "lion_betas": [0.8, 0.9]})
    study_file(experiments=[{"recipe": "gpt.yaml", "axes": {"model.activation.name": ["gelu", "relu"]}}])
    environment = {**os.environ, "PYTHONPATH": str(package.parent)}
    done = subprocess.run([sys.executable, "-c", USE], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr

    metrics = next(tmp_path.glob("runs/tiny-gpt-gelu-*/metrics.jsonl")).read_text().splitlines()
    losses = [row["loss"] for row in map(json.loads, metrics) if "loss" in row]
    assert losses[-1] < losses[0] - 0.2
    (page,) = (path.read_text(encoding="utf-8") for path in tmp_path.glob("runs/**/*.html"))
    assert "uses Lion (β = (0.8, 0.9), weight decay" in page and "betas of Lion" in page and "of AdamW" not in page

    assert json.loads((tmp_path / "facts.json").read_text()) == {
        "old name": "try-relu2-86b0b358",
        "default": ["gpt-quiet-lion lion 0.001", "gpt-lasting-lion lion 0.001"],
        "thorough": [
            *(f"gpt-lasting-lion{suffix} lion 0.001" for suffix in ("", "-longer", "-128")),
            "gpt-lasting-lion-adamw adamw 0.001",
        ],
        "ladder": ["gpt-lasting-lion lion 0.001", "ladder-430k-lion lion 0.0005", "fineweb-13m adamw 0.0018"],
        "bytes": 12,
    }
