"""The types of analysis.json, which holds the results of an `actbench analyze` run.

An analysis that reads a corpus also has the keys `text`, `sequences` and `tokens`. A slot is an activation site, such
as a layer's feed-forward block.
"""

from typing import TypedDict

from actbench.store.schema import Ranks


class RankFindings(TypedDict):
    slots: Ranks


class SimilarityFindings(TypedDict):
    cosines: list[list[float]]  # cosine similarity of hidden states for each pair of depths, averaged over tokens


class Distribution(TypedDict):
    mean: float
    sd: float
    below: float  # the fraction of values below the histogram's range
    above: float
    fractions: list[float]  # the fraction of values in each bin


class SlotActivity(TypedDict):
    """The statistics of one activation site; see `evaluation.inspection.measurements.activity`."""

    units: int
    rows: int  # the number of tokens that reached this site
    dead_share: float
    weak_share: float
    zero_share: float  # the fraction of outputs that are zero
    inputs: Distribution
    outputs: Distribution


class GradientNorms(TypedDict):
    block: float
    feed_forward: float
    attention: float


class ActivityFindings(TypedDict):
    slots: dict[str, SlotActivity]
    gradient_norms: dict[str, GradientNorms]  # by layer
    edges: list[float]  # the histograms' bin edges
    scored_tokens: int


class SlotUnits(TypedDict):
    """The active neurons and max activation of one block; see `evaluation.inspection.units`."""

    units: int
    share_needed: float  # the fraction of active neurons (CETT, at +1% perplexity)
    largest_input: float  # max activation: the largest magnitude in the down projection's input
    largest_arguments: list[float]  # the largest magnitude of the activation's input, or of its gate and its value


class UnitsFindings(TypedDict):
    slots: dict[str, SlotUnits]
    cett: float  # the relative error in each block's output that dropping the inactive neurons causes
