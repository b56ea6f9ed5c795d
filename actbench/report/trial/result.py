"""One row of `actbench try`: an activation against the baseline, and the verdict on its function and its scale."""

from dataclasses import dataclass
from statistics import median
from typing import Any

from actbench.activations.base import Scale
from actbench.analysis.cohorts import Variant
from actbench.analysis.statistics import Difference, Spread, seeds_needed

NO_PAIR = "no pair"
VERDICTS = ("better", "level", "not shown", "worse")


@dataclass(frozen=True, kw_only=True)
class Result:
    """An activation in one model. A difference is None for the baseline, and where no pair of runs is finished."""

    model: str
    setting: str  # what sets this model apart in a thorough trial, as in "with Muon"
    text: str  # the activation as it was typed
    variant: Variant  # its runs as written or, if none of those is finished, at GELU's scale
    matched: Variant | None  # the runs that show it at GELU's scale, which may be the same or another activation's
    loss: Spread
    is_baseline: bool
    is_baseline_in_disguise: bool  # at GELU's scale, it and the baseline are the same function
    as_written: Difference | None
    at_matched_scale: Difference | None
    scale: Scale  # brings it to GELU's
    baseline_scale: Scale
    caveat: str  # where the rule of matching does not apply
    times_fewer_tokens: float | None

    @property
    def label(self) -> str:
        """The activation's name in tables."""
        return self.variant.label

    @property
    def tokens_per_second(self) -> float:
        """The median speed of its runs."""
        return float(median(self.variant.summary_values("tokens_per_second")))

    @property
    def is_unchanged_by_matching(self) -> bool:
        """Whether both it and the baseline are at GELU's scale as they are written."""
        return self.as_written is not None and self.at_matched_scale is self.as_written

    @property
    def written_verdict(self) -> str:
        """The verdict on the activation as it is written."""
        return "baseline" if self.is_baseline else _verdict(self.as_written)

    @property
    def matched_verdict(self) -> str:
        """The verdict at GELU's scale."""
        return "level" if self.is_baseline or self.is_baseline_in_disguise else _verdict(self.at_matched_scale)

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

    def verdict(self, baseline: str) -> str:
        """Both verdicts in a few words, with the scale to use where that helps."""
        written, matched = self.written_verdict, self.matched_verdict
        advice = f": {self.scaling}" if self.scaling else ""
        if self.is_baseline_in_disguise:
            return f"{baseline} at another scale{advice}"
        if self.is_unchanged_by_matching:
            return written
        if written == matched:
            return f"{written} either way" if written in ("better", "level", "worse") else written
        if matched == "better" or (matched == "level" and written != "better"):
            return f"{'better than' if matched == 'better' else 'level with'} {baseline} once scaled{advice}"
        return f"{written} as written, {matched} once scaled"

    def facts(self) -> dict[str, Any]:
        """JSON data. The keys at the top describe the activation as it is written."""
        first, difference = self.variant.first, self.as_written
        row: dict[str, Any] = {
            "model": self.model,
            "activation": self.label,
            "loss": self.loss.mean,
            "seeds": self.loss.seeds,
            **{key: first.summary.get(key) for key in ("tokens", "unigram_loss")},
            "parameters": first.info["model"]["parameters"],
            "tokens_per_second": self.tokens_per_second,
            "runs": self.variant.ids,
            "lr": first.recipe.optimizer.lr,
        }
        verdict = self.written_verdict
        if difference is not None and difference.mean is not None:
            row |= {"difference": difference.mean, "interval": difference.interval, "pairs": difference.pairs}
            row["times_fewer_tokens"] = self.times_fewer_tokens
            if seeds := seeds_to_decide(difference):
                verdict += f"; needs about {seeds} seeds"
        return {**row, "verdict": verdict, "p": difference and difference.holm_p, "matched": self._matched_facts()}

    def _matched_facts(self) -> dict[str, Any]:
        measured, verdict = self.at_matched_scale, self.matched_verdict
        facts: dict[str, Any] = {"input_scale": self.scale.input, "output_scale": self.scale.output}
        if self.is_baseline or self.is_baseline_in_disguise:
            facts |= {"difference": 0.0, "interval": (0.0, 0.0)}
        else:
            facts |= {"difference": measured and measured.mean, "interval": measured and measured.interval}
        return {
            **facts,
            "verdict": verdict if verdict in VERDICTS else "not shown",
            "p": measured and measured.holm_p,
            "runs": self.matched.ids if self.matched else (),
        }


def seeds_to_decide(difference: Difference | None) -> int | None:
    """How many seeds would probably give a verdict on a difference that is not shown; None if there is no estimate.

    That is the fewest that tell it either from zero or, if it is within the margin, from the margin.
    """
    if difference is None or difference.loss_verdict != "not shown" or difference.mean is None or not difference.sd:
        return None
    size = abs(difference.mean)
    distance = max(size, (difference.margin or 0.0) - size)
    seeds = seeds_needed(distance, difference.sd, difference.pairs, tests=difference.tests)[0]
    return seeds and max(seeds, difference.pairs + 1)


def _verdict(difference: Difference | None) -> str:
    return NO_PAIR if difference is None or difference.mean is None else difference.loss_verdict
