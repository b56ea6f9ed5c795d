"""The `actbench` command: where it is installed, and the same in the tests' own process."""

import gc
import io
import os
import subprocess
import sys
import tempfile
from contextlib import chdir, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from unittest import mock

from typer.main import get_command

from actbench.cli.main import app, main
from actbench.errors import ActbenchError

COMMAND = Path(os.environ.get("ACTBENCH_COMMAND", Path(sys.executable).parent / "actbench"))
CLI = get_command(app)


def command(*words, check=0):
    """Runs the command in this process and in the working folder, and checks its exit code unless that is None."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        try:
            code = CLI.main(list(map(str, words)), standalone_mode=False) or 0
        except ActbenchError as error:
            code = error.exit_code
            print(error, file=err)
    gc.enable()  # `runs list` disables it
    return checked(subprocess.CompletedProcess(words, code, out.getvalue(), err.getvalue()), check)


def main_here(words, folder):
    """Like `command`, but through `main`, which turns errors into messages and exit codes."""
    arguments, code = ["actbench", *map(str, words)], 0
    with (
        chdir(folder),
        mock.patch.object(sys, "argv", arguments),
        mock.patch.dict(os.environ),
        redirect_stdout(io.StringIO()) as out,
        redirect_stderr(io.StringIO()) as err,
    ):
        try:
            main()
        except SystemExit as ended:
            code = ended.code or 0
    gc.enable()
    return subprocess.CompletedProcess(arguments, code, out.getvalue(), err.getvalue())


class Running(subprocess.Popen):
    """The installed command in a new process. Its output goes to files, since a pipe that nobody reads would fill."""

    def __init__(self, words, folder):
        self.files = [tempfile.TemporaryFile("w+", encoding="utf-8") for _ in range(2)]  # noqa: SIM115
        super().__init__([COMMAND, *map(str, words)], cwd=folder, stdout=self.files[0], stderr=self.files[1])

    def communicate(self, timeout=None):
        """Its stdout and stderr, once it has ended. It is killed after `timeout` seconds."""
        with suppress(subprocess.TimeoutExpired):
            self.wait(timeout)
        self.kill()
        self.wait()
        for file in self.files:
            file.seek(0)
        return tuple(file.read() for file in self.files)


def checked(done, code):
    if code is not None:
        assert done.returncode == code, done.stderr + done.stdout
    return done
