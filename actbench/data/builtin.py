"""The corpus `builtin`: English technical prose from Python's own documentation and that of the packages below.

Nothing is downloaded. The text is extracted from the installed packages on first use and cached. Package upgrades do
not change it, so finished runs are still found. The filter prefers losing a good paragraph to keeping a bad one.
"""

from __future__ import annotations

import ast
import contextlib
import importlib.metadata
import inspect
import json
import math
import platform
import re
import shutil
import sys
import sysconfig
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path, PurePosixPath
from typing import Any

from actbench.data import cache
from actbench.errors import Say

FILTER_VERSION = 1  # raise with every change that alters the text
MIN_CHARACTERS = 200  # modules with less prose are skipped
MIN_PARAGRAPH = 50  # characters
FILE = "documents.jsonl"

DISTRIBUTIONS = (
    "aiohttp", "attrs", "click", "datasets", "filelock", "fonttools", "fsspec", "huggingface_hub", "jinja2",
    "lightning", "matplotlib", "mpmath", "networkx", "numpy", "packaging", "pandas", "pillow", "pydantic",
    "pyparsing", "python-dateutil", "rich", "scipy", "setuptools", "sympy", "torch", "torchmetrics", "typer",
)  # fmt: skip

_SKIPPED_FOLDERS = frozenset({"test", "tests", "testing", "_vendor", "_vendored", "vendor", "idle_test"})
# Written when a wheel is built, and different on every machine that builds one.
_GENERATED = frozenset({"__config__.py", "version.py", "_version.py", "_version_meson.py"})
# Parts of the standard library that some systems package separately.
_OPTIONAL_MODULES = frozenset({"distutils", "ensurepip", "idlelib", "lib2to3", "tkinter", "turtledemo", "pydoc_data"})


def frozen_text(say: Say) -> cache.Entry:
    """Returns the cached text. Its facts include the `versions` of the packages it was extracted from.

    Raises RunFailed when the cache cannot be written.
    """
    folder = cache.root() / "builtin" / "text"
    if entry := cache.open_entry(folder, verify=True):
        return entry
    entry = cache.fetch(folder, _build, say, "the builtin corpus")
    say(f"the builtin corpus depends on the installed packages: copy {folder} to train on the same text elsewhere")
    return entry


def cached_documents(say: Say) -> Iterator[str]:
    """Yields the documents of the cached text. Raises RunFailed when the cache cannot be written."""
    with (frozen_text(say).folder / FILE).open(encoding="utf-8") as lines:
        yield from map(json.loads, lines)


def _build(folder: Path, _: Path) -> dict[str, Any]:
    """Extracts the text, or copies what an earlier release of actbench has cached.

    That release cached one text per set of versions. The one matching the installed versions wins, else the newest.
    """
    former = [cache.open_entry(path, verify=True) for path in cache.folders().values() if path.parent.name == "builtin"]
    if entries := [entry for entry in former if entry]:
        entries.sort(key=lambda entry: (entry.facts["versions"] == versions(), (entry.folder / FILE).stat().st_mtime))
        shutil.copyfile(entries[-1].folder / FILE, folder / FILE)
        return entries[-1].facts
    n_documents = characters = 0
    with (folder / FILE).open("w", encoding="utf-8") as lines:
        for document in documents():
            lines.write(json.dumps(document) + "\n")
            n_documents, characters = n_documents + 1, characters + len(document)
    return {"versions": versions(), "documents": n_documents, "characters": characters}


def versions() -> dict[str, str | None]:
    """Returns the versions that the extracted text depends on: the filter's, Python's and each installed package's."""
    installed = {name: _distribution(name) for name in DISTRIBUTIONS}
    numbers = {name: item.version if item and item.read_text("RECORD") else None for name, item in installed.items()}
    return {"filter": str(FILTER_VERSION), "python": platform.python_version(), **numbers}


def _distribution(name: str) -> importlib.metadata.Distribution | None:
    try:
        return importlib.metadata.distribution(name)
    except importlib.metadata.PackageNotFoundError:
        return None


def documents() -> Iterator[str]:
    """Extracts the documents from the installed packages, which takes about ten seconds of one core.

    A document is a page of the language reference, or a module's prose. Its paragraphs are separated by an empty line,
    and no paragraph comes twice.
    """
    seen: set[str] = set()
    for texts in _pages():
        unique = dict.fromkeys(paragraph for text in texts for paragraph in paragraphs(text))
        document = "\n\n".join(paragraph for paragraph in unique if paragraph not in seen)
        seen.update(unique)
        if len(document) >= MIN_CHARACTERS:
            yield document


