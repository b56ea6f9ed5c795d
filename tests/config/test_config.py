"""Recipes: safe YAML 1.2, `extends`, overrides, identity, and problems with their file, line, key and a hint."""

import math
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from actbench.config import FinetuneSettings, load, load_recipe
from actbench.config.placement import as_recorded
from actbench.config.reading.yaml_source import parse, parse_value
from actbench.errors import BadInput
from support.faults import refusal
from support.recipe_text import GOOD, changed, problems, the_problem


@pytest.fixture
def good(write):
    return write(GOOD)


@pytest.mark.parametrize(
    ("overrides", "key", "value"),
    [
        (["seed=1", "seed=2"], "seed", 2),
        (["name=007"], "name", "007"),
        (["budget.steps=1e6"], "budget", {"steps": 1_000_000, "tokens": None, "minutes": None}),
        (["corpus={source: files, files: [a, 2024_01]}"], "corpus.files", ["a", "2024_01"]),
        (["corpus.source=files", "corpus.files=2024"], "corpus.files", ["2024"]),
        (["validation.sets.news=my #1.txt"], "validation.sets.news.files", ["my #1.txt"]),
        (["optimizer.betas=[0.8, 0.9]", "optimizer.betas.1=0.95"], "optimizer.betas", (0.8, 0.95)),
        (["model.activation.name=raf"], "model.activation", {"name": "raf", "init": "relu"}),
        (["model.activation.order=2", "model.activation.name=polycom"], "model.activation.order", 2),
        (["model.activation.name=gelu"], "model.activation", {"name": "gelu"}),  # raf's options are dropped
        (["corpus={source: hub, dataset: a}", "corpus.source=builtin"], "corpus", {"source": "builtin"}),
    ],
)
def test_overrides_set_a_key(good, overrides, key, value):
    data = load_recipe(good, overrides).model_dump()
    for part in key.split("."):
        data = data[part]
    assert data == value


def test_a_bad_override_is_reported_as_it_was_typed(good):
    for override, key, message in (
        ("seed", "", "expected key=value"),
        ("a..b=1", "", "expected key=value"),
        ("seed=[1", "seed", "expected ',' or ']'"),
        ("seed.x=1", "seed", "valid integer"),
        ("budget=[a]", "budget", "input should be a mapping"),
        ("budget.tokens=5", "budget", "exactly one of steps, tokens, minutes"),
        ("budget.steps=null", "budget", "exactly one of steps, tokens, minutes"),
        ("batch.accumulate=3", "batch", "must be a multiple of accumulate"),
        ("model.n_heads=3", "model", "must be a multiple of n_heads"),
        ("optimizer={lr: -1}", "optimizer.lr", "greater than 0"),
        ("optimizer={betas: [0.9, 1]}", "optimizer.betas.1", "less than 1"),
        ("hardware.compile=alway", "hardware.compile", "did you mean 'always'?"),
        ("corpus.files=[*.txt]", "corpus.files", "single quotes"),
        ("corpus.text_field=x", "corpus.text_field", "known here: source"),
        ("corpus={source: files, files: [a], text_feild: x}", "corpus.text_feild", "mean 'corpus.text_field'?"),
        ("validation.sets={a: {source: files, file: x, files: [b]}}", "validation.sets.a.file", "unknown key"),
    ):
        problem = the_problem(good, override)
        assert (problem.where, problem.key) == (f"--set {override}", key) and message in str(problem)


