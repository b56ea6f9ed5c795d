"""Estimates the memory and disk space of a pre-training run, and how far to split its micro-batches to fit.

The estimates ignore the activation function, so paired runs are split in the same way. benchmarks/ladder_memory.py
compares the estimates with measured tensor sizes.
"""

from contextlib import suppress
from functools import cache
from pathlib import Path

from actbench.config import Recipe
from actbench.config.optimizers import OPTIMIZERS
from actbench.config.schema import TokenizerSection
from actbench.data.hub import tokenizer_path
from actbench.data.tokens import tokenizer as tokenizing
from actbench.errors import BadInput, Problem
from actbench.files import user_path
from actbench.nn.attention import FUSED_FROM_TRAINING
from actbench.nn.kernels import EXACT_KEYS, chunk_length
from actbench.nn.loss import MAX_LOGITS
from actbench.nn.size import size, with_gelu
from actbench.training.runtime.hardware import Hardware
from actbench.training.runtime.machine import gpu_bytes, machine_bytes

WEIGHT_BYTES = 4  # in fp32, as are a gradient and each of the optimiser's moments
BUCKET_BYTES = 4  # DDP copies the gradients into buckets, in which it averages them
GATHERED_BLOCKS = 2  # FSDP holds the current block and the next one unsharded
LOGIT_BYTES = 12  # the loss processes the logits in chunks, and stores at most three fp32 copies of a chunk
# Bytes per attention score. A block saves the probability for the backward pass. With dropout, it also saves a mask and
# a copy of the probability. Temporarily, it needs the score before softmax and the integer hashes that give the mask.
SAVED_SCORE_BYTES, SAVED_DROPOUT_BYTES, TEMPORARY_SCORE_BYTES = 6, 3, 24
HEADROOM = 1.3  # for an activation that saves more for the backward pass than GELU does
MACHINE_SHARE = 0.75  # the rest is for the system
PROCESS_BYTES = 1 << 30  # Python, torch and the compiler; on a GPU, its context and the allocator's slack
KNOWN_VOCABULARIES = {"hf:gpt2": 50257, "hf:openai-community/gpt2": 50257}


def vocabulary_size(tokenizer: TokenizerSection) -> int:
    """Returns the size of the recipe's vocabulary, or else `vocab_size` as a guess. Downloads nothing."""
    return known_vocabulary_size(tokenizer) or tokenizer.vocab_size


def known_vocabulary_size(tokenizer: TokenizerSection) -> int | None:
    """Returns None if the size depends on a tokenizer that is not on this machine."""
    if tokenizer.file is None:
        return tokenizer.vocab_size
    with suppress(BadInput, OSError):
        path = user_path(tokenizer_path(tokenizer.file, downloads=False)).absolute()
        return _vocabulary_in(path, path.stat().st_mtime_ns, tokenizer.lowercase)
    return KNOWN_VOCABULARIES.get(tokenizer.file)


@cache  # a study asks for every run
def _vocabulary_in(path: Path, _mtime_ns: int, lowercase: bool) -> int:
    return tokenizing.vocabulary_size(tokenizing.load(path, lowercase))


def text_bytes(recipe: Recipe, tokens: int) -> float:
    """Estimates the bytes of English text that yield this many training tokens, including the held-out share."""
    return tokens * (2.5 if vocabulary_size(recipe.tokenizer) < 1000 else 4.7)


def packing_bytes(recipe: Recipe, tokens: int) -> float:
    """Estimates the cache's peak size: the text, two bytes per token in the shards, and two in their joined copy."""
    return text_bytes(recipe, tokens) + 4 * tokens


def parameters(recipe: Recipe) -> int:
    """The parameters of the recipe's model with GELU."""
    return int(size(with_gelu(recipe.model), vocabulary_size(recipe.tokenizer), recipe.batch.length)["parameters"])


