"""One row of `actbench try`: an activation against the baseline, with its unscaled and scale-matched verdicts.

In names, "written" means unscaled and "matched" means scale-matched. A row's *standing* combines the two verdicts.
"""

from dataclasses import dataclass
from typing import TypedDict

from actbench.activations.base import UNSCALED, Scale
from actbench.analysis.cohorts import Variant
from actbench.analysis.exchange import Worth
from actbench.analysis.statistics import Interval, Spread
from actbench.analysis.trials import VERDICTS, Evidence
from actbench.analysis.verdicts import in_words
from actbench.config import Recipe
from actbench.report.numbers import other_size
from actbench.report.short_runs import is_short
from actbench.report.tables.worth import WorthFacts, worth_facts


class MatchedFacts(TypedDict):
    """The scale-matched result in a row of `actbench try --json`."""

    input_scale: float
    output_scale: float
    difference: float | None
    interval: Interval | None
    verdict: str
    below_margin: bool
    reason: str
    p: float | None
    runs: tuple[str, ...]


class DifferenceFacts(TypedDict, total=False):
    """A row has these keys once a pair of its runs is finished."""

    difference: float
    interval: Interval | None
    pairs: int
    times_fewer_tokens: float | None


class ResultFacts(DifferenceFacts):
    """A row of `actbench try --json`. All keys but `matched` and `worth` describe the unscaled activation."""

    model: str
    activation: str
    loss: float
    seeds: int
    tokens: int
    parameters: int
    parameters_ratio: float | None
    runs: tuple[str, ...]
    optimizer: str
    lr: float
    verdict: str
    below_margin: bool
    reason: str
    p: float | None
    matched: MatchedFacts
    worth: WorthFacts | None


@dataclass(frozen=True, kw_only=True)
class Result(Evidence):
    """An activation's result in one model: its runs, its scale, and its differences from the baseline (`Evidence`)."""

    model: str
    text: str  # the activation as it was typed
    variant: Variant  # the unscaled runs, or the scale-matched runs if no unscaled run is finished
    matched: Variant | None  # the scale-matched runs; may be `variant`, or shared with an equivalent activation
    loss: Spread
    scale: Scale  # the constants that match it to GELU's scale
    baseline_scale: Scale
    times_fewer_tokens: float | None  # the speed-up, from where its loss curve reaches the baseline's final loss
    worth: Worth | None = None  # the equivalent in training tokens; scale-matched if `is_used_scaled`
    unshared: tuple[str, ...] = ()  # keys that differ between runs and prevent pairing, such as "hardware.device"

    @property
    def recipe(self) -> Recipe:
        """The recipe of the activation's first run."""
        return self.variant.first.recipe

    @property
    def label(self) -> str:
        """The activation's name in tables."""
        return self.variant.label

    @property
    def tokens_per_parameter(self) -> float:
        """The number of training tokens per model parameter."""
        return float(self.variant.first.summary["tokens"] / self.variant.parameters)

    @property
    def steps(self) -> int:
        """The number of training steps of each run."""
        return self.variant.first.summary["steps"]

    @property
    def is_short(self) -> bool:
        """Whether the model was trained from scratch on fewer than ten tokens per parameter.

        Even if this is false, a gain can still fade with more training.
        """
        return is_short(self.variant.first)

    @property
    def is_unchanged_by_matching(self) -> bool:
        """Whether scale matching changes neither the activation nor the baseline."""
        return self.as_written is not None and self.at_matched_scale is self.as_written

    @property
    def scaling(self) -> str:
        """How to rescale the function to match GELU, such as "multiply it by 4". Empty if no rescaling is needed.

        For a function that is the baseline up to rescaling, the constants turn it into the baseline instead.
        """
        k, c = self.scale
        if self.is_baseline_in_disguise:
            k, c = k / self.baseline_scale.input, c / self.baseline_scale.output
        k, c = (float(f"{constant:.3g}") for constant in (k, c))
        if k == 1:
            return "" if c == 1 else f"multiply it by {c:g}"
        factor = "" if c == 1 else f"{c:g} "
        return f"use {factor}f({k:g}x)"

    @property
    def written_words(self) -> str:
        """The unscaled verdict (`written_verdict`) as tables show it."""
        return in_words(self.written_verdict, self.written_effect == "level")

    @property
    def matched_words(self) -> str:
        """The scale-matched verdict (`matched_verdict`) as tables show it."""
        return in_words(self.matched_verdict, self.matched_effect == "level")

    def verdict(self, baseline: str) -> str:
        """Returns the unscaled and the scale-matched verdict in a few words, with the rescaling to use if it helps."""
        written, matched = self.written_words, self.matched_words
        advice = f": {self.scaling}" if self.scaling else ""
        if self.standing == "failed runs":
            return f"no verdict: {written}"
        if self.standing == "leads with biases":
            return "better, but has extra biases"
        if self.standing == "other size":
            return f"no verdict: {other_size(self.parameters_ratio)}"
        if self.is_baseline_in_disguise:
            return f"a rescaled {baseline}{advice}"
        if self.is_unchanged_by_matching or self.standing == "no verdict":
            return written
        if not self.is_scale_tested:
            return f"{written} when unscaled"
        if written == matched:
            is_conclusive = self.written_verdict in ("better", "level", "worse")
            return f"{written} when unscaled and when scale-matched" if is_conclusive else written
        if self.standing == "beats once scaled":
            return f"better than {baseline} when scale-matched{advice}"
        if self.standing == "level" and self.matched_verdict == "level":
            return f"equivalent to {baseline} when scale-matched{advice}"
        scaled = "scale-matched" if self.baseline_scale == UNSCALED else "both are scale-matched"
        remedy = advice if self.standing == "level" else ""
        return f"{written} when unscaled, {matched} when {scaled}{remedy}"

    def facts(self) -> ResultFacts:
        """Returns the row as JSON data."""
        first, difference = self.variant.first, self.as_written
        return {
            "model": self.model,
            "activation": self.label,
            "loss": self.loss.mean,
            "seeds": self.loss.seeds,
            "tokens": first.summary["tokens"],
            "parameters": self.variant.parameters,
            "parameters_ratio": self.parameters_ratio,
            "runs": self.variant.ids,
            "optimizer": self.recipe.optimizer.kind,
            "lr": self.recipe.optimizer.lr,
            **self._difference_facts(),
            "verdict": self.written_verdict,
            "below_margin": self.written_verdict != self.written_effect,
            "reason": difference.caution if difference else "",
            "p": difference.holm_p if difference else None,
            "matched": self._matched_facts(),
            "worth": worth_facts(self.worth) if self.worth else None,
        }

    def _difference_facts(self) -> DifferenceFacts:
        difference = self.as_written
        if difference is None or difference.mean is None:
            return {}
        return {
            "difference": difference.mean,
            "interval": difference.interval,
            "pairs": difference.pairs,
            "times_fewer_tokens": self.times_fewer_tokens,
        }

    def _matched_facts(self) -> MatchedFacts:
        measured = self.at_matched_scale
        mean, interval = (measured.mean, measured.interval) if measured else (None, None)
        if self.is_baseline or self.is_baseline_in_disguise:
            mean, interval = 0.0, (0.0, 0.0)
        return {
            "input_scale": self.scale.input,
            "output_scale": self.scale.output,
            "difference": mean,
            "interval": interval,
            "verdict": self.matched_verdict if self.matched_verdict in VERDICTS else "not shown",
            "below_margin": self.matched_verdict != self.matched_effect,
            "reason": measured.caution if measured else "",
            "p": measured.holm_p if measured else None,
            "runs": self.matched.ids if self.matched else (),
        }
