"""One row of `actbench try`: an activation against the baseline, and the verdict on its function and its scale."""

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
    """An activation at GELU's scale, in a row of `actbench try --json`."""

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
    """A row of `actbench try --json`. All keys but `matched` and `worth` describe the activation as it is written."""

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
    """An activation in one model: its runs and its scale, and as an `Evidence` its differences to the baseline."""

    model: str
    text: str  # the activation as it was typed
    variant: Variant  # its runs as written or, if none of those is finished, at GELU's scale
    matched: Variant | None  # the runs that show it at GELU's scale, which may be the same or another activation's
    loss: Spread
    scale: Scale  # brings it to GELU's
    baseline_scale: Scale
    times_fewer_tokens: float | None  # by the crossing of curves
    worth: Worth | None = None  # as written or, if it `is_used_scaled`, at GELU's scale
    unshared: tuple[str, ...] = ()  # what keeps some of this model's runs from being pairs, as "hardware.device"

    @property
    def recipe(self) -> Recipe:
        """The recipe of its first run."""
        return self.variant.first.recipe

    @property
    def label(self) -> str:
        """The activation's name in tables."""
        return self.variant.label

    @property
    def tokens_per_parameter(self) -> float:
        """How long its runs are for the size of their model."""
        return float(self.variant.first.summary["tokens"] / self.variant.parameters)

    @property
    def steps(self) -> int:
        """How long its runs were trained."""
        return self.variant.first.summary["steps"]

    @property
    def is_short(self) -> bool:
        """Whether a new model saw fewer than ten tokens a parameter. A lead in longer runs may be a head start too."""
        return is_short(self.variant.first)

    @property
    def is_unchanged_by_matching(self) -> bool:
        """Whether both it and the baseline are at GELU's scale as they are written."""
        return self.as_written is not None and self.at_matched_scale is self.as_written

    @property
    def scaling(self) -> str:
        """What to do to the function to bring it to GELU's scale, or to undo its disguise; empty if nothing."""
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
        """`written_verdict` as people read it."""
        return in_words(self.written_verdict, self.written_effect == "level")

    @property
    def matched_words(self) -> str:
        """`matched_verdict` as people read it."""
        return in_words(self.matched_verdict, self.matched_effect == "level")

    def verdict(self, baseline: str) -> str:
        """Both verdicts in a few words, with the scale to use where that helps."""
        written, matched = self.written_words, self.matched_words
        advice = f": {self.scaling}" if self.scaling else ""
        if self.standing == "failed runs":
            return f"none: {written}"
        if self.standing == "leads with biases":
            return "better, but only it has biases"
        if self.standing == "other size":
            return f"none: {other_size(self.parameters_ratio)}"
        if self.is_baseline_in_disguise:
            return f"{baseline} at another scale{advice}"
        if self.is_unchanged_by_matching or self.standing == "no verdict":
            return written
        if not self.is_scale_tested:
            return f"{written} as written"
        if written == matched:
            return f"{written} either way" if self.written_verdict in ("better", "level", "worse") else written
        if self.standing == "beats once scaled":
            return f"better than {baseline} once scaled{advice}"
        if self.standing == "level" and self.matched_verdict == "level":
            return f"equivalent to {baseline} once scaled{advice}"
        scaled = "scaled" if self.baseline_scale == UNSCALED else "both are scaled"
        remedy = advice if self.standing == "level" else ""
        return f"{written} as written, {matched} once {scaled}{remedy}"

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
