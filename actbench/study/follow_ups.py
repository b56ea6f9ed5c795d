"""A study's downstream jobs for each pre-trained model: fine-tuning, perplexity, zero-shot evaluation and analysis.

A study file lists them under `follow_ups`, and the classes here are named after that key. A pair is the runs of two
activations that share a pre-training seed.
"""

from collections.abc import Sequence
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple

from pydantic import Discriminator, Field, Tag, model_validator

from actbench.activations.spelling import canonical_name
from actbench.analysis.quantities import text_name
from actbench.analysis.suites import TEXTS
from actbench.config import FinetuneSettings, Recipe, SquadSettings
from actbench.config.corpus import FilesCorpus
from actbench.config.finetuning import FinetuneGrid, SquadGrid
from actbench.config.model import NO_FEED_FORWARD
from actbench.config.placement import has_custom_block
from actbench.config.section import PathText, Positive, Section, Seed, Several
from actbench.config.table import TableSection
from actbench.data.corpus.documents import open_source
from actbench.data.tasks import glue, probes, squad
from actbench.data.tasks.base import TaskData
from actbench.data.tasks.overlap import without_overlap
from actbench.data.tasks.table import BUILT_IN, describe_table, load_table, read_labelled, table_name
from actbench.errors import BadInput, Problem
from actbench.evaluation.evaluate import Evaluation
from actbench.evaluation.inspection.measurements import SEQUENCES, Analysis, plan_analysis
from actbench.evaluation.load import recipe_of
from actbench.evaluation.perplexity import plan_perplexity
from actbench.evaluation.transfer import QA_TASKS, TABLE, TestName, plan_transfer, read_test
from actbench.evaluation.zero_shot.accuracy import find_tasks, plan_zero_shot
from actbench.legacy.compat import turns_clipping_off
from actbench.legacy.draws import without_draws
from actbench.messages import log, muted
from actbench.store import Run
from actbench.store.schema import Kind
from actbench.training.finetuning.plan import (
    NOT_CLIPPED,
    FinetunePlan,
    check_request,
    has_coefficients_for,
    plan_finetuning,
    trains_coefficients,
)

KNOWN_TASKS = {"probes": list(probes.TASKS), "glue": list(glue.TASKS)} | {name: [name] for name in squad.TASKS}
HUB = "hub"
SEEDS_PER_PAIR = 1000  # with a train_size, this many fine-tuning seeds are reserved per pre-training seed


class TransferTest(Section):
    """Data to test a fine-tuned run on, without further training."""

    task: TestName
    data: PathText  # a file, relative to the working folder

    def applies_to(self, task: str) -> bool:
        """Whether this test applies to runs fine-tuned on `task`."""
        if self.task == TABLE:
            return task not in BUILT_IN
        return task in squad.TASKS if self.task in QA_TASKS else task == "mnli"


class BaseFollowUp(Section):
    """The interface that every kind of downstream job implements."""

    @property
    def task_names(self) -> list[str]:
        """The names of the job's tasks or evaluation corpora, without duplicates."""
        return []

    @property
    def suite(self) -> str | None:
        """The name by which a claim refers to the mean over the job's tasks, such as "glue"."""
        return None

    @property
    def train_size(self) -> int | Literal["all"] | None:
        """The number of training examples; None if the job does not fine-tune."""
        return None

    @property
    def keeps_weights(self) -> bool:
        """Whether the job's runs save their weights, which transfer tests need."""
        return False


