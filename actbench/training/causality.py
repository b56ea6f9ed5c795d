"""Checks that a GPT's predictions do not depend on later tokens. If they do, its loss is meaningless.

Shapes: T time, V vocabulary.
"""

import torch
from torch import Tensor, nn

from actbench.activations.context import seeded
from actbench.activations.custom.isolation import isolated

# Relative to the largest logit. It is not zero, because an expert's rounding errors depend on how many tokens it gets.
TOLERANCE = 1e-4


@torch.no_grad()
def sees_later_tokens(model: nn.Module, tokens: Tensor, vocab_size: int) -> bool:
    """Whether any prediction for the sequence `tokens` (T,) depends on later tokens, with the model in eval mode.

    The number of forward passes is fixed, because every process of a sharded model must take part in each pass.
    """

    def logits(sequence: Tensor, seed: int = 0) -> Tensor:
        with isolated(), seeded(seed), torch.compiler.set_stance("force_eager"):  # in full precision
            return model(sequence[None])[0]  # (T, V)

    was_training = model.training
    model.eval()
    original = logits(tokens)
    T = len(tokens)
    changes = []
    # The prefix lengths are irregular, so that some prefix ends inside a chunk, whatever chunk size the model uses.
    for n_kept in (1, T // 3 + 1, T // 2 + 1, max(1, T - 1)):
        other = torch.cat((tokens[:n_kept], (tokens[n_kept:] + 1) % vocab_size))
        changes.append((logits(other) - original)[:n_kept].abs().max())
    # A user's code may count its calls, or be random even in eval mode, so the tolerance includes the variation between
    # two passes. A fixed seed does not remove that variation: RReLU draws a random number for each negative input, so
    # later tokens shift the random numbers that the next layer gets.
    drift = (logits(tokens, seed=1) - original).abs().max()
    model.train(was_training)
    return bool(torch.stack(changes).max() > TOLERANCE * original.abs().max() + 4 * drift)
