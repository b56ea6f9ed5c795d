"""Initialises the weights. Each tensor is drawn from its own generator, seeded by (seed, the tensor's name).

So two models that differ in one component have bit-identical values in every tensor that they have in common.
"""

import math

import torch
from torch import Tensor, nn

from actbench.activations import Activation
from actbench.activations.context import keyed_seed
from actbench.activations.custom.blocks.matrices import learns_from_zero, random_biases
from actbench.config.placement import placement
from actbench.config.schema import BertSection, GptSection
from actbench.nn.attention_start import initialize_attention, initialize_copying_heads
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
    """Initialises every linear layer and embedding. Biases are set to zero; norms and activations are left unchanged.

    A post-norm or pre-norm BERT uses normal(init_std), like the original. With deepnet, it uses Xavier initialisation,
    with DeepNet's gain (8N)^(-1/4) on the value, output and feed-forward projections. A numeric `ffn_in_std`
    overrides the standard deviation of BERT's feed-forward input projections. The value `as_released` overrides it for
    all linear layers (see `_released_std`).

    A GPT uses normal(init_std), and divides its residual output projections by sqrt(2N) like GPT-2 and PolyCom, unless
    `init_outputs` says otherwise. Each expert's weights have their own generator.

    Finally, a BERT's `attention_start` and a GPT's `copying_heads` modify queries and keys (see attention_start.py).
    """
    self_initialized: set[nn.Module] = set()  # activations and their submodules initialise themselves
    for module in model.modules():
        if isinstance(module, Activation):
            self_initialized.update(module.modules())
    embeddings = {module.weight for module in model.modules() if isinstance(module, nn.Embedding)}
    is_deepnet = config.family == "bert" and config.norm_placement == "deepnet" and config.ffn_in_std != "as_released"
    for name, module in model.named_modules():
        if module in self_initialized:
            continue
        if isinstance(module, nn.Embedding):
            _normal(module.weight, config.weight_std, f"{name}.weight", seed)
        elif isinstance(module, CustomBlock):
            _initialize_custom_block(module, name, config, seed)
        elif isinstance(module, ExpertLinear):
            for expert, weight in enumerate(module.weight):
                _normal(weight, _linear_std(name, weight, config), f"{name}.weight.{expert}", seed)
        elif isinstance(module, nn.Conv1d):
            for part, parameter in module.named_parameters():  # with the variance of PyTorch's default, bias included
                _normal(parameter, math.sqrt(1 / (3 * module.kernel_size[0])), f"{name}.{part}", seed)
        elif isinstance(module, nn.Linear):
            if is_deepnet and name.endswith(".qkv"):
                for part, weight in zip("qkv", module.weight.chunk(3), strict=True):
                    gain = _deepnet_gain(config.n_layers) if part == "v" else 1.0
                    _normal(weight, _xavier(weight) * gain, f"{name}.weight.{part}", seed)
            elif module.weight not in embeddings:  # a tied output layer shares the embedding's weight
                _normal(module.weight, _linear_std(name, module.weight, config), f"{name}.weight", seed)
            if module.bias is not None:
                module.bias.zero_()
    if isinstance(model, Bert):
        initialize_attention(model, config.attention_start)
    elif isinstance(model, Gpt):
        initialize_copying_heads(model)


def initialize_head(head: nn.Module, config: BertSection | GptSection, seed: int) -> None:
    """Initialises a new fine-tuning head with normal(init_std), from the fine-tuning seed."""
    initialize(head, config.model_copy(update={"norm_placement": "post"}), seed)


def _initialize_custom_block(custom: CustomBlock, name: str, config: BertSection | GptSection, seed: int) -> None:
    """Initialises a custom block's weights and biases like FeedForward's, so that paired runs do not differ in that.

    This applies only to parameters that the block's constructor initialises randomly. Values that it sets explicitly
    are part of the design, and are kept.
    """
    if config.family == "gpt" and config.init_outputs == "zero" and not learns_from_zero(custom.blueprint):
        config = config.model_copy(update={"init_outputs": "scaled"})
    block = custom.block
    block.load_state_dict(custom.blueprint.build(keyed_seed(name, seed)).state_dict())
    for role, matrix in custom.random_projections().items():
        weight = matrix.of(block.get_parameter(matrix.parameter))
        std = _linear_std(f"{name}.{role.rpartition('.')[2]}", weight, config)
        _normal(weight, std, f"{name}.{role}.weight", seed)
    for bias in random_biases(custom.blueprint):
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


def _normal(tensor: Tensor, std: float, key: str, seed: int) -> None:
    generator = torch.Generator().manual_seed(keyed_seed(key, seed))
    tensor.copy_(torch.empty(tensor.shape).normal_(0.0, std, generator=generator))


def _released_std(name: str, weight: Tensor, config: BertSection) -> float:
    """Returns the standard deviation that RAFT's released code gives a linear layer.

    That code (Fang et al. 2023, UKPLab/2022-RAFT, transformers_modified/modeling.py) re-initialises every linear layer
    with `init_std`, which undoes DeepNet's gains. It misses the FUSED layers, which have a class of their own. A fused
    layer that feeds a rational function in a feed-forward block keeps Xavier initialisation with DeepNet's gain (0.0073
    in BERT-base). The other fused layers keep PyTorch's default, sqrt(1 / (3 fan_in)) (0.0208 in BERT-base).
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
