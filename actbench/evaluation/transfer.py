"""Applies fine-tuned models to other data: scores a dataset of the same kind, or labels unlabelled rows."""

import csv
import io
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict, get_args

import numpy as np

from actbench.data.tasks import squad
from actbench.data.tasks.base import AnyExample, digest, file_facts, has_outer_space
from actbench.data.tasks.encoding import EncodedExamples
from actbench.data.tasks.glue import NLI, SUBMITTED, load_tests, read_nli
from actbench.data.tasks.overlap import TRAINED_ROWS, count_trained
from actbench.data.tasks.table import labels_of, read_labelled, read_unlabelled
from actbench.errors import BadInput, Problem, RunFailed, unknown_name_hint
from actbench.evaluation.evaluate import Evaluation, EvaluationFacts, Result
from actbench.evaluation.load import check_keeps_weights, load_on_device, settings_of, task_of, task_record
from actbench.evaluation.predict import are_finite, encode_examples, predict, predicted_labels, score_outputs
from actbench.evaluation.task_warnings import report_cuts, warn_of_constant, warn_of_texts
from actbench.files import csv_cell
from actbench.legacy.outer_space import stripping_tag
from actbench.messages import log
from actbench.store import Run, identity_hash
from actbench.store.atomic import check_new, new_folder, write_json, write_text
from actbench.store.run import PREDICTIONS
from actbench.store.schema import MANY_CUT, Summary, data_record

TestName = Literal["snli", "nli", "squad", "triviaqa", "table"]

INFERENCE = ("snli", "nli")  # sentence pairs with MNLI's labels
QA_TASKS = ("squad", "triviaqa")  # in SQuAD's format
TABLE = "table"  # has the columns and labels of the user's table that the run was fine-tuned on
SNLI_ROWS = 9_824  # labelled pairs of SNLI's test set; its development set has more


@cache
def read_test(test: str, file: Path) -> tuple[Sequence[Any], Mapping[str, object]]:
    """Returns a test file's examples and metadata. Raises BadInput for an unknown test name or a broken file."""
    if test in INFERENCE:
        pairs, facts = read_nli(file)
        subset = {"official_rows": SNLI_ROWS, "subset": len(pairs) < SNLI_ROWS} if test == "snli" else {}
        return pairs, {**facts, **subset}
    if test in QA_TASKS:
        questions, facts = squad.read_questions(file, training=False)
        unanswerable = sum(not question.answers for question in questions)
        counts = {"rows": len(questions), "without_answer": unanswerable, "examples_sha256": digest(questions)}
        return questions, {**facts, **counts}
    raise BadInput(Problem(f"there is no test '{test}'", "--task", hint=unknown_name_hint(test, get_args(TestName))))


def _read_table(run: Run, file: Path) -> tuple[Sequence[Any], Mapping[str, object]]:
    check_keeps_weights(run)
    if not _was_tuned_on_table(run):
        message = f"{run.id} was fine-tuned on {task_of(run).name}, not a table of your own"
        raise BadInput(Problem(message, hint="give a run made by `actbench finetune table`"))
    return read_labelled(file, task_of(run), run.info["data"])


def _was_tuned_on_table(run: Run) -> bool:
    return run.kind == "finetune" and run.info["data"].get("source") == TABLE


def plan_transfer(parent: Run, test: str, file: Path, runs: Path) -> Evaluation:
    """Plans to test a fine-tuned run on the examples in `file`.

    Raises BadInput if the run kept no weights, its task does not match the test, or the file is unusable.
    """
    examples, facts = _read_table(parent, file) if test == TABLE else read_test(test, file)
    check_keeps_weights(parent)
    learned = task_of(parent)
    mismatch = f"{parent.id} was fine-tuned on {learned.name}"
    if learned.labels:
        mismatch += f" ({', '.join(learned.labels)})"
    if test in QA_TASKS and learned.kind != "spans":
        raise BadInput(Problem(f"{mismatch}; {test} tests question answering", hint="give a run fine-tuned on squad"))
    if test in INFERENCE and learned.labels != NLI:
        message = f"{mismatch}; {test} tests a task with the labels {', '.join(NLI)}"
        raise BadInput(Problem(message, hint="give a run fine-tuned on mnli"))
    if learned.name == "squad" and facts["without_answer"]:  # a model fine-tuned on SQuAD 1.1 always answers
        examples = [question for question in examples if question.answers]
        if not examples:
            raise BadInput(Problem("no question has an answer to score", str(file)))
        log.info(f"{file.name}: {facts['without_answer']:,} questions have no answer, and are not scored")
        facts = {**facts, "rows": len(examples), "examples_sha256": digest(examples)}
    if TRAINED_ROWS in parent.file_hashes:  # runs of earlier releases lack it
        facts = {**facts, "trained_rows": count_trained(examples, parent.file(TRAINED_ROWS))}
    task = replace(learned, name=f"{learned.name} to {test}")

    def measure(model: Any) -> Result:
        encoded, outputs = _outputs(model, parent, examples, file.name)
        threshold = parent.summary.get("null_threshold")
        scores, answers, _, is_constant = score_outputs(learned, settings_of(parent), encoded, outputs, threshold)
        summary: Summary = {
            "task": task.name,
            "scores": {"test": scores},
            "headline": {"metric": task.headline, "value": scores[task.headline]},
            "examples": len(examples),
            "truncated": {"test": encoded.cut.share},
            "constant_answer": {"test": is_constant},
        }
        if is_constant:
            warn_of_constant(task.name, f"{parent.id} gives")
        return Result(summary, files={} if answers is None else {PREDICTIONS: answers})

    inputs = {"examples": facts["examples_sha256"], **stripping_tag(parent, has_outer_space(examples))}
    data_hash = identity_hash({"parent": parent.info["data"]["hash"], **inputs})
    record: EvaluationFacts = {
        "kind": "evaluate",
        "measure": "transfer",
        "task": task_record(task),
        "data": data_record(data_hash, {"learned": learned.name, "test": test, **facts}),
    }
    return Evaluation(parent, test, runs, {"measure": "transfer", "test": test, **inputs}, record, measure)


