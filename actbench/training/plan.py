"""Plans a pre-training run. Importing this does not import Lightning.

Names that end in "facts" hold metadata in the form of JSON data.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NotRequired, TypedDict, cast

from actbench.activations.custom.sources import contents
from actbench.config import Recipe
from actbench.config.placement import POOLER, as_recorded, user_files
from actbench.data.facts import SetFacts
from actbench.data.tokens.batches import Batch, Mixed, Sequences, TrainingStream, cut, fixed_batches, sequences_for
from actbench.data.tokens.packing import TokenData, ValidationSet
from actbench.errors import BadInput, Problem
from actbench.legacy import compat
from actbench.legacy.corpora import corpus_as_in, unfinished_before_0_9
from actbench.legacy.positions import with_stored_positions
from actbench.messages import log, muted
from actbench.nn.size import size, with_gelu
from actbench.store import Run, RunWriter, environment
from actbench.store.atomic import write_bytes, write_text
from actbench.store.installed_code import fingerprints
from actbench.store.schema import DataRecord, Description, HardwareRecord, ModelSize, Origin, RecipeRecord
from actbench.training.activation_checks import check_activations, check_copies, check_not_block
from actbench.training.identity import code_hashes, name_prefix
from actbench.training.lineage import first_sequence, sequences_read
from actbench.training.parent_split import prepare_with_parent
from actbench.training.runtime.hardware import Hardware, choose
from actbench.training.runtime.loggers import check_installed, enabled_loggers
from actbench.training.zero_start import check_zero_start

COMPILING_S = 90.0  # runs shorter than this in eager mode are not worth compiling, which takes about a minute
STEP_S = 0.01  # the rough overhead of a step
FLOPS = {"cpu": 2.5e10, "cuda": 1e14}  # rough FLOP/s in eager mode


class PartUse(TypedDict):
    """How much of one corpus in a mixture a run trains on."""

    weight: float
    sequences: int
    epochs: float


class PlanFacts(ModelSize):
    """What `--dry-run` shows. `steps` and `tokens` are None where the budget is a time."""

    steps: int | None
    tokens: int | None
    training_tokens_available: int
    held_out_tokens: int
    vocabulary: int
    hardware: HardwareRecord
    mixture: NotRequired[dict[str, PartUse] | None]
    validation_sets: NotRequired[dict[str, SetFacts]]


class RunFacts(TypedDict):
    """The sections of run.json that do not follow from the recipe or the machine."""

    origin: NotRequired[Origin]
    swapped: NotRequired[bool]
    data: DataRecord
    model: ModelSize
    hardware: HardwareRecord


@dataclass(frozen=True)
class Plan:
    """Everything needed to start a run: its recipe, tokens and folder, the size of its model, and its hardware."""

    recipe: Recipe
    tokens: TokenData
    folder: Path
    model: ModelSize
    hardware: Hardware
    stream: TrainingStream
    validation: Sequences
    sets: dict[str, Sequences] = field(default_factory=dict)  # extra validation sets, by name
    set_facts: dict[str, SetFacts] = field(default_factory=dict)
    code: dict[str, str] | None = None  # hashes of the user's activation code, as used to compute the name of `folder`

    def micro_batches(self, step: int) -> list[Batch]:
        count = self.recipe.batch.accumulate
        return [self.stream.batch(step * count + index) for index in range(count)]

    def validation_batches(self, name: str | None = None) -> Iterator[Batch]:
        """Returns the batches of the held-out split, or of the validation set called `name`."""
        sequences = self.validation if name is None else self.sets[name]
        batch_size = self.stream.batch_size // self.hardware.processes // self.hardware.pieces  # as in training
        return fixed_batches(sequences, batch_size, self.recipe.validation.sequences)

    def mixture(self, steps: int) -> dict[str, PartUse] | None:
        """Returns how much of each corpus in the mixture is used in the first `steps` steps.

        The keys are the indices of the corpora. Returns None if the run does not train on a mixture.
        """
        order = self.stream.order
        if not isinstance(order, Mixed):
            return None
        before = order.samples_before(self.stream.first)
        after = order.samples_before(self.stream.first + steps * self.recipe.batch.sequences)
        counts = [end - start for start, end in zip(before, after, strict=True)]
        parts: dict[str, PartUse] = {}
        for part_index, (weight, count, length) in enumerate(
            zip(self.tokens.weights, counts, order.lengths, strict=True)
        ):
            parts[str(part_index)] = {"weight": weight, "sequences": count, "epochs": count / length}
        return parts

    def facts(self) -> PlanFacts:
        """What `--dry-run` shows, as JSON data."""
        steps = self.recipe.total_steps
        splits = self.tokens.facts["splits"]
        facts: PlanFacts = {
            **self.model,
            "steps": steps,
            "tokens": steps * self.recipe.tokens_per_step if steps else None,
            "training_tokens_available": splits["train"]["tokens"],
            "held_out_tokens": splits["validation"]["tokens"],
            "vocabulary": self.vocab_size,
            "hardware": self.hardware.facts(),
        }
        if steps and "parts" in self.tokens.facts:
            facts["mixture"] = self.mixture(steps)
        if self.set_facts:
            facts["validation_sets"] = self.set_facts
        return facts

    @property
    def vocab_size(self) -> int:
        return self.tokens.facts["vocabulary_size"]


def plan(recipe: Recipe, runs: Path, *, shares_code: bool = False) -> Plan:
    """Tokenises the corpus and returns the run's Plan. Raises BadInput if the recipe cannot be trained.

    Pass `shares_code=True` if other runs will reuse the compiled code. Compiling then pays off even for a short run.
    """
    hardware = choose(recipe.hardware, recipe.model.d_model)
    if recipe.hardware.precision not in ("auto", hardware.precision):
        log.warning(f"this GPU has no {recipe.hardware.precision}, so {recipe.name} trains in {hardware.precision}")
    check_installed(enabled_loggers(recipe.logging))
    check_activations(recipe)  # fail before the slow tokenisation
    check_zero_start(recipe)
    check_copies(recipe)
    refusal = _refusal_of_new_run(recipe, runs)

    recipe, tokens, texts = prepare_with_parent(recipe, runs)
    set_facts = {name: text.facts for name, text in texts.items()}
    code = code_hashes(recipe)
    recipe = _with_new_batches(recipe, runs, tokens, set_facts)
    folder = _find_folder(recipe, runs, tokens, set_facts, refusal)
    recipe = with_stored_positions(recipe, folder)

    if hardware.compiled and recipe.hardware.compile == "auto":
        hardware = _compiled_if_it_pays(recipe, hardware, folder, shares_code)
    model = model_size(recipe, tokens.facts["vocabulary_size"])

    sequences = sequences_for(recipe, tokens)
    if sequences.order:
        _warn_of_few_scored(len(sequences.validation), recipe, tokens)
    batch_size = recipe.batch.sequences // recipe.batch.accumulate
    stream = TrainingStream(sequences.train, batch_size, recipe.seed, sequences.order, first_sequence(recipe))
    sets = {name: _validation_sequences(recipe, tokens, name, text) for name, text in texts.items()}
    return Plan(recipe, tokens, folder, model, hardware, stream, sequences.validation, sets, set_facts, code)


def plan_resumed(recipe: Recipe, runs: Path) -> Plan:
    """Like `plan`, but also finds the recipe's unfinished run on data that an earlier release read differently."""
    planned = plan(recipe, runs)
    if planned.folder.exists():
        return planned
    for run in unfinished_before_0_9(runs, name_prefix(recipe)):
        try:
            with corpus_as_in(run), muted():
                earlier = plan(recipe, runs)
        except BadInput as error:
            log.warning(f"cannot resume {run.id}: {error}")
            continue
        if earlier.folder.name == run.id:
            log.warning(f"{run.id} continues on its data as an earlier release read it; a new run would differ")
            return earlier
    return planned


