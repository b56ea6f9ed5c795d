"""Reads the class names that the `datasets` library stores in the metadata of Parquet and Arrow files."""

import json
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from actbench.data.file_formats import Row


def stored_class_names(file: Path) -> dict[str, list[str]]:
    """Returns the class names of each `ClassLabel` column, in index order. The keys are lower-case column names."""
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


def with_class_names[T](parse: Callable[[Row], T], class_names: dict[str, list[str]]) -> Callable[[Row], T]:
    """Wraps `parse` so that it gets class names instead of indices. An index without a name, such as -1, is kept."""

    def parse_with_names(row: Row) -> T:
        for column, names in class_names.items():
            if row.get(column) in range(len(names)):
                row[column] = names[row[column]]
        return parse(row)

    return parse_with_names
