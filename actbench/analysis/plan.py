"""What a study sets out to compare: its claims, its extra pairs and its controls, and when each was stated."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import pairwise
from typing import Annotated, Literal

from pydantic import AwareDatetime, BeforeValidator, Field

from actbench.analysis.quantities import BETTER, Quantity, main_quantity
from actbench.analysis.verdicts import MARGIN
from actbench.config.section import NonNegativeFloat, Positive, Section, Several


class PlannedComparison(Section):
    """An additional pair of activations that a study compares, each given by its label or name."""

    activation: str
    against: str


def _as_text(figure: object) -> object:
    """Formats a number with an explicit sign, like actbench's own differences. YAML parses -0.019 as a number."""
    return f"{figure:+}".replace("-", "\N{MINUS SIGN}") if type(figure) in (int, float) else figure


def _checked_train_size(size: object) -> object:
    """Validates `train_size` with one error message. Pydantic would give one for each member of the union."""
    if size in (None, "all") or (type(size) is int and size > 0):
        return size
    raise ValueError(f"'{size}' is not a number of examples (a number, or all)")


class Claim(Section):
    """A claim that `activation` beats a baseline in pre-training, on one `task`, or on a mean over tasks."""

    text: Annotated[str, Field(min_length=1)]
    """the claim in your words"""
    activation: str
    """the activation's name. If several variants have that name, give the label that the report shows"""
    against: str | None = None
    """the activation to compare with; the pair must be one of the study's `comparisons`. null: the study's baseline"""
    model: str | None = None
    """the name of the recipe that the claim is about; null: every model of the study"""
    measure: Quantity | None = None
    """[the metric to compare](studies.md#metrics); null: the score on `task`, or the loss if there is no task"""
    task: str | None = None
    """one task or evaluation corpus. `glue`, `zero-shot`, `probes` (the synthetic tasks) or `texts` (the evaluation
    corpora) selects [the mean](statistics.md#means-over-tasks) over that group. Without a task, the loss is the
    validation loss after pre-training"""
    train_size: Annotated[Positive | Literal["all"] | None, BeforeValidator(_checked_train_size)] = None
    """restricts the claim to fine-tuning with this many training examples; null: the claim must hold at every
    training-set size in the study"""
    direction: Literal["lower", "higher"] | None = None
    """whether the activation's result is claimed to be lower or higher than the baseline's; null: the better direction.
    The metrics of an analysis, such as a rank, have no better direction"""
    margin: NonNegativeFloat = 0.0
    """the minimum difference that is claimed, in the metric's unit"""
    about: Literal["result", "shapes"] = "result"
    """`result`: the claim is about the `measure`. `shapes`: it says that the functions learned in pre-training
    [differ by layer](statistics.md#do-the-learned-functions-differ-by-layer), and takes no `against`, `task`,
    `direction` or `margin`"""
    paper: Annotated[str, BeforeValidator(_as_text)] = ""
    """the published difference, as a number or in words; it is shown beside yours."""

    @property
    def quantity(self) -> Quantity:
        """The measure, with its default resolved."""
        return self.measure or main_quantity(self.task)

    @property
    def is_on_pretraining(self) -> bool:
        """Whether the claim can be judged from pre-training alone, without a downstream job."""
        return self.quantity == "loss" and self.task is None

    @property
    def expected_direction(self) -> Literal["lower", "higher"]:
        """The direction, with its default resolved."""
        return self.direction or BETTER.get(self.quantity, "higher")

    def spelled_out(self) -> Claim:
        """Returns the claim with explicit defaults and without `paper`, so that equivalent claims compare equal."""
        return self.model_copy(update={"measure": self.quantity, "direction": self.expected_direction, "paper": ""})


class PlannedMean(Section):
    """A planned mean over the tasks of one kind, such as "glue", for one recipe and one training-set size."""

    model: str
    kind: str
    train_size: int | Literal["all"] | None
    tasks: Several[str]

    def is_claimed_by(self, claim: Claim) -> bool:
        return (
            claim.task == self.kind
            and claim.model in (None, self.model)
            and claim.train_size in (None, self.train_size)
        )


