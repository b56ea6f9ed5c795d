"""Runs a study: launches its unfinished runs, then each run's downstream jobs, and writes the report.

A *statement* is a time-stamped copy of the study's claims and comparisons. It shows whether they were stated before the
runs. A *node* is one pre-training run with its downstream jobs.
"""

import os
from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from time import monotonic
from typing import Annotated

from pydantic import Field, ValidationError

from actbench.analysis.approximation import fit_once, stored_fits
from actbench.analysis.cohorts import grouped
from actbench.analysis.plan import PlannedMean, PlannedRuns, Statement, StudyPlan
from actbench.analysis.results import Results
from actbench.config.placement import is_scaled
from actbench.config.reading.resolve import read_chain, validate
from actbench.config.section import Section
from actbench.errors import ActbenchError, BadInput, Interrupted, Problem
from actbench.messages import log
from actbench.report.numbers import plural
from actbench.report.tables.table import Table
from actbench.store.atomic import write_json
from actbench.study.authors_data import check_authors_data
from actbench.study.early import early_table
from actbench.study.file import load_study
from actbench.study.graph import Graph
from actbench.study.launchers import Launcher, run_tasks
from actbench.study.launchers.local import LocalLauncher
from actbench.study.location import Location, check_name_is_free
from actbench.study.pairing import check_device
from actbench.study.reading.added import label_of
from actbench.study.reading.changes import Changes
from actbench.study.reading.snapshot import as_json_data, file_hash
from actbench.study.record import StudyRecord, is_imported, results_of, started_runs, write_record, write_report_of
from actbench.study.scheduler import Scheduler, TaskEnded
from actbench.study.schema import Study
from actbench.study.selection import select
from actbench.study.step_times import stored_step_times, time_steps
from actbench.study.tasks import Task, TaskResult
from actbench.training.runtime.footprint import check_model_fits
from actbench.training.runtime.signals import interruptible

STOPPED = "study stopped; the same command resumes from here"
# The keys of a study that its report reads.
WHAT_IS_TESTED = ("claim", "claims", "comparisons", "baseline", "baselines", "controls", "first_looks")
HOW_IT_IS_SHOWN = ("title", "about", "note", "margin", "beside_evidence")
# the maximum fraction of time spent on updating study.json, which is slow with thousands of runs
RECORDING_SHARE = 0.02


@dataclass
class Outcome:
    """The outcome of a study's runs. `report` and `results` are None while no run is finished."""

    report: Path | None
    finished: int = 0
    failed: dict[str, str] = field(default_factory=dict)  # run: reason
    results: Results | None = field(default=None, compare=False, repr=False)

    def facts(self) -> dict[str, object]:
        report = None if self.report is None else str(self.report)
        return {"report": report, "finished": self.finished, "failed": self.failed}


class Stated(Section):
    """`stated.json` in a study's folder: its claims and comparisons at each launch, oldest first."""

    statements: Annotated[tuple[Statement, ...], Field(min_length=1)]


def check_memory(graph: Graph) -> None:
    """Raises BadInput if the model of an unfinished pre-training run cannot be trained on this machine."""
    for node in graph.nodes:
        if node.plan.recipe.corpus.source != "checkpoint" and not node.run.is_finished:
            check_model_fits(node.plan.recipe, node.plan.hardware, node.parameters)


