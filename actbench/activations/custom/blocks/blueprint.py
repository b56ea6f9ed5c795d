"""One call of a block's constructor, which can be repeated with another seed or with one setting changed."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from typing import Any, Self

import torch
from torch import Tensor

from actbench.activations.arguments import BlockContext
from actbench.activations.base import Activation
from actbench.activations.context import on_cpu
from actbench.activations.custom.blocks.arguments import Config, block_parameters, with_setting
from actbench.activations.custom.construction import construct_custom
from actbench.activations.custom.isolation import isolated, silenced


@dataclass(frozen=True)
class BlockFactory:
    """A block's class and options, the model's width D, and what else it may know of the model."""

    cls: type[Activation]
    options: Mapping[str, Any] = field(hash=False)
    width: int
    model: BlockContext = field(default_factory=BlockContext)

    def build(self, seed: int = 0) -> Any:
        """A new block on the CPU. Its `module` is the user's, and its `options` are what that has received."""
        with on_cpu():
            return construct_custom(self.cls, self.options, self.width, self.model._replace(seed=seed))

    def tokens(self, count: int) -> Tensor:
        """Standard normal inputs (count, D), always the same."""
        return torch.randn(count, self.width, generator=torch.Generator().manual_seed(1))

    def settings(self) -> dict[str, Any]:
        """The value of every argument, and of every field that the block reads, as in "config.n_embd"."""
        block = self.build()
        with suppress(Exception):  # it may read a field only when it is called
            block.compute(self.tokens(2))
        defaults = {parameter.name: parameter.default for parameter in block_parameters(self.cls)}
        settings: dict[str, Any] = {}
        for name, value in (defaults | block.options).items():
            if isinstance(value, Config):
                settings |= {f"{name}.{key}": entry for key, entry in value.fields_read().items()}
            else:
                settings[name] = value
        return settings

    def changed(self, setting: str, value: Any) -> Self:
        """The same call with an option that gives one of its `settings` this value."""
        return replace(self, options=with_setting(self.options, setting, value))


@contextmanager
def observing() -> Iterator[None]:
    """Lets the body run a block seeded, uncompiled and on the CPU, without a trace in the process."""
    with silenced(), on_cpu(), isolated(), torch.no_grad(), torch.compiler.set_stance("force_eager"):
        yield
