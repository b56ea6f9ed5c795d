"""Fine-tuned models on other data: scores on a data set of the same kind, and predictions for GLUE's test sets."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, replace
from functools import cache, partial
from pathlib import Path
from typing import Any, Literal

import numpy as np

from actbench.data import squad
from actbench.data.encoding import EncodedExamples
from actbench.data.glue import NLI, SUBMITTED, TestSet, load_tests, read_nli
from actbench.data.tasks import AnyExample, Example, Task, digest
from actbench.errors import BadInput, Problem, Say, nearest
from actbench.evaluation.evaluate import Evaluation, Result
from actbench.evaluation.load import TOKENIZER, WEIGHTS, check_keeps_weights, load_on_device, settings_of, task_of
from actbench.evaluation.objectives import Labelling, Objective, Verdict, objective_of, predict
from actbench.nn.bert import BertClassifier, Finetuned
from actbench.store import Run, identity_hash
from actbench.store.atomic import check_new, new_folder, write_json, write_text

TestName = Literal["snli", "nli", "squad", "triviaqa"]

INFERENCE = ("snli", "nli")  # pairs to label as MNLI's
QUESTIONS = ("squad", "triviaqa")  # in SQuAD's format
SNLI_ROWS = 9_824  # labelled pairs of SNLI's test set; its development set has more


@cache
def read_test(test: str, file: Path) -> tuple[tuple[AnyExample, ...], dict[str, Any]]:
    """Returns the examples of a test file, and its facts. Raises BadInput for an unknown name and a broken file."""
    if test in INFERENCE:
        pairs, facts = read_nli(file)
        subset = {"official_rows": SNLI_ROWS, "subset": len(pairs) < SNLI_ROWS} if test == "snli" else {}
        return tuple(pairs), {**facts, **subset}
    if test in QUESTIONS:
        questions, facts = squad.read_questions(file, training=False)
        unanswerable = sum(not question.answers for question in questions)
        counts = {"rows": len(questions), "without_answer": unanswerable, "examples_sha256": digest(questions)}
        return tuple(questions), {**facts, **counts}
    raise BadInput(Problem(f"there is no test '{test}'", "--task", hint=nearest(test, [*INFERENCE, *QUESTIONS])))


def plan_transfer(parent: Run, test: str, file: Path, runs: Path) -> Evaluation:
    """Plans to test a fine-tuned run on the examples in `file`.

    Raises BadInput if the run kept no weights, its task does not match the test, or the file is unusable.
    """
    examples, facts = read_test(test, file)
    check_keeps_weights(parent)
    learned, sha256 = task_of(parent), facts["examples_sha256"]
    if not suits(learned, test):
        requirement = f"a task with the labels {', '.join(NLI)}" if test in INFERENCE else "questions on texts"
        labels = f" ({', '.join(learned.labels)})" if learned.labels else ""
        hint = "a run fine-tuned on mnli" if test in INFERENCE else "a run fine-tuned on squad"
        raise BadInput(Problem(f"{parent.id} learned {learned.name}{labels}; {test} tests {requirement}", hint=hint))
    task = replace(learned, name=f"{learned.name} to {test}")
    data_hash = identity_hash({"parent": parent.info["data"]["hash"], "examples": sha256})
    record = {
        "kind": "evaluate",
        "measure": "transfer",
        "task": {**asdict(task), "headline": task.headline},
        "data": {"hash": data_hash, "learned": learned.name, "test": test, **facts},
    }
    identity = {"measure": "transfer", "test": test, "examples": sha256}
    return Evaluation(parent, test, runs, identity, record, partial(_measure, parent, task, examples))


def suits(learned: Task, test: str) -> bool:
    """Whether the fine-tuning task matches the test: both have NLI's three labels, or both are question answering."""
    return learned.kind == "spans" if test in QUESTIONS else set(learned.labels) == set(NLI)


def outputs_of(
    model: Finetuned, run: Run, examples: Sequence[AnyExample]
) -> tuple[Objective, EncodedExamples, list[np.ndarray]]:
    """Returns the run's kind of task, the examples as its inputs, and the model's outputs for them, in fp32."""
    settings = settings_of(run)
    objective = objective_of(task_of(run), settings)
    length = min(settings.length, model.encoder.length)
    encoded = objective.encode(run.file(TOKENIZER), examples, length)
    return objective, encoded, predict(model, encoded)


def _measure(parent: Run, task: Task, examples: Sequence[AnyExample], model: Finetuned, say: Say) -> Result:
    objective, encoded, outputs = outputs_of(model, parent, relabelled(examples, task))
    chosen = Verdict({}, null_threshold=parent.summary.get("null_threshold"))
    verdict = objective.judge(encoded, outputs, chosen)
    summary = {
        "task": task.name,
        "scores": {"test": verdict.scores},
        "headline": {"metric": task.headline, "value": verdict.scores[task.headline]},
        "examples": len(examples),
    }
    return Result(summary, files={} if verdict.predictions is None else {"predictions.json": verdict.predictions})


def relabelled(examples: Sequence[AnyExample], learned: Task) -> list[AnyExample]:
    """Maps NLI label indices to the fine-tuning task's label order. Questions are returned unchanged."""
    return [
        replace(example, label=float(learned.labels.index(NLI[int(example.label)])))
        if isinstance(example, Example)
        else example
        for example in examples
    ]


def plan_predictions(runs: Sequence[Run], data: Path, folder: Path) -> list[tuple[Run, list[TestSet]]]:
    """Returns each run with the test sets to answer, from GLUE's TSV files in `data`.

    Raises BadInput for a run that learned none of GLUE's tasks or keeps no weights, for two runs of one task, for
    broken files, and for a `folder` that has files: one call writes a submission.
    """
    check_new(folder)
    problems: list[Problem] = []
    by_task: dict[str, Run] = {}
    for run in runs:
        try:
            check_keeps_weights(run)
            run.file(WEIGHTS)
        except BadInput as error:
            problems += error.problems
            continue
        task = task_of(run).name
        if task not in SUBMITTED:
            problems.append(Problem(f"{run.id} learned {task}, which is not a GLUE task"))
        elif task in by_task:
            problems.append(Problem(f"{by_task[task].id} and {run.id} both learned {task}", hint="one run a task"))
        by_task[task] = run
    if problems:
        raise BadInput(problems)
    return [(run, load_tests(task, data)) for task, run in by_task.items()]


def write_predictions(planned: Sequence[tuple[Run, list[TestSet]]], folder: Path) -> dict[str, Any]:
    """Predicts every test set, then creates `folder` atomically with all the predictions.

    Returns JSON data: the folder, its files with the run behind each, and the files missing from a full submission.
    Raises RunFailed for non-finite outputs.
    """
    texts: dict[str, str] = {}
    files: list[dict[str, Any]] = []
    for run, tests in planned:
        model = load_on_device(run)
        assert isinstance(model, BertClassifier)
        for test in tests:
            objective, _, outputs = outputs_of(model, run, test.examples)
            assert isinstance(objective, Labelling)
            texts[f"{test.name}.tsv"] = test.written(objective.answers(outputs).astype(float).tolist())
            files.append({"file": f"{test.name}.tsv", "task": task_of(run).name, "run": run.id, "test": test.facts})
    folder = folder.resolve()  # before it is replaced: it may be the working folder
    with new_folder(folder) as complete:
        for name, text in texts.items():
            write_text(complete / name, text)
        write_json(complete / "provenance.json", {"files": files})
    expected = [f"{name}.tsv" for names in SUBMITTED.values() for name in names]
    return {"folder": str(folder), "files": files, "missing": [name for name in expected if name not in texts]}
