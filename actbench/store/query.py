"""Filters runs with `--where 'activation=raf and (val_loss<4 or not model.n_layers>=12)'`, and sorts them.

Python's parser is used only for the `and`, `or`, `not` and parentheses that join the conditions; nothing is evaluated
as Python. A value is a number, a bare word or quoted text. If a run lacks a key, its value is `null`.
"""

import ast
import json
import operator
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, TypeGuard, get_args

from actbench.errors import BadInput, Problem, did_you_mean, unknown_name_hint
from actbench.store.index import ALIASES, COLUMNS, MISSING, IndexRow, flat
from actbench.store.run import Status
from actbench.store.schema import Kind

OPERATORS = {
    "=": operator.eq, "==": operator.eq, "!=": operator.ne,
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?")
BARE_WORD = r"[^\s()'\"=<>~!]+"
CONDITION = re.compile(rf"""({BARE_WORD})\s*(!=|<=|>=|==|[=<>~])\s*('[^']*'|"[^"]*"|{BARE_WORD})""")
ALLOWED_VALUES = {"status": get_args(Status), "kind": get_args(Kind)}  # the only values of these keys
TRUTH = {"true": "true", "yes": "true", "false": "false", "no": "false"}
NAME_KEYS = ("activation", "model.activation.name", "model.activation.inner")  # their values name activations
EQUALITY = ("=", "==", "!=")
HINT = f"as in 'activation=raf and loss<4'; operators: {' '.join(OPERATORS)} ~"


@dataclass(frozen=True)
class Condition:
    """One comparison as typed: a key, an operator and a value. The operator ~ means "contains"."""

    key: str
    op: str
    raw_value: str

    @cached_property
    def text(self) -> str | None:
        """The value without quotes; None for null."""
        if self.raw_value == "null":
            return None
        is_quoted = self.raw_value[0] in "'\""
        return self.raw_value[1:-1] if is_quoted else self.raw_value

    @cached_property
    def number(self) -> float | None:
        return float(self.raw_value) if NUMBER.fullmatch(self.raw_value) else None

    def matches(self, value: object) -> bool:
        """Whether a run's value satisfies the condition. A missing value equals only null and is unordered."""
        if value is None or self.text is None:
            are_both_null = value is None and self.text is None
            return self.op in EQUALITY and self._holds(is_equal=are_both_null)
        if self.op == "~":
            return self.text in as_text(value)
        if self.op in EQUALITY and isinstance(value, str):
            # A date matches any time on that day, and a user's activation matches its name without the file.
            short = value[: len(self.text)] if self.key == "created" else without_file(value)
            return self._holds(is_equal=self.text in (value, short))
        operation = OPERATORS[self.op]
        if is_number(value):
            if self.number is None:
                return self.op == "!="  # a number never equals text
            return bool(operation(value, self.number))
        text = TRUTH.get(self.text.lower(), self.text) if isinstance(value, bool) else self.text
        return bool(operation(as_text(value), text))

    def _holds(self, *, is_equal: bool) -> bool:
        return not is_equal if self.op == "!=" else is_equal

    def rows(self, table: Sequence[IndexRow]) -> set[int]:
        """The indices of the matching runs. Raises BadInput for a value that the key cannot have."""
        values = [record.value(self.key) for record in table]
        if self.op != "~" and self.text is not None:
            self._check(self.text, [value for value in values if value is not None])
        condition = self._as_spelt_in({value for value in values if isinstance(value, str)})
        return {i for i, value in enumerate(values) if condition.matches(value)}

    def _as_spelt_in(self, values: set[str]) -> Condition:
        """Returns the condition with its activation name spelt as in the runs, unless a run has the typed spelling."""
        if self.key not in NAME_KEYS or self.text is None or self.text in map(without_file, values):
            return self
        from actbench.activations.spelling import canonical_name  # slow to import, and most listings do not need it

        name = canonical_name(self.text, values)
        return self if name == self.text else replace(self, raw_value=f"'{name}'")

    def _check(self, text: str, values: Sequence[Any]) -> None:
        """Raises BadInput for a value that the key cannot have.

        With !=, such a value would select every run, which is dangerous for `runs rm`.
        """
        key = self.key
        types = set(map(type, values))
        if types and types <= {int, float} and self.number is None:
            example = text if NUMBER.fullmatch(text) else "4"
            hint = f"as in {key}{self.op}{example}, without quotes"
            raise BadInput(Problem(f"'{key}' holds numbers, but '{text}' is not a number", "--where", hint=hint))
        if types == {dict} and not text.startswith("{"):
            hint = unknown_name_hint("", {f"{key}.{name}" for value in values for name in value})
            raise BadInput(Problem(f"'{key}' is a section: compare one of its keys", "--where", hint=hint))
        if key in ("activation", "model.activation.name") and text.endswith(")"):
            hint = "as in 'activation=poly_norm and model.activation.order=2'"
            raise BadInput(Problem("filter on an activation's options with separate keys", "--where", hint=hint))
        if self.op != "!=":
            return
        never = f"'{key}' is never '{text}'"
        # A run stores the user's file as activation-HASH.py, so the original path never matches.
        is_original_path = without_file(text) != text and not text.startswith("activation-")
        if is_original_path and text not in values:
            raise BadInput(Problem(never, "--where", hint=f"the name alone: {without_file(text)}"))
        if types == {bool}:
            if text.lower() not in TRUTH:
                raise BadInput(Problem(never, "--where", hint=unknown_name_hint(text, TRUTH)))
        elif key in ALLOWED_VALUES and text not in ALLOWED_VALUES[key]:
            raise BadInput(Problem(never, "--where", hint=unknown_name_hint(text, ALLOWED_VALUES[key])))


def matching(table: Sequence[IndexRow], expression: str) -> list[IndexRow]:
    """The runs that match, in their order.

    Raises BadInput for a malformed expression, a key that no run has, or a value that its key cannot have.
    """
    logic, conditions = _split(expression)

    def rows(node: ast.expr) -> set[int]:
        match node:
            case ast.BoolOp(ast.And(), operands):
                return set.intersection(*map(rows, operands))
            case ast.BoolOp(ast.Or(), operands):
                return set.union(*map(rows, operands))
            case ast.UnaryOp(ast.Not(), operand):
                return set(range(len(table))) - rows(operand)
            case ast.Name(name):
                return conditions[name].rows(table)
        raise SyntaxError("invalid syntax")

    try:
        tree = ast.parse(logic, mode="eval")
        check_keys([(condition.key, "--where") for condition in conditions.values()], table)
        return [table[i] for i in sorted(rows(tree.body))]
    except SyntaxError as error:
        raise BadInput(Problem(f"cannot be read: {error.msg}", f"--where {expression}", hint=HINT)) from None
    except RecursionError, MemoryError:
        raise BadInput(Problem("nested too deeply", "--where")) from None


def _split(expression: str) -> tuple[str, dict[str, Condition]]:
    """Returns the expression with a name in place of each condition, as in "c0 and not c1", and the conditions."""
    parts = CONDITION.split(expression)  # text, key, operator, value, text, ...
    conditions = {f"c{i // 4}": Condition(*parts[i : i + 3]) for i in range(1, len(parts), 4)}
    between = [text.lower() for text in parts[::4]]
    for word in re.findall(r"[^\s()]+", " ".join(between)):
        if word not in ("and", "or", "not"):
            hint = did_you_mean(word, ["and", "or", "not"]) or HINT
            raise BadInput(Problem(f"'{word}' is not a comparison", "--where", hint=hint))
    logic = " ".join(f"{text} {name}" for text, name in zip(between, [*conditions, ""], strict=True))
    return " ".join(logic.split()), conditions


def suggestion(table: Sequence[IndexRow], expression: str) -> str:
    """A hint for an expression that matches no run: the existing value closest to an unknown one, or ""."""
    _, conditions = _split(expression)
    for condition in conditions.values():
        values = [record.value(condition.key) for record in table]
        words = {without_file(value) for value in values if isinstance(value, str)}
        if condition.op in ("=", "==") and condition.text and condition.text not in words:
            hint = did_you_mean(without_file(condition.text), sorted(words))
            if hint:
                return hint
    return ""


def ordered(table: Sequence[IndexRow], key: str, *, descending: bool = False) -> list[IndexRow]:
    """Stable sort by a key's value, numbers before text; runs without the key come last in either direction."""
    check_keys([(key, "--sort")], table)

    def rank(record: IndexRow) -> tuple[int, float | str]:
        value = record.value(key)
        return (0, value) if is_number(value) else (1, as_text(value))

    with_value = [record for record in table if record.value(key) is not None]
    without_value = [record for record in table if record.value(key) is None]
    return sorted(with_value, key=rank, reverse=descending) + without_value


def check_keys(keys: Iterable[tuple[str, str]], table: Sequence[IndexRow]) -> None:
    """Raises BadInput, with a suggestion, for each key that is neither a column nor in any run.

    `keys` pairs each key with the command-line option that it came from. If there are no runs, every key is accepted.
    """
    problems = []
    for key, option in keys:
        if not table or key in COLUMNS or key in ALIASES:
            continue
        if all(record.value(key, MISSING) is MISSING for record in table):
            columns = f"columns: {', '.join(COLUMNS)}; or a key of the recipe or the results"
            hint = did_you_mean(key, _all_keys(table)) or columns
            problems.append(Problem(f"no run has a key '{key}'", option, hint=hint))
    if problems:
        raise BadInput(problems)


def _all_keys(table: Sequence[IndexRow]) -> list[str]:
    keys = [*COLUMNS, *ALIASES]
    for record in table:
        for part in (record.recipe, record.results):
            keys += [key for key, _ in flat(part)]
    return list(dict.fromkeys(keys))


def without_file(value: str) -> str:
    """Shortens a user's activation `activation-1f2e3d4c.py:mine` to `mine`; other values are unchanged."""
    return value.rpartition(".py:")[2]


def is_number(value: object) -> TypeGuard[float]:
    return isinstance(value, float | int) and not isinstance(value, bool)


def as_text(value: Any) -> str:
    """A value as it is typed: `true`, `4096`, `raf`, `[0.9, 0.98]`."""
    return value if isinstance(value, str) else json.dumps(value)
