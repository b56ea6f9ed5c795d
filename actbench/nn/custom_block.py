"""A user's module in the place of the feed-forward block. D is the model's width."""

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
from actbench.activations.custom.blocks.matrices import Matrix, drawn_biases, drawn_parameters, find_matrices
from actbench.activations.custom.loading import error_text
from actbench.activations.validation import validate_options
from actbench.config.schema import ActivationSpec
from actbench.errors import BadInput, Problem


class CustomBlock(nn.Module):
    """Holds the user's module. It is no slot of an activation, so all its parameters are trained as weights.

    The model applies the recipe's dropout to every block's output. The module's own is off, unless an option sets it.
    """

    switched_off: tuple[float, ...] = ()  # rates of dropout
    skipped_calls: tuple[float, ...] = ()  # those of them that belong to no module

    def __init__(self, d_model: int, spec: ActivationSpec, model: BlockContext):
        super().__init__()
        self.width = model.inner_width  # which the module is offered, and may ignore
        try:
            cls = get(spec.name)
            self.blueprint = BlockFactory(cls, validate_options(cls, spec.options), d_model, model)
            block = self.blueprint.build()
            if AS_RELEASED not in spec.options:
                self.switched_off = unwanted_dropout(self.blueprint)
                self.skipped_calls = unwanted_dropout_calls(self.blueprint)
        except Exception as error:  # a user's own code may raise anything
            message = f"does not work at a width of {d_model}, and {self.width} inside: {error_text(error)}"
            hint = "to choose the inner width yourself, set model.d_ff and model.ffn_width=fixed"
            raise BadInput(Problem(message, key=spec.name, hint=hint)) from None
        switch_off_modules(block, self.switched_off)
        self.block: Activation = block.to(torch.get_default_device())

    @cached_property
    def roles(self) -> dict[str, Matrix]:
        """The matrices by the names that they have in FeedForward; further ones are "2.up", "2.down" and so on."""
        return find_matrices(self.blueprint)

    def matrices(self) -> dict[str, nn.Parameter]:
        """The parameter that holds each of the `roles`. A table of coefficients or a router is not among them."""
        return {role: self.block.get_parameter(matrix.parameter) for role, matrix in self.roles.items()}

    def drawn_matrices(self) -> dict[str, Matrix]:
        """Those of the `roles` that the constructor starts at random."""
        drawn = drawn_parameters(self.blueprint)
        return {role: matrix for role, matrix in self.roles.items() if matrix.parameter in drawn}

    def started_anew(self) -> set[str]:
        """The names of the parameters that the model starts as it does FeedForward's."""
        return {matrix.parameter for matrix in self.drawn_matrices().values()}.union(drawn_biases(self.blueprint))

    def forward(self, x: Tensor) -> Tensor:
        """(..., D) -> (..., D). It runs in the model's precision: an activation's `forward` would enforce fp32."""
        if self.skipped_calls:
            with WithoutDropout(self.skipped_calls):
                return self.block.compute(x)
        return self.block.compute(x)


def custom_coefficients(model: nn.Module) -> set[nn.Parameter]:
    """The parameters of users' blocks that are not matrices."""
    coefficients: set[nn.Parameter] = set()
    for module in model.modules():
        if isinstance(module, CustomBlock):
            coefficients |= set(module.parameters()) - set(module.matrices().values())
    return coefficients
