"""What `actbench try` prints: its plan, the results so far, and at the end its tables and its advice."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from rich.console import Console
from rich.live import Live
from rich.text import Text

from actbench.analysis.cohorts import grouped
from actbench.analysis.statistics import ENOUGH_PAIRS
from actbench.cli.output import terminal_width
from actbench.errors import Say, plain, say
from actbench.report.numbers import count, join, plural
from actbench.report.tables.table import Table, markdown
from actbench.report.trial.advice import Commands, Conclusion, conclusion, next_step
from actbench.report.trial.figure import plot_thorough
from actbench.report.trial.result import Result
from actbench.report.trial.table import tables, thorough_table
from actbench.study import Graph, Outcome
from actbench.study.trial.plan import passes_over_text
from actbench.study.trial.request import Trial
from actbench.study.trial.results import trial_results


def announce(trial: Trial, graph: Graph) -> None:
    """Says what will be trained."""
    names = join(trial.specs)
    say(f"training {len(graph.nodes)} models: {names}, as written and at GELU's scale, with {trial.seeds} seeds each")
    passes = passes_over_text(graph)
    for recipe in trial.recipes:
        tokens = f", {count(recipe.total_steps * recipe.tokens_per_step)} tokens" if recipe.total_steps else ""
        say(f"{recipe.name}: {plural(recipe.model.n_layers, 'layer')} of width {recipe.model.d_model}{tokens}")
        if passes[recipe.name] > 1:
            hint = "--set 'corpus={source: files, files: [texts/*.txt]}' trains on more"
            say(f"warning: {recipe.name} makes {passes[recipe.name]:.2f} passes over its text ({hint})")


@contextmanager
def live_table(trial: Trial, graph: Graph) -> Iterator[Say]:
    """Shows a progress line above the results so far. Yields a callback that updates them at each message."""
    began = time.monotonic()
    done = n_compared = 0
    results = failure = ""

    def update(message: str) -> None:
        nonlocal graph, done, n_compared, results, failure
        graph = graph.extended()
        finished = {run.id for run in graph.finished()}
        done = len(finished)
        failure = message if "failed: " in message else ""
        if len(finished - graph.tuning_ids) > n_compared:  # a run that tunes a rate changes no row
            n_compared = len(finished - graph.tuning_ids)
            summaries = _tables(trial, graph.study.baseline, trial_results(trial, graph))
            results = "\n".join(table.to_text(terminal_width()) for table in summaries)

    def screen() -> Text:
        minutes, seconds = divmod(int(time.monotonic() - began), 60)
        head = f"{done} of {len(graph.nodes)} runs finished after {minutes}:{seconds:02}"
        return Text(plain(f"{head}; Ctrl-C stops, the same command resumes\n\n{results}{failure}"))

    with Live(get_renderable=screen, console=Console(stderr=True), transient=True, refresh_per_second=1):
        yield update


@dataclass(frozen=True)
class Summary:
    """The end of a trial. `site` has the options that were given for this machine or cluster."""

    trial: Trial
    baseline: str
    results: list[Result]
    outcome: Outcome
    site: str

    def facts(self) -> dict[str, object]:
        """JSON data. Rows are sorted by model, then by activation with the baseline first."""
        results = sorted(self.results, key=lambda result: (result.model, not result.is_baseline, result.label))
        facts: dict[str, object] = {
            "results": [result.facts() for result in results],
            "command": self.trial.command,
            "advice": self._advice(),
        }
        if self.trial.thorough:
            facts["trends"] = {label: each.trend for label, each in self._conclusions.items()}
        return facts | self.outcome.facts()

    def to_markdown(self) -> str:
        """The tables, the conclusions of a thorough trial, and the command."""
        for_others = replace(self, site="")
        conclusions = [f"{markdown(each.sentence)}\n" for each in for_others._conclusions.values()]
        return "\n".join([*(table.to_markdown() for table in self._tables()), *conclusions, f"`{self.trial.command}`"])

    def to_text(self, figure: Path | None) -> str:
        """The last screen, which ends with the advice."""
        lines = [table.to_text(terminal_width()) for table in self._tables()]
        lines.append(f"To repeat it: {self.trial.command}")
        if self.site:
            lines.append(f"To run it as it ran here, append: {self.site}")
        lines.append(f"Report: {self.outcome.report}")
        if figure is not None:
            lines.append(f"Figure: {figure}")
        return "\n".join([*lines, "", *map(plain, self._advice())])

    def draw(self, folder: Path) -> Path | None:
        """Draws the figure of a thorough trial into the folder, and returns its path; None if there is none."""
        compared = [result for result in self.results if not result.is_baseline]
        if not self.trial.thorough or not compared:
            return None
        plot_thorough(compared, self.baseline, self.trial.margin, folder / "thorough.svg")
        return folder / "thorough.svg"

    def _tables(self) -> list[Table]:
        return _tables(self.trial, self.baseline, self.results, list(self.outcome.failed))

    @cached_property
    def _asked_about(self) -> list[list[Result]]:
        """The results in each setting of every activation that the user asked about."""
        asked = [result for result in self.results if result.text in self.trial.activations and not result.is_baseline]
        return list(grouped(asked, lambda result: result.text).values())

    @cached_property
    def _conclusions(self) -> dict[str, Conclusion]:
        if not self.trial.thorough:
            return {}
        n_settings = len(self.trial.settings)
        conclusions = {}
        for results in self._asked_about:
            conclusions[results[0].label] = conclusion(results, self.baseline, n_settings, self._commands(results[0]))
        return conclusions

    def _advice(self) -> list[str]:
        if self.trial.thorough:
            return [each.sentence for each in self._conclusions.values()]
        sentences = []
        for *_, widest in self._asked_about:
            where = f"In {widest.model}, " if self.trial.sizes > 1 else ""
            sentences.append(where + next_step(widest, self.baseline, self._commands(widest)))
        return sentences

    def _commands(self, result: Result) -> Commands:
        trial = self.trial
        # Seeds that have led to a verdict are not tested again: their luck would count twice.
        kept = [change for change in trial.changes if change.partition("=")[0].strip() != "seed"]
        changes = (*kept, f"seed={trial.recipes[0].seed + trial.seeds}")
        anew = replace(trial, against=trial.against[:1], changes=changes)
        return Commands(
            complete=self._command(replace(trial, seeds=max(ENOUGH_PAIRS, trial.seeds))),
            thorough=self._command(replace(anew, activations=(result.text,), sizes=1, thorough=True)),
            with_new_seeds=lambda seeds: self._command(replace(anew, seeds=seeds)),
        )

    def _command(self, trial: Trial) -> str:
        return f"{trial.command} {self.site}".strip()


def _tables(trial: Trial, baseline: str, results: list[Result], failed: Sequence[str] = ()) -> list[Table]:
    if trial.thorough and results:
        return [thorough_table(results, baseline, trial.margin, failed)]
    return tables(results, baseline, trial.margin, failed)
