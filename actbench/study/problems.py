"""Finds inconsistencies between a study's keys, such as a claim about an activation that no experiment trains.

schema.py has already validated each key on its own. Each function here checks one part of the file, identified by a
`key` such as "experiments.0". It yields all problems, so that the user sees them at once; file.py adds the line
numbers.
"""

import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from actbench.activations import has_coefficients
from actbench.analysis.labels import activation_label, usual_partner, with_attention
from actbench.analysis.plan import Claim
from actbench.analysis.verdicts import FEWEST_SEEDS
from actbench.config import Recipe
from actbench.config.approximation import ApproximationSection
from actbench.config.finetuning import WITHOUT_COEFFICIENTS
from actbench.config.optimizer import LR_KEY, LR_KEYS
from actbench.config.placement import activation_in_label, short_name
from actbench.errors import BadInput, unknown_name_hint
from actbench.files import why_no_folder
from actbench.store.index import changes
from actbench.study.follow_ups import (
    HUB,
    KNOWN_TASKS,
    FinetuneFollowUp,
    FollowUp,
    TableFollowUp,
    ZeroShotFollowUp,
    expected_runs,
)
from actbench.study.reading.claimed import Problems, unmeasured
from actbench.study.schema import Experiment, Study, keys_of
from actbench.study.shorter import why_not_shortened
from actbench.training.hf.import_model import PREFIX

# Runs that differ in a key that begins with one of these have losses that cannot be compared.
LOSS_DEFINING_KEYS = ("corpus", "tokenizer", "validation", "model.family", "model.mask", "batch.length")
# The keys in which short runs may differ from their long runs. With equal warm-up steps, `warmup_fraction` differs.
NON_MODEL_KEYS = (
    *("budget.", "optimizer.lr", "schedule.warmup_fraction", "validation.sequences"),
    *("name", "seed", "hardware.compile", "logging.", "checkpoint.", "validation.every_steps"),
    *("model.activation", "optimizer.activation"),
)


class _PlannedRuns:
    """Which activations a study trains, in which models and on which seeds. A model is identified by recipe name.

    The methods take an activation as a study file gives it: by its name, or by its label in the report.
    """

    def __init__(self, recipes: Iterable[Recipe]):
        self.labels: set[str] = set()
        # model -> variant -> seeds. A variant is the activation's name, plus the attention type if that is not softmax.
        self._seeds: dict[str, dict[str, set[int]]] = {}
        for recipe in recipes:
            label = activation_label(recipe.model)
            self.labels.add(label)
            variant = with_attention(short_name(recipe.model.activation_name), label)
            by_variant = self._seeds.setdefault(recipe.name, {})
            by_variant.setdefault(variant, set()).add(recipe.seed)
        self.models = list(self._seeds)

    def seeds(self, model: str, activation: str) -> set[int]:
        """The seeds on which the model is trained with the activation."""
        by_variant = self._seeds[model]
        name = short_name(activation)
        for variant in (name, _variant_of(activation)):
            if variant in by_variant:
                return by_variant[variant]
        # No run combines this activation with softmax attention. The bare name still identifies the activation if all
        # its runs use the same attention type.
        variants = [variant for variant in by_variant if activation_in_label(variant) == name]
        return by_variant[variants[0]] if len(variants) == 1 else set()

    def models_with(self, activation: str) -> list[str]:
        """The models that are trained with the activation, in the study's order."""
        return [model for model in self.models if self.seeds(model, activation)]

    def suggest(self, activation: str, models: Iterable[str]) -> str:
        """A hint that names the most similar activation of these models."""
        variants: set[str] = set()
        for model in models:
            variants.update(self._seeds[model])
        return unknown_name_hint(_variant_of(activation), sorted(variants))


def _variant_of(label: str) -> str:
    return with_attention(activation_in_label(label), label)


