"""A figure and a table of how the coefficients of learnable activations changed over training.

A variant is the runs of one activation, one per seed. A "slot" is the name of an activation site, such as "layers.0".
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from actbench.analysis.cohorts import grouped
from actbench.analysis.curves import Array, logged_coefficients, recorded_slots
from actbench.errors import BadInput, Problem
from actbench.report.figures.activations import CHANNELS, panel_title
from actbench.report.figures.colours import PALETTE, progress_colours
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.report.numbers import fixed, join, mean_and_sd, mean_sd, value_range
from actbench.report.tables.table import Table, number, text
from actbench.store import Run

MAX_SET = 24  # a parameter with more coefficients than this is drawn as a mean, not as one line each


class Trajectory(NamedTuple):
    """The values of one coefficient in one layer of a run, at every logged step. The first is before training.

    `activation` is the variant's unique name. If the coefficient is per channel or per group, `values` holds the mean,
    and `extremes` holds the minimum and the maximum at each step.
    """

    activation: str
    run: str
    slot: str
    coefficient: str
    steps: list[int]
    values: list[float]
    extremes: tuple[list[float], list[float]] | None = None


def trajectories(variants: Mapping[str, Iterable[Run]]) -> list[Trajectory]:
    """Returns the trajectories of the coefficients, ordered by variant, seed and layer. `variants` is keyed by name.

    Raises BadInput if a run logged no coefficients, or different coefficients at different steps.
    """
    paths: list[Trajectory] = []
    for name, runs in variants.items():
        for run in runs:
            try:
                paths += _trajectories_of(name, run)
            except (KeyError, TypeError, ValueError) as error:
                message = f"damaged: the coefficients of one step do not match those of another ({error!r})"
                raise BadInput(Problem(message, str(run.folder / "metrics.jsonl"))) from None
    return paths


def plot_coefficients(paths: Sequence[Trajectory], file: Path) -> None:
    """Draws one panel per variant and layer, with one colour per coefficient and one line per seed."""
    panels = []
    for variant, of_variant in grouped(paths, lambda path: path.activation).items():
        names = list(dict.fromkeys(path.coefficient for path in of_variant))
        palette = PALETTE if len(names) <= len(PALETTE) else progress_colours(len(names))
        for slot, of_slot in grouped(of_variant, lambda path: path.slot).items():
            lines = []
            for path in of_slot:
                colour = palette[names.index(path.coefficient)]
                band = path.extremes and (np.array(path.extremes[0]), np.array(path.extremes[1]))
                lines.append(
                    Line(path.coefficient, colour, np.array(path.steps, float), np.array(path.values), band, width=1.1)
                )
            title = f"{variant}, {panel_title(slot).lower()}"
            band_label = CHANNELS if any(line.band for line in lines) else ""
            panels.append(LinePanel(title, "step", "value", lines, band_label=band_label))
    save(line_figure(panels), file)


def coefficients_table(paths: Sequence[Trajectory]) -> Table:
    """Returns a row per variant, layer and coefficient: its initial value, final value and change, over seeds."""
    rows = []
    groups = grouped(paths, lambda path: (path.activation, path.slot, path.coefficient))
    for (variant, slot, name), seeds in groups.items():
        first = [path.values[0] for path in seeds]
        last = [path.values[-1] for path in seeds]
        where = {"activation": variant, "slot": slot, "coefficient": name, "seeds": len(seeds)}
        values = {"first": mean_sd(first), "last": mean_sd(last), "moved": mean_sd(np.subtract(last, first))}
        rows.append({**where, **values, "runs": [path.run for path in seeds]})
        if extremes := [bound[-1] for path in seeds for bound in path.extremes or ()]:
            rows[-1]["channels"] = {"min": min(extremes), "max": max(extremes)}
    last_steps = sorted({path.steps[-1] for path in paths})
    ends = join(f"{step:,}" for step in last_steps)
    note = f"First: before training, or at the first logged step; last: after {ends} steps."
    columns = [text("activation"), text("layer", "slot"), text("coefficient"), number("seeds")]
    columns += [number(title, show=mean_and_sd(4)) for title in ("first", "last", "moved")]
    if any("channels" in row for row in rows):
        columns.append(number("last, over channels", "channels", lambda ends: value_range([*ends.values()], fixed(3))))
        note += " For a per-channel coefficient, the first three numbers are means over the channels."
    return Table.of("coefficients", "Coefficients over training, mean ± sd over seeds", columns, rows, [note])


def _trajectories_of(variant: str, run: Run) -> Iterator[Trajectory]:
    rows = logged_coefficients(run)
    slots = {slot["name"]: slot for slot in recorded_slots(run)} if run.is_finished else {}
    first_row = next(iter(rows.values()))
    for slot, parameters in first_row.items():
        activation = slots[slot]["activation"] if slot in slots else run.info["recipe"]["model"]["activation"]
        initial = slots[slot]["initial"] if slot in slots else {}
        has_several_sets = dict(activation).get("sharing", "layer") != "layer"
        width = slots[slot].get("width") if slot in slots else None
        for name, first in parameters.items():
            size = _set_size(first, has_several_sets, width)
            by_step = {step: values[slot][name] for step, values in rows.items()}
            if name in initial:
                by_step = {0: initial[name], **by_step}
            history = np.array([_over_sets(value, size) for value in by_step.values()], dtype=float)  # (steps, 3, size)
            for index, (means, lowest, highest) in enumerate(history.T.tolist()):
                indexed = f"{name}[{index}]" if size > 1 else name
                extremes = (lowest, highest) if lowest != highest else None
                yield Trajectory(variant, run.id, slot, indexed, list(by_step), means, extremes)


def _set_size(logged: Any, has_several_sets: bool, width: int | None) -> int:
    """Returns the number of coefficients in one set of a logged parameter.

    A set holds the coefficients of one function. If each channel or group has its own function, the parameter holds
    several sets, stacked along its first axis or along its channel axis.
    """
    if isinstance(logged, Mapping):
        return 1
    shape = np.shape(logged)[1:] if has_several_sets else np.shape(logged)
    is_per_channel = not shape or shape[-1] == width or shape[-1] > MAX_SET
    return 1 if is_per_channel else shape[-1]


def _over_sets(logged: Any, size: int) -> Array:
    """Returns the mean, minimum and maximum over a parameter's sets, with shape (3, size).

    A large parameter is logged as just these three statistics.
    """
    if isinstance(logged, Mapping):
        return np.array([[logged["mean"]], [logged["min"]], [logged["max"]]], float)
    sets = np.reshape(logged, (-1, size))
    return np.array([sets.mean(0), sets.min(0), sets.max(0)])
