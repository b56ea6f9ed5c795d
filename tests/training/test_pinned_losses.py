"""A recipe trains to the losses of release 0.5.0. Finished runs are reused by name, so new ones must agree with them.

The tolerance is for the rounding of other processors, and of compiled code.
"""

import random
from pathlib import Path

import pytest

from actbench.config import load_recipe
from actbench.data.tasks.base import Example, TaskData
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from support.toy_finetuning import SCORES, finetuned

TOLERANCE = 5e-5
# The training loss of each step, and then the validation loss.
PRETRAINING = {
    "nano/bert-pairs raf": [4.510237, 3.875613, 3.543403, 3.437095, 3.372403],
    "femto/bert-local gelu": [4.741471, 4.161203, 3.866649, 3.656617, 3.657268],
    "femto/gpt-long poly_norm": [6.106366, 5.388994, 4.65873, 4.375477, 4.300042],
    "femto/gpt-quiet poly_relu": [6.00635, 5.230354, 4.145118, 3.651195, 3.494784],
    "femto/moe swiglu": [6.00635, 5.194212, 4.511779, 4.208228, 4.098086],
}
FINETUNING = [1.362088, 1.323478]  # of nano/bert-pairs, by epoch


def trained(case, corpus_file, runs, *changes):
    name, activation = case.split()
    briefly = ["budget.steps=4", "logging.every_steps=1", "validation.sequences=64"]
    on_cpu = ["hardware.device=cpu", "hardware.precision=fp32"]
    text = f"corpus={{source: files, files: [{corpus_file}]}}"
    recipe = load_recipe(Path(name), [f"model.activation.name={activation}", text, *briefly, *on_cpu, *changes])
    return pretrain(plan(recipe, runs), resume=False)


def losses(run):
    return [row["loss"] for row in run.metrics() if "loss" in row]


def pairs_of_texts():
    """Pairs of unequal lengths, each scored by how many words its two texts share."""
    draw = random.Random(0)
    words = ["river", "stone", "house", "wind", "child", "sees", "holds", "finds"]
    examples = []
    for number in range(80):
        first, second = draw.choices(words, k=2 + number % 5), draw.choices(words, k=2 + number % 7)
        examples.append(Example(" ".join(first), " ".join(second), float(len(set(first) & set(second)))))
    splits = {name: {"examples_sha256": name} for name in ("train", "dev")}
    return TaskData(SCORES, examples[:-20], {"dev": examples[-20:]}, {"splits": splits})


@pytest.mark.parametrize("case", PRETRAINING)
def test_pretraining(case, corpus_file, tmp_path):
    assert losses(trained(case, corpus_file, tmp_path)) == pytest.approx(PRETRAINING[case], abs=TOLERANCE)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("case", ["femto/bert-local gelu", "femto/moe swiglu"])
def test_compiled_pretraining(case, corpus_file, tmp_path):
    run = trained(case, corpus_file, tmp_path, "hardware.compile=always")
    assert run.info["hardware"]["compiled"]
    assert losses(run) == pytest.approx(PRETRAINING[case], abs=TOLERANCE)


def test_finetuning_on_pairs_of_texts(corpus_file, tmp_path):
    parent = trained("nano/bert-pairs raf", corpus_file, tmp_path)
    run = finetuned(parent, tmp_path, data=pairs_of_texts(), epochs=2, lr=1e-3)
    assert losses(run) == pytest.approx(FINETUNING, abs=TOLERANCE)
