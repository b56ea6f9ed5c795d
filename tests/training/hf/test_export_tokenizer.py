"""An exported tokenizer reads a text as its source does, whichever class of `transformers` loads it."""

import json

import pytest
import transformers

from actbench.training.hf.export_model import export_model
from support.checkpoints import WORDS, imported, reference, save

VOCABULARY = [*WORDS, "The", "café", "cafe", "风", "##风"]


def change_settings(folder, settings):
    file = folder / "tokenizer_config.json"
    before = json.loads(file.read_text()) if file.exists() else {}
    file.write_text(json.dumps(before | settings))


def assert_same_tokens(source, own_class, text):
    export_model(imported(source), copy := source.parent / "copy")
    expected = own_class.from_pretrained(source).tokenize(text)
    for loader in (own_class, transformers.AutoTokenizer):
        assert loader.from_pretrained(copy).tokenize(text) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings",
    [
        {"do_lower_case": False},
        {"do_lower_case": False, "strip_accents": True},
        {"do_lower_case": True, "strip_accents": False, "tokenize_chinese_chars": False},
    ],
)
def test_a_berts_case_accents_and_chinese_characters_are_kept(tmp_path, settings):
    source = save(reference(vocab_size=len(VOCABULARY)), tmp_path / "model")
    (source / "vocab.txt").write_text("\n".join(VOCABULARY), encoding="utf-8")
    change_settings(source, settings)
    assert_same_tokens(source, transformers.BertTokenizerFast, "The café in 风风")


def test_a_space_before_the_first_word_is_kept(tmp_path):
    source = save(reference("gpt2"), tmp_path / "model")
    change_settings(source, {"add_prefix_space": True})
    assert_same_tokens(source, transformers.GPT2TokenizerFast, "the house")