def study_problems(study: Study, recipes: Sequence[Sequence[Recipe]], *, is_complete: bool) -> Problems:
    """Yields all problems except errors within the recipes. `recipes` holds each experiment's valid recipes."""
    all_recipes = list(itertools.chain(*recipes))
    runs = _PlannedRuns(all_recipes)

    for i, experiment in enumerate(study.experiments):
        key = f"experiments.{i}"
        yield from _keys_set_twice(experiment, key)
        yield from _grid_problems(experiment, key)
        for j, follow_up in enumerate(experiment.follow_ups):
            yield from _follow_up_problems(follow_up, f"{key}.follow_ups.{j}", recipes[i])
        yield from _missing_baseline(study, i, {recipe.name for recipe in recipes[i]}, runs)

    if not re.fullmatch(r"stated[a-z0-9._-]{0,62}\.json", study.record):  # other names could overwrite a report file
        yield "record", f"'{study.record}' is not a valid file name here", "write stated-NAME.json, in lower case"
    if study.exchange_rate:  # the estimate of the extra tokens that the baseline needs to reach the same loss
        yield from _exchange_rate_problems(all_recipes)
        if study.baselines:
            yield "exchange_rate", "needs one baseline for all models", "remove either it or 'baselines'"
    if study.approximation is not None:
        yield from _approximation_problems(study.approximation)
    if not all_recipes or not is_complete:  # the activations of the invalid recipes would seem to be missing
        return

    if wrong := list(_baselines_problems(study, runs)):
        yield from wrong
        return  # every claim would seem to lack its pairs
    yield from _shorter_problems("controls", "control", study.controls, study, runs)
    unpaired = list(_shorter_problems("first_looks", "shorter version", study.first_looks, study, runs))
    yield from unpaired or _first_looks_problems(study, all_recipes)
    yield from _comparison_problems(study, runs)
    yield from _conflicting_claims(study)
    for key, claim in _claims_by_key(study):
        yield from _claim_problems(claim, key, study, runs)
        yield from _too_few_pairs(claim, key, study, runs)
        if claim.about == "shapes":
            yield from _shapes_problems(claim, key, all_recipes)
        else:
            yield from _unknown_comparison(claim, key, study)
            yield from unmeasured(claim, key, study, recipes)


def _baselines_problems(study: Study, runs: _PlannedRuns) -> Problems:
    for model, baseline in study.baselines.items():
        if model not in runs.models:
            yield f"baselines.{model}", f"no run has the model '{model}'", unknown_name_hint(model, runs.models)
        elif not runs.seeds(model, baseline):
            yield f"baselines.{model}", f"no run of {model} has '{baseline}'", runs.suggest(baseline, [model])


def _shorter_problems(heading: str, noun: str, pairs: dict[str, str], study: Study, runs: _PlannedRuns) -> Problems:
    """Finds entries of `controls` or `first_looks` whose shorter runs cannot be paired with their model's runs.

    Both keys map a model to a version of it that trains for fewer steps. In `controls`, that version is a positive
    control, which a metric should detect as worse. In `first_looks`, it gives an early result.
    """
    for model, shorter in pairs.items():
        key, baseline = f"{heading}.{model}", study.baseline_of(model)
        unknown = [name for name in (model, shorter) if name not in runs.models]
        if unknown:
            yield key, f"no run has the model '{unknown[0]}'", unknown_name_hint(unknown[0], runs.models)
        elif shorter == model:
            yield key, f"a model cannot be its own {noun}", "give the shorter runs another name"
        elif not runs.seeds(model, baseline) & runs.seeds(shorter, baseline):
            yield key, f"{shorter} has no run of '{baseline}' on a seed of {model}", "give both the same seeds"


def _first_looks_problems(study: Study, recipes: Sequence[Recipe]) -> Problems:
    """Finds short runs that differ from their long runs in more than length.

    Also finds claims that name no model, because those would apply to the short runs too.
    """
    for model, short_model in study.first_looks.items():
        baseline = study.baseline_of(model)
        if study.baseline_of(short_model) != baseline:
            hint = f"add {short_model}: {baseline} to baselines"
            yield f"first_looks.{model}", f"{short_model} and {model} have different baselines", hint
        short = [recipe for recipe in recipes if recipe.name == short_model]
        long = [recipe for recipe in recipes if recipe.name == model]
        if not short or not long:
            continue
        keys = min((_keys_besides_length(short[0], each) for each in long), key=len)
        if keys:
            message = f"{short_model} differs from {model} in {', '.join(keys)}, and not only in its length"
            yield f"first_looks.{model}", message, "give both the same values"
    for key, claim in _claims_by_key(study):
        if study.first_looks and claim.model is None:
            yield key, "the claim is about all models, including the short runs", f"name its model in {key}.model"


