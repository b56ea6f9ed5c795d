"""Detects custom code that is now built or trained differently than in an earlier release.

In that case, a new run's code hash gets a tag, so that an old run is not reused for it. Other runs keep their names.

    CORRECTED   actbench 0.2 misinterpreted the code. A stored run without the tag is loaded with AS_RELEASED.
    RESIZED     actbench 0.3 kept constructor defaults that give a block a different size. A stored run without the tag
                is loaded with those defaults.
"""

import functools
from collections.abc import Mapping
from typing import Any

from actbench.activations import get
from actbench.activations.arguments import AS_RELEASED, RESIZE, is_wrapped_module
from actbench.activations.custom.blocks.blueprint import observing
from actbench.activations.custom.blocks.matrices import Matrix
from actbench.activations.custom.sources import CORRECTED, RESIZED, TAG
from actbench.config.model import ActivationOverride, ActivationSpec
from actbench.config.placement import placement, with_layer_specs
from actbench.config.schema import BertSection, GptSection
from actbench.errors import BadInput
from actbench.nn.custom_block import CustomBlock
from actbench.nn.width import matched_block, needs_resizing, with_resized_blocks


def as_trained(model: BertSection | GptSection, code: Mapping[str, str]) -> BertSection | GptSection:
    """Returns the model section as it was when a stored run was trained. `code` holds that run's code hashes."""
    tags = TAG.join(code.values()).split(TAG)
    if CORRECTED not in tags:
        misread = {spec.name for slot, spec in placement(model).items() if slot in code and is_corrected(model, spec)}
        model = with_layer_specs(model, lambda spec: _as_released(spec) if spec.name in misread else spec)
    return with_resized_blocks(model, resize=RESIZED in tags)


def correction_tags(model: BertSection | GptSection, spec: ActivationSpec) -> list[str]:
    applies = {CORRECTED: is_corrected(model, spec), RESIZED: needs_resizing(model, spec)}
    return [tag for tag in applies if applies[tag]]


def is_corrected(model: BertSection | GptSection, spec: ActivationSpec) -> bool:
    """Whether this activation of the model gives a different result than in actbench 0.2."""
    cls: Any = get(spec.name)
    if AS_RELEASED in spec.options or not is_wrapped_module(cls):
        return False
    if spec.is_block:
        return _is_corrected_block(model, spec, cls)
    if not cls.gated:
        return False
    return cls.for_options(spec.options).arguments is not cls.for_options(_as_released(spec).options).arguments


def _as_released[Spec: (ActivationSpec, ActivationOverride)](spec: Spec) -> Spec:
    return spec.model_copy(update={AS_RELEASED: True})


@functools.lru_cache  # called for every run of a study; `cls` is in the key because a user may edit the file
def _is_corrected_block(model: BertSection | GptSection, spec: ActivationSpec, cls: type) -> bool:
    if needs_resizing(model, spec) or RESIZE in spec.options:  # resizing has its own tag
        spec = spec.model_copy(update={RESIZE: False})
    with observing():
        try:
            now = matched_block(model, spec)
            released = matched_block(model, _as_released(spec))
        except BadInput:
            return True
        return bool(now.switched_off) or not _has_same_arguments(now, released) or not _has_plain_matrices(now)


def _has_same_arguments(now: CustomBlock, released: CustomBlock) -> bool:
    released_settings = released.blueprint.settings()
    for setting, value in now.blueprint.settings().items():
        name, _, key = setting.partition(".")
        before = getattr(released_settings[name], key, None) if key else released_settings[name]
        if before is not value and before != value:
            return False
    return True


def _has_plain_matrices(custom: CustomBlock) -> bool:
    """Whether the block meets the assumptions of actbench 0.2.

    That release assumed that every 2-D parameter is a weight matrix, and is randomly initialised unless constant.
    """
    parameters = dict(custom.block.named_parameters())
    matrices = {Matrix(name) for name, parameter in parameters.items() if parameter.ndim >= 2}
    if (
        list(custom.projections) not in (["up", "down"], ["gate", "up", "down"])
        or set(custom.projections.values()) != matrices
    ):
        return False
    if any(parameter.ndim > 2 for parameter in parameters.values()):
        return False
    of_layers = [name for name in parameters if Matrix(name) in matrices or name.endswith(".bias")]
    return custom.reinitialised_parameters() == {name for name in of_layers if len(parameters[name].unique()) > 2}
