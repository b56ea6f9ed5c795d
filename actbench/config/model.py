"""The `model` section of a recipe: the sizes of a BERT or a GPT, and which activation each slot holds.

A slot is an activation site: "layers.0" is the first feed-forward block, and "pooler" is BERT's pooler.
"""

import math
from collections.abc import Iterable
from typing import Annotated, Any, Literal

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    SerializerFunctionWrapHandler,
    model_serializer,
    model_validator,
)

from actbench.activations.arguments import is_block
from actbench.config.section import Integer, NonNegativeFloat, Positive, PositiveFloat, Section, Several, numbers_in

MAX_LAYERS = 10_000
MIN_LOCAL_HEAD = 8  # a narrower head has only one fast rotary frequency, too few to single out a position
NO_FEED_FORWARD = "layout hybrid has no feed-forward blocks"
UNUSED_WIDTH = 1  # the placeholder `d_ff` of a model without feed-forward blocks


def layers_text(numbers: Iterable[int]) -> str:
    """Formats layer numbers compactly: "0,4-6" for [4, 6, 5, 0]."""
    ranges: list[list[int]] = []  # [first, last]
    for number in sorted(set(numbers)):
        if ranges and ranges[-1][1] == number - 1:
            ranges[-1][1] = number
        else:
            ranges.append([number, number])
    texts = []
    for first, last in ranges:
        texts.append(str(first) if first == last else f"{first}-{last}")
    return ",".join(texts)


def _normalised_layers(value: object) -> str | None:
    """Normalises a layer selection, which may be written as "8-11", "0,4-6", 3 or [0, 4]."""
    if value is None:
        return None
    text = ",".join(map(str, value)) if isinstance(value, list) else str(value)
    return layers_text(numbers_in(text, "layer"))


class MatchedScale(Section):
    """The constants of c f(k x), as computed for `model.activation_scale: matched`."""

    input: PositiveFloat
    """k, the input scale"""
    output: PositiveFloat
    """c, the output scale"""


class ActivationSpec(BaseModel):
    """An activation by its registered name; every other key is an option of that activation."""

    model_config = ConfigDict(frozen=True, extra="allow")
    name: str
    matched_scale: MatchedScale | None = None

    @model_serializer(mode="wrap")
    def _without_null_scale(self, write: SerializerFunctionWrapHandler) -> dict[str, Any]:
        written = dict(write(self))
        if self.matched_scale is None:
            written.pop("matched_scale", None)
        return written

    @property
    def is_block(self) -> bool:
        return is_block(self.options)

    @property
    def options(self) -> dict[str, Any]:
        return dict(self.__pydantic_extra__ or {})


class Selector(Section):
    """Selects activation sites (slots) of the model, by exactly one of `layers` and `slot`."""

    layers: Annotated[str | None, BeforeValidator(_normalised_layers)] = None
    """layer indices, counted from 0: `8-11`, `0,4-6`, `3` or `[0, 4]`"""
    slot: str | None = None
    """one activation site: `pooler`, or a layer as in `layers.3`"""

    @model_validator(mode="after")
    def _one_selector(self) -> Selector:
        if (self.layers is None) == (self.slot is None):
            raise ValueError("give exactly one of layers and slot")
        return self

    @model_serializer(mode="wrap")
    def _without_defaults(self, write: SerializerFunctionWrapHandler) -> dict[str, Any]:
        """Serialises only the keys that were set, because an override inherits the keys that it omits."""
        return {key: value for key, value in dict(write(self)).items() if key in self.model_fields_set}


class ActivationOverride(Selector):
    """A different activation for the selected slots. Every key not listed here is an option of that activation."""

    model_config = ConfigDict(frozen=True, extra="allow", strict=True)
    name: str
    matched_scale: MatchedScale | None = None

    @property
    def spec(self) -> ActivationSpec:
        return ActivationSpec(name=self.name, matched_scale=self.matched_scale, **(self.__pydantic_extra__ or {}))


