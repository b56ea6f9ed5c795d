"""Every key of `optimizer` acts on a model of transformers."""

import copy

import pytest
import torch
import transformers
from lightning.pytorch import Trainer
from torch import nn
from torch.utils.data import DataLoader

import actbench
from actbench.config import load_recipe
from actbench.config.schema import ActivationOptimizer, OptimizerSection
from actbench.training import module as module_file
from actbench.training.loop import TrainingModule
from actbench.training.optimization.muon import block_matrices
from actbench.training.optimization.optimizer import plain_adamw
from support.faults import refusal
from support.tiny import write_recipe
from support.trainer import QUIET, as_saved_by_0_5, have_same_weights

pytestmark = pytest.mark.filterwarnings("ignore:::lightning")

SIZES = {"vocab_size": 50, "hidden_size": 16, "num_hidden_layers": 2, "num_attention_heads": 2}
IDS = torch.arange(48).view(4, 12)
MUON = "kind=muon"
# The last change of each row must alter the weights that those before it give.
CHANGES = [
    [MUON],
    [MUON, "muon_lr=0.05"],
    [MUON, "muon_momentum=0.5"],
    ["lr=0.02"],
    ["betas=[0.5, 0.6]"],
    ["eps=0.01"],
    ["eps_before_bias_correction=true"],
    ["weight_decay=0.5"],
    ["clip_norm=0.01"],
    ["activation.lr=0.03"],
    ["activation.lr_multiplier=3"],
    ["activation.weight_decay=0.5"],
    ["activation.schedule=constant"],
    ["activation.frozen=true"],
    ["activation.unfreeze_after=1"],
    ["activation.whiten=true"],
    ["clip_norm=0.01", "activation.clip_apart=true"],
    ["activation_overrides=[{layers: 1, lr: 0.03}]"],
]


def gpt2(**swap):
    model = transformers.GPT2LMHeadModel(transformers.GPT2Config(**SIZES, n_positions=12))
    if swap:
        actbench.swap(model, "raf", **swap)
    return model


@pytest.fixture(scope="module")
def model():
    return gpt2(from_scratch=True)


@pytest.fixture(scope="module")
def trained(tmp_path_factory, corpus_file):
    file = write_recipe(tmp_path_factory.mktemp("own"), corpus_file, "gpt", budget={"steps": 3})

    def train(model, *changes, ckpt_path=None, **arguments):
        recipe = load_recipe(file, [f"optimizer.{change}" for change in changes])
        module = TrainingModule(copy.deepcopy(model), recipe, lambda model, ids: model(ids, labels=ids).loss)
        Trainer(**QUIET | arguments).fit(module, DataLoader([IDS], batch_size=None), ckpt_path=ckpt_path)
        return module

    return train


@pytest.mark.slow
def test_every_key_changes_the_training(trained, model):
    keys = {*OptimizerSection.model_fields, *(f"activation.{key}" for key in ActivationOptimizer.model_fields)}
    assert {row[-1].partition("=")[0] for row in CHANGES} == keys - {"activation"}
    modules = {(): trained(model)}
    assert have_same_weights(trained(model), modules[()])
    for *earlier, change in CHANGES:
        modules[*earlier, change] = trained(model, *earlier, change)
        assert not have_same_weights(modules[*earlier, change], modules[tuple(earlier)]), change


@pytest.mark.slow
@pytest.mark.parametrize("swap", [{"from_scratch": True}, {"sample": IDS, "where": "*.1.mlp.act"}])
def test_the_coefficients_of_a_frozen_layer_alone_stay(trained, swap):
    model = gpt2(**swap)
    after = dict(trained(model, "activation_overrides=[{layers: 1, frozen: true}]").model.named_parameters())
    for name, before in model.named_parameters():
        assert torch.equal(after[name], before) == (".1.mlp.act." in name), name


