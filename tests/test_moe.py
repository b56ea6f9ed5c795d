"""A mixture of experts computes what a loop over experts does; its routers' losses; its recipe."""

import pytest
import torch
from model_sections import LENGTH, VOCABULARY, act, gpt_section, ids, randomized
from recipe_text import changed, the_problem
from torch.nn import functional as F

from actbench.config import dump, load_recipe
from actbench.config.model import MoeSection
from actbench.config.schema import OptimizerSection
from actbench.nn import experts
from actbench.nn.build import build
from actbench.nn.experts import ExpertActivations, MixtureOfExperts
from actbench.nn.router import with_router_losses
from actbench.training.activation_record import sample_inputs
from actbench.training.optimizer import make_optimizer


def moe(**changes):
    return MoeSection(**{"experts": 6, "top_k": 2, "d_expert": 24, **changes})


def moe_gpt(**changes):
    return gpt_section(**{"d_ff": None, "moe": moe(), **changes})


def block(name="poly_norm", **changes):
    return randomized(MixtureOfExperts(32, 24, act(name), moe(**changes)))


def rows(count=40, seed=2):
    return torch.randn(count, 32, generator=torch.Generator().manual_seed(seed), requires_grad=True)


def by_a_loop(layer, x):
    """The reference: loops over the experts, and sums their outputs with the router's weights."""
    weights, chosen = F.softmax(x @ layer.router.weight.T, dim=-1).topk(layer.router.top_k, dim=-1)
    if layer.router.normalize:
        weights = weights / weights.sum(-1, keepdim=True)
    y = torch.zeros_like(x)
    for expert in range(layer.router.out_features):
        token, place = (chosen == expert).nonzero(as_tuple=True)
        shared = layer.activation
        activation = shared.experts[expert] if isinstance(shared, ExpertActivations) else shared
        inputs = [x[token] @ linear.weight[expert].T for linear in (layer.gate, layer.up) if linear is not None]
        out = activation.compute(*inputs) @ layer.down.weight[expert].T
        y = y.index_add(0, token, out * weights[token, place, None])
    return y


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("swiglu", {}),
        ("gelu", {"normalize_top_k": True}),
        ("poly_norm", {"activation_sharing": "expert"}),
        ("poly_norm", {"experts": 1, "top_k": 1}),
        ("poly_norm", {"experts": 64, "top_k": 2, "activation_sharing": "expert"}),  # of which some serve no token
    ],
)
def test_values_and_gradients_are_those_of_a_loop_over_experts(monkeypatch, name, changes):
    """Also tests torch's own GPU kernel, if this version has it."""
    layer, x = block(name, **changes), rows(7 if "experts" in changes else 40)
    inputs, results = [x, *layer.parameters()], []
    for has_kernel in (False, True) if hasattr(F, "grouped_mm") else (False,):
        monkeypatch.setattr(experts, "_has_kernel", lambda *_, has_kernel=has_kernel: has_kernel)
        for y in (layer(x), by_a_loop(layer, x)):
            upstream = torch.randn(y.shape, generator=torch.Generator().manual_seed(3))
            results.append([y, *torch.autograd.grad((y * upstream).sum(), inputs, materialize_grads=True)])
    for values in zip(*results, strict=True):
        for value in values:
            atol = 1e-6 * max(1.0, values[1].abs().max().item())
            torch.testing.assert_close(value, values[1], rtol=1e-5, atol=atol)


def test_an_expert_without_rows_gets_no_gradient(monkeypatch):
    """Some GPUs' kernels leave the sum of an empty group unwritten."""

    def unwritten(a, b, offs):
        return torch.full((len(offs), a.shape[0], b.shape[1]) if b.ndim == 2 else (len(a), b.shape[2]), torch.nan)

    monkeypatch.setattr(F, "grouped_mm", unwritten, raising=False)
    monkeypatch.setattr(experts, "_has_kernel", lambda *_: True)
    weight, ends = torch.randn(4, 8, 32), torch.tensor([0, 3, 3, 5])
    _, by_weight = experts.grouped_linear_gradients(torch.randn(5, 8), torch.randn(5, 32), weight, ends)
    assert by_weight.isnan().flatten(1).all(1).tolist() == [False, True, False, True]
    assert (by_weight[[0, 2]] == 0).all()


def test_bf16_changes_only_the_experts_matrix_products():
    layer, x = block("poly_norm"), rows()
    y = layer(x)
    with torch.autocast("cpu", torch.bfloat16):
        low, routing = layer(x), layer.router(x)
    assert routing.logits.dtype == low.dtype == torch.float32
    assert torch.equal(routing.experts, layer.router(x).experts)
    assert 0 < (low - y).abs().max() < 0.05 * y.abs().max()
    gradients = [torch.autograd.grad(output.square().sum(), [x, *layer.parameters()]) for output in (y, low)]
    assert all((rough - exact).norm() < 0.05 * exact.norm() for exact, rough in zip(*gradients, strict=True))


def test_one_compiled_graph_serves_every_routing():
    layer = block("poly_norm").train()
    graphs = []

    def count(graph, _):
        graphs.append(graph)
        return graph.forward

    compiled = torch.compile(layer, backend=count, fullgraph=True, dynamic=False)
    for seed in (2, 3, 4):
        torch.testing.assert_close(compiled(rows(seed=seed)), layer(rows(seed=seed)))
        assert layer.router.decision is not None and layer.router.decision.router_z.requires_grad
    assert len(graphs) == 1


