"""The rules that divide a corpus into training documents and held-out documents.

Every document has a rank, and those below a threshold are held out. The rank is a hash of the text, so a document stays
in its split whatever documents surround it. Files named like train.txt and valid.txt override the hash.
"""

import hashlib
import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np

from actbench.data.file_formats import EXTENSIONS
from actbench.errors import Say, silent

TOLERANCE = 2  # the held-out share of the text is half to twice the fraction, and leaves half of the training text
NAMED_SHARE = 0.25  # if a smaller fraction of a folder's entries is named like splits, the names count as titles

text_hash = partial(hashlib.blake2b, digest_size=6, key=b"actbench split")


def rank(digest: hashlib.blake2b, held_out: bool | None = None) -> float:
    """Returns the rank for a `text_hash`: uniform in [0, 1), 1 lower in a validation file, 1 higher in the others."""
    return int.from_bytes(digest.digest(), "big") / 2**48 + {True: -1, None: 0, False: 1}[held_out]


def split_hash(text: str) -> float:
    """Returns the rank of a document in a corpus without validation files."""
    return rank(text_hash(text.encode()))


def is_near(share: float, fraction: float) -> bool:
    """Returns whether a held-out share of the text is close enough to the requested fraction."""
    return fraction / TOLERANCE <= share <= min(fraction * TOLERANCE, 1 - (1 - fraction) / TOLERANCE)


def default_threshold(ranks: np.ndarray, fraction: float) -> float:
    """Returns the fraction, which holds out about that fraction of the documents, or more if it would hold out none."""
    return fraction if (ranks < fraction).any() else math.nextafter(ranks.min(), math.inf)


def nearest_threshold(ranks: np.ndarray, sizes: np.ndarray, fraction: float) -> float:
    """Returns the threshold that comes nearest to holding out the fraction of the sizes; not all ranks are equal."""
    unique, positions = np.unique(ranks, return_inverse=True)
    shares = np.cumsum(np.bincount(positions, sizes))[:-1] / sizes.sum()
    return math.nextafter(unique[np.abs(np.log(shares / fraction)).argmin()], math.inf)


def cut_size(n_bytes: int, fraction: float) -> int:
    """Returns the size to which long documents are cut, so that about eight of them are held out."""
    return int(np.clip(n_bytes * fraction / 8, 1 << 8, 1 << 20))


def cut_document(blocks: Iterable[str], size: int) -> Iterator[str]:
    """Cuts a document after `size` to twice `size` characters: at a paragraph's end, else a line's, else a word's."""
    text = ""
    for block in blocks:
        text, start = text + block, 0
        while len(text) - start > 2 * size:
            first, last = start + size, start + 2 * size
            ends = (text.find(mark, first, last) + len(mark) for mark in ("\n\n", "\n", " "))
            end = next((end for end in ends if end > first), last)
            yield text[start:end]
            start = end
        text = text[start:]
    yield text


_SPLIT_NAME = re.compile(
    r"(?<![a-z])(?:train|valid|val|dev|eval|(?:dev)?test|h[eo]ld[-_ ]?out)"
    r"(?:ing|ate|ation|uation)?(?:[-_ ]?(?:set|data))?(?![a-z])"
)
# What may differ between the names of two splits' files: extensions, the hub's hashes, numbers, and sizes such as 10M.
_NUMBERING = re.compile(r"\..*|[0-9a-f]{16}|-of-|\d+[kmb]?|part|shard|chunk|[-_ ]")
_NO_REST = ("", "")
_TRAIN = "tra"


class _SplitName(NamedTuple):
    """A split in the name of a file or folder: its first three letters, and the `rest` before and after the word."""

    entry: Path
    word: str
    rest: tuple[str, str]


def validation_files(paths: Sequence[Path], say: Say = silent) -> tuple[int, ...]:
    """Returns the indices of files named like wiki.valid.tokens: a validation split beside a matching training split.

    Two names match if their rests are equal, or if one has none, as valid.txt beside news_train.txt.
    """
    entries = {entry for path in paths for entry in (path, *path.parents)}  # files, and the folders above them
    splits, _ = _splits_and_joined(entries)
    trained: defaultdict[Path, set[tuple[str, str]]] = defaultdict(set)
    for entry, _, rest in (split for split in splits if split.word == _TRAIN):
        trained[entry.parent] |= {rest, _NO_REST}
    with_bare_train = {entry.parent for entry, word, rest in splits if word == _TRAIN and rest == _NO_REST}
    named = [split for split in splits if split.word != _TRAIN]
    matched = {entry for entry, _, rest in named if rest in trained[entry.parent] or entry.parent in with_bare_train}
    n_entries = Counter(entry.parent for entry in entries if entry.name)
    n_named = Counter(split.entry.parent for split in splits)
    held_out = {entry for entry in matched if n_named[entry.parent] >= NAMED_SHARE * n_entries[entry.parent]}
    held_out |= {entry for entry in matched if _is_no_title(entry, entries)}
    _warn_of_doubtful_names(paths, splits, matched, held_out, say)
    _warn_of_other_files(paths, splits, held_out, say)
    return tuple(number for number, path in enumerate(paths) if _is_within(path, held_out))