def test_coefficients_that_the_recipe_freezes_get_no_warning(trained, model, recwarn):
    trained(model, "activation.frozen=true")
    assert not [warning for warning in recwarn if "are frozen" in str(warning.message)]


def test_muon_takes_the_layers_matrices_but_no_embedding_head_or_router(model):
    def names(model):
        matrices = block_matrices(model)
        return [name for name, weight in model.named_parameters() if weight in matrices]

    parts = ("attn.c_attn", "attn.c_proj", "mlp.c_fc", "mlp.c_proj")
    assert names(model) == [f"transformer.h.{layer}.{part}.weight" for layer in (0, 1) for part in parts]
    config = transformers.MixtralConfig(**SIZES, intermediate_size=8, num_key_value_heads=2, num_local_experts=2)
    of_mixtral = names(transformers.MixtralForCausalLM(config))
    assert all("self_attn" in name or "experts" in name for name in of_mixtral) and "experts" in of_mixtral[-1]


def test_keys_that_cannot_reach_their_parameters_are_refused(trained):
    assert refusal(trained, nn.Linear(4, 4), MUON).startswith("optimizer.kind")
    model = gpt2()
    assert trained(model, "activation.frozen=true").global_step == 3, "a fixed activation has nothing to freeze"
    model.transformer.h[1].mlp.act = nn.PReLU()
    assert "h.1.mlp.act.weight" in refusal(trained, model, "activation.frozen=true")
    assert refusal(trained, nn.Linear(4, 4, dtype=torch.cfloat)).startswith("weight is complex")


def test_a_training_that_0_5_began_goes_on_with_its_groups(trained, model, tmp_path, monkeypatch, capsys):
    path = tmp_path / "old.ckpt"
    with monkeypatch.context() as patch:
        patch.setattr("actbench.training.module.make_optimizer", lambda *given: plain_adamw(*given[:2]))
        expected = trained(model, MUON)
        trained(model, MUON, max_steps=1).trainer.save_checkpoint(path)
    as_saved_by_0_5(path)
    torch.testing.assert_close(trained(model, MUON, ckpt_path=path).state_dict(), expected.state_dict())
    assert "began with plain AdamW" in capsys.readouterr().err


def test_coefficients_that_are_swapped_in_between_two_fits_are_clipped_too(trained):
    module = trained(gpt2(), "clip_norm=1e-20", "eps=1")  # so that a clipped gradient moves nothing
    actbench.swap(module.model, "prelu", from_scratch=True)
    activation = module.model.transformer.h[0].mlp.act
    before = copy.deepcopy(activation.state_dict())
    Trainer(**QUIET).fit(module, DataLoader([IDS], batch_size=None))
    torch.testing.assert_close(activation.state_dict(), before, rtol=0, atol=1e-12)


def test_coefficients_that_one_fit_froze_learn_in_the_next(trained, model):
    thawed = trained(model, "activation.frozen=true").model
    after = trained(thawed).model
    assert not have_same_weights(after.transformer.h[0].mlp.act, thawed.transformer.h[0].mlp.act)


def test_coefficients_learn_after_a_refusal(trained, model):
    module, loader = trained(model, "activation.unfreeze_after=1"), DataLoader([IDS], batch_size=None)
    assert "make a new Trainer" in refusal(module.trainer.fit, module, loader)
    before = copy.deepcopy(module.model)
    Trainer(**QUIET).fit(module, loader)
    assert not have_same_weights(module.model.transformer.h[0].mlp.act, before.transformer.h[0].mlp.act)


def test_a_trainer_refuses_the_module_that_lacks_its_hooks(tiny_recipe):
    plain = module_file.RecipeModule(nn.Linear(2, 2), load_recipe(tiny_recipe()))
    with pytest.raises(TypeError, match=r"use actbench\.training\.loop\.TrainingModule"):
        Trainer(max_steps=1, **QUIET).fit(plain, DataLoader([0]))
