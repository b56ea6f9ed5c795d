"""Documents come out of files as they went in, whatever saved them, and a fault is named by file and line."""

import csv
import gzip
import io
import json
import os
import tarfile
from pathlib import Path

import pandas
import pyarrow
import pyarrow.parquet
import pytest

from actbench.data import cache, documents
from actbench.data.documents import files_source
from actbench.errors import BadInput
from actbench.evaluation.text import Text
from actbench.store import Run, identity_hash


@pytest.fixture(autouse=True)
def _in_new_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")


def zstd(data):
    """Two frames, as of two programs that wrote one after the other."""
    return b"".join(pyarrow.compress(part, codec="zstd", asbytes=True) for part in (data[:30], data[30:]))


PACKED = {".gz": gzip.compress, ".zst": zstd}


def write(name, content):
    path = Path(name)
    path.parent.mkdir(parents=True, exist_ok=True)
    data = content.encode() if isinstance(content, str) else content
    path.write_bytes(PACKED.get(path.suffix, bytes)(data))


def read(*patterns, field="text"):
    return texts(files_source(list(patterns), field))


def texts(source):
    return ["".join(documents.unix_lines(document.blocks)) for document in source.documents(None)]


def problem(*patterns, field="text"):
    with pytest.raises(BadInput) as caught:
        read(*patterns, field=field)
    return str(caught.value)


TEXT = "one\n\ntwo ü €\n"
WINDOWS = TEXT.replace("\n", "\r\n")


@pytest.mark.parametrize("suffix", ["", ".gz", ".zst"])
def test_a_text_file_is_one_document_whatever_saved_it(suffix, monkeypatch):
    """Under every usual name, with every system's line ends, in every encoding that the file itself names."""
    monkeypatch.setattr(documents, "BLOCK", 5)  # also with a line end across blocks
    for name in ("a.txt", "A.TXT", "wiki.valid.tokens", "notes.md", "51060"):
        write(name + suffix, TEXT)
        assert read(name + suffix) == [TEXT], name
    for content in (WINDOWS, TEXT.replace("\n", "\r")):
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            write(f"a.txt{suffix}", content.encode(encoding))
            assert read(f"a.txt{suffix}") == [TEXT], (content, encoding)


@pytest.mark.parametrize("suffix", [".jsonl", ".json.gz", ".json.zst"])
def test_a_json_object_is_one_document(suffix):
    """In a line, in a list of all, or alone, also without a name that says so."""
    rows = ['{"text": "one\\ntwo"}', '{"text": null}', '{"id": 3, "text": "three"}']
    for content in ("\n\n".join(rows), f"[{', '.join(rows)}]", "[\n" + ",\n".join(rows) + "\n]\n"):
        for name in (f"a{suffix}", "part-0"):
            write(name, content)
            assert read(name) == ["one\ntwo", "three"]
    write(f"a{suffix}", '{\n "text": "one"\n}\n')
    assert read(f"a{suffix}") == ["one"]


def test_a_row_of_a_table_is_one_document():
    table = pandas.DataFrame({"id": [1, 2, 3], "story": ['one, "two"', None, "three\nfour"]})
    table.to_parquet("a.parquet")
    table.dropna().to_csv("a.csv", index=False)
    table.dropna().to_csv("b.csv", index=False, sep=";", quoting=csv.QUOTE_ALL)
    table.dropna().to_csv("a.tsv.gz", sep="\t")
    arrow = pyarrow.Table.from_pandas(table)
    for name, new in (("a.arrow", pyarrow.ipc.new_stream), ("b.arrow", pyarrow.ipc.new_file)):
        with new(name, arrow.schema) as file:
            file.write_table(arrow)
    for name in ("a.parquet", "a.csv", "b.csv", "a.tsv.gz", "a.arrow", "b.arrow"):
        assert read(name, field="story") == ['one, "two"', "three\nfour"], name
    assert "a.parquet: row 1: corpus.text_field: no field 'text'" in problem("a.parquet")
    write("mac.csv", "text,id\rone,1\rtwo,2\r")
    write("mac.tsv", "text\tid\rone\t1\rtwo\t2\r")
    assert read("mac.csv") == read("mac.tsv") == ["one", "two"]
    write("a.csv", "text,id\none,2\ntwo\nthree,4,5\n")
    assert "a.csv:3: 1 columns instead of 2" in problem("a.csv")


