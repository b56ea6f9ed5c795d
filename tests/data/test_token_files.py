"""Files of token ids are trained on in place, given their tokenizer, in memory that does not grow with them."""

import gzip
import json
import math
import os
import pickle
import struct
import tracemalloc
from pathlib import Path

import numpy as np
import pytest
import yaml

from actbench.data.tokens import token_files
from actbench.data.tokens import tokenizer as tokenizing
from actbench.data.tokens.order import Computed
from actbench.data.tokens.packing import pack_texts
from actbench.errors import RunFailed
from actbench.evaluation.text import Text
from actbench.training.results import unigram_loss
from support.commands import command
from support.faults import refusal
from support.pretraining import killed_after, plan_run, results, train
from support.tiny import prose

LETTERS = "\n abcdefghijklmnopqrstuvwxy\u00e9"
IDS = np.random.default_rng(0).integers(0, len(LETTERS), 5000)
TRAIN, VAL = IDS[:4000], IDS[4000:]


def bare(ids, dtype="<u2"):
    return np.asarray(ids, dtype).tobytes()


def with_header(ids, dtype="<u2", magic=20240520, version=1):
    return struct.pack("<256i", magic, version, len(ids), *[0] * 253) + bare(ids, dtype)


def npy(ids, dtype="<i4"):
    np.save("array.npy", np.asarray(ids, dtype))
    return Path("array.npy").read_bytes()


@pytest.fixture
def recipe(tiny_recipe, write):
    """A recipe for the folder `data`, as nanoGPT leaves it."""
    Path("data").mkdir()
    write("# How these were made", "data/readme.md")
    Path("data/train.bin").write_bytes(bare(TRAIN))
    Path("data/val.bin").write_bytes(bare(VAL))
    meta = {"vocab_size": len(LETTERS), "itos": dict(enumerate(LETTERS)), "stoi": {c: i for i, c in enumerate(LETTERS)}}
    Path("data/meta.pkl").write_bytes(pickle.dumps(meta))
    return tiny_recipe("gpt", corpus={"files": ["data"]}, tokenizer={"file": "data/meta.pkl"})


def splits_of(planned):
    return [np.asarray(tokens).tolist() for tokens in (planned.tokens.train, planned.tokens.validation)]


@pytest.mark.parametrize(
    "content",
    [
        bare,
        lambda ids: bare(ids, "<u4"),
        lambda ids: bare(ids, "<i8"),
        with_header,
        lambda ids: with_header(ids, "<u4"),
        lambda ids: with_header(ids, "<u4", 20240801, 7),
        npy,
    ],
)
def test_shards_follow_one_another_and_their_validation_file_is_held_out(recipe, content):
    shards = {"val_000000": VAL, "train_000001": TRAIN[:1501], "train_000002": TRAIN[1501:]}
    for name, ids in shards.items():
        Path(f"fineweb_{name}.bin").write_bytes(content(ids))
    planned = plan_run(recipe, "corpus.files=[fineweb_*.bin]")
    assert splits_of(planned) == [TRAIN.tolist(), VAL.tolist()]
    across = planned.stream.sequences.batch(np.array([46]), [])
    assert across["tokens"].tolist() == [TRAIN[1472:1504].tolist()]
    assert across["targets"].tolist() == [TRAIN[1473:1505].tolist()]
    assert [path.name for path in planned.tokens.tokenizer_file.parent.glob("*.bin")] == [], "nothing is copied"


def test_without_a_validation_file_the_last_tokens_are_held_out(recipe):
    planned = plan_run(recipe, "corpus.files=[data/train.bin]", "corpus.max_tokens=999")
    assert splits_of(planned) == [TRAIN[:999].tolist(), TRAIN[3600:].tolist()]


def test_files_that_leave_too_little_to_validate_on_are_refused(recipe):
    Path("data/whole.bin").write_bytes(bare(IDS))
    assert "would be trained on 100% of the validation data" in refusal(plan_run, recipe)


