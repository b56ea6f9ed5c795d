"""Which keys of a recipe change when the same set-up is trained at another size."""

from collections.abc import Iterable

SIZE_KEYS = (
    "model.n_layers",
    "model.d_model",
    "model.d_ff",
    "model.n_heads",
    "model.n_kv_heads",
    "model.moe.d_expert",
    "model.moe.experts",
)
# A larger model usually gets more tokens, larger batches and a lower learning rate.
SIZE_DEPENDENT_KEYS = (
    "name",
    "budget",
    "batch",
    "optimizer.lr",
    "schedule.warmup_fraction",
    "validation.sequences",
    "validation.every_steps",
    "checkpoint",
    "hardware",
)


def size_independent_key(settings: Iterable[tuple[str, object]]) -> str:
    """Serialises a recipe's dotted keys and values, except SIZE_KEYS and SIZE_DEPENDENT_KEYS.

    The result is equal for all model sizes of one set-up.
    """
    prefixes = tuple(f"{key}." for key in (*SIZE_KEYS, *SIZE_DEPENDENT_KEYS))
    return str([(key, value) for key, value in settings if not f"{key}.".startswith(prefixes)])
