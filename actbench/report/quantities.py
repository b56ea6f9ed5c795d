"""The names that a report uses for each quantity, and the report's sentences on control models.

A control is the baseline model trained for less time. A metric that cannot distinguish the two gets no verdict.
"""

from collections.abc import Sequence
from typing import NamedTuple

from actbench.analysis.comparisons import Comparison
from actbench.analysis.controls import ControlTest
from actbench.analysis.quantities import BETTER, Quantity
from actbench.analysis.suites import TEXTS, TITLES, ZERO_SHOT
from actbench.analysis.verdicts import ENOUGH_PAIRS
from actbench.report.numbers import LOSS, SCORE, NumberFormat, difference_cell, plural


class Wording(NamedTuple):
    """A quantity's name in a sentence (`noun`), its name in a table's title, its number format and its definition."""

    noun: str
    title: str
    scale: NumberFormat
    definition: str = ""


RANK = NumberFormat("", 3, 0)
OF_RANK = "The effective rank (Roy & Vetterli 2007) is averaged over the layers, and is not corrected for shape."
WORDINGS: dict[Quantity, Wording] = {
    "loss": Wording("loss", "loss in nats; lower is better", LOSS),
    "score": Wording("score", "scores in percent", SCORE),
    "bits_per_byte": Wording(
        "loss in bits per byte",
        "bits per byte; lower is better",
        NumberFormat("bpb", 4, -1),
        "Bits per byte measure the loss on the correct answer only, not whether the model would choose that answer.",
    ),
    "rank_up": Wording("rank of the up matrices", "effective rank of the up matrices", RANK, OF_RANK),
    "rank_down": Wording("rank of the down matrices", "effective rank of the down matrices", RANK, OF_RANK),
    "similarity": Wording(
        "similarity of layers",
        "similarity of layers",
        NumberFormat("", 4, 0),
        "The cosine similarity of a token's hidden states at two layers is averaged over tokens and all pairs of "
        "layers.",
    ),
    "units_needed": Wording(
        "share of active neurons",
        "active neurons, in percent",
        NumberFormat("points", 2, 0),
        "Keeping only this share of each token's neurons raises perplexity by 1% (CETT). Gated blocks have fewer "
        "neurons in total.",
    ),
    "largest_input": Wording(
        "max activation",
        "max activation (the down projection's input)",
        NumberFormat("", 2, 0),
        "The max activation is the largest magnitude in the input of any down projection. It grows with the number of "
        "tokens evaluated.",
    ),
}


def measured(quantity: Quantity, subject: str | None) -> str:
    """Names a quantity on a task, a corpus or a mean over several, as in "score on sciq"."""
    noun = WORDINGS[quantity].noun
    if subject is None:
        return "validation loss" if quantity == "loss" else noun
    return f"mean {noun} on {TITLES[subject]}" if subject in (TEXTS, ZERO_SHOT) else f"{noun} on {subject}"


def control_result(test: ControlTest) -> str:
    """Describes how the control differs from the baseline. That decides whether the metric gets a verdict."""
    difference, scale = test.difference, WORDINGS[test.quantity].scale
    if difference.pairs < ENOUGH_PAIRS:
        return f"the control {test.model} has {plural(difference.pairs, 'paired seed')}, but needs {ENOUGH_PAIRS}"
    how = "significantly" if test.is_passed else "not significantly"
    relation = "worse than" if test.quantity in BETTER else "different from"
    amount = scale.with_unit(difference_cell(difference, scale.digits))
    return f"the control {test.model} is {how} {relation} the baseline: {amount}"


def control_notes(comparisons: Sequence[Comparison]) -> list[str]:
    """Returns a note for each metric that has no verdict because it fails its control."""
    notes = []
    for comparison in comparisons:
        if comparison.control and comparison.fails_control:
            what = measured(comparison.cohort.quantity, comparison.cohort.subject)
            notes.append(f"The {what} gives no verdict, since {control_result(comparison.control)}.")
    return list(dict.fromkeys(notes))
