"""Builds the output of `actbench verdict`: a table, notes on the runs behind it, and one sentence per variant.

A *variant* is one of the alternatives being compared, such as an activation.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

from actbench.activations.spelling import canonical_name
from actbench.analysis.cohorts import grouped
from actbench.analysis.observations import Metric
from actbench.analysis.verdicts import EARLY_GAIN_CAVEAT, ENOUGH_PAIRS, MARGIN, SIGNIFICANT, Direction
from actbench.errors import MAX_FILE_PROBLEMS, BadInput, Problem, unknown_name_hint
from actbench.report.numbers import fixed, join, p_value, value_range, with_interval
from actbench.report.sentences import VERDICT, sentence, verdict_facts
from actbench.report.tables.table import Table, number, text
from actbench.verdict.comparison import FEWEST_SEEDS, LogComparison, compare_logged, metric_named, seed_of
from actbench.verdict.logs import read_folders
from actbench.verdict.names import DEFAULT_METRICS, TRAINING_LOSSES, canonical
from actbench.verdict.runs import LoggedRun, show_label
from actbench.verdict.screening import counted, screen
from actbench.verdict.table import read_table
from actbench.verdict.variants import variants_in, variants_of

DIGITS = 5


@dataclass(frozen=True)
class Summary:
    """All runs that were read, and the comparisons of the runs that were not excluded."""

    metric: Metric
    baseline: str
    runs: list[LoggedRun]
    comparisons: list[LogComparison]
    side_files: list[LoggedRun]

    def facts(self) -> dict[str, object]:
        """Returns the data of `actbench verdict --json`. Fields that `try` also has use the same keys."""
        return {
            "results": self._rows(),
            "advice": self._sentences(),
            "failed": {run.source: run.fault for run in self.runs if run.fault},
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
            number("difference", lambda row: with_interval(row.get("difference"), row.get("interval"), DIGITS, "+")),
            number("p", show=p_value),
            number("time", "time_ratio", "{:.3f}×".format),
            VERDICT,
        ]
        if any(run.model for run in self.runs):
            columns.insert(0, text("model"))
        title = f"The last {self.metric.name} of each run, with 95% CIs; {self.metric.better} is better"
        table = Table.of("verdict", title, columns, self._rows(), self._notes())
        return "\n".join([table.to_text(width), *self._sentences()])

    def plot(self, path: Path) -> None:
        """Plots each difference with its confidence interval."""
        from actbench.report.figures.results import Dot, plot_dots

        dots = [Dot(self.baseline, 0.0, (0.0, 0.0), True, "baseline")]
        dots += [Dot.of(each.finding, self._label(each.runs[0]), DIGITS) for each in self._with_results]
        plot_dots(dots, f"difference in {self.metric.name} (95% CI); {self.metric.better} is better", path)

    @property
    def _with_results(self) -> list[LogComparison]:
        return [each for each in self.comparisons if each.has_results]

    def _rows(self) -> list[dict[str, Any]]:
        rows = []
        for model, comparisons in grouped(self._with_results, lambda each: each.model).items():
            baseline_runs = [run for run in counted(self.runs) if (run.model, run.variant) == (model, self.baseline)]
            rows.append({**_variant_facts(baseline_runs), "verdict": "baseline", "p": None})
            for each in comparisons:
                difference = each.finding.difference
                row = _variant_facts(each.runs)
                row |= {"difference": difference.mean, "interval": difference.interval, "pairs": difference.pairs}
                row |= {**verdict_facts(each.finding), "p": difference.holm_p}
                rows.append(row | {"test": "paired" if difference.pairs else "welch", "time_ratio": each.time_ratio})
        return rows

    def _notes(self) -> Iterator[str]:
        for label, runs in grouped(counted(self.runs), self._label).items():
            seeds = sorted({run.seed for run in runs if run.seed}, key=lambda seed: (len(seed), seed))
            ends = f" at {_unit(runs)} {_ends(runs, _unit(runs))}" if _unit(runs) else ""
            yield f"Results of {label}{ends}; seeds: {join(seeds) or 'unknown'}. Its first run ends with {runs[0].line}"
        if self.metric.name in TRAINING_LOSSES:
            yield f"In most trainers, {self.metric.name} is the training loss, not a validation loss."
        if later := next((run for run in counted(self.runs) if run.later_metric), None):
            yield f"{later.source} later logs another metric, which --metric {later.later_metric} selects."
        for fault, runs in grouped(self.runs, lambda run: run.fault).items():
            if fault:
                yield f"Left out {_sources(runs)}: {fault}."
        for reason, files in grouped(self.side_files, lambda run: run.fault).items():
            yield f"Skipped {_sources(files)}: {reason}."
        doubtful: dict[str, list[LoggedRun]] = {}
        for run in counted(self.runs):
            for caution in run.cautions:
                doubtful.setdefault(caution, []).append(run)
        for caution, runs in doubtful.items():
            yield f"Note that {_sources(runs)} {caution}."
        tested = [each.finding for each in self.comparisons if each.finding.has_verdict]
        if any(finding.verdict in SIGNIFICANT for finding in tested):
            yield EARLY_GAIN_CAVEAT
        if any(finding.difference.tests > 1 for finding in tested):
            yield "The p-values and confidence intervals of a model's comparisons are corrected by Holm's method."
        if any(min(finding.n_seeds) < ENOUGH_PAIRS for finding in tested):
            yield (
                f"This command gives a verdict from as few as {FEWEST_SEEDS} seeds, and assumes that seed noise is "
                f"normally distributed. The other actbench commands require {ENOUGH_PAIRS} paired seeds."
            )

    def _sentences(self) -> list[str]:
        has_several_models = len({each.model for each in self.comparisons}) > 1
        sentences = []
        for each in self.comparisons:
            where = f"In {each.model}, " if has_several_models else ""
            sentences.append(where + sentence(each.finding))
        return sentences

    def _label(self, run: LoggedRun) -> str:
        has_several_models = len({each.model for each in self._with_results}) > 1
        return f"{run.variant} in {run.model}" if has_several_models else run.variant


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
    side_files = [run for run in runs if run.is_side_file]
    runs = [run for run in runs if not run.is_side_file]
    measured = metric_named(metric, better)
    screen(runs, measured.better, is_table=is_table)
    faults = [Problem(run.fault, run.source) for run in runs if run.fault]
    comparisons = compare_logged(runs, baseline, measured, margin)
    if not any(each.has_results for each in comparisons):
        message = f"a verdict needs runs of {baseline} and of another variant of the same model"
        raise BadInput([Problem(message), *faults])
    return Summary(measured, baseline, runs, comparisons, side_files)


def _variant_facts(runs: Sequence[LoggedRun]) -> dict[str, Any]:
    values = [fmean(run.value for run in of_seed) for of_seed in grouped(runs, seed_of).values()]
    return {
        "model": runs[0].model or None,
        "activation": runs[0].variant,
        "loss": fmean(values),
        "seeds": len(values),
        "runs": [run.source for run in runs],
        "values": [run.value for run in runs],
        "steps": [run.step for run in runs],
        "lines": [run.line for run in runs],
    }


def _unit(runs: Sequence[LoggedRun]) -> str:
    return next((run.unit for run in runs if run.unit), "")


def _ends(runs: Sequence[LoggedRun], unit: str) -> str:
    return value_range([run.end for run in runs if run.unit == unit], show_label)


def _sources(runs: Sequence[LoggedRun]) -> str:
    names = [run.source for run in runs[:MAX_FILE_PROBLEMS]]
    if len(runs) > len(names):
        names.append(f"{len(runs) - len(names)} more")
    return f"each of {join(names)}" if len(runs) > 1 else names[0]
