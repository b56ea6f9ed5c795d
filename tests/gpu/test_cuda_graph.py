"""A step that a CUDA graph replays is the ordinary step, or it is not replayed. Run by `make test-gpu`."""

from unittest import mock

import pytest
import torch

from actbench.errors import Diverged
from actbench.messages import sent_to
from actbench.store import RunWriter
from actbench.training import checkpoint
from support.pretraining import killed_after, results, the_run, train

pytestmark = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="no GPU")]

STEPS = 40
USERS_FILE = """
import torch

calls = [0]


class Mine(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("count", torch.zeros(()))

    def forward(self, x):
        if self.training and x.is_cuda:
            {}
        return x.relu() * (1 + self.count / 100)
"""


@pytest.fixture
def recipe_with(tiny_recipe):
    def write(family="gpt", model=None, compile_="never", **sections):
        defaults = {"budget": {"steps": STEPS}, "validation": {"every_steps": 20}, "logging": {"every_steps": 7}}
        hardware = {"device": "cuda", "compile": compile_, "deterministic": True}
        return tiny_recipe(family, model={"dropout": 0.0, **(model or {})}, hardware=hardware, **defaults | sections)

    return write


@pytest.fixture
def users_recipe(recipe_with, tmp_path):
    def write(statement):
        (tmp_path / "mine.py").write_text(USERS_FILE.format(statement))
        return recipe_with(model={"activation": {"name": f"{tmp_path}/mine.py:Mine"}})

    return write


@pytest.fixture
def replay():
    original = torch.cuda.CUDAGraph.replay
    with mock.patch.object(torch.cuda.CUDAGraph, "replay", autospec=True, side_effect=original) as counted:
        yield counted


def without_graph(recipe):
    with mock.patch("actbench.training.loop.can_capture", return_value=False):
        return train(recipe, runs="ordinary")


@pytest.mark.parametrize("compile_", ["never", "always"])
@pytest.mark.parametrize(
    ("family", "model", "optimizer"),
    [
        ("bert", {"activation": {"name": "raf"}}, {}),
        ("gpt", {"activation": {"name": "poly_norm"}, "init_outputs": "zero", "recency_bias": True}, {"kind": "muon"}),
        ("gpt", {"activation": {"name": "poly_relu"}}, {"activation": {"whiten": True, "unfreeze_after": 10}}),
    ],
)
def test_a_replayed_run_has_the_bits_of_an_ordinary_one(recipe_with, replay, family, model, optimizer, compile_):
    recipe = recipe_with(family, model, compile_, optimizer=optimizer)
    replayed = train(recipe)
    assert replay.call_count >= STEPS - 8
    assert results(replayed.folder) == results(without_graph(recipe).folder)


def test_a_replayed_run_resumes_with_the_same_bits(actbench, recipe_with, tmp_path):
    sections = {"budget": {"steps": 600}, "validation": {"every_steps": 300}, "checkpoint": {"every_steps": 9}}
    recipe = recipe_with(model={"activation": {"name": "raf"}}, optimizer={"kind": "muon"}, **sections)
    killed = killed_after(20, recipe, tmp_path / "killed")
    assert results(train(recipe, runs=killed.parent.name).folder) == results(train(recipe).folder)


@pytest.mark.parametrize(
    ("statement", "is_replayed"),
    [
        ("self.count += 1", True),
        ("self.count = self.count + 1", False),
        ("x = x * float(self.count.add_(1) > 10)", False),
        ("torch.cuda.synchronize()", False),  # only the capture itself fails
    ],
)
def test_a_users_activation_is_replayed_only_if_that_changes_nothing(users_recipe, replay, statement, is_replayed):
    recipe = users_recipe(statement)
    run = train(recipe)
    assert replay.called == is_replayed
    assert results(run.folder) == results(without_graph(recipe).folder)


def test_a_value_that_the_graph_would_freeze_is_found_by_the_first_replay(users_recipe, replay):
    messages = []
    with sent_to(lambda *message: messages.append(message)):
        train(users_recipe("calls[0] += 1; x = x + calls[0] / 100"))
    assert replay.call_count == 1 and "a replayed step has another loss" in str(messages)


def test_a_replayed_step_that_diverges_is_named_and_not_applied(users_recipe, replay, tmp_path):
    recipe = users_recipe("x = x / (self.count.add_(1) < 10)")
    with pytest.raises(Diverged, match=r"at step 10, first in the output of the activation of .*layer"):
        train(recipe)
    assert replay.call_count > 5
    assert checkpoint.read(RunWriter(the_run(tmp_path / "runs")))["step"] == 9
