"""Finds the source files of a custom activation that are copied into a run, and computes the hash for the run's name.

A self-contained file is stored as activation-HASH.py. A file that imports project modules or reads data files is stored
with them in the folder activation-HASH/. These dependencies are found by executing the file.
"""

from __future__ import annotations

import contextlib
import hashlib
import inspect
import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actbench.activations.arguments import is_block
from actbench.activations.constructor import construct, suitable_width
from actbench.activations.context import on_cpu, widen
from actbench.activations.custom.construction import construct_as_written
from actbench.activations.custom.execution import Execution, copy_folder, execute, watching_reads
from actbench.activations.custom.faults import example_inputs
from actbench.activations.custom.isolation import DTYPE, MATMUL_PRECISION, isolated, silenced
from actbench.activations.custom.loading import Stamps, activation_in, loaded, stamps
from actbench.activations.custom.source_hash import definition_hash, file_hash
from actbench.activations.options import SMALL_WIDTH
from actbench.activations.registry import by_file, get, is_built_in, is_import_path, source_file, split_import_path
from actbench.activations.validation import validate_options
from actbench.legacy.module_paths import RECORDED_AS

if TYPE_CHECKING:
    from actbench.activations.base import Activation

TAG = "+"  # in a `code_hash`, separates the source hash from tags for anything else that affects the results
FP32 = "fp32"
SEEDED = "seeded"  # a random initialisation uses the run's seed; runs without this tag all share one initialisation
CORRECTED, RESIZED = "corrected", "resized"  # see legacy/corrected.py


@dataclass(frozen=True)
class Sources:
    """The source files of an activation that a run stores. The copies' paths are relative to the run's folder."""

    digest: str
    main: str  # the copy of the file that defines the activation
    copies: dict[str, Path | bytes]


@dataclass
class _Trace:
    """The files that an activation used and the settings that it changed while being loaded, built and called."""

    files: dict[str, Path] = field(default_factory=dict)  # keyed by path in the source copy; empty for a single file
    tags: list[str] = field(default_factory=list)
    stamps: Stamps = field(default_factory=dict)
    digest: str = ""  # hash of all the files; empty for a single file
    is_repeatable: bool = True  # whether the file can be executed twice in one process


_traces: dict[tuple[type[Activation], str, str], _Trace] = {}


def code_hash(name: str, whole_file: bool = False, options: Mapping[str, Any] | None = None) -> str | None:
    """Returns a hash of a custom or plug-in activation's code; None if it is built in or has no source file.

    The hash ignores comments and unused definitions. It covers the project modules and data files that the activation
    uses with these options. With `whole_file`, a self-contained file is hashed byte for byte (sha256), which is how
    earlier versions identified runs. Raises BadInput if the activation cannot be loaded.
    """
    if is_built_in(name):
        return None
    name = by_file(name)
    cls = get(name)
    file = source_file(name)
    trace = _trace(name, options or {})
    kept = sources(name, options or {})
    tags = list(trace.tags)
    if kept is None:  # a plug-in
        code = _installed_code(cls)
        if code is None:
            return None
        digest = hashlib.sha256(code).hexdigest() if whole_file else definition_hash(code, cls.__name__)
    elif file is None:  # given by import path, so the run stores only the import statement
        digest = kept.digest
        if code := _installed_code(cls):
            tags.append(definition_hash(code, cls.__name__))
    elif whole_file and not trace.files:
        digest = hashlib.sha256(file.read_bytes()).hexdigest()
    else:
        digest = kept.digest
    return TAG.join([digest, *tags])


def is_updated(name: str, recorded: str) -> bool:
    """Whether the activation's installed code has changed since the `code_hash` in `recorded` was computed.

    The installed code is either a plug-in, or the package that a run's source copy imports.
    """
    hashes = {part for part in recorded.split(TAG) if part not in ("", FP32, SEEDED, CORRECTED, RESIZED)}
    if source_file(name):  # the first hash is that of the run's own source copy
        hashes.discard(recorded.partition(TAG)[0])
    if not hashes:
        return False
    of_whole_file = hashlib.sha256(_installed_code(get(name)) or b"").hexdigest()  # the hash used by earlier versions
    return hashes.isdisjoint({installed_hash(name), of_whole_file})


def installed_hash(name: str) -> str:
    cls = get(name)
    return definition_hash(_installed_code(cls) or b"", cls.__name__)


def sources(name: str, options: Mapping[str, Any]) -> Sources | None:
    """Returns the source files that a run stores for the activation; None for a built-in or plug-in activation.

    Raises BadInput if the activation cannot be loaded.
    """
    name = by_file(name)
    file = source_file(name)
    if file is None:
        if not is_import_path(name):
            return None
        # Stored as a file, so that the import needs `runs trust` like any other code in an imported run.
        module, attribute = split_import_path(name) or ("", "")
        module = RECORDED_AS.get(module, module)  # a moved module's old and new paths give the same run name
        return _single_file(f"from {module} import {attribute}\n".encode(), attribute)
    trace = _trace(name, options)
    if not trace.files:
        return _single_file(file.read_bytes(), name.rpartition(":")[2])
    folder = f"activation-{trace.digest[:8]}"
    copies = {f"{folder}/{place}": path for place, path in trace.files.items()}
    main = next(copy for copy, path in copies.items() if path.samefile(file))
    return Sources(trace.digest, main, dict(copies))


