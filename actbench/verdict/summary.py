"""The output of `actbench verdict`: the comparisons of the logged runs, notes on those runs, and a sentence each.

A *variant* is one of the alternatives being compared, such as an activation.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

from actbench.activations.spelling import canonical_name
from actbench.analysis.cohorts import grouped
from actbench.analysis.rows import Comparison, Metric, Observation, values_by_seed
from actbench.analysis.verdicts import MARGIN, Direction
from actbench.errors import MAX_FILE_PROBLEMS, BadInput, Problem, unknown_name_hint
from actbench.report.answers import VERDICT, difference_facts, sentence
from actbench.report.numbers import fixed, join, p_value, value_range, with_interval
from actbench.report.tables.comparisons import correction_notes
from actbench.report.tables.layout import wrapped
from actbench.report.tables.table import Table, number, text
from actbench.verdict.comparison import compare_logged, metric_named, observation_of
from actbench.verdict.logs import read_folders
from actbench.verdict.names import DEFAULT_METRICS, TRAINING_LOSSES, canonical
from actbench.verdict.runs import LoggedRun, show_label
from actbench.verdict.screening import counted, screen
from actbench.verdict.table import read_table
from actbench.verdict.variants import variants_in, variants_of

DIGITS = 4


@dataclass(frozen=True)
class Summary:
    """All runs and auxiliary files that were read, and the comparisons of the runs that were not excluded."""

    metric: Metric
    runs: Sequence[LoggedRun]
    run_of: Mapping[Observation, LoggedRun]
    comparisons: Sequence[Comparison]

    def facts(self) -> dict[str, object]:
        """Returns the data of `actbench verdict --json`. Fields that `try` also has use the same keys."""
        return {
            "results": self._rows(),
            "advice": self._sentences(),
            "failed": {run.source: run.fault for run in self.runs if run.fault and not run.is_side_file},
            "metric": self.metric.name,
            "better": self.metric.better,
            "notes": list(self._notes()),
        }

    def to_text(self, width: int) -> str:
        """Returns the table with its notes, followed by the sentences."""
        columns = [
            text("variant", "activation"),
            number("runs", lambda row: len(row["runs"])),
            number(self.metric.name, "loss", fixed(DIGITS)),
            number("Δ (95% CI)", lambda row: with_interval(row.get("difference"), row.get("interval"), DIGITS, "+")),
            number("p", show=p_value),
            VERDICT,
        ]
        if any(run.model for run in self.runs):
            columns.insert(0, text("model"))
        title = f"The last {self.metric.name} of each run; {self.metric.better} is better"
        table = Table.of("verdict", title, columns, self._rows(), [*self._notes(), *correction_notes(self.comparisons)])
        return "\n".join([table.to_text(width), *(line for each in self._sentences() for line in wrapped(each, width))])

    def _rows(self) -> list[dict[str, Any]]:
        """Returns the JSON rows: each model's baseline, and then the variants that have a difference from it."""
        rows = []
        tested = [each for each in self.comparisons if each.mean is not None]
        for comparisons in grouped(tested, lambda each: each.setup).values():
            baseline = self._counted(comparisons[0].baseline_observations)
            rows.append({**self._variant_facts(baseline), "verdict": "baseline", "p": None})
            for each in comparisons:
                side, baseline = (self._counted(one, each) for one in (each.observations, each.baseline_observations))
                row = {**self._variant_facts(side), **difference_facts(each), "test": each.test}
                rows.append(row | {"time_ratio": _time_ratio(side, baseline)})
        return rows

    def _counted(self, side: Sequence[Observation], comparison: Comparison | None = None) -> list[Observation]:
        """Returns the observations without a fault. If `comparison` is paired, they must also be among its pairs."""
        seeds = comparison.by_seed if comparison else None
        return [each for each in side if not self.run_of[each].fault and (not seeds or each.seed in seeds)]

    def _variant_facts(self, side: Sequence[Observation]) -> dict[str, Any]:
        runs, values = [self.run_of[each] for each in side], values_by_seed(side)
        return {
            "model": runs[0].model or None,
            "activation": runs[0].variant,
            "loss": fmean(values.values()),
            "seeds": len(values),
            "runs": [run.source for run in runs],
            "values": [run.value for run in runs],
            "steps": [run.step for run in runs],
            "lines": [run.line for run in runs],
        }

    def _notes(self) -> Iterator[str]:
        """Yields what was read, so that the user can check it, and what was left out."""
        for (model, variant), runs in grouped(counted(self.runs), lambda run: (run.model, run.variant)).items():
            seeds = sorted({run.seed for run in runs if run.seed}, key=lambda seed: (len(seed), seed))
            name = f"{variant} in {model}" if model else variant
            results = f"Results of {name}{_ends(runs)}; seeds: {join(seeds) or 'unknown'}"
            yield f"{results}. Its first run ends with {runs[0].line}"
        if self.metric.name in TRAINING_LOSSES:
            yield f"In most trainers, {self.metric.name} is the training loss, not a validation loss."
        for (is_side_file, fault), runs in grouped(self.runs, lambda run: (run.is_side_file, run.fault)).items():
            if fault:
                yield f"{'Skipped' if is_side_file else 'Left out'} {_sources(runs)}: {fault}."
        for caution in dict.fromkeys(caution for run in counted(self.runs) for caution in run.cautions):
            yield f"Note that {_sources([run for run in counted(self.runs) if caution in run.cautions])} {caution}."

    def _sentences(self) -> list[str]:
        if len({each.setup for each in self.comparisons}) > 1:
            return [f"In {each.setup.model}, {sentence(each)}" for each in self.comparisons]
        return [sentence(each) for each in self.comparisons]


