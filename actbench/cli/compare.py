"""`actbench compare`: loss curves, and what their differences are worth in training tokens."""

from dataclasses import replace
from pathlib import Path
from typing import Annotated, Literal

import typer

from actbench.cli.options import (
    AllRunsArgument,
    BaselineOption,
    FigureOption,
    JsonOption,
    RunsDirOption,
    results_of_runs,
    runs_to_compare,
)
from actbench.cli.output import TableOption, print_tables, write_table
from actbench.errors import BadInput, Problem
from actbench.files import RUNS

NO_EQUIVALENT = "The equivalent in training tokens needs a verdict, and the baseline's runs on a smaller budget too."


def compare(
    run: AllRunsArgument = None,
    baseline: BaselineOption = None,
    curve: Annotated[
        Literal["validation", "train"], typer.Option(help="The loss to draw; the training loss is smoothed.")
    ] = "validation",
    output: FigureOption = Path("speedups.svg"),
    table: TableOption = None,
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Draw each activation's loss against tokens and FLOPs, and say what its gain is worth in training tokens.

    Runs of one recipe are paired by seed. The equivalent in tokens needs the baseline's runs on a smaller budget too,
    which a study trains with exchange_rate: true. To test scores as well, see actbench runs test.

    Example: actbench compare runs/gpt-nano-* --baseline gelu -o speedups.svg
    """
    from actbench.report.figures.losses import plot_against_cost
    from actbench.report.tables.comparisons import main_table
    from actbench.report.tokens import worth_sentences

    pretrained = [each for each in runs_to_compare(run, runs) if each.measure == "pretrain"]
    if not any(each.is_finished for each in pretrained):
        raise BadInput(Problem("no finished pre-training run among these", hint="see actbench runs list"))
    results = results_of_runs(pretrained, baseline)
    if not any(each.pairs for each in results.pretraining):
        hint = "name runs that differ in the activation alone"
        raise BadInput(Problem(f"no runs to compare with {results.baseline}", hint=hint))
    plot_against_cost(results, output, curve)
    losses = main_table(results)
    losses = replace(losses, notes=(*losses.notes, *(worth_sentences(results) or [NO_EQUIVALENT])))
    write_table(losses, table)
    print_tables([losses], [output], as_json)
