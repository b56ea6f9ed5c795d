"""The documents of a corpus: one `Source` for text files, the built-in text and data sets of the hub.

A source's cache key is known before its documents are read, so text that is already packed is not read again.
"""

from __future__ import annotations

import glob
import hashlib
import io
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from actbench.config.corpus import FilesCorpus, HubCorpus, PlainCorpus
from actbench.data import builtin, cache
from actbench.data.file_formats import ENDINGS, TEXT, Row, kind_of, read_rows
from actbench.errors import MAX_FILE_PROBLEMS, BadInput, Problem, Say, nearest, silent
from actbench.files import PACKED, open_bytes, open_text, unreadable, user_path

BLOCK = 1 << 20  # characters that are read at a time

_SPLIT_NAME = re.compile(
    r"(?<![a-z])(?:(train)|valid|val|dev|eval|test|h[eo]ld[-_ ]?out)"
    r"(?:ing|ation|uation)?(?:[-_ ]?(?:set|data))?(?![a-z])"
)
# What may differ between the names of two splits' files: endings, the hub's hashes, numbers, and sizes such as 10M.
_NUMBERING = re.compile(r"\..*|[0-9a-f]{16}|-of-|\d+[kmb]?|part|shard|chunk|[-_ ]")
_NO_REST = ("", "")
# Files that `datasets` stores next to a data set's Arrow files: metadata, and cached results of `map` and `filter`.
_DATASETS_SIDECARS = re.compile(r"(dataset_info|dataset_dict|state)\.json|cache-.*\.arrow")
SPLITS_SHARE = 0.25  # if a smaller fraction of a folder's entries is named like splits, the names count as titles


class Document(NamedTuple):
    """A document's text in blocks, so that a long one need not be in memory as a whole.

    `position` is JSON data with which the source resumes after the document, or a function that returns it. `held_out`
    says whether its file is for validation; None: a hash of the text decides.
    """

    blocks: Iterable[str]
    position: Any
    held_out: bool | None = None


@dataclass(frozen=True)
class Source:
    """A corpus that can be read.

    name: for messages.
    key: JSON data; equal keys mean equal documents in equal order.
    facts: JSON data for the manifest.
    documents: yields the documents from the first one (None) or after a document's position; raises BadInput.
    held_out: for text files, the indices of the validation files.
    """

    name: str
    key: dict[str, Any]
    facts: dict[str, Any]
    documents: Callable[[Any], Iterator[Document]]
    held_out: tuple[int, ...] = ()

    def has_carriage_returns(self) -> bool:
        """Returns whether lines end in anything but `\\n`; reads the text once."""
        blocks = (block for document in self.documents(None) for block in document.blocks)
        return cache.remembered([self.key, "returns"], lambda: str(any("\r" in block for block in blocks))) == "True"


def unix_lines(blocks: Iterable[str]) -> Iterator[str]:
    """Yields the same text with lines ended by `\\n`."""
    lines = io.IncrementalNewlineDecoder(None, translate=True)
    yield from map(lines.decode, blocks)
    yield lines.decode("", final=True)


def open_source(corpus: PlainCorpus, say: Say) -> Source:
    """Opens a corpus that is not a mixture. Raises BadInput when it cannot be found."""
    if isinstance(corpus, FilesCorpus):
        return files_source(corpus.files, corpus.text_field, say, validation_first=bool(corpus.max_tokens))
    if isinstance(corpus, HubCorpus):
        from actbench.data.hub import hub_source

        return hub_source(corpus, say)
    facts = {"source": "builtin", "versions": builtin.frozen_text(say).facts["versions"]}
    return Source("the builtin corpus", facts, facts, numbered(lambda: builtin.cached_documents(say)))


def numbered(read: Callable[[], Iterable[str]]) -> Callable[[Any], Iterator[Document]]:
    """Returns the `documents` of a Source whose texts `read` yields; a document's position is its number."""

    def documents(position: int | None) -> Iterator[Document]:
        for number, text in islice(enumerate(read(), start=1), position, None):
            yield Document([text], number)

    return documents


