"""Recognises a corpus' validation files by name, such as wiki.valid.tokens beside wiki.train.tokens.

A word like "test" may also be part of a book's title. So each folder is examined separately, and one of its entries (a
file or a subfolder) is held out if

1. its name mentions a split other than training,
2. the folder has a training entry with a matching name, and
3. many of the folder's entries mention a split, or the name is too specific to be a title (such as valid.txt).

Names only decide what is held out. decontamination.py checks by content whether the training files repeat that data.
"""

import os
import re
from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from actbench.data.file_formats import EXTENSIONS
from actbench.errors import BadInput, Problem

NAMED_SHARE = 0.25  # split names are taken for titles if less than this fraction of a folder's entries has one
FEW = 8  # with at most this many entries, a name that mentions validation is not taken for a title
TRAINING = "tra"  # a split is identified by its first three letters, which all spellings share
VALIDATION = ("val", "hel", "hol")
TEST = "tes"
BARE = ("", "")  # the `rest` of a name that consists of the split alone, such as valid.txt

_SPLIT_WORD = re.compile(
    r"(?<![a-z])(?:train|valid|val|dev|eval|(?:dev)?test|h[eo]ld[-_ ]?out)"
    r"(?:ing|ate|ation|uation)?(?:[-_ ]?(?:set|data))?(?![a-z])"
)
# What may differ between the names of two splits' files: extensions, the hub's hashes, numbers, and sizes such as 10M.
_NUMBERING = re.compile(r"\..*|[0-9a-f]{16}|-of-|\d+[kmb]?|part|shard|chunk|[-_ ]")


class Mention(NamedTuple):
    """An occurrence of a split's name in the name of a file or folder.

    For example, news_valid_en.txt has the split "val", the prefix "news_" and the suffix "en".
    """

    entry: Path
    split: str
    prefix: str
    suffix: str

    @property
    def rest(self) -> tuple[str, str]:
        """The name without the split, which news_train.txt and news_valid.txt have in common."""
        return self.prefix, self.suffix


class Folder(NamedTuple):
    """The entries of one folder whose names show which split they belong to."""

    held_out: set[Path]  # by the three rules in the module's docstring
    test: set[Path]  # the held-out entries that are named only for testing
    joined: set[Path]  # like train_valid.txt


def validation_files(paths: Sequence[Path]) -> tuple[int, ...]:
    """Returns the indices of the files that are held out because of their own name or a parent folder's name."""
    held_out: set[Path] = set()
    for folder in _folders_of(paths):
        held_out |= folder.held_out
    return tuple(number for number, path in enumerate(paths) if _is_within(path, held_out))


def spare_test_files(paths: Sequence[Path]) -> list[Path]:
    """Returns the test files, if the corpus also has validation files.

    Learning rates are tuned on the validation loss, so a test split that is part of that loss is no longer unseen.
    """
    entries = {entry for folder in _folders_of(paths) for entry in folder.test}
    test = [path for path in paths if _is_within(path, entries)]
    return test if len(test) < len(validation_files(paths)) else []


def joined_files(paths: Sequence[Path]) -> list[Path]:
    """Returns files like train_valid.txt beside train.txt and valid.txt, which would leak into either split."""
    joined: set[Path] = set()
    for folder in _folders_of(paths):
        joined |= folder.joined
    if not joined or not validation_files(paths):
        return []
    return [path for path in paths if _is_within(path, joined)]


def check_none_is_missed(paths: Sequence[Path]) -> None:
    """Raises BadInput if a file or folder is named like validation data, but nothing is held out by name."""
    if len(paths) < 2 or validation_files(paths):
        return
    absolute = [path.absolute() for path in paths]
    root = Path(os.path.commonpath(absolute))
    entries = {root / path.relative_to(root).parts[0] for path in absolute}
    if len(paths) <= FEW:
        for path in absolute:
            entries.update({path, *path.parents} - {root, *root.parents})
    missed = {entry for entry in entries if _is_for_validation(entry, entries)}
    doubtful = [path for path in paths if _is_within(path.absolute(), missed)]
    if 0 < len(doubtful) < len(paths):
        message = "is named for validation, but nothing beside it is named for training"
        hint = "put the texts into two folders, train and valid; or rename it to train on it"
        raise BadInput(Problem(message, str(doubtful[0]), "corpus.files", hint))