class FinetuneFollowUp(BaseFollowUp):
    """Fine-tunes each model on every task, once for each seed."""

    finetune: str
    """what to fine-tune on: `table` ([with more keys](tasks.md#your-own-dataset)), `squad`, `squad_v2`, `glue` or
    `probes` (built-in synthetic tasks). The last two take a list of `tasks`"""
    seeds: Annotated[Several[Seed], Field(min_length=1)]
    """fine-tuning seeds; each determines the subset of training examples, their order and the head's initial weights.
    With a `train_size`, 1000 × the pre-training seed is added, so that each pair gets
    [its own subsets](statistics.md#random-subsets-of-the-training-examples)"""
    data: PathText | None = None
    """the folder of the task data, relative to the working folder; null or `hub` downloads the data. Not for
    `probes`"""
    settings: FinetuneSettings = FinetuneSettings()
    """[the fine-tuning hyperparameters](tasks.md#hyperparameters-and-data-splits)"""
    grid: FinetuneGrid = FinetuneGrid()
    """a grid search: settings with lists of values. The best combination is chosen on the selection set, which is held
    out from the training set"""
    transfer: Several[TransferTest] = ()
    """datasets to test each fine-tuned model on without further training, as in `{task: snli, data: FILE}`"""

    _without_draws = model_validator(mode="before")(without_draws)

    @model_validator(mode="after")
    def _check(self) -> FinetuneFollowUp:
        if self.settings.train_size and len({seed % SEEDS_PER_PAIR for seed in self.seeds}) < len(set(self.seeds)):
            raise ValueError(
                f"two seeds differ by a multiple of {SEEDS_PER_PAIR}, so pairs could share their examples: "
                "use seeds such as 0, 1, 2"
            )
        for test in self.transfer:
            if not any(map(test.applies_to, self.task_names)):
                needed = "finetune: squad or squad_v2" if test.task in QA_TASKS else "mnli among its tasks"
                if test.task == TABLE:
                    needed = "finetune: table"
                raise ValueError(f"transfer to {test.task} needs {needed}")
        if self.transfer and self.grid.axes:
            raise ValueError("transfer cannot be combined with a grid: put the chosen values under settings")
        if self.grid.axes and self.settings.protocol == "official":
            raise ValueError("a grid search would select on the test data: remove the grid, or use protocol raft")
        if self.finetune == "probes" and self.data is not None:
            raise ValueError("probes are built in: data is for glue")
        return self

    def seeds_for(self, pretraining_seed: int) -> list[int]:
        """Returns the fine-tuning seeds for models with this pre-training seed.

        They are the same for every activation and for the controls, so that the runs are paired. Each pair draws its
        own subsets of the training examples, or the confidence interval would leave out the variance between subsets.
        """
        offset = SEEDS_PER_PAIR * pretraining_seed if self.settings.train_size else 0
        return [offset + seed for seed in dict.fromkeys(self.seeds)]

    @property
    def task_names(self) -> list[str]:
        return [self.finetune]

    @property
    def train_size(self) -> int | Literal["all"]:
        return self.settings.train_size or "all"

    @property
    def keeps_weights(self) -> bool:
        return self.settings.keep_weights or bool(self.transfer)


class ClassificationFollowUp(FinetuneFollowUp):
    """Fine-tunes on classification or regression: built-in synthetic tasks (`probes`) or GLUE's TSV files (`glue`)."""

    finetune: Literal["probes", "glue"]
    # None selects all tasks, and "raft" all of GLUE's tasks except WNLI.
    tasks: Annotated[Several[str], Field(min_length=1)] | None = None

    @property
    def task_names(self) -> list[str]:
        known = KNOWN_TASKS[self.finetune]
        names = [canonical_name(name, [*known, *glue.GROUPS]) for name in self.tasks or known]
        return glue.expand(names)  # replaces "all" and "raft" with their tasks

    @property
    def suite(self) -> str:
        return self.finetune


class TableFollowUp(TableSection, FinetuneFollowUp):
    """Fine-tunes on the user's own table of texts and labels."""

    finetune: Literal["table"]

    @property
    def task_names(self) -> list[str]:
        return [table_name(self)]


class SquadFollowUp(FinetuneFollowUp):
    """Fine-tunes on question answering: SQuAD 1.1 (`squad`) or SQuAD 2.0 (`squad_v2`), read from their JSON files."""

    finetune: Literal["squad", "squad_v2"]
    settings: SquadSettings = SquadSettings()
    grid: SquadGrid = SquadGrid()


AnyFinetuning = ClassificationFollowUp | TableFollowUp | SquadFollowUp


class TextFollowUp(BaseFollowUp):
    """A job with one run per model, on a given corpus or on the model's own held-out documents."""

    # Text files or globs, relative to the working folder.
    corpus: str | Annotated[Several[str], Field(min_length=1)] | None = None

    @property
    def files(self) -> list[str] | None:
        """The files and globs of the corpus; None if the job uses the held-out documents."""
        if self.corpus is None:
            return None
        return [self.corpus] if isinstance(self.corpus, str) else list(self.corpus)


class PerplexityFollowUp(TextFollowUp):
    """Measures each model's perplexity on the corpus."""

    eval: Literal["perplexity"]

    @property
    def task_names(self) -> list[str]:
        return [text_name(", ".join(self.files))] if self.files else []

    @property
    def suite(self) -> str:
        return TEXTS


class AnalyzeFollowUp(TextFollowUp):
    """Analyses each model: the rank of its weights, or its hidden states or activation statistics on a corpus."""

    analyze: Analysis
    sequences: Positive = SEQUENCES  # how many to read from the corpus; the rank analysis reads none

    @model_validator(mode="after")
    def _rank_needs_no_text(self) -> AnalyzeFollowUp:
        if self.analyze == "rank" and self.model_fields_set & {"corpus", "sequences"}:
            raise ValueError("the rank depends only on the weights: no text is read, so leave out corpus and sequences")
        return self


