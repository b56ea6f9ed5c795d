"""A recipe's settings for training from scratch do not reach a trained model, unless the user chooses them."""

import shutil
from pathlib import Path

import pytest

from actbench.store import Run
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.warm_start import warm_start_recipe
from support.checkpoints import RAF, imported, reference, save
from support.faults import refusal
from support.pretraining import train

PAIRS = Path("nano/bert-pairs")  # its learning rates: 5e-3, also for coefficients, and 1e-3 in fine-tuning


@pytest.fixture(scope="module")
def published(tmp_path_factory):
    return imported(save(reference(), tmp_path_factory.mktemp("hub") / "model"))


def learning_rates(recipe):
    return recipe.optimizer.lr, recipe.optimizer.activation.lr, recipe.finetuning.lr


def test_a_published_model_gets_none_of_a_shipped_recipes_learning_rates(published, tiny_recipe, write):
    recipe = warm_start_recipe(PAIRS, [RAF], published)
    assert learning_rates(recipe) == (5e-5, 1e-3, None) and recipe.finetuning == published.recipe.finetuning
    assert recipe.optimizer.activation.whiten and recipe.optimizer.activation.clip_apart
    extending = write("extends: nano/bert-pairs\nbudget: {steps: 5}\n", "mine.yaml")
    assert learning_rates(warm_start_recipe(extending, [RAF], published)) == (5e-5, 1e-3, None)
    assert warm_start_recipe(tiny_recipe(), [], published).optimizer.lr == 5e-5  # not the key's default either


def test_learning_rates_that_the_user_chooses_are_kept(published, tiny_recipe, write):
    changes = ["optimizer.lr=5e-3", "optimizer.activation={lr: 5e-3, whiten: false}", "finetuning.lr=1e-3"]
    recipe = warm_start_recipe(PAIRS, [RAF, *changes], published)
    assert learning_rates(recipe) == (5e-3, 5e-3, 1e-3) and not recipe.optimizer.activation.whiten
    own = "extends: nano/bert-pairs\noptimizer: {lr: 2e-3, activation: {lr: 4e-3}}\nfinetuning: {lr: 6e-4}\n"
    assert learning_rates(warm_start_recipe(write(own, "mine.yaml"), [RAF], published)) == (2e-3, 4e-3, 6e-4)
    low = tiny_recipe(optimizer={"lr": 2e-4, "activation": {"lr": 5e-4}}, finetuning={"lr": 1e-4})
    assert learning_rates(warm_start_recipe(low, [RAF], published)) == (2e-4, 5e-4, 1e-4)


@pytest.mark.parametrize(
    ("sections", "remedy"),
    [
        ({"optimizer": {"lr": 3e-3}}, "optimizer.lr=5e-05"),
        ({"optimizer": {"kind": "muon", "muon_lr": 0.02}}, "optimizer.muon_lr=null"),
        ({"finetuning": {"lr": 1e-3}}, "finetuning.lr=null"),
        ({"optimizer": {"activation": {"lr": 5e-3}}}, "optimizer.activation.lr=0.001"),
        ({"optimizer": {"activation": {"whiten": False}}}, "optimizer.activation.whiten=true"),
        (
            {"optimizer": {"activation_overrides": [{"layers": 0, "lr": 5e-3}]}},
            "optimizer.activation_overrides.0.lr=0.001",
        ),
    ],
)
def test_what_the_user_has_written_for_another_model_is_refused_with_a_remedy(published, tiny_recipe, sections, remedy):
    path = tiny_recipe(**sections)
    assert f"--set {remedy}" in refusal(warm_start_recipe, path, [RAF], published)
    assert warm_start_recipe(path, [RAF, remedy], published).optimizer.lr == 5e-5


def test_a_model_trained_from_scratch_keeps_the_recipes_learning_rate_and_its_own_finetuning(tiny_recipe):
    small = train(tiny_recipe(budget={"steps": 1}, finetuning={"lr": 2e-3, "center_scores": True}))
    assert learning_rates(warm_start_recipe(PAIRS, [], small)) == (5e-3, 5e-3, 2e-3)
    assert learning_rates(warm_start_recipe(PAIRS, [RAF], small)) == (5e-3, 1e-3, 2e-3)
    assert warm_start_recipe(tiny_recipe(), [], small).finetuning == small.recipe.finetuning
    assert warm_start_recipe(tiny_recipe(finetuning={"lr": 4e-3}), [], small).finetuning.lr == 4e-3


def test_a_model_stays_published_through_further_training(published, tiny_recipe, tmp_path):
    path = tiny_recipe(budget={"steps": 1})
    parent = Run(shutil.copytree(published.folder, tmp_path / "runs" / published.id))
    child = pretrain(plan(warm_start_recipe(path, [], parent), tmp_path / "runs"), resume=False)
    assert warm_start_recipe(PAIRS, [], child).optimizer.lr == 5e-5
    shutil.rmtree(parent.folder)
    assert warm_start_recipe(PAIRS, [], child).optimizer.lr == 5e-5
