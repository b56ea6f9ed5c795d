"""`actbench verdict`: is the difference between runs of another trainer real?"""

from pathlib import Path
from typing import Annotated, Literal

import typer

from actbench.cli.options import JsonOption, MarginOption
from actbench.cli.output import print_json, terminal_width
from actbench.messages import log


def verdict(
    paths: Annotated[
        list[Path],
        typer.Argument(
            help="A folder of logs for each variant; or one folder with files named like base_seed0.log; "
            "or a table of runs."
        ),
    ],
    baseline: Annotated[
        str | None,
        typer.Option(help="The baseline variant. Default: the first path, or gelu for a single table or folder."),
    ] = None,
    metric: Annotated[
        str | None, typer.Option(help="The metric's name in the logs. Default: validation loss, or else bits per byte.")
    ] = None,
    better: Annotated[
        Literal["lower", "higher"] | None,
        typer.Option(help="Which values are better. Default: inferred from the metric's name."),
    ] = None,
    by: Annotated[
        str | None, typer.Option(metavar="COLUMNS", help="The table's columns that name a variant, comma-separated.")
    ] = None,
    margin: MarginOption = None,
    output: Annotated[
        Path | None, typer.Option("-o", "--output", help="Plot the differences in an .svg, .png or .pdf file.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Read the logs of your own trainer, and say which variant is better.

    It reads text logs, the logs of Hugging Face's Trainer, Lightning and TensorBoard, and tables such as W&B exports.

    Example: actbench verdict logs/relu2 logs/mine
    """
    from actbench.analysis.verdicts import MARGIN
    from actbench.verdict.summary import summarise

    summary = summarise(paths, baseline=baseline, metric=metric, better=better, by=by, margin=margin or MARGIN)
    if output is not None:
        from actbench.report.figures.differences import plot_differences

        plot_differences(summary.comparisons, output)
        log.info(f"wrote {output}")
    if as_json:
        print_json(summary.facts())
    else:
        print(summary.to_text(terminal_width()))
