"""Documents are read unchanged, whichever program saved them, and errors name the file and line."""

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

from actbench.config.corpus import FilesCorpus
from actbench.data.corpus import documents
from actbench.data.corpus.documents import files_source
from actbench.data.corpus.split_names import check_none_is_missed, named_splits
from actbench.evaluation.text import Text
from actbench.messages import sent_to
from actbench.store import identity_hash
from support.faults import refusal
from support.pretraining import train


@pytest.fixture(autouse=True)
def _in_new_folder(tmp_path, monkeypatch):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")


def zstd(data):
    """Compresses the data as two concatenated frames."""
    return b"".join(pyarrow.compress(part, codec="zstd", asbytes=True) for part in (data[:30], data[30:]))


COMPRESSORS = {".gz": gzip.compress, ".zst": zstd}


def write(name, content):
    path = Path(name)
    path.parent.mkdir(parents=True, exist_ok=True)
    data = content.encode() if isinstance(content, str) else content
    path.write_bytes(COMPRESSORS.get(path.suffix, bytes)(data))


def write_names(*names):
    for name in names:
        write(name, name)


def read(*patterns, field="text"):
    source = files_source(list(patterns), field)
    return ["".join(documents.unix_lines(document.blocks)) for document in source.documents(None)]


def said(*patterns):
    with sent_to((messages := []).append):
        files_source(list(patterns), "text")
    return "\n".join(messages)


TEXT = "one\n\ntwo ü €\n"
WINDOWS = TEXT.replace("\n", "\r\n")


@pytest.mark.parametrize("suffix", ["", ".gz", ".zst"])
def test_a_text_file_is_one_document_whatever_saved_it(suffix, monkeypatch):
    """Covers the usual extensions, all line endings, and a byte-order mark."""
    monkeypatch.setattr(documents, "BLOCK", 5)  # also with a line end across blocks
    for name in ("a.txt", "A.TXT", "wiki.valid.tokens", "notes.md", "51060"):
        write(name + suffix, TEXT)
        assert read(name + suffix) == [TEXT], name
    for content in (WINDOWS, TEXT.replace("\n", "\r")):
        for encoding in ("utf-8", "utf-8-sig"):
            write(f"a.txt{suffix}", content.encode(encoding))
            assert read(f"a.txt{suffix}") == [TEXT], (content, encoding)


@pytest.mark.parametrize("suffix", [".jsonl", ".json.gz", ".json.zst"])
def test_a_json_object_is_one_document(suffix):
    """Covers JSON lines, a JSON list and a single object."""
    rows = ['{"text": "one\\ntwo"}', '{"text": null}', '{"id": 3, "text": "three"}']
    for content in ("\n\n".join(rows), f"[{', '.join(rows)}]", "[\n" + ",\n".join(rows) + "\n]\n"):
        write(f"a{suffix}", content)
        assert read(f"a{suffix}") == ["one\ntwo", "three"]
    write(f"a{suffix}", '{\n "text": "one"\n}\n')
    assert read(f"a{suffix}") == ["one"]
    write(f"a{suffix}", json.dumps(["one", None, "two"], indent=1))
    assert read(f"a{suffix}") == ["one", "two"]
    write(f"a{suffix}", '["words", "of", "one"]\n["and", "of", "two"]\n')
    assert "expected an object" in refusal(read, f"a{suffix}")


def test_a_row_of_a_table_is_one_document():
    table = pandas.DataFrame({"id": [1, 2, 3], "story": ['one, "two"', None, "three\nfour"]})
    table.to_parquet("a.parquet")
    table.to_parquet("a.parquet.gz", compression="gzip")
    table.dropna().to_csv("a.csv", index=False)
    table.dropna().to_csv("b.csv", index=False, sep=";", quoting=csv.QUOTE_ALL)
    table.dropna().to_csv("a.tsv.gz", sep="\t")
    table.to_feather("a.feather")
    arrow = pyarrow.Table.from_pandas(table)
    for name, new in (("a.arrow", pyarrow.ipc.new_stream), ("b.arrow", pyarrow.ipc.new_file)):
        with new(name, arrow.schema) as file:
            file.write_table(arrow)
    for name in ("a.parquet", "a.parquet.gz", "a.csv", "b.csv", "a.tsv.gz", "a.arrow", "b.arrow", "a.feather"):
        assert read(name, field="story") == ['one, "two"', "three\nfour"], name
    assert "a.parquet: row 1: corpus.text_field: no field 'text'" in refusal(read, "a.parquet")


