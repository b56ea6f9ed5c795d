"""The summary of a trial: its results, tables and advice, for a terminal, a notebook or a script."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from html import escape
from pathlib import Path

import pandas as pd

from actbench.activations.arguments import with_required_layer_index
from actbench.activations.base import UNSCALED
from actbench.activations.options import example
from actbench.activations.registry import get
from actbench.activations.swapping.scratch import training_lines
from actbench.activations.swapping.slots import PROBE_WIDTH
from actbench.analysis.cohorts import grouped, size_with_gelu
from actbench.analysis.scaling import SizeTrend
from actbench.analysis.trials import RUNS_FAILED, WINS
from actbench.analysis.verdicts import EARLY_GAIN_CAVEAT
from actbench.config import ActivationSpec
from actbench.errors import strip_control_chars
from actbench.report.numbers import value_range
from actbench.report.scaling import plot_scaling, scaling_table, trend_sentences
from actbench.report.tables.layout import wrapped
from actbench.report.tables.table import Table, markdown
from actbench.study.run import Outcome
from actbench.trial.modes import ONE_LENGTH, THOROUGH
from actbench.trial.request import Trial
from actbench.trial.results.advice import Conclusion
from actbench.trial.results.figure import plot_settings
from actbench.trial.results.result import Result, ResultFacts
from actbench.trial.results.sentences import conclusions, worth_sentences
from actbench.trial.results.units import Units, measure_units, units_lines
from actbench.trial.settings import LONG_RECIPES, SHORT_RECIPES


@dataclass(frozen=True)
class TrialSummary:
    """The result of `try_activations`. A notebook shows it as tables, and `print` gives the output of `actbench try`.

    `results` has a row for each model and activation. In the default trial, these rows are from the long runs, or from
    the short runs for an activation without long runs. `first_look` has the rows of all short runs. `site` has the
    machine-specific command-line options, such as `--launcher` and `--jobs`.
    """

    trial: Trial
    baseline: str
    results: list[Result]
    outcome: Outcome
    site: str = ""
    figure: Path | None = None  # None if the trial has only one model and one run length
    next_rung: str = ""  # with --ladder: what is needed to train the next model size
    first_look: list[Result] = field(default_factory=list)
    units: dict[str, Units] = field(default_factory=dict)  # active neurons and max activation, by label
    size_trends: list[SizeTrend] = field(default_factory=list)  # with --sizes or --ladder

    @property
    def advice(self) -> list[str]:
        """For each activation in `activations`, what the runs show and what to do next."""
        return [each.sentence for each in self._conclusions.values()]

    @property
    def worth(self) -> list[str]:
        """For each activation in `activations`, its loss difference expressed in training tokens, if measured."""
        return worth_sentences(self.trial, self.results)

    @property
    def training_lines(self) -> dict[str, list[str]]:
        """For each activation that beats the baseline, Python code that trains it the same way in your own model.

        Whole feed-forward blocks are left out, because they need no such code.
        """
        lines = {}
        for text, rows in grouped(self.results, lambda result: result.text).items():
            last = rows[-1]
            has_verdict = len(rows) == len(self.trial.settings) or self.trial.mode.has_first_look
            wins = has_verdict and last not in self.first_look and all(row.standing in WINS for row in rows)
            if wins and text in self.trial.candidates and not self.trial.specs[text].is_block:
                scale = last.scale if last.is_used_scaled else UNSCALED
                python = training_lines(text, scale, _coefficients_lr(last, self.trial.specs[text]))
                lines[last.label] = [*python, *_coefficient_settings(last)]
        return lines

    @property
    def report(self) -> Path | None:
        """The path of the HTML report, or None if no run is finished."""
        return self.outcome.report

    @property
    def failed(self) -> dict[str, str]:
        """The error of each failed run, keyed by the run's name."""
        return self.outcome.failed

    @property
    def namesakes(self) -> dict[str, str]:
        """Maps each label that ends in a hash to its file. Labels get a hash if two files use the same name."""
        return {result.label: result.text for result in self.results if result.variant.has_namesake}

    def facts(self) -> dict[str, object]:
        """Returns the JSON data of `actbench try --json`."""
        facts: dict[str, object] = {
            "results": self._rows_with_verdicts(),
            "command": self.trial.command,
            "advice": self.advice,
            "training_lines": self.training_lines,
        }
        if self.units:
            facts["units"] = {label: units._asdict() for label, units in self.units.items()}
        if self.trial.mode.has_trend:
            asked = [result for result in self.results if result.text in self._conclusions]
            facts["trends"] = {result.label: self._conclusions[result.text].trend for result in asked}
        if self.trial.mode.has_first_look:
            facts["first_look"] = _rows(self.first_look)
        if self.trial.mode is not ONE_LENGTH or self.size_trends:
            facts["figure"] = self.figure and str(self.figure)
        if self.size_trends:
            facts["scaling"] = scaling_table(self.size_trends).to_json()["rows"]
        return facts | self.outcome.facts()

    def to_frame(self) -> pd.DataFrame:
        """Returns the rows of `facts`, unrounded, as a DataFrame. Nested keys are dotted: "matched.difference"."""
        return pd.json_normalize(self._rows_with_verdicts())

    def to_markdown(self) -> str:
        """Returns the tables, the conclusions and the command that reproduces them, as Markdown."""
        for_others = replace(self, site="")
        sentences = self.worth if self.trial.mode is ONE_LENGTH else for_others.advice
        paragraphs = [
            f"{markdown(sentence)}\n"
            for sentence in (*self._neuron_statistics, *self._caution, *self._slopes, *sentences)
        ]
        return "\n".join([*(table.to_markdown() for table in self._tables()), *paragraphs, f"`{self.trial.command}`"])

    def to_text(self, width: int = 120) -> str:
        """Returns the final output of `actbench try`: the tables first, and the advice last."""
        lines = [table.to_text(width) for table in self._tables()]
        lines += [
            line for sentence in self._neuron_statistics for line in wrapped(strip_control_chars(sentence), width)
        ]
        lines.append(f"To reproduce: {self.trial.command}")
        adamw_for_muon = {recipes["muon"]: recipes["adamw"] for recipes in (SHORT_RECIPES, LONG_RECIPES)}
        adamw = adamw_for_muon.get(self.trial.recipe)
        if adamw and self.trial.mode is not THOROUGH and not self.trial.sets("optimizer"):
            with_adamw = replace(self.trial, recipe=adamw)
            subject = "These runs" if self.trial.recipes[-1].optimizer.kind == "muon" else "The smaller models"
            lines.append(f"{subject} use Muon. The result may differ with AdamW: {with_adamw.command}")
        if self.site:
            lines.append(f"To use the same launcher and folder as here, append: {self.site}")
        lines.append(f"Report: {self.report}")
        if self.figure is not None:
            lines.append(f"Figure: {self.figure}")
        if self.next_rung:
            lines.append(self.next_rung)
        for label, python in self.training_lines.items():
            lines += [
                "",
                strip_control_chars(f"To train {label} from scratch in your own model:"),
                *(f"  {each}" for each in python),
            ]
        return "\n".join(
            [*lines, "", *map(strip_control_chars, [*self._caution, *self._slopes, *self.worth, *self.advice])]
        )

    def __repr__(self) -> str:
        return self.to_text()

    def _repr_html_(self) -> str:
        """Returns the HTML that Jupyter displays."""
        sentences = [*self._neuron_statistics, *self._caution, *self._slopes, *self.worth, *self.advice]
        paragraphs = [f"<p>{escape(sentence)}</p>" for sentence in sentences]
        return "\n".join([*(table.to_html() for table in self._tables()), *paragraphs])

    def with_figure(self, folder: Path) -> TrialSummary:
        """Plots the difference in each setting, saves the figure in `folder`, and returns a summary with its path."""
        compared = [result for result in self._all_results if not result.is_baseline]
        path = folder / self.trial.mode.figure
        if self.size_trends:
            plot_scaling(self.size_trends, path)
        elif compared and not self.trial.mode.varies_size:
            plot_settings(compared, self.baseline, self.trial.margin, path)
        else:
            return self
        return replace(self, figure=path)

    def with_units(self, folder: Path) -> TrialSummary:
        """Returns a summary with `units`: the active neurons and max activation of the baseline and `activations`.

        They are measured in the model that trained for the most steps, and among such models in the largest.
        """
        if not self.results:
            return self
        steps_and_model = {(result.steps, result.variant.parameters): result.model for result in self.results}
        last = [result for result in self.results if result.model == steps_and_model[max(steps_and_model)]]
        shown = [result for result in last if result.is_baseline or result.text in self.trial.candidates]
        return replace(self, units=measure_units(shown, folder))

    @property
    def _neuron_statistics(self) -> list[str]:
        return units_lines(self.units, self.baseline)

    def _rows_with_verdicts(self) -> list[ResultFacts]:
        """Returns the JSON rows. Short runs get the verdict "not shown", so that no script takes them as conclusive."""
        rows = _rows(self.results)
        short_models = {result.model for result in self.first_look}
        for row in rows:
            if row["model"] in short_models and row["verdict"] != "baseline":
                row["verdict"] = RUNS_FAILED if row["verdict"] == RUNS_FAILED else "not shown"
                row["matched"]["verdict"] = "not shown"
                row["below_margin"] = row["matched"]["below_margin"] = False
        return rows

    @property
    def _judged(self) -> list[Result]:
        """The results that give verdicts."""
        return [result for result in self.results if result not in self.first_look]

    @property
    def _all_results(self) -> list[Result]:
        return [*self.first_look, *self._judged]

    @property
    def _slopes(self) -> list[str]:
        return trend_sentences(self.size_trends)

    @property
    def _caution(self) -> list[str]:
        """A caveat with the number of training steps, because a gain at any length can fade with more training."""
        if not self._judged:
            return []
        length = f"Measured after {value_range([result.steps for result in self._judged])} steps."
        if self.trial.mode.has_first_look or self.trial.mode is THOROUGH:  # they compare two lengths of one model
            return [f"{length} Longer training may change the verdict."]
        longer = {SHORT_RECIPES[kind]: LONG_RECIPES[kind] for kind in SHORT_RECIPES}.get(self.trial.settings[0].file)
        remedy = f" For long runs, use --recipe {longer}." if longer else ""
        return [f"{length} {EARLY_GAIN_CAVEAT}{remedy}"]

    def _tables(self) -> list[Table]:
        return tables_of(self.trial, self.baseline, self._all_results, list(self.failed))

    @cached_property
    def _conclusions(self) -> dict[str, Conclusion]:
        return conclusions(self.trial, self.baseline, self._all_results, self.site)


