"""Finds text files that a run is both trained and validated on, from the `corpus` facts of packed tokens.

Two corpora that share a file hold out the same documents of it, unless the split of one depends on its other files: as
where documents are cut, or files are named for validation.
"""

from collections.abc import Iterator, Mapping
from itertools import permutations
from pathlib import Path
from typing import Any

from actbench.data.corpus.split_names import validation_files
from actbench.data.file_formats import EXTENSIONS, TEXT

Facts = Mapping[str, Any]
_WITH_FIELDS = set(EXTENSIONS) - set(TEXT)  # two fields of one such file are different texts


def overlaps(tokens: Facts, sets: Mapping[str, Facts], parent: Facts) -> Iterator[str]:
    """Yields a warning for each text that training may have seen. `parent` is of the run to start from, or empty."""
    corpus = tokens["corpus"]
    parts = () if _is_split_by_hash(tokens) else corpus.get("parts", ())
    held_out = [_files(part, "validation") for part in parts]
    trained = [_files(part, "train") for part in parts]
    for one, other in permutations(range(len(parts)), 2):
        if path := _shared(held_out[one], trained[other]):
            yield f"{path} is in two parts of the mixture: one may train on what the other holds out"
            break
    for name, text in sets.items():
        if path := trained_file(text["corpus"], tokens):
            yield f"validation.sets.{name} is not held out: the corpus has {path} too"
    if "corpus" not in parent or _holds_out_as_before(tokens, parent):
        return
    if path := _shared(_files(corpus, "validation"), _training_files(parent)):
        yield f"the run to start from was trained on {path}, so it may have seen text that is now held out"


def trained_file(text: Facts, tokens: Facts) -> str | None:
    """Returns the first of a text's files that training on these tokens may read."""
    return _shared(_files(text), _training_files(tokens))


def _training_files(tokens: Facts) -> dict[object, str]:
    ignored_names = "unknown" not in tokens  # the first release lacks this fact, and split every corpus by hash
    return _files(tokens.get("corpus", {}), None if ignored_names else "train")


def _is_split_by_hash(tokens: Facts) -> bool:
    return not tokens.keys() & {"split_sha256", "documents_cut"}


def _holds_out_as_before(tokens: Facts, parent: Facts) -> bool:
    """Whether the parent held out all that is held out now of the files that they share."""
    if all(tokens.get(key) == parent.get(key) for key in ("text_sha256", "split_sha256")):
        return True
    holds_out_more = tokens["validation_fraction"] > parent.get("validation_fraction", 1)
    return _is_split_by_hash(tokens) and _is_split_by_hash(parent) and not holds_out_more


def _shared(files: Mapping[object, str], others: Mapping[object, str]) -> str | None:
    return next((path for text, path in files.items() if text in others), None)


def _files(corpus: Facts, split: str | None = None) -> dict[object, str]:
    """Returns the paths of all files or a split's, by content. Without validation files, each is in both splits."""
    paths: dict[object, str] = {}
    for part in corpus.get("parts", [corpus]):
        files = part.get("files", [])
        held_out = set(validation_files([Path(file["path"]) for file in files]))
        for number, file in enumerate(files):
            its_split = "validation" if number in held_out else "train"
            if split and held_out and its_split != split:
                continue
            has_fields = not _WITH_FIELDS.isdisjoint(Path(file["path"].lower()).suffixes)
            field = part.get("text_field") if has_fields else None
            paths[file["sha256"], field] = file["path"]
    return paths