class MoeSection(Section):
    """A mixture of experts in every feed-forward block, as in OLMoE (Muennighoff et al. 2024, arXiv 2409.02060)."""

    experts: Positive = 64
    """number of experts"""
    top_k: Positive = 8
    """active experts per token; routing is dropless"""
    d_expert: Positive
    """hidden width of an expert with GELU, instead of `d_ff`; adjusted for other activations to match its size"""
    load_balance: NonNegativeFloat = 0.01
    """weight of the load-balancing loss E Σ f p, for E experts with token fractions f and mean router probabilities
    p"""
    load_balance_over: Literal["step", "micro_batch"] = "step"
    """the tokens over which f and p are computed. `step`: the whole batch, which costs an extra forward pass with
    `batch.accumulate`. `micro_batch`: each micro-batch, as in megablocks"""
    router_z: NonNegativeFloat = 0.001
    """weight of the router z-loss: the mean squared logsumexp of the router's logits, divided by `top_k`"""
    normalize_top_k: bool = False
    """renormalises the routing weights of each token's experts to sum to 1"""
    activation_sharing: Literal["layer", "expert"] = "layer"
    """`layer`: a layer's experts share one set of activation coefficients, as in PolyCom; `expert`: each expert has its
    own"""

    @model_validator(mode="after")
    def _enough_experts(self) -> MoeSection:
        if self.top_k > self.experts:
            raise ValueError(f"top_k ({self.top_k}) must be at most experts ({self.experts})")
        return self


class ModelSection(Section):
    n_layers: Annotated[Integer, Field(gt=0, le=MAX_LAYERS)]
    """number of layers"""
    d_model: Positive
    """model width (hidden size); a multiple of `n_heads`"""
    n_heads: Positive
    """number of attention heads"""
    d_ff: Positive
    """hidden width of a feed-forward block with GELU; for other activations, see [Matched size](#parameter-matching)"""
    dropout: Annotated[float, Field(ge=0, lt=1)] = 0.1
    """dropout probability, the same for every dropout layer"""
    activation: ActivationSpec = ActivationSpec(name="gelu")
    """the activation of every feed-forward block; [Activations](activations.md) lists the options. With
    `replaces_block: true` it names a module that replaces
    [the whole block](your-own-activation.md#a-custom-feed-forward-block)"""
    activation_overrides: Several[ActivationOverride] = ()
    """[other activations for individual layers](#activations-per-layer) or for the pooler"""
    ffn_width: Literal["matched", "matched_flops", "fixed"] = "matched"
    """how the feed-forward width is [adjusted to the activation](#parameter-matching). `matched`: the same parameter
    count as
    with GELU; `matched_flops`: the same FLOPs; `fixed`: always `d_ff`"""
    activation_scale: Literal["as_written", "matched"] = "as_written"
    """`as_written`: unscaled. `matched`: [scale-matched to GELU](#scale-matching), so each block's activation f becomes
    c f(k x)"""
    attention: Literal["softmax", "based", "rebased"] = "softmax"
    """the function that turns scores into [attention weights](attention.md)"""
    attention_start: Literal["random", "local", "local_and_matching"] = "random"
    """the attention initialisation. `random`: the default init. `local`: local-attention init, in which each head
    [initially attends to a neighbouring token](#local-attention-initialisation); for a BERT with rotary positions.
    `local_and_matching`: half of the heads [attend to identical tokens](#a-bert-for-sentence-pair-tasks) instead"""
    init_std: PositiveFloat | Literal["small"] = 0.02
    """standard deviation of the initial weights; `small`: sqrt(2 / (5 `d_model`)), as in PolyCom's code"""

    @model_validator(mode="after")
    def _heads_divide_width(self) -> ModelSection:
        if self.d_model % self.n_heads:
            raise ValueError(f"d_model ({self.d_model}) must be a multiple of n_heads ({self.n_heads})")
        if self.rotary and self.d_model // self.n_heads % 2:
            raise ValueError(f"rotary positions need an even head width, not {self.d_model // self.n_heads}")
        return self

    @model_validator(mode="after")
    def _can_start_local(self) -> ModelSection:
        if self.attention_start == "random":
            return self
        d_head = self.d_model // self.n_heads
        if not isinstance(self, BertSection):
            need = "a BERT: no GPT layout has both rotary positions and biases"
        elif not self.rotary:
            need = "positions: rotary"
        elif self.attention != "softmax":
            need = f"attention: softmax, not {self.attention}"
        elif d_head < MIN_LOCAL_HEAD:
            need = f"heads of width {MIN_LOCAL_HEAD} or more, and d_model / n_heads is {d_head}"
        elif self.attention_start == "local_and_matching" and self.n_heads < 2:
            need = "two heads or more"
        else:
            return self
        hint = "attention_start: random switches it off"
        raise ValueError(f"attention_start {self.attention_start} needs {need} ({hint})")

    @property
    def has_feed_forward(self) -> bool:
        return True

    @property
    def activation_name(self) -> str:
        """The activation's name for studies and reports. A model without feed-forward blocks uses its `attention`."""
        return self.activation.name if self.has_feed_forward else self.attention

    @property
    def weight_std(self) -> float:
        return math.sqrt(2 / (5 * self.d_model)) if self.init_std == "small" else self.init_std

    @property
    def rotary(self) -> bool:
        raise NotImplementedError


