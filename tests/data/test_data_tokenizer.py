"""Tokenizers train the same way every time, load from the usual files, and give a text its tokens however it is cut."""

import hashlib
import json
import unicodedata
from pydoc_data.topics import topics

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tokenizers import AddedToken, Tokenizer, models, normalizers, pre_tokenizers

from actbench.config.schema import TokenizerSection
from actbench.data.tokens import document_encoder
from actbench.data.tokens import tokenizer as tokenizing
from support.faults import refusal

TEXTS = [*[topics[name] for name in sorted(topics)][:20], "Füchse 漢字 ##e <|endoftext|> [MASK]"]
# What a careless cut would part, often enough to become tokens.
ODD = [
    *("a\n\n\nb", "x  y", "don't", "!\x1c!", "\xa0\n", "b\x1cb", "\u3000 a", '."\n', "e\u0301,", "€,"),
    *("a\u2028\u2028", "b\x0b\n"),
]


def train(kind, texts, vocab_size=1000, **more):
    return tokenizing.train(TokenizerSection(kind=kind, vocab_size=vocab_size, **more), lambda: texts)


TOKENIZERS = {kind: train(kind, [*TEXTS, *(text * 200 for text in ODD)]) for kind in ("byte_bpe", "wordpiece")}


def test_a_corpus_of_few_characters_always_has_the_same_tokenizer():
    """Otherwise its finished runs would not be found."""
    words = ["the", "old", "river", "froze", "and", "nobody", "came", "to", "the", "stone", "house"]
    text = " ".join(f"{words[i % 7]}{words[i % 11]} {chr(0x400 + i % 200)}{chr(0x4E00 + i % 300)}" for i in range(999))
    digests = [hashlib.sha256(train(kind, [text]).to_str().encode()).hexdigest()[:12] for kind in TOKENIZERS]
    assert digests == ["6dad9d5a474a", "9543bd2e68c6"]


def test_wordpiece_has_berts_special_tokens_and_no_others():
    wordpiece = TOKENIZERS["wordpiece"]
    assert [*map(wordpiece.token_to_id, tokenizing.BERT_SPECIALS)] == [0, 1, 2, 3, 4]
    assert wordpiece.encode("The ##e \N{SNOWMAN}").tokens == ["the", "#", "#", "e", "[UNK]"]
    assert train("wordpiece", TEXTS, lowercase=False).encode("The").tokens == ["The"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "others", "known"),
    [
        (2000, 5, 1500),  # all that a text needs
        (1200, 5, 1179),  # as many as there is room for, the more frequent first, beside 8 letters in two forms
        (2000, 50_000, 992),  # but no character that next to nothing is written with
    ],
)
def test_a_vocabulary_holds_the_characters_that_a_text_needs(monkeypatch, size, others, known):
    characters = [chr(0x4E00 + code) for code in range(1500)]
    monkeypatch.setattr(tokenizing, "MAX_UNKNOWN", 1e-3 if others > 5 else 1e-4)
    tokenizer = train("wordpiece", ["".join(characters), "common words " * others], size)
    assert "[UNK]" not in tokenizer.encode("common words").tokens
    assert sum(tokenizer.token_to_id(character) is not None for character in characters) == known


def test_a_small_vocabulary_holds_the_commonest_characters():
    alphabet = "".join(chr(code) for code in range(0x400, 0x530))
    tokenizer = train("wordpiece", [alphabet, "common words " * 9], 300, lowercase=False)
    assert 298 <= tokenizer.get_vocab_size() <= 300 and "[UNK]" not in tokenizer.encode("common words").tokens


@pytest.mark.parametrize(("encoding", "line_end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n")])
def test_the_usual_files_are_loaded_however_an_editor_saved_them(tmp_path, encoding, line_end):
    def save(name, text):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(text.replace("\n", line_end).encode(encoding))
        return tmp_path / name

    vocabulary = [*tokenizing.BERT_SPECIALS, "", "café ", " ", "the", "fox", "##es", "The", ""]
    file = save("bert/vocab.txt", "\n".join(vocabulary))
    cased = tokenizing.load(file, lowercase=False)
    assert cased.get_vocab()["café"] == 6 and cased.encode("The").ids == [11]
    assert tokenizing.load(file.parent).encode("The foxes [MASK]").ids == [11, 9, 10, 4]

    trained = Tokenizer.from_str(TOKENIZERS["byte_bpe"].to_str())
    expected, model = trained.encode(TEXTS[0]).ids, json.loads(trained.to_str())["model"]
    trained.enable_truncation(3)
    trained.enable_padding(length=9)
    files = [save("json/tokenizer.json", trained.to_str(pretty=True))]
    for vocabulary, merges in (("a/encoder.json", "a/vocab.bpe"), ("b/vocab.json", "b/merges.txt")):
        words = {"model": 1600, "version": 1601}  # GPT-2's has both, as a tokenizer.json has them as keys
        files.append(save(vocabulary, json.dumps(model["vocab"] | words)))
        save(merges, "\n".join(["#version: 0.2", *(" ".join(merge) for merge in model["merges"]), "", ""]))
    for file in files:
        loaded = tokenizing.load(file)
        assert loaded.encode(TEXTS[0]).ids == tokenizing.load(file.parent).encode(TEXTS[0]).ids == expected
        assert loaded.token_to_id(tokenizing.END_OF_TEXT) == 0


def test_a_vocabulary_with_a_prefix_takes_the_merges_with_that_prefix(tmp_path):
    TOKENIZERS["byte_bpe"].model.save(str(tmp_path), "mine")
    (tmp_path / "merges.txt").write_text("of another")
    loaded = tokenizing.load(tmp_path / "mine-vocab.json")
    assert loaded.encode(TEXTS[0]).ids == TOKENIZERS["byte_bpe"].encode(TEXTS[0]).ids


