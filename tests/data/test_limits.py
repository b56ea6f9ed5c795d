"""Memory does not grow with a line's length: a long line is read in parts, or refused by a stated limit."""

import gzip
import json
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from actbench.config.corpus import FilesCorpus
from actbench.config.schema import TokenizerSection
from actbench.data.corpus import documents, shards
from actbench.data.tokens import packing
from actbench.data.tokens.document_encoder import cut_between_words
from support.faults import refusal

pytestmark = pytest.mark.usefixtures("write")


def blocks_of(name, eos_strings=()):
    return [list(blocks) for blocks in documents.read_file(Path(name), "text", eos_strings=eos_strings)]


@settings(derandomize=True, suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.sampled_from(["word", "é", " ", "\n", "\r\n", "<end>", "。"]), max_size=60))
def test_blocks_make_up_the_text_and_split_no_eos_string(monkeypatch, parts):
    monkeypatch.setattr(documents, "BLOCK", 4)
    monkeypatch.setattr(documents, "LONG_LINE", 4)
    text = "".join(parts)
    Path("a.txt").write_bytes(text.encode())
    assert ["".join(blocks) for blocks in blocks_of("a.txt", ["<end>"])] == text.split("<end>")


def test_what_cannot_be_read_in_parts_is_refused_with_its_line(write, monkeypatch):
    for module in ("data.file_formats", "data.delimited"):
        monkeypatch.setattr(f"actbench.{module}.MAX_ROW", 300)
    monkeypatch.setattr(documents, "BLOCK", 16)
    monkeypatch.setattr(documents, "LONG_LINE", 16)
    monkeypatch.setattr(documents, "MAX_WORD", 64)
    short, long = (json.dumps({"text": "ab " * n}) for n in (1, 200))
    for name, text, words in [
        ("a.jsonl", f"{short}\n{long}\n", "a.jsonl:2: the line has more than 300 characters"),
        ("a.json", json.dumps([{"text": "ab"}] * 99, indent=1), "a.json:1: the JSON value has more than 300"),
        ("a.csv", "text\nab\n" + "ab " * 200, "a.csv:3: the line has more"),
        ("b.csv", 'text\n"ab\n' + "ab\n" * 200 + '"\n', "b.csv:2: invalid quoting: field larger than field limit"),
        ("b.jsonl", json.dumps({"text": "a" * 200}), "b.jsonl:1: more than 64 characters are one word"),
        ("a.txt", "one line\n" + "a" * 200, "a.txt:2: more than 64 characters are one word"),
        ("b.txt", " " * 200, "all white space"),
    ]:
        assert words in refusal(blocks_of, write(text, name))


def test_max_tokens_reads_only_the_beginning_of_a_huge_document(write, monkeypatch):
    monkeypatch.setattr(documents, "BLOCK", 1000)
    monkeypatch.setattr(documents, "LONG_LINE", 1000)
    monkeypatch.setattr(shards, "DOCUMENT_CHARACTERS", 20_000)
    words = np.random.default_rng(0).choice(["river", "stone", "wind\n", "bird"], 50_000)
    write(" ".join(words), "train.txt"), write("a river stone\n" * 20, "valid.txt")
    corpus = FilesCorpus(source="files", files=["train.txt", "valid.txt"], max_tokens=100)
    train = packing.prepare(corpus, TokenizerSection(vocab_size=300), 0.1).facts["splits"]["train"]
    assert 20_000 <= train["characters"] <= 22_000


READ = """
import resource, sys
from pathlib import Path
from actbench.data.corpus.documents import read_file
from actbench.errors import BadInput
before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
try:
    print(sum(len(block) for blocks in read_file(Path(sys.argv[1]), "text") for block in blocks))
except BadInput as error:
    print(error)
print((resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) // 1024)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="counts memory in Linux's units")
@pytest.mark.parametrize(
    ("name", "result", "megabytes"), [("a.txt.gz", "500000000", 50), ("a.jsonl.gz", "the limit for one row", 300)]
)
def test_a_line_of_500_mb_is_never_in_memory(name, result, megabytes):
    Path(name).write_bytes(gzip.compress(b"word " * 200_000) * 500)
    done = subprocess.run([sys.executable, "-c", READ, name], capture_output=True, text=True, check=True)
    said, used = done.stdout.splitlines()
    assert result in said and int(used) < megabytes


@pytest.mark.slow
def test_a_text_with_nothing_but_punctuation_between_its_words_is_tokenised_in_parts():
    text = "1234\uff0c" * 1_000_000
    parts = list(cut_between_words([text]))
    assert "".join(parts) == text and max(map(len, parts)) < 3_000_000
