"""A mixture of experts computes what a loop over experts does; its routers' losses; what a decoder's recipe may say."""

import json

import pytest
import torch
from model_sections import LENGTH, VOCABULARY, act, gpt_section, ids, randomized
from recipe_text import changed, the_problem
from test_pretrain import rows_of, the_run
from torch.nn import functional as F

from actbench.config import Recipe, dump, load_recipe
from actbench.config.model import MoeSection
from actbench.config.schema import OptimizerSection
from actbench.nn import grouped
from actbench.nn.build import activation_slots, build, slot_widths
from actbench.nn.experts import ExpertActivations, MixtureOfExperts
from actbench.nn.router import Router, RouterWatch, decide, losses, with_router_losses
from actbench.training.activation_record import sample_inputs
from actbench.training.optimizer import parameter_groups

EXPERTS = {"experts": 4, "top_k": 2, "d_expert": 24}


def moe(**changes):
    return MoeSection(**{"experts": 6, "top_k": 2, "d_expert": 24, **changes})


def moe_gpt(**changes):
    return gpt_section(**{"d_ff": None, "moe": moe(), **changes})


def block(name="poly_norm", **changes):
    return randomized(MixtureOfExperts(32, 24, act(name), moe(**changes)))


def rows(count=40, seed=2):
    return torch.randn(count, 32, generator=torch.Generator().manual_seed(seed), requires_grad=True)


def by_a_loop(layer, x):
    """Expert after expert: the tokens that go to it, through its two or three matrices, added up by their weights."""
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
    """Also by torch's own kernel, which is for GPUs, where this torch has it."""
    layer, x = block(name, **changes), rows(7 if "experts" in changes else 40)
    inputs, results = [x, *layer.parameters()], []
    for has_kernel in (False, True) if hasattr(F, "grouped_mm") else (False,):
        monkeypatch.setattr(grouped, "_has_kernel", lambda *_, has_kernel=has_kernel: has_kernel)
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
    monkeypatch.setattr(grouped, "_has_kernel", lambda *_: True)
    weight, ends = torch.randn(4, 8, 32), torch.tensor([0, 3, 3, 5])
    _, by_weight = grouped.grouped_linear_gradients(torch.randn(5, 8), torch.randn(5, 32), weight, ends)
    assert by_weight.isnan().flatten(1).all(1).tolist() == [False, True, False, True]
    assert (by_weight[[0, 2]] == 0).all()


def test_tokens_are_independent_and_low_precision_changes_matrix_products_alone():
    layer, x = block("poly_norm"), rows()
    y = layer(x)
    torch.testing.assert_close(y[3:5], layer(x[3:5]), rtol=1e-5, atol=1e-6)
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


def test_the_routers_losses_are_the_published_ones():
    even, chosen = torch.zeros(8, 4), torch.arange(8)[:, None] % 4
    load_balance, z = losses(decide(even, even.softmax(-1), chosen))
    torch.testing.assert_close((load_balance, z), (torch.tensor(1.0), torch.tensor(4.0).log().square()))
    one_expert = torch.tensor([[20.0, 0.0, 0.0, 0.0]]).expand(8, 4)
    assert losses(decide(one_expert, one_expert.softmax(-1), chosen * 0)).load_balance == pytest.approx(4.0, rel=1e-4)
    olmoe = pytest.importorskip("transformers.models.olmoe.modeling_olmoe")  # which multiplies by the number of choices
    logits = torch.randn(30, 6, generator=torch.Generator().manual_seed(4))
    probabilities = logits.softmax(-1)
    load_balance = losses(decide(logits, probabilities, probabilities.topk(2).indices)).load_balance
    torch.testing.assert_close(2 * load_balance, olmoe.load_balancing_loss_func((logits,), 6, 2))


