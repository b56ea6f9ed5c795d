"""Finds the tokens that a finished run was trained on, and how much of an evaluation corpus occurs among them."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

from actbench.config.corpus import Corpus, HubCorpus, MixtureCorpus
from actbench.data.corpus.split_names import held_out_files
from actbench.data.facts import TokenFacts
from actbench.data.tokens.contamination import CopiedTokens, copied_tokens
from actbench.data.tokens.packing import TokenData, cached_tokens, prepare
from actbench.data.tokens.token_files import Packed
from actbench.errors import BadInput, Problem
from actbench.evaluation.load import TOKENIZER
from actbench.legacy.corpora import corpus_as_in
from actbench.messages import muted
from actbench.store import Run
from actbench.store.lineage import lineage

READ_UNTIL_0_7 = 200_000_000  # characters read per document under `max_tokens`, until version 0.7


def trainings(run: Run) -> list[Run]:
    """Returns the run and the runs that it continues, except imported models, whose training data is unknown."""
    return [ancestor for ancestor in lineage(run) if not ancestor.imported]


def tokens_hash(run: Run) -> str:
    return run.info["data"].get("tokens_hash", run.info["data"]["hash"])


def _packed_hash(run: Run) -> str:
    """Returns the `hash` of the run's TokenData before copies were left out of its validation tokens."""
    recorded: Mapping[str, Any] = run.info["data"]
    return str(recorded.get("packed_hash", tokens_hash(run)))


def tokens_of(run: Run) -> TokenData:
    """Returns the tokens that the run was trained and validated on: from the cache, or packed again.

    Raises BadInput if its corpus is gone or has changed.
    """
    data = packed_tokens_of(run)
    if data.hash != tokens_hash(run):
        with muted():
            data = data.without_own_copies()
            for ancestor in reversed(trainings(run)[1:]):
                data = unseen_by(ancestor, data) or data
    if data.hash != tokens_hash(run):
        message = f"the validation data of {run.id} depends on the corpus of an earlier run, which is missing"
        raise BadInput(Problem(message, hint="give a corpus with --corpus"))
    return data


def unseen_by(run: Run, data: TokenData) -> TokenData | None:
    """Leaves the copies of a run's training data out of the validation tokens. None if that data is unavailable."""
    if data.hash == tokens_hash(run):
        return data
    copies = trained_copies(run, lambda: data.validation, data.hash)
    return None if copies is None else data.without(copies, f"{run.id} was")


def packed_tokens_of(run: Run, *, download: bool = True) -> TokenData:
    """Like `tokens_of`, with all validation tokens. Unless `download`, a corpus on the hub must be in the cache."""
    recorded: Mapping[str, Any] = run.info["data"]
    wanted = _packed_hash(run)
    if data := cached_tokens(wanted):
        facts: dict[str, Any] = {**data.facts, "corpus": recorded.get("corpus", {})}
        for part, of_run in zip(facts.get("parts", ()), recorded.get("parts", ()), strict=False):
            part["weight"] = of_run["weight"]
        return replace(data, facts=cast(TokenFacts, facts))

    # A run may have inherited its tokens from a run that it continues. Only that run's recipe reproduces them.
    *_, first = (ancestor for ancestor in trainings(run) if _packed_hash(ancestor) == wanted)
    recipe = first.recipe
    if not download and any(isinstance(part, HubCorpus) for part in getattr(recipe.corpus, "parts", [recipe.corpus])):
        raise BadInput(Problem(f"the corpus of {run.id} is not in the cache"))
    settings = recipe.tokenizer
    if settings.file is not None:  # the original file may have been moved or removed
        settings = settings.model_copy(update={"file": str(run.file(TOKENIZER))})
    fraction = recipe.validation.fraction
    with corpus_as_in(first):
        data = prepare(recipe.corpus, settings, fraction)
        for corpus, document_characters in _earlier_readings(recipe.corpus):
            if data.hash != wanted:
                with muted():
                    data = prepare(corpus, settings, fraction, document_characters=document_characters)
    if data.hash != wanted:
        with muted(), suppress(BadInput):  # 0.8 may have removed the same copies as today's rule
            data = prepare(recipe.corpus, settings, fraction)
    if data.hash != wanted:
        changed = "has changed since it was trained, or is now read or split differently"
        raise BadInput(Problem(f"the corpus of {run.id} {changed}", hint="give a corpus with --corpus"))
    return data


def _earlier_readings(corpus: Corpus) -> Iterator[tuple[Corpus, int | None]]:
    """Yields the ways in which earlier releases read a corpus: its settings, and the characters read per document."""
    with_test = _switched_on(corpus, "validate_on_test")  # until 0.7
    yield with_test, READ_UNTIL_0_7
    yield _switched_on(with_test, "literal_end_of_text"), READ_UNTIL_0_7  # before that key existed


def _switched_on(corpus: Corpus, key: str) -> Corpus:
    if isinstance(corpus, MixtureCorpus):
        return corpus.model_copy(update={"parts": [_switched_on(part, key) for part in corpus.parts]})
    return corpus.model_copy(update={key: True}) if hasattr(corpus, key) else corpus


def trained_copies(run: Run, text: Callable[[], Packed], text_hash: str) -> CopiedTokens | None:
    """Returns the copies of the run's own training tokens among a text's tokens; None if the former are unavailable.

    `text` returns the tokens, and is called only if the result is not cached.
    """

    def train() -> Packed:
        return packed_tokens_of(run, download=False).train

    try:
        return copied_tokens(text, text_hash, train, _packed_hash(run), run.file(TOKENIZER))
    except BadInput:
        return None


def texts_of(run: Run) -> set[str]:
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


def share_in_files(run: Run, source: Mapping[str, Any]) -> float | None:
    """Estimates from file hashes how much of a source the run was trained on. None if no file is shared."""
    sizes = {file["sha256"]: Path(file["path"]).stat().st_size for file in source.get("files", ())}
    n_trained = sum(sizes[sha256] for sha256 in sizes.keys() & texts_of(run))
    return n_trained / sum(sizes.values()) if n_trained else None
