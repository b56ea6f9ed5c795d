"""The hash in a trial's name. A request must get the same name in every release, or its trial would not resume."""

from collections.abc import Mapping
from typing import Any

from actbench.config import Recipe
from actbench.legacy.trial_names import FIRST_OPTIONS, hashed_yaml
from actbench.store import identity_hash


def digest(options: Mapping[str, Any], recipe: Recipe) -> str:
    """Returns the hash of a trial's fields and its first recipe.

    A new recipe key at its default changes no hash, and neither does a new option that is off.
    """
    identity = {option: value for option, value in options.items() if value or option in FIRST_OPTIONS}
    # The margin affects no run, so it is not hashed. Otherwise, changing it would rename the trial, and the number of
    # steps that fit in `minutes` would be measured again.
    identity |= {"recipe": hashed_yaml(recipe), "margin": None}
    if identity.get("ladder"):  # a ladder is one study, however many of its rungs are trained
        del identity["minutes"]
    identity.pop("rungs", None)
    return identity_hash(identity)
