"""Signals that stop training. They are recorded, then handled after a step or between evaluation batches."""

import contextlib
import multiprocessing
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, ClassVar

from actbench.errors import Interrupted

# Ctrl-C, cluster preemption, a closed terminal, and Slurm's optional advance warning.
STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1)
SAME_S = 0.3  # a second Ctrl-C within this many seconds is a duplicate, not a key press


class Stop:
    """Records the first signal as `number`. A second Ctrl-C exits immediately, leaving the last checkpoint intact.

    Some repeated signals are ignored:

    - a Ctrl-C right after the first, because a parent process may forward the one that the terminal already sent;
    - every further SIGTERM, because Slurm sends several when it preempts a job, and a parent may resend one;
    - every further Ctrl-C if `repeats` is set, because Ray cancels a task by sending Ctrl-C until the task exits.
    """

    repeats: ClassVar[bool] = False
    number: int | None = None
    _first_ctrl_c: float | None = None

    def note(self, number: int, frame: Any) -> None:
        self.number = self.number or number
        if number != signal.SIGINT or self.repeats:
            return
        now = time.monotonic()
        self._first_ctrl_c = self._first_ctrl_c or now
        if now > self._first_ctrl_c + SAME_S:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)


@contextlib.contextmanager
def _handled_by(handler: Callable[[int, Any], None]) -> Iterator[None]:
    """Installs `handler` for the stop signals within the block, except ignored ones such as SIGHUP under nohup."""
    former = {number: signal.getsignal(number) for number in STOPPING}
    for number, previous in former.items():
        if previous is not signal.SIG_IGN:
            signal.signal(number, handler)
    try:
        yield
    finally:
        for number, previous in former.items():
            signal.signal(number, previous)


@contextlib.contextmanager
def stoppable(message: str) -> Iterator[Stop]:
    """Records signals within the block. On exit, raises Interrupted with `message` if one arrived."""
    stop = Stop()
    with _handled_by(stop.note):
        yield stop
    if stop.number is not None:
        raise Interrupted(stop.number, message)


class Signalled(BaseException):
    """Raised on a signal. `except Exception` does not catch it."""

    def __init__(self, number: int):
        super().__init__(number)
        self.number = number


@contextlib.contextmanager
def interruptible(message: str) -> Iterator[None]:
    """Aborts the block with Signalled on a signal, then raises Interrupted with `message`. A second signal exits."""

    def interrupt(number: int, frame: Any) -> None:
        signal.signal(number, signal.SIG_DFL)
        raise Signalled(number)

    with _handled_by(interrupt):
        try:
            yield
        except Signalled as signalled:
            raise Interrupted(signalled.number, message) from None


def leave_signals_to_parent() -> None:
    """Ignores Ctrl-C, which reaches the whole process group. The parent handles it and forwards it as SIGTERM.

    This process also gets SIGTERM when the parent exits, so that it saves its state and stops.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOPPING)  # `starting_children` blocked them during start-up
    threading.Thread(target=_end_with_parent, daemon=True).start()


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    if parent is not None:
        parent.join()
        os.kill(os.getpid(), signal.SIGTERM)
