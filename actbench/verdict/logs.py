"""Finds the logs in each variant's folder, and separates runs from superseded partial logs and auxiliary files.

A *variant* is one of the alternatives being compared, such as an activation. "The Trainer" is Hugging Face's.
"""

import math
import os
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from pathlib import Path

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
FINAL_RESULTS = ("eval_results.json", "all_results.json")  # written by the Trainer's final evaluation
COPIES_OF_HISTORY = ("runs", "wandb", "last-checkpoint")  # folders beside the Trainer's state
ROUNDING = 5.1e-5  # the rounding error of a value that is printed with four decimals
MIN_SPREAD = 50  # in units of the last digit; among closer values, a run can equal the mean by chance
KEPT_NAMES = 25 * MAX_NAMES  # metric names kept for a hint; limited, since generated text can add any number

_LOG_NAME = re.compile(r"([^.]+|.*\.(txt|log|out|err|jsonl?|csv|tsv|o?\d+|tfevents.*))(\.gz|\.zst)?", re.IGNORECASE)


@dataclass
class _Record:
    """The part of one run that one file contains."""

    path: Path
    run: LoggedRun
    subfolder: Path | None  # None directly in the variant's folder
    has_training: bool = False
    error: BadInput | None = None

    @property
    def owner(self) -> object:
        """A key that the files of one run share: the seed, or else the subfolder."""
        return self.run.seed or self.subfolder or self.run.source

    @property
    def pattern(self) -> str:
        """The file's name without its numbers."""
        return _without_numbers(self.path.name)


def read_folders(variants: Variants, metrics: Sequence[str]) -> tuple[str, list[LoggedRun]]:
    """Returns the first of `metrics` that is logged, and a list of all runs and auxiliary files.

    Raises BadInput if none of the metrics is logged.
    """
    logs = {variant: _logs_of(places) for variant, places in variants.items()}
    names: set[str] = set()
    errors: list[BadInput] = []
    for metric in metrics:
        if metric != metrics[0] and not name_of(metric, names):  # the first pass over the logs did not find this metric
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
    """Returns (variant folder, files) for each log. Only the path below that folder is searched for a seed."""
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
    """Yields the files of each log. Only a Hugging Face Trainer log has two: its history and its final evaluation."""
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
    """Returns the runs in a log, or else one run with a `fault`. Adds a sample of the logged names to `names`."""
    path = paths[0]
    error: BadInput | None = None
    try:
        settings = path.with_name("hparams.yaml")  # Lightning's
        if settings.is_file():
            seeds = (entry.numbers["seed"] for entry in read_entries(settings) if "seed" in entry.numbers)
            log.seed = next(map("{:.0f}".format, seeds), None)
        for entry in chain.from_iterable(map(read_entries, paths)):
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
    if len({run.seed for run in runs}) == 1:  # prefer the path's seed: the logged one may be a script's default
        for run in runs:
            run.seed = seed_in(str(path.relative_to(folder))) or run.seed
    subfolder = None if folder in (path, path.parent) else path.parent
    return [_Record(path, run, subfolder, log.training_loss is not None, error) for run in runs]


def _runs_of(records: Sequence[_Record]) -> list[LoggedRun]:
    """Returns a variant's runs. Files that are not independent runs are included, with `is_side_file` set."""
    for subfolder, together in grouped(records, lambda record: record.subfolder).items():
        seeds = {record.run.seed for record in together} - {None}
        if subfolder and len(seeds) == 1:  # the seed may appear only in config.json, or in the first job's log
            for record in together:
                record.run.seed = next(iter(seeds))
    _mark_summaries(_measured(records))
    _mark_aggregates(_measured(records))
    for of_owner in grouped(_measured(records), lambda record: record.owner).values():
        main_format = _main_format(of_owner)
        for record in of_owner:
            if format_of(record.path) != main_format:
                _mark_side_file(record.run, "the same run is logged in another format")
        _join_parts([record.run for record in _measured(of_owner)])
    _mark_duplicate_logs(_measured(records))
    _mark_files_without_metric(records)
    return [record.run for record in records]


def _measured(records: Sequence[_Record]) -> list[_Record]:
    return [record for record in records if not record.run.fault]


def _mark_side_file(run: LoggedRun, reason: str) -> None:
    run.is_side_file, run.fault = True, reason


def _main_format(records: Sequence[_Record]) -> str:
    """The format that has the Trainer's final evaluation, or else the most validations."""
    n_validations = Counter({"table": 0, "events": 0, "text": 0, "jsonl": 0, "json": 0})  # ties go to the first
    for record in records:
        if record.path.name in FINAL_RESULTS:
            return "json"
        n_validations[format_of(record.path)] += record.run.n_validations
    return n_validations.most_common(1)[0][0]


