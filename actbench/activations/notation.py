"""Parses the notation NAME(option=...), in which a user names an activation together with its options.

Only user input is parsed this way. A run or a checkpoint stores the name and the options separately, and the name alone
decides whether its code may be executed.
"""

import ast
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from actbench.activations.registry import available, refuse_formula, registered_name
from actbench.activations.spelling import canonical_name
from actbench.errors import BadInput, Problem

RESERVED = ("matched_scale", "name")  # a recipe has these keys beside the options
WITH_INNER = ("glu", "polycom")  # their option `inner` names another activation
WITH_INIT = ("raf", "rbf")  # their option `init` may name another activation
# With default options, each of these built-in activations equals torch's class of the same name.
ALSO_IN_TORCH = ("elu", "gelu", "mish", "relu", "selu", "sigmoid", "silu", "softplus", "tanh")
YAML_WORDS = {"true": True, "false": False, "null": None}  # how recipes and the manual spell these values


def split_activations(text: str) -> tuple[str, ...]:
    """Splits "gelu,raf(degrees=[3, 2])" at the commas outside parentheses."""
    names = [""]
    for character in text:
        if character == "," and names[-1].count("(") == names[-1].count(")"):
            names.append("")
        else:
            names[-1] += character
    return tuple(name.strip() for name in names)


def name_and_options(text: str, others: Mapping[str, Any] | None = None) -> tuple[str, dict[str, Any]]:
    """Parses "raf(degrees=[3, 2])" or "mine.py:MyAct" into a name and options, and merges `others` into the options.

    The name is returned in its registered spelling: "raf" for "RAF". The options of an inner activation, as in
    "glu(inner='raf(degrees=[3, 2])')", become the option `inner_options`.

    Raises BadInput if the text is a formula, if the parentheses hold anything but options with literal values, or if an
    option is also in `others`.
    """
    name, options = outer_name_and_options(text, others)
    inner, given_inner_options = options.get("inner"), options.get("inner_options") or {}
    if name in WITH_INNER and isinstance(inner, str) and isinstance(given_inner_options, Mapping):
        options["inner"], inner_options = name_and_options(inner, given_inner_options)
        if inner_options:
            options["inner_options"] = inner_options
    if name in WITH_INIT and isinstance(options.get("init"), str):
        options["init"] = registered_name(options["init"])
    return name, options


def with_registered_name(text: str) -> str:
    """Rewrites the name in its registered spelling: "RAF(degrees=[3, 2])" becomes "raf(degrees=[3, 2])"."""
    name = text.partition("(")[0].rstrip()
    return registered_name(name) + text.removeprefix(name)


def prefer_built_in(name: str, options: Mapping[str, Any]) -> str:
    """Maps "GELU" to "gelu", so that both give the same run. With options, "GELU" still means torch's class."""
    if options or name in available():
        return name
    return canonical_name(name, ALSO_IN_TORCH)


def outer_name_and_options(text: str, others: Mapping[str, Any] | None) -> tuple[str, dict[str, Any]]:
    """Like `name_and_options`, but does not parse string-valued options, because they may come from a stored run."""
    refuse_formula(text)
    name, options = _parse(text)
    others = others or {}
    for key in options:
        if key in RESERVED:
            raise BadInput(Problem(f"'{key}' is not an option of an activation", text))
        if key in others:
            raise BadInput(Problem(f"'{key}' is given twice", text, hint="leave one out"))
    return registered_name(name), {**options, **others}


def _parse(text: str) -> tuple[str, dict[str, Any]]:
    # A path may have parentheses too, as "mine (1).py:MyAct" has.
    if "(" not in text or re.search(r"\.py:[\w.-]+$", text):
        return text, {}
    for bracket in re.finditer(r"\(", text):
        with suppress(SyntaxError, ValueError, TypeError):
            return text[: bracket.start()].rstrip(), _keywords(text[bracket.start() :])
    raise BadInput(Problem("options are given as in 'raf(degrees=[3, 2])'", text, hint="strings need quotes"))


def _keywords(arguments: str) -> dict[str, Any]:
    """Parses "(a=1, b=(2, 3))" into the types that a recipe would give: a tuple becomes a list."""
    call = ast.parse(f"f{arguments}", mode="eval").body
    if not isinstance(call, ast.Call) or not isinstance(call.func, ast.Name) or call.args:
        raise ValueError(arguments)
    options = {keyword.arg: _literal(keyword.value) for keyword in call.keywords if keyword.arg}
    if len(options) < len(call.keywords):
        raise ValueError(arguments)
    return dict(json.loads(json.dumps(options)))


def _literal(node: ast.expr) -> Any:
    if isinstance(node, ast.Name) and node.id in YAML_WORDS:
        return YAML_WORDS[node.id]
    return ast.literal_eval(node)