def test_training_minimises_the_routers_losses_and_reports_them_apart():
    section = moe_gpt(moe=moe(load_balance=0.5, router_z=0.25))
    model, tokens = build(section, VOCABULARY, LENGTH, 0), ids()
    nats = model(tokens, tokens)
    total, apart = with_router_losses(nats, model)
    assert apart is not None and apart.load_balance >= 1 and apart.router_z > 0
    torch.testing.assert_close(total, nats + 0.5 * apart.load_balance + 0.25 / section.moe.top_k * apart.router_z)
    router = model.layers[0].feed_forward.router.weight
    with_losses, without = (torch.autograd.grad(loss, router, retain_graph=True)[0] for loss in (total, nats))
    assert not torch.allclose(with_losses, without)
    dense = build(gpt_section(), VOCABULARY, LENGTH, 0)
    loss = dense(tokens, tokens)
    assert with_router_losses(loss, dense) == (loss, None)


def test_routings_are_summed_over_batches_and_processes():
    model = build(moe_gpt(), VOCABULARY, LENGTH, 0).eval()
    parts = [ids(seed=1), ids(batch=2, seed=2)]
    by_layer = []
    for batches in (parts, [torch.cat(parts)], [parts[0]]):
        with RouterWatch(model) as watch, torch.no_grad():
            for batch in batches:
                model(batch, batch)
        watch.join(lambda sums: torch.stack([sums, sums]))  # two processes with the same batches
        by_layer.append(watch.by_layer())
    assert list(by_layer[0]) == ["layers.0", "layers.1"] and by_layer[2] != by_layer[0]
    for layer, other in zip(by_layer[0].values(), by_layer[1].values(), strict=True):
        assert sum(layer["load"]) == pytest.approx(1) and layer["dropped_tokens"] == 0
        assert 0 < layer["router_entropy"] < torch.tensor(6.0).log()
        assert all(layer[key] == pytest.approx(other[key]) for key in layer)
    busiest = max(max(layer["load"]) for layer in by_layer[2].values())
    assert watch.overall()["busiest_expert"] == pytest.approx(6 * busiest)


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


def test_an_experts_coefficients_have_a_slot_and_learn_as_their_layers():
    model = build(moe_gpt(activation=act("poly_norm"), moe=moe(activation_sharing="expert")), VOCABULARY, LENGTH, 0)
    assert list(activation_slots(model)) == [f"layers.{i}.expert.{e}" for i in range(2) for e in range(6)]
    assert set(slot_widths(model).values()) == {24}
    groups = parameter_groups(model, OptimizerSection(activation_overrides=[{"layers": "1", "lr": 0.5}]))
    sizes = {group["name"]: len(group["params"]) for group in groups}
    assert sizes["activation of layer 0"] == sizes["activation of layer 1"] == 12
    matrices = {id(p) for p in groups[0]["params"]}
    assert all(id(m.weight) in matrices for m in model.modules() if isinstance(m, Router | grouped.ExpertLinear))
    batch = {"tokens": ids(1, 2), "targets": ids(1, 2)}  # two tokens cannot reach all experts
    samples = sample_inputs(model, batch, torch.autocast("cpu", enabled=False))
    assert 0 < len(samples) < 12 and all(len(sample) for sample in samples.values())


@pytest.fixture
def moe_recipe(tiny_recipe):
    """Writes the recipe of a tiny mixture with an activation that learns; `changes` are those of its experts."""

    def write(changes, **sections):
        model = {"d_ff": None, "moe": {**EXPERTS, **changes}, "activation": {"name": "poly_norm"}}
        return tiny_recipe("gpt", model=model, **sections)

    return write


def test_identities_tell_losses_apart_that_were_computed_otherwise(moe_recipe):
    def identity(accumulate=1, **changes):
        return load_recipe(moe_recipe(changes, batch={"accumulate": accumulate})).identity()["model"]["moe"]

    for accumulate in (1, 2):  # the load may be balanced over a step or a micro-batch, the default of older runs
        step, micro_batch = (identity(accumulate, load_balance_over=over) for over in ("step", "micro_batch"))
        assert identity(accumulate) == step and (micro_batch == step) == (accumulate == 1)
        assert "load_balance_over" not in micro_batch
    # Older runs did not divide the z-loss by top_k.
    for changes, differs in (({}, True), ({"top_k": 1}, False), ({"router_z": 0.0}, False), ({"router_z": 0.1}, True)):
        assert identity(**changes) == {**EXPERTS, **changes, **({"router_z_over": "top_k"} if differs else {})}


