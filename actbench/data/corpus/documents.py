"""Opens a recipe's corpus as a `Source`, and reads the documents of text files.

A document is read as a sequence of strings ("blocks"), so that it need not fit in memory. Each of `eos_strings`,
such as <|endoftext|>, ends a document.
"""

import io
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import replace
from fnmatch import fnmatch
from itertools import islice
from pathlib import Path
from typing import Any

from actbench.config.corpus import FilesCorpus, HubCorpus, SingleSourceCorpus, has_literal_end_of_text
from actbench.data.corpus import builtin
from actbench.data.corpus.eos import split_blocks, split_text
from actbench.data.corpus.line_rows import as_lines, blank_line
from actbench.data.corpus.listing import TOKEN_IDS, expand, file_kind, file_sha256, without_copies
from actbench.data.corpus.source import Document, Source, row_text
from actbench.data.corpus.split_names import named_splits
from actbench.data.file_formats import JSON, TEXT, begins_as_strings, json_rows, read_rows
from actbench.data.hub import hub_source
from actbench.data.tokens.token_files import all_or_no_token_files
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.files import open_bytes, open_text
from actbench.legacy.corpora import extracted_source
from actbench.messages import log

BLOCK = 1 << 20  # characters that are read at a time
LONG_LINE = 1 << 20  # characters that are read beyond a block, to reach the end of its last line
MAX_WORD = 4_000_000  # characters; a tokenizer needs about a hundred times a word's size in memory
WORD_ENDS = " \t\r\n\u3000\u3001\u3002\uff01\uff0c\uff1f"  # the last are Chinese and Japanese punctuation

_UTF_16 = re.compile(r"(?:[^\0]\0){64}")  # ASCII text in UTF-16, read as UTF-8


def unix_lines(blocks: Iterable[str]) -> Iterator[str]:
    lines = io.IncrementalNewlineDecoder(None, translate=True)
    yield from map(lines.decode, blocks)
    yield lines.decode("", final=True)


def open_source(corpus: SingleSourceCorpus, eos_strings: Sequence[str] = ()) -> Source:
    """Opens a corpus that is not a mixture, split at `eos_strings`. Raises BadInput if it is not found."""
    if has_literal_end_of_text(corpus):
        eos_strings = ()
    if isinstance(corpus, FilesCorpus):
        return files_source(
            corpus.files,
            corpus.text_field,
            eos_strings,
            validation_first=bool(corpus.max_tokens),
            skip_test=not corpus.validate_on_test,
        )
    if isinstance(corpus, HubCorpus):
        return hub_source(corpus, eos_strings)
    return extracted_source() or builtin.source()


def under_key(key: str) -> AbstractContextManager[None]:
    """Reports problems of the `corpus` section under another key, such as that of a mixture's part."""
    return rewriting_problems(lambda problem: replace(problem, key=problem.key.replace("corpus", key, 1)))


def files_source(
    patterns: list[str],
    text_field: str = "text",
    eos_strings: Sequence[str] = (),
    *,
    validation_first: bool = False,
    skip_test: bool = False,
) -> Source:
    """Opens text files. `validation_first` puts the validation files first, for a reader that stops early.

    `skip_test` leaves out the test files of a corpus that also has validation files.
    Raises BadInput, listing every pattern that matches no file, or naming the first unreadable file.
    """
    paths = expand(patterns)
    hold_ids = all_or_no_token_files(paths)
    paths = without_copies(paths)
    splits = named_splits(paths, patterns)
    if splits.joined and splits.held_out:
        log.info(f"{min(splits.joined)} is skipped: its name suggests that it joins two splits in the same folder")
        paths = [path for path in paths if path not in splits.joined]
    # Learning rates are tuned on the validation loss, so a test split that is part of that loss is no longer unseen.
    if skip_test and splits.test and splits.test < splits.held_out:
        log.info(f"{min(splits.test)} is not used: the test split is kept out of both training and validation")
        paths = [path for path in paths if path not in splits.test]
    if validation_first:
        paths.sort(key=lambda path: path not in splits.held_out)
    held_out = tuple(number for number, path in enumerate(paths) if path in splits.held_out)
    hashes = {path: file_sha256(path) for path in paths}
    kinds = {path: file_kind(path) for path in paths}
    _reject_ambiguous_lists(kinds, patterns)

    def documents(position: Any) -> Iterator[Document]:
        first, n_read = position or (0, 0)  # a file's number, and how many of its documents have been read
        for number, path in enumerate(paths[first:], start=first):
            is_held_out = (number in held_out) if held_out else None
            for blocks in read_file(path, text_field, n_read, eos_strings):
                n_read += 1
                yield Document(blocks, (number, n_read), is_held_out)
            n_read = 0

    name = str(paths[0]) if len(paths) == 1 else f"{paths[0]} and {len(paths) - 1} more"
    contents = [[kinds[path], hashes[path]] for path in paths]  # no names, so moving a file keeps the cache key
    key = {"source": "files", "files": contents, "field": text_field}
    listed = [{"path": str(path), "sha256": hashes[path]} for path in paths]
    facts = {"source": "files", "files": listed, "text_field": text_field, "held_out": list(held_out)}
    return Source(name, key, facts, documents, held_out, eos_strings, token_files=paths if hold_ids else ())


