"""Lists the files of a corpus: those that its paths, folders and globs name, without copies of one another."""

import glob
import hashlib
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice, product
from pathlib import Path

from actbench.data import cache
from actbench.data.file_formats import COLUMNS, EXTENSIONS, LONG_SUFFIXES, kind_of
from actbench.data.tokens.token_files import is_token_file
from actbench.errors import MAX_FILE_PROBLEMS, BadInput, Problem, nearest
from actbench.files import COMPRESSED, open_text, unreadable, user_path
from actbench.messages import log

TOKEN_IDS = "token ids"  # a kind of file
HASHED_BLOCK = 1 << 12  # characters

# Files that `datasets` stores next to a data set's Arrow files: metadata, and cached results of `map` and `filter`.
_DATASETS_SIDECARS = re.compile(r"(dataset_info|dataset_dict|state)\.json|cache-.*\.arrow")
_NO_TEXT = re.compile(r".*\.(png|jpe?g|gif|webp)|.*thumbs\.db|meta(data)?\.json", re.IGNORECASE)
_TEXT_ENDINGS = tuple(extension + suffix for extension, suffix in product(EXTENSIONS, ("", *COMPRESSED)))
_EMPTY_HASH = hashlib.sha256().hexdigest()


def file_kind(path: Path) -> str:
    """Returns TOKEN_IDS, or the kind of a file of text, such as ".jsonl.gz"."""
    return TOKEN_IDS if is_token_file(path) else kind_of(path)


def file_sha256(path: Path) -> str:
    """Returns the hash of a file's bytes. Raises BadInput if it cannot be read."""
    try:
        return cache.file_sha256(path)
    except OSError as error:
        raise unreadable(path, error) from None


def expand(patterns: list[str]) -> list[Path]:
    """Returns the files that paths, folders and globs (`**` descends) name: sorted, each once.

    A glob that matches files takes no folders, and warns of those. Raises BadInput for all patterns without a file.
    """
    by_real_path: dict[Path, Path] = {}
    skipped_folders: list[Path] = []
    problems: list[Problem] = []
    for pattern in patterns:
        path = user_path(pattern)
        try:
            matches = _matches(path)
            folders = [match for match in matches if match.is_dir()]
            files = [match for match in matches if not match.is_dir()]
            if files:
                skipped_folders += folders
            else:
                for folder in folders:
                    files += _files_in(folder)
        except OSError as error:
            problems.append(Problem(f"cannot be read: {error.strerror}", str(error.filename), "corpus.files"))
            continue
        if not files:
            problems.append(_no_match(path, pattern, suggest=len(problems) < MAX_FILE_PROBLEMS))
        # Of several links to one file, an earlier pattern's counts, and within a pattern the last.
        of_pattern = {file.resolve(): file for file in files}
        by_real_path = of_pattern | by_real_path
    if problems:
        raise BadInput(problems)
    _warn_of_unread_folders(skipped_folders, by_real_path.values())
    return sorted(by_real_path.values(), key=str)


def _matches(path: Path) -> list[Path]:
    """Returns the files and folders that a path or a glob names. Brackets in a part that exists are literal."""
    root = next(part for part in (path, *path.parents) if part.exists())
    if root == path:
        return [path]
    # Path.glob would take hidden files too.
    names = glob.glob(str(path.relative_to(root)), root_dir=root, recursive=True)  # noqa: PTH207
    return [root / name for name in sorted(names)]


def _warn_of_unread_folders(skipped: Iterable[Path], files: Iterable[Path]) -> None:
    """Warns of the skipped folders that are not empty, and from which no pattern has taken a file."""
    unread = set(skipped)
    for folder in {file.parent for file in files}:
        unread -= {folder, *folder.parents}
    with_content = [folder for folder in unread if any(folder.glob("[!.]*"))]
    if with_content:
        message = f"a glob that matches files skips folders: {len(with_content):,} skipped, first {min(with_content)}"
        log.warning(f"{message} (name them too, or descend with **)")


