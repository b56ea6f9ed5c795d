"""A GPT's log-likelihood of a continuation given its context, as lm-evaluation-harness 0.4 defines it.

Everything is computed in fp32 with right padding, which a causal model ignores, so batch size affects scores only
through rounding. Shapes: B rows, T time, S scored tokens of a batch, D model width, V vocabulary.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor
from torch.nn import functional as F

from actbench.data.corpus.eos import split_text
from actbench.data.tokens.information_loss import check_unknown, unknown_share
from actbench.data.tokens.tokenizer import load, special_tokens
from actbench.errors import BadInput, Problem, RunFailed
from actbench.evaluation.kinds import check_decoder
from actbench.evaluation.load import TOKENIZER, start_tokens
from actbench.evaluation.text import eos_strings_of
from actbench.nn.gpt import Gpt
from actbench.store import Run

CHUNK = 4  # logits are computed for CHUNK * D tokens at a time, as in the loss
SAMPLE = 100_000  # number of tokens from which the fraction of unknown tokens is estimated


class Request(NamedTuple):
    context: list[int]
    continuation: list[int]

    def is_truncated(self, length: int) -> bool:
        """Whether the request is left-truncated at a context of `length` tokens. The last token is not an input."""
        return len(self.context) + len(self.continuation) - 1 > length


class Scorer:
    """Scores continuations with a GPT and its tokenizer. `length` is the model's context length.

    Generation ends at any of the tokens in `stops`.
    """

    def __init__(self, run: Run, model: Any, batch_size: int, literal_end: bool | None = None):
        """`model` is the run's model. Raises BadInput unless the run is a finished GPT.

        If `literal_end` is true, an end-of-text token that is spelt out in a text is read as ordinary text. None means
        the setting used in training.
        """
        self.length = check_decoder(run).recipe.context_length
        self.model: Gpt = model.eval()
        self.batch_size = batch_size
        self.device = next(model.parameters()).device
        self.tokenizer = load(run.file(TOKENIZER))
        self.tokenizer.encode_special_tokens = True  # as in training, only EOS strings become special tokens
        self.start = start_tokens(run)
        special = special_tokens(self.tokenizer)
        self._sample_tokens: list[int] = []  # about the first SAMPLE tokens of the texts encoded so far
        self._sample_bytes = 0  # the size in bytes of the text that those tokens encode
        self.answers: set[str] = set()  # the continuations encoded so far
        self._run_id = run.id
        self._end = special.end
        self.eos_strings = () if special.end is None else eos_strings_of(run, literal_end)
        self.stops = {self.tokenizer.token_to_id(token) for token in special.ends}
        self._prefix_token = special.start if run.imported else special.end  # actbench trains without a start token

    @property
    def end_of_text(self) -> int:
        return self._id(self._end)

    @property
    def empty_context(self) -> list[int]:
        """The tokens that represent an empty context. Raises BadInput if the tokenizer has none."""
        return list(self.start) or [self._id(self._prefix_token)]

    @property
    def unknown_share(self) -> float:
        """The fraction of the texts encoded so far that is unknown to the tokenizer."""
        return unknown_share(self.tokenizer, np.array(self._sample_tokens), self._sample_bytes)

    def check_unknown(self, task: str) -> None:
        """Raises BadInput if too many of the tokens, or too many of the answers, are unknown to the tokenizer.

        One unknown character makes a whole answer unknown, because answers that differ only there get the same score.
        """
        check_unknown(self.unknown_share, f"tokens of {task}")
        n_unknown = 0
        for answer in map(str.strip, self.answers):
            tokens = self.tokenizer.encode(answer, add_special_tokens=False).ids
            n_unknown += unknown_share(self.tokenizer, np.array(tokens), len(answer.encode())) > 0
        check_unknown(n_unknown / max(1, len(self.answers)), f"answers of {task}")

    def _id(self, special_token: str | None) -> int:
        token_id = None if special_token is None else self.tokenizer.token_to_id(special_token)
        if token_id is None:
            message = f"the tokenizer of {self._run_id} has no token that ends a text"
            raise BadInput(Problem(message, hint="so a prompt or context must not be empty"))
        return token_id

    def tokens(self, text: str) -> list[int]:
        """Encodes a text. The only special token in the result is end-of-text, wherever the text spells it out."""
        tokens: list[int] = []
        for number, document in enumerate(split_text(text, self.eos_strings)):
            if number:
                tokens.append(self.end_of_text)
            tokens += self.tokenizer.encode(document, add_special_tokens=False).ids
        if len(self._sample_tokens) < SAMPLE:
            self._sample_tokens += tokens
            self._sample_bytes += len("".join(split_text(text, self.eos_strings)).encode())
        return tokens

    def encode(self, context: str, continuation: str) -> Request:
        """Encodes both as one text and splits after the context's tokens. An empty context is `empty_context`.

        The context's trailing spaces move to the continuation. Raises BadInput if the continuation gets no token.
        """
        self.answers.add(continuation)
        stripped = context.rstrip()
        continuation = context[len(stripped) :] + continuation
        context = stripped
        if not context:
            return Request(self.empty_context, self.tokens(continuation))
        before = self.tokens(context)
        text = self.tokens(context + continuation)
        if len(text) <= len(before):
            raise BadInput(Problem(f"no token of {continuation!r} is left after {context[-40:]!r}"))
        return Request(self.start + before, text[len(before) :])

    def score(self, requests: Sequence[Request]) -> list[tuple[float, bool]]:
        """Returns each continuation's log-likelihood in nats, and whether greedy decoding gives it token by token.

        Each request is split into windows (see `windows_of`). Windows with identical inputs, such as an item's
        one-token answers, share a row of the batch. Raises RunFailed for a non-finite log-likelihood.
        """
        by_inputs: dict[tuple[int, ...], list[tuple[int, list[int]]]] = defaultdict(list)  # (request, targets)
        for number, request in enumerate(requests):
            for inputs, targets in windows_of(request, self.length):
                by_inputs[inputs].append((number, targets))
        longest_first = sorted(by_inputs, key=lambda inputs: (-len(inputs), inputs))

        scores = [(0.0, True)] * len(requests)
        for start in range(0, len(longest_first), self.batch_size):
            rows = longest_first[start : start + self.batch_size]
            windows = []
            request_numbers = []  # the request that each window belongs to
            for row, inputs in enumerate(rows):
                for number, targets in by_inputs[inputs]:
                    windows.append((row, targets))
                    request_numbers.append(number)
            for number, (nats, is_greedy) in zip(request_numbers, self._score_windows(rows, windows), strict=True):
                nats_so_far, is_greedy_so_far = scores[number]
                scores[number] = (nats_so_far + nats, is_greedy_so_far and is_greedy)
        if not all(math.isfinite(nats) for nats, _ in scores):
            raise RunFailed("a log-likelihood is not a number")
        return scores

    @torch.no_grad()
    def _score_windows(
        self, rows: Sequence[tuple[int, ...]], windows: Sequence[tuple[int, list[int]]]
    ) -> list[tuple[float, bool]]:
        """Scores windows, each given as a row index and the target tokens for that row's last positions."""
        hidden = self.hidden_states(rows)
        scored_states = []
        all_targets = []
        for row, targets in windows:
            end = len(rows[row])
            scored_states.append(hidden[row, end - len(targets) : end])
            all_targets += targets
        states_SD = torch.cat(scored_states)
        targets_S = torch.tensor(all_targets, device=self.device)

        chunk_size = CHUNK * hidden.shape[-1]
        nats = []
        is_greedy = []
        for states, expected in zip(states_SD.split(chunk_size), targets_S.split(chunk_size), strict=True):
            logits = self.model.head.logits(states).float()  # (chunk_size, V)
            nats.append(-F.cross_entropy(logits, expected, reduction="none"))
            is_greedy.append(logits.argmax(-1) == expected)

        sizes = [len(targets) for _, targets in windows]
        nats_by_window = torch.cat(nats).cpu().double().split(sizes)
        greedy_by_window = torch.cat(is_greedy).cpu().split(sizes)
        by_window = zip(nats_by_window, greedy_by_window, strict=True)
        return [(float(token_nats.sum()), bool(greedy.all())) for token_nats, greedy in by_window]

    def hidden_states(self, rows: Sequence[Sequence[int]]) -> Tensor:
        """Returns the hidden states (B, T, D) of rows padded at the right to the longest."""
        longest = max(map(len, rows))
        padded = [list(row) + [0] * (longest - len(row)) for row in rows]
        with torch.compiler.set_stance("force_eager"):
            return self.model.encode(torch.tensor(padded, device=self.device))


def windows_of(request: Request, length: int) -> Iterator[tuple[tuple[int, ...], list[int]]]:
    """Splits a request into windows: at most `length` input tokens, and the targets for their last positions.

    If the continuation fits, there is one window with a left-truncated context. Otherwise these are rolling windows, as
    in lm-evaluation-harness: the first has one token of context, and the last is as long as the others.
    """
    context, continuation = request
    if len(continuation) <= length:
        yield tuple((context + continuation)[-(length + 1) : -1]), continuation
        return
    text = [context[-1], *continuation]
    for start in range(0, len(continuation), length):
        end = min(start + length, len(continuation))
        yield tuple(text[end - length : end]), continuation[start:end]
