"""`study export`: archives a study, so that a reviewer can reproduce its tables and train its runs again."""

import json
from collections.abc import Collection, Iterator
from dataclasses import asdict, replace
from pathlib import Path

import yaml

from actbench.errors import BadInput, Problem
from actbench.report.numbers import plural
from actbench.store import Run, archive
from actbench.store.private_paths import runnable_without_folders, without_folders
from actbench.study.reading.changes import Changes
from actbench.study.reading.remembered import options_name
from actbench.study.reading.snapshot import EXPORTED, Snapshot, with_code_renamed
from actbench.study.record import StudyRecord, as_json, read_record, started_runs

PROSE_KEYS = (
    "title",
    "about",
    "note",
    "claim",
    "claims",
)  # free-text keys, whose values must not be shortened as paths


def export_study(folder: Path, output: Path, *, weights: bool = True, keep_paths: bool = False) -> archive.Exported:
    """Writes the study in `folder` to an archive, with its finished and failed runs.

    Raises BadInput if any run is unfinished.
    """
    record = read_record(folder)
    assert record is not None
    runs = _ended_runs(record, folder)
    if not runs:
        raise BadInput(Problem("none of its runs is finished", str(folder), hint="start them with: actbench study run"))
    if unfinished := [run for run in started_runs(record, folder, record.all_ids) if run.id not in runs]:
        message = f"has {plural(len(unfinished), 'unfinished run')}, such as {unfinished[0].id}"
        raise BadInput(Problem(message, str(folder), hint="finish the study with: actbench study run"))
    files = _files(record, folder, runs.values())
    here = record.working_folder_from(folder)
    return archive.export(runs.values(), output, weights=weights, keep_paths=keep_paths, studies=files, here=here)


def studies_of(runs: Collection[Run]) -> tuple[dict[str, Path | bytes], list[str]]:
    """Finds the studies that `runs` belong to.

    Returns the files of each study whose runs are all included, and the names of the studies that are only partly
    included.
    """
    ids = {run.id for run in runs}
    files: dict[str, Path | bytes] = {}
    partly_included = []
    for root in dict.fromkeys(run.folder.parent for run in runs):
        for path in sorted(root.glob(f"*/{archive.STUDY_RECORD}")):
            record = read_record(path.parent)
            assert record is not None
            started = {run.id for run in started_runs(record, path.parent, record.all_ids)}
            if started and started <= ids:
                files |= _files(record, path.parent, runs)
            elif started & ids:
                partly_included.append(path.parent.name)
    return files, partly_included


def _ended_runs(record: StudyRecord, folder: Path) -> dict[str, Run]:
    runs = archive.with_parents(Run(run.folder) for run in started_runs(record, folder, record.all_ids))
    return {run.id: run for run in runs if run.status in ("finished", "failed")}


def _files(record: StudyRecord, folder: Path, runs: Collection[Run]) -> dict[str, Path | bytes]:
    """The study's files by their names in the archive."""
    here = record.working_folder_from(folder)
    files = dict(_sources(record, here, runs))
    snapshot = record.snapshot and _public_snapshot(record, here)
    text = replace(record.text, files=without_folders(dict(record.text.files), here))
    public = replace(record, text=text, snapshot=snapshot, file=EXPORTED, working_folder=None)
    files[archive.STUDY_RECORD] = as_json(public)
    if (folder / record.stated).is_file():
        files[record.stated] = folder / record.stated
    return {f"{folder.name}/{name}": content for name, content in files.items()}


def _public_snapshot(record: StudyRecord, here: Path | None) -> Snapshot:
    """Returns the study's snapshot (its resolved YAML data) with the user's folders removed from all paths.

    Each of the user's activations is renamed to refer to the copy of its source file that the runs store.
    """
    assert record.snapshot is not None
    code = record.snapshot.code
    study, recipes, added = with_code_renamed(
        [record.snapshot.study, record.snapshot.recipes, record.snapshot.added], code
    )
    with_paths = {key: value for key, value in study.items() if key not in PROSE_KEYS}
    with_paths, recipes = runnable_without_folders([with_paths, recipes], here)
    return Snapshot(study | with_paths, recipes, tuple(added), {name: name for name in code.values()})


def _sources(record: StudyRecord, here: Path | None, runs: Collection[Run]) -> Iterator[tuple[str, Path | bytes]]:
    """Yields the study file, its recipes and options, and the runs' copies of the activation code."""
    if record.snapshot is None:
        return
    snapshot = _public_snapshot(record, here)
    yield EXPORTED, _as_yaml(snapshot.study)
    for experiment, recipe in zip(snapshot.study["experiments"], snapshot.recipes, strict=True):
        if recipe:
            yield experiment["recipe"], _as_yaml(recipe)
    if snapshot.added:
        yield options_name(Path(EXPORTED)), json.dumps(asdict(Changes(activations=snapshot.added))).encode()
    for copy in sorted({name.partition(":")[0].partition("/")[0] for name in snapshot.code}):
        for run in runs:
            if names := [name for name in run.file_hashes if name.partition("/")[0] == copy]:
                yield from ((name, run.file(name)) for name in names)
                break


def _as_yaml(data: object) -> bytes:
    return yaml.safe_dump(data, sort_keys=False, allow_unicode=True, default_flow_style=None, width=120).encode()
