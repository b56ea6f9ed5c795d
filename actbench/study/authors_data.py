"""Ensures that an imported study is trained again on the data of its author's runs.

An archive holds no data, and its paths may match other files on the reviewer's machine. So hashes are compared. A
*dataset* is named by its role for a model, such as "the corpus" or "the task sst2".
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from actbench.data.tasks.base import file_facts
from actbench.data.tasks.requests import RequestTask
from actbench.errors import BadInput, Problem
from actbench.evaluation.evaluate import Evaluation
from actbench.evaluation.load import TOKENIZER
from actbench.evaluation.perplexity import with_remainder
from actbench.evaluation.training_data import tokens_hash
from actbench.legacy.corpora import versions_of
from actbench.store import Run, identity_hash
from actbench.study.follow_ups import (
    FinetuneFollowUp,
    FollowUp,
    TextFollowUp,
    ZeroShotFollowUp,
    load_tasks,
    plan_follow_up,
    zero_shot_tasks,
)
from actbench.study.graph import Graph
from actbench.study.record import is_imported, read_record, started_runs
from actbench.training.hf.import_model import ImportPlan
from actbench.training.plan import Plan

CORPUS, EVALUATION_CORPUS = "the corpus or tokenizer", "an evaluation corpus"

Hashes = Iterator[tuple[str, str]]  # datasets and their hashes


def check_authors_data(graph: Graph) -> None:
    """Raises BadInput if the study is imported, and would read a dataset that differs from the author's.

    Datasets that none of the author's finished runs used are not checked.
    """
    if graph.file is None or not is_imported(graph.file.parent):
        return
    record = read_record(graph.file.parent)
    assert record is not None
    runs = [run for run in started_runs(record, graph.file.parent, record.all_ids) if run.is_finished]
    authors: dict[tuple[str, str], set[str]] = defaultdict(set)  # by model and dataset
    for run in runs:
        for dataset, digest in _recorded(run):
            authors[run.info["recipe"]["name"], dataset].add(digest)
    parents = {(run.info["recipe"]["name"], tokens_hash(run)): run for run in runs if run.kind == "pretrain"}

    problems = []
    plans = [(node, node.plan) for node in graph.nodes if isinstance(node.plan, Plan | ImportPlan)]
    distinct = {(node.model, _corpus_hash(plan), node.follow_ups): plan for node, plan in plans}
    for (model, corpus_hash, follow_ups), plan in distinct.items():
        planned = list(_of_pretraining(plan))
        if parent := parents.get((model, corpus_hash)):
            for follow_up in follow_ups:
                planned += _of_follow_up(follow_up, plan, parent)
        for dataset, digest in planned:
            if digest not in authors.get((model, dataset), {digest}):
                problems.append(f"{dataset} of {model} differs from the author's")
    if problems:
        remedy = "put the author's files where the study and its recipes expect them"
        if any(map(versions_of, runs)):
            remedy = "the author used the built-in corpus of an earlier release"
        hint = f"{remedy}; to train on other data, copy the study's files out of that folder"
        raise BadInput(Problem(message, str(graph.file), hint=hint) for message in dict.fromkeys(problems))


def _recorded(run: Run) -> Hashes:
    """Yields the datasets that a finished run has read."""
    data: Mapping[str, Any] = run.info["data"]
    if run.kind == "pretrain":
        yield CORPUS, tokens_hash(run)
        for name, facts in data.get("validation_sets", {}).items():
            yield f"the validation set {name}", facts["hash"]
    elif run.kind == "finetune":
        yield f"the task {run.task}", _splits_hash(data)
    elif run.measure == "transfer":
        yield f"the test set {data['test']}", data["sha256"]
    elif run.measure == "zero-shot":
        yield f"the zero-shot task {run.task}", data["items_sha256"]
    else:
        yield EVALUATION_CORPUS, data["hash"]
        yield EVALUATION_CORPUS, with_remainder(data["hash"])  # the same corpus, if an earlier release scored a BERT


def _corpus_hash(plan: Plan | ImportPlan) -> str:
    """For a published model, the hash of its files."""
    return plan.tokens.hash if isinstance(plan, Plan) else identity_hash(plan.identity["data"])


def _splits_hash(facts: Mapping[str, Any]) -> str:
    return identity_hash({name: split["examples_sha256"] for name, split in facts["splits"].items()})


def _of_pretraining(plan: Plan | ImportPlan) -> Hashes:
    yield CORPUS, _corpus_hash(plan)
    if isinstance(plan, Plan):
        for name, facts in plan.set_facts.items():
            yield f"the validation set {name}", facts["hash"]


def _of_follow_up(follow_up: FollowUp, plan: Plan | ImportPlan, parent: Run) -> Hashes:
    """Yields the datasets of a downstream job. `parent` is one of the author's models, trained on the plan's data."""
    if isinstance(follow_up, FinetuneFollowUp):
        for data in load_tasks(follow_up, plan.recipe):
            yield f"the task {data.task.name}", _splits_hash(data.facts)
        for test in follow_up.transfer:
            yield f"the test set {test.task}", file_facts([Path(test.data)])["sha256"]
    elif isinstance(follow_up, ZeroShotFollowUp):
        for task in zero_shot_tasks(follow_up):
            if isinstance(task, RequestTask):  # the items of lm-evaluation-harness are known only after scoring
                yield f"the zero-shot task {task.name}", task.facts["items_sha256"]
    elif isinstance(follow_up, TextFollowUp) and follow_up.files:
        if isinstance(plan, Plan):
            parent = _WithTokenizer(parent.folder, plan.tokens.tokenizer_file)
        (evaluation,) = plan_follow_up(parent, follow_up, parent.folder.parent)
        assert isinstance(evaluation, Evaluation)
        yield EVALUATION_CORPUS, evaluation.record["data"]["hash"]


@dataclass(frozen=True)
class _WithTokenizer(Run):
    """A run with a copy of its tokenizer, which an archive without weights may omit."""

    tokenizer: Path

    def file(self, name: str) -> Path:
        return self.tokenizer if name == TOKENIZER else super().file(name)
