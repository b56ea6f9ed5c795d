"""The ways in which `try` can compare activations. All that differs between them is in the table at the end."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from actbench.report.tables.table import Table
from actbench.trial import settings
from actbench.trial.results import conclusions, table
from actbench.trial.results.advice import Conclusion
from actbench.trial.results.conclusions import Findings
from actbench.trial.results.result import Result
from actbench.trial.settings import DECODERS, LONG_DECODERS, Setting


class Mode(NamedTuple):
    """What a trial trains, and how it tells the result."""

    option: str  # that asks for it; empty if there is none
    decoders: Mapping[str, Path]  # by optimiser, for a command that gives neither a recipe nor a length
    settings: Callable[[Setting, int], list[Setting]]  # from the first one, and the number of sizes or rungs
    tables: Callable[[Sequence[Result], str, float, Sequence[str]], list[Table]]
    conclusion: Callable[[Findings], Conclusion]
    figure: str  # its file
    varies_size: bool = False  # its settings are sizes of one model, and its figure has those on the x axis
    has_first_look: bool = False  # its first setting gives no verdict, and it trains only the runs that one needs
    has_trend: bool = False  # it ends with what becomes of a difference over its settings
    tunes_rates: bool = False


USUAL = Mode(
    option="",
    decoders=DECODERS,
    settings=lambda first, _: settings.two_lengths(first),
    tables=table.lengths_tables,
    conclusion=conclusions.of_both_lengths,
    figure="lengths.svg",
    has_first_look=True,
)
QUICK = USUAL._replace(option="--quick", settings=lambda first, _: settings.two_lengths(first)[:1])
ONE_LENGTH = Mode(  # with --recipe, --sizes or a length
    option="",
    decoders=DECODERS,
    settings=settings.doubling_widths,
    tables=table.tables,
    conclusion=conclusions.of_widest_model,
    figure="sizes.svg",
    varies_size=True,
)
THOROUGH = Mode(
    option="--thorough",
    decoders=LONG_DECODERS,
    settings=lambda first, _: settings.with_controls(first),
    tables=table.thorough_tables,
    conclusion=conclusions.of_controls,
    figure="thorough.svg",
    has_trend=True,
    tunes_rates=True,
)
LADDER = Mode(
    option="--ladder",
    decoders=LONG_DECODERS,
    settings=settings.ladder_from,
    tables=table.tables,
    conclusion=conclusions.of_ladder,
    figure="ladder.svg",
    varies_size=True,
    has_trend=True,
)
