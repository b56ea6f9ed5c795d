"""Says what a loss difference is worth in training tokens and time."""

from actbench.analysis.exchange import SpeedUp, Worth, token_equivalent
from actbench.analysis.results import Results


def worth_facts(worth: Worth) -> dict[str, object]:
    """Returns the equivalent in training tokens as JSON data."""
    bounds = {"at_least": worth.at_least, "at_most": worth.at_most}
    return {"tokens_ratio": worth.ratio, **bounds, "shorter_runs": worth.runs}


def worth_sentence(name: str, worth: Worth, speed_up: SpeedUp | None) -> str:
    """Says how many tokens the baseline needs to match an activation, and whether the activation saves time.

    For example: "mine's effective speed-up is 1.04× (95% CI 1.01 to 1.08): the baseline needs 1.09× (95% CI 1.07 to
    1.12) the tokens to reach mine's loss, and mine has 0.95× the baseline's throughput on NVIDIA H100."
    """
    if not worth.at_least and not worth.at_most:
        return f"the runs cannot show how many tokens the baseline needs to reach {name}'s loss."
    tokens = f"the baseline needs {times(worth, '95% CI ')} the tokens to reach {name}'s loss"
    if speed_up:
        throughput = f"{name} has {speed_up.throughput:.2f}× the baseline's throughput on {speed_up.device}"
        return f"{name}'s effective speed-up is {times(speed_up, '95% CI ')}: {tokens}, and {throughput}."
    if worth.verdict == "more":
        return f"{tokens}. So {name} saves time here if its steps take less than {worth.at_least:.2f}× as long."
    return f"{tokens}."


def times(factor: Worth | SpeedUp, interval_name: str = "") -> str:
    """Formats a ratio with its bounds, as in "1.04× (1.01 to 1.08)" or "at least 1.43×"."""
    if factor.ratio and factor.at_least and factor.at_most:
        return f"{factor.ratio:.2f}× ({interval_name}{factor.at_least:.2f} to {factor.at_most:.2f})"
    return f"at least {factor.at_least:.2f}×" if factor.at_least else f"at most {factor.at_most:.2f}×"


def worth_sentences(results: Results) -> list[str]:
    """Returns a sentence for each difference in validation loss whose baseline was also trained on a smaller budget."""
    sentences = []
    for comparison in results.pretraining:
        if worth := token_equivalent(comparison, results.shorter):
            sentence = worth_sentence(comparison.activation, worth, results.speed_up(comparison))
            sentences.append(f"In {comparison.setup.model}, {sentence}")
    return sentences
