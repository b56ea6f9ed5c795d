"""The request behind one call of `actbench try`: the activations, and the recipes in which they are compared."""

import json
import re
import shlex
from dataclasses import asdict, dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from actbench.activations import canonical
from actbench.activations.arguments import BLOCK
from actbench.activations.options import looks_like_block
from actbench.activations.registry import is_built_in
from actbench.analysis.verdicts import DEFAULT_SEEDS, MARGIN
from actbench.config import ActivationSpec, Recipe, load_recipe
from actbench.config.optimizer import MATRIX_LR_KEYS
from actbench.config.placement import activation_spec, short_name
from actbench.config.reading.resolve import Source, apply_overrides
from actbench.store.index import flat
from actbench.study.shorter import why_not_shortened
from actbench.trial import settings
from actbench.trial.names import digest
from actbench.trial.scales import Scaled, at_both_scales
from actbench.trial.settings import FALLBACK_RECIPE, Setting, budget_of, optimizer_of

VALIDATIONS, MIN_STEPS_BETWEEN = 12, 20  # the validation schedule if --steps or --minutes sets the length
# An override applies to every rung of a ladder, and no value of these keys suits them all.
RUNG_KEYS = ("name", "model.n_layers", "model.d_model", "model.d_ff", "budget.minutes", *MATRIX_LR_KEYS)


@dataclass(frozen=True)
class Trial:
    """A comparison of `activations` with `against`, whose first entry is the baseline.

    Each model trains for `steps`, or for as many steps as fit into `minutes`, or else for the recipe's own budget.
    There are `sizes` models, each twice as wide as the previous one. `changes` are recipe overrides, as "key=value".
    With `block`, the user-defined `activations` are treated as whole feed-forward blocks. An entry of `against` is then
    treated as a block only if it looks like one.

    Four flags choose the models and their lengths:

    - `thorough` tunes each activation's learning rate, and repeats the comparison with longer training, with a wider
      model, and with the other optimiser (AdamW or Muon).
    - `ladder` trains increasingly large models (*rungs*), each for its own budget. It trains `rungs` models, or as many
      as fit into `minutes`.
    - `has_first_look` marks the default trial, which trains short runs of `recipe` and then long runs.
    - `quick` ends the default trial after the short runs.
    """

    activations: tuple[str, ...]
    against: tuple[str, ...] = ("gelu",)
    recipe: Path = FALLBACK_RECIPE
    changes: tuple[str, ...] = ()
    minutes: float | None = None
    steps: int | None = None
    seeds: int = DEFAULT_SEEDS
    sizes: int = 1
    thorough: bool = False
    margin: float = MARGIN
    block: bool = False
    ladder: bool = False
    rungs: int | None = None  # None before the ladder is planned, when `settings` has only the first rung
    has_first_look: bool = False
    quick: bool = False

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
        if self.has_first_look:
            return settings.two_lengths(first)
        if self.thorough:
            return settings.with_robustness_checks(first)
        if self.ladder:
            return settings.ladder_from(first, self.rungs or 1)
        return settings.doubling_widths(first, self.sizes)

    @property
    def recipes(self) -> list[Recipe]:
        return [setting.recipe for setting in self.settings]

    @cached_property
    def scaled(self) -> list[list[Scaled]]:
        """For each setting, every activation's unscaled and scale-matched recipe, the baseline first."""
        known_first = [text for text in (*self.against, *self.activations) if text in self.specs]
        by_setting = []
        for setting in self.settings:
            by_text = at_both_scales(known_first, partial(self._recipe_with, setting))
            by_setting.append([by_text[text] for text in self.specs])
        return by_setting

    @property
    def has_exchange_rate(self) -> bool:
        """Whether the baseline also trains on a smaller budget, to convert loss differences into training tokens."""
        if self.has_first_look or self.ladder:
            return False
        return self.seeds >= DEFAULT_SEEDS and not why_not_shortened(self.recipes[0])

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

    def n_runs(self, index: int) -> int:
        """Returns the number of runs that the study compares in a setting."""
        return self.seeds * sum(1 + each.needs_runs for each in self.scaled[index])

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
        if self.has_first_look:
            words += ["--optimizer", str(optimizer_of(self.recipe))]
        else:
            words += ["--recipe", str(self.recipe)]
        for change in self.changes:
            words += ["--set", change]
        if self.margin != MARGIN:
            words += ["--margin", f"{self.margin:g}"]
        words += [f"--{flag}" for flag in ("quick", "thorough", "ladder", "block") if getattr(self, flag)]
        for option, default in {"sizes": 1, "steps": None, "rungs": None}.items():
            if getattr(self, option) != default:
                words += [f"--{option}", str(getattr(self, option))]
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
        if self.recipe == FALLBACK_RECIPE or optimizer_of(self.recipe):  # more validations would take too long there
            return changes
        every_steps = max(MIN_STEPS_BETWEEN, self.steps // VALIDATIONS)
        return [f"validation.every_steps={every_steps}", *changes]  # first, so that the user's changes prevail


def _key(change: str) -> str:
    return change.partition("=")[0].strip()


def _canonical(spec: ActivationSpec) -> tuple[str, dict[str, Any]]:
    """An activation's name and the options that differ from its defaults."""
    return spec.name, canonical(spec.name, spec.options)
