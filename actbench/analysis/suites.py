"""Groups a model's tasks into suites, such as GLUE with 100 examples. A suite's tasks share a table and a mean.

A cohort is a group of runs that differ only in activation and seeds (cohorts.py). A suite is a cohort whose result is
the mean over its tasks, so comparisons, corrections and claims treat it like a single task. Each quantity (metric) has
its own suites. Evaluation corpora count as tasks, and an analysis is a suite with one task.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import NamedTuple, get_args

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import Cohort, Variant, grouped, run_setup
from actbench.analysis.quantities import Quantity, values_of
from actbench.analysis.task_means import Results, seed_means
from actbench.store import Run
from actbench.store.run import HELD_OUT
from actbench.store.schema import Summary

GLUE, PROBES, ZERO_SHOT, OWN, TEXTS = "glue", "probes", "zero-shot", "own-tables", "texts"
GLUE_TASKS = ("cola", "sst2", "mrpc", "stsb", "qqp", "mnli", "qnli", "rte", "wnli")  # in the order of its leaderboard
SQUAD_TASKS = ("squad", "squad_v2")  # each is a suite of its own
TITLES = {
    GLUE: "GLUE",
    PROBES: "stand-in tasks",
    ZERO_SHOT: "zero-shot tasks",
    OWN: "your own tasks",
    TEXTS: "other corpora",
    "squad": "SQuAD",
    "squad_v2": "SQuAD 2.0",
}


class SuiteKey(NamedTuple):
    """What the tasks of one table share, besides their model."""

    quantity: Quantity
    kind: str
    train_size: int | str | None
    item_limit: int | None  # see `_item_limit`
    settings: tuple[tuple[str, str], ...] = ()  # see `_by_settings`

    @property
    def heading(self) -> str:
        """The table's heading, as in "GLUE with 100 examples, epochs 3". Empty for an analysis."""
        heading = TITLES.get(self.kind, "")
        if self.train_size is not None:
            heading += f" with {self.train_size} examples"
        if self.item_limit is not None:
            heading += f", only {self.item_limit:,} items"
        return heading + "".join(f", {key} {value}" for key, value in self.settings)


@dataclass(frozen=True, eq=False, kw_only=True)
class SuiteVariant(Variant):
    """One activation on a suite's tasks. Its `runs` are those of its first task."""

    parts: Mapping[str, Variant]  # by task
    results: Results

    @property
    def ids(self) -> tuple[str, ...]:
        return tuple(run for part in self.parts.values() for run in part.ids)


@dataclass(frozen=True, eq=False, kw_only=True)
class Suite(Cohort):
    """One model's cohorts on tasks of one kind, such as GLUE.

    `task` names that kind. `variants` holds only the activations that have results on all tasks.
    """

    parts: Mapping[str, Cohort]  # by task
    rows: tuple[SuiteVariant, ...]  # every activation, even if it lacks a task
    key: SuiteKey

    @property
    def heading(self) -> str:
        return self.key.heading

    @property
    def tasks(self) -> list[str]:
        return list(self.parts)

    @property
    def tokens(self) -> int:
        """The number of tokens that the model was pre-trained on; 0 if that is not recorded."""
        return self.rows[0].first.pretraining.summary.get("tokens", 0)


def task_score(summary: Summary) -> float:
    """Returns a run's task score: its headline score, or for MNLI the mean over both evaluation sets."""
    metric, value = summary["headline"]["metric"], summary["headline"]["value"]
    sets = [scores for scores in summary["scores"].values() if isinstance(scores, dict)]
    if len(sets) > 1:
        return fmean(scores[metric] for scores in sets)
    assert value is not None, "a run without a finite score is not compared"
    return float(value)


def suites(cohorts: Iterable[Cohort]) -> list[Suite]:
    """Puts each fine-tuning, zero-shot, corpus-evaluation or analysis cohort into exactly one suite."""
    measured = [cohort for cohort in cohorts if cohort.measure in ("finetune", "zero-shot", "evaluate", "analyze")]
    measured = [cohort for cohort in measured if cohort.text != HELD_OUT]

    def key_of(cohort: Cohort) -> SuiteKey:
        return SuiteKey(cohort.quantity, _kind(cohort), cohort.train_size, _item_limit(cohort, measured))

    groups = grouped(measured, key_of)
    results = []
    for key in sorted(groups, key=lambda key: (get_args(Quantity).index(key.quantity), key.heading)):
        for settings, alike in _by_settings(groups[key]).items():
            for of_model in grouped(alike, lambda cohort: cohort.model_hash).values():
                results += [_suite(parts, key._replace(settings=settings)) for parts in _each_task_once(of_model)]
    return results


def with_controls(all_suites: Sequence[Suite], baseline: Baseline) -> dict[Suite, list[Suite]]:
    """Maps each suite that is not a control to its controls, the longest-trained first.

    A control is a suite that has only the baseline. It serves as the control of another suite on the same tasks, if
    that other suite compares activations or was pre-trained for longer.
    """

    def is_control(suite: Suite, main: Suite) -> bool:
        if suite.key != main.key or not _have_same_data(suite, main) or not _has_only_baseline(suite, baseline):
            return False
        return not _has_only_baseline(main, baseline) or suite.tokens < main.tokens

    longest_first = sorted(all_suites, key=lambda suite: suite.tokens, reverse=True)
    controls = {}
    for suite in all_suites:
        if not any(is_control(suite, main) for main in all_suites):
            controls[suite] = [other for other in longest_first if is_control(other, suite)]
    return controls