class ZeroShotFollowUp(BaseFollowUp):
    """Evaluates each GPT zero-shot, with one run per task."""

    eval: Literal["zero-shot"]
    """[evaluates GPTs without fine-tuning](tasks.md#zero-shot)"""
    tasks: Annotated[Several[str], Field(min_length=1)]
    """the names of the tasks"""
    data: PathText | None = None
    """the folder that holds the tasks' folders, relative to the working folder"""
    limit: Positive | None = None
    """maximum items per task; null: all"""
    optional: bool = False
    """if neither `data` nor lm-evaluation-harness is available, the study warns and skips these tasks"""

    @property
    def task_names(self) -> list[str]:
        return list(dict.fromkeys(self.tasks))

    @property
    def suite(self) -> str:
        return self.eval

    @property
    def is_skipped(self) -> bool:
        return self.optional and self.data is None and find_spec("lm_eval") is None


def _kind(data: Any) -> str | None:
    """Infers the kind of job from the keys of its section, for pydantic's discriminated union."""
    section = dict(data) if isinstance(data, dict | Section) else {}
    if section.get("finetune") == TABLE:
        return "own-table"
    if "finetune" in section:
        return "questions" if str(section["finetune"]).startswith("squad") else "labels"
    if "eval" in section:
        return "zero-shot" if str(section["eval"]).startswith("zero") else "evaluation"
    return "analysis" if "analyze" in section else None


FollowUp = Annotated[
    Annotated[ClassificationFollowUp, Tag("labels")]
    | Annotated[TableFollowUp, Tag("own-table")]
    | Annotated[SquadFollowUp, Tag("questions")]
    | Annotated[PerplexityFollowUp, Tag("evaluation")]
    | Annotated[ZeroShotFollowUp, Tag("zero-shot")]
    | Annotated[AnalyzeFollowUp, Tag("analysis")],
    Discriminator(
        _kind,
        custom_error_type="follow_up",
        custom_error_message="needs a key that says what to do: 'finetune' (probes, glue, table, squad or squad_v2), "
        "'eval' (perplexity or zero-shot) or 'analyze' (rank, similarity, activity or units)",
    ),
]


def plan_follow_up(parent: Run, follow_up: FollowUp, runs: Path) -> Sequence[FinetunePlan | Evaluation]:
    """Plans a downstream job's runs for a finished parent run. Raises BadInput if the job's data cannot be read.

    The transfer tests of a fine-tuning run are planned only once that run is finished.
    """
    if isinstance(follow_up, PerplexityFollowUp):
        return [plan_perplexity(parent, follow_up.files, runs)]
    if isinstance(follow_up, AnalyzeFollowUp):
        return [plan_analysis(parent, follow_up.analyze, follow_up.files, runs, follow_up.sequences)]
    if isinstance(follow_up, ZeroShotFollowUp):
        return plan_zero_shot(parent, zero_shot_tasks(follow_up), runs)
    plans = plan_finetuning_runs(parent, follow_up, runs)
    tests = []
    for plan in plans:
        for test in follow_up.transfer:
            if test.applies_to(plan.data.task.name) and plan.run.is_finished:
                tests.append(plan_transfer(plan.run, test.task, Path(test.data), runs))
    return [*plans, *tests]


def plan_finetuning_runs(parent: Run, follow_up: FinetuneFollowUp, runs: Path) -> list[FinetunePlan]:
    """Plans a job's fine-tuning runs, without its transfer tests. Raises the same BadInput as `plan_finetuning`."""
    tasks, seeds = load_tasks(follow_up, recipe_of(parent)), follow_up.seeds_for(parent.seed)
    settings = follow_up.settings.model_copy(update={"keep_weights": follow_up.keeps_weights})
    return plan_finetuning(parent, tasks, seeds, settings, runs, follow_up.grid)


class ExpectedRun(NamedTuple):
    """What is known about a downstream run before its parent run is finished."""

    kind: Kind
    task: str | None = None
    settings: FinetuneSettings | None = None


