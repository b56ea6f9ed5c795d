"""Whitened coefficients, clipping apart, and their being the default where an activation is swapped in."""

import copy
import shutil
import signal

import pytest
import torch
from torch import nn

from actbench.activations import create
from actbench.activations.whitening import WHITENING, whiten_gradients, whitened_step, whitening_matrix
from actbench.analysis.cohorts import cohorts
from actbench.errors import Interrupted
from actbench.evaluation.load import load, load_any
from actbench.store import Run, identity_hash
from actbench.training.plan import plan
from actbench.training.pretrain import Pretraining, pretrain
from actbench.training.warm_start import has_swapped_activation, warm_start_recipe
from support.checkpoints import RAF, imported, reference, save
from support.faults import refusal
from support.pretraining import results, train
from support.toy_finetuning import SETTINGS, finetuned, plans

WIDTH = 64
BOTH = {"whiten": True, "clip_apart": True}
OFF = {"activation_whiten": False, "activation_clip_apart": False}


def sample(seed=0):
    return 2 * torch.randn(256, WIDTH, generator=torch.Generator().manual_seed(seed)) - 2


def matrix_of(activation, *inputs):
    return whitening_matrix(activation, list(activation.parameters()), inputs or [sample()])


def step(activation, optimizer, *inputs):
    activation(*inputs).square().mean().backward()
    whiten_gradients(optimizer)
    with whitened_step(optimizer):
        optimizer.step()
    optimizer.zero_grad()


def flat(activation):
    return nn.utils.parameters_to_vector(activation.parameters()).detach()


@pytest.mark.slow
def test_a_step_in_any_whitened_coordinate_moves_a_raf_about_equally_far():
    """The fit starts at b_1 = b_3 = 0, where a linear estimate of a step's effect holds on one side only."""
    raf = create("raf", range=[-8.0, 8.0], outside="linear")

    def moves(directions):
        distances = []
        for direction in directions:
            moved = copy.deepcopy(raf).double()
            nn.utils.vector_to_parameters(flat(moved) + 1e-9 * direction.double(), moved.parameters())
            change = moved(sample().double()) - copy.deepcopy(raf).double()(sample().double())
            distances.append(change.square().mean().sqrt().item() / 1e-9)
        return distances

    plain, whitened = moves(torch.eye(10)), moves(matrix_of(raf).T)
    assert max(plain) / min(plain) > 100
    assert 0.3 < min(whitened) < max(whitened) < 4


def test_the_steps_are_those_of_adamw_on_the_whitened_coordinates():
    raf, x = create("raf"), sample()
    matrix, start, u = matrix_of(raf), flat(raf), torch.zeros(10, requires_grad=True)
    optimizer = torch.optim.AdamW([{"params": list(raf.parameters()), WHITENING: matrix}], lr=0.01, weight_decay=0)
    explicit = torch.optim.AdamW([u], lr=0.01, weight_decay=0)
    for _ in range(5):
        step(raf, optimizer, x)
        values = dict(zip(("numerator", "denominator"), (start + matrix @ u).split([6, 4]), strict=True))
        torch.func.functional_call(raf, values, x).square().mean().backward()
        explicit.step()
        explicit.zero_grad()
    torch.testing.assert_close(flat(raf), start + matrix @ u.detach(), atol=1e-5, rtol=1e-4)


def test_weight_decay_shrinks_the_coefficients_themselves():
    raf = create("raf")
    start, group = flat(raf), {"params": list(raf.parameters()), WHITENING: torch.zeros(10, 10)}
    step(raf, torch.optim.AdamW([group], lr=0.1, weight_decay=0.5), sample())
    torch.testing.assert_close(flat(raf), 0.95 * start)


