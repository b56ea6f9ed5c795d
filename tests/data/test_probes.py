"""The stand-in tasks are reproducible, balanced and free of leaks and give-aways, and never pass for GLUE."""

from collections import Counter
from functools import cache
from pydoc_data.topics import topics

import numpy as np
import pytest

from actbench.config import load_recipe
from actbench.data.tasks import probes
from actbench.data.tasks.base import digest
from actbench.data.tasks.probes import TASKS, build_probes
from support.faults import refusal


def invented():
    """Documents of random sentences, whose text shows nothing but what the tasks do to it."""
    random = np.random.default_rng(0)
    vocabulary = np.array(["".join(chr(97 + c) for c in random.integers(26, size=6)) for _ in range(2000)])

    def sentence():
        return " ".join(random.choice(vocabulary, size=random.integers(8, 30))).capitalize() + "."

    return tuple(" ".join(sentence() for _ in range(30)) for _ in range(40))


INVENTED = invented()
built = cache(build_probes)


def words(examples):
    return {word for e in examples for text in (e.text_a, e.text_b or "") for word in text.split()}


@pytest.mark.slow
def test_the_tasks_say_that_they_stand_in_and_their_examples_never_change():
    assert all(data.task.stand_in and data.facts["source"].startswith("stand-in") for data in built(INVENTED).values())
    digests = [digest(data.train)[:8] for data in built(INVENTED).values()]
    assert digests == ["20f8835b", "a9277f5b", "d2eeb529", "7af01e23"], "or runs are not found again"
    assert built(INVENTED) == build_probes([*reversed(INVENTED), *INVENTED]), "whatever the order of the texts"


@pytest.mark.slow
@pytest.mark.parametrize("name", TASKS)
def test_labels_are_balanced_and_no_passage_is_in_both_splits(name):
    data, passages = built(tuple(topics.values()))[name], []  # Python's reference: prose among code
    for examples in (data.train, data.evaluation["dev"]):
        labels = Counter(e.label for e in examples)
        assert name == "probe_overlap" or (set(labels) == {0.0, 1.0} and abs(labels[0.0] - labels[1.0]) <= 1)
        texts = [e.text_a for e in examples] + [e.text_b or "" for e in examples if name == "probe_order"]
        assert not set("".join(texts)) & set('.,;:!?"()[]=<>_*') and texts == [text.lower() for text in texts]
        passages.append({tuple(sorted(text.split())) for text in texts})  # an exchange hides no repetition
    assert not passages[0] & passages[1]


def test_no_document_is_in_both_splits_and_a_large_one_does_not_upset_the_division():
    marked = [text.replace(" ", f" doc{chr(97 + i // 26)}{chr(97 + i % 26)} ") for i, text in enumerate(INVENTED)]
    data = build_probes([" ".join(marked[:20]), *marked[20:]])["probe_swap"]
    train, dev = data.train, data.evaluation["dev"]
    assert not [word for word in words(train) & words(dev) if word.startswith("doc")]
    assert 0.2 < len(dev) / (len(train) + len(dev)) < 0.31


@pytest.mark.slow
def test_swapped_words_are_at_most_three_apart_and_shuffled_passages_keep_their_words():
    tasks, distances = built(INVENTED), set()
    texts = [text.split() for e in tasks["probe_order"].train for text in (e.text_a, e.text_b)]
    originals = {tuple(sorted(words)): words for words in texts}
    for name in ("probe_swap", "probe_shuffle"):
        for example in tasks[name].train:
            passage = example.text_a.split()
            changed = np.flatnonzero(np.array(passage) != originals[tuple(sorted(passage))])
            assert bool(len(changed)) == example.label
            distances |= {tuple(np.diff(changed))} if name == "probe_swap" else set()
    assert distances == {(), (1,), (2,), (3,)}


def test_ordered_passages_follow_one_another_in_the_text():
    documents = [text.replace(". ", ". Too short. ") for text in INVENTED]
    text = " ".join(documents).lower().replace(".", "")
    for e in build_probes(documents)["probe_order"].train:
        assert (f"{e.text_a} {e.text_b}" if e.label else f"{e.text_b} {e.text_a}") in text


def test_overlap_scores_are_shares_of_common_words_and_cover_their_scale():
    pairs = built(INVENTED)["probe_overlap"].train
    scores = [e.label for e in pairs]
    assert np.all(np.histogram(scores, bins=5, range=(0, 5))[0] > 0.1 * len(scores))
    estimates = [len(set(e.text_a.split()) & set(e.text_b.split())) / len(e.text_a.split()) for e in pairs]
    assert np.corrcoef(estimates, scores)[0, 1] > 0.97


@pytest.mark.parametrize("name", ["probe_swap", "probe_order", "probe_shuffle"])
def test_single_words_and_lengths_give_nothing_away(name):
    """A vote of each text's words, first word, last word and length does no better than chance."""

    def features(example):
        for side, passage in enumerate(text.split() for text in (example.text_a, example.text_b) if text):
            yield from ((side, feature) for feature in (*passage, f"^{passage[0]}", f"{passage[-1]}$", len(passage)))

    data, votes = built(INVENTED)[name], Counter()
    for example in data.train:
        votes.update(dict.fromkeys(features(example), 2 * example.label - 1))
    right = [(sum(votes[feature] for feature in features(e)) > 0) == e.label for e in data.evaluation["dev"]]
    assert abs(np.mean(right) - 0.5) < 4 * 0.5 / np.sqrt(len(right))


def test_text_that_is_no_prose_is_left_out_and_too_little_is_refused():
    lines = (
        "A Heading Of Noticeable Length That Goes On Without Any Full Stop",
        "while noticeable < limit: total += step and so on and on forever and ever.",
        "See noticeable(limit) for what is done with it and for what is not.",
        "Noticeable 1 2 3 4 5 6 7 8 9 10 11 12 13.",
        "Noticeable no no no no no no no no no no no.",
    )
    documents = ["\n\n".join([text, *lines]) for text in INVENTED]
    assert "noticeable" not in words(build_probes(documents)["probe_swap"].train)
    for documents in (("One short text.",), INVENTED[:5], (" ".join(INVENTED),)):
        assert "too little held-out data for probe_swap" in refusal(build_probes, documents)


def test_no_text_that_a_model_was_trained_on_is_used(monkeypatch, tiny_recipe):
    fractions = []
    monkeypatch.setattr(probes, "built_in_probes", fractions.append)
    mixture = "{source: mixture, parts: [{source: files, files: x, weight: 1}, {source: builtin, weight: 1}]}"
    for change in ("corpus.source=builtin", "corpus.source=files", f"corpus={mixture}"):
        probes.probes_for(load_recipe(tiny_recipe("bert", validation={"fraction": 0.01}), [change]))
    assert fractions == [0.01, probes.BUILT_IN_FRACTION, 0.01]
