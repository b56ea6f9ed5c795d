"""Further training does not read its parent's batches again."""

import shutil
from dataclasses import replace

import pytest
import torch

from actbench.analysis.cohorts import cohorts
from actbench.data.tokens.batches import TrainingStream
from actbench.legacy.compat import corrected_faults, folder_of
from actbench.store import Run
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import warm_start_recipe
from support.pretraining import plan_run, train

STEPS, SEQUENCES = 3, 8


@pytest.fixture
def path(tiny_recipe):
    return tiny_recipe("gpt", budget={"steps": STEPS})


def further(path, parent, *changes):
    return plan(warm_start_recipe(path, changes, parent), path.parent / "runs")


def first_tokens(planned, number=0):
    return planned.stream.batch(number)["tokens"]


def test_it_continues_where_its_parent_stopped_however_the_corpus_is_named(path, corpus_file, tmp_path):
    parent = train(path)
    expected = first_tokens(plan_run(path), STEPS)
    assert torch.equal(first_tokens(further(path, parent)), expected)
    moved = shutil.copy(corpus_file, tmp_path / "moved.jsonl")
    smaller = further(path, parent, f"corpus.files=[{moved}]", "batch.sequences=4")
    assert torch.equal(first_tokens(smaller), expected[:4])


@pytest.mark.slow
def test_another_seed_skips_nothing_and_stays_comparable_and_every_ancestor_counts(path):
    parent = train(path)
    same, other = (pretrain(further(path, parent, f"seed={seed}"), resume=False) for seed in (0, 1))
    assert (same.recipe.start.skipped_sequences, other.recipe.start.skipped_sequences) == (STEPS * SEQUENCES, None)
    assert other.recipe.identity()["start"].keys() == {"weights"}, "so it keeps the name that 0.7.0 gave it"
    assert len(cohorts([same, other])) == 1
    assert further(path, same).stream.first == 2 * STEPS * SEQUENCES
    assert further(path, other).stream.first == STEPS * SEQUENCES


@pytest.mark.slow
def test_a_mixture_counts_only_what_this_run_reads(tiny_recipe, corpus_file, write):
    more = write("".join(f"Line {n} of a long book.\n" for n in range(4000)), "more.txt")
    parts = [{"source": "files", "files": [str(file)], "weight": 1} for file in (corpus_file, more)]
    path = tiny_recipe("gpt", budget={"steps": STEPS}, corpus=None)
    path.write_text(path.read_text().replace("corpus: null", f"corpus: {{source: mixture, parts: {parts}}}"))
    child = further(path, train(path))
    assert torch.equal(first_tokens(child), first_tokens(plan_run(path), STEPS))
    assert sum(part["sequences"] for part in child.mixture(STEPS).values()) == STEPS * SEQUENCES


@pytest.mark.slow
def test_a_stored_run_that_repeats_its_parent_resumes_but_is_not_reused(path):
    parent = train(path)
    planned = further(path, parent)
    recipe = warm_start_recipe(path, [], parent)
    folder = folder_of(recipe, planned.folder.parent, planned.tokens, {})
    stream = TrainingStream(planned.stream.sequences, SEQUENCES, seed=0)
    stored = pretrain(replace(planned, recipe=recipe, folder=folder, stream=stream), resume=False)
    assert further(path, parent).folder == planned.folder != stored.folder
    assert corrected_faults(Run(folder)) and not corrected_faults(pretrain(planned, resume=False))

    (folder / "manifest.json").unlink()
    resumed = further(path, parent)
    assert (resumed.folder, resumed.stream.first) == (folder, 0)
