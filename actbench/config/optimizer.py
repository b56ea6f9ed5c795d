"""The `optimizer` and `schedule` sections of a recipe: how weights and activation coefficients are trained."""

from typing import Annotated, Any, Literal

from pydantic import Field, model_validator

from actbench.config.model import Selector
from actbench.config.optimizers import OPTIMIZERS, Optimizer
from actbench.config.section import Fraction, NonNegativeFloat, Positive, PositiveFloat, Section, Several

LR_KEY = "optimizer.lr"
COEFFICIENT_LR_KEY = "optimizer.activation.lr"
LR_KEYS = (LR_KEY, COEFFICIENT_LR_KEY, "optimizer.activation.lr_multiplier")  # in the order in which they are tuned
MATRIX_LR_KEYS = tuple(f"optimizer.{each.lr_key}" for each in OPTIMIZERS.values() if each.lr_key)


class ActivationOptimizer(Section):
    lr: PositiveFloat | None = None
    """learning rate of the activations' coefficients (their trainable parameters)"""
    lr_multiplier: PositiveFloat | None = None
    """instead of `lr`: the coefficients' learning rate as a multiple of `optimizer.lr`; null: the activation's own
    default, usually 1"""
    weight_decay: NonNegativeFloat | None = None
    """weight decay of the coefficients; null: the activation's own default (not that of an `inner` activation), usually
    0"""
    schedule: Literal["same", "constant"] = "same"
    """the coefficients' learning-rate schedule. `same`: that of the weights; `constant`: constant after the warm-up, as
    in RAFT"""
    frozen: bool = False
    """the coefficients are not trained"""
    unfreeze_after: Positive | None = None
    """keeps the coefficients frozen for this many steps, and then trains them"""
    whiten: bool = False
    """trains the coefficients in [whitened coordinates](#whitening-and-separate-gradient-clipping), a form of
    preconditioning; on
    by default if the activation was swapped into a trained model"""
    clip_apart: bool = False
    """separate gradient clipping: clips the coefficients' gradient by its own norm, separately from the weights'; on by
    default if the activation was swapped into a trained model"""

    @model_validator(mode="after")
    def _no_contradiction(self) -> ActivationOptimizer:
        for pair in ALTERNATIVES:
            if all(getattr(self, key) for key in pair):
                raise ValueError(f"give {' or '.join(pair)}, not both (null or false unsets an inherited key)")
        return self


ALTERNATIVES = (("lr", "lr_multiplier"), ("frozen", "unfreeze_after"))


class ActivationOptimizerOverride(Selector, ActivationOptimizer):
    """Optimiser settings for the coefficients of the selected slots. Omitted keys are inherited."""

    @model_validator(mode="after")
    def _not_empty(self) -> ActivationOptimizerOverride:
        if not self.model_fields_set & set(ActivationOptimizer.model_fields):
            raise ValueError(f"has no effect: give one of {', '.join(ActivationOptimizer.model_fields)}")
        return self

    def over(self, base: ActivationOptimizer) -> ActivationOptimizer:
        """Returns `base` updated with this override. Setting one key of a pair in ALTERNATIVES resets the other."""
        fields = ActivationOptimizer.model_fields
        changes = {key: getattr(self, key) for key in fields if key in self.model_fields_set}
        resets: dict[str, Any] = {}
        for pair in ALTERNATIVES:
            if changes.keys() & set(pair):
                resets |= {key: fields[key].default for key in pair}
        return base.model_copy(update=resets | changes)


class _Choice(Section):
    kind: Literal[*OPTIMIZERS] = "adamw"  # type: ignore[valid-type]
    """the optimiser. `muon`: [Muon](#muon) for the weight matrices of the Transformer blocks, and AdamW for everything
    else"""
    lr: PositiveFloat = 1e-3
    """peak learning rate"""


# pydantic lists the keys of the last base class first. The order of the keys is part of a trial's name.
class OptimizerSection(*(optimizer.keys for optimizer in OPTIMIZERS.values()), _Choice):  # type: ignore[misc]
    weight_decay: NonNegativeFloat = 0.01
    """weight decay of the weight matrices"""
    clip_norm: PositiveFloat | None = 1.0
    """the maximum gradient norm; null: no gradient clipping"""
    activation: ActivationOptimizer = ActivationOptimizer()
    """optimiser settings for [the activations' coefficients](#coefficients)"""
    activation_overrides: Several[ActivationOptimizerOverride] = ()
    """overrides of `activation` for individual layers"""

    @model_validator(mode="after")
    def _keys_fit_the_kind(self) -> OptimizerSection:
        for optimizer in OPTIMIZERS.values():
            for key in optimizer.exclusive_keys:
                if getattr(self, key) is not None and optimizer not in self.in_use:
                    raise ValueError(f"{key}: only with kind {optimizer.kind}")
        return self

    @property
    def in_use(self) -> list[Optimizer]:
        """The optimiser that `kind` names, followed by AdamW if that trains the other parameters."""
        chosen = OPTIMIZERS[self.kind]
        return [chosen, OPTIMIZERS["adamw"]] if chosen.matrices_only else [chosen]

    @property
    def matrix_lr(self) -> float:
        """The peak learning rate of an optimiser that trains only the blocks' weight matrices."""
        key = OPTIMIZERS[self.kind].lr_key
        return float((key and getattr(self, key)) or self.lr)


class ScheduleSection(Section):
    kind: Literal["linear", "cosine", "constant", "wsd"] = "linear"
    """the shape of the learning-rate schedule after a linear warm-up. `wsd`: warmup-stable-decay, which keeps the peak
    learning rate and ends with a linear decay"""
    warmup_fraction: Fraction = 0.01
    """the fraction of the budget used for warm-up"""
    final_fraction: Fraction = 0.0
    """the final learning rate, as a fraction of the peak learning rate"""
    decay_fraction: Annotated[float, Field(gt=0, le=1)] = 0.2
    """the fraction of the budget used for the decay, with `kind: wsd`"""

    @model_validator(mode="after")
    def _decay_fits(self) -> ScheduleSection:
        if self.kind != "wsd" and self.decay_fraction != ScheduleSection.model_fields["decay_fraction"].default:
            raise ValueError("decay_fraction: only with kind wsd")
        if self.kind == "wsd" and self.warmup_fraction + self.decay_fraction > 1:
            raise ValueError("warmup_fraction and decay_fraction add up to more than the whole budget")
        return self
