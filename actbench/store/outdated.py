"""Detects runs that an earlier version trained differently from what their recipes say."""

import math

from actbench.store.run import Run


def corrected_faults(run: Run) -> list[str]:
    """Describes the since-fixed bugs that affected this run's pre-training."""
    recipe = run.info["recipe"]
    experts = recipe["model"].get("moe") or {}
    is_old = "start" not in recipe  # the first two are fixed in every version that records this key
    faults = {
        "a z-loss not divided by top_k": is_old and experts.get("top_k", 1) > 1 and experts.get("router_z"),
        "only some weights drawn as released": is_old and recipe["model"].get("ffn_in_std") == "as_released",
        "the mixture weights of another recipe": has_wrong_mixture_weights(run.pretraining),
    }
    return [fault for fault, applies in faults.items() if applies]


def has_wrong_mixture_weights(run: Run) -> bool:
    """Whether a mixture was trained with the weights of the recipe that had filled the cache, and not with its own."""
    used = [part["weight"] for part in run.info["data"].get("parts", ())]
    stated = [part.weight for part in getattr(run.recipe.corpus, "parts", ())] if used else []
    return any(not math.isclose(weight / sum(stated), share) for weight, share in zip(stated, used, strict=False))
