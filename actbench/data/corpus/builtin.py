"""The corpus `builtin`: English technical prose from the documentation of Python and of the packages below.

Nothing is downloaded. The corpus is extracted from the installed packages on first use, and cached. Upgrading a package
does not change the cached corpus, so finished runs can still be reused.
"""

import contextlib
import importlib.metadata
import json
import platform
import shutil
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from pathlib import Path, PurePosixPath
from typing import Any

from actbench.data import cache
from actbench.data.corpus.prose import FILTER_VERSION, paragraphs, texts_in
from actbench.messages import log
from actbench.store import Run

MIN_CHARACTERS = 200  # modules with less prose are skipped
ENTRY = "builtin/text"  # the folder in the cache
FILE = "documents.jsonl"

DISTRIBUTIONS = (
    "aiohttp", "attrs", "click", "datasets", "filelock", "fonttools", "fsspec", "huggingface_hub", "jinja2",
    "lightning", "matplotlib", "mpmath", "networkx", "numpy", "packaging", "pandas", "pillow", "pydantic",
    "pyparsing", "python-dateutil", "rich", "scipy", "setuptools", "sympy", "torch", "torchmetrics", "typer",
)  # fmt: skip

_SKIPPED_FOLDERS = frozenset({"test", "tests", "testing", "_vendor", "_vendored", "vendor", "idle_test"})
# Written when a wheel is built, and different on every machine that builds one.
_GENERATED = frozenset({"__config__.py", "version.py", "_version.py", "_version_meson.py"})
# Parts of the standard library that some systems package separately.
_OPTIONAL_MODULES = frozenset({"distutils", "ensurepip", "idlelib", "lib2to3", "tkinter", "turtledemo", "pydoc_data"})


def frozen_text() -> cache.Entry:
    """Returns the cache entry of the corpus. Its metadata includes the `versions` of the source packages.

    Raises RunFailed if the cache cannot be written.
    """
    folder = cache.root() / ENTRY
    if entry := cache.open_entry(folder, verify=True):
        return entry
    entry = cache.fetch(folder, _build, "the builtin corpus")
    log.info(f"the builtin corpus depends on the installed packages: copy {folder} to train on the same data elsewhere")
    return entry


def can_be_rebuilt() -> bool:
    """Returns whether the installed packages would reproduce the cached corpus."""
    entry = cache.open_entry(cache.root() / ENTRY)
    return entry is None or entry.facts["versions"] == versions()


def how_to_restore(run: Run) -> str:
    """Returns a hint on how to restore the version of the built-in corpus that the run was trained on."""
    data: Mapping[str, Any] = run.info["data"]
    cached_versions = frozen_text().facts["versions"]
    needed = []
    for name, version in data.get("corpus", {}).get("versions", {}).items():
        if version != cached_versions.get(name):
            needed.append(f"{name} {version}" if version else f"no {name}")
    advice = f"to get the old corpus, replace {cache.root() / ENTRY} with that folder of the old cache"
    if needed:
        advice += f", or remove it and run with {', '.join(needed)}"
    return advice


def cached_documents() -> Iterator[str]:
    """Yields the documents of the cached corpus. Raises RunFailed if the cache cannot be written."""
    with (frozen_text().folder / FILE).open(encoding="utf-8") as lines:
        yield from map(json.loads, lines)


def _build(folder: Path, _: Path) -> dict[str, Any]:
    """Extracts the corpus, or copies the corpus that an earlier release of actbench has cached.

    That release cached one corpus per set of package versions. The entry that matches the installed versions is
    preferred, and otherwise the newest.
    """
    folders = [path for path in cache.folders().values() if path.parent.name == "builtin"]
    opened = [cache.open_entry(path, verify=True) for path in folders]
    entries = sorted(filter(None, opened), key=_preference)
    if entries:
        best = entries[-1]
        shutil.copyfile(best.folder / FILE, folder / FILE)
        return best.facts
    n_documents = characters = 0
    with (folder / FILE).open("w", encoding="utf-8") as lines:
        for document in documents():
            lines.write(json.dumps(document) + "\n")
            n_documents += 1
            characters += len(document)
    return {"versions": versions(), "documents": n_documents, "characters": characters}


def _preference(entry: cache.Entry) -> tuple[bool, float]:
    return entry.facts["versions"] == versions(), (entry.folder / FILE).stat().st_mtime


def versions() -> dict[str, str | None]:
    """Returns the version of everything that the corpus depends on: the prose filter, Python and each package."""
    numbers: dict[str, str | None] = {"filter": str(FILTER_VERSION), "python": platform.python_version()}
    for name in DISTRIBUTIONS:
        package = _distribution(name)
        # A package that does not list its files contributes no documents.
        numbers[name] = package.version if package and package.read_text("RECORD") else None
    return numbers


def _distribution(name: str) -> importlib.metadata.Distribution | None:
    try:
        return importlib.metadata.distribution(name)
    except importlib.metadata.PackageNotFoundError:
        return None


def documents() -> Iterator[str]:
    """Extracts the documents from the installed packages, which takes about ten seconds of one core.

    A document is a page of the language reference, or a module's prose. Its paragraphs are separated by an empty line,
    and no paragraph occurs twice.
    """
    seen: set[str] = set()
    for texts in _pages():
        new_paragraphs = []
        for text in texts:
            for paragraph in paragraphs(text):
                if paragraph not in seen:
                    seen.add(paragraph)
                    new_paragraphs.append(paragraph)
        document = "\n\n".join(new_paragraphs)
        if len(document) >= MIN_CHARACTERS:
            yield document


def _pages() -> Iterator[Iterable[str]]:
    """Yields the unfiltered strings of each page of the language reference, and of each module."""
    from pydoc_data.topics import topics

    yield from ([topics[name]] for name in sorted(topics))
    for path in chain(_standard_library(), *map(_sources, DISTRIBUTIONS)):
        with contextlib.suppress(OSError, UnicodeDecodeError):
            yield texts_in(path.read_text(encoding="utf-8"))


def _standard_library() -> Iterator[Path]:
    """Yields the standard library's Python sources, sorted; the same ones on every platform."""
    folder = Path(sysconfig.get_path("stdlib"))
    for name in sorted(sys.stdlib_module_names - _OPTIONAL_MODULES):
        if (folder / f"{name}.py").is_file():
            yield folder / f"{name}.py"
        files = {path.relative_to(folder).as_posix(): path for path in (folder / name).rglob("*.py")}
        yield from (files[file] for file in sorted(files) if _is_source(PurePosixPath(file)))


def _sources(name: str) -> Iterator[Path]:
    """Yields the Python sources that an installed package lists as its own, sorted."""
    distribution = _distribution(name)
    if distribution is None:
        return
    files = {file.as_posix(): file for file in distribution.files or []}
    for path in sorted(files):
        if _is_source(files[path]):
            yield Path(str(files[path].locate()))


def _is_source(file: PurePosixPath) -> bool:
    return (
        file.suffix == ".py"
        and file.parts[0] != ".."
        and file.name not in _GENERATED
        and not file.name.startswith(("test_", "conftest"))
        and _SKIPPED_FOLDERS.isdisjoint(file.parts[:-1])
    )
