"""The tables and figures of `actbench analyze`, which inspects trained models, and the table of activation shapes.

A variant is the runs of one activation, one per seed. A "slot" is the name of an activation site, such as "layers.0".
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from os.path import commonpath
from pathlib import Path
from statistics import fmean
from typing import Final, NamedTuple

import numpy as np
import pandas as pd

from actbench.analysis.cohorts import Variant, cohorts, grouped, named_variants
from actbench.analysis.model_curves import REFERENCES, ModelCurves, chosen_slots, distance, shape, whole_row_notes
from actbench.config.placement import LAYER
from actbench.report.figures.activations import initial_label, panel_title
from actbench.report.figures.colours import colours
from actbench.report.figures.drawing import HeatMap, Line, LinePanel, heat_figure, line_figure, mean_line, save
from actbench.report.numbers import fixed, join, mean_and_sd, mean_sd, value_range
from actbench.report.tables.table import Column, Table, number, text
from actbench.store import FINDINGS, Run
from actbench.store.findings import ActivityFindings, RankFindings, SimilarityFindings, UnitsFindings

Variants = Mapping[str, Variant]  # runs of one analysis, by the name to show
Colours = Mapping[str, str]
Quantities = dict[tuple[str, ...], dict[str, float]]  # keyed by (slot,), or by (slot, matrix) in the rank analysis

AUTOSCALED = ("cosine", "stable_rank", "effective_rank_of_random")  # other y axes start at zero
SIDES: Final = ("inputs", "outputs")
MATRICES = ("in", "gate", "out")  # in the order in which a block applies them
MAX_MAPS = 24  # the most variants that a figure shows


class Analysis(NamedTuple):
    """Describes how to read and display one kind of analysis."""

    title: str
    quantities: Callable[[Run], Quantities]  # reads them from a run's analysis.json
    columns: Sequence[Column]
    note: str
    panels: Mapping[str, str]  # the quantities that `plot_by_depth` draws, with their titles
    figures: Mapping[str, Callable[[Variants, Colours, Path], None]]  # by the suffix of the file name


def variants_by_model_name(analyses: Iterable[Run], model_names: Mapping[str, str]) -> dict[str, Variant]:
    """Groups analysis runs into variants, and returns the variants under names that identify their models.

    A name is normally the recipe's name plus the keys that differ. That cannot distinguish two folders called
    "checkpoint-500", or two corpora. In those cases the name comes from `model_names`, which is keyed by the ID of the
    analysed run.
    """
    groups = cohorts(analyses)
    namesakes = grouped(groups, lambda cohort: cohort.runs[0].recipe.name)
    unclear: list[Variant] = []
    for cohort in groups:
        has_namesake = len(namesakes[cohort.runs[0].recipe.name]) > 1
        if has_namesake and (cohort.from_checkpoint or "#" in cohort.name):
            unclear += cohort.variants
    model_of = {variant: model_names[variant.first.info["parent"]] for variant in unclear}
    shared_folder = commonpath(list(model_of.values())) + "/" if model_of else ""
    variants = {}
    for name, variant in named_variants(groups).items():
        if variant in model_of:
            name = f"{model_of[variant].removeprefix(shared_folder)}: {variant.label}"
        variants[name] = variant
    return variants


def analysis_table(variants: Variants, *, by_layer: bool) -> Table:
    """Returns the table of one analysis: a row per variant and layer if `by_layer`, else means over the layers.

    The rank analysis also has a row for each weight matrix.
    """
    name = _analysis_of(variants)
    analysis = ANALYSES[name]
    keys = ["layer"] if by_layer else []
    if name == "rank":
        keys.append("matrix")
    rows = []
    for label, variant in variants.items():
        seeds = [analysis.quantities(run) for run in variant.runs.values()]
        if not by_layer:
            seeds = [_over_layers(quantities) for quantities in seeds]
        for place, first in seeds[0].items():
            where = {"activation": label, **dict(zip(keys, place, strict=True))}
            values = {key: mean_sd(seed[place][key] for seed in seeds) for key in first}
            rows.append({**where, "seeds": len(seeds), **values, "runs": variant.ids})
    columns = [text("activation"), *(text(key, show=_layer_number) for key in keys), number("seeds")]
    data = [variant.first.info["data"] for variant in variants.values()]
    texts = dict.fromkeys(record["text"] for record in data if "text" in record)
    subject = f"{analysis.title} on {join(texts)}" if texts else analysis.title
    how = "mean ± sd over seeds" if by_layer else "means over layers ± sd over seeds"
    title = f"{subject}, {how}"
    notes = [analysis.note]
    samples = [variant.first.read(FINDINGS, dict) for variant in variants.values()]
    if "tokens" in samples[0]:  # two tokenizers give different counts on a short corpus
        notes.append(f"Each model was measured on {value_range([each['tokens'] for each in samples], str)} tokens.")
    return Table.of(f"analysis-{name}", title, [*columns, *analysis.columns], rows, notes)


def results[T](variant: Variant, findings: type[T]) -> list[T]:
    """Returns each seed's analysis.json. Raises BadInput for a damaged one."""
    return [run.read(FINDINGS, findings) for run in variant.runs.values()]


