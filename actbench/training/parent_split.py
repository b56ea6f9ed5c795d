"""Ensures that continued pre-training never validates on data that an earlier run of the model was trained on."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from actbench.config import Recipe
from actbench.config.corpus import MAX_OVERLAP_FRACTION
from actbench.data.tokens.packing import TokenData, ValidationSet, prepare_recipe, source_facts
from actbench.errors import BadInput, Problem
from actbench.evaluation.training_data import (
    held_out_files,
    share_in_files,
    texts_of,
    tokens_hash,
    tokens_of,
    trained_share,
    training_texts,
    trainings,
)
from actbench.messages import NOTICE, log
from actbench.store import Run
from actbench.store.lineage import parent_of


def prepare_with_parent(recipe: Recipe, runs: Path) -> tuple[Recipe, TokenData, dict[str, ValidationSet]]:
    """Like `prepare_recipe`, but keeps the train/validation split of an ancestor run that used the same corpus.

    Also returns the recipe with that split. Raises BadInput if the model was trained on the validation data.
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

    for run in ancestors:
        shares = {"corpus": _held_out_share(run, tokens)}
        for name, text in sets.items():
            shares[f"validation.sets.{name}"] = _share_of_set(run, text)
        _check(run, shares)
        if shares["corpus"] is None:
            _check_cannot_overlap(run, sources, is_relative=run in relatives)
        if None in shares.values():
            log.log(NOTICE, f"the corpus of {run.id} is missing, so the validation data is only compared by file hash")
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
    share = _held_out_share(run, tokens)
    if share is None or share <= MAX_OVERLAP_FRACTION:
        return tokens
    own = tokens_of(run)
    own_share = trained_share(run, lambda: own.validation, own.hash, is_held_out=True)
    return own if own_share is not None and own_share <= MAX_OVERLAP_FRACTION else tokens


def _held_out_share(run: Run, tokens: TokenData) -> float | None:
    """The share of the held-out tokens that the run was trained on; None if that is not known."""
    if tokens.hash == tokens_hash(run):
        return 0.0
    return trained_share(run, lambda: tokens.validation, tokens.hash, is_held_out=True)


def _share_of_set(run: Run, text: ValidationSet) -> float | None:
    share = trained_share(run, lambda: text.tokens, text.facts["hash"])
    return share_in_files(run, text.facts["corpus"]) if share is None else share


def _check(run: Run, shares: Mapping[str, float | None]) -> None:
    """Raises BadInput if the run was trained on the validation data.

    `shares` maps the key of each validation set to the fraction of it that the run was trained on, or None if unknown.
    """
    for key, share in shares.items():
        if share is not None and share > MAX_OVERLAP_FRACTION:
            message = f"{run.id} was trained on {share:.0%} of the validation data"
            hint = "validate on other data, such as a valid.txt beside train.txt; to extend the corpus, use a mixture"
            raise BadInput(Problem(message, key=key, hint=hint))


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
