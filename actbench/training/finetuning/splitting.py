"""Splits a micro-batch that does not fit into memory, without changing its gradient or its dropout masks."""

import torch

from actbench.data.tokens.batches import Batch
from actbench.nn.attention import Attention
from actbench.nn.bert import BertClassifier, Finetuned
from actbench.nn.dropout import Dropout


def split_micro_batch(batch: Batch, n_parts: int) -> list[Batch]:
    """Splits `batch` into exactly `n_parts` parts of consecutive examples. The mean of their losses equals its loss.

    Each part has the key `preceding`: the numbers of sequences and of non-padding tokens in the parts before it.
    """
    if n_parts == 1:
        return [batch]
    n_examples = len(batch["tokens"])
    lengths = batch["attention"].sum(1)
    parts = []
    for index in range(n_parts):
        start = index * n_examples // n_parts
        end = (index + 1) * n_examples // n_parts
        # An epoch's last batch may have too few examples. An empty part then repeats an example, with weight zero.
        rows = slice(start, max(end, start + 1))
        part = {key: value[rows] for key, value in batch.items() if key != "weight"}
        part["weight"] = batch["weight"] * (n_parts * (end - start) / n_examples)
        part["preceding"] = torch.tensor([start, int(lengths[:start].sum())])
        parts.append(part)
    return parts


def continue_dropout(model: Finetuned, n_sequences: int, n_tokens: int) -> None:
    """Advances the dropout masks of the next forward pass past `n_sequences` sequences and `n_tokens` tokens.

    Padding tokens do not count.
    """
    encoder = model.encoder
    width = encoder.tokens.embedding_dim
    for module in model.modules():
        if isinstance(module, Dropout):  # most dropout modules see one row per non-padding token
            module.skip(n_tokens * width)
    if isinstance(model, BertClassifier):
        model.classifier.dropout.skip(n_sequences * width)
        if model.encoder.pooling == "cls":  # the last block computes only the first position
            for module in encoder.layers[-1].children():
                if isinstance(module, Dropout):
                    module.skip(n_sequences * width)
    for module in model.modules():
        if isinstance(module, Attention):  # see `Padding.dropout_indices`
            module.dropout.skip(n_sequences * module.n_heads * encoder.length**2)