def _keys_besides_length(short: Recipe, long: Recipe) -> list[str]:
    """Returns the keys in which two recipes differ, ignoring training length, activation and bookkeeping."""
    keys = changes(short.model_dump(mode="json"), long.model_dump(mode="json"))
    return [key for key in keys if not key.startswith(NON_MODEL_KEYS) and key != "model.attention"]


def _missing_baseline(study: Study, i: int, models: set[str], runs: _PlannedRuns) -> Problems:
    """Finds an experiment that lacks its baseline. Another experiment that trains the same model may provide it."""
    if study.baselines.keys() - runs.models:  # a misspelt model is the mistake, and has its own message
        return
    others = models - study.baselines.keys()
    if others and others.isdisjoint(runs.models_with(study.baseline)):
        message = f"no run of experiment {i + 1} has the baseline's activation, '{study.baseline}'"
        yield f"experiments.{i}", message, runs.suggest(study.baseline, others)


def _keys_set_twice(experiment: Experiment, key: str) -> Problems:
    """Finds recipe keys that the axes and the grid set twice, either by name or as part of a whole section."""
    listed = [(name, f"{key}.axes.{axis}") for axis in experiment.axes for name in keys_of(axis)]
    listed += [(name, f"{key}.grid.{name}") for name in experiment.grid]
    for i, (name, where) in enumerate(listed):
        for j, (other, _) in enumerate(listed):
            if name.startswith(f"{other}.") or (name == other and j < i):
                yield where, f"'{other}' sets it too", "leave one of them out"


def _grid_problems(experiment: Experiment, key: str) -> Problems:
    """Finds keys that cannot be tuned, and options that do not fit the experiment's grid."""
    for name in experiment.grid:
        if name == "seed":
            yield f"{key}.grid.seed", "seeds are not tuned", "axes.seed trains several"
        elif name.startswith(LOSS_DEFINING_KEYS):
            yield f"{key}.grid.{name}", "it changes what the loss measures, so no value is best", "put it under axes"
        elif name == "model.attention":
            yield f"{key}.grid.{name}", "it is compared, not tuned", "put it under axes"
        elif "." not in name or "," in name:
            yield f"{key}.grid.{name}", "each entry of a grid must name exactly one setting", "such as optimizer.lr"

    # The values are compared as text, because an invalid value may be an unhashable list.
    fewest = min((len(set(map(str, values))) for values in experiment.grid.values()), default=0)
    has_other_keys = not experiment.grid.keys() <= set(LR_KEYS)
    hint = f"as in grid: {{{LR_KEY}: [2e-3, 4e-3, 8e-3]}}"
    for option, needed in (("interpolate_grid", 3), ("extrapolate_grid", 2)):
        if getattr(experiment, option) and (has_other_keys or fewest < needed):
            yield f"{key}.{option}", f"needs a grid of learning rates only, with {needed} values or more of each", hint
    if experiment.grid and experiment.recipe.startswith(PREFIX):
        yield f"{key}.grid", "a published model is not trained, so there is nothing to tune", "leave it out"


def _follow_up_problems(follow_up: FollowUp, key: str, recipes: Sequence[Recipe]) -> Problems:
    """Finds what prevents a downstream job from running on the models of its experiment."""
    families = {recipe.model.family for recipe in recipes}
    if isinstance(follow_up, ZeroShotFollowUp) and families - {"gpt"}:
        yield key, "zero-shot evaluation needs a GPT (model.family: gpt)", ""
    if not isinstance(follow_up, FinetuneFollowUp):
        return
    if follow_up.finetune.startswith("squad") and families - {"bert"}:
        yield key, "fine-tuning on SQuAD needs a BERT", ""
    # A `tune` setting that trains the activation's coefficients skips models whose activation is not learnable.
    # That is a mistake only if it skips every model.
    mode = follow_up.settings.tune
    if mode in WITHOUT_COEFFICIENTS and recipes and not any(expected_runs(follow_up, recipe) for recipe in recipes):
        hint = f"use '{WITHOUT_COEFFICIENTS[mode]}' instead"
        yield f"{key}.settings.tune", f"'{mode}': no run has an activation with coefficients", hint
    yield from _missing_data(follow_up, key)


