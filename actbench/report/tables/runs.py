"""The table of a report's runs."""

from actbench.analysis.cohorts import ANALYSIS
from actbench.analysis.labels import label, labels
from actbench.analysis.quantities import has_result, main_quantity, values_of
from actbench.analysis.results import Results
from actbench.messages import CONSTANT, ON_CONSTANT
from actbench.report.numbers import duration
from actbench.report.quantities import WORDINGS
from actbench.report.tables.table import Table, number, text
from actbench.store import Run


def runs_table(results: Results) -> Table:
    """Returns a row for every run, finished or not. CSV and JSON also have its data's hash and its machine."""
    runs = sorted(results.runs, key=lambda run: (run.kind != "pretrain", run.recipe.name, label(run), run.seed, run.id))
    label_of = {each.run: each.activation for each in results.observations}  # tells two functions of one name apart
    rows = [_row(run, label_of.get(run, own)) for run, own in zip(runs, labels(runs), strict=True)]
    columns = [*map(text, ("run", "kind", "activation", "seed", "status")), number("result", "_result")]
    columns.append(number("time", "seconds", duration))
    notes = [ON_CONSTANT] if any(CONSTANT in str(row["_result"]) for row in rows) else []
    return Table.of("runs", "Runs, with their loss in nats or score in percent", columns, rows, notes, detail=True)


def _row(run: Run, activation: str) -> dict[str, object]:
    is_measured = has_result(run) and not run.imported
    result = values_of(run).get(main_quantity(run.task)) if is_measured else None
    mark = CONSTANT if is_measured and run.answers_constantly else ""
    subject = run.info["analysis"]["name"] if run.kind == ANALYSIS else run.task or run.info["data"].get("text", "")
    return {
        "run": run.id,
        "recipe": run.recipe.name,
        "kind": f"{run.kind} {subject}".rstrip(),
        "activation": activation,
        "seed": f"{run.seed}/{run.info['finetune_seed']}" if "finetune_seed" in run.info else str(run.seed),
        "status": f"failed: {run.failure}" if run.status == "failed" else run.status,
        "result": result,
        "seconds": run.summary["seconds"] if is_measured else None,
        "parameters": run.info["model"]["parameters"],
        "data_hash": run.info["data"]["hash"],
        "hardware": dict(run.info["hardware"]),
        "environment": dict(run.info["environment"]),
        "_result": None if result is None else f"{result:.{WORDINGS[main_quantity(run.task)].digits}f}{mark}",
        "runs": (run.id,),
    }