def model_size(recipe: Recipe, vocab_size: int) -> ModelSize:
    """Returns the parameters and FLOPs of the recipe's model, as a run records them."""
    flops = size(recipe.model, vocab_size, recipe.batch.length)["flops_per_token"]  # at the training sequence length
    return cast(ModelSize, size(recipe.model, vocab_size, recipe.context_length) | {"flops_per_token": flops})


def _with_new_batches(recipe: Recipe, runs: Path, tokens: TokenData, set_facts: Mapping[str, SetFacts]) -> Recipe:
    """Makes continued pre-training skip the sequences that its ancestors trained on, if the data order is the same."""
    n_read = sequences_read(recipe, tokens.facts, runs)
    if recipe.start is None or n_read <= first_sequence(recipe):
        return recipe
    stored = compat.folder_of(recipe, runs, tokens, set_facts)
    if not Run(stored).is_finished and RunWriter(stored).checkpoint.exists():  # a partly trained run keeps its order
        return recipe
    return recipe.model_copy(update={"start": recipe.start.model_copy(update={"skipped_sequences": n_read})})


def _find_folder(
    recipe: Recipe, runs: Path, tokens: TokenData, set_facts: Mapping[str, SetFacts], refusal: BadInput | None
) -> Path:
    """Returns the run's folder. If that is not the expected folder, logs the reason.

    `refusal` is the error, if any, from the checks that apply only to new runs. It is raised unless the run exists.
    """
    folder = compat.folder_of(recipe, runs, tokens, set_facts)
    if refusal:
        if not (folder / "run.json").exists():
            raise refusal
        log.warning(f"{folder.name} is used as it was trained, but would be refused as a new run: {refusal}")
    names = compat.candidate_names(recipe, runs, tokens, set_facts)
    for name in sorted(compat.with_wrong_mixture_weights(runs, names, tokens)):
        log.warning(f"{name} was trained with the mixture weights of another recipe; {folder.name} takes its place")
    return folder


