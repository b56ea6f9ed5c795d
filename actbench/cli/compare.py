"""`actbench compare`: speed-ups and loss differences relative to a baseline."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from actbench.cli.options import (
    RUNS,
    AllRunsArgument,
    FigureOption,
    JsonOption,
    LookInOption,
    runs_to_compare,
)
from actbench.cli.output import TableOption, print_tables, write_table


def compare(
    run: AllRunsArgument = None,
    baseline: Annotated[str, typer.Option(help="The activation to compare the others with.")] = "gelu",
    curve: Annotated[
        Literal["validation", "train"], typer.Option(help="The loss to use; the training loss is smoothed.")
    ] = "validation",
    output: FigureOption = Path("speedups.svg"),
    table: TableOption = None,
    runs: LookInOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Speed-ups over a baseline: the loss at equal tokens, seconds and FLOPs, and the cost of reaching its loss.

    Runs of one recipe are paired by seed, with intervals over seeds. For the differences between two runs' recipes and
    results, see actbench runs compare; for tests of final results, actbench runs test.

    Example: actbench compare runs/gpt-nano-* --baseline gelu -o speedups.svg
    """
    from actbench.analysis.speedups import speedups
    from actbench.report.figures.results import plot_speedups
    from actbench.report.tables.costs import speedup_table

    named = runs_to_compare(run, runs)
    results = speedups(named, baseline, curve)
    plot_speedups(results, output, curve)
    results_table = speedup_table(results, curve, named)
    write_table(results_table, table)
    print_tables([results_table], [output], as_json)