def summarise(
    paths: Sequence[Path],
    *,
    baseline: str | None,
    metric: str | None,
    better: Direction | None,
    by: str | None,
    margin: float = MARGIN,
) -> Summary:
    """Reads one table, or the logs of each variant, and tests the runs. Raises BadInput if none can be compared."""
    is_one_folder = len(paths) == 1 and paths[0].is_dir()
    is_table = len(paths) == 1 and not is_one_folder
    metrics = [canonical(metric)] if metric else DEFAULT_METRICS
    if is_table:
        metric, runs = read_table(paths[0], metrics, baseline, by)
    elif by:
        raise BadInput(Problem("only a table has columns", "--by", hint="leave it out: each folder is a variant"))
    else:
        metric, runs = read_folders(variants_in(paths[0]) if is_one_folder else variants_of(paths), metrics)
    variants = list(grouped(runs, lambda run: run.variant))
    if baseline is None:
        baseline = "gelu" if len(paths) == 1 and "gelu" in variants else variants[0]
    baseline = canonical_name(baseline, variants)
    if baseline not in variants:
        raise BadInput(
            Problem(f"no variant is called '{baseline}'", "--baseline", hint=unknown_name_hint(baseline, variants))
        )
    measured = metric_named(metric, better)
    real_runs = [run for run in runs if not run.is_side_file]
    screen(real_runs, measured.better, is_table=is_table)
    faults = [Problem(run.fault, run.source) for run in real_runs if run.fault]
    run_of = {observation_of(run, measured): run for run in real_runs if run.failure or not run.fault}
    comparisons = compare_logged(run_of, baseline, margin)
    if all(each.mean is None for each in comparisons):
        message = f"a verdict needs runs of {baseline} and of another variant, with the same model and dataset"
        raise BadInput([Problem(message), *faults])
    return Summary(measured, runs, run_of, comparisons)


def _time_ratio(side: Sequence[Observation], baseline: Sequence[Observation]) -> float | None:
    """The variant's mean training time divided by the baseline's; None unless every run has a time."""
    times, baseline_times = ([each.budget.seconds or 0 for each in one] for one in (side, baseline))
    if not all(0 < seconds < math.inf for seconds in times + baseline_times):
        return None
    return fmean(times) / fmean(baseline_times)


def _ends(runs: Sequence[LoggedRun]) -> str:
    """Says where the runs were last measured, and how long they took on average, as far as that is known."""
    unit = next((run.unit for run in runs if run.unit), "")
    ends = f" at {unit} {value_range([run.end for run in runs if run.unit == unit], show_label)}" if unit else ""
    seconds = fmean(run.seconds or math.nan for run in runs)
    return f"{ends}, after {seconds:,.1f} s" if math.isfinite(seconds) else ends


def _sources(runs: Sequence[LoggedRun]) -> str:
    names = [run.source for run in runs[:MAX_FILE_PROBLEMS]]
    if len(runs) > len(names):
        names.append(f"{len(runs) - len(names)} more")
    return f"each of {join(names)}" if len(runs) > 1 else names[0]
