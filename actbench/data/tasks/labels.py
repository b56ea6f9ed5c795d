"""Interprets the label column of a table: classes, as words or numbers, or a score."""

import math
import re
import unicodedata
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from statistics import fmean, pstdev

from actbench.config.table import LabelKind
from actbench.errors import BadInput, Problem, unknown_name_hint

NUMBER = re.compile(r"[+-]?(\d+[.,]?\d*|[.,]\d+)(e[+-]?\d+)?", re.IGNORECASE)
THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2},\d{3}")  # or a decimal comma with three digits
WHOLE_AS_FLOAT = re.compile(r"([+-]?\d+)\.0")  # pandas writes 1 as 1.0 if the column has missing values
MISSING = ("", "nan", "n/a", "#n/a", "<na>", "na", "null")  # as pandas, R, spreadsheets and databases write it
NO_LABEL = ("-1", "-100", "-")  # in the hub's data sets, in PyTorch's losses, and in SNLI
SCORE_COLUMNS = ("score", "similarity", "similarityscore", "relatedness", "relatednessscore")
FEW_CLASSES = 20  # more classes than this are suspicious if most of them have a single row

Cell = tuple[str, str]  # a label's raw text, and its location in the file


def parse_number(text: str) -> float | None:
    """Parses a finite number, or returns None. Accepts spreadsheet formats such as 0,75 and 7.5E-01."""
    text = text.strip().replace("\N{MINUS SIGN}", "-")
    if not NUMBER.fullmatch(text):
        return None
    number = float(text.replace(",", "."))
    return number if math.isfinite(number) else None


@dataclass(frozen=True)
class Labels:
    """The names of the classes, in the order of their indices; empty for a score.

    The regression target is (score - mean) / sd, so that the unit of a score does not matter.
    """

    classes: tuple[str, ...] = ()
    mean: float = 0.0
    sd: float = 1.0

    def target(self, cell: Cell) -> float:
        """Returns a label's class index, or its standardised score. Raises BadInput for an invalid label."""
        text, where = cell
        if not self.classes:
            return (_score(cell) - self.mean) / self.sd
        if _key(text) not in self._indices:
            message = f"the training rows have no label '{text}'"
            raise BadInput(Problem(message, where, hint=unknown_name_hint(text, self.classes)))
        return float(self._indices[_key(text)])

    def written(self, prediction: float) -> str:
        """Formats a prediction as a class name, or as a score on the table's original scale."""
        return self.classes[int(prediction)] if self.classes else f"{self.mean + self.sd * prediction:.7g}"

    @cached_property
    def _indices(self) -> dict[str, int]:
        return {_key(name): index for index, name in enumerate(self.classes)}


def find_labels(cells: Sequence[Cell], column: str, kind: LabelKind | None) -> Labels:
    """Returns the classes of a label column, or the mean and standard deviation of its scores.

    Without a `kind`, words and integers are classes, and other numbers are scores. Numbers in a column with a name like
    "score" are scores too. Raises BadInput if the kind is ambiguous, or if all labels are the same.
    """
    _check_varied([_key(text) for text, _ in cells], cells[0])
    if (kind or _infer_kind(cells, column)) == "classes":
        return Labels(_class_names(cells))
    with_comma = [cell for cell in cells if "," in cell[0]]
    if with_comma and all(THOUSANDS.fullmatch(text) for text, _ in with_comma):
        text, where = with_comma[0]
        hint = f"write {text.replace(',', '')} or {text.replace(',', '.')}"
        raise BadInput(Problem(f"the comma in '{text}' may mark thousands or decimals", where, hint=hint))
    scores = [_score(cell) for cell in cells]
    _check_varied(scores, cells[0])
    return Labels((), fmean(scores), pstdev(scores))


def _check_varied(values: Sequence[str | float], first: Cell) -> None:
    if len(set(values)) < 2:
        text, where = first
        raise BadInput(Problem(f"every row has the label '{text}': there is nothing to learn", where))


