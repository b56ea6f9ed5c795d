"""Reads a table with one row per run: actbench's own, a W&B export, or a table written by hand.

A *variant* is one of the alternatives being compared, such as an activation. One or more columns name each row's
variant.
"""

import math
import re
import unicodedata
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

from actbench.activations.spelling import canonical_name, folded
from actbench.analysis.cohorts import grouped
from actbench.data.file_formats import two_columns
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.verdict.formats import AMBIGUOUS, SPLIT_KEYS, ambiguous_number, format_of, read_cells
from actbench.verdict.names import (
    DEFAULT_METRICS,
    RUN_NUMBER,
    SEED_IN_NAME,
    SPLITS,
    STEPS,
    TIMES,
    canonical,
    first_of,
    is_aggregate_row,
    is_held_out,
    name_of,
    no_metric,
    seed_in,
    words_of,
)
from actbench.verdict.runs import SUMS_UP, LoggedRun, parse_count, parse_number, parse_size

Cells = dict[str, str]

VARIANTS = ("activation", "variant", "group")
NAMES = ("name", "run", "run_name")
SEEDS = ("pretraining_seed", "seed", "random_seed")
EPOCHS = ("epoch", "train_epoch", "trainer_epoch")
MODELS = ("model", "task")
DATASETS = ("dataset", "dataset_name", "corpus")  # results on different data are not comparable
TOKENS = ("tokens", "train_tokens", "total_tokens", "tokens_seen")
PARAMETERS = ("parameters", "params", "n_params", "num_params", "num_parameters")
TUNED = ("lr", "learning_rate", "weight_decay")  # each variant may have its own
SETTINGS = ("batch_size", "optimizer", "n_layer", "n_embd", "depth")  # all variants share them
NUMBER_FORMATS = ("precision", "dtype", "bf16", "fp16", "amp")
BITS = (4, 8, 16, 32, 64)  # any other number in a column called precision is a score
DIVERGED = ("diverge", "nan")  # prefixes of values in a `state` or `status` column
CRASHED = ("crash", "fail", "error", "oom")
UNFINISHED = ("killed", "running", "interrupted", "preempted", "cancel", "timeout")
AGGREGATE_VARIANTS = ("total", "average", "overall")  # a spreadsheet's totals row, whose seed cell may hold a sum
ENOUGH_DECIMALS = 4  # further decimals are below the noise between seeds


def read_table(path: Path, metrics: Sequence[str], baseline: str | None, by: str | None) -> tuple[str, list[LoggedRun]]:
    """Returns the first of the metrics that is a column, and the runs. `by` has the columns that name a variant."""
    if path.suffix in (".log", ".out") or format_of(path) == "events":
        hint = "give a folder of logs for each variant, the baseline first, or one table of runs"
        raise BadInput(Problem("there is nothing to compare it with", str(path), hint=hint))
    conflicts: dict[str, str] = {}
    rows = {where: _canonical_cells(row, where, conflicts) for where, row in read_cells(path)}
    if not rows:
        raise BadInput(Problem("the table has no rows", str(path)))
    columns = list(dict.fromkeys(name for cells in rows.values() for name in cells))
    rows = {where: dict.fromkeys(columns, "") | cells for where, cells in rows.items()}
    if metrics == DEFAULT_METRICS and not any(map(is_held_out, columns)):
        metrics = [*metrics, "loss"]  # next to a column such as val_ppl, "loss" would be the training loss
    metric = first_of([name_of(each, columns) for each in metrics], columns)
    if not metric:
        raise no_metric(metrics[0], columns, f"{path}, whose header must name the columns")
    naming = list(map(canonical, by.split(","))) if by else [_variant_column(list(rows.values()), baseline)]
    for name in naming:
        if name not in columns:
            hint = f"name the column of the variants with --by; {unknown_name_hint(name, columns)}".rstrip("; ")
            raise BadInput(Problem(f"no column {name}", str(path), hint=hint))
    seed_column = _seed_column(list(rows.values()))
    datasets = [name for name in _nested(DATASETS, columns) if len({cells[name] for cells in rows.values()} - {""}) > 1]
    for name in (metric, *naming, seed_column, *MODELS):
        if name in conflicts:
            raise two_columns(name, conflicts[name])
    _check_separators({where: cells[metric] for where, cells in rows.items()}, metric)
    runs = [_run(where, cells, metric, naming, seed_column, datasets) for where, cells in rows.items()]
    runs = _ends_of_curves(runs, rows, metric) or runs
    # If most names occur in several rows, poly_2 and poly_3 are different variants. Otherwise, a numeric suffix is a
    # run number, and is removed.
    names = {(run.model, run.variant) for run in runs}
    if naming[-1] in NAMES and 2 * len(names) > len(runs):
        for run in runs:
            if not seed_in(rows[run.source][naming[-1]]):
                run.variant = RUN_NUMBER.sub("", run.variant)
    _unify_spellings(runs)
    variants = grouped(runs, lambda run: (run.model, run.variant))
    if not by and naming[0] in NAMES and len(variants) == len(runs) > 2:  # as with the names that W&B makes up
        raise BadInput(Problem("every run has a different name", str(path), hint="name the variants' column with --by"))
    for of_model in grouped([run for run in runs if not run.fault], lambda run: run.model).values():
        _check_settings(of_model, rows, naming)
    return metric, runs


