"""Removes runs so that, if the process is killed at any moment, each run is either intact or gone.

A run is atomically renamed to a hidden name and then deleted. Anything that a killed process leaves under such a name
is deleted the next time.
"""

import contextlib
import os
import secrets
import shutil
import time
from collections.abc import Collection, Iterable, Sequence
from pathlib import Path

from actbench.errors import BadInput, Problem
from actbench.store.index import INDEX, records
from actbench.store.run import Run, is_locked, lock_of

REMOVED = ".removed-"  # prefix of a run being deleted
IMPORTING = ".arriving-"  # prefix of an archive being imported
ABANDONED_S = 3600.0  # a temporary index file older than this is abandoned


def children(ids: Collection[str], root: Path) -> dict[str, str]:
    """The direct children in `root` of the runs `ids`, as {child: parent}.

    A damaged run's parent is inferred from its name, which begins with the parent's.
    """
    table, damaged = records(root)
    parents = {record.id: str(record.columns["parent"]) for record in table if record.columns["parent"] in ids}
    for name in damaged:
        for parent in ids:
            if name.startswith(f"{parent}-"):
                parents[name] = parent
    return parents


def with_children(runs: Iterable[Run], root: Path) -> list[Run]:
    by_id = {run.id: run for run in runs}
    while new := children(by_id, root).keys() - by_id.keys():
        by_id |= {name: Run(root / name) for name in sorted(new)}
    return list(by_id.values())


def check_removable(runs: Sequence[Run], root: Path) -> None:
    """Raises BadInput for every run that is not in `root`, is being trained, or has a child that would remain."""
    problems = []
    for run in runs:
        if run.folder.parent.resolve() != root.resolve():
            problems.append(Problem(f"{run.folder} is not in {root}/", hint=f"--runs {run.folder.parent}"))
        elif not run.folder.is_symlink() and run.status == "running":
            problems.append(_running(run))
    ids = {run.id for run in runs}
    for child, parent in children(ids, root).items():
        if child not in ids:
            problems.append(Problem(f"{child} was made from {parent}", hint="--with-children removes both"))
    if problems:
        raise BadInput(problems)


def remove(run: Run) -> None:
    """Removes a run's folder, or only the link if it is a symlink. Raises BadInput if it is being trained."""
    from filelock import Timeout

    if run.folder.is_symlink():
        run.folder.unlink()
        return
    hidden = run.folder.with_name(f"{REMOVED}{run.id}-{secrets.token_hex(4)}")
    lock = lock_of(run.folder)
    # If a symlink or a folder has taken the lock file's place, no process can hold the lock.
    is_usable = not Path(lock.lock_file).is_symlink() and not Path(lock.lock_file).is_dir()
    try:
        with lock.acquire(timeout=0) if is_usable else contextlib.nullcontext():  # blocks any new training
            run.folder.rename(hidden)
    except Timeout:
        raise BadInput(_running(run)) from None
    _delete(hidden)


def clean(root: Path) -> None:
    """Deletes what killed processes have left under hidden names in `root`."""
    with contextlib.suppress(FileNotFoundError):
        for entry in list(os.scandir(root)):
            path = Path(entry.path)
            if entry.name.startswith((REMOVED, IMPORTING)) and not is_locked(path):
                _delete(path)
            elif entry.name.startswith(f".{INDEX}.") and time.time() - entry.stat().st_mtime > ABANDONED_S:
                path.unlink(missing_ok=True)


def size_bytes(run: Run) -> int:
    """The size of the run's folder, links not followed."""
    if run.folder.is_symlink():
        return 0
    return sum(path.lstat().st_size for path in run.folder.rglob("*") if path.is_symlink() or path.is_file())


def _delete(folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)  # removes links, not their targets; another process may clean too
    if folder.exists():
        shutil.rmtree(folder)  # raises the underlying error


def _running(run: Run) -> Problem:
    return Problem(f"{run.id} is being trained", hint="stop it first")
