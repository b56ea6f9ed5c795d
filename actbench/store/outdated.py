"""Detects runs that an earlier version trained differently from what their recipes say."""

import math

from actbench.store.run import Run


def corrected_faults(run: Run) -> list[str]:
    """Describes the since-fixed bugs that affected this run's pre-training."""
    recipe = run.info["recipe"]
    faults = []
    if "start" not in recipe:  # these two are fixed in every version that records this key
        experts = recipe["model"].get("moe")
        if experts and experts.get("top_k", 1) > 1 and experts.get("router_z"):
            faults.append("a z-loss not divided by top_k")
        if recipe["model"].get("ffn_in_std") == "as_released":
            faults.append("only some weights drawn as released")
    if has_wrong_mixture_weights(run.pretraining):
        faults.append("the mixture weights of another recipe")
    return faults


def has_wrong_mixture_weights(run: Run) -> bool:
    """Whether a mixture was trained with the weights of the recipe that had filled the cache, and not with its own."""
    if not run.info["data"].get("parts"):
        return False
    used_shares = [part["weight"] for part in run.info["data"]["parts"]]
    weights = [part.weight for part in getattr(run.recipe.corpus, "parts", ())]
    stated_shares = [weight / sum(weights) for weight in weights]
    return not all(map(math.isclose, stated_shares, used_shares))