class BertSection(ModelSection):
    """A BERT-style encoder trained on masked tokens (Devlin et al. 2019). Its pooler's activation is tanh."""

    family: Literal["bert"]
    """a BERT-style encoder, trained by masked language modelling"""
    positions: Literal["learned", "rotary"] = "learned"
    """position embeddings. `learned`: absolute, as in BERT; `rotary`: RoPE, with which a small BERT learns much
    sooner"""
    norm_placement: Literal["post", "deepnet", "pre"] = "post"
    """`post`: post-LN, as in BERT; `pre`: pre-LN; `deepnet`: post-LN of x · (2N)^(1/4) + f(x) for N layers (DeepNorm),
    which RAFT uses"""
    norm_eps: PositiveFloat = 1e-12
    """epsilon of every LayerNorm"""
    mask_fraction: Annotated[float, Field(gt=0, lt=1)] = 0.15
    """the masking probability: the fraction of tokens that are predicted"""
    ffn_in_std: PositiveFloat | Literal["matched", "as_released"] = "matched"
    """initial standard deviation of the feed-forward up projection. `matched`: the same as for the other weights.
    `as_released`: linear layers are initialised as in RAFT's released code, with smaller weights before `raf`, so
    paired runs differ in more than the activation"""
    embedding_norm: bool = True
    """LayerNorm after the embeddings; RAFT's released code has none"""
    head_gelu: Literal["erf", "tanh"] = "erf"
    """the GELU in the masked-language-model head: exact (`erf`), or the `tanh` approximation"""
    pooling: Literal["cls", "mean"] = "cls"
    """the pooler's input in fine-tuning: the hidden state of `[CLS]`, as in BERT, or the mean over all tokens"""

    @property
    def rotary(self) -> bool:
        return self.positions == "rotary"

    @model_validator(mode="after")
    def _one_rule_for_scale(self) -> BertSection:
        if self.activation_scale == "matched" and self.ffn_in_std == "as_released":
            raise ValueError("ffn_in_std as_released gives each activation its own scale: it cannot be matched too")
        return self


