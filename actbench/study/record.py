"""`study.json` in a study's folder: the list of the study's runs, and everything else that its report needs.

With this file, a report can be written without the recipes, the data or the activations' code.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from actbench.analysis.approximation import StoredFits
from actbench.analysis.baselines import Baselines
from actbench.analysis.exchange import StepTimes
from actbench.analysis.plan import StudyPlan
from actbench.analysis.results import Results, compare_runs
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.store import Run
from actbench.store.archive import STUDY_RECORD
from actbench.store.atomic import write_bytes
from actbench.store.private_paths import PublicRun, without_folders
from actbench.study.reading.snapshot import Snapshot


@dataclass(frozen=True, kw_only=True)
class StudyRecord:
    """The contents of `study.json`.

    Runs are given by their ids, and some may not have started yet. Paths are relative to the study's folder.
    """

    text: StudyPlan  # this name is a key of the stored file
    baseline: str
    baselines: dict[str, str]
    chosen: tuple[str, ...]  # the keys that a grid search tunes
    runs: tuple[str, ...]  # the runs that take part in comparisons
    tuning_runs: tuple[str, ...]
    grids: tuple[tuple[str, ...], ...]  # the tuning runs of each grid whose best point is known
    shorter: dict[str, str]  # maps a full-budget run of the baseline to its repeat on a smaller budget
    waiting: int  # the number of runs whose ids depend on tuning runs that have not ended
    stated: str  # the file that records when the claims were stated
    fits: StoredFits | None = None  # function approximation: small networks fitted to smooth functions
    step_times: tuple[StepTimes, ...] = ()  # for the effective speed-ups
    file: str = ""  # the study file
    file_hash: str = ""  # the hash of the study file's data
    working_folder: str | None = None  # None after an import
    snapshot: Snapshot | None = None
    was_imported: bool = False  # stays set when an imported study is run in its own folder
    format: int = 1

    @property
    def all_ids(self) -> list[str]:
        return list(dict.fromkeys([*self.runs, *self.tuning_runs, *self.shorter.values()]))

    def working_folder_from(self, folder: Path) -> Path | None:
        """The working directory in which the study ran, given the study's folder."""
        return None if self.working_folder is None else (folder / self.working_folder).resolve()


def read_record(folder: Path) -> StudyRecord | None:
    """Reads the folder's `study.json`; None if there is none, as before the first run. Raises BadInput if damaged."""
    path = folder / STUDY_RECORD
    try:
        return TypeAdapter(StudyRecord).validate_json(path.read_bytes())
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, ValidationError) as error:
        why = error.errors()[0]["msg"] if isinstance(error, ValidationError) else error
        raise BadInput(Problem(f"damaged: {why}", str(path), hint="actbench study run writes it again")) from None


def is_imported(folder: Path) -> bool:
    """Whether the study in `folder` came from an archive."""
    record = read_record(folder)
    return record is not None and (record.working_folder is None or record.was_imported)


def as_json(record: StudyRecord) -> bytes:
    return TypeAdapter(StudyRecord).dump_json(record, indent=1) + b"\n"


def write_record(record: StudyRecord, folder: Path) -> None:
    """Writes the folder's `study.json` atomically, replacing any earlier one."""
    folder.mkdir(parents=True, exist_ok=True)
    write_bytes(folder / STUDY_RECORD, as_json(record))


def started_runs(record: StudyRecord, folder: Path, ids: Iterable[str]) -> list[Run]:
    """Returns the runs among `ids` that have started.

    The user's folders are removed from their paths, as in an export, so that a reviewer gets the same tables.
    """
    here = record.working_folder_from(folder)
    return [PublicRun(folder.parent / name, here) for name in ids if (folder.parent / name / "run.json").is_file()]


def results_of(record: StudyRecord, folder: Path) -> Results | None:
    """Returns the observations and comparisons of the study's runs; None if no compared run is finished."""
    started = {run.id: run for run in started_runs(record, folder, record.all_ids)}
    compared = [started[name] for name in record.runs if name in started]
    if not any(run.is_finished for run in compared):
        return None
    files = without_folders(dict(record.text.files), record.working_folder_from(folder))
    plan = replace(record.text, not_begun=record.waiting + len(record.runs) - len(compared), files=files)
    baseline = Baselines(record.baseline, record.baselines) if record.baselines else record.baseline
    tuning_runs = [started[name] for grid in record.grids if started.keys() >= set(grid) for name in grid]
    shorter = {
        full: started[name] for full, name in record.shorter.items() if name in started and started[name].is_finished
    }
    results = compare_runs(compared, baseline, plan, record.chosen, tuning_runs, shorter)
    return replace(results, step_times=record.step_times)


def write_report_of(record: StudyRecord, folder: Path) -> tuple[Results | None, int]:
    """Writes the study's report, unless no compared run is finished. Returns its rows and the finished runs' number."""
    from actbench.report.page import write_report  # slow to import, and neither a plan nor a worker needs it

    results = results_of(record, folder)
    if results is not None:
        log.info(f"writing {folder / 'report.html'}")
        write_report(folder, results, record.fits)
    return results, sum(run.is_finished for run in started_runs(record, folder, record.all_ids))
