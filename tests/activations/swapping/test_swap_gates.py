"""Any function of a gate and a value goes into a gated block, whose code multiplies the two itself."""

import copy

import pytest
import torch
import transformers
from peft import LoraConfig, get_peft_model
from torch import nn

import actbench
from actbench.activations import create
from support.faults import refusal
from support.foreign_models import INNER, LLAMA, WIDTH, build, logits, train

pytestmark = pytest.mark.filterwarnings("error::UserWarning", "ignore:The .grad attr")


def inputs():
    return 6 * torch.randn(3, 5, WIDTH, generator=torch.Generator().manual_seed(0))  # they reach the bounds


class Block(nn.Module):
    def __init__(self, combine):
        super().__init__()
        self.up, self.act, self.down = nn.Linear(WIDTH, 2 * INNER), nn.SiLU(), nn.Linear(INNER, WIDTH)
        vars(self)["_combine"] = combine

    def forward(self, x):
        gate, value = self.up(x).chunk(2, -1)
        return self.down(self._combine(self.act(gate), value))


@pytest.mark.parametrize("from_scratch", [True, False])
@pytest.mark.parametrize("name", ["bounded_swiglu", "drelu", "sssglu"])
def test_a_llama_computes_it_between_its_own_matrices(name, from_scratch):
    model, batch = build("llama")
    mlp, x = model.model.layers[1].mlp, inputs()
    expected = mlp.down_proj(create(name)(mlp.gate_proj(x), mlp.up_proj(x)))
    actbench.swap(model, name, from_scratch=from_scratch, sample=batch)
    torch.testing.assert_close(mlp(x), expected)


@pytest.mark.slow
@pytest.mark.parametrize("combine", [lambda a, v: a * v, lambda a, v: v * a, torch.mul, lambda a, v: v.mul(a)])
def test_gate_and_value_may_share_a_matrix_and_be_multiplied_in_any_order(combine):
    block, x = Block(combine), inputs()
    expected = block.down(create("situ_glu")(*block.up(x).chunk(2, -1)))
    actbench.swap(block, "situ_glu", from_scratch=True)
    torch.testing.assert_close(block(x), expected)
    torch.testing.assert_close(torch.compile(block, backend="aot_eager", fullgraph=True)(x), expected)


@pytest.mark.parametrize("sample", [None, inputs()])
@pytest.mark.parametrize("combine", [lambda a, v: a.clamp(max=7) * v, lambda a, v: a + v, lambda a, v: a / 2 * v])
def test_a_block_that_does_something_else_first_is_refused_and_stays(combine, sample):
    block = Block(combine)
    assert "must multiply act(gate) by it" in refusal(actbench.swap, block, "drelu", sample=sample)
    assert isinstance(block.act, nn.SiLU)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["llama", "modernbert", "gated_t5", "mixtral"])
def test_it_learns_and_comes_back_after_saving(kind, tmp_path):
    model, batch = build(kind)
    replaced = actbench.swap(model, "bitnet_glu", from_scratch=True).replaced
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0.01)))
    assert all((model.get_submodule(each.name).inner.weight != 1).any() for each in replaced)
    model.save_pretrained(tmp_path)
    loaded = actbench.restore(type(model).from_pretrained(tmp_path), tmp_path)
    torch.testing.assert_close(logits(loaded, batch), logits(model, batch))
    torch.testing.assert_close(logits(copy.deepcopy(model), batch), logits(model, batch))


@pytest.mark.slow
def test_it_can_be_drawn_and_swapped_back(tmp_path):
    model, batch = build("llama")
    before = logits(model, batch)
    assert actbench.swap(model, "clamped_swiglu", sample=batch).moved > 0.1
    actbench.plot_activations(model, tmp_path / "gate.svg", sample=batch)
    assert "clamped" in (tmp_path / "gate.svg").read_text()
    actbench.swap(model, "silu", sample=batch)
    torch.testing.assert_close(logits(model, batch), before)


def test_an_adapter_on_the_down_projection_gets_the_functions_output():
    model, x = transformers.Phi3ForCausalLM(transformers.Phi3Config(**LLAMA)), inputs()
    actbench.swap(model, "drelu", from_scratch=True)
    lora = LoraConfig(target_modules=["down_proj"], modules_to_save=["activation_fn"], init_lora_weights=False)
    mlp = get_peft_model(model, lora).base_model.model.model.layers[0].mlp
    gate, value = mlp.gate_up_proj(x).chunk(2, -1)
    torch.testing.assert_close(mlp(x), mlp.down_proj(gate.relu() * value.relu()))


SPARSE = """
def largest_eight(gate, value):
    product = gate.relu() * value
    smallest_kept = product.abs().topk(min(8, gate.shape[-1])).values[..., -1:]
    return product * (product.abs() >= smallest_kept)
"""


def test_a_gate_that_is_sparse_only_in_long_rows_gets_its_value(write):
    block, x, names = Block(torch.mul), inputs(), {}
    exec(SPARSE, names)
    expected = block.down(names["largest_eight"](*block.up(x).chunk(2, -1)))
    done = actbench.swap(block, f"{write(SPARSE, 'sparse.py')}:largest_eight", from_scratch=True)
    torch.testing.assert_close(block(x), expected)
    assert "assume value = 1" in repr(done)


SCHEDULED = """
import torch

class Scheduled(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.register_buffer("shift", torch.zeros(()))

    def forward(self, gate, value):
        return gate.relu() * (value + self.shift)
"""


def test_a_function_that_starts_as_a_product_follows_its_buffer(write):
    block, x = Block(torch.mul), inputs()
    actbench.swap(block, f"{write(SCHEDULED, 'scheduled.py')}:Scheduled")
    next(buffer for name, buffer in block.named_buffers() if name.endswith("shift")).fill_(2)
    gate, value = block.up(x).chunk(2, -1)
    restored = actbench.restore(Block(torch.mul), block.state_dict(), trust_code=True)
    restored.load_state_dict(block.state_dict())
    for each in (block, restored):
        torch.testing.assert_close(each(x), block.down(gate.relu() * (value + 2)))