class GptSection(ModelSection):
    family: Literal["gpt"]
    """a GPT-style decoder, trained by next-token prediction"""
    layout: Literal["gpt2", "llama", "hybrid"] = "llama"
    """the architecture. `llama`: rotary positions, RMSNorm, no biases; `gpt2`: learned positions, LayerNorm, biases;
    `hybrid`: [alternating convolution and attention layers](attention.md#associative-recall), without feed-forward
    blocks"""
    n_kv_heads: Positive | None = None
    """`llama` only. Key/value heads for grouped-query attention; null: `n_heads`"""
    qk_norm: bool = False
    """`llama` only. RMSNorm of all queries and of all keys before they are split into heads, as in OLMoE"""
    recency_bias: bool = False
    """`llama` only. Adds an ALiBi-style bias, so that [attention prefers recent
    tokens](#recency-bias)"""
    copying_heads: Annotated[Integer, Field(ge=0)] = 0
    """`llama` only. The number of heads per layer that are set up as induction heads, to [copy from the
    context](#a-gpt-that-copies-from-its-context)"""
    moe: MoeSection | None = None
    """`llama` only. A [mixture of experts](#mixtures-of-experts) in place of every feed-forward block"""
    norm_eps: PositiveFloat = 1e-5
    """epsilon of every normalisation layer"""
    rope_theta: PositiveFloat = 10000.0
    """`llama` only. The base of the rotary position embeddings (RoPE)"""
    tie_embeddings: bool = True
    """weight tying: the input embeddings and the output layer share one matrix"""
    init_outputs: Literal["scaled", "same", "zero"] = "scaled"
    """initialisation of the residual output projections. `scaled`: divided by sqrt(2 `n_layers`), as in GPT-2; `same`:
    not scaled, as in OLMoE; `zero`: zero-init, so every block starts as the identity"""

    @property
    def rotary(self) -> bool:
        return self.layout == "llama"

    @property
    def has_feed_forward(self) -> bool:
        return self.layout != "hybrid"

    @model_validator(mode="before")
    @classmethod
    def _no_d_ff_in_hybrid(cls, data: Any) -> Any:
        if not isinstance(data, dict) or data.get("layout") != "hybrid":
            return data
        if data.get("d_ff") not in (None, UNUSED_WIDTH):
            raise ValueError(f"d_ff: {NO_FEED_FORWARD} (null unsets an inherited key)")
        return {**data, "d_ff": UNUSED_WIDTH}

    @model_validator(mode="before")
    @classmethod
    def _d_ff_from_experts(cls, data: Any) -> Any:
        moe = data.get("moe") if isinstance(data, dict) else None
        width = moe.get("d_expert") if isinstance(moe, dict) else getattr(moe, "d_expert", None)
        if width is None:
            return data
        if data.get("d_ff") not in (None, width):
            raise ValueError("with moe, the width is moe.d_expert: leave d_ff out (null unsets an inherited key)")
        return {**data, "d_ff": width}

    @model_validator(mode="after")
    def _keys_fit_layout(self) -> GptSection:
        if self.n_heads % (self.n_kv_heads or 1):
            raise ValueError(f"n_heads ({self.n_heads}) must be a multiple of n_kv_heads ({self.n_kv_heads})")
        llama_only = self._changed("n_kv_heads", "qk_norm", "recency_bias", "copying_heads", "moe", "rope_theta")
        if self.layout != "llama" and llama_only:
            raise ValueError(f"{llama_only}: only with layout llama")
        if self.qk_norm and self.attention == "rebased":
            raise ValueError("qk_norm: rebased attention has its own norm of queries and keys")
        if self.recency_bias and self.attention != "softmax":
            raise ValueError(f"recency_bias needs attention softmax, not {self.attention} (false switches it off)")
        if self.layout == "hybrid":
            if unused := self._changed("activation", "activation_overrides", "activation_scale", "ffn_width"):
                raise ValueError(f"{unused}: {NO_FEED_FORWARD}")
            if self.n_layers % 2:
                raise ValueError(f"n_layers ({self.n_layers}) must be even: attention follows each convolution")
        return self

    @model_validator(mode="after")
    def _can_copy(self) -> GptSection:
        if not self.copying_heads:
            return self
        if self.copying_heads >= self.n_heads:
            need = f"n_heads above {self.copying_heads}, so that some head sees positions"
        elif self.attention != "softmax":
            need = f"attention: softmax, not {self.attention}"
        elif self.n_kv_heads not in (None, self.n_heads):
            need = "n_kv_heads: null, since each copying head needs its own keys"
        elif self.qk_norm:
            need = "qk_norm: false, since that norm would undo their initialisation"
        else:
            return self
        raise ValueError(f"copying_heads {self.copying_heads} needs {need} (copying_heads: 0 switches them off)")

    def _changed(self, *keys: str) -> str:
        return " and ".join(key for key in keys if getattr(self, key) != type(self).model_fields[key].default)


Model = Annotated[BertSection | GptSection, Field(discriminator="family")]
