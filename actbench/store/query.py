"""Filters runs with `--where 'activation=raf and (val_loss<4 or not model.n_layers>=12)'`, and sorts them.

Python's parser reads how `and`, `or`, `not` and parentheses join the comparisons; nothing is evaluated as Python. A
value is a number, a word or text in quotes; a run without the key has `null`.
"""

import ast
import json
import operator
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, get_args

from actbench.errors import BadInput, Problem, did_you_mean, nearest
from actbench.store.index import ALIASES, COLUMNS, MISSING, Record, flat
from actbench.store.run import Status
from actbench.store.schema import RECORDS

OPERATORS = {
    "=": operator.eq, "==": operator.eq, "!=": operator.ne,
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?")
WORD = r"[^\s()'\"=<>~!]+"
COMPARISON = re.compile(rf"""({WORD})\s*(!=|<=|>=|==|[=<>~])\s*('[^']*'|"[^"]*"|{WORD})""")
WORDS = {"status": get_args(Status), "kind": tuple(RECORDS)}  # the only values of these keys
TRUTH = {"true": "true", "yes": "true", "false": "false", "no": "false"}
HINT = f"as in 'activation=raf and loss<4'; operators: {' '.join(OPERATORS)} ~"


@dataclass(frozen=True)
class Comparison:
    """A key, an operator and a value as they are typed; ~ is "contains"."""

    key: str
    sign: str
    typed: str

    @cached_property
    def text(self) -> str | None:
        """The value without quotes; None for null."""
        return self.typed[1:-1] if self.typed[0] in "'\"" else None if self.typed == "null" else self.typed

    @cached_property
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
            short = value[: len(self.text)] if self.key == "created" else in_file(value)  # a day equals all its times
            return (self.text in (value, short)) != (self.sign == "!=")
        text = TRUTH.get(self.text.lower(), self.text) if isinstance(value, bool) else self.text
        pair = (value, self.number) if is_number(value) else (as_text(value), text)
        return self.sign == "!=" if pair[1] is None else bool(OPERATORS[self.sign](*pair))

    def rows(self, table: Sequence[Record]) -> set[int]:
        """The indices of the matching runs. Raises BadInput for a value that the key cannot have."""
        values = [record.value(self.key) for record in table]
        if self.sign != "~" and self.text is not None:
            self._check(self.text, [value for value in values if value is not None])
        return {i for i, value in enumerate(values) if self.matches(value)}

    def _check(self, text: str, values: Sequence[Any]) -> None:
        """With !=, such a value would select every run, also for `runs rm`."""
        key, types = self.key, set(map(type, values))
        if types and types <= {int, float} and self.number is None:
            hint = f"as in {key}{self.sign}{text if NUMBER.fullmatch(text) else 4}, without quotes"
            raise BadInput(Problem(f"'{key}' holds numbers, but '{text}' is not a number", "--where", hint=hint))
        if types == {dict} and not text.startswith("{"):
            hint = nearest("", {f"{key}.{name}" for value in values for name in value})
            raise BadInput(Problem(f"'{key}' is a section: compare one of its keys", "--where", hint=hint))
        if self.sign == "!=" and text not in values and in_file(text) != text and not text.startswith("activation-"):
            raise BadInput(Problem(f"'{key}' is never '{text}'", "--where", hint=f"the name alone: {in_file(text)}"))
        known, word = (TRUTH, text.lower()) if types == {bool} else (WORDS.get(key), text)
        if known and word not in known and self.sign == "!=":
            raise BadInput(Problem(f"'{key}' is never '{text}'", "--where", hint=nearest(text, known)))


def matching(table: Sequence[Record], expression: str) -> list[Record]:
    """The runs that match, in their order.

    Raises BadInput for a malformed expression, a key that no run has, or a value that its key cannot have.
    """
    logic, comparisons = _split(expression)

    def rows(node: ast.expr) -> set[int]:
        match node:
            case ast.BoolOp(ast.And(), operands):
                return set.intersection(*map(rows, operands))
            case ast.BoolOp(ast.Or(), operands):
                return set.union(*map(rows, operands))
            case ast.UnaryOp(ast.Not(), operand):
                return set(range(len(table))) - rows(operand)
            case ast.Name(name):
                return comparisons[name].rows(table)
        raise SyntaxError("invalid syntax")

    try:
        tree = ast.parse(logic, mode="eval")
        check_keys([(comparison.key, "--where") for comparison in comparisons.values()], table)
        return [table[i] for i in sorted(rows(tree.body))]
    except SyntaxError as error:
        raise BadInput(Problem(f"cannot be read: {error.msg}", f"--where {expression}", hint=HINT)) from None
    except (RecursionError, MemoryError):
        raise BadInput(Problem("nested too deeply", "--where")) from None


def _split(expression: str) -> tuple[str, dict[str, Comparison]]:
    """Returns the expression with a name in place of each comparison, as in "c0 and not c1", and the comparisons."""
    parts = COMPARISON.split(expression)  # text, key, operator, value, text, ...
    comparisons = {f"c{i // 4}": Comparison(*parts[i : i + 3]) for i in range(1, len(parts), 4)}
    between = [text.lower() for text in parts[::4]]
    for word in re.findall(r"[^\s()]+", " ".join(between)):
        if word not in ("and", "or", "not"):
            hint = did_you_mean(word, ["and", "or", "not"]) or HINT
            raise BadInput(Problem(f"'{word}' is not a comparison", "--where", hint=hint))
    logic = " ".join(f"{text} {name}" for text, name in zip(between, [*comparisons, ""], strict=True))
    return " ".join(logic.split()), comparisons


def suggestion(table: Sequence[Record], expression: str) -> str:
    """A hint for an expression that matches no run: the existing value closest to an unknown one, or ""."""
    for comparison in _split(expression)[1].values():
        words = {in_file(value) for record in table if isinstance(value := record.value(comparison.key), str)}
        wrong = comparison.text if comparison.sign in ("=", "==") and comparison.text not in words else None
        if wrong and (hint := did_you_mean(in_file(wrong), sorted(words))):
            return hint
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
            known = [*names, *(name for record in table for name, _ in (*flat(record.recipe), *flat(record.results)))]
            columns = f"columns: {', '.join(COLUMNS)}; or a key of the recipe or the results"
            hint = did_you_mean(key, dict.fromkeys(known)) or columns
            problems.append(Problem(f"no run has a key '{key}'", where, hint=hint))
    if problems:
        raise BadInput(problems)


def in_file(value: str) -> str:
    """Shortens a user's activation `activation-1f2e3d4c.py:mine` to `mine`; other values are unchanged."""
    return value.rpartition(".py:")[2]


def is_number(value: Any) -> bool:
    """Whether the value is a number; booleans count as text."""
    return isinstance(value, float | int) and not isinstance(value, bool)


def as_text(value: Any) -> str:
    """A value as it is typed: `true`, `4096`, `raf`, `[0.9, 0.98]`."""
    return value if isinstance(value, str) else json.dumps(value)
