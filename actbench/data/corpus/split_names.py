"""Recognises a corpus' validation files by name, such as wiki.valid.tokens beside wiki.train.tokens.

Only the top level of a corpus folder names splits. A word like "test" may also be part of a book's title, so an entry
of such a folder (a file or a subfolder) is held out if

1. its name mentions a split other than training,
2. the folder has a training entry with a matching name, and
3. many of the folder's entries mention a split, or the name is too specific to be a title (such as valid.txt).

Names only decide what is held out. decontamination.py checks by content whether the training files repeat that data.
"""

import os
import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from actbench.data.corpus.listing import named_folders
from actbench.data.file_formats import EXTENSIONS
from actbench.errors import BadInput, Problem
from actbench.legacy.corpora import reads_as_before_0_9

NAMED_SHARE = 0.25  # split names are taken for titles if less than this fraction of a folder's entries has one
FEW = 8  # with at most this many entries, a name that mentions validation is not taken for a title
TRAINING = "tra"  # a split is identified by its first three letters, which all spellings share
VALIDATION = ("val", "hel", "hol")
TEST = "tes"
BARE = ("", "")  # the `rest` of a name that consists of the split alone, such as valid.txt
SCRIPTS = (".py", ".ipynb", ".sh", ".lua", ".r", ".jl", ".js", ".c", ".cpp", ".cu", ".rs", ".go", ".java", ".yaml")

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


class Splits(NamedTuple):
    """The files, or the entries of one folder, whose names show which split they belong to."""

    held_out: set[Path]  # by the three rules in the module's docstring
    test: set[Path]  # the held-out ones that are named only for testing
    joined: set[Path]  # like train_valid.txt beside train.txt and valid.txt, which would leak into either split


def named_splits(paths: Sequence[Path], patterns: Sequence[str] | None = None) -> Splits:
    """Classifies the files that `patterns` name. Without patterns, every folder above the files may name splits."""
    top_entries = {path: path for path in paths}
    if patterns and not reads_as_before_0_9():
        folders = named_folders(patterns, names_files=lambda pattern: bool(_mentions(pattern)))
        folders |= set.intersection(*(set(path.parents) for path in paths))  # a folder may hold just one other
        top_entries = {path: _top_entry(path, folders) for path in paths}
    entries_by_folder = defaultdict(set)
    for top_entry in top_entries.values():
        for entry, folder in pairwise((top_entry, *top_entry.parents)):
            entries_by_folder[folder].add(entry)
    splits = Splits(set(), set(), set())
    by_folder = map(_classify_entries, entries_by_folder.values())
    for files, entries in zip(splits, zip(*by_folder, strict=True), strict=False):
        of_split = set().union(*entries)
        files.update(path for path in paths if _is_within(top_entries[path], of_split))
    return splits


def _top_entry(path: Path, folders: set[Path]) -> Path:
    """Returns the entry of a corpus folder that is the file or holds it. train.py and eval.py name no splits."""
    entry = next((entry for entry in (path, *path.parents) if entry.parent in folders), path)
    return entry.parent if entry.suffix.lower() in SCRIPTS else entry


def held_out_files(source: Mapping[str, Any]) -> Collection[int]:
    """Returns the indices of the validation files, given the metadata of a source."""
    if "held_out" in source:
        return list(source["held_out"])
    paths = [Path(file["path"]) for file in source.get("files", ())]  # recorded before 0.9
    held_out = named_splits(paths).held_out
    return [number for number, path in enumerate(paths) if path in held_out]


def check_none_is_missed(paths: Sequence[Path], held_out: Collection[int]) -> None:
    """Raises BadInput if a file or folder is named like validation data, and would be trained on."""
    splits = named_splits(paths)
    for path in sorted(splits.held_out - {paths[number] for number in held_out}):
        if set(path.suffixes) & {*EXTENSIONS, ".bin", ".npy"}:
            message = "is named for validation, but only the top level of a corpus folder names splits"
            hint = "to hold it out, name the folder with the splits in corpus.files; or rename it to train on it"
            raise BadInput(Problem(message, str(path), "corpus.files", hint))
    paths = [path for path in paths if path.suffix.lower() not in SCRIPTS]
    if len(paths) < 2 or splits.held_out:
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
    return not entries.isdisjoint((path, *path.parents))


def _classify_entries(entries: set[Path]) -> Splits:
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
    return Splits(held_out, test, joined)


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

    This is false for validation.txt beside training.txt, because these may be ordinary documents.
    """
    stem = entry.name.partition(".")[0]
    if stem == "valid":
        return True
    extension = "".join(entry.suffixes)
    has_training_match = extension.startswith(EXTENSIONS) and entry.with_name(f"train{extension}") in entries
    return has_training_match and stem.lower() in ("val", "valid", "validation")
