"""What trainers do to a model after a swap either leaves its activations right, or raises."""

import importlib

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from torch.utils.checkpoint import checkpoint

import actbench
from actbench.activations import create, get
from actbench.errors import BadInput
from support.faults import refusal
from support.foreign_models import build

pytestmark = pytest.mark.filterwarnings("error:.*activation:UserWarning")


@pytest.fixture(autouse=True)
def nothing_is_compiled():
    torch.compiler.reset()


class Mlp(nn.Module):
    def __init__(self):
        super().__init__()
        self.gate, self.up, self.down, self.act = nn.Linear(4, 6), nn.Linear(4, 6), nn.Linear(6, 4), nn.SiLU()

    def forward(self, x):
        return self.down(self.act(self.gate(x)) * self.up(x))

    def fused(self, x):
        return self.down(F.silu(self.gate(x)) * self.up(x))


class Layer(nn.Module):
    def __init__(self):
        super().__init__()
        self.mlp = Mlp()

    def forward(self, x):
        return x + checkpoint(self.mlp, x, use_reentrant=False)


def layers():
    torch.manual_seed(0)
    return nn.Sequential(Layer(), Layer(), Layer()), torch.randn(16, 4, requires_grad=True)


@pytest.mark.parametrize("patched", ["block", "class", "layer"])
def test_a_patched_forward_that_skips_the_activation_raises(patched, monkeypatch):
    model, x = layers()
    actbench.swap(model, "relu2")
    model(x).sum().backward()
    if patched == "class":
        monkeypatch.setattr(Mlp, "forward", Mlp.fused)
    else:
        module = model[1].mlp if patched == "block" else model[1]
        module.forward = model[1].mlp.fused
    with pytest.raises(BadInput, match="ran without calling its swapped activation 'relu2'"):
        model(x)


def test_a_block_that_is_patched_before_the_swap_is_refused():
    model, x = layers()
    model[1].mlp.forward = model[1].mlp.fused
    assert "without calling 1.mlp.act" in refusal(actbench.swap, model, "relu2", sample=x)
    assert actbench.swap(model, "relu2", sample=x, where="[02].*").kept == ["1.mlp.act"]


def test_a_layer_may_skip_its_whole_block_and_an_expert_may_get_no_tokens():
    class Idle(Mlp):
        def forward(self, x):
            return super().forward(x) if len(x) else x

    class Skipping(Layer):
        def forward(self, x):
            return x

    model, x = layers()
    model[1], model[2].mlp = Skipping(), Idle()
    actbench.swap(model, "relu2")
    assert torch.equal(model[1](x), x) and model[2].mlp(x[:0]).shape == (0, 4)


def test_a_spare_activation_beside_the_one_in_use_is_no_patch():
    model, x = layers()
    model[1].mlp.spare = nn.ReLU()
    assert actbench.swap(model, "relu2", sample=x).kept == ["1.mlp.spare"]


@pytest.mark.slow
def test_a_compiled_model_that_skips_the_activation_raises(monkeypatch):
    model, x = layers()
    monkeypatch.setattr(Mlp, "forward", Mlp.fused)
    actbench.swap(model, "relu2")
    with pytest.raises(Exception, match="Mlp ran without calling"):
        torch.compile(model, backend="eager", fullgraph=True)(x)


@pytest.mark.slow
@pytest.mark.parametrize("part", ["layer", "block", "forward"])
def test_equal_blocks_share_one_compiled_graph(part):
    model, x = layers()
    actbench.swap(model, "prelu")
    assert count_graphs(model, x, part) == 1


@pytest.mark.slow
def test_rafs_that_are_fitted_on_different_ranges_share_one_compiled_graph():
    model, x = layers()
    model[2].mlp.gate.weight.data *= 8
    actbench.swap(model, "raf", sample=x)
    assert model[0].mlp.act.range != model[2].mlp.act.range
    assert count_graphs(model, 3 * x, "layer") == 1


def count_graphs(model, x, part):
    """Compiles that part of each layer, and checks that the model computes what it did."""
    graphs = []

    def backend(graph, inputs):
        graphs.append(graph)
        return graph

    expected = model(x)
    for layer in model:
        if part == "forward":
            layer.mlp.forward = torch.compile(layer.mlp.forward, backend=backend, fullgraph=True)
        else:
            module = layer if part == "layer" else layer.mlp
            module.compile(backend=backend, fullgraph=True)
    for _ in range(2):
        torch.testing.assert_close(model(x), expected, rtol=1e-4, atol=1e-4)
    return len(graphs)


