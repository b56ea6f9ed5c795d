"""The keys of a study file. The docstring under each key is its entry in docs/reference/study-keys.md.

problems.py checks the rules that involve several keys.
"""

from typing import Annotated, Any

from pydantic import Field

from actbench.analysis.plan import Claim, PlannedComparison
from actbench.analysis.verdicts import MARGIN
from actbench.config.approximation import ApproximationSection
from actbench.config.section import PathText, PositiveFloat, Section, Several
from actbench.study.follow_ups import FinetuneFollowUp, FollowUp


def keys_of(axis: str) -> list[str]:
    """Splits the name of an axis, such as "model.d_model, model.d_ff", into its recipe keys."""
    return [key.strip() for key in axis.split(",")]


class Experiment(Section):
    """A base recipe, run with every combination of the axes' values."""

    recipe: PathText
    """a recipe's name, a path relative to the study file (or else to a file that it extends), or a published model as
    `hf:MODEL`"""
    axes: dict[str, Annotated[list[Any], Field(min_length=1)]]
    """the sweep: keys of the recipe, or whole sections, each with a list of values. Every combination is a run. The
    first key varies slowest, so with `seed` first, complete pairs finish early. Keys that [vary
    together](studies.md#model-sizes) are separated by commas, as in `model.d_model, model.d_ff: [[64, 256], [128,
    512]]`"""
    grid: dict[str, Annotated[list[Any], Field(min_length=1)]] = Field(default_factory=dict)
    """a grid search, done separately for each activation, as in `{optimizer.lr: [2e-3, 4e-3, 8e-3]}`. Every combination
    is trained on one extra seed, and the lowest validation loss wins. The coefficients' learning rate is
    [searched afterwards](studies.md#two-learning-rates). Not for keys that change what the loss measures: corpus,
    tokenizer, validation, sequence length and masking"""
    extend_grid: bool = True
    """while an activation's best `optimizer.lr` is at an end of its grid, adds one more learning rate beyond that
    end, up to six times. A best learning rate that is still at an end gives [no verdict](statistics.md#no-verdict)"""
    interpolate_grid: bool = False
    """trains [between the grid's learning rates](statistics.md#tuned-learning-rates), at the vertex of the parabola
    through the best learning rate and its two neighbours"""
    extrapolate_grid: bool = False
    """skips tuning for the largest model. Each activation's learning rates are [extrapolated](studies.md#model-sizes)
    from their best values in the smaller models"""
    follow_ups: Several[FollowUp] = ()
    """[downstream jobs](#downstream-jobs) for each pre-trained model: fine-tuning, evaluation and analysis"""

    @property
    def values_by_key(self) -> list[tuple[str, list[Any]]]:
        """A (recipe key, values) pair for each axis. An axis that varies several keys gives one pair per key."""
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
    """the name of the report's folder within the runs folder"""
    title: str
    """the report's heading"""
    about: str = ""
    """the report's description of the study"""
    note: str = ""
    """what a reader must know before reading the findings; the report shows it above them"""
    claim: Claim | None = None
    """the pre-registered hypothesis, stated before the runs; needs two seeds or more per activation"""
    claims: Several[Claim] = ()
    """several hypotheses, in place of `claim`; each is tested separately and gets its own verdict"""
    baseline: str = "gelu"
    """the activation that the others are compared with: its name, or its label in the report"""
    baselines: dict[str, str] = Field(default_factory=dict)
    """a different baseline for some models, by recipe name, as in `{gpt-nano: swiglu}`"""
    controls: dict[str, str] = Field(default_factory=dict)
    """maps a model to its control, the same model with less training, by recipe name, as in `{gpt-nano: gpt-quarter}`.
    A measure that [cannot distinguish the two](statistics.md#controls) gives no verdict"""
    first_looks: dict[str, str] = Field(default_factory=dict)
    """short runs, for an early result: maps a model to the same model with fewer steps on the same seeds, by recipe
    name, as in `{gpt-nano: gpt-short}`. Their differences are printed [as an early
    result](studies.md#short-runs-for-an-early-result)"""
    comparisons: Several[PlannedComparison] = ()
    """comparisons besides those with the baseline, each as `{activation: poly_norm, against: swiglu}`"""
    margin: PositiveFloat = MARGIN
    """the equivalence margin, in nats: the smallest difference in loss [that
    matters](statistics.md#better-worse-equivalent-or-inconclusive)"""
    exchange_rate: bool = False
    """expresses each difference in loss as [its equivalent in training tokens](#token-efficiency),
    and as an effective speed-up. For that, the baseline is also trained on two thirds of its budget"""
    beside_evidence: bool = False
    """shows the study's differences for RAF, PolyNorm and PolyReLU beside [our published results](results.md) for the
    same models"""
    approximation: ApproximationSection | None = None
    """function approximation: [fits small networks to smooth functions](runs.md#analysing-trained-models)"""
    experiments: Annotated[list[Experiment], Field(min_length=1)]
    """the sweeps to run, each over one base recipe"""
    record: str = "stated.json"
    """the file, in the report's folder, that records when the claims were stated; a second study with the same `name`
    needs its own `stated-NAME.json`"""

    def baseline_of(self, model: str | None) -> str:
        return self.baselines.get(model or "", self.baseline)

    @property
    def all_claims(self) -> tuple[Claim, ...]:
        """All claims, whether given as `claim` or as `claims`."""
        return self.claims if self.claim is None else (self.claim, *self.claims)

    @property
    def chosen(self) -> tuple[str, ...]:
        """The recipe keys and fine-tuning settings that are tuned by a grid search, without duplicates."""
        keys: list[str] = []
        for experiment in self.experiments:
            keys.extend(experiment.grid)
        for experiment in self.experiments:
            for follow_up in experiment.follow_ups:
                if isinstance(follow_up, FinetuneFollowUp):
                    keys.extend(follow_up.grid.axes)
        return tuple(dict.fromkeys(keys))
