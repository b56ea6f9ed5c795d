"""The modes of `try`. Every difference between them is a field of `Mode`."""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from actbench.report.tables.table import Table
from actbench.trial import settings
from actbench.trial.results import conclusions, table
from actbench.trial.results.advice import Conclusion
from actbench.trial.results.conclusions import ActivationResults
from actbench.trial.results.result import Result
from actbench.trial.settings import LONG_RECIPES, SHORT_RECIPES, Setting


class Mode(NamedTuple):
    """What a trial trains, and how it reports the results."""

    option: str  # the flag that selects this mode; empty if there is none
    default_recipes: Mapping[str, Path]  # the default recipe per optimiser, if neither a recipe nor a length is given
    settings: Callable[[Setting, int], list[Setting]]  # takes the first setting and the number of model sizes
    tables: Callable[[Sequence[Result], str, float, Sequence[str]], list[Table]]
    conclusion: Callable[[ActivationResults], Conclusion]
    figure: str  # the figure's file name
    varies_size: bool = False  # the settings are sizes of one model, which are the figure's x axis
    has_first_look: bool = False  # starts with short runs, then trains only the long runs that a verdict needs
    has_trend: bool = False  # reports how the difference changes over the settings
    tunes_lr: bool = False


USUAL = Mode(
    option="",
    default_recipes=SHORT_RECIPES,
    settings=lambda first, _: settings.two_lengths(first),
    tables=table.lengths_tables,
    conclusion=conclusions.of_both_lengths,
    figure="lengths.svg",
    has_first_look=True,
)
QUICK = USUAL._replace(option="--quick", settings=lambda first, _: settings.two_lengths(first)[:1])
ONE_LENGTH = Mode(  # with --recipe, --sizes or a length
    option="",
    default_recipes=SHORT_RECIPES,
    settings=settings.doubling_widths,
    tables=table.tables,
    conclusion=conclusions.of_widest_model,
    figure="sizes.svg",
    varies_size=True,
)
THOROUGH = Mode(
    option="--thorough",
    default_recipes=LONG_RECIPES,
    settings=lambda first, _: settings.with_robustness_checks(first),
    tables=table.thorough_tables,
    conclusion=conclusions.of_controls,
    figure="thorough.svg",
    has_trend=True,
    tunes_lr=True,
)
LADDER = Mode(
    option="--ladder",
    default_recipes=LONG_RECIPES,
    settings=settings.ladder_from,
    tables=table.tables,
    conclusion=conclusions.of_ladder,
    figure="ladder.svg",
    varies_size=True,
    has_trend=True,
)
