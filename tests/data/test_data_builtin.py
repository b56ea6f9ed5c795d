"""The built-in corpus reads as English, comes from our own dependencies, and never changes once it is extracted."""

import importlib.metadata
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from functools import partial
from itertools import islice
from unittest import mock

import pytest

from actbench.data import cache
from actbench.data.corpus import builtin, prose
from actbench.evaluation.text import Text
from actbench.store import Run
from actbench.training.pretrain import pretrain
from support.commands import command
from support.faults import refusal
from support.paths import ROOT
from support.pretraining import plan_run
from support.studies import carry_out, planned

TEXTS = [f"The old river froze {n} times before the {n}th stone house was built. " * 9 for n in range(60)]


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Installs a version of a package, with its documentation, on a machine with an empty cache."""
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    versions = builtin.versions()

    def install_version(version, texts):
        monkeypatch.setattr(builtin, "versions", lambda: {**versions, "packaging": version})
        monkeypatch.setattr(builtin, "documents", lambda: iter(texts))

    return install_version


def test_a_finished_run_is_found_after_a_package_was_upgraded(install, tiny_recipe):
    plan, messages = partial(plan_run, tiny_recipe("gpt", budget={"steps": 2}), "corpus={source: builtin}"), []
    install("1", TEXTS)
    run = pretrain(plan(say=messages.append), resume=False)
    assert any(f"copy {cache.root() / 'builtin' / 'text'} to train" in message for message in messages)
    install("2", [*TEXTS, "Another text."])
    assert plan().folder == run.folder
    assert "kept builtin/text" in command("data", "rm", "builtin").stderr
    command("data", "rm", "builtin/text")  # or on another machine
    other_text = plan(say=messages.append)
    assert other_text.folder == run.folder and other_text.tokens.hash != run.info["data"]["hash"]
    assert messages[-1] == f"{run.id} is this run on the built-in corpus of other package versions"
    for change in ("seed=1", "model.activation.name=relu", "budget.steps=3", "tokenizer.vocab_size=300"):
        assert not plan(change).folder.exists(), change


@pytest.mark.slow
def test_a_study_keeps_its_runs_on_an_old_text_until_they_would_meet_new_ones(install, tiny_recipe, study_file):
    tiny_recipe("gpt", budget={"steps": 1})
    axes = {"corpus": [{"source": "builtin"}]}

    def texts_after_running(activations, messages):
        experiments = [{"recipe": "gpt.yaml", "axes": {**axes, "model.activation.name": activations}}]
        file = study_file(experiments=experiments)
        with mock.patch("actbench.study.record.write_report"):
            assert not carry_out(file, messages=messages).failed
        return {run.info["data"]["hash"] for run in planned(file).finished()}

    install("1", TEXTS)
    (old,) = texts_after_running(["gelu"], [])
    install("2", [*TEXTS, "Another text."])
    command("data", "rm", "builtin/text")
    assert texts_after_running(["gelu"], []) == {old}
    messages = []
    (new,) = texts_after_running(["gelu", "relu"], messages)
    assert new != old and any("or remove it and run with packaging 1)" in message for message in messages)


def test_a_run_that_a_new_text_restarts_or_refuses_says_how_to_get_the_old_one(install, tiny_recipe):
    plan, messages = partial(plan_run, tiny_recipe("gpt", budget={"steps": 1}), "corpus={source: builtin}"), []
    install("1", TEXTS)
    run = pretrain(plan(), resume=False)
    install("2", [*TEXTS, "Another text."])
    command("data", "rm", "builtin/text", "tokens")
    assert "run with packaging 1" in refusal(Text(run, (), None).sequences)
    (run.folder / "manifest.json").unlink()
    assert plan(say=messages.append).folder != run.folder
    assert f"{run.id} was started on another built-in corpus" in messages[-1] and "packaging 1" in messages[-1]


def test_a_text_of_an_earlier_release_is_taken_over(install):
    """That release kept a text for each set of versions. Today's is taken, else the newest."""

    def build(folder, _):
        (folder / builtin.FILE).write_text(json.dumps(version))
        return {"versions": builtin.versions()}

    for version in ("2", "1", "3"):
        install(version, [])
        cache.fetch(cache.root() / "builtin" / (version * 16), build, "")
    for today, expected in (("1", "1"), ("4", "3")):
        install(today, [])
        assert [*builtin.cached_documents()] == [expected]
        cache.remove(cache.root() / "builtin/text")


