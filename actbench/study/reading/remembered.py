"""Remembers the --set, --data and --add of a study's last run, so that later commands cover the same runs."""

import os
import shlex
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from actbench.config.reading.resolve import read_chain
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.store.atomic import write_json
from actbench.study.reading.changes import Changes
from actbench.study.reading.snapshot import KEPT_CODE, TYPED_CODE


def remember(changes: Changes, file: Path, folder: Path) -> None:
    """Saves `changes`, the command-line options for the study `file`, in the study's `folder`."""
    if changes == Changes():
        (folder / options_name(file)).unlink(missing_ok=True)
    else:
        folder.mkdir(parents=True, exist_ok=True)
        write_json(folder / options_name(file), asdict(changes))


def with_remembered(
    given: Changes, file: Path, runs: Path, last_folder: Path | None = None, *, may_repeat_set: bool = True
) -> Changes:
    """Merges the given options with those of the study's last run, and logs the options that it adds.

    `last_folder` is the working directory of that run. Any new --set replaces all earlier ones. If the last run had a
    --set and this command has none, the user may mean either that run's recipes or the file's own. That raises
    BadInput, unless `may_repeat_set` allows the earlier --set to be reused.
    """
    record = runs / str(read_chain(file).data.get("name")) / options_name(file)
    if not record.exists():
        record = file.with_name(record.name)  # an imported study is trained again in another folder
    last = Changes()
    with suppress(OSError, ValidationError):  # the study has not run, or ran without options
        last = _seen_from_here(TypeAdapter(Changes).validate_json(record.read_bytes()), last_folder, record.parent)
    keys = () if given.keys else last.keys
    data = {name: path for name, path in last.data.items() if name not in given.data}
    activations = [name for name in last.activations if name not in given.activations]
    words = [f"--set {shlex.quote(key)}" for key in keys]
    if keys and not may_repeat_set:
        hint = f"give it again; or delete {record} to train other runs, which then replace these in the report"
        raise BadInput(Problem(f"last ran with {' '.join(words)}", str(file), hint=hint))
    words += [f"--data {shlex.quote(f'{name}={path}')}" for name, path in data.items()]
    words += [f"--add {shlex.quote(activation)}" for activation in activations]
    if words:
        log.info(f"as the study last ran: {' '.join(words)} (delete {record} to drop these options)")
    return Changes(given.keys or keys, {**data, **given.data}, (*activations, *given.activations))


def _seen_from_here(last: Changes, last_folder: Path | None, study_folder: Path) -> Changes:
    """Returns the last run's options, with their relative paths rewritten for the current working directory."""

    def moved(path: str, start: Path | None) -> str:
        is_unchanged = start is None or start == Path.cwd() or Path(path).is_absolute()
        return path if is_unchanged else os.path.relpath(f"{start}/{path}")

    activations = []
    for name in last.activations:
        start = study_folder if KEPT_CODE.match(name) else last_folder
        activations.append(TYPED_CODE.sub(lambda match, start=start: moved(match[0], start), name))  # type: ignore[misc]
    data = {name: path if path == "hub" else moved(path, last_folder) for name, path in last.data.items()}
    return replace(last, data=data, activations=tuple(activations))


def options_name(file: Path) -> str:
    """Returns the name of the options file. It includes the study file's name, since two files may share a folder."""
    return f"options-{file.stem}.json"