def joined_files(paths: Sequence[Path]) -> list[Path]:
    """Returns files like train_valid.txt beside train.txt and valid.txt, which would leak into either split."""
    _, joined = _splits_and_joined({entry for path in paths for entry in (path, *path.parents)})
    return [path for path in paths if _is_within(path, joined)] if joined and validation_files(paths) else []


def _splits_and_joined(entries: set[Path]) -> tuple[list[_SplitName], set[Path]]:
    """Returns the splits in the entries' names and, apart from them, the entries that join two others."""
    splits = [split for entry in entries for split in _split_names(entry)]
    n_words = Counter(split.entry for split in splits)
    alone = {(entry.parent, word) for entry, word, _ in splits if n_words[entry] == 1}
    joined = {entry for entry, word, _ in splits if word == _TRAIN and n_words[entry] > 1}
    joined -= {entry for entry, word, _ in splits if (entry.parent, word) not in alone}
    return [split for split in splits if split.entry not in joined], joined


def _is_no_title(entry: Path, entries: set[Path]) -> bool:
    """Whether a name is a split's among any number of others. val.py, or validation.txt by training.txt, may not be."""
    stem, ending = entry.name.partition(".")[0], "".join(entry.suffixes)
    has_partner = ending.startswith(EXTENSIONS) and entry.with_name(f"train{ending}") in entries
    return stem == "valid" or (has_partner and stem.lower() in ("val", "valid", "validation"))


def _warn_of_doubtful_names(
    paths: Sequence[Path], splits: Sequence[_SplitName], matched: set[Path], held_out: set[Path], say: Say
) -> None:
    """Warns of a name like a validation split's that is not held out."""
    n_files, all_files = Counter(folder for path in paths for folder in path.parents), set(paths)
    inside = all_files | {folder for folder, count in n_files.items() if count < len(paths)}
    stems = {(entry.parent, entry.stem.lower(), "") for entry in inside}
    training = {split.entry for split in splits if split.word == _TRAIN}
    with_training, doubtful = {entry.parent for entry in training}, set()
    for entry, word, rest in (split for split in splits if split.entry in inside and split.entry not in training):
        # Its partner is named for training, or is as input.txt to input_val.txt. Few titles end in "valid".
        has_partner = entry.parent in with_training or (entry.parent, rest[0].rstrip("._- "), rest[1]) in stems
        if has_partner or rest == _NO_REST or (word == "val" and not rest[1]):
            doubtful.add(entry)
    for path in all_files - training:  # as wikivalid.txt beside wikitrain.txt
        partner = path.with_name(re.sub("valid|val|dev|test", "train", path.name))
        if partner != path and partner in all_files:
            doubtful.add(path)
    missed = [entry for entry in matched | doubtful if not _is_within(entry, held_out)]
    if missed and doubtful != all_files:
        hint = "to hold it out, put the texts into folders named train and valid"
        say(f"warning: {min(missed)} is not held out, but read like the other texts ({hint})")


def _warn_of_other_files(paths: Sequence[Path], splits: Sequence[_SplitName], held_out: set[Path], say: Say) -> None:
    """Warns of files beside the splits. Where train.txt matches valid.txt exactly, train_full.txt is one of them."""
    rests = {(entry.parent, rest) for entry, _, rest in splits if entry in held_out}
    exact = {entry for entry, word, rest in splits if word == _TRAIN and (entry.parent, rest) in rests}
    without_exact = {entry.parent for entry in held_out} - {entry.parent for entry in exact}
    named = held_out | exact | {entry for entry, word, _ in splits if word == _TRAIN and entry.parent in without_exact}
    if held_out and (others := [path for path in paths if not _is_within(path, named)]):
        first = f"{min(others)} (like {len(others) - 1:,} more)" if others[1:] else others[0]
        say(f"warning: {first} belongs to no split, and is trained on: it must not contain the held-out text")


def _is_within(path: Path, entries: set[Path]) -> bool:
    return not entries.isdisjoint((path, *path.parents))


def _split_names(path: Path) -> Iterator[_SplitName]:
    name = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", path.name).lower()  # myTrainData is my_train_data
    for match in _SPLIT_NAME.finditer(name):
        yield _SplitName(path, match[0][:3], (name[: match.start()], _NUMBERING.sub("", name[match.end() :])))
