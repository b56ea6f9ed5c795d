"""A model's parameters and FLOPs, counted without allocating its weights.

Shapes: T time, D model width, V vocabulary.
"""

import functools
from collections import Counter
from typing import Any

import torch
from torch import nn
from torch.overrides import TorchFunctionMode

from actbench.config.placement import has_custom_block, placement
from actbench.config.schema import BertSection, GptSection
from actbench.nn.attention import Attention
from actbench.nn.build import activation_parameters, skeleton
from actbench.nn.kernels import EXACT_KEYS, chunk_length
from actbench.nn.moe.experts import ExpertActivations, ExpertLinear
from actbench.nn.width import GELU, activation_classes, flops, matrices, with_resized_blocks

EMBEDDING_PREFIXES = (
    "tokens.",
    "positions.",
    "head.decoder.",
)  # parameters that grow with the vocabulary or the length


def size(config: BertSection | GptSection, vocab_size: int, length: int) -> dict[str, Any]:
    """Returns the parameter and FLOP counts as JSON data, with their ratios to the same model with GELU.

    `non_embedding_parameters` excludes the parameters whose number grows with the vocabulary or the length. With
    experts, `active_parameters` counts the parameters that one token uses. `flops_per_token` counts the matmuls of the
    forward and backward passes. The feed-forward blocks' FLOP ratio counts the forward pass, including the activations.
    Raises BadInput if an activation does not work at its width.
    """
    return dict(_cached_size(config, vocab_size, length, activation_classes(config)))


def with_gelu(config: BertSection | GptSection) -> BertSection | GptSection:
    return config.model_copy(update={"activation": GELU, "activation_overrides": (), "attention": "softmax"})


@functools.lru_cache  # a study calls this for every run
def _cached_size(config: BertSection | GptSection, vocab_size: int, length: int, classes: Any) -> dict[str, Any]:
    gelu = with_gelu(config)
    with torch.device("meta"), _WithoutInitialization():
        model = skeleton(config, vocab_size, length)
        gelu_model = skeleton(gelu, vocab_size, length)
    parameters = count_of(model)
    counts = {"parameters": parameters}
    if config.family == "gpt" and (moe := config.moe):
        experts = sum(count_of(part) for part in model.modules() if isinstance(part, ExpertLinear | ExpertActivations))
        per_expert = experts // moe.experts  # in all layers together
        counts["active_parameters"] = parameters - per_expert * (moe.experts - moe.top_k)
    n_embedding = sum(p.numel() for name, p in model.named_parameters() if name.startswith(EMBEDDING_PREFIXES))
    facts: dict[str, Any] = {
        **counts,
        "non_embedding_parameters": parameters - n_embedding,
        "activation_parameters": sum(p.numel() for p in activation_parameters(model)),
        "parameters_ratio_to_gelu": parameters / count_of(gelu_model),
        "flops_per_token": _flops_per_token(config, model, length),
    }
    if config.has_feed_forward:
        ffn_widths = _widths(model)
        if not has_custom_block(config):  # a custom block may use any inner width
            facts["d_ff"] = ffn_widths[0] if len(set(ffn_widths)) == 1 else ffn_widths
        facts["ffn_flops_ratio_to_gelu"] = _ffn_flops(config, model) / _ffn_flops(gelu, gelu_model)
    return facts


class _WithoutInitialization(TorchFunctionMode):
    """Skips the functions of `nn.init` on the meta device, where they only waste a second importing the compiler."""

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if getattr(function, "__module__", None) == nn.init.__name__:
            tensor = args[0] if args else kwargs["tensor"]
            if tensor.is_meta:  # a user's activation is built with real values, which its constructor may read
                return tensor
        return function(*args, **kwargs)


def count_of(model: nn.Module) -> int:
    return sum(parameter.numel() for parameter in model.parameters())


def _widths(model: Any) -> list[int]:
    return [layer.feed_forward.width for layer in model.layers]


def _flops_per_token(config: BertSection | GptSection, model: nn.Module, length: int) -> float:
    """Counts training FLOPs per token: 6 per weight, 12 T D per attention layer (Chowdhery et al. 2022, appendix B).

    Only weight matrices count, and only a token's active experts. In BERT, the head and the last block run only at
    masked positions, although that block's qkv projection runs at all positions. The pooler is unused in pre-training.
    """
    attention = 12.0 * _keys_per_query(config, length) * config.d_model
    weights = matrices(model, config)
    if not isinstance(config, BertSection):
        n_attentions = sum(isinstance(module, Attention) for module in model.modules())
        return n_attentions * attention + 6.0 * sum(weights.values())
    last = f"layers.{config.n_layers - 1}."
    masked = sum(n for name, n in weights.items() if name.startswith((last, "head.")) and not name.endswith(".qkv"))
    everywhere = sum(weights.values()) - masked - weights["pooler.dense"]
    layers_per_token = config.n_layers - 1 + config.mask_fraction
    weights_per_token = everywhere + config.mask_fraction * masked
    return layers_per_token * attention + 6.0 * weights_per_token


def _keys_per_query(config: BertSection | GptSection, length: int) -> int:
    """Returns the effective number of keys per query. In linear attention, each feature costs as much as one key."""
    d_head = config.d_model // config.n_heads
    chunk = chunk_length(d_head)
    if config.attention == "softmax" or length <= chunk:
        return length
    return d_head**2 + EXACT_KEYS + (chunk if config.family == "gpt" else 0)


def _ffn_flops(config: BertSection | GptSection, model: nn.Module) -> float:
    """Returns the forward FLOPs per token of all feed-forward blocks, including their activations."""
    specs = placement(with_resized_blocks(config)).values()
    blocks = Counter(zip(specs, _widths(model), strict=False))  # a BERT's pooler comes last
    return sum(count * flops(config, spec, width) for (spec, width), count in blocks.items())
