"""The recipes and studies that say they follow RAFT have the settings of its released code, UKPLab/2022-RAFT."""

from pathlib import Path

import pytest

from actbench.config import load_recipe
from actbench.config.finetuning import trained_kinds
from actbench.config.placement import placement
from actbench.study import Changes, load_study
from support.paths import ROOT

RAFT = ROOT / "recipes" / "raft"
STUDIES = [
    *sorted(path for path in RAFT.rglob("*.yaml") if not path.name.startswith("pretrain-")),
    *(RAFT.parent / "studies" / "record" / f"{name}.yaml" for name in ("raft", "raft-text", "raft-text-two-cores")),
]


def jobs(path):
    """Loading only checks that the test sets of a transfer protocol exist, so any file will do."""
    data = {"snli": __file__, "triviaqa": __file__} if path.name == "transfer.yaml" else {}
    return load_study(path, Changes(data=data)).jobs


def check_pretraining(recipe):
    """scripts/pretrain/academicbert-rational.sh, and the default of rational_weight_decay in args.py."""
    coefficients = recipe.optimizer.activation
    assert recipe.optimizer.clip_norm is None
    assert (coefficients.lr, coefficients.schedule, coefficients.weight_decay) == (5e-3, "constant", 0.1)
    pooler = "raf" if recipe.model.activation.name == "raf" else "tanh"
    assert placement(recipe.model)["pooler"].name == pooler


def check_finetuning(follow_up):
    """run_glue.py keeps the eps of its AdamW, and run_squad.py passes another. Both decay the coefficients and clip."""
    settings = follow_up.settings
    assert settings.eps == (1e-8 if follow_up.finetune == "squad" else 1e-6)
    assert settings.eps_before_bias_correction
    assert (settings.clip_norm, settings.weight_decay) == (1.0, 0.1)
    if "activation" in trained_kinds(settings.tune):
        assert settings.activation_weight_decay == 0.1


@pytest.mark.parametrize("path", STUDIES, ids=lambda path: f"{path.parent.name}/{path.name}")
def test_a_study_of_raft_trains_as_the_released_code_does(path):
    for job in jobs(path):
        check_pretraining(job.recipe)
        for follow_up in job.follow_ups:
            check_finetuning(follow_up)


@pytest.mark.parametrize(("size", "functions"), [("paper", 13), ("nano", 4)])
def test_the_parameter_efficient_grids_have_the_released_scripts_settings(size, functions):
    """scripts/finetune/bitfit/*-lr*.sh, the runs with 100 examples."""
    job = jobs(RAFT / size / "parameter-efficient.yaml")[-1]
    assert len(placement(job.recipe.model)) == functions
    tried = set()
    for follow_up in job.follow_ups:
        for point in follow_up.grid.points(follow_up.settings, coefficients_learn=True):
            tried.add((point.tune, point.lr, point.activation_lr, point.epochs, point.patience))
    assert ("bitfit", 5e-3, None, 20, 20) in tried
    assert ("activation", 5e-3, 1e-3, 30, 20) in tried
    assert (f"random-bias:{9 * functions}", 1e-2, None, 30, 20) in tried


def test_the_general_nano_bert_does_not_take_on_rafts_ways():
    """Other studies and `try` extend it, and find their stored runs by these settings."""
    optimizer = load_recipe(Path("nano/bert")).optimizer
    assert (optimizer.clip_norm, optimizer.activation.weight_decay) == (1.0, None)