def _pages() -> Iterator[Iterable[str]]:
    """Yields the texts of each page of the reference and of each module, which are yet to be filtered."""
    from pydoc_data.topics import topics

    yield from ([topics[name]] for name in sorted(topics))
    for path in chain(_standard_library(), *map(_sources, DISTRIBUTIONS)):
        with contextlib.suppress(OSError, UnicodeDecodeError):
            yield texts_in(path.read_text(encoding="utf-8"))


def _standard_library() -> Iterator[Path]:
    """Yields the standard library's Python sources, sorted; the same ones on every platform."""
    folder = Path(sysconfig.get_path("stdlib"))
    for name in sorted(sys.stdlib_module_names - _OPTIONAL_MODULES):
        if (folder / f"{name}.py").is_file():
            yield folder / f"{name}.py"
        files = {path.relative_to(folder).as_posix(): path for path in (folder / name).rglob("*.py")}
        yield from (files[file] for file in sorted(files) if _is_source(PurePosixPath(file)))


def _sources(name: str) -> Iterator[Path]:
    """Yields the Python sources that an installed package lists as its own, sorted."""
    distribution = _distribution(name)
    files = {file.as_posix(): file for file in (distribution and distribution.files) or []}
    yield from (Path(str(files[path].locate())) for path in sorted(files) if _is_source(files[path]))


def _is_source(file: PurePosixPath) -> bool:
    return (
        file.suffix == ".py"
        and file.parts[0] != ".."
        and file.name not in _GENERATED
        and not file.name.startswith(("test_", "conftest"))
        and _SKIPPED_FOLDERS.isdisjoint(file.parts[:-1])
    )


# Comment blocks and docstrings start a line. Other comments and strings are matched so that a quote in a comment and a
# hash in a string are not misread. A parser is ten times slower, and misses documentation passed to a function.
_TRIPLE_QUOTED = "|".join(rf"{q * 3}[^{q}\\]*(?:(?:\\.|{q}(?!{q * 2}))[^{q}\\]*)*{q * 3}" for q in "\"'")
_TOKEN = re.compile(
    r"(?m:^(?P<indent>[ \t]*+))"
    rf"(?:(?P<comments>#[^\n]*(?:\n(?P=indent)#[^\n]*)*)|(?P<raw>[rRuU]?)(?P<text>{_TRIPLE_QUOTED}))"
    rf"|#[^\n]*|{_TRIPLE_QUOTED}"
    r'|"[^"\\\n]*(?:\\.[^"\\\n]*)*"'
    r"|'[^'\\\n]*(?:\\.[^'\\\n]*)*'",
    re.DOTALL,
)
_HASH = re.compile(r"^[ \t]*#", re.MULTILINE)

_SECTIONS = """
arguments args attributes authors example input inputs keyword_args keyword_arguments kwargs methods options
other_parameters output outputs parameters properties raises reference references return returns see_also
shape usage yields
"""
_SECTIONS_WITHOUT_PROSE = frozenset(_SECTIONS.split())
_UNDERLINE = re.compile(r"([=\-~^*#\"'.`+_])\1{2,}$")
_BULLET = re.compile(r"(?:[-*+•o]|#\.|\(?(?:\d{1,2}|[a-z])[.)]|\[\d+\])\s+(?=\S)")
_PROSE_DIRECTIVE = re.compile(r"\.\.\s*(note|warning|caution|important|tip|hint|attention|seealso)::")


def _last_name(reference: re.Match[str]) -> str:
    return re.sub(r"^[!~.]*(?:\w+\.)*", "", reference[1])


_MARKUP: list[tuple[re.Pattern[str], Any]] = [
    (re.compile(r":(?:[\w+-]+:)?[\w+-]+:`[^`<]*<([^`>]*)>`"), _last_name),
    (re.compile(r":math:`[^`]*`"), "\0"),  # drops the paragraph, which is incomplete without its formula
    (re.compile(r":(?:[\w+-]+:)?[\w+-]+:`([^`]*)`"), _last_name),
    (re.compile(r"`([^`<]*?)\s*<[^`>]*>`_{0,2}"), r"\1"),
    (re.compile(r"\s*\[[\w.+-]+\]_"), ""),
    (re.compile(r"``([^`]*)``"), r"\1"),
    (re.compile(r"`([^`]*)`_{0,2}"), r"\1"),
    (re.compile(r"\*\*([^*\s][^*]*)\*\*"), r"\1"),
    (re.compile(r"(?<!\w)\*([^*\s][^*]*)\*"), r"\1"),
    (re.compile(r"\[([^\]]+)\]\([^)\s]*\)"), r"\1"),
]

