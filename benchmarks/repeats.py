"""Checks whether repeated training data changes a verdict. Trains the runs of docs/results/record/repeats-runs.csv.

    python benchmarks/repeats.py runs
    python scripts/collect.py runs docs/results/record/repeats-runs.csv

This script trains the long runs of `try` on a quarter of the built-in corpus. The tokenizer, validation documents and
seeds are the same as in the study transfer-lasting. The recorded runs trained for 3.2 epochs of Python's documentation,
against 0.8 epochs in that study.

Stated before the runs: repeating the data is harmful if it changes the loss difference between RAF and GELU, or between
PolyNorm and GELU. Each change is tested with runs paired by seed, and corrected for these two comparisons. RAF and
PolyNorm were chosen because they are learnable, and so have the most capacity to memorise.
"""

import sys
from pathlib import Path

import yaml

from actbench.config import load_recipe
from actbench.data.tokens.packing import prepare_recipe
from actbench.study import open_study, run_study
from actbench.study.launchers.local import LocalLauncher

RECIPE = "femto/gpt-lasting"
BLOCK = 1024  # tokens; every fourth block is kept, because the corpus is sorted by year
AXES = {"seed": [600, 601, 602, 603, 604, 605], "model.activation.name": ["gelu", "raf", "poly_norm"]}


def write_quarter(folder: Path) -> dict[str, list[object]]:
    """Writes the token files, and returns the study axes that point a recipe to them."""
    data, _ = prepare_recipe(load_recipe(RECIPE))
    folder.mkdir(parents=True, exist_ok=True)
    blocks = data.train[: len(data.train) // BLOCK * BLOCK].reshape(-1, BLOCK)
    blocks[::4].tofile(folder / "train.bin")
    data.validation.tofile(folder / "val.bin")
    corpus = {"source": "files", "files": [str(folder / "train.bin"), str(folder / "val.bin")]}
    return {"corpus": [corpus], "tokenizer.file": [str(data.tokenizer_file)]}


def train(runs: Path) -> None:
    axes = {"name": ["gpt-repeating"], **AXES, **write_quarter(runs / "quarter")}
    study = {"name": "repeats", "title": "repeats", "experiments": [{"recipe": RECIPE, "axes": axes}]}
    file = runs / "repeats.yaml"
    file.write_text(yaml.safe_dump(study))
    graph = open_study(file, runs)
    run_study(graph, LocalLauncher(runs, graph.folder, jobs=2))


if __name__ == "__main__":
    train(Path(sys.argv[1]))