def files_source(
    patterns: list[str], text_field: str = "text", say: Say = silent, *, validation_first: bool = False
) -> Source:
    """Opens text files. `validation_first` puts the validation files first, for a reader that stops early.

    Raises BadInput for all patterns without a file, or the first unreadable file.
    """
    paths = _without_copies(expand(patterns, say), say)
    if validation_first:
        for_validation = {paths[number] for number in _for_validation(paths)}
        paths.sort(key=lambda path: path not in for_validation)
    hashes, held_out = [_sha256(path) for path in paths], _for_validation(paths, say)

    def documents(position: Any) -> Iterator[Document]:
        first, n_read = position or (0, 0)
        for number, path in enumerate(paths[first:], start=first):
            for blocks in read_file(path, text_field, n_read):
                n_read += 1
                yield Document(blocks, (number, n_read), number in held_out if held_out else None)
            n_read = 0

    name = str(paths[0]) if len(paths) == 1 else f"{paths[0]} and {len(paths) - 1} more"
    # Without names: moved files are still the same text.
    files = [[kind_of(path), sha] for path, sha in zip(paths, hashes, strict=True)]
    key = {"source": "files", "files": files, "field": text_field}
    listed = [{"path": str(path), "sha256": sha} for path, sha in zip(paths, hashes, strict=True)]
    return Source(name, key, {"source": "files", "files": listed, "text_field": text_field}, documents, held_out)


def _sha256(path: Path) -> str:
    try:
        return cache.file_sha256(path)
    except OSError as error:
        raise unreadable(path, error) from None


def _without_copies(paths: list[Path], say: Say) -> list[Path]:
    """Skips compressed copies next to their originals, and warns about other files with identical text."""
    originals: dict[tuple[Path, str], Path] = {}
    for path, sha in zip(paths, _text_hashes(paths), strict=True):
        original = originals.setdefault((path.with_suffix("") if _is_compressed(path) else path, sha), path)
        if original != path:
            say(f"{path} is a packed copy of {original}: the text is read once")
    commonest, times = Counter(sha for _, sha in originals).most_common(1)[0]
    if times > 1:
        first, second, *_ = (path for (_, sha), path in originals.items() if sha == commonest)
        say(f"warning: {first} and {second} hold the same text, which counts {times} times")
    return list(originals.values())


def _is_compressed(path: Path) -> bool:
    return path.suffix.lower() in PACKED


def _text_hashes(paths: list[Path]) -> list[str]:
    """Returns hashes that are equal for equal texts. Only files with identical beginnings are fully decompressed."""

    def unpacked(path: Path, *, whole: bool) -> str:
        with open_bytes(path) as file:
            return (hashlib.file_digest(file, "sha256") if whole else hashlib.sha256(file.read(1 << 16))).hexdigest()

    if not any(map(_is_compressed, paths)):
        return [_sha256(path) for path in paths]
    starts = {path: unpacked(path, whole=False) for path in paths}
    counts = Counter(starts.values())
    return [unpacked(path, whole=True) if counts[start] > 1 else start for path, start in starts.items()]


class _Split(NamedTuple):
    """A split in the name of a file or folder, and the `rest` of that name: the text before and after it."""

    entry: Path
    is_training: bool
    rest: tuple[str, str]


def _for_validation(paths: Sequence[Path], say: Say = silent) -> tuple[int, ...]:
    """Returns the indices of files named like wiki.valid.tokens: a validation split beside a matching training split.

    Two names match if their rests are equal, or if one has none, as valid.txt beside news_train.txt.
    """
    entries = {entry for path in paths for entry in (path, *path.parents)}  # files, and the folders above them
    splits = [split for entry in entries for split in _splits_in(entry)]
    trained: defaultdict[Path, set[tuple[str, str]]] = defaultdict(set)
    for entry, _, rest in (split for split in splits if split.is_training):
        trained[entry.parent] |= {rest, _NO_REST}
    with_bare_train = {entry.parent for entry, is_training, rest in splits if is_training and rest == _NO_REST}
    named = [split for split in splits if not split.is_training]
    matched = {entry for entry, _, rest in named if rest in trained[entry.parent] or entry.parent in with_bare_train}
    n_entries = Counter(entry.parent for entry in entries if entry.name)
    n_named = Counter(split.entry.parent for split in splits)
    held_out = {entry for entry in matched if n_named[entry.parent] >= SPLITS_SHARE * n_entries[entry.parent]}

    files = set(paths) - {split.entry for split in splits if split.is_training}
    doubtful = {entry for entry, _, rest in named if entry in files and (rest == _NO_REST or trained[entry.parent])}
    missed = [entry for entry in matched | doubtful if held_out.isdisjoint((entry, *entry.parents))]
    if missed and doubtful != set(paths):
        hint = "to hold it out, put the texts into folders named train and valid"
        say(f"warning: {min(missed)} is not held out, but read like the other texts ({hint})")
    return tuple(number for number, path in enumerate(paths) if not held_out.isdisjoint((path, *path.parents)))


def _splits_in(path: Path) -> Iterator[_Split]:
    name = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", path.name).lower()  # myTrainData is my_train_data
    for match in _SPLIT_NAME.finditer(name):
        yield _Split(path, bool(match[1]), (name[: match.start()], _NUMBERING.sub("", name[match.end() :])))


