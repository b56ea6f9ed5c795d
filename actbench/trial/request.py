"""The request behind one call of `actbench try`: the activations, and the recipes in which they are compared."""

import json
import re
import shlex
from dataclasses import asdict, dataclass, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from actbench.activations import canonical
from actbench.activations.arguments import BLOCK
from actbench.activations.options import looks_like_block
from actbench.activations.registry import is_built_in
from actbench.analysis.verdicts import ENOUGH_PAIRS, MARGIN
from actbench.config import ActivationSpec, Recipe, load_recipe
from actbench.config.placement import activation_spec, short_name
from actbench.config.reading.resolve import Source, apply_overrides
from actbench.errors import BadInput
from actbench.store.index import flat
from actbench.study.shorter import why_not_shortened
from actbench.trial.modes import LADDER, ONE_LENGTH, QUICK, THOROUGH, USUAL, Mode
from actbench.trial.names import digest
from actbench.trial.scales import Scaled, at_both_scales
from actbench.trial.settings import FALLBACK_RECIPE, Setting, budget_of, optimizer_of

VALIDATIONS, MIN_STEPS_BETWEEN = 12, 20  # the validation schedule if --steps or --minutes sets the length
# An override applies to every rung of a ladder, and no value of these keys suits them all.
RUNG_KEYS = ("name", "model.n_layers", "model.d_model", "model.d_ff", "budget.minutes", "optimizer.muon_lr")


