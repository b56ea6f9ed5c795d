"""From the user's paths to what `actbench verdict` shows: a table, what it rests on, and a sentence a variant."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean
from typing import Any

from actbench.activations.spelling import spelt_as
from actbench.analysis.cohorts import grouped
from actbench.analysis.verdicts import ENOUGH_PAIRS, LIMIT, Direction, in_words
from actbench.errors import MAX_FILE_PROBLEMS, BadInput, Problem, nearest
from actbench.report.numbers import fixed, join, p_value, value_range, with_interval
from actbench.report.tables.table import Table, number, text
from actbench.verdict.comparison import Comparison, by_seed, compare, direction
from actbench.verdict.logs import read_folders
from actbench.verdict.names import DEFAULT_METRICS, TRAINING_LOSSES, canonical
from actbench.verdict.runs import LoggedRun, show_label
from actbench.verdict.screening import counted, screen
from actbench.verdict.table import read_table
from actbench.verdict.variants import variants_in, variants_of

DIGITS = 5
SENTENCES = {
    "better": "{} is better than {}",
    "worse": "{} is worse than {}",
    "not shown": "{} against {} is inconclusive",
    "too few seeds": "{} against {} has no interval, which takes two runs on each side and differences that vary",
    "runs failed": "{} against {} has no verdict",
}


@dataclass(frozen=True)
class Summary:
    """All runs that were read, and the comparisons of those that count."""

    metric: str
    better: Direction
    baseline: str
    runs: list[LoggedRun]
    comparisons: list[Comparison]
    side_files: list[LoggedRun]

    def facts(self) -> dict[str, object]:
        """The JSON data of `actbench verdict --json`. What `try` has too, has its key."""
        return {
            "results": self._rows(),
            "advice": self._sentences(),
            "failed": {run.source: run.fault for run in self.runs if run.fault},
            "metric": self.metric,
            "better": self.better,
            "notes": list(self._notes()),
        }

    def to_text(self, width: int) -> str:
        """The table with its notes, and last the sentences."""
        columns = [
            text("variant", "activation"),
            number("runs", lambda row: len(row["runs"])),
            number(self.metric, "loss", fixed(DIGITS)),
            number("difference", lambda row: with_interval(row.get("difference"), row.get("interval"), DIGITS, "+")),
            number("p", show=p_value),
            number("time", "time_ratio", "{:.3f}×".format),
            text("verdict", show=in_words),
        ]
        if any(run.model for run in self.runs):
            columns.insert(0, text("model"))
        title = f"The last {self.metric} of each run, with 95 % intervals; {self.better} is better"
        table = Table.of("verdict", title, columns, self._rows(), self._notes())
        return "\n".join([table.to_text(width), *self._sentences()])

    def plot(self, path: Path) -> None:
        """Draws each difference with its interval."""
        from actbench.report.figures.results import Dot, plot_dots

        dots = [Dot(self.baseline, 0.0, (0.0, 0.0), True, "baseline")]
        for each in self.comparisons:
            mean, is_significant = each.estimate.mean, each.verdict(self.better) in ("better", "worse")
            caption = with_interval(mean, None, DIGITS, "+")
            dots.append(Dot(self._label(each.runs[0]), mean, each.interval or (mean, mean), is_significant, caption))
        plot_dots(dots, f"difference in {self.metric}, with 95 % interval; {self.better} is better", path)

    def _rows(self) -> list[dict[str, Any]]:
        rows = []
        for model, comparisons in grouped(self.comparisons, lambda each: each.runs[0].model).items():
            baseline_runs = [run for run in counted(self.runs) if (run.model, run.variant) == (model, self.baseline)]
            rows.append({**_variant_facts(baseline_runs), "verdict": "baseline", "p": None})
            for each in comparisons:
                row = _variant_facts(each.runs)
                row |= {"difference": each.estimate.mean, "interval": each.interval, "pairs": each.pairs}
                row |= {"verdict": each.verdict(self.better), "p": each.p}
                rows.append(row | {"test": "paired" if each.pairs else "welch", "time_ratio": each.time_ratio})
        return rows

    def _notes(self) -> Iterator[str]:
        for label, runs in grouped(counted(self.runs), self._label).items():
            seeds = sorted({run.seed for run in runs if run.seed}, key=lambda seed: (len(seed), seed))
            ends = f" at {_unit(runs)} {_ends(runs, _unit(runs))}" if _unit(runs) else ""
            yield f"Read {label}{ends}; seeds: {join(seeds) or 'unknown'}. Its first run ends with {runs[0].line}"
        if self.metric in TRAINING_LOSSES:
            yield f"Most trainers mean their training loss by {self.metric}, not a validation."
        if later := next((run for run in counted(self.runs) if run.later_metric), None):
            yield f"{later.source} goes on to another metric, which --metric {later.later_metric} selects."
        for fault, runs in grouped(self.runs, lambda run: run.fault).items():
            if fault:
                yield f"Left out {_sources(runs)}: {fault}."
        for reason, files in grouped(self.side_files, lambda run: run.fault).items():
            yield f"Passed over {_sources(files)}: {reason}."
        doubtful: dict[str, list[LoggedRun]] = {}
        for run in counted(self.runs):
            for caution in run.cautions:
                doubtful.setdefault(caution, []).append(run)
        for caution, runs in doubtful.items():
            yield f"Note that {_sources(runs)} {caution}."
        tested = [each for each in self.comparisons if each.interval]
        if any(each.verdict(self.better) in ("better", "worse") for each in tested):
            yield LIMIT
        if len(tested) > 1:
            yield f"The p-values and intervals are corrected for {len(tested)} tests by Holm's method."
        if any(min(len(by_seed(each.runs)), len(by_seed(each.baseline_runs))) < ENOUGH_PAIRS for each in tested):
            yield (
                f"With fewer than {ENOUGH_PAIRS} seeds, an interval rests on the assumption that the noise between "
                "runs is normal, which so few cannot confirm."
            )

    def _sentences(self) -> list[str]:
        sentences = list(map(self._sentence, self.comparisons))
        for runs in grouped(self.runs, lambda run: (run.model, run.variant)).values():
            failures = [run for run in runs if run.failure]
            if failures and not counted(runs):  # so it has no row
                sentences.append(f"{self._label(runs[0])} has no verdict: {self._how_many_failed(failures)}.")
        return sentences

    def _how_many_failed(self, failures: Sequence[LoggedRun]) -> str:
        clauses = []
        for (variant, failure), failed in grouped(failures, lambda run: (run.variant, run.failure)).items():
            total = sum((run.model, run.variant) == (failed[0].model, variant) for run in self.runs)
            clauses.append(f"{len(failed)} of {total} runs of {variant} {failure}")
        return join(clauses)

    def _sentence(self, comparison: Comparison) -> str:
        runs, baseline_runs = comparison.runs, comparison.baseline_runs
        sentence = SENTENCES[comparison.verdict(self.better)].format(self._label(runs[0]), self.baseline)
        if comparison.failures:
            return f"{sentence}: {self._how_many_failed(comparison.failures)}, and the rest may be the lucky ones."
        if comparison.interval and comparison.pairs:
            sentence += f", by a paired t-test over {comparison.pairs} seeds"
        elif comparison.interval:
            sentence += f", by Welch's test of {len(runs)} runs against {len(baseline_runs)}, without pairs"
        unit = _unit(runs)
        ends = {run.end for run in runs + baseline_runs if run.unit == unit}
        if unit == _unit(baseline_runs) and len(ends) > 1:
            sentence += f". The {unit}s are unequal: {_ends(runs, unit)} against {_ends(baseline_runs, unit)}"
        elif unit and unit == _unit(baseline_runs) and comparison.interval:
            sentence += f", at {unit} {_ends(runs, unit)}"
        sides = {(runs[0].model, variant) for variant in (runs[0].variant, self.baseline)}
        left_out = [run for run in self.runs if run.fault and (run.model, run.variant) in sides]
        if left_out:
            sentence += f". That is without the {len(left_out)} left out above"
        return f"{sentence}."

    def _label(self, run: LoggedRun) -> str:
        has_several_models = len({each.runs[0].model for each in self.comparisons}) > 1
        return f"{run.variant} in {run.model}" if has_several_models else run.variant


def summarise(
    paths: Sequence[Path], *, baseline: str | None, metric: str | None, better: Direction | None, by: str | None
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
    baseline = spelt_as(baseline, variants)
    if baseline not in variants:
        raise BadInput(Problem(f"no variant is called '{baseline}'", "--baseline", hint=nearest(baseline, variants)))
    side_files = [run for run in runs if run.is_side_file]
    runs = [run for run in runs if not run.is_side_file]
    screen(runs, is_table=is_table)
    faults = [Problem(run.fault, run.source) for run in runs if run.fault]
    comparisons = compare(runs, baseline)
    if not comparisons:
        message = f"a verdict needs runs of {baseline} and of another variant of the same model"
        raise BadInput([Problem(message), *faults])
    return Summary(metric, better or direction(metric), baseline, runs, comparisons, side_files)


def _variant_facts(runs: Sequence[LoggedRun]) -> dict[str, Any]:
    values = by_seed(runs).values()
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
