"""Finds the study that a command names: by its file or, once it has run or was imported, by its name or folder."""

from pathlib import Path
from typing import NamedTuple

from actbench.config.reading.resolve import read_chain
from actbench.config.shipped import find_file, is_shipped
from actbench.errors import BadInput, Problem
from actbench.study.reading.snapshot import file_hash
from actbench.study.record import StudyRecord, begun_runs, read_record


class Location(NamedTuple):
    """A study's file, and its folder among the runs. `record` is None if this study has not run there."""

    file: Path
    folder: Path
    record: StudyRecord | None

    @property
    def working_folder(self) -> Path | None:
        """The working directory of its last run, if that still exists."""
        folder = self.record and self.record.working_folder_from(self.folder)
        return folder if folder and folder.is_dir() else None

    @property
    def is_edited(self) -> bool:
        """Whether the user has changed the file since the study last ran."""
        if self.record is None or not self.file.is_file() or self.file.parent.resolve() == self.folder.resolve():
            return False
        return file_hash(self.file) != self.record.file_hash


def locate(study: Path, runs: Path) -> Location:
    """An imported study goes before a shipped one of its name. Raises BadInput if there is no such study."""
    for folder in () if study.is_file() else (runs / study, study):
        record = read_record(folder)
        if record is not None and not (is_shipped(find_file(study)) and record.working_folder is not None):
            own_folder = runs / folder.name
            return Location(_file_of(record, folder), own_folder, read_record(own_folder))
    folder = runs / str(read_chain(study).data.get("name"))
    record = read_record(folder)
    file = find_file(study)
    return Location(file, folder, record if record and _is_record_of(file, record, folder) else None)


def check_name_is_free(file: Path | None, folder: Path, stated: str) -> None:
    """Raises BadInput if the folder has the report of another study file, which this one would replace.

    Studies may share a folder on purpose. Each then names a file of its own for its claims, here `stated`.
    """
    record = file and read_record(folder)
    if file is None or not record or record.stated != stated or _is_record_of(file, record, folder):
        return
    other = _file_of(record, folder)
    is_other_installation = is_shipped(file) and other.name == file.name
    if other.is_file() and not is_other_installation and begun_runs(record, folder, record.all_ids):
        hint = "give this study another name; runs that both have are not trained again"
        raise BadInput(Problem(f"{folder} has the report of {other}", str(file), "name", hint))


def _is_record_of(file: Path, record: StudyRecord, folder: Path) -> bool:
    """Two files may give their studies one name. A copy of the file that has run counts as that file."""
    return _file_of(record, folder).resolve() == file.resolve() or file_hash(file) == record.file_hash


def _file_of(record: StudyRecord, folder: Path) -> Path:
    path = (folder / record.file).resolve()
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path
