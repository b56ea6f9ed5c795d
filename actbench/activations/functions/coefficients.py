"""Reads files of rational functions' coefficients. A recipe refers to one as FILE or FILE:MODEL.

A file is JSON: {"about": text, "version": "A", "models": {MODEL: [{"num": [a_0..a_m], "den": [b_1..b_n]}, ...]}}. The
version defaults to A; in version C, "den" begins with b_0. A single entry applies to every activation site. Otherwise
there is one entry per layer, in order, optionally followed by one for the pooler.
"""

import re
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Annotated

from pydantic import BaseModel, Field, ValidationError

from actbench.activations.functions.fitting import Version
from actbench.errors import BadInput, unknown_name_hint
from actbench.files import read_json, user_path

REFERENCE = re.compile(r"(?P<file>.*\.json)(?::(?P<model>.+))?")
Numbers = Annotated[list[Annotated[float, Field(strict=True, allow_inf_nan=False)]], Field(min_length=1)]


class _Function(BaseModel):
    num: Numbers
    den: Numbers


class _File(BaseModel):
    version: Version = "A"
    models: Annotated[dict[str, Annotated[list[_Function], Field(min_length=1)]], Field(min_length=1)]


@dataclass(frozen=True)
class Entry:
    """One layer's rational function: a_0..a_m, and b_1..b_n or, in version C, b_0..b_n."""

    version: Version
    numerator: list[float]
    denominator: list[float]

    @property
    def degrees(self) -> tuple[int, int]:
        return len(self.numerator) - 1, len(self.denominator) - (self.version == "C")


def names_file(text: object) -> bool:
    return isinstance(text, str) and REFERENCE.fullmatch(text) is not None


def load(file: str) -> dict[str, list[Entry]]:
    """The entries of every model in a file. Raises ValueError if the file is missing or damaged."""
    try:
        data = _File.model_validate(read_json(user_path(file)))
    except BadInput as error:
        raise ValueError(str(error)) from None
    except ValidationError as error:
        first = error.errors()[0]
        key = ".".join(map(str, first["loc"]))
        reason = f"{key}: {first['msg']}" if key else 'it has no "models"'
        raise ValueError(f"{file} is not a coefficient file: {reason}") from None
    entries = {}
    for model, functions in data.models.items():
        entries[model] = [Entry(data.version, function.num, function.den) for function in functions]
    return entries


def read(reference: str) -> tuple[str, list[Entry]]:
    """The model's name and its entries. Raises ValueError for a missing or damaged file or an unknown model."""
    match = REFERENCE.fullmatch(reference)
    if match is None:
        raise ValueError(f"'{reference}' is not a coefficient file: expected FILE.json or FILE.json:MODEL")
    file = match["file"]
    models = load(match["file"])
    if match["model"] is None and len(models) > 1:
        raise ValueError(f"{file} holds several models: name one as {file}:MODEL ({unknown_name_hint('', models)})")
    model = match["model"] or next(iter(models))
    if model not in models:
        raise ValueError(f"{file} has no model '{model}' ({unknown_name_hint(model, models)})")
    return model, models[model]


def matching(reference: str) -> list[str]:
    """Expands FILE.json:PATTERN to one reference per matching model, in file order. Without a *, nothing is expanded.

    Raises ValueError for a missing or damaged file, and where no model matches.
    """
    match = REFERENCE.fullmatch(reference)
    if match is None or "*" not in (match["model"] or ""):
        return [reference]
    file, pattern = match.groups()
    models = load(file)
    names = [model for model in models if fnmatchcase(model, pattern)]
    if not names:
        raise ValueError(f"{file} has no model like '{pattern}' ({unknown_name_hint('', models)})")
    return [f"{file}:{model}" for model in names]