def test_a_quote_inside_a_csv_field_joins_no_rows():
    write("a.csv", 'id,text\n1,A 5" disk\n2",two\n3","of ""three""\n\n"",lines\n"\n4,four\n')
    assert read("a.csv") == ['A 5" disk', "two", 'of "three"\n\n",lines\n', "four"]


def test_patterns_name_each_file_once_and_a_folder_the_texts_in_it():
    for name in ("b.txt", "a.txt", "deep/er/c.txt", "deep/d.txt", "deep/skip.md", "plain/1"):
        write(name, name)
    assert read("**/*.txt", "a.txt", "deep/../b.txt") == ["a.txt", "b.txt", "deep/d.txt", "deep/er/c.txt"]
    texts = ["texts [2024]/a[1].txt", "texts [2024]/deep/B.TXT"]
    for name in texts:
        write(name, name)
    for name in (".DS_Store", "._a.txt", ".ipynb_checkpoints/a-checkpoint.txt", "README.md"):
        write(f"texts [2024]/{name}", "not a text")
    assert read("texts [2024]") == read("texts */**/*.[tT]*") == texts
    assert read(texts[0]) == texts[:1] and read("plain") == ["plain/1"]
    Path("empty").mkdir()
    assert "empty: corpus.files: the folder holds no file" in problem("empty")
    message = problem("b.text", "*.jsonl")
    assert "b.text: corpus.files: no such file (did you mean 'b.txt'?)" in message
    assert "*.jsonl: corpus.files: matches no file" in message


def test_a_packed_copy_is_read_once_and_equal_texts_are_reported():
    lines, messages = '{"text": "one"}\n', []
    for name in ("a.jsonl", "a.jsonl.gz", "a.jsonl.zst"):
        write(name, lines)
    assert texts(files_source(["a.*"], "text", messages.append)) == ["one"]
    assert messages[0] == "a.jsonl.gz is a packed copy of a.jsonl: the text is read once"
    write("a.jsonl.gz", lines + lines)
    assert read("a.jsonl*") == ["one"] * 3, "another text under such a name is none"
    write("b.jsonl", lines)
    files_source(["?.jsonl"], "text", messages.append)
    assert messages[-1] == "warning: a.jsonl and b.jsonl hold the same text, which counts 2 times"
    write("backup.gz", lines)
    files_source(["b*"], "text", messages.append)
    assert messages[-1] == "warning: b.jsonl and backup.gz hold the same text, which counts 2 times"
    write("backup.zst", lines)
    assert read("backup.*") == ["one"]


def test_files_of_a_folder_that_are_left_out_are_reported():
    for name in ("notes/a.md", "notes/b.md", "notes/LICENSE.txt", "notes/.DS_Store"):
        write(name, name)
    messages = []
    files_source(["notes"], "text", messages.append)
    assert "notes: 2 of 3 files are left out for their endings, first notes/a.md" in messages[0]


def test_of_many_missing_files_only_the_first_are_compared_with_all_others():
    write("part.txt", "one")
    assert problem(*(f"part{number}.txt" for number in range(50))).count("did you mean") == 5


def test_unknown_tokens_of_an_evaluated_text_are_reported(encoder):
    write("a.txt", "the река " * 100)
    messages = []
    Text(encoder, ("a.txt",)).sequences(messages.append)
    assert "50.0% are unknown to the tokenizer" in messages[0]


def tar(data):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("a.txt"), io.BytesIO(data))
    return gzip.compress(file.getvalue())


