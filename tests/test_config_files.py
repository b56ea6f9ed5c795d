"""Recipe files: YAML 1.2 read safely, one extending another, and every mistake told at its line."""

import math
import time
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from recipe_text import GOOD, changed, problems, the_problem

from actbench.config import FinetuneSettings, load, load_recipe
from actbench.config.corpus import FilesCorpus
from actbench.config.yaml_source import parse_value
from actbench.errors import BadInput

# Files.


def test_a_missing_file_is_told_with_its_neighbour_and_a_folder_or_bytes_are_no_recipe(write, tmp_path):
    write(GOOD, "bert.yaml")
    assert str(the_problem(Path("brt.yaml"))) == "brt.yaml: no such file (did you mean 'bert.yaml'?)"
    assert "cannot be read" in the_problem(tmp_path).message
    Path("r.yaml").write_bytes(b"name: \xff\xfe")
    assert "byte 0xff is not UTF-8" in the_problem(Path("r.yaml")).message


def test_a_recipe_means_the_same_however_an_editor_saved_it(write):
    plain = load_recipe(write(GOOD))
    for encoding in ("utf-8-sig", "utf-16"):
        Path("r.yaml").write_bytes(GOOD.replace("\n", "\r\n").encode(encoding))
        assert load_recipe(Path("r.yaml")) == plain


def test_what_is_no_mapping_is_told_at_its_line(write):
    for text, said in (
        ("", "r.yaml: the file is empty"),
        ("- a\n- b\n", "r.yaml:1: expected keys and values, as in 'seed: 0'"),
        ("seed: 0\nmodel:\n\tfamily: bert\n", "r.yaml:3: found character '\\t' that cannot start any token"),
        ("seed: [1, 2\n", "r.yaml:2: expected ',' or ']', but got '<stream end>'"),
        ("seed: *zero\n", "r.yaml:1: found undefined alias 'zero'"),
        ("seed: 0\n---\nseed: 1\n", "r.yaml:2: but found another document"),
        ("seed: 0\n? [a, b]\n: 1\n", "r.yaml:2: a key must be a word"),
        ("seed: !!int zero\n", "r.yaml:1: seed: 'zero' is not a valid int"),
        ("seed: !!timestamp now\n", "r.yaml:1: seed: 'now' is not a valid timestamp"),
        ("seed: \1\n", "r.yaml: not YAML: unacceptable character #x0001"),
    ):
        assert str(the_problem(write(text))).startswith(said)


def test_a_glob_that_is_no_yaml_is_told_to_be_quoted(write):
    for problem in (the_problem(write("files: *.txt")), the_problem(write(GOOD), "corpus.files=[*.txt]")):
        assert "single quotes" in problem.hint


def test_a_tilde_that_names_no_home_is_a_missing_file():
    assert the_problem(Path("~recipes/a.yaml")).message == "no such file"


def test_a_tag_runs_nothing(write):
    text = changed("seed: 0", "seed: !!python/object/new:os.mkdir [made]")
    assert the_problem(write(text)).key == "seed"
    text = changed("seed: 0", "seed: !!python/name:os.getcwd x")
    assert "could not determine a constructor" in the_problem(write(text)).message
    assert not Path("made").exists()


@pytest.mark.parametrize(
    "text",
    [
        "a: &a [*a]\n",
        "a: &a {b: *a}\n",
        "&a {'': *a}\n",
        "a0: &a0 [x,x,x,x,x,x,x,x]\n"
        + "".join(f"a{i + 1}: &a{i + 1} [{','.join([f'*a{i}'] * 8)}]\n" for i in range(9)),
        "a: " + "[" * 3000 + "]" * 3000,
        "a: " + "{a: " * 3000 + "}" * 3000,
    ],
    ids=["recursive list", "recursive map", "recursive root", "bomb", "deep list", "deep map"],
)
def test_endless_nesting_ends_in_a_message(write, text):
    assert "nested" in the_problem(write(text)).message


def test_a_long_file_is_read_in_proportion_to_its_length(write):
    files = [f"{number}.txt" for number in range(22_000)]
    began = time.process_time()
    assert load(write(f"source: files\nfiles: [{', '.join(files)}]\n"), FilesCorpus).files == files
    with pytest.raises(BadInput, match=r"key99: unknown key.*\nand 7,900 more problems$"):
        load(write("".join(f"key{number}: 1\n" for number in range(8_000))), FinetuneSettings)
    assert time.process_time() - began < 15


