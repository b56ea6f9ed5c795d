"""`actbench try`: is an activation better?"""

from __future__ import annotations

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
from actbench.errors import RunFailed, redraws
from actbench.files import RUNS
from actbench.messages import log


def try_(
    activations: Annotated[
        list[str], typer.Argument(help="Names, as in relu2 or 'raf(degrees=[3, 2])', or your own as mine.py:MyAct.")
    ],
    quick: Annotated[bool, typer.Option("--quick", help="Stop after the first look, which gives no verdict.")] = False,
    ladder: Annotated[
        bool, typer.Option("--ladder", help="Train ever larger models, as far as --minutes or --rungs allow.")
    ] = False,
    recipe: Annotated[
        Path | None,
        typer.Option("--recipe", "-r", help="Train this recipe alone, at both scales, without a first look."),
    ] = None,
    against: Annotated[
        str, typer.Option(help="Activations to compare with, comma-separated; the first is the baseline.")
    ] = "gelu,swiglu",
    minutes: Annotated[
        float | None, typer.Option(min=0, help="Train as many steps, or rungs of a ladder, as fit into this time.")
    ] = None,
    steps: Annotated[int | None, typer.Option(min=1, help="Training steps per model, instead of --minutes.")] = None,
    seeds: Annotated[int, typer.Option(min=2, help="Pairs of runs. With fewer than six nothing can be concluded.")] = 6,
    sizes: Annotated[int, typer.Option(min=1, max=4, help="Number of model sizes, doubling in width.")] = 1,
    thorough: Annotated[
        bool,
        typer.Option(
            "--thorough", help="Repeat the long runs at tuned rates, longer, wider and with the other optimiser."
        ),
    ] = False,
    rungs: Annotated[
        int | None, typer.Option(min=1, help="How many of the ladder's five sizes. Default without --minutes: 2.")
    ] = None,
    block: Annotated[
        bool, typer.Option("--block", help="Your class is a whole feed-forward block, with its own matrices.")
    ] = False,
    margin: MarginOption = None,
    optimizer: Annotated[
        str | None, typer.Option(help="muon (default) or adamw: the same decoder, each at its own learning rate.")
    ] = None,
    changes: SetOption = None,
    jobs: Annotated[
        int | None,
        typer.Option(min=1, help="Runs in parallel. Default: as many as the cores or GPUs and their memory allow."),
    ] = None,
    launcher: LauncherOption = "local",
    launcher_set: LauncherSetOption = None,
    markdown: Annotated[bool, typer.Option("--markdown", help="Print a table for a pull request.")] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Train activations in pairs, briefly and then for long, and say which is better.

    By default, a tiny decoder gives a first look, and then a verdict from long runs. --quick stops after the first
    look. --ladder repeats the long runs in larger models. --recipe trains a model of your choice instead.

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
            on_progress=live_table.update if redraws() else None,
        )
    for label, text in summary.namesakes.items():
        log.info(f"{label} is {text}")
    if as_json:
        print_json(summary.facts())
    else:
        print(summary.to_markdown() if markdown else summary.to_text(terminal_width()))
    if summary.failed:
        raise RunFailed("\n".join(f"{name}: {reason}" for name, reason in summary.failed.items()))
