"""Recognises the files of a corpus that are named for validation, such as wiki.valid.tokens beside wiki.train.tokens.

An entry is one of the files, or a folder above one. A word like "test" may also be part of a title, so an entry is held
out only if a matching entry for training is beside it. Doubtful names get a warning.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from actbench.data.file_formats import EXTENSIONS

NAMED_SHARE = 0.25  # if a smaller fraction of a folder's entries is named like splits, the names count as titles

_SPLIT_WORD = re.compile(
    r"(?<![a-z])(?:train|valid|val|dev|eval|(?:dev)?test|h[eo]ld[-_ ]?out)"
    r"(?:ing|ate|ation|uation)?(?:[-_ ]?(?:set|data))?(?![a-z])"
)
# What may differ between the names of two splits' files: extensions, the hub's hashes, numbers, and sizes such as 10M.
_NUMBERING = re.compile(r"\..*|[0-9a-f]{16}|-of-|\d+[kmb]?|part|shard|chunk|[-_ ]")


class _SplitName(NamedTuple):
    """A split that an entry's name mentions. In news_valid_en.txt they are "val", "news_" and "en"."""

    entry: Path
    word: str  # its first three letters, which all spellings share
    prefix: str
    suffix: str

    @property
    def is_training(self) -> bool:
        return self.word == "tra"

    @property
    def is_bare(self) -> bool:
        """Whether the name is nothing but the split, as in valid.txt."""
        return not self.prefix and not self.suffix

    @property
    def family(self) -> tuple[Path, str, str]:
        """What news_train.txt and news_valid.txt have in common: their folder and the rest of their names."""
        return self.entry.parent, self.prefix, self.suffix


def validation_files(paths: Sequence[Path]) -> tuple[int, ...]:
    """Returns the indices of the files that are held out because of their name, or that of a folder above them."""
    held_out, _ = split_by_names(paths)
    return held_out


def split_by_names(paths: Sequence[Path]) -> tuple[tuple[int, ...], list[str]]:
    """Returns the `validation_files`, and warnings for a reader that splits the text by them."""
    entries = _entries(paths)
    names, _ = _names_and_joined(entries)
    matched = _with_training_partner(names)

    n_entries = Counter(entry.parent for entry in entries if entry.name)  # by folder
    n_named = Counter(name.entry.parent for name in names)
    held_out = set()
    for entry in matched:
        is_folder_of_splits = n_named[entry.parent] >= NAMED_SHARE * n_entries[entry.parent]
        if is_folder_of_splits or _cannot_be_a_title(entry, entries):
            held_out.add(entry)

    warnings = [*_doubtful_names(paths, names, matched, held_out), *_other_files(paths, names, held_out)]
    return tuple(number for number, path in enumerate(paths) if _is_within(path, held_out)), warnings


def joined_files(paths: Sequence[Path]) -> list[Path]:
    """Returns files like train_valid.txt beside train.txt and valid.txt, which would leak into either split."""
    _, joined = _names_and_joined(_entries(paths))
    if not joined or not validation_files(paths):
        return []
    return [path for path in paths if _is_within(path, joined)]


def _entries(paths: Sequence[Path]) -> set[Path]:
    entries = set(paths)
    for path in paths:
        entries.update(path.parents)
    return entries


def _is_within(path: Path, entries: set[Path]) -> bool:
    """Whether the path is one of the entries, or below one."""
    return not entries.isdisjoint((path, *path.parents))


def _split_names(entry: Path) -> Iterator[_SplitName]:
    name = re.sub(r"(?<=[a-z])(?=[A-Z])", "_", entry.name).lower()  # myTrainData is my_train_data
    for match in _SPLIT_WORD.finditer(name):
        prefix = name[: match.start()]
        suffix = _NUMBERING.sub("", name[match.end() :])
        yield _SplitName(entry, match[0][:3], prefix, suffix)


def _names_and_joined(entries: set[Path]) -> tuple[list[_SplitName], set[Path]]:
    """Returns the splits in the entries' names and, apart from them, the entries that join other entries.

    train_valid.txt joins others if each split that it mentions also has an entry of its own in that folder.
    """
    names_by_entry = {entry: list(_split_names(entry)) for entry in entries}
    words_on_their_own = defaultdict(set)  # by folder
    for entry, names in names_by_entry.items():
        if len(names) == 1:
            words_on_their_own[entry.parent].add(names[0].word)

    splits = []
    joined = set()
    for entry, names in names_by_entry.items():
        words = {name.word for name in names}
        mentions_training = any(name.is_training for name in names)
        if len(names) > 1 and mentions_training and words <= words_on_their_own[entry.parent]:
            joined.add(entry)
        else:
            splits += names
    return splits, joined


