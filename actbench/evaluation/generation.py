"""Text generation with a GPT: greedy decoding, or sampling with a temperature."""

from collections.abc import Sequence

import torch

from actbench.evaluation.zero_shot.scoring import Scorer


@torch.no_grad()
def complete(
    scorer: Scorer, context: str, until: Sequence[str], max_tokens: int, temperature: float = 0.0, seed: int = 0
) -> str:
    """Continues the context until a stop string in `until`, an end token, or `max_tokens`.

    Decoding is greedy unless `temperature` is positive, in which case it samples using `seed`.
    """
    tokens = (scorer.start + scorer.tokens(context)) or scorer.empty_context
    prompt, prompt_length = scorer.tokenizer.decode(tokens), len(tokens)
    text, generator = "", torch.Generator().manual_seed(seed)
    while len(tokens) < prompt_length + max_tokens and not any(stop in text for stop in until):
        state = scorer.hidden_states([tokens[-scorer.length :]])[0, -1]
        logits = scorer.model.head.logits(state).float().cpu()
        token = int(logits.argmax())
        if temperature > 0:
            probabilities = ((logits - logits.max()).double() / temperature).softmax(-1).float()
            token = int(probabilities.multinomial(1, generator=generator))
        if token in scorer.stops:
            break
        tokens.append(token)
        whole = scorer.tokenizer.decode(tokens)  # decoded alone, the continuation may lose its first space
        if whole.startswith(prompt):
            text = whole.removeprefix(prompt)
        else:
            text = scorer.tokenizer.decode(tokens[prompt_length:])
    for stop in until:
        text = text.split(stop)[0]
    return text
