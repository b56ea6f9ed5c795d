"""A corpus is packed once, losslessly and atomically, and is split by each document's text alone."""

import errno
import hashlib
import json
import os
import subprocess
import sys
import time
import tracemalloc
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from filelock import FileLock
from tokenizers import pre_tokenizers

from actbench.config.corpus import FilesCorpus
from actbench.config.schema import TokenizerSection
from actbench.data import cache
from actbench.data.corpus import documents, shards
from actbench.data.corpus.split import is_near, split_hash
from actbench.data.tokens import document_encoder, packing
from actbench.data.tokens import tokenizer as tokenizing
from actbench.errors import RunFailed
from actbench.messages import sent_to
from support.faults import refusal, silent

NUMBERS = np.random.default_rng(0).integers(0, 97, (400, 30))
LINES = [f"Document {n}. " + " ".join(f"word{k}" for k in NUMBERS[n]) + "." for n in range(400)]
TRAINED = TokenizerSection(kind="byte_bpe", vocab_size=300)
LOADED = TokenizerSection(kind="byte_bpe", file="encoder.json")
FRACTION = 0.1


@pytest.fixture(autouse=True)
def _in_new_folder(write, tmp_path, monkeypatch):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(shards, "SHARD_BYTES", 1 << 14)
    alphabet = sorted(pre_tokenizers.ByteLevel.alphabet())
    tokens = [tokenizing.END_OF_TEXT, *alphabet, "\u0120t", "he", "\u0120the", "\u0120r", "iv"]
    write(json.dumps({token: number for number, token in enumerate(tokens)}), "encoder.json")
    write("\u0120 t\nh e\n\u0120t he\n\u0120 r\ni v\n", "vocab.bpe")


@pytest.fixture
def seen(monkeypatch):
    """The texts on which each tokenizer is trained."""
    train, calls = tokenizing.train, []
    monkeypatch.setattr(tokenizing, "train", lambda section, texts: calls.append([*texts()]) or train(section, texts))
    return calls


def corpus_of(texts, name="a.jsonl", **more):
    Path(name).write_text("".join(json.dumps({"text": text}) + "\n" for text in texts), encoding="utf-8")
    return FilesCorpus(source="files", files=[name], **more)


def wordpiece(*tokens, **more):
    Path("vocab.txt").write_text("\n".join([*tokenizing.BERT_SPECIALS, *tokens]), encoding="utf-8")
    return TokenizerSection(kind="wordpiece", file="vocab.txt", **more)


def pack(corpus, section=LOADED, say=silent, fraction=FRACTION, jobs=1):
    with sent_to(say):
        return packing.prepare(corpus, section, fraction, jobs)


def splits_of(data):
    """The training and the held-out documents, decoded from byte-level BPE tokens; 0 ends a document."""
    tokenizer = tokenizing.load(data.tokenizer_file)
    splits = (np.split(tokens, np.flatnonzero(tokens == 0) + 1)[:-1] for tokens in (data.train, data.validation))
    return [[tokenizer.decode(ids[:-1].tolist(), skip_special_tokens=False) for ids in split] for split in splits]


def files_of(data):
    return {path.name: path.read_bytes() for path in data.tokenizer_file.parent.iterdir()}


