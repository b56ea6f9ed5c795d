"""`actbench runs compare` and `actbench runs test`: two runs side by side, and many against a baseline."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from actbench.cli.options import (
    WHICH,
    AllRunsArgument,
    BaselineOption,
    JsonOption,
    MarginOption,
    RunArgument,
    RunsDirOption,
    RunsOption,
    WhereOption,
    runs_to_compare,
    with_tuned_lr,
)
from actbench.cli.output import print_json, print_rows, readable, terminal_width
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.files import RUNS
from actbench.report.tables.layout import bullets, wrapped

if TYPE_CHECKING:
    from actbench.analysis.two_runs import NumberPair

MAX_STEPS = 10  # maximum number of validation losses printed when comparing two runs


def compare(
    a: RunArgument,
    b: Annotated[str, typer.Argument(help="The second run.")],
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Show two runs side by side: their recipes, data, machines and results, and whether they are a pair.

    Two runs cannot show that a difference is significant. With several seeds, use actbench runs test for the final
    results, and actbench compare for where a loss curve reaches the baseline's final loss.

    Example: actbench runs compare bert-nano-local-gelu-s0 bert-nano-local-raf-s0
    """
    from actbench.analysis.two_runs import side_by_side
    from actbench.store import find_run

    facts = side_by_side(find_run(a, runs), find_run(b, runs))
    if as_json:
        print_json(facts)
        return
    print(f"A  {facts['a']}\nB  {facts['b']}\n\n{facts['why']}")
    data = facts["data"]
    print("the same data" if data["same"] else f"other data: {data['a']}, {data['b']}")
    for title, rows in {"recipe": facts["recipe"], "machine and software": facts["environment"]}.items():
        if not rows:
            print(f"\nthe same {title}")
            continue
        print()
        print_rows([title, "A", "B"], [[row["key"], _cell(row["a"]), _cell(row["b"])] for row in rows])
    losses = facts["validation"]
    if len(losses) > MAX_STEPS:  # evenly spread, the last one included
        losses = [losses[round((i + 1) * len(losses) / MAX_STEPS) - 1] for i in range(MAX_STEPS)]
    for title, numbers in {"result": facts["results"], "validation loss at step": losses}.items():
        if numbers:
            print()
            print_rows([title, "A", "B", "B − A"], map(_difference, numbers))


def _cell(value: object) -> str:
    from actbench.store.query import as_text

    return "-" if value is None else as_text(value)


def _difference(row: NumberPair) -> list[str]:
    a, b, difference = (readable(row["key"], value) for value in (row["a"], row["b"], abs(row["difference"])))
    return [row["key"], a, b, f"{'−' if row['difference'] < 0 else '+'}{difference}"]


def test(
    run: AllRunsArgument = None,
    where: WhereOption = None,
    baseline: BaselineOption = None,
    difference: Annotated[
        float | None, typer.Option(help="Effect size for the power analysis, in nats of loss or score points.")
    ] = None,
    grid: Annotated[
        str, typer.Option(metavar="KEYS", help="Fine-tuning settings chosen on the selection set, as in lr.")
    ] = "",
    power: Annotated[float, typer.Option(help="Statistical power, between 0.05 and 1.")] = 0.8,
    margin: MarginOption = None,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Test whether final losses and scores differ from a baseline's, paired by seed, and estimate the seeds needed.

    For whole loss curves and their crossing, see actbench compare. For two single runs, see actbench runs compare.

    Example: actbench runs test runs/gpt-nano-* --baseline gelu --difference 0.01
    """
    from actbench.config.finetuning import SquadGrid

    settings = [key.strip() for key in grid.split(",") if key.strip()]
    problems = []
    if difference is not None and not 0 < difference < float("inf"):
        problems.append(Problem(f"{difference:g} is not a positive number", "--difference", hint="as in 0.01"))
    if not 0.05 < power < 1:
        problems.append(Problem(f"{power:g} is not between 0.05 and 1", "--power", hint="as in 0.8"))
    if run and where is not None:
        problems.append(WHICH)
    known = list(SquadGrid.model_fields)
    unknown = [key for key in settings if key not in known]
    problems += [Problem(f"'{key}' cannot be chosen", "--grid", hint=unknown_name_hint(key, known)) for key in unknown]
    if problems:
        raise BadInput(problems)
    from actbench.analysis.baselines import default_baseline
    from actbench.analysis.comparisons import compare_runs
    from actbench.analysis.verdicts import MARGIN
    from actbench.report.findings import findings
    from actbench.report.short_runs import length_notes
    from actbench.report.tables.differences import result_tables
    from actbench.report.tables.verdicts import verdict_rows

    chosen, tuned_keys, tuning_runs = with_tuned_lr(runs_to_compare(run, runs, where))
    comparison_set = compare_runs(
        chosen,
        baseline or default_baseline(chosen),
        settings + tuned_keys,
        margin=margin or MARGIN,
        tuning_runs=tuning_runs,
    )
    if not comparison_set.all:
        message = f"there are no runs in {runs}/" if where is None else f"no run in {runs}/ matches '{where}'"
        if any(run.is_finished for run in chosen):
            message = "imported models and analyses have no result to compare"
        elif chosen:
            message = f"none of {len(chosen)} runs is finished"
        raise BadInput(message)
    if baseline is not None and not any(comparison.is_baseline for comparison in comparison_set.all):
        raise BadInput(
            Problem(comparison_set.all[0].cohort.why_not_found(baseline, may_be_mistyped=True), "--baseline")
        )
    if difference is not None and comparison_set.on_tasks and (comparison_set.pretraining or comparison_set.evaluation):
        message = "is ambiguous: the runs have both losses (nats) and task scores (points)"
        raise BadInput(Problem(message, "--difference", hint="--where kind=pretrain, or finetune or evaluate"))
    tables, sentences = (
        [*result_tables(comparison_set, difference, power), verdict_rows(comparison_set)],
        findings(comparison_set),
    )
    tables = [table for table in tables if table.rows]
    if as_json:
        as_data = [table.to_json() for table in tables]
        print_json({"baseline": str(comparison_set.baseline), "tables": as_data, "verdicts": sentences})
        return
    print("\n".join(table.to_text(terminal_width()) for table in tables))
    for model, lines in sentences.items():
        print("\n".join([model, *bullets(lines, terminal_width())]))
    for note in length_notes(comparison_set.all):
        print("\n".join(["", *wrapped(note, terminal_width())]))