def flops_per_step(recipe: Recipe) -> float:
    """The FLOPs of a training step of the recipe's model with GELU."""
    counts = size(with_gelu(recipe.model), vocabulary_size(recipe.tokenizer), recipe.batch.length)
    return float(counts["flops_per_token"] * recipe.tokens_per_step)


def memory_bytes(recipe: Recipe, precision: str, oom_splits: int = 1, device: str = "cuda") -> float:
    """Estimates the peak memory per process in eager mode on this device. A compiled run needs less."""
    model, batch = recipe.model, recipe.batch
    moe = getattr(model, "moe", None)
    inner_width = moe.top_k * (moe.d_expert + model.d_model) if moe else model.d_ff
    product_bytes = 2 if precision == "bf16" else 4
    # For each token, a block saves four fp32 vectors for its norms, and the inputs and outputs of its matmuls.
    block_bytes = 16 * model.d_model + product_bytes * (8 * model.d_model + 2 * inner_width)
    if model.attention != "softmax":
        block_bytes += _kernel_bytes(recipe)
    kept_blocks = 1 + model.n_layers / 10 if recipe.hardware.checkpoint_activations else model.n_layers
    tokens = batch.sequences // batch.accumulate // recipe.hardware.processes // oom_splits * batch.length
    activations = HEADROOM * tokens * block_bytes * (kept_blocks + 1)  # one more for the backward pass
    if _keeps_scores(recipe, device):
        score_bytes = SAVED_SCORE_BYTES + (SAVED_DROPOUT_BYTES if model.dropout else 0)
        activations += tokens * batch.length * model.n_heads * (kept_blocks * score_bytes + TEMPORARY_SCORE_BYTES)
    logits = min(MAX_LOGITS, tokens * vocabulary_size(recipe.tokenizer))
    return PROCESS_BYTES + _bytes_per_parameter(recipe) * parameters(recipe) + LOGIT_BYTES * logits + activations


def _bytes_per_parameter(recipe: Recipe) -> float:
    """Returns one process's memory for the training state in bytes, divided by the whole model's parameter count."""
    hardware = recipe.hardware
    whole = WEIGHT_BYTES * (3 + max(_moments(recipe)))  # also the weight, its gradient, and copies during a step
    if hardware.processes == 1:
        return whole
    if hardware.strategy == "ddp":
        return whole + BUCKET_BYTES
    return whole * min(1, 1 / hardware.processes + GATHERED_BLOCKS / recipe.model.n_layers)


def stored_bytes(recipe: Recipe) -> int:
    """Returns the bytes per parameter on disk: the final weight, and the checkpoint's weight and moments."""
    return WEIGHT_BYTES * (2 + max(_moments(recipe)))


def _moments(recipe: Recipe) -> list[int]:
    return [optimizer.moments for optimizer in recipe.optimizer.in_use]


def _kernel_bytes(recipe: Recipe) -> int:
    """Returns the bytes that Based or ReBased attention saves for the backward pass, per token and block, in fp32."""
    model, length = recipe.model, recipe.batch.length
    d_head = model.d_model // model.n_heads
    chunk = chunk_length(d_head)
    numbers = 2 * min(length, chunk + EXACT_KEYS)  # the scores and weights that are materialised
    if length > chunk:
        numbers += 2 * d_head**2  # the feature maps of the token's query and key
    return 4 * model.n_heads * numbers


def _keeps_scores(recipe: Recipe, device: str) -> bool:
    """Whether attention stores a score for each pair of tokens. The fused kernel does not."""
    if device == "cuda":
        is_fused = not (recipe.hardware.deterministic and recipe.model.dropout)
    else:
        is_fused = recipe.batch.length >= FUSED_FROM_TRAINING and not recipe.model.dropout
    return recipe.model.attention == "softmax" and not is_fused


def host_bytes(recipe: Recipe) -> int:
    """Estimates the host memory of a GPU run, which builds its model and stages its checkpoints on the host."""
    return PROCESS_BYTES + stored_bytes(recipe) * parameters(recipe)


