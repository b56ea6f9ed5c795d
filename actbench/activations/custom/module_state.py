"""Compares two executions of a user's file, to see whether using the first has changed its module-level state."""

import re
from contextlib import suppress
from types import CellType, FunctionType, ModuleType
from typing import Any

PLAIN = (bool, int, float, complex, str, bytes, range, set, frozenset)
# Names that Python, autograd and torch.compile put into a namespace. They differ between executions, and hold no state.
GENERATED = re.compile(r"__\w+__|_abc_impl|_backward_cls|__(import|builtins_dict|compiled_fn|resume_at)_\w*")

Seen = dict[tuple[int, int], tuple[Any, Any]]  # the pairs are kept, so that Python does not reuse their ids


def has_same_state(used: dict[str, Any], fresh: dict[str, Any]) -> bool:
    """Whether the globals of two executions hold equal values, functions, classes and project modules.

    Any other kind of object counts as changed, because its state cannot be seen.
    """
    with suppress(Exception):  # such as a sparse tensor, which cannot be compared
        return _same(_without_generated(used), _without_generated(fresh), {})
    return False


def _same(a: Any, b: Any, seen: Seen) -> bool:
    import numpy as np
    import torch

    if a is b or (id(a), id(b)) in seen:  # an object from a library, or a reference cycle
        return True
    seen[id(a), id(b)] = (a, b)
    if type(a) is not type(b):
        return False
    if type(a) in PLAIN:
        return bool(a == b)
    if type(a) is torch.Tensor:
        return bool(a.dtype == b.dtype and a.device == b.device and a.equal(b))
    if type(a) is np.ndarray:
        return bool(np.array_equal(a, b))
    if type(a) is dict:
        return list(a) == list(b) and all(_same(a[key], b[key], seen) for key in a)
    if type(a) in (list, tuple):
        return len(a) == len(b) and all(_same(x, y, seen) for x, y in zip(a, b, strict=True))
    parts = _parts(a)
    return parts is not None and _same(parts, _parts(b), seen)


def _parts(value: Any) -> Any:
    """Returns everything in which a function, class or module can hold state; None for any other object."""
    if isinstance(value, FunctionType):
        return [value.__code__.co_code, value.__defaults__, value.__kwdefaults__, value.__closure__, vars(value)]
    if isinstance(value, CellType):
        return [value.cell_contents]
    if isinstance(value, staticmethod | classmethod):
        return [value.__func__]
    if isinstance(value, property):
        return [value.fget, value.fset]
    if isinstance(value, type):
        return [value.__bases__, _without_generated(vars(value))]
    if isinstance(value, ModuleType):
        return _without_generated(vars(value))
    return None


def _without_generated(values: Any) -> dict[str, Any]:
    kept = {}
    for name, value in values.items():
        is_method = isinstance(value, FunctionType) and name.endswith("__") and "annotate" not in name
        if is_method or not GENERATED.fullmatch(name):
            kept[name] = value
    return kept
