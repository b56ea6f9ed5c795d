"""Reads an activation's formula, initial values and learning-rate multiplier, without executing a user's code."""

from collections.abc import Mapping
from contextlib import suppress
from inspect import signature
from typing import Any, NamedTuple

import numpy as np

from actbench.activations.functions.rational import DENOMINATORS, FORMULA, RAF
from actbench.activations.registry import get
from actbench.analysis.curves import recorded_slots
from actbench.config.placement import short_name
from actbench.errors import BadInput
from actbench.report.spelling import SPELLINGS
from actbench.store import Run


class Declared(NamedTuple):
    """An activation's `formula` in LaTeX, which may be empty, and its learning-rate multiplier.

    `lr_multiplier` is None for a user's activation in an older run, which did not record it.
    """

    formula: str = ""
    lr_multiplier: float | None = None


def declared_by(run: Run) -> Declared:
    """Returns what the run's activation declares: from its class if it is built in, otherwise from the run's record."""
    name = run.recipe.model.activation.name
    if name == "raf":
        return Declared(_rational_formula(run.recipe.model.activation.options), RAF.lr_multiplier)
    if name in SPELLINGS:
        return Declared(get(name).formula, get(name).lr_multiplier)
    with suppress(BadInput):
        for slot in recorded_slots(run):
            if slot["activation"]["name"].endswith(f":{short_name(name)}") or slot["activation"]["name"] == name:
                return Declared(slot.get("formula", ""), slot.get("lr_multiplier"))
    return Declared()


def initial_coefficients(run: Run) -> dict[str, list[float]]:
    """Returns the values that the first learnable layer's coefficients started from, by name. Equal values count once.

    Raises BadInput if the run's record of its activations is missing or damaged.
    """
    initial = next((slot["initial"] for slot in recorded_slots(run) if slot["initial"]), {})
    values = {name.removeprefix("module."): np.ravel(numbers).tolist() for name, numbers in initial.items()}
    return {name: numbers[:1] if len(set(numbers)) == 1 else numbers for name, numbers in values.items()}


def _rational_formula(options: Mapping[str, Any]) -> str:
    """Returns RAF's formula in LaTeX, with the degrees and the denominator that `options` select."""
    defaults = {key: parameter.default for key, parameter in signature(RAF.__init__).parameters.items()}
    settings = {**defaults, **options}
    m, n = settings["degrees"]
    return (FORMULA % DENOMINATORS[settings["version"]]).replace("^{m}", f"^{{{m}}}").replace("^{n}", f"^{{{n}}}")
