"""User-facing errors. Every package raises these; only the command line turns them into text and exit codes."""

import contextlib
import difflib
import io
import os
import re
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Literal

MAX_FILE_PROBLEMS = 5  # shown per file
MAX_PROBLEMS = 100  # shown per message
MAX_CHARACTERS = 1000  # per part of a message, which may quote user input
MAX_NAMES = 40  # in a hint that lists all known names
# These limit the cost of the search for a similar name.
MAX_WORD = 200  # the word's length
MAX_COMPARED = 200_000  # the word's length times the number of names
# Terminal control characters, and lone surrogates, which cannot be written to a file.
_CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\ud800-\udfff]")


def strip_control_chars(text: str) -> str:
    """Returns the text with each control character replaced by U+FFFD. Newlines and tabs are kept."""
    return _CONTROL.sub("\N{REPLACEMENT CHARACTER}", text)


def say(message: str) -> None:
    """Prints a message to stderr as plain text, and flushes it.

    If the terminal or pipe is closed, later messages are discarded and the run continues.
    """
    try:
        print(strip_control_chars(message), file=sys.stderr, flush=True)
    except OSError:
        sys.stderr = io.StringIO()  # otherwise Python would fail to flush it at exit


def stderr_can_redraw() -> bool:
    """Whether stderr is a terminal that can redraw lines. A notebook's shell cannot, although it claims to be a TTY."""
    return sys.stderr.isatty() and "JPY_PARENT_PID" not in os.environ


Say = Callable[[str], None]  # shows a line of text to the user, like `say` or `print`


@dataclass(frozen=True)
class Problem:
    """One error in the user's input.

    where: the location in the user's terms, such as "nano.yaml:12", "--set a.b=c" or a file name.
    key: the dotted recipe key, if there is one.
    hint: what to type instead.
    kind: lets a caller recognise the problem and add context to it, without parsing the message.
    """

    message: str
    where: str = ""
    key: str = ""
    hint: str = ""
    kind: Literal["no file", "no option", "unexpected columns"] | None = field(default=None, compare=False)

    def __str__(self) -> str:
        text = ": ".join(_shortened(part) for part in (self.where, self.key, self.message) if part)
        return f"{text} ({_shortened(self.hint)})" if self.hint else text


def _shortened(text: str) -> str:
    half = MAX_CHARACTERS // 2
    return text if len(text) <= MAX_CHARACTERS else f"{text[:half]} ... {text[-half:]}"


class ActbenchError(Exception):
    """Base class of the errors that are shown to the user as a message instead of a traceback."""

    exit_code = 1


class BadInput(ActbenchError):
    """The user's input is invalid (exit code 2). `problems` lists every problem found, not only the first."""

    exit_code = 2

    def __init__(self, problems: str | Problem | Iterable[Problem]):
        if isinstance(problems, str):
            problems = Problem(problems)
        self.problems = [problems] if isinstance(problems, Problem) else list(problems)
        more = len(self.problems) - MAX_PROBLEMS
        lines = [str(problem) for problem in self.problems[:MAX_PROBLEMS]]
        super().__init__("\n".join([*lines, f"and {more:,} more problems"] if more > 0 else lines))


def bad_file(problems: Sequence[Problem], file: object) -> BadInput:
    """Returns an error that lists a file's first few problems and counts the rest, since there may be many alike."""
    more = len(problems) - MAX_FILE_PROBLEMS
    rest = [Problem(f"and {more} more problems", where=str(file))] if more > 0 else []
    return BadInput([*problems[:MAX_FILE_PROBLEMS], *rest])


class RunFailed(ActbenchError):
    """A run started and could not finish, for instance because a process was killed (exit code 1)."""


class Diverged(RunFailed):
    """Training produced NaN or infinite values. Repeating the run would give the same result."""


class Leaked(RunFailed):
    """A causal model's predictions depend on future tokens, so its loss is meaningless."""


class Interrupted(ActbenchError):
    """A signal stopped the run after it had saved its state; `signal_number` gives the exit code 128 + n."""

    def __init__(self, signal_number: int, message: str):
        super().__init__(message)
        self.signal_number = signal_number
        self.exit_code = 128 + signal_number


@contextlib.contextmanager
def rewriting_problems(change: Callable[[Problem], Problem]) -> Iterator[None]:
    try:
        yield
    except BadInput as error:
        raise type(error)([change(problem) for problem in error.problems]) from None


def first_line(error: BaseException) -> str:
    return (str(error).strip() or type(error).__name__).splitlines()[0][:300]


def closest_name(word: str, known: Iterable[str]) -> str | None:
    if len(word) > MAX_WORD:
        return None
    by_folded = {name.casefold(): name for name in islice(known, MAX_COMPARED // max(1, len(word)))}
    matches = difflib.get_close_matches(word.casefold(), by_folded, n=1)
    return by_folded[matches[0]] if matches else None


def did_you_mean(word: str, known: Iterable[str]) -> str:
    close = closest_name(word, known)
    return "" if close is None else f"did you mean '{close}'?"


def unknown_name_hint(word: str, known: Collection[str]) -> str:
    """Returns a hint with the closest name in `known`. If none is close, the hint lists all names if they are few."""
    if hint := did_you_mean(word, known):
        return hint
    return f"known: {', '.join(sorted(known))}" if 0 < len(known) <= MAX_NAMES else ""
