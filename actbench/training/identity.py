"""Names runs. A name is a readable prefix plus the hash of the run's *identity*: everything its result depends on.

    bert-nano-raf-s0-b56e7dc3                        recipe, activation, seed, hash
    bert-nano-raf-s0-b56e7dc3-sst2-all-s1-59fa597f   parent, task, training examples, seed, hash

The same command therefore finds its finished run again, and any change that affects the result gives a new run.
Settings at their default are left out, so adding a setting changes no name. tests/training/run_names.yaml pins the
names and the defaults. legacy/compat.py lists the older names under which a run may be stored. That module imports this
one, and the planning code imports both.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Any

from actbench.activations import code_hash
from actbench.activations.custom.sources import TAG
from actbench.activations.registry import is_built_in
from actbench.config import FinetuneSettings, Recipe
from actbench.config.placement import POOLER, placement, short_name
from actbench.config.schema import BertSection, GptSection
from actbench.store import Run, identity_hash
from actbench.store.archive import WEIGHTS

if TYPE_CHECKING:
    from actbench.data.facts import SetFacts
    from actbench.data.tasks.base import TaskData
    from actbench.data.tokens.special_tokens import SpecialTokens

Identity = dict[str, Any]  # JSON data
CodeHashes = Mapping[str, str]  # of the user's activations, by activation site

MAX_NAMED_ACTIVATIONS = 3
WITHOUT_EFFECT = ("logger", "checkpoint_activations")  # settings of a fine-tuning that change no result
SAMPLING = "2022-RAFT"  # names the sampling scheme, to distinguish runs that took 2 N examples from one shuffle


def run_name(recipe: Recipe, identity: Identity, code: CodeHashes) -> str:
    return f"{name_prefix(recipe)}-{identity_hash({**identity, 'code': code})}"


def name_prefix(recipe: Recipe) -> str:
    model = recipe.model
    if not model.has_feed_forward:
        tag: str = model.attention
    elif model.attention == "softmax":
        tag = activation_tag(model)
    else:
        tag = f"{activation_tag(model)}-{model.attention}"
    return f"{recipe.name}-{tag}-s{recipe.seed}"


def activation_tag(model: BertSection | GptSection) -> str:
    """Returns the activation part of a run's name: "gelu", "gelu+raf", or "mixed" for four or more activations."""
    in_layers = [spec for slot, spec in placement(model).items() if slot != POOLER]
    names = dict.fromkeys(short_name(spec.name) for spec in in_layers)
    if len(names) > MAX_NAMED_ACTIVATIONS:
        return "mixed"
    return "+".join(names).lower().replace("/", "-")  # a slash in the name would create a subfolder


def code_hashes(recipe: Recipe, whole_file: bool = False) -> dict[str, str]:
    from actbench.legacy.corrected import correction_tags  # it imports torch

    hashes = {}
    for slot, spec in placement(recipe.model).items():
        if not is_built_in(spec.name) and (digest := code_hash(spec.name, whole_file, spec.options)):
            hashes[slot] = TAG.join([digest, *correction_tags(recipe.model, spec)])
    return hashes


def pretraining_identity(recipe: Recipe, data_hash: str, set_facts: Mapping[str, SetFacts]) -> Identity:
    """Returns the identity of a pre-training run.

    `data_hash` covers the corpus, its split and the tokenizer. `set_facts` is the extra validation sets' metadata.
    """
    identity: Identity = {"kind": "pretrain", "recipe": recipe.identity(), "data": data_hash}
    if set_facts:  # the validation sets affect the recorded results, though not the training
        identity["validation_sets"] = {name: facts["hash"] for name, facts in set_facts.items()}
    return identity


def import_identity(
    recipe: Recipe, file_hashes: Mapping[str, str], special_tokens: SpecialTokens | None, reading: Mapping[str, Any]
) -> Identity:
    """Returns the identity of an imported checkpoint.

    `file_hashes` cover the checkpoint's files, but not all settings stored beside its tokenizer. So the caller passes
    `special_tokens` if they are not the usual ones, and a non-default normaliser in `reading`.
    """
    data: dict[str, Any] = dict(file_hashes)
    if special_tokens:
        data["special_tokens"] = special_tokens._asdict()
    return {"kind": "import", "recipe": recipe.identity(), "data": data, **reading}


def finetuning_name(
    parent: Run, task: str, examples: Mapping[str, str], settings: FinetuneSettings, seed: int, ignored: Collection[str]
) -> str:
    """Returns the name of a run that fine-tunes `parent`. The `ignored` settings are left out of its identity."""
    assert parent.manifest is not None
    left_out = {*WITHOUT_EFFECT, *settings.switched_off, *ignored, "clip_norm"}
    counted = settings.model_dump(mode="json", exclude_defaults=True, exclude=left_out)
    if settings.clip_norm is not None:  # hashed even at its default, because its absence stands for no clipping
        counted["clip_norm"] = settings.clip_norm
    identity = {
        "kind": "finetune",
        "parent": parent.manifest["files"][WEIGHTS],
        "task": task,
        "data": examples,
        "settings": counted,
        "seed": seed,
    }
    size = settings.train_size or "all"
    return f"{parent.id}-{task}-{size}-s{seed}-{identity_hash(identity)}"


def example_hashes(data: TaskData[Any]) -> dict[str, str]:
    """Returns what determines a fine-tuning run's examples: the sampling scheme and the hash of each split."""
    hashes = {"drawing": SAMPLING}
    for split, facts in data.facts["splits"].items():
        hashes[split] = str(facts["examples_sha256"])
    return hashes
