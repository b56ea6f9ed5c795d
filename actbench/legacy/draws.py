"""The key `draws` of a fine-tuning job, which the study files in archives of actbench 0.8 may hold."""

from typing import Any


def without_draws(job: Any) -> Any:
    """Returns a fine-tuning job's section without `draws`. Raises ValueError if it asks for shared subsets."""
    if not isinstance(job, dict):
        return job
    if job.get("draws") not in (None, "per_pair"):
        raise ValueError("delete the key 'draws': each pair is fine-tuned on its own random subsets of the examples")
    return {key: value for key, value in job.items() if key != "draws"}
