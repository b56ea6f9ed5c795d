"""Progress messages and warnings. Every package writes to `log`, the logger named "actbench".

Messages are for people. Code may branch on a message's level, but never on its wording.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from actbench.errors import Say, say

# Between INFO and WARNING: shown even while a study plans hundreds of runs, for instance to announce a slow step.
NOTICE = 25
WARNING = "warning: "  # the prefix of a warning
CONSTANT = "\N{DAGGER}"  # marks the score of a model that predicts the same answer for every example
ON_CONSTANT = f"{CONSTANT}: at least one run gives every example the same answer, so its score is that of a constant."

Filter = Callable[[logging.LogRecord], bool]


class _Lines(logging.Handler):
    def __init__(self, write: Say):
        super().__init__()
        self.write = write

    def emit(self, record: logging.LogRecord) -> None:
        prefix = WARNING if record.levelno == logging.WARNING else ""
        self.write(prefix + record.getMessage())


# Like Lightning's logger, this one has its own handler, so notebooks and cluster jobs show progress without any setup.
log = logging.getLogger("actbench")
log.addHandler(_Lines(say))
log.propagate = False
if log.level == logging.NOTSET:
    log.setLevel(logging.INFO)


@contextmanager
def sent_to(write: Say | None) -> Iterator[None]:
    """Sends the messages logged in the `with` block to `write` instead of stderr. None changes nothing."""
    handlers = log.handlers
    if write is not None:
        log.handlers = [_Lines(write)]
    try:
        yield
    finally:
        log.handlers = handlers


@contextmanager
def copying_warnings(write: Say) -> Iterator[None]:
    """Also sends each distinct warning logged in the `with` block to `write`."""
    handler = _Lines(lambda line: write(line.removeprefix(WARNING)))
    handler.setLevel(logging.WARNING)
    handler.addFilter(Once())
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)


@contextmanager
def filtered(keep: Filter) -> Iterator[None]:
    """Drops the messages logged in the `with` block for which `keep` returns False."""
    log.filters.insert(0, keep)  # innermost first, or an outer Once would record a muted message as shown
    try:
        yield
    finally:
        log.removeFilter(keep)


def only_from(level: int) -> AbstractContextManager[None]:
    return filtered(lambda record: record.levelno >= level)


def muted() -> AbstractContextManager[None]:
    """Drops all messages logged in the `with` block. Use it to repeat work whose messages were already shown."""
    return filtered(lambda record: False)


def each_warning_once() -> AbstractContextManager[None]:
    """Drops repeats of a warning within the `with` block."""
    once = Once()
    return filtered(lambda record: record.levelno < logging.WARNING or once(record))


class Once:
    """A logging filter that passes only the first occurrence of each message."""

    def __init__(self) -> None:
        self.seen: set[str] = set()

    def __call__(self, record: logging.LogRecord) -> bool:
        is_new = record.getMessage() not in self.seen
        self.seen.add(record.getMessage())
        return is_new
