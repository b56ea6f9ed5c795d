"""Finds English prose in Python sources: docstrings and comments, without code, markup or licences.

The filter favours precision over recall: it would rather drop a good paragraph than keep a bad one.
"""

import ast
import contextlib
import inspect
import math
import re
from collections.abc import Iterator
from typing import Any

FILTER_VERSION = 1  # increment with every change that alters the built-in corpus
MIN_PARAGRAPH = 50  # characters

# `_TOKEN` captures the comment blocks and docstrings that begin at the start of a line. It also consumes all other
# comments and strings, so that a quote in a comment or a `#` in a string is not misread. Using a parser instead would
# be ten times slower, and would miss documentation that is passed to a function as an argument.
_IN_TRIPLE_QUOTES = r'"""[^"\\]*(?:(?:\\.|"(?!""))[^"\\]*)*"""'
_TRIPLE_QUOTED = _IN_TRIPLE_QUOTES + "|" + _IN_TRIPLE_QUOTES.replace('"', "'")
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

    Any triple-quoted string at the start of a line counts as a docstring. This covers modules, classes, functions and
    attributes, and also strings that are passed to a function in order to document compiled code.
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
    column = 0  # the block's indentation
    deepest = math.inf  # lines with a larger indentation are skipped
    in_doctest = in_section = False
    for line in [*text.expandtabs().splitlines(), ""]:
        words = line.strip()
        indent = len(line) - len(line.lstrip())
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
            if block[-1].endswith("::"):  # code follows
                deepest = column
            block = []
        if words.startswith((">>>", "...", "In [")):
            in_doctest = True
        elif words.startswith(("..", ":")):
            if not _PROSE_DIRECTIVE.match(words):
                deepest = indent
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
    """Returns whether a paragraph looks like English prose: long enough, punctuated, mostly words, and few symbols."""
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
