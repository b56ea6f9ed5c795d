"""Based and ReBased attention compute the papers' formulas, in any chunks, and differ from softmax in nothing else."""

import pytest
import torch
from torch.nn import functional as F
from torch.utils.flop_counter import FlopCounterMode

from actbench.nn.build import build
from actbench.nn.kernels import EXACT_KEYS, MIN_CHUNK, bidirectional_attention, causal_attention
from actbench.nn.size import size
from support.model_sections import CLOSE, VOCABULARY, bert_section, gpt_section, ids, randomized

both_kernels = pytest.mark.parametrize("kernel", ["based", "rebased"])
LONG = 2 * MIN_CHUNK + 9


def written_out(kernel, q, k, v, allowed):
    """The formula, with all weights at once."""
    s = torch.einsum("bhic,bhjc->bhij", q, k) / q.shape[-1] ** 0.5
    weights = {"based": 1 + s + s**2 / 2, "rebased": s**2}[kernel] * allowed
    return weights @ v / (weights.sum(-1, keepdim=True) + 1e-12)


def inputs(length, dtype=torch.float32):
    return torch.randn(3, 2, 2, length, 16, dtype=dtype, generator=torch.Generator().manual_seed(0))


@both_kernels
@pytest.mark.parametrize("chunk", [17, 20, 25, 115])
def test_chunks_give_the_formula_and_its_gradients_wherever_documents_end(kernel, chunk):
    qkv = inputs(115, torch.float64).requires_grad_()
    lengths = torch.tensor([[20, 1, 3, 76, 15], [1, 49, 9, 55, 1]])
    documents = torch.stack([torch.repeat_interleave(of_row) for of_row in lengths])
    allowed = (documents[:, None, :, None] == documents[:, None, None, :]).tril()
    outputs = [causal_attention(kernel, *qkv, documents, chunk), written_out(kernel, *qkv, allowed)]
    torch.testing.assert_close(*outputs)
    torch.testing.assert_close(*(torch.autograd.grad(y.square().sum(), qkv) for y in outputs))


@both_kernels
def test_long_sequences_equal_the_formula_in_single_precision(kernel):
    qkv = inputs(512)
    expected = written_out(kernel, *qkv.double(), torch.ones(512, 512).tril())
    torch.testing.assert_close(causal_attention(kernel, *qkv, None, 128), expected.float(), **CLOSE)
    real = torch.arange(512) < torch.tensor([[512], [70]])
    expected = written_out(kernel, *qkv.double(), real[:, None, None])
    for chunk in (128, 512):
        torch.testing.assert_close(bidirectional_attention(kernel, *qkv, real, chunk), expected.float(), **CLOSE)


