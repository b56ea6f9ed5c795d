"""The files of published models as people have them: what is read of them, and what is refused."""

import json
import pickle

import pytest
import torch
from checkpoints import (
    MERGES,
    PAD,
    PIECES,
    WORDS,
    equal,
    reference,
    reference_tokenizer,
    roberta,
    save,
    save_roberta,
    take,
    weights_of,
)
from safetensors.torch import load_file, save_file
from tokenizers import Tokenizer

from actbench.data.encoding import encode, windows_of
from actbench.data.packing import pack_texts
from actbench.data.tasks import Answer, Example, Question
from actbench.errors import BadInput
from actbench.store import identity_hash
from actbench.training.import_model import plan_checkpoint


def test_files_as_people_have_them_give_the_same_weights(tmp_path):
    """A config.json without model_type, old names of norms, weights in several files, pickled or not."""
    expected = weights_of(save(reference(), tmp_path / "new" / "model"))
    old = save(reference(), tmp_path / "old" / "model")
    config = json.loads((old / "config.json").read_text())
    del config["model_type"]
    (old / "config.json").write_text(json.dumps(config), encoding="utf-8-sig")
    named = load_file(old / "model.safetensors")
    (old / "model.safetensors").unlink()
    for new, former in (("LayerNorm.weight", "LayerNorm.gamma"), ("LayerNorm.bias", "LayerNorm.beta")):
        named = {name.replace(new, former): tensor for name, tensor in named.items()}
    torch.save(named, old / "pytorch_model.bin")
    assert equal(weights_of(old), expected)
    sharded = save(reference(), tmp_path / "sharded" / "model")
    (sharded / "model.safetensors").unlink()
    reference().save_pretrained(sharded, max_shard_size="20KB")
    index = sharded / "model.safetensors.index.json"
    index.write_text(index.read_text(), encoding="utf-8-sig")
    assert equal(weights_of(sharded), expected)
    (shard, *_) = sharded.glob("*-00002-of-*")
    shard.unlink()
    with pytest.raises(BadInput, match=f"{shard.name}, which .* names, is missing"):
        take(sharded)


class _Harmful:
    def __reduce__(self):
        return exec, ("raise SystemExit('code in a checkpoint was run')",)


def test_a_pickle_with_code_is_refused_and_nothing_is_made(tmp_path):
    source = save(reference(), tmp_path / "model")
    (source / "model.safetensors").unlink()
    (source / "pytorch_model.bin").write_bytes(pickle.dumps({"bert.x": _Harmful()}))
    with pytest.raises(BadInput, match="do not load as tensors alone"):
        take(source)
    assert not (tmp_path / "runs").exists()


CASED = [*WORDS[:5], "The", "Wind", "caf\u00e9", "\u98ce", *WORDS[5:]]
MIXED = "The wind, the Wind, a caf\u00e9 in THE Caf\u00e9 and \u98ce\u98ce"


@pytest.mark.parametrize(
    ("words", "said", "lowercase"),
    [
        (CASED, {}, False),
        (CASED, {"do_lower_case": False, "strip_accents": True}, False),
        (CASED, {"do_lower_case": True}, True),
        (WORDS, {}, True),
        (WORDS, {"do_lower_case": False}, False),
        (WORDS, {"strip_accents": False, "tokenize_chinese_chars": False}, True),
    ],
)
@pytest.mark.parametrize("one_file", [True, False], ids=["tokenizer.json", "vocab.txt"])
def test_texts_are_tokenised_as_by_the_library(tmp_path, words, said, lowercase, one_file):
    from transformers import BertTokenizer

    source = save(reference(vocab_size=len(words)), tmp_path / "model")
    expected = BertTokenizer(vocab={word: i for i, word in enumerate(words)}, **{"do_lower_case": lowercase, **said})
    (source / "vocab.txt").write_text("\ufeff" + "\r\n".join([*words, "", ""]), encoding="utf-8")
    if one_file:
        expected.save_pretrained(source)
    (source / "tokenizer_config.json").write_text(json.dumps(said))
    kept = Tokenizer.from_file(str(take(source).folder / "tokenizer.json"))
    assert kept.encode(MIXED).ids == expected(MIXED)["input_ids"]
    assert kept.get_vocab_size() == len(words)


PAIRS = [
    ("The other house, in  the wind.", "He hears nothing there - na\u00efve caf\u00e9?"),
    (" A text that begins after a space", None),
    ("Short.", "A much longer second text that has to be cut, since there are not so many places here for it." * 2),
    ("The <mask> is one token </s>", "and <|endoftext|> is none."),
]


