"""A trial's output for a terminal, a notebook or a script: its study's tables, and a sentence on each activation."""

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pandas as pd

from actbench.activations.arguments import with_required_layer_index
from actbench.activations.base import UNSCALED
from actbench.activations.options import example
from actbench.activations.registry import get
from actbench.activations.swapping.scratch import training_lines
from actbench.activations.swapping.slots import PROBE_WIDTH
from actbench.analysis.cohorts import grouped
from actbench.analysis.rows import runs_of
from actbench.analysis.sizes import size_trends
from actbench.analysis.trials import is_gain
from actbench.config import ActivationSpec
from actbench.errors import strip_control_chars
from actbench.report.ending import ending
from actbench.report.numbers import join
from actbench.report.sizes import scaling_table
from actbench.report.tables.layout import wrapped
from actbench.report.tables.table import Table, markdown
from actbench.study.run import Outcome
from actbench.trial.advice import advice
from actbench.trial.request import Trial
from actbench.trial.results import Result


@dataclass(frozen=True)
class TrialSummary:
    """The result of `try_activations`. A notebook shows its tables, and `print` gives the command's output."""

    trial: Trial
    all_results: list[Result]  # for each model and activation, including the short runs
    outcome: Outcome
    arguments: str = ""  # the machine-specific command-line options, such as `--launcher` and `--jobs`

    @property
    def results(self) -> list[Result]:
        """A result for each model and activation. The default trial has only each activation's longest runs here."""
        if self.trial.has_first_look:
            return list({result.text: result for result in self.all_results}.values())
        return self.all_results

    @property
    def first_look(self) -> list[Result]:
        """The results of the default trial's short runs."""
        short = self.trial.recipes[0].name if self.trial.has_first_look else None
        return [result for result in self.all_results if result.model == short]

    @property
    def advice(self) -> list[str]:
        """For each activation in `activations`, what the runs show and what to do next."""
        by_text = grouped(self.all_results, lambda result: result.text)
        return [advice(self.trial, text, by_text.get(text, []), self.arguments) for text in self.trial.candidates]

    @property
    def training_lines(self) -> dict[str, list[str]]:
        """For each activation that wins in every model, Python code that trains it the same way in your own model.

        Whole feed-forward blocks are left out, because they need no such code.
        """
        models = [recipe.name for recipe in self.trial.recipes[self.trial.has_first_look :]]
        lines = {}
        for text in self.trial.candidates:
            wins = [each for each in self.results if each.text == text and each.model in models and each.wins]
            if len(wins) == len(models) and not self.trial.specs[text].is_block:
                lines[wins[-1].label] = _training_lines(wins[-1], self.trial.specs[text])
        return lines

    @property
    def report(self) -> Path | None:
        """The path of the HTML report, or None if no run is finished."""
        return self.outcome.report

    @property
    def failed(self) -> dict[str, str]:
        """The error of each failed run, keyed by the run's name."""
        return self.outcome.failed

    def facts(self) -> dict[str, object]:
        """Returns the JSON data of `actbench try --json`."""
        facts: dict[str, object] = {"results": self._rows(), "command": self.trial.command, "advice": self.advice}
        if self.trial.has_first_look:
            facts["first_look"] = _in_order(self.first_look)
        if self.outcome.results and (trends := size_trends(self.outcome.results)):
            facts["scaling"] = scaling_table(trends).to_json()["rows"]
        return facts | {"training_lines": self.training_lines} | self.outcome.facts()

    def to_frame(self) -> pd.DataFrame:
        """Returns the rows of `facts`, unrounded, as a DataFrame. Nested keys are dotted: "matched.difference"."""
        return pd.json_normalize(self._rows())

    def to_markdown(self) -> str:
        """Returns the tables, the advice and the command that reproduces them, as Markdown."""
        paragraphs = [f"{markdown(sentence)}\n" for sentence in replace(self, arguments="").advice]
        return "\n".join([*(table.to_markdown() for table in self._tables), *paragraphs, f"`{self.trial.command}`"])

    def to_text(self, width: int = 120) -> str:
        """Returns the final output of `actbench try`: the tables first, and the advice last."""
        lines = [table.to_text(width) for table in self._tables]
        lines += [f"Report: {self.report}", f"To reproduce: {self.trial.command}"]
        optimizers = join(dict.fromkeys(recipe.optimizer.in_use[0].title for recipe in self.trial.recipes))
        for label, python in self.training_lines.items():
            heading = f"{label} won with {optimizers}. To train it from scratch in your own model:"
            lines += ["", *wrapped(heading, width), *(f"  {each}" for each in python)]
        for each in self.advice:
            sentence, separator, command = each.partition(" actbench try ")  # a wrapped command could not be pasted
            lines += ["", *wrapped(sentence, width)]
            if command:
                lines.append(f" {separator}{command}")
        return strip_control_chars("\n".join(lines))

    def __repr__(self) -> str:
        return self.to_text()

    _repr_markdown_ = to_markdown  # what Jupyter displays

    @property
    def _tables(self) -> list[Table]:
        return ending(self.outcome.results) if self.outcome.results else []

    def _rows(self) -> list[dict[str, Any]]:
        """Returns the JSON rows. Short runs get the verdict "not shown", so that no script takes them as conclusive."""
        rows = _in_order(self.results)
        short_models = {result.model for result in self.first_look}
        for row in rows:
            if row["model"] in short_models and row["verdict"] not in ("baseline", "runs failed"):
                for side in (row, row["matched"]):
                    side.update(verdict="not shown", below_margin=False)
        return rows


def _in_order(results: list[Result]) -> list[dict[str, Any]]:
    """Returns the JSON rows of one model after another: its baseline, and then its other activations by name."""
    models = [result.model for result in results]
    ordered = sorted(results, key=lambda each: (models.index(each.model), not each.is_baseline, each.label))
    return [result.facts() for result in ordered]


def _training_lines(result: Result, spec: ActivationSpec) -> list[str]:
    """Returns the code for a winner, rescaled if it wins only that way, with the settings of its coefficients."""
    scale = UNSCALED if result.as_written and is_gain(result.as_written) else result.scaled.scale
    run = runs_of(result.matched_observations)[0]
    if not run.info["model"]["activation_parameters"]:
        return training_lines(result.text, scale, None)
    optimizer = run.recipe.optimizer
    if settings := optimizer.model_dump(include={"activation", "activation_overrides"}, exclude_defaults=True):
        comment = f"# also give the parameter groups named 'activation' the settings used here: {settings}"
        return [*training_lines(result.text, scale, None), comment]
    activation = example(spec.name, with_required_layer_index(get(spec.name), spec.options), PROBE_WIDTH)
    return training_lines(result.text, scale, optimizer.lr * activation.lr_multiplier)
