"""`actbench try`: is an activation better?"""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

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
from actbench.cli.output import print_json, terminal_width
from actbench.errors import RunFailed, Say, plain, redraws, say
from actbench.report.numbers import count, duration, join, plural

if TYPE_CHECKING:
    from actbench.report.table import Table
    from actbench.report.trial_result import Result
    from actbench.study import Graph
    from actbench.study.trial import Trial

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
    margin: MarginOption = 0.01,
    recipe: Annotated[
        Path | None,
        typer.Option("--recipe", "-r", help="The model to train. Default: femto/gpt; with --steps alone, nano/gpt."),
    ] = None,
    changes: SetOption = None,
    jobs: Annotated[
        int | None, typer.Option(min=1, help="Runs in parallel. Default: one per GPU, or per core up to four.")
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
    from actbench.report.table import markdown as escape
    from actbench.study import open_study, run_study
    from actbench.study.launchers import open_launcher
    from actbench.study.launchers.local import default_jobs
    from actbench.study.trial import RECIPE, RECIPE_WITH_STEPS, Trial, split_activations
    from actbench.study.trial_plan import plan_trial, seconds_left
    from actbench.study.trial_results import trial_results

    site = _site_options(launcher, launcher_set or [], jobs, runs)
    if launcher == "local":
        given = launcher_options(launcher_set, jobs).get("jobs", "")
        jobs = int(given) if given.isdecimal() else default_jobs()
    make_launcher = partial(open_launcher, launcher, options=launcher_options(launcher_set, jobs))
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
    )
    if recipe is None and not thorough:
        if steps is not None or trial.sets("budget"):
            trial = replace(trial, recipe=RECIPE_WITH_STEPS)
        elif minutes is None:
            trial = replace(trial, minutes=MINUTES)
    trial, file = plan_trial(trial, runs, make_launcher, jobs or 1, say)
    graph = open_study(file, runs, say)
    if thorough:
        seconds = seconds_left(trial, graph, make_launcher, jobs or 1, say)
        at_once = f"{plural(jobs or 1, 'run')} at a time"
        say(f"this takes about {duration(seconds)} with {at_once}, and more if a grid of rates must be extended")
    _announce(trial, graph)
    with _live_table(trial, graph) if redraws() else nullcontext(say) as notify:
        outcome = run_study(graph, make_launcher(runs, graph.folder), notify, retry=True)
    results = trial_results(trial, graph)
    for label, text in {result.label: result.text for result in results if " #" in result.label}.items():
        say(f"{label} is {text}")  # files may define activations of the same name
    summaries = _tables(trial, graph, results, list(outcome.failed))
    sentences, trends = _advice(trial, graph.study.baseline, results, site)
    if as_json:
        rows = [result.facts() for result in results]
        print_json({"results": rows, "command": trial.command, "advice": sentences, **trends, **outcome.facts()})
    elif markdown:
        conclusions = [f"{escape(sentence)}\n" for sentence in sentences if thorough]
        print(*(table.to_markdown() for table in summaries), *conclusions, f"`{trial.command}`", sep="\n")
    else:
        print(*(table.to_text(terminal_width()) for table in summaries), sep="\n")
        here = f"\nTo run it as it ran here, append: {site}" if site else ""
        print(f"To repeat it, or to add seeds: {trial.command}{here}\nReport: {outcome.report}")
        if thorough and (figure := graph.folder / "figures" / "overview.svg").exists():
            print(f"Figure: {figure}")
        print("", *map(plain, sentences), sep="\n")
    if outcome.failed:
        raise RunFailed("\n".join(f"{name}: {reason}" for name, reason in outcome.failed.items()))


def _announce(trial: Trial, graph: Graph) -> None:
    """Says what will be trained."""
    from actbench.study.trial_plan import passes_over_text

    names = join(trial.specs)
    say(f"training {len(graph.nodes)} models: {names}, as written and at GELU's scale, with {trial.seeds} seeds each")
    passes = passes_over_text(graph)
    for recipe in trial.recipes:
        tokens = f", {count(recipe.total_steps * recipe.tokens_per_step)} tokens" if recipe.total_steps else ""
        say(f"{recipe.name}: {recipe.model.n_layers} layers of width {recipe.model.d_model}{tokens}")
        if passes[recipe.name] > 1:
            hint = "--set 'corpus={source: files, files: [texts/*.txt]}' trains on more"
            say(f"warning: {recipe.name} makes {passes[recipe.name]:.2f} passes over its text ({hint})")


def _tables(trial: Trial, graph: Graph, results: list[Result], failed: Sequence[str] = ()) -> list[Table]:
    from actbench.report.trial_table import tables, thorough_table

    if trial.thorough and results:
        return [thorough_table(results, graph.study.baseline, trial.margin, failed)]
    return tables(results, graph.study.baseline, trial.margin, failed)


def _advice(trial: Trial, baseline: str, results: list[Result], site: str) -> tuple[list[str], dict[str, Any]]:
    """A sentence or two on each activation that the user asked about and, of a thorough trial, its trend."""
    from actbench.analysis.cohorts import grouped
    from actbench.report.trial_advice import conclusion, next_step

    asked = [result for result in results if result.text in trial.activations and not result.is_baseline]
    by_activation = grouped(asked, lambda result: result.text).values()
    if trial.thorough:
        concluded = {each[0].label: conclusion(each, baseline, len(trial.settings)) for each in by_activation}
        trends = {label: each.trend for label, each in concluded.items()}
        return [each.sentence for each in concluded.values()], {"trends": trends}

    def command(**changes: Any) -> str:
        return f"{replace(trial, **changes).command} {site}".strip()

    sentences = []
    for *_, widest in by_activation:
        thorough = command(activations=(widest.text,), against=trial.against[:1], sizes=1, thorough=True)
        sentences.append(next_step(widest, baseline, thorough, lambda seeds: command(seeds=seeds)))
    return sentences, {}


def _site_options(launcher: str, launcher_set: list[str], jobs: int | None, runs: Path) -> str:
    """The options that were given for this machine or cluster. They are kept out of the command that others repeat."""
    words = [] if launcher == "local" else ["--launcher", launcher]
    words += [word for option in launcher_set for word in ("--launcher-set", option)]
    words += [] if jobs is None else ["--jobs", str(jobs)]
    return shlex.join(words if runs == RUNS else [*words, "--runs", str(runs)])


@contextmanager
def _live_table(trial: Trial, graph: Graph) -> Iterator[Say]:
    """Shows a progress line above the results so far. Yields a callback that updates them at each message."""
    from rich.console import Console
    from rich.live import Live
    from rich.text import Text

    from actbench.study.trial_results import trial_results

    began, done, text = time.monotonic(), 0, ""

    def update(message: str) -> None:
        nonlocal done, text, graph
        graph = graph.extended()
        summaries = _tables(trial, graph, trial_results(trial, graph))
        done, text = len(graph.finished()), "\n".join(table.to_text(terminal_width()) for table in summaries)
        if "failed: " in message:
            text += f"\n{message}"

    def screen() -> Text:
        minutes, seconds = divmod(int(time.monotonic() - began), 60)
        head = f"{done} of {len(graph.nodes)} runs finished after {minutes}:{seconds:02}"
        return Text(plain(f"{head}; Ctrl-C stops, the same command resumes\n\n{text}"))

    with Live(get_renderable=screen, console=Console(stderr=True), transient=True, refresh_per_second=1):
        yield update
