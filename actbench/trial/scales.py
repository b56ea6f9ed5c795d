"""Decides which runs show each activation of a trial at GELU's scale. Runs that would be equal are trained once."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property

from actbench.activations.base import UNSCALED, Scale
from actbench.activations.scale import are_same_function
from actbench.config import ActivationSpec, Recipe
from actbench.config.placement import as_recorded, is_scaled, placement
from actbench.config.scale import create_scaled, scale_caveats
from actbench.nn.width import widths
from actbench.study.labels import planned_labels
from actbench.training.block_notes import feed_forward_has_biases
from actbench.training.identity import code_hashes

MATCHED = "model.activation_scale=matched"
NOT_MATCHED = "this recipe fixes the scale of its initial weights, so it is not matched"


@dataclass(frozen=True)
class Scaled:
    """An activation in one setting, by its command-line text: its recipe as `written`, and as `matched`.

    If it is then the same function as another activation of the trial, `same_as` is that one, whose runs stand for it.
    """

    activation: str
    written: Recipe
    matched: Recipe
    same_as: "Scaled | None" = None
    caveat: str = ""  # where the rule of matching does not apply

    @property
    def trained(self) -> Recipe:
        """The recipe of the runs that show it at GELU's scale."""
        return self.matched if self.same_as is None else self.same_as.matched

    @property
    def scale(self) -> Scale:
        """The constants that bring it to GELU's scale."""
        constants = self.matched.model.activation.matched_scale
        return UNSCALED if constants is None else Scale(constants.input, constants.output)

    @cached_property
    def has_biases(self) -> bool:
        """Whether the layers of its feed-forward block have biases."""
        return feed_forward_has_biases(self.written.model)

    @property
    def needs_runs(self) -> bool:
        """Whether it must be trained once more, at GELU's scale."""
        return self.same_as is None and is_scaled(self.matched.model)


def at_both_scales(texts: Iterable[str], recipe_of: Callable[..., Recipe]) -> dict[str, Scaled]:
    """Each activation by its text. An earlier one stands for later ones that are the same function once scaled.

    `recipe_of` takes an activation's text and further changes, as "key=value".
    """
    scaled: dict[str, Scaled] = {}
    for text in dict.fromkeys(texts):
        written = recipe_of(text)
        if written.start is not None or getattr(written.model, "ffn_in_std", None) == "as_released":
            scaled[text] = Scaled(text, written, written, caveat=NOT_MATCHED)
            continue
        matched = recipe_of(text, MATCHED)
        same_as = next((other for other in scaled.values() if _are_equal(matched, other.matched)), None)
        caveat = scale_caveats(matched.model).get(matched.model.activation.name, "")
        scaled[text] = Scaled(text, written, matched, same_as, caveat)
    return scaled


def placed(recipe: Recipe) -> dict[str, ActivationSpec]:
    """The activation of each slot as a run records it, so that two spellings or two copies of a file are equal."""
    return placement(as_recorded(recipe).model)


def label_among(recipe: Recipe, scaled: Iterable[Scaled]) -> str:
    """The label that the recipe's runs will have in the report of these activations."""
    others = [other for each in scaled for other in (each.written, each.trained)]
    return planned_labels((each, code_hashes(each)) for each in (recipe, *others))[0]


def _are_equal(first: Recipe, second: Recipe) -> bool:
    """Whether matching has made two recipes' activations the same function in every slot."""
    if not is_scaled(first.model) and not is_scaled(second.model):  # both are trained as written anyway
        return False
    width_of = widths(first.model)
    if width_of != widths(second.model):
        return False
    for (slot, ours), theirs in zip(placement(first.model).items(), placement(second.model).values(), strict=True):
        width = width_of[slot]
        if ours != theirs and (ours.is_block or theirs.is_block):
            return False
        if ours != theirs and not are_same_function(create_scaled(ours, width), create_scaled(theirs, width), width):
            return False
    return True
