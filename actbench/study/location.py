"""Finds the study that a command refers to: by its file or, once it has run or was imported, by its name or folder."""

from pathlib import Path
from typing import NamedTuple

from actbench.config.reading.resolve import read_chain
from actbench.config.shipped import find_file, is_shipped
from actbench.errors import BadInput, Problem
from actbench.study.reading.snapshot import file_hash
from actbench.study.record import StudyRecord, read_record, started_runs


class Location(NamedTuple):
    """A study's file, and its folder within the runs folder. `record` is None if the study has not run there."""

    file: Path
    folder: Path
    record: StudyRecord | None

    @property
    def working_folder(self) -> Path | None:
        """The working directory in which the study last ran; None if it no longer exists."""
        folder = self.record and self.record.working_folder_from(self.folder)
        return folder if folder and folder.is_dir() else None

    @property
    def is_edited(self) -> bool:
        """Whether the user has changed the file since the study last ran."""
        if self.record is None or not self.file.is_file() or self.file.parent.resolve() == self.folder.resolve():
            return False
        return file_hash(self.file) != self.record.file_hash


def locate(study: Path, runs: Path) -> Location:
    """Finds a study by its file, name or folder. Raises BadInput if there is no such study.

    An imported study takes precedence over a shipped study of the same name.
    """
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
    """Raises BadInput if this study would overwrite another study file's report in `folder`.

    Studies may share a folder on purpose, if each records its claims in a different file. `stated` is the name of that
    file for this study.
    """
    record = file and read_record(folder)
    if file is None or not record or record.stated != stated or _is_record_of(file, record, folder):
        return
    other = _file_of(record, folder)
    is_other_installation = is_shipped(file) and other.name == file.name
    if other.is_file() and not is_other_installation and started_runs(record, folder, record.all_ids):
        hint = "give this study another name; runs that the two share are not trained again"
        raise BadInput(Problem(f"{folder} has the report of {other}", str(file), "name", hint))


def _is_record_of(file: Path, record: StudyRecord, folder: Path) -> bool:
    """Whether `record` was written for this study file, or for a copy of it.

    The study's name is not enough to tell, because two files may use the same name.
    """
    return _file_of(record, folder).resolve() == file.resolve() or file_hash(file) == record.file_hash


def _file_of(record: StudyRecord, folder: Path) -> Path:
    path = (folder / record.file).resolve()
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else path
