"""The check by content for held-out data in training data."""

import random
import textwrap

import numpy as np
import pytest

from actbench.data.held_out import HeldOutPassages, HeldOutRows


def prose(seed: int, n_words: int) -> str:
    generator = random.Random(seed)
    return " ".join("".join(generator.choices("abcdefghij", k=generator.randint(2, 8))) for _ in range(n_words))


def test_rows_are_compared_without_case_and_spacing_but_field_by_field():
    held_out = HeldOutRows([("The box", "holds 1 23")])
    assert (" the  box", "Holds 1 23\n") in held_out
    assert ("The box", "holds 12 3") not in held_out
    assert ("The", "box holds 1 23") not in held_out


def test_a_copy_is_found_inside_a_long_text_however_it_is_wrapped():
    copied, own = prose(0, 2000), prose(1, 2000)
    training = prose(2, 20_000) + textwrap.fill(copied.upper(), 40) + prose(3, 100)
    blocks = textwrap.wrap(training, 1000)
    passages = HeldOutPassages([[copied], [own]])
    assert passages.search(blocks).copied_share == pytest.approx(0.5, abs=0.01)
    assert passages.search([prose(2, 20_000)]).copied_share == 0


def test_a_copy_is_found_among_token_ids():
    ids = np.random.default_rng(0).integers(0, 500, 100_000).astype(np.uint16)
    assert HeldOutPassages([[ids[-5003:]]]).search([ids.astype(np.uint32)]).copied_share == 1
    assert HeldOutPassages([[ids[-5003:]]]).search([ids[:-5003]]).copied_share == 0
