"""Rejects writes to a swapped activation's coefficients. They are computed at each access, so a write would be lost."""

import re
from collections.abc import Callable
from typing import Any

from torch import Tensor

from actbench.errors import BadInput, Problem

NOT_WRITABLE = Problem(
    "a swapped activation's coefficients are computed from other parameters, so writing to them would have no effect",
    hint="edit them in model.state_dict(), and pass that to load_state_dict",
)
IN_PLACE = re.compile(r"[a-z]\w*[a-z]_|__set(item)?__|__i(add|sub|mul|div|truediv|pow)__")
VIEWS = {"__get__", "__getitem__", "detach", "view", "view_as", "reshape", "flatten", "squeeze", "unsqueeze", "narrow"}


class ReadOnly(Tensor):
    """A tensor that raises BadInput on an in-place operation.

    The results of the `VIEWS` are read-only too. Every other operation returns an ordinary tensor.
    """

    @classmethod
    def __torch_function__(
        cls, function: Callable[..., Any], types: Any, args: Any = (), kwargs: dict[str, Any] | None = None
    ) -> Any:
        target = args[0] if args else (kwargs or {}).get("tensor")  # nn.init passes its tensor by keyword
        name = getattr(function, "__name__", "")
        if isinstance(target, cls) and IN_PLACE.fullmatch(name) and name != "requires_grad_":
            raise BadInput(NOT_WRITABLE)
        result = super().__torch_function__(function, types, args, kwargs)
        return result.as_subclass(Tensor) if isinstance(result, cls) and name not in VIEWS else result
