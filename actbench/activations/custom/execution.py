"""Executes a user's file with the project modules that it imports, and records which files it reads.

The *project* is the user's code around that file, as opposed to installed packages. A run's *source copy* is the copy
of these files that is stored in the run's folder. Each execution gets its own package in `sys.modules`, so that one
process can hold two versions of a helper module.
"""

import contextlib
import functools
import importlib
import inspect
import itertools
import os
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any

from actbench.activations.custom.isolation import DTYPE, as_script, is_installed, isolated
from actbench.legacy.module_paths import with_current_import

USER_MODULE = "actbench_user_activation_"
COPY = re.compile(r"activation-[0-9a-f]{8}")  # name of the source copy in a run: a .py file, or a folder
SYSTEM = ("/dev/", "/proc/", "/sys/")
# An `open` call is attributed to user code if at most this many stack frames lie between them, which is enough for
# pandas.read_csv. Deeper calls are usually libraries reading their own caches.
MAX_DEPTH = 8


@dataclass
class Execution:
    package: str  # the package in `sys.modules` that holds its modules
    path: Path
    folders: list[Path]  # searched for the project's modules
    path_before: list[str] = field(default_factory=lambda: list(sys.path))
    values: dict[str, Any] = field(default_factory=dict)  # the file's globals
    read: set[Path] = field(default_factory=set)  # the data files read by the file's top-level code
    import_roots: set[Path] = field(default_factory=set)  # the folders in which absolute imports were resolved
    other_roots: set[Path] = field(default_factory=set)  # import roots from PYTHONPATH or an editable install
    changed: set[str] = field(default_factory=set)  # the torch settings that the file changed (since restored)

    def modules(self) -> list[ModuleType]:
        return [module for name, module in list(sys.modules.items()) if name.startswith(f"{self.package}.")]

    def discard(self) -> None:
        """Lets Python free the modules. Nothing that they define may be in use."""
        del _executions[self.package], sys.modules[self.package]
        for name in [name for name in sys.modules if name.startswith(f"{self.package}.")]:
            del sys.modules[name]

    def module_files(self) -> set[Path]:
        """Returns the files of `modules()`. If there are several, adds the __init__.py of each enclosing package."""
        files = set()
        for module in self.modules():
            if file := vars(module).get("__file__"):
                files.add(absolute(file))
        if len(files) > 1:  # relative imports depend on the __init__.py files, even on those that are not imported
            root = _package_root(self.path)
            for package in self.path.relative_to(root).parents[:-1]:
                files.add(root / package / "__init__.py")
        return files


_numbers = itertools.count()
_running: list[Execution] = []
_executions: dict[str, Execution] = {}  # by package
_watchers: list[tuple[set[Path], set[Path]]] = []  # the files read and the files written


def execute(file: Path) -> Execution:
    """Executes the file without caching, and restores global state afterwards. Propagates the file's exceptions."""
    path = absolute(file)
    folders = _project_folders(path)
    try:
        return _execute(path, folders)
    except Exception:
        # Given shapes/shapes.py, `import shapes` means that module in a script, but the folder in package code.
        # Retry with the second meaning.
        hiding = [folder for folder in folders[:-1] if _hides_a_package(folder, folders[:-1])]
        if not hiding:
            raise
        return _execute(path, [folder for folder in folders if folder not in hiding])


def _hides_a_package(folder: Path, packages: list[Path]) -> bool:
    """Whether the folder contains a module that is named like the folder itself, or like a package above it."""
    names = [package.name for package in packages if folder.is_relative_to(package)]
    return any((folder / f"{name}.py").is_file() for name in names)


def _execute(path: Path, folders: list[Path]) -> Execution:
    execution = Execution(f"{USER_MODULE}{next(_numbers)}", path, folders)
    _executions[execution.package] = execution
    root = _package_root(path)
    package = ModuleType(execution.package)
    package.__path__ = [str(root)]
    sys.modules[execution.package] = package
    module = ModuleType(f"{execution.package}._main")
    module.__file__ = str(path)
    module.__package__ = ".".join([execution.package, *path.parent.relative_to(root).parts])
    sys.modules[module.__name__] = module
    execution.values = vars(module)
    with isolated(copy_folder(path)) as changed, watching_reads() as read:
        execution.changed = changed
        execution.read = read
        with as_script(path), _importing_from_project(execution):
            source = with_current_import(path.read_bytes())
            code = compile(source, str(path), "exec")  # an import loader might use stale bytecode
            exec(code, vars(module))
    for users_module in execution.modules():
        vars(users_module).setdefault("print", _print_to_stderr)  # later prints must not corrupt JSON on stdout
        if DTYPE in execution.changed:
            constants_to_fp32(vars(users_module))
    return execution


