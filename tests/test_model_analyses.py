"""Measurements inside constructed models: singular values, hidden states, dead units, gradients."""

import math

import pytest
import torch
from model_sections import act, gpt_section

from actbench.evaluation.analyses import LIMIT, activity, similarity
from actbench.evaluation.weight_rank import matrix_ranks, model_ranks
from actbench.nn.build import build

TOKENS = torch.randint(64, (2, 2, 4, 8), generator=torch.Generator().manual_seed(0))
BATCHES = [{"tokens": inputs, "targets": targets} for inputs, targets in TOKENS]
N_TOKENS = 2 * 4 * 8
EXPERTS = {"experts": 3, "top_k": 2, "d_expert": 12, "activation_sharing": "expert"}


def gpt(activation, **changes):
    return build(gpt_section(**{"layout": "gpt2", "d_ff": 40, **changes}, activation=act(activation)), 64, 8, seed=0)


def test_the_ranks_of_matrices_with_known_singular_values():
    ranks = matrix_ranks(torch.tensor([[0.0, 3.0, 0.0], [1.0, 0.0, 0.0]]))
    entropy = -(0.75 * math.log(0.75) + 0.25 * math.log(0.25))
    assert ranks["effective_rank"] == pytest.approx(math.exp(entropy)) == 2 * ranks["effective_rank_share"]
    assert ranks["stable_rank"] == pytest.approx((9 + 1) / 9) and ranks["full_rank"] == 2
    assert matrix_ranks(torch.tensor([2.0, 0.0201, 0.0199]).diag())["share_above_1_percent"] == pytest.approx(2 / 3)
    means = matrix_ranks(torch.stack([torch.eye(4), torch.tensor([1.0, 0.0, 0.0, 0.0]).diag(), torch.zeros(4, 4)]))
    assert means["stable_rank"] == means["effective_rank"] == pytest.approx((4 + 1 + 0) / 3)
    for shape in ((256, 256), (256, 704)):
        weight = 0.02 * torch.randn(shape, generator=torch.Generator().manual_seed(0))
        assert matrix_ranks(weight)["effective_rank_of_random"] == pytest.approx(1, abs=5e-3)


def test_every_feed_forward_matrix_is_measured_and_no_router():
    model = gpt("swiglu", layout="llama")
    assert model_ranks(model)["layers.1"]["gate"] == matrix_ranks(model.layers[1].feed_forward.gate.weight)
    assert list(model_ranks(gpt("poly_relu", layout="llama", d_ff=None, moe=EXPERTS))["layers.0"]) == ["in", "out"]


def test_similarity_is_the_mean_cosine_over_all_tokens_of_the_states_between_blocks():
    model, states = gpt("gelu"), []
    documents = (torch.arange(8) >= 3).long().expand(4, 8)
    batches = [{"tokens": TOKENS[0, 0], "documents": documents}, {"tokens": TOKENS[1, 0, :1]}]
    cosines = similarity(model, batches)["cosines"]
    model.layers[1].register_forward_hook(lambda _, inputs, output: states.append((inputs[0], output)))
    for batch in batches:
        model.encode(**batch)
    expected = torch.cat([torch.cosine_similarity(*pair, dim=-1).flatten() for pair in states]).mean().item()
    assert len(cosines) == 3 and cosines[1][2] == cosines[2][1] == pytest.approx(expected) and expected < 0.9999


@pytest.mark.parametrize("activation", ["relu", "gelu"])
def test_units_without_output_and_gradient_are_dead_and_others_are_not(activation):
    model = gpt(activation)
    first, second = (layer.feed_forward for layer in model.layers)
    with torch.no_grad():
        first.up.bias[:7] = -1e3  # never on
        second.up.weight[:5], second.up.bias[:5] = 0.0, 1e-6  # always on, with next to no output
        second.down.weight[:, 5] = 0.0  # no gradient, but an output
        second.up.weight[6], second.up.bias[6] = 0.0, 0.0  # no output; a gradient where the function is smooth
    off, weak = activity(model, BATCHES)["slots"].values()
    assert off["dead_share"] == off["weak_share"] == 7 / 40 <= off["zero_share"]
    assert (weak["dead_share"], weak["weak_share"]) == (1 / 40 if activation == "relu" else 0, 6 / 40)
    assert (off["rows"], off["units"]) == (N_TOKENS, 40)
    once = (torch.tensor(0), torch.tensor(0), torch.tensor(3))
    first.up.register_forward_hook(lambda _, inputs, output: output.index_put(once, torch.tensor(1.0)))
    assert activity(model, BATCHES)["slots"]["layers.0"]["dead_share"] == 6 / 40, "one token is enough"


def test_gradient_norms_are_those_of_the_mean_loss():
    model = gpt("poly_relu")
    norms, layer = activity(model, BATCHES)["gradient_norms"]["layers.1"], model.layers[1]
    torch.stack([model(**batch) for batch in BATCHES]).mean().backward()
    for key, part in (("block", layer), ("feed_forward", layer.feed_forward), ("attention", layer.attention)):
        gradient = torch.cat([parameter.grad.flatten() for parameter in part.parameters()])
        assert norms[key] == pytest.approx(gradient.norm().item(), rel=1e-4)


def test_histograms_hold_every_value():
    model, inputs = gpt("swiglu", layout="llama"), []
    gate = model.layers[0].feed_forward.gate
    gate.weight.data.mul_(40)
    gate.register_forward_hook(lambda module, _, output: inputs.append(output.detach().clone()))
    facts, values = activity(model, BATCHES)["slots"]["layers.0"]["inputs"], torch.cat(inputs).double()
    assert facts["below"] == pytest.approx((values < -LIMIT).double().mean().item())
    assert facts["above"] == pytest.approx((values >= LIMIT).double().mean().item()) and facts["above"] > 0
    assert sum(facts["fractions"]) + facts["below"] + facts["above"] == pytest.approx(1)
    assert (facts["mean"], facts["sd"]) == pytest.approx((values.mean().item(), values.std(correction=0).item()))


def test_the_activations_of_experts_are_one_slot_weighted_by_rows():
    model, rows = gpt("poly_relu", layout="llama", d_ff=None, moe=EXPERTS), []
    dead = model.layers[0].feed_forward.activation.experts[0]
    dead.register_forward_hook(lambda module, inputs, output: rows.append(len(output)))
    for parameter in dead.parameters():
        parameter.data.zero_()
    facts = activity(model, BATCHES)["slots"]["layers.0"]
    assert (facts["rows"], facts["units"]) == (2 * N_TOKENS, 12)
    assert 0 < facts["dead_share"] == pytest.approx(sum(rows) / facts["rows"])
