"""The `actbench` command in this process, with a real pseudo-terminal as its stdout and stderr."""

import gc
import os
import pty
import re
import termios
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

from support.commands import CLI

CONTROL = re.compile(r"\x1b\[[\d;?]*[a-zA-Z]|\r")


def in_terminal(*words, columns=80):
    """Runs the command, and returns all that it wrote to the terminal, without colours and movements of the cursor."""
    master, slave = pty.openpty()
    termios.tcsetwinsize(slave, (200, columns))
    # The width must come from the terminal itself. rich asks the process's own stdin first, so it is told.
    environment = {name: value for name, value in os.environ.items() if name not in ("COLUMNS", "LINES")}
    size = mock.patch("os.get_terminal_size", lambda _=0, ask=os.get_terminal_size: ask(slave))
    with ThreadPoolExecutor(1) as reader:
        screen = reader.submit(_read_all, master)
        with os.fdopen(slave, "w", encoding="utf-8", buffering=1) as stream:
            streams = mock.patch.multiple("sys", stdout=stream, stderr=stream, __stdout__=stream)
            with streams, size, mock.patch.dict(os.environ, {**environment, "TERM": "xterm"}, clear=True):
                CLI.main(list(map(str, words)), standalone_mode=False)
    gc.enable()  # `runs list` disables it
    return CONTROL.sub("", screen.result())


def _read_all(master):
    chunks = []
    with os.fdopen(master, "rb", buffering=0) as terminal, suppress(OSError):  # Linux's way to say that it was closed
        while chunk := terminal.read(1 << 16):
            chunks.append(chunk)
    return b"".join(chunks).decode()
