"""The rule for what counts as a copy of a held-out document."""

import random
import textwrap
import unicodedata

import pytest

from actbench.data import copies
from actbench.data.letters import END
from support.tiny import prose

DOCUMENTS = [prose(seed, 100) for seed in range(10, 60)]
OTHERS = [prose(seed, 100) for seed in range(100, 130)]


def find(held_out, training):
    def blocks(texts):
        return [text.encode() + END for text in texts]

    return copies.find_copies(blocks(held_out), lambda: blocks(training))


def copied(held_out, training):
    """The held-out text that is found to be a copy."""
    text = END.join(map(str.encode, held_out)) + END
    return b"".join(text[start:stop] for start, stop in find(held_out, training).spans).replace(END, b"").decode()


def in_script(text, first_letter):
    return text.translate({ord("a") + number: first_letter + number for number in range(26)})


@pytest.mark.parametrize("first_letter", [0x61, 0xE0, 0x430, 0x915, 0x4E00, 0x20000], ids=hex)
def test_a_copy_is_found_in_any_script_whatever_its_case_spacing_and_punctuation(first_letter, monkeypatch):
    monkeypatch.setattr(copies, "BATCH", 2000)
    held_out = [in_script(text, first_letter).replace(" ", "\u2019 ", 30) for text in DOCUMENTS]
    edition = textwrap.fill(held_out[7].upper().replace("\u2019", "'"), 25).replace(" ", ",\u00a0")
    training = " ".join([*OTHERS[:9], unicodedata.normalize("NFD", edition), *OTHERS[9:]])
    assert copied(held_out, [in_script(training, first_letter)]) == held_out[7]


def test_most_of_a_document_must_be_in_the_training_data():
    text = prose(0, 150)
    assert copied([text, *DOCUMENTS], [text[: len(text) * 4 // 5]]) == text
    assert copied([text, *DOCUMENTS], [text[: len(text) // 3]]) == ""


def test_a_few_edits_do_not_hide_a_copy():
    edited = " ".join(word if number % 50 else "edit" for number, word in enumerate(prose(0, 600).split()))
    assert find([prose(0, 600), *DOCUMENTS], [edited]).n_documents == 1


def test_copies_inside_one_long_document_are_found_unless_they_are_as_few_as_quotations():
    long = prose(0, 30_000)
    assert find([long], [*OTHERS, long[5000:20_000]]).share == pytest.approx(15_000 / len(long), rel=0.1)
    assert find([long], [*OTHERS, long[5000:7000]]).share == 0


@pytest.mark.parametrize("n_words", [8, 20, 400])
def test_a_template_is_no_copy_whatever_follows_it(n_words):
    generator = random.Random(0)
    numbers = generator.sample(range(10**5), 3000)
    texts = [f"{prose(0, n_words)} {number}" for number in numbers]
    assert find(texts[:300], texts[300:]).share == 0
    assert copied(texts[:300], texts[299:]) == texts[299]


def test_a_licence_is_no_copy_if_only_one_held_out_document_has_it():
    licence = prose(0, 1000)
    assert find([licence + DOCUMENTS[0]], [licence + text for text in OTHERS]).share == 0


def test_short_rows_are_found_as_rows_and_as_sentences_but_stock_phrases_are_not():
    rows = [prose(seed, 8) for seed in range(100)]
    assert copied(["two words", *rows], ["Two words!", rows[5]]) == "two words" + rows[5]
    assert copied(rows, [". ".join(rows[::-4])]) == "".join(rows[3::4])
    assert copied(["Yes.", "Thank you all.", "10+11=21"], ["yes", "101+1=21", *["Thank you all"] * 20]) == ""


def test_an_empty_text_has_no_copy():
    assert find([], DOCUMENTS).share == find(["..."], DOCUMENTS).share == find(DOCUMENTS, []).share == 0
