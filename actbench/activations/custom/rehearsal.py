"""Verifies before training that the source copy stored in a run computes the same results as the user's file.

The copy is written to a temporary folder and executed there, which simulates an evaluation on another machine.
"""

import contextlib
import os
import re
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from actbench.activations.base import Activation
from actbench.activations.constructor import construct
from actbench.activations.context import on_cpu
from actbench.activations.custom.execution import execute, own_modules, watching_reads, without_project
from actbench.activations.custom.faults import are_close
from actbench.activations.custom.isolation import isolated, silenced
from actbench.activations.custom.loading import IMPORT_HINT, activation_in, error_text, shown
from actbench.activations.custom.sources import Sources, can_be_executed_again, contents, sources
from actbench.activations.registry import by_file, get, source_file
from actbench.activations.validation import validate_options
from actbench.errors import BadInput, Problem

SCALES = (0.1, 1.0, 5.0, 100.0)  # magnitudes of the input rows on which the copy is compared
BESIDE = "put the file beside the code, and read it with open(Path(__file__).with_name(...))"

_rehearsed: set[tuple[type[Activation], str, str, int]] = set()  # cached, because a study checks every run


def rehearse(name: str, options: Mapping[str, Any], width: int) -> None:
    """Raises BadInput if the run's source copy would differ from the activation. Names the cause if it is known."""
    name = by_file(name)
    file = source_file(name)
    kept = sources(name, options)
    if file is None or kept is None:
        return
    attempt = get(name), kept.digest, repr(sorted(options.items())), width
    for copy in kept.copies:
        if any(part.startswith(".") for part in copy.split("/")):
            raise _refusal(name, f"it needs {copy.partition('/')[2]}, and hidden files are not copied", "rename it")
    if attempt in _rehearsed or not can_be_executed_again(name, options):
        return
    with silenced():
        first = _behaviour(get(name), options, width)
        second = _behaviour(get(name), options, width)
        with without_project(file):
            of_copy = _behaviour_of_copy(name, kept, options, width)
    repeatable = [key for key in first if _equal(first[key], second.get(key))]
    for key in repeatable:
        if key not in of_copy or not are_close(first[key], of_copy[key]):
            raise _refusal(name, f"a copy of its files differs from the original in {key}", _likely_cause(kept))
    _rehearsed.add(attempt)


def behave_alike(cls: type[Activation], option_sets: list[dict[str, Any]], width: int) -> bool:
    """Whether the activation computes the same results with each set of options."""
    with silenced():  # the shift exposes terms that a zero coefficient would hide
        first, *others = (_behaviour(cls, options, width, shift=0.1) for options in option_sets)
    for other in others:
        if first.keys() != other.keys() or not all(_equal(first[key], other[key]) for key in first):
            return False
    return True


def example_outputs(cls: type[Activation], options: Mapping[str, Any], width: int) -> Tensor:
    """Returns the activation's outputs on fixed inputs, with a row for each of the `SCALES`."""
    return _behaviour(cls, options, width, shift=0.1)["its output in evaluation"]


def _behaviour_of_copy(name: str, kept: Sources, options: Mapping[str, Any], width: int) -> dict[str, Tensor]:
    """Returns the `_behaviour` of the source copy. Raises BadInput if the copy fails or uses a file outside it."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary).resolve()
        for copy, source in kept.copies.items():
            (folder / copy).parent.mkdir(parents=True, exist_ok=True)
            (folder / copy).write_bytes(contents(source))
        try:
            with contextlib.chdir(folder), _without_variables(_variables(kept)), watching_reads() as read:
                execution = execute(folder / kept.main)
                cls = activation_in(execution.values, name.rpartition(":")[2], name)
                behaviour = _behaviour(cls, options, width)
        except (Exception, SystemExit) as error:  # user code may raise anything
            reason = re.sub(rf"{re.escape(str(folder))}/(activation-\w+/)?", "", error_text(error))
            reason = reason.replace(kept.main, name.rpartition(":")[0])
            raise _refusal(name, f"a copy of its files fails: {reason}", _likely_cause(kept)) from None
        for file in sorted(read | execution.module_files()):
            if file.is_file() and not file.is_relative_to(folder):
                raise _refusal(name, f"it reads {shown(file)} by a path that does not move with the code", BESIDE)
    if late := own_modules():
        raise _refusal(name, f"it imports {late[0]} only when it is used", IMPORT_HINT)
    return behaviour


def _behaviour(cls: type[Activation], options: Mapping[str, Any], width: int, shift: float = 0) -> dict[str, Tensor]:
    """Returns the activation's initial state, outputs and gradients. The keys are phrases for error messages."""
    with on_cpu():
        activation = construct(cls, validate_options(cls, options), width)
        results = {f"the initial value of {key}": value.clone() for key, value in activation.state_dict().items()}
        results["its optimiser settings"] = torch.tensor([activation.lr_multiplier, activation.weight_decay])
        if shift:
            for parameter in activation.parameters():
                parameter.data = parameter.data + shift
        waves = torch.sin(1.7 * torch.arange(len(SCALES) * width)).view(len(SCALES), width)
        x = (torch.tensor(SCALES)[:, None] * waves).requires_grad_()
        for mode in ("evaluation", "training"):
            with isolated(), torch.enable_grad():
                inputs = [x.clone(), x.flip(1)] if activation.gated else [x.clone()]
                activation.train(mode == "training")
                y = activation(*inputs)
                results[f"its output in {mode}"] = y.detach()
                if y.requires_grad:
                    (gradient,) = torch.autograd.grad(y.sum(), x, materialize_grads=True)
                    results[f"its gradient in {mode}"] = gradient
    return results


def _equal(a: Tensor, b: Tensor | None) -> bool:
    return b is not None and torch.equal(a.nan_to_num(), b.nan_to_num())


def _variables(kept: Sources) -> list[str]:
    """Returns the environment variables that are set and that the code may read. A run does not record them."""
    code = b"\n".join(contents(source) for copy, source in kept.copies.items() if copy.endswith(".py"))
    if not re.search(rb"environ|getenv", code):
        return []
    quoted = {word.decode() for word in re.findall(rb"""["'](\w+)["']""", code)}
    return sorted(quoted & os.environ.keys())


@contextlib.contextmanager
def _without_variables(names: list[str]) -> Iterator[None]:
    values = {name: os.environ.pop(name) for name in names}
    try:
        yield
    finally:
        os.environ.update(values)


def _likely_cause(kept: Sources) -> str:
    if variables := _variables(kept):
        return f"a run does not store environment variables: make {', '.join(variables)} an option"
    return f"{IMPORT_HINT}; if it needs data, {BESIDE}"


def _refusal(name: str, reason: str, hint: str) -> BadInput:
    return BadInput(Problem(f"this activation cannot be saved with a run: {reason}", key=name, hint=hint))
