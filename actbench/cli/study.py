"""`actbench study`: many runs as one experiment."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from itertools import chain
from pathlib import Path
from time import sleep
from typing import TYPE_CHECKING, Annotated

import typer

from actbench.cli.options import (
    JsonOption,
    LauncherOption,
    LauncherSetOption,
    RunsOption,
    launcher_options,
    shared_options,
)
from actbench.cli.output import print_json, print_rows, terminal_width
from actbench.errors import BadInput, Problem, RunFailed
from actbench.files import RUNS, user_path
from actbench.messages import each_warning_once, log
from actbench.report.numbers import count, duration, plural
from actbench.report.tables.layout import aligned, bullets, wrapped

if TYPE_CHECKING:
    from rich.text import Text

    from actbench.study import Changes, Graph, Outcome
    from actbench.study.estimate import Part, StudyCost
    from actbench.study.location import Location
    from actbench.study.status import Progress

app = typer.Typer(no_args_is_help=True, help="Plan, train and report many runs as one experiment.")

COLUMNS = ("run", "state", "done", "loss", "tokens/s", "left")
NUMERIC = [column not in ("run", "state") for column in COLUMNS]
STYLES = {"finished": "green", "running": "cyan", "failed": "red", "interrupted": "yellow"}
URGENCY = {"running": 0, "failed": 1, "interrupted": 2}  # sort order of models, in case not all rows fit on the screen
# "waiting" counts as ended: once nothing else is pending, a downstream job can only be waiting for a failed parent.
ENDED = ("finished", "failed", "waiting")
REFRESH_S = 2.0

OnlyOption = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME", help="Only this activation, model or task, with its baseline. Can be repeated."),
]
SeedsOption = Annotated[
    int | None,
    typer.Option(min=1, help="Only each model's first N seeds, as a pilot. The full study reuses those runs."),
]


@dataclass(frozen=True)
class StudyOptions:
    """A study file, its overrides, and the locations of its runs and data."""

    file: Annotated[
        Path,
        typer.Argument(help="A study file, a built-in study such as findings, or a study in the runs folder."),
    ]
    runs: RunsOption = RUNS
    as_json: JsonOption = False
    keys: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="Override a key in every recipe, or in a downstream job (fine-tuning or evaluation), "
            "as in glue.lr=1e-3 or zero-shot.limit=100.",
        ),
    ] = None
    data: Annotated[
        list[str] | None,
        typer.Option(
            "--data",
            metavar="[NAME=]DIR",
            help="The pre-training corpus: a folder of text or token files. With a name, a downstream job's data, "
            "as in glue=GLUE, zero-shot=eval or perplexity=texts.",
        ),
    ] = None
    add: Annotated[
        list[str] | None,
        typer.Option(
            metavar="ACTIVATION",
            help="Add this activation, as in mine.py:x_gelu, with the baseline's seeds, grid and downstream jobs. "
            "Can be repeated.",
        ),
    ] = field(default=None, kw_only=True)

    def changes(self) -> Changes:
        """Parses --set, --data and --add. Raises BadInput for an item that is neither DIR nor NAME=DIR."""
        from actbench.study import Changes
        from actbench.study.reading.changes import CORPUS

        pairs = [(CORPUS, "=", text) if user_path(text).exists() else text.partition("=") for text in self.data or []]
        if wrong := ["".join(pair) for pair in pairs if not all(pair)]:
            raise BadInput([Problem("expected NAME=DIR, or a corpus folder", f"--data {text}") for text in wrong])
        data = {name: str(user_path(folder)) for name, _, folder in pairs}
        return Changes(tuple(self.keys or ()), data, tuple(self.add or ()))

    @cached_property
    def location(self) -> Location:
        """The study's file and folder. Raises BadInput if there is no such study."""
        from actbench.study.location import locate

        return locate(self.file, self.runs)

    def all_changes(self, *, may_repeat_set: bool = True) -> Changes:
        """Returns the given options, merged with the options that the study last ran with."""
        from actbench.study.reading.remembered import with_remembered

        file, last_folder = self.location.file, self.location.working_folder
        return with_remembered(self.changes(), file, self.runs, last_folder, may_repeat_set=may_repeat_set)

    def open(self) -> Graph:
        """Plans the study's runs. Raises BadInput for a study that cannot be planned."""
        from actbench.study.graph import open_study

        return open_study(self.location.file, self.runs, changes=self.all_changes())

    def where_it_ran(self) -> StudyOptions:
        """Changes to the directory from which the study was last run, since the study's paths are relative to it."""
        folder = self.location.working_folder
        if folder is None or folder == Path.cwd() or self.data or self.add or self.keys:
            return self
        moved = replace(self, file=self.location.file.resolve(), runs=self.runs.resolve())
        os.chdir(folder)
        return moved


