"""Removes copies of held-out data from a corpus' training documents. The held-out documents are unchanged.

A corpus is given as a list of parts: one for each corpus of a mixture, and otherwise just one.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import chain

from actbench.config.corpus import MAX_OVERLAP_FRACTION
from actbench.data.corpus.shards import ShardedCorpus
from actbench.data.corpus.source import Document
from actbench.data.held_out import Documents, HeldOutText
from actbench.errors import BadInput, Problem
from actbench.messages import NOTICE, log

# The fraction of a part's training data that must remain. If less is left, the two splits are essentially the same.
MIN_KEPT_SHARE = 0.1


def decontaminated(parts: list[ShardedCorpus]) -> list[ShardedCorpus] | None:
    """Returns the parts with all held-out passages removed from their training data; None if no removal is needed.

    The returned parts are read, but not tokenised. Raises BadInput if too little training data is left.
    """
    held_out = HeldOutText(_documents(parts, held_out=True))
    is_random_split = not any(part.source.held_out for part in parts)
    share = held_out.search(_documents(parts, held_out=False), ignore_boilerplate=is_random_split)
    # A random split of one corpus keeps identical documents together. Validation files and mixtures may separate them.
    has_copies = held_out.n_copied_documents > 0 and (len(parts) > 1 or not is_random_split)
    if share <= MAX_OVERLAP_FRACTION and not has_copies:
        return None

    finding = f"{share:.1%} of the held-out data is in the training data too"
    hint = "remove the copies, or put different data into a file valid.txt beside train.txt"
    cleaned = [_without(held_out, part) for part in parts]
    for before, after in zip(parts, cleaned, strict=True):
        if after.training_bytes < MIN_KEPT_SHARE * before.training_bytes:
            raise BadInput(Problem(f"{finding}, which has little else", before.source.name, before.key, hint))
    name = " + ".join(part.source.name for part in parts)
    n_removed = sum(part.training_bytes for part in parts) - sum(part.training_bytes for part in cleaned)
    log.log(NOTICE, f"{name}: {finding}; {n_removed:,} bytes are left out of training")
    return cleaned


def _documents(parts: list[ShardedCorpus], *, held_out: bool) -> Documents:
    return chain.from_iterable(part.texts_of_split(held_out=held_out) for part in parts)


def _without(held_out: HeldOutText, part: ShardedCorpus) -> ShardedCorpus:
    """Returns a copy of the part without the held-out passages. Each document stays in the same split."""

    def documents(position: int | None) -> Iterator[Document]:
        training = held_out.removed_from(partial(part.texts_of_split, held_out=False))
        in_use = enumerate(zip(part.held_out.tolist(), part.texts(), strict=False), start=1)
        for number, (is_held_out, blocks) in in_use:
            document = Document(blocks if is_held_out else next(training), number, is_held_out)
            if number > (position or 0):
                yield document

    source = replace(part.source, documents=documents)
    folder = part.folder / "decontaminated"
    cleaned = replace(part, source=source, folder=folder, max_tokens=None, cut_size=0, threshold=0.0)
    cleaned.read()
    return cleaned
