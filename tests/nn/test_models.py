"""No optimisation changes a model's result. That it equals Hugging Face's is tested with import and export."""

import math
from unittest.mock import Mock

import pytest
import torch
from torch import nn
from torch.nn import functional as F

from actbench.bench.training_step import random_batch
from actbench.nn.bert import Bert, BertClassifier, BertSpans
from actbench.nn.build import build
from actbench.nn.dropout import set_keys
from actbench.nn.gpt import Gpt
from actbench.nn.heads import Classifier, Spans
from actbench.nn.loss import ALIGNMENT, CrossEntropy
from support.model_sections import CLOSE, LENGTH, VOCABULARY, act, bert_section, gpt_section, ids, randomized


def assert_same(output, expected, model):
    """Asserts equal outputs, and equal gradients of all parameters."""
    torch.testing.assert_close(output, expected, **CLOSE)
    upstream, parameters = torch.randn(output.shape, generator=torch.Generator().manual_seed(6)), [*model.parameters()]
    gradients = (
        torch.autograd.grad((y * upstream).sum(), parameters, materialize_grads=True) for y in (output, expected)
    )
    for gradient, other in zip(*gradients, strict=True):
        torch.testing.assert_close(gradient, other, rtol=1e-4, atol=1e-5 * max(1.0, other.abs().max().item()))


REAL = torch.arange(17) < torch.tensor([[17], [9], [1]])


def finetuned(kind, dropout, **changes):
    encoder = Bert(bert_section(dropout=dropout, **changes), VOCABULARY, LENGTH)
    model = BertClassifier(encoder, Classifier(32, 2, dropout)) if kind == "classes" else BertSpans(encoder, Spans(32))
    randomized(model).train()
    set_keys(model, 0, 5)
    return model


@pytest.mark.parametrize(("kind", "name"), [("classes", "raf"), ("spans", "poly_norm")])
def test_a_padded_batch_gives_the_outputs_of_its_single_texts(kind, name):
    model = finetuned(kind, 0.0, activation=act(name))
    tokens, segments = ids(), (torch.arange(17) >= 7).long().expand(3, 17)
    together = model(tokens, segments, REAL)
    alone = [
        model(tokens[i : i + 1, :n], segments[i : i + 1, :n], REAL[i : i + 1, :n]) for i, n in enumerate((17, 9, 1))
    ]
    if kind == "spans":
        assert (together[~REAL] == -math.inf).all()
        together, alone = together[REAL], [outputs[0] for outputs in alone]
    assert_same(together, torch.cat(alone), model)
    with torch.no_grad():
        evaluated = model.eval()(tokens, segments, REAL)
    torch.testing.assert_close(evaluated[REAL] if kind == "spans" else evaluated, together, **CLOSE)


def test_an_attention_mask_is_not_taken_for_the_masked_positions():
    with pytest.raises(TypeError, match="an attention mask goes into"):
        Bert(bert_section(), VOCABULARY, LENGTH)(ids(), torch.ones_like(ids()))


def test_dropout_does_not_depend_on_how_far_a_batch_is_padded():
    model, tokens = finetuned("classes", 0.3), ids()
    longer = (F.pad(x, (0, 7)) for x in (tokens, tokens % 2, REAL))
    assert_same(model(*longer), model(tokens, tokens % 2, REAL), model)


def test_token_wise_layers_see_a_rounded_number_of_real_tokens():
    model, rows = finetuned("classes", 0.0), []
    for module in model.encoder.layers.modules():
        if isinstance(module, nn.Linear | nn.LayerNorm):
            module.register_forward_pre_hook(lambda _, inputs: rows.append(inputs[0][..., 0].numel()))
    model(ids(), ids() % 2, REAL)
    assert set(rows) == {64, 3}  # 27 tokens, rounded up; in the last layer the first token of each text


