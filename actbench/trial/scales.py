"""Plans each activation's scale-matched runs. Activations that are equal after scale matching share their runs.

Scale matching replaces f(x) by c f(kx), with k and c chosen to match GELU's nonlinearity and output RMS at
initialisation.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from actbench.activations.base import UNSCALED, Scale
from actbench.activations.scale import are_same_function
from actbench.config import ActivationSpec, Recipe
from actbench.config.placement import as_recorded, is_scaled, placement
from actbench.config.scale import create_scaled, scale_caveats
from actbench.nn.width import widths
from actbench.study.labels import planned_labels
from actbench.training.identity import code_hashes

MATCHED = "model.activation_scale=matched"
NOT_MATCHED = "this recipe fixes the scale of its initial weights, so the activation is not scale-matched"


@dataclass(frozen=True)
class Scaled:
    """An activation (as it was typed) in one setting, with its unscaled (`written`) and scale-matched recipe.

    If scale matching makes it equal to another activation of the trial, `same_as` is that activation, and the two share
    their scale-matched runs.
    """

    activation: str
    written: Recipe
    matched: Recipe
    same_as: Scaled | None = None
    caveat: str = ""  # why the scale could not be fully matched; empty if it could

    @property
    def trained(self) -> Recipe:
        """The recipe of the runs that give its scale-matched result."""
        return self.matched if self.same_as is None else self.same_as.matched

    @property
    def scale(self) -> Scale:
        """The constants that match the activation to GELU's scale."""
        constants = self.matched.model.activation.matched_scale
        return UNSCALED if constants is None else Scale(constants.input, constants.output)

    @property
    def needs_runs(self) -> bool:
        """Whether the activation needs scale-matched runs of its own."""
        return self.same_as is None and is_scaled(self.matched.model)


def at_both_scales(texts: Iterable[str], recipe_of: Callable[..., Recipe]) -> dict[str, Scaled]:
    """Returns each activation's recipes, keyed by the activation as it was typed.

    An activation that equals an earlier one after scale matching reuses the earlier one's runs. `recipe_of` takes an
    activation as it was typed, and further overrides as "key=value".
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
    """Returns each activation site's spec in the form that a run records.

    In this form, two spellings of an activation compare equal, as do two copies of its file.
    """
    return placement(as_recorded(recipe).model)


def label_among(recipe: Recipe, scaled: Iterable[Scaled]) -> str:
    """Returns the label that the recipe's runs will have in a report on these activations."""
    others = [other for each in scaled for other in (each.written, each.trained)]
    return planned_labels((each, code_hashes(each)) for each in (recipe, *others))[0]


def _are_equal(first: Recipe, second: Recipe) -> bool:
    """Whether scale matching has made two recipes' activations the same function at every activation site."""
    if not is_scaled(first.model) and not is_scaled(second.model):  # both are trained unscaled anyway
        return False
    width_of = widths(first.model)
    if width_of != widths(second.model):
        return False
    for (slot, spec), other in zip(placement(first.model).items(), placement(second.model).values(), strict=True):
        width = width_of[slot]
        if spec != other and (spec.is_block or other.is_block):
            return False
        if spec != other and not are_same_function(create_scaled(spec, width), create_scaled(other, width), width):
            return False
    return True