def test_a_bad_key_or_value_is_reported_at_its_line(write):
    for old, new, message in (
        ("seed: 0", "sead: 0", "2: sead: unknown key (did you mean 'seed'?)"),
        ("seed: 0", "lr: 1e-3", "2: lr: unknown key (did you mean 'optimizer.lr'?)"),
        ("seed: 0", "<<: {seed: 0}", "2: YAML's merge key << is not read"),
        ("seed: 0", "seed: 0\nseed: 1", "3: seed: duplicate key, first given on line 2"),
        ("seed: 0", "seed: 2147483648", "2: seed: input should be less than"),
        ("name: good", "name: Good Run", "1: name: string should match"),
        ("family: bert", "family: brt", "4: model.family: unknown family 'brt'"),
        ("  family: bert\n", "", "3: model: needs 'family'"),
        ("  d_ff: 32\n", "", "3: model.d_ff: missing"),
        ("init: relu", "int: relu", "9: model.activation.int: unknown option (did you mean 'init'?)"),
        ("name: raf,", "name: raff,", "9: model.activation.name: unknown activation 'raff' (did you mean 'raf'?)"),
        ("name: raf,", "name: 5,", "9: model.activation.name: input should be a valid string"),
        ("lr: 1e-3", "betas: [0.9]", "19: optimizer.betas: too few values"),
        *(("n_layers: 2", f"n_layers: {value}", "5: model.n_layers: ") for value in ("2.5", "'2'", "true", "1e12")),
        *(("lr: 1e-3", f"lr: {value}", "19: optimizer.lr: ") for value in ("'1e-3'", "-1e-3", ".inf", ".nan")),
    ):
        assert str(the_problem(write(changed(old, new)))).startswith(f"r.yaml:{message}")


def test_a_key_that_only_from_writes_is_not_suggested():
    assert "start." not in str(refusal(load_recipe, Path("nano/gpt"), ["model.positions=learned"]))


def test_all_problems_are_reported_at_once(write):
    text = changed("seed: 0", "sead: 0").replace("n_layers: 2", "n_layers: two").replace("init: relu", "init: rely")
    keys = {problem.key for problem in problems(write(text), "batch.length=1")}
    assert keys == {"sead", "model.n_layers", "model.activation.init", "batch.length"}


def test_identity_has_only_what_changes_the_result(good):
    def identity(*overrides):
        return load_recipe(good, overrides).identity()

    assert "betas" not in str(identity()), "or a new key, at its default, would change every identity"
    assert identity("name=other", "logging.every_steps=3", "optimizer.eps=1e-8") == identity()
    distributed = ["strategy=fsdp", "devices=2", "nodes=4", "checkpoint_activations=true", "peak_tflops=312"]
    assert identity(*(f"hardware.{key}" for key in distributed)) == identity()
    assert identity("tokenizer.file=a/vocab.txt", "tokenizer.vocab_size=999") == identity("tokenizer.file=b/vocab.txt")
    for change in ("seed=1", "model.activation.init=tanh", "hardware.precision=fp32", "model.ffn_in_std=as_released"):
        assert identity(change) != identity()


def test_options_at_their_defaults_change_neither_identity_nor_record(good):
    override = "model.activation_overrides=[{layers: 0, name: poly_norm%s}]"
    plain = load_recipe(good, [override % ""])
    explicit = load_recipe(good, [override % ", order: 3", "model.activation={degrees: [5, 4], range: [-3, 3]}"])
    assert plain != explicit and plain.identity() == explicit.identity()
    assert as_recorded(plain) == as_recorded(explicit) != as_recorded(load_recipe(good, [override % ", order: 2"]))


def test_an_unreadable_file_is_refused(write):
    write(GOOD, "bert.yaml")
    Path("bytes.yaml").write_bytes(b"name: \xff\xfe")
    for name, message in (
        ("brt.yaml", "brt.yaml: no such file (did you mean 'bert.yaml'?)"),
        ("~nobodys/a.yaml", "no such file"),
        (".", "cannot be read"),
        ("bytes.yaml", "byte 0xff is not UTF-8"),
    ):
        assert message in refusal(load_recipe, Path(name))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_byte_order_marks_and_windows_line_ends_change_nothing(write, encoding):
    Path("windows.yaml").write_bytes(GOOD.replace("\n", "\r\n").encode(encoding))
    assert load_recipe(Path("windows.yaml")) == load_recipe(write(GOOD))


def test_malformed_yaml_is_reported_at_its_line(write):
    for text, message in (
        ("", "r.yaml: the file is empty"),
        ("- a\n- b\n", "r.yaml:1: expected a mapping"),
        ("seed: 0\nmodel:\n\tfamily: bert\n", "r.yaml:3: found character '\\t'"),
        ("seed: 0\n? [a, b]\n: 1\n", "r.yaml:2: a key must be a word"),
        ("seed: !!timestamp now\n", "r.yaml:1: seed: 'now' is not a valid timestamp"),
        ("seed: \1\n", "r.yaml: not YAML"),
        *((f"{GOOD}{key}: 3\n", "r.yaml:20: ") for key in ("5", "~", "<<", "''", "a.b")),
    ):
        assert str(the_problem(write(text))).startswith(message)
    assert "spaces instead of tabs" in the_problem(write("seed: 1\t# one\n")).hint
    assert "remove the line ---" in the_problem(write(f"{GOOD}---\n")).hint
    assert "quote text with #" in refusal(load_recipe, write(GOOD), ["corpus.files=[my #1.txt]"])


