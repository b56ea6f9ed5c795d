"""What a trial ends with: its results, its tables and its advice, for a terminal, a notebook or a script."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from html import escape
from pathlib import Path

import pandas as pd

from actbench.errors import plain
from actbench.report.tables.table import Table, markdown
from actbench.study.run import Outcome
from actbench.trial.request import Trial
from actbench.trial.results.advice import Conclusion
from actbench.trial.results.conclusions import conclusions, worth_sentences
from actbench.trial.results.figure import plot_ladder, plot_thorough
from actbench.trial.results.result import Result, ResultFacts
from actbench.trial.results.table import tables, thorough_table
from actbench.trial.settings import DECODERS


@dataclass(frozen=True)
class TrialSummary:
    """What `try_activations` returns. A notebook shows it as tables, and `print` gives the command's last screen.

    `results` has a row for each model and activation. `site` has the options that were given for this machine.
    """

    trial: Trial
    baseline: str
    results: list[Result]
    outcome: Outcome
    site: str = ""
    figure: Path | None = None  # of a thorough trial or a ladder
    next_rung: str = ""  # what a ladder needs to go on

    @property
    def advice(self) -> list[str]:
        """For each activation that was asked about, what the runs show and what to do next."""
        return [each.sentence for each in self._conclusions.values()]

    @property
    def worth(self) -> list[str]:
        """For each activation that was asked about, what its difference is worth in tokens, if that was measured."""
        return worth_sentences(self.trial, self.results)

    @property
    def report(self) -> Path | None:
        """The report's page; None if no run is finished."""
        return self.outcome.report

    @property
    def failed(self) -> dict[str, str]:
        """Why each failed run has failed, by its name."""
        return self.outcome.failed

    @property
    def namesakes(self) -> dict[str, str]:
        """The file of each label that ends in a hash, because two files define activations of one name."""
        return {result.label: result.text for result in self.results if result.variant.has_namesake}

    def facts(self) -> dict[str, object]:
        """The JSON data of `actbench try --json`."""
        facts: dict[str, object] = {"results": self._rows(), "command": self.trial.command, "advice": self.advice}
        if self.trial.has_trend:
            asked = [result for result in self.results if result.text in self._conclusions]
            facts["trends"] = {result.label: self._conclusions[result.text].trend for result in asked}
        if self.trial.ladder:
            facts["figure"] = self.figure and str(self.figure)
        return facts | self.outcome.facts()

    def to_frame(self) -> pd.DataFrame:
        """The rows of `facts` as a table of unrounded numbers. Nested keys are dotted, as in "matched.difference"."""
        return pd.json_normalize(self._rows())

    def to_markdown(self) -> str:
        """The tables, what a difference is worth or whether it holds, and the command."""
        for_others = replace(self, site="")
        sentences = for_others.advice if self.trial.has_trend else self.worth
        paragraphs = [f"{markdown(sentence)}\n" for sentence in sentences]
        return "\n".join([*(table.to_markdown() for table in self._tables()), *paragraphs, f"`{self.trial.command}`"])

    def to_text(self, width: int = 120) -> str:
        """The last screen, which ends with the advice."""
        lines = [table.to_text(width) for table in self._tables()]
        lines.append(f"To repeat it: {self.trial.command}")
        if self.trial.recipe == DECODERS["muon"] and not self.trial.thorough and not self.trial.sets("optimizer"):
            with_adamw = replace(self.trial, recipe=DECODERS["adamw"])
            lines.append(f"This is with Muon. With AdamW the answer can differ: {with_adamw.command}")
        if self.site:
            lines.append(f"To run it as it ran here, append: {self.site}")
        lines.append(f"Report: {self.report}")
        if self.figure is not None:
            lines.append(f"Figure: {self.figure}")
        if self.next_rung:
            lines.append(self.next_rung)
        return "\n".join([*lines, "", *map(plain, [*self.worth, *self.advice])])

    def __repr__(self) -> str:
        return self.to_text()

    def _repr_html_(self) -> str:
        """Jupyter shows this."""
        paragraphs = [f"<p>{escape(sentence)}</p>" for sentence in (*self.worth, *self.advice)]
        return "\n".join([*(table.to_html() for table in self._tables()), *paragraphs])

    def with_figure(self, folder: Path) -> TrialSummary:
        """Draws the differences over the settings into the folder, and returns the summary with the figure's path."""
        compared = [result for result in self.results if not result.is_baseline]
        if not self.trial.has_trend or not compared:
            return self
        plot, name = (plot_ladder, "ladder.svg") if self.trial.ladder else (plot_thorough, "thorough.svg")
        plot(compared, self.baseline, self.trial.margin, folder / name)
        return replace(self, figure=folder / name)

    def _rows(self) -> list[ResultFacts]:
        """Sorted by model, then by activation with the baseline first."""
        results = sorted(self.results, key=lambda result: (result.model, not result.is_baseline, result.label))
        return [result.facts() for result in results]

    def _tables(self) -> list[Table]:
        return tables_of(self.trial, self.baseline, self.results, list(self.failed))

    @cached_property
    def _conclusions(self) -> dict[str, Conclusion]:
        return conclusions(self.trial, self.baseline, self.results, self.site)


def tables_of(trial: Trial, baseline: str, results: list[Result], failed: Sequence[str] = ()) -> list[Table]:
    """The tables of these results, which need not be complete."""
    if trial.thorough and results:
        return [thorough_table(results, baseline, trial.margin, failed)]
    return tables(results, baseline, trial.margin, failed)
