"""Groups a model's tasks into suites, such as GLUE with 100 examples. A suite's tasks share a table and a mean.

A cohort is a group of runs that differ only in activation and seeds (cohorts.py). Evaluation corpora count as tasks.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from statistics import fmean

from actbench.analysis.cohorts import Cohort, grouped, run_setup
from actbench.analysis.rows import Suite, seed_means
from actbench.analysis.statistics import Spread, spread
from actbench.store.run import HELD_OUT
from actbench.store.schema import Summary

GLUE, PROBES, ZERO_SHOT, OWN, TEXTS = "glue", "probes", "zero-shot", "own-tables", "texts"
TRANSFER, VALIDATION_SETS = "transfer", "validation-sets"  # these suites have no mean
GLUE_TASKS = ("cola", "sst2", "mrpc", "stsb", "qqp", "mnli", "qnli", "rte", "wnli")  # in the order of its leaderboard
SQUAD_TASKS = ("squad", "squad_v2")  # each is a suite of its own
TITLES = {
    GLUE: "GLUE",
    PROBES: "stand-in tasks",
    ZERO_SHOT: "zero-shot tasks",
    OWN: "your own tasks",
    TEXTS: "other corpora",
    TRANSFER: "transfer tasks",
    VALIDATION_SETS: "named validation sets",
    "squad": "SQuAD",
    "squad_v2": "SQuAD 2.0",
}


class FinetuneResult(Summary):
    """A fine-tuned run's summary with its ID and its fine-tuning seed, as `actbench finetune --json` shows it."""

    run: str
    seed: int


def task_score(summary: Summary) -> float:
    """Returns a run's task score: its headline score, or for MNLI the mean over both evaluation sets."""
    metric, value = summary["headline"]["metric"], summary["headline"]["value"]
    sets = [scores for scores in summary["scores"].values() if isinstance(scores, dict)]
    if len(sets) > 1:
        return fmean(scores[metric] for scores in sets)
    assert value is not None, "a run without a finite score is not compared"
    return float(value)


def mean_over_tasks(results: Sequence[FinetuneResult], tasks: Collection[str]) -> Spread | None:
    """Averages run summaries over `tasks` for each `seed`, and returns the mean and spread over seeds.

    Only seeds that cover all tasks count. Returns None if there is no such seed, or only one task.
    """
    scores = {(result["seed"], 0, result["task"]): task_score(result) for result in results}
    means = seed_means(scores, list(tasks))
    return spread(means.values()) if len(set(tasks)) > 1 and means else None


def how_counted(sets: Mapping[str, Collection[str]]) -> str:
    """Returns a sentence on which score represents each task. `sets` lists each task's scored evaluation sets."""
    several = [f"{task} with the mean of {' and '.join(names)}" for task, names in sets.items() if len(names) > 1]
    if "mnli" in sets and len(sets["mnli"]) == 1:
        several = [f"mnli with {next(iter(sets['mnli']))} only, since dev_mismatched is missing"]
    return "; ".join(["Each task contributes one number, its headline score", *several]) + "."


def suites(cohorts: Iterable[Cohort]) -> Iterator[tuple[Suite, list[Cohort]]]:
    """Yields each suite with its cohorts, one per task. The cohorts must hold only runs that have a result."""
    measured = [cohort for cohort in cohorts if cohort.task or cohort.text not in (None, HELD_OUT)]
    groups = grouped(measured, lambda cohort: (_kind(cohort), cohort.train_size))
    for kind, train_size in sorted(groups, key=lambda key: _heading(*key)):
        for settings, alike in _by_settings(groups[kind, train_size]).items():
            heading = _heading(kind, train_size) + "".join(f", {key} {value}" for key, value in settings)
            for of_model in grouped(alike, lambda cohort: cohort.model_hash).values():
                for parts in _each_task_once(of_model):
                    model, names = parts[0].model, {part.name for part in parts}
                    name = names.pop() if len(names) == 1 else model
                    if kind == GLUE:
                        parts.sort(key=lambda part: GLUE_TASKS.index(str(part.task)))
                    yield Suite(model, name, kind, train_size, heading), parts


def _heading(kind: str, train_size: int | str | None) -> str:
    return TITLES[kind] if train_size is None else f"{TITLES[kind]} with {train_size} examples"


def _kind(cohort: Cohort) -> str:
    if cohort.task is None:
        return TEXTS
    if cohort.measure == "transfer":
        return TRANSFER
    if cohort.measure == "zero-shot":
        return ZERO_SHOT
    if cohort.variants[0].first.info["task"]["stand_in"]:
        return PROBES
    if cohort.task in SQUAD_TASKS:
        return str(cohort.task)
    return GLUE if cohort.task in GLUE_TASKS else OWN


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
    items = variant.first.summary.get("items", "subset") if variant.first.info["data"].get("subset") else "all"
    return {**shared["finetune"], **shared["hardware"], "items": items}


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
