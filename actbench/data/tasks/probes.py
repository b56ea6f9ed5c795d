"""Synthetic tasks in GLUE's formats, generated from held-out documents, for machines without GLUE. They are not GLUE.

A passage is a sentence of 6 to 12 words, or one of the equal parts of a longer sentence. It is lower-cased and has no
punctuation, so no capital or full stop reveals a sentence boundary. Each passage or pair occurs once per task, with a
single label, so the training examples can be split further without leakage.
"""

import hashlib
import math
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache, partial
from itertools import chain, combinations, pairwise

import numpy as np

from actbench.config.corpus import MixtureCorpus
from actbench.config.schema import Recipe
from actbench.data.corpus import builtin
from actbench.data.corpus.split import split_hash
from actbench.data.keys import keyed_generator
from actbench.data.tasks.base import Example, Task, TaskData, digest
from actbench.errors import BadInput, Problem

TASKS: dict[str, Task] = {
    task.name: task
    for task in (
        Task("probe_swap", "classification", ("intact", "swapped"), ("accuracy",), stand_in=True),
        Task("probe_order", "classification", ("exchanged", "follows"), ("accuracy",), stand_in=True),
        Task("probe_overlap", "regression", (), ("pearson", "spearman"), stand_in=True),
        Task("probe_shuffle", "classification", ("intact", "shuffled"), ("accuracy",), stand_in=True),
    )
}
"""The tasks by name. probe_swap and probe_shuffle have CoLA's format, probe_order RTE's, and probe_overlap STS-B's.

A small model learns probe_shuffle fastest.
"""

HOW = {
    "probe_swap": "a passage as it was, or with two words at most 3 apart exchanged",
    "probe_order": "two passages that follow one another in the text, in their order or exchanged",
    "probe_overlap": "a passage, and the same with some words replaced by those of another; the score is "
    "5 times the share of content words (all but the 100 commonest) in common, as Dice's coefficient",
    "probe_shuffle": "a passage as it was, or its words in random order",
}

BUILT_IN_FRACTION = 0.05  # the fraction of the built-in corpus that the shipped recipes hold out
SEED = 0  # seeds the train/dev split and the labels

_WORDS = range(6, 13)  # in a passage
_MAX_CHARACTERS = 4_000_000  # of text read: some 60,000 passages
_DEV_SHARE = 0.2  # of the passages; whole documents are assigned, so the fraction may be a little larger
_MIN_EXAMPLES = {"train": 500, "dev": 100}  # with fewer examples, a score says nothing about the model
_SWAP_DISTANCE = 3
_N_FUNCTION_WORDS = 100

_SENTENCE_END = re.compile(r"(?<=[.!?])[\"')\]]*\s+(?=[\"'(\[]?[A-Z])")
_CODE = re.compile(r"[<>=|{}\\@$^~#*_`]|://|\w\(")
_WORD = re.compile(r"[^\W_]+(?:['’-][^\W_]+)*")

Passage = tuple[str, ...]
Stretch = list[Passage]  # consecutive passages


def probes_for(recipe: Recipe) -> dict[str, TaskData]:
    """Returns the tasks, generated from the part of the built-in corpus that this recipe does not train on."""
    parts = recipe.corpus.parts if isinstance(recipe.corpus, MixtureCorpus) else [recipe.corpus]
    is_trained_on = any(part.source == "builtin" for part in parts)
    return built_in_probes(recipe.validation.fraction if is_trained_on else BUILT_IN_FRACTION)


@lru_cache(maxsize=2)
def built_in_probes(fraction: float) -> dict[str, TaskData]:
    """Returns the tasks, generated from built-in documents that a run with this validation fraction holds out."""
    share = min(fraction, BUILT_IN_FRACTION)
    return build_probes(text for text in builtin.documents() if split_hash(text) < share)


