"""Implements `Recipe.identity`: the recipe's contribution to the hash in a run's name.

training/identity.py adds the hashes of the data and of the user's code, and builds the name.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from actbench.activations import canonical, has_coefficients
from actbench.config.model import ActivationSpec, GptSection
from actbench.config.placement import coefficient_settings, placement, short_name

if TYPE_CHECKING:
    from actbench.config.schema import Recipe

# Keys that locate data or say how to read it. A run's identity uses hashes of the data instead.
DATA_PATH_KEYS: dict[str, Any] = {
    "corpus": {
        "files": True,
        "checkpoint": True,
        "literal_end_of_text": True,
        "validate_on_test": True,
        "parts": {"__all__": {"files", "literal_end_of_text", "validate_on_test"}},
    },
    "tokenizer": {"file"},
    "validation": {"sets"},
    # `positions` follows from the parent's weights. `skipped_sequences` varies with the seed, and runs that differ only
    # in their seed must stay comparable.
    "start": {"run", "positions", "skipped_sequences"},
}
# Keys of `hardware` that change how a run is computed but affect its result only through rounding in sums.
EXECUTION_KEYS = ("strategy", "devices", "nodes", "checkpoint_activations", "peak_tflops")
LEFT_OUT: dict[str, Any] = {"name": True, "logging": True, "hardware": set(EXECUTION_KEYS), **DATA_PATH_KEYS}


def recipe_identity(recipe: Recipe) -> dict[str, Any]:
    identity = recipe.model_dump(mode="json", exclude_defaults=True, exclude=LEFT_OUT)
    if not identity.get("hardware"):
        identity.pop("hardware", None)
    if recipe.start and recipe.start.skipped_sequences:
        identity["start"]["skipped_sequences"] = recipe.start.skipped_sequences

    # Two recipes may describe the same activations with different overrides, so the identity lists the activation
    # of every slot (a layer, or the pooler).
    placed = placement(recipe.model)
    model = identity.setdefault("model", {})
    model.pop("activation_overrides", None)
    model.pop("activation_scale", None)  # the resulting scale constants are listed instead
    model["activation"] = {slot: _activation_identity(spec) for slot, spec in placed.items()}

    optimizer = identity.setdefault("optimizer", {})
    optimizer.pop("activation_overrides", None)
    optimizer["activation"] = {}
    for slot, settings in coefficient_settings(recipe.optimizer, list(placed)).items():
        optimizer["activation"][slot] = settings.model_dump(mode="json", exclude_defaults=True)

    _keep_released_names(model, recipe)
    return identity


def _activation_identity(spec: ActivationSpec) -> dict[str, Any]:
    identity = {**canonical(spec.name, spec.options), "name": short_name(spec.name)}
    if spec.matched_scale:
        identity["matched_scale"] = spec.matched_scale.model_dump()
    return identity


def _keep_released_names(model: dict[str, Any], recipe: Recipe) -> None:
    """Edits the model's identity so that a run keeps its name from earlier releases, unless its result has changed."""
    if isinstance(recipe.model, GptSection) and recipe.model.moe:
        moe = recipe.model.moe
        model["moe"].pop("load_balance_over", None)  # "micro_batch" was the default once
        if recipe.batch.accumulate > 1 and moe.load_balance_over == "step":
            model["moe"]["load_balance_over"] = "step"
        # Earlier releases did not divide the router's z-loss by top_k. This key gives today's runs another name.
        if moe.top_k > 1 and moe.router_z > 0:
            model["moe"]["router_z_over"] = "top_k"
        specs = placement(recipe.model).values()
        if not any(has_coefficients(spec.name, spec.options) for spec in specs):
            model["moe"].pop("activation_sharing", None)
    if model.get("ffn_in_std") == "as_released":
        model["ffn_in_std"] = "all as released"  # "as_released" used to change only ffn_in
    if model.get("n_kv_heads") == recipe.model.n_heads:
        del model["n_kv_heads"]
