"""A corpus is packed once, losslessly, split by each document's text alone, and never half."""

import errno
import hashlib
import json
import os
import subprocess
import sys
import time
import tracemalloc
from pathlib import Path
from pydoc_data.topics import topics

import numpy as np
import pytest
from filelock import FileLock
from tokenizers import pre_tokenizers

from actbench.config.corpus import FilesCorpus, MixtureCorpus
from actbench.config.schema import TokenizerSection
from actbench.data import cache, documents, packing, parts, shards, words
from actbench.data import tokenizer as tokenizing
from actbench.data.packing import prepare
from actbench.data.shards import split_hash
from actbench.errors import BadInput, RunFailed

TEXTS = ["A<|endoftext|>in a text", *(topics[name] for name in sorted(topics)[:40])]
LINES = [f"Document {n}. " + " ".join(f"word{(7 * n + k) % 97}" for k in range(60)) + "." for n in range(400)]
BYTE_BPE = TokenizerSection(kind="byte_bpe", vocab_size=500)
WORDPIECE = TokenizerSection(kind="wordpiece", vocab_size=500)
FRACTION = 0.1


@pytest.fixture(autouse=True)
def _in_new_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(shards, "SHARD_BYTES", 1 << 14)
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def tokenizer_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("tokenizer") / "tokenizer.json"
    tokenizing.train(TokenizerSection(kind="byte_bpe", vocab_size=400), [*TEXTS[:3], *LINES[:50]]).save(str(path))
    return path


@pytest.fixture
def loaded(tokenizer_file):
    """A tokenizer that need not be learnt."""
    return TokenizerSection(kind="byte_bpe", file=str(tokenizer_file))


def write(texts, name="a.jsonl", **more):
    Path(name).write_text("".join(json.dumps({"text": text}) + "\n" for text in texts), encoding="utf-8")
    return FilesCorpus(source="files", files=[name], **more)


def pack(corpus, section=BYTE_BPE, messages=None, **more):
    return prepare(corpus, section, FRACTION, ([] if messages is None else messages).append, **more)


def decode(tokens, tokenizer_file):
    """Documents from byte-level BPE tokens, cut at the separators."""
    tokenizer = tokenizing.load(tokenizer_file)
    texts = np.split(tokens, np.flatnonzero(tokens == tokenizer.token_to_id(tokenizing.END_OF_TEXT)) + 1)
    assert len(texts[-1]) == 0, "the last document ends in a separator too"
    return [tokenizer.decode(text[:-1].tolist(), skip_special_tokens=False) for text in texts[:-1]]


def splits_of(data):
    return decode(data.train, data.tokenizer_file), decode(data.validation, data.tokenizer_file)


def files_of(data):
    folder = data.tokenizer_file.parent
    return {path.name: path.read_bytes() for path in folder.iterdir() if path.name != cache.META}


def test_the_tokens_of_a_text_never_change():
    """Or every finished run would be trained again: other tokens need another FORMAT."""
    assert split_hash("document") == 0.11073682280063579
    texts = [f"Chapter {n}.\n\nThe old river's stones, {n} by {n}, \u2014 don't move!\n" * 3 for n in range(40)]
    corpus = write([*texts, "", " \n"])
    letters = [chr(code) for code in range(33, 127)]
    vocabulary = [*tokenizing.BERT_SPECIALS, *letters, *("##" + letter for letter in letters), "the", "river", "##ones"]
    Path("vocab.txt").write_text("\n".join(vocabulary), encoding="utf-8")
    alphabet = sorted(pre_tokenizers.ByteLevel.alphabet())
    units = [tokenizing.END_OF_TEXT, *alphabet, "\u0120t", "he", "\u0120the", "\u0120r", "iv"]
    Path("encoder.json").write_text(json.dumps({unit: number for number, unit in enumerate(units)}), encoding="utf-8")
    Path("vocab.bpe").write_text("\u0120 t\nh e\n\u0120t he\n\u0120 r\ni v\n", encoding="utf-8")
    hashes = []
    for kind, file in (("wordpiece", "vocab.txt"), ("byte_bpe", "encoder.json")):
        data = pack(corpus, TokenizerSection(kind=kind, file=file))
        assert data.facts["text_sha256"].startswith("9b607d7ee81e")
        hashes.append([hashlib.sha256(split).hexdigest()[:12] for split in (data.train, data.validation)])
    assert hashes == [["98baecf238b7", "68db0f0e55bd"], ["b9ad122b0379", "5b83a4ad06bc"]]