class Statement(Section):
    """A snapshot of a study's claims, comparisons and baseline; `finished` counts the runs finished by then."""

    time: AwareDatetime
    finished: Annotated[int, Field(ge=0)]
    baseline: str
    baselines: dict[str, str] = Field(default_factory=dict)
    controls: dict[str, str] = Field(default_factory=dict)
    claim: Claim | None = None
    claims: Several[Claim] = ()
    comparisons: Several[PlannedComparison] = ()
    means: Several[PlannedMean] = ()  # the means over tasks that the claims are about

    @property
    def all_claims(self) -> frozenset[Claim]:
        """The claims under both `claim` and `claims`, with explicit defaults."""
        claims = self.claims if self.claim is None else (self.claim, *self.claims)
        return frozenset(claim.spelled_out() for claim in claims)

    def tasks_of(self, claim: Claim) -> set[tuple[str, ...]]:
        """The tasks of each mean that the claim is about; empty if none are recorded."""
        return {mean.tasks for mean in self.means if mean.is_claimed_by(claim)}

    def parts(self) -> dict[str, object]:
        """Returns the statement's parts, normalised so that equivalent spellings are equal. A missing part is None."""
        pairs = sorted((pair.activation, pair.against) for pair in self.comparisons)
        baselines = (self.baseline, self.baselines)
        return {
            "claims": self.all_claims or None,
            "comparisons": pairs or None,
            "baseline": baselines,
            "controls": self.controls or None,
        }


@dataclass(frozen=True)
class PlannedRuns:
    """The seeds that a study pre-trains with one activation in one model, which is given by its recipe name."""

    model: str
    activation: str
    is_matched: bool
    seeds: tuple[int, ...]


@dataclass(frozen=True)
class StudyPlan:
    """Everything besides its runs that a study's results depend on. It is stored in study.json.

    `statements` are dated snapshots of the study's claims and comparisons, oldest first. There are none if that history
    is unknown. An empty line in `about` starts a paragraph.
    """

    title: str = ""
    about: str = ""
    claims: tuple[Claim, ...] = ()
    comparisons: tuple[PlannedComparison, ...] = ()
    statements: tuple[Statement, ...] = ()
    not_begun: int = 0  # the number of runs that have not started
    margin: float = MARGIN  # the smallest difference of losses that matters, in nats
    note: str = ""  # shown above the findings
    means: tuple[PlannedMean, ...] = ()  # the means over tasks that the claims are about
    controls: Mapping[str, str] = field(default_factory=dict)  # model -> its control model
    first_looks: Mapping[str, str] = field(default_factory=dict)  # model -> the model of its short runs
    added: tuple[str, ...] = ()  # the labels of the activations of --add
    files: Mapping[str, str] = field(default_factory=dict)  # recorded name -> activation as the user gave it
    beside_evidence: bool = False
    planned_runs: tuple[PlannedRuns, ...] = ()


def late_changes(statements: Sequence[Statement]) -> Iterator[tuple[int, list[str]]]:
    """For each statement that followed a finished run, yields the number of such runs, and the parts that changed."""
    before: dict[str, object] = {}
    for statement in statements:
        parts = statement.parts()
        changed = [part for part, value in parts.items() if value != before.get(part)]
        if statement.finished and changed:
            yield statement.finished, changed
        before = parts


def preregistered_at(claim: Claim, statements: Sequence[Statement]) -> datetime | None:
    """Returns when the claim, its baseline or the controls were last changed.

    Returns None if a run had already finished by then, or if no statement was recorded. Changes to the study's other
    claims are ignored.
    """
    changes = list(statements[:1])
    changes += [after for before, after in pairwise(statements) if not _is_kept(claim, before, after)]
    return changes[-1].time if changes and not any(change.finished for change in changes) else None


def _is_kept(claim: Claim, before: Statement, after: Statement) -> bool:
    """Whether both statements have the claim, and test it in the same way. Older statements recorded no tasks."""
    has_same_tasks = before.tasks_of(claim) in (set(), after.tasks_of(claim))
    has_same_sides = all(before.parts()[part] == after.parts()[part] for part in ("baseline", "controls"))
    return claim.spelled_out() in before.all_claims & after.all_claims and has_same_tasks and has_same_sides