def book(number, size):
    """A text of paragraphs, no two alike."""
    return "\n\n".join(f"Chapter {n} of book {number}. The river rose by {n * number} feet." for n in range(size // 50))


def test_the_tokens_of_a_text_never_change():
    """Otherwise every finished run would be trained again. A change of the tokens needs a new FORMAT."""
    texts = [f"Chapter {n}.\n\nThe old river's stones, {n} by {n}, \u2014 don't move!\n" * 3 for n in range(40)]
    letters = [f"[{code}]" if chr(code).isupper() else chr(code) for code in range(33, 127)]  # an uncased vocabulary
    hashes = []
    for section in (wordpiece(*letters, *("##" + letter for letter in letters), "the", "river", "##ones"), LOADED):
        data = pack(corpus_of([*texts, "", " \n"]), section)
        assert data.facts["text_sha256"].startswith("9b607d7ee81e")
        hashes.append([hashlib.sha256(split).hexdigest()[:12] for split in (data.train, data.validation)])
    assert hashes == [["98baecf238b7", "68db0f0e55bd"], ["b9ad122b0379", "5b83a4ad06bc"]]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["a.txt", "a.jsonl"])
def test_memory_does_not_grow_with_the_text(monkeypatch, name):
    """Memory is constant in a document's length and in new words, and grows by a few bytes per document."""
    sizes = {"corpus.documents.BLOCK": 12, "corpus.shards.BLOCK": 12, "corpus.shards.SHARD_BYTES": 16}
    sizes["copies.BATCH"] = 12
    for constant, bits in {"ENCODED_BLOCK": 12, "SEARCHED": 14, "_MAX_WORDS": 10}.items():
        sizes[f"tokens.document_encoder.{constant}"] = bits
    for constant, bits in sizes.items():
        monkeypatch.setattr(f"actbench.data.{constant}", 1 << bits)
    section = wordpiece("w", *(f"##{digit}" for digit in range(10)))

    def peak(count):
        corpus = corpus_of((" ".join(f"w{start + n}" for n in range(50)) for start in range(0, count, 50)), name)
        tracemalloc.start()
        pack(corpus, section)
        peak_bytes = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        return peak_bytes

    peak(1000)  # what is imported and made once
    assert peak(60_000) < 1.1 * peak(20_000) + 100 * 800


def test_one_long_block_is_cut_in_linear_time(monkeypatch):
    """No text that is searched for a cut, and then copied, may be much longer than a piece."""
    pattern, lengths = document_encoder._CUT, []
    monkeypatch.setattr(document_encoder, "ENCODED_BLOCK", 10)
    monkeypatch.setattr(document_encoder, "SEARCHED", 20)
    spy = SimpleNamespace(search=lambda text, *ends: lengths.append(len(text)) or pattern.search(text, *ends))
    monkeypatch.setattr(document_encoder, "_CUT", spy)
    assert "".join(document_encoder.cut_between_words(["the " * 500])) == "the " * 500 and max(lengths) <= 50


def test_each_text_decides_its_split_and_the_tokenizer_sees_training_text(seen):
    texts = ["A<|endoftext|>in a t\u00e9xt", *LINES]
    data = pack(corpus_of([*texts, "", " \n"], literal_end_of_text=True), TRAINED)
    train, held_out = splits_of(data)
    assert held_out == [text for text in texts if split_hash(text) < FRACTION]
    assert train == [text for text in texts if text not in held_out] == seen[0]
    expected = {"documents": len(train), "bytes": len("".join(train).encode()), "tokens": len(data.train)}
    assert data.facts["splits"]["train"].items() >= expected.items() and data.facts["empty_documents"] == 2


def test_the_tokenizer_of_a_large_corpus_sees_a_sample_of_all_of_it(seen, monkeypatch):
    monkeypatch.setattr(shards, "TOKENIZER_BYTES", 20_000)
    data = pack(corpus_of(LINES), TRAINED)
    assert data.facts["tokenizer_learnt_from"] == "one piece in 4" and seen == [splits_of(data)[0][::4]]


CORPORA = {
    "too few with a low hash": [min(LINES, key=split_hash), *(line for line in LINES if split_hash(line) > FRACTION)],
    "one book": [book(1, 50_000)],
    "a book among notes": [book(1, 50_000), *(f"Note {n}." for n in range(300))],
    "few short texts": [f"The old teacher found {n} apples." for n in range(40)],
    "no spaces": ["漢字仮名交じり文" * 1000 + "".join(map(str, range(5000)))],
}


@pytest.mark.slow
@pytest.mark.parametrize("name", CORPORA)
@pytest.mark.parametrize("section", [TRAINED, LOADED], ids=["trained", "loaded"])
def test_the_held_out_share_is_near_the_fraction_and_no_text_is_lost_or_in_both_splits(name, section):
    train, held_out = splits_of(pack(corpus_of(CORPORA[name]), section))
    n_train, n_held_out, n_all = (len("".join(texts).encode()) for texts in (train, held_out, CORPORA[name]))
    assert n_train + n_held_out == n_all and FRACTION / 2 <= n_held_out / n_all <= 2 * FRACTION
    assert not set(train) & set(held_out)


def test_twice_a_large_fraction_leaves_too_little_to_train_on():
    assert is_near(0.1, 0.05) and is_near(0.7, 0.45) and not is_near(0.9, 0.45)


def test_a_text_that_is_largely_unknown_to_the_tokenizer_is_refused():
    corpus_of(["one text"], "train.jsonl")
    corpus_of(["один text"], "valid.jsonl")
    corpus = FilesCorpus(source="files", files=["*.jsonl"])
    message = refusal(pack, corpus, wordpiece("one", "text"))
    assert "held-out tokens of train.jsonl and 1 more: 50.0% are unknown" in message
    Path("encoder.json").write_text(json.dumps({token: n for n, token in enumerate(["<|endoftext|>", *"onetx\u0120"])}))
    Path("vocab.bpe").write_text("#version")
    assert "61.5% are unknown" in refusal(pack, corpus), "8 of 13 bytes are skipped"


def test_an_absurd_vocabulary_is_refused_before_a_tokenizer_is_trained(monkeypatch):
    monkeypatch.setattr(tokenizing, "train", None)
    assert "tokenizer.vocab_size" in refusal(pack, corpus_of(LINES), TokenizerSection(vocab_size=10**11))


def test_a_validation_file_is_held_out_whole_also_with_max_tokens():
    corpus_of(LINES[:300], "train.jsonl")
    corpus_of(LINES[300:320], "valid.jsonl")
    corpus = FilesCorpus(source="files", files=["*.jsonl"], max_tokens=100)
    assert splits_of(pack(corpus))[1] == splits_of(pack(corpus, TRAINED))[1] == LINES[300:320]
    corpus_of([""], "valid.jsonl")
    assert "those named for validation, hold no text" in refusal(pack, corpus)


@pytest.mark.parametrize("section", [TRAINED, LOADED], ids=["trained", "loaded"])
def test_no_more_is_read_than_max_tokens_needs(monkeypatch, section):
    monkeypatch.setattr(shards, "TOKENIZER_BYTES", 1 << 14)
    read, n_read = documents.read_file, []
    monkeypatch.setattr(documents, "read_file", lambda *args: (n_read.append(1) or text for text in read(*args)))
    data = pack(corpus_of(LINES, max_tokens=10_000), section)
    assert np.flatnonzero(data.train == 0)[-2] + 1 < 10_000 <= len(data.train), "it ends with the document at the limit"
    assert len(n_read) < 250


@pytest.mark.slow
@pytest.mark.parametrize("books", [1, 3, 20])
def test_with_max_tokens_the_fraction_is_held_out_and_unseen_by_the_tokenizer(seen, books):
    section = TokenizerSection(vocab_size=500)
    data = pack(corpus_of([book(number, 200_000 // books) for number in range(books)], max_tokens=2_000), section)
    assert FRACTION / 2 <= len(data.validation) / (len(data.train) + len(data.validation)) <= 2 * FRACTION
    assert len(data.train) > 1_800
    assert [text for text in splits_of(data)[1] if text in "".join(seen[-1])] == []


def test_everything_that_decides_the_tokens_changes_the_hash():
    texts = LINES[:50]
    packed = [pack(corpus_of(other)) for other in (texts, texts[1:], texts[::-1])]
    packed += [pack(corpus_of(texts), fraction=0.2), pack(corpus_of(texts), TRAINED)]
    assert len({data.hash for data in packed}) == 5
    decisive = {key: packed[0].facts[key] for key in ("text_sha256", "tokenizer_sha256", "validation_fraction")}
    assert packed[0].hash == hashlib.sha256(json.dumps({"format": 1, **decisive}, sort_keys=True).encode()).hexdigest()
    assert "split_sha256" in pack(corpus_of(CORPORA["too few with a low hash"])).facts


def test_a_corpus_that_cannot_be_packed_is_refused_and_leaves_no_tokens():
    assert "holds no text" in refusal(pack, corpus_of([" ", "\n"]))
    assert "holds one short document" in refusal(pack, corpus_of(["twice", "twice"]))
    assert "documents hold no tokens" in refusal(pack, corpus_of(["\u200b", "\u200c"]), wordpiece("the"))
    assert not any(cache.root().rglob("train.bin"))


def test_a_bad_share_and_a_few_unknown_tokens_are_reported_once():
    messages = []
    corpus = corpus_of(["one " * 20 + "text", "one " * 30], max_tokens=100)
    pack(corpus, wordpiece("one"), messages.append)
    for warning in ("is held out, not 10%", "% are unknown to the tokenizer"):
        assert sum(warning in message for message in messages) == 1


@pytest.mark.slow
def test_a_large_vocabulary_has_tokens_of_four_bytes():
    data = pack(corpus_of(["w69999", "w0 w69999", "w69999 w1"]), wordpiece(*(f"w{n}" for n in range(70_000))))
    assert data.train.dtype == np.uint32 and 70_004 in data.train


def test_the_same_text_is_found_in_the_cache_without_being_read(monkeypatch):
    first, moved = pack(corpus_of(LINES)), corpus_of(LINES, "moved.jsonl")
    documents.files_source(moved.files)  # which reads its hash
    monkeypatch.setattr(documents, "read_file", lambda *_: pytest.fail("read again"))
    monkeypatch.setattr(cache, "sha256", lambda *_: pytest.fail("hashed again"))
    second = pack(moved)
    assert second.hash == first.hash and second.facts["corpus"]["files"][0]["path"] == "moved.jsonl"


DAMAGE = [
    lambda folder: (meta := folder / cache.META).write_text(meta.read_text().replace('size": 262', 'size": 500')),
    lambda folder: (folder / cache.META).unlink(),
    lambda folder: (folder / cache.META).write_text('["a list"]'),
    lambda folder: os.truncate(folder / "train.bin", 10),
    lambda folder: (folder / "train.bin").write_bytes(bytes((folder / "train.bin").stat().st_size)),
    lambda folder: (folder.rename("aside"), folder.write_text("not a folder")),
]


@pytest.mark.parametrize("files", ["small", "large"])
def test_a_damaged_entry_is_packed_again(monkeypatch, files):
    if files == "small":
        monkeypatch.setattr(cache, "_version", str)  # as when the disk damages a file: no timestamp changes
    else:
        monkeypatch.setattr(cache, "ALWAYS_HASHED", 0)
    first = pack(corpus := corpus_of(LINES[:50]))
    expected = files_of(first)
    for damage in DAMAGE:
        damage(first.tokenizer_file.parent)
        assert files_of(pack(corpus, say=(messages := []).append)) == expected
        assert "the cache entry is damaged" in messages[0]


def test_a_full_disk_is_reported_and_finished_shards_stay(monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch, pytest.raises(RunFailed, match=r"No space left on device .*ACTBENCH_CACHE"):
        patch.setattr(packing, "_write_tokens", fail)
        pack(corpus := corpus_of(LINES))
    monkeypatch.setattr(documents, "read_file", lambda *_: pytest.fail("read again"))
    assert {path.suffix for path in pack(corpus).tokenizer_file.parents[1].iterdir()} == {".lock", ""}


@pytest.mark.slow
@pytest.mark.parametrize("name", ["000001.text", "000001.index", "000001.json", "000001.*.tokens", "tokenizer.json"])
def test_damage_to_an_unfinished_entry_changes_no_token(monkeypatch, name):
    whole = pack(corpus := corpus_of(LINES), TRAINED)
    expected = files_of(whole)
    cache.remove(whole.tokenizer_file.parent)
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(packing, "_write_tokens", lambda *_: 1 / 0)
        pack(corpus, TRAINED)
    (file,) = cache.root().rglob(name)
    content = bytearray(file.read_bytes())
    content[8] ^= 1
    file.write_bytes(content)
    assert files_of(pack(corpus, TRAINED)) == expected


PACK = """
from actbench.config.corpus import FilesCorpus
from actbench.config.schema import TokenizerSection
from actbench.data.tokens.packing import prepare
prepare(FilesCorpus(source="files", files=["a.jsonl"]), TokenizerSection(file="encoder.json"), 0.1)
"""


@pytest.mark.slow
def test_two_processes_that_wait_for_an_entry_pack_it_once():
    cache.remove(folder := pack(corpus_of(LINES)).tokenizer_file.parent)
    with FileLock(folder.with_suffix(".lock")):
        both = [subprocess.Popen([sys.executable, "-uc", PACK], stderr=subprocess.PIPE, text=True) for _ in range(2)]
        assert all("waiting for another process" in process.stderr.readline() for process in both)
        assert "is being packed by another process" in refusal(cache.remove, folder)
    outputs = [process.communicate(timeout=60)[1] for process in both]
    assert sorted("found in the cache" in output for output in outputs) == [False, True]
    assert [process.returncode for process in both] == [0, 0]


@pytest.mark.slow
def test_processes_and_shards_change_nothing(monkeypatch):
    parallel = pack(corpus_of(LINES), jobs=2)
    expected = files_of(parallel)
    cache.remove(parallel.tokenizer_file.parent)
    monkeypatch.setattr(shards, "SHARD_BYTES", 1 << 30)
    assert files_of(pack(corpus_of(LINES))) == expected


PACK_AND_STALL = """
import itertools, signal, sys
from actbench.config.corpus import FilesCorpus
from actbench.config.schema import TokenizerSection
from actbench.data.corpus import documents, shards
from actbench.data.tokens import packing
assert not {"torch", "datasets", "pyarrow", "lightning"} & set(sys.modules)
shards.SHARD_BYTES, read = 1 << 14, documents.read_file
documents.read_file = lambda *args: itertools.chain(itertools.islice(read(*args), 200), iter(signal.pause, 0))
packing.prepare(FilesCorpus(source="files", files=["a.jsonl"]), TokenizerSection(file="encoder.json"), 0.1, 2)
"""


@pytest.mark.slow
def test_a_killed_command_leaves_no_process_and_resumes_from_its_shards(monkeypatch):
    corpus = corpus_of(LINES)
    with subprocess.Popen([sys.executable, "-c", PACK_AND_STALL], stdout=subprocess.PIPE) as process:
        while len([*cache.root().rglob("*.tokens.sha256")]) < 2 and process.poll() is None:
            time.sleep(0.02)
        process.kill()
        process.communicate(timeout=60)  # the pipe closes when its workers have ended too
    (folder,) = cache.folders().values()
    assert cache.describe(folder).items() >= {"state": "unfinished", "text": "tokens of a.jsonl"}.items()
    read, encode, skipped, encoded = documents.read_file, document_encoder.Encoder.document, [], []
    monkeypatch.setattr(documents, "read_file", lambda *args: skipped.append(args[2]) or read(*args))
    monkeypatch.setattr(document_encoder.Encoder, "document", lambda *args: encoded.append(1) or encode(*args))
    resumed = files_of(pack(corpus))
    assert skipped[0] > 100 and len(encoded) < 300, "finished shards are neither read nor tokenised again"
    cache.remove(folder)
    assert files_of(pack(corpus)) == resumed


@pytest.mark.slow
def test_the_commands_pack_list_and_remove_what_training_finds(actbench, tiny_recipe):
    def data(*arguments):
        return json.loads(actbench("data", *arguments, "--json", check=0).stdout)

    facts = data("prepare", "-r", tiny_recipe("gpt"), "--jobs", "1")
    assert facts["mb_per_second"] > 0 and sum(facts["documents"].values()) == 400
    assert "found in the cache" in actbench("pretrain", "-r", tiny_recipe("gpt"), "--dry-run", check=0).stderr
    (cache.root() / "texts/books").mkdir(parents=True)  # a cache may be in a folder that has other uses
    (entry,) = data("list")["entries"]
    assert entry["state"] == "whole" and entry["tokens"] == sum(facts["tokens"].values())
    assert actbench("data", "rm", "", "tokens/zz", check=2).stderr.count("no such entry") == 2
    assert data("rm", entry["entry"][:12])["bytes"] == entry["size_bytes"]
    assert "nothing in" in actbench("data", "list", check=0).stdout
