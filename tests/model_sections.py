"""Small models for the tests of models."""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor

from actbench.config.schema import ActivationSpec, BertSection, GptSection

VOCABULARY, LENGTH = 101, 24
CLOSE = {"rtol": 0.0, "atol": 1e-5}


def act(name: str, **options: Any) -> ActivationSpec:
    return ActivationSpec(name=name, **options)


def bert_section(**changes: Any) -> BertSection:
    sizes: dict[str, Any] = {"n_layers": 2, "d_model": 32, "n_heads": 4, "d_ff": 64, "dropout": 0.0}
    return BertSection(family="bert", **{**sizes, **changes})


def gpt_section(**changes: Any) -> GptSection:
    sizes: dict[str, Any] = {"n_layers": 2, "d_model": 32, "n_heads": 4, "d_ff": 64, "dropout": 0.0}
    return GptSection(family="gpt", **{**sizes, **changes})


def randomized(model: Any, seed: int = 0) -> Any:
    """Randomises every parameter, also norms and biases, so that an unused one changes the output."""
    generator = torch.Generator().manual_seed(seed)
    with torch.no_grad():
        for parameter in model.parameters():
            noise = torch.randn(parameter.shape, generator=generator)
            parameter.copy_(0.3 * noise + (0.5 if parameter.ndim < 2 else 0.0))
    return model.eval()


def ids(batch: int = 3, time: int = 17, seed: int = 1) -> Tensor:
    return torch.randint(VOCABULARY, (batch, time), generator=torch.Generator().manual_seed(seed))


# Modules of Hugging Face's decoders by ours; of a layer, below the layer. Several of theirs are one of ours.
GPT2 = {
    "": "transformer.h", "tokens": "transformer.wte", "positions": "transformer.wpe", "final_norm": "transformer.ln_f",
    "head.decoder": "lm_head", "attention_norm": "ln_1", "attention.qkv": "attn.c_attn",
    "attention.output": "attn.c_proj", "feed_forward_norm": "ln_2", "feed_forward.up": "mlp.c_fc",
    "feed_forward.down": "mlp.c_proj",
}  # fmt: skip
LLAMA = {
    "": "model.layers", "tokens": "model.embed_tokens", "final_norm": "model.norm", "head.decoder": "lm_head",
    "attention_norm": "input_layernorm", "attention.qkv": "self_attn.q_proj self_attn.k_proj self_attn.v_proj",
    "attention.output": "self_attn.o_proj", "feed_forward_norm": "post_attention_layernorm",
    "feed_forward.gate": "mlp.gate_proj", "feed_forward.up": "mlp.up_proj", "feed_forward.down": "mlp.down_proj",
    "attention.query_norm": "self_attn.q_norm", "attention.key_norm": "self_attn.k_norm",
    "feed_forward.router": "mlp.gate",
}  # fmt: skip


def with_weights_of(reference: Any, model: Any, names: dict[str, str]) -> Any:
    """Our decoder with the weights of Hugging Face's."""
    theirs, weights = reference.state_dict(), {}
    for name in model.state_dict():
        module, _, part = name.rpartition(".")
        place = ""
        if module.startswith("layers."):
            _, number, module = module.split(".", 2)
            place = f"{names['']}.{number}."
        experts = f"{place}mlp.experts."
        if f"{experts}down_proj" in theirs and module in ("feed_forward.gate", "feed_forward.up", "feed_forward.down"):
            gate, up = theirs[f"{experts}gate_up_proj"].chunk(2, dim=1)
            weights[name] = {"gate": gate, "up": up, "down": theirs[f"{experts}down_proj"]}[module.partition(".")[2]]
            continue
        joined = torch.cat([theirs[f"{place}{one}.{part}"] for one in names[module].split()])
        weights[name] = joined.T if ".c_" in names[module] and part == "weight" else joined  # GPT-2 keeps them so
    model.load_state_dict(weights)
    return model.eval()