def _warn_of_few_scored(n_scored: int, recipe: Recipe, tokens: TokenData) -> None:
    """Warns where a mixture's weights leave most of its held-out sequences unused."""
    n_held_out = len(tokens.validation) / recipe.batch.length
    if n_scored < min(recipe.validation.sequences, n_held_out / 2):
        reason = "one corpus of the mixture is too small for its weight"
        log.warning(f"only {n_scored} held-out sequences are scored: {reason} (raise validation.fraction)")


def _refusal_of_new_run(recipe: Recipe, runs: Path) -> BadInput | None:
    """Runs the checks that apply only to new runs, and returns their error, or None if they pass.

    Raises the error at once if no stored run can match the recipe.
    """
    try:
        if recipe.start is None:
            check_not_block(recipe.model)
        if any(override.slot == POOLER for override in recipe.optimizer.activation_overrides):
            message = "cannot apply to the pooler, which only fine-tuning trains"
            hint = "remove the entry; fine-tuning has the settings activation_lr and tune"
            raise BadInput(Problem(message, key="optimizer.activation_overrides", hint=hint))
    except BadInput as refusal:
        if not compat.runs_with_prefix(runs, name_prefix(recipe)):
            raise
        return refusal
    return None


def write_description(writer: RunWriter, recipe: Recipe, tokenizer: str, facts: RunFacts) -> None:
    """Writes tokenizer.json, the code of the user's activations, and run.json, which holds the recipe and `facts`."""
    check_copies(recipe)  # `plan` checks this too, but is not called for an imported checkpoint
    for name, source in user_files(recipe).items():
        (writer.folder / name).parent.mkdir(parents=True, exist_ok=True)
        write_bytes(writer.folder / name, contents(source))
    write_text(writer.folder / "tokenizer.json", tokenizer)
    recorded = cast(RecipeRecord, as_recorded(recipe).model_dump(mode="json"))
    code = code_hashes(recipe)
    machine = environment()
    description: Description = {"kind": "pretrain", "recipe": recorded, "code": code, **facts, "environment": machine}
    if of_activations := fingerprints(recipe):
        description["fingerprints"] = of_activations
    writer.describe(description)


def _compiled_if_it_pays(recipe: Recipe, hardware: Hardware, folder: Path, shares_code: bool) -> Hardware:
    """Returns `hardware` with compilation on only if it saves time. A resumed run keeps its original choice.

    `shares_code` never changes the precision, so the run can be paired with one that was trained on its own.
    """
    pays_alone = is_long_enough_to_compile([recipe], hardware.device)
    compiled = pays_alone or shares_code
    if (folder / "run.json").exists():
        compiled = bool(Run(folder).info["hardware"]["compiled"])
    if compiled and pays_alone:
        return hardware
    uncompiled = choose(recipe.hardware.model_copy(update={"compile": "never"}), recipe.model.d_model)
    return replace(uncompiled, compiled=compiled)


def is_long_enough_to_compile(recipes: Sequence[Recipe], device: str) -> bool:
    """Whether compiling once for all these runs saves more time than it takes."""
    # Each parallel job compiles separately. Two jobs are assumed, because results must not depend on --jobs.
    jobs = min(2, len(recipes))
    return sum(_uncompiled_seconds(recipe, device) for recipe in recipes) >= jobs * COMPILING_S


def _uncompiled_seconds(recipe: Recipe, device: str) -> float:
    """Estimates the run's time in eager mode. It ignores the activation, so paired runs get the same estimate."""
    if recipe.total_steps is None:
        return 60 * (recipe.budget.minutes or 0)
    flops = size(with_gelu(recipe.model), recipe.tokenizer.vocab_size, recipe.batch.length)["flops_per_token"]
    return recipe.total_steps * (STEP_S + flops * recipe.tokens_per_step / FLOPS[device])


def _validation_sequences(recipe: Recipe, tokens: TokenData, name: str, text: ValidationSet) -> Sequences:
    sequences = cut(recipe, tokens.tokenizer_file, text.tokens)
    if len(sequences) == 0:
        raise BadInput(Problem("the validation set is shorter than one sequence", key=f"validation.sets.{name}"))
    return sequences