def can_be_executed_again(name: str, options: Mapping[str, Any]) -> bool:
    """Whether this process can execute the activation's file a second time, which testing a copy of it requires."""
    return _trace(name, options).is_repeatable


def contents(source: Path | bytes) -> bytes:
    return source if isinstance(source, bytes) else source.read_bytes()


def _single_file(code: bytes, attribute: str) -> Sources:
    digest = definition_hash(code, attribute)
    copy = f"activation-{digest[:8]}.py"
    return Sources(digest, copy, {copy: code})


def _installed_code(cls: type[Activation]) -> bytes | None:
    try:
        return Path(inspect.getfile(cls)).read_bytes()
    except OSError, TypeError:  # typed into an interactive session, or written in C
        return None


def _trace(name: str, options: Mapping[str, Any]) -> _Trace:
    """Returns the activation's trace. Cached until a file that the activation opened is edited."""
    key = (get(name), name, repr(sorted(options.items())))
    if key not in _traces or stamps(_traces[key].stamps) != _traces[key].stamps:
        with silenced():
            _traces[key] = _new_trace(name, options)
    return _traces[key]


def _new_trace(name: str, options: Mapping[str, Any]) -> _Trace:
    """Traces a fresh execution of the file, because code that is already loaded may have cached its file reads."""
    file = source_file(name)
    if file is None:
        return _Trace(tags=_tags(_try_out(get(name), options)))
    with watching_reads() as read:
        try:
            execution = execute(file)
        except Exception, SystemExit:  # e.g. the file registers something that can be registered only once
            execution = loaded(file)
        cls = activation_in(execution.values, name.rpartition(":")[2], str(file))
        changed = _try_out(cls, options)
    opened = read | execution.read | execution.module_files()
    files = {path for path in opened if path.is_file()}
    trace = _Trace(tags=_tags(changed | execution.changed), stamps=stamps(opened))
    trace.is_repeatable = execution is not loaded(file)
    if len(files) > 1:
        trace.files = _places(execution, files)
        trace.digest = _hash_of_files(trace.files, execution.path)
    return trace


def _try_out(cls: type[Activation], options: Mapping[str, Any]) -> set[str]:
    """Builds and calls the activation. Returns the torch settings that it changes.

    The result also has DTYPE if the activation was upcast, and SEEDED if its initialisation is random.
    """
    changed: set[str] = set()
    with on_cpu(), contextlib.suppress(Exception):  # `option_problems` reports the error
        checked = validate_options(cls, options)
        width = suitable_width(cls, checked, SMALL_WIDTH)
        activation, changed = construct_as_written(cls, checked, width)
        if widen(activation):
            changed.add(DTYPE)
        if not is_block(checked) and _states_differ(activation, construct(cls, checked, width, seed=1)):
            changed.add(SEEDED)
        with isolated():
            for is_training in (True, False):
                activation.train(is_training)
                activation(*example_inputs(activation, width))
    return changed


def _states_differ(first: Activation, second: Activation) -> bool:
    pairs = zip([*first.parameters(), *first.buffers()], [*second.parameters(), *second.buffers()], strict=True)
    return any(not a.nan_to_num().equal(b.nan_to_num().to(a.dtype)) for a, b in pairs)


def _tags(changed: set[str]) -> list[str]:
    """Returns the tags to append to the code hash, so that a stored run that was trained differently is not reused.

    A stored run without FP32 used the dtype or matmul precision that the code set. A stored run without SEEDED had the
    same initialisation for every seed.
    """
    applies = {FP32: bool(changed & {DTYPE, MATMUL_PRECISION}), SEEDED: SEEDED in changed}
    return [tag for tag in applies if applies[tag]]


def _places(execution: Execution, files: set[Path]) -> dict[str, Path]:
    """Returns the files keyed by their path in a run's source copy.

    Paths are relative to the deepest folder that contains the files and their import roots. Modules imported from
    elsewhere on `sys.path` go to the top level of the copy, where the copy's imports will find them.
    """
    roots = {}  # for files from elsewhere on `sys.path`; the innermost root wins
    for root in sorted(execution.other_roots):
        for file in files:
            if file.is_relative_to(root):
                roots[file] = root
    folders = list(execution.import_roots)
    for file in files - roots.keys():
        is_package = file.name == "__init__.py"  # the path must then include the package's folder name
        folders.append(file.parent.parent if is_package else file.parent)
    if copy := copy_folder(execution.path):
        folders.append(copy)
    top = Path(os.path.commonpath(folders))
    return {file.relative_to(roots.get(file, top)).as_posix(): file for file in sorted(files)}


def _hash_of_files(files: dict[str, Path], main: Path) -> str:
    digests = {}
    for place in sorted(files, key=Path):
        content = files[place].read_bytes()
        digests[place] = file_hash(content) if place.endswith(".py") else hashlib.sha256(content).hexdigest()
    main_place = next(place for place, file in files.items() if file == main)
    return hashlib.sha256(repr((main_place, digests)).encode()).hexdigest()