def test_only_a_vocabulary_without_capitals_is_lower_cased(write):
    """The Chinese BERTs, which lower-case their text, have <S>."""
    for word, token in (("The", "The"), ("<S>", "the")):
        file = write("\n".join([*tokenizing.BERT_SPECIALS, "the", word]), "vocab.txt")
        assert tokenizing.load(file, lowercase=True).encode("The").tokens == [token]


def test_a_vocabulary_of_another_tokenizer_class_is_refused(write):
    file = write("\n".join([*tokenizing.BERT_SPECIALS, "the"]), "vocab.txt")
    write('{"tokenizer_class": "DistilBertTokenizerFast"}', "tokenizer_config.json")
    assert tokenizing.load(file).encode("the").ids == [5]
    write('{"tokenizer_class": "BertJapaneseTokenizer"}', "config.json")
    assert "BertJapaneseTokenizer is not supported" in refusal(tokenizing.load, file)


BAD = [
    ("tokenizer.json", "{", "not JSON"),
    ("tokenizer.json", '{"version": "1.0", "model": {"type": "Nonsense"}}', "cannot be read as a tokenizer"),
    ("tokenizer.json", '{"some": "thing"}', "neither a tokenizer.json nor a vocabulary"),
    ("encoder.json", '{"a": 0}', "put vocab.bpe or merges.txt beside it"),
    ("vocab.txt", "a\nb\n", "has no [UNK]"),
    ("vocab.txt", "[UNK]\na\na\n", "duplicate token 'a' in lines 2 and 3"),
    ("vocab.txt", "[PAD]\n[UNK]\n[CLS]\n[SEP]\nfox\n", "has no [MASK]"),
    ("bpe.json", TOKENIZERS["byte_bpe"].to_str(), "set tokenizer.kind=byte_bpe"),
    ("vocab.bin", "", "not a tokenizer"),
    ("absent.json", None, "no such file"),
    ("gpt2", None, "no such file"),  # a missing folder is not called a wrong tokenizer
]


def test_an_unusable_file_is_named(tmp_path):
    for name, content, message in [("", None, "holds no tokenizer"), *BAD]:
        path = tmp_path / name
        if content is not None:
            path.write_text(content, encoding="utf-8")
        problem = refusal(tokenizing.load_checked, path, TokenizerSection(kind="wordpiece"))
        assert problem.startswith(str(path)) and message in problem


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.lists(st.sampled_from([*ODD, *"ab1 \n\t\r\v.,'\"-_", "’", "ß", "漢", "[SEP]"]) | st.text(), max_size=30))
@pytest.mark.parametrize("kind", TOKENIZERS)
def test_words_and_blocks_have_the_tokens_of_the_whole_text(kind, parts):
    encoder, text = document_encoder.Encoder(TOKENIZERS[kind], ends=False), "".join(parts)
    expected = np.array(TOKENIZERS[kind].encode(text, add_special_tokens=False).ids, encoder.dtype).tobytes()
    assert encoder.encode(text) == expected
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(document_encoder, "ENCODED_BLOCK", 3)
        patch.setattr(document_encoder, "SEARCHED", 6)
        assert b"".join(encoder.document(filter(None, parts))) == expected


@pytest.mark.slow
@pytest.mark.parametrize("tokenizer", TOKENIZERS.values(), ids=TOKENIZERS)
def test_every_kind_of_character_is_on_the_right_side_of_a_cut(tokenizer):
    """All of Unicode's separators, controls, marks, punctuation and symbols, and the first letters."""
    pattern = document_encoder.word_pattern(tokenizer)

    def split(text):
        text = tokenizer.normalizer.normalize_str(text) if tokenizer.normalizer else text
        return [word for word, _ in tokenizer.pre_tokenizer.pre_tokenize_str(text)]

    for c in map(chr, range(0x30000)):
        if c <= "\u0600" or unicodedata.category(c).startswith(("Z", "M", "P", "S", "Cc", "Cf")):
            text = f"a{c}a {c}{c} .{c}. a,{c} \n{c} a{c}\n'{c}'"
            assert [w for word in pattern.findall(text) for w in split(word)] == split(text), hex(ord(c))


def test_a_tokenizer_with_other_rules_encodes_whole_texts():
    byte_level, bert = pre_tokenizers.ByteLevel, pre_tokenizers.BertPreTokenizer()
    for rules, normalizer, dropout, added in (
        (byte_level(add_prefix_space=False), None, 0.5, ()),
        (bert, normalizers.BertNormalizer(), 0.5, ()),
        (byte_level(add_prefix_space=True), None, None, ()),
        (byte_level(add_prefix_space=False, use_regex=False), None, None, ()),
        (pre_tokenizers.Split("b c", "isolated"), None, None, ()),
        (byte_level(add_prefix_space=False), normalizers.Replace(" ", "_"), None, ()),
        (byte_level(add_prefix_space=False), None, None, [AddedToken("b c", special=False)]),
    ):
        tokenizer = Tokenizer(models.BPE(dropout=dropout))
        tokenizer.pre_tokenizer = rules
        if normalizer:
            tokenizer.normalizer = normalizer
        tokenizer.add_tokens(list(added))
        assert document_encoder.word_pattern(tokenizer) is None


def test_an_added_token_does_not_make_a_vocabulary_cased(write):
    tokenizer = tokenizing.load(write("[UNK]\nthe", "vocab.txt"))
    tokenizer.add_tokens(["COVID"])
    assert not tokenizing.loses_capitals(tokenizer)
