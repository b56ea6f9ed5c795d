"""The documents of a corpus: one `Source` for text files, the built-in text and data sets of the hub.

A source's cache key is known before its documents are read, so text that is already packed is not read again.
"""

import glob
import hashlib
import io
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, replace
from itertools import chain, islice
from pathlib import Path
from typing import Any, NamedTuple

from actbench.config.corpus import FilesCorpus, HubCorpus, PlainCorpus, reads_end_literally
from actbench.data import cache
from actbench.data.corpus import builtin
from actbench.data.corpus.end_marks import has_mark, split_blocks, split_text
from actbench.data.corpus.split import joined_files, validation_files
from actbench.data.file_formats import (
    COLUMNS,
    EXTENSIONS,
    JSON,
    LONG_SUFFIXES,
    TEXT,
    Row,
    begins_as_json,
    begins_as_strings,
    kind_of,
    read_rows,
)
from actbench.data.tokens.token_files import all_or_no_token_files, is_token_file
from actbench.errors import MAX_FILE_PROBLEMS, BadInput, Problem, Say, nearest, rewriting_problems, silent
from actbench.files import COMPRESSED, open_bytes, open_text, unreadable, user_path

BLOCK = 1 << 20  # characters that are read at a time
TOKEN_IDS = "token ids"  # a kind of file

# Files that `datasets` stores next to a data set's Arrow files: metadata, and cached results of `map` and `filter`.
_DATASETS_SIDECARS = re.compile(r"(dataset_info|dataset_dict|state)\.json|cache-.*\.arrow")
_NO_TEXT = re.compile(r".*\.(png|jpe?g|gif|webp)|.*thumbs\.db|meta(data)?\.json", re.IGNORECASE)
_EMPTY = hashlib.sha256().hexdigest()
_UTF_16 = re.compile(r"(?:[^\0]\0){64}")  # ASCII text in UTF-16, read as UTF-8


class Document(NamedTuple):
    """A document's text in blocks, so that a long one need not be in memory as a whole.

    `position` is JSON data with which the source resumes after the document, or a function that returns it; None
    where it cannot. `held_out` says whether its file is for validation; None: a hash of the text decides.
    """

    blocks: Iterable[str]
    position: Any
    held_out: bool | None = None


Documents = Callable[[Any], Iterator[Document]]


@dataclass(frozen=True)
class Source:
    """A corpus that can be read.

    name: for messages.
    key: JSON data; equal keys mean equal texts in equal order.
    facts: JSON data for the manifest.
    documents: yields the documents from the first one (None) or after a document's position; raises BadInput.
    held_out: for text files, the indices of the validation files.
    split_warnings: doubts about those, for a reader that splits the text.
    marks: the strings at which the texts are split into documents.
    token_files: its files, if they hold token ids. It has no documents then.
    """

    name: str
    key: dict[str, Any]
    facts: dict[str, Any]
    documents: Documents
    held_out: tuple[int, ...] = ()
    split_warnings: Iterable[str] = ()
    marks: Sequence[str] = ()
    token_files: Sequence[Path] = ()

    def has_carriage_returns(self) -> bool:
        """Returns whether lines end in anything but `\\n`; reads the text once."""
        blocks = (block for document in self.documents(None) for block in document.blocks)
        return cache.memoized([self.key, "returns"], lambda: str(any("\r" in block for block in blocks))) == "True"

    def has_marks(self, marks: Sequence[str]) -> bool:
        """Returns whether a document has one of the end marks; reads the text once."""
        blocks = (block for document in self.documents(None) for block in document.blocks)
        marked = (has_mark(block, marks) for block in blocks)
        return cache.memoized([self.key, "marks", marks], lambda: str(any(marked))) == "True"

    def has_blank_documents(self) -> bool:
        """Returns whether a document is empty or all white space; reads the text once."""
        texts = (unless_blank(document.blocks) for document in self.documents(None))
        return cache.memoized([self.key, "blank"], lambda: str(None in texts)) == "True"


def unless_blank(blocks: Iterable[str]) -> Iterator[str] | None:
    """Returns a document's blocks, or None if they hold nothing but white space."""
    start, rest = [], iter(blocks)
    for block in rest:
        start.append(block)
        if block.strip():
            return chain(start, rest)
    return None


