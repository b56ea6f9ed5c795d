"""`actbench eval`: measure finished runs."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from actbench.cli.options import RUNS, CorpusOption, JsonOption, LiteralEndOption, RunsArgument, RunsOption, find_runs
from actbench.cli.output import print_json, print_rows, readable
from actbench.errors import say

if TYPE_CHECKING:
    from actbench.store import Run

app = typer.Typer(no_args_is_help=True, help="Measure finished runs.")

PERPLEXITY = ("run", "text", "loss", "perplexity", "scored_tokens", "text_tokens", "bits_per_byte", "word_perplexity")


@app.command()
def transfer(
    run: Annotated[list[str], typer.Argument(help="Runs fine-tuned with --keep-weights: folders or names.")],
    task: Annotated[str, typer.Option(help="snli, nli, squad or triviaqa; or table, for more rows of your own.")],
    data: Annotated[Path, typer.Option(help="The test file, as in snli_1.0_test.txt or .jsonl, or SQuAD's JSON.")],
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Zero-shot transfer: a run fine-tuned on MNLI tested on SNLI, one fine-tuned on SQuAD tested on TriviaQA.

    The result is stored as a run and reused.

    Example: actbench eval transfer bert-nano-raf-s0-1a2b3c4d-mnli --task snli --data snli_1.0_test.txt
    """
    from actbench.evaluation.evaluate import evaluate
    from actbench.evaluation.transfer import plan_transfer

    plans = [plan_transfer(parent, task, data, runs) for parent in find_runs(run, runs)]
    left_out = ("without_label", "without_answer")
    results = [
        {**_facts(result), **{key: value for key, value in result.info["data"].items() if key in left_out}}
        for result in evaluate(plans, say)
    ]
    rows = [
        [result["run"], result["task"], metric, f"{value:.4f}", f"{result['examples']:,}"]
        for result in results
        for metric, value in result["scores"]["test"].items()
    ]
    _print(results, ("run", "task", "metric", "score", "examples"), rows, as_json)


@app.command()
def predictions(
    run: Annotated[list[str], typer.Argument(help="One run per task, tuned with --keep-weights.")],
    data: Annotated[Path, typer.Option(help="The folder with GLUE's test sets; or a file like your own table.")],
    out: Annotated[Path, typer.Option("--out", "-o", help="A new folder for the files.")] = Path("submission"),
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Predict GLUE's unlabelled test sets with fine-tuned runs, in the leaderboard's file format; or your own rows.

    Example: actbench eval predictions bert-nano-raf-s0-1a2b3c4d-cola --data GLUE -o submission
    """
    from actbench.evaluation.transfer import write_predictions

    written = write_predictions(find_runs(run, runs), data, out)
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
        say(f"A complete submission also has {', '.join(written['missing'])}.")


@app.command("zero-shot")
def zero_shot(
    run: Annotated[list[str], typer.Argument(help="Decoders: folders, names, or name prefixes.")],
    tasks: Annotated[
        str, typer.Option(help="Comma-separated: piqa,arc_easy,sciq,boolq,lambada,blimp, or lm-evaluation-harness'.")
    ],
    data: Annotated[Path | None, typer.Option(help="The folder that holds the tasks' folders.")] = None,
    limit: Annotated[
        int | None, typer.Option(min=1, help="Score a subset: this many items per task or BLiMP paradigm.")
    ] = None,
    batch_size: Annotated[int, typer.Option(min=1, help="Sequences at once; scores do not depend on it.")] = 32,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
    literal_end_of_text: LiteralEndOption = None,
) -> None:
    """Score decoders on tasks without training on them, by the likelihood of continuations, in fp32.

    Each task's result is stored as a run and reused.

    Example: actbench eval zero-shot gpt-nano-raf-s0 --tasks piqa,arc_easy,lambada,blimp --data eval
    """
    from actbench.evaluation.evaluate import evaluate
    from actbench.evaluation.zero_shot.accuracy import find_tasks, plan_zero_shot
    from actbench.evaluation.zero_shot.scoring import check_decoder

    parents = [check_decoder(parent) for parent in find_runs(run, runs)]
    chosen = find_tasks([name.strip() for name in tasks.split(",")], data, limit)
    plans = [
        plan for parent in parents for plan in plan_zero_shot(parent, chosen, runs, batch_size, literal_end_of_text)
    ]
    try:
        for _ in evaluate(plans, say):
            pass
    finally:  # a failed task does not stop the others
        finished = [plan.run for plan in plans if plan.run.manifest]
        results = [{**_facts(done), **{key: done.info["data"][key] for key in ("subset", "of")}} for done in finished]
        columns = ("run", "task", "metric", "value", "standard error", "items")
        _print(results, columns, [row for result in results for row in _zero_shot_rows(result)], as_json)


@app.command()
def perplexity(
    run: RunsArgument,
    corpus: CorpusOption = None,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
    literal_end_of_text: LiteralEndOption = None,
) -> None:
    """Perplexity on a run's held-out documents or any text, over whole sequences; for BERT at fixed masked tokens.

    The result is stored as a run and reused.

    Example: actbench eval perplexity bert-nano-raf-s0 --corpus 'texts/*.txt'
    """
    from actbench.evaluation.evaluate import evaluate
    from actbench.evaluation.perplexity import plan_perplexity

    plans = [plan_perplexity(parent, corpus, runs, literal_end_of_text) for parent in find_runs(run, runs)]
    keys = ("run", "evaluation", *PERPLEXITY[1:])
    results = [{key: _facts(done).get(key) for key in keys} for done in evaluate(plans, say)]
    _print(results, PERPLEXITY, [[readable(key, result[key]) for key in PERPLEXITY] for result in results], as_json)


def _facts(evaluation: Run) -> dict[str, Any]:
    """Returns an evaluation as --json shows it."""
    return {"run": evaluation.info["parent"], "evaluation": evaluation.id, **evaluation.summary}


def _print(results: list[dict[str, Any]], columns: tuple[str, ...], rows: list[list[str]], as_json: bool) -> None:
    if as_json:
        print_json({"results": results})
    elif results:
        print_rows(columns, rows)


def _zero_shot_rows(result: dict[str, Any]) -> list[list[str]]:
    """Returns a row for each metric."""
    task, errors = f"{result['task']} (subset)" if result["subset"] else result["task"], result["standard_errors"]
    metrics = result["scores"] | ({"perplexity": result["perplexity"]} if "perplexity" in result else {})
    return [
        [result["run"], task, metric, *(readable("", n) for n in (value, errors.get(metric), result["items"]))]
        for metric, value in metrics.items()
    ]