CONTENT = b'{"text": "%s"}' % bytes(range(97, 123)) * 50
GZIP, ZSTD = gzip.compress(CONTENT), zstd(CONTENT)
LONG_WINDOW = b"\x28\xb5\x2f\xfd" + bytes([0, 21 << 3]) + b"\x01\x00\x00"  # of a frame with a window of 2 GiB
POINTER = b"version https://git-lfs.github.com/spec/v1\noid sha256:4d7a\nsize 12345\n"
BAD = [
    ("a.txt", POINTER, "a.txt: is a pointer of Git LFS, not the file itself (fetch it with: git lfs pull)"),
    ("a.parquet", POINTER, "a.parquet: is a pointer of Git LFS"),
    ("texts.tar.gz", tar(b""), "texts.tar.gz: is a tar archive (unpack it"),
    ("a.txt", b"PK\x03\x04\0\0", "a.txt: is a zip archive or an office document"),
    ("a.pdf", b"%PDF-1.7\n\xff", "a.pdf: is a PDF"),
    ("a.jsonl", b"[" * 100_000, "a.jsonl:1: JSON that cannot be read: maximum recursion depth"),
    ("a.json", b'[{"text": "one"},\n{"text": }]', "a.json:2: not JSON: Expecting value at character 10"),
    ("a.json", b'[{"text": "one"}, {"text": 2}]', "a.json: item 2: corpus.text_field: 'text' holds int"),
    ("a.jsonl", b'{"text": "good"}\n["text"]\n', "expected an object"),
    ("a.jsonl", b'{"text": ""}\n\n{"txt": ""}', "a.jsonl:3: corpus.text_field: no field 'text' (did you mean 'txt'?)"),
    ("a.jsonl", b'{"text": "\\ud800"}\n', "a.jsonl:1: 'text' is not valid Unicode"),
    ("a.jsonl", b'{"text": "good"}\n{"text": "\xff"}', "a.jsonl:2: byte 0xff is not UTF-8 (save it as UTF-8"),
    ("a.txt", b"a line of text\n" * 30 + b"thr\xe9e\n", "a.txt:31: byte 0xe9 is not UTF-8"),
    ("a.txt", TEXT.encode("utf-16-le"), "a.txt:1: holds NUL characters, as UTF-16 without"),
    ("a.jsonl", ("漢字仮名交じり文\n" * 9).encode("utf-16-be"), "iconv -f UTF-16BE"),
    ("a.txt.gz", GZIP[:-20], "a.txt.gz: not a whole gzip file"),
    ("a.jsonl.gz", b"not gzip at all", "a.jsonl.gz: not a whole gzip file"),
    ("a.jsonl.gz", GZIP[:12] + b"\xff\xff\xff\xff" + GZIP[16:], "a.jsonl.gz: not a whole gzip file"),
    ("a.jsonl.zst", ZSTD[:-20], "a.jsonl.zst: not a whole zstd file"),
    ("a.jsonl.zst", LONG_WINDOW, "packed with a longer zstd window than is read (pack it anew: zstd"),
    ("a.parquet", b"PAR1 and no more", "a.parquet: not a whole parquet file"),
    ("a.arrow", b"no arrow", "a.arrow: not a whole arrow file"),
]


def test_an_unreadable_file_is_reported_with_the_place(monkeypatch):
    monkeypatch.setattr(documents, "BLOCK", 20)
    for name, content, message in BAD:
        Path(name).write_bytes(content)
        assert message in problem(name)
    write("many.jsonl", json.dumps({f"key {n} {'long ' * 100}": "one" for n in range(5000)}))
    assert "no field 'text'" in problem("many.jsonl") and len(problem("many.jsonl")) < 1000


def test_equal_keys_mean_equal_documents():
    """Also of a file that was replaced by another one of its size and time."""
    write("a.txt", "one")
    write("moved/b.txt", "one")
    first, stat = files_source(["a.txt"]).key, Path("a.txt").stat()
    assert files_source(["moved/b.txt"]).key == first != files_source(["a.txt"], "other").key
    write("new.txt", "two")
    os.utime("new.txt", ns=(stat.st_atime_ns, stat.st_mtime_ns))
    Path("new.txt").replace("a.txt")
    assert files_source(["a.txt"]).key != first
    assert cache.file_sha256(Path("a.txt")) == files_source(["a.txt"]).facts["files"][0]["sha256"]