def _files_in(folder: Path) -> list[Path]:
    """Lists a folder's texts: those with known extensions, else token files, else all but pictures and metadata."""
    files = list(_walk(folder, (folder.resolve(),)))
    if any(path.name == "dataset_info.json" for path in files):
        files = [path for path in files if not _DATASETS_SIDECARS.fullmatch(path.name)]
    # Dolma lists the documents of part-0.npy in part-0.csv.gz, which is no text to train on.
    indexes = {path.with_suffix(".csv.gz") for path in files if path.match("part-*.npy")}
    candidates = [path for path in files if not _NO_TEXT.fullmatch(path.name) and path not in indexes]
    chosen = [path for path in candidates if path.name.lower().endswith(_TEXT_ENDINGS)]
    if not chosen:
        token_files = [path for path in candidates if is_token_file(path)]
        chosen = token_files or candidates or files
    if others := set(files) - set(chosen):
        left_out = f"{len(others):,} of {len(files):,} files are skipped for their names, first {min(others)}"
        log.warning(f"{folder}: {left_out} (a glob takes files of any name)")
    return chosen


def _walk(folder: Path, roots: tuple[Path, ...]) -> Iterator[Path]:
    """Yields a folder's non-hidden files recursively. Follows links to folders, unless they overlap one of `roots`."""
    for path in sorted(folder.iterdir()):
        if path.name.startswith("."):
            continue
        if not path.is_dir():
            yield path
        elif not path.is_symlink():
            yield from _walk(path, roots)
        else:
            target = path.resolve()
            overlaps = any(target.is_relative_to(root) or root.is_relative_to(target) for root in roots)
            if not overlaps:
                yield from _walk(path, (*roots, target))


def _no_match(path: Path, pattern: str, *, suggest: bool) -> Problem:
    if path.is_dir():
        return Problem("the folder holds no file", pattern, "corpus.files")
    if glob.has_magic(pattern):
        return Problem("matches no file", pattern, "corpus.files", f"looked in {Path.cwd()}")
    siblings = []
    if suggest:
        siblings = [sibling.name for sibling in path.parent.glob("[!.]*")]
    return Problem("no such file", pattern, "corpus.files", nearest(path.name, siblings))


def without_copies(paths: list[Path]) -> list[Path]:
    """Skips compressed copies next to their originals, and warns about other files with identical text."""
    hashes = _text_hashes(paths)
    originals: dict[tuple[Path, str], Path] = {}
    for path in paths:
        original = originals.setdefault((_uncompressed_name(path), hashes[path]), path)
        if original != path:
            log.info(f"{path} is a compressed copy of {original}: the text is read once")
    kept = list(originals.values())

    by_text: dict[str, list[Path]] = {}
    for path in kept:
        if hashes[path] != _EMPTY_HASH:
            by_text.setdefault(hashes[path], []).append(path)
    same = max(by_text.values(), key=len, default=[])
    if len(same) > 1:
        log.warning(f"{same[0]} and {same[1]} hold the same text, which counts {len(same)} times")
    else:
        _warn_of_other_formats(kept)
    return kept


def _warn_of_other_formats(paths: Iterable[Path]) -> None:
    """Warns of a pair like a.jsonl and a.parquet, which is usually one text in two formats."""
    by_stem: dict[Path, Path] = {}
    for path in paths:
        uncompressed = _uncompressed_name(path)
        if uncompressed.suffix.lower() not in EXTENSIONS:
            continue
        first = by_stem.setdefault(uncompressed.with_suffix(""), path)
        if first != path:
            log.warning(f"{first} and {path} are both read: if they hold the same text, it counts twice")
            return


def _uncompressed_name(path: Path) -> Path:
    is_compressed = path.suffix.lower() in (*COMPRESSED, *LONG_SUFFIXES)
    return path.with_suffix("") if is_compressed else path


def _text_hashes(paths: list[Path]) -> dict[Path, str]:
    """Returns hashes that are equal for equal texts. Only files with identical beginnings are read whole."""
    hashes = {path: _text_hash(path, n_blocks=1) for path in paths}
    counts = Counter(hashes.values())
    for path in paths:
        if counts[hashes[path]] > 1:
            hashes[path] = cache.memoized([file_sha256(path), "text"], partial(_text_hash, path, n_blocks=None))
    return hashes


def _text_hash(path: Path, n_blocks: int | None) -> str:
    """Hashes a file's first blocks of text, whatever its compression and line ends. A binary file's bytes count."""
    if file_kind(path).startswith((*COLUMNS, TOKEN_IDS)):
        return file_sha256(path)
    with suppress(BadInput), open_text(path) as file:
        digest = hashlib.sha256()
        blocks = iter(lambda: file.read(HASHED_BLOCK), "")
        for block in islice(blocks, n_blocks):
            digest.update(block.encode())
        return digest.hexdigest()
    return file_sha256(path)  # an unreadable text is reported when it is read