ROWS = [
    ("mac.csv", "text,id\rone,1\rtwo,2\r", ["one", "two"]),
    ("mac.tsv", "text\tid\rone\t1\rtwo\t2\r", ["one", "two"]),
    ("capitals.csv", "Id,Text\n1,one\n,\n", ["one"]),
    ("joined.jsonl", '\ufeff{"Text": "two"}\n' * 2, ["two", "two"]),
    ("inch.csv", 'id,text\n1,A 5" disk\n2",two\n3","a ""b""\n\n"",c\n"\n', ['A 5" disk', "two", 'a "b"\n\n",c\n']),
    ("doubled.csv", 'id,text\n1,"C:\\"\n2,"a \\""b\\"""\n', ["C:\\", 'a \\"b\\"']),
    ("latex.csv", 'id,text\n1,G\\"odel \\\\ Escher\n', ['G\\"odel \\\\ Escher']),
    ("latex.tsv", 'id\ttext\n1\tG\\"odel \\\\ $\\alpha$\n', ['G\\"odel \\\\ $\\alpha$']),
    ("texts.tsv", 'id\ttext\n1\t"a"\n2\t"b, c"\n\n3\t"d ""e"""\n', ["a", "b, c", 'd "e"']),
    ("quotations.tsv", 'id\ttext\n1\t"a"\n2\t"b\n3\tsay "c"\n', ['"a"', '"b', 'say "c"']),
    ("excel.csv", "sep=|\nid|text\n1|a, b; c\n", ["a, b; c"]),
    ("one-column.csv", "text\na; b\ntext\nc; d\n", ["a; b", "text", "c; d"]),
    ("joined.csv", "\ufeffid,text\n1,a\n\ufefftext,id\nb,2\n", ["a", "b"]),
    ("repeated.csv", "id,text,id,text\n1,a,2,a\n3,,4,b\n", ["a", "b"]),
    ("long.csv", f"text\n{'word ' * 30_000}\n", ["word " * 30_000]),
    ("published.tsv", 'id\ttext\n1\tprint("a \\"b")\n', ['print("a \\"b")']),
]


@pytest.mark.parametrize(("name", "content", "texts"), ROWS, ids=[name for name, *_ in ROWS])
def test_line_ends_and_quoting_are_recognised_for_the_whole_file(name, content, texts):
    write(name, content)
    assert read(name, field="Text") == texts


def test_patterns_name_each_file_once_and_a_folder_the_texts_in_it():
    write_names("b.txt", "a.txt", "deep/er/c.txt", "deep/d.txt", "deep/skip.md", "plain/1")
    assert read("**/*.txt", "a.txt", "deep/../b.txt") == ["a.txt", "b.txt", "deep/d.txt", "deep/er/c.txt"]
    texts = ["texts [2024]/a[1].txt", "texts [2024]/deep/B.TXT"]
    hidden = (".DS_Store", "._a.txt", ".ipynb_checkpoints/a-checkpoint.txt")
    write_names(*texts, *(f"texts [2024]/{name}" for name in (*hidden, "README.md")))
    assert read("texts [2024]") == read("texts *") == read("texts [2024]/**/*.[tT]*") == texts
    assert read(texts[0]) == texts[:1] and read("plain") == ["plain/1"]
    assert "1 of 3 files are skipped because of their names, first texts [2024]/README.md" in said("texts [2024]")


def test_a_small_text_beside_a_large_file_of_unknown_format_is_not_the_corpus():
    write_names("folder/about.txt")
    Path("folder/corpus.en").write_text("the river\n" * 100)
    assert "such as corpus.en" in refusal(read, "folder")