@pytest.mark.parametrize("one_file", [True, False], ids=["tokenizer.json", "vocab.json"])
def test_inputs_of_a_roberta_are_the_librarys(tmp_path, one_file):
    source, library = save_roberta(roberta(), tmp_path / "model", one_file=one_file), reference_tokenizer()
    tokenizer = take(source).folder / "tokenizer.json"
    for length in (16, 40):
        encoded = encode(tokenizer, [Example(a, b, 0.0) for a, b in PAIRS], length)
        for i, (a, b) in enumerate(PAIRS):
            expected = library(a, b, truncation="longest_first", max_length=length)["input_ids"]
            assert encoded.tokens[encoded.offsets[i] : encoded.offsets[i + 1]].tolist() == expected
        assert not encoded.segments.any() and encoded.pad == PAD
    question = Question("q", "Which is there?", "The other house, in the wind.", (Answer("house", 10),))
    windows = windows_of(tokenizer, [question], 64, 64, 128)
    assert windows.tokens.tolist() == library(question.text, question.context)["input_ids"]
    first, last = windows.labels[0].astype(int) - windows.texts[0]
    assert question.context[windows.characters[0][first, 0] : windows.characters[0][last, 1]] == "house"
    short = windows_of(tokenizer, [Question("q", "b c d f g k", "x y z " * 30, ())], 17, 64, 128)
    assert max(short.lengths) == 17 and set(short.texts) == {9}, "<s>, 6 of the question, and two </s>"
    expected = [token for text in ("the house", "a wind") for token in library.encode(text, add_special_tokens=False)]
    assert pack_texts(tokenizer, ["the house", "a wind"], ends=False).tolist() == expected
    if not one_file:
        (source / "tokenizer_config.json").write_text(json.dumps({"add_prefix_space": True}))
        encoded = encode(take(source).folder / "tokenizer.json", [Example("the", None, 0.0)], 16)
        assert encoded.tokens.tolist() == [0, PIECES.index("\u0120the"), 2]


def test_the_files_content_decides_which_run_it_is(tmp_path):
    """The folder's name has the hash that runs imported by released versions have, where these read it right."""

    def name(source):
        return plan_checkpoint(str(source), (), tmp_path / "runs").folder.name

    one, same, other = (save(reference(seed), tmp_path / f"at{i}" / "model") for i, seed in enumerate((0, 0, 1)))
    assert name(one) == name(same) != name(other)

    def as_released():
        plan = plan_checkpoint(str(one), (), tmp_path)
        identity = {"kind": "import", "recipe": plan.recipe.identity(), "data": plan.origin["sha256"], "code": {}}
        return identity_hash(identity)

    assert name(one).endswith(as_released())
    (one / "vocab.txt").write_text("\n".join([*WORDS[:-1], "The"]))
    assert not name(one).endswith(as_released()), "it was read as if it were uncased"
    merged, fewer = (save_roberta(roberta(), tmp_path / at / "model", one_file=False) for at in ("merged", "fewer"))
    (fewer / "merges.txt").write_text("\n".join(MERGES[:-1]))
    assert name(merged) != name(fewer)


def without_tokenizer(source):
    for file in source.glob("tokenizer*"):
        file.unlink()


def without_merges(source):
    without_tokenizer(source)
    save_roberta(roberta(), source, one_file=False)
    (source / "merges.txt").unlink()


def without_mask(source):
    text = (source / "tokenizer.json").read_text()
    (source / "tokenizer.json").write_text(text.replace("<mask>", "<masked>"))


def spoilt(source):
    weights = load_file(source / "model.safetensors")
    weights["lm_head.dense.weight"][0, 0] = float("nan")
    save_file(weights, source / "model.safetensors", {"format": "pt"})


def untied(source):
    weights = load_file(source / "model.safetensors")
    (source / "model.safetensors").unlink()
    weights["lm_head.decoder.weight"] = 2 * weights["roberta.embeddings.word_embeddings.weight"]
    torch.save(weights, source / "pytorch_model.bin")


@pytest.mark.parametrize(
    ("family", "change", "expected"),
    [
        ("bert", {"model_type": "xlm-roberta", "type_vocab_size": 7}, "model_type: 'xlm-roberta' is not supported"),
        ("bert", {"hidden_act": "relu"}, "hidden_act: 'relu' is not supported, only gelu, gelu_new"),
        ("bert", {"is_decoder": True, "add_cross_attention": True}, "add_cross_attention: "),
        ("bert", {"tie_word_embeddings": False}, "tie_word_embeddings: "),
        ("bert", {"attention_probs_dropout_prob": 0.2}, "different dropout rates are not supported: 0.1, 0.2"),
        ("bert", {"layer_norm_eps": None}, "'layer_norm_eps' expected float, got NoneType"),
        ("bert", {"num_hidden_layers": 3}, "bert.encoder.layer.2.attention.output.LayerNorm.bias is missing"),
        ("bert", {"intermediate_size": 96}, "intermediate.dense.bias has shape (64,), config.json makes it (96,)"),
        ("bert", {"vocab_size": 20}, f"has {len(WORDS)} tokens, and the model embeds 20"),
        ("roberta", {"pad_token_id": None}, "pad_token_id: null, and the positions"),
        ("roberta", without_tokenizer, "no tokenizer (looked for tokenizer.json, vocab.json)"),
        ("roberta", without_merges, "a vocabulary without its merges (put merges.txt beside it)"),
        ("roberta", without_mask, "has no <mask>"),
        ("roberta", untied, "decoder has weights of its own"),
        ("roberta", spoilt, "cls.predictions.transform.dense.weight has numbers that are not finite"),
    ],
)
def test_what_our_model_cannot_be_is_refused_by_name(tmp_path, family, change, expected):
    config, source = change if isinstance(change, dict) else {}, tmp_path / "model"
    save(reference(), source, **config) if family == "bert" else save_roberta(roberta(), source, **config)
    if callable(change):
        change(source)
    with pytest.raises(BadInput) as caught:
        take(source)
    assert expected in str(caught.value) and not (tmp_path / "runs").exists()
