"""Between two log lines, a step reads nothing from the device. A divergence in between is still found and undone."""

import signal
from collections import Counter

import pytest
import torch
from torch.overrides import TorchFunctionMode

from actbench.errors import Diverged
from actbench.store import RunWriter
from actbench.training import checkpoint
from actbench.training.pretrain import Pretraining
from support.pretraining import results, train

READS = {"item", "tolist", "numpy", "cpu", "nonzero", "__bool__", "__float__", "__int__", "__index__", "__format__"}
NEVER = {"every_steps": 1000}
TINY = {"n_layers": 1, "d_model": 16, "d_ff": 32}
LEARNABLE = {**TINY, "activation": {"name": "poly_relu"}}
WHITENED = {"activation": {"whiten": True, "clip_apart": True, "weight_decay": 0.1}}
OPTIMIZERS = {"adamw": {}, "muon": {"kind": "muon"}, "whitened": WHITENED}


class HostReads(TorchFunctionMode):
    """Counts the calls that would wait for a GPU, by the number of steps that have begun."""

    def __init__(self):
        super().__init__()
        self.step, self.counts = 0, Counter()

    def __torch_function__(self, function, types, args=(), kwargs=None):
        if function.__name__ in READS:
            self.counts[self.step] += 1
        return function(*args, **(kwargs or {}))


@pytest.mark.parametrize(
    ("family", "optimizer"),
    [("gpt", "muon"), *(pytest.param("bert", name, marks=pytest.mark.slow) for name in ("adamw", "whitened"))],
)
def test_of_200_steps_only_the_first_and_the_logged_ones_read_the_device(tiny_recipe, monkeypatch, family, optimizer):
    reads, train_step = HostReads(), Pretraining.train_step

    def counted(loop):
        reads.step += 1
        return train_step(loop)

    monkeypatch.setattr(Pretraining, "train_step", counted)
    sections = {"budget": {"steps": 200}, "logging": {"every_steps": 50}, "validation": NEVER, "checkpoint": NEVER}
    recipe = tiny_recipe(family, model=LEARNABLE, optimizer=OPTIMIZERS[optimizer], batch={"sequences": 2}, **sections)
    with reads:
        train(recipe)
    assert sorted(reads.counts) == [0, 1, 50, 100, 150, 200]
    assert reads.counts[100] <= 6


def diverged(recipe, monkeypatch, every_steps, then=lambda loop: None):
    """Trains with a NaN in the gradient of step 4 alone. Returns the error's message and the checkpoint."""
    forward_backward = Pretraining.forward_backward

    def with_nan(loop, batches):
        forward_backward(loop, batches)
        if loop.step == 3:
            loop.model.tokens.weight.grad[0, 0] = torch.nan
        then(loop)

    runs = f"runs-{every_steps}"
    with monkeypatch.context() as patched, pytest.raises(Diverged) as error:
        patched.setattr(Pretraining, "forward_backward", with_nan)
        train(recipe, f"logging.every_steps={every_steps}", runs=runs)
    (folder,) = (recipe.parent / runs).iterdir()
    return str(error.value), checkpoint.read(RunWriter(folder))


@pytest.mark.parametrize("optimizer", OPTIMIZERS)
def test_no_update_is_applied_from_a_bad_gradient_on(tiny_recipe, monkeypatch, optimizer):
    sections = {"budget": {"steps": 8}, "validation": NEVER, "checkpoint": NEVER}
    recipe = tiny_recipe("gpt", model=LEARNABLE, optimizer=OPTIMIZERS[optimizer], **sections)
    message, state = diverged(recipe, monkeypatch, every_steps=100)
    assert "finite at step 4; the state after step 3 is saved" in message
    assert (state["step"], len(state["losses"][0])) == (3, 3)
    resumed, whole = (train(recipe, "logging.every_steps=100", runs=runs) for runs in ("runs-100", "whole"))
    assert results(resumed.folder) == results(whole.folder)


def test_a_signal_after_a_bad_gradient_does_not_hide_it(tiny_recipe, monkeypatch):
    def interrupt(loop):
        if loop.step == 5:
            signal.raise_signal(signal.SIGTERM)

    recipe = tiny_recipe("gpt", model=TINY, validation=NEVER, checkpoint=NEVER)
    _, state = diverged(recipe, monkeypatch, every_steps=100, then=interrupt)
    assert state["step"] == 3
