"""`actbench plot`: draw activations and finished runs."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

import typer

from actbench.cli.options import (
    PUBLISHED,
    FigureOption,
    JsonOption,
    LookInOption,
    Models,
    RunsArgument,
    find_runs_of_kind,
    shared_options,
)
from actbench.cli.output import print_json
from actbench.errors import BadInput, Problem, did_you_mean, nearest
from actbench.files import RUNS
from actbench.messages import log

app = typer.Typer(no_args_is_help=True, help="Draw activations and finished runs.")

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
    """As `Models`, but the arguments may also name activations, which are drawn without a run."""

    run: Annotated[
        list[str] | None,
        typer.Argument(help="Runs: folders, names, or name prefixes. Or activations, as in gelu raf mine.py:f."),
    ] = None

    def __post_init__(self) -> None:
        if not self.functions():
            super().__post_init__()

    def functions(self) -> list[str]:
        """The arguments if they name activations, and none if they name runs. Raises BadInput for a mixture."""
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
            if word not in not_found and not _is_known(word):  # "gelu" may be both, if a run's name begins so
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
    """Raises BadInput unless the word, which is no run, may name an activation. `as_run` says why it is no run."""
    from actbench.activations import available
    from actbench.activations.spelling import is_formula

    if word.startswith(PUBLISHED):
        raise BadInput(as_run)
    # What is wrong with one of these is said when it is drawn.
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
            help="The curves, their change over training, their pairwise distances, or drift from initialisation."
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
    """Activations with their derivatives, or what runs have learned.

    Runs get one panel per layer: learned curve, initial curve dotted, inputs beneath. Fine-tuned runs get one line per
    task, with the pre-trained curve dotted. Distances are root mean square differences on [-3, 3]; by layer, they are
    between models. If a model in --coefficients has an odd number of entries, the last is the pooler's.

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
        hint = nearest("", PANELS[form]) if PANELS[form] else "leave it out"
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
    run: RunsArgument, output: FigureOption = Path("curves.svg"), runs: LookInOption = RUNS, as_json: JsonOption = False
) -> None:
    """Training and validation loss against tokens and against seconds.

    Example: actbench plot curves bert-nano-local-gelu-s0 bert-nano-local-raf-s0 -o curves.svg
    """
    from actbench.evaluation.kinds import check_pretraining
    from actbench.report.figures.results import plot_curves

    plot_curves(find_runs_of_kind(run, runs, check_pretraining), output)
    _report_output(output, as_json, {})


def _report_output(output: Path, as_json: bool, more: dict[str, object]) -> None:
    if as_json:
        print_json({"output": str(output), **more})
    else:
        log.info(f"wrote {output}")
