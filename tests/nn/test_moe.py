"""A mixture of experts computes what a loop over experts does; its routers' losses; its recipe."""

import re

import pytest
import torch
from torch.nn import functional as F
from transformers.models.olmoe.modeling_olmoe import OlmoeConfig, OlmoeForCausalLM, load_balancing_loss_func

from actbench.config import dump, load_recipe
from actbench.config.model import MoeSection
from actbench.config.schema import OptimizerSection
from actbench.nn.build import build
from actbench.nn.moe import experts
from actbench.nn.moe.experts import ExpertActivations, MixtureOfExperts
from actbench.nn.moe.router import layer_statistics, watch_routers, with_router_losses
from actbench.training.activation_record import sample_inputs
from actbench.training.optimization.optimizer import make_optimizer
from support.model_sections import CLOSE, LENGTH, VOCABULARY, act, gpt_section, ids, randomized
from support.recipe_text import changed, the_problem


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


# OLMoE's modules by ours; of a layer, below the layer. Several of theirs are one of ours.
OLMOE = {
    "tokens": "model.embed_tokens", "final_norm": "model.norm", "head.decoder": "lm_head",
    "attention_norm": "input_layernorm", "attention.qkv": "self_attn.q_proj self_attn.k_proj self_attn.v_proj",
    "attention.output": "self_attn.o_proj", "attention.query_norm": "self_attn.q_norm",
    "attention.key_norm": "self_attn.k_norm", "feed_forward_norm": "post_attention_layernorm",
    "feed_forward.router": "mlp.gate",
}  # fmt: skip


def olmoe_weight(theirs, name):
    """Our parameter of this name, from the state dict of Hugging Face's OLMoE."""
    layer, module = re.fullmatch(r"(layers\.\d+\.)?(.*)\.weight", name).groups()
    place = f"model.{layer}" if layer else ""
    if module in OLMOE:
        return torch.cat([theirs[f"{place}{one}.weight"] for one in OLMOE[module].split()])
    gate, up = theirs[f"{place}mlp.experts.gate_up_proj"].chunk(2, dim=1)
    return {"gate": gate, "up": up, "down": theirs[f"{place}mlp.experts.down_proj"]}[module.partition(".")[2]]


@pytest.mark.parametrize(("normalize", "n_kv_heads"), [(False, 4), (True, 2)])
def test_logits_loss_and_size_are_those_of_hugging_faces_olmoe(n_kv_heads, normalize):
    """Its queries and keys are normalised over their whole width."""
    sizes = {"vocab_size": VOCABULARY, "hidden_size": 32, "num_hidden_layers": 2, "num_attention_heads": 4}
    mixture = {"intermediate_size": 24, "num_experts": 6, "num_experts_per_tok": 2, "norm_topk_prob": normalize}
    config = OlmoeConfig(**sizes, **mixture, num_key_value_heads=n_kv_heads, pad_token_id=None, eos_token_id=None)
    reference = randomized(OlmoeForCausalLM(config))
    layout = {"n_kv_heads": n_kv_heads, "tie_embeddings": False, "qk_norm": True, "ffn_width": "fixed"}
    section = moe_gpt(**layout, moe=moe(normalize_top_k=normalize), activation=act("swiglu"))
    model = build(section, VOCABULARY, LENGTH, 0).eval()
    model.load_state_dict({name: olmoe_weight(reference.state_dict(), name) for name in model.state_dict()})
    tokens, targets = ids(), ids(seed=2)
    logits = reference(tokens).logits.detach()
    loss = F.cross_entropy(logits.flatten(0, 1), targets.flatten())
    for gradients in (False, True):  # the two ways to compute attention
        with torch.set_grad_enabled(gradients):
            torch.testing.assert_close((model.logits(tokens), model(tokens, targets)), (logits, loss), **CLOSE)
    assert sum(p.numel() for p in model.parameters()) == reference.num_parameters()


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


@pytest.mark.slow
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
    layer, x = block(load_balance=0.5, router_z=0.25).train(), rows()
    layer(x)
    total, reported = with_router_losses(torch.tensor(3.0), layer)
    logits = F.linear(x, layer.router.weight)
    load_balance = load_balancing_loss_func((logits,), 6, 2) / 2  # which multiplies by top_k
    router_z = logits.logsumexp(-1).square().mean()
    expected = 3 + 0.5 * load_balance + 0.25 / 2 * router_z  # megablocks divides by top_k
    torch.testing.assert_close([total, *reported], [expected, load_balance, router_z])
    torch.testing.assert_close(*(torch.autograd.grad(loss, layer.router.weight) for loss in (total, expected)))


def test_the_reported_load_counts_every_choice_of_an_expert():
    layer, x = block().eval(), rows()
    with watch_routers(layer) as sums:
        layer(x)
    chosen = F.linear(x, layer.router.weight).topk(2).indices
    expected = torch.bincount(chosen.flatten(), minlength=6) / chosen.numel()
    assert layer_statistics(sums["router"])["load"] == pytest.approx(expected.tolist())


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
