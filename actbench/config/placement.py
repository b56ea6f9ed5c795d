"""Resolves each slot's activation, the optimiser settings of its coefficients, and a custom activation's source files.

A slot is an activation site: "layers.0" is the first feed-forward block, and "pooler" is BERT's pooler.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from actbench.activations import canonical, source_file
from actbench.activations.arguments import per_layer
from actbench.activations.custom.execution import COPY
from actbench.activations.custom.sources import Sources, sources
from actbench.activations.notation import name_and_options, prefer_built_in
from actbench.activations.registry import is_import_path
from actbench.activations.spelling import canonical_name
from actbench.config.model import ActivationOverride, ActivationSpec, BertSection, GptSection, Selector, layers_text
from actbench.config.section import numbers_in
from actbench.errors import BadInput, Problem, unknown_name_hint

if TYPE_CHECKING:
    from actbench.config.schema import ActivationOptimizer, OptimizerSection, Recipe

LAYER = "layers."
EXPERT = ".expert."  # appears in a slot's name if each expert of the layer has its own coefficients
POOLER = "pooler"
POOLER_DEFAULT = ActivationSpec(name="tanh")  # as in BERT


def activation_spec(text: str) -> ActivationSpec:
    """Parses "raf(degrees=[3, 2])" or "mine.py:MyAct" into a recipe's `model.activation`. Raises BadInput."""
    name, options = name_and_options(text)
    file = source_file(name)
    if file is not None:
        name = f"{file.resolve()}:{name.rpartition(':')[2]}"
    return ActivationSpec(name=prefer_built_in(name, options), **options)


def slot_names(family: str, n_layers: int) -> list[str]:
    slots = [f"{LAYER}{i}" for i in range(n_layers)]
    if family == "bert":
        slots.append(POOLER)
    return slots


def placement(model: BertSection | GptSection) -> dict[str, ActivationSpec]:
    """Returns each slot's activation, in the model's order. Raises BadInput if an override names a missing slot."""
    placed = written_placement(model)
    for index, (slot, spec) in enumerate(placed.items()):
        if keys := per_layer(spec.options):
            placed[slot] = spec.model_copy(update=dict.fromkeys(keys, index))
    return placed


def written_placement(model: BertSection | GptSection) -> dict[str, ActivationSpec]:
    """Like `placement`, but options with the value `per_layer` are not yet replaced by each layer's index."""
    if not model.has_feed_forward:
        return {}
    slots = slot_names(model.family, model.n_layers)
    placed = dict.fromkeys(slots, model.activation)
    if POOLER in placed:
        placed[POOLER] = POOLER_DEFAULT
    for override in model.activation_overrides:
        placed.update(dict.fromkeys(selected_slots(override, slots), override.spec))
    return placed


def is_scaled(model: BertSection | GptSection) -> bool:
    """Whether scale matching has changed any of the model's activations. It never changes GELU."""
    return any(spec.matched_scale for spec in placement(model).values())


def has_custom_block(model: BertSection | GptSection) -> bool:
    return any(spec.is_block for spec in placement(model).values())


def coefficient_settings(section: OptimizerSection, slots: Sequence[str]) -> dict[str, ActivationOptimizer]:
    """Returns the optimiser settings of each slot's coefficients. Raises BadInput for an override of a missing slot."""
    by_slot = dict.fromkeys(slots, section.activation)
    for override in section.activation_overrides:
        for slot in selected_slots(override, slots):
            by_slot[slot] = override.over(by_slot[slot])
    return by_slot


def selected_slots(selector: Selector, slots: Sequence[str]) -> list[str]:
    """Returns the slots that a selector names. Raises BadInput (key "layers" or "slot") if one is missing."""
    n_layers = sum(slot.startswith(LAYER) for slot in slots)
    hint = f"the model has layers 0-{n_layers - 1}"
    if selector.layers is not None:
        numbers = numbers_in(selector.layers, "layer")
        if numbers[-1] >= n_layers:
            raise BadInput(Problem(f"there is no layer {numbers[-1]}", key="layers", hint=hint))
        return [f"{LAYER}{i}" for i in numbers]
    slot = selector.slot or ""
    if slot in slots:
        return [slot]
    if slot == POOLER:
        raise BadInput(Problem("only a BERT has a pooler", key="slot", hint=hint))
    if not slot.startswith(LAYER):
        hint = unknown_name_hint(slot, [*slots[:1], *slots[n_layers:]])  # one layer as an example, and the pooler
    raise BadInput(Problem(f"there is no slot '{slot}'", key="slot", hint=hint))


def expert_slot(slot: str, expert: int) -> str:
    """The slot of one expert's own coefficients: "layers.0.expert.3"."""
    return f"{slot}{EXPERT}{expert}"


def recipe_slot(slot: str) -> str:
    """The slot as a recipe names it: an expert's slot maps to its layer."""
    return slot.partition(EXPERT)[0]


def format_slots(slots: Iterable[str]) -> str:
    names = list(dict.fromkeys(map(recipe_slot, slots)))
    numbers = [int(name.removeprefix(LAYER)) for name in names if name.startswith(LAYER)]
    parts = [name for name in names if not name.startswith(LAYER)]
    if numbers:
        noun = "layers" if len(numbers) > 1 else "layer"
        parts.insert(0, f"{noun} {layers_text(numbers)}")
    return ", ".join(parts)


