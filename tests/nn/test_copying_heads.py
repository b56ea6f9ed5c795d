"""What lets a small decoder copy from its context: copying heads, and the echo."""

from pathlib import Path

import pytest
import torch

from actbench.config import load_recipe
from actbench.evaluation.generation import complete
from actbench.evaluation.load import load
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.nn.build import build
from actbench.training.larger_budget import resume_shorter_run
from support.faults import refusal
from support.pretraining import plan_run, results, rows_of, train

COPYING = Path("nano/gpt-copying")
TOKENS = torch.randint(300, (2, 12), generator=torch.Generator().manual_seed(0))


def decoder(*changes):
    recipe = load_recipe(COPYING, ["model.init_outputs=scaled", *changes])  # with zeros, attention has no effect
    return build(recipe.model, 300, 32, seed=0)


@pytest.mark.parametrize("is_fused", [False, True])
def test_a_new_copying_head_looks_at_what_followed_its_token_however_long_ago(monkeypatch, is_fused):
    monkeypatch.setattr("actbench.nn.attention.FUSED_FROM_INFERENCE", 1)
    model = decoder()
    attention = model.layers[0].attention
    H, C = attention.n_heads, attention.d_head
    tokens = torch.arange(8 * C).view(8, C)
    tokens[:, -1] = tokens[:, 2]
    states = model.final_norm(model.tokens(tokens))
    queries_and_keys = attention.qkv(states)[..., : 2 * H * C]
    values = torch.eye(C).repeat(8, 1, H)  # so a head's output is its attention probabilities
    with torch.set_grad_enabled(not is_fused):
        output = attention.attend(torch.cat([queries_and_keys, values], dim=-1))
    on_follower = output[:, -1].view(8, H, C)[:, :, 3].mean(0)
    assert on_follower[0] < 0.01 and on_follower[1:].min() > 0.7


def test_only_queries_and_keys_start_otherwise():
    copying, ordinary = decoder().state_dict(), decoder("model.copying_heads=0").state_dict()
    changed = [name for name in ordinary if not torch.equal(copying[name], ordinary[name])]
    assert changed == ["layers.0.attention.qkv.weight", "layers.1.attention.qkv.weight"]


@pytest.mark.parametrize("recency", ["true", "false"])
def test_a_token_sees_neither_the_future_nor_another_document(recency):
    model = decoder(f"model.recency_bias={recency}")
    for length in (1, 7):
        torch.testing.assert_close(model.logits(TOKENS[:, :length]), model.logits(TOKENS)[:, :length])
    documents = torch.tensor([[0] * 5 + [1] * 7] * 2)
    torch.testing.assert_close(model.logits(TOKENS, documents)[:, 5:], model.logits(TOKENS[:, 5:]))


def test_a_share_of_the_training_sequences_echoes_and_no_held_out_one(tiny_recipe):
    plain = plan_run(tiny_recipe("gpt", batch={"sequences": 400}))
    echoing = plan_run(tiny_recipe("gpt", batch={"sequences": 400, "echo": 0.25}))
    batch, text = echoing.stream.batch(5), plain.stream.batch(5)["tokens"]
    assert (batch["tokens"] != text).any(1).float().mean() == pytest.approx(0.25, abs=0.07)
    assert torch.equal(batch["tokens"][:, 1:], batch["targets"][:, :-1])
    assert all(torch.isin(row, original).all() for row, original in zip(batch["tokens"], text, strict=True))
    torch.testing.assert_close(list(echoing.validation_batches()), list(plain.validation_batches()))


@pytest.mark.slow
def test_it_resumes_to_the_same_bits_and_generates(tiny_recipe):
    constant = {"kind": "constant", "warmup_fraction": 0}
    file = tiny_recipe("gpt", model={"copying_heads": 1}, batch={"echo": 0.5}, schedule=constant)
    whole = train(file, "budget.steps=5", runs="whole")
    train(file, "budget.steps=2")
    longer = plan_run(file, "budget.steps=5")
    resume_shorter_run(longer)
    assert len(rows_of(longer.folder)) == 2
    assert results(train(file, "budget.steps=5").folder) == results(whole.folder)
    assert complete(Scorer(whole, load(whole), batch_size=1), "a", until=(), max_tokens=3, temperature=1.0)


@pytest.mark.slow
def test_the_recipe_learns_to_copy_and_would_not_with_ordinary_heads(tmp_path):
    file = tmp_path / "short.yaml"
    file.write_text(f"extends: {COPYING}\nbudget: {{steps: 200}}\nvalidation: {{sequences: 8}}")
    # Nothing but their first appearance tells how these tokens go on.
    tokens = torch.randint(300, 1000, (16, 100), generator=torch.Generator().manual_seed(0))

    def share_copied(*changes):
        model = load(train(file, *changes))
        predicted = model.logits(tokens.repeat(1, 2)).argmax(-1)
        return (predicted[:, 100:-1] == tokens[:, 1:]).float().mean()

    assert share_copied() > 0.5
    assert share_copied("model.copying_heads=0") < 0.05


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (["model.copying_heads=3"], "copying_heads 3 needs n_heads above 3"),
        (["model.n_kv_heads=1"], "copying_heads 2 needs n_kv_heads: null"),
        (["model.qk_norm=true"], "copying_heads 2 needs qk_norm: false"),
        (["model.recency_bias=false", "model.attention=based"], "copying_heads 2 needs attention: softmax"),
        (["model.layout=gpt2"], "copying_heads: only with layout llama"),
        (["batch.separate_documents=true"], "batch.echo copies across documents"),
        (["corpus={source: recall, pairs: 4}"], "batch.echo needs a text corpus"),
    ],
)
def test_what_cannot_copy_is_refused_by_name(changes, message):
    assert message in refusal(decoder, *changes)
