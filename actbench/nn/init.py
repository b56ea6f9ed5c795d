"""Initial weights, each tensor drawn from a generator keyed by (seed, its name).

So two models that differ in one place agree, bit for bit, in every tensor that both have.
"""

import hashlib
import math

import torch
from torch import Tensor, nn

from actbench.activations import Activation
from actbench.activations.custom.blocks.matrices import drawn_biases, learns_from_zero
from actbench.config.placement import placement
from actbench.config.schema import BertSection, GptSection
from actbench.nn.attention_start import start_attention, start_copying_heads
from actbench.nn.bert import Bert
from actbench.nn.custom_block import CustomBlock
from actbench.nn.gpt import Gpt
from actbench.nn.moe.experts import ExpertLinear

FFN_IN = (".feed_forward.up", ".feed_forward.gate")
FUSED = (*FFN_IN, "pooler.dense", "head.transform")  # layers that RAFT's code fuses with their activation
RAFT_LAYERS = 12  # RAFT's code computes DeepNet's gain for this depth, whatever the model's
RESIDUAL_OUTPUTS = (".attention.output", ".feed_forward.down")


@torch.no_grad()
def initialize(model: nn.Module, config: BertSection | GptSection, seed: int) -> None:
    """Fills the weights of every linear layer and embedding; biases become zero, norms and activations stay.

    post and pre encoders: normal(init_std), as BERT. Decoders: the same, residual outputs divided by sqrt(2N), as
    GPT-2 and PolyCom, unless `init_outputs` says otherwise; each expert has weights with its own key. deepnet: Xavier
    with DeepNet's gain (8N)^(-1/4) on values, outputs and feed-forward. A BERT's `ffn_in_std` overrides the weights
    into its feed-forward blocks, or as `as_released` those of all linear layers (see `_released_std`).
    A BERT's `attention_start` and a decoder's `copying_heads` then change queries and keys (see attention_start.py).
    """
    authored: set[nn.Module] = set()  # the parts of activations, which initialise themselves
    for module in model.modules():
        if isinstance(module, Activation):
            authored.update(module.modules())
    embeddings = {module.weight for module in model.modules() if isinstance(module, nn.Embedding)}
    is_deepnet = config.family == "bert" and config.norm_placement == "deepnet" and config.ffn_in_std != "as_released"
    for name, module in model.named_modules():
        if module in authored:
            continue
        if isinstance(module, nn.Embedding):
            _normal(module.weight, config.weight_std, f"{name}.weight", seed)
        elif isinstance(module, CustomBlock):
            _start_custom_block(module, name, config, seed)
        elif isinstance(module, ExpertLinear):
            for expert, weight in enumerate(module.weight):
                _normal(weight, _linear_std(name, weight, config), f"{name}.weight.{expert}", seed)
        elif isinstance(module, nn.Conv1d):
            for part, parameter in module.named_parameters():  # of the size that PyTorch gives them, the bias too
                _normal(parameter, math.sqrt(1 / (3 * module.kernel_size[0])), f"{name}.{part}", seed)
        elif isinstance(module, nn.Linear):
            if is_deepnet and name.endswith(".qkv"):
                for part, weight in zip("qkv", module.weight.chunk(3), strict=True):
                    gain = _deepnet_gain(config.n_layers) if part == "v" else 1.0
                    _normal(weight, _xavier(weight) * gain, f"{name}.weight.{part}", seed)
            elif module.weight not in embeddings:  # a tied decoder shares the embedding's
                _normal(module.weight, _linear_std(name, module.weight, config), f"{name}.weight", seed)
            if module.bias is not None:
                module.bias.zero_()
    if isinstance(model, Bert):
        start_attention(model, config.attention_start)
    elif isinstance(model, Gpt):
        start_copying_heads(model)


def initialize_head(head: nn.Module, config: BertSection | GptSection, seed: int) -> None:
    """Initialises the new head of a fine-tuning: normal(init_std), keyed by its seed."""
    initialize(head, config.model_copy(update={"norm_placement": "post"}), seed)


def _start_custom_block(custom: CustomBlock, name: str, config: BertSection | GptSection, seed: int) -> None:
    """Starts a user's matrices and biases as FeedForward's, or a pair would differ in its initialisation too.

    That holds for those that the constructor draws. Values that it lists are part of a design, and stay.
    """
    if config.family == "gpt" and config.init_outputs == "zero" and not learns_from_zero(custom.blueprint):
        config = config.model_copy(update={"init_outputs": "scaled"})
    block = custom.block
    block.load_state_dict(custom.blueprint.build(_keyed_seed(name, seed) % 2**32).state_dict())
    for role, matrix in custom.drawn_matrices().items():
        weight = matrix.of(block.get_parameter(matrix.parameter))
        std = _linear_std(f"{name}.{role.rpartition('.')[2]}", weight, config)
        _normal(weight, std, f"{name}.{role}.weight", seed)
    for bias in drawn_biases(custom.blueprint):
        block.get_parameter(bias).zero_()


def _linear_std(name: str, weight: Tensor, config: BertSection | GptSection) -> float:
    if config.family == "gpt":
        if config.init_outputs == "same" or not name.endswith(RESIDUAL_OUTPUTS):
            return config.weight_std
        return 0.0 if config.init_outputs == "zero" else config.weight_std / math.sqrt(2 * config.n_layers)
    if config.ffn_in_std == "as_released":
        return _released_std(name, weight, config)
    if isinstance(config.ffn_in_std, float) and name.endswith(FFN_IN):
        return config.ffn_in_std
    if config.norm_placement == "deepnet" and name.startswith("layers."):
        return _xavier(weight) * _deepnet_gain(config.n_layers)
    return config.weight_std


def _keyed_seed(key: str, seed: int) -> int:
    digest = hashlib.blake2b(f"{seed}/{key}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "little") >> 1


def _normal(tensor: Tensor, std: float, key: str, seed: int) -> None:
    generator = torch.Generator().manual_seed(_keyed_seed(key, seed))
    tensor.copy_(torch.empty(tensor.shape).normal_(0.0, std, generator=generator))


def _released_std(name: str, weight: Tensor, config: BertSection) -> float:
    """As in RAFT's released code (Fang et al. 2023, UKPLab/2022-RAFT), transformers_modified/modeling.py.

    It initialises every linear layer again with `init_std`, which undoes DeepNet's gains, except the FUSED ones, which
    have a class of their own. These keep Xavier with DeepNet's gain before a feed-forward block's rational function
    (0.0073 in BERT-base), and PyTorch's default, sqrt(1 / (3 fan_in)), elsewhere (0.0208).
    """
    if not name.endswith(FUSED):
        return config.weight_std
    if name.endswith(FFN_IN) and placement(config)[name.rsplit(".", 2)[0]].name == "raf":
        return _xavier(weight) * _deepnet_gain(RAFT_LAYERS)
    return math.sqrt(1 / (3 * weight.shape[-1]))


def _xavier(weight: Tensor) -> float:
    return math.sqrt(2 / (weight.shape[-2] + weight.shape[-1]))


def _deepnet_gain(n_layers: int) -> float:
    return (8 * n_layers) ** -0.25
