"""Records the coefficients of a run's activations, the coefficients' gradients, and a sample of the inputs.

*Coefficients* are an activation's learnable parameters. A *slot* is its site in the model, such as "layers.0".
"""

from contextlib import AbstractContextManager, ExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast

import torch
from safetensors.torch import save_file
from torch import Tensor, nn

from actbench.activations.registry import is_built_in
from actbench.config.placement import placement, recipe_slot
from actbench.config.schema import BertSection, GptSection
from actbench.data.tokens.batches import Batch
from actbench.nn.build import activation_slots, slot_widths
from actbench.store.atomic import replacing, write_json
from actbench.store.rows import CoefficientValues
from actbench.store.schema import Activations, Coefficients, Named, Slot

MAX_VALUES = 1000  # a metrics row lists a parameter in full up to this many values
SAMPLE = 8192  # input values saved per activation: enough for a histogram, few enough to save with every run

Gradients = dict[str, dict[str, Tensor | None]]  # by activation site, then by parameter name


def coefficients(model: nn.Module) -> dict[str, Coefficients]:
    """Returns the learnable parameters of every activation as nested lists: {site: {parameter: values}}."""
    by_slot = {}
    for slot, activation in activation_slots(model).items():
        by_slot[slot] = {name: parameter.detach().tolist() for name, parameter in activation.named_parameters()}
    return by_slot


def gradients(model: nn.Module) -> Gradients:
    """Returns copies of the gradients of every activation's parameters; None for a parameter without a gradient."""
    by_slot: Gradients = {}
    for slot, activation in activation_slots(model).items():
        by_slot[slot] = {}
        for name, parameter in activation.named_parameters():
            by_slot[slot][name] = None if parameter.grad is None else parameter.grad.detach().clone()
    return by_slot


def coefficients_row(model: nn.Module, grads: Gradients) -> CoefficientValues | None:
    """The learnable coefficients and their gradients for a metrics row; None if there are none.

    Parameters of more than MAX_VALUES numbers are given by their mean, standard deviation, minimum and maximum.
    """
    row: CoefficientValues = {"values": {}, "gradients": {}}
    for slot, activation in activation_slots(model).items():
        parameters = dict(activation.named_parameters())
        if parameters:
            row["values"][slot] = {name: _summary(parameter.detach()) for name, parameter in parameters.items()}
            row["gradients"][slot] = {name: _summary(grads[slot][name]) for name in parameters}
    return row if row["values"] else None


def _summary(numbers: Tensor | None) -> Any:
    if numbers is None:
        return None
    if numbers.numel() <= MAX_VALUES:
        return numbers.tolist()
    exact = numbers.cpu().double()
    std = exact.std(correction=0)
    return {"mean": exact.mean().item(), "std": std.item(), "min": exact.min().item(), "max": exact.max().item()}


def write_activations(
    folder: Path,
    model: nn.Module,
    config: BertSection | GptSection,
    initial: dict[str, Coefficients],
    inputs: dict[str, Tensor],
) -> None:
    """Writes activations.json, and saves the sampled `inputs` in activation_inputs.safetensors.

    For each site, activations.json lists the activation, its width, and its `initial` and final coefficients.
    """
    final = coefficients(model)
    specs = placement(config)
    slots: list[Slot] = [
        {
            "name": slot,
            "activation": cast(Named, specs[recipe_slot(slot)].model_dump(mode="json")),
            "width": width,
            "initial": initial[slot],
            "final": final[slot],
        }
        for slot, width in slot_widths(model).items()
    ]
    modules = activation_slots(model)
    for slot in slots:
        name = slot["activation"]["name"]
        if ":" in name or not is_built_in(name):  # a name with ":" is a file, and may refer to the run's copy
            slot |= {"formula": modules[slot["name"]].formula, "lr_multiplier": modules[slot["name"]].lr_multiplier}
    write_json(folder / "activations.json", Activations(slots=slots))
    with replacing(folder / "activation_inputs.safetensors") as temporary:
        save_file(inputs, str(temporary))


@torch.no_grad()
def sample_inputs(model: nn.Module, batch: Batch, autocast: AbstractContextManager[None]) -> dict[str, Tensor]:
    """Returns a sample of each activation's inputs on one batch, as {site: (R, F) in fp32}.

    The R rows belong to evenly spaced tokens, and R is chosen so that about SAMPLE values are kept. For a gated
    activation, the sample is the input of the gate. Sites that the batch does not reach are left out.
    """
    device = next(model.parameters()).device
    samples: dict[str, Tensor] = {}

    def keep(slot: str, activation: nn.Module, inputs: tuple[Tensor, ...]) -> None:
        rows = inputs[0].detach().float().flatten(0, -2)
        if len(rows):  # an expert may get no token of the batch
            n_rows = min(len(rows), max(1, SAMPLE // rows.shape[-1]))
            evenly_spaced = torch.linspace(0, len(rows) - 1, n_rows, device=rows.device).long()
            samples[slot] = rows[evenly_spaced].cpu().contiguous()

    model.eval()
    with ExitStack() as hooks, torch.compiler.set_stance("force_eager"), autocast:
        for slot, activation in activation_slots(model).items():
            hooks.enter_context(activation.register_forward_pre_hook(partial(keep, slot)))
        model(**{key: value.to(device) for key, value in batch.items()})
    return samples