def test_an_evaluation_keeps_its_identity_unless_its_text_had_other_line_ends(tmp_path):
    """Such text was once measured with its carriage returns."""
    parent = Run(tmp_path / "never read")
    for name, content, is_same in (("a.txt", TEXT, True), ("b.txt", WINDOWS, False)):
        write(name, content)
        former = identity_hash({"text": files_source([name]).key})
        assert (Text(parent, (name,)).identity["text"] == former) == is_same


def test_a_folder_that_datasets_saved_is_read_with_its_splits():
    import datasets

    splits = {name: datasets.Dataset.from_dict({"text": [name]}) for name in ("train", "validation")}
    datasets.DatasetDict(splits).save_to_disk("saved")
    datasets.load_from_disk("saved").map(lambda row: {"text": "mapped"})
    assert read("saved") == ["train", "validation"] and files_source(["saved"]).held_out == (1,)


def test_titles_among_many_texts_are_no_splits():
    for pattern in ("articles/{}.txt", "stories/The{}.txt", "manual/{}/index.txt"):
        for title in ("Training", "Test", *"ABCDEFGH"):
            write(pattern.format(title), title)
        assert files_source([pattern.partition("/")[0]], "text", (messages := []).append).held_out == ()
        assert "is not held out" in messages[0]
    write("train.txt", "one")
    write("valid.txt", "two")
    assert files_source(["articles", "*.txt"]).held_out == (11,)


def test_a_split_named_by_its_word_alone_pairs_with_any_other_beside_it():
    for names in (["news_train.txt", "train_v2.txt", "valid.txt"], ["train.txt", "valid_small.txt"]):
        for name in names:
            write(name, name)
        assert files_source(names).held_out == (len(names) - 1,)


def test_a_validation_file_that_is_not_held_out_is_reported():
    for names, is_reported in (
        (["corpus.txt", "valid.txt"], True),
        (["a/train.txt", "b/valid.txt"], True),
        (["train_a.txt", "valid_b.txt"], True),
        (["dev/Emma.txt", "dev/The Acid Test.txt"], False),
        (["test.txt", "valid.txt"], False),
    ):
        for name in names:
            write(name, name)
        assert files_source(names, "text", (messages := []).append).held_out == ()
        assert [f"{names[1]} is not held out" in message for message in messages] == [True] * is_reported


def test_the_name_of_a_training_file_may_hold_another_splits_word():
    for name in (names := ["eval-a.train.txt", "eval-a.valid.txt", "more.txt"]):
        write(name, name)
    assert files_source(names, "text", pytest.fail).held_out == (1,)


def test_linked_folders_are_read_and_a_broken_link_is_reported():
    for name in ("texts/b.txt", "texts/z/c.txt", "elsewhere/a.txt"):
        write(name, name)
    for link, target in (("a", "../elsewhere"), ("again", "z"), ("up", ".."), ("a/loop", "."), ("a/back", "../texts")):
        Path("texts", link).symlink_to(target)
    assert read("texts") == ["elsewhere/a.txt", "texts/b.txt", "texts/z/c.txt"]
    Path("texts/d.txt").symlink_to("gone.txt")
    assert "texts/d.txt: cannot be read: No such file" in problem("texts")


def test_a_glob_may_begin_with_brackets_or_match_folders():
    write("texts [2024]/en/a.txt", "one")
    assert read("texts [2024]/en/*.txt") == read("texts [2024]/**") == read("texts */e?") == ["one"]


def test_a_tilde_that_names_no_home_is_a_missing_file():
    assert "~texts/a.txt: corpus.files: no such file" in problem("~texts/a.txt")


def test_columns_with_capitals_and_joined_files_with_their_marks_are_read():
    write("a.csv", "Id,Text\n1,one\n,\n")
    write("a.jsonl", '\ufeff{"Text": "two"}\n' * 2)
    assert read("a.*", field="Text") == ["one", "two", "two"]