def _with_training_partner(names: Sequence[_SplitName]) -> set[Path]:
    """Returns the entries of other splits that match an entry for training in their folder.

    Two names match if they are of one family, or if one is bare, as valid.txt beside news_train.txt.
    """
    training = [name for name in names if name.is_training]
    families = {name.family for name in training}
    folders = {name.entry.parent for name in training}
    folders_with_bare_name = {name.entry.parent for name in training if name.is_bare}

    matched = set()
    for name in names:
        folder = name.entry.parent
        matches_as_bare = folder in folders_with_bare_name or (name.is_bare and folder in folders)
        if not name.is_training and (name.family in families or matches_as_bare):
            matched.add(name.entry)
    return matched


def _cannot_be_a_title(entry: Path, entries: set[Path]) -> bool:
    """Whether a name means a split even among many other files. val.py, or validation.txt by training.txt, may not."""
    stem = entry.name.partition(".")[0]
    if stem == "valid":
        return True
    extension = "".join(entry.suffixes)
    has_partner = extension.startswith(EXTENSIONS) and entry.with_name(f"train{extension}") in entries
    return has_partner and stem.lower() in ("val", "valid", "validation")


def _doubtful_names(
    paths: Sequence[Path], names: Sequence[_SplitName], matched: set[Path], held_out: set[Path]
) -> Iterator[str]:
    """Warns of a name like a validation split's that is not held out."""
    doubtful = _doubtful_entries(paths, names)
    if doubtful == set(paths):  # nothing would be left to train on
        return
    missed = [entry for entry in matched | doubtful if not _is_within(entry, held_out)]
    if missed:
        hint = "to hold it out, put the texts into folders named train and valid"
        yield f"{min(missed)} is not held out, but read like the other texts ({hint})"


def _doubtful_entries(paths: Sequence[Path], names: Sequence[_SplitName]) -> set[Path]:
    """Returns the entries that may be meant for validation, by looser rules than those that hold an entry out."""
    files = set(paths)
    candidates = files | _folders_with_some_files(paths)
    stems = {(entry.parent, entry.stem.lower()) for entry in candidates}
    training = {name.entry for name in names if name.is_training}
    folders_with_training = {entry.parent for entry in training}

    doubtful = set()
    for name in names:
        if name.entry not in candidates or name.entry in training:
            continue
        folder = name.entry.parent
        # As input_val.txt is to input.txt.
        extends_another_name = not name.suffix and (folder, name.prefix.rstrip("._- ")) in stems
        ends_in_valid = name.word == "val" and not name.suffix  # few titles do
        if folder in folders_with_training or extends_another_name or ends_in_valid or name.is_bare:
            doubtful.add(name.entry)
    for path in files - training:  # as wikivalid.txt beside wikitrain.txt
        partner = path.with_name(re.sub("valid|val|dev|test", "train", path.name))
        if partner != path and partner in files:
            doubtful.add(path)
    return doubtful


def _folders_with_some_files(paths: Sequence[Path]) -> set[Path]:
    """Leaves out the folders that hold all the files: such a folder cannot be a split of them."""
    n_files: Counter[Path] = Counter()
    for path in paths:
        n_files.update(path.parents)
    return {folder for folder, count in n_files.items() if count < len(paths)}


def _other_files(paths: Sequence[Path], names: Sequence[_SplitName], held_out: set[Path]) -> Iterator[str]:
    """Warns of files beside the splits. Where train.txt matches valid.txt exactly, train_full.txt is one of them."""
    if not held_out:
        return
    training = [name for name in names if name.is_training]
    held_out_families = {name.family for name in names if name.entry in held_out}
    exact_partners = {name.entry for name in training if name.family in held_out_families}
    # In a folder without an exact partner, every entry that is named for training is one.
    folders_with_held_out = {entry.parent for entry in held_out}
    folders_with_exact_partner = {entry.parent for entry in exact_partners}
    other_folders = folders_with_held_out - folders_with_exact_partner
    other_partners = {name.entry for name in training if name.entry.parent in other_folders}

    in_a_split = held_out | exact_partners | other_partners
    others = [path for path in paths if not _is_within(path, in_a_split)]
    if others:
        subject = str(min(others))
        if len(others) > 1:
            subject += f" (like {len(others) - 1:,} more)"
        yield f"{subject} belongs to no split, and is trained on: it must not contain the held-out text"
