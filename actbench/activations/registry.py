"""Finds an activation class: built in, from an installed plug-in, in a user's file, or by its import path."""

from __future__ import annotations

import contextlib
import functools
import importlib
import inspect
import pkgutil
import sys
from collections.abc import Callable
from importlib.metadata import EntryPoint, EntryPoints, distributions
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actbench.activations import functions
from actbench.activations.custom import loading
from actbench.activations.custom.execution import is_users_module
from actbench.activations.custom.isolation import isolated
from actbench.activations.spelling import canonical_name, formula_problem, is_formula
from actbench.errors import BadInput, Problem, did_you_mean, unknown_name_hint
from actbench.files import user_path
from actbench.legacy.module_paths import MOVED_TO

if TYPE_CHECKING:
    from actbench.activations.base import Activation


PACKAGE = "actbench.activations"  # also the group of entry points that plug-ins use: name = "module:Class"
# A user or a plug-in may override these built-in activations with one of the same name, because stored runs may have
# used such a custom activation under that name.
OVERRIDABLE = {
    *("bilinear", "clamped_swiglu", "elu", "selu", "softplus"),
    *("bitnet_glu", "bounded_swiglu", "drelu", "motif_glu", "situ_glu", "sssglu", "topk_geglu"),
}
TORCH_ALIASES = {"nn", "F", "nn.functional"}  # the usual import aliases of torch's modules

_registered: dict[str, type[Activation]] = {}


def register[C: type[Activation]](name: str) -> Callable[[C], C]:
    """Class decorator that registers an `Activation` under `name`. Raises ValueError if the name is taken."""

    def add(cls: C) -> C:
        other = None if name in OVERRIDABLE else _registered.get(name)
        if other is not None and inspect.getsourcefile(other) != inspect.getsourcefile(cls):
            raise ValueError(f"an activation named '{name}' is already registered by {other.__module__}")
        cls.name = name
        is_shipped = cls.__module__.startswith(f"{PACKAGE}.")
        if is_shipped and name in OVERRIDABLE:
            _registered.setdefault(name, cls)
        elif is_shipped or not is_users_module(cls.__module__):
            # A class in a user's file is not added: two versions of the file may be loaded, so `get` finds it by file.
            _registered[name] = cls
        return cls

    return add


def available() -> list[str]:
    """Returns the sorted names of all built-in, registered and plug-in activations, without loading any plug-in."""
    _load_built_in()
    return sorted({*_registered, *plugins().names})


def registered_name(name: str) -> str:
    """Returns the registered spelling of a name: "poly_norm" for "PolyNorm". An unknown name is returned unchanged.

    A name that is known exactly as typed keeps its meaning, such as a plug-in's "RAF", or torch's "PReLU", which is not
    the built-in `prelu`.
    """
    from actbench.activations.functions import library

    known = available()
    return name if name in known or library.find(name) else canonical_name(name, known)


def refuse_formula(text: str) -> None:
    """Raises BadInput if the text is a formula, unless it is a known name: a plug-in's name may look like a formula."""
    if is_formula(text) and registered_name(text) not in available():
        raise BadInput(formula_problem(text))


def get(name: str) -> type[Activation]:
    """Returns the activation class registered as `name`, or defined in a file ("mine.py:MyAct" or "mine.py:my_name").

    The activation names of torch.nn and transformers are accepted too, as are import paths such as
    "timm.layers:GELUTanh". A registered name may be spelt as in a paper: "PolyNorm" means poly_norm.

    Raises BadInput if a plug-in does not load, or if the name is unknown. The error then suggests the closest known
    name.
    """
    from actbench.activations.functions import library

    refuse_formula(name)
    name = registered_name(name)
    if name.endswith(")") and name not in _registered:
        hint = "give only the name here, without options in parentheses"
        raise BadInput(Problem(f"unknown activation '{name}'", hint=hint))
    name = by_file(name)
    file = source_file(name)
    if file is not None:
        return loading.from_file(file, name.rpartition(":")[2])
    if name in _registered and not (name in OVERRIDABLE and name in plugins().names):
        return _registered[name]
    if name in plugins().names:
        return _from_plugin(name)
    if cls := library.find(name):
        return cls
    if import_path := split_import_path(name):
        module, attribute = import_path
        if module in TORCH_ALIASES and library.find(attribute):
            raise BadInput(Problem(f"unknown activation '{name}'", hint=f"did you mean '{attribute.lower()}'?"))
        return loading.from_module(MOVED_TO.get(module, module), attribute)  # a stored study or swap may name it
    hint = did_you_mean(name, [*library.names(), *available()]) or unknown_name_hint(name, available())
    if ":" in name or name.endswith(".py"):
        hint = loading.NAME_HINT
    elif name in ("based", "rebased"):
        hint = f"it replaces softmax in attention: set model.attention to {name}"
    raise BadInput(Problem(f"unknown activation '{name}'", hint=hint))