def _is_for_validation(entry: Path, entries: set[Path]) -> bool:
    """Whether a name indicates validation data even without a matching training file.

    With more than FEW entries, only names like valid.txt and val.jsonl qualify. With at most FEW entries, names like
    books_val and test.txt qualify too.
    """
    if len(entries) > FEW:
        stem, _, extension = entry.name.partition(".")
        has_rows = extension.startswith(("json", "parquet", "arrow", "csv", "tsv"))  # unlike a manual's validation.md
        return stem == "valid" or (stem in ("val", "validation") and has_rows)
    has_training_match = "valid" in entry.name and entry.with_name(entry.name.replace("valid", "train")) in entries
    splits = [mention for mention in _mentions(entry) if mention.split != TRAINING]
    return has_training_match or any(mention.split in VALIDATION or mention.rest == BARE for mention in splits)


def _is_within(path: Path, entries: set[Path]) -> bool:
    """Whether the path is one of the entries, or below one."""
    return not entries.isdisjoint((path, *path.parents))


def _folders_of(paths: Sequence[Path]) -> list[Folder]:
    """Classifies the entries of every folder above the files. Uses only the paths, and reads nothing from disk."""
    entries_by_folder = defaultdict(set)
    for path in paths:
        for entry, folder in pairwise((path, *path.parents)):
            entries_by_folder[folder].add(entry)
    return [_classify_entries(entries) for entries in entries_by_folder.values()]


def _classify_entries(entries: set[Path]) -> Folder:
    """Applies the three rules in the module's docstring to one folder's entries."""
    mentions = {entry: _mentions(entry) for entry in entries}
    joined = _joined_entries(mentions)
    training, other_splits = [], []
    for entry in entries - joined:
        for mention in mentions[entry]:
            if mention.split == TRAINING:
                training.append(mention)
            else:
                other_splits.append(mention)

    matched = _with_training_match(other_splits, training)
    splits_are_common = len(training) + len(other_splits) >= NAMED_SHARE * len(entries)
    held_out = {entry for entry in matched if splits_are_common or _cannot_be_a_title(entry, entries)}
    test = {entry for entry in held_out if all(mention.split == TEST for mention in mentions[entry])}
    return Folder(held_out, test, joined)


def _mentions(entry: Path) -> list[Mention]:
    name = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", entry.name).lower()  # myTrainData is my_train_data
    mentions = []
    for match in _SPLIT_WORD.finditer(name):
        prefix = name[: match.start()]
        suffix = _NUMBERING.sub("", name[match.end() :])
        mentions.append(Mention(entry, match[0][:3], prefix, suffix))
    return mentions


def _joined_entries(mentions_by_entry: dict[Path, list[Mention]]) -> set[Path]:
    """Returns the entries that mention training and another split, if each of those splits also has its own entry."""
    separate_splits = {mentions[0].split for mentions in mentions_by_entry.values() if len(mentions) == 1}
    joined = set()
    for entry, mentions in mentions_by_entry.items():
        splits = {mention.split for mention in mentions}
        if len(mentions) > 1 and TRAINING in splits and splits <= separate_splits:
            joined.add(entry)
    return joined


def _with_training_match(mentions: list[Mention], training: list[Mention]) -> set[Path]:
    """Returns the entries whose name matches that of a training entry.

    Two names match if they differ only in the split, or if either consists of the split alone, like valid.txt beside
    news_train.txt.
    """
    if not training:
        return set()
    training_rests = {mention.rest for mention in training}
    matched = set()
    for mention in mentions:
        if mention.rest in training_rests or mention.rest == BARE or BARE in training_rests:
            matched.add(mention.entry)
    return matched


def _cannot_be_a_title(entry: Path, entries: set[Path]) -> bool:
    """Whether a name indicates a split even among many other files.

    This is false for val.py, and for validation.txt beside training.txt, because these may be ordinary documents.
    """
    stem = entry.name.partition(".")[0]
    if stem == "valid":
        return True
    extension = "".join(entry.suffixes)
    has_training_match = extension.startswith(EXTENSIONS) and entry.with_name(f"train{extension}") in entries
    return has_training_match and stem.lower() in ("val", "valid", "validation")
