"""Finds the logs in each variant's folder, and tells runs from their earlier parts and from side files."""

import math
import os
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from pathlib import Path

from actbench import messages
from actbench.analysis.cohorts import grouped
from actbench.errors import MAX_NAMES, BadInput, Problem, did_you_mean
from actbench.verdict.curves import Log
from actbench.verdict.formats import format_of, read_entries
from actbench.verdict.names import (
    AGGREGATES,
    canonical,
    first_of,
    is_held_out,
    means,
    name_of,
    no_metric,
    seed_in,
    words_of,
)
from actbench.verdict.runs import SUMS_UP, TIME_BUDGET, LoggedRun
from actbench.verdict.variants import Variants

TRAINER_STATE = "trainer_state.json"
FINAL_RESULTS = ("eval_results.json", "all_results.json")  # of the Trainer's evaluation after the training
COPIES_OF_HISTORY = ("runs", "wandb", "last-checkpoint")  # folders beside the Trainer's state
ROUNDING = 5.1e-5  # of a value that is printed with four decimals
FINE_DIGIT = 50  # values that differ by this many units of their last digit seldom hit their mean by chance
PROGRESS_EVERY = 250_000  # entries of one log, which take a few seconds to read
KEPT_NAMES = 25 * MAX_NAMES  # for a hint; a model's samples would add names without end

_LOG_NAME = re.compile(r"([^.]+|.*\.(txt|log|out|err|jsonl?|csv|tsv|o?\d+|tfevents.*))(\.gz|\.zst)?", re.IGNORECASE)


@dataclass
class _Record:
    """What one file holds of one run."""

    path: Path
    run: LoggedRun
    subfolder: Path | None  # None directly in the variant's folder
    has_training: bool = False
    error: BadInput | None = None

    @property
    def owner(self) -> object:
        """What the files of one run share: the seed, or else a subfolder."""
        return self.run.seed or self.subfolder or self.run.source

    @property
    def pattern(self) -> str:
        """The file's name without its numbers."""
        return _without_numbers(self.path.name)


def read_folders(variants: Variants, metrics: Sequence[str]) -> tuple[str, list[LoggedRun]]:
    """Returns the first of the metrics that is logged, and all runs and side files. Raises BadInput if none is."""
    logs = {variant: _logs_of(places) for variant, places in variants.items()}
    names: set[str] = set()
    errors: list[BadInput] = []
    for metric in metrics:
        if metric != metrics[0] and not name_of(metric, names):  # the first pass has not seen it
            continue
        runs: list[LoggedRun] = []
        for variant, of_variant in logs.items():
            records: list[_Record] = []
            for folder, paths in of_variant:
                records += _read_log(paths, folder, Log(str(paths[0]), variant, metric), names)
            errors += [record.error for record in records if record.error]
            runs += _runs_of(records)
        if any(run.n_validations for run in runs):
            spellings = [name for name in names if means(name, metric)]
            return first_of(metrics, spellings) or metric, runs
    if errors and not names:
        raise errors[0]
    unreadable = errors[0].problems if errors else []  # the metric may be in that file
    raise BadInput([*unreadable, *no_metric(metrics[0], names, next(iter(variants.values()))[0]).problems])


def _logs_of(places: Sequence[Path]) -> list[tuple[Path, list[Path]]]:
    """The files of each log, and the variant's folder. A seed counts only in the part of a path below that."""
    if len(places) == 1:
        return [(places[0], paths) for paths in _find_logs(places[0])]
    logs = []
    folder = Path(os.path.commonpath([place.parent for place in places]))
    for place in places:
        of_run = [[place]] if place.is_file() and _LOG_NAME.fullmatch(place.name) else list(_walk(place))
        logs += [(folder, paths) for paths in of_run]
    return logs or [(places[0], paths) for paths in _find_logs(places[0])]


def _find_logs(folder: Path) -> list[list[Path]]:
    if not folder.exists():
        hint = did_you_mean(str(folder), map(str, folder.parent.glob("*")))
        raise BadInput(Problem("no such folder", str(folder), hint=hint))
    logs = [[folder]] if folder.is_file() else list(_walk(folder))
    if not logs:
        hint = "they end in .txt, .log, .out, .json, .jsonl or .csv, or are TensorBoard's event files"
        raise BadInput(Problem("holds no logs", str(folder), hint=hint))
    return logs


