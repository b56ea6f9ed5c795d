"""Plans a pre-training run. Importing this does not import Lightning."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial
from pathlib import Path
from typing import Any

from actbench.activations import code_hash, create
from actbench.activations.custom.rehearsal import rehearse
from actbench.activations.custom.sources import contents
from actbench.activations.faults import (
    MIXES_TOKENS,
    UNREGISTERED,
    changed_settings,
    changes_buffers,
    has_unregistered_parameters,
    mixes_tokens,
)
from actbench.activations.registry import is_built_in
from actbench.config import Recipe
from actbench.config.placement import (
    POOLER,
    activation_tag,
    as_recorded,
    code_hashes,
    placement,
    recorded_code,
    single_file_hashes,
    user_files,
)
from actbench.config.scale import scale_caveats
from actbench.data.corpus.overlap import overlaps
from actbench.data.tokens.batches import Batch, Mixed, Sequences, TrainingStream, cut, fixed_batches, sequences_for
from actbench.data.tokens.packing import TokenData, ValidationSet, prepare_recipe
from actbench.errors import BadInput, Problem, Say
from actbench.nn.size import size, with_gelu
from actbench.nn.width import excess_parameters, widths
from actbench.store import Run, RunWriter, environment, identity_hash
from actbench.store.atomic import write_bytes, write_text
from actbench.store.outdated import has_wrong_mixture_weights
from actbench.store.run import subfolders
from actbench.training.loggers import check_installed, enabled_loggers
from actbench.training.runtime.hardware import Hardware, choose

COMPILING_S = 90.0  # runs shorter than this in eager mode are not worth compiling, which takes about a minute
STEP_S, FLOPS = 0.01, {"cpu": 2.5e10, "cuda": 1e14}  # rough overhead per step and FLOP/s in eager mode


@dataclass(frozen=True)
class Plan:
    """A run that could start: its recipe, tokens and folder, the size of its model, and its hardware."""

    recipe: Recipe
    tokens: TokenData
    folder: Path
    model: dict[str, Any]
    hardware: Hardware
    stream: TrainingStream
    validation: Sequences
    sets: dict[str, Sequences] = field(default_factory=dict)  # other texts to validate on, by name
    set_facts: dict[str, Any] = field(default_factory=dict)
    code: dict[str, str] | None = None  # the hashes of the user's activations that `folder` was named by

    def validation_batches(self, name: str | None = None) -> Iterator[Batch]:
        """The sequences that the run validates on, held out or of a named set."""
        sequences = self.validation if name is None else self.sets[name]
        per_process = self.stream.batch_size // self.hardware.processes  # no more than fits in training
        return fixed_batches(sequences, per_process, self.recipe.validation.sequences)

    def mixture(self, steps: int) -> dict[str, Any] | None:
        """How much of each mixture part, by index, is read in `steps` steps; None without a mixture."""
        order = self.stream.order
        if not isinstance(order, Mixed):
            return None
        counts = order.samples_before(steps * self.recipe.batch.sequences)
        parts = zip(self.tokens.weights, counts, order.lengths, strict=True)
        return {
            str(number): {"weight": weight, "sequences": count, "epochs": count / length}
            for number, (weight, count, length) in enumerate(parts)
        }

    def facts(self) -> dict[str, Any]:
        """What `--dry-run` shows, as JSON data."""
        steps = self.recipe.total_steps
        splits = self.tokens.facts["splits"]
        return {
            **self.model,
            "steps": steps,
            "tokens": steps * self.recipe.tokens_per_step if steps else None,
            "training_tokens_available": splits["train"]["tokens"],
            "held_out_tokens": splits["validation"]["tokens"],
            "vocabulary": self.vocab_size,
            "hardware": self.hardware.facts(),
            **({"mixture": self.mixture(steps)} if steps and "parts" in self.tokens.facts else {}),
            **({"validation_sets": self.set_facts} if self.set_facts else {}),
        }

    @property
    def vocab_size(self) -> int:
        return int(self.tokens.facts["vocabulary_size"])


def plan(recipe: Recipe, runs: Path, say: Say) -> Plan:
    """Prepares the tokens and everything else that is known before training. Raises BadInput where it cannot run."""
    hardware = choose(recipe.hardware, recipe.model.d_model)
    check_installed(enabled_loggers(recipe.logging))
    check_activations(recipe, say)  # fail before the slow tokenisation
    refusal = _refusal_of_copies(recipe, runs)
    if any(override.slot == POOLER for override in recipe.optimizer.activation_overrides):
        say("warning: optimizer.activation_overrides of the pooler have no effect: it learns in fine-tuning alone")
    tokens, texts = prepare_recipe(recipe, say)
    facts = {name: text.facts for name, text in texts.items()}
    parent = Run(Path(recipe.start.run)) if recipe.start else None
    for warning in overlaps(tokens.facts, facts, parent.info["data"] if parent and parent.manifest else {}):
        say(warning)
    kept_code = single_file_hashes(recipe) if refusal else None
    code, folder = code_hashes(recipe), folder_of(recipe, runs, tokens, facts, kept_code)
    if refusal and not (folder / "run.json").exists():
        raise refusal
    if refusal:
        say(f"warning: {folder.name} depends on more than it has kept, and could not be started anew: {refusal}")
    names = _names_by_kept_code(recipe, runs, tokens, facts, kept_code)
    for name in sorted(_with_wrong_mixture_weights(runs, names, tokens)):
        say(f"warning: {name} was trained with the mixture weights of another recipe; {folder.name} takes its place")
    if folder.name not in names:
        say(f"{folder.name} is this run on the built-in text of other package versions")
    auto_compiled = hardware.compiled and recipe.hardware.compile == "auto"
    if auto_compiled and not _is_worth_compiling(recipe, hardware.device, folder):
        hardware = choose(recipe.hardware.model_copy(update={"compile": "never"}), recipe.model.d_model)
    model = size(recipe.model, int(tokens.facts["vocabulary_size"]), recipe.batch.length)
    sequences = sequences_for(recipe, tokens)
    if sequences.order:
        _warn_of_few_scored(len(sequences.validation), recipe, tokens, say)
    batch_size = recipe.batch.sequences // recipe.batch.accumulate
    stream = TrainingStream(sequences.train, batch_size, recipe.seed, sequences.order)
    sets = {name: _validation_sequences(recipe, tokens, name, text) for name, text in texts.items()}
    return Plan(recipe, tokens, folder, model, hardware, stream, sequences.validation, sets, facts, code)


def _warn_of_few_scored(n_scored: int, recipe: Recipe, tokens: TokenData, say: Say) -> None:
    """Warns where a mixture's weights leave most of its held-out sequences unused."""
    n_held_out = len(tokens.validation) / recipe.batch.length
    if n_scored < min(recipe.validation.sequences, n_held_out / 2):
        reason = "one part has too little text for its weight"
        say(f"warning: only {n_scored} held-out sequences are scored: {reason} (raise validation.fraction)")


