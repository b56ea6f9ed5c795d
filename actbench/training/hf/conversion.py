"""Converts configurations and weight names between Hugging Face's `transformers` and actbench.

RoBERTa is treated as a BERT with offset positions and one token type, DistilBERT as a BERT without token types.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

import torch
from torch import Tensor

from actbench.errors import BadInput, Problem

Weights = dict[str, Tensor]


@dataclass(frozen=True)
class ConfigKeys:
    """The keys in a model type's config.json for settings whose names differ between model types."""

    d_ff: str
    activation: str
    norm_eps: str
    dropout: tuple[str, ...]


# Recipe keys, and their names in every `transformers` configuration.
COMMON = {"n_layers": "num_hidden_layers", "d_model": "hidden_size", "n_heads": "num_attention_heads"}
_BERT_DROPOUT = ("hidden_dropout_prob", "attention_probs_dropout_prob")
_BERT = ConfigKeys("intermediate_size", "hidden_act", "layer_norm_eps", _BERT_DROPOUT)
_LLAMA = ConfigKeys("intermediate_size", "hidden_act", "rms_norm_eps", ("attention_dropout",))
KEYS = {  # by model_type
    "bert": _BERT,
    "roberta": _BERT,
    "distilbert": ConfigKeys("hidden_dim", "activation", "", ("dropout", "attention_dropout")),
    "gpt2": ConfigKeys(
        "n_inner", "activation_function", "layer_norm_epsilon", ("resid_pdrop", "embd_pdrop", "attn_pdrop")
    ),
    "llama": _LLAMA,
    "mistral": _LLAMA,
    "arcee": _LLAMA,  # a Llama whose feed-forward blocks have no gate
}
ENCODERS = ("bert", "roberta", "distilbert")
GATED = ("llama", "mistral")

# config.json keys for which our models support only one value; null counts as that value.
REQUIRED = {
    "position_embedding_type": "absolute",
    "is_encoder_decoder": False,
    "add_cross_attention": False,
    "pruned_heads": {},
    "scale_attn_weights": True,
    "scale_attn_by_inverse_layer_idx": False,
    "attention_bias": False,
    "mlp_bias": False,
    "quantization_config": None,
    "auto_map": None,  # a model with this key needs custom code
}
REQUIRED_OF_ENCODERS = {"is_decoder": False, "tie_word_embeddings": True}
REQUIRED_OF_LLAMAS = {"attention_dropout": 0.0}  # our dropout rate would also apply outside attention

GELU = {"name": "gelu"}
TANH_GELU = {"name": "gelu", "approximate": "tanh"}
ACTIVATIONS: dict[str, dict[str, Any]] = {  # by hidden_act
    "gelu": GELU,
    "gelu_new": TANH_GELU,
    "gelu_pytorch_tanh": TANH_GELU,
    "relu": {"name": "relu"},
    "relu2": {"name": "relu2"},
    "silu": {"name": "silu"},
}
GLUS = {"gelu": "geglu", "relu": "reglu", "silu": "swiglu"}  # their gated counterparts


@dataclass(frozen=True)
class Architecture:
    """A parsed config.json: `model` is a recipe's model section, `length` the maximum sequence length.

    `first_position` is the first token's row in the position embedding.
    """

    model_type: str
    model: dict[str, Any]
    vocab_size: int
    length: int
    first_position: int


def import_transformers() -> Any:
    import transformers

    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    return transformers


def read_config(settings: Mapping[str, Any], where: str) -> Architecture:
    """Reads a config.json. Raises BadInput, naming the key, for an unsupported model.

    The oldest configs lack `model_type`; it defaults to RoBERTa if `architectures` names one, else to BERT.
    """
    kind = settings.get("model_type")
    if not kind:
        kind = "roberta" if "Roberta" in str(settings.get("architectures")) else "bert"
    if str(kind) not in KEYS:  # stop here: an unknown model type may give the other keys different meanings
        raise BadInput(Problem(f"{kind!r} is not supported", where, "model_type", f"supported: {', '.join(KEYS)}"))
    try:
        config = import_transformers().CONFIG_MAPPING[kind].from_dict(dict(settings))
    except Exception as error:  # raised by transformers; its message names the key
        raise BadInput(Problem(str(error).split("Error: ")[-1], where)) from None
    problems = [Problem(message, where, key) for key, message in _unsupported(settings, config, kind)]
    if problems:
        raise BadInput(problems)
    first_position = config.pad_token_id + 1 if kind == "roberta" else 0
    length = config.max_position_embeddings - first_position
    if kind == "mistral" and config.sliding_window:  # up to that length, sliding-window attention equals full attention
        length = min(length, config.sliding_window)
    return Architecture(kind, _model_section(config, kind), config.vocab_size, length, first_position)


