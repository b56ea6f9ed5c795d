"""`actbench try`: is an activation better?"""

from pathlib import Path
from typing import Annotated

import typer

from actbench.cli.options import (
    JsonOption,
    LauncherOption,
    LauncherSetOption,
    MarginOption,
    RunsOption,
    SetOption,
    launcher_options,
)
from actbench.cli.output import print_json, terminal_width
from actbench.errors import RunFailed, stderr_can_redraw
from actbench.files import RUNS


def try_(
    activations: Annotated[
        list[str],
        typer.Argument(
            help="Activations to evaluate, such as relu2, 'raf(degrees=[3, 2])', or your own as mine.py:MyAct."
        ),
    ],
    quick: Annotated[bool, typer.Option("--quick", help="Stop after the short runs, which give no verdict.")] = False,
    ladder: Annotated[
        bool,
        typer.Option(
            "--ladder", help="Repeat the comparison in increasingly large models, up to --rungs or --minutes."
        ),
    ] = False,
    recipe: Annotated[
        Path | None,
        typer.Option(
            "--recipe",
            "-r",
            help="Train this recipe, unscaled and scale-matched, instead of the default short and long runs.",
        ),
    ] = None,
    against: Annotated[
        str, typer.Option(help="Activations to compare with, comma-separated; the first is the baseline.")
    ] = "gelu,swiglu",
    minutes: Annotated[
        float | None,
        typer.Option(min=0, help="Total time budget. Sets the number of steps or, with --ladder, of model sizes."),
    ] = None,
    steps: Annotated[int | None, typer.Option(min=1, help="Training steps per model, instead of --minutes.")] = None,
    seeds: Annotated[int, typer.Option(min=2, help="Seeds per activation.")] = 6,
    sizes: Annotated[int, typer.Option(min=1, max=4, help="Number of model sizes, doubling in width.")] = 1,
    thorough: Annotated[
        bool,
        typer.Option(
            "--thorough",
            help="Tune each activation's learning rate, and repeat the long runs with four times the tokens, "
            "twice the width, and the other optimiser.",
        ),
    ] = False,
    rungs: Annotated[
        int | None,
        typer.Option(min=1, help="Number of model sizes for --ladder, up to 5. Default without --minutes: 2."),
    ] = None,
    block: Annotated[
        bool, typer.Option("--block", help="Your class is a whole feed-forward block, with its own linear layers.")
    ] = False,
    margin: MarginOption = None,
    optimizer: Annotated[
        str | None,
        typer.Option(help="The optimiser, such as adamw. Default: muon. Each trains the GPT at its own learning rate."),
    ] = None,
    changes: SetOption = None,
    jobs: Annotated[
        int | None,
        typer.Option(
            min=1, help="Number of parallel runs. Default: as many as the cores or GPUs and their memory allow."
        ),
    ] = None,
    launcher: LauncherOption = "local",
    launcher_set: LauncherSetOption = None,
    markdown: Annotated[bool, typer.Option("--markdown", help="Print the results as Markdown.")] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Compare activations with a baseline in runs that are paired by seed, and say which is better.

    By default, it trains a tiny GPT: short runs for an early result, then long runs for the verdict. If an activation
    is better or worse, it is also trained scale-matched (input and output rescaled to match GELU), to separate the
    effect of its shape from that of its scale.

    --quick stops after the short runs. --ladder repeats the long runs in larger models. --recipe trains a model of your
    choice instead.

    Example: actbench try mine.py:SoftCube
    """
    from actbench.cli.live_table import LiveTable
    from actbench.trial.run import try_activations

    with LiveTable() as live_table:
        summary = try_activations(
            activations,
            against=against,
            minutes=minutes,
            steps=steps,
            seeds=seeds,
            sizes=sizes,
            quick=quick,
            thorough=thorough,
            ladder=ladder,
            rungs=rungs,
            block=block,
            margin=margin,
            optimizer=optimizer,
            recipe=recipe,
            changes=changes or (),
            jobs=jobs,
            launcher=launcher,
            launcher_options=launcher_options(launcher_set, jobs=None),
            folder=runs,
            on_progress=live_table.update if stderr_can_redraw() else None,
        )
    if as_json:
        print_json(summary.facts())
    else:
        print(summary.to_markdown() if markdown else summary.to_text(terminal_width()))
    if summary.failed:
        raise RunFailed("\n".join(f"{name}: {reason}" for name, reason in summary.failed.items()))