def _reject_ambiguous_lists(kinds: dict[Path, str], patterns: list[str]) -> None:
    """Raises BadInput if a folder has a JSON list of strings among other files: the list may just be an index."""
    lists = [path for path, kind in kinds.items() if kind.startswith(JSON) and begins_as_strings(path)]
    if len(lists) == len(kinds):
        return
    for path in lists:
        if not any(fnmatch(path.name, Path(pattern).name) for pattern in patterns):
            message = "is a list of strings, which may be documents or an index of the other files"
            hint = "to train on it, list it explicitly; to skip it, select the other files with a glob"
            raise BadInput(Problem(message, str(path), "corpus.files", hint))


def read_file(
    path: Path, text_field: str, skipped: int = 0, eos_strings: Sequence[str] = ()
) -> Iterator[Iterable[str]]:
    """Yields a file's documents, except the first `skipped`.

    A plain text file is one document. In other formats, each row that has text is a document, but rows that are
    consecutive lines of one text are joined into one. Each of `eos_strings` also ends a document.
    Raises BadInput with the file name and, if the format has lines, the line number.
    """
    kind = file_kind(path)
    if kind == TOKEN_IDS:
        raise BadInput(Problem("holds token ids, not text", str(path), hint="token files cannot be part of a mixture"))
    if kind.startswith(TEXT):
        return islice(split_blocks(_blocks(path), eos_strings), skipped, None)
    texts = _row_texts(path, text_field)
    if blank := blank_line(_row_texts(path, text_field)):
        return islice(split_blocks(as_lines(texts, blank), eos_strings), skipped, None)
    return islice(_documents_of_rows(texts, eos_strings), skipped, None)


def has_line_rows(path: Path, text_field: str) -> bool:
    """Returns whether a file's rows are read as the lines of one text."""
    has_rows = not file_kind(path).startswith((*TEXT, TOKEN_IDS))
    return has_rows and blank_line(_row_texts(path, text_field)) is not None


def _row_texts(path: Path, text_field: str) -> Iterator[str]:
    is_json = file_kind(path).startswith(JSON)
    if is_json and _is_empty(path):  # a shard whose rows were all filtered out
        return
    for row in json_rows(path, text_field) if is_json else read_rows(path, only=text_field):
        text = row_text(row, text_field, row.where)
        if text is not None:
            _check_words(text, row.where)
            yield text


def _documents_of_rows(texts: Iterable[str], eos_strings: Sequence[str]) -> Iterator[list[str]]:
    for text in texts:
        for document in split_text(text, eos_strings):
            yield [document]


def _is_empty(path: Path) -> bool:
    with open_bytes(path) as file:
        return not file.read(1)


def _blocks(path: Path) -> Iterator[str]:
    """Yields a text file in blocks that end at a line boundary or, within a very long line, at a word boundary."""
    line = 1
    unfinished = ""  # the beginning of a word
    n_blank = 0  # characters since the last block with a word
    with open_text(path, newline="") as file:
        while text := file.read(BLOCK):
            rest_of_line = file.readline(LONG_LINE)
            text = unfinished + text + rest_of_line
            if "\0" in text and (match := _UTF_16.search(text)):
                line += text.count("\n", 0, match.start())
                message = "the text continues in UTF-16, as after PowerShell's >>"
                raise BadInput(Problem(message, f"{path}:{line}", hint="join the parts again, all in UTF-8"))
            end = len(text) if len(rest_of_line) < LONG_LINE else _after_last_word(text)
            block, unfinished = text[:end], text[end:]
            line += block.count("\n")
            n_blank = n_blank + len(block) if block.isspace() else 0
            if max(len(unfinished), n_blank) > MAX_WORD:
                raise _word_too_long(f"{path}:{line}")
            yield block
    if unfinished:
        yield unfinished


def _after_last_word(text: str) -> int:
    return 1 + max(map(text.rfind, WORD_ENDS))


def _check_words(text: str, where: str) -> None:
    """Raises BadInput if a span of MAX_WORD characters in the text is a single word, or is all white space."""
    for end in range(MAX_WORD, len(text), MAX_WORD):
        stretch = text[end - MAX_WORD : end]
        if stretch.isspace() or not _after_last_word(stretch):
            raise _word_too_long(where)


def _word_too_long(where: str) -> BadInput:
    message = f"more than {MAX_WORD:,} characters are one word, or all white space: a tokenizer cannot split them"
    return BadInput(Problem(message, where, hint="break the text into lines"))