def _model_section(config: Any, kind: str) -> dict[str, Any]:
    keys = KEYS[kind]
    activation = dict(ACTIVATIONS[getattr(config, keys.activation)])
    if kind in GATED:
        activation["name"] = GLUS[activation["name"]]
    model = {
        **{key: getattr(config, name) for key, name in COMMON.items()},
        "d_ff": getattr(config, keys.d_ff) or 4 * config.hidden_size,
        "dropout": getattr(config, keys.dropout[0]),
        "norm_eps": getattr(config, keys.norm_eps, 1e-12),
        "activation": activation,
        "ffn_width": "fixed",
        "init_std": config.initializer_range,
    }
    if kind in ENCODERS:
        head = "tanh" if activation == TANH_GELU and kind != "roberta" else "erf"
        model |= {"family": "bert", "norm_placement": "post", "head_gelu": head}
    else:
        model |= {"family": "gpt", "layout": "gpt2", "tie_embeddings": config.tie_word_embeddings}
        if kind != "gpt2":
            theta = config.rope_parameters["rope_theta"]
            model |= {"layout": "llama", "n_kv_heads": config.num_key_value_heads, "rope_theta": theta}
    return model


def _unsupported(settings: Mapping[str, Any], config: Any, kind: str) -> Iterator[tuple[str, str]]:
    keys = KEYS[kind]
    required: dict[str, Any] = dict(REQUIRED)
    if kind in ENCODERS:
        required |= REQUIRED_OF_ENCODERS
    if keys is _LLAMA:
        required |= REQUIRED_OF_LLAMAS
    for key, value in required.items():
        actual = settings.get(key, getattr(config, key, None))
        if actual not in (None, value):
            yield key, "a model with custom code" if key == "auto_map" else f"{actual!r} is not supported"
    known = _supported_activations(kind)
    activation = getattr(config, keys.activation)
    if activation not in known:
        yield keys.activation, f"{activation!r} is not supported, only {', '.join(known)}"
    rates = {getattr(config, key) for key in keys.dropout}
    if len(rates) > 1:
        yield keys.dropout[0], f"different dropout rates are not supported: {', '.join(map(str, sorted(rates)))}"
    if kind in ("bert", "roberta") and config.type_vocab_size not in (1, 2):
        yield "type_vocab_size", f"{config.type_vocab_size} token types are not supported"
    if kind == "roberta" and config.pad_token_id is None:
        yield "pad_token_id", "null, and the positions are counted from it"
    if keys is _LLAMA:
        if (rope := config.rope_parameters["rope_type"]) != "default":
            key = "rope_scaling" if "rope_scaling" in settings else "rope_parameters"
            yield key, f"{rope!r} is not supported, only unscaled rotary positions"
        if config.head_dim not in (None, config.hidden_size // config.num_attention_heads):
            yield "head_dim", f"{config.head_dim} is not hidden_size / num_attention_heads"


def _supported_activations(kind: str) -> list[str]:
    if kind in ENCODERS:
        return [name for name, spec in ACTIVATIONS.items() if spec["name"] == "gelu"]
    if kind in GATED:
        return [name for name, spec in ACTIVATIONS.items() if spec["name"] in GLUS]
    return list(ACTIVATIONS)


def write_config(model: Mapping[str, Any], kind: str, vocab_size: int, length: int) -> Any:
    """Converts a recipe's model section to a config of type `kind`, with the library's default activation.

    A "roformer" is a BERT with rotary positions.
    """
    config = import_transformers().CONFIG_MAPPING[kind]
    keys = KEYS.get(kind, _BERT)
    settings = {
        "vocab_size": vocab_size,
        "max_position_embeddings": length,
        **{name: model[key] for key, name in COMMON.items()},
        keys.d_ff: model["d_ff"],
        keys.norm_eps: model["norm_eps"],
        **dict.fromkeys(keys.dropout, 0.0 if keys is _LLAMA else model["dropout"]),
    }
    if "tie_embeddings" in model:
        settings["tie_word_embeddings"] = model["tie_embeddings"]
    if keys is _LLAMA:
        settings["num_key_value_heads"] = model["n_kv_heads"] or model["n_heads"]
        settings["rope_parameters"] = {"rope_type": "default", "rope_theta": model["rope_theta"]}
    return config(**{config.attribute_map.get(key, key): value for key, value in settings.items()})


@dataclass(frozen=True)
class WeightNames:
    """Maps actbench module names to `transformers` names. One actbench module may fuse several `transformers` modules.

    The `transformers` names in `in_layer` and `activation` are relative to the prefix "{layer}.{index}".
    """

    model: dict[str, str]
    layer: str
    in_layer: dict[str, str]
    activation: str

    def modules(self, n_layers: int) -> Iterator[tuple[str, list[str]]]:
        """Yields each module's name in actbench, with the names of the matching modules in `transformers`."""
        for module, name in self.model.items():
            yield module, [name]
        for number in range(n_layers):
            for module, names in self.in_layer.items():
                yield f"layers.{number}.{module}", [f"{self.layer}.{number}.{name}" for name in names.split()]


NAMES = {
    "bert": WeightNames(
        {
            "tokens": "bert.embeddings.word_embeddings",
            "positions": "bert.embeddings.position_embeddings",
            "segments": "bert.embeddings.token_type_embeddings",
            "norm": "bert.embeddings.LayerNorm",
            "pooler.dense": "bert.pooler.dense",
            "head.transform": "cls.predictions.transform.dense",
            "head.norm": "cls.predictions.transform.LayerNorm",
            "head.decoder": "cls.predictions.decoder",
        },
        "bert.encoder.layer",
        {
            "attention.qkv": "attention.self.query attention.self.key attention.self.value",
            "attention.output": "attention.output.dense",
            "attention_norm": "attention.output.LayerNorm",
            "feed_forward.up": "intermediate.dense",
            "feed_forward.down": "output.dense",
            "feed_forward_norm": "output.LayerNorm",
        },
        "intermediate.intermediate_act_fn",
    ),
    "gpt2": WeightNames(
        {
            "tokens": "transformer.wte",
            "positions": "transformer.wpe",
            "final_norm": "transformer.ln_f",
            "head.decoder": "lm_head",
        },
        "transformer.h",
        {
            "attention_norm": "ln_1",
            "attention.qkv": "attn.c_attn",
            "attention.output": "attn.c_proj",
            "feed_forward_norm": "ln_2",
            "feed_forward.up": "mlp.c_fc",
            "feed_forward.down": "mlp.c_proj",
        },
        "mlp.act",
    ),
    "llama": WeightNames(
        {"tokens": "model.embed_tokens", "final_norm": "model.norm", "head.decoder": "lm_head"},
        "model.layers",
        {
            "attention_norm": "input_layernorm",
            "attention.qkv": "self_attn.q_proj self_attn.k_proj self_attn.v_proj",
            "attention.output": "self_attn.o_proj",
            "feed_forward_norm": "post_attention_layernorm",
            "feed_forward.gate": "mlp.gate_proj",
            "feed_forward.up": "mlp.up_proj",
            "feed_forward.down": "mlp.down_proj",
        },
        "mlp.act_fn",
    ),
}


_OF_BERT = NAMES["bert"]
NAMES["roformer"] = replace(
    _OF_BERT,
    model={module: name.replace("bert.", "roformer.") for module, name in _OF_BERT.model.items()},
    layer="roformer.encoder.layer",
)


def layout_of(model: Mapping[str, Any]) -> str:
    """Returns the key in NAMES that applies to a recipe's model section, such as "bert" or "llama"."""
    if "layout" in model:  # a GPT
        return str(model["layout"])
    return "roformer" if model.get("positions") == "rotary" else "bert"


def from_transformers(weights: Weights, layout: str, n_layers: int) -> Weights:
    """Renames weights to actbench's names. Weights that the `transformers` model lacks stay missing."""
    renamed = {}
    for module, names in NAMES[layout].modules(n_layers):
        for part in ("weight", "bias"):
            keys = [f"{name}.{part}" for name in names]
            tensors = [weights[key] for key in keys if key in weights]
            if tensors:
                joined = torch.cat(tensors)
                renamed[f"{module}.{part}"] = joined.T if _is_transposed(names[0], part) else joined
    return renamed


def to_transformers(weights: Weights, layout: str, n_layers: int) -> Weights:
    """Renames weights to their `transformers` names. The activations' coefficients are left out."""
    renamed: Weights = {}
    d_model = weights["tokens.weight"].shape[1]
    for module, names in NAMES[layout].modules(n_layers):
        for part in ("weight", "bias"):
            tensor = weights.get(f"{module}.{part}")
            if tensor is None:
                continue
            if _is_transposed(names[0], part):
                tensor = tensor.T
            tensors = _split_qkv(tensor, d_model) if len(names) == 3 else [tensor]
            for name, unfused in zip(names, tensors, strict=True):
                renamed[f"{name}.{part}"] = unfused
    if layout in ("bert", "roformer"):
        renamed["cls.predictions.bias"] = weights["head.decoder.bias"]
    return renamed


def _split_qkv(fused: Tensor, d_model: int) -> list[Tensor]:
    """Returns queries, keys and values. The last two are narrower with grouped-query attention."""
    d_keys = (len(fused) - d_model) // 2
    return list(fused.split([d_model, d_keys, d_keys]))


def _is_transposed(name: str, part: str) -> bool:
    """Whether this is the weight of a GPT-2 linear layer, which is stored as (inputs, outputs)."""
    return part == "weight" and ".c_" in name
