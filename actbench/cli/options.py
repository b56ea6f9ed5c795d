"""Options that several commands share, and the lookup of the runs that they name.

A reference is an argument that names a run: its folder, its name or a prefix of it, or hf:MODEL for a published model.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, get_type_hints

import typer

from actbench.errors import BadInput, Problem
from actbench.files import RUNS, user_path, why_no_folder
from actbench.messages import log, muted
from actbench.report.numbers import plural

if TYPE_CHECKING:
    from actbench.analysis.model_curves import ModelCurves
    from actbench.analysis.results import Results
    from actbench.analysis.tuning import TunedRuns
    from actbench.store import Run

WHICH = Problem("which runs?", hint="give names, or --where with an expression, and not both")
PUBLISHED = "hf:"  # duplicates PREFIX in training/hf/import_model.py, because that module imports torch


def shared_options(command: Callable[..., None]) -> Callable[..., None]:
    """Decorates a command whose first parameter is a dataclass, turning each field into a command-line option.

    The fields come after the command's own options and before its keyword-only ones, so adding an option does not shift
    the others.
    """
    options, *parameters = inspect.signature(command, eval_str=True).parameters.values()
    types = get_type_hints(options.annotation, include_extras=True)  # also of fields inherited from another module
    fields = {}
    for name, field in inspect.signature(options.annotation).parameters.items():
        fields[name] = field.replace(annotation=types[name])
    required_first = sorted([*parameters, *fields.values()], key=lambda p: (p.kind, p.default is not p.empty))
    signature = inspect.Signature(required_first)

    @functools.wraps(command)
    def wrapper(*args: Any, **kwargs: Any) -> None:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        values = bound.arguments
        command(options.annotation(**{name: values.pop(name) for name in fields}), **values)

    wrapper.__signature__ = signature  # type: ignore[attr-defined]
    wrapper.__annotations__ = {name: parameter.annotation for name, parameter in signature.parameters.items()}
    return wrapper


def positive(parameter: typer.CallbackParam, number: float | None) -> float | None:
    """Returns the option's value. Raises BadInput unless it is a finite positive number or None."""
    if number is not None and not 0 < number < float("inf"):
        raise BadInput(Problem(f"{number:g} is not a positive number", f"--{parameter.name}", hint="as in 0.01"))
    return number


def _existing(context: typer.Context, parameter: typer.CallbackParam, folder: Path) -> Path:
    """The folder. Raises BadInput when it was named on the command line and does not exist."""
    source = context.get_parameter_source(str(parameter.name))
    if source is not None and source.name == "COMMANDLINE" and not folder.is_dir():
        raise BadInput(Problem(why_no_folder(folder), f"--runs {folder}", hint="give the folder that holds the runs"))
    return user_path(folder)


BaselineOption = Annotated[
    str | None,
    typer.Option(help="The baseline activation. Default: gelu, or else swiglu, or else the first one trained."),
]
MarginOption = Annotated[
    float | None,
    typer.Option(
        help="Equivalence margin: the smallest loss difference that matters, in nats.",
        show_default="0.005",
        callback=positive,
    ),
]
# The callback expands ~, because $ACTBENCH_RUNS may come from a .env file and so never pass through a shell.
RunsOption = Annotated[
    Path, typer.Option("--runs", envvar="ACTBENCH_RUNS", help="Folder that holds the runs.", callback=user_path)
]
# For commands that only read runs: an explicitly given folder must exist.
RunsDirOption = Annotated[
    Path, typer.Option("--runs", envvar="ACTBENCH_RUNS", help="Folder that holds the runs.", callback=_existing)
]
RunArgument = Annotated[str, typer.Argument(help="A run's folder, name, or name prefix.")]
RunsArgument = Annotated[list[str], typer.Argument(help="Runs: folders, names, or name prefixes.")]
OptionalRunsArgument = Annotated[list[str] | None, typer.Argument(help="Runs: folders, names, or name prefixes.")]
AllRunsArgument = Annotated[list[str] | None, typer.Argument(help="Runs by folder or name. Default: all.")]
WhereOption = Annotated[
    str | None,
    typer.Option(
        metavar="EXPRESSION", help="Only runs that match, as in 'activation=raf and val_loss<4 and optimizer.lr>=1e-3'."
    ),
]
RecipeOption = Annotated[
    Path, typer.Option("--recipe", "-r", help="A recipe file, or one that comes with actbench, as in nano/gpt.")
]
SetOption = Annotated[
    list[str] | None, typer.Option("--set", metavar="KEY=VALUE", help="Override a recipe key, as in optimizer.lr=1e-3.")
]
CorpusOption = Annotated[
    list[str] | None,
    typer.Option(help="A text file or a quoted glob, repeatable; default: the run's own held-out documents."),
]
LiteralEndOption = Annotated[
    bool | None,
    typer.Option(
        "--literal-end-of-text/--no-literal-end-of-text",
        help="Read <|endoftext|> in a text as ordinary text, not as that token; default: as the run's recipe says.",
    ),
]
FigureOption = Annotated[Path, typer.Option("-o", "--output", help="An .svg, .png or .pdf file.")]
JsonOption = Annotated[bool, typer.Option("--json", help="Print the result as one JSON object.")]
LauncherOption = Annotated[str, typer.Option(help="Where to run: local, slurm or ray.")]
LauncherSetOption = Annotated[
    list[str] | None, typer.Option(metavar="KEY=VALUE", help="An option of the launcher, as in partition=gpu.")
]


