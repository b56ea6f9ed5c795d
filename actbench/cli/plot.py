"""`actbench plot`: draw finished runs."""

from pathlib import Path
from typing import Annotated, Literal

import typer

from actbench.cli.options import (
    FigureOption,
    JsonOption,
    LookInOption,
    Models,
    RunsArgument,
    find_runs,
    shared_options,
)
from actbench.cli.output import print_json
from actbench.errors import BadInput, Problem, nearest
from actbench.files import RUNS
from actbench.messages import log

app = typer.Typer(no_args_is_help=True, help="Draw finished runs.")

Form = Literal["curves", "training", "distances", "drift"]
By = Literal["layer", "model", "step"]

PANELS: dict[str, tuple[str, ...]] = {
    "curves": ("layer", "model"),
    "training": ("layer", "step"),
    "distances": ("layer", "model"),
    "drift": (),
}


@app.command()
@shared_options
def activations(
    models: Models,
    form: Annotated[
        Form,
        typer.Option(
            help="The curves, their change over training, their pairwise distances, or drift from initialisation."
        ),
    ] = "curves",
    by: Annotated[
        By | None,
        typer.Option(help="One panel per layer, model (with its layers overlaid) or training step."),
    ] = None,
    output: Annotated[
        Path, typer.Option("-o", "--output", help="An .svg, .png or .pdf file, or .gif with --form training.")
    ] = Path("activations.svg"),
    as_json: JsonOption = False,
) -> None:
    """Learned activations, one panel per layer: learned curve, initial curve dotted, inputs beneath.

    Fine-tuned runs get one line per task, with the pre-trained curve dotted. Distances are root mean square
    differences on [-3, 3]; by layer, they are between models. If a model in --coefficients has an odd number of
    entries, the last is the pooler's.

    Example: actbench plot activations bert-nano-local-raf-s0 -o raf.svg
    """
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


@app.command()
def curves(
    run: RunsArgument, output: FigureOption = Path("curves.svg"), runs: LookInOption = RUNS, as_json: JsonOption = False
) -> None:
    """Training and validation loss against tokens and against seconds.

    Example: actbench plot curves bert-nano-local-gelu-s0 bert-nano-local-raf-s0 -o curves.svg
    """
    from actbench.report.figures.results import plot_curves

    plot_curves(find_runs(run, runs), output)
    _report_output(output, as_json, {})


def _report_output(output: Path, as_json: bool, more: dict[str, object]) -> None:
    if as_json:
        print_json({"output": str(output), **more})
    else:
        log.info(f"wrote {output}")
