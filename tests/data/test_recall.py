"""The examples of associative recall are those that ReBased describes."""

from pathlib import Path

import numpy as np
import pytest

from actbench.config import load_recipe
from actbench.data.tokens.batches import RecallSequences
from actbench.data.tokens.packing import prepare_recipe
from actbench.data.tokens.recall import examples


@pytest.mark.parametrize("length", [20, 21, 64])
def test_each_key_recurs_once_at_an_even_place_and_its_value_is_the_target(length):
    packed = np.concatenate(list(examples("train", 50, length, pairs=5, vocab_size=16)))
    batch = RecallSequences(packed, length, pairs=5).batch(np.arange(50), [])
    for tokens, at, targets in zip(*(batch[key].tolist() for key in ("tokens", "at", "targets")), strict=True):
        listed = dict(zip(tokens[0:10:2], tokens[1:10:2], strict=True))
        assert set(listed) < set(range(1, 8)) and set(targets) < set(range(8, 16)) and len(set(targets)) == 5
        assert {tokens[place]: target for place, target in zip(at, targets, strict=True)} == listed
        assert sorted(at) == [place for place in range(10, length) if tokens[place]]
        assert all(place % 2 == 0 for place in at)


def test_a_key_recurs_early_by_a_power_law():
    recurs = np.stack(list(examples("train", 4000, length=10, pairs=1, vocab_size=16)))[:, 2::2] > 0
    assert recurs.mean(0) == pytest.approx([0.478, 0.240, 0.161, 0.121], abs=0.02)


def test_held_out_examples_are_new_and_every_size_names_other_data():
    def tokens(*changes):
        small = ["corpus.examples=40", "validation.sequences=40"]
        return prepare_recipe(load_recipe(Path("rebased/recall-nano"), [*small, *changes]))[0]

    data = tokens()
    assert len(np.unique(np.concatenate([data.train, data.validation]).reshape(80, -1), axis=0)) == 80
    assert tokens("seed=1").hash == data.hash
    for change in ("corpus.pairs=3", "corpus.examples=41", "batch.length=200", "tokenizer.vocab_size=300"):
        assert tokens(change).hash != data.hash, change