def test_rebased_stays_exact_for_a_query_whose_few_weights_are_all_near_zero():
    q, k, v = inputs(LONG)
    k = k[:, :, :1].expand_as(k)
    q = q - 0.99 * k * (q * k).sum(-1, keepdim=True) / k.square().sum(-1, keepdim=True)  # nearly orthogonal
    documents = ((torch.arange(LONG) + 1) // 4)[None]  # one begins with the last token of each chunk
    expected = written_out("rebased", q, k, v, (documents == documents.T).tril())
    torch.testing.assert_close(causal_attention("rebased", q, k, v, documents, MIN_CHUNK), expected, **CLOSE)
    real = torch.arange(LONG) < torch.tensor([[1], [3]])
    expected = written_out("rebased", q, k, v, real[:, None, None])
    torch.testing.assert_close(bidirectional_attention("rebased", q, k, v, real, MIN_CHUNK), expected, **CLOSE)


def test_rebased_normalises_all_heads_together_and_learns_a_scale_and_a_shift():
    model = randomized(build(gpt_section(attention="rebased", layout="gpt2"), VOCABULARY, LONG, seed=0))
    attention = model.layers[0].attention
    x = torch.randn(2, LONG, 32, generator=torch.Generator().manual_seed(0))
    q, k, v = attention.qkv(x).chunk(3, dim=-1)
    q = F.layer_norm(q, [32]) * attention.query_norm.weight + attention.query_norm.bias
    k = F.layer_norm(k, [32]) * attention.key_norm.weight + attention.key_norm.bias
    heads = [each.view(2, LONG, 4, 8).transpose(1, 2) for each in (q, k, v)]
    y = written_out("rebased", *heads, torch.ones(LONG, LONG).tril())
    torch.testing.assert_close(attention(x), attention.output(y.transpose(1, 2).flatten(2)), rtol=0, atol=1e-4)


@both_kernels
def test_a_decoder_sees_neither_later_tokens_nor_other_documents(kernel):
    model = randomized(build(gpt_section(attention=kernel, n_kv_heads=2), VOCABULARY, LONG, seed=0))
    tokens, others = ids(time=LONG), ids(time=LONG, seed=2)
    others[:, 50:100] = tokens[:, 50:100]
    documents = (torch.arange(LONG) >= 50).long().expand(3, -1)
    ours, theirs = (model(each, documents=documents)[:, 50:100] for each in (tokens, others))
    torch.testing.assert_close(ours, theirs, **CLOSE)
    assert not torch.allclose(ours, model(tokens)[:, 50:100], atol=1e-2)


@both_kernels
def test_a_bert_ignores_padding_and_sees_later_tokens(kernel):
    model = randomized(build(bert_section(attention=kernel, positions="rotary"), VOCABULARY, LONG, seed=0))
    tokens = ids(batch=2, time=LONG)
    real = torch.arange(LONG) < torch.tensor([[LONG], [11]])
    alone = model.encode(tokens[1:, :11])
    torch.testing.assert_close(model.encode(tokens, attention_mask=real)[1:, :11], alone, **CLOSE)
    first = torch.zeros(2, 1, dtype=torch.int64)
    torch.testing.assert_close(
        model.encode(tokens, attention_mask=real, query_positions=first)[1:], alone[:, :1], **CLOSE
    )
    assert not torch.allclose(model.encode(tokens[1:, :5]), alone[:, :5], atol=1e-3)


@pytest.mark.parametrize("section", [gpt_section, bert_section])
def test_twice_the_length_takes_twice_the_arithmetic(section):
    model = build(section(attention="based"), VOCABULARY, 1024, seed=0)
    flops = []
    for length in (512, 1024):
        with FlopCounterMode(display=False) as counter:
            model.encode(ids(batch=1, time=length))
        flops.append(counter.get_total_flops())
    assert flops[1] / flops[0] == pytest.approx(2, abs=0.05)
    recorded = [size(section(attention="based"), VOCABULARY, length)["flops_per_token"] for length in (512, 1024)]
    assert recorded[0] == recorded[1]


def test_a_decoders_kernel_is_counted_as_a_chunk_of_keys_and_a_key_for_each_feature():
    keys = MIN_CHUNK + EXACT_KEYS + 8**2
    with_kernel = size(gpt_section(attention="based"), VOCABULARY, 1024)
    assert with_kernel["flops_per_token"] == size(gpt_section(), VOCABULARY, keys)["flops_per_token"]


@both_kernels
def test_a_kernel_computes_in_single_precision_under_autocast(kernel, monkeypatch):
    seen = []

    def watched(kernel, q, *others):
        seen.append((q @ q.mT).dtype)
        return causal_attention(kernel, q, *others)

    monkeypatch.setattr("actbench.nn.attention.causal_attention", watched)
    with torch.autocast("cpu", torch.bfloat16):
        build(gpt_section(attention=kernel), VOCABULARY, 24, seed=0)(ids(time=24))
    assert set(seen) == {torch.float32}


@both_kernels
@pytest.mark.parametrize("section", [gpt_section(), bert_section(), gpt_section(layout="hybrid", d_ff=None)])
def test_a_pair_shares_all_other_weights_and_records_the_difference_in_size(kernel, section):
    with_kernel = section.model_copy(update={"attention": kernel})
    softmax, other = (build(each, VOCABULARY, 24, seed=3) for each in (section, with_kernel))
    added = other.state_dict()
    for name, weight in softmax.state_dict().items():
        assert torch.equal(added.pop(name), weight), name
    assert bool(added) == (kernel == "rebased")
    share = sum(weight.numel() for weight in added.values()) / size(section, VOCABULARY, 24)["parameters"]
    assert size(with_kernel, VOCABULARY, 24)["parameters_ratio_to_gelu"] == pytest.approx(1 + share)


def test_the_hybrids_attention_has_neither_dropout_nor_biases():
    attention = build(gpt_section(layout="hybrid", d_ff=None, dropout=0.5), VOCABULARY, 24, seed=0).layers[1].attention
    assert attention.dropout.p == 0
    assert [name for name, _ in attention.named_parameters()] == ["qkv.weight", "output.weight"]


def test_the_hybrids_convolution_reads_a_token_and_the_two_before_it():
    block = randomized(build(gpt_section(layout="hybrid", d_ff=None), VOCABULARY, 24, seed=0)).layers[0]
    x = torch.randn(2, 9, 32, generator=torch.Generator().manual_seed(0))
    u = block.norm(x)
    convolved = (u[:, 3:6] * block.convolution.weight[:, 0].T).sum(1) + block.convolution.bias
    torch.testing.assert_close(block(x)[:, 5], x[:, 5] + convolved * block.gate(u[:, 5]) + u[:, 5], **CLOSE)
