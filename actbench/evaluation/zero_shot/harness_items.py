"""Converts lm-evaluation-harness' logged samples into `Item`s, to compute metrics that the harness lacks."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from actbench.data.tasks.requests import Item, Request, RequestTask
from actbench.evaluation.zero_shot.metrics import Score

Sample = Mapping[str, Any]  # an item's `doc`, the `arguments` of its requests, and the model's `resps` to them


def each_once(samples: Mapping[str, Sequence[Sample]]) -> Iterator[tuple[str, Sample]]:
    """Yields (task name, sample) once per item. The harness logs an item once for each of the task's filters."""
    for name, of_task in samples.items():
        by_item = {sample["doc_id"]: sample for sample in of_task}
        for sample in by_item.values():
            yield name, sample


def scored_items(
    name: str, tasks: Mapping[str, Any], samples: Mapping[str, Sequence[Sample]]
) -> tuple[RequestTask, list[list[Score]]] | None:
    """Merges the harness' tasks into one task, and returns it with the scores of each item.

    Returns None unless every item has exactly one right answer.
    """
    items = []
    scores = []
    for task_name, sample in each_once(samples):
        item = _item(tasks[task_name], sample)
        if item is None:
            return None
        items.append(item)
        scores.append([score for score, *_ in sample["resps"][: len(item.requests)]])
    has_choices = any(len(item.requests) > 1 for item in items)
    return RequestTask(name, "choice" if has_choices else "last word", tuple(items), "acc", {}), scores


def _item(task: Any, sample: Sample) -> Item | None:
    if task.config.process_results is not None or task.config.doc_to_target is None:
        return None  # the task's own code decides what is correct, and its target may be a placeholder
    item_id = str(sample["doc_id"])
    if task.OUTPUT_TYPE == "loglikelihood":
        return Item(item_id, (Request(*sample["arguments"][0]),))
    if task.OUTPUT_TYPE != "multiple_choice":
        return None

    choices = task.doc_to_choice(sample["doc"])
    # Where the choices are contexts, as in WinoGrande, the target is the continuation that they share.
    gold = task.doc_to_text(sample["doc"]) if task.multiple_input else sample["target"]
    if isinstance(gold, str) and gold in choices:
        gold = choices.index(gold)
    if gold not in range(len(choices)):  # several are right, or none
        return None
    with_question = sample["arguments"][: len(choices)]  # acc_mutual_info repeats the choices without the question
    return Item(item_id, tuple(Request(*texts) for texts in with_question), int(gold))
