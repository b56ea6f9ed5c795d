"""Zero-shot evaluation of pre-trained GPTs, on request files and on tasks of lm-evaluation-harness.

A request file lists a task's contexts and candidate continuations (see data/tasks/requests.py).
"""

import json
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from itertools import islice
from pathlib import Path
from typing import Any, cast

from actbench.data.corpus.eos import contains_eos
from actbench.data.tasks.requests import BLIMP, MAIN_METRICS, RequestTask, load_blimp, load_requests, task_folder
from actbench.data.tokens.information_loss import lost_parts
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.evaluation.evaluate import Evaluation, EvaluationFacts, Result
from actbench.evaluation.kinds import check_decoder
from actbench.evaluation.load import check_reads_text, start_tokens
from actbench.evaluation.task_warnings import warn_of_constant
from actbench.evaluation.text import eos_strings_of, lossy_identity
from actbench.evaluation.zero_shot.metrics import gives_one_answer, summarize
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.evaluation.zero_shot.task_names import LOCAL, HarnessTask
from actbench.files import no_folder
from actbench.messages import log
from actbench.nn.gpt import Gpt
from actbench.store import Run, identity_hash
from actbench.store.schema import DataRecord, Summary, TaskRecord, data_record

BATCH_SIZE = 32


def find_tasks(names: Sequence[str], data: Path | None, limit: int | None) -> list[RequestTask | HarnessTask]:
    """Looks up each task in the folder `data` and, if it is not there, in lm-evaluation-harness.

    Raises BadInput for every task that is in neither, and for files that cannot be read.
    """
    if data is not None and not data.is_dir():
        raise no_folder(data, "give the folder that holds the tasks' folders")
    tasks: list[RequestTask | HarnessTask] = []
    problems: list[Problem] = []
    for name in dict.fromkeys(names):
        try:
            tasks.append(_find(name, data, limit, alone=len(names) == 1))
        except BadInput as error:
            problems += error.problems
    if problems:
        raise BadInput(problems)
    return tasks


def _find(name: str, data: Path | None, limit: int | None, alone: bool) -> RequestTask | HarnessTask:
    if not name or Path(name).name != name:
        raise BadInput(Problem(f"'{name}' is not a task's name", "--tasks", hint=f"known: {', '.join(LOCAL)}"))
    if data is not None and name == BLIMP:
        return load_blimp(data, limit, alone=alone)
    if data is not None and (name in LOCAL or task_folder(name, data)):
        return load_requests(name, data, limit, alone=alone)
    if find_spec("lm_eval") is None:
        if name in LOCAL:
            hint = "give --data DIR, the folder that holds its files, or install actbench with its extra [eval]"
            raise BadInput(Problem(f"{name} is read from request files", "--tasks", hint=hint))
        hint = unknown_name_hint(name, LOCAL)
        hint += "; other tasks come with lm-evaluation-harness, which is actbench's extra [eval]"
        raise BadInput(Problem(f"unknown task '{name}'", "--tasks", hint=hint))
    from actbench.evaluation.zero_shot.harness import check_name

    check_name(name)
    return HarnessTask(name, limit)


def plan_zero_shot(
    parent: Run,
    tasks: Sequence[RequestTask | HarnessTask],
    runs: Path,
    batch_size: int = BATCH_SIZE,
    literal_end: bool | None = None,
    *,
    renew: bool = False,
) -> list[Evaluation]:
    """Plans one evaluation per task. Raises BadInput unless `parent` is a finished pre-training run of a GPT.

    For `literal_end`, see Text. With `renew`, a task is scored again if its stored result comes from a release that did
    not measure bits per byte.
    """
    check_decoder(parent)
    check_reads_text(parent)
    plans: list[Evaluation] = []
    for task in tasks:
        identity: dict[str, Any] = {"measure": "zero-shot", "task": task.name}
        tokenization = _tokenization_identity(parent, task, literal_end)
        identity |= tokenization | lossy_identity(parent)
        if isinstance(task, HarnessTask):
            identity |= {"harness": version("lm_eval"), "limit": task.limit, "seeded": True}
            if MAIN_METRICS.get(task.name, "acc") != "acc":  # stored runs without this key use acc
                identity["headline"] = MAIN_METRICS[task.name]
        else:
            identity |= {"items": task.facts["items_sha256"], "headline": task.headline}
            if task.facts["of"] is None:
                identity["of"] = None
        record: EvaluationFacts = {
            "kind": "evaluate",
            "measure": "zero-shot",
            "hardware": {"batch_size": batch_size},
            # Placeholders for a run that fails. A successful measurement replaces these two.
            "task": {"name": task.name, "stand_in": False},
            "data": _data_record(parent, tokenization, {}),
        }
        measure = partial(_measure, parent, task, batch_size, literal_end)
        plan = Evaluation(parent, task.name, runs, identity, record, measure)
        plans.append(_stored_or_renewed(plan, renew))
    return plans