def _join_parts(runs: Sequence[LoggedRun]) -> None:
    """Marks the logs that a later log continues, so that a resumed run is counted once.

    A resumed run's log starts near the end of the previous log, whereas a repeated run starts at the same step.
    """
    for earlier, later in pairwise(sorted(runs, key=lambda run: (run.end, run.start))):
        if earlier.unit != later.unit or len({earlier.planned_steps, later.planned_steps} - {None}) > 1:
            continue
        is_continuation = later.start > earlier.start and 2 * later.start >= earlier.end
        # Separate runs under a time budget can look like a continuation if each validates only once, a few steps apart.
        is_peer = earlier.n_validations == 1 and math.isclose(earlier.end, later.end, rel_tol=TIME_BUDGET)
        if is_continuation and not is_peer and (earlier.seed or math.isfinite(earlier.value)):
            _mark_side_file(earlier, "the run is resumed in a later log")
            later.seconds = None  # the clock may have been reset
            later.is_finished |= earlier.is_finished and earlier.end == later.end


def _mark_summaries(records: Sequence[_Record]) -> None:
    """Marks summaries and notes: files that contain a value, but do not resemble the full training logs near them."""
    curves = [record for record in records if record.has_training or record.run.is_curve]
    patterns = {record.pattern for record in curves}
    formats = {format_of(record.path) for record in curves}
    owners = {record.owner for record in curves}
    for record in records:
        run = record.run
        is_like_a_log = record.pattern in patterns or (run.unit and format_of(record.path) in formats)
        stands_alone = (record.subfolder or seed_in(record.path.name)) and record.owner not in owners
        if curves and not (is_like_a_log or stands_alone or record.path.name in FINAL_RESULTS):
            _mark_side_file(run, "it contains a value, but is not a training log")


def _mark_aggregates(records: Sequence[_Record]) -> None:
    """Marks files that aggregate other runs.

    Such a file is named unlike the others. In addition, either its result line has a word such as "mean", or its value
    is the mean of the other files' values.
    """
    by_name = grouped(records, lambda record: _without_numbers(str(record.path)))
    numbered = [record.run.value for alike in by_name.values() if len(alike) > 1 for record in alike]
    n_with_word = Counter(word for record in records for word in words_of(canonical(record.run.line)))
    rare_words = {word for word in AGGREGATES if 2 * n_with_word[word] < len(records)}
    for record, *alike in by_name.values():
        run = record.run
        if alike or run.seed:
            continue
        has_aggregate_word = not rare_words.isdisjoint(words_of(canonical(run.line)))
        if has_aggregate_word or (numbered and not record.has_training and _is_mean(run.value, numbered)):
            _mark_side_file(run, SUMS_UP)


def _is_mean(value: float, values: Sequence[float]) -> bool:
    """Whether `value` equals the mean of `values` to the last digit, with enough digits to make chance unlikely."""
    last_digit: float = 10 ** -max(len(f"{each:.9g}".partition(".")[2]) for each in (value, *values))
    is_precise = max(values) - min(values) > MIN_SPREAD * last_digit
    return is_precise and abs(value - sum(values) / len(values)) <= last_digit / 2


def _without_numbers(name: str) -> str:
    return re.sub(r"[a-f]*\d[\da-f]*", "", name)


def _mark_duplicate_logs(records: Sequence[_Record]) -> None:
    """Marks logs that repeat a run in another format but share no seed or folder with it, by their last value."""
    main_format = _main_format(records)
    originals = [record.run for record in records if format_of(record.path) == main_format]
    originals = sorted((run for run in originals if math.isfinite(run.value)), key=lambda run: run.value)
    for record in records:
        duplicate = record.run
        index = bisect_left(originals, duplicate.value - ROUNDING, key=lambda run: run.value)
        if format_of(record.path) == main_format or index == len(originals):
            continue
        if abs(originals[index].value - duplicate.value) < ROUNDING and not (originals[index].seed and duplicate.seed):
            _mark_side_file(duplicate, "the same run is logged in another format")


def _mark_files_without_metric(records: Sequence[_Record]) -> None:
    """Decides whether each file without the metric is an aborted run or an auxiliary file.

    It is an aborted run only if it looks like a log, and no other file has that run's result.
    """
    if not _measured(records):  # keep these files, since only they explain why the variant is missing
        return
    patterns = {record.pattern for record in _measured(records)}
    n_results = Counter(record.owner for record in _measured(records))
    for record in records:
        has_diverged = record.pattern in patterns and not math.isfinite(record.run.later_loss)
        if record.run.n_validations or has_diverged:
            continue
        is_like_a_log = record.has_training or record.error or record.pattern in patterns
        record.run.is_side_file = not is_like_a_log or n_results[record.owner] == 1
