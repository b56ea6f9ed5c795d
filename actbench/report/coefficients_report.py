"""How coefficients moved over training: a figure of their paths, and a table of where they began and ended."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from actbench.analysis.cohorts import cohorts, grouped
from actbench.analysis.curves import recorded_slots
from actbench.analysis.statistics import spread
from actbench.errors import BadInput, Problem
from actbench.report.figures import PALETTE, Line, LinePanel, line_figure, progress_colours, save
from actbench.report.figures_activations import panel_title
from actbench.report.numbers import join, mean_and_sd
from actbench.report.table import Table, number, text
from actbench.store import Run


@dataclass(frozen=True)
class Trajectory:
    """One coefficient of one slot of a run: its value at every step it was logged, the first before training.

    `activation` is a label that no other variant has. Where a slot has several sets of coefficients, a value is the
    mean over them.
    """

    activation: str
    run: str
    slot: str
    coefficient: str
    steps: tuple[int, ...]
    values: tuple[float, ...]


def trajectories(runs: Sequence[Run]) -> list[Trajectory]:
    """The runs' coefficients, in the order of variants, seeds and slots.

    Raises BadInput for a run that logged none, and where those of one step are not those of another.
    """
    paths: list[Trajectory] = []
    setups = cohorts(runs)
    for cohort in setups:
        for variant in cohort.variants:
            name = f"{cohort.name}: {variant.label}" if len(setups) > 1 else variant.label
            for run in variant.runs.values():
                try:
                    paths += _of_run(name, run)
                except (KeyError, TypeError, ValueError) as error:
                    message = f"damaged: the coefficients of one step do not fit those of another ({error!r})"
                    raise BadInput(Problem(message, str(run.folder / "metrics.jsonl"))) from None
    return paths


def plot_coefficients(paths: Sequence[Trajectory], file: Path) -> None:
    """Draws one panel per variant and slot, with one colour per coefficient and one line per seed."""
    panels = []
    for variant, of_variant in grouped(paths, lambda path: path.activation).items():
        names = list(dict.fromkeys(path.coefficient for path in of_variant))
        colours = PALETTE if len(names) <= len(PALETTE) else progress_colours(len(names))
        for slot, of_slot in grouped(of_variant, lambda path: path.slot).items():
            lines = []
            for path in of_slot:
                steps, values = np.array([path.steps, path.values])
                lines.append(Line(path.coefficient, colours[names.index(path.coefficient)], steps, values, width=1.1))
            panels.append(LinePanel(f"{variant}, {panel_title(slot).lower()}", "step", "value", lines))
    save(line_figure(panels), file)


def coefficients_table(paths: Sequence[Trajectory]) -> Table:
    """One row per variant, slot and coefficient: its value before and after training, and the change, over seeds."""
    rows = []
    for (variant, slot, name), seeds in grouped(
        paths, lambda path: (path.activation, path.slot, path.coefficient)
    ).items():
        first, last = ([path.values[end] for path in seeds] for end in (0, -1))
        changes = {"first": first, "last": last, "moved": np.subtract(last, first)}
        spreads = {key: spread(values) for key, values in changes.items()}
        rows.append(
            {
                "activation": variant,
                "slot": slot,
                "coefficient": name,
                "seeds": len(seeds),
                **{key: {"mean": value.mean, "sd": value.sd} for key, value in spreads.items()},
                "runs": dict.fromkeys(path.run for path in paths if path.activation == variant),
            }
        )
    ends = join(f"{step:,}" for step in sorted({path.steps[-1] for path in paths}))
    note = f"First: before training, or where it was logged first; last: after {ends} steps."
    values = [number(title, show=mean_and_sd(4)) for title in ("first", "last", "moved")]
    columns = [text("activation"), text("slot"), text("coefficient"), number("seeds"), *values]
    return Table.of("coefficients", "Coefficients over training, mean ± sd over seeds", columns, rows, [note])


def _of_run(variant: str, run: Run) -> Iterator[Trajectory]:
    rows = {row["step"]: row["values"] for row in run.metrics() if row["kind"] == "coefficients"}
    if not rows:
        hint = "they are logged at every validation where an activation learns"
        raise BadInput(Problem(f"run {run.id} logged no coefficients", hint=hint))
    slots = {slot["name"]: slot for slot in recorded_slots(run)} if run.manifest is not None else {}
    for slot, parameters in next(iter(rows.values())).items():
        recorded: Mapping[str, Any] = slots.get(slot, {"activation": run.info["recipe"]["model"]["activation"]})
        several_sets = recorded["activation"].get("sharing", "layer") != "layer"  # they lie along the first axis
        for name, first in parameters.items():
            shape = () if isinstance(first, Mapping) else np.shape(first)[several_sets:]
            size = shape[-1] if shape else 1
            logged = {step: values[slot][name] for step, values in rows.items()}
            if name in recorded.get("initial", {}):
                logged = {0: recorded["initial"][name], **logged}
            history = [  # a set of many coefficients is logged by its mean
                [value["mean"]] if isinstance(value, Mapping) else np.reshape(value, (-1, size)).mean(0)
                for value in logged.values()
            ]
            for place, values in enumerate(np.array(history, dtype=float).T):
                indexed = f"{name}[{place}]" if size > 1 else name
                yield Trajectory(variant, run.id, slot, indexed, tuple(logged), tuple(values.tolist()))
