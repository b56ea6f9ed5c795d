"""BlockFactory: a block's constructor call, which can be repeated with another seed or with one setting changed."""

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
    cls: type[Activation]
    options: Mapping[str, Any] = field(hash=False)
    width: int
    model: BlockContext = field(default_factory=BlockContext)

    def build(self, seed: int = 0) -> Any:
        """Returns a new block on the CPU. `.module` is the user's module, and `.options` its constructor arguments."""
        with on_cpu():
            return construct_custom(self.cls, self.options, self.width, self.model._replace(seed=seed))

    def tokens(self, count: int) -> Tensor:
        """Returns fixed standard normal inputs of shape (count, D)."""
        return torch.randn(count, self.width, generator=torch.Generator().manual_seed(1))

    def settings(self) -> dict[str, Any]:
        """Returns the value of every argument, and of every config field that the block reads ("config.n_embd")."""
        block = self.build()
        with suppress(Exception):  # some fields may be read only in the forward pass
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
        return replace(self, options=with_setting(self.options, setting, value))


@contextmanager
def observing() -> Iterator[None]:
    """A context for probing a block: seeded, silent, in eager mode, on the CPU and without side effects."""
    with silenced(), on_cpu(), isolated(), torch.no_grad(), torch.compiler.set_stance("force_eager"):
        yield
