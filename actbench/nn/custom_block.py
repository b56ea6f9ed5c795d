"""A user's module that replaces the whole feed-forward block. D is the model's width."""

from functools import cached_property

import torch
from torch import Tensor, nn

from actbench.activations import Activation, get
from actbench.activations.arguments import AS_RELEASED, BlockContext
from actbench.activations.custom.blocks.behaviour import (
    WithoutDropout,
    switch_off_modules,
    unwanted_dropout,
    unwanted_dropout_calls,
)
from actbench.activations.custom.blocks.blueprint import BlockFactory
from actbench.activations.custom.blocks.matrices import Matrix, find_matrices, random_biases, random_parameters
from actbench.activations.custom.loading import error_text
from actbench.activations.validation import validate_options
from actbench.config.schema import ActivationSpec
from actbench.errors import BadInput, Problem


class CustomBlock(nn.Module):
    """Wraps the user's module. It does not count as an activation, so all its parameters train as ordinary weights.

    The model applies the recipe's dropout to every block's output. The module's own dropout is disabled, unless an
    option sets it.
    """

    switched_off: tuple[float, ...] = ()  # the dropout probabilities that were disabled
    skipped_calls: tuple[float, ...] = ()  # the subset of `switched_off` from functional calls, not from modules

    def __init__(self, d_model: int, spec: ActivationSpec, model: BlockContext):
        super().__init__()
        self.width = model.inner_width  # offered to the module, which may ignore it
        try:
            cls = get(spec.name)
            self.blueprint = BlockFactory(cls, validate_options(cls, spec.options), d_model, model)
            block = self.blueprint.build()
            if AS_RELEASED not in spec.options:
                self.switched_off = unwanted_dropout(self.blueprint)
                self.skipped_calls = unwanted_dropout_calls(self.blueprint)
        except Exception as error:  # a user's own code may raise anything
            message = (
                f"does not work at a model width of {d_model} and an inner width of {self.width}: {error_text(error)}"
            )
            hint = "to choose the inner width yourself, set model.d_ff and model.ffn_width=fixed"
            raise BadInput(Problem(message, key=spec.name, hint=hint)) from None
        switch_off_modules(block, self.switched_off)
        self.block: Activation = block.to(torch.get_default_device())

    @cached_property
    def projections(self) -> dict[str, Matrix]:
        """The module's weight matrices, by the projection of FeedForward that each corresponds to.

        The keys are "gate", "up" and "down", and then "2.up", "2.down" and so on. Coefficient tables and routers are
        left out.
        """
        return find_matrices(self.blueprint)

    def matrices(self) -> dict[str, nn.Parameter]:
        """Returns the parameter that holds each projection. The gate and up projections may share one."""
        return {name: self.block.get_parameter(matrix.parameter) for name, matrix in self.projections.items()}

    def random_projections(self) -> dict[str, Matrix]:
        """Returns the projections that the module's constructor initialises randomly."""
        random = random_parameters(self.blueprint)
        return {name: matrix for name, matrix in self.projections.items() if matrix.parameter in random}

    def reinitialised_parameters(self) -> set[str]:
        """Returns the names of the random weights and biases, which the model initialises like FeedForward's."""
        weights = {matrix.parameter for matrix in self.random_projections().values()}
        return weights.union(random_biases(self.blueprint))

    def forward(self, x: Tensor) -> Tensor:
        """(..., D) -> (..., D), in the model's precision. Calls `compute`, because `forward` would enforce fp32."""
        if self.skipped_calls:
            with WithoutDropout(self.skipped_calls):
                return self.block.compute(x)
        return self.block.compute(x)


def custom_coefficients(model: nn.Module) -> set[nn.Parameter]:
    """Returns the parameters of custom blocks other than their weight matrices."""
    coefficients: set[nn.Parameter] = set()
    for module in model.modules():
        if isinstance(module, CustomBlock):
            coefficients |= set(module.parameters()) - set(module.matrices().values())
    return coefficients