def run_study(
    graph: Graph,
    launcher: Launcher,
    *,
    retry: bool = False,
    only: Collection[str] = (),
    seeds: int | None = None,
    on_progress: Callable[[TaskEnded], None] = log.info,
    on_verdicts: Callable[[Table], None] | None = None,
) -> Outcome:
    """Runs the unfinished part of a study and writes its report. Finished runs are recognised by their content.

    A failed run does not stop the others, and is rerun only with `retry`. With `only` or `seeds`, only a part of the
    study is trained (see `select`), but the report still covers all finished runs. The claims and comparisons are
    recorded before anything runs.

    `on_progress` is called whenever a task ends. `on_verdicts` is called with a model's verdicts as soon as the model's
    pre-training runs have ended, but not after the study's last task.

    Raises BadInput if the record of the claims is damaged. Raises Interrupted after a signal, once the active runs have
    saved their state; calling again resumes.
    """
    check_name_is_free(graph.file, graph.folder, graph.study.record)
    check_authors_data(graph)
    part, finished = select(graph, only, seeds), len(graph.finished())
    if isinstance(launcher, LocalLauncher):  # a cluster's nodes may have other devices than this machine
        check_device(part)
        check_memory(part)
    _statements(graph.study, graph.folder, graph.claimed_means, finished, record=True)
    recorder = _Recorder(graph)
    recorder.write()
    jobs = launcher.jobs if isinstance(launcher, LocalLauncher) else None
    scheduler = Scheduler(part, retry, jobs, on_progress, study=graph)
    tasks = scheduler.first_tasks()
    log.info(f"finished runs: {finished}; jobs remaining: {scheduler.total}")
    if isinstance(launcher, LocalLauncher):
        launcher.on_warning = scheduler.warn_once
        if launcher.logs and tasks:
            log.info(f"each job logs its progress to a file in {launcher.logs}")

    def ended(task: Task, result: TaskResult) -> list[Task]:
        following = scheduler.ended(task, result)
        if following:
            recorder.write_if_due()
        if on_verdicts is None or scheduler.done == scheduler.total:
            return following
        if (model := scheduler.model_completed_by(task)) and (results := current_results(graph)):
            table = early_table(results, model)
            if table.rows:
                on_verdicts(table)
        return following

    try:
        run_tasks(launcher, tasks, ended, STOPPED)
    except Interrupted:
        recorder.write()
        raise
    graph, part = graph.extended(), scheduler.graph
    waiting = sum(node.is_waiting for node in part.nodes)
    if waiting:
        log.info(f"not started: {plural(waiting, 'run')}, since tuning runs of the grid have failed")
    with interruptible(STOPPED):
        failed = scheduler.unrecorded | _approximate(part)
        if isinstance(launcher, LocalLauncher) and graph.shorter_ids and (results := current_results(graph)):
            time_steps(graph, results)
    return replace(_report(graph), failed={**failed, **part.failed()})


def current_results(graph: Graph) -> Results | None:
    """Returns the rows of the study's runs as they are now, and writes nothing. None if no compared run is finished."""
    return results_of(_record(graph.extended()), graph.folder)


def report_study(graph: Graph) -> tuple[Path | None, int]:
    """Writes the report on the finished runs. Returns the path of its page, if any, and the number of finished runs.

    The report also lists the runs that have started but not finished. Raises BadInput if the record of the claims is
    damaged.
    """
    check_name_is_free(graph.file, graph.folder, graph.study.record)
    outcome = _report(graph)
    return outcome.report, outcome.finished


def report_recorded(location: Location, changes: Changes) -> tuple[Path | None, int]:
    """Like `report_study`, but for the runs listed in `study.json`.

    The study file is loaded, with `changes`, only if it has been edited since the study ran.
    """
    record = location.record
    assert record is not None
    if location.is_edited:
        record = _with_edits(record, location, changes)
        write_record(record, location.folder)
    results, n_finished = write_report_of(record, location.folder)
    return None if results is None else location.folder / "report.html", n_finished


def _with_edits(record: StudyRecord, location: Location, changes: Changes) -> StudyRecord:
    """Updates the record with the study file's current claims and report text, such as the title.

    New claims are checked against the study's experiments.
    """
    snapshot = record.snapshot
    assert snapshot is not None, "a study with a file has a snapshot"
    source = read_chain(location.file)
    now, before = as_json_data(source.data), snapshot.study
    if all(now.get(key) == before.get(key) for key in WHAT_IS_TESTED):
        study = validate(source, Study)
        text = replace(record.text, **{key: getattr(study, key) for key in HOW_IT_IS_SHOWN})
    else:
        study = load_study(location.file, changes).study
        n_finished = sum(run.is_finished for run in started_runs(record, location.folder, record.all_ids))
        means = tuple(mean for mean in record.text.means if any(map(mean.is_claimed_by, study.all_claims)))
        text = _text(study, _statements(study, location.folder, means, n_finished), means)
        text = replace(text, added=record.text.added, files=record.text.files, planned_runs=record.text.planned_runs)
        record = replace(record, baseline=study.baseline, baselines=study.baselines)
    reported = (*WHAT_IS_TESTED, *HOW_IT_IS_SHOWN)
    data = {key: value for key, value in now.items() if key in reported}
    data |= {key: value for key, value in before.items() if key not in reported}  # the experiments that have run
    return replace(record, text=text, snapshot=replace(snapshot, study=data), file_hash=file_hash(location.file))


def _report(graph: Graph) -> Outcome:
    record = _record(graph)
    if started_runs(record, graph.folder, record.all_ids):
        write_record(record, graph.folder)
    results, finished = write_report_of(record, graph.folder)
    return Outcome(None if results is None else graph.folder / "report.html", finished, results=results)


