"""How the coefficients of learnable activations moved over training: a figure and a table."""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from actbench.analysis.cohorts import cohorts, grouped, named_variants
from actbench.analysis.curves import Array, logged_coefficients, recorded_slots
from actbench.errors import BadInput, Problem
from actbench.report.figures.activations import panel_title
from actbench.report.figures.drawing import PALETTE, Line, LinePanel, line_figure, progress_colours, save
from actbench.report.numbers import join, mean_and_sd, mean_sd
from actbench.report.tables.table import Table, number, text
from actbench.store import Run


class Trajectory(NamedTuple):
    """One coefficient of one slot of a run: its value at every step it was logged, the first before training.

    `activation` is the variant's unique name. Where a slot has several sets of coefficients, a value is their mean.
    """

    activation: str
    run: str
    slot: str
    coefficient: str
    steps: list[int]
    values: list[float]


def trajectories(runs: Sequence[Run]) -> list[Trajectory]:
    """Returns the runs' coefficients, in the order of variants, seeds and slots.

    Raises BadInput for a run that logged none, or different ones at different steps.
    """
    paths: list[Trajectory] = []
    for name, variant in named_variants(cohorts(runs)).items():
        for run in variant.runs.values():
            try:
                paths += _trajectories_of(name, run)
            except (KeyError, TypeError, ValueError) as error:
                message = f"damaged: the coefficients of one step do not fit those of another ({error!r})"
                raise BadInput(Problem(message, str(run.folder / "metrics.jsonl"))) from None
    return paths


def plot_coefficients(paths: Sequence[Trajectory], file: Path) -> None:
    """Draws one panel per variant and slot, with one colour per coefficient and one line per seed."""
    panels = []
    for variant, of_variant in grouped(paths, lambda path: path.activation).items():
        names = list(dict.fromkeys(path.coefficient for path in of_variant))
        palette = PALETTE if len(names) <= len(PALETTE) else progress_colours(len(names))
        for slot, of_slot in grouped(of_variant, lambda path: path.slot).items():
            lines = []
            for path in of_slot:
                colour = palette[names.index(path.coefficient)]
                lines.append(Line(path.coefficient, colour, np.array(path.steps), np.array(path.values), width=1.1))
            panels.append(LinePanel(f"{variant}, {panel_title(slot).lower()}", "step", "value", lines))
    save(line_figure(panels), file)


def coefficients_table(paths: Sequence[Trajectory]) -> Table:
    """One row per variant, slot and coefficient: its value before and after training, and the change, over seeds."""
    rows = []
    groups = grouped(paths, lambda path: (path.activation, path.slot, path.coefficient))
    for (variant, slot, name), seeds in groups.items():
        first = [path.values[0] for path in seeds]
        last = [path.values[-1] for path in seeds]
        where = {"activation": variant, "slot": slot, "coefficient": name, "seeds": len(seeds)}
        values = {"first": mean_sd(first), "last": mean_sd(last), "moved": mean_sd(np.subtract(last, first))}
        rows.append({**where, **values, "runs": [path.run for path in seeds]})
    last_steps = sorted({path.steps[-1] for path in paths})
    ends = join(f"{step:,}" for step in last_steps)
    note = f"First: before training, or where it was logged first; last: after {ends} steps."
    columns = [text("activation"), text("slot"), text("coefficient"), number("seeds")]
    columns += [number(title, show=mean_and_sd(4)) for title in ("first", "last", "moved")]
    return Table.of("coefficients", "Coefficients over training, mean ± sd over seeds", columns, rows, [note])


def _trajectories_of(variant: str, run: Run) -> Iterator[Trajectory]:
    rows = logged_coefficients(run)
    slots = {slot["name"]: slot for slot in recorded_slots(run)} if run.manifest is not None else {}
    first_row = next(iter(rows.values()))
    for slot, parameters in first_row.items():
        activation = slots[slot]["activation"] if slot in slots else run.info["recipe"]["model"]["activation"]
        initial = slots[slot]["initial"] if slot in slots else {}
        has_several_sets = dict(activation).get("sharing", "layer") != "layer"
        for name, first in parameters.items():
            size = _set_size(first, has_several_sets)
            by_step = {step: values[slot][name] for step, values in rows.items()}
            if name in initial:
                by_step = {0: initial[name], **by_step}
            history = np.array([_mean_set(value, size) for value in by_step.values()], dtype=float)  # (steps, size)
            for index, values in enumerate(history.T):
                indexed = f"{name}[{index}]" if size > 1 else name
                yield Trajectory(variant, run.id, slot, indexed, list(by_step), values.tolist())


def _set_size(logged: Any, has_several_sets: bool) -> int:
    """The number of coefficients in one set of a logged parameter. Several sets lie along its first axis."""
    if isinstance(logged, Mapping):
        return 1
    shape = np.shape(logged)[1:] if has_several_sets else np.shape(logged)
    return shape[-1] if shape else 1


def _mean_set(logged: Any, size: int) -> Array:
    """Returns (size,): the mean over a parameter's sets. Of one with many coefficients, only the mean was logged."""
    if isinstance(logged, Mapping):
        return np.array([logged["mean"]])
    return np.asarray(np.reshape(logged, (-1, size)).mean(0))
