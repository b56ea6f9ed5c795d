"""The base class of every section of a recipe or a study, and the value types that sections share."""

import os
import re
from typing import Annotated, TypeVar

from pydantic import AfterValidator, BaseModel, BeforeValidator, ConfigDict, Field, Strict

from actbench.activations.arguments import whole_number

MAX_RANGE = 10_000  # numbers per range, so that a typo cannot exhaust memory

T = TypeVar("T")

Integer = Annotated[int, BeforeValidator(whole_number)]
Positive = Annotated[Integer, Field(gt=0)]
Seed = Annotated[Integer, Field(ge=0)]
PathText = Annotated[str, AfterValidator(os.path.expanduser)]  # a ~ is the home folder
Fraction = Annotated[float, Field(ge=0, le=1)]
PositiveFloat = Annotated[float, Field(gt=0, allow_inf_nan=False)]
NonNegativeFloat = Annotated[float, Field(ge=0, allow_inf_nan=False)]
Several = Annotated[tuple[T, ...], Strict(False)]  # a YAML list


class Section(BaseModel):
    """A frozen, strict section that rejects unknown keys: "3" is not an integer, and `true` is not a number."""

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)


def numbers_in(text: str, kind: str) -> list[int]:
    """Parses "0,4-6" into distinct integers. Raises ValueError; `kind`, such as "seed", is the noun in its message."""
    numbers: dict[int, None] = {}
    for part in map(str.strip, text.split(",")):
        match = re.fullmatch(r"([0-9]{1,18})(?:-([0-9]{1,18}))?", part)
        first, last = (int(match[1]), int(match[2] or match[1])) if match else (0, -1)
        if not first <= last < first + MAX_RANGE:
            raise ValueError(f"'{part}' is not a {kind} or a range of at most {MAX_RANGE:,}, as in 3 or 0,4-6")
        numbers |= dict.fromkeys(range(first, last + 1))
    return list(numbers)