def short_name(activation: str) -> str:
    """The name without its file: "MyAct" for "path/to/mine.py:MyAct" and for "package.module.MyAct"."""
    name = activation.rpartition(":")[2]
    return name.rpartition(".")[2] if is_import_path(name) else name


def as_label(text: str) -> str:
    """Converts "raf(init='relu')" to the report label "raf (init=relu)". A label or a bare name is unchanged."""
    if not re.search(r"\S\(", text):  # a label has a space before its parenthesis
        return text
    with suppress(BadInput):
        name, options = name_and_options(text)
        if not text.startswith(name):  # keep the spelling: "PolyNorm" may be a user's class (`as_named_in_runs`)
            name = text.partition("(")[0].rstrip()
        else:
            with suppress(BadInput):  # a user's activation may be named without its file
                options = {key: options[key] for key in options.keys() & canonical(name, options)}
        if text.startswith(f"{name}("):
            settings = [f"{key}={value}" for key, value in sorted(options.items())]
            return f"{short_name(name)} ({', '.join(settings)})" if settings else short_name(name)
    return text


def as_named_in_runs(label: str, activations: Collection[str]) -> str:
    """Respells a name or label to match the runs' `activations`: "RAF (init=relu)" becomes "raf (init=relu)".

    A user's own activation matches only by its exact name, and then takes precedence over a built-in one.
    """
    name = re.split(r" *[(#]", label, maxsplit=1)[0]
    if name in map(short_name, activations):
        return label
    return canonical_name(name, activations) + label.removeprefix(name)


def activation_in_label(label: str) -> str:
    """The activation's name in a report label such as "raf (tune=bitfit)" or "mine #1a2b"."""
    return re.split(r" [(#]", as_label(label), maxsplit=1)[0]


def user_files(recipe: Recipe) -> dict[str, Path | bytes]:
    """Returns the source files of the recipe's custom activations, as paths or contents.

    Each key is the path of the file's copy in the run's folder.
    """
    files: dict[str, Path | bytes] = {}
    for spec in (recipe.model.activation, *(override.spec for override in recipe.model.activation_overrides)):
        if kept := _kept_sources(spec.name, spec.options):
            files |= kept.copies
    return files


def _kept_sources(name: str, options: dict[str, Any]) -> Sources | None:
    return sources(name, options) if source_file(name) or is_import_path(name) else None


def as_recorded(recipe: Recipe) -> Recipe:
    """Normalises a recipe for recording, so that runs with the same identity record it the same way.

    "path/to/mine.py:MyAct" becomes "activation-1f2e3d4c.py:MyAct"; options at their defaults are left out.
    """

    def recorded[Spec: (ActivationSpec, ActivationOverride)](spec: Spec) -> Spec:
        given_fields = spec.model_fields_set & set(type(spec).model_fields)  # without the activation's options
        keys = {key: getattr(spec, key) for key in given_fields}
        options = spec.__pydantic_extra__ or {}
        if kept := _kept_sources(spec.name, options):
            keys["name"] = f"{kept.main}:{short_name(spec.name)}"
        return type(spec)(**keys, **canonical(spec.name, options))

    normalised = _with_specs(recipe, recorded)
    if is_scaled(recipe.model):
        return normalised
    as_written = normalised.model.model_copy(update={"activation_scale": "as_written"})  # matching changed nothing
    return normalised.model_copy(update={"model": as_written})


def with_copied_files(recipe: Recipe, copy: Callable[[str], Path]) -> Recipe:
    """Points a recorded recipe at the run's copies of user files; `copy` maps a file name to its path."""
    return _with_specs(recipe, lambda spec: spec.model_copy(update={"name": find_copy(spec.name, copy)}))


def find_copy(name: str, copy: Callable[[str], Path]) -> str:
    """Returns a recorded activation name with its file replaced by the path that `copy` gives for that file.

    Raises BadInput for an import path, and for a name with parentheses, which could hide an import path. actbench never
    records such names, and importing one would execute untrusted code. It also raises for a name such as "RAF" whose
    plug-in is not installed, so that the name is not mistaken for the built-in raf.
    """
    if is_import_path(name) or name_and_options(name)[0] != name:
        raise BadInput(Problem(f"the run's activation '{name}' is neither installed as a plug-in nor kept in the run"))
    file = source_file(name)
    return name if file is None else f"{copy(path_in_run(file))}:{short_name(name)}"


def with_layer_specs(model: BertSection | GptSection, change: Callable[[Any], Any]) -> BertSection | GptSection:
    overrides = [override if override.slot == POOLER else change(override) for override in model.activation_overrides]
    return model.model_copy(update={"activation": change(model.activation), "activation_overrides": tuple(overrides)})


def _with_specs(recipe: Recipe, change: Callable[[Any], Any]) -> Recipe:
    overrides = tuple(change(override) for override in recipe.model.activation_overrides)
    changes = {"activation": change(recipe.model.activation), "activation_overrides": overrides}
    return recipe.model_copy(update={"model": recipe.model.model_copy(update=changes)})


def path_in_run(file: Path) -> str:
    """Returns a recorded file's path relative to the run's folder. The path cannot escape that folder."""
    is_in_folder = len(file.parts) > 1 and COPY.fullmatch(file.parts[0]) and ".." not in file.parts
    return file.as_posix() if is_in_folder else file.name