def unix_lines(blocks: Iterable[str]) -> Iterator[str]:
    """Yields the same text with lines ended by `\\n`."""
    lines = io.IncrementalNewlineDecoder(None, translate=True)
    yield from map(lines.decode, blocks)
    yield lines.decode("", final=True)


def open_source(corpus: PlainCorpus, say: Say, marks: Sequence[str] = ()) -> Source:
    """Opens a corpus that is not a mixture, whose documents end at `marks`. Raises BadInput when it cannot be found."""
    if reads_end_literally(corpus):
        marks = ()
    if isinstance(corpus, FilesCorpus):
        return files_source(corpus.files, corpus.text_field, say, marks, validation_first=bool(corpus.max_tokens))
    if isinstance(corpus, HubCorpus):
        from actbench.data.hub import hub_source

        return hub_source(corpus, say, marks)
    facts = {"source": "builtin", "versions": builtin.frozen_text(say).facts["versions"]}
    return Source("the builtin corpus", facts, facts, numbered(lambda: builtin.cached_documents(say)))


def under_key(key: str) -> AbstractContextManager[None]:
    """Reports problems of the `corpus` section under another key, such as that of a mixture's part."""
    return rewriting_problems(lambda problem: replace(problem, key=problem.key.replace("corpus", key, 1)))


def numbered(read: Callable[[], Iterable[str]]) -> Documents:
    """Returns the `documents` of a Source whose texts `read` yields; a document's position is its number."""

    def documents(position: int | None) -> Iterator[Document]:
        for number, text in islice(enumerate(read(), start=1), position, None):
            yield Document([text], number)

    return documents


def files_source(
    patterns: list[str],
    text_field: str = "text",
    say: Say = silent,
    marks: Sequence[str] = (),
    *,
    validation_first: bool = False,
) -> Source:
    """Opens text files. `validation_first` puts the validation files first, for a reader that stops early.

    Raises BadInput for all patterns without a file, or the first unreadable file.
    """
    paths = expand(patterns, say)
    hold_ids = all_or_no_token_files(paths)
    paths = _without_copies(paths, say)
    if joined := set(joined_files(paths)):
        say(f"warning: {min(joined)} is skipped: by its name, it joins two splits that are beside it")
        paths = [path for path in paths if path not in joined]
    if validation_first:
        for_validation = {paths[number] for number in validation_files(paths)}
        paths.sort(key=lambda path: path not in for_validation)
    warnings: list[str] = []
    hashes, held_out = [_sha256(path) for path in paths], validation_files(paths, warnings.append)
    kinds = {path: _kind(path) for path in paths}
    _warn_of_misread_json(kinds, say)

    def documents(position: Any) -> Iterator[Document]:
        first, n_read = position or (0, 0)
        for number, path in enumerate(paths[first:], start=first):
            for blocks in read_file(path, text_field, n_read, marks):
                n_read += 1
                yield Document(blocks, (number, n_read), number in held_out if held_out else None)
            n_read = 0

    name = str(paths[0]) if len(paths) == 1 else f"{paths[0]} and {len(paths) - 1} more"
    # Without names: moved files are still the same text.
    files = [[kinds[path], sha] for path, sha in zip(paths, hashes, strict=True)]
    key = {"source": "files", "files": files, "field": text_field}
    listed = [{"path": str(path), "sha256": sha} for path, sha in zip(paths, hashes, strict=True)]
    facts = {"source": "files", "files": listed, "text_field": text_field}
    return Source(name, key, facts, documents, held_out, warnings, marks, paths if hold_ids else ())


def _kind(path: Path) -> str:
    return TOKEN_IDS if is_token_file(path) else kind_of(path)


def _sha256(path: Path) -> str:
    try:
        return cache.file_sha256(path)
    except OSError as error:
        raise unreadable(path, error) from None


