"""Replaces a model's activations, reports the effect, and groups the model's parameters for an optimiser.

A slot is a module attribute that holds an activation (slots.py). The sample is an optional batch of model inputs, on
which the new activations are fitted and their effect is measured.
"""

import warnings
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn

from actbench.activations.arguments import BLOCK, ONLY_THE_GATE, is_block
from actbench.activations.base import UNSCALED, Activation, Scale
from actbench.activations.constructor import is_gated
from actbench.activations.context import keyed_seed
from actbench.activations.distance import relative_error
from actbench.activations.functions.rational import RAF
from actbench.activations.notation import name_and_options
from actbench.activations.options import expand_single, scale_from
from actbench.activations.registry import get, is_built_in
from actbench.activations.swapping.adapters import (
    active_adapter,
    check_can_hold_activations,
    move_into_adapter,
    record_displaced,
)
from actbench.activations.swapping.bypass import check_bypassed
from actbench.activations.swapping.checks import watch
from actbench.activations.swapping.choosing import choose, nothing_to_replace
from actbench.activations.swapping.coordinates import coordinates_of, trainable
from actbench.activations.swapping.downstream import check_downstream, check_products
from actbench.activations.swapping.observation import Observation, assumed_inputs, evaluating, observe
from actbench.activations.swapping.optimizers import watch_optimizers
from actbench.activations.swapping.plain_blocks import converted_to_ungated
from actbench.activations.swapping.ranks import check_unwrapped, share_initial_state
from actbench.activations.swapping.record import SwapRecord, fp32_by_default, record_of
from actbench.activations.swapping.scratch import check_blocks, options_in_slot, takes_value
from actbench.activations.swapping.slots import (
    PEFT_COPY,
    PROBE_WIDTH,
    Slot,
    all_slots,
    install,
    on_cpu_in_fp64,
    some,
    undone_on_error,
)
from actbench.activations.swapping.start import STARTS, fit_coefficients, initialised_by_options, rational_like
from actbench.activations.swapping.state import prepare
from actbench.activations.swapping.untrained import check_is_trained, stop_watching, watch_if_untrained
from actbench.activations.swapping.value import GateAndValue, of_gate
from actbench.activations.whitening import whitening_matrix
from actbench.errors import BadInput, Problem, first_line

WHITENED_LR = 1e-3  # as in `finetune`
FROM_SCRATCH = "To train from scratch with the initialisation and learning rate of `try`, swap with from_scratch=True."


@dataclass(frozen=True)
class Start:
    """How the new activations are initialised.

    With `fit`, they are fitted to the old activations. With `from_scratch`, they are set up as in `actbench try`, and
    scaled by `scale`.
    """

    fit: bool
    from_scratch: bool
    scale: Scale
    seed: int  # of a random initialisation


@dataclass(frozen=True)
class Replacement:
    """One replaced activation.

    `error` is the RMS difference between the new and the old function, divided by the standard deviation of the old
    function's outputs. `inputs` holds the minimum and maximum input on the sample. It is None if there was no sample or
    the sample did not reach this activation, in which case synthetic inputs were used.
    """

    name: str
    old: str
    width: int
    inputs: tuple[float, float] | None
    error: float