def test_a_validation_file_among_many_shards_is_not_trained_on():
    shards = [Path(f"part-{number}.jsonl") for number in range(9)]
    assert refusal(check_none_is_missed, [*shards, Path("validation.jsonl")], ()).startswith("validation.jsonl: ")
    check_none_is_missed([*shards, Path("validation.md")], ())


def test_numbers_are_text_and_empty_shards_pictures_and_metadata_are_skipped():
    write_names("notes/a.md", "notes/b.png", "notes/Thumbs.db", "notes/metadata.json", "books/a.txt", "books/meta.json")
    assert read("books") == ["books/a.txt"] and "first books/meta.json" in said("books")
    write("a.jsonl", '{"text": 1984}\n{"text": NaN}\n')
    for name in ("b.jsonl", "c.jsonl.gz"):
        write(name, "")
    assert read("*.jsonl*", "notes") == ["1984", "notes/a.md"] and said("*.jsonl*") == ""


def test_a_list_of_strings_among_other_texts_must_be_named():
    write("a.txt", "one")
    write("urls.json", '["a.example", "b.example"]')
    assert "urls.json: corpus.files: is a list of strings" in refusal(read, ".")
    assert read("*.json") == ["a.example", "b.example"] and len(read(".", "urls.json")) == 3


def test_a_folder_whose_texts_would_mostly_be_skipped_is_refused():
    write_names("notes/first.md", "notes/second.md", "notes/a.txt")
    assert "2 of 3 files have no known extension" in refusal(read, "notes")


def test_every_pattern_without_a_file_is_named():
    write_names("b.txt")
    Path("empty").mkdir()
    message = refusal(read, "b.text", "*.jsonl", "empty", "~nobody-here/a.txt")
    assert "b.text: corpus.files: no such file (did you mean 'b.txt'?)" in message
    assert "*.jsonl: corpus.files: matches no file" in message and "empty: corpus.files: the folder holds no" in message
    assert "~nobody-here/a.txt: corpus.files: no such file" in message
    assert refusal(read, *(f"b{number}.txt" for number in range(50))).count("did you mean") == 5, "hints are slow"


def test_folders_that_a_glob_matches_beside_files_are_not_left_out():
    write_names("texts/a.txt", "texts/more/b.txt", "texts/none/.DS_Store")
    assert "files and folders, such as texts/more" in refusal(read, "texts/*")
    assert read("texts/**") == read("texts/*", "texts/more") == ["texts/a.txt", "texts/more/b.txt"]
    assert read("texts/*.txt") == ["texts/a.txt"]


def test_json_in_a_text_file_is_read_as_json():
    write("a.txt", '{ a brace } and "a quote"')
    write("b.txt.gz", '{"text": "one"}\n{"text": "two"}\n')
    assert read("*") == ['{ a brace } and "a quote"', "one", "two"]
    assert "b.txt.gz:1: corpus.text_field: no field 'story'" in refusal(lambda: read("*", field="story"))


WIKITEXT = ["", " = Title = \n", "", " A line . \n", " Another . \n"]


@pytest.mark.parametrize(
    ("rows", "text"),
    [
        (WIKITEXT, " \n = Title = \n \n A line . \n Another . \n"),
        ([row.removesuffix("\n") for row in WIKITEXT], " \n = Title = \n \n A line . \n Another . \n"),
        ([row for row in WIKITEXT if row], " = Title = \n A line . \n Another . \n"),
        (["One\n", "\n", "two"], "One\n\ntwo\n"),
        (["One.\n", "Two.\n"], None),
        (["One.", "", "Two."], None),
        (["One\nstory.\n", "", "Two.\n"], None),
    ],
)
def test_rows_that_are_lines_are_one_document(rows, text):
    pandas.DataFrame({"text": rows}).to_parquet("a.parquet")
    assert read("a.parquet") == ([text] if text else rows)