@dataclass(frozen=True)
class Trial:
    """A comparison of `activations` with `against`, whose first entry is the baseline.

    Each model trains for `steps`, or for as many steps as fit into `minutes`, or else for the recipe's own budget.
    There are `sizes` models, each twice as wide as the previous one. `changes` are recipe overrides, as "key=value".
    With `block`, the user-defined `activations` are treated as whole feed-forward blocks. An entry of `against` is then
    treated as a block only if it looks like one.

    Four flags select the mode:

    - `thorough` tunes each activation's learning rate, and repeats the comparison with longer training, with a wider
      model, and with the other optimiser (AdamW or Muon).
    - `ladder` trains increasingly large models (*rungs*), each for its own budget. It trains `rungs` models, or as many
      as fit into `minutes`.
    - `has_first_look` marks the default trial, which trains short runs of `recipe` and then long runs.
    - `quick` ends the default trial after the short runs.

    These flags are hashed into the trial's name. All other code should read `mode` instead.
    """

    activations: tuple[str, ...]
    against: tuple[str, ...] = ("gelu",)
    recipe: Path = FALLBACK_RECIPE
    changes: tuple[str, ...] = ()
    minutes: float | None = None
    steps: int | None = None
    seeds: int = ENOUGH_PAIRS
    sizes: int = 1
    thorough: bool = False
    margin: float = MARGIN
    block: bool = False
    ladder: bool = False
    rungs: int | None = None  # None before the ladder is planned, when `settings` has only the first rung
    last_rungs: tuple[tuple[str, int], ...] = ()  # (activation as typed, its last rung) for each stopped activation
    has_first_look: bool = False
    quick: bool = False

    @cached_property
    def mode(self) -> Mode:
        """The mode that the flags select. Raises BadInput if they contradict each other."""
        if self.ladder and (self.thorough or self.sizes > 1):
            raise BadInput("--ladder, --thorough and --sizes all choose the models: give one of them")
        if self.has_first_look:
            return QUICK if self.quick else USUAL
        if self.ladder:
            return LADDER
        return THOROUGH if self.thorough else ONE_LENGTH

    def in_mode(self, mode: Mode) -> Trial:
        """Returns the trial with the flags of another mode. A ladder starts from the recipe of the long runs."""
        kind = optimizer_of(self.recipe)
        return replace(
            self,
            recipe=LADDER.default_recipes[kind] if mode is LADDER and kind else self.recipe,
            has_first_look=mode.has_first_look,
            quick=mode is QUICK,
            thorough=mode is THOROUGH,
            ladder=mode is LADDER,
        )

    @cached_property
    def specs(self) -> dict[str, ActivationSpec]:
        """The spec of each distinct activation, baseline first, keyed by its command-line text."""
        specs: dict[str, ActivationSpec] = {}
        for text in (*self.against[:1], *self.activations, *self.against[1:]):
            spec = activation_spec(text)
            may_be_block = self.block and not is_built_in(spec.name)
            if may_be_block and (text in self.activations or looks_like_block(spec.name, spec.options)):
                spec = spec.model_copy(update={BLOCK: True})
            if _canonical(spec) not in map(_canonical, specs.values()):
                specs[text] = spec
        return specs

    @cached_property
    def settings(self) -> list[Setting]:
        """The models in which the activations are compared. The first is the trial's own recipe."""
        first = Setting(self.recipe, tuple(self._first_changes()))
        return self.mode.settings(first, self.rungs or self.sizes)

    @property
    def recipes(self) -> list[Recipe]:
        """The recipe of each setting."""
        return [setting.recipe for setting in self.settings]

    @cached_property
    def scaled(self) -> list[list[Scaled]]:
        """For each setting, every activation's unscaled and scale-matched recipe, the baseline first."""
        by_setting = []
        for index, setting in enumerate(self.settings):
            stopped = {text for text, last_rung in self.last_rungs if last_rung <= index}
            texts = [text for text in self.specs if text not in stopped]
            known_first = [text for text in (*self.against, *self.activations) if text in texts]
            by_text = at_both_scales(known_first, partial(self._recipe_with, setting))
            by_setting.append([by_text[text] for text in texts])
        return by_setting

    @property
    def has_exchange_rate(self) -> bool:
        """Whether the baseline also trains on a smaller budget, to convert loss differences into training tokens."""
        if self.mode is not ONE_LENGTH:
            return False
        return self.seeds >= ENOUGH_PAIRS and not why_not_shortened(self.recipes[0])

    @property
    def is_first_rung(self) -> bool:
        """Whether the trial's model is the first rung of the ladder."""
        if optimizer_of(self.recipe) is None:
            return False
        overrides = apply_overrides(Source({}), self.changes)
        return not any(key in RUNG_KEYS for key, _ in flat(overrides.data))

    @property
    def candidates(self) -> list[str]:
        """The activations that get advice. Excludes the baseline and the other entries of `against`."""
        _baseline, *others = self.specs
        return [text for text in others if text in self.activations]

    @property
    def remaining_candidates(self) -> list[str]:
        """The candidates that have not been stopped on a rung of the ladder."""
        return [text for text in self.candidates if text not in dict(self.last_rungs)]

    @property
    def keeps_validation_interval(self) -> bool:
        """Whether the recipe's validation interval is kept when the number of steps changes.

        It is kept for the default GPTs of `try`, where twelve validations would take a fifth of the time.
        """
        return self.recipe == FALLBACK_RECIPE or optimizer_of(self.recipe) is not None

    def sets(self, key: str) -> bool:
        """Whether `changes` set this key, or a key nested in it."""
        return any(f"{_key(change)}.".startswith(f"{key}.") for change in self.changes)

    @property
    def name(self) -> str:
        """The study's name, which is deterministic so that the same request resumes it."""
        names = "-".join(short_name(activation_spec(text).name) for text in self.activations)
        recipe = load_recipe(self.recipe, self._first_changes())
        return f"try-{re.sub(r'[^a-z0-9_-]', '_', names.lower())[:46]}-{digest(asdict(self), recipe)}"

    @property
    def command(self) -> str:
        """The command that reproduces the runs of a planned trial on any machine. It names no launcher or folder."""
        words = ["actbench", "try", *self.activations, "--against", ",".join(self.against)]
        if self.mode.has_first_look:
            words += ["--optimizer", str(optimizer_of(self.recipe))]
        else:
            words += ["--recipe", str(self.recipe)]
        for change in self.changes:
            words += ["--set", change]
        if self.sizes != 1:
            words += ["--sizes", str(self.sizes)]
        if self.steps is not None:
            words += ["--steps", str(self.steps)]
        if self.margin != MARGIN:
            words += ["--margin", f"{self.margin:g}"]
        if self.mode.option:
            words.append(self.mode.option)
        if self.rungs is not None:
            words += ["--rungs", str(self.rungs)]
        if self.block:
            words.append("--block")
        return shlex.join([*words, "--seeds", str(self.seeds)])

    def _recipe_with(self, setting: Setting, activation: str, *changes: str) -> Recipe:
        spec = json.dumps(self.specs[activation].model_dump())
        return load_recipe(setting.file, [*setting.changes, f"model.activation={spec}", *changes])

    def _first_changes(self) -> list[str]:
        if self.steps is None:
            return list(self.changes)
        # Rename these runs, or a prefix such as "gpt-nano-gelu-s0" would no longer identify the recipe's own run.
        changes = [*self.changes, *budget_of(self.steps)]
        changes.append(f"name={load_recipe(self.recipe, changes).name}-try")
        if self.keeps_validation_interval:
            return changes
        every_steps = max(MIN_STEPS_BETWEEN, self.steps // VALIDATIONS)
        return [f"validation.every_steps={every_steps}", *changes]  # first, so that the user's changes prevail


def _key(change: str) -> str:
    return change.partition("=")[0].strip()


def _canonical(spec: ActivationSpec) -> tuple[str, dict[str, Any]]:
    """An activation's name and the options that differ from its defaults."""
    return spec.name, canonical(spec.name, spec.options)