@pytest.mark.parametrize("suffix", [".txt", ".jsonl"])
def test_memory_does_not_grow_with_the_text(monkeypatch, suffix):
    """Neither with long documents nor with new words, and with many documents by some bytes of each."""
    sizes = ((documents, "BLOCK", 12), (shards, "BLOCK", 12), (shards, "SHARD_BYTES", 16))
    for module, name, bits in (*sizes, (words, "PIECE", 12), (words, "SEARCHED", 14), (words, "_MAX_WORDS", 10)):
        monkeypatch.setattr(module, name, 1 << bits)
    Path("vocab.txt").write_text("\n".join([*tokenizing.BERT_SPECIALS, "w", "##w", *"0123456789"]), encoding="utf-8")

    def peak(count):
        lines = [" ".join(f"w{number}" for number in range(start, start + 50)) for start in range(0, count, 50)]
        corpus = write(lines)
        if suffix == ".txt":
            Path("a.txt").write_text("\n".join(lines), encoding="utf-8")
            Path("b.txt").write_text(lines[0], encoding="utf-8")
            corpus = FilesCorpus(source="files", files=["a.txt", "b.txt"])
        del lines
        tracemalloc.start()
        pack(corpus, TokenizerSection(kind="wordpiece", file="vocab.txt"))
        peak_bytes = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        return peak_bytes

    peak(1000)  # what is imported and made once
    assert peak(40_000) < 1.1 * peak(10_000) + 100 * 600


def test_each_text_decides_its_split_and_the_tokenizer_learns_from_training_text():
    for texts in (TEXTS, TEXTS[::-1]):
        data = pack(write([*texts, "", " \n"], f"{texts is TEXTS}.jsonl"))
        train, held_out = splits_of(data)
        assert 0 < len(held_out) < len(TEXTS) / 4
        assert held_out == [text for text in texts if split_hash(text) < FRACTION]
        assert train == [text for text in texts if text not in held_out]
        assert data.tokenizer_file.read_text() == tokenizing.train(BYTE_BPE, train).to_str()
        expected = {"documents": len(train), "bytes": len("".join(train).encode()), "tokens": len(data.train)}
        assert data.facts["splits"]["train"].items() >= expected.items() and data.facts["empty_documents"] == 2