def _walk(folder: Path) -> Iterator[list[Path]]:
    """Yields the files of each log. Only the Trainer's has two: its history, and then its final evaluation."""
    for root, subfolders, files in os.walk(folder, followlinks=True):
        # Each of the Trainer's checkpoints repeats the history so far, so only the latest counts.
        checkpoints = [name for name in subfolders if re.fullmatch(r"checkpoint-\d+", name)]
        checkpoints.sort(key=lambda name: -int(name.partition("-")[2]))
        subfolders[:] = sorted(name for name in subfolders if name not in checkpoints and not name.startswith("."))
        states = [Path(root, parent, TRAINER_STATE) for parent in ("", *checkpoints)]
        if state := next(filter(Path.is_file, states), None):
            subfolders[:] = [name for name in subfolders if name not in COPIES_OF_HISTORY]
            final = first_of(FINAL_RESULTS, files)
            yield [state, Path(root, final)] if final else [state]
            continue
        if FINAL_RESULTS[0] in files and FINAL_RESULTS[1] in files:
            files.remove(FINAL_RESULTS[1])
        for name in sorted(files, key=lambda name: (len(name), name)):  # a log comes before "log (copy)"
            if _LOG_NAME.fullmatch(name) and not name.startswith(".") and Path(root, name).is_file():
                yield [Path(root, name)]


def _read_log(paths: Sequence[Path], folder: Path, log: Log, names: set[str]) -> list[_Record]:
    """Returns the runs in a log, or one with a fault. Adds some of the names that it logs to `names`."""
    path = paths[0]
    error: BadInput | None = None
    try:
        settings = path.with_name("hparams.yaml")  # Lightning's
        if settings.is_file():
            seeds = (entry.numbers["seed"] for entry in read_entries(settings) if "seed" in entry.numbers)
            log.seed = next(map("{:.0f}".format, seeds), None)
        for number, entry in enumerate(chain.from_iterable(map(read_entries, paths)), start=1):
            if number % PROGRESS_EVERY == 0:
                messages.log.info(f"reading {path}: {number:,} entries so far")
            log.add(entry)
            for name, value in entry.numbers.items():
                if value % 1 and len(names) < KEPT_NAMES * (1 + is_held_out(name)):
                    names.add(name)
        fault, last_loss = f"it has no {log.metric}", log.training_loss or 0
        runs = log.runs or [LoggedRun(str(path), log.variant, seed=log.seed, later_loss=last_loss, fault=fault)]
    except BadInput as unreadable:
        error = BadInput(unreadable.problems)  # without the traceback, which holds the file's buffers
        runs = [LoggedRun(error.problems[0].where, log.variant, fault=error.problems[0].message)]
    if len(runs) > 1:
        for number, run in enumerate(runs, start=1):
            run.source += f" (run {number})"
    if len({run.seed for run in runs}) == 1:  # then a seed inside the log may be only its script's default
        for run in runs:
            run.seed = seed_in(str(path.relative_to(folder))) or run.seed
    subfolder = None if folder in (path, path.parent) else path.parent
    return [_Record(path, run, subfolder, log.training_loss is not None, error) for run in runs]


def _runs_of(records: Sequence[_Record]) -> list[LoggedRun]:
    """Returns a variant's runs, among which all that is no run of its own is marked as a side file."""
    for subfolder, together in grouped(records, lambda record: record.subfolder).items():
        seeds = {record.run.seed for record in together} - {None}
        if subfolder and len(seeds) == 1:  # it may stand only in config.json, or in the first job's log
            for record in together:
                record.run.seed = next(iter(seeds))
    _mark_summaries(_measured(records))
    _mark_aggregates(_measured(records))
    for of_owner in grouped(_measured(records), lambda record: record.owner).values():
        main_format = _main_format(of_owner)
        for record in of_owner:
            if format_of(record.path) != main_format:
                _pass_over(record.run, "its run is on record in another format")
        _join_parts([record.run for record in _measured(of_owner)])
    _mark_echoes(_measured(records))
    _mark_files_without_metric(records)
    return [record.run for record in records]


def _measured(records: Sequence[_Record]) -> list[_Record]:
    return [record for record in records if not record.run.fault]


def _pass_over(run: LoggedRun, reason: str) -> None:
    run.is_side_file, run.fault = True, reason


def _main_format(records: Sequence[_Record]) -> str:
    """The format that has the Trainer's final evaluation, or else the most validations."""
    n_validations = Counter({"table": 0, "events": 0, "text": 0, "jsonl": 0, "json": 0})  # of equals, the first wins
    for record in records:
        if record.path.name in FINAL_RESULTS:
            return "json"
        n_validations[format_of(record.path)] += record.run.n_validations
    return n_validations.most_common(1)[0][0]


