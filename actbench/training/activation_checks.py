"""Checks before training that a recipe's activations will train as intended and can be saved with the run.

A *slot* is an activation's site in the model, such as "layers.0" or "pooler".
"""

from collections.abc import Callable, Iterator
from functools import lru_cache, partial

import torch

from actbench.activations import Activation, code_hash, get
from actbench.activations.arguments import BLOCK, BLOCK_HINT, PER_LAYER
from actbench.activations.custom import faults
from actbench.activations.custom.check import check_for_comparison
from actbench.activations.custom.rehearsal import rehearse
from actbench.activations.custom.sources import sources
from actbench.activations.options import create_with, looks_like_block
from actbench.activations.registry import is_built_in
from actbench.config import ActivationSpec, Recipe
from actbench.config.placement import POOLER, placement, user_files
from actbench.config.reading.layer_index import unset_indices
from actbench.config.scale import scale_caveats
from actbench.config.schema import BertSection, GptSection
from actbench.errors import BadInput, Problem
from actbench.messages import log
from actbench.nn.width import excess_parameters, matched_block, widths
from actbench.training.block_notes import block_faults, block_warnings

MAX_LENGTH = 256  # sequence length of these CPU checks; training tests the model at its full length
NOT_SAVED = "at every call, and no checkpoint would save it"


def check_activations(recipe: Recipe) -> None:
    """Checks the recipe's activations, and warns about behaviour that the user may not expect.

    Raises BadInput if an activation does not fit its layer, or if a user's activation would not train as intended.
    """
    widths(recipe.model)
    for name, (slot, spec) in _users_activations(recipe.model).items():
        cls: type = get(name)
        if problems := _faults(recipe.model, slot, recipe.batch.length, cls):
            raise BadInput(problems)
        if code_hash(name, options=spec.options) is None:
            message = "has no source file, so an edit to it would reuse the old runs"
            raise BadInput(Problem(message, key=name, hint="put it in a file, and name it as file.py:its_name"))
        _check_hardware(recipe, slot)
        for warning in _warnings(recipe.model, slot, cls):
            log.warning(warning)
        for key in unset_indices(recipe.model, name):
            log.warning(f"{name} keeps its default {key} in every layer ({key}: {PER_LAYER} gives each its index)")
    for name, caveat in scale_caveats(recipe.model).items():
        log.warning(f"{name}: {caveat}")


def check_comparable(model: BertSection | GptSection) -> None:
    """Checks the user's activations in a study as `actbench try` does. Raises BadInput if a check fails."""
    for name, (slot, _) in _users_activations(model).items():
        if not name.startswith("actbench."):  # skips the control activations of the shipped studies
            cls: type = get(name)
            _check_comparable(model, slot, cls)


@lru_cache  # cached for the same reason as `_faults`
def _check_comparable(model: BertSection | GptSection, slot: str, cls: type) -> None:
    spec = placement(model)[slot]
    # The checks do not work on a function that is NaN for ordinary inputs, such as a logarithm. If such inputs occur in
    # training, the runs diverge and the function gets no verdict.
    build, width = _builder(model, slot)
    with torch.random.fork_rng([]), torch.no_grad():
        activation = build().eval()
        inputs = [torch.linspace(-3, 3, 16 * width).view(16, width) for _ in range(1 + activation.gated)]
        is_defined = not activation(*inputs).isnan().any()
    if is_defined:
        check_for_comparison(spec.name, spec.options, spec.name)


def _users_activations(model: BertSection | GptSection) -> dict[str, tuple[str, ActivationSpec]]:
    """Maps the name of each user-defined activation to the last site that uses it, and its spec there."""
    return {spec.name: (slot, spec) for slot, spec in placement(model).items() if not is_built_in(spec.name)}


def _builder(model: BertSection | GptSection, slot: str) -> tuple[Callable[[], Activation], int]:
    """Returns a function that builds the activation or block at this site, and the width of its inputs."""
    spec = placement(model)[slot]
    if spec.is_block:
        return matched_block(model, spec).blueprint.build, model.d_model
    width = widths(model)[slot]
    return partial(create_with, spec.name, spec.options, width), width


