"""The check by content for held-out data in training data."""

import textwrap

import pytest

from actbench.data.held_out import HeldOutRows, HeldOutText
from support.tiny import prose


def test_rows_are_compared_without_case_and_spacing_but_field_by_field():
    held_out = HeldOutRows([("The box", "holds 1 23")])
    assert (" the  box", "Holds 1 23\n") in held_out
    assert ("The box", "holds 12 3") not in held_out
    assert ("The", "box holds 1 23") not in held_out


def test_a_copy_is_found_inside_a_long_text_however_it_is_wrapped():
    copied, own = prose(0, 2000), prose(1, 2000)
    training = prose(2, 20_000) + textwrap.fill(copied.upper(), 40) + prose(3, 100)
    held_out = HeldOutText([[copied], [own]])
    assert held_out.search([textwrap.wrap(training, 1000)]) == pytest.approx(0.5, abs=0.01)
    assert held_out.n_copied_documents == 1
    assert held_out.search([[prose(2, 20_000)]]) == 0 == held_out.n_copied_documents


def without_copies(held_out, documents):
    return ["".join(blocks) for blocks in held_out.removed_from(lambda: ([text] for text in documents))]


@pytest.mark.parametrize("n_words", [30, 20_000])
def test_exactly_the_copy_is_removed_also_from_several_documents(n_words):
    copied = "\u00c4 " + prose(0, n_words) + " \u00e9"
    held_out = HeldOutText([[copied]])
    training = ["Before it. " + copied[:40], copied[40:] + " After it.", "Another."]
    held_out.search([text] for text in training)
    assert [text.strip() for text in without_copies(held_out, training)] == ["Before it.", "After it.", "Another."]


def test_short_documents_are_found_alone_and_in_sequence():
    rows = [prose(seed, 8) for seed in range(100)]
    held_out = HeldOutText([row] for row in rows)
    assert held_out.search([["\n".join(rows)]]) == 1
    assert held_out.search([row] for row in rows[::-4]) == pytest.approx(0.25, abs=0.03)
    assert without_copies(held_out, rows[-2:]) == [rows[-2], ""]


def test_boilerplate_counts_only_where_it_is_asked_for():
    licence = prose(0, 500)
    held_out = HeldOutText([[licence + prose(1, 1500)]])
    training = [[licence + prose(seed, 500)] for seed in range(2, 20)]
    assert held_out.search(training) == pytest.approx(0.25, abs=0.05)
    assert held_out.search(training, ignore_boilerplate=True) == 0
    assert HeldOutText([[licence]]).search(training, ignore_boilerplate=True) == 1, "it is not all boilerplate"


@pytest.mark.parametrize("end", ["\n", ". "])
def test_a_shuffled_copy_is_found_and_removed_sentence_by_sentence(end):
    sentences = [f"Sentence {number} is about the {number**2}th stone" for number in range(400)]
    held_out = HeldOutText([[end.join(sentences[::-4])]])
    assert held_out.search([[end.join(sentences)]]) > 0.95
    (cleaned,) = without_copies(held_out, [end.join(sentences)])
    assert {sentence for sentence in sentences if sentence not in cleaned} == set(sentences[::-4])
    assert held_out.search([[end.join(sentences[:80])]]) == 0, "a fifth of the sentences may be shared by chance"
