"""Units needed and largest inputs: known answers, a plain recount, and the commands that show them."""

import json
import math

import pytest
import torch

from actbench.config import load_recipe
from actbench.evaluation.inspection.measurements import sequences_per_batch
from actbench.evaluation.inspection.units import _Block, _Truncation, units
from actbench.nn.build import build
from support import checkpoints
from support.commands import command
from support.model_sections import act, gpt_section, randomized

TOKENS = torch.randint(64, (16, 8), generator=torch.Generator().manual_seed(0))
EXPERTS = {"layout": "llama", "d_ff": None, "moe": {"experts": 3, "top_k": 2, "d_expert": 24}}


def model_and_batch(activation, **changes):
    """The targets are the model's own first choices, so every error in it raises the loss."""
    section = gpt_section(**{"layout": "gpt2", "d_ff": 40, **changes}, activation=act(activation))
    model = randomized(build(section, 64, 8, seed=0)).eval()
    return model, {"tokens": TOKENS, "targets": model(TOKENS).argmax(-1)}


def test_a_unit_counts_by_its_own_experts_column():
    mixture = model_and_batch("silu", **EXPERTS)[0].layers[0].feed_forward
    h, ends = torch.randn(4, 24), torch.tensor([1, 1, 4])  # the second expert has no token
    added = [h[row] * mixture.down.weight[expert] for row, expert in enumerate([0, 2, 2, 2])]  # (D, F) each
    torch.testing.assert_close(_Block(mixture).magnitudes(h, ends), torch.stack(added).norm(dim=1))


@pytest.mark.parametrize("changes", [{}, EXPERTS], ids=["dense", "mixture"])
@torch.no_grad()
def test_the_dropped_units_leave_the_stated_error_in_each_block(changes):
    model, batch = model_and_batch("swiglu", **changes)
    block, seen = _Block(model.layers[1].feed_forward), []
    block.down.register_forward_pre_hook(block.observe)
    block.down.register_forward_pre_hook(lambda _, inputs: seen.append(inputs))
    model(**batch)
    (h, *ends), truncated = seen[0], _Truncation(block, 0.3)(block.down, seen[0])
    whole = block.down(h, *ends) - block.down(0 * h, *ends)
    error = (block.down(h, *ends) - block.down(*truncated)).norm(dim=-1) / whole.norm(dim=-1)
    assert error.mean().item() == pytest.approx(0.3, abs=0.01)


@torch.no_grad()
def test_the_share_is_the_smallest_that_keeps_perplexity_within_one_percent():
    model, batch = model_and_batch("swiglu")
    found, dense = units(model, [batch]), model(**batch).item()
    blocks = [_Block(layer.feed_forward) for layer in model.layers]
    hooks = [block.down.register_forward_pre_hook(block.observe) for block in blocks]
    model(**batch)

    def perplexity_ratio(cett):
        while hooks:
            hooks.pop().remove()
        hooks.extend(block.down.register_forward_pre_hook(_Truncation(block, cett)) for block in blocks)
        return math.exp(model(**batch).item() - dense)

    assert perplexity_ratio(found["cett"]) <= 1.01 < perplexity_ratio(found["cett"] + 1 / 256)


@torch.no_grad()
@pytest.mark.parametrize("factor", [1, 0.01])
def test_the_largest_values_are_those_of_all_batches(factor):
    model, batch = model_and_batch("swiglu")
    for parameter in model.layers[0].feed_forward.parameters():
        parameter.mul_(factor)
    found = units(model, [{key: value[rows] for key, value in batch.items()} for rows in (slice(1), slice(1, None))])
    seen = []
    model.layers[0].feed_forward.activation.register_forward_hook(lambda _, pair, h: seen.extend([h, *pair]))
    model(**batch)
    slot = found["slots"]["layers.0"]
    assert [slot["largest_input"], *slot["largest_arguments"]] == pytest.approx([x.abs().max().item() for x in seen])


@pytest.mark.slow
def test_analyze_activity_measures_a_published_model(tmp_path, corpus_file, monkeypatch):
    monkeypatch.chdir(tmp_path)
    checkpoints.save(checkpoints.reference("llama"), tmp_path / "llama")
    assert "give a corpus with --corpus" in command("analyze", "activity", "hf:llama", check=2).stderr
    done = command("analyze", "activity", "hf:llama", "--corpus", corpus_file, "--table", "t.csv", "--json")
    (found,) = json.loads(done.stdout)["units"]
    assert found["sequences"] == 8192 // checkpoints.LENGTH and found["slots"]["layers.1"]["units"] == 48
    assert "share_needed" in (tmp_path / "t-units.csv").read_text() and (tmp_path / "activity-units.svg").exists()


def test_a_published_model_is_measured_in_the_memory_of_a_laptop():
    """SmolLM2-135M would need over 20 GB in batches of 8,192 tokens, or if each head's weights were kept."""
    sizes = ["model.n_layers=30", "model.d_model=576", "model.n_heads=9", "batch.length=2048"]
    assert sequences_per_batch(load_recipe("ladder/430k", sizes), 2048) == 1
    assert sequences_per_batch(load_recipe("ladder/430k"), 128) == 64

    model, kept = build(gpt_section(), 64, 1024, seed=0).eval(), []
    tokens = torch.zeros(1, 1024, dtype=torch.long)
    with torch.autograd.graph.saved_tensors_hooks(lambda tensor: kept.append(tensor.numel()), lambda _: None):
        model(tokens, tokens)
    assert 0 < max(kept) < 1024**2
