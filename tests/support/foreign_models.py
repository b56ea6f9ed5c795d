"""Tiny models that actbench did not write, each with a batch: from transformers, from torch, and written by hand."""

import torch
from torch import nn
from torch.nn import functional as F

VOCABULARY, WIDTH, INNER = 50, 16, 24
SIZES = {"hidden_size": WIDTH, "intermediate_size": INNER, "num_hidden_layers": 2, "num_attention_heads": 2}
TEXT = {**SIZES, "vocab_size": VOCABULARY, "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2}
LARGE = {"initializer_range": 0.3}  # so that the activations see inputs on which they are not nearly linear
LLAMA = {**TEXT, **LARGE, "num_key_value_heads": 2}
T5 = {"vocab_size": VOCABULARY, "d_model": WIDTH, "d_ff": INNER, "d_kv": 8, "num_layers": 1, "num_heads": 2}
GPT2 = {"vocab_size": VOCABULARY, "n_embd": WIDTH, "n_inner": INNER, "n_layer": 2, "n_head": 2, "n_positions": 16}

# The class, its configuration, and how the names of its two feed-forward activations end.
TRANSFORMERS = {
    "bert": ("BertForPreTraining", {**TEXT, **LARGE}, "intermediate_act_fn"),
    "gpt2": ("GPT2LMHeadModel", {**GPT2, **LARGE, "bos_token_id": 1, "eos_token_id": 2}, "mlp.act"),
    "llama": ("LlamaForCausalLM", LLAMA, "mlp.act_fn"),
    "qwen3": ("Qwen3ForCausalLM", {**LLAMA, "head_dim": 8}, "mlp.act_fn"),
    "gpt_neox": ("GPTNeoXForCausalLM", {**TEXT, **LARGE}, "mlp.act"),
    "modernbert": ("ModernBertForMaskedLM", {**TEXT, **LARGE, "cls_token_id": 1, "sep_token_id": 2}, "mlp.act"),
    "t5": ("T5ForConditionalGeneration", {**T5, "decoder_start_token_id": 0}, "DenseReluDense.act"),
    "gated_t5": (
        "T5ForConditionalGeneration",
        {**T5, "decoder_start_token_id": 0, "feed_forward_proj": "gated-gelu"},
        "DenseReluDense.act",
    ),
    "vit": ("ViTForImageClassification", {**SIZES, **LARGE, "image_size": 8, "patch_size": 4}, "fn"),
    "mixtral": ("MixtralForCausalLM", {**LLAMA, "num_local_experts": 4}, "experts.act_fn"),
}


class Block(nn.Module):
    def __init__(self, activation):
        super().__init__()
        self.qkv, self.out = nn.Linear(WIDTH, 3 * WIDTH), nn.Linear(WIDTH, WIDTH)
        self.mlp = nn.Sequential(nn.Linear(WIDTH, INNER), activation, nn.Dropout(0.1), nn.Linear(INNER, WIDTH))

    def forward(self, x):
        x = x + self.out(F.scaled_dot_product_attention(*self.qkv(x).chunk(3, -1), is_causal=True))
        return x + self.mlp(x)


class Gpt(nn.Module):
    """Its blocks and its head share one activation module."""

    def __init__(self, activation=None):
        super().__init__()
        activation = activation or nn.GELU()
        self.tokens = nn.Embedding(VOCABULARY, WIDTH)
        self.blocks = nn.Sequential(Block(activation), Block(activation))
        self.head = nn.Sequential(nn.Linear(WIDTH, WIDTH), activation, nn.Linear(WIDTH, VOCABULARY))

    def forward(self, input_ids):
        return self.head(self.blocks(self.tokens(input_ids)))


def token_ids(seed=0):
    return torch.randint(3, VOCABULARY, (4, 12), generator=torch.Generator().manual_seed(seed))


def build(kind):
    """A model in evaluation mode with the same weights every time, and a batch for it."""
    torch.manual_seed(0)
    batch = {"input_ids": token_ids()}
    if kind == "by_hand":
        return Gpt().eval(), batch
    import transformers  # a new process that needs only `Gpt` starts faster without

    class_name, settings, _ = TRANSFORMERS[kind]
    model_class = getattr(transformers, class_name)
    if kind == "vit":
        batch = {"pixel_values": torch.randn(4, 3, 8, 8)}
    if kind.endswith("t5"):
        batch["decoder_input_ids"] = token_ids(1)
    return model_class(model_class.config_class(**settings)).eval(), batch


def logits(model, batch):
    output = model(**batch)
    return output if isinstance(output, torch.Tensor) else output[0]


def train(model, batch, optimizer, steps=3):
    """Trains the first output to be largest, in a plain loop. Returns the losses."""
    losses = []
    for _ in range(steps):
        loss = -logits(model, batch).float().log_softmax(-1)[..., 0].mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        losses.append(loss.item())
    return losses
