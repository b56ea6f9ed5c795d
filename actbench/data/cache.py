"""The cache folder: each entry is built once, under a lock, and appears atomically.

An entry is a folder named by a hash of everything its content depends on. It is built in a sibling work folder, then
renamed. Its `meta.json`, written last, holds the size and sha256 of every file; an entry that does not match is
rebuilt. The work folder is kept until the entry is complete, so an interrupted build can resume.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from filelock import FileLock, Timeout

from actbench.errors import BadInput, Problem, RunFailed, Say
from actbench.store.atomic import flush, sha256
from actbench.store.run import data_sha256

FORMAT = 1
META = "meta.json"
ENTRY = re.compile(r"(builtin|texts|tokens)/[0-9a-f]{16,}|builtin/text")


@dataclass(frozen=True)
class Entry:
    """A complete entry: its folder, its facts (JSON data), its title in messages, and whether it was just built."""

    folder: Path
    facts: dict[str, Any]
    title: str
    built: bool = False


def root() -> Path:
    """`$ACTBENCH_CACHE`, or `actbench` in `$XDG_CACHE_HOME`, or `~/.cache/actbench`."""
    if folder := os.environ.get("ACTBENCH_CACHE"):
        return Path(folder).expanduser()
    shared = os.environ.get("XDG_CACHE_HOME")
    return (Path(shared) if shared else Path.home() / ".cache") / "actbench"


def fetch(kind: str, key: str, build: Callable[[Path, Path], dict[str, Any]], say: Say, title: str) -> Entry:
    """Returns the entry `kind`/`key`; builds it with `build(folder, work) -> facts` where the cache has none.

    `build` fills the folder. It may keep intermediate results in `work`, marking each finished step with a JSON file.
    Raises RunFailed when the cache cannot be written; errors of `build` pass through.
    """
    place = root() / kind / key
    entry = open_entry(place, verify=True)
    if entry is None:
        try:
            place.parent.mkdir(parents=True, exist_ok=True)
            with _locked(place, lambda: say(f"{title}: waiting for another process that is packing it")):
                entry = open_entry(place, verify=True)  # the process that held the lock may have built it
                if entry is None:
                    reason = "the cache entry is damaged" if place.exists() else "not in the cache yet"
                    say(f"{title}: packing ({reason})")
                    return _build(place, build, title)
        except OSError as error:
            hint = "free some space or set ACTBENCH_CACHE to another folder"
            raise RunFailed(f"{place.parent}: cannot write the cache: {error.strerror or error} ({hint})") from error
    say(f"{title}: found in the cache ({place})")
    return entry


@contextlib.contextmanager
def _locked(place: Path, on_wait: Callable[[], None]) -> Iterator[None]:
    """Holds an entry's lock; calls `on_wait` where another process has it."""
    lock = FileLock(place.with_suffix(".lock"))
    try:
        lock.acquire(timeout=0)
    except Timeout:
        on_wait()
        lock.acquire()
    try:
        yield
    finally:
        lock.release()


def _build(place: Path, build: Callable[[Path, Path], dict[str, Any]], title: str) -> Entry:
    work = place.with_suffix(".work")
    folder = work / "entry"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    (work / "title").write_text(title, encoding="utf-8")
    try:
        facts = build(folder, work)
        files = {path.name: {"bytes": path.stat().st_size, "sha256": sha256(path)} for path in sorted(folder.iterdir())}
        meta = {"format": FORMAT, "what": title, "files": files, "facts": facts, "facts_sha256": data_sha256(facts)}
        (folder / META).write_text(json.dumps(meta, indent=1) + "\n", encoding="utf-8")
        for path in (*folder.iterdir(), folder):
            flush(path)
        shutil.rmtree(place) if place.is_dir() else place.unlink(missing_ok=True)
        folder.rename(place)
        flush(place.parent)
    except BaseException:
        shutil.rmtree(folder, ignore_errors=True)
        if next(work.rglob("*.json"), None) is None:  # nothing to resume from
            shutil.rmtree(work, ignore_errors=True)
        raise
    for name, file in files.items():
        remember(_version(place / name), str(file["sha256"]))
    shutil.rmtree(work, ignore_errors=True)
    return Entry(place, facts, title, built=True)


def open_entry(place: Path, *, verify: bool = False) -> Entry | None:
    """Returns the entry in a folder, if it is complete. `verify` rehashes files modified since the last check."""
    try:
        meta = json.loads((place / META).read_text(encoding="utf-8"))
        if meta.get("facts_sha256") not in (None, data_sha256(meta["facts"])):  # older entries have none
            return None
        for name, file in meta["files"].items():
            path = place / name
            if path.stat().st_size != file["bytes"] or (verify and file_sha256(path) != file["sha256"]):
                return None
        return Entry(place, meta["facts"], meta.get("what", "")) if meta["format"] == FORMAT else None
    except (OSError, ValueError, KeyError, TypeError, AttributeError):
        return None


def places() -> list[Path]:
    """Returns the folders of all entries, complete or not, sorted. Folders of other names are the user's."""
    folders = {path.with_suffix("") for path in root().glob("*/*") if path.is_dir()}
    return sorted(folder for folder in folders if ENTRY.fullmatch(f"{folder.parent.name}/{folder.name}"))


def unfinished_title(place: Path) -> str | None:
    """Returns the title of an incomplete entry."""
    return _read(place.with_suffix(".work") / "title")


def size_bytes(place: Path) -> int:
    """Returns the size of an entry with its work folder."""
    return sum(file.stat().st_size for folder in _folders(place) for file in folder.rglob("*") if file.is_file())


def remove(place: Path) -> int:
    """Removes an entry, complete or not, and returns its size in bytes. Raises BadInput while it is being built."""

    def refuse() -> None:
        raise BadInput(Problem("is being packed by another process", str(place)))

    with _locked(place, refuse):
        size = size_bytes(place)
        for folder in _folders(place):
            shutil.rmtree(folder)
    return size


def _folders(place: Path) -> list[Path]:
    return [path for path in (place, *place.parent.glob(f"{place.name}.*")) if path.is_dir()]


def file_sha256(path: Path) -> str:
    """Returns a file's sha256, which is computed again only when the file has changed or moved. Raises OSError."""
    return remembered(_version(path), lambda: sha256(path))


def _version(path: Path) -> list[Any]:
    stat = path.stat()
    return [str(path.resolve()), stat.st_size, stat.st_ino, stat.st_mtime_ns, stat.st_ctime_ns]


def remembered(key: Any, compute: Callable[[], str]) -> str:
    """Returns the result of `compute`, cached on disk by `key` (JSON data)."""
    if (text := recall(key)) is None:
        remember(key, text := compute())
    return text


def recall(key: Any, kind: str = "files") -> str | None:
    """Returns the text that was remembered for a key."""
    return _read(_memo_path(key, kind))


def remember(key: Any, text: str, kind: str = "files") -> None:
    """Caches a short text. This is only an optimisation, so write errors are ignored."""
    memo = _memo_path(key, kind)
    with contextlib.suppress(OSError):
        memo.parent.mkdir(parents=True, exist_ok=True)
        memo.write_text(text, encoding="utf-8")


def _memo_path(key: Any, kind: str) -> Path:
    return root() / kind / hashlib.sha256(json.dumps(key).encode()).hexdigest()[:32]


def _read(path: Path) -> str | None:
    try:
        return path.read_text(encoding="utf-8") or None  # empty: another process is writing it
    except (OSError, ValueError):
        return None
