"""`swap` replaces the activations of all feed-forward blocks and no others, or refuses."""

import ast
import re

import pytest
import torch
from torch import nn
from torch.nn import functional as F
from transformers import AutoConfig, AutoModelForCausalLM

import actbench
from actbench.activations.swapping.slots import slot_at
from support.faults import refusal
from support.foreign_models import LLAMA, token_ids

EXPERTS = {"moe_intermediate_size": 8, "num_experts_per_tok": 2}
# Each architecture's own sizes, and the activations in the feed-forward blocks of its last layer.
ARCHITECTURES = {
    "apertus": ({}, ["mlp.act_fn"]),
    "bloom": ({}, ["mlp.gelu_impl"]),
    "falcon": ({}, ["mlp.act"]),
    "gemma3_text": ({"head_dim": 8}, ["mlp.act_fn"]),
    "gemma4_text": (
        {"head_dim": 8, "global_head_dim": 8, "vocab_size_per_layer_input": 50, "hidden_size_per_layer_input": 32},
        ["mlp.act_fn"],
    ),
    "jamba": (
        {"num_experts": 2, "attn_layer_period": 2, "attn_layer_offset": 0, "use_mamba_kernels": False},
        ["feed_forward.experts.act_fn"],
    ),
    "minimax": ({"num_local_experts": 2, "head_dim": 8}, ["mlp.experts.act_fn"]),
    "mpt": ({}, ["ffn.act"]),
    "opt": ({"ffn_dim": 24, "word_embed_proj_dim": 16}, ["activation_fn"]),
    "phi3": ({}, ["mlp.activation_fn"]),
    "qwen2_moe": (
        {**EXPERTS, "num_experts": 2, "shared_expert_intermediate_size": 12},
        ["mlp.experts.act_fn", "mlp.shared_expert.act_fn"],
    ),
    "recurrent_gemma": ({"block_types": ["attention", "recurrent"], "lru_width": 16}, ["mlp_block.act_fn"]),
    "xmod": ({"is_decoder": True, "default_language": "en_XX"}, ["intermediate.intermediate_act_fn"]),
}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ARCHITECTURES)
def test_an_architecture_has_its_blocks_swapped_and_comes_back_after_saving(kind, tmp_path):
    sizes, expected = ARCHITECTURES[kind]
    torch.manual_seed(0)
    model = AutoModelForCausalLM.from_config(AutoConfig.for_model(kind, **LLAMA, **sizes)).float().eval()
    batch = {"input_ids": token_ids(), "use_cache": False}
    result = actbench.swap(model, "mish", sample=batch)
    assert [each.name.partition(".1.")[2] for each in result.replaced if ".1." in each.name] == expected
    assert len(result.replaced) == 2 * len(expected) and result.moved > 0

    model.save_pretrained(tmp_path)
    loaded = AutoModelForCausalLM.from_pretrained(tmp_path)
    for each in result.replaced:  # transformers leaves the old activation's coefficients uninitialised
        for tensor in getattr(slot_at(loaded, each.name).get(), "state_dict", dict)().values():
            tensor.fill_(torch.nan)
    assert "actbench.restore" in refusal(loaded, **batch)
    torch.testing.assert_close(actbench.restore(loaded, tmp_path)(**batch).logits, model(**batch).logits)


class TwoMatrices(nn.Module):
    def __init__(self, width, has_module=True):
        super().__init__()
        self.up, self.down = nn.Linear(8, width), nn.Linear(width, 8)
        self.act = nn.GELU() if has_module else None

    def forward(self, x):
        return self.down(F.gelu(self.up(x)))


def stack(*layers):
    return nn.ModuleList(nn.ModuleDict(layer) for layer in layers)


def swapped(model, **options):
    return [each.name for each in actbench.swap(model, "relu", **options).replaced]


def advised(message):
    return [ast.literal_eval(patterns) for patterns in re.findall(r"where=(\[.*?\])", message)]


def test_a_block_with_an_inline_function_is_refused_beside_the_others():
    model = stack({"first": TwoMatrices(16)}, {"second": TwoMatrices(16, has_module=False)})
    message = refusal(actbench.swap, model, "relu")
    assert "1.second" in message and isinstance(model[0].first.act, nn.GELU)
    assert swapped(model, where=advised(message)[0]) == ["0.first.act"]


def test_an_adapter_keeps_its_function_but_a_narrow_expert_does_not():
    layer = {"dense": TwoMatrices(16), "bottleneck": TwoMatrices(4), "shared_expert": TwoMatrices(4)}
    assert swapped(stack(layer)) == ["0.dense.act", "0.shared_expert.act"]


def test_a_doubtful_module_in_a_layer_of_its_own_is_left_to_the_user():
    model = stack({"wide": TwoMatrices(16)}, {"narrow": TwoMatrices(4)})
    with_it, without_it = advised(refusal(actbench.swap, model, "relu"))
    assert swapped(model, where=without_it) == ["0.wide.act"]
    assert swapped(model, where=with_it) == ["0.wide.act", "1.narrow.act"]


def test_a_block_outside_the_numbered_layers_is_swapped_unless_it_is_a_head():
    parts = {"first": TwoMatrices(16), "layers": stack({"mlp": TwoMatrices(16)}), "head": TwoMatrices(16)}
    assert swapped(nn.ModuleDict(parts)) == ["first.act", "layers.0.mlp.act"]