@pytest.fixture
def web(tiny_recipe, decoder, write, monkeypatch):
    """A recipe for shards with a header in every document and with copies of three; and the ids that are no copy."""
    monkeypatch.setattr("actbench.data.tokens.contamination.SPELT_AT_ONCE", 999)
    tokenizer = decoder.file("tokenizer.json")
    texts = [f"{prose(0, 80)}\n\u0416\u0443\u043a\u2019 {prose(seed, 20 * (1 + seed % 9))}" for seed in range(1, 61)]
    copied = [texts[0], texts[7], texts[8]]
    Path("web").mkdir()
    pack_texts(tokenizer, texts[:20]).tofile("web/val.bin")
    pack_texts(tokenizer, [*texts[20:], *map(str.upper, copied)]).tofile("web/train.bin")
    recipe = tiny_recipe("gpt", corpus={"files": ["web"]}, tokenizer={"file": str(tokenizer)})
    return recipe, pack_texts(tokenizer, [text for text in texts[:20] if text not in copied]).tolist()


def test_copies_are_left_out_of_the_validation_ids_and_recorded(web, tmp_path, monkeypatch):
    recipe, own = web
    with monkeypatch.context() as once:
        planned = plan_run(recipe, "validation.sets={again: [web/val.bin]}")
        once.setattr("actbench.data.tokens.contamination.find_copies", lambda *_: pytest.fail("searched again"))
        run = train(recipe, "budget.steps=1")
    assert splits_of(planned) == [np.fromfile("web/train.bin", "<u2").tolist(), own]
    assert np.asarray(planned.sets["again"].tokens).tolist() == own
    n_left_out = len(np.fromfile("web/val.bin", "<u2")) - len(own)
    assert run.info["data"]["copies"] == {"documents": 3, "training_bytes": 0, "validation_tokens": n_left_out}
    assert run.info["data"]["splits"]["validation"]["tokens"] == len(own)
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "empty"))
    assert np.asarray(Text(run, ()).sequences()[1].ids).tolist() == own


def test_a_run_is_named_by_the_ids_wherever_they_are(recipe):
    name = plan_run(recipe).folder.name
    Path("data").rename("moved")
    moved = ("corpus.files=[moved/*.bin]", "tokenizer.file=moved")
    assert plan_run(recipe, *moved).folder.name == name
    Path("moved/val.bin").write_bytes(bare(VAL[::-1]))
    assert plan_run(recipe, *moved).folder.name != name


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (bare(TRAIN)[:-1], "its 7,999 bytes are not a whole number of uint16 token ids"),
        (with_header(TRAIN)[:-2], "has 9,022 bytes, but the 4,000 token ids in its header need 9,024"),
        (with_header(TRAIN)[:100], "its 100 bytes end inside the header"),
        (with_header(TRAIN, version=2), "its header of token ids has version 2, expected 1"),
        (b"", "holds no token ids"),
        (bare([*TRAIN, 28, 300]), "token 4,001 of 4,002 (uint16) has id 28, beyond the tokenizer's vocabulary of 28"),
        (bare([-1, *TRAIN], "<i4"), "token 1 of 4,001 (uint32) has id 4294967295"),
    ],
    ids=lambda value: value[:20] if isinstance(value, str) else "",
)
def test_a_wrong_length_or_id_is_one_error(recipe, content, message, monkeypatch):
    monkeypatch.setattr(token_files, "READ_AT_ONCE", 1000)
    Path("data/train.bin").write_bytes(content)
    assert refusal(plan_run, recipe).startswith(f"data/train.bin: {message}") and "\n" not in refusal(plan_run, recipe)


