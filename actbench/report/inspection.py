"""The tables and figures of `actbench analyze`, which inspects trained models, and the table of curves' shapes."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from statistics import fmean, median
from typing import Any, NamedTuple

import numpy as np
import pandas as pd

from actbench.analysis.approximation import EXACT, TARGETS, Fit, piecewise_bound, slopes
from actbench.analysis.cohorts import Variant, grouped
from actbench.analysis.labels import labels
from actbench.analysis.model_curves import REFERENCES, ModelCurves, chosen_slots, distance, shape, whole_row_notes
from actbench.analysis.statistics import paired_difference
from actbench.config.placement import LAYER, short_name
from actbench.report.figures.activations import initial_label, panel_title
from actbench.report.figures.drawing import (
    MUTED,
    HeatMap,
    Line,
    LinePanel,
    colours,
    heat_figure,
    line_figure,
    mean_line,
    save,
)
from actbench.report.numbers import fixed, join, mean_and_sd, mean_sd
from actbench.report.tables.table import Column, Table, estimate, number, text
from actbench.store import FINDINGS, Run

Variants = Mapping[str, Variant]  # runs of one analysis, by the name to show
Colours = Mapping[str, str]
Quantities = dict[tuple[str, ...], dict[str, float]]  # by (slot,), or for the rank by (slot, matrix)

AUTOSCALED = ("cosine", "stable_rank", "effective_rank_of_random")  # other y axes start at zero
MATRICES = ("in", "gate", "out")  # in the order in which a block applies them
MAX_HISTOGRAMS, MAX_MAPS = 12, 24  # limits on the layers (evenly spaced) and on the variants that are drawn
BAND = "Lines are means over seeds; bands span the lowest to the highest seed."


class Analysis(NamedTuple):
    """How one kind of analysis is read and shown."""

    title: str
    quantities: Callable[[Mapping[str, Any]], Quantities]  # extracts them from a run's analysis.json
    columns: Sequence[Column]
    note: str
    panels: Mapping[str, str]  # the quantities that `plot_by_depth` draws, with their titles
    figures: Mapping[str, tuple[Callable[[Variants, Colours, Path], None], str]]  # with captions, by file name suffix


def analysis_table(variants: Variants, *, by_layer: bool) -> Table:
    """A row for each variant and layer (and matrix) of one analysis, or for each variant with means over layers."""
    name = _analysis_of(variants)
    analysis = ANALYSES[name]
    keys = [*(["layer"] if by_layer else []), *(["matrix"] if name == "rank" else [])]
    rows = []
    for label, variant in variants.items():
        seeds = [analysis.quantities(result) for result in results(variant)]
        seeds = seeds if by_layer else list(map(_mean_over_layers, seeds))
        for place, first in seeds[0].items():
            where = {"activation": label, **dict(zip(keys, place, strict=True))}
            values = {key: mean_sd(seed[place][key] for seed in seeds) for key in first}
            rows.append({**where, "seeds": len(seeds), **values, "runs": variant.ids})
    columns = [text("activation"), *(text(key, show=_layer_number) for key in keys), number("seeds")]
    texts = dict.fromkeys(filter(None, (variant.first.info["data"].get("text") for variant in variants.values())))
    how = "mean ± sd over seeds" if by_layer else "means over layers ± sd over seeds"
    title = f"{analysis.title}{f' on {join(texts)}' if texts else ''}, {how}"
    return Table.of(f"analysis-{name}", title, [*columns, *analysis.columns], rows, [analysis.note])


def results(variant: Variant) -> list[dict[str, Any]]:
    """Returns each seed's analysis.json. Raises BadInput for a damaged one."""
    return [run.read(FINDINGS, dict) for run in variant.runs.values()]


