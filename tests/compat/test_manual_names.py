"""Every Python name and command-line option that the manual shows exists, so a program that follows it works."""

import ast
import inspect
import pkgutil
import re
from contextlib import suppress

from typer.main import get_command

from actbench.cli.main import app
from support.paths import ROOT

PAGES = [ROOT / "README.md", *ROOT.glob("docs/*.md"), *ROOT.glob("docs/reference/*.md")]
MANUAL = "\n".join(page.read_text(encoding="utf-8") for page in PAGES)
CODE = "\n".join(re.findall(r"```.*?```|`[^`\n]+`", MANUAL, re.DOTALL))
DOTTED_NAME = re.compile(r"(?<![\w/.-])actbench(?:\.\w+)+")


def python_nodes():
    for block in re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL):
        with suppress(SyntaxError):  # a signature in the reference
            yield from ast.walk(ast.parse(block))


def imported_names():
    """The full name of each name that an example imports from actbench."""
    names = {}
    for node in python_nodes():
        if isinstance(node, ast.ImportFrom) and node.module.startswith("actbench"):
            names |= {alias.name: f"{node.module}.{alias.name}" for alias in node.names}
    return names


def test_its_python_names_can_be_imported():
    names = {*DOTTED_NAME.findall(CODE), *imported_names().values()}
    assert {"actbench.swap", "actbench.training.loop.TrainingModule", "actbench.activations.register"} <= names
    for name in names:
        pkgutil.resolve_name(name)


def test_its_calls_fit_the_signatures():
    imported = imported_names()
    called = set()
    for node in python_nodes():
        if not isinstance(node, ast.Call):
            continue
        name = imported.get(ast.unparse(node.func), ast.unparse(node.func))
        if DOTTED_NAME.fullmatch(name):
            keywords = {keyword.arg: None for keyword in node.keywords if keyword.arg}
            inspect.signature(pkgutil.resolve_name(name)).bind_partial(*node.args, **keywords)
            called.add(name)
    assert {"actbench.swap", "actbench.try_activations"} <= called


def test_its_commands_have_the_options_that_it_gives_them():
    root = get_command(app)
    seen = set()
    for line in re.findall(r"(?:^|`|\$ )actbench ([^`#|\n]+)", CODE.replace("\\\n", ""), re.MULTILINE):
        command, words = root, line.split()
        while words and words[0] in getattr(command, "commands", {}):
            command = command.commands[words.pop(0)]
        known = {word for option in command.params for word in (*option.opts, *option.secondary_opts)}
        given = set(re.findall(r"(?<!\S)--[a-z][a-z-]*", line))
        assert given <= known | {"--help"}, line
        seen |= given
    assert {"--against", "--recipe", "--from"} <= seen