def build_probes(documents: Iterable[str]) -> dict[str, TaskData]:
    """Returns the tasks, by name, from `documents` that no model was trained on.

    The same documents give the same examples. `train` and `evaluation["dev"]` share no document. They also share no
    passage, even if it occurs in several documents. 250,000 characters give 1,500 to 3,000 training examples per task,
    and a quarter as many dev examples. Reading stops after 4,000,000 characters.

    Raises BadInput if the documents give too few examples.
    """
    by_split = _split(documents)
    counts: Counter[str] = Counter()
    for passage in chain.from_iterable(by_split["train"]):
        counts.update(passage)
    ranked = sorted(counts, key=lambda word: (-counts[word], word))
    makers: dict[str, Callable[[list[Stretch], np.random.Generator], list[Example]]] = {
        "probe_swap": partial(_altered, _swapped),
        "probe_order": _order,
        "probe_overlap": partial(_overlap, frozenset(ranked[:_N_FUNCTION_WORDS])),
        "probe_shuffle": partial(_altered, _shuffled),
    }
    tasks = {}
    for name, make in makers.items():
        splits = {split: make(stretches, keyed_generator(name, SEED, split)) for split, stretches in by_split.items()}
        _check_sizes(name, splits)
        facts = {
            "task": name,
            "source": "stand-in task made from the held-out data, not a public benchmark",
            "how": HOW[name],
            "seed": SEED,
            "subset": False,
            "splits": {split: {"rows": len(rows), "examples_sha256": digest(rows)} for split, rows in splits.items()},
        }
        tasks[name] = TaskData(TASKS[name], splits["train"], {"dev": splits["dev"]}, facts)
    return tasks


def _check_sizes(name: str, splits: dict[str, list[Example]]) -> None:
    if any(len(splits[split]) < minimum for split, minimum in _MIN_EXAMPLES.items()):
        sizes = ", ".join(f"{len(examples)} {split}" for split, examples in splits.items())
        needed = ", ".join(f"{minimum} {split}" for split, minimum in _MIN_EXAMPLES.items())
        message = f"too little held-out data for {name}: it gives {sizes} examples, needed: {needed}"
        hint = "use a larger corpus, more documents or a larger held-out fraction"
        raise BadInput(Problem(message, hint=hint))


def _split(documents: Iterable[str]) -> dict[str, list[Stretch]]:
    """Assigns each document to "train" or "dev", and returns the passages of both splits without duplicates."""
    characters = 0
    texts = set()
    for text in documents:
        texts.add(text)
        characters += len(text)
        if characters >= _MAX_CHARACTERS:
            break
    ranked = sorted(texts, key=lambda text: hashlib.sha256(f"{SEED}/{text}".encode()).digest())
    by_document = [list(_stretches(text)) for text in ranked]
    n_passages = sum(len(stretch) for stretch in chain.from_iterable(by_document))
    limit = _DEV_SHARE * n_passages
    train: list[Stretch] = []
    dev: list[Stretch] = []
    n_dev = 0
    for stretches in by_document:
        size = sum(map(len, stretches))
        if n_dev < limit and n_dev + size <= 1.5 * limit:  # a document that is too large goes to training
            dev += stretches
            n_dev += size
        else:
            train += stretches
    seen: set[Passage] = set()
    return {"train": _unseen(train, seen), "dev": _unseen(dev, seen)}


def _unseen(stretches: list[Stretch], seen: set[Passage]) -> list[Stretch]:
    """Drops the passages in `seen`, splitting a stretch at each of them, and adds the remaining passages to `seen`."""
    unseen: list[Stretch] = []
    for stretch in stretches:
        unseen.append([])
        for passage in stretch:
            if passage in seen:
                unseen.append([])
            else:
                unseen[-1].append(passage)
                seen.add(passage)
    return [stretch for stretch in unseen if stretch]


def _stretches(text: str) -> Iterator[Stretch]:
    """Yields each paragraph's stretches of passages. A sentence that is too short or not prose ends a stretch."""
    for paragraph in re.split(r"\n\s*\n", text):
        stretch: Stretch = []
        sentences = _SENTENCE_END.split(" ".join(paragraph.split()))
        for sentence in [*sentences, ""]:  # the empty one ends the last stretch
            if passages := _passages(sentence):
                stretch += passages
            elif stretch:
                yield stretch
                stretch = []


