"""`study.json` in a study's folder: which runs the study has made, and all else that its report is written from.

With it, a report needs neither the recipes nor the data nor the code of an activation.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from actbench.analysis.approximation import StoredFits
from actbench.analysis.baselines import Baselines
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.report.page import StudyText, write_report
from actbench.report.tables.table import Table
from actbench.store import Run
from actbench.store.archive import STUDY_RECORD
from actbench.store.atomic import write_bytes
from actbench.store.private_paths import PublicRun, without_folders
from actbench.study.reading.snapshot import Snapshot


@dataclass(frozen=True, kw_only=True)
class StudyRecord:
    """Runs are given by their ids, and paths are relative to the study's folder. `runs` may not all be begun."""

    text: StudyText
    baseline: str
    baselines: dict[str, str]
    chosen: tuple[str, ...]  # the keys of its grids
    runs: tuple[str, ...]  # those that are compared
    tuning_runs: tuple[str, ...]
    grids: tuple[tuple[str, ...], ...]  # the tuning runs of each grid that has made its choice
    shorter: dict[str, str]  # the baseline's runs on a smaller budget, by the run that each shortens
    waiting: int  # runs whose ids depend on tuning runs that have not ended
    stated: str  # the file that dates its claims
    fits: StoredFits | None = None
    file: str = ""  # the study's own
    file_hash: str = ""  # of that file's data
    working_folder: str | None = None  # None after an import
    snapshot: Snapshot | None = None
    format: int = 1

    @property
    def all_ids(self) -> list[str]:
        return list(dict.fromkeys([*self.runs, *self.tuning_runs, *self.shorter.values()]))

    def working_folder_from(self, folder: Path) -> Path | None:
        """The working directory in which the study ran, given the study's folder."""
        return None if self.working_folder is None else (folder / self.working_folder).resolve()


def read_record(folder: Path) -> StudyRecord | None:
    """None if the folder has no record, as before a study's first run. Raises BadInput for a damaged one."""
    path = folder / STUDY_RECORD
    try:
        return TypeAdapter(StudyRecord).validate_json(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (OSError, ValidationError) as error:
        why = error.errors()[0]["msg"] if isinstance(error, ValidationError) else error
        raise BadInput(Problem(f"damaged: {why}", str(path), hint="actbench study run writes it again")) from None


def as_json(record: StudyRecord) -> bytes:
    """The contents of its file."""
    return TypeAdapter(StudyRecord).dump_json(record, indent=1) + b"\n"


def write_record(record: StudyRecord, folder: Path) -> None:
    """Replaces the folder's record."""
    folder.mkdir(parents=True, exist_ok=True)
    write_bytes(folder / STUDY_RECORD, as_json(record))


def begun_runs(record: StudyRecord, folder: Path, ids: Iterable[str]) -> list[Run]:
    """The runs as an export has them, without the user's folders, so that a reviewer gets the same tables."""
    here = record.working_folder_from(folder)
    return [PublicRun(folder.parent / name, here) for name in ids if (folder.parent / name / "run.json").is_file()]


def write_report_of(record: StudyRecord, folder: Path) -> tuple[Table | None, int]:
    """Returns the table of verdicts, or None if no compared run is finished, and the number of finished runs."""
    begun = {run.id: run for run in begun_runs(record, folder, record.all_ids)}
    n_finished = sum(run.manifest is not None for run in begun.values())
    compared = [begun[name] for name in record.runs if name in begun]
    if all(run.manifest is None for run in compared):
        return None, n_finished
    log.info(f"writing {folder / 'report.html'}")
    files = without_folders(dict(record.text.files), record.working_folder_from(folder))
    text = replace(record.text, not_begun=record.waiting + len(record.runs) - len(compared), files=files)
    baseline = Baselines(record.baseline, record.baselines) if record.baselines else record.baseline
    grids = [[begun[name] for name in grid] for grid in record.grids if begun.keys() >= set(grid)]
    shorter = {full: begun[name] for full, name in record.shorter.items() if name in begun and begun[name].manifest}
    return write_report(folder, text, compared, baseline, record.chosen, record.fits, grids, shorter), n_finished
