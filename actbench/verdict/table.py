"""Reads a table with a row for each run: actbench's own, an export of W&B, or one that was typed."""

import math
import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from actbench.analysis.cohorts import grouped
from actbench.errors import BadInput, Problem, nearest
from actbench.verdict.formats import read_cells
from actbench.verdict.runs import (
    SEED_IN_NAME,
    STEPS,
    TIMES,
    Run,
    aliases,
    canonical,
    first_of,
    no_metric,
    parse_count,
    parse_number,
    seed_in,
)

Cells = dict[str, str]

VARIANTS = ("activation", "variant", "group")
NAMES = ("name", "run", "run_name")
SEEDS = ("pretraining_seed", "seed", "random_seed")
MODELS = ("model", "task")
SETTINGS = ("lr", "learning_rate", "batch_size", "weight_decay", "optimizer", "n_layer", "n_embd", "depth", "dataset")
UNFINISHED = ("crashed", "failed", "killed", "running", "interrupted", "preempted", "diverged")


def read_table(path: Path, metrics: Sequence[str], baseline: str | None, by: str | None) -> tuple[str, list[Run]]:
    """Returns the first of the metrics that is a column, and the runs. `by` has the columns that name a variant."""
    if path.is_dir() or path.suffix in (".log", ".out"):
        hint = "give a folder of logs for each variant, the baseline first, or one table of runs"
        raise BadInput(Problem("there is nothing to compare it with", str(path), hint=hint))
    metric_names = [name for each in metrics for name in aliases(each)]
    rows = {where: _canonical_cells(row, where, metric_names) for where, row in read_cells(path)}
    if not rows:
        raise BadInput(Problem("the table has no rows", str(path)))
    columns = list(dict.fromkeys(name for cells in rows.values() for name in cells))
    rows = {where: dict.fromkeys(columns, "") | cells for where, cells in rows.items()}
    metric = first_of(metric_names, columns)
    if not metric:
        raise no_metric(metrics[0], columns, f"{path}, whose first row must name the columns")
    naming = list(map(canonical, by.split(","))) if by else [_variant_column(list(rows.values()), baseline)]
    for name in naming:
        if name not in columns:
            hint = f"name the column of the variants with --by; {nearest(name, columns)}".rstrip("; ")
            raise BadInput(Problem(f"no column {name}", str(path), hint=hint))
    runs = [_run(where, cells, metric, naming) for where, cells in rows.items()]
    # Names that mostly repeat, such as poly_2 and poly_3, are those of variants. Others end in their run's number.
    names = {(run.model, run.variant) for run in runs}
    if naming[-1] in NAMES and 2 * len(names) > len(runs):
        for run in runs:
            if not seed_in(rows[run.source][naming[-1]]):
                run.variant = re.sub(r"[-_ ](run)?\d+$", "", run.variant)
    variants = grouped(runs, lambda run: (run.model, run.variant))
    if not by and naming[0] in NAMES and len(variants) == len(runs) > 2:  # as with the names that W&B makes up
        raise BadInput(Problem("every run has another name", str(path), hint="name the variants' column with --by"))
    for of_variant in variants.values():
        _doubt_rows(of_variant, [rows[run.source] for run in of_variant], naming)
    return metric, runs


def _doubt_rows(runs: Sequence[Run], rows: Sequence[Cells], naming: Sequence[str]) -> None:
    """Names the rows of a variant that may not be independent repetitions of one training."""
    varied = [name for name in SETTINGS if len({cells.get(name) for cells in rows}) > 1]
    for run, cells in zip(runs, rows, strict=True):
        if varied:
            run.caution = f"is of a variant with several settings (--by {','.join([*naming, *varied])} parts them)"
        elif run.fingerprint is None and rows.count(cells) > 1:
            run.caution = "is counted, but equals another row"


def _canonical_cells(row: Cells, where: str, metrics: Sequence[str]) -> Cells:
    if any(name.endswith("__min") for name in row):
        raise BadInput(Problem("this is the export of a chart of W&B", where, hint="export its runs table"))
    cells: Cells = {}
    for heading, cell in row.items():
        name = canonical(re.sub(r"^(config|summary)[./]", "", heading))
        earlier = cells.get(name, "")  # under another spelling, as when a script has renamed val/loss to val_loss
        if name in metrics and earlier and cell and earlier != cell:
            message = f"two columns mean {name}, and have {earlier} and {cell}"
            raise BadInput(Problem(message, where, hint="rename or delete one of them"))
        cells[name] = cell or earlier
    cells.pop("", None)  # pandas' index
    if cells.get("kind") == "pretrain" and {"result", "baseline_run"} <= cells.keys():  # a report's runs.csv
        cells |= {"val_loss": cells["result"], "model": re.sub(r"(-[^-]+-s\d+)?-\w+$", "", cells["baseline_run"])}
    return cells


def _variant_column(rows: Sequence[Cells], baseline: str | None) -> str:
    """The column in which the baseline stands, or else one with a usual name."""
    values = {name: {cells[name] for cells in rows} for name in rows[0]}
    varied = [name for name in values if len(values[name]) > 1]
    with_baseline = [name for name in varied if baseline in values[name]]
    return first_of([*VARIANTS, *with_baseline], with_baseline) or first_of(VARIANTS + NAMES, varied) or VARIANTS[0]


def _run(where: str, cells: Cells, metric: str, naming: Sequence[str]) -> Run:
    def cell(names: Sequence[str]) -> str:
        return cells.get(first_of(names, cells), "")

    run = Run(where, step=parse_count(cell(STEPS), where))
    run.variant = ",".join(_without_seed(cells[name]) if name in NAMES else cells[name] for name in naming)
    run.model = " ".join(cells[name] for name in MODELS if cells.get(name) and name not in naming)
    seed = cell(SEEDS).strip("-") or seed_in(cell(NAMES)) or ""
    run.seed = seed.removesuffix(".0") or None
    if run.seed or cell(NAMES):  # without either, two runs may have equal rows by chance
        run.fingerprint = hash(tuple(cells.values()))
    thousands = r"[.'\s]" if "," in cells[metric] else r"[,'\s]"  # the metric shows which sign is the decimal one
    with suppress(BadInput):  # a time such as "2h 5m" is no reason to refuse the table
        run.seconds = parse_number(re.sub(thousands, "", cell(TIMES)), where)
    value, state = parse_number(cells[metric], where), cell(("state", "status")).lower()
    run.value = math.nan if value is None else value
    run.is_finished = state == "finished"
    if state.startswith(UNFINISHED):
        run.fault = f"its state is '{state}'"
    elif value is None:
        run.fault = f"it has no {metric}"
    elif not run.variant:
        run.fault = f"it has no {naming[0]}"
    return run


def _without_seed(name: str) -> str:
    """The variant in a run's name, such as relu2-seed1."""
    return SEED_IN_NAME.sub("", name).strip("-_/ ")
