"""Finds an activation by name: built in, from an installed plug-in, or in a user's file ("mine.py:MyAct")."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib
import inspect
import pkgutil
from collections.abc import Callable
from importlib.metadata import EntryPoint, EntryPoints, distributions
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from actbench.activations import loading
from actbench.errors import BadInput, Problem, nearest

if TYPE_CHECKING:
    from actbench.activations.base import Activation

C = TypeVar("C", bound="type[Activation]")

PACKAGE = "actbench.activations"  # also the group of entry points that plug-ins use: name = "module:Class"

_registered: dict[str, type[Activation]] = {}


def register(name: str) -> Callable[[C], C]:
    """Class decorator that makes an `Activation` known as `name`. Raises ValueError when the name is taken."""

    def add(cls: C) -> C:
        other = _registered.get(name)
        if other is not None and inspect.getsourcefile(other) != inspect.getsourcefile(cls):
            raise ValueError(f"an activation named '{name}' is already registered by {other.__module__}")
        cls.name = name
        if not cls.__module__.startswith(loading.USER_MODULE):  # looked up by file: a process may load two versions
            _registered[name] = cls
        return cls

    return add


def available() -> list[str]:
    """The names of all activations, sorted: built-in, registered, or offered by a plug-in, which is not loaded yet."""
    _load_built_in()
    return sorted({*_registered, *plugins().names})


def get(name: str) -> type[Activation]:
    """The class known as `name`, or the one a user's file holds ("mine.py:MyAct" or "mine.py:my_name").

    Raises BadInput, naming the nearest known activation, when there is none, and when a plug-in does not load.
    """
    _load_built_in()
    file = loading.source_file(name)
    if file is not None:
        return loading.from_file(file, name.rpartition(":")[2])
    if name in _registered:
        return _registered[name]
    if name in plugins().names:
        return _from_plugin(name)
    hint = loading.NAME_HINT if ":" in name or name.endswith(".py") else nearest(name, available())
    raise BadInput(Problem(f"unknown activation '{name}'", hint=hint))


def code_hash(name: str, whole_file: bool = False) -> str | None:
    """A hash of a user's or a plug-in's activation code; None if it is built in or has no source file.

    It stays the same when comments, docstrings or other parts of the file change. With `whole_file` it is the sha256 of
    the file, which earlier versions used in a run's identity. Raises BadInput as `get` does.
    """
    if is_built_in(name):
        return None
    cls, file = get(name), loading.source_file(name)
    try:
        code = (file or Path(inspect.getfile(cls))).read_bytes()
    except (OSError, TypeError):  # typed into an interactive session
        return None
    if whole_file:
        return hashlib.sha256(code).hexdigest()
    return loading.definition_hash(code, name.rpartition(":")[2] if file else cls.__name__)


def is_built_in(name: str) -> bool:
    """Whether the activation ships with actbench. Raises BadInput as `get` does."""
    return get(name).__module__.startswith(f"{PACKAGE}.") and loading.source_file(name) is None


def distribution(name: str) -> str | None:
    """The "name version" of the installed distribution that provides the activation; None for all others."""
    return _providers(name) if name in plugins().names and name not in clashes() else None


def clashes() -> dict[str, str]:
    """Plug-in activations that a built-in one of the same name shadows: {name: distribution}."""
    _load_built_in()
    return {name: _providers(name) for name in sorted(plugins().names) if name in _registered and is_built_in(name)}


@functools.cache
def plugins() -> EntryPoints:
    """The activations that installed distributions declare; none is loaded."""
    points: dict[tuple[str, str], EntryPoint] = {}
    for installed in distributions():
        with contextlib.suppress(Exception):  # `entry_points()` would fail on any package's unreadable metadata
            for point in installed.entry_points.select(group=PACKAGE):
                points.setdefault((installed.name, point.name), point)  # it may be on the path twice
    return EntryPoints(points.values())


def _providers(name: str) -> str:
    return " and ".join(
        f"{point.dist.name} {point.dist.version}" for point in plugins().select(name=name) if point.dist
    )


def _from_plugin(name: str) -> type[Activation]:
    from actbench.activations.adapter import as_activation

    point, *others = plugins().select(name=name)
    if others:
        raise BadInput(Problem(f"'{name}' is offered by {_providers(name)}", hint="uninstall all but one"))
    broken = f"activation '{name}' of {_providers(name)} does not load"
    try:
        cls = as_activation(point.load(), name)
    except (Exception, SystemExit) as error:  # a plug-in's code may raise anything
        raise BadInput(Problem(f"{broken}: {loading.error_text(error)}")) from error
    if cls is None:
        raise BadInput(Problem(f"{broken}: {point.value} is not a subclass of actbench.activations.Activation"))
    cls.name = cls.__dict__.get("name") or name
    return cls


@functools.cache
def _load_built_in() -> None:
    for module in pkgutil.iter_modules([str(Path(__file__).parent)]):
        importlib.import_module(f"{PACKAGE}.{module.name}")
