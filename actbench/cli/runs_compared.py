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
    results_of_runs,
    runs_to_compare,
)
from actbench.cli.output import print_json, print_rows, readable, terminal_width
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.files import RUNS
from actbench.report.tables.layout import bullets, wrapped

if TYPE_CHECKING:
    from actbench.analysis.results import Results
    from actbench.analysis.rows import Comparison
    from actbench.analysis.two_runs import Differing
    from actbench.store import Run


def compare(
    a: RunArgument,
    b: Annotated[str, typer.Argument(help="The second run.")],
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Show two runs side by side: their recipes, data, machines and results, and whether they are a pair.

    Two runs cannot show that a difference is significant. With several seeds, use actbench runs test for the final
    results, and actbench compare for what a gain is worth in training tokens.

    Example: actbench runs compare bert-nano-local-gelu-s0 bert-nano-local-raf-s0
    """
    from actbench.analysis.two_runs import side_by_side
    from actbench.report.answers import comparison_facts, sentence
    from actbench.store import find_run

    pair = [find_run(a, runs), find_run(b, runs)]
    facts = side_by_side(*pair)
    comparisons = _comparisons(*pair) if facts["pair"] else []
    if as_json:
        print_json({**facts, "comparisons": list(map(comparison_facts, comparisons))})
        return
    print(f"A  {facts['a']}\nB  {facts['b']}\n\n{facts['why']}")
    for comparison in comparisons:
        print("\n".join(wrapped(sentence(comparison), terminal_width())))
    data = facts["data"]
    print("the same data" if data["same"] else f"other data: {data['a']}, {data['b']}")
    for title, rows in {"recipe": facts["recipe"], "machine and software": facts["environment"]}.items():
        if not rows:
            print(f"\nthe same {title}")
            continue
        print()
        print_rows([title, "A", "B"], [[row["key"], _cell(row["a"]), _cell(row["b"])] for row in rows])
    if facts["results"]:
        print()
        print_rows(["result", "A", "B", "B − A"], map(_difference, facts["results"]))


def _comparisons(a: Run, b: Run) -> list[Comparison]:
    """Returns B minus A in each of their metrics, as every other command would compare them."""
    from actbench.analysis.compare import compare
    from actbench.analysis.observe import observe
    from actbench.analysis.rows import Comparison
    from actbench.analysis.tuning import Grids

    observations = observe([a, b], (), Grids(()))
    baselines = {each.setup: each.activation for each in observations if each.run == a}
    others = [each for each in observations if each.run == b and each.setup in baselines]
    return compare(observations, [Comparison(each.setup, each.activation, baselines[each.setup]) for each in others])


def _cell(value: object) -> str:
    from actbench.store.query import as_text

    return "-" if value is None else as_text(value)


def _difference(row: Differing) -> list[str]:
    a, b, difference = (readable(row["key"], value) for value in (row["a"], row["b"], abs(row["difference"])))
    return [row["key"], a, b, f"{'−' if row['difference'] < 0 else '+'}{difference}"]


def test(
    run: AllRunsArgument = None,
    where: WhereOption = None,
    baseline: BaselineOption = None,
    difference: Annotated[
        float | None,
        typer.Option(help="Say how many seeds would detect this difference, in nats of loss or score points."),
    ] = None,
    grid: Annotated[
        str, typer.Option(metavar="KEYS", help="Fine-tuning settings chosen on the selection set, as in lr.")
    ] = "",
    power: Annotated[float, typer.Option(help="The power to plan for with --difference, between 0.05 and 1.")] = 0.8,
    margin: MarginOption = None,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Test whether final losses and scores differ from a baseline's, paired by seed.

    For loss curves and the equivalent in tokens, see actbench compare. For two single runs, see actbench runs compare.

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
    selected = runs_to_compare(run, runs, where)
    if not any(each.is_finished for each in selected):
        nothing = f"there are no runs in {runs}/" if where is None else f"no run in {runs}/ matches '{where}'"
        raise BadInput(f"none of {len(selected)} runs is finished" if selected else nothing)
    results = results_of_runs(selected, baseline, settings, margin)
    if not results.sides:
        raise BadInput("these runs have no result to compare")
    if difference is not None and {"nats", "points"} <= {setup.metric.unit for setup in results.sides}:
        message = "is ambiguous: the runs have both losses (nats) and task scores (points)"
        raise BadInput(Problem(message, "--difference", hint="--where kind=pretrain, or finetune or evaluate"))
    _print_tests(results, difference, power, as_json)


def _print_tests(results: Results, difference: float | None, power: float, as_json: bool) -> None:
    from actbench.analysis.cohorts import grouped
    from actbench.report.answers import answers, sentences
    from actbench.report.caveats import missing_runs
    from actbench.report.ending import further_answers
    from actbench.report.tables.by_task import suite_tables
    from actbench.report.tables.comparisons import differences_table, main_table

    compared = [each for each in results.comparisons if each.role != "control"]
    tables = [main_table(results), *suite_tables(results), differences_table(compared, "verdicts", difference, power)]
    tables = [table for table in tables if table.rows]
    if as_json:
        by_model = {model: sentences(rows) for model, rows in grouped(compared, lambda each: each.setup.model).items()}
        as_data = [table.to_json() for table in tables]
        print_json({"baseline": str(results.baseline), "tables": as_data, "verdicts": by_model})
        return
    print("\n".join(table.to_text(terminal_width()) for table in tables))
    print("\n".join(bullets([*answers(results), *further_answers(results), *missing_runs(results)], terminal_width())))