def expected_runs(follow_up: FollowUp, recipe: Recipe) -> list[ExpectedRun]:
    """Returns every run that a downstream job creates for a model pre-trained by `recipe`.

    The list is empty if the job is skipped, or if its `tune` mode needs activation coefficients and the model has none.
    """
    if isinstance(follow_up, PerplexityFollowUp):
        return [ExpectedRun("evaluate")]
    if isinstance(follow_up, AnalyzeFollowUp):
        return [ExpectedRun("analyze")]
    if isinstance(follow_up, ZeroShotFollowUp):
        return [] if follow_up.is_skipped else [ExpectedRun("evaluate", name) for name in follow_up.task_names]
    model, names = recipe.model, follow_up.task_names
    spans = follow_up.finetune in squad.TASKS
    if not has_coefficients_for(follow_up.settings.tune, model, spans=spans):
        return []
    are_trainable = trains_coefficients(follow_up.settings.tune, model, spans=spans)
    points = follow_up.grid.points(follow_up.settings, coefficients_learn=are_trainable)
    tuned = [ExpectedRun("finetune", name, settings) for name in names for settings in points]
    tests = []
    for name in names:
        for test in follow_up.transfer:
            if test.applies_to(name):
                tests.append(ExpectedRun("evaluate", f"{name} to {test.task}"))
    return [*tuned, *tests] * len(set(follow_up.seeds))


def reads_hub(follow_up: FollowUp) -> bool:
    """Whether the job's data comes from the Hugging Face hub."""
    if isinstance(follow_up, FinetuneFollowUp):
        return follow_up.finetune not in ("probes", "table") and follow_up.data in (None, HUB)
    return isinstance(follow_up, ZeroShotFollowUp) and follow_up.data in (None, HUB)


def check_data(follow_up: FollowUp, recipe: Recipe) -> None:
    """Raises BadInput if the job cannot run on a model pre-trained by `recipe`, or if the job's data is missing."""
    analysis = follow_up.analyze if isinstance(follow_up, AnalyzeFollowUp) else None
    if analysis in ("rank", "activity", "units") and not recipe.model.has_feed_forward:
        raise BadInput(Problem(NO_FEED_FORWARD, hint="remove it from follow_ups"))
    if analysis in ("activity", "units") and has_custom_block(recipe.model):
        raise BadInput(Problem("a custom block has no activation to measure", hint="remove it from follow_ups"))
    if analysis == "rank":
        return  # the rank depends only on the weights
    if recipe.corpus.source == "recall":
        raise BadInput(Problem("an associative-recall model cannot read a text", hint="remove it from follow_ups"))
    if isinstance(follow_up, FinetuneFollowUp):
        tasks = load_tasks(follow_up, recipe)
        check_request(tasks, follow_up.settings, recipe.model)
        for test in follow_up.transfer:
            if test.task == TABLE:
                read_labelled(Path(test.data), tasks[0].task, tasks[0].facts)
            else:
                read_test(test.task, Path(test.data))
    elif isinstance(follow_up, ZeroShotFollowUp):
        zero_shot_tasks(follow_up)
    elif follow_up.files:
        with muted():
            open_source(FilesCorpus(source="files", files=follow_up.files))
    elif recipe.corpus.source == "checkpoint":
        message = f"the corpus that {recipe.name} was trained on is not known here"
        raise BadInput(Problem(message, hint="give it a corpus"))


def announce(follow_up: FollowUp, runs: Path, recipes: Sequence[Recipe]) -> None:
    """Logs the choices made for the user: how a table was parsed, and whether gradient clipping is off.

    If a model's existing runs were fine-tuned without gradient clipping, its new runs are too.
    """
    if isinstance(follow_up, TableFollowUp):
        describe_table(_table(follow_up))
    if not isinstance(follow_up, FinetuneFollowUp) or "clip_norm" in follow_up.grid.axes:
        return
    if any(turns_clipping_off(runs, recipe, follow_up.settings) for recipe in recipes):
        log.warning(NOT_CLIPPED)


def load_tasks(follow_up: FinetuneFollowUp, recipe: Recipe) -> list[TaskData]:
    """Loads the tasks' data for a model pre-trained by `recipe`. Raises BadInput if the data is missing."""
    if isinstance(follow_up, TableFollowUp):
        return [_table(follow_up)]
    if follow_up.finetune == "glue" and follow_up.data not in (None, HUB):
        glue.check_one_folder_each(follow_up.task_names, Path(str(follow_up.data)))
    built_in = probes.probes_for(recipe) if follow_up.finetune == "probes" else {}
    return [built_in.get(name) or _load(name, follow_up.data or HUB) for name in follow_up.task_names]


@cache
def _load(name: str, data: str) -> TaskData:
    load = squad.load_squad if name in squad.TASKS else glue.load_glue
    return without_overlap(load(name, None if data == HUB else Path(data)))


@cache
def _table(table: TableSection) -> TaskData:
    return without_overlap(load_table(table))


@cache
def zero_shot_tasks(follow_up: ZeroShotFollowUp) -> list[Any]:
    return find_tasks(follow_up.task_names, Path(follow_up.data) if follow_up.data else None, follow_up.limit)
