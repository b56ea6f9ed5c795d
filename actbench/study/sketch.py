"""Plans a run from its recipe alone, so that a study's cost is known before its corpus is downloaded or tokenised."""

from dataclasses import dataclass
from pathlib import Path

from actbench.config import Recipe
from actbench.config.corpus import Corpus, FilesCorpus, HubCorpus, MixtureCorpus
from actbench.data.corpus.listing import expand
from actbench.data.corpus.split_names import named_splits
from actbench.data.hub import is_downloaded, was_opened
from actbench.data.tokens.packing import needs_download
from actbench.data.tokens.token_files import all_or_no_token_files, open_token_file
from actbench.messages import muted
from actbench.store import identity_hash
from actbench.store.schema import ModelSize
from actbench.training.activation_checks import check_activations
from actbench.training.identity import name_prefix
from actbench.training.plan import model_size
from actbench.training.runtime.footprint import packing_bytes, text_bytes, vocabulary_size
from actbench.training.runtime.hardware import Hardware, choose

QUICK_BYTES = 64 << 20  # a local corpus of up to this size is tokenised within about a minute


@dataclass(frozen=True)
class Sketch:
    """The plan of a run whose corpus has not been read. It cannot be trained.

    A run's name depends on the hash of its tokens, so `folder` only tells the study's runs apart, and does not exist.
    `training_tokens` is the size of the corpus, if it is known, and `cache_bytes` is the disk space for tokenising it.
    """

    recipe: Recipe
    folder: Path
    model: ModelSize
    hardware: Hardware
    training_tokens: int | None
    cache_bytes: int


def is_slow_to_plan(recipe: Recipe, runs: Path) -> bool:
    """Whether naming the recipe's run needs a download, or the first reading of a large corpus."""
    if recipe.corpus.source == "checkpoint":  # reading the study has opened it
        return False
    if recipe.tokenizer.file and not is_downloaded(recipe.tokenizer.file):
        return True
    corpora = [*_parts(recipe.corpus), *recipe.validation.sets.values()]
    if any(isinstance(corpus, HubCorpus) and not was_opened(corpus) for corpus in corpora) or needs_download(recipe):
        return True
    n_bytes = sum(path.stat().st_size for corpus in corpora for path in _files(corpus))
    # Any run of this model, a tuning run too, has left the corpus' hashes and tokens in the cache.
    return n_bytes > QUICK_BYTES and not any(runs.glob(f"{recipe.name}-*-s[0-9]*"))


def sketch(recipe: Recipe, runs: Path) -> Sketch:
    """Raises BadInput if the recipe's files are missing, or if its activation or hardware cannot be used."""
    hardware = choose(recipe.hardware, recipe.model.d_model)
    check_activations(recipe)
    vocabulary = vocabulary_size(recipe.tokenizer)
    sizes = [_corpus_size(part, recipe, vocabulary) for part in _parts(recipe.corpus)]
    training_tokens = sizes[0][0] if len(sizes) == 1 else None
    cache_bytes = int(sum(n_bytes for _, n_bytes in sizes))
    model = model_size(recipe, vocabulary)
    return Sketch(recipe, placeholder(recipe, runs), model, hardware, training_tokens, cache_bytes)


def placeholder(recipe: Recipe, runs: Path) -> Path:
    """Returns the `folder` of the recipe's Sketch."""
    return runs / f"{name_prefix(recipe)}-{identity_hash(recipe.model_dump(mode='json'))}"


def _corpus_size(corpus: Corpus, recipe: Recipe, vocabulary: int) -> tuple[int | None, float]:
    """Returns the training tokens of a corpus, if they are known, and the bytes that it will take in the cache."""
    limit = getattr(corpus, "max_tokens", None)
    paths = _files(corpus)
    if not paths:
        return limit, packing_bytes(recipe, limit or 0)
    if not all_or_no_token_files(paths):
        in_files = int(sum(path.stat().st_size for path in paths) / text_bytes(recipe, 1))
        return None, packing_bytes(recipe, min(in_files, limit or in_files))
    held_out = named_splits(paths, getattr(corpus, "files", ())).held_out
    tokens = sum(open_token_file(path, vocabulary).length for path in paths if path not in held_out)
    if not held_out:
        tokens = int(tokens * (1 - recipe.validation.fraction))
    return min(tokens, limit or tokens), 0  # token files are read in place


def _parts(corpus: Corpus) -> list[Corpus]:
    return list(corpus.parts) if isinstance(corpus, MixtureCorpus) else [corpus]


def _files(corpus: Corpus) -> list[Path]:
    with muted():
        return expand(corpus.files) if isinstance(corpus, FilesCorpus) else []
