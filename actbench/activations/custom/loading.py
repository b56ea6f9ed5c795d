"""Loads an activation from a user's file ("mine.py:MyAct"), or from an installed package by its import path."""

from __future__ import annotations

import importlib.util
import sys
import traceback
from collections.abc import Iterable
from importlib.machinery import PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actbench.activations.custom.execution import USER_MODULE, Execution, absolute, execute
from actbench.activations.custom.isolation import is_installed, isolated
from actbench.activations.custom.module_state import has_same_state
from actbench.errors import BadInput, Problem, first_line, unknown_name_hint

if TYPE_CHECKING:
    from actbench.activations.base import Activation

NAME_HINT = "an activation in a file is named path/to/file.py:its_name"
IMPORT_HINT = "import the modules of your project at the top of the file"
DEVICE_HINT = (
    "actbench moves the activation between devices: create its tensors in the constructor, as parameters or buffers, "
    "or give them the input's device with .to(x.device)"
)
UNTRUSTED_MARKER = ".code-not-allowed"  # a file in the folder of an imported run that contains code

Stamps = dict[Path, Any]  # for each file, a value that changes when it is edited

_executed: dict[Path, tuple[Execution, Stamps]] = {}
_used: dict[Path, bool] = {}  # the files to execute again, and whether a failure to do so is an error


def module_file(module: str) -> Path | None:
    """Returns the Python file of a user's module without importing it; None if it is installed or has no such file."""
    package, *parts = module.split(".")
    try:
        spec = importlib.util.find_spec(package)
    except ValueError:  # the module has no spec, like __main__ in a notebook
        return None
    for part in parts:
        spec = spec and PathFinder.find_spec(part, list(spec.submodule_search_locations or []))
    if spec is None or not str(spec.origin).endswith(".py"):
        return None
    file = absolute(str(spec.origin))
    return None if is_installed(file) else file


def from_file(path: Path, name: str) -> type[Activation]:
    """Returns the activation that a file defines or registers as `name`: a class, an nn.Module or a function.

    Raises BadInput if it cannot be loaded, or if the file belongs to an imported run that the user has not trusted.
    """
    if not path.is_file():
        reason = "a folder, not a file" if path.is_dir() else "no such file"
        raise BadInput(Problem(f"{reason}: {path}", hint=NAME_HINT))
    for folder in path.resolve().parents:
        if (folder / UNTRUSTED_MARKER).exists():
            hint = f"read it, then allow it with: actbench runs trust {folder}"
            raise BadInput(Problem("came with an imported run and is not allowed to run", str(path), hint=hint))
    return activation_in(loaded(path).values, name, str(path))


def from_module(module_name: str, name: str) -> type[Activation]:
    if module_name not in sys.modules:
        try:
            with isolated():
                importlib.import_module(module_name)
        except (Exception, SystemExit) as error:  # a package's code may raise anything
            message = f"activation '{name}' of {module_name} does not load: {error_text(error)}"
            hint = NAME_HINT if isinstance(error, ImportError) else ""
            raise BadInput(Problem(message, hint=hint)) from error
    module = sys.modules[module_name]
    lazy_attribute = {}  # a module-level __getattr__ may create the attribute on demand
    if hasattr(module, name):
        lazy_attribute[name] = getattr(module, name)
    return activation_in(vars(module) | lazy_attribute, name, module_name)


def activation_in(values: dict[str, Any], name: str, where: str) -> type[Activation]:
    from actbench.activations.base import Activation
    from actbench.activations.custom.adapter import as_activation

    defined = {}  # defined in the module itself, not imported into it
    registered = {}  # the Activation subclasses that set `name`, keyed by that name
    for key, value in values.items():
        if getattr(value, "__module__", "") != values["__name__"]:
            continue
        defined[key] = value
        if isinstance(value, type) and issubclass(value, Activation) and "name" in vars(value):
            registered[value.name] = value
    try:
        cls = registered.get(name) or as_activation(values.get(name), name)
    except ValueError as error:
        raise BadInput(Problem(str(error), where=where)) from None
    if cls is None and name in values:
        hint = "give a function, or a subclass of Activation, nn.Module or autograd.Function"
        raise BadInput(Problem(f"'{name}' in {where} cannot be used as an activation", hint=hint))
    if cls is None:
        candidates = defined or values
        names = [key for key, value in candidates.items() if callable(value)]
        raise BadInput(
            Problem(f"{where} has no activation '{name}'", hint=unknown_name_hint(name, [*names, *registered]))
        )
    return cls


def stamps(files: Iterable[Path]) -> Stamps:
    """Returns a value per file for detecting edits: the contents of a .py file, or a data file's size and mtime."""
    by_file: Stamps = {}
    for file in files:
        if not file.is_file():
            by_file[file] = None
        elif file.suffix == ".py":
            by_file[file] = file.read_bytes()
        else:
            status = file.stat()
            by_file[file] = status.st_size, status.st_mtime_ns
    return by_file


def load_afresh(*, required: bool) -> None:
    """Has every file executed again when it is next used, so that a run inherits no state from an earlier run.

    Some files can be executed only once in a process, such as one that defines a torch library. Their next use raises
    BadInput if `required` is set, and otherwise gets the earlier execution.
    """
    _used.update(dict.fromkeys(_executed, required))


def loaded(path: Path) -> Execution:
    """Executes the file. The result is cached until `load_afresh`, or until a file that it needs is edited."""
    key = absolute(path)
    earlier, stamps_then = _executed.get(key, (None, {}))
    if stamps(stamps_then) != stamps_then:
        earlier = None
    if earlier and key not in _used:
        return earlier
    try:
        execution = execute(path)
    except (Exception, SystemExit) as error:
        if earlier and not _used[key]:
            del _used[key]
            return earlier
        raise BadInput(Problem(error_text(error, where=str(path)), hint=_hint(error))) from error
    _used.pop(key, None)
    if earlier and has_same_state(earlier.values, execution.values):
        execution.discard()
        return earlier  # compiled code and the results of checks are valid only for these very objects
    _executed[key] = (execution, stamps(execution.module_files() | execution.read))
    return execution


def _hint(error: BaseException) -> str:
    if isinstance(error, SystemExit | EOFError):
        return "the file is imported without arguments or input: put script code under `if __name__ == '__main__':`"
    if isinstance(error, ImportError) and "relative import" in str(error):
        return "a package needs an __init__.py in each of its folders"
    return ""


def error_text(error: BaseException, where: str = "") -> str:
    """Formats an error: its type, the first line of its message, and its innermost location in a user's file."""
    for frame, line in traceback.walk_tb(error.__traceback__):
        if str(frame.f_globals.get("__name__")).startswith(USER_MODULE):
            where = f"{shown(Path(frame.f_code.co_filename))}:{line}"
    text = f"{type(error).__name__}: {first_line(error)}"
    if "on the same device" in text:  # torch has no exception class for this
        text += f" ({DEVICE_HINT})"
    return f"{where}: {text}" if where else text


def shown(path: Path) -> Path:
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path
