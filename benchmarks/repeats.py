"""Does repeated text change a verdict? Trains the runs of docs/results/record/repeats-runs.csv.

    python benchmarks/repeats.py runs
    python scripts/collect.py runs docs/results/record/repeats-runs.csv

The long runs of `try` train on a quarter of the built-in text. They then make 3.2 passes, as its longest setting does
over the whole. Tokenizer, held-out documents and seeds are those of the study transfer-lasting, which makes 0.8 passes.

Stated before the runs: repeating does harm if it changes the difference of RAF or of PolyNorm to GELU. Each change is
paired by seed, and corrected for the two. These two functions learn, so they have the most means to memorise.
"""

import sys
from pathlib import Path

import yaml

from actbench.config import load_recipe
from actbench.data.tokens.packing import prepare_recipe
from actbench.study import open_study, run_study
from actbench.study.launchers.local import LocalLauncher

RECIPE = "femto/gpt-lasting"
BLOCK = 1024  # tokens; every fourth block is kept, because the text is sorted by package
AXES = {"seed": [600, 601, 602, 603, 604, 605], "model.activation.name": ["gelu", "raf", "poly_norm"]}


def write_quarter(folder: Path) -> dict[str, list[object]]:
    """Writes the token files, and returns the axes that make a recipe read them."""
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
