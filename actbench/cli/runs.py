"""`actbench runs`: list, compare, share and remove runs."""

import shlex
import sys
from pathlib import Path
from typing import Annotated

import typer

from actbench.cli.options import (
    WHICH,
    JsonOption,
    OptionalRunsArgument,
    RunArgument,
    RunsDirOption,
    RunsOption,
    SetOption,
    WhereOption,
    find_runs,
    matching_runs,
    readable_runs,
)
from actbench.cli.output import print_facts, print_json, print_rows, readable
from actbench.cli.runs_compared import compare, test
from actbench.errors import BadInput, Problem, RunFailed
from actbench.files import RUNS
from actbench.messages import CONSTANT, ON_CONSTANT, log

app = typer.Typer(no_args_is_help=True, help="List and manage runs.")

SHOWN = "run,kind,status,activation,loss,metric,score"


@app.command("list")
def list_(
    where: WhereOption = None,
    sort: Annotated[
        str, typer.Option(metavar="KEY", help="Order by a column, or a key of the recipe or results.")
    ] = "run",
    descending: Annotated[bool, typer.Option("--descending", help="Sort in descending order.")] = False,
    limit: Annotated[int | None, typer.Option(min=1, help="Maximum runs to list.")] = None,
    columns: Annotated[
        str | None, typer.Option(help="Columns to show, comma-separated; any key of the recipe or results works too.")
    ] = None,
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """List runs with their results: all, or those that match.

    Example: actbench runs list --where 'activation=raf and val_loss<4' --sort val_loss
    """
    import gc

    from actbench.store.index import COLUMNS
    from actbench.store.query import check_keys, matching, ordered, suggestion

    gc.disable()  # thousands of runs create many objects, and none becomes garbage before the end
    table = readable_runs(runs)
    default_columns = ",".join(COLUMNS) if as_json else SHOWN
    keys = [key.strip() for key in (columns or default_columns).split(",")]
    check_keys([(key, "--columns") for key in keys], table)
    chosen = table if where is None else matching(table, where)
    chosen = ordered(chosen, sort, descending=descending)[:limit]
    if as_json:
        print_json({"runs": [{key: record.value(key) for key in keys} for record in chosen]})
    elif chosen:
        rows = [
            [readable(_shown_as(key, record.value("task")), record.value(key)) for key in keys] for record in chosen
        ]
        marks = [CONSTANT if any(record.value("constant_answer", {}).values()) else "" for record in chosen]
        if "score" in keys and any(marks):  # in a column of their own, so that a script can still read the scores
            print_rows([*keys, ""], [[*row, mark] for row, mark in zip(rows, marks, strict=True)])
            log.info(ON_CONSTANT)
        else:
            print_rows(keys, rows)
    elif table:
        hint = suggestion(table, where) if where else ""
        print(f"none of {len(table)} runs matches" + (f" ({hint})" if hint else ""))
    else:
        print(f"no runs in {runs}/")


@app.command()
def show(
    run: RunArgument,
    verify: Annotated[bool, typer.Option("--verify", help="Compare every file with its recorded sha256.")] = False,
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Show a run's status, results, model, hardware and software versions.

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
        if shown.is_finished:
            print_facts({_shown_as(key, shown.task): value for key, value in shown.summary.items()}, title="results")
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
            "all files are intact"
            if shown.is_finished
            else "not finished: there are no hashes yet to compare files with"
        )


@app.command("rm")
def remove(
    run: OptionalRunsArgument = None,
    where: WhereOption = None,
    children: Annotated[
        bool, typer.Option("--with-children", help="Also remove derived runs, such as fine-tunings and evaluations.")
    ] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be removed.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Remove without asking.")] = False,
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Delete runs permanently. Asks first, and refuses active runs and runs that others were derived from.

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


def _shown_as(key: str, task: str | None) -> str:
    """Returns the key that selects a value's format. Only a task's scores are shown in percent.

    For a run without a task, the main result (its "headline") is a perplexity or another measurement.
    """
    return "result" if task is None and key.partition(".")[0] in ("score", "headline") else key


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
    parents: Annotated[bool, typer.Option("--with-parents", help="Add the runs that these were derived from.")] = False,
    no_weights: Annotated[
        bool, typer.Option("--no-weights", help="Omit the weights, and a tokenizer trained on your corpus.")
    ] = False,
    with_checkpoints: Annotated[
        bool, typer.Option("--with-checkpoints", help="Add the training state, for resuming.")
    ] = False,
    keep_paths: Annotated[
        bool, typer.Option("--keep-paths", help="Keep your local paths in the archive's records, as for a backup.")
    ] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Write finished runs into one archive, with everything needed to verify them.

    Exports the named runs and those that match --where. With --to-hf, a pre-trained model or a fine-tuned classifier
    becomes a folder that transformers loads: configuration, weights, tokenizer and a model card.

    Example: actbench runs export bert-nano-local-raf-s0 bert-nano-local-gelu-s0 -o pair.tar
    """
    from actbench.evaluation.kinds import check_trained
    from actbench.store import archive

    if (output is None) == (to_hf is None):
        raise BadInput(
            Problem("needs exactly one destination", hint="give -o FILE.tar for an archive, or --to-hf FOLDER")
        )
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
    studies: dict[str, Path | bytes] = {}
    if chosen and any(chosen[0].folder.parent.glob(f"*/{archive.STUDY_RECORD}")):
        from actbench.study.export import studies_of

        studies, in_part = studies_of(chosen)
        for name in in_part:
            remedy = _command("study export", name, runs)
            log.info(f"note: these are only some runs of {name}; for its tables, use: {remedy}")
    facts = archive.export(
        chosen, output, weights=not no_weights, checkpoints=with_checkpoints, keep_paths=keep_paths, studies=studies
    )
    hint = "" if parents else " (--with-parents includes it)"
    for orphan in facts["orphans"]:
        log.info(f"note: {orphan} was made from a run that is not in the archive{hint}")
    if as_json:
        print_json({"archive": str(output), **facts})
    else:
        log.info(f"{output}: runs: {len(facts['runs'])}, files: {facts['files']}, {facts['bytes'] / 2**20:,.1f} MiB")


@app.command("import")
def import_(
    archive: Annotated[
        Path,
        typer.Argument(help="An archive that 'actbench runs export' made, or a checkpoint of Lightning's Trainer."),
    ],
    trust_code: Annotated[
        bool, typer.Option("--trust-code", help="Run the file or module that a checkpoint names as its activation.")
    ] = False,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Import an archive's runs, all or none, after verifying every file's hash.

    A Lightning checkpoint of a PretrainingModule becomes a finished run.

    Example: actbench runs import pair.tar
    """
    from actbench.store.archive import import_archive, is_checkpoint

    if is_checkpoint(archive):
        from actbench.training.trainer.importing import import_checkpoint

        facts = import_checkpoint(archive, runs, trust_code=trust_code)
    elif trust_code and archive.is_file():
        raise BadInput(Problem("is for a checkpoint", "--trust-code", hint="actbench runs trust allows a run's code"))
    else:
        facts = import_archive(archive, runs)
    for name, missing in facts["already_here"].items():
        lacking = f", without {', '.join(missing)}; remove it to import it again" if missing else ""
        log.info(f"{name} is here already{lacking}")
    for name, left_out in facts["left_out"].items():
        log.info(f"{name} came without {', '.join(left_out)}")
    studies = [name for name, is_imported in facts["studies"].items() if is_imported]
    if as_json:
        print_json(facts)
    elif studies:
        log.info(f"runs imported: {len(facts['imported'])}")
    elif facts["imported"]:
        print("\n".join(facts["imported"]), flush=True)
    if facts["with_code"]:
        for name in studies or facts["with_code"]:
            remedy = f"read its activation-*, then allow it with: {_command('runs trust', name, runs)}"
            log.info(f"{name} contains Python code: {remedy}")
    for name in facts["studies"]:
        if name in studies:
            log.info(f"for the study's tables: {_command('study report', name, runs)}")
        else:
            log.info(f"{runs / name} exists and was kept; to import the archive's study, give --runs another folder")


@app.command()
def trust(
    run: Annotated[
        list[str], typer.Argument(help="Imported runs: folders, names, or name prefixes. Or an imported study.")
    ],
    updated_code: Annotated[
        bool, typer.Option("--updated-code", help="Also accept that a package's activation has changed since the run.")
    ] = False,
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Allow the Python code in imported runs to run, so that their models can be loaded. Read it first.

    Example: actbench runs trust bert-nano-local-softcube-s0
    """
    from actbench.activations.custom.loading import UNTRUSTED_MARKER
    from actbench.files import read_json
    from actbench.store import Run
    from actbench.store.archive import STUDY_RECORD
    from actbench.store.installed_code import accept_installed_code

    studies = [folder for name in run for folder in (runs / name, Path(name)) if (folder / STUDY_RECORD).is_file()]
    trusted = find_runs([name for name in run if runs / name not in studies and Path(name) not in studies], runs)
    of_studies: list[Run] = []
    for folder in dict.fromkeys(studies):
        record = read_json(folder / STUDY_RECORD)
        (folder / UNTRUSTED_MARKER).unlink(missing_ok=True)
        names = [*record["runs"], *record["tuning_runs"], *record["shorter"].values()]
        members = [folder.parent / Path(name).name for name in names]
        of_studies += [Run(member) for member in members if (member / "run.json").is_file()]
        log.info(f"{folder.name}: trusted, with all its runs")
    for imported in (*trusted, *of_studies):
        (imported.folder / UNTRUSTED_MARKER).unlink(missing_ok=True)
        if updated_code:
            accept_installed_code(imported)
    for imported in trusted:
        log.info(f"{imported.id}: its code may run")
    if as_json:
        print_json({"trusted": [imported.id for imported in (*trusted, *of_studies)]})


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


app.command()(compare)
app.command()(test)


def _command(command: str, name: str, runs: Path) -> str:
    """A command to paste, for the run or study with this name in the folder `runs`."""
    return f"actbench {command} {shlex.join([name] if runs == RUNS else [name, '--runs', str(runs)])}"