def _check_separators(cells: Cells, metric: str) -> None:
    """Raises BadInput for a result such as 1,012, unless its separator is clearly a decimal mark.

    `cells` maps each row's location to its cell for the metric.
    """
    others = [cell for cell in cells.values() if not AMBIGUOUS.fullmatch(cell)]
    decimal_marks = set(re.findall(r"[.,](?=\d+$)", "\n".join(others), re.MULTILINE))
    has_hundreds = any(re.fullmatch(r"\D?\d{3}", cell) for cell in others)
    if not decimal_marks and not has_hundreds:
        is_loss = not words_of(metric).isdisjoint({"loss", "bpb"})  # a loss is never in the thousands
        decimal_marks = {".", ","} if is_loss else {"."}
    for where, cell in cells.items():
        if AMBIGUOUS.fullmatch(cell) and cell[-4] not in decimal_marks:
            raise ambiguous_number(cell, where)


def _unify_spellings(runs: Sequence[LoggedRun]) -> None:
    """Replaces equivalent names, such as gelu and GELU, by the first spelling seen.

    Names with different numbers stay distinct: a_1_2 and a_12, or a=-1 and a=1.
    """
    spellings: dict[tuple[str, ...], str] = {}

    def first_spelling(name: str) -> str:
        numbers = re.findall(r"(?:\B-)?\d+", unicodedata.normalize("NFKC", name).replace("_", " "))
        return spellings.setdefault((folded(name).rstrip("."), *numbers), name)

    for run in runs:
        run.variant = first_spelling(run.variant)
        run.model = first_spelling(run.model)


def _nested(names: Sequence[str], columns: Iterable[str]) -> list[str]:
    """Returns the columns that have one of the names, also as a nested key such as training.seed."""
    endings = tuple(f"_{name}" for name in names)
    return [column for column in columns if f"_{column}".endswith(endings)]


def _seed_column(rows: Sequence[Cells]) -> str:
    """Returns the seed column. Among nested seeds, such as data.seed and training.seed, the most varied one wins."""
    varied = max(_nested(SEEDS, rows[0]), key=lambda name: len({cells[name] for cells in rows}), default="")
    return first_of(SEEDS, rows[0]) or varied


