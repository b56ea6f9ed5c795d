"""Takes the user's folders out of a run's record, for an export. The run's own files are not changed.

A run's name, its pairs and its tables go by the hashes of its data, so a path in its record is only a label, or the
place in which to look for a text again.
"""

import hashlib
import json
import mmap
import re
from pathlib import Path
from typing import Any

import yaml

from actbench.store.run import Run, data_sha256
from actbench.store.writer import RECORDS

USERS_TEXT = ("labels", "classes")  # keys whose values may look like paths
OUTSIDE = re.compile(r"(hf:)?((?:/|~/|\.\./).+)", re.DOTALL)  # a path that does not start in the working directory
BETWEEN_PATHS = re.compile(r", (?=/|~/|\.\./)")


def public_records(run: Run) -> dict[str, bytes]:
    """The contents of those of a finished run's files that change: its records, and the manifest with their hashes."""
    assert run.manifest is not None
    changed = {}
    for name in RECORDS:
        if name not in run.file_hashes:
            continue
        is_yaml = name.endswith(".yaml")
        text = run.file(name).read_text(encoding="utf-8")
        data = yaml.safe_load(text) if is_yaml else json.loads(text)
        public = without_folders(data)
        if public != data:
            changed[name] = _as_yaml(public) if is_yaml else _as_json(public)
    hashes = {name: hashlib.sha256(content).hexdigest() for name, content in changed.items()}
    summary = without_folders(run.manifest["summary"])
    manifest = {**run.manifest, "summary": summary, "files": run.file_hashes | hashes}
    if manifest != run.manifest:
        changed["manifest.json"] = _as_json({**manifest, "sha256": data_sha256(manifest)})
    return changed


def without_folders(data: Any) -> Any:
    """JSON data in which every path is relative to the working directory, or else only the name of its file."""
    if isinstance(data, dict):
        return {key: value if key in USERS_TEXT else without_folders(value) for key, value in data.items()}
    if isinstance(data, list):
        return [without_folders(value) for value in data]
    if isinstance(data, str):
        return ", ".join(map(_shortened, BETWEEN_PATHS.split(data)))
    return data


def names_home(content: Path | bytes) -> bool:
    """Whether a file has a path into the user's home folder, as the code of an activation may."""
    home = f"{Path.home()}/".encode()
    if isinstance(content, bytes):
        return home in content
    if not content.stat().st_size:
        return False
    with content.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapped:
        return mapped.find(home) >= 0


def _shortened(text: str) -> str:
    match = OUTSIDE.fullmatch(text)
    if match is None:
        return text
    prefix, path = match[1] or "", Path(match[2]).expanduser()
    here, home = Path.cwd(), Path.home()
    is_in_project = not home.is_relative_to(here)  # from the home folder, or above it, any path is private
    if is_in_project and path.is_relative_to(here) and ".." not in path.parts:
        return f"{prefix}{path.relative_to(here)}"
    return prefix + ("~" if path == home else path.name)


def _as_json(data: object) -> bytes:
    return (json.dumps(data, indent=1, ensure_ascii=False) + "\n").encode()


def _as_yaml(data: object) -> bytes:
    return yaml.safe_dump(data, sort_keys=False, allow_unicode=True).encode()
