"""`actbench activations`: list activations, check custom ones, and inspect learned ones."""

from __future__ import annotations

import math
import shutil
import textwrap
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from actbench.cli.options import JsonOption, Models, RunArgument, RunsOption, find_runs_of_kind, shared_options
from actbench.cli.output import TableOutputOption, print_json, print_rows, readable, terminal_width, write_table
from actbench.errors import BadInput, Problem, RunFailed
from actbench.files import RUNS
from actbench.messages import log

if TYPE_CHECKING:
    from actbench.activations.custom.check import Verdict
    from actbench.activations.describe import Description


PLOT_ROWS, MAX_COLUMNS, INDENT = 12, 72, 14  # the layout of `show`
MAX_VALUES = 6  # initial values shown per parameter
DOTS = ((0x01, 0x02, 0x04, 0x40), (0x08, 0x10, 0x20, 0x80))  # the bit of each Braille dot: DOTS[column][row]

app = typer.Typer(no_args_is_help=True, help="List, inspect and check activation functions.")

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
            description = describe(name)
        except BadInput as error:
            broken[name] = str(error)
            log.info(f"left out: {error}")
            continue
        row = {
            "name": name,
            "gated": description.gated,
            "whole_row": description.whole_row,
            "coefficients": description.count,
        }
        row |= {"flops_per_element": description.flops_per_element, "source": description.citation or None}
        rows.append({**row, "from": description.distribution})
    for name, distribution in clashes().items():
        log.info(f"left out: the '{name}' of {distribution}: actbench has an activation of that name")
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
    """Show an activation's formula, curve, initial coefficients, options, cost and source.

    Example: actbench activations show poly_norm --set order=2
    """
    from actbench.activations.describe import describe, graph
    from actbench.activations.notation import name_and_options

    name, options = name_and_options(name, _options(set_))
    description = describe(name, options)
    x, y = (points.tolist() for points in graph(name, options))
    if as_json:
        curve = {"x": x, "y": [value if math.isfinite(value) else None for value in y]}
        print_json({**asdict(description), "citation": description.citation, "curve": curve})
    else:
        print(_page(description, x, y))


