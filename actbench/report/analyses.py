"""Tables and figures of analyses, which look into trained models, and the table of the shapes of curves."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

from actbench.analysis.findings import Findings, Place
from actbench.analysis.labels import labels
from actbench.analysis.model_curves import ModelCurves, chosen_slots, whole_row_notes
from actbench.analysis.shapes import REFERENCES, drift_of, shape
from actbench.config.placement import LAYER
from actbench.report.figures import (
    HeatMap,
    Line,
    LinePanel,
    colours,
    heat_figure,
    line_figure,
    mean_line,
    save,
)
from actbench.report.figures_activations import panel_title, starts
from actbench.report.numbers import fixed, join, mean_and_sd
from actbench.report.table import Column, Table, number, text
from actbench.store import Run

QUANTITIES: dict[str, list[Column]] = {
    "rank": [
        number("full rank", "full_rank", lambda value: f"{value['mean']:.0f}"),  # the same for all seeds
        number("effective rank", "effective_rank", mean_and_sd(1)),
        number("of full (%)", "effective_rank_share", mean_and_sd(1, 100)),
        number("of a random matrix's (%)", "effective_rank_of_random", mean_and_sd(1, 100)),
        number("above 1 % of largest (%)", "share_above_1_percent", mean_and_sd(1, 100)),
        number("stable rank", "stable_rank", mean_and_sd(2)),
    ],
    "similarity": [number("cosine of input and output", "cosine", mean_and_sd(4))],
    "activity": [
        number("dead units (%)", "dead_share", mean_and_sd(2, 100)),
        number("weak units (%)", "weak_share", mean_and_sd(2, 100)),
        number("outputs of 0 (%)", "zero_share", mean_and_sd(2, 100)),
        number("input mean", "inputs_mean", mean_and_sd(3)),
        number("input sd", "inputs_sd", mean_and_sd(3)),
        number("output mean", "outputs_mean", mean_and_sd(3)),
        number("output sd", "outputs_sd", mean_and_sd(3)),
        number("gradient norm", "gradient_norm", mean_and_sd(4)),
        number("of the FFN", "feed_forward_gradient_norm", mean_and_sd(4)),
    ],
}
TITLES = {
    "rank": "Rank of the feed-forward matrices",
    "similarity": "Similarity of hidden states between layers",
    "activity": "What the activations do",
}
NOTES = {
    "rank": "Effective rank: exp of the entropy of the singular values (Roy & Vetterli 2007). Above 1 %: the share of "
    "singular values larger than a hundredth of the largest. Stable rank: the sum of squared singular values over "
    "the largest square. Less square matrices have higher ranks by chance alone: where shapes differ, "
    "use the share of a random matrix's.",
    "similarity": "Cosine between a block's input and output, averaged over all tokens.",
    "activity": "Dead: output 0 and gradient 0 for every token. Weak: a root mean square output of at most 1 % of the "
    "layer's. Gradient norms are L2, of the mean loss over the text.",
}
BY_LAYER = {  # the quantities that have a panel
    "rank": {
        "effective_rank_of_random": "effective / random's rank",
        "share_above_1_percent": "share above 1 %",
        "stable_rank": "stable rank",
    },
    "similarity": {"cosine": "cosine"},
    "activity": {
        "dead_share": "share of dead units",
        "weak_share": "share of weak units",
        "zero_share": "share of outputs of 0",
        "gradient_norm": "gradient norm, block",
    },
}
NOT_FROM_ZERO = ("cosine", "stable_rank", "effective_rank_of_random")
ORDER = ("in", "gate", "out")  # in which a block applies its matrices
MAX_HISTOGRAMS, MAX_MAPS = 12, 24  # layers with a histogram, spread evenly, and variants with a map

Colours = Mapping[str, str] | None


def analysis_table(variants: Sequence[Findings], *, by_layer: bool) -> Table:
    """A row for each variant and layer (and matrix) of one analysis, or for each variant with means over layers."""
    analysis = variants[0].analysis
    names = [*(["layer"] if by_layer else []), *(["matrix"] if analysis == "rank" else [])]
    rows = [
        {
            "activation": variant.name,
            **dict(zip(names, place, strict=True)),
            "seeds": len(variant.runs),
            **{key: {"mean": value.mean, "sd": value.sd} for key, value in spreads.items()},
            "runs": variant.runs,
        }
        for variant in variants
        for place, spreads in (variant.by_place() if by_layer else variant.over_layers()).items()
    ]
    columns = [text("activation"), *(text(name, show=_place_name) for name in names), number("seeds")]
    texts = list(dict.fromkeys(variant.text for variant in variants if variant.text))
    where = f" on {join(texts)}" if texts else ""
    how = "mean ± sd over seeds" if by_layer else "means over layers ± sd over seeds"
    title = f"{TITLES[analysis]}{where}, {how}"
    return Table.of(f"analysis-{analysis}", title, [*columns, *QUANTITIES[analysis]], rows, [NOTES[analysis]])


def rank_history_table(rows: Sequence[Mapping[str, Any]]) -> Table:
    """Ranks over training: a row for each run, step, layer and matrix, which has each rank as a number."""

    def value_of(key: Any) -> Any:
        return lambda row: {"mean": row[key], "sd": None}

    columns = [text("run"), number("step"), text("layer", show=_place_name), text("matrix")]
    columns += [replace(column, key=value_of(column.key)) for column in QUANTITIES["rank"]]
    rows = [{**row, "runs": (row["run"],)} for row in rows]
    return Table.of("analysis-rank-training", f"{TITLES['rank']} over training", columns, rows, [NOTES["rank"]])


def shapes_table(models: Sequence[ModelCurves], slots: Sequence[str] | None = None) -> Table:
    """A row for each model and slot, or each of `slots`. Raises BadInput for a slot that no model has."""
    rows = [
        {
            "model": model.label,
            "slot": slot,
            "activation": model.slots[slot].activation,
            **shape(model.slots[slot].final),
            "drift_rms": drift_of(model.slots[slot]) if model.slots[slot].learnable else None,
            "whole_row": model.slots[slot].whole_row,
            "runs": (model.run,) if model.run else (),
        }
        for model in models
        for slot in chosen_slots(models, slots)
        if slot in model.slots
    ]
    columns = [
        text("model"),
        text("layer", "slot", panel_title),
        number("rises", show=lambda share: f"{100 * share:.0f} %"),
        number("turns"),
        number("lowest", show=fixed(3)),
        number("at", "lowest_at", fixed(2)),
        text("nearest"),
        *(
            number(f"to {name}", f"distance.{name}", lambda gap: f"{gap['rms']:.3f} ({gap['max']:.2f})")
            for name in REFERENCES
        ),
        number("to start", "drift_rms", fixed(3)),
    ]
    monotone = sum(row["turns"] == 0 for row in rows)
    notes = [
        f"{monotone} of {len(rows)} curves are monotone, without a turn from rising to falling or back.",
        "rises: the share of the interval on which the curve rises. lowest, at: its minimum, and the input there.",
        f"to: the root mean square difference, in brackets the largest. Where a curve began: {starts(models)}.",
        *whole_row_notes(models),
    ]
    return Table.of("shapes", "The shape of each curve on [−3, 3]", columns, rows, notes)


def plot_by_depth(variants: Sequence[Findings], path: Path, colour_of: Colours = None) -> None:
    """Draws an analysis' quantities by layer: one line per variant, with the range of its seeds as a band."""
    colour_of = colour_of or colours((variant.name, variant.activation) for variant in variants)
    seeds_of = {variant.name: variant.each_seed() for variant in variants}
    matrices = _matrices(p for seeds in seeds_of.values() for p in seeds[0] if p[0].startswith(LAYER))
    panels = []
    for key, title in BY_LAYER[variants[0].analysis].items():
        for matrix in matrices:
            lines = []
            for name, seeds in seeds_of.items():
                places = [place for place in seeds[0] if place[0].startswith(LAYER) and place[1:] == matrix]
                layers = np.array([int(place[0].removeprefix(LAYER)) + 1 for place in places], dtype=float)
                values = np.array([[numbers[place].get(key, np.nan) for place in places] for numbers in seeds])
                lines += [mean_line(name, colour_of[name], layers, values)] if places else []
            limits = (None if key in NOT_FROM_ZERO else 0.0, None)
            names = (", ".join(matrix), "layer", title) if matrix else (title, "layer", "")
            panels.append(LinePanel(*names, lines, counted=True, limits=limits))
    save(line_figure(panels, len(matrices) if matrices != [()] else min(len(panels), 2)), path)