def _print_to_stderr(*values: object, file: Any = None, **options: Any) -> None:
    print(*values, file=file or sys.stderr, **options)


def absolute(file: str | Path) -> Path:
    """Returns the absolute path. Resolves symlinked folders, but not the file, which keeps the name the code uses."""
    return Path(file).parent.resolve() / Path(file).name


def copy_folder(path: Path) -> Path | None:
    """Returns the folder of the run's source copy that contains the file; None if the file is in no such folder."""
    return next((folder for folder in path.parents if COPY.fullmatch(folder.name)), None)


def working_folder(cls: type) -> Path | None:
    """Returns the working directory for the constructor, so that relative paths resolve inside a run's source copy.

    Returns None if the class is not from a copied folder.
    """
    execution = _executions.get(cls.__module__.partition(".")[0])
    return copy_folder(execution.path) if execution else None


def file_sets_dtype(cls: type) -> bool:
    execution = _executions.get(cls.__module__.partition(".")[0])
    return execution is not None and DTYPE in execution.changed


def is_users_module(name: str) -> bool:
    """Whether the module is a user's file, or a project module imported by such a file."""
    return name.startswith(USER_MODULE) or any(_project_root(name, execution) for execution in _running)


def own_modules() -> list[str]:
    """Returns the names of the imported modules that are user code but belong to no Execution."""
    packages = {name for name in list(sys.modules) if "." not in name and _is_own(name)}
    return [name for name in list(sys.modules) if name.partition(".")[0] in packages]


@contextlib.contextmanager
def watching_reads() -> Iterator[set[Path]]:
    """Yields a set that collects the data files that user code tries to read, except files that it wrote first."""
    _install_audit_hook()
    read: set[Path] = set()
    _watchers.append((read, set()))
    try:
        yield read
    finally:
        _watchers.pop()


@contextlib.contextmanager
def without_project(file: Path) -> Iterator[None]:
    """Prevents imports from the file's project inside the context, even if its folders are on `sys.path`."""
    folders = _project_folders(absolute(file))
    path_before = list(sys.path)
    hidden = _take_own_modules()
    sys.path[:] = [entry for entry in sys.path if Path(entry).resolve() not in folders or is_installed(Path(entry))]
    try:
        yield
    finally:
        added = [entry for entry in sys.path if entry not in path_before]
        sys.path[:] = [*path_before, *added]
        sys.modules.update(hidden)


@functools.cache  # installs the hook only once, since audit hooks cannot be removed
def _install_audit_hook() -> None:
    sys.addaudithook(_note_opened_file)


def _note_opened_file(event: str, arguments: tuple[Any, ...]) -> None:
    if event != "open" or not _watchers or isinstance(arguments[0], int):
        return
    name, _, flags = arguments
    path = absolute(os.fsdecode(name))
    for read, written in _watchers:
        if flags & (os.O_WRONLY | os.O_CREAT):
            written.add(path)
        elif path not in written and _is_data_file(path) and _is_users_call():
            read.add(path)


def _is_data_file(path: Path) -> bool:
    return not (is_installed(path) or str(path).startswith(SYSTEM) or path.is_dir())


def _is_users_call() -> bool:
    """Whether the current `open` call comes from user code, rather than from an import."""
    frame: FrameType | None = inspect.currentframe()
    for _ in range(MAX_DEPTH + 2):  # 2 extra frames for this function and the hook
        if frame is None or frame.f_code.co_filename.startswith("<frozen importlib"):
            return False
        if is_users_module(str(frame.f_globals.get("__name__"))):
            return True
        frame = frame.f_back
    return False


def _package_root(path: Path) -> Path:
    root = path.parent
    while (root / "__init__.py").is_file() and root not in (root.parent, copy_folder(path)):
        root = root.parent
    return root