def device_bytes(device: str) -> int:
    """Returns the total GPU memory for CUDA, and a fixed fraction of the machine's memory for other devices.

    Free memory is not used, because it varies, and paired runs could then be split differently.
    """
    if device == "cuda":
        return gpu_bytes()
    return int(MACHINE_SHARE * machine_bytes())


def check_weights_fit(n_parameters: int, name: str, copies: int = 1) -> None:
    """Raises BadInput if `copies` copies of a model's weights, in fp32, do not fit into this machine's memory."""
    needed, available = copies * WEIGHT_BYTES * n_parameters, machine_bytes()
    if needed > available:
        message = f"its {n_parameters:,} parameters need {_gigabytes(needed)}, and this machine has "
        message += _gigabytes(available)
        raise BadInput(Problem(message, where=name, hint="choose a smaller model, or a machine with more memory"))


def check_model_fits(recipe: Recipe, hardware: Hardware, n_parameters: int) -> None:
    """Raises BadInput if the model cannot be trained on this hardware with any batch, however small.

    It counts only the weights, their gradients and the optimiser's state, so it refuses no run that could work.
    """
    check_weights_fit(n_parameters, recipe.name)  # each process builds the whole model in main memory
    needed = WEIGHT_BYTES * (2 + min(_moments(recipe))) * n_parameters
    if hardware.strategy == "fsdp":
        needed //= hardware.processes
    if hardware.device != "cuda":  # the processes of a node share its memory
        needed *= hardware.devices
    hint = "lower model.d_model or model.n_layers, or shard the model over more GPUs with hardware.strategy: fsdp"
    _check_device_has(needed, hardware.device, f"training its {n_parameters:,} parameters", recipe.name, hint)


def check_finetuning_fits(name: str, device: str, n_parameters: int, n_trained: int) -> None:
    """Raises BadInput if memory cannot hold all weights, plus a gradient and AdamW's moments for each trainable one."""
    needed = WEIGHT_BYTES * (n_parameters + (1 + OPTIMIZERS["adamw"].moments) * n_trained)
    hint = "train fewer parameters with --tune head or bitfit, or choose a smaller model"
    _check_device_has(needed, device, f"fine-tuning {n_trained:,} parameters", name, hint)


def _check_device_has(needed: int, device: str, job: str, where: str, hint: str) -> None:
    place, available = ("the GPU", gpu_bytes()) if device == "cuda" else ("this machine", machine_bytes())
    if needed > available:
        message = f"{job} needs at least {_gigabytes(needed)}, and {place} has {_gigabytes(available)}"
        raise BadInput(Problem(message, where=where, hint=hint))


def _gigabytes(n_bytes: int) -> str:
    return f"{n_bytes / 1e9:,.1f} GB"


def possible_oom_splits(recipe: Recipe) -> list[int]:
    """Returns the numbers of equal parts into which a micro-batch can be split without changing the gradient."""
    moe = getattr(recipe.model, "moe", None)
    balances_each_micro_batch = moe and moe.load_balance_over == "micro_batch" and recipe.batch.accumulate > 1
    if balances_each_micro_batch or recipe.hardware.strategy != "single":  # several processes would have to agree
        return [1]
    sequences = recipe.batch.sequences // recipe.batch.accumulate
    return [oom_splits for oom_splits in range(1, sequences + 1) if sequences % oom_splits == 0]


def oom_splits_that_fit(recipe: Recipe, hardware: Hardware, share: float = 1.0) -> int:
    """Returns the fewest splits with which a micro-batch should fit into this share of the device's memory.

    If no number is large enough, returns the largest possible number.
    """
    *fewer, most = possible_oom_splits(recipe)
    available = share * device_bytes(hardware.device)
    for oom_splits in fewer:
        if memory_bytes(recipe, hardware.precision, oom_splits, hardware.device) <= available:
            return oom_splits
    return most