def plot_rank_history(history: Sequence[Mapping[str, Any]], runs: Sequence[Run], path: Path) -> None:
    """Draws each run's ranks during training, averaged over layers. `history` has a row for each rank."""
    label_of = dict(zip([run.id for run in runs], labels(runs), strict=True))
    colour_of = colours((label_of[run.id], run.activation) for run in runs)
    ranks = pd.DataFrame(history)
    matrices = sorted(ranks["matrix"].unique(), key=ORDER.index)
    panels = []
    for key, title in BY_LAYER["rank"].items():
        for matrix in matrices:
            lines = []
            for run, means in ranks[ranks["matrix"] == matrix].pivot_table(key, "step", "run").items():
                label, values = label_of[str(run)], means.dropna()
                x = values.index.to_numpy(dtype=float)
                lines.append(Line(label, colour_of[label], x, values.to_numpy(), width=1.2))
            panels.append(LinePanel(matrix, "step", f"{title},\nmean over layers", lines))
    save(line_figure(panels, len(matrices)), path)


def plot_similarity(variants: Sequence[Findings], path: Path, colour_of: Colours = None) -> None:
    """Draws the cosines of all pairs of depths, one map per variant, means over seeds. 0 is the embeddings."""
    maps = []
    for variant in variants[:MAX_MAPS]:
        cosines = np.mean([result["cosines"] for result in variant.results], axis=0)
        depths = [str(depth) for depth in range(len(cosines))]
        maps.append(HeatMap(variant.name, depths, depths, cosines))
    note = "0 is the first block's input; the others are the blocks' outputs. Mean cosine over all tokens."
    save(heat_figure(maps, "cosine", 1.0, [note]), path)


