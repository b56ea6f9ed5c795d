"""The `optimizer` and `schedule` sections of a recipe: how the weights and the activations' coefficients learn."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field, Strict, model_validator

from actbench.config.model import Selector
from actbench.config.section import Fraction, NonNegativeFloat, Positive, PositiveFloat, Section, Several


class ActivationOptimizer(Section):
    """How the activations' own coefficients learn."""

    lr: PositiveFloat | None = None
    """their learning rate"""
    lr_multiplier: PositiveFloat | None = None
    """or their rate relative to `optimizer.lr`; null: the activation's own, mostly 1"""
    weight_decay: NonNegativeFloat | None = None
    """null: the activation's own (not an `inner` one's), mostly 0"""
    schedule: Literal["same", "constant"] = "same"
    """`constant`: flat after the warm-up, as in RAFT"""
    frozen: bool = False
    """the coefficients are not trained"""
    unfreeze_after: Positive | None = None
    """steps for which they stay frozen"""
    whiten: bool = False
    """trains them in [whitened coordinates](#whitening-and-clipping-apart); on by default after a swap"""
    clip_apart: bool = False
    """clips their gradient by its own norm, apart from the weights'; on by default after a swap"""

    @model_validator(mode="after")
    def _no_contradiction(self) -> ActivationOptimizer:
        for pair in ALTERNATIVES:
            if all(getattr(self, key) for key in pair):
                raise ValueError(f"give {' or '.join(pair)}, not both (null or false unsets an inherited key)")
        return self


ALTERNATIVES = (("lr", "lr_multiplier"), ("frozen", "unfreeze_after"))


class ActivationOptimizerOverride(Selector, ActivationOptimizer):
    """How the coefficients of some slots learn, where that differs; keys that are left out are inherited."""

    @model_validator(mode="after")
    def _not_empty(self) -> ActivationOptimizerOverride:
        if not self.model_fields_set & set(ActivationOptimizer.model_fields):
            raise ValueError(f"has no effect: give one of {', '.join(ActivationOptimizer.model_fields)}")
        return self

    def over(self, base: ActivationOptimizer) -> ActivationOptimizer:
        """Returns `base` updated with this override; setting a key resets its partner in ALTERNATIVES."""
        fields = ActivationOptimizer.model_fields
        changes = {key: getattr(self, key) for key in fields if key in self.model_fields_set}
        resets: dict[str, Any] = {}
        for pair in ALTERNATIVES:
            if changes.keys() & set(pair):
                resets |= {key: fields[key].default for key in pair}
        return base.model_copy(update=resets | changes)


Beta = Annotated[float, Field(ge=0, lt=1)]


class OptimizerSection(Section):
    """AdamW (Loshchilov & Hutter 2019), alone or with Muon (Jordan et al. 2024)."""

    kind: Literal["adamw", "muon"] = "adamw"
    """`muon`: [Muon](#muon) for the matrices of the blocks, and AdamW for everything else"""
    lr: PositiveFloat = 1e-3
    """peak learning rate"""
    muon_lr: PositiveFloat | None = None
    """peak learning rate of Muon, whose steps are scaled to the size of AdamW's; null: `lr`"""
    muon_momentum: Beta = 0.95
    """with kind `muon`. A training of a few hundred steps does better with less"""
    betas: Annotated[tuple[Beta, Beta], Strict(False)] = (0.9, 0.98)
    """of AdamW"""
    eps: PositiveFloat = 1e-8
    """of AdamW"""
    eps_before_bias_correction: bool = False
    """adds `eps` before Adam's bias correction, as the AdamW of `transformers` 4 does; early steps are then smaller"""
    weight_decay: NonNegativeFloat = 0.01
    """of matrices"""
    clip_norm: PositiveFloat | None = 1.0
    """limit of the gradient's norm; null: none"""
    activation: ActivationOptimizer = ActivationOptimizer()
    """[the activations' own coefficients](#coefficients)"""
    activation_overrides: Several[ActivationOptimizerOverride] = ()
    """the same for some slots, where it differs"""

    @model_validator(mode="after")
    def _muon_lr_needs_muon(self) -> OptimizerSection:
        if self.muon_lr is not None and self.kind != "muon":
            raise ValueError("muon_lr: only with kind muon")
        return self


class ScheduleSection(Section):
    """The learning rate over training."""

    kind: Literal["linear", "cosine", "constant"] = "linear"
    """its shape after a linear warm-up"""
    warmup_fraction: Fraction = 0.01
    """share of the budget"""
    final_fraction: Fraction = 0.0
    """share of the peak rate at the end"""
