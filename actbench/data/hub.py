"""Reads from the Hugging Face hub: corpora (pinned to a commit), task examples and tokenizers."""

import re
from collections.abc import Iterator, Sequence
from functools import partial
from http import HTTPStatus
from itertools import islice
from pathlib import Path
from typing import Any

from actbench.config.corpus import HubCorpus
from actbench.data import cache
from actbench.data.corpus.eos import split_blocks, split_text
from actbench.data.corpus.line_rows import as_lines, blank_line
from actbench.data.corpus.source import Document, Source, row_text
from actbench.data.tokens.special_tokens import NAMED_IN, NUMBERED_IN
from actbench.errors import BadInput, Problem, RunFailed, first_line
from actbench.files import user_path
from actbench.messages import log

TIMEOUT_S = 10.0
COMMIT = r"[0-9a-f]{40}"
# Exceptions are matched by class name, because they come from the hub client, its HTTP library or the operating system,
# depending on the client's version.
_NO_CONNECTION = {
    *("OfflineModeIsEnabled", "LocalEntryNotFoundError", "ConnectionError", "ConnectError"),
    *("TimeoutException", "TimeoutError"),
}
_BUSY = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)
# Raised mid-stream, after the libraries' own retries.
_LOST = _NO_CONNECTION | {"TransportError", "ClientError", "HfHubHTTPError", "IncompleteRead", "FSTimeoutError"}


class Unreachable(BadInput):
    """The hub cannot be reached, so further requests can be skipped."""


def download(dataset: str, pattern: str, hint: str) -> Path:
    """Downloads the files of a dataset that match `pattern`, and returns their folder. Offline, uses a cached copy.

    Raises Unreachable if it is offline and has no copy, and BadInput for any other failure. Both errors show `hint`.
    """
    from huggingface_hub import snapshot_download

    try:
        return Path(snapshot_download(dataset, repo_type="dataset", allow_patterns=pattern, etag_timeout=TIMEOUT_S))
    except Exception as error:
        if _class_names(error) & _NO_CONNECTION:
            message = "the hub cannot be reached, and there is no copy on this machine"
            raise Unreachable(Problem(message, dataset, hint=hint)) from error
        raise unusable(error, dataset, None, "", hint) from error


def tokenizer_path(file: str, *, downloads: bool = True) -> Path:
    """Returns the path that `tokenizer.file` names. For hf:ID or hf:ID@REVISION, downloads that model's tokenizer.

    Offline, or without `downloads`, uses a cached copy. Raises BadInput if there is no such copy, or no such model.
    """
    if not file.startswith("hf:"):
        return Path(file)
    from huggingface_hub import snapshot_download
    from huggingface_hub.utils.tqdm import disable_progress_bars

    name, _, revision = file.removeprefix("hf:").partition("@")
    if user_path(name).is_dir():
        return Path(name)
    files = ["tokenizer.json", "vocab.json", "merges.txt", "vocab.txt", "tokenizer.model", *NAMED_IN, *NUMBERED_IN]
    disable_progress_bars()  # the library shows them even for cached files
    try:
        options: dict[str, Any] = {"etag_timeout": TIMEOUT_S, "local_files_only": not downloads}
        return Path(snapshot_download(name, revision=revision or None, allow_patterns=files, **options))
    except Exception as error:
        raise unusable(error, file, revision, "tokenizer.file", "name a tokenizer's file or folder") from error


def is_downloaded(file: str) -> bool:
    """Whether the tokenizer that `tokenizer.file` names needs no download. Makes no network request."""
    try:
        tokenizer_path(file, downloads=False)
    except BadInput:
        return False
    return True


def hub_source(corpus: HubCorpus, eos_strings: Sequence[str] = ()) -> Source:
    """Opens a data set at its revision's commit or, when offline, at the commit that an earlier run resolved.

    Raises BadInput when the data set cannot be found or reached.
    """
    reference = [corpus.dataset, corpus.revision]
    commit = corpus.revision or ""
    if not re.fullmatch(COMMIT, commit):
        try:
            commit = _commit(corpus.dataset, corpus.revision)
            cache.remember(reference, commit, "hub")
        except Exception as error:
            cached_commit = cache.recall(reference, "hub")
            if cached_commit is None or _is_refusal(error):
                raise _unusable(corpus, error) from error
            commit = cached_commit
            log.info(f"{corpus.dataset}: the hub cannot be reached, using commit {commit[:12]} of an earlier run")
    how_it_is_used = {"streaming", "max_tokens", "weight", "literal_end_of_text"}
    key = corpus.model_dump(mode="json", exclude=how_it_is_used) | {"revision": commit}
    facts = key | {"revision_asked": corpus.revision}
    return Source(corpus.dataset, key, facts, partial(_documents, corpus, commit, eos_strings), eos_strings=eos_strings)


def was_opened(corpus: HubCorpus) -> bool:
    """Whether this machine may have read the dataset before. Makes no network request."""
    is_pinned = re.fullmatch(COMMIT, corpus.revision or "")
    return bool(is_pinned or cache.recall([corpus.dataset, corpus.revision], "hub"))


def _is_refusal(error: Exception) -> bool:
    """Whether the hub has rejected the request for the dataset, as opposed to being busy or down."""
    if "HfHubHTTPError" not in _class_names(error):
        return False
    status = getattr(getattr(error, "response", None), "status_code", 0)
    return status < HTTPStatus.INTERNAL_SERVER_ERROR and status not in _BUSY