def plot_histograms(variants: Sequence[Findings], path: Path, colour_of: Colours = None) -> None:
    """Draws histograms of each layer's inputs and outputs, with one line per variant."""
    colour_of = colour_of or colours((variant.name, variant.activation) for variant in variants)
    slots = list(dict.fromkeys(slot for variant in variants for result in variant.results for slot in result["slots"]))
    chosen = np.unique(np.linspace(0, len(slots) - 1, MAX_HISTOGRAMS).round().astype(int))
    panels = []
    for slot in (slots[i] for i in chosen):
        for side in ("inputs", "outputs"):
            lines = []
            for variant in variants:
                results = [result["slots"][slot][side] for result in variant.results if slot in result["slots"]]
                if results:
                    edges = np.array(variant.results[0]["edges"])
                    shares = np.mean([result["fractions"] for result in results], axis=0)
                    shares = np.where(shares > 0, shares, np.nan)
                    x = (edges[:-1] + edges[1:]) / 2
                    lines.append(Line(variant.name, colour_of[variant.name], x, shares, width=1.1))
            panels.append(LinePanel(f"{panel_title(slot)}, {side}", "value", "share of values", lines, log="y"))
    save(line_figure(panels, 4 if len(panels) > 2 else 2), path)


def _place_name(slot: str) -> str:
    """A layer's number, from 1; another name as it is."""
    return str(int(slot.removeprefix(LAYER)) + 1) if slot.startswith(LAYER) else slot


def _matrices(places: Iterable[Place]) -> list[Place]:
    """Each of a block's matrices once, in order; () for an analysis that is not about matrices."""
    return sorted({place[1:] for place in places}, key=lambda matrix: [ORDER.index(name) for name in matrix])
