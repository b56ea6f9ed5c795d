"""Evaluates finished runs. Each result is stored as a run of its own, whose parent is the evaluated run.

A result is identified by a hash of its identity: a dictionary of everything that the result depends on.
"""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property, lru_cache, partial
from pathlib import Path
from typing import Any, Literal, NotRequired, TypedDict

import torch

from actbench.errors import ActbenchError, BadInput, Interrupted, RunFailed
from actbench.evaluation.load import TOKENIZER, WEIGHTS, device_of, load_on_device
from actbench.store import Run, RunWriter, environment, identity_hash
from actbench.store.atomic import write_json, write_text
from actbench.store.schema import AnalysisRecord, DataRecord, Description, HardwareRecord, Kind, Summary, TaskRecord
from actbench.store.writer import PlannedRun


class Batching(TypedDict):
    batch_size: int


class EvaluationFacts(TypedDict):
    """The sections of an evaluation's run.json that it does not take from its parent or the machine."""

    kind: Kind
    measure: NotRequired[Literal["transfer", "zero-shot"]]
    analysis: NotRequired[AnalysisRecord]
    task: NotRequired[TaskRecord]
    data: DataRecord
    hardware: NotRequired[Batching]  # only if the user can choose the batch size


class MeasuredSections(TypedDict, total=False):
    """Sections of run.json that are fully known only after measuring. They replace those of the planned record."""

    task: TaskRecord
    data: DataRecord


@dataclass(frozen=True)
class Result:
    """The outcome of a measurement. `record` goes into run.json, and `files` maps file names to text or JSON data."""

    summary: Summary
    record: MeasuredSections = field(default_factory=MeasuredSections)
    files: Mapping[str, object] = field(default_factory=dict)


@dataclass(frozen=True)
class Evaluation(PlannedRun):
    """A planned measurement of a finished run. `measure` takes that run's model, and returns the result.

    The result depends only on `identity` and on the parent's files named in `reads`. Evaluations that agree on both
    share one run in the folder `runs`. `record` goes into that run's run.json.
    """

    parent: Run
    name: str
    runs: Path
    identity: Mapping[str, object]
    record: EvaluationFacts
    measure: Callable[[Any], Result]
    reads: tuple[str, ...] = (WEIGHTS, TOKENIZER)

    @cached_property
    def folder(self) -> Path:
        files = {name: self.parent.file_hashes[name] for name in self.reads}
        identity = {"kind": self.record["kind"], "parent": files, **self.identity}
        return self.runs / f"{self.parent.id}-{self.name}-{identity_hash(identity)}"


def evaluate(evaluations: Iterable[Evaluation]) -> Iterator[Run]:
    """Performs the evaluations that have no stored result, and yields the run that holds each evaluation's result.

    A failure does not stop the other evaluations, and is raised at the end: BadInput for unusable data or weights,
    RunFailed for a non-finite result.
    """
    model_of = lru_cache(maxsize=1)(load_on_device)  # consecutive evaluations of a model load it once
    errors: list[Exception] = []
    for evaluation in evaluations:
        try:
            yield evaluation.write_once(partial(_measure, evaluation, model_of))
        except Interrupted:
            raise
        except Exception as error:
            errors.append(error)
    if len(errors) == 1:
        raise errors[0]
    if errors:
        bad_inputs = [error for error in errors if isinstance(error, BadInput)]
        if bad_inputs == errors:
            raise BadInput(problem for error in bad_inputs for problem in error.problems)
        raise RunFailed("\n".join(map(str, errors))) from errors[0]


def _measure(evaluation: Evaluation, model_of: Callable[[Run], Any], writer: RunWriter) -> None:
    began = time.perf_counter()
    try:
        result = evaluation.measure(model_of(evaluation.parent))
    except Interrupted:
        raise
    except Exception as error:
        if not isinstance(error, BadInput):  # bad input leaves no run to report on
            writer.describe(_description(evaluation.parent, evaluation.record))
        writer.fail(str(error) if isinstance(error, ActbenchError) else f"{type(error).__name__}: {error}")
        raise
    writer.describe(_description(evaluation.parent, {**evaluation.record, **result.record}))
    for name, content in result.files.items():
        if isinstance(content, str):
            write_text(writer.folder / name, content)
        else:
            write_json(writer.folder / name, content)
    writer.commit({**result.summary, "seconds": round(time.perf_counter() - began, 3)})


def _description(parent: Run, record: EvaluationFacts) -> Description:
    hardware: HardwareRecord = {
        "device": device_of(parent),
        "precision": "fp32",
        "compiled": False,
        "threads": torch.get_num_threads(),
    }
    if "hardware" in record:
        hardware["batch_size"] = record["hardware"]["batch_size"]
    description: Description = {
        "recipe": parent.info["recipe"],
        "code": parent.info.get("code", {}),
        "model": parent.info["model"],
        **record,
        "parent": parent.id,
        "hardware": hardware,
        "environment": environment(),
    }
    if parent.kind == "finetune":
        description["finetune"] = parent.info["finetune"]
        description["finetune_seed"] = parent.info["finetune_seed"]
    return description
