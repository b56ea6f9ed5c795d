"""The registry of optimisers: one entry for each value of `optimizer.kind`.

An entry holds what recipes, plans and reports need to know without importing torch. The update itself is in
training/optimization/KIND.py. CONTRIBUTING.md has an example.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import Field, Strict

from actbench.config.section import PositiveFloat, Section

Beta = Annotated[float, Field(ge=0, lt=1)]


@dataclass(frozen=True)
class Optimizer:
    kind: str
    keys: type[Section]
    """The keys that it adds to `optimizer`. Reports show those with a `title`. With another optimiser, a key whose
    default is null is refused, and the others are ignored, so that a recipe can extend one with another optimiser."""
    title: str
    """Its name in reports."""
    moments: int
    """The numbers that it stores for each parameter, in fp32."""
    matrices_only: bool = False
    """It trains the blocks' weight matrices, each as a whole, and AdamW trains the rest. The key KIND_lr, if it has
    one, is then the matrices' learning rate."""
    try_lr: float | None = None
    """Its learning rate in the GPT of `actbench try`. None if recipes/femto/ has that GPT's recipes for it."""

    @property
    def lr_key(self) -> str | None:
        key = f"{self.kind}_lr"
        return key if key in self.keys.model_fields else None

    @property
    def exclusive_keys(self) -> list[str]:
        """The keys that must be null with another optimiser."""
        return [key for key, field in self.keys.model_fields.items() if field.default is None]

    def shown_settings(self, section: Section) -> dict[str, Any]:
        """Returns the values of its keys in a recipe's `optimizer` section, as JSON data and by title."""
        values = section.model_dump(mode="json")
        return {field.title: values[key] for key, field in self.keys.model_fields.items() if field.title}


OPTIMIZERS: dict[str, Optimizer] = {}


def register[S: type[Section]](kind: str, **entry: Any) -> Callable[[S], S]:
    """Decorates the class of an optimiser's keys. `entry` has the other fields of `Optimizer`."""

    def add(keys: S) -> S:
        OPTIMIZERS[kind] = Optimizer(kind, keys, **entry)
        return keys

    return add


@register("adamw", title="AdamW", moments=2)
class AdamWKeys(Section):
    """Loshchilov & Hutter 2019."""

    betas: Annotated[tuple[Beta, Beta], Strict(False)] = Field((0.9, 0.98), title="betas")
    """AdamW's betas"""
    eps: PositiveFloat = 1e-8
    """AdamW's epsilon"""
    eps_before_bias_correction: bool = False
    """adds `eps` before Adam's bias correction, like the AdamW of `transformers` 4; early steps are then smaller"""


@register("muon", title="Muon", moments=1, matrices_only=True)
class MuonKeys(Section):
    """Jordan et al. 2024."""

    muon_lr: PositiveFloat | None = Field(None, title="peak learning rate")
    """peak learning rate of Muon, whose steps are scaled to the size of AdamW's; null: `lr`"""
    muon_momentum: Beta = Field(0.95, title="momentum")
    """Muon's momentum, with `kind: muon`. Runs of a few hundred steps do better with a lower value"""
