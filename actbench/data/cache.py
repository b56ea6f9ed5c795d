"""The cache folder: each entry is built once, under a lock, and appears atomically.

An entry is a folder named by a hash of everything its content depends on. It is built in a sibling work folder, then
renamed. Its `meta.json`, written last, holds the size and sha256 of every file; an entry that does not match is
rebuilt. The work folder is kept until the entry is complete, so an interrupted build can resume.
"""

import contextlib
import hashlib
import json
import os
import re
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from filelock import FileLock, Timeout

from actbench.errors import BadInput, Problem, RunFailed
from actbench.files import user_path
from actbench.messages import NOTICE, log
from actbench.store.atomic import flush, sha256, sha256_once, write_text
from actbench.store.run import data_sha256

FORMAT = 1
META = "meta.json"
ALWAYS_HASHED = 1 << 30  # bytes, which take a second or two to hash; larger files are rehashed only if modified
ENTRY = re.compile(r"(builtin|texts|tokens)/[0-9a-f]{16,}|builtin/text")

Build = Callable[[Path, Path], dict[str, Any]]


@dataclass(frozen=True)
class Entry:
    """A complete cache entry.

    facts: its metadata, as JSON data.
    title: its name in messages.
    built: True if it was built just now, False if it was found in the cache.
    """

    folder: Path
    facts: dict[str, Any]
    title: str
    built: bool = False


def root() -> Path:
    if folder := os.environ.get("ACTBENCH_CACHE"):
        return user_path(folder)
    return user_path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "actbench"


def work_folder(folder: Path) -> Path:
    return folder.with_suffix(".work")


def fetch(folder: Path, build: Build, title: str) -> Entry:
    """Returns the entry in a folder. If it is missing or damaged, builds it by calling `build(new_folder, work)`.

    `build` fills the new folder and returns the entry's metadata. It may keep intermediate results in `work`, and call
    `write_checksum` to mark them as complete. Raises RunFailed if the cache cannot be written. Other errors from
    `build` propagate.
    """
    entry = open_entry(folder, verify=True)
    if entry is None:
        try:
            folder.parent.mkdir(parents=True, exist_ok=True)
            lock = FileLock(folder.with_suffix(".lock"))
            try:
                locked = lock.acquire(timeout=0)
            except Timeout:
                log.log(NOTICE, f"{title}: waiting for another process that is packing it")
                locked = lock.acquire()
            with locked:
                entry = open_entry(folder, verify=True)  # the process that held the lock may have built it
                if entry is None:
                    reason = "the cache entry is damaged" if folder.exists() else "not in the cache yet"
                    log.log(NOTICE, f"{title}: preparing ({reason})")
                    return _build(folder, build, title)
        except OSError as error:
            hint = "free some space or set ACTBENCH_CACHE to another folder"
            raise RunFailed(f"{folder.parent}: cannot write the cache: {error.strerror or error} ({hint})") from error
    log.info(f"{title}: found in the cache ({folder})")
    return entry


def _build(folder: Path, build: Build, title: str) -> Entry:
    work = work_folder(folder)
    new = work / "entry"
    shutil.rmtree(new, ignore_errors=True)
    new.mkdir(parents=True)
    write_text(work / "title", title)
    try:
        facts = build(new, work)
        files = {}
        for path in sorted(new.iterdir()):
            files[path.name] = {"bytes": path.stat().st_size, "sha256": sha256(path)}
        meta = {"format": FORMAT, "what": title, "files": files, "facts": facts, "facts_sha256": data_sha256(facts)}
        (new / META).write_text(json.dumps(meta, indent=1) + "\n", encoding="utf-8")
        for path in (*new.iterdir(), new):
            flush(path)
        if folder.is_dir():  # a damaged entry
            shutil.rmtree(folder)
        folder.unlink(missing_ok=True)
        new.rename(folder)
        flush(folder.parent)
    except BaseException:
        can_resume = any(work.rglob("*.sha256"))
        shutil.rmtree(new if can_resume else work, ignore_errors=True)
        raise
    for name, file in files.items():
        if (folder / name).stat().st_size > ALWAYS_HASHED:
            remember(_version(folder / name), str(file["sha256"]))
    shutil.rmtree(work, ignore_errors=True)
    return Entry(folder, facts, title, built=True)