def launcher_options(texts: list[str] | None, jobs: int | None) -> dict[str, str]:
    """Parses --launcher-set and --jobs. Raises BadInput for an item that is not key=value."""
    pairs = [text.partition("=") for text in texts or []]
    if wrong := ["".join(pair) for pair in pairs if not all(pair[:2])]:
        raise BadInput([Problem("expected key=value", where=f"--launcher-set {text}") for text in wrong])
    return {key: value for key, _, value in pairs} | ({} if jobs is None else {"jobs": str(jobs)})


def find_runs_of_kind(references: list[str], folder: Path, check: Callable[[Run], object]) -> list[Run]:
    """Returns the runs that the references name, after applying `check` (from evaluation/kinds.py) to each.

    A glob that matches a run also matches runs derived from it, such as its evaluations. Derived runs that fail the
    check are skipped. Any other failure raises BadInput.
    """
    runs = find_runs(references, folder)
    ids = {run.id for run in runs}
    passed = []
    for run in runs:
        try:
            check(run)
        except BadInput:
            if run.kind == "pretrain" or run.parent_id not in ids:
                raise
        else:
            passed.append(run)
    if len(passed) < len(runs):
        log.info(f"left out: {plural(len(runs) - len(passed), 'run')} derived from the others, such as an evaluation")
    return passed


def runs_or_imports(references: list[str], folder: Path, check: Callable[[Run], object]) -> list[Run]:
    """The runs that the references name. A published model becomes a run, as with `runs import-hf`."""
    of_runs = [reference for reference in references if not reference.startswith(PUBLISHED)]
    runs = find_runs_of_kind(of_runs, folder, check)  # first, to fail before any download
    if len(of_runs) == len(references):
        return runs

    from actbench.training.hf.import_model import import_model, plan_checkpoint

    plans = {each: plan_checkpoint(each, [], folder) for each in references if each not in of_runs}
    imported = {reference: str(import_model(plan).folder) for reference, plan in plans.items()}
    return find_runs_of_kind([imported.get(reference, reference) for reference in references], folder, check)


def check_corpus_is_given(references: list[str], corpus: list[str] | None) -> None:
    """Raises BadInput, before any download, if a published model is to be measured without --corpus."""
    for reference in references:
        if reference.startswith(PUBLISHED) and not corpus:
            message = "its training corpus is unknown, so it has no held-out data"
            raise BadInput(Problem(message, reference, hint="give a corpus with --corpus"))


def check_start(reference: str, folder: Path, check: Callable[[Run], object]) -> None:
    """Applies `check` to the run that `--from` names. Published models and unknown names are handled later."""
    from actbench.store import find_run

    try:
        start = find_run(reference, folder)
    except BadInput:
        return
    check(start)


def find_runs(references: list[str], folder: Path) -> list[Run]:
    """The runs that the references name, each once."""
    from actbench.store import find_run

    runs: dict[str, Run] = {}
    for run in (find_run(reference, folder) for reference in references):
        if not (first := runs.setdefault(run.id, run)).folder.samefile(run.folder):
            log.info(f"left out: {run.folder}, which has the id of {first.folder} (actbench runs compare shows both)")
    return list(runs.values())


def matching_runs(folder: Path, where: str | None = None) -> list[Run]:
    """The runs in the folder that match `where`, by default all. Reports unreadable runs."""
    from actbench.store import Run
    from actbench.store.query import matching

    table = readable_runs(folder)
    return [Run(record.folder) for record in (table if where is None else matching(table, where))]


def runs_to_compare(references: list[str] | None, folder: Path, where: str | None = None) -> list[Run]:
    """Returns the runs that `references` name or, without references, the runs that match `where`.

    Tuning runs are left out unless there are no other runs, so that they do not count as an additional seed.
    """
    from actbench.analysis.grids import GRID_SEED

    runs = find_runs(references, folder) if references else matching_runs(folder, where)
    compared = [run for run in runs if run.seed != GRID_SEED] or runs
    if len(compared) < len(runs):
        log.info(f"left out: the runs with seed {GRID_SEED}, which tried the points of a grid")
    return compared