def test_what_is_missing_or_does_not_go_together_is_named(recipe, decoder, write):
    assert "tokenizer that made them is needed (--set tokenizer.file=data/meta.pkl)" in refusal(
        plan_run, recipe, "tokenizer.file="
    )
    assert "a tokenizer of the Hugging Face hub is hf:gpt2" in refusal(plan_run, recipe, "tokenizer.file=gpt2")
    assert "holds token ids, and data/meta.pkl does not" in refusal(
        plan_run, recipe, "corpus.files=[data/*.bin, data/*.pkl]"
    )
    parts = "[{source: files, files: [data], weight: 1}, {source: files, files: [data], weight: 2}]"
    mixture = f"corpus={{source: mixture, parts: {parts}}}"
    assert "cannot be part of a mixture" in refusal(plan_run, recipe, mixture, "tokenizer.file=")
    assert "the largest id is 27, and the tokenizer" in refusal(plan_run, recipe, f"tokenizer.file={decoder.folder}")
    assert not token_files.is_token_file(write("A text, whatever its n\u00e4me.", "text.bin"))


def test_a_file_that_changes_while_it_is_read_stops_the_run(recipe):
    planned = plan_run(recipe)
    os.utime("data/train.bin", ns=(0, 0))
    with pytest.raises(RunFailed, match="was modified while it was in use"):
        planned.stream.batch(0)


def test_no_code_in_a_pickle_is_run(recipe):
    class Code:
        def __reduce__(self):
            return os.mkdir, ("made",)

    Path("data/meta.pkl").write_bytes(pickle.dumps({"stoi": Code()}))
    assert "only plain data is read from a pickle" in refusal(plan_run, recipe) and not Path("made").exists()


@pytest.mark.parametrize("n", [1, 2, 5, 64, 1000])
def test_every_epoch_has_each_sequence_once(n):
    first, second = ([Computed(n, 0).at(epoch * n + index) for index in range(n)] for epoch in (0, 1))
    assert sorted(first) == [(0, sample) for sample in range(n)] and sorted(second) == [(1, s) for s in range(n)]
    if n == 1000:
        orders = [range(n), *([sample for _, sample in order] for order in (first, second))]
        orders.append([Computed(n, 1).at(index)[1] for index in range(n)])
        assert np.abs(np.corrcoef(orders) - np.eye(4)).max() < 0.1
        assert [sample for _, sample in first[:3]] == [288, 39, 106], "or every run would be another experiment"


def test_the_unigram_loss_of_large_files_is_that_of_an_evenly_spaced_sample(recipe, monkeypatch):
    Path("data/train.bin").write_bytes(bare(np.sort(TRAIN)))  # so that its start is no fair sample
    planned = plan_run(recipe)
    exact = unigram_loss(planned)
    monkeypatch.setattr("actbench.training.results.SAMPLE_BLOCKS", 200)
    monkeypatch.setattr("actbench.training.results.SAMPLE_BLOCK", 2)
    assert 0 < abs(unigram_loss(planned) - exact) < 0.02


@pytest.mark.slow
def test_memory_does_not_grow_with_the_training_files(recipe, monkeypatch):
    monkeypatch.setattr(token_files, "READ_AT_ONCE", 1 << 14)
    monkeypatch.setattr("actbench.training.results.COUNTED_AT_ONCE", 1 << 14)

    def peak(copies):
        Path("data/train.bin").write_bytes(bare(TRAIN) * copies)
        tracemalloc.start()
        planned = plan_run(recipe, "batch.length=8")
        planned.stream.batch(0), unigram_loss(planned)
        peak_bytes = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        return peak_bytes

    peak(1)  # what is imported and made once
    assert peak(3000) < peak(300) + 1_000_000


