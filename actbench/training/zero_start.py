"""Rejects an activation that is initially zero in a model with zero-init output projections."""

import torch

from actbench.activations import create
from actbench.config import Recipe
from actbench.config.placement import placement
from actbench.errors import BadInput, Problem
from actbench.nn.width import widths


def check_zero_start(recipe: Recipe) -> None:
    """Raises BadInput if both an activation and the output projection after it are initialised to zero.

    Neither would ever train, because the gradient of each has the other as a factor.
    """
    model = recipe.model
    if model.family != "gpt" or model.init_outputs != "zero" or recipe.start is not None:
        return
    width_of = widths(model)
    for slot, spec in placement(model).items():
        if spec.is_block:  # a block's output projection is zero-initialised only if it can train from there
            continue
        activation = create(spec.name, width=width_of[slot], **spec.options)
        shape = (2 if activation.gated else 1, 2, 8, width_of[slot])
        inputs = torch.randn(shape, generator=torch.Generator().manual_seed(0))
        if not activation(*inputs).any():
            message = (
                "is initially the zero function, and the projection after it is zero-initialised: neither would train"
            )
            raise BadInput(Problem(message, key=spec.name, hint="--set model.init_outputs=scaled"))