@pytest.mark.parametrize(("name", "from_scratch"), [("prelu", False), ("glu(inner='raf')", True)])
def test_a_replica_of_data_parallel_uses_its_own_coefficients(name, from_scratch, monkeypatch):
    replicating = importlib.import_module("torch.nn.parallel.replicate")
    # Copies on the CPU stand in for those on a second GPU.
    monkeypatch.setattr(replicating, "_broadcast_coalesced_reshape", lambda xs, *_, **__: [[x + 0 for x in xs]])
    model, x = layers()
    actbench.swap(model, name, from_scratch=from_scratch)
    expected = model(x)
    (replica,) = replicating.replicate(model, [1])
    (offset,) = model[0].mlp.act.parameters()
    offset.data += 1
    with torch.no_grad():
        assert torch.equal(replica(x), expected) and not torch.equal(model(x), expected)
    replica(x).sum().backward()
    assert offset.grad.any()


@pytest.mark.parametrize("name", ["raf", "xielu", "glu(inner='poly_norm')"])
@pytest.mark.parametrize(("built_on", "moved_to"), [("meta", "meta"), ("cpu", "meta"), ("cpu", "cpu")])
def test_a_created_activation_keeps_its_start_through_to_empty(name, built_on, moved_to, monkeypatch):
    monkeypatch.setattr(torch, "empty_like", lambda x, device: torch.full_like(x, torch.nan, device=device))
    with torch.device(built_on):
        model = nn.Sequential(create(name))
    model.to(moved_to).to_empty(device="cpu")
    torch.testing.assert_close(model[0].state_dict(), create(name).state_dict(), rtol=0, atol=0)


def test_an_activation_that_never_had_values_says_so():
    with torch.device("meta"):
        activation = get("poly_norm")()
    with pytest.warns(UserWarning, match="to_empty leaves its coefficients"):
        activation.to_empty(device="cpu")


def test_an_activation_that_cannot_get_values_is_refused():
    accelerate = pytest.importorskip("accelerate")
    with accelerate.init_empty_weights():
        assert "after init_empty_weights" in refusal(create, "raf")


def test_coefficients_that_from_pretrained_does_not_find_are_refused(tmp_path):
    plain, batch = build("gpt2")

    class Swapped(type(plain)):
        def __init__(self, config):
            super().__init__(config)
            actbench.swap(self, "raf", from_scratch=True)

    swapped = Swapped(plain.config).eval()
    swapped.save_pretrained(tmp_path / "swapped")
    plain.save_pretrained(tmp_path / "plain")
    torch.testing.assert_close(Swapped.from_pretrained(tmp_path / "swapped")(**batch).logits, swapped(**batch).logits)
    assert "coefficients of transformer.h.0.mlp.act" in refusal(Swapped.from_pretrained, tmp_path / "plain")


def test_a_coefficient_can_be_read_while_its_offset_is_still_on_the_meta_device():
    model, _ = build("gpt2")
    actbench.swap(model, "raf", from_scratch=True)
    activation = model.transformer.h[0].mlp.act
    activation.swap_coordinates.offset = torch.nn.Parameter(activation.swap_coordinates.offset.to("meta"))
    assert activation.numerator.is_meta and activation.numerator.shape == (6,)


@pytest.mark.parametrize(("name", "configured"), [("raf", "gelu"), ("relu2", "gelu"), ("relu2", "relu2")])
def test_a_saved_swap_is_noticed_although_its_config_was_overwritten(tmp_path, name, configured):
    model, batch = build("gpt2")
    actbench.swap(model, name, from_scratch=True)
    model.config.activation_function = configured
    model.save_pretrained(tmp_path)
    model.config.save_pretrained(tmp_path)
    loaded = type(model).from_pretrained(tmp_path)
    if name != configured:
        assert "actbench.restore" in refusal(loaded, **batch)
        actbench.restore(loaded, tmp_path)
    torch.testing.assert_close(loaded(**batch).logits, model.eval()(**batch).logits)


def test_prompt_tuning_which_would_lose_the_activations_is_refused_in_either_order():
    peft = pytest.importorskip("peft")
    config = peft.PromptTuningConfig(task_type="CAUSAL_LM", num_virtual_tokens=2)
    assert "use LoRA" in refusal(actbench.swap, peft.get_peft_model(build("gpt2")[0], config), "raf")
    model, _ = build("gpt2")
    actbench.swap(model, "raf")
    assert "use LoRA" in refusal(peft.get_peft_model, model, config)


def test_a_fit_leaves_the_sigmoids_of_motif_glu_unsaturated():
    model, batch = build("llama")
    actbench.swap(model, "motif_glu", sample=batch)
    (weight, *_) = (
        value for key, value in model.state_dict().items() if key.endswith("weight") and value.shape == (3,)
    )
    torch.testing.assert_close(weight, torch.full((3,), 1 / 3))


def test_an_optimiser_from_before_the_swap_raises_unless_another_trains_the_coefficients():
    def step(*optimizers):
        model(**batch).logits.sum().backward()
        for optimizer in optimizers:
            optimizer.step()

    model, batch = build("gpt2")
    old_parameters = set(model.parameters())
    early = torch.optim.SGD(model.parameters(), lr=1e-6)
    actbench.swap(model, "raf", sample=batch)
    assert "created before actbench.swap" in refusal(step, early)
    step(early, torch.optim.SGD([each for each in model.parameters() if each not in old_parameters], lr=1e-6))
