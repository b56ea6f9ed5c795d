"""An activation that leaked future tokens in any GPT run gets no verdict, even if its other runs finished."""

from collections.abc import Sequence

from actbench.config.placement import placement
from actbench.store import Run, identity_hash


def discredited(runs: Sequence[Run]) -> set[str]:
    """Returns the IDs of the runs that leaked future tokens, and of the finished runs with the same activation."""
    leaking = {_activation(run) for run in runs if run.leaked}
    if not leaking:
        return set()
    return {run.id for run in runs if (run.leaked or run.is_finished) and _activation(run) in leaking}


def _activation(run: Run) -> str:
    """Returns a hash of the model family and of the activation's code and options. It ignores scale matching."""
    model = run.recipe.model
    options = {slot: spec.options for slot, spec in placement(model).items()}
    return identity_hash({"family": model.family, "code": run.info.get("code"), "options": options})
