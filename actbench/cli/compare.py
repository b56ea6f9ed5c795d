"""`actbench compare`: speed-ups and loss differences relative to a baseline."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from actbench.cli.options import (
    AllRunsArgument,
    BaselineOption,
    FigureOption,
    JsonOption,
    RunsDirOption,
    runs_to_compare,
    with_tuned_lr,
)
from actbench.cli.output import TableOption, print_tables, write_table
from actbench.files import RUNS


def compare(
    run: AllRunsArgument = None,
    baseline: BaselineOption = None,
    curve: Annotated[
        Literal["validation", "train"], typer.Option(help="The loss to use; the training loss is smoothed.")
    ] = "validation",
    output: FigureOption = Path("speedups.svg"),
    table: TableOption = None,
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Measure how much sooner each run reaches the baseline's final loss, as the PolyCom paper does.

    Runs of one recipe are paired by seed. To test final losses and scores, see actbench runs test. For two single runs
    side by side, see actbench runs compare.

    Example: actbench compare runs/gpt-nano-* --baseline gelu -o speedups.svg
    """
    from actbench.analysis.baselines import default_baseline
    from actbench.analysis.speedups import speedups
    from actbench.report.figures.results import plot_speedups
    from actbench.report.tables.costs import speedup_table

    selected, tuned_keys, tuning_runs = with_tuned_lr(runs_to_compare(run, runs))
    results = speedups(selected, baseline or default_baseline(selected), curve, tuned_keys, tuning_runs)
    plot_speedups(results, output, curve)
    results_table = speedup_table(results, curve, selected)
    write_table(results_table, table)
    print_tables([results_table], [output], as_json)
