"""What actbench tells its user while it works. Every package writes to `log`, the logger named "actbench".

Messages are for people: code decides by a message's level, and never by its words.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager

from actbench.errors import Say, say

# Between INFO and WARNING: what a user should learn even while a study plans hundreds of runs, such as a slow step.
NOTICE = 25
WARNING = "warning: "  # begins the line of a warning
CONSTANT = "\N{DAGGER}"  # marks a score
ON_CONSTANT = f"{CONSTANT}: one run or more gives every example the same answer, and so has the score of a constant."

Filter = Callable[[logging.LogRecord], bool]


class _Lines(logging.Handler):
    """Gives each message to a function as a line of text, and marks the warnings."""

    def __init__(self, write: Say):
        super().__init__()
        self.write = write

    def emit(self, record: logging.LogRecord) -> None:
        prefix = WARNING if record.levelno == logging.WARNING else ""
        self.write(prefix + record.getMessage())


# As Lightning does, the logger brings its own handler: notebooks and a cluster's jobs then show progress unasked.
log = logging.getLogger("actbench")
log.addHandler(_Lines(say))
log.propagate = False
if log.level == logging.NOTSET:
    log.setLevel(logging.INFO)


@contextmanager
def sent_to(write: Say | None) -> Iterator[None]:
    """Gives the body's messages to `write` instead of stderr. With None, they go where they would anyway."""
    handlers = log.handlers
    if write is not None:
        log.handlers = [_Lines(write)]
    try:
        yield
    finally:
        log.handlers = handlers


@contextmanager
def copying_warnings(write: Say) -> Iterator[None]:
    """Also gives the body's warnings to `write`, each once."""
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
    """Drops those of the body's messages for which `keep` is false."""
    log.filters.insert(0, keep)  # the innermost first, or an outer Once would count a muted message as given
    try:
        yield
    finally:
        log.removeFilter(keep)


def only_from(level: int) -> AbstractContextManager[None]:
    """Drops the body's messages below this level."""
    return filtered(lambda record: record.levelno >= level)


def muted() -> AbstractContextManager[None]:
    """Drops all of the body's messages. It is for work that is done a second time, and has been reported."""
    return filtered(lambda record: False)


def each_warning_once() -> AbstractContextManager[None]:
    """Drops those of the body's warnings that it has given before."""
    once = Once()
    return filtered(lambda record: record.levelno < logging.WARNING or once(record))


class Once:
    """A filter that keeps each message the first time."""

    def __init__(self) -> None:
        self.seen: set[str] = set()

    def __call__(self, record: logging.LogRecord) -> bool:
        is_new = record.getMessage() not in self.seen
        self.seen.add(record.getMessage())
        return is_new