@app.command()
def check(
    name: Annotated[
        list[str] | None, typer.Argument(help="Activation names, or your own as mine.py:MyAct. Default: all.")
    ] = None,
    set_: OptionsOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check an activation's shapes, gradients, low-precision behaviour, compilation and more, one result per line.

    Example: actbench activations check ./mine.py:MyAct
    """
    from actbench.activations import available, get, source_file
    from actbench.activations.arguments import is_block, with_required_layer_index
    from actbench.activations.custom.check import Verdict, check
    from actbench.activations.notation import name_and_options

    given, results, failed, not_loaded = _options(set_), [], [], []
    for text in name or available():
        try:
            activation, options = name_and_options(text, given)
            options = with_required_layer_index(get(activation), options)
            verdicts = check(activation, options)
            if source_file(activation) and all(verdict.status != "fail" for verdict in verdicts):
                verdicts.append(_copy(activation, options))
        except BadInput as error:
            if name == [text]:
                raise
            verdicts = [Verdict("loads", "fail", str(error))]
            not_loaded += error.problems
        if any(verdict.status == "fail" for verdict in verdicts):
            failed.append(text)
        elif not is_block(options):  # a block's time includes its linear layers, so it is not comparable with GELU's
            verdicts = [*verdicts, _speed(activation, options)]
        results.append({"name": text, "passed": text not in failed, "verdicts": list(map(asdict, verdicts))})
        if not as_json:
            lines = [f"  {verdict.status}  {verdict.check:<12}{verdict.words}" for verdict in verdicts]
            print("\n".join([text, *lines]), flush=True)
    if as_json:
        print_json({"activations": results})
    if name and not_loaded:  # if no names were given, the cause is a broken plug-in, not bad input
        raise BadInput(not_loaded)
    if failed:
        raise RunFailed(f"{len(failed)} of {len(results)} activations fail: {', '.join(failed)}")


def _copy(name: str, options: dict[str, Any]) -> Verdict:
    """Checks that a run can store a working copy of a user's activation, and lists the files that it would copy."""
    from actbench.activations.custom.check import Verdict
    from actbench.activations.custom.rehearsal import rehearse
    from actbench.activations.custom.sources import sources
    from actbench.activations.options import example

    try:
        width = example(name, options, near=64).block_width or 64
        rehearse(name, options, width)
    except BadInput as error:
        return Verdict("copy", "fail", str(error))
    kept = sources(name, options)
    names = [copy.partition("/")[2] or "the file" for copy in kept.copies] if kept else []
    return Verdict("copy", "pass", f"a run stores a copy of {', '.join(names)}")


def _speed(name: str, options: dict[str, Any]) -> Verdict:
    """A rough estimate of time and memory relative to GELU; `actbench bench` measures them properly."""
    from actbench.activations.custom.check import Verdict
    from actbench.activations.options import example
    from actbench.bench.activations import compare

    activation = example(name, options, near=3072)
    rows, width = 512, activation.block_width or 3072
    cost = compare(activation, shape=(rows, width), rounds=5)
    ratios = f"{cost.time_ratio:.1f} x GELU's time, {cost.memory_ratio:.1f} x its peak memory"
    return Verdict("speed", "note", f"{ratios}, forward and backward in eager mode at shape ({rows}, {width})")


@app.command()
def hinges(
    run: RunArgument,
    count: Annotated[int, typer.Option(min=1, help="Number of hinges on each side, including the one at zero.")] = 4,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Place SPLASH's hinges from the distribution of a run's activation inputs; prints a recipe snippet.

    Example: actbench activations hinges bert-nano-local-gelu-s0 --count 4
    """
    from actbench.evaluation.kinds import check_trained

    (source,) = find_runs_of_kind([run], runs, check_trained)
    import torch
    import yaml

    from actbench.activations.functions.piecewise import hinges_from
    from actbench.analysis.cohorts import grouped
    from actbench.analysis.curves import input_samples
    from actbench.config.placement import LAYER, recipe_slot

    samples = input_samples(source)
    if not samples:
        problem = f"run {source.id} kept no sample of its activations' inputs"
        raise BadInput(Problem(problem, hint=f"it is {source.status}"))
    overrides = []
    for slot, parts in grouped(
        samples, recipe_slot
    ).items():  # experts are sampled separately but share an activation site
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

    Each model and layer gets a row. The curves are compared on [-3, 3].

    Example: actbench activations shapes bert-nano-local-raf-s0 -o shapes.csv
    """
    from actbench.report.inspection import shapes_table

    table = shapes_table(models.curves(), models.slot)
    write_table(table, output)
    if as_json:
        print_json(table.to_json())
    elif output is None:
        print(table.to_text(terminal_width()), end="")


@app.command()
def formula(
    run: Annotated[list[str], typer.Argument(help="Runs of a learnable activation: folders, names, or name prefixes.")],
    output: Annotated[Path, typer.Option("-o", "--output", help="The Python file to write.")] = Path("found.py"),
    figure: Annotated[
        Path | None, typer.Option(help="Also plot the fits over the learned curves, in an .svg, .png or .pdf file.")
    ] = None,
    runs: RunsOption = RUNS,
    as_json: JsonOption = False,
) -> None:
    """Export learned activations as plain PyTorch: `exact` for each layer, and a `simple` fit with four constants.

    Example: actbench activations formula runs/bert-findings-raf-* -o found.py
    """
    from actbench.evaluation.kinds import check_trained

    sources = find_runs_of_kind(run, runs, check_trained)
    from actbench.report.formula import Formulas, check_output

    check_output(output)  # before the fit and the figure
    formulas = Formulas(sources)
    if figure is not None:
        formulas.plot(figure)
        log.info(f"wrote {figure}")
    formulas.write(output)
    log.info(f"wrote {output}")
    if as_json:
        print_json(formulas.facts(output))
    else:
        print(formulas.table().to_text(terminal_width()))
        print(f"Evaluate it on seeds that were not used for the fit: {formulas.command(output)}")


@app.command()
def fit(
    target: Annotated[str, typer.Option(help="Function to fit: an activation's name, or your own as mine.py:MyAct.")],
    degrees: Annotated[str, typer.Option(help="Numerator and denominator degrees.")] = "5,4",
    range_: Annotated[str, typer.Option("--range", help="Input range of the fit.")] = "-3,3",
    version: Annotated[Literal["A", "B", "C", "D", "N"], typer.Option(help="Denominator form.")] = "A",
    minimize: Annotated[Literal["max", "rms"], typer.Option(help="Error to minimise: maximum or RMS.")] = "max",
    output: Annotated[
        Path | None,
        typer.Option("-o", "--output", help="A .json file for the coefficients, to use as raf's init option."),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Fit a rational activation (raf) to a target function, and print the fit's errors and a recipe snippet.

    Example: actbench activations fit --target gelu --degrees 5,4 -o gelu54.json
    """
    from actbench.activations.functions.fitting import fit, function_of
    from actbench.activations.notation import name_and_options
    from actbench.store.atomic import write_json

    m_n, interval = _pair("--degrees", degrees, int, "5,4"), _pair("--range", range_, float, "-3,3")
    if output is not None and output.suffix != ".json":
        raise BadInput(Problem("a coefficient file must end in .json", where=str(output)))
    try:
        fitted = fit(function_of(target), version, m_n, interval, minimize)
    except ValueError as error:
        raise BadInput(Problem(str(error))) from None
    name = name_and_options(target)[0].rpartition(":")[2]
    title = f"{name} on [{interval[0]:g}, {interval[1]:g}] by a rational function, version {version}, degrees {m_n}"
    errors = f"largest error {fitted.max_error:.3e} at x = {fitted.at:.4f}, RMS error {fitted.rms_error:.3e}"
    if output is not None:
        models = {name: [{"num": fitted.numerator, "den": fitted.denominator}]}
        output.parent.mkdir(parents=True, exist_ok=True)
        write_json(output, {"about": f"{title}: {errors}", "version": version, "models": models})
        log.info(f"wrote {output}")
    if as_json:
        request = {"target": target, "version": version, "degrees": m_n, "range": interval, "minimize": minimize}
        print_json({**request, **vars(fitted), "output": output and str(output)})
        return
    coefficients = [
        f"{key}: {[float(f'{value:.9g}') for value in values]}"  # 9 digits represent any fp32 value exactly
        for key, values in (("numerator", fitted.numerator), ("denominator", fitted.denominator))
    ]
    options = [f"init: {output}"] if output else [f"version: {version}", f"degrees: {list(m_n)}", *coefficients]
    if interval[0] < 0 < interval[1] and interval != (-3, 3):  # (-3, 3) is the default of raf's `range`
        options.append(f"range: {list(interval)}")
    recipe = ["model:", "  activation:", "    name: raf", *(f"    {option}" for option in options)]
    print("\n".join([title, errors, *coefficients, "", "in a recipe:", *recipe]))


def _pair[N: (int, float)](option: str, text: str, kind: Callable[[str], N], example: str) -> tuple[N, N]:
    try:
        first, second = map(kind, text.split(","))
    except ValueError:
        raise BadInput(Problem(f"'{text}' is not two numbers", option, hint=f"as in {example}")) from None
    return first, second


def _options(overrides: list[str] | None) -> dict[str, Any]:
    from actbench.config.reading.resolve import apply_overrides
    from actbench.config.reading.yaml_source import Source

    return apply_overrides(Source({}), overrides or []).data


def _page(description: Description, x: list[float], y: list[float]) -> str:
    """Formats an activation's properties, curve and recipe options as plain text, without colours."""
    columns = min(MAX_COLUMNS, shutil.get_terminal_size().columns)
    finite = [(a, b) for a, b in zip(x, y, strict=True) if math.isfinite(b)]
    lines = [description.name + (f", from {description.distribution}" if description.distribution else "")]
    lines += textwrap.wrap(description.about, columns, break_on_hyphens=False)
    lines += ["", *(draw(finite, columns, PLOT_ROWS) if len(finite) > 1 else ["its curve is nowhere finite"]), ""]
    for name, text in _properties(description):
        first, others = name.ljust(INDENT), " " * INDENT
        lines += textwrap.wrap(text, columns, initial_indent=first, subsequent_indent=others, break_on_hyphens=False)
    return "\n".join(lines)


def _properties(description: Description) -> Iterator[tuple[str, str]]:
    yield "formula", description.formula or "-"
    yield "source", description.source or "-"
    if description.details:
        yield "details", description.details
    yield (
        "inputs",
        ("a gate and a value" if description.gated else "one") + (", whole rows" if description.whole_row else ""),
    )
    yield "cost", f"{description.flops_per_element:g} FLOPs per element"
    for parameter in description.coefficients:
        symbol = f" ({parameter.symbol})" if parameter.symbol else ""
        values = [f"{value:.6g}" for value in parameter.start[:MAX_VALUES]]
        more = [f"... ({len(parameter.start)} values)"] if len(parameter.start) > MAX_VALUES else []
        yield "trainable", f"{parameter.name}{symbol}, initially {', '.join(values + more)}"
    if description.coefficients:
        yield (
            "trained with",
            f"weight decay {description.weight_decay:g}, {description.lr_multiplier:g} x the learning rate",
        )
    for option in description.options:
        yield "option", f"{option.name} = {option.default} ({option.allowed})"


def draw(points: Sequence[tuple[float, float]], columns: int, rows: int) -> list[str]:
    """Draws the curve through the points (x, y) in Braille characters, with dotted axes and their limits.

    Returns `rows` + 1 lines, none longer than `columns`. The x values must ascend, and all values must be finite.
    """
    first, last = points[0][0], points[-1][0]
    low, high = min(0.0, *(y for _, y in points)), max(0.0, *(y for _, y in points))
    high = high if high > low else low + 1
    labels = [f"{high:.2g}", *[""] * (rows - 2), f"{low:.2g}"]
    margin = max(map(len, labels)) + 1
    width, height = 2 * max(4, columns - margin), 4 * rows

    def dot(x: float, y: float) -> tuple[int, int]:
        return round((x - first) / (last - first) * (width - 1)), round((high - y) / (high - low) * (height - 1))

    dots = {(i, dot(0, 0)[1]) for i in range(0, width, 4)} | {(dot(0, 0)[0], j) for j in range(0, height, 4)}
    for (i, j), (k, m) in pairwise(dot(x, y) for x, y in points):
        steps = max(1, abs(k - i), abs(m - j))
        dots |= {(round(i + (k - i) * s / steps), round(j + (m - j) * s / steps)) for s in range(steps + 1)}
    cells = [[0x2800] * (width // 2) for _ in range(rows)]
    for i, j in dots:
        if 0 <= i < width:  # the axis is off the plot if 0 is out of range
            cells[j // 4][i // 2] |= DOTS[i % 2][j % 4]
    lines = [f"{label:>{margin - 1}} {''.join(map(chr, line))}" for label, line in zip(labels, cells, strict=True)]
    return [*lines, " " * margin + f"{first:g}" + f"{last:g}".rjust(width // 2 - len(f"{first:g}"))]
