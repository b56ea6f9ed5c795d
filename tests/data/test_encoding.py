"""Examples and long texts become a BERT's inputs, and nothing is left out."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tokenizers import Tokenizer, models
from tokenizers.implementations import BertWordPieceTokenizer

from actbench.data.tasks.base import Answer, Example, Question
from actbench.data.tasks.encoding import batches, encode, epoch_order, evaluation_order, in_original_order, windows_of
from support.faults import refusal

LETTERS = "abcdefghijklmnopqrstuvwxyz"
PAD, UNKNOWN, CLS, SEP = range(4)


@pytest.fixture(scope="module")
def tokenizer_file(tmp_path_factory):
    """A WordPiece tokenizer whose words are single letters: a is 4, b is 5."""
    tokens = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", *LETTERS]
    tokenizer = BertWordPieceTokenizer({token: i for i, token in enumerate(tokens)})
    tokenizer.enable_padding(length=40)  # a saved tokenizer's own settings must not matter
    tokenizer.enable_truncation(3)
    file = tmp_path_factory.mktemp("tokenizer") / "tokenizer.json"
    tokenizer.save(str(file))
    return file


def ids(text):
    return [4 + LETTERS.index(letter) for letter in text.split()]


def row(encoded, i):
    part = slice(encoded.offsets[i], encoded.offsets[i + 1])
    return encoded.tokens[part].tolist(), encoded.segments[part].tolist()


def test_inputs_are_those_of_the_reference_tokenizer(tokenizer_file):
    """If a pair is too long, its longer text is truncated first."""
    from transformers import BertTokenizerFast

    reference, long = BertTokenizerFast(tokenizer_file=str(tokenizer_file)), " ".join(LETTERS)
    pairs = [("A b", None), ("a", "c, \u00e9"), ("a b", long), (long, "a b"), (long, long), (long, None)]
    encoded = encode(tokenizer_file, [Example(a, b, 0.0) for a, b in pairs], 12)
    for i, (a, b) in enumerate(pairs):
        expected = reference(a, b, truncation="longest_first", max_length=12, return_token_type_ids=True)
        assert row(encoded, i) == (expected["input_ids"], expected["token_type_ids"])


def test_batches_hold_every_example_whole_and_are_padded_to_a_multiple_of_eight(tokenizer_file):
    examples = [Example("a", " ".join(LETTERS[:n]), n / 2) for n in (3, 26, 1, 9, 5)]
    encoded, order, seen, widths = encode(tokenizer_file, examples, 20), [2, 0, 3, 4, 1], [], []
    for batch in batches(encoded, 2, order):
        widths.append(batch["tokens"].shape[1])
        assert (batch["tokens"][~batch["attention"]] == PAD).all()
        rows = zip(batch["tokens"], batch["segments"], batch["attention"], batch["labels"], strict=True)
        seen += [(tokens[real].tolist(), segments[real].tolist(), label) for tokens, segments, real, label in rows]
    assert seen == [(*row(encoded, i), examples[i].label) for i in order] and widths == [8, 16, 20]


def test_orders_depend_on_their_arguments_alone_and_evaluation_goes_from_long_to_short(tokenizer_file):
    orders = [tuple(epoch_order(100, seed, epoch)) for seed in range(3) for epoch in range(3)]
    assert len(set(orders)) == 9 and all(sorted(order) == list(range(100)) for order in orders)
    assert orders[1] == tuple(epoch_order(100, seed=0, epoch=1))
    examples = [Example(" ".join("a" * n), None, float(n)) for n in (3, 20, 1, 9, 20, 5)]
    encoded = encode(tokenizer_file, examples, length=32)
    order = evaluation_order(encoded)
    assert order.tolist() == [1, 4, 3, 5, 0, 2]
    outputs = np.concatenate([batch["labels"] for batch in batches(encoded, 4, order)])
    assert in_original_order(outputs, order) == [3, 20, 1, 9, 20, 5]


def test_a_file_that_is_no_berts_tokenizer_is_refused(tmp_path):
    Tokenizer(models.BPE()).save(str(tmp_path / "bpe.json"))
    assert "has no [CLS], [SEP], [PAD]" in refusal(encode, tmp_path / "bpe.json", [], 16)


def labelled(windows, i):
    """The characters that the labels of window i stand for."""
    owner = windows.owners[i]
    first, last = (windows.labels[i].astype(int) - windows.texts[i]) + windows.begins[i]
    characters = windows.characters[owner]
    return windows.questions[owner].context[characters[first, 0] : characters[last, 1]]


def test_a_short_text_is_one_window(tokenizer_file):
    question = Question("q", "a b", "C d  e.", (Answer("d  e", 2),))
    windows = windows_of(tokenizer_file, [question], 16, 64, 128)
    assert row(windows, 0) == ([CLS, *ids("a b"), SEP, *ids("c d e"), UNKNOWN, SEP], [0, 0, 0, 0, 1, 1, 1, 1, 1])
    assert windows.labels.tolist() == [[5, 6]] and labelled(windows, 0) == "d  e"
    touching = Question("q", "a", "c-d-e", (Answer("d", 2),))
    assert labelled(windows_of(tokenizer_file, [touching], 16, 64, 128), 0) == "d"


def test_windows_of_a_long_text_overlap_by_the_stride(tokenizer_file):
    text = " ".join(LETTERS[:20])
    windows = windows_of(tokenizer_file, [Question("q", "z", text, (Answer("i", 16),))], 14, 64, 4)
    # 14 less [CLS] z [SEP] and [SEP]: 10 of the text
    assert windows.begins.tolist() == [0, 4, 8, 12]
    assert [len(row(windows, i)[0]) for i in range(4)] == [14, 14, 14, 12]
    assert row(windows, 1)[0] == [CLS, *ids("z"), SEP, *ids(" ".join(LETTERS[4:14])), SEP]
    assert windows.labels.tolist() == [[11, 11], [7, 7], [3, 3], [0, 0]]


def test_a_question_takes_at_most_half_of_the_window(tokenizer_file):
    for longest, kept in ((64, 6), (4, 4)):
        windows = windows_of(tokenizer_file, [Question("q", " ".join(LETTERS), "", ())], 16, longest, 128)
        assert row(windows, 0)[0] == [CLS, *ids(" ".join(LETTERS[:kept])), SEP, SEP]


@settings(max_examples=40, deadline=None)
@given(st.integers(0, 60), st.integers(0, 12), st.integers(16, 40), st.integers(1, 20), st.data())
def test_no_token_is_left_out_and_a_short_answer_stands_whole_somewhere(
    tokenizer_file, n, n_query, length, stride, data
):
    words = [LETTERS[i % 26] for i in range(n)]
    room = length - 3 - min(n_query, (length - 3) // 2)
    answers = ()
    if n:
        first = data.draw(st.integers(0, n - 1))
        size = data.draw(st.integers(1, min(n - first, room // 2)))
        answers = (Answer(" ".join(words[first : first + size]), 2 * first),)
    question = Question("q", " ".join(["z"] * n_query), " ".join(words), answers)
    windows = windows_of(tokenizer_file, [question], length, 64, stride)
    seen = set()
    for i, begin in enumerate(windows.begins):
        tokens = row(windows, i)[0]
        text = tokens[windows.texts[i] : -1]
        assert len(tokens) <= length and text == ids(" ".join(words[begin : begin + len(text)]))
        seen |= set(range(begin, begin + len(text)))
    assert seen == set(range(n))
    answered = {labelled(windows, i) for i in range(len(windows)) if windows.labels[i].any()}
    assert answered == {answer.text for answer in answers}
