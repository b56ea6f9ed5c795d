"""Says what a loss difference is worth in training tokens and time, and how much of an early gain remains."""

from typing import TypedDict

from actbench.analysis.exchange import SpeedUp, Worth, token_equivalent
from actbench.analysis.gain_retention import GainRetention
from actbench.analysis.results import Results
from actbench.report.numbers import difference_cell, digits_for, fixed, significant


class WorthFacts(TypedDict):
    """See `Worth`."""

    tokens_ratio: float | None
    at_least: float | None
    at_most: float | None
    shorter_runs: tuple[str, ...]


def worth_facts(worth: Worth) -> WorthFacts:
    """Returns the equivalent in training tokens as JSON data."""
    return WorthFacts(tokens_ratio=worth.ratio, at_least=worth.at_least, at_most=worth.at_most, shorter_runs=worth.runs)


def worth_sentence(name: str, worth: Worth, model: str = "") -> str:
    """Says how many tokens the baseline needs to match an activation, and when the activation would save time.

    For example: "The baseline needs at least 15% more tokens to reach mine's loss. So mine saves time here if its steps
    are less than 15% slower." If `model` is given, the sentence starts by naming it.
    """
    ratio, at_least, at_most = worth.ratio, worth.at_least, worth.at_most
    opening = f"In {model}, the" if model else "The"
    needs, to_reach = f"{opening} baseline needs", f"to reach {name}'s loss"
    if worth.verdict == "more" and at_least is not None:
        bound = _percent(at_least)
        amount = f"at least {bound} more tokens"
        if ratio is not None and at_most is not None:
            amount = f"{_percent(ratio)} more tokens (95% CI {bound} to {_percent(at_most)})"
        return f"{needs} {amount} {to_reach}. So {name} saves time here if its steps are less than {bound} slower."
    if worth.verdict == "fewer" and at_most is not None:
        bound = _percent(at_most)
        amount = f"at least {bound} fewer tokens"
        if ratio is not None and at_least is not None:
            amount = f"{_percent(ratio)} fewer tokens (95% CI {bound} to {_percent(at_least)})"
        saves_time = f"So {name} saves time here only if its steps take at least {bound} less time"
        return f"{needs} {amount} {to_reach}. {saves_time}."
    if at_least is not None and at_most is not None:
        return f"{needs} between {_percent(at_least)} fewer and {_percent(at_most)} more tokens (95% CI) {to_reach}."
    return f"{opening} runs cannot show how many tokens the baseline needs {to_reach}."


def speed_up_sentence(name: str, speed_up: SpeedUp, worth: Worth, model: str) -> str:
    """Gives the effective speed-up and its two factors.

    For example: "In gpt, mine's effective speed-up is 1.04× (95% CI 1.01 to 1.08): the baseline needs 1.09× the tokens
    to reach mine's loss, and mine has 0.95× the baseline's throughput on NVIDIA H100."
    """
    tokens = _times(worth.ratio, worth.at_least, worth.at_most).partition(" (")[0]
    factors = f"the baseline needs {tokens} the tokens to reach {name}'s loss, and {name} has "
    factors += f"{speed_up.throughput:.2f}× the baseline's throughput on {speed_up.device}"
    return f"In {model}, {name}'s effective speed-up is {speed_up_cell(speed_up, '95% CI ')}: {factors}."


def speed_up_cell(speed_up: SpeedUp, interval_name: str = "") -> str:
    """Formats the effective speed-up, as in "1.04× (1.01 to 1.08)" or "at least 1.43×"."""
    return _times(speed_up.ratio, speed_up.at_least, speed_up.at_most, interval_name)


def _times(ratio: float | None, at_least: float | None, at_most: float | None, interval_name: str = "") -> str:
    if ratio and at_least and at_most:
        return f"{ratio:.2f}× ({interval_name}{at_least:.2f} to {at_most:.2f})"
    return f"at least {at_least:.2f}×" if at_least else f"at most {at_most:.2f}×"


def _percent(ratio: float) -> str:
    """Formats how far a ratio is from 1 as an unsigned percentage, as in "22%"."""
    percent = 100 * abs(ratio - 1)
    return f"{percent:.0f}%" if percent >= 1 else f"{percent:.1f}%"


def worth_sentences(results: Results) -> list[str]:
    """Returns a sentence for each difference in validation loss whose baseline was also trained on a smaller budget."""
    sentences = []
    for comparison in results.pretraining:
        name, model = comparison.activation, comparison.setup.model
        worth, speed_up = token_equivalent(comparison, results.shorter), results.speed_up(comparison)
        if worth and speed_up:
            sentences.append(speed_up_sentence(name, speed_up, worth, model))
        elif worth:
            sentences.append(worth_sentence(name, worth, model))
    return sentences


def retention_sentence(retention: GainRetention, results: Results) -> str:
    """Says how much of the gain in the short runs remains in the long runs, or else gives both differences."""
    early, late = retention.early, retention.late
    early_steps, late_steps = (results.first_run(each.setup).summary["steps"] for each in (early, late))
    first, later = f"In the {early_steps:,}-step runs", f"After the {late_steps:,} steps of {late.setup.model}"
    if retention.share is None or retention.interval is None:
        opening = f"{first}, {early.activation} minus {early.against} is {difference_cell(early)} nats."
        return f"{opening} {later}, it is {difference_cell(late)} nats."
    gain = significant(-(early.mean or 0), 3)
    opening = f"{first}, {early.activation}'s loss is {gain} nats lower than {early.against}'s. {later},"
    ends = [100 * end for end in retention.interval]
    show = fixed(digits_for(ends, 0))
    percent, interval = f"{show(100 * retention.share)}%", f"95% CI {show(ends[0])}% to {show(ends[1])}%"
    if retention.interval[1] <= 0:
        return f"{opening} none of that gain remains ({percent}; {interval})."
    if not 0 <= retention.share <= 1:
        return f"{opening} the gain is {percent} of its early size ({interval})."
    return f"{opening} {percent} of that gain remains ({interval})."
