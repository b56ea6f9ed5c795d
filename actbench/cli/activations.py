"""`actbench activations`: list activations, check custom ones, and inspect learned ones."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal, TypeVar

import typer

from actbench.cli.options import RUNS, JsonOption, Models, RunArgument, RunsOption, shared_options
from actbench.cli.output import TableOutputOption, print_json, print_rows, readable, terminal_width, write_table
from actbench.errors import BadInput, Problem, RunFailed, say

if TYPE_CHECKING:
    from actbench.activations.check import Verdict

N = TypeVar("N", int, float)

app = typer.Typer(no_args_is_help=True, help="The activations a recipe can name.")

OptionsOption = Annotated[
    list[str] | None, typer.Option("--set", metavar="OPTION=VALUE", help="An option of the activation, as in order=2.")
]


@app.command("list")
def list_(as_json: JsonOption = False) -> None:
    """List all activations, built in or from installed plug-ins.

    Example: actbench activations list
    """
    from actbench.activations import available, clashes
    from actbench.activations.describe import describe

    rows: list[dict[str, Any]] = []
    broken = {}
    for name in available():
        try:
            facts = describe(name)
        except BadInput as error:
            broken[name] = str(error)
            say(f"left out: {error}")
            continue
        row = {"name": name, "gated": facts.gated, "whole_row": facts.whole_row, "coefficients": facts.count}
        row |= {"flops_per_element": facts.flops_per_element, "source": facts.citation or None}
        rows.append({**row, "from": facts.distribution})
    for name, distribution in clashes().items():
        say(f"left out: the '{name}' of {distribution}: actbench has an activation of that name")
    if as_json:
        print_json({"activations": rows, "broken": broken})
        return
    keys = [key for key in rows[0] if key != "from" or any(row["from"] for row in rows)]
    for row in rows:
        row["flops_per_element"] = f"{row['flops_per_element']:g}"
    print_rows([key.replace("_", " ") for key in keys], [[readable(key, row[key]) for key in keys] for row in rows])


@app.command()
def show(
    name: Annotated[str, typer.Argument(help="An activation's name, or one of your own as mine.py:MyAct.")],
    set_: OptionsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Show one activation: formula, curve, starting values, options, cost and source.

    Example: actbench activations show poly_norm --set order=2
    """
    import math

    from actbench.activations.describe import describe, graph
    from actbench.cli.activation_page import page

    options = _options(set_)
    facts = describe(name, options)
    x, y = (points.tolist() for points in graph(name, options))
    if as_json:
        curve = {"x": x, "y": [value if math.isfinite(value) else None for value in y]}
        print_json({**asdict(facts), "citation": facts.citation, "curve": curve})
    else:
        print(page(facts, x, y))