_ENGLISH = """
a all also an and any are as at be because been between both but by can do does each for from had has have how if
in into is it its may more must no not of on one only or other same should since so such than that the their then
there these they this to use used using was we were what when where which while will with would you
"""
_FUNCTION_WORDS = frozenset(_ENGLISH.split())
_NOISE = re.compile(
    "copyright|licen[sc]e|permission|warrant|redistribut|liabil|todo|fixme|version(added|changed)|email", re.IGNORECASE
)
_SYMBOLS = re.compile(
    r"[<>=|{}\\@$^~#`\0]|--|//|::|\.\.\.|\w(?:\(\w|\[|/\w+/\w)|[*_]{2}|\S{32}|\b(?:[xX]{3}\b|[sS][eE][eE]\.$)"
)
_PLAIN_WORD = re.compile(r"[(\"']*(?:[A-Z]?[a-z]+|[A-Z]{1,6}s?)(?:['’-][A-Za-z]+)*[)\"']*[.,;:!?]?[)\"']*$")
_END = re.compile(r"[.!?][\"')]?$")


def texts_in(source: str) -> Iterator[str]:
    """Yields the docstrings and comment blocks of Python `source`.

    A docstring is any triple-quoted string that starts a line: a module's, a class's, a function's, an attribute's, or
    one that is handed to a function which attaches it to compiled code.
    """
    for match in _TOKEN.finditer(source):
        if comments := match["comments"]:
            yield inspect.cleandoc("\n" + _HASH.sub("", comments))
        elif string := match["text"]:
            text = string[3:-3]
            if "\\" in text and match["raw"].lower() != "r":
                with contextlib.suppress(SyntaxError, ValueError):
                    text = ast.literal_eval(string)
            yield inspect.cleandoc(text)


def paragraphs(text: str) -> Iterator[str]:
    """Yields the prose paragraphs of a docstring, comment or page, each on one line and without markup."""
    if len(text) >= MIN_PARAGRAPH:
        yield from filter(_is_prose, map(_without_markup, _blocks(text)))


def _blocks(text: str) -> Iterator[str]:
    """Joins lines of equal indentation; leaves out code, doctests, directives, headings and parameter sections."""
    block: list[str] = []
    column, deepest = 0, math.inf  # lines with a larger indentation than the deepest are skipped
    in_doctest = in_section = False
    for line in [*text.expandtabs().splitlines(), ""]:
        words, indent = line.strip(), len(line) - len(line.lstrip())
        if not words:
            in_doctest = False
        elif in_doctest or indent > deepest:
            continue
        else:
            deepest = math.inf
        if _UNDERLINE.match(words):
            in_section = bool(block) and _has_no_prose(block[-1])
            block = []
            continue
        bullet = _BULLET.match(words)
        if block and (not words or bullet or indent != column or words.startswith((">>>", "..", ":"))):
            yield " ".join(block)
            deepest = column if block[-1].endswith("::") else deepest  # code follows
            block = []
        if words.startswith((">>>", "...", "In [")):
            in_doctest = True
        elif words.startswith(("..", ":")):
            deepest = deepest if _PROSE_DIRECTIVE.match(words) else indent
        elif words.endswith(":") and _has_no_prose(words):
            deepest = indent
        elif words and not in_section:
            width = bullet.end() if bullet else 0
            block.append(words[width:])
            column = indent + width


def _has_no_prose(heading: str) -> bool:
    return heading.lower().rstrip(":").replace(" ", "_") in _SECTIONS_WITHOUT_PROSE


def _without_markup(paragraph: str) -> str:
    """Removes inline markup; a cross-reference becomes the last part of its name."""
    if "`" in paragraph or "*" in paragraph or "[" in paragraph:
        for pattern, replacement in _MARKUP:
            paragraph = pattern.sub(replacement, paragraph)
    return " ".join(paragraph.split())


def _is_prose(paragraph: str) -> bool:
    """Returns whether a line reads as English sentences: long enough, ended, mostly plain words, few symbols."""
    words = paragraph.split()
    return (  # cheapest checks first: most lines fail at the function words
        len(paragraph) >= MIN_PARAGRAPH
        and paragraph.isascii()
        and _END.search(paragraph) is not None
        and (paragraph[0].isupper() or paragraph[0] in "\"'(")
        and len(words) >= 9
        and sum(word.lower() in _FUNCTION_WORDS for word in words) >= 0.25 * len(words)
        and sum(_PLAIN_WORD.match(word) is not None for word in words) >= 0.85 * len(words)
        and not _NOISE.search(paragraph)
        and not _SYMBOLS.search(paragraph)
    )