def plot_by_depth(variants: Variants, colour_of: Colours, path: Path) -> None:
    """Draws an analysis' quantities by layer: one line per variant, with the range of its seeds as a band."""
    analysis = ANALYSES[_analysis_of(variants)]
    seeds_of = {name: list(map(analysis.quantities, results(variant))) for name, variant in variants.items()}
    present = {place[1:] for seeds in seeds_of.values() for place in seeds[0] if place[0].startswith(LAYER)}
    matrices = sorted(present, key=lambda matrix: [MATRICES.index(name) for name in matrix])  # [()] except for the rank
    panels = []
    for key, title in analysis.panels.items():
        for matrix in matrices:
            lines = []
            for name, seeds in seeds_of.items():
                places = [place for place in seeds[0] if place[0].startswith(LAYER) and place[1:] == matrix]
                layers = np.array([_layer_number(place[0]) for place in places], dtype=float)
                values = np.array([[numbers[place].get(key, np.nan) for place in places] for numbers in seeds])
                lines += [mean_line(name, colour_of[name], layers, values)] if places else []
            ylim = (None if key in AUTOSCALED else 0.0, None)
            names = (matrix[0], "layer", title) if matrix else (title, "layer", "")
            panels.append(LinePanel(*names, lines, integer_x=True, ylim=ylim))
    save(line_figure(panels, len(matrices) if matrices != [()] else 2), path)


def plot_similarity(variants: Variants, colour_of: Colours, path: Path) -> None:
    """Draws the cosines of all pairs of depths, one map per variant, means over seeds. 0 is the embeddings."""
    maps = []
    for name, variant in list(variants.items())[:MAX_MAPS]:
        cosines = np.mean([result["cosines"] for result in results(variant)], axis=0)
        depths = [str(depth) for depth in range(len(cosines))]
        maps.append(HeatMap(name, depths, depths, cosines))
    note = "0 is the first block's input; the others are the blocks' outputs. Mean cosine over all tokens."
    save(heat_figure(maps, "cosine", 1.0, [note]), path)


def plot_histograms(variants: Variants, colour_of: Colours, path: Path) -> None:
    """Draws histograms of each layer's inputs and outputs, with one line per variant."""
    seeds_of = {name: results(variant) for name, variant in variants.items()}
    slots = list(dict.fromkeys(slot for seeds in seeds_of.values() for slot in seeds[0]["slots"]))
    chosen = np.unique(np.linspace(0, len(slots) - 1, MAX_HISTOGRAMS).round().astype(int))
    panels = []
    for slot in (slots[i] for i in chosen):
        for side in ("inputs", "outputs"):
            lines = []
            for name, seeds in seeds_of.items():
                if slot in seeds[0]["slots"]:
                    edges = np.array(seeds[0]["edges"])
                    fractions = np.mean([seed["slots"][slot][side]["fractions"] for seed in seeds], axis=0)
                    x, y = (edges[:-1] + edges[1:]) / 2, np.where(fractions > 0, fractions, np.nan)
                    lines.append(Line(name, colour_of[name], x, y, width=1.1))
            panels.append(LinePanel(f"{panel_title(slot)}, {side}", "value", "share of values", lines, log="y"))
    save(line_figure(panels, 4), path)


def _analysis_of(variants: Variants) -> str:
    return str(next(iter(variants.values())).first.info["analysis"]["name"])


def _ranks(result: Mapping[str, Any]) -> Quantities:
    return {(slot, matrix): rank for slot, matrices in result["slots"].items() for matrix, rank in matrices.items()}


def _similarities(result: Mapping[str, Any]) -> Quantities:
    return {(f"{LAYER}{i}",): {"cosine": row[i + 1]} for i, row in enumerate(result["cosines"][:-1])}


def _activities(result: Mapping[str, Any]) -> Quantities:
    by_slot: Quantities = {}
    for slot, stats in result["slots"].items():
        numbers = {key: stats[key] for key in ("dead_share", "weak_share", "zero_share")}
        numbers |= {f"{side}_{key}": stats[side][key] for side in ("inputs", "outputs") for key in ("mean", "sd")}
        if norms := result["gradient_norms"].get(slot):
            numbers |= {"gradient_norm": norms["block"], "feed_forward_gradient_norm": norms["feed_forward"]}
        by_slot[(slot,)] = numbers
    return by_slot


def _mean_over_layers(numbers: Quantities) -> Quantities:
    return {
        matrix: {key: fmean(numbers[place][key] for place in places) for key in numbers[places[0]]}
        for matrix, places in grouped(numbers, lambda place: place[1:]).items()
    }


def _layer_number(slot: str) -> str:
    """Returns a layer's number, counted from 1. Other names are returned unchanged."""
    return str(int(slot.removeprefix(LAYER)) + 1) if slot.startswith(LAYER) else slot