class Hinged(nn.Module):
    """A user's function. Its hinges have no effect at the start, and one parameter never has."""

    def __init__(self, count):
        super().__init__()
        self.slopes, self.hinges = nn.Parameter(torch.zeros(count)), nn.Parameter(torch.linspace(-1, 1, count))
        self.unused = nn.Parameter(torch.ones(()))

    def forward(self, x):
        return x + (self.slopes * (x[..., None] - self.hinges).relu()).sum(-1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("make", "n_inputs", "size"),
    [
        (lambda: create("raf", width=WIDTH, sharing="channel"), 1, 10),
        (lambda: create("raf", width=WIDTH, sharing=4), 1, 10),
        (lambda: create("poly_norm", width=WIDTH), 1, 4),
        (lambda: create("glu", width=WIDTH, inner="raf"), 2, 10),
        (lambda: Hinged(3), 1, 7),
    ],
)
def test_any_activation_with_a_few_coefficients_per_layer_or_channel_takes_a_step_of_the_rates_size(
    make, n_inputs, size
):
    activation, inputs = make(), [sample(seed) for seed in range(n_inputs)]
    matrix, before = matrix_of(activation, *inputs), activation(*inputs).detach()
    optimizer = torch.optim.AdamW([{"params": list(activation.parameters()), WHITENING: matrix}], lr=1e-4)
    step(activation, optimizer, *inputs)
    assert matrix.shape == (size, size)
    assert 0.5e-4 < (activation(*inputs) - before).square().mean().sqrt() < 5e-4


def test_too_many_coefficients_to_whiten_are_refused(tiny_recipe):
    recipe = tiny_recipe(model={"activation": {"name": "apl", "hinges": 17}}, budget={"steps": 2})
    error = refusal(train, recipe, "optimizer.activation.whiten=true")
    assert "the coefficients of layers 0-1 cannot be whitened" in error and "whiten=false" in error
    assert train(recipe).status == "finished"


@pytest.mark.slow
def test_a_whitened_run_resumes_exactly(tiny_recipe, monkeypatch):
    """One layer's matrix is measured before the interruption, and the other's after it."""
    optimizer = {"activation": BOTH, "activation_overrides": [{"layers": 1, "unfreeze_after": 2}]}
    recipe = tiny_recipe(model={"activation": {"name": "raf"}}, optimizer=optimizer, budget={"steps": 4})
    whole, log = train(recipe, runs="whole"), Pretraining.log
    with monkeypatch.context() as patched, pytest.raises(Interrupted):
        patched.setattr(Pretraining, "log", lambda *inputs: (log(*inputs), signal.raise_signal(signal.SIGTERM)))
        train(recipe)
    assert results(train(recipe).folder) == results(whole.folder)
    assert results(train(recipe, "optimizer.activation.whiten=false").folder)[1] != results(whole.folder)[1]


@pytest.mark.slow
@pytest.mark.parametrize(("family", "strategy"), [("bert", "ddp"), ("gpt", "fsdp")])
def test_two_processes_whiten_as_one_does(tiny_recipe, family, strategy):
    sections = {"model": {"activation": {"name": "raf"}}, "optimizer": {"activation": BOTH}, "budget": {"steps": 3}}
    recipe = tiny_recipe(family, hardware={"precision": "fp32"}, **sections)
    one, two = train(recipe), train(recipe, f"hardware.strategy={strategy}", "hardware.devices=2", runs="two")
    for first, second in zip(load(one).layers, load(two).layers, strict=True):
        torch.testing.assert_close(
            flat(first.feed_forward.activation), flat(second.feed_forward.activation), atol=1e-4, rtol=0
        )


@pytest.fixture(scope="module")
def checkpoint(tmp_path_factory):
    return save(reference(), tmp_path_factory.mktemp("hub") / "Tiny-BERT")