def _ends_of_curves(runs: Sequence[LoggedRun], rows: dict[str, Cells], metric: str) -> list[LoggedRun]:
    """The last row of each run, if the table has a row for each epoch or step; else nothing."""
    curves: dict[object, list[LoggedRun]] = {}
    n_seen: Counter[object] = Counter()
    for row in runs:
        cells = rows[row.source]
        run = replace(row, cautions=[])
        with suppress(BadInput):
            run.epoch = parse_number(cells.get(first_of(EPOCHS, cells), ""), run.source)
        if cells[metric] or run.failure:  # other rows have only a training loss
            owner = (run.model, run.variant, run.seed, cells.get(first_of(NAMES, cells)))
            n_seen[owner, run.epoch, run.step] += 1  # a repeated epoch belongs to another run
            curves.setdefault((owner, n_seen[owner, run.epoch, run.step]), []).append(run)
    ordered = [sorted(curve, key=lambda run: (run.epoch or 0, run.end)) for curve in curves.values()]
    if not _are_curves(ordered):
        return []
    for *earlier, last in ordered:
        last.lowest = min((row.value for row in earlier), default=math.inf)
        last.cautions.append(f"is the last row of its run, which has a row per {last.unit or 'step'}")
    return [curve[-1] for curve in ordered]


def _are_curves(curves: Sequence[Sequence[LoggedRun]]) -> bool:
    """Whether the groups of rows are training curves, and not final results of runs with different lengths.

    The validations of a curve begin early and follow a regular schedule.
    """
    intervals: list[tuple[float, float]] = []
    for curve in curves:
        if curve[0].seed or 2 * curve[0].end <= curve[-1].end:
            intervals += [(earlier.end, later.end) for earlier, later in pairwise(curve)]
    lengths = Counter(end - start for start, end in intervals)
    n_even = max(lengths.values(), default=0)
    n_shared = sum(count for count in Counter(intervals).values() if count > 1)
    return 2 * max(n_even, n_shared) > max(len(intervals), len(curves))


def _check_settings(runs: Sequence[LoggedRun], rows: dict[str, Cells], naming: Sequence[str]) -> None:
    """Raises BadInput if the runs of one model differ in a setting that does not name their variant."""
    columns = rows[runs[0].source]
    for name in _nested(SETTINGS, columns):
        _check_equal(runs, rows, name, naming)
    for name in _nested(NUMBER_FORMATS, columns):
        values = [_setting(rows[run.source][name].rstrip("% ")) for run in runs]
        is_score = name.endswith("precision") and any(isinstance(each, float) and each not in BITS for each in values)
        if not is_score:
            _check_equal(runs, rows, name, naming)
    for of_variant in grouped(runs, lambda run: run.variant).values():
        for name in _nested(TUNED, columns):
            _check_equal(of_variant, rows, name, naming)


def _check_equal(runs: Sequence[LoggedRun], rows: dict[str, Cells], name: str, naming: Sequence[str]) -> None:
    places: dict[float | str, str] = {}
    for run in runs:
        if cell := rows[run.source][name]:
            places.setdefault(_setting(cell), f"{cell} in {run.source}")
    if len(places) > 1 and name not in naming:
        first, second, *_ = places.values()
        hint = f"remove the other rows, or compare them as variants with --by {','.join([*naming, name])}"
        raise BadInput(Problem(f"the runs differ in {name}: {first}, but {second}", hint=hint))


def _setting(cell: str) -> float | str:
    """Normalises a setting's value, so that 3e-4 equals 0.0003, and AdamW equals adamw."""
    try:
        number = float(cell.replace(",", "."))
    except ValueError:
        return folded(cell)
    return number if math.isfinite(number) else folded(cell)


def _canonical_cells(row: Sequence[tuple[str, str]], where: str, conflicts: dict[str, str]) -> Cells:
    """Returns a row's cells by canonical name.

    If two columns have the same canonical name but different values, the first such row is recorded in `conflicts`.
    """
    cells: Cells = {}
    for heading, cell in row:
        if heading.endswith("__min"):
            raise BadInput(Problem("this is a W&B chart export", where, hint="export its runs table"))
        name = canonical(re.sub(r"^(config|summary)[./]", "", heading))
        earlier = cells.get(name, "")  # under another spelling, as when a script has renamed val/loss to val_loss
        if name and earlier and cell and earlier != cell:
            conflicts.setdefault(name, where)
        cells[name] = cell or earlier
    cells.pop("", None)  # pandas' index
    if "loss" in cells and SPLITS.get(cells.get(first_of(SPLIT_KEYS, cells), "").lower()) == "val":
        cells.setdefault("val_loss", cells["loss"])
    if cells.get("kind") == "pretrain" and "result" in cells:  # a report's runs.csv
        model = cells.get("recipe") or re.sub(r"(-[^-]+-s\d+)?-\w+$", "", cells.get("baseline_run", ""))  # before 0.9
        cells |= {"val_loss": cells["result"], "model": model}
    return cells


