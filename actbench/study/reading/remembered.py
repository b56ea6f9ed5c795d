"""The --set, --data and --add that a study last ran with, which `study report` and `study status` use too."""

import shlex
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from actbench.config.reading.resolve import read_chain
from actbench.messages import log
from actbench.store.atomic import write_json
from actbench.study.reading.changes import Changes


def remember(changes: Changes, file: Path, folder: Path) -> None:
    """Notes the options of a study's file in the study's `folder`."""
    if changes == Changes():
        _record(file, folder).unlink(missing_ok=True)
    else:
        folder.mkdir(parents=True, exist_ok=True)
        write_json(_record(file, folder), asdict(changes))


def with_remembered(given: Changes, file: Path, runs: Path) -> Changes:
    """The given options and, of each kind that is not given, those of the last run. Says which it has added."""
    last = Changes()
    record = _record(file, runs / str(read_chain(file).data.get("name")))
    with suppress(OSError, ValidationError):  # the study has not run, or ran without options
        last = TypeAdapter(Changes).validate_json(record.read_bytes())
    keys, activations = (() if given.keys else last.keys), (() if given.activations else last.activations)
    data = {name: path for name, path in last.data.items() if name not in given.data}
    words = [f"--set {shlex.quote(key)}" for key in keys]
    words += [f"--data {shlex.quote(f'{name}={path}')}" for name, path in data.items()]
    words += [f"--add {shlex.quote(activation)}" for activation in activations]
    if words:
        log.info(f"as the study last ran: {' '.join(words)} (delete {record} to go without)")
    return Changes(given.keys or keys, {**data, **given.data}, given.activations or activations)


def _record(file: Path, folder: Path) -> Path:
    return folder / f"options-{file.stem}.json"  # two files may have one study's name, and so share its folder