def test_a_compressed_copy_is_read_once():
    line = '{"text": "one"}\n'
    for name in ("a.jsonl", "a.jsonl.gz", "a.jsonl.zst", "backup.gz", "backup.zst"):
        write(name, line)
    assert read("a.*") == read("backup.*") == ["one"] and "a.jsonl.gz is a compressed copy of a.jsonl" in said("a.*")
    write("a.jsonl.gz", line + line)
    assert read("a.*") == ["one"] * 3, "another text under such a name is no copy"
    write("c.txt", WINDOWS)
    write("c.txt.gz", TEXT)
    write("d.csv", "text\na")
    write("d.csv.zstd", zstd(b"text\na"))
    assert read("c.*") == [TEXT] and read("d.*") == read("d.csv.zstd") == ["a"]


def test_a_file_name_need_not_be_utf_8(tiny_recipe, corpus_file):
    name = os.fsdecode(b"caf\xe9" + corpus_file.suffix.encode())
    write(name, corpus_file.read_bytes())
    run = train(tiny_recipe("gpt"), "corpus.files=[caf*]", "budget.steps=1")
    assert run.info["data"]["corpus"]["files"][0]["path"] == name


def tar(data):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("a.txt"), io.BytesIO(data))
    return gzip.compress(file.getvalue())


CONTENT = b'{"text": "%s"}' % bytes(range(97, 123)) * 50
GZIP, ZSTD = gzip.compress(CONTENT), zstd(CONTENT)
POINTER = b"version https://git-lfs.github.com/spec/v1\noid sha256:4d7a\nsize 12345\n"
BAD = [
    ("a.txt", POINTER, "a.txt: is a Git LFS pointer, not the file itself (fetch it with: git lfs pull)"),
    ("a.parquet", POINTER, "a.parquet: is a Git LFS pointer"),
    ("texts.tar.gz", tar(b""), "texts.tar.gz: is not UTF-8 text"),
    ("a.pdf", b"%PDF-1.7\n\xff", "a.pdf: byte 0xff is not UTF-8"),
    ("a.jsonl", b"[" * 100_000, "a.jsonl:1: JSON that cannot be read: "),
    ("a.json", b'[{"text": "one"},\n{"text": }]', "a.json:2: not JSON: Expecting value at character 10"),
    ("a.json", b'[{"text": "one"}, {"text": []}]', "a.json: item 2: corpus.text_field: 'text' holds list"),
    ("a.json", b'{"id":{"0":1,"1":2},"text":{"0":"a","1":"b"}}', 'orient="records"'),
    ("a.jsonl", b'{"text": "good"}\n["text"]\n', "expected an object"),
    ("a.jsonl", b'{"text": ""}\n\n{"txt": ""}', "a.jsonl:3: corpus.text_field: no field 'text' (did you mean 'txt'?)"),
    ("a.jsonl", b'{"text": "\\ud800"}\n', "a.jsonl:1: 'text' is not valid Unicode"),
    ("a.jsonl", b'{"text": "good"}\n{"text": "\xff"}', "a.jsonl: byte 0xff is not UTF-8"),
    ("a.txt", b"a line of text\n" * 30 + b"thr\xe9e\n", "thr\ufffde"),
    ("a.txt", TEXT.encode("utf-16"), "a.txt: is not UTF-8 text"),
    ("a.txt", TEXT.encode("utf-16-le"), "a.txt: is not UTF-8 text"),
    ("a.txt", b"one\n" * 2000 + ("two " * 20).encode("utf-16-le"), "a.txt:2001: the text continues in UTF-16"),
    ("a.txt", bytes(300), "a.txt: is not UTF-8 text"),
    ("a.csv", b"text,id\none,2\ntwo\n", "a.csv:3: 1 columns instead of 2"),
    ("a.csv", b"text,text\none,one\none,two\n", "a.csv:3: two columns mean text"),
    ("a.csv", b'text,id\n"one,1\ntwo,2\n', "a.csv:2: invalid quoting"),
    ("a.csv", b'text\none\n"two\nthree\n"four"\n', "a.csv:3: invalid quoting"),
    ("a.tsv", b'"text"\n"a \\"b\\""\n', "a.tsv:2: invalid quoting"),
    ("a.txt.gz", GZIP[:-20], "a.txt.gz: cannot be read"),
    ("a.jsonl.gz", b"not gzip at all", "a.jsonl.gz: cannot be read: Not a gzipped file"),
    ("a.jsonl.gz", GZIP[:12] + b"\xff\xff\xff\xff" + GZIP[16:], "a.jsonl.gz: cannot be read"),
    ("a.jsonl.zst", ZSTD[:-20], "a.jsonl.zst: cannot be read"),
    ("a.parquet", b"PAR1 and no more", "a.parquet: not a complete parquet file"),
    ("a.arrow", b"no arrow", "a.arrow: not a complete arrow file"),
]