def is_built_in(name: str) -> bool:
    """Whether the activation ships with actbench or torch. Raises BadInput for an unknown name.

    An import path is never imported here, because it may come from an untrusted run.
    """
    if is_import_path(name):
        return False
    name = registered_name(name)
    cls = get(name)
    if name in _registered or name in plugins().names:
        return cls.__module__.startswith(f"{PACKAGE}.")
    return source_file(name) is None


def source_file(name: str) -> Path | None:
    file, colon, _ = name.rpartition(":")
    return user_path(file) if colon and file.endswith(".py") else None


def split_import_path(name: str) -> tuple[str, str] | None:
    """The module and the attribute of "torch.nn:SELU" or "torch.nn.SELU"; None for a name of another form."""
    module, _, attribute = name.rpartition(":" if ":" in name else ".")
    words = [*module.split("."), attribute]
    is_file = name.endswith(".py") or module.endswith(".py")
    if is_file or not all(word.isidentifier() for word in words):
        return None
    return module, attribute


def is_import_path(name: str) -> bool:
    return split_import_path(name) is not None and name not in _registered and name not in plugins().names


def by_file(name: str) -> str:
    """Rewrites an import path as "file.py:MyAct" if it refers to a user's own code. Other names are unchanged."""
    import_path = split_import_path(name)
    if import_path and is_import_path(name) and (file := loading.module_file(import_path[0])):
        return f"{file}:{import_path[1]}"
    return name


def distribution(name: str) -> str | None:
    """Returns "name version" of the installed package whose plug-in provides the activation, or None if none does."""
    return _providers(name) if name in plugins().names and name not in clashes() else None


def clashes() -> dict[str, str]:
    """Returns {name: distribution} for each plug-in activation that is shadowed by a built-in one of the same name."""
    _load_built_in()
    return {name: _providers(name) for name in sorted(plugins().names) if name in _registered and is_built_in(name)}


@functools.cache
def plugins() -> EntryPoints:
    points: dict[tuple[str, str], EntryPoint] = {}
    for installed in distributions():
        with contextlib.suppress(Exception):  # `entry_points()` would fail on any package's unreadable metadata
            for point in installed.entry_points.select(group=PACKAGE):
                points.setdefault((installed.name, point.name), point)  # a package may be on sys.path twice
    return EntryPoints(points.values())


def _providers(name: str) -> str:
    packages = [point.dist for point in plugins().select(name=name) if point.dist]
    return " and ".join(f"{package.name} {package.version}" for package in packages)


def _from_plugin(name: str) -> type[Activation]:
    from actbench.activations.custom.adapter import as_activation

    point, *others = plugins().select(name=name)
    if others:
        raise BadInput(Problem(f"'{name}' is offered by {_providers(name)}", hint="uninstall all but one"))
    broken = f"activation '{name}' of {_providers(name)} does not load"
    try:
        cls = as_activation(_load_plugin(point), name)
    except (Exception, SystemExit) as error:  # a plug-in's code may raise anything
        raise BadInput(Problem(f"{broken}: {loading.error_text(error)}")) from error
    if cls is None:
        raise BadInput(Problem(f"{broken}: {point.value} is not a subclass of actbench.activations.Activation"))
    cls.name = cls.__dict__.get("name") or name
    return cls


def _load_plugin(point: EntryPoint) -> Any:
    if point.module in sys.modules:
        return point.load()
    with isolated():
        return point.load()


@functools.cache
def _load_built_in() -> None:
    for module in pkgutil.iter_modules(functions.__path__):
        importlib.import_module(f"{functions.__name__}.{module.name}")