@pytest.mark.parametrize(("placement", "positions"), [("post", "learned"), ("deepnet", "learned"), ("pre", "rotary")])
def test_selected_positions_have_the_states_that_they_have_among_all(placement, positions):
    model = randomized(Bert(bert_section(norm_placement=placement, positions=positions), VOCABULARY, LENGTH))
    assert (model.final_norm is not None) == (placement == "pre")
    at, real = torch.tensor([[0, 3, 16], [8, 1, 2], [5, 4, 11]]), torch.arange(17) < torch.tensor([[17], [9], [12]])
    rows = torch.arange(3)[:, None]
    for mask in (None, real):
        assert_same(model.encode(ids(), None, mask, at), model.encode(ids(), None, mask)[rows, at], model)


@pytest.mark.parametrize("family", ["bert", "gpt"])
def test_the_fused_kernel_of_long_sequences_computes_the_formula(monkeypatch, family):
    real = torch.arange(17) < torch.tensor([[17], [9], [12]])
    if family == "bert":
        model, inputs = randomized(Bert(bert_section(), VOCABULARY, LENGTH)), (ids(), None, real)
    else:
        model, inputs = randomized(Gpt(gpt_section(), VOCABULARY, LENGTH)), (ids(),)
    written_out = model.encode(*inputs)
    monkeypatch.setattr("actbench.nn.attention.FUSED_FROM_TRAINING", 17)
    monkeypatch.delattr("actbench.nn.attention.attention")
    assert_same(model.encode(*inputs), written_out, model)


def test_the_last_block_and_the_head_see_the_masked_positions_and_no_others():
    model, tokens = randomized(Bert(bert_section(), VOCABULARY, LENGTH)), ids()
    masked, targets = torch.tensor([[3, 16], [0, 5], [6, 16]]), torch.tensor([[5, 6], [7, 8], [9, 5]])
    seen = {}
    watched = {"first": model.layers[0].feed_forward, "last": model.layers[-1].feed_forward, "head": model.head}
    for name, module in watched.items():
        module.register_forward_pre_hook(lambda _, inputs, name=name: seen.update({name: inputs[0].shape[:-1]}))
    loss = model(tokens, masked, targets)
    assert seen == {"first": (3, 17), "last": (3, 2), "head": (6,)}
    full = model.logits(tokens)[torch.arange(3)[:, None], masked]
    torch.testing.assert_close(loss, F.cross_entropy(full.flatten(0, 1), targets.flatten()), **CLOSE)


def test_a_deepnet_block_is_its_formula():
    section = bert_section(n_layers=3, norm_placement="deepnet")
    block = randomized(Bert(section, VOCABULARY, LENGTH)).layers[1]
    x, alpha = torch.randn(2, 5, 32, generator=torch.Generator().manual_seed(3)), (2 * 3) ** 0.25
    q, k, v = (y.view(2, 5, 4, 8).transpose(1, 2) for y in block.attention.qkv(x).chunk(3, dim=-1))
    weights = torch.softmax(q @ k.transpose(-1, -2) / math.sqrt(8), dim=-1)
    attended = block.attention.output((weights @ v).transpose(1, 2).reshape(2, 5, 32))
    x1 = block.attention_norm(alpha * x + attended)
    fed = block.feed_forward.down(F.gelu(block.feed_forward.up(x1)))
    torch.testing.assert_close(block(x), block.feed_forward_norm(alpha * x1 + fed), **CLOSE)


def test_attention_weights_are_dropped_and_rescaled():
    attention = Bert(bert_section(d_model=4, n_heads=1, dropout=0.5), VOCABULARY, LENGTH).layers[0].attention
    attention.dropout.key.fill_(3)
    qkv = torch.cat([torch.zeros(1, 4, 8), torch.eye(4)[None]], dim=-1)  # equal weights, and values that reveal them
    got = attention.attend(qkv)
    torch.testing.assert_close(got, attention.dropout(torch.full((1, 4, 4), 0.25)))
    assert set(got.unique().tolist()) == {0.0, 0.5}