def check_placeholders(cells: Sequence[Cell]) -> None:
    """Raises BadInput if the only signed label is a common placeholder for no label, like -1 among 0, 1 and 2."""
    by_key = {_key(cell[0]): cell for cell in reversed(cells)}  # the first cell of each label
    signed = [key for key in by_key if key.startswith(("-", "+"))]
    if len(signed) == 1 and signed[0] in NO_LABEL and set(by_key) != {"-1", "1"}:
        text, where = by_key[signed[0]]
        hint = "remove those rows; if it is a label, give --kind classes or --kind score"
        raise BadInput(Problem(f"the label '{text}' may mean that the row has no label", where, hint=hint))


def _infer_kind(cells: Sequence[Cell], column: str) -> LabelKind:
    """Infers whether the labels are classes or scores.

    Raises BadInput if that is ambiguous, or if the labels suggest missing values, typos or the wrong column.
    """
    parsed = {cell: parse_number(cell[0]) for cell in cells}
    words = [cell for cell, number in parsed.items() if number is None]
    numbers = {cell: number for cell, number in parsed.items() if number is not None}
    for text, where in words:
        if text.casefold() in MISSING:
            hint = "remove the row; if that is a class, give --kind classes"
            raise BadInput(Problem(f"the label '{text}' looks like a missing value", where, hint=hint))
    if words and numbers:
        text, where = words[0]
        hint = "correct it; if they all are classes, give --kind classes"
        raise BadInput(Problem(f"the label '{text}' is not a number, but others are", where, hint=hint))
    fractions = [cell for cell, number in numbers.items() if not number.is_integer()]
    if column in SCORE_COLUMNS and (fractions or len(set(numbers.values())) > 2):
        return "score"
    if any("," not in text for text, _ in fractions):
        return "score"
    if fractions:
        text, where = fractions[0]
        hint = "give --kind score, or --kind classes to make each combination a class"
        raise BadInput(Problem(f"the label '{text}' may be one number or several labels", where, hint=hint))
    counts = Counter(_key(text) for text, _ in cells)
    n_single = sum(count == 1 for count in counts.values())
    if len(counts) > FEW_CLASSES and 2 * n_single > len(counts):
        message = f"the labels would be {len(counts):,} classes, most of them with one row"
        hint = "name another column with --label, or give --kind score or --kind classes"
        raise BadInput(Problem(message, cells[0][1], hint=hint))
    for text, where in cells:
        if counts[_key(text)] == 1:
            hint = "correct it if it is misspelt; if it is a class, give --kind classes"
            raise BadInput(Problem(f"only one row has the label '{text}'", where, hint=hint))
    return "classes"


def _class_names(cells: Sequence[Cell]) -> tuple[str, ...]:
    """Returns each class in its most frequent spelling: numbers in ascending order, then words alphabetically."""
    spellings: dict[str, Counter[str]] = defaultdict(Counter)
    for text, _ in cells:
        spellings[_key(text)][_without_point_zero(text)] += 1
    names = []
    for key in sorted(spellings, key=_rank):
        counts = spellings[key]
        names.append(max(sorted(counts), key=counts.__getitem__))  # ties are broken alphabetically
    return tuple(names)


def _rank(key: str) -> tuple[float, str]:
    number = parse_number(key)
    return (math.inf if number is None else number, key)


def _key(text: str) -> str:
    """Returns a label's canonical form, which is the same for 1 and 1.0, or for "Yes", "yes" and "yes.".

    Other spellings of a number stay separate classes, because they may be codes such as 1.1 and 1.10, or 01 and 001.
    """
    text = unicodedata.normalize("NFKC", text)  # an accent may be a character of its own
    if parse_number(text) is not None:
        return _without_point_zero(text.replace("\N{MINUS SIGN}", "-"))
    return " ".join(text.casefold().split()).removesuffix(".")


def _without_point_zero(text: str) -> str:
    return text.removesuffix(".0") if WHOLE_AS_FLOAT.fullmatch(text) else text


def _score(cell: Cell) -> float:
    text, where = cell
    number = parse_number(text)
    if number is None:
        raise BadInput(Problem(f"the score '{text}' is not a number", where))
    return number