def test_a_run_records_what_its_routers_decide(actbench, moe_recipe, tmp_path):
    recipe = moe_recipe({"activation_sharing": "expert"}, validation={"every_steps": 6})
    summary = json.loads(actbench("pretrain", "-r", recipe, "--json", check=0).stdout)
    assert 0 < summary["active_parameters"] < summary["parameters"]
    experts = summary["experts"]
    assert experts["dropped_tokens"] == 0 and 1 <= experts["busiest_expert"] <= 4
    assert 0 < experts["router_entropy"] < 1.4
    run = the_run(tmp_path / "runs")
    recorded = rows_of(run)
    assert all(row["load_balance"] >= 0.9 and row["router_z"] > 0 for row in recorded if row["kind"] == "train")
    routed = [row for row in recorded if row["kind"] == "experts"]
    assert [row["step"] for row in routed] == [6, 12]
    assert all(sum(layer["load"]) == pytest.approx(1) for row in routed for layer in row["layers"].values())
    slots = json.loads((run / "activations.json").read_text())["slots"]
    names = [f"layers.{layer}.expert.{expert}" for layer in range(2) for expert in range(4)]
    assert [slot["name"] for slot in slots] == names and {slot["width"] for slot in slots} == {24}
    for options in ((), ("--form", "training")):
        actbench("plot", "activations", run, "-o", "a.svg", *options, check=0)


GPT = changed("family: bert", "family: gpt")
MOE = GPT.replace("  d_ff: 32\n", "  moe:\n    experts: 8\n    top_k: 2\n    d_expert: 24\n")


def test_what_is_said_and_changes_nothing_makes_no_other_run(write):
    all_alike, shared = (load_recipe(write(GPT), [f"model.n_kv_heads={n}"]).identity() for n in (2, 1))
    defaults = ["model.n_kv_heads=null", "model.qk_norm=false", "model.moe=null", "model.init_outputs=scaled"]
    assert all_alike == load_recipe(write(GPT)).identity() == load_recipe(write(GPT), defaults).identity() != shared
    experts = write(MOE)
    apart = "model.moe.activation_sharing=expert"
    for name, matters in (("gelu", False), ("swiglu", False), ("poly_norm", True)):
        said = f"model.activation.name={name}"
        one, other = (load_recipe(experts, [said, *more]).identity() for more in ([], [apart]))
        assert (one != other) is matters, name
    mixed = "model.activation_overrides=[{layers: 1, name: raf}]"
    assert load_recipe(experts, [mixed, apart]).identity() != load_recipe(experts, [mixed]).identity()


def test_the_experts_width_takes_the_place_of_d_ff(write, tmp_path):
    recipe = load_recipe(write(MOE))
    assert recipe.model.d_ff == 24
    again = load_recipe(write(dump(recipe), "dump.yaml"))
    assert again == recipe and Recipe.model_validate_json(recipe.model_dump_json()) == recipe
    dense = write(GPT, "dense.yaml")
    assert load_recipe(dense, ["model.d_ff=null", "model.moe.d_expert=40"]).model.d_ff == 40
    problem = the_problem(dense, "model.moe.d_expert=40")
    assert "with moe, the width is moe.d_expert: leave d_ff out (null unsets an inherited key)" in str(problem)


@pytest.mark.parametrize(
    ("line", "said"),
    [
        ("layout: gpt2", "moe: only with layout llama"),
        ("layout: gpt2\n  qk_norm: true", "qk_norm and moe: only with layout llama"),
        ("layout: gpt2\n  rope_theta: 500000", "moe and rope_theta: only with layout llama"),
        ("n_kv_heads: 3", "n_heads (2) must be a multiple of n_kv_heads (3)"),
    ],
)
def test_what_does_not_go_together_is_told(write, line, said):
    assert "top_k (9) must be at most experts (8)" in str(the_problem(write(MOE.replace("top_k: 2", "top_k: 9"))))
    assert said in str(the_problem(write(MOE.replace("family: gpt\n", f"family: gpt\n  {line}\n"))))