def check_activations(recipe: Recipe, say: Say) -> None:
    """Raises BadInput for an activation that does not fit its slot, and warns of faults in a user's own."""
    width_of, placed = widths(recipe.model), placement(recipe.model)
    for name, slot in {spec.name: slot for slot, spec in placed.items() if not is_built_in(spec.name)}.items():
        build = partial(create, name, width=width_of[slot], **placed[slot].options)
        if changed := sorted(changed_settings(build(), width_of[slot])):
            raise BadInput(Problem(f"each call changes {changed[0]} for the whole model", key=name, hint="remove that"))
        if mixes_tokens(build, width_of[slot]):
            say(f"warning: {name} {MIXES_TOKENS}")
        if changes_buffers(build(), width_of[slot]):
            say(
                f"warning: {name} changes its buffers at every call, even where it is frozen. So its results depend on "
                "checkpoint_activations and the number of devices, which a run's id leaves out. Figures show it with "
                "its initial buffers"
            )
        if has_unregistered_parameters(build(), width_of[slot]):
            say(f"warning: {name} {UNREGISTERED}")
        if slot != POOLER and (excess := excess_parameters(recipe.model, placed[slot], width_of[slot])):
            say(f"warning: the sizes are not matched: a block with {name} has {excess:.0%} more parameters than GELU's")
        if code_hash(name, options=placed[slot].options) is None:
            say(f"warning: {name} has no source file, so an edit to it makes no new run (put it in a file)")
    for name, caveat in scale_caveats(recipe.model).items():
        say(f"warning: {name}: {caveat}")


