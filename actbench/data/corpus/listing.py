"""Expands the paths, folders and globs of a corpus into a list of files, without duplicates."""

import glob
import hashlib
import re
from collections.abc import Callable, Iterable, Iterator
from itertools import product
from pathlib import Path

from actbench.data import cache
from actbench.data.file_formats import COLUMNS, EXTENSIONS, LONG_SUFFIXES, TEXT, begins_as_json, kind_of
from actbench.data.tokens.token_files import is_token_file
from actbench.errors import MAX_FILE_PROBLEMS, BadInput, Problem, unknown_name_hint
from actbench.files import COMPRESSED, open_text, unreadable, user_path
from actbench.messages import log

TOKEN_IDS = "token ids"  # a kind of file
HASHED_BLOCK = 1 << 20  # characters

# Files that `datasets` stores next to a data set's Arrow files: metadata, and cached results of `map` and `filter`.
_DATASETS_SIDECARS = re.compile(r"(dataset_info|dataset_dict|state)\.json|cache-.*\.arrow")
# If a folder's files of unknown format are this many times larger than its recognised files, they are probably the real
# corpus, and the recognised files only describe it.
FAR_LARGER = 10
_NO_TEXT = re.compile(r".*\.(png|jpe?g|gif|webp)|.*thumbs\.db|meta(data)?\.json", re.IGNORECASE)
_TEXT_ENDINGS = tuple(extension + suffix for extension, suffix in product(EXTENSIONS, ("", *COMPRESSED)))


def file_kind(path: Path) -> str:
    """Returns TOKEN_IDS, or the format of a text file, such as ".jsonl.gz". JSON is also detected by its content."""
    if is_token_file(path):
        return TOKEN_IDS
    kind = kind_of(path)
    return ".jsonl" if kind.startswith(TEXT) and begins_as_json(path) else kind


def file_sha256(path: Path) -> str:
    try:
        return cache.file_sha256(path)
    except OSError as error:
        raise unreadable(path, error) from None


def expand(patterns: list[str]) -> list[Path]:
    """Returns the files that the paths, folders and globs name, sorted and without duplicates. `**` is recursive.

    If a glob matches both files and folders, only the files are used. Raises BadInput if that would skip a folder that
    is not empty, and for every pattern that matches no file.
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
        # If several paths link to one file, the earliest pattern wins, and within that pattern the last path.
        of_pattern = {file.resolve(): file for file in files}
        by_real_path = of_pattern | by_real_path
    if problems:
        raise BadInput(problems)
    _check_no_folder_is_left_out(skipped_folders, by_real_path.values())
    return sorted(by_real_path.values(), key=str)


def named_folders(patterns: Iterable[str], names_files: Callable[[Path], bool]) -> set[Path]:
    """Returns the corpus folders: those that patterns match, that hold a file named outright, or where a glob begins.

    `names_files` says whether a glob counts as naming its files outright.
    """
    folders = set()
    for path in map(user_path, patterns):
        matches = _matches(path)
        if all(match.is_dir() for match in matches):
            folders.update(matches)
        elif names_files(path):
            folders.update(match.parent for match in matches)
        else:
            folders.add(next(folder for folder in path.parents if folder.exists()))
    return folders


def _matches(path: Path) -> list[Path]:
    """Returns the files and folders that a path or glob names. Brackets in an existing path component are literal."""
    root = next(part for part in (path, *path.parents) if part.exists())
    if root == path:
        return [path]
    # Path.glob would take hidden files too.
    names = glob.glob(str(path.relative_to(root)), root_dir=root, recursive=True)  # noqa: PTH207
    return [root / name for name in sorted(names)]


def _check_no_folder_is_left_out(skipped: Iterable[Path], files: Iterable[Path]) -> None:
    """Raises BadInput if a skipped folder is not empty and none of `files` lies inside it."""
    unread = set(skipped)
    for folder in {file.parent for file in files}:
        unread -= {folder, *folder.parents}
    with_content = [folder for folder in unread if any(folder.glob("[!.]*"))]
    if with_content:
        message = f"a glob matches both files and folders, such as {min(with_content)}"
        hint = "to read the folders too, end it with **; for the files alone, give their extension, as in *.txt"
        raise BadInput(Problem(message, key="corpus.files", hint=hint))


def _files_in(folder: Path) -> list[Path]:
    """Lists the corpus files in a folder, recursively.

    Files with known text extensions are preferred. If there are none, it returns the token files, and failing that, all
    files except images and metadata.
    """
    files = list(_walk(folder, (folder.resolve(),)))
    if any(path.name == "dataset_info.json" for path in files):
        files = [path for path in files if not _DATASETS_SIDECARS.fullmatch(path.name)]
    # Dolma lists the documents of part-0.npy in part-0.csv.gz, which is not training data.
    indexes = {path.with_suffix(".csv.gz") for path in files if path.match("part-*.npy")}
    candidates = [path for path in files if not _NO_TEXT.fullmatch(path.name) and path not in indexes]
    chosen = [path for path in candidates if path.name.lower().endswith(_TEXT_ENDINGS)]
    if not chosen:
        token_files = [path for path in candidates if is_token_file(path)]
        chosen = token_files or candidates or files
    if skipped := set(files) - set(chosen):
        count = f"{len(skipped):,} of {len(files):,} files"
        texts = skipped.intersection(candidates)
        are_most = len(texts) > len(chosen) and _n_bytes(texts) > _n_bytes(chosen)
        are_far_larger = _n_bytes(path for path in texts if not is_token_file(path)) > FAR_LARGER * _n_bytes(chosen)
        if are_most or are_far_larger:
            message = f"{count} have no known extension, such as {min(texts).name}"
            raise BadInput(Problem(message, str(folder), "corpus.files", "name the files to read with a glob"))
        log.info(f"{folder}: {count} are skipped because of their names, first {min(skipped)}")
    return chosen


def _n_bytes(paths: Iterable[Path]) -> int:
    return sum(path.stat().st_size for path in paths)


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
    return Problem("no such file", pattern, "corpus.files", unknown_name_hint(path.name, siblings))


def without_copies(paths: list[Path]) -> list[Path]:
    """Returns the paths without any file that is a compressed copy of another file in the same folder."""
    by_name: dict[Path, list[Path]] = {}
    kept = []
    for path in paths:
        same_name = by_name.setdefault(_uncompressed_name(path), [])
        originals = [other for other in same_name if _text_hash(other) == _text_hash(path)]
        if originals:
            log.info(f"{path} is a compressed copy of {originals[0]}: the text is read once")
        else:
            same_name.append(path)
            kept.append(path)
    return kept


def _uncompressed_name(path: Path) -> Path:
    is_compressed = path.suffix.lower() in (*COMPRESSED, *LONG_SUFFIXES)
    return path.with_suffix("") if is_compressed else path


def _text_hash(path: Path) -> str:
    """Hashes a file's text, ignoring compression and line endings. A binary file is hashed by its bytes."""
    if file_kind(path).startswith((*COLUMNS, TOKEN_IDS)):
        return file_sha256(path)

    def compute() -> str:
        digest = hashlib.sha256()
        with open_text(path) as file:
            while block := file.read(HASHED_BLOCK):
                digest.update(block.encode())
        return digest.hexdigest()

    return cache.memoized([file_sha256(path), "text"], compute)