def _project_folders(path: Path) -> list[Path]:
    """Returns the file's parent folders up to its package root, or up to the working directory if that is higher."""
    top = copy_folder(path)
    if top is None and COPY.fullmatch(path.stem):
        return []
    if top is None:
        top = _package_root(path)
        if top.is_relative_to(Path.cwd()):
            top = Path.cwd()
    return [folder for folder in path.parents if folder.is_relative_to(top)]


def _project_root(name: str, execution: Execution) -> Path | None:
    """Returns the project folder that the module was imported from; None if it is not part of the project."""
    location = _location(sys.modules.get(name))
    if location is None or is_installed(location):
        return None
    depth = min(name.count("."), len(location.parents) - 1)  # a.b.c is two folders below its root
    root = location.parents[depth]
    if root in execution.folders or str(root) in _added_to_path(execution):
        return root
    has_project = bool(execution.folders)  # false for a run's copy of a single file
    return root if has_project and _is_own(name.partition(".")[0]) else None


def _is_own(package: str) -> bool:
    """Whether an imported top-level module or package is user code: Python source, not installed, not __main__."""
    if package.startswith(("__", USER_MODULE)):
        return False
    location = _location(sys.modules.get(package))
    return location is not None and not is_installed(location) and (location.suffix == ".py" or location.is_dir())


def _location(module: Any) -> Path | None:
    values = getattr(module, "__dict__", {})
    file = values.get("__file__")
    if isinstance(file, str):
        path = absolute(file)
        return path.parent if path.name == "__init__.py" else path
    with contextlib.suppress(KeyError, TypeError, StopIteration):
        return Path(next(iter(values["__path__"]))).resolve()
    return None


def _added_to_path(execution: Execution) -> list[str]:
    return [str(Path(entry).resolve()) for entry in sys.path if entry not in execution.path_before]


@contextlib.contextmanager
def _importing_from_project(execution: Execution) -> Iterator[None]:
    """Makes the project's modules importable inside the context, then moves them into the execution's package."""
    entries = [str(folder) for folder in execution.folders]
    hidden = _take_own_modules() if execution.folders else {}
    modules_before = set(sys.modules)
    wrote_no_bytecode = sys.dont_write_bytecode
    # Installed packages take precedence over project modules, so that a local datasets.py shadows nothing. A run's
    # source copy goes first, however, because the original may be on the path too.
    is_copy = copy_folder(execution.path) is not None
    sys.path[:] = [*entries, *sys.path] if is_copy else [*sys.path, *entries]
    sys.dont_write_bytecode = True
    importlib.invalidate_caches()
    _running.append(execution)
    try:
        yield
    finally:
        _running.pop()
        new = [name for name in list(sys.modules) if name not in modules_before and not name.startswith(USER_MODULE)]
        roots = {name: _project_root(name, execution) for name in new}  # computed before any module is renamed
        for name, root in roots.items():
            if root is not None:
                _adopt(name, root, execution)
        sys.modules.update(hidden)
        sys.dont_write_bytecode = wrote_no_bytecode
        of_libraries = [entry for entry in sys.path if entry not in execution.path_before and is_installed(Path(entry))]
        sys.path[:] = [*execution.path_before, *of_libraries]


def _take_own_modules() -> dict[str, ModuleType]:
    """Removes user modules (imported by a notebook, say) from `sys.modules`, so that they are imported again."""
    return {name: sys.modules.pop(name) for name in own_modules()}


def _adopt(name: str, root: Path, execution: Execution) -> None:
    """Moves a project module into the execution's package. It stays in `sys.modules`, where torch.compile needs it."""
    module = sys.modules.pop(name)
    module.__name__ = f"{execution.package}._imported.{name}"
    sys.modules[module.__name__] = module
    for value in list(vars(module).values()):
        if isinstance(value, type) and value.__module__ == name:
            value.__module__ = module.__name__
    if vars(module).get("__file__"):
        is_found_by_copy = execution.path.is_relative_to(root) or str(root) in _added_to_path(execution)
        if is_found_by_copy:
            execution.import_roots.add(root)
        else:
            execution.other_roots.add(root)


def constants_to_fp32(values: dict[str, Any]) -> None:
    """Casts the floating-point tensors among `values` to fp32, in place, to match the activation's fp32 inputs."""
    import torch

    for value in values.values():
        if isinstance(value, torch.Tensor) and value.is_floating_point():
            value.data = value.data.float()