def _join_parts(runs: Sequence[LoggedRun]) -> None:
    """A resumed run's log takes up near the end of the one before, whereas a repetition starts where that started."""
    for earlier, later in pairwise(sorted(runs, key=lambda run: (run.end, run.start))):
        if earlier.unit != later.unit or len({earlier.planned_steps, later.planned_steps} - {None}) > 1:
            continue
        takes_up = later.start > earlier.start and 2 * later.start >= earlier.end
        # Runs under a time budget that validate only once start and end a few steps apart.
        is_peer = earlier.n_validations == 1 and math.isclose(earlier.end, later.end, rel_tol=TIME_BUDGET)
        if takes_up and not is_peer and (earlier.seed or math.isfinite(earlier.value)):
            _pass_over(earlier, "its run goes on in a later log")
            later.seconds = None  # the clock may have started anew
            later.is_finished |= earlier.is_finished and earlier.end == later.end


def _mark_summaries(records: Sequence[_Record]) -> None:
    """Beside logs of whole trainings, a file of another kind that states a value is a summary, or somebody's notes."""
    curves = [record for record in records if record.has_training or record.run.is_curve]
    patterns = {record.pattern for record in curves}
    formats = {format_of(record.path) for record in curves}
    owners = {record.owner for record in curves}
    for record in records:
        run = record.run
        is_like_a_log = record.pattern in patterns or (run.unit and format_of(record.path) in formats)
        stands_alone = (record.subfolder or seed_in(record.path.name)) and record.owner not in owners
        if curves and not (is_like_a_log or stands_alone or record.path.name in FINAL_RESULTS):
            _pass_over(run, "it states a value, but is no log of a training")


def _mark_aggregates(records: Sequence[_Record]) -> None:
    """A file that is named unlike the others may sum them up. Its words tell, or its value does."""
    by_name = grouped(records, lambda record: _without_numbers(str(record.path)))
    numbered = [record.run.value for alike in by_name.values() if len(alike) > 1 for record in alike]
    n_with_word = Counter(word for record in records for word in words_of(canonical(record.run.line)))
    rare_words = {word for word in AGGREGATES if 2 * n_with_word[word] < len(records)}
    for record, *alike in by_name.values():
        run = record.run
        if alike or run.seed:
            continue
        is_called_so = not rare_words.isdisjoint(words_of(canonical(run.line)))
        if is_called_so or (not record.has_training and _is_mean(run.value, numbered)):
            _pass_over(run, SUMS_UP)


def _is_mean(value: float, values: Sequence[float]) -> bool:
    """Whether it is their mean to the last digit, and has so many digits that this is hardly chance."""
    if not values:
        return False
    last_digit: float = 10 ** -max(map(_decimals, (value, *values)))
    is_fine = FINE_DIGIT * last_digit < max(values) - min(values)
    return is_fine and abs(value - sum(values) / len(values)) <= last_digit / 2


def _decimals(value: float) -> int:
    return len(f"{value:.9g}".partition(".")[2])


def _without_numbers(name: str) -> str:
    return re.sub(r"[a-f]*\d[\da-f]*", "", name)


def _mark_echoes(records: Sequence[_Record]) -> None:
    """Where neither a seed nor a folder ties a run's logs in two formats together, their last value does."""
    main_format = _main_format(records)
    originals = [record.run for record in records if format_of(record.path) == main_format]
    originals = sorted((run for run in originals if math.isfinite(run.value)), key=lambda run: run.value)
    for record in records:
        echo = record.run
        index = bisect_left(originals, echo.value - ROUNDING, key=lambda run: run.value)
        if format_of(record.path) == main_format or index == len(originals):
            continue
        if abs(originals[index].value - echo.value) < ROUNDING and not (originals[index].seed and echo.seed):
            _pass_over(echo, "its run is on record in another format")


def _mark_files_without_metric(records: Sequence[_Record]) -> None:
    """Such a file is a run that broke off only if it looks like a log, and no other file has that run's result."""
    if not _measured(records):  # then these files are all that explains why the variant is missing
        return
    patterns = {record.pattern for record in _measured(records)}
    n_results = Counter(record.owner for record in _measured(records))
    for record in records:
        has_diverged = record.pattern in patterns and not math.isfinite(record.run.later_loss)
        if record.run.n_validations or has_diverged:
            continue
        is_like_a_log = record.has_training or record.error or record.pattern in patterns
        record.run.is_side_file = not is_like_a_log or n_results[record.owner] == 1
