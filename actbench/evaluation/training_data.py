"""Finds the tokens that a finished run was trained on, and how much of an evaluation corpus occurs among them."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from actbench.config.corpus import Corpus, HubCorpus, MixtureCorpus
from actbench.data import cache
from actbench.data.corpus.split_names import validation_files
from actbench.data.facts import TokenFacts
from actbench.data.tokens.contamination import share_in_training
from actbench.data.tokens.packing import TokenData, cached_tokens, prepare
from actbench.data.tokens.token_files import Packed
from actbench.data.tokens.tokenizer import load
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import TOKENIZER
from actbench.legacy.builtin_corpus import builtin_corpus_of
from actbench.messages import muted
from actbench.store import Run
from actbench.store.lineage import lineage

READ_UNTIL_0_7 = 200_000_000  # characters read per document under `max_tokens`, until version 0.7


def trainings(run: Run) -> list[Run]:
    """Returns the run and the runs that it continues, except imported models, whose training data is unknown."""
    return [ancestor for ancestor in lineage(run) if not ancestor.imported]


def tokens_hash(run: Run) -> str:
    """Returns the `hash` of the run's TokenData."""
    return run.info["data"].get("tokens_hash", run.info["data"]["hash"])


def tokens_of(run: Run, *, download: bool = True) -> TokenData:
    """Returns the tokens that the run was trained and validated on: from the cache, or packed again.

    Raises BadInput if its corpus is gone or has changed, or is on the hub and `download` is false.
    """
    recorded: Mapping[str, Any] = run.info["data"]
    if data := cached_tokens(tokens_hash(run)):
        of_run = {key: recorded[key] for key in ("corpus", "parts") if key in recorded}
        return replace(data, facts=cast(TokenFacts, {**data.facts, **of_run}))

    # A run may have inherited its tokens from a run that it continues. Only that run's recipe reproduces them.
    *_, first = (ancestor for ancestor in trainings(run) if tokens_hash(ancestor) == tokens_hash(run))
    recipe = first.recipe
    if not download and any(isinstance(part, HubCorpus) for part in getattr(recipe.corpus, "parts", [recipe.corpus])):
        raise BadInput(Problem(f"the corpus of {run.id} is not in the cache"))
    settings = recipe.tokenizer
    if settings.file is not None:  # the original file may have been moved or removed
        settings = settings.model_copy(update={"file": str(run.file(TOKENIZER))})
    fraction = recipe.validation.fraction
    with builtin_corpus_of(first):
        data = prepare(recipe.corpus, settings, fraction)
        for corpus, document_characters in _earlier_readings(recipe.corpus):
            if data.hash != tokens_hash(run):
                with muted():
                    data = prepare(corpus, settings, fraction, document_characters=document_characters)
    if data.hash != tokens_hash(run):
        changed = "has changed since it was trained, or is now read or split differently"
        raise BadInput(Problem(f"the corpus of {run.id} {changed}", hint="give a corpus with --corpus"))
    return data


def _earlier_readings(corpus: Corpus) -> Iterator[tuple[Corpus, int | None]]:
    """Yields the ways in which earlier releases read a corpus: its settings, and the characters read per document."""
    with_test = _switched_on(corpus, "validate_on_test")  # until 0.7
    yield with_test, READ_UNTIL_0_7
    yield _switched_on(with_test, "literal_end_of_text"), READ_UNTIL_0_7  # before that key existed


def _switched_on(corpus: Corpus, key: str) -> Corpus:
    """Returns the corpus with this key set to true, in every part that has the key."""
    if isinstance(corpus, MixtureCorpus):
        return corpus.model_copy(update={"parts": [_switched_on(part, key) for part in corpus.parts]})
    return corpus.model_copy(update={key: True}) if hasattr(corpus, key) else corpus


def trained_share(run: Run, text: Callable[[], Packed], text_hash: str, *, is_held_out: bool = False) -> float | None:
    """Returns the fraction of a corpus that occurs in the run's own training tokens; None if those are unavailable.

    `text` returns the corpus's tokens, and is called only if the result is not cached. `is_held_out` says that the
    tokens were split off the training corpus, in which case shared boilerplate does not count.
    """
    key = [tokens_hash(run), text_hash, is_held_out, "trained share"]
    if remembered := cache.recall(key):
        return float(remembered)
    try:
        train = tokens_of(run, download=False).train
    except BadInput:
        return None
    share = share_in_training(text(), train, load(run.file(TOKENIZER)), ignore_boilerplate=is_held_out)
    cache.remember(key, str(share))
    return share


def texts_of(run: Run) -> set[str]:
    """Returns identifiers of the run's training data. See `training_texts`."""
    data: Mapping[str, Any] = run.info["data"]
    corpus = data.get("corpus", {})
    return training_texts(corpus.get("parts", [corpus]))


def training_texts(sources: Iterable[Mapping[str, Any]]) -> set[str]:
    """Returns identifiers of the sources' training data: the hash of a text, or the ID of a dataset."""
    texts = set()
    for source in sources:
        if "files" not in source:
            texts.add(f"{source.get('source')} {source.get('dataset') or source.get('sha256')}")
            continue
        held_out = held_out_files(source)
        texts |= {file["sha256"] for number, file in enumerate(source["files"]) if number not in held_out}
    return texts


def held_out_files(source: Mapping[str, Any]) -> tuple[int, ...]:
    """Returns the indices of the files whose names mark them as validation data."""
    return validation_files([Path(file["path"]) for file in source.get("files", ())])


def share_in_files(run: Run, source: Mapping[str, Any]) -> float | None:
    """Estimates `trained_share` from file hashes if the run's tokens are unavailable. None if no file is shared."""
    sizes = {file["sha256"]: Path(file["path"]).stat().st_size for file in source.get("files", ())}
    n_trained = sum(sizes[sha256] for sha256 in sizes.keys() & texts_of(run))
    return n_trained / sum(sizes.values()) if n_trained else None