def _warn_of_misread_json(kinds: dict[Path, str], say: Say) -> None:
    """Warns of JSON in a text file, and of a JSON list of strings among other files, which may be an index of them."""
    as_text, lists = [], []
    for path, kind in kinds.items():
        with suppress(BadInput):  # an unreadable file is reported when it is read
            if kind.startswith(TEXT) and begins_as_json(path):
                as_text.append(path)
            elif kind.startswith(JSON) and begins_as_strings(path):
                lists.append(path)
    if as_text:
        hint = "name such files .jsonl to read the text of each object"
        say(f"warning: {as_text[0]} looks like JSON, but is read as plain text with all its keys and quotes ({hint})")
    if 0 < len(lists) < len(kinds):
        say(f"warning: each string in {lists[0]} is read as a document (a glob can leave the file out)")


def _without_copies(paths: list[Path], say: Say) -> list[Path]:
    """Skips compressed copies next to their originals, and warns about other files with identical text."""
    originals: dict[tuple[Path, str], Path] = {}
    for path, sha in zip(paths, _text_hashes(paths), strict=True):
        original = originals.setdefault((path.with_suffix("") if _is_compressed(path) else path, sha), path)
        if original != path:
            say(f"{path} is a compressed copy of {original}: the text is read once")
    commonest, times = max(Counter(sha for _, sha in originals if sha != _EMPTY).most_common(1), default=("", 0))
    if times > 1:
        first, second, *_ = (path for (_, sha), path in originals.items() if sha == commonest)
        say(f"warning: {first} and {second} hold the same text, which counts {times} times")
    else:
        _warn_of_other_formats(originals.values(), say)
    return list(originals.values())


def _warn_of_other_formats(paths: Iterable[Path], say: Say) -> None:
    """Warns of a pair like a.jsonl and a.parquet, which is usually one text in two formats."""
    by_stem: dict[Path, Path] = {}
    for path in paths:
        plain = path.with_suffix("") if _is_compressed(path) else path
        if plain.suffix.lower() in EXTENSIONS and (first := by_stem.setdefault(plain.with_suffix(""), path)) != path:
            say(f"warning: {first} and {path} are both read: if they hold the same text, it counts twice")
            return


def _is_compressed(path: Path) -> bool:
    return path.suffix.lower() in (*COMPRESSED, *LONG_SUFFIXES)


def _text_hashes(paths: list[Path]) -> list[str]:
    """Returns hashes that are equal for equal texts. Only files with identical beginnings are read whole, and once."""

    def hashed(path: Path, n_blocks: int | None) -> str:
        if not _kind(path).startswith((*COLUMNS, TOKEN_IDS)):
            digest = hashlib.sha256()
            with suppress(BadInput), open_text(path) as file:  # which makes line ends alike
                for block in islice(iter(lambda: file.read(1 << 12), ""), n_blocks):
                    digest.update(block.encode())
                return digest.hexdigest()
        return _sha256(path)  # an unreadable text is reported when it is read

    def whole(path: Path) -> str:
        return cache.memoized([_sha256(path), "text"], lambda: hashed(path, None))

    starts = {path: hashed(path, 1) for path in paths}
    counts = Counter(starts.values())
    return [whole(path) if counts[start] > 1 else start for path, start in starts.items()]


def read_file(path: Path, text_field: str, skipped: int = 0, marks: Sequence[str] = ()) -> Iterator[Iterable[str]]:
    """Yields documents after the first `skipped`: one per plain text file, or one per row with text in other formats.

    Each of `marks` ends a document too. Raises BadInput naming the file, and the line where there are lines.
    """
    kind = _kind(path)
    if kind == TOKEN_IDS:
        raise BadInput(Problem("holds token ids, not text", str(path), hint="token files cannot be part of a mixture"))
    if kind.startswith(TEXT):
        return islice(split_blocks(_blocks(path), marks), skipped, None)
    if kind.startswith(JSON) and _is_empty(path):  # a shard of which a filter left nothing
        return iter([])
    texts = (row_text(row, text_field, row.where) for row in read_rows(path, only=text_field))
    documents = (split_text(text, marks) for text in texts if text is not None)
    return islice(([text] for text in chain.from_iterable(documents)), skipped, None)


def _is_empty(path: Path) -> bool:
    with open_bytes(path) as file:
        return not file.read(1)