def test_training_minimises_the_published_losses_of_the_routers():
    from transformers.models.olmoe.modeling_olmoe import load_balancing_loss_func

    layer, x = block(load_balance=0.5, router_z=0.25).train(), rows()
    layer(x)
    total, reported = with_router_losses(torch.tensor(3.0), layer)
    logits = F.linear(x, layer.router.weight)
    load_balance = load_balancing_loss_func((logits,), 6, 2) / 2  # which multiplies by top_k
    router_z = logits.logsumexp(-1).square().mean()
    expected = 3 + 0.5 * load_balance + 0.25 / 2 * router_z  # megablocks divides by top_k
    torch.testing.assert_close([total, *reported], [expected, load_balance, router_z])
    torch.testing.assert_close(*(torch.autograd.grad(loss, layer.router.weight) for loss in (total, expected)))


def test_initial_weights_are_those_of_a_pair_and_of_a_mixture_with_more_experts():
    plain, other, more = (
        build(moe_gpt(activation=act(name), moe=moe(experts=n)), VOCABULARY, LENGTH, 5).state_dict()
        for name, n in (("gelu", 6), ("poly_norm", 6), ("gelu", 8))
    )
    assert all(torch.equal(plain[key], other[key]) for key in plain)
    for part in ("up", "down"):
        weights = more[f"layers.1.feed_forward.{part}.weight"]
        assert torch.equal(plain[f"layers.1.feed_forward.{part}.weight"], weights[:6])
        assert not any(torch.allclose(weights[i], weights[i + 1]) for i in range(7))
    for init_outputs, factor in (("scaled", 0.5), ("same", 1.0)):  # sqrt(2 N) = 2
        section = moe_gpt(d_model=256, moe=moe(d_expert=128), init_outputs=init_outputs)
        for name, parameter in build(section, VOCABULARY, LENGTH, 0).layers[0].named_parameters():
            if parameter.ndim > 1:
                expected = 0.02 * (factor if name.endswith(("down.weight", "output.weight")) else 1)
                assert parameter.std().item() == pytest.approx(expected, rel=0.06)


def test_an_experts_coefficients_learn_as_their_layers_and_are_sampled_where_tokens_arrive():
    model = build(moe_gpt(activation=act("poly_norm"), moe=moe(activation_sharing="expert")), VOCABULARY, LENGTH, 0)
    optimizer = make_optimizer(model, OptimizerSection(activation_overrides=[{"layers": "1", "lr": 0.5}]))
    groups = {group["name"]: set(group["params"]) for group in optimizer.param_groups}
    assert len(groups["activation of layer 0"]) == len(groups["activation of layer 1"]) == 12
    assert {model.layers[0].feed_forward.router.weight, model.layers[0].feed_forward.up.weight} <= groups["matrices"]
    batch = {"tokens": ids(1, 2), "targets": ids(1, 2)}  # two tokens cannot reach all experts
    samples = sample_inputs(model, batch, torch.autocast("cpu", enabled=False))
    assert 0 < len(samples) < 12 and all(len(sample) for sample in samples.values())


GPT = changed("family: bert", "family: gpt")
MOE = GPT.replace("  d_ff: 32\n", "  moe:\n    experts: 8\n    top_k: 2\n    d_expert: 24\n")


@pytest.mark.parametrize(
    ("overrides", "key", "matters"),
    [
        ([], "n_kv_heads=2", False),
        ([], "n_kv_heads=1", True),
        ([], "moe.load_balance_over=micro_batch", False),
        (["batch.accumulate=2"], "moe.load_balance_over=micro_batch", True),
        (["model.activation.name=swiglu"], "moe.activation_sharing=expert", False),
        (["model.activation_overrides=[{layers: 1, name: raf}]"], "moe.activation_sharing=expert", True),
    ],
)
def test_a_key_makes_another_run_only_where_it_changes_the_training(write, overrides, key, matters):
    without, with_key = (load_recipe(write(MOE), [*overrides, *more]).identity() for more in ([], [f"model.{key}"]))
    assert (without != with_key) is matters


def test_the_identity_of_older_runs_stays_only_where_their_losses_were_the_same(write):
    """Older runs balanced the load over a micro-batch, and did not divide the z-loss by top_k."""

    def keys(change):
        return load_recipe(write(MOE), ["batch.accumulate=2", f"model.moe.{change}"]).identity()["model"]["moe"]

    assert "load_balance_over" not in keys("load_balance_over=micro_batch")
    assert keys("top_k=2")["router_z_over"] == "top_k"
    assert "router_z_over" not in keys("top_k=1") | keys("router_z=0.0")


def test_the_experts_width_takes_the_place_of_d_ff(write):
    recipe = load_recipe(write(MOE))
    assert recipe.model.d_ff == 24 and load_recipe(write(dump(recipe))) == recipe
    assert "leave d_ff out" in str(the_problem(write(GPT), "model.moe.d_expert=40"))


def test_keys_that_do_not_go_together_are_refused(write):
    for override, message in (
        ("model.layout=gpt2", "moe: only with layout llama"),
        ("model.n_kv_heads=3", "n_heads (2) must be a multiple of n_kv_heads (3)"),
        ("model.moe.top_k=9", "top_k (9) must be at most experts (8)"),
    ):
        assert message in str(the_problem(write(MOE), override))
