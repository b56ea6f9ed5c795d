"""Ensures that continued pre-training never validates on data that an earlier run of the model was trained on."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from actbench.config import Recipe
from actbench.config.corpus import MAX_OVERLAP_FRACTION
from actbench.data.corpus.split_names import held_out_files
from actbench.data.tokens.packing import TokenData, ValidationSet, prepare_recipe, source_facts
from actbench.errors import BadInput, Problem, rewriting_problems
from actbench.evaluation.training_data import (
    packed_tokens_of,
    share_in_files,
    texts_of,
    tokens_hash,
    trained_copies,
    training_texts,
    trainings,
    unseen_by,
)
from actbench.messages import NOTICE, log
from actbench.store import Run
from actbench.store.lineage import parent_of


def prepare_with_parent(recipe: Recipe, runs: Path) -> tuple[Recipe, TokenData, dict[str, ValidationSet]]:
    """Like `prepare_recipe`, but keeps the train/validation split of an ancestor run that used the same corpus.

    Also returns the recipe with that split. Copies of an ancestor's training data are left out of the validation data.
    Raises BadInput if too little is left.
    """
    parent = parent_of(recipe, runs)
    if parent is None:
        return recipe, *prepare_recipe(recipe)
    ancestors = trainings(parent)
    sources = source_facts(recipe.corpus)
    relatives = [run for run in ancestors if texts_of(run) & training_texts(sources)]
    if relatives and not all(map(held_out_files, sources)):
        recipe = _with_fraction_of(relatives[0], recipe)
    tokens, sets = prepare_recipe(recipe)

    if relatives and _has_same_corpus(relatives[0], recipe, sources):
        tokens = _with_split_of(relatives[0], tokens)

    for run in reversed(ancestors):  # in the order in which `tokens_of` repeats this
        unseen = unseen_by(run, tokens)
        if unseen is None:
            _check_cannot_overlap(run, sources, is_relative=run in relatives)
            log.log(NOTICE, f"the corpus of {run.id} is missing, so the validation data is only compared by file hash")
        tokens = unseen or tokens
        sets = {name: _unseen_set(run, name, text) for name, text in sets.items()}
    return recipe, tokens, sets


def _with_fraction_of(run: Run, recipe: Recipe) -> Recipe:
    fraction = run.recipe.validation.fraction
    if fraction != recipe.validation.fraction:
        change = f"validation.fraction {fraction:g}, not {recipe.validation.fraction:g}"
        log.log(NOTICE, f"using the split of {run.id}, which was trained on this corpus: {change}")
    return recipe.model_copy(update={"validation": recipe.validation.model_copy(update={"fraction": fraction})})


def _has_same_corpus(run: Run, recipe: Recipe, sources: list[dict[str, Any]]) -> bool:
    """Whether the recipe uses the run's corpus with the same settings, even if the files have moved."""
    # Put the run's corpus into this recipe, since the identity of the run's own recipe needs its activation's code.
    with_its_corpus = recipe.model_copy(update={"corpus": run.recipe.corpus})
    is_read_alike = with_its_corpus.identity().get("corpus") == recipe.identity().get("corpus")
    has_own_split = any(map(held_out_files, sources))
    return is_read_alike and not has_own_split and texts_of(run) == training_texts(sources)


def _with_split_of(run: Run, tokens: TokenData) -> TokenData:
    """Returns `tokens`, unless the run was trained on their validation split.

    In that case, returns the run's own tokenised corpus, provided that the run was not trained on its validation split
    too. The two splits can differ because, with `max_tokens`, a split depends on the tokenizer.
    """
    share = 0.0 if tokens.hash == tokens_hash(run) else _trained_share(run, tokens)
    if share is None or share <= MAX_OVERLAP_FRACTION:
        return tokens
    own = packed_tokens_of(run).without_own_copies()
    own_share = _trained_share(run, own)
    return own if own_share is not None and own_share <= MAX_OVERLAP_FRACTION else tokens


def _trained_share(run: Run, tokens: TokenData) -> float | None:
    """The share of the held-out tokens that the run was trained on; None if that is not known."""
    copies = trained_copies(run, lambda: tokens.validation, tokens.hash)
    return None if copies is None else copies.share


def _unseen_set(run: Run, name: str, text: ValidationSet) -> ValidationSet:
    """Returns a validation set without the copies of the run's training data. Raises BadInput if too little is left."""
    with rewriting_problems(lambda problem: replace(problem, key=f"validation.sets.{name}")):
        if copies := trained_copies(run, lambda: text.tokens, text.facts["hash"]):
            return text.without(copies, f"{run.id} was")
        if share := share_in_files(run, text.facts["corpus"]):
            message = f"{run.id} was trained on {share:.0%} of the validation data"
            raise BadInput(Problem(message, hint="validate on other files"))
    return text


def _check_cannot_overlap(run: Run, sources: list[dict[str, Any]], *, is_relative: bool) -> None:
    """Raises BadInput if the run, whose corpus is missing, may have been trained on the data that is now held out.

    `is_relative` says that the two corpora share a file or a data set. Otherwise, the user vouches for validation files
    by naming them, but cannot know which documents `validation.fraction` holds out.
    """
    hint = "restore that corpus, or copy the cache that has it"
    if is_relative:
        message = f"{run.id} was trained on part of this corpus, and its own corpus is needed to find which part"
        raise BadInput(Problem(message, key="corpus", hint=hint))
    is_split_by_fraction = any(source["source"] != "builtin" and not held_out_files(source) for source in sources)
    if is_split_by_fraction and run.recipe.corpus.source not in ("builtin", "recall"):
        message = f"the corpus of {run.id} is missing, so the held-out data cannot be checked against it"
        hint += "; or put data that the run has not seen into a valid.txt beside train.txt"
        raise BadInput(Problem(message, key="corpus", hint=hint))