@pytest.mark.slow
def test_it_reads_as_english_without_repeats_and_is_the_same_in_another_process():
    text = "\n\n".join(islice(builtin.documents(), 200))
    code = "import itertools, json; from actbench.data.corpus.builtin import documents\n"
    code += "print(json.dumps([*itertools.islice(documents(), 200)]))"
    other = subprocess.check_output([sys.executable, "-c", code], env=os.environ | {"PYTHONHASHSEED": "1"})
    assert "\n\n".join(json.loads(other)) == text
    paragraphs, words = text.split("\n\n"), re.findall(r"[a-z]+", text.lower())
    assert len(text) > 200_000 and len(paragraphs) == len(set(paragraphs))
    assert 0.05 < words.count("the") / len(words) < 0.10  # about 0.06 in English
    assert not any(noise in text for noise in (">>>", "::", "``", ":param", "http://", "Copyright", "=====", "\t"))


def test_paragraphs_keep_their_order(monkeypatch):
    """A set's order would differ between processes."""
    page = [PROSE.replace("lazy", f"lazy {word}") for word in "abcdefghij"]
    monkeypatch.setattr(builtin, "_pages", lambda: [page + page])
    assert [*builtin.documents()] == ["\n\n".join(page)]


def test_every_package_is_a_dependency():
    """Only direct and transitive dependencies count: development tools are not installed everywhere."""
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    waiting, names = pyproject["project"]["dependencies"], set()
    while waiting:
        requirement = waiting.pop()
        name = re.sub(r"[-_.]+", "-", re.match(r"[\w.-]+", requirement)[0]).lower()
        if "extra ==" not in requirement and name not in names and builtin._distribution(name):
            names.add(name)
            waiting.extend(importlib.metadata.requires(name) or [])
    # fsspec[http] of lightning brings aiohttp, which brings attrs
    assert {re.sub(r"[-_.]+", "-", name) for name in builtin.DISTRIBUTIONS} - names <= {"aiohttp", "attrs"}


PROSE = "The quick brown fox jumps over the lazy dog because it is in the way of the fox."
PARAGRAPHS = [
    (PROSE.replace("fox jumps", "fox\njumps"), 1),
    (f"{PROSE}\n\n>>> print('{PROSE}')\n{PROSE}\n\n{PROSE}", 2),
    (f"Parameters\n----------\nx : int\n    {PROSE}\n\nNotes\n-----\n{PROSE}", 1),
    (f"Args:\n    x: {PROSE}\n\n    {PROSE}\n\n{PROSE}", 1),
    (f".. code-block:: python\n\n    {PROSE}\n\n{PROSE}", 1),
    (f".. note::\n\n    {PROSE}", 1),
    (f"{PROSE[:-1]}::\n\n    {PROSE}\n\n{PROSE}", 1),
    (f":param x: {PROSE}\n    {PROSE}", 0),
    (f"- {PROSE}\n- {PROSE}", 2),
    (PROSE.replace("fox jumps", "*fox* ``jumps``"), 1),
    (PROSE.replace("fox jumps", ":class:`~zoo.fox` :meth:`jumps <zoo.fox.jumps>`"), 1),
    (PROSE.replace("dog", "`dog <https://dog.org>`_ [1]_"), 1),
    (PROSE.replace("dog", ":math:`x^2`"), 0),
    ("for x in the_list: if x is not None and x.is_valid(): the_other.append(x) or not.", 0),
    ("Copyright is held by the authors of this, and it is theirs to use as they will do.", 0),
    ("Der schnelle braune Fuchs springt über den faulen Hund, weil er im Weg liegt.", 0),
    ("Too short to count.", 0),
    ("The fox is in the way of the dog and this sentence does not come to an end", 0),
]


def test_only_prose_is_taken_from_documentation():
    for text, count in PARAGRAPHS:
        assert list(prose.paragraphs(text)) == [PROSE] * count, text


def test_docstrings_and_comments_come_in_source_order():
    source = '''"""Module."""
value = "# no comment"  # nor this
# One
# two.
def f():
    r"""Raw \\d."""
    text = """not a docstring"""
    # don't stop at a quote
    return '"""'

attach(f, """
    Handed over.
    """)
'''
    assert list(prose.texts_in(source)) == ["Module.", "One\ntwo.", "Raw \\d.", "don't stop at a quote"]


def test_a_sweep_reads_each_finished_run_once_and_skips_a_damaged_one(install, tiny_recipe, monkeypatch):
    plan = partial(plan_run, tiny_recipe("gpt", budget={"steps": 1}), "corpus={source: builtin}")
    install("1", TEXTS)
    run = pretrain(plan(), resume=False)
    damaged = shutil.copytree(run.folder, run.folder.with_name(f"{run.id[:-8]}00000000"))
    (damaged / "run.json").write_text("")
    monkeypatch.setattr("actbench.legacy.compat.Run", opened := mock.Mock(wraps=Run))
    assert len({plan(f"optimizer.lr={lr}").folder for lr in (0.1, 0.2, 0.3)}) == 3
    assert opened.call_args_list.count(mock.call(run.folder)) == 1
