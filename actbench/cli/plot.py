"""`actbench plot`: draw finished runs."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from actbench.cli.options import (
    RUNS,
    FigureOption,
    JsonOption,
    LookInOption,
    Models,
    RunsArgument,
    find_runs,
    shared_options,
)
from actbench.cli.output import print_json
from actbench.errors import BadInput, Problem, nearest, say

if TYPE_CHECKING:
    from actbench.analysis.shapes import DistanceMap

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

    Example: actbench plot activations bert-nano-raf-s0 bert-nano-raf-s1 -o raf.svg
    """
    from actbench.report.figures_activations import (
        plot_by_layer,
        plot_by_model,
        plot_distances,
        plot_drift,
        plot_over_training,
    )

    if by is not None and by not in PANELS[form]:
        hint = nearest("", PANELS[form]) if PANELS[form] else "leave it out"
        raise BadInput(Problem(f"--form {form} has no panels by {by}", where="--by", hint=hint))
    maps: list[DistanceMap] = []
    if form == "training":
        plot_over_training(models.only_run("--form training"), output, "step" if by == "step" else "layer", models.slot)
    elif form == "drift":
        maps = [plot_drift(models.curves(), output, models.slot)]
    elif form == "distances":
        curves = models.curves()
        between_models = by == "layer" or (by is None and len(curves) > 1)
        maps = plot_distances(curves, output, "layer" if between_models else "model", models.slot)
    else:
        (plot_by_model if by == "model" else plot_by_layer)(models.curves(), output, models.slot)
    _report_output(output, as_json, {"maps": list(map(_map_json, maps))} if maps else {})


@app.command()
def curves(
    run: RunsArgument, output: FigureOption = Path("curves.svg"), runs: LookInOption = RUNS, as_json: JsonOption = False
) -> None:
    """Training and validation loss against tokens and against seconds.

    Example: actbench plot curves bert-nano-gelu-s0 bert-nano-raf-s0 -o curves.svg
    """
    from actbench.report.figures_results import plot_curves

    plot_curves(find_runs(run, runs), output)
    _report_output(output, as_json, {})


def _report_output(output: Path, as_json: bool, more: dict[str, Any]) -> None:
    if as_json:
        print_json({"output": str(output), **more})
    else:
        say(f"wrote {output}")


def _map_json(distances: DistanceMap) -> dict[str, Any]:
    """Returns the map as JSON data; null where a model lacks the slot."""
    values = [[None if value != value else value for value in row] for row in distances.values.tolist()]
    return {"title": distances.title, "rows": distances.rows, "columns": distances.columns, "values": values}