def test_an_unreadable_file_is_reported_with_the_place(monkeypatch):
    monkeypatch.setattr(documents, "BLOCK", 20)
    for name, content, message in BAD:
        Path(name).write_bytes(content)
        assert message in refusal(read, name)
    write("many.jsonl", json.dumps({f"key {n} {'long ' * 100}": "one" for n in range(5000)}))
    assert "no field 'text'" in (message := refusal(read, "many.jsonl")) and len(message) < 1000


def test_a_pipe_is_not_called_empty():
    reader, writer = os.pipe()
    os.close(writer)
    with os.fdopen(reader):
        assert "is a pipe" in refusal(read, f"/dev/fd/{reader}")


def test_equal_keys_mean_equal_documents():
    """This holds even if a file is replaced by another with the same size and mtime."""
    write("a.txt", "one")
    write("moved/b.txt", "one")
    first, stat = files_source(["a.txt"]).key, Path("a.txt").stat()
    assert files_source(["moved/b.txt"]).key == first != files_source(["a.txt"], "other").key
    write("new.txt", "two")
    os.utime("new.txt", ns=(stat.st_atime_ns, stat.st_mtime_ns))
    Path("new.txt").replace("a.txt")
    assert files_source(["a.txt"]).key != first


def test_an_evaluation_keeps_its_identity_unless_its_text_had_other_line_ends_or_blank_rows(decoder):
    """Such text was once measured with its carriage returns, and with a token for each blank row."""
    for name, content, is_same in (("a.txt", TEXT, True), ("b.txt", WINDOWS, False), ("c.json", '["a", ""]', False)):
        write(name, content)
        former = identity_hash({"text": files_source([name]).key})
        assert (Text(decoder, (name,)).identity["text"] == former) == is_same


def test_a_folder_that_datasets_saved_is_read_with_its_splits():
    import datasets

    splits = {name: datasets.Dataset.from_dict({"text": [name]}) for name in ("train", "validation")}
    datasets.DatasetDict(splits).save_to_disk("saved")
    datasets.load_from_disk("saved").map(lambda row: {"text": "mapped"})
    assert read("saved") == ["train", "validation"] and files_source(["saved"]).held_out == (1,)


HELD_OUT = [  # the last file of each
    "train.txt valid.txt",
    "trainset.txt heldout.txt",
    "train.txt validate.txt",
    "a-training.txt a-testing.txt",
    "train/00.txt val.txt",
    "c4-train.00001-of-2.txt c4-validation.00000-of-1.txt",
    "train/x/a.txt dev/x/b.txt",
    "myTrainData.txt myValData.txt",
    "train-00000-of-00004-2d5a1467fff1081b.txt validation-00000-of-00001-869c898b519ad725.txt",
    "train/chunk1/example_train_0.txt validation/chunk1/example_holdout_0.txt",
    "train_10M/a.train dev/a.dev",
    "eval-a.train.txt more.txt eval-a.valid.txt",
    "news_train.txt train_part1.txt valid.txt",
    "train.txt valid_small.txt",
    *(f"a b c d e f g train.txt {name}.txt" for name in ("valid", "Valid", "val", "validation")),
    "train.txt train_val.txt",
    "trainset/a.txt devtest/a.txt",
]
TITLES = [*"ABCDEFGH", "Training", "Test"]
REFUSED = [
    *("corpus.txt valid.txt", "a/train.txt b/valid.txt", "train_a.txt valid_b.txt", "wikitrain.txt wikivalid.txt"),
    *("corpus/a.txt valid/b.txt", "train/a.txt held/valid/b.txt", "input.txt input_val.txt", "input.txt test.txt"),
    *("books.txt wiki.valid.txt", "wiki_train/a.txt books_valid/a.txt", "a b c d e f g h valid.txt"),
]
ORDINARY = [
    *("dev/Emma.txt dev/The_Acid_Test.txt", "test.txt valid.txt", "1984.txt 11._The_Test.txt", "valid.txt"),
    *("a b c d e f g train.py val.py", "a b c d e f g training.txt validation.txt"),
    *(" ".join(map(pattern.format, TITLES)) for pattern in ("{}.txt", "stories/The{}.txt", "manual/{}/index.txt")),
]


