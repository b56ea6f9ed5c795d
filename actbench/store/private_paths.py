"""Removes the user's folders from a run's records, for an export. The run's own files are not changed.

This is safe because a run's name, pairing and tables depend on the hashes of its data. A path in its record is only a
label, or the place where a corpus can be found again.
"""

import hashlib
import json
import mmap
import re
from collections.abc import Callable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cached_property
from pathlib import Path
from typing import Any, cast

import yaml

from actbench.store.run import Run, data_sha256
from actbench.store.schema import Failure, RunInfo, Summary
from actbench.store.writer import RECORDS

USERS_TEXT = ("labels", "classes")  # keys whose values may look like paths
OUTSIDE = re.compile(r"(hf:)?((?:/|~/|\.\./).+)", re.DOTALL)  # a path that does not start in the working directory
FOLDERS_IN_TEXT = re.compile(r"(?<![\w/.:])~?/(?:[^/\s'\"]+/)+")
BETWEEN_PATHS = re.compile(r", (?=/|~/|\.\./)")


@dataclass(frozen=True)
class PublicRun(Run):
    """A view of a run with its paths shortened, as they would be in an export from the working directory `here`."""

    here: Path | None

    @cached_property
    def info(self) -> RunInfo:
        return cast(RunInfo, without_folders(Run(self.folder).info, self.here))

    @cached_property
    def summary(self) -> Summary:
        return cast(Summary, without_folders(Run(self.folder).summary, self.here))

    @property
    def failure(self) -> str:
        return message_without_folders(Run(self.folder).failure)


def public_records(run: Run, here: Path | None) -> dict[str, bytes]:
    """Returns the new contents of the files that an export rewrites, by file name.

    These are the files that record paths, and the manifest, which holds their hashes.
    """
    changed = {}
    for name in RECORDS:
        if name not in run.file_hashes and (run.is_finished or not (run.folder / name).is_file()):
            continue
        is_yaml = name.endswith(".yaml")
        text = run.file(name).read_text(encoding="utf-8")
        data = yaml.safe_load(text) if is_yaml else json.loads(text)
        public = runnable_without_folders(data, here) if is_yaml else without_folders(data, here)
        if public != data:
            changed[name] = _as_yaml(public) if is_yaml else _as_json(public)
    if (reason := message_without_folders(run.failure)) != run.failure:
        changed["failure.json"] = _as_json({**run.read("failure.json", Failure), "reason": reason})
    if run.manifest is None:
        return changed
    hashes = {name: hashlib.sha256(content).hexdigest() for name, content in changed.items()}
    summary = without_folders(run.manifest["summary"], here)
    manifest = {**run.manifest, "summary": summary, "files": run.file_hashes | hashes}
    if manifest != run.manifest:
        changed["manifest.json"] = _as_json({**manifest, "sha256": data_sha256(manifest)})
    return changed


def without_folders(data: Any, here: Path | None) -> Any:
    """Returns the JSON data with every path made relative to `here`, or else reduced to its file name."""
    return _with_paths(data, lambda text: _shortened(text, here))


def runnable_without_folders(data: Any, here: Path | None) -> Any:
    """Like `without_folders`, for recipes and studies, in which two paths must not become one.

    If names from different folders would match the same file, they go into numbered folders: "../news/*.txt" and
    "../code/*.txt" become "folder-1/*.txt" and "folder-2/*.txt".
    """
    public: dict[str, str] = {}
    _with_paths(data, lambda text: public.setdefault(text, _shortened(text, here)))
    paths = {text: Path(text.removeprefix("hf:")) for text in public if OUTSIDE.fullmatch(text)}
    reduced = {text: path for text, path in paths.items() if public[text].removeprefix("hf:") == path.name}
    numbers: dict[Path, int] = {}
    for text, path in reduced.items():
        if any(_clash(path, other) for other in reduced.values()):
            number = numbers.setdefault(path.parent, len(numbers) + 1)
            public[text] = f"{public[text].removesuffix(path.name)}folder-{number}/{path.name}"
    return _with_paths(data, public.__getitem__)


def _clash(a: Path, b: Path) -> bool:
    """Whether two paths or patterns in different folders could mean the same file, if they were in one folder."""
    return a.parent != b.parent and (a.name == b.name or fnmatchcase(a.name, b.name) or fnmatchcase(b.name, a.name))


def _with_paths(data: Any, change: Callable[[str], str]) -> Any:
    if isinstance(data, dict):
        return {key: value if key in USERS_TEXT else _with_paths(value, change) for key, value in data.items()}
    if isinstance(data, list):
        return [_with_paths(value, change) for value in data]
    if isinstance(data, str):
        return ", ".join(map(change, BETWEEN_PATHS.split(data)))
    return data


def message_without_folders(message: str) -> str:
    """Returns the error message with every absolute path reduced to its file name."""
    return FOLDERS_IN_TEXT.sub("", message)


def names_home(content: Path | bytes) -> bool:
    """Whether the content includes a path into the user's home folder, as an activation's source code might."""
    home = f"{Path.home()}/".encode()
    if not Path.home().name:  # the root folder, as in many containers, says nothing about the user
        return False
    if isinstance(content, bytes):
        return home in content
    if content.suffix == ".safetensors" or not content.stat().st_size:  # weights may spell a short path by chance
        return False
    with content.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        return mapped.find(home) >= 0


def _shortened(text: str, here: Path | None) -> str:
    match = OUTSIDE.fullmatch(text)
    if match is None:
        return text
    prefix, path = match[1] or "", Path(match[2]).expanduser()
    home = Path.home()
    # If `here` is the home folder or lies above it, even a relative path would reveal private folder names.
    if here is not None and not home.is_relative_to(here) and path.is_relative_to(here) and ".." not in path.parts:
        return f"{prefix}{path.relative_to(here)}"
    return prefix + ("~" if path == home else path.name)


def _as_json(data: object) -> bytes:
    return (json.dumps(data, indent=1, ensure_ascii=False) + "\n").encode()


def _as_yaml(data: object) -> bytes:
    return yaml.safe_dump(data, sort_keys=False, allow_unicode=True).encode()