def _blocks(path: Path) -> Iterator[str]:
    line = 1
    with open_text(path, newline="") as file:
        while block := file.read(BLOCK) + file.readline():  # no word spans two blocks
            if "\0" in block and (match := _UTF_16.search(block)):
                line += block.count("\n", 0, match.start())
                message = "the text continues in UTF-16, as after PowerShell's >>"
                raise BadInput(Problem(message, f"{path}:{line}", hint="join the parts again, all in UTF-8"))
            line += block.count("\n")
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
    if type(value) in (int, float):  # pandas writes a text such as 1984 as a number, and a missing one as NaN
        value = None if str(value) == "nan" else str(value)
    if not isinstance(value, str | None):
        message = f"'{text_field}' holds {type(value).__name__}, expected text"
        raise BadInput(Problem(message, where, "corpus.text_field"))
    try:
        (value or "").encode()
    except UnicodeEncodeError as error:
        raise BadInput(Problem(f"'{text_field}' is not valid Unicode: {error.reason}", where)) from None
    return value


def expand(patterns: list[str], say: Say) -> list[Path]:
    """Returns the files that paths, folders and globs (`**` descends) name: sorted, each once.

    A glob that matches files takes no folders, and warns of those. Raises BadInput for all patterns without a file.
    """
    named: dict[Path, Path] = {}  # by real path
    folders: list[Path] = []
    problems: list[Problem] = []
    for pattern in patterns:
        path = user_path(pattern)
        try:
            root = next(part for part in (path, *path.parents) if part.exists())  # its brackets are literal
            # Path.glob would take hidden files too.
            names = glob.glob(str(path.relative_to(root)), root_dir=root, recursive=True)  # noqa: PTH207
            matches = [path] if root == path else [root / name for name in sorted(names)]
            files = [match for match in matches if not match.is_dir()]
            folders += [match for match in matches if match.is_dir()] if files else []
            files = files or [file for folder in matches for file in _files_in(folder, say)]
        except OSError as error:
            problems.append(Problem(f"cannot be read: {error.strerror}", str(error.filename), "corpus.files"))
            continue
        problems += [] if files else [_no_match(path, pattern, suggest=len(problems) < MAX_FILE_PROBLEMS)]
        named |= {real: file for file in files if (real := file.resolve()) not in named}
    if problems:
        raise BadInput(problems)
    parents = {path.parent for path in named.values()}
    unread = set(folders).difference(parents, *(parent.parents for parent in parents))
    if skipped := sorted(folder for folder in unread if any(folder.glob("[!.]*"))):
        message = f"a glob that matches files skips folders: {len(skipped):,} skipped, first {skipped[0]}"
        say(f"warning: {message} (name them too, or descend with **)")
    return sorted(named.values(), key=str)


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
    """Lists a folder's texts: those with known extensions, else token files, else all but pictures and metadata."""
    files = list(_walk(folder, (folder.resolve(),)))
    if any(path.name == "dataset_info.json" for path in files):
        files = [path for path in files if not _DATASETS_SIDECARS.fullmatch(path.name)]
    extensions = tuple(extension + suffix for extension in EXTENSIONS for suffix in ("", *COMPRESSED))
    texts = [path for path in files if not _NO_TEXT.fullmatch(path.name)]
    known = [path for path in texts if path.name.lower().endswith(extensions)]
    known = known or [path for path in texts if is_token_file(path)] or texts or files
    if others := set(files) - set(known):
        left_out = f"{len(others):,} of {len(files):,} files are skipped for their names, first {min(others)}"
        say(f"warning: {folder}: {left_out} (a glob takes files of any name)")
    return known


def _no_match(path: Path, pattern: str, *, suggest: bool) -> Problem:
    if path.is_dir():
        return Problem("the folder holds no file", pattern, "corpus.files")
    if glob.has_magic(pattern):
        return Problem("matches no file", pattern, "corpus.files", f"looked in {Path.cwd()}")
    known = [sibling.name for sibling in path.parent.glob("[!.]*")] if suggest else []
    return Problem("no such file", pattern, "corpus.files", nearest(path.name, known))
