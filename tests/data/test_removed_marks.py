"""A tokenizer that removes the marks which tell words apart says so, and a trained one keeps them."""

import json

import pytest

from actbench.config.corpus import FilesCorpus
from actbench.config.schema import TokenizerSection
from actbench.data.tokens import tokenizer as tokenizing
from actbench.data.tokens.information_loss import removed_marks
from actbench.data.tokens.packing import prepare
from actbench.messages import sent_to

UNCASED = TokenizerSection(kind="wordpiece", vocab_size=300)


@pytest.mark.parametrize(
    ("text", "share", "example"),
    [
        ("schön hier", 1 / 10, "ö becomes o"),
        ("scho\u0308n hier", 1 / 11, "the combining diaeresis is dropped"),
        ("でんき", 1 / 3, "で becomes て"),
        ("फूल", 1 / 3, "the devanagari vowel sign uu is dropped"),
        ("мой", 1 / 3, "й becomes и"),
    ],
)
def test_removed_marks_are_counted_in_any_script(text, share, example):
    uncased = tokenizing.train(UNCASED, lambda: [text])
    assert removed_marks(uncased, [text]) == {"share": share, "example": example}


@pytest.mark.parametrize("text", ["A café. " + "Plain words. " * 100, "한국어 문장", "北京", "so \u2764\ufe0f"])
def test_a_loan_word_capitals_hangul_and_emoji_are_no_loss(text):
    assert removed_marks(tokenizing.train(UNCASED, lambda: [text]), [text]) is None


def test_a_trained_tokenizer_keeps_the_marks_and_a_given_one_says_that_it_does_not(tmp_path):
    file = tmp_path / "texts.jsonl"
    file.write_text("".join(json.dumps({"text": f"Haus {n} ist schon schön."}) + "\n" for n in range(200)))
    corpus = FilesCorpus(source="files", files=[str(file)])

    def packed(settings):
        with sent_to((messages := []).append):
            data = prepare(corpus, settings, 0.1)
        return tokenizing.load(data.tokenizer_file), [message for message in messages if "marks" in message]

    trained, warnings = packed(UNCASED)
    assert not warnings and trained.encode("schon").ids != trained.encode("schön").ids == trained.encode("SCHÖN").ids
    tokenizing.train(UNCASED, lambda: [file.read_text(), "schon"]).save(str(tmp_path / "given.json"))
    for _ in ("packed now", "from the cache"):
        _, (warning,) = packed(TokenizerSection(kind="wordpiece", file=str(tmp_path / "given.json")))
        assert "ö becomes o" in warning
