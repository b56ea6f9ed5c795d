"""The types of analysis.json, in which a run of `actbench analyze` keeps what it found.

An analysis of a text also has the keys `text`, `sequences` and `tokens`.
"""

from typing_extensions import TypedDict

from actbench.store.schema import Ranks


class RankFindings(TypedDict):
    slots: Ranks


class SimilarityFindings(TypedDict):
    cosines: list[list[float]]  # between a token's hidden states at every two depths, averaged over tokens


class Distribution(TypedDict):
    """The values that enter or leave an activation."""

    mean: float
    sd: float
    below: float  # the share of values below the histogram's range
    above: float
    fractions: list[float]  # the share in each bin


class SlotActivity(TypedDict):
    """The statistics of one slot; see `evaluation.inspection.measurements.activity`."""

    units: int
    rows: int  # the tokens that reached it
    dead_share: float
    weak_share: float
    zero_share: float  # of the outputs
    inputs: Distribution
    outputs: Distribution


class GradientNorms(TypedDict):
    """The L2 norms of the gradient of a block's weights, and of its two parts."""

    block: float
    feed_forward: float
    attention: float


class ActivityFindings(TypedDict):
    slots: dict[str, SlotActivity]
    gradient_norms: dict[str, GradientNorms]  # by layer
    edges: list[float]  # of the histograms' bins
    scored_tokens: int


class SlotUnits(TypedDict):
    """One block; see `evaluation.inspection.units`."""

    units: int
    share_needed: float
    largest_input: float  # of the down projection, by magnitude
    largest_arguments: list[float]  # of the activation, by magnitude: of its input, or of its gate and its value


class UnitsFindings(TypedDict):
    slots: dict[str, SlotUnits]
    cett: float  # the relative error that the dropped units leave in each block's output
