"""The caveats of a report: sentences that limit the scope of its verdicts.

Problems that could make a verdict wrong are not handled here, because the analysis then gives no verdict at all. See
analysis/reasons.py.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise

from actbench.analysis.cohorts import cohorts, grouped
from actbench.analysis.grids import shared_draws
from actbench.analysis.plan import late_changes
from actbench.analysis.results import Results
from actbench.analysis.rows import Observation, finished, runs_of
from actbench.config import Recipe
from actbench.report.numbers import join, plural
from actbench.store import Run
from actbench.store.index import changes
from actbench.store.schema import MANY_CUT

# The papers' smallest models and shortest training runs exceed these.
PAPER_PARAMETERS, PAPER_TOKENS = 100e6, 1e9
MACHINE_KEYS = "processor", "gpu", "threads", "devices", "pieces", "compiled", "fused_dropout", "actbench", "libraries"


def caveats(results: Results) -> list[str]:
    """Returns caveats on late changes, missing runs, small scale, synthetic data, machines and tuning."""
    runs = [run for run in results.runs if run.is_finished]
    return [
        *_late_changes(results),
        *missing_runs(results),
        *_pretraining([run for run in runs if run.measure == "pretrain"]),
        *_task_data(runs),
        *_truncated_examples(runs),
        *_machines(results),
        *_shared_learning_rates(results),
        *_unequal_searches([run for run in runs if run.kind == "finetune"], results.chosen),
    ]


def _late_changes(results: Results) -> Iterator[str]:
    for n_finished, parts in late_changes(results.plan.statements):
        yield f"Stated or changed after {plural(n_finished, 'run')} had finished: the study's {join(parts)}."


def missing_runs(results: Results) -> Iterator[str]:
    statuses = Counter(run.status for run in results.runs if not run.is_finished)
    missing = [f"{number} {status}" for status, number in sorted(statuses.items())]
    if results.plan.not_begun:
        missing.append(f"{results.plan.not_begun} not started")
    if missing:
        yield f"The results exclude {plural(statuses.total() + results.plan.not_begun, 'run')} ({join(missing)})."


def _pretraining(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on small models and on the built-in corpus."""
    if not runs:
        return
    recipes = [run.recipe for run in runs]
    parameters = max(run.info["model"]["parameters"] for run in runs)
    tokens = max(run.summary["tokens"] for run in runs)
    on_text = any(recipe.corpus.source != "recall" for recipe in recipes)  # ReBased's models of recall are small too
    if on_text and (parameters < PAPER_PARAMETERS or tokens < PAPER_TOKENS):
        yield "These are small-scale results: papers usually train 100 M parameters or more on billions of tokens."
    if any(map(_has_builtin_text, recipes)):
        yield "The built-in corpus is small and of one genre, not a general pre-training corpus."


def _has_builtin_text(recipe: Recipe) -> bool:
    parts = recipe.corpus.parts if recipe.corpus.source == "mixture" else [recipe.corpus]
    return any(part.source == "builtin" for part in parts)


def _task_data(runs: Sequence[Run]) -> Iterator[str]:
    """Yields caveats on synthetic or subsampled task data, and on epochs selected on the reported data."""
    tuned = [run for run in runs if run.measure == "finetune"]
    stand_ins = _tasks(run for run in tuned if run.info["task"]["stand_in"])
    if stand_ins:
        yield (
            f"The data of {stand_ins} is a synthetic stand-in. The scores show that fine-tuning works, but "
            "cannot be compared with published ones. Chance level is an accuracy of 50% or a correlation of 0."
        )
    if subsets := {_subset_size(run) for run in runs if run.measure == "zero-shot" and run.info["data"]["subset"]}:
        yield f"Zero-shot scores on a subset cannot be compared with published ones: {join(sorted(subsets))}."
    official = _tasks(run for run in tuned if run.info["finetune"].get("protocol") == "official")
    if official:
        yield (
            f"The score on {official} is that of the best epoch on the development set itself (protocol official). "
            "This inflates every activation's score, and the noisiest activation's score the most."
        )


def _subset_size(run: Run) -> str:
    """Describes how many items a zero-shot run was scored on and, for BLiMP, how many paradigms."""
    data = run.info["data"]
    paradigms = f", {data['paradigms']} of {data['of_paradigms']} paradigms" if "paradigms" in data else ""
    of = "items" if data["of"] is None else f"of {data['of']:,}"
    return f"{run.info['task']['name']} ({data['items']:,} {of}{paradigms})"


def shared_subset_notes(observations: Iterable[Observation]) -> Iterator[str]:
    """Yields a note for each training-set size at which several pairs were fine-tuned on the same random subset."""
    by_size = grouped(finished(observations), lambda each: each.setup.suite and each.setup.suite.train_size)
    for size, of_size in by_size.items():
        if isinstance(size, int) and (draws := shared_draws((each.seed, each.repeat) for each in of_size)):
            yield (
                f"The pairs share {plural(len(draws), 'random subset')} of {size:,} training examples, so the verdicts "
                "hold only for those examples. To give each pair its own subset, delete these runs and fine-tune again."
            )


def _truncated_examples(runs: Sequence[Run]) -> Iterator[str]:
    for task, of_task in grouped([run for run in runs if run.task], lambda run: run.task).items():
        shares = []
        for run in of_task:
            shares += [share for name, share in run.summary.get("truncated", {}).items() if name != "train"]
        if max(shares, default=0.0) >= MANY_CUT:
            yield f"On {task}, {max(shares):.0%} of the scored examples exceeded the context length and were truncated."


def _tasks(runs: Iterable[Run]) -> str:
    """Names the runs' tasks, as in "cola and rte"; empty without runs."""
    return join(sorted({run.info["task"]["name"] for run in runs}))


def _machines(results: Results) -> Iterator[str]:
    """Yields a caveat on the hardware and software that differ between compared runs, by their keys in runs.csv."""
    differing: set[str] = set()
    for comparison in results.comparisons:
        runs = runs_of([*comparison.observations, *comparison.baseline_observations])
        for first, other in pairwise(runs):
            differing.update(changes(first.info["environment"], other.info["environment"]))
            differing.update(changes(first.info["hardware"], other.info["hardware"]))
    if keys := [key for key in sorted(differing) if key.partition(".")[0] in MACHINE_KEYS]:
        yield f"Some compared runs differ in {join(keys)}, so rounding differs and speeds are not comparable."


def _shared_learning_rates(results: Results) -> Iterator[str]:
    untuned = []
    for comparison in results.pretraining:
        runs = runs_of([*comparison.observations, *comparison.baseline_observations])
        if len({run.recipe.optimizer.lr for run in runs}) == 1 and not results.grids.is_tuned(runs[0]):
            untuned.append(comparison.setup.model)
    if untuned:
        yield f"In {join(dict.fromkeys(untuned))}, the verdicts hold for one learning rate, which was not tuned."


def _unequal_searches(runs: Sequence[Run], chosen: Sequence[str]) -> Iterator[str]:
    """Yields a caveat if one activation was fine-tuned over more grid points than another."""
    uneven: dict[str, list[str]] = {}
    for cohort in cohorts(runs, chosen):
        points = {variant.label: choice.points for variant in cohort.variants for choice in variant.choices.values()}
        if len(set(points.values())) > 1:
            searches = join(f"{name} over {plural(number, 'grid point')}" for name, number in points.items())
            uneven.setdefault(searches, []).append(f"{cohort.task} of {cohort.name}")
    for searches, places in uneven.items():
        yield f"On {join(places)}, we tuned {searches}. The verdicts compare each activation with its tuning budget."
