"""The keys of a study file. The text under each is its entry in docs/reference/study-keys.md.

problems.py has the rules that hold between the keys.
"""

from typing import Annotated, Any

from pydantic import Field

from actbench.analysis.baselines import Baseline, Baselines
from actbench.analysis.claims import Claim
from actbench.analysis.comparisons import PlannedComparison
from actbench.analysis.verdicts import MARGIN
from actbench.config.approximation import ApproximationSection
from actbench.config.section import PathText, PositiveFloat, Section, Several
from actbench.study.follow_ups import FinetuneFollowUp, FollowUp

RATE = "optimizer.lr"  # the only key whose grid can be extended, interpolated or extrapolated


def keys_of(axis: str) -> list[str]:
    """The recipe keys in an axis's name, as in "model.d_model, model.d_ff"."""
    return [key.strip() for key in axis.split(",")]


class Experiment(Section):
    """A base recipe, run with every combination of the axes' values."""

    recipe: PathText
    """a recipe's name, a path relative to the study file (or else to one that it extends), or a
    published model as `hf:MODEL`"""
    axes: dict[str, Annotated[list[Any], Field(min_length=1)]]
    """keys of the recipe, or whole sections, each with a list of values. Every combination is a run. The first key
    varies slowest: with `seed` first, whole pairs finish early. Keys that [vary together](studies.md#model-sizes) are
    separated by commas, as in `model.d_model, model.d_ff: [[64, 256], [128, 512]]`"""
    grid: dict[str, Annotated[list[Any], Field(min_length=1)]] = Field(default_factory=dict)
    """keys that are tuned separately for each activation, as in `{optimizer.lr: [2e-3, 4e-3, 8e-3]}`. All
    are tried on one extra seed; the lowest validation loss wins. Not for keys that change what the loss measures: text,
    tokenizer, validation, length and masking"""
    extend_grid: bool = False
    """while an activation's best `optimizer.lr` is the lowest or highest of its grid, one more is tried beyond it"""
    interpolate_grid: bool = False
    """trains [between the rates of the grid](statistics.md#tuned-rates), at the vertex of the parabola through the best
    `optimizer.lr` and its two neighbours"""
    extrapolate_grid: bool = False
    """the largest model is not tuned. Each activation's `optimizer.lr` is [extrapolated](studies.md#model-sizes) from
    its best values in the smaller models"""
    follow_ups: Several[FollowUp] = ()
    """[what is done with each run](#follow-ups)"""

    @property
    def values_by_key(self) -> list[tuple[str, list[Any]]]:
        """Each recipe key of the axes with its values. An axis of several keys gives an entry for each."""
        columns = []
        for axis, values in self.axes.items():
            keys = keys_of(axis)
            if len(keys) == 1:
                columns.append((axis, values))
            else:
                columns += [(key, [row[i] for row in values]) for i, key in enumerate(keys)]
        return columns


class Study(Section):
    """A study file."""

    name: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9._-]{0,60}$")]
    """the report's folder among the runs"""
    title: str
    """the report's heading"""
    about: str = ""
    """its introduction"""
    note: str = ""
    """what a reader must know before the findings; shown above them"""
    claim: Claim | None = None
    """the hypothesis, stated before the runs; needs six seeds per side"""
    claims: Several[Claim] = ()
    """several hypotheses, in place of `claim`; each is tested on its own and gets its verdict"""
    baseline: str = "gelu"
    """the activation that the others are compared with, or a label as the report shows it"""
    baselines: dict[str, str] = Field(default_factory=dict)
    """another baseline for some models, by their recipe's name, as in `{gpt-nano: swiglu}`"""
    controls: dict[str, str] = Field(default_factory=dict)
    """for some models, the same with less training, by their recipes' names, as in `{gpt-nano: gpt-quarter}`. A measure
    that [cannot tell the two apart](statistics.md#controls) gives no verdict"""
    first_looks: dict[str, str] = Field(default_factory=dict)
    """for some models, the same with fewer steps and on the same seeds, by their recipes' names, as in
    `{gpt-nano: gpt-short}`. The study then says [how much of an early lead is left](studies.md#a-first-look)"""
    comparisons: Several[PlannedComparison] = ()
    """extra pairs, each as `{activation: poly_norm, against: swiglu}`"""
    margin: PositiveFloat = MARGIN
    """nats: the smallest difference of losses [that matters](statistics.md#better-worse-equivalent-or-inconclusive)"""
    exchange_rate: bool = False
    """also trains the baseline on two thirds of its budget, to say [what a difference is worth](#what-a-gain-is-worth)
    in tokens"""
    beside_evidence: bool = False
    """shows the differences of RAF, PolyNorm and PolyReLU beside [our own results](results.md) for the same models"""
    approximation: ApproximationSection | None = None
    """[fits of smooth functions](runs.md#looking-into-models) by small networks"""
    experiments: Annotated[list[Experiment], Field(min_length=1)]
    """the runs to make"""
    record: str = "stated.json"
    """the file beside the report that dates the claims; a second study of the same `name` needs a `stated-NAME.json`"""

    def baseline_of(self, model: str | None) -> str:
        """The baseline of the recipe with this name."""
        return self.baselines.get(model or "", self.baseline)

    @property
    def all_baselines(self) -> Baseline:
        """The baselines under both keys."""
        return Baselines(self.baseline, self.baselines) if self.baselines else self.baseline

    @property
    def all_claims(self) -> tuple[Claim, ...]:
        """The claims under either key."""
        return self.claims if self.claim is None else (self.claim, *self.claims)

    @property
    def chosen(self) -> tuple[str, ...]:
        """The recipe keys and fine-tuning settings whose values a grid chooses, each once."""
        keys: list[str] = []
        for experiment in self.experiments:
            keys.extend(experiment.grid)
        for experiment in self.experiments:
            for follow_up in experiment.follow_ups:
                if isinstance(follow_up, FinetuneFollowUp):
                    keys.extend(follow_up.grid.axes)
        return tuple(dict.fromkeys(keys))
