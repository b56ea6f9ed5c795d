"""The keys that describe a user's own labelled dataset, given as a table."""

from typing import Annotated, Literal

from pydantic import BeforeValidator, Field

from actbench.config.section import PathText, Section, Several

LabelKind = Literal["classes", "score"]


def _as_list(value: object) -> object:
    return [value] if isinstance(value, str) else value


Columns = Annotated[Several[str], Field(min_length=1, max_length=2), BeforeValidator(_as_list)]


class TableSection(Section):
    """A table with one or two texts and a label in each row."""

    data: PathText
    """the table, or a folder with a `train` file and optionally a `validation` file; relative to the working
    directory"""
    validation: PathText | None = None
    """the table to evaluate on; null: the folder's `validation` file, or else a fifth of `data`"""
    text: Columns | None = None
    """the text column, or two columns for text pairs; null: detected from common column names"""
    label: str | None = None
    """the label column; null: detected from common column names"""
    kind: LabelKind | None = None
    """`classes` for classification, `score` for regression; null: inferred from the labels"""
    name: Annotated[str, Field(min_length=1)] | None = None
    """the task's name in runs and reports; null: the name of the file or folder"""
