"""The metrics (quantities) of a finished run. All are paired by seed, tested and used in claims in the same way.

In a study file, a claim's `measure` names a quantity.
"""

from itertools import combinations
from pathlib import PurePath
from statistics import fmean
from typing import Literal

from actbench.analysis.rows import LOSS, Metric
from actbench.errors import BadInput
from actbench.store import FINDINGS, Run
from actbench.store.findings import RankFindings, SimilarityFindings, UnitsFindings

Quantity = Literal[
    "loss", "score", "bits_per_byte", "rank_up", "rank_down", "similarity", "units_needed", "largest_input"
]

METRICS: dict[Quantity, Metric] = {
    "loss": LOSS,
    "score": Metric("score", "higher", "points"),
    "bits_per_byte": Metric("bits_per_byte", "lower", "bpb"),
    "rank_up": Metric("rank_up", None),
    "rank_down": Metric("rank_down", None),
    "similarity": Metric("similarity", None),
    "units_needed": Metric("units_needed", None, "points"),
    "largest_input": Metric("largest_input", None),
}
BETTER = {quantity: metric.better for quantity, metric in METRICS.items() if metric.better}
MATRICES: dict[Quantity, str] = {"rank_up": "in", "rank_down": "out"}  # as analysis.json names them


def main_quantity(task: str | None) -> Quantity:
    return "loss" if task is None else "score"


def values_of(run: Run) -> dict[Quantity, float]:
    """Returns what a finished run has measured. Losses are in nats, and scores in percent."""
    if run.kind == "analyze":
        try:
            return _of_analysis(run)
        except BadInput:  # the file is damaged; the report says so in its section on analyses
            return {}
    if run.imported:
        return {}
    if run.task is None:
        return {"loss": float(run.summary["validation_loss"] if run.kind == "pretrain" else run.summary["loss"])}
    values: dict[Quantity, float] = {}
    score, bits = run.summary["headline"]["value"], bits_per_byte(run)
    if score is not None:
        values["score"] = 100 * float(score)
    if bits is not None:
        values["bits_per_byte"] = bits
    return values


def has_result(run: Run) -> bool:
    return run.status == "finished" and ("task" not in run.info or run.summary["headline"]["value"] is not None)


def tokenizer_drops(run: Run) -> list[str]:
    """Returns what an evaluation's tokenizer discards from the text, such as "case".

    Older runs did not record this, so it is inferred from their recipe.
    """
    is_wordpiece = (run.recipe.model.family, run.recipe.tokenizer.kind) == ("gpt", "wordpiece")
    return run.summary.get("tokenizer_drops", ["white space"] if is_wordpiece else [])


def bits_per_byte(run: Run) -> float | None:
    """Returns the run's bits per byte, or None if the tokenizer is lossy.

    Older runs recorded a value even with a lossy tokenizer. That value is too low, and is ignored.
    """
    bits = run.summary.get("bits_per_byte")
    return None if bits is None or tokenizer_drops(run) else bits


def _of_analysis(run: Run) -> dict[Quantity, float]:
    samples: dict[Quantity, list[float]] = {}
    if run.info["analysis"]["name"] == "rank":
        for quantity in MATRICES:
            samples[quantity] = [matrix["effective_rank"] for matrix in _matrices(run, quantity)]
    elif run.info["analysis"]["name"] == "similarity":
        cosines = run.read(FINDINGS, SimilarityFindings)["cosines"]
        layers = range(1, len(cosines))  # 0 is the embeddings
        samples["similarity"] = [cosines[i][j] for i, j in combinations(layers, 2)]
    elif run.info["analysis"]["name"] == "units":
        slots = run.read(FINDINGS, UnitsFindings)["slots"].values()
        samples["units_needed"] = [100 * slot["share_needed"] for slot in slots]
        samples["largest_input"] = [max(slot["largest_input"] for slot in slots)]
    return {quantity: fmean(values) for quantity, values in samples.items() if values}


def rank_by_shape(run: Run, quantity: Quantity) -> float | None:
    """Returns the mean effective rank of random matrices of the same shapes; None if the run did not record it."""
    matrices = _matrices(run, quantity)
    if not all(matrix.get("effective_rank_of_random") for matrix in matrices):
        return None
    rank = fmean(matrix["effective_rank"] / matrix["effective_rank_of_random"] for matrix in matrices)
    return round(rank, 6)  # so that equal shapes give equal numbers


def _matrices(run: Run, quantity: Quantity) -> list[dict[str, float]]:
    layers = run.read(FINDINGS, RankFindings)["slots"].values()
    return [layer[MATRICES[quantity]] for layer in layers if MATRICES[quantity] in layer]


def text_name(files: str) -> str:
    """Returns a corpus's name without its path: "data/news.txt" and "data/news/*.txt" are both "news"."""
    names = []
    for file in files.split(", "):
        parts = [part for part in PurePath(file).parts if "*" not in part]
        names.append(PurePath(*parts).stem or file)
    return ", ".join(names)