def _check_hardware(recipe: Recipe, slot: str) -> None:
    """Raises BadInput if the result would depend on a `hardware` key that is not hashed into the run's name."""
    spec, hardware = placement(recipe.model)[slot], recipe.hardware
    if spec.is_block and hardware.strategy == "fsdp":
        _check_sharding(spec, recipe.model.d_model)
    if hardware.checkpoint_activations or hardware.processes > 1:
        build, width = _builder(recipe.model, slot)
        if faults.changes_buffers(build(), width):
            message = "changes its buffers at every call, so it must see each micro-batch whole, and only once"
            hint = "train on one device, without hardware.checkpoint_activations"
            raise BadInput(Problem(message, key=spec.name, hint=hint))


def _check_sharding(block: ActivationSpec, d_model: int) -> None:
    for key, parameter in create_with(block.name, block.options, d_model).named_parameters():
        if parameter.ndim == 0:
            message = f"FSDP cannot shard the scalar {key.removeprefix('module.')}"
            raise BadInput(Problem(message, key=block.name, hint="give it the shape (1,)"))


@lru_cache  # a study calls this for every run; `cls` is in the key because the user may edit the file
def _faults(model: BertSection | GptSection, slot: str, length: int, cls: type) -> list[Problem]:
    spec = placement(model)[slot]
    build, width = _builder(model, slot)
    if changed := sorted(faults.changed_settings(build(), width)):  # such a call would invalidate the other checks
        return [Problem(f"each call changes {changed[0]} for the whole model", key=spec.name, hint="remove that")]
    found = list(_observed_faults(build, width, min(length, MAX_LENGTH)))
    if spec.is_block:
        found += block_faults(model, matched_block(model, spec))
    return [Problem(fault, key=spec.name) for fault in found]


def _observed_faults(build: Callable[[], Activation], width: int, length: int) -> Iterator[str]:
    """Yields the faults that show on example inputs. Each check gets a new module, because a call may change it."""
    for parameter in faults.complex_parameters(build()):
        yield f"{parameter} {faults.IS_COMPLEX}"
    if any(faults.mixes_tokens(build, width, length, training=training) for training in (False, True)):
        yield faults.MIXES_TOKENS
    elif faults.means_other_axis(build(), width):
        yield faults.OTHER_AXIS
    for attribute in faults.unsaved_state(build(), width):
        yield f'changes self.{attribute} {NOT_SAVED}: use self.register_buffer("{attribute}", ...)'
    for parameter in faults.unreached_parameters(build(), width):
        yield f"{parameter} {faults.NO_GRADIENT}"
    if faults.has_unregistered_parameters(build(), width):
        yield faults.UNREGISTERED


@lru_cache
def _warnings(model: BertSection | GptSection, slot: str, cls: type) -> list[str]:
    spec = placement(model)[slot]
    name = spec.name
    build, width = _builder(model, slot)
    warnings: list[str] = []
    if spec.is_block:
        warnings += block_warnings(model, spec, matched_block(model, spec))
    elif slot != POOLER and (excess := excess_parameters(model, spec, width)):
        warnings.append(f"the sizes are not matched: a block with {name} has {excess:.0%} more parameters than GELU's")
    for key, tensor in faults.loose_tensors(build()).items():  # unregistered constants, which fail only on a GPU
        warnings.append(f"{name}: {faults.loose_tensor_message(key, tensor)}")
    return warnings


def check_not_block(model: BertSection | GptSection) -> None:
    """Raises BadInput if a user's activation looks like a whole feed-forward block and has no `block` option."""
    for name, (slot, spec) in _users_activations(model).items():
        if slot != POOLER and BLOCK not in spec.options and looks_like_block(name, spec.options):
            hint = f"{BLOCK_HINT}; if it is not, give it the option {BLOCK}=false"
            message = "has linear layers of its own, and would be put between two more"
            raise BadInput(Problem(message, key=name, hint=hint))


def check_copies(recipe: Recipe) -> None:
    """Raises BadInput if a user's activation would behave differently when loaded from the run's copy of its files."""
    if files := user_files(recipe):
        width_of = widths(recipe.model)
        for slot, spec in placement(recipe.model).items():
            needed = sources(spec.name, spec.options)
            if needed and needed.main not in files:
                message = "a run cannot keep this activation: it reads different files in different layers"
                raise BadInput(Problem(message, key=spec.name, hint="read them all at the top of the file"))
            rehearse(spec.name, spec.options, recipe.model.d_model if spec.is_block else width_of[slot])
