"""Filters runs with `--where 'activation=raf and (val_loss<4 or not model.n_layers>=12)'`, and sorts them.

Python's parser reads how `and`, `or`, `not` and parentheses join the comparisons; nothing is evaluated as Python. A
value is a number, a word or text in quotes; a run without the key has `null`.
"""

from __future__ import annotations

import ast
import json
import operator
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from actbench.errors import BadInput, Problem, closest
from actbench.store.index import ALIASES, COLUMNS, MISSING, Record, flat

OPERATORS = {
    "=": operator.eq, "==": operator.eq, "!=": operator.ne,
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?")
WORD = r"[^\s()'\"=<>~!]+"
COMPARISON = re.compile(rf"""({WORD})\s*(!=|<=|>=|==|[=<>~])\s*('[^']*'|"[^"]*"|{WORD})""")
HINT = f"as in 'activation=raf and loss<4'; operators: {' '.join(OPERATORS)} ~"

LOGIC = (ast.BoolOp, ast.UnaryOp, ast.Name, ast.boolop, ast.unaryop, ast.expr_context)  # the allowed AST nodes
TOO_DEEP = Problem("nested too deeply", "--where")


@dataclass(frozen=True)
class Comparison:
    """A key, an operator and a value as they are typed; ~ is "contains"."""

    key: str
    sign: str
    typed: str

    @property
    def text(self) -> str | None:
        """The value without quotes; None for null."""
        return self.typed[1:-1] if self.typed[0] in "'\"" else None if self.typed == "null" else self.typed

    @property
    def number(self) -> float | None:
        """The value as a number, if it is one; in quotes it is text."""
        return float(self.typed) if NUMBER.fullmatch(self.typed) else None

    def matches(self, value: Any) -> bool:
        """Whether a run's value satisfies the comparison. A missing value equals only null and is unordered."""
        if value is None or self.text is None:
            return self.sign in ("=", "==", "!=") and (value is self.text) != (self.sign == "!=")
        if self.sign == "~":
            return self.text in as_text(value)
        if self.sign in ("=", "==", "!=") and isinstance(value, str):
            return (self.text in (value, in_file(value))) != (self.sign == "!=")
        pair = (value, self.number) if is_number(value) else (as_text(value), self.text)
        return self.sign == "!=" if pair[1] is None else bool(OPERATORS[self.sign](*pair))


def parse(expression: str) -> tuple[Callable[[Callable[[str], Any]], bool], list[Comparison]]:
    """Returns a predicate, which takes a run's key lookup, and the expression's comparisons. Raises BadInput."""
    parts = COMPARISON.split(expression)  # text, key, operator, value, text, ...
    comparisons = [Comparison(*parts[i : i + 3]) for i in range(1, len(parts), 4)]
    between = [text.lower() for text in parts[::4]]
    for word in re.findall(r"[^\s()]+", " ".join(between)):
        if word not in ("and", "or", "not"):
            hint = _did_you_mean(closest(word, ["and", "or", "not"])) or HINT
            raise BadInput(Problem(f"'{word}' is not a comparison", "--where", hint=hint))
    logic = between[0] + "".join(f" c{i} {text}" for i, text in enumerate(between[1:]))
    try:
        tree = ast.parse(" ".join(logic.split()), mode="eval").body
        if not all(isinstance(node, LOGIC) for node in ast.walk(tree)):
            raise SyntaxError("invalid syntax")
    except SyntaxError as error:
        raise BadInput(Problem(f"cannot be read: {error.msg}", f"--where {expression}", hint=HINT)) from None
    except (RecursionError, MemoryError):
        raise BadInput(TOO_DEEP) from None

    def evaluate(node: ast.AST, value_of: Callable[[str], Any]) -> bool:
        if isinstance(node, ast.BoolOp):
            join = all if isinstance(node.op, ast.And) else any
            return join(evaluate(part, value_of) for part in node.values)
        if isinstance(node, ast.UnaryOp):
            return not evaluate(node.operand, value_of)
        assert isinstance(node, ast.Name)
        comparison = comparisons[int(node.id[1:])]
        return comparison.matches(value_of(comparison.key))

    def condition(value_of: Callable[[str], Any]) -> bool:
        try:
            return evaluate(tree, value_of)
        except RecursionError:
            raise BadInput(TOO_DEEP) from None

    return condition, comparisons


def matching(table: Sequence[Record], expression: str) -> list[Record]:
    """The runs that match, in their order.

    Raises BadInput for a malformed expression, a key that no run has, or a numeric key compared with text.
    """
    condition, comparisons = parse(expression)
    check_keys([(comparison.key, "--where") for comparison in comparisons], table)
    for comparison in comparisons:
        if comparison.sign != "~" and comparison.text is not None and comparison.number is None:
            values = [value for record in table if (value := record.value(comparison.key)) is not None]
            if values and all(map(is_number, values)):
                key, text = comparison.key, comparison.text
                example = text if NUMBER.fullmatch(text) else 4
                hint = f"as in {key}{comparison.sign}{example}, without quotes"
                raise BadInput(Problem(f"'{key}' holds numbers, but '{text}' is not a number", "--where", hint=hint))
    return [record for record in table if condition(record.value)]


def suggestion(table: Sequence[Record], expression: str) -> str:
    """A hint for an expression that matches no run: the existing value closest to an unknown one, or ""."""
    for comparison in parse(expression)[1]:
        words = {in_file(value) for record in table if isinstance(value := record.value(comparison.key), str)}
        wrong = comparison.text if comparison.sign in ("=", "==") and comparison.text not in words else None
        if wrong and (close := closest(in_file(wrong), sorted(words))):
            return _did_you_mean(close)
    return ""


def ordered(table: Sequence[Record], key: str, *, descending: bool = False) -> list[Record]:
    """Stable sort by a key's value, numbers before text; runs without the key come last in either direction."""
    check_keys([(key, "--sort")], table)
    values = [(record.value(key), record) for record in table]
    present = [(value if is_number(value) else as_text(value), record) for value, record in values if value is not None]
    present.sort(key=lambda pair: (isinstance(pair[0], str), pair[0]), reverse=descending)
    return [record for _, record in present] + [record for value, record in values if value is None]


def check_keys(keys: Iterable[tuple[str, str]], table: Sequence[Record]) -> None:
    """Raises BadInput, with a suggestion, for each (key, option) whose key is neither a column nor in any run.

    If there are no runs, every key is accepted.
    """
    names, problems = (*COLUMNS, *ALIASES), []
    for key, where in keys:
        if table and key not in names and all(record.value(key, MISSING) is MISSING for record in table):
            sections = [section for record in table for section in (record.recipe, record.results)]
            close = closest(
                key, dict.fromkeys([*names, *(known for section in sections for known, _ in flat(section))])
            )
            columns = f"columns: {', '.join(COLUMNS)}; or a key of the recipe or the results"
            problems.append(Problem(f"no run has a key '{key}'", where, hint=_did_you_mean(close) or columns))
    if problems:
        raise BadInput(problems)


def _did_you_mean(word: str | None) -> str:
    return f"did you mean '{word}'?" if word else ""


def in_file(value: str) -> str:
    """Shortens a user's activation `activation-1f2e3d4c.py:mine` to `mine`; other values are unchanged."""
    return value.rpartition(".py:")[2]


def is_number(value: Any) -> bool:
    """Whether the value is a number; booleans count as text."""
    return isinstance(value, float | int) and not isinstance(value, bool)


def as_text(value: Any) -> str:
    """A value as it is typed: `true`, `4096`, `raf`, `[0.9, 0.98]`."""
    return value if isinstance(value, str) else json.dumps(value)
