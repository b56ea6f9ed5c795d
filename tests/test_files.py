"""A user's text file means the same however an editor has saved it, and messages stay short."""

import pytest

from actbench.errors import BadInput, Problem, nearest
from actbench.files import read_json, read_text

TEXT = '{"word": "naïve 詩"}\n'


def test_a_marked_encoding_is_read_as_the_same_text(tmp_path):
    file = tmp_path / "a.json"
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-32"):
        file.write_bytes(TEXT.replace("\n", "\r\n").encode(encoding))
        assert read_text(file) == TEXT and read_json(file) == {"word": "naïve 詩"}


def test_an_unreadable_file_is_reported_with_the_line(tmp_path):
    file = tmp_path / "a.json"
    for data, message in (
        ("first\ncafé\n".encode("latin-1"), "a.json:2: byte 0xe9 is not UTF-8"),
        ("first\n".encode("utf-16-le"), "a.json:1: holds NUL characters, as UTF-16 without a byte-order mark"),
        (bytes(300), "a.json: damaged: it begins with nothing but zero bytes"),
        (b"{\n'a': 1}", "a.json:2: not JSON"),
    ):
        file.write_bytes(data)
        with pytest.raises(BadInput) as error:
            read_json(file)
        assert message in str(error.value)
    with pytest.raises(BadInput, match="no such file"):
        read_text(tmp_path / "none.txt")


def test_a_hint_names_the_nearest_word():
    for word, known, hint in (
        ("Gelu", ["relu", "gelu"], "did you mean 'gelu'?"),
        ("raf", ["RAF", "ref"], "did you mean 'RAF'?"),
        ("x", ["relu", "gelu"], "known: gelu, relu"),
        ("x", [f"name{number}" for number in range(500)], ""),
        ("x" * 1_000_000, ["x" * 1_000_001] * 1000, ""),
    ):
        assert nearest(word, known) == hint


def test_a_message_repeats_no_long_text():
    problem = Problem("not a number: " + "x" * 1_000_000 + " here", "--set a=" + "x" * 1_000_000, "a" * 5000)
    assert len(str(problem)) < 4000 and str(problem).endswith("x here")
    assert str(BadInput([problem] * 5000)).endswith("\nand 4,900 more problems")


@pytest.mark.parametrize("word", ["ภาษาไทย", "春眠不觉晓。处处闻啼鸟"])
def test_unmarked_utf16_is_reported_in_scripts_with_few_spaces(tmp_path, word):
    (file := tmp_path / "a.txt").write_bytes(f"{word * 20}\n".encode("utf-16-le") * 9)
    with pytest.raises(BadInput, match="iconv -f UTF-16LE"):
        read_text(file)
