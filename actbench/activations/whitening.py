"""Whitens optimiser steps on an activation's coefficients, so that each step changes the function about equally.

Adam takes steps of the same size in every coefficient. But in a trained BERT, a step in RAF's coefficient of x^5
changes the function 75 times as much as a step in its constant term. So the optimiser works on u instead, where
coefficients = initial coefficients + W u:

    W = D^-1 (C + DAMPING I)^(-1/2)

J is the Jacobian of the function with respect to its K coefficients on a sample of its inputs. D is the root mean
square of J's columns, and C is the Gram matrix of J D^-1 divided by the sample size. The module keeps the formula's own
coefficients, and u is never stored. The coefficients form a parameter group of an ordinary AdamW. The group holds W
under the key "whitening", so `state_dict` saves it:

    whiten_gradients(optimizer)
    with whitened_step(optimizer):
        optimizer.step()

Shapes: R rows of width F; G sets (one, or one per channel or group of channels) of K coefficients. All sets share W.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

WHITENING = "whitening"  # the key of W in a parameter group
MAX_COEFFICIENTS = 32  # per set; PROBES backward passes are too few to estimate a larger matrix
PROBES = 128  # backward passes, each through a part of the sample
SAMPLE = 2**20  # the maximum number of input values; enough to include a trained model's rare outliers
# Limits how much W stretches a direction in which the coefficients' effects cancel. They stop cancelling at a kink, and
# a RAF fitted to GELU is initialised on two kinks (|b_1| and |b_3| at zero). With a damping of 0.01, a step changed
# that RAF up to ten times too much.
DAMPING = 0.1
MIN_EFFECT = 0.1  # the floor of D, for a coefficient that has no effect yet


@contextmanager
def recorded_inputs(activations: Mapping[str, nn.Module]) -> Iterator[dict[str, list[Tensor]]]:
    """Records a sample of each activation's inputs during that activation's first call.

    Yields a dict that maps each activation's name to a list with one tensor (R, F) per input.
    """
    samples: dict[str, list[Tensor]] = {}

    def keep(name: str, activation: nn.Module, inputs: tuple[Tensor, ...]) -> None:
        if name in samples or not inputs[0].numel():  # an expert may get no token
            return
        width = inputs[0].shape[-1]
        order = torch.randperm(inputs[0].numel() // width, generator=torch.Generator().manual_seed(0))
        rows = order[: max(1, SAMPLE // width)]
        samples[name] = [x.detach().reshape(-1, width)[rows].float() for x in inputs]

    with ExitStack() as hooks:
        for name, activation in activations.items():
            hooks.enter_context(activation.register_forward_pre_hook(partial(keep, name)))
        yield samples


@torch.enable_grad()
def whitening_matrix(activation: nn.Module, coefficients: Sequence[Tensor], inputs: Sequence[Tensor]) -> Tensor | None:
    """Returns W (K, K) for the trainable `coefficients`, in their order, given a sample (R, F) of each input.

    Returns None if a set has more than MAX_COEFFICIENTS, or if the gradient is missing or not finite. J'J is estimated
    as the mean of (J'v)(J'v)' over random sign vectors v. This needs only ordinary backward passes, so it works for any
    trainable module.
    """
    n_rows, width = inputs[0].shape
    n_sets = _count_sets(activation, coefficients, width)
    size = sum(coefficient.numel() for coefficient in coefficients) // n_sets
    if size > MAX_COEFFICIENTS:
        return None
    generator = torch.Generator().manual_seed(0)
    gram, n_values = torch.zeros(size, size, dtype=torch.float64), 0
    for probe in range(PROBES):
        output = activation(*(x[probe % n_rows :: PROBES].clone() for x in inputs))
        if not output.requires_grad:  # the coefficients act only in training
            return None
        signs = 2 * torch.randint(2, output.shape, generator=generator) - 1
        gradients = torch.autograd.grad(output, coefficients, signs.to(output), materialize_grads=True)
        by_set = _joined(gradients, n_sets).cpu().double()
        gram += by_set.T @ by_set
        n_values += output.numel()
    gram /= n_values
    if not gram.isfinite().all():
        return None
    effects = gram.diagonal().sqrt().clamp(min=MIN_EFFECT)
    correlations = (gram / effects.outer(effects)).fill_diagonal_(1.0)
    values, vectors = torch.linalg.eigh(correlations)
    inverse_root = (vectors * (values + DAMPING).rsqrt()) @ vectors.T
    matrix: Tensor = inverse_root / effects[:, None]
    return matrix.float()


@torch.no_grad()
def whiten_gradients(optimizer: torch.optim.Optimizer) -> None:
    """Converts each whitened group's gradients with respect to the coefficients to gradients with respect to u."""
    for group in _whitened_groups(optimizer):
        group[WHITENING] = group[WHITENING].to(group["params"][0].device)  # a copy in every step would wait for it
        for coefficient in group["params"]:
            if coefficient.grad is None:
                coefficient.grad = torch.zeros_like(coefficient)
        _multiply([coefficient.grad for coefficient in group["params"]], group[WHITENING])


@contextmanager
def whitened_step(optimizer: torch.optim.Optimizer) -> Iterator[None]:
    """Makes the `optimizer.step()` inside it a step in u. Weight decay still shrinks the coefficients themselves.

    Inside the block the coefficients are set to zero, so that after the step they hold exactly the update. For that
    reason, do not pass a closure to `step`.
    """
    groups = _whitened_groups(optimizer)
    before = {}
    with torch.no_grad():
        for group in groups:
            for coefficient in group["params"]:
                before[coefficient] = coefficient.clone()
                coefficient.zero_()
    try:
        yield
    finally:
        with torch.no_grad():
            for group in groups:
                _multiply(group["params"], group[WHITENING].T)
                shrink = 1 - group["lr"] * group.get("weight_decay", 0.0)  # a tensor, if the learning rate is one
                for coefficient in group["params"]:
                    factor = torch.as_tensor(shrink, dtype=coefficient.dtype, device=coefficient.device)
                    coefficient.addcmul_(before[coefficient], factor)


def _whitened_groups(optimizer: torch.optim.Optimizer) -> list[dict[str, Any]]:
    groups = [group for group in optimizer.param_groups if group.get(WHITENING) is not None]
    return [group for group in groups if any(coefficient.grad is not None for coefficient in group["params"])]


def _count_sets(activation: nn.Module, coefficients: Sequence[Tensor], width: int) -> int:
    """Returns the number of sets G if every parameter's first axis runs over channels or channel groups, else 1."""
    declared = [getattr(part, "sets", None) for part in activation.modules()]
    for n_sets in (*declared, width):
        if isinstance(n_sets, int) and all(coefficient.shape[:1] == (n_sets,) for coefficient in coefficients):
            return n_sets
    return 1


def _joined(tensors: Sequence[Tensor], n_sets: int) -> Tensor:
    """Concatenates one tensor per parameter into a matrix (G, K)."""
    return torch.cat([tensor.reshape(n_sets, -1) for tensor in tensors], dim=1)


def _multiply(tensors: Sequence[Tensor], matrix: Tensor) -> None:
    """Multiplies each set of K coefficients in `tensors`, as a row vector, by the matrix (K, K), in place."""
    n_sets = sum(tensor.numel() for tensor in tensors) // len(matrix)
    product = _joined(tensors, n_sets).float() @ matrix.to(tensors[0].device)
    columns = [tensor.numel() // n_sets for tensor in tensors]
    for tensor, part in zip(tensors, product.split(columns, dim=1), strict=True):
        tensor.copy_(part.reshape(tensor.shape))