def test_a_large_corpus_gives_its_tokenizer_pieces_from_all_over(monkeypatch):
    corpus, train = write([f"text {i} " + "word " * 20 for i in range(200)]), tokenizing.train
    learnt = []
    monkeypatch.setattr(tokenizing, "train", lambda section, texts: learnt.append([*texts]) or train(section, texts))
    n_bytes = pack(corpus).facts["splits"]["train"]["bytes"]
    for module in (packing, parts):
        monkeypatch.setattr(module, "LEARNT_BYTES", n_bytes // 4)
    step = int(pack(corpus).facts["tokenizer_learnt_from"].removeprefix("one piece in "))
    assert step in (4, 5) and learnt[1] == learnt[0][::step]


def book(number, size):
    """A text of paragraphs, no two alike."""
    return "\n\n".join(f"Chapter {n} of book {number}. The river rose by {n * number} feet." for n in range(size // 50))


CORPORA = {
    "too few with a low hash": [min(LINES, key=split_hash), *(line for line in LINES if split_hash(line) > 0.05)],
    "one book": [book(1, 90_000)],
    "a book among notes": [book(1, 90_000), *(f"Note {n}." for n in range(300))],
    "few short texts": [f"The old teacher found {n} apples." for n in range(40)],
    "no spaces": ["漢字仮名交じり文" * 3000 + "".join(map(str, range(9000)))],
}


@pytest.mark.parametrize("name", CORPORA)
def test_the_held_out_share_is_near_the_fraction(name):
    """Whatever the documents are, and whether the tokenizer is learnt; no text is lost or on both sides."""
    texts, fraction = CORPORA[name], 0.05
    learnt = prepare(write(texts), BYTE_BPE, fraction, lambda _: None)
    again = TokenizerSection(kind="byte_bpe", file=str(learnt.tokenizer_file))
    for data in (learnt, prepare(write(texts), again, fraction, lambda _: None)):
        sizes = {split: tally["bytes"] for split, tally in data.facts["splits"].items()}
        assert sum(sizes.values()) == sum(len(text.encode()) for text in texts)
        assert fraction / 2 <= sizes["validation"] / sum(sizes.values()) <= 2 * fraction
        train, held_out = splits_of(data)
        assert not set(train) & set(held_out)


def test_files_named_for_validation_are_held_out(loaded):
    pairs = [
        *(("train.txt", "valid.txt"), ("trainset.txt", "heldout.txt"), ("a-training.txt", "a-testing.txt")),
        *(("train/00.txt", "val.txt"), ("c4-train.00001-of-2.txt", "c4-validation.00000-of-1.txt")),
        *(("train/x/a.txt", "dev/x/b.txt"), ("train_part1.txt", "valid.txt"), ("myTrainData.txt", "myValData.txt")),
        ("train-00000-of-00004-2d5a1467fff1081b.txt", "validation-00000-of-00001-869c898b519ad725.txt"),
        ("train/chunk1/example_train_0.txt", "validation/chunk1/example_holdout_0.txt"),
        *(("train_10M/a.train", "dev/a.dev"), ("test-run.train.txt", "test-run.holdout.txt")),
    ]
    for train, valid in pairs:
        for name, text in ((train, book(1, 9000)), (valid, book(2, 5000)), ("more.txt", book(3, 9000))):
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text, encoding="utf-8")
        assert splits_of(pack(FilesCorpus(source="files", files=[train, valid]), loaded))[1] == [book(2, 5000)]
    alone = pack(FilesCorpus(source="files", files=[valid, "more.txt"]), loaded)
    assert alone.facts["splits"]["validation"]["documents"] > 1, "beside no training text it is a text like others"
    write(LINES[:300], "train.jsonl")
    write(LINES[300:320], "valid.jsonl")
    corpus = FilesCorpus(source="files", files=["*.jsonl"], max_tokens=100)
    for section in (BYTE_BPE, loaded):
        assert pack(corpus, section).facts["splits"]["validation"]["documents"] == 20
    write([""], "valid.jsonl")
    with pytest.raises(BadInput, match="those named for validation, hold no text"):
        pack(corpus)


def test_everything_that_decides_the_tokens_changes_the_hash():
    """Also a split that the hashes of the documents alone would not give."""
    corpus = write(TEXTS)
    others = [
        prepare(corpus, BYTE_BPE, 0.2, lambda _: None),
        pack(corpus, TokenizerSection(kind="byte_bpe", vocab_size=501)),
        pack(corpus, WORDPIECE),
        pack(write(TEXTS[1:], "b.jsonl")),
        pack(write(TEXTS[::-1], "c.jsonl")),
    ]
    assert len({pack(corpus).hash, *(data.hash for data in others)}) == 6
    short = sorted((f"text number {number}" for number in range(30)), key=split_hash)
    candidates = (f"text number {number} {'long ' * 40}" for number in range(999))
    long = next(text for text in candidates if split_hash(short[2]) < split_hash(text) < FRACTION)
    for texts, is_usual in ((TEXTS, True), ([long, *short], False)):
        data = pack(write(texts))
        decides = ("text_sha256", "tokenizer_sha256", "validation_fraction")
        by_hashes = json.dumps({"format": 1, **{key: data.facts[key] for key in decides}}, sort_keys=True)
        assert (data.hash == hashlib.sha256(by_hashes.encode()).hexdigest()) == is_usual


def test_a_corpus_that_cannot_be_packed_is_refused_and_leaves_nothing(tokenizer_file):
    one_text = "holds one short text; training and validation need different ones"
    Path("vocab.txt").write_text("\n".join([*tokenizing.BERT_SPECIALS, "the"]), encoding="utf-8")
    for texts, section, message in (
        ([" ", "\n"], BYTE_BPE, "holds no text"),
        (["twice", "twice"], BYTE_BPE, one_text),
        (["\u200b", "\u200c"], TokenizerSection(kind="wordpiece", file="vocab.txt"), "documents hold no tokens"),
        (TEXTS, TokenizerSection(kind="wordpiece", file=str(tokenizer_file)), r"set tokenizer\.kind=byte_bpe"),
    ):
        with pytest.raises(BadInput, match=message):
            pack(write(texts), section)
    assert not any((cache.root() / "tokens").rglob("train.bin"))


def test_the_second_time_nothing_is_read_or_packed(monkeypatch):
    messages = []
    first = pack(write(TEXTS), messages=messages)
    assert "packing (not in the cache yet)" in messages[0]
    moved = write(TEXTS, "moved.jsonl")
    documents.files_source(moved.files)  # which reads its hash
    monkeypatch.setattr(documents, "read_file", lambda *_: pytest.fail("read again"))
    monkeypatch.setattr(cache, "sha256", lambda *_: pytest.fail("hashed again"))
    second = pack(moved, messages=messages)
    assert "found in the cache" in messages[-1]
    assert second.hash == first.hash and second.facts["corpus"]["files"][0]["path"] == "moved.jsonl"


def test_large_vocabularies_have_larger_tokens_and_unknown_ones_are_reported():
    vocabulary = [*tokenizing.BERT_SPECIALS, "the", *(f"w{number}" for number in range(70_000))]
    Path("vocab.txt").write_text("\n".join(vocabulary), encoding="utf-8")
    corpus, messages = write(["the w69999", "the the", "the river"]), []
    data = pack(corpus, TokenizerSection(kind="wordpiece", file="vocab.txt"), messages)
    assert "% are unknown to the tokenizer (without a tokenizer.file, a larger" in messages[-1]
    assert data.train.dtype == data.validation.dtype == np.uint32
    assert 70_005 in {*data.train.tolist(), *data.validation.tolist()}


def test_a_cased_vocabulary_that_is_used_in_lower_case_is_reported():
    for word, lowercase, is_reported in (("The", True, True), ("The", False, False), ("a", True, False)):
        Path("vocab.txt").write_text("\n".join([*tokenizing.BERT_SPECIALS, "the", word]), encoding="utf-8")
        messages = []
        pack(write(LINES), TokenizerSection(kind="wordpiece", file="vocab.txt", lowercase=lowercase), messages)
        assert ("tokenizer.lowercase=false" in messages[0]) == is_reported


def test_a_mixture_has_its_own_weights_where_the_cache_has_its_tokens(loaded):
    first, second = write(LINES[:200]).model_dump(), write(LINES[200:], "b.jsonl").model_dump()
    for weight in (0.5, 0.25):
        sections = [{**first, "weight": weight}, {**second, "weight": 1 - weight}]
        data = pack(MixtureCorpus(source="mixture", parts=sections), loaded)
        assert [part["weight"] for part in data.facts["parts"]] == [weight, 1 - weight]
    assert not data.built


DAMAGE = [
    lambda folder: (meta := folder / cache.META).write_text(meta.read_text().replace('size": 400', 'size": 500')),
    lambda folder: os.truncate(folder / "train.bin", 10),
    lambda folder: (folder / cache.META).unlink(),
    lambda folder: (folder / cache.META).write_text('["not ours"]'),
    lambda folder: (folder / "train.bin").write_bytes(bytes((folder / "train.bin").stat().st_size)),
    lambda folder: (folder.rename("aside"), folder.write_text("not a folder")),
]


def test_a_damaged_entry_is_packed_again(loaded):
    corpus = write(TEXTS)
    first = pack(corpus, loaded)
    expected = files_of(first)
    for damage in DAMAGE:
        damage(first.tokenizer_file.parent)
        messages = []
        assert files_of(pack(corpus, loaded, messages)) == expected
        assert "packing (the cache entry is damaged" in messages[0]


def test_a_full_disk_is_reported_and_finished_shards_stay(loaded, monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    corpus = write(TEXTS)
    with monkeypatch.context() as patch:
        patch.setattr(packing, "_write_tokens", fail)
        with pytest.raises(RunFailed, match=r"No space left on device .*ACTBENCH_CACHE"):
            pack(corpus, loaded)
    monkeypatch.setattr(documents, "read_file", lambda *_: pytest.fail("read again"))
    folder = pack(corpus, loaded).tokenizer_file.parent.parent
    assert {path.suffix for path in folder.iterdir()} == {".lock", ""}


PREPARE = """
import sys, time
from actbench.config.corpus import FilesCorpus
from actbench.config.schema import TokenizerSection
from actbench.data import documents, packing, shards
assert not {"torch", "datasets", "pyarrow", "lightning"} & set(sys.modules)
shards.SHARD_BYTES = 1 << 14
read = documents.read_file
def slowly(*args):
    for number, part in enumerate(read(*args)):
        time.sleep(0.01 if number > int(sys.argv[3]) else 0)
        yield part
documents.read_file = slowly
section = TokenizerSection(kind="byte_bpe", file=sys.argv[1])
corpus = FilesCorpus(source="files", files=["a.jsonl"])
packing.prepare(corpus, section, 0.1, lambda line: print(line, flush=True), jobs=int(sys.argv[2]))
"""


def start(file, jobs, fast_documents=1000):
    command = [sys.executable, "-c", PREPARE, str(file), str(jobs), str(fast_documents)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


def test_two_processes_pack_once_between_them(tokenizer_file, loaded):
    place = pack(write(TEXTS), loaded).tokenizer_file.parent
    place.rename("aside")
    with FileLock(place.with_suffix(".lock")):
        both = [start(tokenizer_file, jobs=1) for _ in range(2)]
        for process in both:
            assert "waiting for another process" in process.stdout.readline()
    outputs = [process.communicate(timeout=60)[0] for process in both]
    assert [process.returncode for process in both] == [0, 0]
    assert sorted("packing" in output for output in outputs) == [False, True]


def test_processes_and_shards_change_nothing(monkeypatch):
    corpus, results = write(LINES), []
    for number, (jobs, size) in enumerate([(1, 1 << 30), (2, 1 << 15), (1, 1 << 13)]):
        monkeypatch.setenv("ACTBENCH_CACHE", str(Path(f"cache-{number}").absolute()))
        monkeypatch.setattr(shards, "SHARD_BYTES", size)
        data = pack(corpus, jobs=jobs)
        results.append((files_of(data), data.facts))
    assert results[1] == results[0] and results[2] == results[0]


def test_a_killed_command_leaves_no_process_and_resumes_from_its_shards(tokenizer_file, loaded, monkeypatch):
    corpus, read, encode = write(LINES), documents.read_file, words.Encoder.document
    process = start(tokenizer_file, jobs=2, fast_documents=150)
    folder = cache.root() / "tokens"
    wait_until(lambda: len(list(folder.rglob("*.counts"))) >= 2)
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    process.kill()
    process.wait()
    assert len(children) >= 2
    wait_until(lambda: not any(map(is_alive, children)))
    (place,) = cache.places()
    assert cache.open_entry(place) is None and cache.unfinished_title(place) == "tokens of a.jsonl"
    skipped, encoded = [], []
    with monkeypatch.context() as patch:
        patch.setattr(documents, "read_file", lambda *args: skipped.append(args[2]) or read(*args))
        patch.setattr(words.Encoder, "document", lambda self, blocks: encoded.append(1) or encode(self, blocks))
        resumed = files_of(pack(corpus, loaded))
    assert skipped[0] > 50 and len(encoded) < 400, "finished shards are neither read nor tokenised again"
    cache.remove(place)
    assert files_of(pack(corpus, loaded)) == resumed


def wait_until(condition, seconds=60.0):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "waited in vain"
        time.sleep(0.02)


def is_alive(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.mark.parametrize("is_learnt", [False, True])
def test_no_more_is_read_than_max_tokens_needs(loaded, monkeypatch, is_learnt):
    for module in (packing, parts):
        monkeypatch.setattr(module, "LEARNT_BYTES", 1 << 15)
    section, limit = BYTE_BPE if is_learnt else loaded, 5_000
    whole, read, n_read = pack(write(LINES), section), documents.read_file, []
    monkeypatch.setattr(documents, "read_file", lambda *args: (n_read.append(1) or text for text in read(*args)))
    data = pack(write(LINES, max_tokens=limit), section)
    end = tokenizing.load(data.tokenizer_file).token_to_id(tokenizing.END_OF_TEXT)
    ends = np.flatnonzero(data.train == end)
    assert ends[-2] + 1 < limit <= len(data.train), "reading ends with the document that reaches the limit"
    assert 0 < len(n_read) < 200 and data.hash != whole.hash
    assert is_learnt or np.array_equal(data.train, whole.train[: len(data.train)])


@pytest.mark.parametrize("books", [1, 3, 20])
def test_with_max_tokens_the_fraction_is_held_out_and_has_not_taught_the_tokenizer(monkeypatch, books):
    train, learnt = tokenizing.train, []
    monkeypatch.setattr(tokenizing, "train", lambda section, texts: learnt.append([*texts]) or train(section, texts))
    data = pack(write([book(number, 200_000 // books) for number in range(books)], max_tokens=2_000))
    assert FRACTION / 2 <= len(data.validation) / (len(data.train) + len(data.validation)) <= 2 * FRACTION
    assert len(data.train) > 1_800
    assert [text for text in splits_of(data)[1] if text in "".join(learnt[-1])] == []


def test_a_share_far_from_the_fraction_is_reported_once():
    messages = []
    pack(write(["one text", "another"], max_tokens=100), messages=messages)
    assert sum("is held out, not 10%" in message for message in messages) == 1


def test_the_command_packs_what_training_finds(actbench, tiny_recipe):
    path = tiny_recipe("gpt")
    prepared = actbench("data", "prepare", "-r", path, "--jobs", "1", "--json", "--set", "seed=3", check=0)
    facts = json.loads(prepared.stdout)
    assert facts["mb_per_second"] > 0 and sum(facts["documents"].values()) == 400
    dry = actbench("pretrain", "-r", path, "--dry-run", "--json", check=0)
    assert "found in the cache" in dry.stderr
    assert json.loads(dry.stdout)["training_tokens_available"] == facts["tokens"]["train"]
    for mine in ("thesis/chapters", "texts/books"):  # a cache may be in a folder that has other uses
        (cache.root() / mine).mkdir(parents=True)
    assert "no such entry" in actbench("data", "rm", "", check=2).stderr
    (entry,) = json.loads(actbench("data", "list", "--json", check=0).stdout)["entries"]
    assert entry["state"] == "whole" and entry["tokens"] == sum(facts["tokens"].values())
    assert "no such entry" in actbench("data", "rm", "tokens/zz", check=2).stderr
    assert json.loads(actbench("data", "rm", entry["entry"][:12], "--json", check=0).stdout)["bytes"] > 1000
    assert "nothing in" in actbench("data", "list", check=0).stdout
