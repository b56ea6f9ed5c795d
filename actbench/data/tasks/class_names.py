"""Reads the names of classes that the library `datasets` stores with their numbers, in Parquet and Arrow files."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from actbench.data.file_formats import Row
from actbench.data.tasks.base import T


def stored_class_names(file: Path) -> dict[str, list[str]]:
    """Returns the names of each `ClassLabel` column's classes by their number. Columns are in lower case."""
    if file.suffix.lower() not in (".parquet", ".arrow"):
        return {}
    import pyarrow
    import pyarrow.parquet

    metadata = None
    with suppress(OSError, pyarrow.ArrowException):  # reading the rows reports a damaged file
        if file.suffix.lower() == ".parquet":
            metadata = pyarrow.parquet.read_schema(file).metadata
        else:
            metadata = pyarrow.ipc.open_stream(file).schema.metadata
    features = json.loads((metadata or {}).get(b"huggingface", "{}")).get("info", {}).get("features", {})
    return {column.lower(): feature["names"] for column, feature in features.items() if "names" in feature}


def with_class_names(parse: Callable[[Row], T], class_names: dict[str, list[str]]) -> Callable[[Row], T]:
    """Returns `parse` for rows whose classes are numbers. A number without a name, such as -1 for no label, stays."""

    def parse_with_names(row: Row) -> T:
        for column, names in class_names.items():
            if row.get(column) in range(len(names)):
                row[column] = names[row[column]]
        return parse(row)

    return parse_with_names