def check_copies(recipe: Recipe) -> None:
    """Raises BadInput for a user's activation that would compute something else from the files that its run keeps."""
    if user_files(recipe):
        width_of = widths(recipe.model)
        for slot, spec in placement(recipe.model).items():
            rehearse(spec.name, spec.options, width_of[slot])


def _refusal_of_copies(recipe: Recipe, runs: Path) -> BadInput | None:
    """What `check_copies` raises. It holds for new runs only, so it is raised here if no stored run can be meant."""
    try:
        check_copies(recipe)
    except BadInput as refusal:
        if not sibling_runs(runs / f"{_name_start(recipe)}-"):
            raise
        return refusal
    return None


def folder_of(
    recipe: Recipe, runs: Path, tokens: TokenData, set_facts: Mapping[str, Any], code: Mapping[str, str] | None = None
) -> Path:
    """Returns the folder of the recipe's run on these tokens. `code` takes the place of its `code_hashes`.

    The built-in text depends on the packages installed when a machine first used it. So if there is no exact match, a
    finished run that differs only in that text is accepted.
    """
    names = _names_by_kept_code(recipe, runs, tokens, set_facts, code)
    wrong = _with_wrong_mixture_weights(runs, names, tokens)
    folder = run_folder(runs, [name for name in names if name not in wrong])
    if recipe.corpus.source != "builtin" or recipe.tokenizer.file or folder.exists():
        return folder
    for data_hash in sorted(_data_hashes_beside(folder) - {tokens.hash}):
        for name in _names_by_kept_code(recipe, runs, replace(tokens, hash=data_hash), set_facts, code):
            if (runs / name / "manifest.json").exists():
                return runs / name
    return folder


def _names_by_kept_code(
    recipe: Recipe, runs: Path, tokens: TokenData, set_facts: Mapping[str, Any], code: Mapping[str, str] | None
) -> list[str]:
    """The recipe's `run_names`, corrected by the code that the stored runs have kept.

    A stored run's name may come from a hash that overlooked a statement. So a run that has kept this code is found
    under that name, and one that has kept other code is passed over: a spare name takes the place of its name.
    """
    first, *others = names = run_names(recipe, tokens, set_facts, code)
    if not user_files(recipe):
        return names
    code = dict(code or code_hashes(recipe))
    names = [first, *run_names(recipe, tokens, set_facts, code | {"name": "spare"}), *others]
    for name in (first, *sibling_runs(runs / first)):
        with suppress(BadInput, KeyError):  # not begun, or damaged
            run = Run(runs / name)
            stored = run.info["code"]
            is_candidate = name in names or (stored != code and name in run_names(recipe, tokens, set_facts, stored))
            if is_candidate and recorded_code(run.recipe, stored, run.folder) == code:
                names.append(name)
            elif is_candidate:
                names = [other for other in names if other != name]
    return names


def sibling_runs(folder: Path) -> list[str]:
    """The other folders whose names differ from this run's only in the hash."""
    start = folder.name.rpartition("-")[0]
    return [name for name in subfolders(folder.parent) if name.rpartition("-")[0] == start and name != folder.name]


def _data_hashes_beside(folder: Path) -> set[str]:
    hashes = set()
    for name in sibling_runs(folder):
        with suppress(BadInput):  # not begun, or damaged
            hashes.add(_data_hash(folder.parent, name))
    return hashes


