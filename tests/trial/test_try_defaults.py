"""Which decoder `actbench try` trains, and what a trial is called."""

import shlex
import shutil
from pathlib import Path

import pytest

from actbench import try_activations
from actbench.config import load_recipe
from actbench.config.optimizers import OPTIMIZERS
from actbench.config.shipped import FOLDER
from actbench.study import load_study
from actbench.trial.machine import Machine
from actbench.trial.run import plan_trial
from actbench.trial.settings import LONG_RECIPES, SHORT_RECIPES
from support.commands import command
from support.faults import refusal


@pytest.fixture
def asked(monkeypatch, tmp_path):
    """Returns the trial that a command asks for."""

    def stop(request, *_):
        raise LookupError(request)

    def trial_of(*words):
        with pytest.raises(LookupError) as caught:
            command("try", "relu2", *words)
        return caught.value.args[0]

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("actbench.trial.run.plan_trial", stop)
    return trial_of


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "recipe", "minutes"),
    [
        ("", "femto/gpt-quiet", None),
        ("--minutes 30", "femto/gpt-quiet", 30),
        ("--thorough", "femto/gpt-lasting", None),
        ("--thorough --optimizer adamw", "femto/gpt-lasting-adamw", None),
        ("--thorough --optimizer muon --steps 900", "femto/gpt-quiet", None),
        ("--optimizer AdamW", "femto/gpt-quiet-adamw", None),
        ("--optimizer muon --steps 900", "femto/gpt-quiet", None),
        ("--set optimizer.kind=adamw", "femto/gpt-quiet-adamw", None),
        ("--steps 900", "femto/gpt-quiet", None),
        ("--set budget.steps=900", "femto/gpt-quiet", None),
        ("--steps 900 --thorough", "femto/gpt-quiet", None),
        ("--set model.layout=gpt2", "femto/gpt", None),
    ],
)
def test_the_options_choose_the_decoder(asked, words, recipe, minutes):
    trial = asked(*words.split())
    assert (trial.recipe, trial.minutes) == (Path(recipe), minutes)


def test_both_optimisers_train_one_model(asked):
    muon, adamw = (asked("--optimizer", kind).recipes[0] for kind in ("muon", "adamw"))
    assert (muon.optimizer.kind, adamw.optimizer.kind) == ("muon", "adamw")
    assert muon.model_copy(update={"name": adamw.name, "optimizer": adamw.optimizer}) == adamw
    assert "adamw" in refusal(try_activations, "relu", optimizer="adam")
    assert "--set optimizer.kind=muon" in refusal(try_activations, "relu", optimizer="muon", recipe="nano/gpt")


@pytest.mark.slow
def test_the_printed_command_names_its_recipe_and_steps_set_the_validations(asked):
    for request in (asked(), asked("--recipe", "nano/gpt"), asked("--optimizer", "muon", "--steps", 900)):
        assert asked(*shlex.split(request.command)[3:]) == request
    (recipe,) = asked("--recipe", "nano/gpt", "--steps", 310).recipes
    assert (recipe.name, recipe.validation.every_steps) == ("gpt-nano-try", 25)
    assert asked("--steps", 310, "--set", "validation.every_steps=7").recipes[0].validation.every_steps == 7


@pytest.mark.slow
def test_a_thorough_trial_trains_between_the_rates_of_its_grid(asked):
    _, file = plan_trial(asked("--thorough", "--against", "gelu", "--seeds", 2), Machine(Path("runs")))
    assert {job.interpolate_grid for job in load_study(file).jobs} == {True}


@pytest.mark.slow
def test_only_a_command_without_a_length_or_a_recipe_gets_both_lengths(asked):
    for words in ("", "--optimizer adamw", "--set seed=6", "--set name=mine"):
        trial = asked(*words.split())
        assert [recipe.total_steps for recipe in trial.recipes] == [400, 2800] and trial.margin == 0.005
        assert trial.recipes[0].name != trial.recipes[1].name
    for words in ("--recipe femto/gpt-quiet", "--optimizer muon --steps 400", "--minutes 5"):
        trial = asked(*words.split())
        assert [recipe.total_steps for recipe in trial.recipes] == [400] and trial.margin == 0.005


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "name"),
    [
        ("", "2511ec25"),
        ("--quick", "0d535e84"),
        ("--optimizer adamw", "1c8a0fe2"),
        ("--set seed=6", "e196de32"),
        ("--minutes 30", "da363da6"),
        ("--optimizer muon --steps 900", "5c6b5b76"),
        ("--sizes 2", "4139fc75"),
        ("--recipe femto/gpt-lasting", "1e8fc30d"),
        ("--recipe nano/bert --seeds 8", "1f2500e9"),
        ("--thorough --recipe femto/gpt-lasting", "d0da14c5"),
        ("--thorough --recipe femto/gpt-quiet", "54b9a228"),
        ("--thorough", "d0da14c5"),
        ("--ladder", "488b6e36"),
        ("--ladder --rungs 3 --optimizer adamw", "f8c10969"),
    ],
)
def test_a_command_keeps_its_trials_name_so_that_it_resumes(asked, words, name):
    assert asked(*words.split()).name == f"try-relu2-{name}"


@pytest.mark.slow
def test_a_recipe_means_the_same_however_it_is_named(asked):
    shutil.copytree(FOLDER, "copies")
    for file in (FOLDER / "femto/gpt-lasting.yaml", "copies/femto/gpt-lasting.yaml"):
        for mode in ([], ["--ladder"], ["--thorough"], ["--steps", 900]):
            assert asked("--recipe", file, *mode) == asked("--recipe", "femto/gpt-lasting", *mode)


def test_every_optimiser_has_a_short_and_a_long_decoder():
    for kind in OPTIMIZERS:
        assert load_recipe(SHORT_RECIPES[kind]).optimizer.kind == load_recipe(LONG_RECIPES[kind]).optimizer.kind == kind
