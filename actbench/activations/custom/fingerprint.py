"""Summarises what a user's activation computes, in a few numbers that a run records.

The hash in a run's name does not cover the installed packages that the activation calls. If an update of such a package
changes the function, its fingerprint changes too.
"""

import functools
import json
import math
import re
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from actbench.activations.constructor import suitable_width
from actbench.activations.custom.isolation import silenced
from actbench.activations.custom.sources import contents, sources
from actbench.activations.registry import get

WIDTH = 16
TOLERANCE = 1e-3  # relative; another processor or version of torch changes the last digits
STABLE_PACKAGES = sys.stdlib_module_names | {"torch", "numpy", "actbench"}


def fingerprint(name: str, options: Mapping[str, Any]) -> list[float]:
    """Returns the fingerprint; empty if the code imports only STABLE_PACKAGES, or its outputs are not repeatable."""
    if not _may_call_packages(name, options):
        return []
    cls: type = get(name)
    return _cached_fingerprint(cls, json.dumps(options))


def agree(first: Sequence[float], second: Sequence[float]) -> bool:
    """Whether two fingerprints can be those of the same function. An empty one agrees with any other."""
    return all(math.isclose(a, b, rel_tol=TOLERANCE, abs_tol=1e-6) for a, b in zip(first, second, strict=False))


def _may_call_packages(name: str, options: Mapping[str, Any]) -> bool:
    kept = sources(name, options)
    if kept is None:  # a plug-in
        return True
    code = b"\n".join(contents(source) for copy, source in kept.copies.items() if copy.endswith(".py"))
    statements = re.findall(rb"^\s*(?:from\s+(\w+)|import\s+([\w., ]+))", code, re.MULTILINE)
    modules = b",".join(b"".join(statement) for statement in statements).decode()
    return not STABLE_PACKAGES.issuperset(re.findall(r"(?:^|,)\s*(\w+)", modules))


@functools.cache  # a study calls this for every run
def _cached_fingerprint(cls: type, options_json: str) -> list[float]:
    from actbench.activations.custom.rehearsal import example_outputs  # it imports torch

    options = json.loads(options_json)

    def summary() -> list[float]:
        outputs = example_outputs(cls, options, suitable_width(cls, options, WIDTH)).double().nan_to_num(0, 0, 0)
        # Sums of terms with one sign, so that rounding errors stay small relative to each sum.
        return [*outputs.clamp(min=0).sum(-1).tolist(), *outputs.clamp(max=0).sum(-1).tolist()]

    try:
        with silenced():
            first, second = summary(), summary()
    except Exception:  # a user's code may need the model's sizes; any real error is reported when the model is built
        return []
    return first if agree(first, second) else []