def _kind(cohort: Cohort) -> str:
    if cohort.task is None:
        return TEXTS if cohort.measure == "evaluate" else cohort.quantity
    if cohort.measure == "zero-shot":
        return ZERO_SHOT
    if cohort.variants[0].first.info["task"]["stand_in"]:
        return PROBES
    if cohort.task in SQUAD_TASKS:
        return str(cohort.task)
    return GLUE if cohort.task in GLUE_TASKS else OWN


def _item_limit(cohort: Cohort, cohorts: Sequence[Cohort]) -> int | None:
    """Returns the --limit that truncated a zero-shot task, if that limit has been superseded; otherwise None.

    A limit is superseded if, on any task, the model was evaluated both with that many items and with more. Such results
    go into a separate suite.
    """
    if cohort.measure != "zero-shot":
        return None
    of_model = [other for other in cohorts if (other.measure, other.model_hash) == (cohort.measure, cohort.model_hash)]
    superseded_limits = set()
    for of_task in grouped(of_model, lambda other: other.task).values():
        sizes = {other.runs[0].summary["items"] for other in of_task}
        superseded_limits |= sizes - {max(sizes)}
    run = cohort.runs[0]
    is_superseded = run.summary["items"] in superseded_limits and run.info["data"].get("subset")
    return run.summary["items"] if is_superseded else None


def _by_settings(cohorts: Sequence[Cohort]) -> dict[tuple[tuple[str, str], ...], list[Cohort]]:
    """Splits the cohorts by each setting, such as the epochs, that takes several values for one model and task.

    Any other setting may differ between the tasks of a suite. Papers often use one learning rate per task, for example.
    """
    settings = {cohort: _settings(cohort) for cohort in cohorts}
    varied: set[str] = set()
    for first, *others in grouped(cohorts, lambda cohort: (cohort.model_hash, cohort.task)).values():
        for other in others:
            varied.update(key for key, value in settings[first].items() if settings[other].get(key) != value)
    return grouped(cohorts, lambda cohort: tuple((key, str(settings[cohort].get(key))) for key in sorted(varied)))


def _settings(cohort: Cohort) -> dict[str, object]:
    variant = cohort.variants[0]
    chosen = [key for choice in variant.choices.values() for key in choice.chosen.values]
    shared = run_setup(variant.first, chosen)
    data = "subset" if variant.first.info["data"].get("subset") else "whole"
    return {**shared["finetune"], **shared["hardware"], "data": data}


def _each_task_once(cohorts: list[Cohort]) -> Iterator[list[Cohort]]:
    """Splits the cohorts into groups in which each task occurs once.

    A model may have been run twice on one task, with different data. Each such cohort gets its own group, and is left
    out of the mean over the other tasks.
    """
    unique = []
    for of_task in grouped(cohorts, lambda cohort: (cohort.task, cohort.text)).values():
        if len(of_task) == 1:
            unique += of_task
        else:
            yield from ([cohort] for cohort in of_task)
    if unique:
        yield unique


def _suite(cohorts: Sequence[Cohort], key: SuiteKey) -> Suite:
    first = cohorts[0]
    by_task = {cohort.subject or cohort.quantity: cohort for cohort in cohorts}
    if first.text and len(by_task) < len(cohorts):  # the corpora have the same name, and differ only in their folders
        by_task = {str(cohort.text): cohort for cohort in cohorts}
    tasks = sorted(by_task, key=GLUE_TASKS.index) if _kind(first) == GLUE else sorted(by_task)
    by_label: dict[str, dict[str, Variant]] = {}
    for task in tasks:
        for variant in by_task[task].variants:
            by_label.setdefault(variant.label, {})[task] = variant
    rows = tuple(_variant(by_label[label], first.quantity, is_averaged=len(tasks) > 1) for label in sorted(by_label))
    complete = tuple(row for row in rows if seed_means(row.results, tasks))
    labels = frozenset(by_label).union(*(cohort.unfinished for cohort in cohorts))
    return Suite(
        name=first.name if all(cohort.name == first.name for cohort in cohorts) else first.model,
        task=_kind(first),
        text=None,
        measure=first.measure,
        variants=complete,
        unfinished=labels - {variant.label for variant in complete},
        model=first.model,
        model_hash=first.model_hash,
        quantity=first.quantity,
        parts={task: by_task[task] for task in tasks},
        rows=rows,
        key=key,
    )


def _variant(parts: Mapping[str, Variant], quantity: Quantity, *, is_averaged: bool) -> SuiteVariant:
    """Collects one activation's results by task.

    A suite with a single task uses the headline score, to agree with the comparison on that task.
    """

    def value(run: Run) -> float:
        return 100 * task_score(run.summary) if is_averaged and quantity == "score" else values_of(run)[quantity]

    results = {}
    for task, variant in parts.items():
        results[task] = {seeds: value(run) for seeds, run in variant.runs.items()}
    first = next(iter(parts.values()))
    return SuiteVariant(first.label, first.runs, parts=parts, results=results)


def _has_only_baseline(suite: Suite, baseline: Baseline) -> bool:
    if len(suite.variants) != 1 or suite.unfinished:
        return False
    return suite.find_variant(baseline_in(suite, baseline)) is not None


def _have_same_data(first: Suite, second: Suite) -> bool:
    """Whether the suites use the same data and metric on their shared tasks.

    Other tasks are ignored, since all runs of a model may have failed on a task.
    """

    def data(suite: Suite, task: str) -> tuple[str, str]:
        run = suite.parts[task].runs[0]
        return run.info["data"]["hash"], run.summary["headline"]["metric"]

    in_both = first.parts.keys() & second.parts.keys()
    return bool(in_both) and all(data(first, task) == data(second, task) for task in in_both)
