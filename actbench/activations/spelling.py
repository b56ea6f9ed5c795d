"""Tells what a user means by a text that is no known name: a name in another spelling, or a formula."""

import functools
import re
import unicodedata
from collections.abc import Collection

from actbench.errors import Problem

_WORD = re.compile(r"[a-z][\w-]+", re.ASCII | re.IGNORECASE)
_OPTIONS = re.compile(r"(?<=[(,])\s*\w+\s*=[^()]*")  # "a=1, b=2" in "f(a=1, b=2)"
_PARENTHESES = re.compile(r"\(.*\)")
_VARIABLE = re.compile(r"(?<![A-Za-z_.:/'\"])[a-z](?![\w(.:])|^lambda\b", re.ASCII)  # a letter that stands alone
_CALL_ON_VARIABLE = re.compile(r"\b[a-zA-Z]\.\w+\(\)|\([A-Z]\)")  # "x.sigmoid()" and "gelu(X)"
_OPERATOR = re.compile(r"[*+^·×]| [-/] ")


@functools.lru_cache  # a study asks for every layer of every run
def folded(name: str) -> str:
    """What all spellings of a name share: "polynorm" for poly_norm, PolyNorm and Poly-Norm, and "relu2" for ReLU²."""
    letters = unicodedata.normalize("NFKC", name).lower().replace("β", "beta")
    return re.sub(r"[ _-]", "", letters)


def spelt_as(name: str, known: Collection[str]) -> str:
    """The one known name that differs from `name` in spelling alone. If there is none, or several, it is `name`."""
    matches = {other for other in known if folded(other) == folded(name)}
    return matches.pop() if len(matches) == 1 else name


def is_formula(text: str) -> bool:
    """Whether the text is an expression, as "x * sigmoid(x)" is, and neither a file nor a name with options."""
    if ".py" in text or _WORD.fullmatch(text):
        return False
    has_variable = _VARIABLE.search(_OPTIONS.sub("", text)) or _CALL_ON_VARIABLE.search(text)
    has_operator = _OPERATOR.search(_PARENTHESES.sub("", text).partition("(")[0])
    return bool(has_variable or has_operator)


def formula_problem(text: str) -> Problem:
    """What a user is told who has typed a formula in the place of a name."""
    hint = "write it as a Python function `def f(x)` in a file, say mine.py, and name it mine.py:f"
    return Problem(f"'{text}' is a formula, not an activation's name", hint=hint)