@cache  # a study asks for every run, and a run's name fixes its data
def _data_hash(runs: Path, name: str) -> str:
    return str(Run(runs / name).info["data"]["hash"])


def _with_wrong_mixture_weights(runs: Path, names: Sequence[str], tokens: TokenData) -> set[str]:
    begun = (name for name in names if "parts" in tokens.facts and (runs / name / "run.json").is_file())
    return {name for name in begun if has_wrong_mixture_weights(Run(runs / name))}


def run_names(
    recipe: Recipe, tokens: TokenData, set_facts: Mapping[str, Any], code: Mapping[str, str] | None = None
) -> list[str]:
    """The name of the recipe's run on these tokens, and the one that earlier versions gave it.

    A mixture also has fallback names, in case a run with the wrong weights has taken its name.
    """
    identity: dict[str, Any] = {"kind": "pretrain", "recipe": recipe.identity(), "data": tokens.hash}
    if set_facts:  # what is recorded depends on them, though training does not
        identity["validation_sets"] = {name: facts["hash"] for name, facts in set_facts.items()}
    fallbacks = names_by_identity(recipe, identity | {"weights": "its own"}, code) if "parts" in tokens.facts else []
    return [*names_by_identity(recipe, identity, code), *fallbacks]


def names_by_identity(recipe: Recipe, identity: dict[str, Any], code: Mapping[str, str] | None = None) -> list[str]:
    """Run names ending in a hash of all that the result depends on: `identity` and the code of user activations.

    Earlier versions hashed the whole source file; that name comes second. `code` takes the place of both hashes.
    """
    codes = [code] if code else [code_hashes(recipe, whole_file) for whole_file in (False, True)]
    return [f"{_name_start(recipe)}-{identity_hash({**identity, 'code': hashes})}" for hashes in codes]


def _name_start(recipe: Recipe) -> str:
    return f"{recipe.name}-{activation_tag(recipe.model)}-s{recipe.seed}"


def run_folder(runs: Path, names: Sequence[str]) -> Path:
    """The folder of the run that has one of the names; where there is none, that of the first name."""
    return next((runs / name for name in names if (runs / name).exists()), runs / names[0])


def write_description(writer: RunWriter, recipe: Recipe, tokenizer: str, facts: dict[str, Any]) -> None:
    """Writes the tokenizer's JSON, the code of the user's activations, and run.json with the recipe and `facts`."""
    check_copies(recipe)  # an imported checkpoint has no plan that has done so
    for name, source in user_files(recipe).items():
        (writer.folder / name).parent.mkdir(parents=True, exist_ok=True)
        write_bytes(writer.folder / name, contents(source))
    write_text(writer.folder / "tokenizer.json", tokenizer)
    recorded = as_recorded(recipe).model_dump(mode="json")
    code, machine = code_hashes(recipe), environment()
    writer.describe({"kind": "pretrain", "recipe": recorded, "code": code, **facts, "environment": machine})


def _is_worth_compiling(recipe: Recipe, device: str, folder: Path) -> bool:
    """Whether compiling saves more time than it takes. A resumed run keeps its original choice.

    The estimate is the same for both runs of a pair: it leaves the activation out.
    """
    if (folder / "run.json").exists():
        return bool(Run(folder).info["hardware"]["compiled"])
    if recipe.total_steps is None:
        return 60 * (recipe.budget.minutes or 0) >= COMPILING_S
    flops = size(with_gelu(recipe.model), recipe.tokenizer.vocab_size, recipe.batch.length)["flops_per_token"]
    return recipe.total_steps * (STEP_S + flops * recipe.tokens_per_step / FLOPS[device]) >= COMPILING_S


def _validation_sequences(recipe: Recipe, tokens: TokenData, name: str, text: ValidationSet) -> Sequences:
    sequences = cut(recipe, tokens.tokenizer_file, text.tokens)
    if len(sequences) == 0:
        raise BadInput(Problem("the text is shorter than one sequence", key=f"validation.sets.{name}"))
    return sequences