def _stored_or_renewed(plan: Evaluation, renew: bool) -> Evaluation:
    """Returns the plan, or a renewed copy with another identity, because a stored run cannot be overwritten.

    Once the renewed run is finished, it is always used, even without `renew`.
    """
    renewed = replace(plan, identity={**plan.identity, "renewed": True})
    if renewed.run.is_finished:
        return renewed
    # Some tasks never report bits per byte, so an outdated result is recognised by its lack of `cut_items`, which was
    # added in the same release.
    if renew and plan.run.is_finished and "cut_items" not in plan.run.summary:
        return renewed
    return plan


def _data_record(parent: Run, tokenization: dict[str, Any], facts: dict[str, Any]) -> DataRecord:
    """Returns the `data` section of run.json. Its hash covers the parent's training data and the items."""
    digest = identity_hash({"parent": parent.info["data"]["hash"], "items": facts.get("items_sha256"), **tokenization})
    return data_record(digest, facts)


def _tokenization_identity(parent: Run, task: RequestTask | HarnessTask, literal_end: bool | None) -> dict[str, Any]:
    """Returns identity entries for the tokenisation: a start token, or end-of-text tokens inside the items."""
    tokenization: dict[str, Any] = {}
    if start := start_tokens(parent):
        tokenization["start"] = start
    if isinstance(task, HarnessTask):  # its items are not known yet
        if literal_end is not None:
            tokenization["literal_end_of_text"] = literal_end
        return tokenization
    eos_strings = eos_strings_of(parent, literal_end)
    if any(contains_eos(request.context + request.continuation, eos_strings) for request in task.requests):
        tokenization["documents_end_at"] = eos_strings
    return tokenization


def _measure(
    parent: Run, task: RequestTask | HarnessTask, batch_size: int, literal_end: bool | None, model: Gpt
) -> Result:
    log.info(f"{task.name}: scoring {parent.id}")
    scorer = Scorer(parent, model, batch_size, literal_end)
    if isinstance(task, HarnessTask):
        from actbench.evaluation.zero_shot.harness import score_task

        kind = "harness"
        summary, facts = score_task(task, scorer)
        scorer.check_unknown(task.name)
        files = {}
    else:
        kind = task.kind
        summary, item_lines = _score_requests(task, scorer)
        facts = task.facts
        files = {"items.jsonl": item_lines}
    if "constant_answer" in summary:
        warn_of_constant(task.name, f"{parent.id} gives")
    task_record: TaskRecord = {
        "name": task.name,
        "kind": kind,
        "metrics": list(summary["scores"]),
        "headline": summary["headline"]["metric"],
        "stand_in": False,
    }
    data = _data_record(parent, _tokenization_identity(parent, task, literal_end), facts)
    summary["tokenizer_drops"] = lost_parts(scorer.tokenizer, scorer.unknown_share)
    if summary["tokenizer_drops"]:
        summary.pop("bits_per_byte", None)
        summary.pop("bits_per_byte_error", None)
    return Result({"task": task.name, **summary}, {"task": task_record, "data": data}, files)


def _score_requests(task: RequestTask, scorer: Scorer) -> tuple[Summary, str]:
    """Returns the run's summary, and a line of JSON for each item."""
    requests = []
    n_truncated_items = 0
    for item in task.items:
        encoded = [scorer.encode(request.context, request.continuation) for request in item.requests]
        n_truncated_items += any(request.is_truncated(scorer.length) for request in encoded)
        requests += encoded
    scorer.check_unknown(task.name)
    all_scores = iter(scorer.score(requests))
    scores = [list(islice(all_scores, len(item.requests))) for item in task.items]  # by item
    too_long = [request for request in requests if request.is_truncated(scorer.length)]
    n_split = sum(len(request.continuation) > scorer.length for request in too_long)

    summary = summarize(task, scores)
    summary["items"] = len(task.items)
    summary["cut_items"] = n_truncated_items
    summary["cut_contexts"] = len(too_long) - n_split
    summary["split_continuations"] = n_split
    if task.kind == "choice" and gives_one_answer(task, scores):
        summary["constant_answer"] = {task.name: True}
    summary["headline"] = {"metric": task.headline, "value": cast(float, summary["scores"][task.headline])}
    lines = []
    for item, item_scores in zip(task.items, scores, strict=True):
        row = {"id": item.id, "gold": item.gold, "log_likelihoods": [nats for nats, _ in item_scores]}
        lines.append(json.dumps(row) + "\n")
    return summary, "".join(lines)
