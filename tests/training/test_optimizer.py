"""How activations' coefficients learn: what the recipe says slot by slot, and AdamW's groups that follow from it."""

import pytest
import torch

from actbench.activations import create
from actbench.config import load_recipe
from actbench.config.model import ActivationOverride
from actbench.config.placement import coefficient_settings, slot_names
from actbench.config.schema import ActivationOptimizer, OptimizerSection, ScheduleSection
from actbench.nn.bert import BertClassifier
from actbench.nn.build import activation_slots, build
from actbench.nn.heads import Classifier
from actbench.training.optimization.any_model import activations_of
from actbench.training.optimization.optimizer import make_optimizer, set_eps, set_learning_rates, unfreeze
from support.faults import refusal
from support.model_sections import LENGTH, VOCABULARY, act, bert_section, ids
from support.pretraining import plan_run
from support.recipe_text import GOOD


def recipe(write, base, *overrides):
    lines = "".join(f"    - {override}\n" for override in overrides) or "    []\n"
    return load_recipe(write(f"{GOOD}  activation: {base}\n  activation_overrides:\n{lines}"))


def settings(write, base, *overrides):
    return coefficient_settings(recipe(write, base, *overrides).optimizer, slot_names("bert", 2))


def test_an_override_changes_what_it_names_and_the_last_one_wins(write):
    overrides = "{layers: 0-1, lr: 0.1, weight_decay: 0.2}", "{layers: 1, lr: 0.3}"
    by_slot = settings(write, "{schedule: constant}", *overrides)
    assert by_slot["pooler"] == ActivationOptimizer(schedule="constant")
    assert by_slot["layers.0"] == ActivationOptimizer(schedule="constant", lr=0.1, weight_decay=0.2)
    assert by_slot["layers.1"] == ActivationOptimizer(schedule="constant", lr=0.3, weight_decay=0.2)
    same = recipe(write, "{lr: 0.1}", "{layers: 0-1, lr: 0.2}").identity()
    assert same == recipe(write, "{lr: 0.2}", "{slot: pooler, lr: 0.1}").identity()
    assert same != recipe(write, "{lr: 0.2}").identity()


def test_an_override_replaces_the_alternative_that_it_excludes(write):
    for base, override, expected in (
        ("lr: 0.1", "lr_multiplier: 2.0", ActivationOptimizer(lr_multiplier=2.0)),
        ("lr_multiplier: 2.0", "lr: 0.1", ActivationOptimizer(lr=0.1)),
        ("lr: 0.1", "lr: null", ActivationOptimizer()),
        ("unfreeze_after: 5", "frozen: true", ActivationOptimizer(frozen=True)),
        ("frozen: true", "unfreeze_after: 5", ActivationOptimizer(unfreeze_after=5)),
        ("frozen: true", "frozen: false", ActivationOptimizer()),
    ):
        assert settings(write, f"{{{base}}}", f"{{slot: pooler, {override}}}")["pooler"] == expected


def test_wrong_settings_are_refused(write):
    steps = recipe(write, "{}").total_steps
    for settings, message in (
        (["{lr: 0.1, lr_multiplier: 2.0}"], "r.yaml:20: optimizer.activation: give lr or lr_multiplier, not both"),
        (["{}", "{slot: pooler, frozen: true, unfreeze_after: 3}"], "overrides.0: give frozen or unfreeze_after"),
        (["{}", "{layers: 0}"], "activation_overrides.0: has no effect"),
        (["{unfreeze_after: 0}"], "optimizer.activation.unfreeze_after"),
        ([f"{{unfreeze_after: {steps}}}"], f"leaves none of {steps} steps"),
    ):
        assert message in refusal(recipe, write, *settings)


def rational():
    pooler = ActivationOverride(slot="pooler", name="raf", init="tanh")
    section = bert_section(n_layers=3, activation=act("raf"), activation_overrides=(pooler,))
    return build(section, VOCABULARY, LENGTH, seed=0)


def section(base=None, *overrides):
    return OptimizerSection(lr=0.01, activation=base or {}, activation_overrides=overrides)


def groups(model, *settings):
    """The groups beside the matrices' and the vectors', by name."""
    by_name = {group["name"]: group for group in make_optimizer(model, section(*settings)).param_groups}
    assert list(by_name)[:2] == ["matrices", "vectors"]
    return dict(list(by_name.items())[2:])


def test_coefficients_with_equal_settings_share_a_group():
    (group,) = groups(rational()).values()
    assert (group["name"], group["lr"], group["weight_decay"], len(group["params"])) == ("activation", 0.01, 0.0, 8)
    overrides = ({"layers": "0,2", "lr": 0.5}, {"slot": "pooler", "weight_decay": 0.1})
    by_name = groups(rational(), {"lr_multiplier": 2.0}, *overrides)
    assert {name: (group["lr"], group["weight_decay"], len(group["params"])) for name, group in by_name.items()} == {
        "activation of layers 0,2": (0.5, 0.0, 4),
        "activation of layer 1": (0.02, 0.0, 2),
        "activation of pooler": (0.02, 0.1, 2),
    }
    tuned = BertClassifier(rational(), Classifier(32, 2, 0.1))
    assert set(groups(tuned, {}, {"slot": "pooler", "lr": 0.5})) == {"activation of layers 0-2", "activation of pooler"}


WILLING = """
import torch
from actbench.activations import Activation

class Willing(Activation):
    weight_decay = 0.3
    lr_multiplier = 4.0

    def __init__(self):
        super().__init__()
        self.a = torch.nn.Parameter(torch.tensor(1.0))
        self.fixed = torch.nn.Parameter(torch.tensor(1.0), requires_grad=False)

    def compute(self, x):
        return (self.a + self.fixed) * x
"""