@app.command()
@shared_options
def run(
    study: StudyOptions,
    launcher: LauncherOption = "local",
    jobs: Annotated[
        int | None, typer.Option(min=0, help="Number of parallel runs, which share the cores; 0: as many as fit.")
    ] = None,
    launcher_set: LauncherSetOption = None,
    retry: Annotated[bool, typer.Option("--retry", help="Try failed runs again.")] = False,
    *,
    only: OnlyOption = None,
    seeds: SeedsOption = None,
) -> None:
    """Train a study's runs and downstream jobs, write the report, and print the verdicts. Finished runs are skipped.

    Example: actbench study run findings --jobs 2
    """
    from actbench.store import Run
    from actbench.study import load_study, plan_graph, run_study
    from actbench.study.launchers import open_launcher
    from actbench.study.launchers.local import LocalLauncher, default_jobs
    from actbench.study.launchers.pool import idle
    from actbench.study.reading.remembered import remember
    from actbench.study.selection import select

    options = launcher_options(launcher_set, jobs)
    changes = study.all_changes(may_repeat_set=retry)
    loaded = load_study(study.location.file, changes)
    if jobs == 0:
        options["jobs"] = str(default_jobs([job.recipe for job in loaded.jobs]))
    opened = open_launcher(launcher, study.runs, study.runs / loaded.study.name, options)
    with idle.keeping(), each_warning_once():  # downstream jobs repeat some warnings from planning
        if isinstance(opened, LocalLauncher):
            opened.prepare([job.recipe for job in loaded.jobs])
        graph = plan_graph(loaded, study.runs)
        select(graph, only or ())  # validates --only first, so that an invalid command is not remembered
        remember(changes, study.location.file, graph.folder)
        outcome = run_study(
            graph,
            opened,
            retry=retry,
            only=only or (),
            seeds=seeds,
            on_progress=lambda ended: log.info(ended.to_text(terminal_width(sys.stderr))),
            on_verdicts=lambda table: log.info(f"\n{table.to_text(terminal_width(sys.stderr))}"),
        )
    if study.as_json:
        print_json(outcome.facts())
    else:
        _print_outcome(outcome)
    if outcome.failed:
        diverged = all(Run(study.runs / name).diverged for name in outcome.failed)  # a retry would diverge too
        again = "" if retry or diverged else "\n--retry tries failed runs again"
        raise RunFailed("\n".join(f"{name}: {reason}" for name, reason in outcome.failed.items()) + again)


def _print_outcome(outcome: Outcome) -> None:
    """Prints the verdict tables. The report's path comes just before the last table, so both stay on the screen."""
    from actbench.report.ending import ending

    tables = ending(outcome.results) if outcome.results else []
    for table in tables[:-1]:
        print(f"\n{table.to_text(terminal_width())}", end="", flush=True)
    done = plural(outcome.finished, "finished run")
    log.info(f"{done}, {len(outcome.failed)} failed; report: {outcome.report or 'none'}")
    if tables:
        print(f"\n{tables[-1].to_text(terminal_width())}", end="")


@app.command()
@shared_options
def report(study: StudyOptions) -> None:
    """Write the report on a study's existing runs. This needs neither the data nor the activations' code.

    Example: actbench study report findings
    """
    from actbench.study import Changes, report_study
    from actbench.study.run import report_recorded

    if study.location.record is None or study.changes() != Changes():
        path, finished = report_study(study.open())
    elif study.location.is_edited:
        study = study.where_it_ran()
        path, finished = report_recorded(study.location, study.all_changes())
    else:
        path, finished = report_recorded(study.location, Changes())
    if path is None:
        message = "its tuning runs are unfinished or were removed" if finished else "none of its runs is finished"
        raise BadInput(Problem(message, where=str(study.file), hint="start them with: actbench study run"))
    if study.as_json:
        print_json({"report": str(path), "finished": finished})
    else:
        log.info(f"{plural(finished, 'finished run')}; report: {path}")


