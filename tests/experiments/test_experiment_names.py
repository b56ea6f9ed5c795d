"""The shipped studies' own activations keep their runs' names, by their released import paths too."""

import csv
from pathlib import Path

import pytest
import torch

from actbench.activations import code_hash, create
from actbench.activations.custom.sources import sources
from actbench.config.placement import short_name
from actbench.study import Changes, load_study
from actbench.training.identity import code_hashes, pretraining_identity, run_name

# The texts of those runs: what to set, and the hash of their tokens. Another machine may have neither text.
BUILT_IN = (), "ca2f91397599808f3769e179f089a8dfb710c0f8ab99b7f1b214a6eca7a9d24f"
BOOKS = ("corpus={source: files, files: [books]}",), "667a4fc0a4f862e88ecfff541f2beb07cfa1be017ceb5d6354c02d59f30b6a36"
# The study `controls` is missing: its disguises were trained before an edit of controls.py that changed their names.
TEXTS = {
    "controls-quiet": BUILT_IN,
    "transfer": BUILT_IN,
    "transfer-quiet": BUILT_IN,
    "formula": BOOKS,
    "formula-muon": BOOKS,
}


@pytest.mark.slow
@pytest.mark.parametrize("study", TEXTS)
def test_a_study_plans_the_runs_that_it_once_trained(study):
    """run_names.csv has those of its first seed."""
    changes, data_hash = TEXTS[study]
    with Path(__file__).with_name("run_names.csv").open(encoding="utf-8") as file:
        rows = [row for row in csv.DictReader(file) if row["study"] == study]
    rates = {float(row["lr"]) for row in rows if row["lr"]}
    published = {row["run"] for row in rows}

    jobs = [job for job in load_study(Path(study), Changes(changes)).jobs if job.recipe.seed == int(rows[0]["seed"])]
    assert any(job.recipe.model.activation.name.startswith("actbench.experiments.") for job in jobs)
    for job in jobs:
        recipes = [job.recipe]
        if job.points:  # one rate was chosen, perhaps beyond the grid
            recipes = [at_rate(job.recipe, rate) for rate in rates]
        code = code_hashes(job.recipe)
        names = {run_name(recipe, pretraining_identity(recipe, data_hash, {}), code) for recipe in recipes}
        assert names & published, names


def at_rate(recipe, rate):
    return recipe.model_copy(update={"optimizer": recipe.optimizer.model_copy(update={"lr": rate})})


@pytest.mark.parametrize(
    "name", ["controls:Disguised", "formulas:square", "found:raf_simple", "found_muon.muon_quadratic"]
)
def test_the_released_path_gives_the_same_run_and_its_copy_loads(name, tmp_path):
    released, current = f"actbench.study.{name}", f"actbench.experiments.{name}"
    assert code_hash(released) == code_hash(current)
    kept = sources(released, {})
    assert kept == sources(current, {})

    copy = tmp_path / kept.main
    copy.write_bytes(kept.copies[kept.main])
    x = torch.linspace(-2, 2, 8)
    assert torch.equal(create(f"{copy}:{short_name(current)}")(x), create(current)(x))