@pytest.mark.slow
def test_a_raf_that_cannot_move_equals_the_frozen_one_if_it_is_clipped_apart(checkpoint, tmp_path):
    def weights(**settings):
        run = finetuned(imported(checkpoint, RAF), tmp_path, keep_weights=True, clip_norm=0.01, **settings)
        return load_any(run).classifier.state_dict()

    frozen = weights(tune="fixed-activation")
    torch.testing.assert_close(weights(activation_lr=1e-12), frozen, atol=0, rtol=0)
    with pytest.raises(AssertionError):
        torch.testing.assert_close(weights(activation_lr=1e-12, activation_clip_apart=False), frozen, atol=0, rtol=0)


@pytest.mark.slow
def test_fine_tuning_has_both_by_default_only_where_swapped_coefficients_learn(checkpoint, encoder, tmp_path):
    def decided(parent, **changes):
        settings = plans(parent, tmp_path, **changes)[0].settings
        return settings.activation_whiten, settings.activation_clip_apart, settings.activation_lr

    swapped = imported(checkpoint, RAF)
    assert decided(swapped) == (True, True, 1e-3)
    assert decided(swapped, clip_norm=None, activation_lr=0.1) == (True, False, 0.1)
    assert decided(encoder, activation_whiten=True) == (True, False, 1e-3)
    for unchanged in (decided(encoder), decided(imported(checkpoint)), decided(swapped, tune="fixed-activation")):
        assert unchanged == (False, False, None)


@pytest.mark.slow
def test_with_both_off_a_fine_tuning_is_the_released_one_and_no_seed_of_the_new_variant(checkpoint, tmp_path):
    swapped = imported(checkpoint, RAF)
    old, new = finetuned(swapped, tmp_path, activation_lr=1e-3, **OFF), finetuned(swapped, tmp_path)
    released = {
        "kind": "finetune",
        "parent": swapped.manifest["files"]["model.safetensors"],
        "task": "toy",
        "data": {"drawing": "2022-RAFT", "train": "train", "dev": "dev"},
        "settings": {**SETTINGS, "activation_lr": 1e-3, "clip_norm": 1.0},
        "seed": 0,
    }
    assert old.id.endswith(identity_hash(released)) and not OFF.keys() & old.info["finetune"].keys()
    for chosen in ([], ["activation_lr"]):
        (cohort,) = cohorts([old, new], chosen)
        assert {variant.ids for variant in cohort.variants} == {(old.id,), (new.id,)}


@pytest.mark.slow
def test_further_training_has_both_by_default_only_where_swapped_coefficients_learn(
    checkpoint, encoder, tiny_recipe, tmp_path
):
    def recipe(parent, *changes):
        return warm_start_recipe(tiny_recipe(budget={"steps": 1}), changes, parent)

    def settings(parent, *changes):
        return recipe(parent, *changes).identity()["optimizer"]["activation"]["layers.0"]

    gelu = imported(checkpoint)
    assert settings(gelu, RAF) == settings(imported(checkpoint, RAF)) == BOTH
    assert settings(gelu) == settings(gelu, "model.activation.name=relu") == settings(encoder) == {}
    assert settings(gelu, RAF, "optimizer.activation={whiten: false, clip_apart: false}") == {}
    assert settings(gelu, RAF, "optimizer.activation.frozen=true") == {"frozen": True}
    further = pretrain(plan(recipe(gelu, RAF), tmp_path / "runs"), resume=False)
    assert settings(further) == BOTH and plans(further, tmp_path)[0].settings.activation_whiten


def test_a_run_remembers_a_swap_whose_coefficients_were_frozen(tiny_recipe, tmp_path):
    path = tiny_recipe(budget={"steps": 1})
    parent = train(path)
    recipe = warm_start_recipe(path, [RAF, "optimizer.activation.frozen=true"], parent)
    frozen = pretrain(plan(recipe, tmp_path / "runs"), resume=False)
    as_released = Run(frozen.folder)
    del as_released.info["swapped"]
    assert has_swapped_activation(as_released)
    shutil.rmtree(parent.folder)
    assert plans(frozen, tmp_path)[0].settings.activation_whiten and not has_swapped_activation(as_released)