def results_of_runs(
    runs: list[Run], baseline: str | None, grid: Sequence[str] = (), margin: float | None = None
) -> Results:
    """Compares the runs at their tuned learning rates. Raises BadInput if no model has a run of the given `baseline`.

    `grid` names the fine-tuning settings to choose on the selection set.
    """
    from actbench.analysis.baselines import default_baseline
    from actbench.analysis.exchange import shorter_runs
    from actbench.analysis.plan import StudyPlan
    from actbench.analysis.results import compare_runs

    runs, keys, tuning_runs = with_tuned_lr(runs)
    plan = StudyPlan(margin=margin) if margin else StudyPlan()
    results = compare_runs(
        runs, baseline or default_baseline(runs), plan, [*grid, *keys], tuning_runs, shorter_runs(runs)
    )
    if baseline and results.sides and not any(results.baselines.values()):
        why = results.why_not_found(baseline, next(iter(results.sides)), may_be_mistyped=True)
        raise BadInput(Problem(why, "--baseline"))
    return results


def with_tuned_lr(runs: list[Run]) -> TunedRuns:
    """Returns the runs at each activation's best learning rate, according to the tuning runs in the same folders."""
    from actbench.analysis.grids import GRID_SEED
    from actbench.analysis.tuning import at_tuned_lrs
    from actbench.store import Run
    from actbench.store.index import records

    tuning_runs = []
    for folder in dict.fromkeys(run.folder.parent for run in runs):
        table, _damaged = records(folder)
        tuning_runs += [Run(record.folder) for record in table if record.value("seed") == GRID_SEED]
    tuned = at_tuned_lrs(runs, [run for run in tuning_runs if run.kind == "pretrain"])
    if tuned.keys:
        log.info("each activation is compared at the learning rate that its grid chose")
    if n_left_out := len(runs) - len(tuned.runs):
        log.info(f"left out: {n_left_out} runs at other learning rates (to compare those, name them alone)")
    return tuned


def readable_runs(folder: Path) -> list[Any]:
    """Returns the index record of each run in the folder. Reports each unreadable run with the reason."""
    from actbench.store.index import records

    table, damaged = records(folder)
    for name, reason in damaged.items():
        log.info(f"left out: {name}: {reason}")
    return table


def parse_seeds(text: str) -> list[int]:
    """The seeds that "0-4" or "0,1,7" or "3" means. Raises BadInput for anything else."""
    from actbench.config.section import numbers_in

    try:
        return numbers_in(text, "seed")
    except ValueError as error:
        raise BadInput(Problem(str(error), "--seeds")) from None


@dataclass(frozen=True)
class Models:
    """The options that select models and their activation sites."""

    run: OptionalRunsArgument = None
    where: WhereOption = None
    coefficients: Annotated[
        list[str] | None,
        typer.Option(
            metavar="FILE[:MODEL]",
            help="Instead of runs: a .json file of rational coefficients. A * in MODEL is a wildcard.",
        ),
    ] = None
    pretrained: Annotated[
        str | None,
        typer.Option(metavar="FILE[:MODEL]", help="The pre-trained coefficients that --coefficients started from."),
    ] = None
    slot: Annotated[
        list[str] | None,
        typer.Option(metavar="SLOT", help="Only this activation site, as in layers.0 (the first layer) or pooler."),
    ] = None
    runs: RunsDirOption = RUNS

    def __post_init__(self) -> None:
        """Rejects the wrong kind of run early, before the slow import of torch."""
        from actbench.evaluation.kinds import check_trained

        with muted():
            find_runs_of_kind(self.run or [], self.runs, check_trained)

    def curves(self) -> list[ModelCurves]:
        """The curves of all models. Raises BadInput unless they are selected in exactly one way."""
        from actbench.analysis.model_curves import curves_of_files, curves_of_runs

        runs = self._runs()
        return curves_of_files(self.coefficients, self.pretrained) if self.coefficients else curves_of_runs(runs)

    def only_run(self, purpose: str) -> Run:
        """Returns the selected run. Raises BadInput, naming `purpose`, unless exactly one run is selected."""
        runs = self._runs()
        if len(runs) != 1:
            raise BadInput(f"{purpose} draws one run" + (f", not {len(runs)}" if runs else ""))
        return runs[0]

    def _runs(self) -> list[Run]:
        """The selected runs. Empty if --coefficients is given."""
        from actbench.evaluation.kinds import check_trained

        if sum(map(bool, (self.run, self.where, self.coefficients))) != 1:
            raise BadInput("give runs, --where or --coefficients: one of the three")
        if self.pretrained is not None and not self.coefficients:
            raise BadInput(
                Problem("needs --coefficients: a run records its own initial coefficients", where="--pretrained")
            )
        if self.where is None:
            return find_runs_of_kind(self.run or [], self.runs, check_trained)
        runs = [run for run in matching_runs(self.runs, self.where) if run.is_training]
        if not runs:
            raise BadInput(Problem("no run matches", where="--where", hint="actbench runs list shows them"))
        return runs