def read_file(path: Path, text_field: str, skipped: int = 0) -> Iterator[Iterable[str]]:
    """Yields documents after the first `skipped`: one per plain text file, or one per row with text in other formats.

    Raises BadInput naming the file, and the line where there are lines.
    """
    if kind_of(path).startswith(TEXT):
        return iter([_blocks(path)][skipped:])
    texts = (row_text(row, text_field, row.where) for row in read_rows(path, only=text_field))
    return islice(([text] for text in texts if text is not None), skipped, None)


def _blocks(path: Path) -> Iterator[str]:
    with open_text(path, newline="") as file:
        while block := file.read(BLOCK) + file.readline():  # no word spans two blocks
            yield block


def row_text(row: dict[str, Any], text_field: str, where: str) -> str | None:
    """Returns a row's text, None for a null. Raises BadInput when it is missing, not text, or no valid Unicode."""
    if isinstance(row, Row) and row.fault:
        raise BadInput(Problem(row.fault, where))
    if text_field not in row and text_field.lower() in row:  # a table's columns are named in lower case
        text_field = text_field.lower()
    if text_field not in row:
        raise BadInput(Problem(f"no field '{text_field}'", where, "corpus.text_field", nearest(text_field, [*row])))
    value = row[text_field]
    if not isinstance(value, str | None):
        message = f"'{text_field}' holds {type(value).__name__}, expected text"
        raise BadInput(Problem(message, where, "corpus.text_field"))
    try:
        (value or "").encode()
    except UnicodeEncodeError as error:
        raise BadInput(Problem(f"'{text_field}' is not valid Unicode: {error.reason}", where)) from None
    return value


def expand(patterns: list[str], say: Say = silent) -> list[Path]:
    """Returns the files that paths, folders and globs (`**` descends) name: sorted, each once.

    Raises BadInput for all patterns without a file.
    """
    files: dict[Path, Path] = {}
    problems: list[Problem] = []
    for pattern in patterns:
        path = user_path(pattern)
        try:
            root = next(part for part in (path, *path.parents) if part.exists())  # its brackets are literal
            # Path.glob would take hidden files too.
            names = glob.glob(str(path.relative_to(root)), root_dir=root, recursive=True)  # noqa: PTH207
            found = [path] if root == path else [root / name for name in sorted(names)]
            paths = [file for file in found if not file.is_dir()]
            paths = paths or [file for folder in found for file in _files_in(folder, say)]
        except OSError as error:
            problems.append(Problem(f"cannot be read: {error.strerror}", str(error.filename), "corpus.files"))
            continue
        problems += [] if paths else [_no_match(path, pattern, suggest=len(problems) < MAX_FILE_PROBLEMS)]
        files |= {real: path for path in paths if (real := path.resolve()) not in files}
    if problems:
        raise BadInput(problems)
    return sorted(files.values(), key=str)


def _walk(folder: Path, roots: tuple[Path, ...]) -> Iterator[Path]:
    """Yields a folder's non-hidden files recursively. Follows links to folders, unless they overlap one of `roots`."""
    for path in sorted(path for path in folder.iterdir() if not path.name.startswith(".")):
        if not path.is_dir():
            yield path
        elif not path.is_symlink():
            yield from _walk(path, roots)
        elif not any(path.resolve().is_relative_to(root) or root.is_relative_to(path.resolve()) for root in roots):
            yield from _walk(path, (*roots, path.resolve()))


def _files_in(folder: Path, say: Say) -> list[Path]:
    """Lists a folder's texts: only the files with known extensions, if there are any."""
    files = list(_walk(folder, (folder.resolve(),)))
    if any(path.name == "dataset_info.json" for path in files):
        files = [path for path in files if not _DATASETS_SIDECARS.fullmatch(path.name)]
    endings = tuple(ending + packed for ending in ENDINGS for packed in ("", *PACKED))
    known = [path for path in files if path.name.lower().endswith(endings)] or files
    if others := set(files) - set(known):
        left_out = f"{len(others):,} of {len(files):,} files are left out for their endings, first {min(others)}"
        say(f"warning: {folder}: {left_out} (a glob takes files of any ending)")
    return known


def _no_match(path: Path, pattern: str, *, suggest: bool) -> Problem:
    if path.is_dir():
        return Problem("the folder holds no file", pattern, "corpus.files")
    if glob.has_magic(pattern):
        return Problem("matches no file", pattern, "corpus.files", f"looked in {Path.cwd()}")
    known = [sibling.name for sibling in path.parent.glob("[!.]*")] if suggest else []
    return Problem("no such file", pattern, "corpus.files", nearest(path.name, known))
