"""Compares the time and memory of two implementations measured in alternation. Imports no torch."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median, quantiles
from typing import Any


@dataclass(frozen=True)
class Measured:
    """One side's seconds per round, and its peak memory."""

    seconds: Sequence[float]
    memory_bytes: int


@dataclass(frozen=True)
class Comparison:
    """A baseline and a candidate measured in alternation. Ratios are candidate / baseline."""

    baseline: Measured
    candidate: Measured

    @property
    def time_ratios(self) -> list[float]:
        """One ratio per round."""
        pairs = zip(self.baseline.seconds, self.candidate.seconds, strict=True)
        return [candidate / baseline for baseline, candidate in pairs]

    @property
    def time_ratio(self) -> float:
        """The median over rounds."""
        return median(self.time_ratios)

    @property
    def memory_ratio(self) -> float:
        """The ratio of the peaks."""
        return self.candidate.memory_bytes / max(1, self.baseline.memory_bytes)

    def to_json(self) -> dict[str, Any]:
        """JSON data, unrounded. Milliseconds are medians over the rounds."""
        return {
            "milliseconds": 1000 * median(self.candidate.seconds),
            "baseline_milliseconds": 1000 * median(self.baseline.seconds),
            "time_ratio": self.time_ratio,
            "time_quartiles": quartiles(self.time_ratios),
            "memory_bytes": self.candidate.memory_bytes,
            "baseline_memory_bytes": self.baseline.memory_bytes,
            "memory_ratio": self.memory_ratio,
        }


def quartiles(values: Sequence[float]) -> list[float]:
    """The first and the third quartile of two values or more."""
    return quantiles(values, n=4, method="inclusive")[::2]


def with_quartiles(value: float, ends: Sequence[float], digits: str = ".2f") -> str:
    """A value with its quartiles, as in "1.08 [1.05, 1.11]"."""
    return f"{value:{digits}} [{ends[0]:{digits}}, {ends[1]:{digits}}]"
