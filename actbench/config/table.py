"""The keys that describe one's own labelled table."""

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
    """the table, or a folder with a `train` and perhaps a `validation` file; relative to the working folder"""
    validation: PathText | None = None
    """the table to score on; null: the folder's, or else a fifth of `data`"""
    text: Columns | None = None
    """the column of the text, or the two of a pair; null: found by their usual names"""
    label: str | None = None
    """the column of the label; null: found by its usual name"""
    kind: LabelKind | None = None
    """what the labels are; null: told from their values"""
    name: Annotated[str, Field(min_length=1)] | None = None
    """the task's name in runs and reports; null: that of the file or folder"""
