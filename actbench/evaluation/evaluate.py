"""Evaluates finished runs. Each result is stored as a run, identified by a hash of its inputs."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Any

import torch

from actbench.errors import ActbenchError, BadInput, Interrupted, RunFailed, Say
from actbench.evaluation.load import TOKENIZER, WEIGHTS, device_of, load_on_device, recipe_of
from actbench.store import Run, claim, environment, identity_hash
from actbench.store.atomic import write_json, write_text

INHERITED = ("recipe", "code", "model", "finetune", "finetune_seed")  # copied from the parent's run.json


@dataclass(frozen=True)
class Result:
    """A run's summary, further sections of its run.json, and its files by name: text, or JSON data."""

    summary: dict[str, Any]
    record: dict[str, Any] = field(default_factory=dict)
    files: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True)
class Evaluation:
    """A measurement of a finished run, by a function that takes its model.

    The result depends only on `identity` and the parent's files in `reads`; evaluations that agree on both share one
    run in the folder `runs`. `record` goes into that run's run.json.
    """

    parent: Run
    name: str
    runs: Path
    identity: dict[str, Any]
    record: dict[str, Any]
    measure: Callable[[Any, Say], Result]
    reads: tuple[str, ...] = (WEIGHTS, TOKENIZER)

    @cached_property
    def folder(self) -> Path:
        assert self.parent.manifest is not None
        files = {name: self.parent.manifest["files"][name] for name in self.reads}
        identity = {"kind": self.record["kind"], "parent": files, **self.identity}
        return self.runs / f"{self.parent.id}-{self.name}-{identity_hash(identity)}"

    @property
    def run(self) -> Run:
        """The run that holds the result, finished or not."""
        return Run(self.folder)


def evaluate(evaluations: Iterable[Evaluation], say: Say) -> Iterator[Run]:
    """Measures what has no result yet, and yields the runs that hold the results.

    A failure does not stop the other evaluations. It is raised at the end: BadInput for unusable text or weights,
    RunFailed for a non-finite result.
    """
    model_of = lru_cache(maxsize=1)(load_on_device)  # consecutive evaluations of a model load it once
    errors: list[Exception] = []
    for evaluation in evaluations:
        try:
            run = _evaluate(evaluation, model_of, say)
        except Interrupted:
            raise
        except Exception as error:
            errors.append(error)
        else:
            yield run
    if len(errors) == 1:
        raise errors[0]
    if errors:
        bad_input = [error for error in errors if isinstance(error, BadInput)]
        if len(bad_input) == len(errors):
            raise BadInput(problem for error in bad_input for problem in error.problems)
        raise RunFailed("\n".join(map(str, errors))) from errors[0]


def _evaluate(evaluation: Evaluation, model_of: Callable[[Run], Any], say: Say) -> Run:
    if evaluation.run.manifest is not None:
        return evaluation.run
    began = time.perf_counter()
    with claim(evaluation.folder) as writer:
        if evaluation.run.manifest is not None:  # another process has finished it meanwhile
            return evaluation.run
        try:
            result = evaluation.measure(model_of(evaluation.parent), say)
        except Interrupted:
            raise
        except Exception as error:
            if not isinstance(error, BadInput):  # bad input leaves no run to report on
                writer.describe(_record(evaluation, {}))
            writer.fail(str(error) if isinstance(error, ActbenchError) else f"{type(error).__name__}: {error}")
            raise
        writer.describe(_record(evaluation, result.record))
        for name, content in result.files.items():
            (write_text if isinstance(content, str) else write_json)(writer.folder / name, content)
        return writer.commit({**result.summary, "seconds": round(time.perf_counter() - began, 3)})


def _record(evaluation: Evaluation, more: dict[str, Any]) -> dict[str, Any]:
    parent, record = evaluation.parent, {**evaluation.record, **more}
    hardware = {"device": device_of(recipe_of(parent)), "precision": "fp32", "compiled": False}
    return {
        **{key: parent.info[key] for key in INHERITED if key in parent.info},
        **record,
        "parent": parent.id,
        "hardware": {**hardware, "threads": torch.get_num_threads(), **record.get("hardware", {})},
        "environment": environment(),
    }