def test_an_odd_key_is_an_unknown_key(write):
    for key in ("5", "~", "true", "<<", "''", "a.b", "1.5", "[x]"):
        problem = the_problem(write(f"{GOOD}{'? ' if key == '[x]' else ''}{key}: 3\n"))
        assert problem.where == "r.yaml:20"


def test_a_recipe_says_only_what_it_changes(write):
    write(GOOD, "base.yaml")
    Path("sub").mkdir()
    write("extends: ../base.yaml\noptimizer: {lr: 5e-4}\n", "sub/middle.yaml")
    top = load_recipe(write("extends: sub/middle.yaml\nseed: 3\n"))
    base = load_recipe(Path("base.yaml"))
    assert (top.seed, top.optimizer.lr, top.model, top.batch) == (3, 5e-4, base.model, base.batch)


def test_a_mistake_in_the_base_is_told_in_the_base(write):
    write(changed("lr: 1e-3", "lr: -1"), "base.yaml")
    found = problems(write("extends: base.yaml\nseed: x\n"))
    assert [(p.where, p.key) for p in found] == [("r.yaml:2", "seed"), ("base.yaml:19", "optimizer.lr")]


def test_a_replaced_list_is_told_where_it_was_replaced(write):
    write(changed("lr: 1e-3", "betas: [0.9, 0.95]"), "base.yaml")
    path = write("extends: base.yaml\n\noptimizer:\n  betas: [0.9, 2]\n")
    assert the_problem(path).where == "r.yaml:4"
    override = "optimizer.betas=[0.9, 2]"
    assert the_problem(Path("base.yaml"), override).where == f"--set {override}"


def test_a_bad_extends_is_told_at_its_line(write):
    for name, said in (
        ("bse.yaml", "r.yaml:2: extends: no such file: bse.yaml (did you mean 'base.yaml'?)"),
        ("''", "r.yaml:2: extends: expected a file name"),
        ("r.yaml", "r.yaml:2: extends: leads back to r.yaml"),
        ("loop.yaml", "loop.yaml:1: extends: leads back to ./r.yaml"),
    ):
        write(GOOD, "base.yaml")
        write("extends: ./r.yaml\n", "loop.yaml")
        assert str(the_problem(write(f"seed: 1\nextends: {name}\n"))) == said


def test_scalars_are_those_of_yaml_1_2():
    for text, value in (
        ("1e-3", 0.001), ("6e-4", 0.0006), ("1e3", 1000.0), ("1.", 1.0), (".5", 0.5), ("-2.5E+2", -250.0),
        ("3", 3), ("-0", 0), ("+7", 7), ("1_000", 1000), ("007", 7), (".inf", math.inf), ("-.inf", -math.inf),
        ("true", True), ("False", False), ("null", None), ("~", None), ("", None),
        ("on", "on"), ("yes", "yes"), ("off", "off"), ("no", "no"), ("y", "y"), ("0x10", "0x10"),
        ("1:30", "1:30"), ("2024-01-01", "2024-01-01"), ("'1'", "1"), ("nan", "nan"),
        ("[1, on]", [1, "on"]), ("{a: 1e-3}", {"a": 0.001}),
    ):  # fmt: skip
        read = parse_value(text)
        assert read == value and type(read) is type(value) and math.isnan(parse_value(".nan"))


def test_text_on_the_command_line_is_taken_whole(write):
    for text in (
        "my #1.json", "a: b", "a:", "- x", "? x", "*.txt", "&a", "%d", "@home", "`a`", "!x", "| a", "> a", "a, b",
        "C:\\new", "#1", "--- a", "a]", "a}", "=", "~/a b", "[2024]/a.json", "{a,b}.txt", "'a' #1.json",
    ):  # fmt: skip
        assert parse_value(text) == text
        assert load_recipe(write(GOOD), [f"tokenizer.file={text}"]).tokenizer.file == text


@settings(max_examples=200, deadline=None)
@given(st.text())
def test_no_text_is_more_than_bad_input(text):
    from actbench.config.yaml_source import parse

    try:
        parse(text, "r.yaml")
    except BadInput as error:
        assert all(p.where.startswith("r.yaml") for p in error.problems)
