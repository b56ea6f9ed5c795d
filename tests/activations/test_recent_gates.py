"""The gates of recent models equal their makers' blocks, in values and in gradients, on inputs beyond every bound."""

import importlib
from types import SimpleNamespace

import pytest
import torch

from actbench.activations import create
from support.activation_values import tensor

D_MODEL, WIDTH = 8, 40
SIZES = {"hidden_size": D_MODEL, "intermediate_size": WIDTH, "mlp_bias": False, "hidden_act": "silu"}
GEMMA = {"intermediate_size": [WIDTH], "hidden_activation": "gelu_pytorch_tanh", "activation_sparsity_pattern": [0.95]}
BLOCKS = [  # the model and the class in transformers, its config and arguments, and ours
    ("deepseek_v4", "DeepseekV4MLP", {"swiglu_limit": 10.0}, (), "bounded_swiglu"),
    ("glm5_next", "Glm5NextTextMLP", {"swiglu_limit": 10.0}, (), "bounded_swiglu"),
    ("step3p7", "Step3p7MLP", {"swiglu_limits_shared": [7.0]}, (0,), "bounded_swiglu(limit=7, after_silu=True)"),
    ("bitnet", "BitNetMLP", {"hidden_act": "relu2", "rms_norm_eps": 1e-5}, (), "bitnet_glu"),
    ("gemma3n", "Gemma3nTextMLP", GEMMA, (), "topk_geglu"),
]


@pytest.mark.parametrize(("model", "cls", "config", "arguments", "ours"), BLOCKS, ids=[row[0] for row in BLOCKS])
def test_it_is_the_block_of_transformers(model, cls, config, arguments, ours):
    try:
        module = importlib.import_module(f"transformers.models.{model}.modeling_{model}")
    except ImportError:
        pytest.skip(f"this version of transformers has no {model}")
    torch.manual_seed(0)
    block, activation = getattr(module, cls)(SimpleNamespace(**SIZES | config), *arguments), create(ours, width=WIDTH)
    their_gains = list(block.ffn_sub_norm.parameters()) if model == "bitnet" else []
    for theirs, mine in zip(their_gains, activation.parameters(), strict=True):
        assert torch.equal(theirs, mine)
        mine.data.copy_(theirs.data.normal_())
    x = (15 * torch.randn(50, D_MODEL)).requires_grad_()
    gate, value = block.gate_proj(x), block.up_proj(x)
    assert gate.max() > 20 and value.min() < -20 and value.max() > 20

    expected, output, upstream = block(x), block.down_proj(activation(gate, value)), torch.randn(50, D_MODEL)
    torch.testing.assert_close(output, expected, rtol=1e-4, atol=1e-4)
    gradients = torch.autograd.grad(output, [x, *activation.parameters()], upstream)
    torch.testing.assert_close(
        gradients, torch.autograd.grad(expected, [x, *their_gains], upstream), rtol=1e-3, atol=1e-3
    )


def motif(g, v):
    norms = [g**i / (g.pow(2 * i).mean(-1, keepdim=True) + 1e-6).sqrt() for i in (1, 2, 3)]
    return 0.5 * v * tensor([1 / 3]).sigmoid() * sum(norms)


@pytest.mark.parametrize(
    ("name", "definition"),
    [
        ("situ_glu", lambda g, v: 4 * (g / 4).tanh() / (1 + (-g).exp()) * 25 * (v / 25).tanh()),
        ("sssglu", lambda g, v: ((g - 1) / (1 + (g - 1).abs()) + 0.5) * v),
        ("drelu", lambda g, v: g.clamp(min=0) * v.clamp(min=0)),
        ("motif_glu", motif),
    ],
)
def test_it_is_its_published_formula(name, definition):
    gate, value = 30 * torch.randn(2, 6, WIDTH, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    torch.testing.assert_close(create(name).double()(gate, value), definition(gate, value), rtol=1e-6, atol=1e-6)