RANK = Analysis(
    "Rank of the feed-forward matrices",
    _ranks,
    [
        number("full rank", "full_rank", lambda value: f"{value['mean']:.0f}"),  # the same for all seeds
        number("effective rank", "effective_rank", mean_and_sd(1)),
        number("of full (%)", "effective_rank_share", mean_and_sd(1, 100)),
        number("of a random matrix's (%)", "effective_rank_of_random", mean_and_sd(1, 100)),
        number("above 1 % of largest (%)", "share_above_1_percent", mean_and_sd(1, 100)),
        number("stable rank", "stable_rank", mean_and_sd(2)),
    ],
    "Effective rank: exp of the entropy of the singular values (Roy & Vetterli 2007). Above 1 %: the share of singular "
    "values larger than a hundredth of the largest. Stable rank: the sum of squared singular values over the largest "
    "square. Less square matrices have higher ranks by chance alone: where shapes differ, use the share of a random "
    "matrix's.",
    {
        "effective_rank_of_random": "effective / random's rank",
        "share_above_1_percent": "share above 1 %",
        "stable_rank": "stable rank",
    },
    {"": (plot_by_depth, BAND)},
)
SIMILARITY = Analysis(
    "Similarity of hidden states between layers",
    _similarities,
    [number("cosine of input and output", "cosine", mean_and_sd(4))],
    "Cosine between a block's input and output, averaged over all tokens.",
    {"cosine": "cosine"},
    {
        "": (plot_similarity, "Cosine of a token's states at two depths; 0 is the first block's input."),
        "-adjacent": (plot_by_depth, f"Cosine between each block's input and output. {BAND}"),
    },
)
ACTIVITY = Analysis(
    "Activation statistics",
    _activities,
    [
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
    "Dead: output 0 and gradient 0 for every token. Weak: a root mean square output of at most 1 % of the layer's. "
    "Gradient norms are L2, of the mean loss over the text.",
    {
        "dead_share": "share of dead units",
        "weak_share": "share of weak units",
        "zero_share": "share of outputs of 0",
        "gradient_norm": "gradient norm, block",
    },
    {
        "": (plot_by_depth, BAND),
        "-histograms": (plot_histograms, "Histograms of each activation's inputs and outputs; means over seeds."),
    },
)
ANALYSES = {"rank": RANK, "similarity": SIMILARITY, "activity": ACTIVITY}


def rank_history(runs: Sequence[Run]) -> list[dict[str, Any]]:
    """Returns the ranks that runs logged with `logging.ranks`: a row for each run, step, layer and matrix."""
    return [
        {"run": run.id, "step": row["step"], "layer": layer, "matrix": matrix, **numbers}
        for run in runs
        for row in run.metrics()
        if row["kind"] == "ranks"
        for (layer, matrix), numbers in _ranks(row).items()
    ]


def rank_history_table(history: Sequence[Mapping[str, Any]]) -> Table:
    """The rows of `rank_history`."""

    def of_one_run(column: Column) -> Column:
        return replace(column, show=lambda rank: column.show(mean_sd([rank])))

    columns = [text("run"), number("step"), text("layer", show=_layer_number), text("matrix")]
    columns += map(of_one_run, RANK.columns)
    rows = [{**row, "runs": [row["run"]]} for row in history]
    return Table.of("analysis-rank-training", f"{RANK.title} over training", columns, rows, [RANK.note])


def plot_rank_history(history: Sequence[Mapping[str, Any]], runs: Sequence[Run], path: Path) -> None:
    """Draws each run's ranks during training, averaged over layers."""
    label_of = dict(zip([run.id for run in runs], labels(runs), strict=True))
    colour_of = colours((label_of[run.id], run.activation) for run in runs)
    ranks = pd.DataFrame(history)
    matrices = sorted(ranks["matrix"].unique(), key=MATRICES.index)
    panels = []
    for key, title in RANK.panels.items():
        for matrix in matrices:
            lines = []
            for run, rows in ranks[ranks["matrix"] == matrix].groupby("run"):
                label, means = label_of[run], rows.groupby("step")[key].mean()
                lines.append(Line(label, colour_of[label], means.index.to_numpy(), means.to_numpy(), width=1.2))
            panels.append(LinePanel(matrix, "step", f"{title},\nmean over layers", lines))
    save(line_figure(panels, len(matrices)), path)


def approximation_tables(fits: Sequence[Fit]) -> tuple[Table, Table]:
    """The slope of each target and activation with the smallest exact size, and the median errors of each size."""
    rows = []
    for (target, activation), sizes in grouped(fits, lambda fit: (fit.target, fit.activation)).items():
        by_seed = slopes(sizes)
        slope = paired_difference(by_seed, dict.fromkeys(by_seed, 0.0))
        rows.append(
            {
                "target": target,
                "activation": activation,
                "seeds": slope.pairs,
                "slope": slope.mean,
                "slope_interval_95": slope.interval_95,
                "slopes": by_seed,
                "exact_from": next((fit.parameters for fit in sizes if median(fit.largest.values()) <= EXACT), None),
            }
        )
    names = [text("target"), text("activation", show=short_name)]
    slope_column = estimate("slope of log error [95 %]", dict, "slope", 2, "+", interval="slope_interval_95")
    columns = [*names, number("seeds"), slope_column, number("smallest exact fit (parameters)", "exact_from")]
    notes = (
        "Slope: largest error ~ parameters^slope, fitted for each seed over the sizes; mean and t-interval over seeds.",
        f"Exact: the median largest error is at most {EXACT:g}. Smaller errors come from the optimiser and "
        "are left out of slopes.",
    )
    title = "Fits of smooth functions: how fast the error falls with the parameters"
    rates = Table.of("approximation-rates", title, columns, rows, notes)
    columns = [*names, number("size"), number("width"), number("parameters"), number("seeds", lambda r: len(r["rms"]))]
    columns += [
        number(f"{key} error", key, lambda errors: f"{median(errors.values()):.2e}") for key in ("rms", "largest")
    ]
    title = "Fits of smooth functions: errors, medians over seeds"
    return rates, Table.of("approximation", title, columns, map(asdict, fits), detail=True)


def plot_approximation(fits: Sequence[Fit], path: Path) -> None:
    """Draws for each target the median over seeds of the largest error, seeds in a band, both axes logarithmic."""
    colour_of = colours((short_name(fit.activation), fit.activation) for fit in fits)
    panels = []
    for target, of_target in grouped(fits, lambda fit: fit.target).items():
        lines = []
        for name, sizes in grouped(of_target, lambda fit: fit.activation).items():
            errors = np.array([list(fit.largest.values()) for fit in sizes]).clip(EXACT)
            x, band = np.array([fit.parameters for fit in sizes], dtype=float), (errors.min(1), errors.max(1))
            lines.append(Line(short_name(name), colour_of[short_name(name)], x, np.median(errors, 1), band))
            if target == "square" and name == "relu":
                bound = np.array([piecewise_bound(fit.width + 1) for fit in sizes])
                lines.append(Line("lower bound for relu", MUTED, x, bound, style=":"))
        panels.append(LinePanel(f"{target}: {TARGETS[target].formula}", "parameters", "largest error", lines, log="xy"))
    save(line_figure(panels), path)


def shapes_table(models: Sequence[ModelCurves], slots: Sequence[str] | None = None) -> Table:
    """A row for each model and slot, or each of `slots`. Raises BadInput for a slot that no model has."""
    rows = [
        {
            "model": model.label,
            "slot": slot,
            "activation": curve.activation,
            **shape(curve.final),
            "drift_rms": distance(curve.final, curve.initial) if curve.learnable else None,
            "whole_row": curve.whole_row,
            "runs": [model.run] if model.run else [],
        }
        for model in models
        for slot in chosen_slots(models, slots)
        if (curve := model.slots.get(slot))
    ]
    columns = [
        text("model"),
        text("layer", "slot", panel_title),
        number("rises", show=lambda share: f"{100 * share:.0f} %"),
        number("turns"),
        number("lowest", show=fixed(3)),
        number("at", "lowest_at", fixed(2)),
        text("nearest"),
        *(number(f"to {name}", f"distance.{name}", "{rms:.3f} ({max:.2f})".format_map) for name in REFERENCES),
        number("to start", "drift_rms", fixed(3)),
    ]
    monotone = sum(row["turns"] == 0 for row in rows)
    notes = [
        f"{monotone} of {len(rows)} curves are monotone, without a turn from rising to falling or back.",
        "rises: the share of the interval on which the curve rises. lowest, at: its minimum, and the input there.",
        f"to: the root mean square difference, in brackets the largest. Initial curve: {initial_label(models)}.",
        *whole_row_notes(models),
    ]
    return Table.of("shapes", "The shape of each curve on [−3, 3]", columns, rows, notes)
