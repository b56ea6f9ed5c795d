"""Times a compiled training step with each activation of the study `gates`, relative to a step with SwiGLU.

    python benchmarks/gates.py docs/results/record/gates-steps.csv

Each activation is trained as in that study, on one thread and in its own process. The timings are interleaved.
"""

import json
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import pandas as pd
import torch

from actbench.analysis.labels import activation_label
from actbench.bench.harness import PROCESS_WARM_UP, CostRatios, take_turns_in_processes
from actbench.config import load_recipe
from actbench.config.reading.resolve import read_chain
from actbench.store import environment

ROUNDS, STEPS = 30, 10  # STEPS is per activation and round


def main(table: Path) -> None:
    torch.set_num_threads(1)
    experiment = read_chain(Path("gates")).data["experiments"][0]
    changes = ["hardware.compile=always", f"budget.steps={PROCESS_WARM_UP + ROUNDS * STEPS + 1}"]
    recipes = [
        load_recipe("femto/gpt-lasting", [*changes, f"model.activation={json.dumps(activation)}"])
        for activation in experiment["axes"]["model.activation"]
    ]
    with TemporaryDirectory() as runs:
        sides = [("actbench.bench.sides:pretrain", {"folder": Path(runs), "recipe": recipe}) for recipe in recipes]
        measured = take_turns_in_processes(*sides, rounds=ROUNDS, steps=STEPS)

    rows = []
    for recipe, side in zip(recipes, measured, strict=True):
        cost = CostRatios(baseline=measured[0], candidate=side)
        rows.append(
            {
                "activation": activation_label(recipe.model),
                "milliseconds": 1000 * median(side.seconds) / STEPS,
                "time_ratio": cost.time_ratio,
                "first_quartile": cost.time_quartiles[0],
                "third_quartile": cost.time_quartiles[1],
                "processor": environment()["processor"],
            }
        )
    pd.DataFrame(rows).to_csv(table, index=False, float_format="%.4g")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
