"""No copy of a corpus' held-out text is among its training tokens, whatever the files are called."""

import json
import textwrap
from pathlib import Path

import numpy as np
import pytest

from actbench.config.corpus import FilesCorpus, MixtureCorpus
from actbench.config.schema import TokenizerSection
from actbench.data.corpus import shards
from actbench.data.tokens import packing
from actbench.data.tokens.tokenizer import load
from support.faults import refusal
from support.tiny import prose

pytestmark = pytest.mark.usefixtures("write")

TRAIN, VALID = prose(0, 3000) + "\n", prose(1, 500)
DOCUMENTS = [prose(seed, 60) for seed in range(10, 110)]
TRAINED = TokenizerSection(vocab_size=300)


def rows(texts):
    return "".join(json.dumps({"text": text}) + "\n" for text in texts)


def pack(files, settings=TRAINED, **keys):
    for name, text in files.items():
        Path(name).write_text(text)
    return packing.prepare(FilesCorpus(source="files", files=list(files), **keys), settings, 0.1)


def words(data, split):
    tokenizer = load(data.tokenizer_file)
    text = tokenizer.decode(np.asarray(getattr(data, split)).tolist(), skip_special_tokens=False)
    return " ".join(text.replace("<|endoftext|>", " ").split())


def leaks(data):
    """Whether forty consecutive held-out words are trained on."""
    held_out, train = words(data, "validation").split(), words(data, "train")
    return any(" ".join(held_out[start : start + 40]) in train for start in range(0, len(held_out) - 40, 10))


@pytest.mark.parametrize("copy", [VALID, textwrap.fill(VALID.upper(), 30).replace(" ", "  ")], ids=["same", "wrapped"])
def test_the_end_of_the_training_file_is_left_out_if_it_is_the_validation_file(copy):
    clean = pack({"train.txt": TRAIN, "valid.txt": VALID})
    assert pack({"train.txt": TRAIN + copy, "valid.txt": VALID}).hash == clean.hash


def test_the_file_from_which_the_splits_were_cut_gives_only_its_training_text():
    given = TokenizerSection(file=str(pack({"a.txt": TRAIN}).tokenizer_file))
    data = pack({"input.txt": TRAIN + VALID, "train.txt": TRAIN, "valid.txt": VALID}, given)
    assert words(data, "train").split() == 2 * TRAIN.split() and words(data, "validation").split() == VALID.split()


@pytest.mark.parametrize("n_copies", [1, 30])
def test_one_copied_document_of_many_is_left_out(n_copies):
    valid = rows(DOCUMENTS[20:])
    clean = pack({"train.jsonl": rows(DOCUMENTS[:20]), "valid.jsonl": valid})
    with_copies = rows([*DOCUMENTS[:20], *[DOCUMENTS[50]] * n_copies])
    assert pack({"train.jsonl": with_copies, "valid.jsonl": valid}).hash == clean.hash


@pytest.mark.parametrize("keys", [{}, {"max_tokens": 100_000}])
def test_a_random_split_is_cleaned_of_a_file_that_joins_its_documents(keys):
    data = pack({"all.txt": "\n".join(DOCUMENTS), "parts.jsonl": rows(DOCUMENTS)}, **keys)
    assert len(data.validation) > 1000 and not leaks(data)


def test_no_part_of_a_mixture_trains_on_what_another_holds_out():
    for name, text in {"train.txt": TRAIN, "valid.txt": DOCUMENTS[0], "a.jsonl": rows(DOCUMENTS)}.items():
        Path(name).write_text(text)
    parts = [{"source": "files", "files": [files], "weight": 1} for files in ("*.txt", "a.jsonl")]
    assert not leaks(packing.prepare(MixtureCorpus(source="mixture", parts=parts), TRAINED, 0.1))


def test_the_lines_of_the_validation_file_are_left_out_as_rows_too():
    clean = pack({"train.jsonl": rows(DOCUMENTS), "valid.txt": VALID})
    assert pack({"train.jsonl": rows([*DOCUMENTS, *VALID.splitlines()]), "valid.txt": VALID}).hash == clean.hash


def test_two_splits_of_the_same_text_are_refused():
    assert "which has little else" in refusal(pack, {"train.txt": VALID + " more", "valid.txt": VALID})


