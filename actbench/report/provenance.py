"""The provenance tables of a report: the runs, their data and machines, and their hashes."""

from collections.abc import Sequence
from typing import Literal, get_args

from actbench.analysis.baselines import Baseline, baseline_in
from actbench.analysis.cohorts import ANALYSIS, cohorts, seed_key
from actbench.analysis.comparisons import has_result, result_of
from actbench.analysis.labels import labels
from actbench.analysis.two_runs import Differing, differing, settings_of_run
from actbench.messages import CONSTANT, ON_CONSTANT
from actbench.report.numbers import NOTHING, duration, plural, scale_of
from actbench.report.tables.table import Column, Table, number, text
from actbench.store import Run
from actbench.store.index import flat

MAX_CHARACTERS = 40  # longer recipe values are truncated
MAX_DIFFERENCES = 8  # if more recipe keys differ, only their count is shown
HASH_DIGITS = 12  # hex digits of a sha256 that are shown; the CSV has all
Part = Literal["data", "hardware", "environment"]  # the sections of run.json that get a table
PROVENANCE = ("runs", "hashes", *get_args(Part))  # the names of these tables
HASHED_FILES = ("model.safetensors", "metrics.jsonl", "activations.json")


def provenance_tables(runs: Sequence[Run], baseline: Baseline, chosen: Sequence[str]) -> list[Table]:
    """Returns the tables of the runs, of their hashes, and of their data and machines."""
    facts = [facts_table(part, runs) for part in get_args(Part)]
    return [runs_table(runs, baseline, chosen), hashes_table(runs), *facts]


def runs_table(runs: Sequence[Run], baseline: Baseline, chosen: Sequence[str] = ()) -> Table:
    """Returns a row for every run, finished or not: its result, and how its recipe differs from the paired run's."""
    paired_runs = _paired_runs(runs, baseline, chosen)
    rows = [
        _run_row(run, activation, paired_runs.get(run.id)) for run, activation in zip(runs, labels(runs), strict=True)
    ]
    columns = [
        text("run"),
        text("kind"),
        text("activation"),
        text("seed"),
        text("status"),
        number("result", "_result"),
        number("time", "seconds", duration),
        text(f"recipe changes from the {baseline} run of the same seed", "_changes"),
    ]
    notes = ["Result: validation loss or loss in nats, or headline score in percent."]
    if any(CONSTANT in str(row["_result"]) for row in rows):
        notes.append(ON_CONSTANT)
    return Table.of("runs", "Runs", columns, rows, notes, detail=True)


def hashes_table(runs: Sequence[Run]) -> Table:
    """Returns a table with the hashes of each run's identity, data and files."""

    def file_column(name: str) -> Column:
        return text(name, "files", lambda files: (files[name] or NOTHING)[:HASH_DIGITS])

    rows = []
    for run in runs:
        hashes = {"data": run.info["data"]["hash"], "files": {name: run.file_hashes.get(name) for name in HASHED_FILES}}
        rows.append({"run": run.id, "identity": run.id.rpartition("-")[2], **hashes, "runs": (run.id,)})
    columns = [
        text("run"),
        text("identity"),
        text("data", show=lambda digest: digest[:HASH_DIGITS]),
        *map(file_column, HASHED_FILES),
    ]
    note = f"The first {HASH_DIGITS} digits of each sha256. actbench runs show RUN --verify checks a run's files."
    return Table.of("hashes", "Hashes", columns, rows, [note], detail=True)


def facts_table(name: Part, runs: Sequence[Run]) -> Table:
    """Returns the section `name` of run.json as a table: a row for each distinct value, with the runs that have it."""
    runs_with: dict[str, dict[str, list[str]]] = {}  # by fact and value
    for run in runs:
        for fact, value in flat(run.info[name]):
            if value != {}:
                runs_with.setdefault(fact, {}).setdefault(_text(value), []).append(run.id)
    rows = []
    for fact in sorted(runs_with):
        rows += [{"fact": fact, "value": value, "runs": ids} for value, ids in runs_with[fact].items()]
    number_of_runs = number("runs", lambda row: "all" if len(row["runs"]) == len(runs) else len(row["runs"]))
    return Table.of(name, name.capitalize(), [text("fact"), text("value"), number_of_runs], rows, detail=True)


def _paired_runs(runs: Sequence[Run], baseline: Baseline, chosen: Sequence[str]) -> dict[str, Run | None]:
    """Maps each run's ID to its paired run, which is the baseline's run with the same seeds."""
    paired_runs: dict[str, Run | None] = {}
    for cohort in cohorts(runs, chosen):
        partner = cohort.find_variant(baseline_in(cohort, baseline))
        if partner is None:
            continue
        for variant in cohort.variants:
            members = [*variant.runs.values(), *variant.repeats]
            for choice in variant.choices.values():
                members += choice.not_chosen
            for run in members:
                paired_runs[run.id] = partner.runs.get(seed_key(run))
    return paired_runs


def _run_row(run: Run, activation: str, partner: Run | None) -> dict[str, object]:
    finished = run.status == "finished" and not run.imported
    result = result_of(run) if finished and run.kind != ANALYSIS and has_result(run) else None
    mark = CONSTANT if finished and run.answers_constantly else ""
    changes = differing(settings_of_run(partner), settings_of_run(run)) if partner else []
    return {
        "run": run.id,
        "kind": f"{run.kind} {_subject(run)}".rstrip(),
        "activation": activation,
        "seed": f"{run.seed}/{run.info['finetune_seed']}" if "finetune_seed" in run.info else str(run.seed),
        "status": f"failed: {run.failure}" if run.status == "failed" else run.status,
        "result": result,
        "seconds": run.summary["seconds"] if finished else None,
        "parameters": run.info.get("model", {}).get("parameters"),
        "baseline_run": partner.id if partner else None,
        "recipe_difference": [{"key": each["key"], "baseline": each["a"], "run": each["b"]} for each in changes],
        "_result": None if result is None else f"{result:.{scale_of(run.task).digits}f}{mark}",
        "_changes": _describe_changes(run, partner, changes),
        "runs": (run.id,),
    }


def _subject(run: Run) -> str:
    """Returns the name of the run's analysis, task or evaluation corpus; empty for pre-training."""
    if run.kind == ANALYSIS:
        return run.info["analysis"]["name"]
    return run.task or run.info["data"].get("text", "")


def _describe_changes(run: Run, partner: Run | None, changes: Sequence[Differing]) -> str:
    if partner is None:
        return "no such run"
    if not changes:
        return "the baseline itself" if partner.id == run.id else "nothing"
    if len(changes) > MAX_DIFFERENCES:
        return f"{len(changes)} keys"
    return "; ".join(f"{change['key']}: {_short(change['a'])} → {_short(change['b'])}" for change in changes)


def _short(value: object) -> str:
    text = NOTHING if value is None else str(value)
    return text if len(text) <= MAX_CHARACTERS else f"{text[: MAX_CHARACTERS - 1]}…"


def _text(value: object) -> str:
    if isinstance(value, list) and any(isinstance(item, dict) for item in value):
        return plural(len(value), "item")
    if isinstance(value, list):
        return ", ".join(map(str, value))
    return f"{value:,}" if type(value) is int else str(value)
