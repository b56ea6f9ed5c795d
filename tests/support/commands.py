"""The `actbench` command: where it is installed, and the same in the tests' own process."""

import gc
import io
import os
import subprocess
import sys
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path

from typer.main import get_command

from actbench.cli.main import app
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


def checked(done, code):
    if code is not None:
        assert done.returncode == code, done.stderr + done.stdout
    return done