@app.command()
def export(
    study: Annotated[Path, typer.Argument(help="A study that has run: its file or its name.")],
    output: Annotated[Path, typer.Option("--output", "-o", help="The archive to write, FILE.tar.")],
    no_weights: Annotated[
        bool, typer.Option("--no-weights", help="Omit the weights, and tokenizers trained on your corpus.")
    ] = False,
    keep_paths: Annotated[
        bool, typer.Option("--keep-paths", help="Keep your local paths in the runs' records.")
    ] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Write one archive for a reviewer: the study, its recipes, claims and runs, and its activations' code.

    After actbench runs import, actbench study report gives the same tables without the data or the code.

    Example: actbench study export findings -o paper.tar
    """
    from actbench.study.export import export_study
    from actbench.study.location import locate

    location = locate(study, runs)
    if location.record is None:
        hint = "actbench study run or study report records its runs"
        raise BadInput(Problem(f"has no record in {location.folder}", str(study), hint=hint))
    if location.is_edited:
        hint = "actbench study report or study run brings its report up to date"
        raise BadInput(Problem("was edited after its last report", str(study), hint=hint))
    facts = export_study(location.folder, output, weights=not no_weights, keep_paths=keep_paths)
    if as_json:
        print_json({"archive": str(output), "study": location.folder.name, **facts})
    else:
        size = f"{facts['bytes'] / 2**20:,.1f} MiB"
        log.info(f"{output}: {location.folder.name} with {plural(len(facts['runs']), 'run')}, {size}")


@app.command()
@shared_options
def plan(
    study: StudyOptions,
    jobs: Annotated[int, typer.Option(min=1, help="Number of parallel runs, which share the cores or GPUs.")] = 1,
    *,
    only: OnlyOption = None,
    seeds: SeedsOption = None,
) -> None:
    """Estimate a study's tokens, FLOPs, memory, time and disk space. Trains and downloads nothing.

    The time is for this machine, or for the GPU that --set hardware.peak_tflops describes.

    Example: actbench study plan fineweb --add relu2 --set hardware.peak_tflops=989
    """
    from actbench.study import load_study, plan_graph
    from actbench.study.estimate import estimate
    from actbench.study.pairing import warn_of_few_seeds
    from actbench.study.run import check_memory
    from actbench.study.selection import select

    loaded = load_study(study.location.file, study.all_changes())
    graph = select(plan_graph(loaded, study.runs, for_estimate=True), only or (), seeds)
    total = estimate(graph, jobs)
    if study.as_json:
        print_json(total)
    else:
        _print_estimate(total)
    sys.stdout.flush()  # so that the warning comes last
    if seeds is None:
        warn_of_few_seeds(graph)
    try:
        check_memory(graph)
    except BadInput as error:  # the plan may be for a cluster
        log.warning(f"`study run` would refuse to train here: {error}")


def _print_estimate(total: StudyCost) -> None:
    """Prints a row for each model's tuning, its pre-training, and each of its downstream jobs."""
    from actbench.analysis.cohorts import grouped
    from actbench.study.estimate import PRETRAINING

    rows, notes = [], []
    for (model, job), parts in grouped(total["parts"], lambda part: (part["model"], part["job"])).items():
        runs, finished = sum(part["runs"] for part in parts), sum(part["finished"] for part in parts)
        to_do = _costs(parts) if runs > finished else ["-"] * 5
        rows.append([model, job, f"{finished}/{runs}", *to_do])
        epochs = max(part["epochs"] or 0 for part in parts)
        if epochs > 1 and job == PRETRAINING:
            notes.append(f"The corpus of {model} repeats: a run trains for {epochs:.3g} epochs.")
    print_rows(["model", "job", "done", "tokens", "FLOPs", "memory", "time", "disk"], rows)
    to_do = [
        f"{total['tokens']:,} tokens",
        f"{_flops(total['flops'])} FLOPs",
        _training_time(total["hours"]),
        f"{_size(total['disk_bytes'])} of disk",
    ]
    summary = f"{plural(total['runs'], 'run')}, {total['finished']} of them finished. To do: {', '.join(to_do)}."
    width = terminal_width()
    print("\n".join(["", *wrapped(summary, width), *bullets([*notes, *total["basis"]], width)]))


def _costs(parts: list[Part]) -> list[str]:
    """Formats the parts' total tokens and FLOPs, the memory of one run, and their total time and disk space."""
    from actbench.study.estimate import wall_seconds

    tokens, seconds = sum(part["tokens"] for part in parts), wall_seconds(parts)
    of_pretraining = ["-"] * 3
    if tokens:
        memory = max(part["memory_bytes"] for part in parts)
        of_pretraining = [count(tokens), _flops(sum(part["flops"] for part in parts)), _size(memory)]
    disk = sum(part["disk_bytes"] for part in parts)
    return [*of_pretraining, "?" if seconds is None else duration(seconds), _size(disk)]


def _flops(flops: float) -> str:
    return f"{flops:.1e}".replace("e+", "e") if flops else "0"


def _size(n_bytes: int) -> str:
    return f"{n_bytes / 1e9:,.1f} GB" if n_bytes >= 1e8 else f"{n_bytes / 1e6:,.0f} MB"


def _training_time(hours: float | None) -> str:
    if hours is None:
        return "unknown time"
    if hours >= 1:
        return f"about {hours:,.1f} hours"
    minutes = 60 * hours
    if 0 < minutes < 1:  # start-up and compilation are not estimated, and may take longer than the training
        return "under a minute of training"
    return f"about {plural(round(minutes), 'minute')}"


@app.command()
@shared_options
def status(
    study: StudyOptions,
    watch: Annotated[bool, typer.Option("--watch", help="Refresh until the study is finished.")] = False,
    *,
    only: OnlyOption = None,
) -> None:
    """Show which runs of a study are finished, running, failed or to do.

    Example: actbench study status findings --watch
    """
    from actbench.study.selection import select
    from actbench.study.status import status as read_status

    if watch and study.as_json:
        raise BadInput("--watch cannot be combined with --json")
    graph = select(study.where_it_ran().open(), only or ())
    lines = _watch(graph) if watch else read_status(graph)
    if study.as_json:
        counts = Counter(line.state for line in lines)
        print_json({"study": graph.study.name, "counts": counts, "runs": list(map(asdict, lines))})
        return
    if not watch:
        print_rows(COLUMNS, map(_row, lines))
        print(f"\n{_state_counts(lines)}")
    for line in lines:
        for name, reason in (line.failed or {}).items():
            print(f"{name}: {reason}")


def _watch(graph: Graph) -> list[Progress]:
    """Refreshes the table until nothing is left to do, and returns the final status."""
    from rich.console import Console
    from rich.live import Live

    from actbench.study.status import status_by_node

    with Live(console=Console(file=sys.__stdout__), auto_refresh=False) as live:
        while True:
            graph = graph.extended()
            groups = status_by_node(graph)
            live.update(_screen(groups, live.console.width), refresh=True)
            lines = list(chain(*groups))
            if all(line.state in ENDED for line in lines):
                return lines
            sleep(REFRESH_S)


def _screen(groups: list[list[Progress]], width: int) -> Text:
    from rich.text import Text

    urgent_first = sorted(groups, key=lambda group: min(URGENCY.get(line.state, len(URGENCY)) for line in group))
    table = Text("\n".join(aligned(COLUMNS, map(_row, chain(*urgent_first)), width, NUMERIC)))
    for state, style in STYLES.items():
        table.highlight_regex(f"(?<=  ){state}(?=  )", style)
    return Text(f"{_state_counts(chain(*groups))}\n") + table


def _row(line: Progress) -> list[str]:
    total = "" if line.total is None else f"/{line.total:,}"
    return [
        f"{line.title} {line.label}".rstrip(),
        line.state,
        f"{line.done:,}{total}",
        "-" if line.loss is None else f"{line.loss:.4f}",
        "-" if line.tokens_per_second is None else f"{line.tokens_per_second:,.0f}",
        "-" if line.seconds_left is None else duration(line.seconds_left),
    ]


def _state_counts(lines: Iterable[Progress]) -> str:
    return ", ".join(f"{n} {state}" for state, n in Counter(line.state for line in lines).items())