@pytest.mark.parametrize("family", [Bert, Gpt])
def test_activation_checkpointing_gives_the_same_bits_and_keeps_less(family):
    """With dropout, and an activation that draws from torch's generator."""

    class Noisy(nn.Module):
        def forward(self, x):
            return x * torch.rand_like(x)

    def trained(recompute):
        section = bert_section(dropout=0.2) if family is Bert else gpt_section(dropout=0.2)
        model = build(section, VOCABULARY, LENGTH, 0).train()
        model.recompute = recompute
        model.layers[0].feed_forward.activation = Noisy()
        set_keys(model, 0, 1)
        torch.manual_seed(3)
        saved = []
        with torch.autograd.graph.saved_tensors_hooks(lambda x: (saved.append(x.numel()), x)[1], lambda x: x):
            loss = model(**random_batch(section, 4, LENGTH, VOCABULARY))
        loss.backward()
        return loss, [parameter.grad for parameter in model.parameters()], sum(saved)

    (loss, gradients, saved), (same, others, fewer) = trained(False), trained(True)
    assert torch.equal(loss, same) and fewer < saved / 3
    assert all(torch.equal(a, b) if a is not None else b is None for a, b in zip(gradients, others, strict=True))


N, D, V = 75, 8, 50  # 32 rows at a time, and a remainder


def loss_inputs():
    """Hidden states, targets, weight and bias."""
    torch.manual_seed(0)
    hidden, weight, bias = (torch.randn(shape, requires_grad=True) for shape in ((N, D), (V, D), (V,)))
    return hidden, torch.randint(V, (N,)), weight, bias


@pytest.mark.parametrize(("bf16", "tolerance"), [(False, 1e-6), (True, 2e-2)])
def test_the_chunked_cross_entropy_has_the_value_and_gradients_of_the_plain_one(bf16, tolerance):
    hidden, targets, weight, bias = loss_inputs()
    expected = F.cross_entropy(F.linear(hidden, weight, bias), targets)
    with torch.autocast("cpu", torch.bfloat16, enabled=bf16):
        loss = CrossEntropy()(hidden, targets, weight, bias)
    torch.testing.assert_close(loss, expected, rtol=tolerance, atol=0)
    gradients, plain = (torch.autograd.grad(3 * value, [hidden, weight, bias]) for value in (loss, expected))
    for gradient, other in zip(gradients, plain, strict=True):
        assert (gradient - other).norm() <= tolerance * other.norm()
    # A row's gradients add up to 0. If the bias summed them in bf16, the targets' would all be off the same way.
    assert gradients[-1].sum().abs() < 3e-6


@pytest.mark.parametrize("gradients", [True, False])
def test_no_product_makes_all_logits(gradients, monkeypatch):
    monkeypatch.setattr("actbench.nn.loss.MAX_LOGITS", 10 * V)
    monkeypatch.setattr(F, "linear", linear := Mock(wraps=F.linear))
    with torch.set_grad_enabled(gradients):
        CrossEntropy()(*loss_inputs())
    rows = [len(call.args[0]) for call in linear.call_args_list if call.args[1].shape == (V, D)]
    assert sum(rows) == N and max(rows) == 10


def test_logits_keep_documents_apart_as_the_loss_does():
    model, tokens, targets = randomized(build(gpt_section(), VOCABULARY, LENGTH, seed=0)).eval(), ids(), ids(seed=2)
    documents = (torch.arange(tokens.shape[1]) >= 3).long().expand_as(tokens)
    loss = F.cross_entropy(model(tokens, documents=documents).flatten(0, 1), targets.flatten())
    torch.testing.assert_close(loss, model(tokens, targets, documents))


@pytest.mark.parametrize("has_bias", [True, False])
def test_a_padded_vocabulary_changes_no_loss_and_no_gradient(monkeypatch, has_bias):
    hidden, targets, weight, bias = loss_inputs()
    leaves = [hidden, weight, bias] if has_bias else [hidden, weight]

    def results():
        with torch.no_grad():
            validation_loss = CrossEntropy()(hidden, targets, weight, bias if has_bias else None)
        loss = CrossEntropy()(hidden, targets, weight, bias if has_bias else None)
        return [validation_loss, loss, *torch.autograd.grad(loss, leaves)]

    expected = results()
    monkeypatch.setitem(ALIGNMENT, "cpu", ALIGNMENT["cuda"])
    monkeypatch.setattr(F, "linear", linear := Mock(wraps=F.linear))
    torch.testing.assert_close(results(), expected)
    assert V % 64 and linear.call_args_list[0].args[1].shape == (V + -V % 64, D)