def plot_by_depth(variants: Variants, colour_of: Colours, path: Path) -> None:
    """Draws an analysis' quantities by layer: one line per variant, with the range of its seeds as a band."""
    analysis = ANALYSES[_analysis_of(variants)]
    seeds_of = {name: list(map(analysis.quantities, variant.runs.values())) for name, variant in variants.items()}
    # The rank analysis has a panel for each matrix. The other analyses have no matrices, so they use the empty key ().
    present = {place[1:] for seeds in seeds_of.values() for place in seeds[0]}
    matrices: list[tuple[str, ...]] = [(name,) for name in MATRICES if (name,) in present]
    panels = []
    for key, title in analysis.panels.items():
        ylim = (None if key in AUTOSCALED else 0.0, None)
        for matrix in matrices or [()]:
            lines = _lines_by_depth(seeds_of, key, matrix, colour_of)
            panels.append(LinePanel(matrix[0] if matrix else "", "layer", title, lines, integer_x=True, ylim=ylim))
    save(line_figure(panels, per_row=len(matrices) or 2), path)


def _lines_by_depth(
    seeds_of: Mapping[str, Sequence[Quantities]], key: str, matrix: tuple[str, ...], colour_of: Colours
) -> list[Line]:
    """A line of one quantity over the layers for each variant that has the matrix."""
    lines = []
    for name, seeds in seeds_of.items():
        places = [place for place in seeds[0] if place[0].startswith(LAYER) and place[1:] == matrix]
        if places:
            layers = np.array([_layer_number(place[0]) for place in places], dtype=float)
            values = np.array([[quantities[place].get(key, np.nan) for place in places] for quantities in seeds])
            lines.append(mean_line(name, colour_of[name], layers, values))
    return lines


def plot_similarity(variants: Variants, colour_of: Colours, path: Path) -> None:
    """Draws a heat map per variant of the cosine similarity between all pairs of depths, averaged over seeds.

    Depth 0 is the embeddings.
    """
    maps = []
    for name, variant in list(variants.items())[:MAX_MAPS]:
        cosines = np.mean([result["cosines"] for result in results(variant, SimilarityFindings)], axis=0)
        depths = [str(depth) for depth in range(len(cosines))]
        maps.append(HeatMap(name, depths, depths, cosines))
    note = "Depth 0 is the first block's input; the others are the blocks' outputs. Mean cosine over all tokens."
    save(heat_figure(maps, "cosine", 1.0, [note], axis_label="depth"), path)


def _analysis_of(variants: Variants) -> str:
    first = next(iter(variants.values())).first
    return first.info["analysis"]["name"]


def _ranks(run: Run) -> Quantities:
    quantities: Quantities = {}
    for slot, matrices in run.read(FINDINGS, RankFindings)["slots"].items():
        for matrix, measures in matrices.items():
            quantities[slot, matrix] = measures
    return quantities


def _similarities(run: Run) -> Quantities:
    cosines = run.read(FINDINGS, SimilarityFindings)["cosines"]
    return {(f"{LAYER}{i}",): {"cosine": cosines[i][i + 1]} for i in range(len(cosines) - 1)}


def _activities(run: Run) -> Quantities:
    findings = run.read(FINDINGS, ActivityFindings)
    by_slot: Quantities = {}
    for slot, activity in findings["slots"].items():
        numbers = {
            "dead_share": activity["dead_share"],
            "weak_share": activity["weak_share"],
            "zero_share": activity["zero_share"],
        }
        for side in SIDES:
            numbers[f"{side}_mean"] = activity[side]["mean"]
            numbers[f"{side}_sd"] = activity[side]["sd"]
        norms = findings["gradient_norms"].get(slot)
        if norms is not None:
            numbers["gradient_norm"] = norms["block"]
            numbers["feed_forward_gradient_norm"] = norms["feed_forward"]
        by_slot[(slot,)] = numbers
    return by_slot


def _units(run: Run) -> Quantities:
    by_slot: Quantities = {}
    for slot, found in run.read(FINDINGS, UnitsFindings)["slots"].items():
        by_slot[(slot,)] = {
            "units": found["units"],
            "number_needed": found["units"] * found["share_needed"],
            "share_needed": found["share_needed"],
            "largest_input": found["largest_input"],
        }
    return by_slot