@settings(max_examples=100, deadline=None)
@given(st.text("ab1: -?[]{},&*!|>'\"#%\n\t\\"))
def test_no_text_raises_anything_but_bad_input(text):
    try:
        parse(text, "r.yaml")
    except BadInput as error:
        assert all(problem.where.startswith("r.yaml") for problem in error.problems)


@pytest.mark.parametrize("value", ["!!python/object/new:os.mkdir [made]", "!!python/name:os.getcwd x"])
def test_a_python_tag_runs_nothing(write, value):
    assert the_problem(write(changed("seed: 0", f"seed: {value}"))).key == "seed" and not Path("made").exists()


def test_endless_nesting_is_refused(write):
    bomb = "".join(f"a{i + 1}: &a{i + 1} [{f'*a{i},' * 8}]\n" for i in range(9))
    for text in ("a: &a [*a]", "&a {'': *a}", f"a0: &a0 []\n{bomb}", "- " * 3000):
        assert "nested" in the_problem(write(text)).message


def test_a_long_file_gets_hints_only_for_the_problems_that_are_shown(write, monkeypatch):
    monkeypatch.setattr("actbench.config.reading.yaml_source.MAX_REPEATS", 100)  # which limits aliases, not entries
    with pytest.raises(BadInput, match=r"and 3,900 more problems$") as caught:
        load(write("".join(f"key{number}: 1\n" for number in range(4000))), FinetuneSettings)
    assert sum(bool(problem.hint) for problem in caught.value.problems) == 100, "hints are slow to find"


def test_extends_merges_over_a_chain_of_relative_paths(write):
    base = load_recipe(write(changed("name: good", "name: 1.10"), "base.yaml"))
    Path("sub").mkdir()
    write("extends: ../base.yaml\noptimizer: {lr: 5e-4}\n", "sub/middle.yaml")
    top = load_recipe(write("extends: sub/middle.yaml\nseed: 3\n"))
    assert (top.name, top.seed, top.optimizer.lr, top.model) == ("1.10", 3, 5e-4, base.model)


def test_a_problem_is_reported_in_the_file_that_set_the_value(write):
    write(changed("lr: 1e-3", "lr: -1\n  betas: [0.9, 0.95]"), "base.yaml")
    path = write("extends: base.yaml\noptimizer:\n  betas: [0.9, 2]\n")
    assert [problem.where for problem in problems(path)] == ["base.yaml:19", "r.yaml:3"]


def test_a_bad_extends_is_reported_at_its_line(write):
    write("extends: ./r.yaml\n", "loop.yaml")
    for name, message in (
        ("lop.yaml", "r.yaml:2: extends: no such file: lop.yaml (did you mean 'loop.yaml'?)"),
        ("''", "r.yaml:2: extends: expected a file name"),
        ("loop.yaml", "loop.yaml:1: extends: leads back to ./r.yaml"),
    ):
        assert str(the_problem(write(f"seed: 1\nextends: {name}\n"))) == message


def test_scalars_are_those_of_yaml_1_2():
    numbers = {"6e-4": 0.0006, "1e3": 1000.0, ".5": 0.5, "+7": 7, "1_000": 1000, "010": 10, "-.inf": -math.inf}
    others = {"true": True, "False": False, "~": None, "": None, "'1'": "1", "[1, on]": [1, "on"]}
    for text, value in (numbers | others).items():
        assert repr(parse_value(text).data["value"]) == repr(value)


def test_other_text_on_the_command_line_is_taken_literally():
    for text in ("no", "0x10", "1:30", "2024-01-01", "my #1.json", "a: b", "*.txt", "!x", "[2024]/a.json", "'a' #1"):
        assert parse_value(text).data["value"] == text
