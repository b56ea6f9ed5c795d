"""`actbench plot`: draw activations and finished runs."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from actbench.cli.options import (
    PUBLISHED,
    WHICH,
    AllRunsArgument,
    BaselineOption,
    FigureOption,
    JsonOption,
    Models,
    OptionalRunsArgument,
    RunsDirOption,
    WhereOption,
    find_runs_of_kind,
    results_of_runs,
    runs_to_compare,
    shared_options,
    with_tuned_lr,
)
from actbench.cli.output import print_json, terminal_width
from actbench.errors import BadInput, Problem, did_you_mean, unknown_name_hint
from actbench.files import RUNS
from actbench.messages import log
from actbench.report.tables.layout import wrapped

if TYPE_CHECKING:
    from actbench.store import Run

app = typer.Typer(no_args_is_help=True, help="Plot activations and finished runs.")

Form = Literal["curves", "training", "distances", "drift"]
By = Literal["layer", "model", "step"]

PANELS: dict[str, tuple[str, ...]] = {
    "curves": ("layer", "model"),
    "training": ("layer", "step"),
    "distances": ("layer", "model"),
    "drift": (),
}


@dataclass(frozen=True)
class ModelsOrFunctions(Models):
    """Like `Models`, but the arguments may also name activations, which are plotted without a run."""

    run: Annotated[
        list[str] | None,
        typer.Argument(help="Runs: folders, names, or name prefixes. Or activations, as in gelu raf mine.py:f."),
    ] = None

    def __post_init__(self) -> None:
        if not self.functions():
            super().__post_init__()

    def functions(self) -> list[str]:
        """Returns the arguments if they name activations, or [] if they name runs. Raises BadInput for a mixture."""
        from actbench.store import find_run

        words = self.run or []
        not_found: dict[str, Problem] = {}
        for word in words:
            try:
                find_run(word, self.runs)
            except BadInput as error:
                not_found[word] = error.problems[0]
        if not not_found:
            return []
        for word, problem in not_found.items():
            _check_function(word, problem)
        for word in words:
            if word not in not_found and not _is_known(word):  # "gelu" may also be the prefix of a run's name
                message = f"'{word}' is a run, and '{next(iter(not_found))}' an activation"
                raise BadInput(Problem(message, hint="draw runs and activations in two figures"))
        return words


def _is_known(name: str) -> bool:
    from actbench.activations import get

    try:
        get(name)
    except BadInput:
        return False
    return True


def _check_function(word: str, as_run: Problem) -> None:
    """Raises BadInput unless `word` could name an activation. `as_run` is the error from looking it up as a run."""
    from actbench.activations import available
    from actbench.activations.spelling import is_formula

    if word.startswith(PUBLISHED):
        raise BadInput(as_run)
    # Errors in such an argument are reported later, when it is plotted.
    looks_like_function = word.endswith((".py", ")")) or ":" in word or is_formula(word)
    if looks_like_function or _is_known(word):
        return
    hint = did_you_mean(word, available()) or as_run.hint
    raise BadInput(Problem(f"{as_run.message}, and no activation has that name", hint=hint))


@app.command()
@shared_options
def activations(
    models: ModelsOrFunctions,
    form: Annotated[
        Form,
        typer.Option(
            help="What to plot: the curves, their change over training, their pairwise distances, "
            "or their drift from initialisation."
        ),
    ] = "curves",
    by: Annotated[
        By | None, typer.Option(help="One panel per layer, model (with its layers overlaid) or training step.")
    ] = None,
    output: Annotated[
        Path, typer.Option("-o", "--output", help="An .svg, .png or .pdf file, or .gif with --form training.")
    ] = Path("activations.svg"),
    as_json: JsonOption = False,
) -> None:
    """Plot the activations that runs have learned, or any activations with their derivatives.

    Runs get one panel per layer, with the learned curve, the initial curve dotted, and the input distribution beneath.
    Fine-tuned runs get one line per task, with the pre-trained curve dotted. Distances are root mean square differences
    on [-3, 3]; with --by layer, they are between models. If a model in --coefficients has an odd number of entries, the
    last is the pooler's.

    Example: actbench plot activations bert-nano-local-raf-s0 -o raf.svg

    Without a run: actbench plot activations gelu raf swiglu -o functions.svg
    """
    if functions := models.functions():
        from actbench.report.figures.functions import plot_functions

        _refuse_options_of_runs(models, form, by)
        plot_functions(functions, output)
        _report_output(output, as_json, {})
        return

    from actbench.report.figures import activations as figures

    if by is not None and by not in PANELS[form]:
        hint = unknown_name_hint("", PANELS[form]) if PANELS[form] else "leave it out"
        raise BadInput(Problem(f"--form {form} has no panels by {by}", where="--by", hint=hint))
    facts: dict[str, object] = {}
    if form == "training":
        run = models.only_run("--form training")
        figures.plot_over_training(run, output, "step" if by == "step" else "layer", models.slot)
    elif form == "curves":
        plot = figures.plot_by_model if by == "model" else figures.plot_by_layer
        plot(models.curves(), output, models.slot)
    else:
        curves = models.curves()
        if form == "drift":
            measure = figures.drift
        elif by == "layer" or (by is None and len(curves) > 1):
            measure = figures.between_models
        else:
            measure = figures.between_slots
        facts["maps"] = [heat.to_json() for heat in figures.plot_distances(measure, curves, output, models.slot)]
    _report_output(output, as_json, facts)


def _refuse_options_of_runs(models: Models, form: Form, by: By | None) -> None:
    given = {
        "--form": form != "curves",
        "--by": by,
        "--where": models.where,
        "--coefficients": models.coefficients,
        "--pretrained": models.pretrained,
        "--slot": models.slot,
    }
    for option, value in given.items():
        if value:
            raise BadInput(Problem("does not apply to activations without a run", option, hint="leave it out"))


@app.command()
def curves(
    run: OptionalRunsArgument = None,
    output: FigureOption = Path("curves.svg"),
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
    *,
    where: WhereOption = None,
    x: Annotated[
        Literal["tokens", "time", "flops"] | None,
        typer.Option("--x", help="The x axis. By default, one panel has tokens and another has time."),
    ] = None,
) -> None:
    """Plot training and validation loss against tokens, time or FLOPs. Seeds are averaged.

    Example: actbench plot curves bert-nano-local-gelu-s0 bert-nano-local-raf-s0 --x time -o curves.pdf
    """
    from actbench.analysis.losses import Resource
    from actbench.evaluation.kinds import check_pretraining
    from actbench.report.figures.losses import plot_curves

    if bool(run) == (where is not None):
        raise BadInput(WHICH)
    named = find_runs_of_kind(run, runs, check_pretraining) if run else _pretraining_runs(None, runs, where)
    tuned = with_tuned_lr(named)
    if run and len(tuned.runs) < len(named):  # plot all named runs, even at other learning rates
        tuned = tuned._replace(runs=named, keys=[])
    against: list[Resource] = ["tokens", "seconds"] if x is None else ["seconds" if x == "time" else x]
    plot_curves(tuned.runs, output, against, tuned.keys)
    _report_output(output, as_json, {})


@app.command()
def scaling(
    run: AllRunsArgument = None,
    where: WhereOption = None,
    baseline: BaselineOption = None,
    output: FigureOption = Path("scaling.svg"),
    runs: RunsDirOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Plot each activation's loss difference against the number of parameters, and give its slope per doubling.

    Models of one architecture form a series. The output names every setting that varies with their size.

    Example: actbench plot scaling --where 'seed>=0' --baseline swiglu -o scaling.pdf
    """
    from actbench.analysis.sizes import size_trends
    from actbench.report.sizes import plot_scaling, scaling_table, trend_sentences

    if run and where is not None:
        raise BadInput(WHICH)
    trends = size_trends(results_of_runs(_pretraining_runs(run, runs, where), baseline))
    if not trends:
        message = "these runs do not compare two activations in one set-up at several model sizes"
        raise BadInput(
            Problem(message, hint="train them with actbench try --sizes 3, or give a study an axis of sizes")
        )
    plot_scaling(trends, output)
    sentences = trend_sentences(trends)
    _report_output(output, as_json, {"scaling": scaling_table(trends).to_json()["rows"], "sentences": sentences})
    if not as_json:
        print("\n".join(line for sentence in sentences for line in wrapped(sentence, terminal_width())))


def _pretraining_runs(references: list[str] | None, folder: Path, where: str | None) -> list[Run]:
    """Returns the pre-training runs that `runs_to_compare` selects. Raises BadInput if there are none."""
    pretrained = [run for run in runs_to_compare(references, folder, where) if run.measure == "pretrain"]
    if not pretrained:
        place = f"--where {where}" if where else ""
        raise BadInput(Problem(f"no pre-training run in {folder}/ matches", place, hint="actbench runs list shows all"))
    return pretrained


def _report_output(output: Path, as_json: bool, more: dict[str, object]) -> None:
    if as_json:
        print_json({"output": str(output), **more})
    else:
        log.info(f"wrote {output}")