def _over_layers(quantities: Quantities) -> Quantities:
    means: Quantities = {}
    for matrix, places in grouped(quantities, lambda place: place[1:]).items():
        layers = [quantities[place] for place in places]
        means[matrix] = {key: fmean(layer[key] for layer in layers) for key in layers[0]}
        if "largest_input" in layers[0]:
            means[matrix]["largest_input"] = max(layer["largest_input"] for layer in layers)
    return means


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
        number("above 1% of largest (%)", "share_above_1_percent", mean_and_sd(1, 100)),
        number("stable rank", "stable_rank", mean_and_sd(2)),
    ],
    "Effective rank: the exponential of the entropy of the singular values (Roy & Vetterli 2007). Above 1%: the "
    "fraction of singular values that exceed 1% of the largest. Stable rank: the sum of the squared singular values, "
    "divided by the square of the largest. Matrices that are further from square have higher ranks by chance alone, "
    "so compare only matrices of the same shape.",
    {
        "effective_rank_of_random": "effective rank / random",
        "share_above_1_percent": "fraction above 1%",
        "stable_rank": "stable rank",
    },
    {"": plot_by_depth},
)
SIMILARITY = Analysis(
    "Similarity of hidden states between layers",
    _similarities,
    [number("cosine of input and output", "cosine", mean_and_sd(4))],
    "Cosine similarity between a block's input and output, averaged over all tokens.",
    {"cosine": "cosine"},
    {"": plot_similarity, "-adjacent": plot_by_depth},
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
    "Dead: the output and the gradient are 0 for every token. Weak: the unit's RMS output is at most 1% of the "
    "layer's. Gradient norms are L2 norms, for the mean loss over the evaluated tokens.",
    {
        "dead_share": "share of dead units",
        "weak_share": "share of weak units",
        "zero_share": "share of outputs of 0",
        "gradient_norm": "gradient norm, block",
    },
    {"": plot_by_depth},
)
UNITS = Analysis(
    "Active neurons and max activation",
    _units,
    [
        number("neurons", "units", show=lambda value: f"{value['mean']:.0f}"),
        number("active", "number_needed", mean_and_sd(1)),
        number("active (%)", "share_needed", mean_and_sd(1, 100)),
        number("max activation", "largest_input", mean_and_sd(1)),
    ],
    "Active: the neurons that remain per token when those that contribute least to the output are dropped until "
    "perplexity rises by 1% (CETT). Max activation: the largest magnitude in the down projection's input. Over "
    "layers, it is the maximum, not the mean.",
    {"share_needed": "share of active neurons", "largest_input": "max activation"},
    {"": plot_by_depth},
)
ANALYSES = {"rank": RANK, "similarity": SIMILARITY, "activity": ACTIVITY, "units": UNITS}


def rank_history(runs: Sequence[Run]) -> list[dict[str, object]]:
    """Returns the ranks that runs logged with `logging.ranks`: a row for each run, step, layer and matrix."""
    history: list[dict[str, object]] = []
    for run in runs:
        for row in run.metrics():
            if row["kind"] != "ranks":
                continue
            for layer, matrices in row["slots"].items():
                for matrix, measures in matrices.items():
                    history.append({"run": run.id, "step": row["step"], "layer": layer, "matrix": matrix, **measures})
    return history


def plot_rank_history(history: Sequence[Mapping[str, object]], runs: Sequence[Run], path: Path) -> None:
    """Draws each run's ranks during training, averaged over layers."""
    label_of: dict[str, str] = {}
    for name, variant in named_variants(cohorts(runs)).items():
        label_of |= {run.id: name for run in (*variant.runs.values(), *variant.repeats)}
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


def shapes_table(models: Sequence[ModelCurves], slots: Sequence[str] | None = None) -> Table:
    """Returns a table that describes the activation's curve, with a row for each model and layer.

    If `slots` is given, only those layers are included. Raises BadInput if no model has one of the `slots`.
    """
    slots = chosen_slots(models, slots)
    rows = [_shape_row(model, slot) for model in models for slot in slots if slot in model.slots]
    columns = [
        text("model"),
        text("layer", "slot", panel_title),
        number("rises", show=lambda share: f"{100 * share:.0f}%"),
        number("turns"),
        number("lowest", show=fixed(3)),
        number("at", "lowest_at", fixed(2)),
        text("nearest"),
        *(number(f"to {name}", f"distance.{name}", "{rms:.3f} ({max:.2f})".format_map) for name in REFERENCES),
        number("to init", "drift_rms", fixed(3)),
    ]
    monotone = sum(row["turns"] == 0 for row in rows)
    notes = [
        f"{monotone} of {len(rows)} curves are monotone. turns: changes between rising and falling.",
        "rises: the fraction of the interval on which the curve increases. lowest, at: its minimum, and the input "
        "there.",
        "to: the RMS difference from that curve, with the largest difference in brackets. Initial curve: "
        f"{initial_label(models)}.",
        *whole_row_notes(models),
    ]
    return Table.of("shapes", "The shape of each curve on [−3, 3]", columns, rows, notes)


def _shape_row(model: ModelCurves, slot: str) -> dict[str, object]:
    curve = model.slots[slot]
    return {
        "model": model.label,
        "slot": slot,
        "activation": curve.activation,
        **shape(curve.final),
        "drift_rms": distance(curve.final, curve.initial) if curve.learnable else None,
        "whole_row": curve.whole_row,
        "runs": [model.run] if model.run else [],
    }