def write_checksum(*files: Path) -> None:
    """Marks intermediate results in a work folder as complete, by recording their hashes."""
    write_text(Path(f"{files[0]}.sha256"), " ".join(map(sha256, files)))


def checksum_matches(*files: Path) -> bool:
    """Returns whether the files still have the hashes that `write_checksum` recorded."""
    recorded = _read(Path(f"{files[0]}.sha256"))
    return recorded is not None and all(map(Path.is_file, files)) and recorded == " ".join(map(sha256, files))


def open_entry(folder: Path, *, verify: bool = False) -> Entry | None:
    """Returns the entry in a folder, if it is complete. `verify` also checks the hashes of its files."""
    try:
        meta = json.loads((folder / META).read_text(encoding="utf-8"))
        if meta.get("facts_sha256") not in (None, data_sha256(meta["facts"])):  # older entries have none
            return None
        for name, file in meta["files"].items():
            path = folder / name
            if path.stat().st_size != file["bytes"] or (verify and _current_sha256(path) != file["sha256"]):
                return None
        if meta["format"] != FORMAT:
            return None
        return Entry(folder, meta["facts"], meta.get("what", ""))
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return None


def folders() -> dict[str, Path]:
    """Returns the folders of all entries, complete or not, by name. Ignores folders that the user has added."""
    paths = sorted(path.with_suffix("") for path in root().glob("*/*") if path.is_dir())
    by_name = {f"{path.parent.name}/{path.name}": path for path in paths}
    return {name: path for name, path in by_name.items() if ENTRY.fullmatch(name)}


def describe(folder: Path) -> dict[str, Any]:
    entry = open_entry(folder)
    facts = entry.facts if entry else {}
    tokens = facts.get("tokens")
    if facts.get("splits"):
        tokens = sum(split["tokens"] for split in facts["splits"].values())
    return {
        "state": "whole" if entry else "unfinished",
        "size_bytes": _size_bytes(folder),
        "tokens": tokens,
        "text": entry.title if entry else _read(work_folder(folder) / "title"),
    }


def _size_bytes(folder: Path) -> int:
    size = 0
    for path in _on_disk(folder):
        size += sum(file.stat().st_size for file in path.rglob("*") if file.is_file())
    return size


def remove(folder: Path) -> int:
    """Removes an entry, complete or not, and returns its size in bytes. Raises BadInput while it is being built."""
    try:
        with FileLock(folder.with_suffix(".lock"), timeout=0):
            size = _size_bytes(folder)
            for path in _on_disk(folder):
                shutil.rmtree(path)
    except Timeout:
        raise BadInput(Problem("is being packed by another process", str(folder))) from None
    return size


def _on_disk(folder: Path) -> list[Path]:
    return [path for path in (folder, *folder.parent.glob(f"{folder.name}.*")) if path.is_dir()]


def file_sha256(path: Path) -> str:
    """Returns a file's sha256, which is computed again only when the file has changed or moved. Raises OSError."""
    return memoized(_version(path), lambda: sha256(path))


def _current_sha256(path: Path) -> str:
    """Like `file_sha256`, but each process hashes a small file again, because disk corruption changes no timestamp."""
    return file_sha256(path) if path.stat().st_size > ALWAYS_HASHED else sha256_once(path)


def _version(path: Path) -> list[Any]:
    stat = path.stat()
    return [str(path.resolve()), stat.st_size, stat.st_ino, stat.st_mtime_ns, stat.st_ctime_ns]


def memoized(key: Any, compute: Callable[[], str]) -> str:
    text = recall(key)
    if text is None:
        text = compute()
        remember(key, text)
    return text


def recall(key: Any, kind: str = "files") -> str | None:
    return _read(_memo_path(key, kind))


def remember(key: Any, text: str, kind: str = "files") -> None:
    """Caches a short string on disk. This is only an optimisation, so write errors are ignored."""
    memo = _memo_path(key, kind)
    with contextlib.suppress(OSError):
        memo.parent.mkdir(parents=True, exist_ok=True)
        memo.write_text(text, encoding="utf-8")


def _memo_path(key: Any, kind: str) -> Path:
    return root() / kind / hashlib.sha256(json.dumps(key).encode()).hexdigest()[:32]


def _read(path: Path) -> str | None:
    try:
        return path.read_text(encoding="utf-8") or None  # empty: another process is writing it
    except OSError, ValueError:
        return None