def _missing_data(follow_up: FinetuneFollowUp, key: str) -> Problems:
    """Finds the files, tasks and folders that a fine-tuning job names and that do not exist."""
    for k, test in enumerate(follow_up.transfer):
        if not Path(test.data).is_file():
            why = "not a file" if Path(test.data).exists() else "no such file"
            yield f"{key}.transfer.{k}.data", f"{why}: {test.data}", ""
    if isinstance(follow_up, TableFollowUp):  # its files are checked when they are read
        return
    known = KNOWN_TASKS[follow_up.finetune]
    for name in follow_up.task_names:
        if name not in known:
            yield f"{key}.tasks", f"unknown task '{name}'", unknown_name_hint(name, known)
    if follow_up.data is not None and follow_up.data != HUB and not Path(follow_up.data).is_dir():
        yield f"{key}.data", f"{why_no_folder(follow_up.data)}: {follow_up.data}", ""


def _exchange_rate_problems(recipes: Sequence[Recipe]) -> Problems:
    for recipe in recipes:
        if reason := why_not_shortened(recipe):
            yield "exchange_rate", reason, "leave it out"


def _approximation_problems(section: ApproximationSection) -> Problems:
    """Runs the checks of `actbench analyze approximation`, whose options are this section's keys."""
    from actbench.analysis.approximation import check_request  # it imports torch

    try:
        check_request(section)
    except BadInput as error:
        for problem in error.problems:
            yield f"approximation.{problem.where.removeprefix('--')}", problem.message, problem.hint


def _comparison_problems(study: Study, runs: _PlannedRuns) -> Problems:
    """Finds comparisons that cannot be made, or would be made twice."""
    earlier_pairs = []
    for i, comparison in enumerate(study.comparisons):
        key = f"comparisons.{i}"
        first, second = comparison.activation, comparison.against
        both_are_trained = True
        for side, name in (("activation", first), ("against", second)):
            if not runs.models_with(name):
                both_are_trained = False
                message = f"no run has the activation to compare, '{name}'"
                yield f"{key}.{side}", message, runs.suggest(name, runs.models)

        common_models = set(runs.models_with(first)) & set(runs.models_with(second))
        baselines = sorted(set(map(study.baseline_of, common_models))) or [study.baseline]
        if both_are_trained and all(_is_compared_anyway(first, second, each, runs.labels) for each in baselines):
            message = f"'{baselines[0]}' is the baseline, which every activation is compared with anyway"
            yield key, message, "leave the comparison out"
        elif first == second:
            yield key, f"'{first}' is compared with itself", ""
        elif both_are_trained and not common_models:
            yield key, "no model is trained with both", ""

        if {first, second} in earlier_pairs:
            yield key, "duplicate comparison", "leave one of them out"
        earlier_pairs.append({first, second})


def _is_compared_anyway(first: str, second: str, baseline: str, labels: set[str]) -> bool:
    """Whether one of the two activations is the baseline, and the report already compares the other with it."""
    if baseline not in (first, second):
        return False
    other = second if first == baseline else first
    return usual_partner(other, baseline, labels) == baseline


def _claims_by_key(study: Study) -> Iterator[tuple[str, Claim]]:
    if study.claim is not None:
        yield "claim", study.claim
    for i, claim in enumerate(study.claims):
        yield f"claims.{i}", claim


