"""Recognises what a user meant by an unknown activation name: another spelling of a known name, or a formula."""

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


@functools.lru_cache  # called for every layer of every run of a study
def folded(name: str) -> str:
    """Normalises a name's spelling: "polynorm" for poly_norm, PolyNorm and Poly-Norm, and "relu2" for ReLU²."""
    letters = unicodedata.normalize("NFKC", name).lower().replace("β", "beta")
    return re.sub(r"[ _-]", "", letters)


def canonical_name(name: str, known: Collection[str]) -> str:
    """Returns the known name that differs from `name` only in spelling, or `name` if there is not exactly one."""
    matches = {other for other in known if folded(other) == folded(name)}
    return matches.pop() if len(matches) == 1 else name


def is_formula(text: str) -> bool:
    """Whether the text is an expression such as "x * sigmoid(x)", rather than a file or a name with options."""
    if ".py" in text or _WORD.fullmatch(text):
        return False
    has_variable = _VARIABLE.search(_OPTIONS.sub("", text)) or _CALL_ON_VARIABLE.search(text)
    has_operator = _OPERATOR.search(_PARENTHESES.sub("", text).partition("(")[0])
    return bool(has_variable or has_operator)


def formula_problem(text: str) -> Problem:
    hint = "write it as a Python function `def f(x)` in a file, say mine.py, and name it mine.py:f"
    return Problem(f"'{text}' is a formula, not an activation's name", hint=hint)