def _variant_column(rows: Sequence[Cells], baseline: str | None) -> str:
    """Returns the column that contains the baseline's name, or else a column with a usual name for variants."""
    values = {name: {cells[name] for cells in rows} for name in rows[0]}
    varied = [name for name in values if len(values[name]) > 1]
    with_baseline = [name for name in varied if baseline in values[name]]
    if baseline and not with_baseline:
        with_baseline = [name for name in varied if canonical_name(baseline, values[name]) in values[name]]
    usual = [*VARIANTS, *_nested(["activation", "variant"], rows[0]), *NAMES]
    return first_of([*VARIANTS, *with_baseline], with_baseline) or first_of(usual, varied) or VARIANTS[0]


def _run(
    where: str, cells: Cells, metric: str, naming: Sequence[str], seed_column: str, datasets: Sequence[str]
) -> LoggedRun:
    def cell(names: Sequence[str]) -> str:
        return cells.get(first_of(names, cells), "")

    run = LoggedRun(where, step=parse_count(cell(STEPS), where), line=f"{where}: {metric} {cells[metric]}")
    run.variant = ",".join(_without_seed(cells[name]) if name in NAMES else cells[name] for name in naming)
    run.model = " ".join(cells[name] for name in (*datasets, *MODELS) if cells.get(name) and name not in naming)
    run.task = "" if "task" in naming else cell(["task"])
    with suppress(BadInput):  # a word such as "all" is no reason to refuse the table
        run.tokens = parse_size(cell(TOKENS), where)
    with suppress(BadInput):
        run.parameters = parse_size(cell([*PARAMETERS, *_nested(PARAMETERS, cells)]), where)
    seed = cell([seed_column]).strip("-") or seed_in(cell(NAMES)) or ""
    number = re.fullmatch(r"(?:seed[-_= ]?|s)?0*(\d+)(?:[.,]0+)?", seed, re.IGNORECASE)  # 7, 07, 7.0 and seed7
    run.seed = number[1] if number else seed or None
    # Without a seed or a name, two runs with rounded results may have equal rows by chance.
    if run.seed or cell(NAMES) or len(cells[metric].replace(",", ".").partition(".")[2]) >= ENOUGH_DECIMALS:
        run.fingerprint = hash(tuple(cells.values()))
    thousands = r"[.'\s]" if "," in cells[metric] else r"[,'\s]"  # the metric's cell shows the decimal mark
    with suppress(BadInput):  # a time such as "2h 5m" is no reason to refuse the table
        run.seconds = parse_number(re.sub(thousands, "", cell(TIMES)), where)
    value, state = parse_number(cells[metric], where), cell(("state", "status")).lower()
    run.value = math.nan if value is None else value
    run.is_finished = state == "finished"
    if state.startswith(DIVERGED + CRASHED):
        run.failure = "diverged" if state.startswith(DIVERGED) else "crashed"
    if is_aggregate_row(seed, "" if seed else cell(NAMES)) or canonical(run.variant) in AGGREGATE_VARIANTS:
        run.is_side_file, run.fault = True, SUMS_UP
    elif run.failure or state.startswith(UNFINISHED):
        run.fault = f"its state is '{state}'"
    elif value is None:
        run.fault, run.has_empty_result = f"it has no {metric}", True
    elif not run.variant:
        run.fault = f"it has no {naming[0]}"
    return run


def _without_seed(name: str) -> str:
    """The variant in a run's name, such as relu2-seed1."""
    return SEED_IN_NAME.sub("", name).strip("-_/ ")
