"""Multi-query associative recall (MQAR; Arora et al. 2023, arXiv 2312.04927), in the setup of the ReBased paper.

An example lists key-value pairs. Then each key recurs once, and the model must predict its value:

    tokens    2 8 4 7   0 0 4 0 2 0
    targets                 7   8

Keys are from the lower half of the vocabulary, values from the upper half, and 0 fills the gaps.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
from tokenizers import Tokenizer, models, pre_tokenizers

from actbench.config.corpus import RecallCorpus
from actbench.config.schema import Recipe
from actbench.data import cache
from actbench.data.keys import keyed_generators
from actbench.data.tokens.tokenizer import token_type
from actbench.store.run import data_sha256

FORMAT = 1  # part of a run's identity: increment with every change to the examples
FILLER = 0
# A key recurs at the t-th free position with weight t^GAP_POWER. Most keys therefore recur soon, as words do in text.
GAP_POWER = -0.99


def examples(split: str, count: int, length: int, pairs: int, vocab_size: int) -> Iterator[np.ndarray]:
    """Yields examples of `length` tokens. Like a corpus, they do not depend on the run's seed."""
    first_value = vocab_size // 2
    places = np.arange(2 * pairs, length - 1, 2)
    weights = np.arange(1, len(places) + 1) ** GAP_POWER
    for random in keyed_generators(("recall", split, number) for number in range(count)):
        keys = 1 + random.choice(first_value - 1, pairs, replace=False)
        values = first_value + random.choice(vocab_size - first_value, pairs, replace=False)
        # Sorting exponential waiting times samples the positions by their weights, without replacement.
        drawn = np.argsort(random.exponential(size=len(places)) / weights)[:pairs]
        example = np.full(length, FILLER)
        example[0 : 2 * pairs : 2] = keys
        example[1 : 2 * pairs : 2] = values
        example[places[drawn]] = keys
        yield example


def pack_examples(recipe: Recipe, corpus: RecallCorpus) -> cache.Entry:
    """Returns the cache entry with the recipe's examples. It has the same files and metadata as a packed corpus."""
    length = recipe.batch.length
    vocab_size = recipe.tokenizer.vocab_size
    counts = {"train": corpus.examples, "validation": recipe.validation.sequences}
    digest = data_sha256({"recall": FORMAT, "pairs": corpus.pairs, "length": length, "tokens": vocab_size, **counts})

    def build(folder: Path, _: Path) -> dict[str, Any]:
        tokenizer = _number_tokenizer(vocab_size)
        (folder / "tokenizer.json").write_text(tokenizer.to_str(), encoding="utf-8")
        dtype = token_type(tokenizer)
        for split, count in counts.items():
            with (folder / f"{split}.bin").open("wb") as file:
                for example in examples(split, count, length, corpus.pairs, vocab_size):
                    file.write(example.astype(dtype).tobytes())
        return {
            "hash": digest,
            "corpus": corpus.model_dump(),
            "dtype": dtype.name,
            "vocabulary_size": vocab_size,
            "splits": {split: {"documents": count, "tokens": count * length} for split, count in counts.items()},
        }

    return cache.fetch(cache.root() / "tokens" / digest[:32], build, "examples of associative recall")


def _number_tokenizer(vocab_size: int) -> Tokenizer:
    """Returns a tokenizer that encodes "2 8 4" as the ids 2, 8 and 4, so that a model can be prompted."""
    vocabulary = {str(number): number for number in range(vocab_size)}
    tokenizer = Tokenizer(models.WordLevel(vocabulary, unk_token=str(FILLER)))
    tokenizer.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    return tokenizer