@dataclass(frozen=True, repr=False)
class Swap:
    """The result of `swap`: the activations that were `replaced`, the names of those `kept`, and the output change.

    `moved` is the RMS change of the model's outputs, divided by their standard deviation. It is None without a sample.
    """

    activation: str
    replaced: list[Replacement]
    kept: list[str]
    moved: float | None
    for_trained_model: bool = False  # the activation has coefficients, set up for fine-tuning and not as in `try`
    takes_value: bool = False  # the activation is gated, and not of the form f(gate) * value

    def __repr__(self) -> str:
        rows = [("where", "was", "width", "inputs", "error")]
        for each in self.replaced:
            inputs = "assumed" if each.inputs is None else "{:.3g} to {:.3g}".format(*each.inputs)
            rows.append((each.name, each.old, str(each.width), inputs, _percent(each.error)))
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        lines = [
            f"{self.activation} replaced {len(self.replaced)} of {len(self.replaced) + len(self.kept)} activations:"
        ]
        lines += ["  " + "  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows]
        if self.takes_value:
            lines.append("The fit and the error assume value = 1. Only the outputs show the full change.")
        if self.kept:
            lines.append(f"Kept: {some(self.kept)}.")
        if self.moved is None:
            lines.append("Measuring the change in the outputs needs a sample and a floating-point output.")
        else:
            lines.append(f"The outputs changed by {_percent(self.moved)} of their standard deviation.")
        if self.for_trained_model:
            lines.append(f"The coefficients are set up for a trained model. {FROM_SCRATCH}")
        return "\n".join(lines)


def _percent(fraction: float) -> str:
    return f"{100 * fraction:.2f}%"


def swap(
    model: nn.Module,
    text: str,
    options: Mapping[str, Any],
    sample: Any,
    where: str | Sequence[str] | None,
    fit: bool,
    from_scratch: bool,
    matched_scale: Mapping[str, float] | None,
    plain_blocks: bool | None = None,
) -> Swap:
    """See `actbench.swap`."""
    _check_types(model, text)
    name, options = name_and_options(text, options)
    scale = UNSCALED if matched_scale is None else scale_from(matched_scale)
    start = Start(fit and not from_scratch, from_scratch, scale, torch.initial_seed())
    _check_activation(name, options, start)
    if plain_blocks and (not from_scratch or is_gated(get(name), options)):
        hint = "leave it out" if from_scratch else "add from_scratch=True"
        message = "requires training from scratch and an ungated activation"
        raise BadInput(Problem(message, key="plain_blocks", hint=hint))
    checks_downstream = from_scratch and where is None
    check_can_hold_activations(model)
    adapter = active_adapter(model)
    if plain_blocks and adapter:
        raise BadInput(Problem("an adapter cannot save whole blocks", key="plain_blocks", hint="leave it out"))
    old_parameters = list(model.parameters())
    blocks = converted_to_ungated(model, where) if plain_blocks else nullcontext(where)
    with blocks as where, torch.inference_mode(False), torch.no_grad(), evaluating(model):
        slots = all_slots(model)
        chosen = choose(model, slots, where)
        before = Observation(None, {}, []) if sample is None else observe(model, sample, chosen)
        chosen = [slot for slot in chosen if slot not in before.bypassed]
        if not chosen:
            unused = some([slot.name for slot in before.bypassed])
            raise nothing_to_replace(model, f"the model has {unused}, but computes its blocks without them")
        check_bypassed(before.bypassed, chosen)
        if checks_downstream:
            check_downstream(model, chosen, sample)

        with torch.device("cpu"), fp32_by_default():
            check_blocks(name, options, chosen, from_scratch, may_keep_gates=plain_blocks is not None)
            built = []
            for slot in chosen:
                of_slot = options_in_slot(name, options, slot, slots)
                built.append(_build(slot, name, of_slot, before.inputs.get(slot), start, sample is not None))
        is_trainable = bool(trainable(built[0][0]))
        if is_trainable:
            check_unwrapped(model)
        with undone_on_error(model, chosen):
            for slot, (activation, _) in zip(chosen, built, strict=True):
                if adapter and not PEFT_COPY.search(slot.name):
                    record_displaced(activation, slot)
                install(model, slot, activation)
            if sample is None:
                check_products(model, chosen)
            moved = None if sample is None else _moved(model, name, sample, before.output)
    for slot in chosen:
        slot.get().train(slot.parent.training)
    watch(model, chosen)
    if adapter:
        move_into_adapter(model, adapter)
    watch_optimizers(model, old_parameters)
    if is_trainable and start.fit and sample is None:  # nothing in the call says that the model is trained
        watch_if_untrained(model)
    elif where is None:
        stop_watching(model)

    kept = [slot.name for slot in slots if slot not in chosen and not (slot.is_inside(slots) or slot.is_set_aside)]
    for_trained_model = is_trainable and not from_scratch
    is_deferred = isinstance(built[0][0], GateAndValue)
    return Swap(name, [replacement for _, replacement in built], kept, moved, for_trained_model, is_deferred)


def _moved(model: nn.Module, name: str, sample: Any, before: Tensor | None) -> float | None:
    try:
        after = observe(model, sample, []).output
    except BadInput as error:
        cause = error.__cause__ or error
        message = f"the model fails with '{name}', so the swap was undone"
        raise BadInput(f"{message}: {type(cause).__name__}: {first_line(cause)}") from cause
    return None if after is None or before is None else relative_error(after, before)


def _check_types(model: Any, name: Any) -> None:
    if not isinstance(model, nn.Module):
        raise BadInput(f"the model must be a torch.nn.Module, not {type(model).__name__}")
    if not isinstance(name, str):
        hint = "such as 'raf' or 'mine.py:Act': a saved model is restored by that name"
        raise BadInput(Problem(f"give the activation's name, not {name!r}", hint=hint))


def _check_activation(name: str, options: Mapping[str, Any], start: Start) -> None:
    if "width" in options:
        raise BadInput(Problem("each block's own width is used", key="width", hint="leave it out"))
    if is_block(options):
        raise BadInput(Problem("a swap replaces activations, not whole blocks", key=BLOCK, hint=ONLY_THE_GATE))
    if start.scale != UNSCALED and not start.from_scratch:
        raise BadInput(Problem("requires training from scratch", key="matched_scale", hint="add from_scratch=True"))


def _build(
    slot: Slot, name: str, options: Mapping[str, Any], seen: Tensor | None, start: Start, has_sample: bool
) -> tuple[Activation, Replacement]:
    """Builds the slot's new activation on the CPU. `seen` holds the slot's inputs on the sample, (R, F)."""
    old = slot.get()
    inputs = assumed_inputs(slot.width or PROBE_WIDTH) if seen is None else seen
    if not inputs.isfinite().all():
        raise BadInput(Problem(f"the inputs of {slot.name} are not finite", key="sample"))
    outputs = on_cpu_in_fp64(old)(inputs.double()).float()
    width = inputs.shape[1]
    record = SwapRecord(
        slot=slot.name,
        name=name,
        options=expand_single(name, options),
        fitted={},
        width=width,
        from_scratch=start.from_scratch,
        scale=start.scale,
        takes_value=takes_value(name, options, width),
    )
    activation = record.build().eval()
    if start.from_scratch and not is_built_in(name):  # a random initialisation follows torch.manual_seed, like weights
        activation.load_state_dict(record.build(keyed_seed(slot.name, start.seed)).state_dict())
    needs_channels = activation.whole_row or activation.differs_by_channel
    if needs_channels and slot.has_channels_first:
        message = f"'{name}' expects channels on the last axis, but {slot.name} is between convolutions"
        raise BadInput(Problem(message, hint="use an element-wise function with sharing='layer'"))
    if needs_channels and seen is None and slot.width is None:
        raise BadInput(Problem(f"'{name}' needs the width of {slot.name}", hint="give a sample that reaches it"))

    if start.fit and not STARTS & options.keys():
        if isinstance(activation, RAF):
            record.fitted = rational_like(old, inputs, activation, options)
            activation = record.build().eval()
        else:
            fit_coefficients(activation, inputs, outputs, initialised_by_options(record, activation))
    coefficients = list(trainable(activation).values())
    whitens = bool(coefficients) and not start.from_scratch
    prepare(activation, record, whitening_matrix(activation, coefficients, [inputs]) if whitens else None)
    if whitens and has_sample:  # another rank's sample may have reached this slot, even if this rank's did not
        share_initial_state(activation, record)
    error = relative_error(of_gate(activation)(inputs.clone()), outputs)
    extremes = None if seen is None else (seen.min().item(), seen.max().item())
    return activation, Replacement(slot.name, _name_of(old), width, extremes, error)


def _name_of(function: Any) -> str:
    if isinstance(function, Activation):
        return function.name or type(function).__name__
    return str(getattr(function, "__name__", type(function).__name__))


def parameter_groups(
    model: nn.Module, lr: float, weight_decay: float | None, activation_lr: float | None
) -> list[dict[str, Any]]:
    """See `actbench.parameter_groups`."""
    _check_frozen(model)
    check_is_trained(model)
    if activation_lr is None and lr > WHITENED_LR and any(map(_is_whitened, model.modules())):
        message = f"lr={lr:g} suits a new model, but the activations were set up for a trained model"
        hint = f"swap with from_scratch=True; or, for a trained model, give activation_lr, usually {WHITENED_LR:g}"
        raise BadInput(Problem(message, hint=hint))
    settings: dict[nn.Parameter, tuple[str, float, float | None]] = {}  # (group name, learning rate, weight decay)
    for module in model.modules():
        if isinstance(module, Activation):
            group_lr = WHITENED_LR if _is_whitened(module) else lr * module.lr_multiplier
            for parameter in module.parameters():
                setting = ("activation", group_lr if activation_lr is None else activation_lr, module.weight_decay)
                settings.setdefault(parameter, setting)

    members: dict[tuple[str, float, float | None], list[nn.Parameter]] = {}
    for parameter in model.parameters():
        if parameter.requires_grad:
            weights = ("matrices", lr, weight_decay) if parameter.ndim > 1 else ("vectors", lr, 0.0)
            members.setdefault(settings.get(parameter, weights), []).append(parameter)

    groups = []
    # Coefficients come last, because loggers report the first group's learning rate as the model's.
    for name, group_lr, decay in sorted(members, key=lambda setting: setting[0] == "activation"):
        group = {"name": name, "params": members[name, group_lr, decay], "lr": group_lr}
        groups.append(group if decay is None else {**group, "weight_decay": decay})
    return groups


def _check_frozen(model: nn.Module) -> None:
    coefficients = [parameter for module in model.modules() if record_of(module) for parameter in module.parameters()]
    is_frozen = bool(coefficients) and not any(coefficient.requires_grad for coefficient in coefficients)
    if is_frozen and any(parameter.requires_grad for parameter in model.parameters()):
        message = "the swapped activations are frozen: to train them, call requires_grad_() on them"
        warnings.warn(message, stacklevel=4)


def _is_whitened(module: nn.Module) -> bool:
    coordinates = coordinates_of(module)
    return coordinates is not None and coordinates.basis is not None