def test_a_validation_file_is_held_out_beside_a_training_file_and_else_refused():
    for names in (*HELD_OUT, *REFUSED, *ORDINARY):
        paths = [*map(Path, names.split())]
        assert named_splits(paths).held_out == ({paths[-1]} if names in HELD_OUT else set()), names
        if names in REFUSED:
            assert refusal(check_none_is_missed, paths, ()).startswith(f"{paths[-1]}: "), names
        else:
            check_none_is_missed(paths, [len(paths) - 1] if names in HELD_OUT else [])


def held_out_names(*patterns):
    source = files_source(list(patterns))
    check_none_is_missed(source.paths, source.held_out)
    return [str(source.paths[number]) for number in source.held_out]


@pytest.mark.parametrize("pattern", ["code/**/*.*", "code/*/*.*", "code/b/*.py"])
def test_scripts_and_pages_below_the_top_level_name_no_splits(pattern):
    write_names(*(f"code/a/{n}.py" for n in range(9)), "code/b/train.py", "code/b/eval.py")
    write_names("code/docs/training.md", "code/docs/evaluation.md")
    assert held_out_names(pattern) == []


def test_data_files_below_the_top_level_are_refused_until_their_folder_is_named():
    write_names(*(f"c/{language}/{split}.txt" for language in ("de", "en") for split in ("train", "valid")))
    assert refusal(held_out_names, "c").startswith("c/de/valid.txt: corpus.files: is named for validation, but only")
    for patterns in (["c/de", "c/en"], ["c/*"], ["c/*/train.txt", "c/*/valid.txt"]):
        assert held_out_names(*patterns) == ["c/de/valid.txt", "c/en/valid.txt"]
    write_names("only/child/train.txt", "only/child/valid.txt")
    assert held_out_names("only") == ["only/child/valid.txt"]


@pytest.mark.parametrize("layout", ["c/{}.txt", "c/wiki.{}.txt", "c/{}/part-0.txt"])
def test_a_test_split_is_used_only_if_there_is_no_validation_split(layout):
    train, valid, test = map(layout.format, ("train", "valid", "test"))
    write_names(train, valid, test)

    def used(*files, **keys):
        source = documents.open_source(FilesCorpus(source="files", files=list(files), **keys))
        return {str(path) for path in source.paths}

    assert used("c") == {train, valid}
    assert used(train, test) == {train, test}
    assert used("c", validate_on_test=True) == {train, valid, test}


def test_a_file_that_joins_two_splits_is_in_neither():
    write_names("c/train.txt", "c/train_valid.txt", "c/valid.txt")
    assert files_source(["c"]).key == files_source(["c/train.txt", "c/valid.txt"]).key
    assert "c/train_valid.txt is skipped" in said("c") and said("c/train_valid.txt") == ""


def test_linked_folders_are_read_and_a_broken_link_is_reported():
    write_names("texts/b.txt", "texts/z/c.txt", "elsewhere/a.txt")
    for link, target in (("a", "../elsewhere"), ("again", "z"), ("up", ".."), ("a/loop", "."), ("a/back", "../texts")):
        Path("texts", link).symlink_to(target)
    assert read("texts") == ["elsewhere/a.txt", "texts/b.txt", "texts/z/c.txt"]
    Path("texts/zb.txt").symlink_to("b.txt")
    assert read("texts")[1:] == ["texts/z/c.txt", "texts/b.txt"], "stored runs have a linked file under its last name"
    Path("texts/d.txt").symlink_to("gone.txt")
    assert "texts/d.txt: cannot be read: No such file" in refusal(read, "texts")
