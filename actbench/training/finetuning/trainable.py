"""Selects the parameters that fine-tuning trains; the others stay bit-identical to their pre-trained values.

The modes follow RAFT (Fang et al. 2023). Bias-only tuning follows BitFit (Ben Zaken et al. 2022, arXiv 2106.10199).
"""

import functools

import torch
from torch import nn

from actbench.config.finetuning import random_bias_count, trained_kinds
from actbench.config.schema import BertSection, GptSection
from actbench.data.keys import keyed_generator
from actbench.nn.bert import Bert, BertClassifier, Finetuned
from actbench.nn.build import activation_parameters, skeleton
from actbench.nn.gpt import Gpt


def set_trainable(model: Finetuned, mode: str, seed: int) -> int:
    """Freezes all parameters of a new fine-tuning model, except its task head and those that `mode` selects.

    Returns the number of trainable parameters, excluding the task head.

    The mode random-bias trains a random subset of all bias entries, chosen by `seed`. The gradients of the other
    entries are set to zero. AdamW then leaves those entries unchanged, because biases have no weight decay.
    """
    parts = encoder_parts(model.encoder, pools=isinstance(model, BertClassifier))
    trained = []
    for kind in sorted(trained_kinds(mode)):
        trained += parts[kind]
    head = [parameter for name, parameter in model.named_parameters() if not name.startswith("encoder.")]
    model.requires_grad_(False)
    for parameter in (*trained, *head):
        parameter.requires_grad_(True)
    count = random_bias_count(mode)
    if count is None:
        return _size(trained)
    _train_random_entries(parts["bias"], count, seed)
    return count


def encoder_parts(encoder: Bert | Gpt, *, pools: bool) -> dict[str, list[nn.Parameter]]:
    """Groups the pre-trained parameters that fine-tuning uses under the keys "bias", "activation" and "weight".

    Each group is in the model's order. An activation's coefficients never count as biases, whatever their name. The
    language-model head is left out, and BERT's pooler is included only if `pools` is true.
    """
    coefficients = activation_parameters(encoder)
    unused = ("head.",) if pools else ("head.", "pooler.")
    parts: dict[str, list[nn.Parameter]] = {"bias": [], "activation": [], "weight": []}
    for name, parameter in encoder.named_parameters():
        if not parameter.requires_grad or name.startswith(unused):
            continue
        if parameter in coefficients:
            parts["activation"].append(parameter)
        elif name.endswith(".bias"):
            parts["bias"].append(parameter)
        else:
            parts["weight"].append(parameter)
    return parts


@functools.lru_cache  # a study calls this for each of its many fine-tunings
def count_tunable(model: BertSection | GptSection, *, pools: bool) -> dict[str, int]:
    """Counts the parameters in each group of `encoder_parts`, without allocating them.

    The model is built with a vocabulary size and a length of 1, so the count of "weight" omits most of the embeddings.
    """
    with torch.device("meta"):
        encoder = skeleton(model, vocab_size=1, length=1)
    return {part: _size(parameters) for part, parameters in encoder_parts(encoder, pools=pools).items()}


def _size(parameters: list[nn.Parameter]) -> int:
    return sum(parameter.numel() for parameter in parameters)


def _train_random_entries(parameters: list[nn.Parameter], count: int, seed: int) -> None:
    sizes = [parameter.numel() for parameter in parameters]
    trained = torch.zeros(sum(sizes), dtype=torch.bool)
    drawn = keyed_generator(seed, "random-bias").permutation(len(trained))[:count]
    trained[torch.from_numpy(drawn)] = True
    for parameter, entries in zip(parameters, trained.split(sizes), strict=True):
        parameter.requires_grad_(bool(entries.any()))
        if parameter.requires_grad:
            frozen = ~entries.view_as(parameter)
            parameter.register_hook(lambda grad, frozen=frozen: grad.masked_fill(frozen.to(grad.device), 0.0))