def _conflicting_claims(study: Study) -> Problems:
    """Finds a study that sets both `claim` and `claims`, and claims that would test the same comparison twice."""
    if study.claim is not None and study.claims:
        yield "claims", "the study has both 'claim' and 'claims'", "list them all under 'claims', with 'claim: null'"
    for (i, first), (j, second) in itertools.combinations(enumerate(study.claims), 2):
        share_a_model = first.model == second.model or None in (first.model, second.model)
        baseline = study.baseline_of(first.model or second.model)
        tests = {
            (each.about, each.activation, each.against or baseline, each.quantity, each.task)
            for each in (first, second)
        }
        share_a_size = first.train_size == second.train_size or None in (first.train_size, second.train_size)
        if share_a_model and share_a_size and len(tests) == 1:
            yield f"claims.{j}", f"claims.{i} is about the same comparison", "leave one of them out"


def _claim_problems(claim: Claim, key: str, study: Study, runs: _PlannedRuns) -> Problems:
    """Finds an activation or a model in the claim that the study does not compare with the baseline."""
    models_with = runs.models_with(claim.activation)
    models_without = [model for model in runs.models if model not in models_with]
    if not models_with:
        message = f"no run has the claim's activation, '{claim.activation}'"
        yield f"{key}.activation", message, runs.suggest(claim.activation, runs.models)
    if claim.model is not None and claim.model not in runs.models:
        message = f"no run has the claim's model, '{claim.model}'"
        yield f"{key}.model", message, unknown_name_hint(claim.model, sorted(runs.models))
    baselines = map(study.baseline_of, [claim.model] if claim.model else runs.models)
    if claim.about == "result" and claim.activation in baselines:
        yield f"{key}.activation", f"'{claim.activation}' is the baseline itself", ""
    if claim.model is None and models_with and models_without:
        message = f"the claim is about all models, and {models_without[0]} has no {claim.activation}"
        yield key, message, f"name its model in {key}.model"


def _shapes_problems(claim: Claim, key: str, recipes: Sequence[Recipe]) -> Problems:
    """Checks a claim that the learned functions differ by layer: it needs learnable activations, and few keys apply."""
    for name in ("against", "measure", "task", "train_size", "direction", "margin"):
        if getattr(claim, name):
            yield f"{key}.{name}", "does not apply to a claim about shapes", "leave it out"
    activation = short_name(activation_in_label(claim.activation))
    for recipe in recipes:
        if claim.model not in (None, recipe.name) or short_name(recipe.model.activation_name) != activation:
            continue
        spec = recipe.model.activation
        if recipe.model.n_layers < 2:
            yield f"{key}.about", f"{recipe.name} has only one layer", "raise model.n_layers"
        elif not has_coefficients(spec.name, spec.options):
            yield (
                f"{key}.activation",
                f"'{activation}' has no learnable shape",
                "name a function with coefficients, as raf",
            )


def _unknown_comparison(claim: Claim, key: str, study: Study) -> Problems:
    compared_with = [pair.against for pair in study.comparisons if pair.activation == claim.activation]
    if claim.against not in (None, study.baseline_of(claim.model), *compared_with):
        hint = f"add {{activation: {claim.activation}, against: {claim.against}}} to comparisons"
        yield f"{key}.against", f"the study does not compare '{claim.activation}' with '{claim.against}'", hint


def _too_few_pairs(claim: Claim, key: str, study: Study, runs: _PlannedRuns) -> Problems:
    """Finds a claim with too few pairs, and names the model with the fewest. A pair is a seed shared by both sides."""
    n_pairs = {}
    for model in runs.models_with(claim.activation):
        if claim.model in (None, model):
            seeds = runs.seeds(model, claim.activation)
            if claim.about == "result":
                seeds = seeds & runs.seeds(model, claim.against or study.baseline_of(model))
            n_pairs[model] = len(seeds)
    if not n_pairs:
        return
    model, fewest = min(n_pairs.items(), key=lambda item: item[1])
    if fewest < FEWEST_SEEDS:
        baseline = claim.against or "the baseline"
        message = f"a claim needs {FEWEST_SEEDS} pre-training seeds to be judged, and {model} has {fewest}"
        if claim.about == "result":
            message += f" shared with {baseline}"
        yield key, message, "leave the claim out or add seeds"