def _record(graph: Graph) -> StudyRecord:
    study, known = graph.study, graph.known()
    n_finished = sum(run.is_finished for run in known)
    text = _text(study, _statements(study, graph.folder, graph.claimed_means, n_finished), graph.claimed_means)
    return StudyRecord(
        text=replace(text, added=tuple(graph.added), files=graph.files, planned_runs=_planned_runs(graph)),
        baseline=study.baseline,
        baselines=study.baselines,
        chosen=study.chosen,
        runs=tuple(run.id for run in graph.compared(known)),
        tuning_runs=tuple(sorted(graph.tuning_ids)),
        grids=tuple(tuple(run.id for run in grid) for grid in graph.grids),
        shorter={node.shortens.run.id: node.run.id for node in graph.nodes if node.shortens},
        waiting=sum(node.is_waiting and not node.shortens for node in graph.nodes),
        stated=study.record,
        fits=stored_fits(study.approximation, graph.runs) if study.approximation else None,
        step_times=stored_step_times(graph.folder),
        file=os.path.relpath(graph.file.resolve(), graph.folder.resolve()) if graph.file else "",
        file_hash=graph.snapshot.file_hash if graph.snapshot else "",
        working_folder=os.path.relpath(Path.cwd(), graph.folder.resolve()),
        snapshot=graph.snapshot,
        was_imported=is_imported(graph.folder),
    )


def _planned_runs(graph: Graph) -> tuple[PlannedRuns, ...]:
    recipes = [node.plan.recipe for node in graph.nodes if not node.shortens and node.run.id not in graph.tuning_ids]
    planned = []
    for (model, label), alike in grouped(recipes, lambda recipe: (recipe.name, label_of(recipe))).items():
        seeds = tuple(sorted({recipe.seed for recipe in alike}))
        planned.append(PlannedRuns(model, label, is_scaled(alike[0].model), seeds))
    return tuple(planned)


def _text(study: Study, statements: tuple[Statement, ...], means: tuple[PlannedMean, ...]) -> StudyPlan:
    return StudyPlan(
        title=study.title,
        about=study.about,
        note=study.note,
        claims=study.all_claims,
        comparisons=study.comparisons,
        statements=statements,
        margin=study.margin,
        means=means,
        controls=study.controls,
        first_looks=study.first_looks,
        beside_evidence=study.beside_evidence,
    )


class _Recorder:
    """Keeps the study's record up to date while it runs, so that a report can be written at any time."""

    def __init__(self, graph: Graph):
        self.graph, self.next_at = graph, 0.0

    def write(self) -> None:
        started = monotonic()
        self.graph = self.graph.extended()
        write_record(_record(self.graph), self.graph.folder)
        self.next_at = monotonic() + (monotonic() - started) / RECORDING_SHARE

    def write_if_due(self) -> None:
        if monotonic() >= self.next_at:
            self.write()


def _statements(
    study: Study, folder: Path, means: tuple[PlannedMean, ...], finished: int, *, record: bool = False
) -> tuple[Statement, ...]:
    """Returns the statements recorded at earlier launches, followed by the current statement if it differs.

    The result is empty if nothing has been recorded. With `record`, the current statement is appended to the file,
    which is created if the study has any claims or comparisons. Raises BadInput if that file is damaged.
    """
    path = folder / study.record
    try:
        recorded = Stated.model_validate_json(path.read_bytes()).statements
    except FileNotFoundError:
        recorded = ()
        if not record or not (study.all_claims or study.comparisons):
            return ()
    except (OSError, ValidationError) as error:
        why = error.errors()[0]["msg"] if isinstance(error, ValidationError) else error
        hint = "restore it, or remove it: the claim is then dated by the next 'study run'"
        raise BadInput(Problem(f"damaged: {why}", where=str(path), hint=hint)) from None
    now = Statement(
        time=datetime.now(UTC).replace(microsecond=0),
        finished=finished,
        baseline=study.baseline,
        baselines=study.baselines,
        controls=study.controls,
        claim=study.claim,
        claims=study.claims,
        comparisons=study.comparisons,
        means=means,
    )
    if recorded and recorded[-1].parts() == now.parts() and recorded[-1].means == now.means:
        return recorded
    if record:
        folder.mkdir(parents=True, exist_ok=True)
        write_json(path, Stated(statements=(*recorded, now)).model_dump(mode="json"))
    return (*recorded, now)


def _approximate(graph: Graph) -> dict[str, str]:
    """Fits small networks to the study's smooth target functions, and returns the reason for each failed fit.

    Fits that are already stored are skipped. The others run in this process, without a launcher.
    """
    request = graph.study.approximation
    if request is None:
        return {}
    failed = {}
    for target, activation, size in request.combinations:
        try:
            fit_once(target, activation, size, request.seeds, graph.runs)
        except Exception as error:  # a user's activation may raise anything
            reason = str(error) if isinstance(error, ActbenchError) else f"{type(error).__name__}: {error}"
            failed[f"fit of {target} by {activation}, {size} parameters"] = reason
    return failed
