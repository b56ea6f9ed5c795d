"""Reads a log as a stream of entries, whether it is text, JSON, a table or TensorBoard's events.

An *entry* holds the named numbers of one line, row, JSON object or step. A *mark* is a word that qualifies an entry's
numbers, such as "val" or "best". It comes from a `split` field, an enclosing JSON key or a folder name.
"""

import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby
from pathlib import Path

from actbench.data.file_formats import read_rows, two_columns
from actbench.errors import BadInput, Problem
from actbench.files import open_bytes, open_text
from actbench.verdict.names import (
    SPLITS,
    STEPS,
    canonical,
    first_of,
    in_split,
    is_aggregate_row,
    is_held_out,
    under,
    words_of,
)
from actbench.verdict.runs import Entry, parse_count, parse_number
from actbench.verdict.text import NUMBER, text_entries

SPLIT_KEYS = ("split", "mode", "phase", "stage", "event", "type")  # keys whose value may name a split
AMBIGUOUS = re.compile(r"[-\N{MINUS SIGN}]?[1-9]\d{0,2}[.,]\d{3}")  # 1,012 is 1012 in English and 1.012 in German


def read_entries(path: Path) -> Iterator[Entry]:
    """Yields a log's entries. Raises BadInput for a file that cannot be read."""
    readers = {"json": _json_entries, "jsonl": _json_entries, "table": _table_entries, "events": _event_entries}
    return readers.get(format_of(path), text_entries)(path)


def format_of(path: Path) -> str:
    """Returns the log's format, judging by its suffixes and ignoring compression."""
    suffixes = {suffix.lower() for suffix in path.suffixes}
    if suffixes & {".json", ".jsonl"}:
        # separate formats, so that best.json is not taken for a continuation of log.jsonl
        return "jsonl" if ".jsonl" in suffixes else "json"
    if suffixes & {".csv", ".tsv"}:
        return "table"
    return "events" if ".tfevents" in suffixes else "text"


def read_cells(path: Path) -> Iterator[tuple[str, list[tuple[str, str]]]]:
    """Yields each row's location, and its (heading, cell) pairs. Headings may repeat.

    Raises BadInput for a row with too many or too few cells.
    """
    for row in read_rows(path, titled=True):
        if row.fault:
            raise BadInput(Problem(row.fault, row.where, hint="the header must name every row's columns"))
        cells = [*row.items(), *row.repeated.items()]
        yield row.where, [(heading, "" if value is None else str(value).strip()) for heading, value in cells]


def ambiguous_number(cell: str, where: str) -> BadInput:
    """The error for a cell such as 1,012 whose column does not show what the separator means."""
    whole, decimal = re.sub("[.,]", "", cell), cell.replace(",", ".")
    hint = f"write {whole} without a separator, or {decimal}0 with a fourth decimal"
    return BadInput(Problem(f"the separator in '{cell}' may mark thousands or decimals", where, hint=hint))


def _entry(numbers: dict[str, float], where: object, marks: Iterable[str]) -> Entry:
    """Builds an entry with its step under the key "step".

    If one of the `marks` names a split, each number is also stored under a name with that split as its prefix.
    """
    if step := first_of(STEPS, numbers):
        numbers["step"] = numbers[step]
    for mark in map(str.lower, marks):
        numbers = {under(mark, name): value for name, value in numbers.items()}
        if split := SPLITS.get(mark):
            numbers = {in_split(name, split): value for name, value in numbers.items()} | numbers
    return Entry(numbers, str(where))


def _table_entries(path: Path) -> Iterator[Entry]:
    """Yields an entry per row. Lightning's metrics.csv has a row per step, with empty cells for unmeasured values."""
    for where, row in read_cells(path):
        cells = {canonical(heading): cell for heading, cell in row}
        if is_aggregate_row(cells.get("seed", ""), ""):
            continue
        numbers: dict[str, float] = {}
        for heading, cell in row:
            name = canonical(heading)
            parse = parse_count if name in STEPS else parse_number
            try:
                number = parse(cell, where)
            except BadInput:  # a column of text
                continue
            if number is None:
                continue
            if is_held_out(name) and name in numbers and numbers[name] != number:
                raise two_columns(name, where)
            if "," in cell and AMBIGUOUS.fullmatch(cell) and words_of(name) & {"ppl", "perplexity"}:
                raise ambiguous_number(cell, where)
            numbers[name] = number
        yield _entry(numbers, where, [cells.get(key, "") for key in SPLIT_KEYS])


def _json_entries(path: Path) -> Iterator[Entry]:
    """Yields the entries of a JSON file, or of each line that is JSON. A killed run may leave half a line."""
    with open_text(path) as file:
        whole = file.read() if format_of(path) == "json" else ""
        try:
            yield from _entries_in(json.loads(whole), path)
        except ValueError:
            for line in whole.splitlines() or file:
                with suppress(ValueError):
                    yield from _entries_in(json.loads(line), path)


def _entries_in(data: object, path: Path, parent: str = "") -> Iterator[Entry]:
    """Yields an entry for each sequence of plain values in an object. Its step holds for all, wherever it stands."""
    if isinstance(data, list):
        for item in data:
            yield from _entries_in(item, path)
    elif isinstance(data, dict):
        steps = {name: number for name, number in _numbers(data.items()).items() if name in STEPS}
        for is_nested, items in groupby(data.items(), lambda item: isinstance(item[1], dict | list)):
            if is_nested:
                for key, value in items:
                    yield from _entries_in(value, path, key)
            elif numbers := _numbers(items):
                yield _entry(numbers | steps, path, [parent, *(str(data.get(key)) for key in SPLIT_KEYS)])


def _numbers(items: Iterable[tuple[str, object]]) -> dict[str, float]:
    texts = {canonical(key): str(value) for key, value in items if isinstance(value, int | float | str)}
    return {name: float(text) for name, text in texts.items() if re.fullmatch(NUMBER, text, re.IGNORECASE)}


def _event_entries(path: Path) -> Iterator[Entry]:
    """Yields the scalars of each step. PyTorch writes them as floats, and TensorFlow as tensors without a shape."""
    try:
        from tensorboard.backend.event_processing.event_file_loader import LegacyEventFileLoader
        from tensorboard.util.tensor_util import make_ndarray
    except ImportError:
        message = "reading TensorBoard event files needs the tensorboard package, which is not installed"
        hint = "install actbench with its extra [tensorboard], or: pip install tensorboard"
        raise BadInput(Problem(message, str(path), hint=hint)) from None
    with open_bytes(path):  # raises a clear error if the file cannot be read
        pass
    marks = [canonical(path.parent.name).removeprefix("loss_")]  # Keras and add_scalars have a folder for each split
    numbers: dict[str, float] = {}
    for event in LegacyEventFileLoader(str(path)).Load():
        for scalar in event.summary.value:
            if scalar.HasField("simple_value"):
                value = scalar.simple_value
            elif scalar.HasField("tensor") and not scalar.tensor.tensor_shape.dim and not scalar.tensor.string_val:
                value = float(make_ndarray(scalar.tensor))
            else:
                continue
            if numbers and numbers["step"] != event.step:
                yield _entry(numbers, path, marks)
                numbers = {}
            name = canonical(scalar.tag).replace("train_train_", "train_")  # the Trainer's train/train_runtime
            numbers |= {name: value, "step": event.step}
    if not numbers:
        raise BadInput(Problem("TensorBoard finds no scalars in it", str(path)))
    yield _entry(numbers, path, marks)