def _commit(dataset: str, revision: str | None) -> str:
    """Asks the hub for the commit that a revision names."""
    from huggingface_hub import HfApi

    return str(HfApi().dataset_info(dataset, revision=revision, timeout=TIMEOUT_S).sha)


def _documents(corpus: HubCorpus, commit: str, eos_strings: Sequence[str], position: Any) -> Iterator[Document]:
    """Yields the dataset's documents, starting after `position`.

    A position holds the number of rows read, the stream's state, and whether the rows were streamed. Raises BadInput if
    the dataset cannot be read, and RunFailed if the connection is lost while reading.
    """
    n_read, state, was_streamed = position or (0, None, False)
    try:
        rows, is_streamed = _rows(corpus, commit)
        if position is None and (blank := blank_line(_texts(corpus, rows))):
            for blocks in split_blocks(as_lines(_texts(corpus, rows), blank), eos_strings):
                yield Document(_reporting_errors(corpus, blocks), None)  # reading cannot resume inside joined lines
            return
        # A streamed dataset and a local copy have incompatible state dicts. After a switch from one to the other,
        # reading therefore restarts and discards the rows already seen. `rows.skip` is avoided, because its state dict
        # has yet another format.
        n_skipped = 0 if is_streamed == was_streamed else n_read
        if n_read and not n_skipped:
            rows.load_state_dict(state)
        n_left = None if corpus.max_documents is None else corpus.max_documents - n_read
        unread = islice(rows, n_skipped, None)
        for row in islice(unread, n_left):
            n_read += 1
            text = row_text(row, corpus.text_field, f"{corpus.dataset}: row {n_read}")
            if text is not None:
                *earlier, last = split_text(text, eos_strings)
                for document in earlier:
                    yield Document([document], None)  # reading cannot resume inside a row
                yield Document([last], partial(_position, n_read, rows, is_streamed))
    except BadInput:
        raise
    except Exception as error:  # a data set's own reader may raise anything
        if n_read and _class_names(error) & _LOST:
            message = f"the connection was lost after {n_read:,} rows: {first_line(error)}"
            raise RunFailed(f"{corpus.dataset}: {message} (the same command resumes from there)") from error
        raise _unusable(corpus, error) from error


def _texts(corpus: HubCorpus, rows: Any) -> Iterator[str]:
    """Yields the text of each row, from the first row up to `max_documents`."""
    for number, row in enumerate(islice(rows, corpus.max_documents), start=1):
        text = row_text(row, corpus.text_field, f"{corpus.dataset}: row {number}")
        if text is not None:
            yield text


def _reporting_errors(corpus: HubCorpus, blocks: Iterator[str]) -> Iterator[str]:
    """Yields blocks that are downloaded as they are read. Raises BadInput if that fails."""
    try:
        yield from blocks
    except BadInput:
        raise
    except Exception as error:
        raise _unusable(corpus, error) from error


def _position(n_read: int, rows: Any, is_streamed: bool) -> tuple[int, Any, bool]:
    return n_read, rows.state_dict(), is_streamed


def _rows(corpus: HubCorpus, commit: str) -> tuple[Any, bool]:
    """Returns the split's rows, an IterableDataset, and whether they are streamed rather than read locally."""
    import datasets

    offline = bool(datasets.config.HF_HUB_OFFLINE)
    if not offline:
        _commit(corpus.dataset, commit)  # fails immediately, whereas `datasets` would retry for half a minute
    builder = datasets.load_dataset_builder(corpus.dataset, corpus.subset, revision=commit)
    if builder.hash != commit:  # without a connection `datasets` takes the newest copy it has, of any commit
        message = f"the copy on this machine is not of commit {commit[:12]}"
        raise BadInput(Problem(message, corpus.dataset, "corpus.revision", "connect once to read it"))
    if corpus.streaming and not offline:
        return builder.as_streaming_dataset(split=corpus.split), True
    builder.download_and_prepare()
    return builder.as_dataset(split=corpus.split).to_iterable_dataset(), False


def _unusable(corpus: HubCorpus, error: Exception) -> BadInput:
    hint = "check the name and the connection, or use corpus.source: files or builtin"
    return unusable(error, corpus.dataset, corpus.revision, "corpus.dataset", hint)


def unusable(error: Exception, where: str, revision: str | None, key: str, hint: str) -> BadInput:
    """Converts any error of the hub's client to a BadInput, or to an Unreachable if there is no connection."""
    names = _class_names(error)
    # GatedRepoError is checked first, because it is a subclass of RepositoryNotFoundError. The libraries may wrap it in
    # an error of their own, so the cause is checked too.
    if "GatedRepoError" in names | _class_names(error.__cause__):
        hint = "ask for access on its page on the hub, then set HF_TOKEN or run: hf auth login"
        return BadInput(Problem("is gated", where, key, hint))
    if names & {"RepositoryNotFoundError", "DatasetNotFoundError"}:
        return BadInput(Problem("not found on the hub, or private", where, key, hint))
    if "RevisionNotFoundError" in names:
        return BadInput(Problem(f"no revision '{revision}' on the hub", where, key, hint))
    if names & _NO_CONNECTION:
        hint = f"HF_HUB_OFFLINE=1 reads a downloaded copy, if there is one; or {hint}"
        return Unreachable(Problem("the hub cannot be reached: offline", where, key, hint))
    return BadInput(Problem(f"cannot be read: {first_line(error)}", where, key, hint))


def _class_names(error: BaseException | None) -> set[str]:
    return {cls.__name__ for cls in type(error).__mro__}