def test_an_activation_has_defaults_that_the_recipe_overrides(tmp_path):
    (tmp_path / "own.py").write_text(WILLING, encoding="utf-8")
    model = build(bert_section(activation=act(f"{tmp_path / 'own.py'}:Willing")), VOCABULARY, LENGTH, seed=0)
    for base, lr, decay in (
        ({}, 0.04, 0.3),
        ({"lr_multiplier": 1.0, "weight_decay": 0.0}, 0.01, 0.0),
        ({"lr": 0.7}, 0.7, 0.3),
    ):
        (group,) = groups(model, base).values()
        assert (group["lr"], group["weight_decay"], len(group["params"])) == (lr, decay, 2)


def test_frozen_coefficients_never_move_and_unfrozen_ones_start_with_fresh_moments():
    model = rational()
    overrides = ({"layers": "0", "frozen": True}, {"slot": "pooler", "lr": 0.1})
    optimizer = make_optimizer(model, section({"weight_decay": 0.5, "unfreeze_after": 3}, *overrides))
    slots = activation_slots(model)
    start = {slot: activation.numerator.detach().clone() for slot, activation in slots.items()}
    for step in range(5):
        unfreeze(optimizer, step)
        model.zero_grad()
        model.pooler(model.encode(ids())).sum().backward()
        optimizer.step()
        for slot, activation in slots.items():
            assert torch.equal(activation.numerator, start[slot]) is (slot == "layers.0" or step < 3)
    assert optimizer.state[slots["pooler"].numerator]["step"] == 2
    assert optimizer.state[model.layers[0].feed_forward.up.weight]["step"] == 5


def test_a_constant_schedule_stays_at_its_peak_after_the_warm_up():
    optimizer = make_optimizer(rational(), section({}, {"slot": "pooler", "lr": 0.5, "schedule": "constant"}))
    rates = {group["name"]: group for group in optimizer.param_groups}
    for progress, shared, constant in ((0.05, 0.5, 0.5), (0.1, 1.0, 1.0), (0.55, 0.5, 1.0), (1.0, 0.0, 1.0)):
        set_learning_rates(optimizer, ScheduleSection(kind="linear", warmup_fraction=0.1), progress)
        assert rates["matrices"]["lr"] == pytest.approx(0.01 * shared)
        assert rates["activation of layers 0-2"]["lr"] == pytest.approx(0.01 * shared)
        assert rates["activation of pooler"]["lr"] == pytest.approx(0.5 * constant)


@pytest.mark.parametrize(("kind", "after_a_third"), [("linear", 0.7), ("cosine", 0.775)])
def test_a_schedule_decays_from_its_peak_to_its_final_fraction(kind, after_a_third):
    optimizer = make_optimizer(rational(), section({}))
    for progress, share in ((0.1, 1.0), (0.4, after_a_third), (0.55, 0.55), (1.0, 0.1)):
        set_learning_rates(optimizer, ScheduleSection(kind=kind, warmup_fraction=0.1, final_fraction=0.1), progress)
        assert optimizer.param_groups[0]["lr"] == pytest.approx(0.01 * share)


def test_warmup_stable_decay_keeps_the_peak_until_its_decay_begins():
    optimizer = make_optimizer(rational(), section({}))
    schedule = ScheduleSection(kind="wsd", warmup_fraction=0.1, decay_fraction=0.4, final_fraction=0.2)
    for progress, share in ((0.05, 0.5), (0.1, 1.0), (0.4, 1.0), (0.6, 1.0), (0.7, 0.8), (1.0, 0.2)):
        set_learning_rates(optimizer, schedule, progress)
        assert optimizer.param_groups[0]["lr"] == pytest.approx(0.01 * share)
    with pytest.raises(ValueError, match="only with kind wsd"):
        ScheduleSection(kind="cosine", decay_fraction=0.4)
    with pytest.raises(ValueError, match="more than the whole budget"):
        ScheduleSection(kind="wsd", warmup_fraction=0.9)


def test_settings_for_the_poolers_coefficients_are_refused(tiny_recipe):
    overrides = [{"slot": "pooler", "frozen": True}]
    model = {"activation_overrides": [{"slot": "pooler", "name": "raf"}]}
    recipe = tiny_recipe(model=model, optimizer={"activation_overrides": overrides})
    assert "cannot apply to the pooler" in refusal(plan_run, recipe)


def test_eps_can_be_added_before_the_bias_correction():
    """The expected steps are those at the end of section 2 of Kingma & Ba 2015."""
    settings = OptimizerSection(lr=0.1, eps=1e-6, eps_before_bias_correction=True, weight_decay=0.0)
    model = torch.nn.Linear(1, 1, bias=False)
    optimizer, (beta1, beta2) = make_optimizer(model, settings), settings.betas
    expected, mean, square = model.weight.item(), 0.0, 0.0
    for t, gradient in enumerate([1e-5, -3e-6, 2e-6], start=1):
        model.weight.grad = torch.full((1, 1), gradient)
        set_eps(optimizer, settings, t - 1)
        optimizer.step()
        mean, square = beta1 * mean + (1 - beta1) * gradient, beta2 * square + (1 - beta2) * gradient**2
        expected -= 0.1 * (1 - beta2**t) ** 0.5 / (1 - beta1**t) * mean / (square**0.5 + 1e-6)
        assert model.weight.item() == pytest.approx(expected, abs=1e-6)


def test_an_activation_inside_another_has_no_slot_of_its_own():
    outer = create("glu", inner="raf")
    assert list(activations_of(torch.nn.Sequential(torch.nn.Linear(4, 4), outer)).values()) == [outer]
