"""`actbench try`: is an activation better?"""

from __future__ import annotations

import shlex
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from actbench.cli.options import (
    RUNS,
    JsonOption,
    LauncherOption,
    LauncherSetOption,
    MarginOption,
    RunsOption,
    SetOption,
    launcher_options,
)
from actbench.cli.output import print_json
from actbench.errors import RunFailed, redraws, say
from actbench.report.numbers import duration, plural

MINUTES = 10.0


def try_(
    activations: Annotated[
        list[str], typer.Argument(help="Names, as in relu2 or 'raf(degrees=[3, 2])', or your own as mine.py:MyAct.")
    ],
    against: Annotated[
        str, typer.Option(help="Activations to compare with, comma-separated; the first is the baseline.")
    ] = "gelu,swiglu",
    minutes: Annotated[
        float | None, typer.Option(min=0, help="Total time budget. Default: 10; with --recipe, its budget.")
    ] = None,
    steps: Annotated[int | None, typer.Option(min=1, help="Training steps per model, instead of --minutes.")] = None,
    seeds: Annotated[int, typer.Option(min=2, help="Pairs of runs. With fewer than six nothing can be concluded.")] = 6,
    sizes: Annotated[int, typer.Option(min=1, max=4, help="Number of model sizes, doubling in width.")] = 1,
    thorough: Annotated[
        bool, typer.Option("--thorough", help="Tune each rate; also train longer, wider and with Muon. Takes hours.")
    ] = False,
    block: Annotated[
        bool, typer.Option("--block", help="Your class is a whole feed-forward block, with its own matrices.")
    ] = False,
    margin: MarginOption = 0.01,
    recipe: Annotated[
        Path | None,
        typer.Option("--recipe", "-r", help="Default: femto/gpt; with --steps but not --thorough, nano/gpt."),
    ] = None,
    changes: SetOption = None,
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Runs in parallel. Default: one per GPU in use, or per core up to four.")
    ] = None,
    launcher: LauncherOption = "local",
    launcher_set: LauncherSetOption = None,
    markdown: Annotated[bool, typer.Option("--markdown", help="Print a table for a pull request.")] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Train activations in pairs, as written and at GELU's scale, and say which is better.

    Example: actbench try mine.py:SoftCube --minutes 10
    """
    from actbench.cli.try_output import Summary, announce, live_table
    from actbench.study import open_study, run_study
    from actbench.study.launchers import open_launcher
    from actbench.study.launchers.local import default_jobs
    from actbench.study.trial.plan import plan_trial, seconds_left
    from actbench.study.trial.request import RECIPE, RECIPE_WITH_STEPS, Trial, split_activations
    from actbench.study.trial.results import trial_results

    site = _site_options(launcher, launcher_set or [], jobs, runs)
    trial = Trial(
        activations=tuple(activations),
        against=split_activations(against),
        recipe=recipe or RECIPE,
        changes=tuple(changes or ()),
        minutes=minutes,
        steps=steps,
        seeds=seeds,
        sizes=sizes,
        thorough=thorough,
        margin=margin,
        block=block,
    )
    if recipe is None and not thorough:
        if steps is not None or trial.sets("budget"):
            trial = replace(trial, recipe=RECIPE_WITH_STEPS)
        elif minutes is None:
            trial = replace(trial, minutes=MINUTES)
    if launcher == "local":
        given = launcher_options(launcher_set, jobs).get("jobs", "")
        jobs = int(given) if given.isdecimal() else default_jobs(trial.recipes)
    options = launcher_options(launcher_set, jobs)
    if launcher == "local":
        options = {"quiet": "true", **options}  # the steps of thirty runs would bury the table
    make_launcher = partial(open_launcher, launcher, options=options)
    trial, file = plan_trial(trial, runs, make_launcher, jobs or 1, say)
    graph = open_study(file, runs, say)
    if thorough:
        seconds = seconds_left(trial, graph, make_launcher, jobs or 1, say)
        at_once = f"{plural(jobs or 1, 'run')} at a time"
        say(f"this takes about {duration(seconds)} with {at_once}, and more if a grid of rates must be extended")
    announce(trial, graph)
    with live_table(trial, graph) if redraws() else nullcontext(say) as notify:
        outcome = run_study(graph, make_launcher(runs, graph.folder), notify, retry=True)
    summary = Summary(trial, graph.study.baseline, trial_results(trial, graph), outcome, site)
    for label, text in {result.label: result.text for result in summary.results if " #" in result.label}.items():
        say(f"{label} is {text}")  # files may define activations of the same name
    figure = summary.draw(graph.folder)
    if as_json:
        print_json(summary.facts())
    else:
        print(summary.to_markdown() if markdown else summary.to_text(figure))
    if outcome.failed:
        raise RunFailed("\n".join(f"{name}: {reason}" for name, reason in outcome.failed.items()))


def _site_options(launcher: str, launcher_set: list[str], jobs: int | None, runs: Path) -> str:
    """The options that were given for this machine or cluster. They are kept out of the command that others repeat."""
    words = [] if launcher == "local" else ["--launcher", launcher]
    words += [word for option in launcher_set for word in ("--launcher-set", option)]
    words += [] if jobs is None else ["--jobs", str(jobs)]
    return shlex.join(words if runs == RUNS else [*words, "--runs", str(runs)])
