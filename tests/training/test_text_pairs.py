"""What lets a small BERT compare two texts: matching heads, the echo, mean pooling, and the recipe's `finetuning`."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from actbench.config import FinetuneSettings, SquadSettings, load_recipe
from actbench.config.finetuning import FinetuneGrid
from actbench.data.tokens.echo import SHORTEST_PIECE, with_echo
from actbench.evaluation.load import load_any
from actbench.nn.build import build
from actbench.training.finetuning.plan import plan_finetuning
from actbench.training.larger_budget import resume_shorter_run
from support.faults import refusal
from support.model_sections import CLOSE, LENGTH, VOCABULARY, bert_section, ids, randomized
from support.pretraining import plan_run, results, rows_of, train
from support.tiny import write_recipe
from support.toy_finetuning import SCORES, finetuned, toy_data

MATCHING = {"positions": "rotary", "attention_start": "local_and_matching"}
SEP = -1


@pytest.mark.parametrize("norm_placement", ["pre", "post"])
def test_half_of_the_heads_find_a_token_again_in_the_other_text_and_the_rest_start_local(norm_placement):
    width, n_words = 128, 30
    section = bert_section(d_model=width, norm_placement=norm_placement, **MATCHING)
    model = build(section, VOCABULARY, 2 * n_words, seed=0)
    words = torch.arange(n_words)
    tokens, segments = torch.cat((words, words.flip(0))), torch.arange(2).repeat_interleave(n_words)
    x = model.embedded(model.tokens(tokens), None, model.segments(segments))[None]
    for layer in model.layers:
        qkv = layer.attention.qkv(x).detach()
        qkv[0, :, 2 * width :] = 0.0
        qkv[0, 0, 2 * width :] = 1.0  # the only value, so that an output is the probability of the first token
        probabilities = layer.attention.attend(qkv)[0, :, :: layer.attention.d_head]  # (T, H)
        highest, query = probabilities[1:].max(0)
        twin = 2 * n_words - 1
        assert (query + 1)[[0, 2, 3]].tolist() == [1, twin, twin]
        assert highest[2:].min() > 0.2  # a token's attention is shared between itself and its twin


def test_matching_changes_only_queries_and_keys_and_alike_for_every_activation():
    usual = build(bert_section(positions="rotary"), VOCABULARY, LENGTH, seed=0).state_dict()
    gelu = build(bert_section(**MATCHING), VOCABULARY, LENGTH, seed=0).state_dict()
    raf = build(bert_section(activation={"name": "raf"}, **MATCHING), VOCABULARY, LENGTH, seed=0).state_dict()
    changed = [name for name in gelu if not torch.equal(gelu[name], usual[name])]
    assert changed == [f"layers.{layer}.attention.qkv.{part}" for layer in (0, 1) for part in ("weight", "bias")]
    for name in changed:
        assert torch.equal(gelu[name].chunk(3)[2], usual[name].chunk(3)[2]) and torch.equal(gelu[name], raf[name])


def test_the_mean_is_over_real_tokens_and_cls_stays_the_default():
    tokens = ids(batch=2, time=11)
    real = torch.arange(11) < torch.tensor([[11], [4]])
    model = randomized(build(bert_section(pooling="mean"), VOCABULARY, LENGTH, seed=0))
    short = tokens[1:, :4]
    expected = model.pooler(model.encode(short).mean(1, keepdim=True))
    torch.testing.assert_close(model.pooled(tokens, attention_mask=real)[1:], expected, **CLOSE)
    torch.testing.assert_close(model.pooled(short), expected, **CLOSE)

    model = randomized(build(bert_section(), VOCABULARY, LENGTH, seed=0))
    torch.testing.assert_close(model.pooled(short), model.pooler(model.encode(short)), **CLOSE)


def test_the_second_text_repeats_pieces_of_the_first_in_a_share_that_varies():
    length = 60
    text = np.tile(np.arange(length), (300, 1))  # a token is its position
    pairs, segments = with_echo(text, [(row,) for row in range(300)], 1.0, SEP)
    shares = []
    for pair, segment in zip(pairs, segments, strict=True):
        (cut,) = np.flatnonzero(pair == SEP)
        assert length // 3 <= cut <= 2 * length // 3
        assert pair[:cut].tolist() == list(range(cut)) and segment.tolist() == (text[0] > cut).tolist()
        second = pair[cut + 1 :]
        is_repeated = second < cut
        assert (second == text[0, cut + 1 :])[~is_repeated].all()
        pieces = np.split(second, np.flatnonzero(np.diff(second) != 1) + 1)
        assert all(len(piece) >= SHORTEST_PIECE for piece in pieces[:-1])
        shares.append(is_repeated.mean())
    assert np.mean(shares) == pytest.approx(2 / 3, abs=0.05) and min(shares) == 0 and max(shares) == 1


def test_a_share_of_the_training_sequences_echoes_and_no_held_out_one(tiny_recipe):
    plain = plan_run(tiny_recipe(batch={"sequences": 400}))
    echoing = plan_run(tiny_recipe(batch={"sequences": 400, "echo": 0.25}))
    batch, plain_batch = echoing.stream.batch(5), plain.stream.batch(5)
    is_pair = batch["segments"][:, -1] == 1
    assert is_pair.float().mean() == pytest.approx(0.25, abs=0.07) and not batch["segments"][:, 0].any()
    assert torch.equal(batch["tokens"][~is_pair], plain_batch["tokens"][~is_pair])
    assert not torch.equal(batch["targets"][is_pair], plain_batch["targets"][is_pair])
    torch.testing.assert_close(list(echoing.validation_batches()), list(plain.validation_batches()))

    echoing.stream.shard(1, 2)  # as the second of two processes
    torch.testing.assert_close(echoing.stream.batch(5), {name: rows[200:] for name, rows in batch.items()})


@pytest.mark.slow
def test_the_echo_trains_the_second_segment_and_resumes_to_the_same_bits(tiny_recipe):
    constant = {"kind": "constant", "warmup_fraction": 0}
    file = tiny_recipe(model=MATCHING, batch={"echo": 0.5}, schedule=constant, optimizer={"weight_decay": 0})
    whole = train(file, "budget.steps=5", runs="whole")
    initial = build(whole.recipe.model, whole.info["data"]["vocabulary_size"], 32, seed=0)
    assert not torch.equal(load_any(whole).segments.weight[1], initial.segments.weight[1])

    train(file, "budget.steps=2")
    longer = plan_run(file, "budget.steps=5")
    resume_shorter_run(longer)
    assert len(rows_of(longer.folder)) == 2
    assert results(train(file, "budget.steps=5").folder) == results(whole.folder)


@pytest.mark.parametrize(
    ("recipe", "changes", "message"),
    [
        ("nano/gpt", ["finetuning.center_scores=true"], "center_scores needs a BERT"),
        ("nano/bert", ["finetuning.length=65", "model.positions=learned"], "finetuning.length needs"),
        ("nano/bert", ["model.attention_start=local_and_matching", "model.n_heads=1"], "needs two heads"),
        ("nano/bert", ["model.attention_start=local_and_matching", "model.positions=learned"], "positions: rotary"),
    ],
)
def test_what_cannot_apply_is_refused_by_name(recipe, changes, message):
    assert message in refusal(load_recipe, Path(recipe), changes)


@pytest.fixture(scope="module")
def parent(tmp_path_factory, corpus_file):
    """A BERT whose recipe says how to fine-tune it."""
    finetuning = {"lr": 7e-4, "length": 48, "center_scores": True}
    sections = {"model": {"positions": "rotary"}, "budget": {"steps": 1}, "finetuning": finetuning}
    return train(write_recipe(tmp_path_factory.mktemp("parent"), corpus_file, **sections))


def test_the_recipes_rate_serves_unless_a_setting_or_a_grid_gives_one(parent, encoder, tmp_path):
    def rates(run, settings, grid=None):
        return [plan.settings.lr for plan in plan_finetuning(run, [toy_data()], [0], settings, tmp_path, grid)]

    assert rates(parent, FinetuneSettings()) == rates(parent, SquadSettings()) == [7e-4]
    assert rates(parent, FinetuneSettings(lr=5e-5)) == rates(encoder, FinetuneSettings()) == [5e-5]
    assert rates(parent, FinetuneSettings(), FinetuneGrid(lr=[1e-4, 2e-4])) == [1e-4, 2e-4]


@pytest.mark.slow
def test_a_head_for_scores_starts_at_their_mean_if_the_recipe_says_so(parent, encoder, tmp_path):
    data = toy_data(SCORES)
    data = replace(data, train=[replace(example, label=example.label + 40) for example in data.train])
    for run, start in ((parent, 40.5), (encoder, 0.0)):
        tuned = finetuned(run, tmp_path, data=data, keep_weights=True)
        assert load_any(tuned).classifier.dense.bias.item() == pytest.approx(start, abs=0.3)


def test_fine_tuning_reads_as_many_tokens_as_the_recipe_says(parent, tmp_path):
    data = toy_data()
    long_ones = [replace(example, text_a=" ".join([example.text_a] * 40)) for example in data.train]
    said = []
    tuned = finetuned(parent, tmp_path, said.append, data=replace(data, train=long_ones), keep_weights=True)
    assert "truncated to 48 tokens" in " ".join(said) and "finetuning.length: 48" in " ".join(said)
    assert load_any(tuned).encoder.length == 48 and parent.recipe.context_length == 32