@pytest.mark.slow
def test_such_a_run_resumes_and_is_measured_and_generates(recipe, tmp_path):
    settings = yaml.safe_load(recipe.read_text())
    settings["budget"]["steps"], settings["validation"]["sets"] = 60, {"own": "data/val.bin"}
    recipe.write_text(yaml.safe_dump(settings))
    killed_after(5, recipe, tmp_path / "stopped")
    run = train(recipe)
    assert results(train(recipe, runs="stopped").folder) == results(run.folder)
    assert run.summary["validation_sets"]["own"]["loss"] == run.summary["validation_loss"]
    text = "".join(LETTERS[number] for number in VAL)
    Path("val.txt").write_text(text, encoding="utf-8")
    for corpus in ([], ["--corpus", "data/val.bin"], ["--corpus", "val.txt"]):
        (result,) = json.loads(command("eval", "perplexity", run.folder, "--json", *corpus).stdout)["results"]
        assert result["loss"] == pytest.approx(run.summary["validation_loss"], abs=0.03)
        assert result["bits_per_byte"] == pytest.approx(result["loss"] / math.log(2) * len(VAL) / len(text.encode()))
    assert len(command("generate", run.folder, "abc", "--max-tokens", 5).stdout) == 9
    assert "no token for 'Z'" in command("generate", run.folder, "abZ", check=2).stderr
    assert json.loads(command("data", "prepare", "-r", recipe, "--json").stdout)["tokens"]["train"] == len(TRAIN)


def test_a_bert_trains_on_them(tiny_recipe, recipe, write):
    vocabulary = write("\n".join([*tokenizing.BERT_SPECIALS, *LETTERS[5:]]), "vocab.txt")
    run = train(tiny_recipe("bert", corpus={"files": ["data"]}, tokenizer={"file": str(vocabulary)}), "budget.steps=1")
    assert len(Text(run, ()).sequences()[0]) == len(VAL) // 30


def field(number, value):
    """A field of a protocol buffer: a small integer, a float, or less than 128 bytes."""
    if isinstance(value, float):
        return bytes([number << 3 | 5]) + struct.pack("<f", value)
    return bytes([number << 3, value]) if isinstance(value, int) else bytes([number << 3 | 2, len(value)]) + value


def sentencepiece_model(algorithm):
    pieces = [("<unk>", 2), ("<s>", 3), ("</s>", 3), ("<0x21>", 6)]
    pieces += [(piece, 1) for piece in ("he", "\u2581t", "\u2581the", "th", "\u2581", *"theabcdfgijklmnopqr")]
    written = (field(1, text.encode()) + field(2, -0.1 * n) + field(3, kind) for n, (text, kind) in enumerate(pieces))
    return b"".join(field(1, piece) for piece in written) + field(2, field(3, algorithm))


@pytest.mark.parametrize("algorithm", [1, 2], ids=["unigram", "bpe"])
def test_a_sentencepiece_model_is_read(tmp_path, algorithm):
    (file := tmp_path / "fineweb_28.model").write_bytes(sentencepiece_model(algorithm))
    tokenizer = tokenizing.load(file)
    encoded = tokenizer.encode(" the  he!")
    assert (
        encoded.tokens == ["\u2581the", "\u2581", "he", "<0x21>"] and tokenizer.decode([1, *encoded.ids]) == "the he!"
    )
    file.write_bytes(sentencepiece_model(algorithm)[:-3])
    assert "cannot be read as a tokenizer" in refusal(tokenizing.load, file)


def test_a_start_token_keeps_documents_apart_where_the_files_have_no_end_token(recipe):
    Path("pieces.model").write_bytes(sentencepiece_model(2))
    settings = ("tokenizer.file=pieces.model", "batch.separate_documents=true")
    for absent, separator in (([], 2), ([2], 1)):
        Path("data/train.bin").write_bytes(bare(TRAIN[~np.isin(TRAIN, absent)]))
        assert plan_run(recipe, *settings).validation.separator == separator
    Path("data/train.bin").write_bytes(bare(TRAIN[~np.isin(TRAIN, [1, 2])]))
    assert "batch.separate_documents: no token ends a document" in refusal(plan_run, recipe, *settings)


def test_olmos_npy_files_hold_bare_ids_beside_an_index_of_documents(recipe):
    Path("olmo").mkdir()
    Path("olmo/part-0-00000.npy").write_bytes(bare(IDS))
    Path("olmo/part-0-00000.csv.gz").write_bytes(gzip.compress(b"0,5000,doc,a.json.gz,1\n"))
    tokens = plan_run(recipe, "corpus.files=[olmo]").tokens
    assert [*np.asarray(tokens.train), *np.asarray(tokens.validation)] == IDS.tolist()
