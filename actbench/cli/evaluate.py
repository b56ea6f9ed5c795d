"""`actbench eval`: evaluate finished runs."""

from __future__ import annotations

from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Annotated, Any

import typer

from actbench.cli.options import (
    PUBLISHED,
    CorpusOption,
    JsonOption,
    LiteralEndOption,
    RunsOption,
    check_corpus_is_given,
    find_runs_of_kind,
    runs_or_imports,
)
from actbench.cli.output import print_json, print_rows, readable, terminal_width
from actbench.errors import BadInput, Problem
from actbench.files import RUNS
from actbench.messages import CONSTANT, ON_CONSTANT, log
from actbench.report.numbers import join
from actbench.report.tables.layout import wrapped

if TYPE_CHECKING:
    from actbench.store import Run

app = typer.Typer(no_args_is_help=True, help="Evaluate finished runs.")

RUN_OR_PUBLISHED = "folders, names, or name prefixes of runs; or hf: and a published model's folder or hub ID."
PERPLEXITY = (
    *("run", "text", "length", "loss", "perplexity"),
    *("scored_tokens", "text_tokens", "bits_per_byte", "word_perplexity"),
)


@app.command()
def transfer(
    run: Annotated[list[str], typer.Argument(help="Runs fine-tuned with --keep-weights: folders or names.")],
    task: Annotated[
        str, typer.Option(help="snli, nli, squad or triviaqa; or table, for a test set of your own dataset.")
    ],
    data: Annotated[Path, typer.Option(help="The test file, as in snli_1.0_test.txt or .jsonl, or SQuAD's JSON.")],
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Evaluate zero-shot transfer of a fine-tuned run, such as from MNLI to SNLI, or from SQuAD to TriviaQA.

    The result is stored as a run and reused.

    Example: actbench eval transfer runs/*-mnli-all-s0-???????? --task snli --data snli_1.0_test.txt
    """
    parents = _fine_tuned(run, runs)

    from actbench.evaluation.evaluate import evaluate
    from actbench.evaluation.transfer import plan_transfer

    plans = [plan_transfer(parent, task, data, runs) for parent in parents]
    results, rows = [], []
    for test in evaluate(plans):
        keys = ("without_label", "without_answer", "trained_rows")
        counts = {key: value for key, value in test.info["data"].items() if key in keys}
        results.append(_facts(test) | counts)
        examples = f"{test.summary['examples']:,}"
        if counts.get("trained_rows"):
            examples += f" ({counts['trained_rows']:,} in training)"
        for metric, value in test.scores["test"].items():
            rows.append([test.info["parent"], test.summary["task"], metric, readable("score", value), examples])
    _print(results, ("run", "task", "metric", "score", "examples"), rows, as_json)


@app.command()
def predictions(
    run: Annotated[list[str], typer.Argument(help="One run per task, fine-tuned with --keep-weights.")],
    data: Annotated[
        Path, typer.Option(help="The folder with GLUE's test sets, or a file with the columns of your own dataset.")
    ],
    out: Annotated[Path, typer.Option("--out", "-o", help="A new folder for the files.")] = Path("submission"),
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Write fine-tuned runs' predictions for GLUE's test sets, in the leaderboard's format, or for your own data.

    Example: actbench eval predictions runs/*-cola-all-s0-???????? --data GLUE -o submission
    """
    parents = _fine_tuned(run, runs)

    from actbench.evaluation.transfer import write_predictions

    written = write_predictions(parents, data, out)
    if as_json:
        print_json(written)
        return
    rows = []
    for file in written["files"]:
        answered, official = file["test"]["rows"], file["test"]["official_rows"]
        remark = "" if official in (None, answered) else f"the official test set has {official:,}"
        rows.append([file["file"], file["run"], f"{answered:,}", remark])
    print_rows(["file", "run", "rows", ""], rows)
    if written["missing"]:
        log.info(f"A complete submission also has {', '.join(written['missing'])}.")


@app.command("zero-shot")
def zero_shot(
    run: Annotated[list[str], typer.Argument(help=f"GPTs: {RUN_OR_PUBLISHED}")],
    tasks: Annotated[
        str,
        typer.Option(
            help="Comma-separated: piqa,arc_easy,sciq,boolq,lambada,blimp, or tasks of lm-evaluation-harness."
        ),
    ],
    data: Annotated[Path | None, typer.Option(help="The folder that holds the tasks' folders.")] = None,
    limit: Annotated[
        int | None, typer.Option(min=1, help="Score a subset: this many items per task or BLiMP paradigm.")
    ] = None,
    batch_size: Annotated[int, typer.Option(min=1, help="Sequences per batch; scores do not depend on it.")] = 32,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
    literal_end_of_text: LiteralEndOption = None,
) -> None:
    """Evaluate GPTs on zero-shot tasks, by the likelihood of each continuation, in fp32.

    Reports accuracy, and the bits per byte of the correct answer. Each task's result is stored as a run and reused.

    Example: actbench eval zero-shot gpt-nano-gelu-s0 --tasks piqa,arc_easy,lambada,blimp --data eval
    """
    from actbench.evaluation.kinds import check_decoder

    parents = runs_or_imports(run, runs, check_decoder)

    from actbench.evaluation.evaluate import evaluate
    from actbench.evaluation.zero_shot.accuracy import find_tasks, plan_zero_shot

    chosen = find_tasks([name.strip() for name in tasks.split(",")], data, limit)
    plans = []
    for parent in parents:
        plans += plan_zero_shot(parent, chosen, runs, batch_size, literal_end_of_text, renew=True)
    try:
        for _ in evaluate(plans):
            pass
    finally:  # a failed task does not stop the others
        _print_zero_shot([plan.run for plan in plans if plan.run.is_finished], len(chosen), as_json)


@app.command()
def perplexity(
    run: Annotated[list[str], typer.Argument(help=f"Models: {RUN_OR_PUBLISHED}")],
    corpus: CorpusOption = None,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
    literal_end_of_text: LiteralEndOption = None,
    length: Annotated[
        int | None,
        typer.Option(min=8, help="Sequence length in tokens. Default: the shortest of the models' own lengths."),
    ] = None,
) -> None:
    """Measure perplexity on a run's held-out documents, or on any corpus.

    A GPT is scored on whole sequences, and a BERT on a fixed set of masked tokens. The result is stored as a run and
    reused.

    Example: actbench eval perplexity bert-nano-local-raf-s0
    """
    from actbench.evaluation.kinds import check_pretrained

    check_corpus_is_given(run, corpus)
    parents = runs_or_imports(run, runs, check_pretrained)

    from actbench.evaluation.evaluate import evaluate
    from actbench.evaluation.perplexity import plan_perplexities
    from actbench.evaluation.text import Text

    plans = plan_perplexities(parents, corpus, runs, literal_end_of_text, length)
    keys = ("run", "evaluation", *PERPLEXITY[1:], "trained_share", "unknown_share", "tokenizer_drops")
    measured = {plan.folder: plan.parent for plan in plans}
    results, rows = [], []
    for done in evaluate(plans):
        facts = {"length": done.recipe.batch.length, **_facts(done)}  # the summary's own length, if any, overrides this
        if facts.get("trained_share") is None:  # the training data may have become available since the evaluation
            text = Text(measured[done.folder], tuple(corpus or ()), literal_end_of_text)
            facts["trained_share"] = text.trained_share()
        results.append({key: facts.get(key) for key in keys})
        rows.append(_perplexity_row(results[-1], is_published=measured[done.folder].imported))
    columns = tuple(key for key in PERPLEXITY if any(result[key] is not None for result in results))
    _print(results, columns, [[row[key] for key in columns] for row in rows], as_json)
    if not as_json:
        for result in results:
            _print_why_no_bits(result["run"], result["tokenizer_drops"])


def _perplexity_row(result: dict[str, Any], *, is_published: bool) -> dict[str, str]:
    """Returns a result's table cells. The corpus cell warns of unknown tokens and of overlap with the training data."""
    from actbench.config.corpus import MAX_OVERLAP_FRACTION
    from actbench.data.tokens.information_loss import TOLERATED_UNKNOWN

    cells = {key: readable(key, result[key]) for key in PERPLEXITY}
    if (result["trained_share"] or 0) > MAX_OVERLAP_FRACTION:
        cells["text"] += f" ({result['trained_share']:.0%} training data)"
    if result["trained_share"] is None and not is_published:
        cells["text"] += " (may be training data)"
    if (result["unknown_share"] or 0) > TOLERATED_UNKNOWN:
        cells["text"] += f" ({result['unknown_share']:.0%} unknown to the tokenizer)"
    return cells


def _print_why_no_bits(model: object, lost: Any) -> None:
    if lost:
        note = f"The tokenizer of {model} drops {join(lost)}, so bits per byte cannot be computed."
        print("\n".join(wrapped(note, terminal_width())))


def _fine_tuned(references: list[str], folder: Path) -> list[Run]:
    """The fine-tuned runs that the references name. Raises BadInput for a published model."""
    from actbench.evaluation.kinds import check_keeps_weights

    for reference in references:
        if reference.startswith(PUBLISHED):
            message = "this needs a task's head, and actbench imports a published model without one"
            hint = f"fine-tune it first: actbench finetune glue, squad or table, with --from {reference} --keep-weights"
            raise BadInput(Problem(message, reference, hint=hint))
    return find_runs_of_kind(references, folder, check_keeps_weights)


def _facts(evaluation: Run) -> dict[str, object]:
    """Returns an evaluation as --json shows it."""
    return {"run": evaluation.info["parent"], "evaluation": evaluation.id, **evaluation.summary}


def _print(results: list[dict[str, object]], columns: tuple[str, ...], rows: list[list[str]], as_json: bool) -> None:
    if as_json:
        print_json({"results": results})
    elif results:
        print_rows(columns, rows)


def _print_zero_shot(finished: list[Run], n_tasks: int, as_json: bool) -> None:
    """Prints each model's scores. If there are several tasks and the model has all scores, also prints their mean."""
    from actbench.analysis.cohorts import grouped
    from actbench.analysis.suites import task_score
    from actbench.report.quantities import marked_task

    results, means, rows, notes = [], [], [], []
    for model, runs in grouped(finished, lambda run: run.info["parent"]).items():
        for run in runs:
            results.append({**_facts(run), "subset": run.info["data"]["subset"], "of": run.info["data"]["of"]})
            rows += _zero_shot_rows(run)
        scored = [run for run in runs if run.summary["headline"]["value"] is not None]
        if n_tasks > 1 and len(scored) == n_tasks:
            mean = fmean(task_score(run.summary) for run in runs)
            subsets = [run.task for run in runs if run.info["data"]["subset"]]
            means.append({"run": model, "tasks": [run.task for run in runs], "mean": mean, "subsets": subsets})
            mark = CONSTANT if any(run.answers_constantly for run in runs) else ""
            rows.append([model, f"mean of {n_tasks}{mark}", "-", readable("score", mean), "-", "-", "-"])
            parts = [f"{run.summary['headline']['metric']} on {marked_task(run)}" for run in runs]
            notes = [f"The mean is of {join(parts)}."]
    if as_json:
        print_json({"results": results, "over_tasks": means})
        return
    if rows:
        print_rows(("run", "task", "metric", "value", "standard error", "items", "cut"), rows)
    if any(run.answers_constantly for run in finished):
        notes.append(ON_CONSTANT)
    if any("bits_per_byte" in run.summary for run in finished):
        notes.append("bits_per_byte is the loss on the correct answer: lower is better.")
    if any(run.summary["cut_items"] for run in finished):
        notes.append("Items that are longer than the model's context are truncated from the left.")
    for note in notes:
        print("\n".join(wrapped(note, terminal_width())))
    for model, lost in {run.info["parent"]: run.summary.get("tokenizer_drops") for run in finished}.items():
        _print_why_no_bits(model, lost)


def _zero_shot_rows(evaluation: Run) -> list[list[str]]:
    """Returns a row for each metric."""
    from actbench.report.quantities import task_marks

    summary = evaluation.summary
    marks = task_marks(evaluation)
    task = f"{summary['task']} ({', '.join(marks)})" if marks else summary["task"]
    task += CONSTANT if evaluation.answers_constantly else ""
    metrics: dict[str, object] = dict(summary["scores"])
    errors = dict(summary["standard_errors"])
    if "perplexity" in summary:
        metrics["perplexity"] = summary["perplexity"]
    if "bits_per_byte" in summary:
        metrics["bits_per_byte"] = summary["bits_per_byte"]
        errors["bits_per_byte"] = summary["bits_per_byte_error"]
    rows = []
    for metric, value in metrics.items():
        numbers = (value, errors.get(metric), summary["items"], summary["cut_items"])
        kind = "score" if metric in summary["scores"] else metric
        rows.append([evaluation.info["parent"], task, metric, *(readable(kind, number) for number in numbers)])
    return rows