def _coefficients_lr(result: Result, spec: ActivationSpec) -> float | None:
    """Returns the learning rate of the activation's coefficients. None if it has none, or if --set configured them."""
    if not result.variant.first.info["model"]["activation_parameters"] or _coefficient_settings(result):
        return None
    activation = example(spec.name, with_required_layer_index(get(spec.name), spec.options), PROBE_WIDTH)
    return result.recipe.optimizer.lr * activation.lr_multiplier


def _coefficient_settings(result: Result) -> list[str]:
    """Returns a Python comment listing any optimiser settings for the coefficients, as `training_lines` omits them."""
    keys = {"activation", "activation_overrides"}
    settings = result.recipe.optimizer.model_dump(include=keys, exclude_defaults=True)
    if not settings or not result.variant.first.info["model"]["activation_parameters"]:
        return []
    return [f"# also give the parameter groups named 'activation' the settings used here: {settings}"]


def _rows(results: Sequence[Result]) -> list[ResultFacts]:
    """Returns the JSON rows, sorted by model size and then by activation, with the baseline first."""

    def order(result: Result) -> tuple[int, str, bool, str]:
        return size_with_gelu(result.variant.first), result.model, not result.is_baseline, result.label

    return [result.facts() for result in sorted(results, key=order)]


def tables_of(trial: Trial, baseline: str, results: list[Result], failed: Sequence[str] = ()) -> list[Table]:
    """Returns the tables of these results, which may be incomplete."""
    return trial.mode.tables(results, baseline, trial.margin, failed) if results else []