class PredictionFile(TypedDict):
    file: str
    task: str
    run: str
    test: Mapping[str, object]  # metadata of the test set


class Predictions(TypedDict):
    """A folder of predictions. `missing` lists the further files that a full GLUE submission needs."""

    folder: str
    files: list[PredictionFile]
    missing: list[str]


def write_predictions(runs: Sequence[Run], data: Path, folder: Path) -> Predictions:
    """Predicts GLUE's test sets in `data`, then creates `folder` atomically with all the predictions.

    For runs that were fine-tuned on a user's table, `data` is a file with the same text columns.

    Raises BadInput for unsuitable runs, broken files or a `folder` that is not empty, and RunFailed if a model's output
    is not finite.
    """
    check_new(folder)
    are_tables = all(map(_was_tuned_on_table, runs))
    if are_tables:
        planned = [(run, [_table_test(run, data)]) for run in runs]
    else:
        planned = [(run, _glue_tests(task, data)) for task, run in _by_glue_task(runs).items()]
    texts: dict[str, str] = {}
    files: list[PredictionFile] = []
    for run, tests in planned:
        model, task = load_on_device(run), task_of(run)
        for test in tests:
            _, outputs = _outputs(model, run, test.examples, data.name if are_tables else task.name)
            texts[test.file] = test.written(predicted_labels(task, outputs).astype(float).tolist())
            files.append({"file": test.file, "task": task.name, "run": run.id, "test": test.facts})
    folder = folder.resolve()  # resolved before it is replaced, because it may be the working directory
    with new_folder(folder) as complete:
        for name, text in texts.items():
            write_text(complete / name, text)
        write_json(complete / "provenance.json", {"files": files})
    missing = []
    if not are_tables:
        submission = [f"{name}.tsv" for names in SUBMITTED.values() for name in names]
        missing = [name for name in submission if name not in texts]
    return {"folder": str(folder), "files": files, "missing": missing}


class _Unlabelled(NamedTuple):
    """Unlabelled examples, the name of the file for their predictions, and a function that formats that file."""

    file: str
    examples: Sequence[AnyExample]
    facts: Mapping[str, object]
    written: Callable[[Sequence[float]], str]


def _glue_tests(task: str, data: Path) -> list[_Unlabelled]:
    return [_Unlabelled(f"{test.name}.tsv", test.examples, test.facts, test.written) for test in load_tests(task, data)]


def _table_test(run: Run, file: Path) -> _Unlabelled:
    """Reads the rows of a table. Their predictions go into a CSV file that is named after the run."""
    check_keeps_weights(run)
    examples, labels = read_unlabelled(file, run.info["data"]), labels_of(task_of(run), run.info["data"])

    def written(predictions: Sequence[float]) -> str:
        content = io.StringIO()
        writer = csv.writer(content, lineterminator="\n")
        writer.writerow(["index", "prediction"])
        for index, prediction in enumerate(predictions):
            writer.writerow([index, csv_cell(labels.written(prediction))])
        return content.getvalue()

    facts = file_facts([file]) | {"rows": len(examples), "official_rows": None}
    return _Unlabelled(f"{run.id}.csv", examples, facts, written)


def _by_glue_task(runs: Sequence[Run]) -> dict[str, Run]:
    """Maps each GLUE task to its run.

    Raises BadInput for every run that kept no weights, was not fine-tuned on a GLUE task, or has the same task as
    another run.
    """
    problems: list[Problem] = []
    by_task: dict[str, Run] = {}
    for run in runs:
        try:
            check_keeps_weights(run)
        except BadInput as error:
            problems += error.problems
            continue
        task = task_of(run).name
        if task not in SUBMITTED:
            problems.append(Problem(f"{run.id} was fine-tuned on {task}, which is not a GLUE task"))
        elif task in by_task:
            problems.append(
                Problem(f"{by_task[task].id} and {run.id} are both runs of {task}", hint="one run per task")
            )
        by_task[task] = run
    if problems:
        raise BadInput(problems)
    return by_task


def _outputs(
    model: Any, run: Run, examples: Sequence[AnyExample], name: str
) -> tuple[EncodedExamples, list[np.ndarray]]:
    """Returns the examples as inputs of the run's model, and its outputs. Raises RunFailed if they are not finite."""
    settings = settings_of(run)
    # If no training example was truncated, allow the model's full length, so that it sees whole examples here too.
    needs_whole_rows = _was_tuned_on_table(run) and run.summary.get("truncated", {}).get("train") == 0
    if needs_whole_rows:
        settings = settings.model_copy(update={"length": run.recipe.finetuning_length})
    encoded = encode_examples(run, settings, examples, cached=False)  # no other run would reuse the encoding
    if needs_whole_rows and (cut := encoded.cut).share >= MANY_CUT:
        message = f"{cut.examples:,} of {cut.of_examples:,} rows are longer than the {cut.length} tokens"
        hint = "shorten the rows, or use a model with a longer context"
        raise BadInput(Problem(f"{message} that {run.id} can read", name, hint=hint))
    warn_of_texts(name, run, examples, encoded)
    report_cuts(name, run, settings, {"test": encoded})
    outputs = predict(model, encoded)
    if not are_finite(outputs):
        raise RunFailed(f"{run.id}: an output is not a number")
    return encoded, outputs