def test_a_text_many_times_over_is_no_boilerplate():
    assert not leaks(pack({"again.txt": (VALID + "\n") * 50}))
    clean = pack({"train.txt": TRAIN, "valid.txt": VALID})
    assert pack({"train.txt": TRAIN + (VALID + "\n") * 20, "valid.txt": VALID}).hash == clean.hash


TEMPLATE = prose(2, 150) + "\n\n"  # most of each document


@pytest.mark.parametrize("join", [rows, "\n".join], ids=["rows", "one text"])
@pytest.mark.parametrize("n_words", [2, 60])
def test_a_template_is_trained_on(join, n_words):
    texts = [TEMPLATE + prose(seed, n_words) for seed in range(10, 110)]
    suffix = "jsonl" if join is rows else "txt"
    data = pack({f"train.{suffix}": join(texts[:90]), f"valid.{suffix}": join(texts[90:])})
    assert words(data, "train").split() == " ".join(texts[:90]).split()
    assert data.facts["copies"] == {"documents": 0, "training_bytes": 0, "validation_tokens": 0}


def test_only_a_copy_loses_its_template_and_that_is_recorded():
    texts = [TEMPLATE + "tell me about the " + text for text in DOCUMENTS]
    clean = pack({"train.jsonl": rows(texts[:50]), "valid.jsonl": rows(texts[50:])})
    copies = [f'"{text}!"' for text in texts[60:]]
    data = pack({"train.jsonl": rows([*texts[:50], *copies]), "valid.jsonl": rows(texts[50:])})
    assert data.hash == clean.hash
    assert data.facts["copies"] == {"documents": 40, "training_bytes": len("".join(copies)), "validation_tokens": 0}


def test_a_held_out_file_with_nothing_but_the_licence_does_not_cut_it_from_the_others():
    texts = [TEMPLATE + text for text in DOCUMENTS]
    data = pack({"train.jsonl": rows([TEMPLATE, *texts[:90]]), "valid.jsonl": rows([TEMPLATE, *texts[90:]])})
    assert words(data, "train").split() == " ".join(texts[:90]).split()


def test_exactly_the_copy_is_removed_from_a_longer_document_also_across_blocks(monkeypatch):
    monkeypatch.setattr(shards, "BLOCK", 700)
    copied = "\u00c4 " + VALID + " \u00e9"
    data = pack({"train.txt": f"{TRAIN}Before it. \u201c{copied}.\u201d After it.", "valid.txt": copied})
    assert words(data, "train").split() == f"{TRAIN}Before it. After it.".split()


def test_the_shuffled_lines_of_a_validation_file_are_removed():
    lines = [f"Line {number} is about the {number**2}th stone" for number in range(100, 500)]
    data = pack({"train.txt": "\n".join(lines), "valid.txt": "\n".join(lines[::-4])})
    assert words(data, "train") == " ".join(line for line in lines if line not in lines[::-4])


def test_a_later_part_of_a_mixture_loses_just_its_copy():
    def mixture(second):
        for name, text in {"train.txt": TRAIN, "valid.txt": VALID, "b_train.text": second, "b_val.text": "b c"}.items():
            Path(name).write_text(text)
        parts = [{"source": "files", "files": [files], "weight": 1} for files in ("*.txt", "*.text")]
        return packing.prepare(MixtureCorpus(source="mixture", parts=parts), TRAINED, 0.1)

    assert mixture(prose(5, 900) + "\n" + VALID).hash == mixture(prose(5, 900) + "\n").hash


def test_a_shared_quotation_changes_nothing():
    quotation = prose(2, 200)
    data = pack({"train.txt": TRAIN + quotation, "valid.txt": prose(3, 20_000) + quotation})
    assert words(data, "train").split() == (TRAIN + quotation).split()


def test_with_max_tokens_the_length_of_a_long_file_does_not_matter(monkeypatch):
    monkeypatch.setattr("actbench.data.corpus.documents.BLOCK", 1000)
    monkeypatch.setattr(shards, "DOCUMENT_CHARACTERS", shards.DOCUMENT_CHARACTERS // 100)
    short, long = (pack({"a.txt": prose(0, n_words)}, max_tokens=1000) for n_words in (10_000, 30_000))
    assert short.hash == long.hash
