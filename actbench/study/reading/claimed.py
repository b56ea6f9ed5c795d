"""Checks that a study's downstream jobs provide what a claim needs: its measure, task and number of examples."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from actbench.analysis.plan import Claim
from actbench.analysis.quantities import BETTER, Quantity
from actbench.analysis.suites import TEXTS
from actbench.config import Recipe
from actbench.errors import unknown_name_hint
from actbench.study.follow_ups import FollowUp, PerplexityFollowUp, expected_runs
from actbench.study.schema import Study

Problems = Iterator[tuple[str, str, str]]  # the key, what is wrong there, and a hint

# For each measure, the downstream job that produces it, as its key and value in the study file. "score" is not listed,
# because every task produces a score.
MEASURED_BY: dict[Quantity, tuple[str, str]] = {
    "loss": ("eval", "perplexity"),
    "bits_per_byte": ("eval", "zero-shot"),
    "rank_up": ("analyze", "rank"),
    "rank_down": ("analyze", "rank"),
    "similarity": ("analyze", "similarity"),
    "units_needed": ("analyze", "units"),
    "largest_input": ("analyze", "units"),
}


class _PlannedTask(NamedTuple):
    name: str
    kind: str | None  # the task's suite, such as "glue"; a claim uses this name for the mean over the suite's tasks
    train_size: int | str | None


def unmeasured(claim: Claim, key: str, study: Study, recipes: Sequence[Sequence[Recipe]]) -> Problems:
    """Yields what the claim needs but the study does not measure. `recipes` holds each experiment's valid recipes."""
    if claim.quantity != "score" and not claim.is_on_pretraining:
        yield from _measure_problems(claim, key, study, recipes)
    elif claim.quantity == "score" and claim.task is None:
        yield f"{key}.measure", "a score needs a task", f"name it in {key}.task"
    else:
        yield from _unknown_task(claim, key, _scored_tasks(study, recipes))


def _measure_problems(claim: Claim, key: str, study: Study, recipes: Sequence[Sequence[Recipe]]) -> Problems:
    verb, kind = MEASURED_BY[claim.quantity]
    follow_ups: list[FollowUp] = []
    for experiment, experiment_recipes in zip(study.experiments, recipes, strict=True):
        models = [recipe.model for recipe in experiment_recipes if claim.model in (None, recipe.name)]
        if models:
            follow_ups += [each for each in experiment.follow_ups if dict(each).get(verb) == kind]
        if claim.quantity == "similarity" and any(model.n_layers < 2 for model in models):
            yield f"{key}.measure", "the model has only one layer", "raise model.n_layers"
    tasks = {_PlannedTask(name, each.suite, None) for each in follow_ups for name in each.task_names}
    texts = {str(each.files) for each in follow_ups if isinstance(each, PerplexityFollowUp) and each.files}
    if claim.quantity not in BETTER and claim.direction is None:
        yield f"{key}.measure", f"{claim.quantity} has no default direction", "add direction: higher, or lower"
    if not follow_ups:
        message = f"no downstream job of {claim.model or 'the study'} measures it"
        yield f"{key}.measure", message, f"add {{{verb}: {kind}}}"
    elif verb == "analyze" and claim.task is not None:
        yield f"{key}.task", f"{claim.quantity} has no tasks", "leave it out"
    elif verb == "eval" and claim.task is None:
        yield f"{key}.measure", f"{claim.quantity} needs a task", f"name it in {key}.task"
    elif len(texts) > len(tasks):
        yield f"{key}.task", "two of the corpora have the same file name", "rename one, or give their folders"
    else:
        yield from _unknown_task(claim, key, tasks)


def _unknown_task(claim: Claim, key: str, tasks: set[_PlannedTask]) -> Problems:
    """Yields a problem if the study lacks the claim's task, mean over tasks, or number of training examples."""
    claimed = [task for task in tasks if claim.task and claim.task in (task.name, task.kind)]
    of_size = {task.name for task in claimed if claim.train_size in (None, task.train_size)}
    if claim.task is not None and not claimed:
        known = {task.name for task in tasks} | {task.kind for task in tasks if task.kind}
        message = f"no run is fine-tuned or scored on the claim's task, '{claim.task}'"
        hint = unknown_name_hint(claim.task, sorted(known))
        if claim.task == TEXTS:
            hint = "it needs measure: loss, and follow_ups with eval: perplexity and a corpus"
        yield f"{key}.task", message, hint
    elif claim.train_size is not None and not of_size:
        sizes = sorted({str(task.train_size) for task in claimed if task.train_size})
        hint = f"the study has {' and '.join(sizes)}" if sizes else "leave it out"
        yield f"{key}.train_size", f"no run of the claim is fine-tuned with {claim.train_size} examples", hint
    elif len(of_size) == 1 and claim.task not in of_size:
        yield f"{key}.task", f"'{claim.task}' is a mean, which needs two tasks or more", f"write {min(of_size)}"


def _scored_tasks(study: Study, recipes: Sequence[Sequence[Recipe]]) -> set[_PlannedTask]:
    """Returns the tasks that any downstream job fine-tunes or evaluates on."""
    tasks = set()
    for experiment, experiment_recipes in zip(study.experiments, recipes, strict=True):
        if not experiment_recipes:  # its recipes have problems of their own
            continue
        for follow_up in experiment.follow_ups:
            for name in filter(None, (run.task for run in expected_runs(follow_up, experiment_recipes[0]))):
                is_transfer = name not in follow_up.task_names
                tasks.add(_PlannedTask(name, None if is_transfer else follow_up.suite, follow_up.train_size))
    return tasks