def _passages(sentence: str) -> list[Passage]:
    """Cuts a sentence into equal parts of 6 to 12 words; returns none if it is too short or not prose."""
    words = [word.lower() for word in _WORD.findall(sentence)]
    is_prose = sentence.endswith((".", "!", "?", '"', ")")) and not _CODE.search(sentence)
    if not is_prose or len(words) < _WORDS.start or sum(word.isalpha() for word in words) < 0.8 * len(words):
        return []
    n_parts = math.ceil(len(words) / max(_WORDS))
    cuts = [len(words) * i // n_parts for i in range(n_parts + 1)]
    parts = [tuple(words[start:end]) for start, end in pairwise(cuts)]
    is_repetitive = any(len(set(part)) <= len(part) // 2 for part in parts)
    return [] if is_repetitive else parts


def _balanced(n: int, random: np.random.Generator) -> np.ndarray:
    return random.permutation(np.arange(n) % 2)


def _altered(
    alter: Callable[[Passage, np.random.Generator], Sequence[str]],
    stretches: list[Stretch],
    random: np.random.Generator,
) -> list[Example]:
    """Returns every passage, half of them altered and labelled 1."""
    passages = [*chain.from_iterable(stretches)]
    labels = _balanced(len(passages), random)
    examples = []
    for passage, label in zip(passages, labels, strict=True):
        words = alter(passage, random) if label else passage
        examples.append(Example(" ".join(words), None, float(label)))
    return examples


def _swapped(passage: Passage, random: np.random.Generator) -> Sequence[str]:
    """Exchanges two different words that are at most 3 apart."""
    all_pairs = combinations(range(len(passage)), 2)
    pairs = [(i, j) for i, j in all_pairs if j - i <= _SWAP_DISTANCE and passage[i] != passage[j]]
    i, j = pairs[random.integers(len(pairs))]
    words = list(passage)
    words[i], words[j] = words[j], words[i]
    return words


def _shuffled(passage: Passage, random: np.random.Generator) -> Sequence[str]:
    words = passage
    while words == passage:
        words = tuple(passage[i] for i in random.permutation(len(passage)))
    return words


def _order(stretches: list[Stretch], random: np.random.Generator) -> list[Example]:
    """Returns all pairs of adjacent passages: half in their original order (label 1), and half swapped (label 0)."""
    pairs: list[tuple[str, str]] = []
    for stretch in stretches:
        pairs += pairwise(" ".join(passage) for passage in stretch)
    examples = []
    for (first, second), label in zip(pairs, _balanced(len(pairs), random), strict=True):
        examples.append(Example(first, second, 1.0) if label else Example(second, first, 0.0))
    return examples


def _overlap(function_words: frozenset[str], stretches: list[Stretch], random: np.random.Generator) -> list[Example]:
    """Returns pairs of equally long texts with scores spread over 0 to 5, STS-B's scale."""
    passages = [*chain.from_iterable(stretches)]
    shares = (random.permutation(len(passages)) + 0.5) / max(len(passages), 1)  # fraction of words to keep
    ring = random.permutation(len(passages))  # each passage takes words from the next one in the ring
    examples = []
    for number, donor, share in zip(ring, np.roll(ring, -1), shares, strict=True):
        passage = passages[number]
        other = np.resize(passages[donor], len(passage))  # repeated where it is shorter
        stays = random.random(len(passage)) < share
        mixed = np.where(stays, passage, other).tolist()
        content = set(passage) - function_words
        mixed_content = set(mixed) - function_words
        if len(content) > 1:  # with fewer content words, the overlap is meaningless
            dice = 2 * len(content & mixed_content) / (len(content) + len(mixed_content))
            examples.append(Example(" ".join(passage), " ".join(mixed), 5 * dice))
    return examples