@app.command()
def check(
    name: Annotated[list[str] | None, typer.Argument(help="Names, or your own as mine.py:MyAct. None: all.")] = None,
    set_: OptionsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check an activation, one verdict per line: shapes, gradients, low precision, compilation, and more.

    Example: actbench activations check ./mine.py:MyAct
    """
    from actbench.activations import available
    from actbench.activations.check import Verdict, check

    options, results, failed = _options(set_), [], []
    for activation in name or available():
        try:
            verdicts = check(activation, options)
        except BadInput as error:
            if name:
                raise
            verdicts = [Verdict("loads", "fail", str(error))]  # a broken plug-in, not requested by name
        if any(verdict.status == "fail" for verdict in verdicts):
            failed.append(activation)
        else:
            verdicts = [*verdicts, _speed(activation, options)]
        results.append(
            {"name": activation, "passed": activation not in failed, "verdicts": list(map(asdict, verdicts))}
        )
        if not as_json:
            lines = [f"  {verdict.status}  {verdict.check:<12}{verdict.words}" for verdict in verdicts]
            print("\n".join([activation, *lines]), flush=True)
    if as_json:
        print_json({"activations": results})
    if failed:
        raise RunFailed(f"{len(failed)} of {len(results)} activations fail: {', '.join(failed)}")


def _speed(name: str, options: dict[str, Any]) -> Verdict:
    """A rough estimate of time and memory relative to GELU; `actbench bench` measures them properly."""
    from actbench.activations.check import Verdict
    from actbench.activations.options import example
    from actbench.bench.activations import compare

    activation = example(name, options, near=3072)
    rows, width = 512, activation.block_width or 3072
    cost = compare(activation, shape=(rows, width), rounds=5)
    ratios = f"{cost.time_ratio:.1f} x GELU's time, {cost.memory_ratio:.1f} x its peak memory"
    return Verdict("speed", "note", f"{ratios}, forward and backward without a compiler at ({rows}, {width})")


@app.command()
def hinges(
    run: RunArgument,
    count: Annotated[int, typer.Option(min=1, help="Hinges on each side, the one at zero included.")] = 4,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Place SPLASH's hinges from the distribution of a run's activation inputs; prints a recipe snippet.

    Example: actbench activations hinges bert-nano-gelu-s0 --count 4
    """
    import torch
    import yaml

    from actbench.activations.piecewise import hinges_from
    from actbench.analysis.cohorts import grouped
    from actbench.analysis.curves import input_samples
    from actbench.config.placement import LAYER, recipe_slot
    from actbench.store import find_run

    source = find_run(run, runs)
    samples = input_samples(source)
    if not samples:
        problem = f"run {source.id} kept no sample of its activations' inputs"
        raise BadInput(Problem(problem, hint=f"it is {source.status}"))
    overrides = []
    for slot, parts in grouped(samples, recipe_slot).items():  # experts are sampled separately but share a slot
        try:
            placed = hinges_from(torch.cat([torch.from_numpy(samples[part]) for part in parts]), count)
        except ValueError as error:
            raise BadInput(Problem(str(error), where=f"run {source.id}, {slot}")) from None
        where = {"layers": int(slot.removeprefix(LAYER))} if slot.startswith(LAYER) else {"slot": slot}
        overrides.append({**where, "name": "splash", "hinges": [float(f"{hinge:.6g}") for hinge in placed]})
    if as_json:
        print_json({"activation_overrides": overrides})
        return
    print("model:\n  activation_overrides:")
    for override in overrides:
        print(f"    - {yaml.safe_dump(override, default_flow_style=True, sort_keys=False, width=1000).strip()}")


@app.command()
@shared_options
def shapes(models: Models, output: TableOutputOption = None, as_json: JsonOption = False) -> None:
    """Show learned activations' monotonicity and distance from GELU, ReLU, SiLU and their initial curve.

    Per model and layer, on [-3, 3].

    Example: actbench activations shapes bert-nano-raf-s0 -o shapes.csv
    """
    from actbench.report.analyses import shapes_table

    table = shapes_table(models.curves(), models.slot)
    write_table(table, output)
    if as_json:
        print_json(table.to_json())
    elif output is None:
        print(table.to_text(terminal_width()), end="")


@app.command()
def fit(
    target: Annotated[str, typer.Option(help="Function to fit: an activation's name, or your own as mine.py:MyAct.")],
    degrees: Annotated[str, typer.Option(help="Numerator and denominator degrees.")] = "5,4",
    range_: Annotated[str, typer.Option("--range", help="Interval of the fit.")] = "-3,3",
    version: Annotated[Literal["A", "B", "C", "D", "N"], typer.Option(help="Denominator form.")] = "A",
    minimize: Annotated[Literal["max", "rms"], typer.Option(help="Error to minimise: maximum or RMS.")] = "max",
    output: Annotated[Path | None, typer.Option("-o", "--output", help="A .json file that recipes can name.")] = None,
    as_json: JsonOption = False,
) -> None:
    """Fit a rational activation (raf) to another one; prints its errors and what to put into a recipe.

    Example: actbench activations fit --target gelu --degrees 5,4 -o gelu54.json
    """
    from actbench.activations.fitting import fit, function_of
    from actbench.store.atomic import write_json

    m_n, interval = _pair("--degrees", degrees, int, "5,4"), _pair("--range", range_, float, "-3,3")
    if output is not None and output.suffix != ".json":
        problem = "recipes know a coefficient file by its suffix"
        raise BadInput(Problem(problem, where=str(output), hint="name it .json"))
    try:
        fitted = fit(function_of(target), version, m_n, interval, minimize)
    except ValueError as error:
        raise BadInput(Problem(str(error))) from None
    name = target.rpartition(":")[2]
    title = f"{name} on [{interval[0]:g}, {interval[1]:g}] by a rational function, version {version}, degrees {m_n}"
    errors = f"largest error {fitted.max_error:.3e} at x = {fitted.at:.4f}, RMS error {fitted.rms_error:.3e}"
    if output is not None:
        models = {name: [{"num": fitted.numerator, "den": fitted.denominator}]}
        output.parent.mkdir(parents=True, exist_ok=True)
        write_json(output, {"about": f"{title}: {errors}", "version": version, "models": models})
        say(f"wrote {output}")
    if as_json:
        facts = {"target": target, "version": version, "degrees": m_n, "range": interval, "minimize": minimize}
        print_json({**facts, **vars(fitted), "output": output and str(output)})
        return
    coefficients = [
        f"{key}: {[float(f'{value:.9g}') for value in values]}"  # fp32's digits
        for key, values in (("numerator", fitted.numerator), ("denominator", fitted.denominator))
    ]
    options = [f"init: {output}"] if output else [f"version: {version}", f"degrees: {list(m_n)}", *coefficients]
    if interval[0] < 0 < interval[1] and interval != (-3, 3):  # raf's default range, where `outside` begins
        options.append(f"range: {list(interval)}")
    recipe = ["model:", "  activation:", "    name: raf", *(f"    {option}" for option in options)]
    print("\n".join([title, errors, *coefficients, "", "in a recipe:", *recipe]))


def _pair(option: str, text: str, kind: Callable[[str], N], example: str) -> tuple[N, N]:
    try:
        first, second = map(kind, text.split(","))
    except ValueError:
        raise BadInput(Problem(f"'{text}' is not two numbers", option, hint=f"as in {example}")) from None
    return first, second


def _options(overrides: list[str] | None) -> dict[str, Any]:
    from actbench.config.resolve import apply_overrides
    from actbench.config.yaml_source import Source

    return apply_overrides(Source({}), overrides or []).data
