"""`actbench runs`: list, compare, share and remove runs."""

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from actbench.cli.options import (
    AllRunsArgument,
    JsonOption,
    LookInOption,
    MarginOption,
    OptionalRunsArgument,
    RunArgument,
    RunsOption,
    SetOption,
    WhereOption,
    find_runs,
    matching_runs,
    readable_runs,
    runs_to_compare,
)
from actbench.cli.output import print_facts, print_json, print_rows, readable, terminal_width
from actbench.errors import BadInput, Problem, RunFailed, nearest
from actbench.files import RUNS
from actbench.messages import log

if TYPE_CHECKING:
    from actbench.analysis.two_runs import NumberPair

app = typer.Typer(no_args_is_help=True, help="List and manage runs.")

SHOWN = "run,kind,status,activation,loss,metric,score"
MAX_STEPS = 10  # maximum number of validation losses printed when comparing two runs
WHICH = Problem("which runs?", hint="give names, or --where with an expression, and not both")


@app.command("list")
def list_(
    where: WhereOption = None,
    sort: Annotated[
        str, typer.Option(metavar="KEY", help="Order by a column, or a key of the recipe or results.")
    ] = "run",
    descending: Annotated[bool, typer.Option("--descending", help="Sort in descending order.")] = False,
    limit: Annotated[int | None, typer.Option(min=1, help="Maximum runs to list.")] = None,
    columns: Annotated[
        str | None, typer.Option(help="Comma-separated: columns, keys of the recipe or results.")
    ] = None,
    runs: LookInOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """List runs with their results: all, or those that match.

    Example: actbench runs list --where 'activation=raf and val_loss<4' --sort val_loss
    """
    import gc

    from actbench.store.index import COLUMNS
    from actbench.store.query import check_keys, matching, ordered, suggestion

    gc.disable()  # thousands of runs are many objects, and all are needed until the end
    table = readable_runs(runs)
    default_columns = ",".join(COLUMNS) if as_json else SHOWN
    keys = [key.strip() for key in (columns or default_columns).split(",")]
    check_keys([(key, "--columns") for key in keys], table)
    chosen = table if where is None else matching(table, where)
    chosen = ordered(chosen, sort, descending=descending)[:limit]
    if as_json:
        print_json({"runs": [{key: record.value(key) for key in keys} for record in chosen]})
    elif chosen:
        print_rows(keys, [[readable(key, record.value(key)) for key in keys] for record in chosen])
    elif table:
        hint = suggestion(table, where) if where else ""
        print(f"none of {len(table)} runs matches" + (f" ({hint})" if hint else ""))
    else:
        print(f"no runs in {runs}/")


@app.command()
def show(
    run: RunArgument,
    verify: Annotated[bool, typer.Option("--verify", help="Compare every file with its recorded sha256.")] = False,
    runs: LookInOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Show one run: its state, results, and what it was made with.

    Example: actbench runs show bert-nano-local-raf-s0
    """
    from actbench.store import find_run

    shown = find_run(run, runs)
    damaged = shown.damaged_files() if verify else []
    info = shown.info
    state = {"run": shown.id, "status": shown.status}
    if shown.failure:
        state["failure"] = shown.failure
    if as_json:
        checks = {"damaged": damaged, "left_out": shown.left_out} if verify else {}
        print_json({**state, "manifest": shown.manifest, "info": info, **checks})
    else:
        facts = {**state, "kind": shown.kind, "created": info["created"], "parent": shown.parent_id}
        print_facts({**facts, "activation": info["recipe"]["model"]["activation"], "seed": shown.seed})
        if shown.manifest:
            print_facts(shown.summary, title="results")
        if "finetune" in info:
            print_facts({"seed": info.get("finetune_seed"), **info["finetune"]}, title="fine-tuning")
        for section in ("model", "hardware", "environment"):
            print_facts(info[section], title=section)
    if verify and shown.left_out:
        log.info(f"not checked, because the archive did not include them: {', '.join(shown.left_out)}")
    if damaged:
        raise RunFailed(f"{shown.id}: damaged: {', '.join(damaged)}")
    if verify:
        log.info(
            "all files are intact" if shown.manifest else "not finished: there are no hashes yet to compare files with"
        )


@app.command("rm")
def remove(
    run: OptionalRunsArgument = None,
    where: WhereOption = None,
    children: Annotated[bool, typer.Option("--with-children", help="Also remove the runs made from these.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be removed.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Remove without asking.")] = False,
    runs: LookInOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Delete runs permanently. Asks first; keeps active runs and those that others were made from.

    Example: actbench runs rm --where 'status=failed' --dry-run
    """
    from actbench.store import remove as removing

    if bool(run) == (where is not None):
        raise BadInput(WHICH)
    chosen = matching_runs(runs, where) if where is not None else find_runs(run or [], runs)
    chosen = removing.with_children(chosen, runs) if children else chosen
    removing.check_removable(chosen, runs)
    names, size = [run.id for run in chosen], sum(map(removing.size_bytes, chosen))
    summary = f"{len(names)} ({size / 2**20:,.1f} MiB)"
    if not dry_run:
        if chosen and not yes and not _confirmed(names, summary):
            log.info("nothing removed")
            return
        removing.clean(runs)
        for removable in chosen:
            removing.remove(removable)
    if as_json:
        print_json({"would_remove" if dry_run else "removed": names, "bytes": size})
        return
    for name in names:
        print(name)
    log.info(f"{'runs that would be removed' if dry_run else 'runs removed'}: {summary}")


def _confirmed(names: list[str], summary: str) -> bool:
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise BadInput(Problem("no terminal to ask for confirmation on", hint="--yes removes without asking"))
    for name in names:
        log.info(name)
    print(f"runs to delete permanently: {summary}. Continue? [y/N] ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip().lower() in ("y", "yes")


@app.command()
def export(
    run: OptionalRunsArgument = None,
    output: Annotated[Path | None, typer.Option("--output", "-o", help="The archive to write, FILE.tar.")] = None,
    to_hf: Annotated[
        Path | None, typer.Option("--to-hf", metavar="FOLDER", help="Write one run's model for transformers instead.")
    ] = None,
    where: WhereOption = None,
    parents: Annotated[bool, typer.Option("--with-parents", help="Add the runs that these were made from.")] = False,
    no_weights: Annotated[bool, typer.Option("--no-weights", help="Leave the model's weights out.")] = False,
    with_checkpoints: Annotated[
        bool, typer.Option("--with-checkpoints", help="Add the training state, for resuming.")
    ] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Write finished runs into one archive, with all that a reader needs to check them.

    Exports the named runs and those that match --where. With --to-hf, a pre-trained model or a fine-tuned classifier
    becomes a folder that transformers loads: configuration, weights, tokenizer and a model card.

    Example: actbench runs export bert-nano-local-raf-s0 bert-nano-local-gelu-s0 -o pair.tar
    """
    from actbench.evaluation.kinds import check_trained
    from actbench.store import archive

    if (output is None) == (to_hf is None):
        raise BadInput(Problem("where to?", hint="give -o FILE.tar for an archive, or --to-hf FOLDER"))
    if not run and where is None:
        raise BadInput(Problem("which runs?", hint="give names, or --where with an expression"))
    chosen = find_runs(run or [], runs)
    if where is not None:
        matches = matching_runs(runs, where)
        if not matches:
            hint = "actbench runs list shows all"
            raise BadInput(Problem(f"no run in {runs}/ matches", f"--where {where}", hint=hint))
        chosen += matches
    if to_hf is not None:
        if len(chosen) != 1:
            raise BadInput(Problem(f"writes one run's model, not {len(chosen)}", "--to-hf"))
        check_trained(chosen[0])
        from actbench.training.hf.export_model import export_model

        print_facts(export_model(chosen[0], to_hf), as_json=as_json)
        return
    assert output is not None
    if parents:
        chosen = archive.with_parents(chosen)
    facts = archive.export(chosen, output, weights=not no_weights, checkpoints=with_checkpoints)
    hint = "" if parents else " (--with-parents includes it)"
    for orphan in facts["orphans"]:
        log.info(f"note: {orphan} was made from a run that is not in the archive{hint}")
    if as_json:
        print_json({"archive": str(output), **facts})
    else:
        log.info(f"{output}: runs: {len(facts['runs'])}, files: {facts['files']}, {facts['bytes'] / 2**20:,.1f} MiB")


@app.command("import")
def import_(
    archive: Annotated[Path, typer.Argument(help="An archive that 'actbench runs export' made.")],
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Import an archive's runs, all or none, after verifying every file's hash.

    Example: actbench runs import pair.tar
    """
    from actbench.store.archive import import_archive

    facts = import_archive(archive, runs)
    for name, missing in facts["already_here"].items():
        lacking = f", without {', '.join(missing)}; remove it to import it again" if missing else ""
        log.info(f"{name} is here already{lacking}")
    for name, left_out in facts["left_out"].items():
        log.info(f"{name} came without {', '.join(left_out)}")
    for name in facts["with_code"]:
        log.info(f"{name} contains Python code: read its activation-*, then allow it with: actbench runs trust {name}")
    if as_json:
        print_json(facts)
    elif facts["imported"]:
        print("\n".join(facts["imported"]))


@app.command()
def trust(
    run: Annotated[list[str], typer.Argument(help="Imported runs: folders, names, or name prefixes.")],
    runs: LookInOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Allow the Python code in imported runs to run, so that their models can be loaded. Read it first.

    Example: actbench runs trust bert-nano-local-softcube-s0
    """
    from actbench.activations.custom.loading import UNTRUSTED_MARKER

    trusted = find_runs(run, runs)
    for imported in trusted:
        (imported.folder / UNTRUSTED_MARKER).unlink(missing_ok=True)
        log.info(f"{imported.id}: its code may run")
    if as_json:
        print_json({"trusted": [imported.id for imported in trusted]})


@app.command("import-hf")
def import_hf(
    model: Annotated[str, typer.Argument(help="A pretrained checkpoint: its folder, or the hub's ID or ID@REVISION.")],
    changes: SetOption = None,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Import a BERT, RoBERTa, DistilBERT, GPT-2 or Llama from the Hugging Face hub or a folder as a finished run.

    Its activations can be swapped; the command prints how much that changes its logits.

    Example: actbench runs import-hf bert-base-uncased --set model.activation.name=raf
    """
    from actbench.training.hf.import_model import import_model, plan_checkpoint

    run = import_model(plan_checkpoint(model, changes or [], runs))
    print_facts({"run": run.id, "folder": str(run.folder), **run.info["origin"], **run.summary}, as_json=as_json)


@app.command()
def compare(
    a: RunArgument,
    b: Annotated[str, typer.Argument(help="Run B.")],
    runs: LookInOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Show two runs side by side: their recipes, data, machines and results, and whether they are a pair.

    Two runs cannot show that a difference is real. Over several seeds, actbench runs test tests the final results, and
    actbench compare says where a loss curve crosses the baseline's final loss.

    Example: actbench runs compare bert-nano-local-gelu-s0 bert-nano-local-raf-s0
    """
    from actbench.analysis.two_runs import compare as compare_runs
    from actbench.store import find_run

    facts = compare_runs(find_run(a, runs), find_run(b, runs))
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


def _difference(row: "NumberPair") -> list[str]:
    a, b, difference = (readable(row["key"], value) for value in (row["a"], row["b"], abs(row["difference"])))
    return [row["key"], a, b, f"{'−' if row['difference'] < 0 else '+'}{difference}"]


@app.command()
def test(
    run: AllRunsArgument = None,
    where: WhereOption = None,
    baseline: Annotated[
        str | None, typer.Option(help="The activation that the others are compared with.", show_default="gelu")
    ] = None,
    difference: Annotated[
        float | None, typer.Option(help="Difference to detect: nats of loss, or score points.")
    ] = None,
    grid: Annotated[
        str, typer.Option(metavar="KEYS", help="Fine-tuning settings chosen on the selection set, as in lr.")
    ] = "",
    power: Annotated[float, typer.Option(help="Statistical power, between 0.05 and 1.")] = 0.8,
    margin: MarginOption = 0.01,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Test whether final losses and scores differ from a baseline's, paired by seed, and say how many seeds it takes.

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
    problems += [Problem(f"'{key}' cannot be chosen", "--grid", hint=nearest(key, known)) for key in unknown]
    if problems:
        raise BadInput(problems)
    from actbench.analysis.comparisons import compare as compare_with_baseline
    from actbench.report.findings import findings
    from actbench.report.tables.differences import result_tables

    chosen = runs_to_compare(run, runs, where)
    family = compare_with_baseline(chosen, baseline or "gelu", settings, margin=margin)
    if not family.all:
        message = f"there are no runs in {runs}/" if where is None else f"no run in {runs}/ matches '{where}'"
        if any(run.manifest is not None for run in chosen):
            message = "imported models and analyses have no result to compare"
        elif chosen:
            message = f"none of {len(chosen)} runs is finished"
        raise BadInput(message)
    if baseline is not None and not any(comparison.is_baseline for comparison in family.all):
        raise BadInput(Problem(family.all[0].cohort.why_not_found(baseline), "--baseline"))
    if difference is not None and family.on_tasks and (family.pretraining or family.evaluation):
        message = "is ambiguous: the runs have both losses (nats) and task scores (points)"
        raise BadInput(Problem(message, "--difference", hint="--where kind=pretrain, or finetune or evaluate"))
    tables, sentences = result_tables(family, difference, power), findings(family)
    if as_json:
        facts = {"baseline": family.baseline, "comparisons": family.tested}
        print_json({**facts, "tables": [table.to_json() for table in tables], "verdicts": sentences})
        return
    print("\n".join(table.to_text(terminal_width()) for table in tables))
    for model, lines in sentences.items():
        print("\n- ".join([model, *lines]))
