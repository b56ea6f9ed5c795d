"""Perplexity: the mean negative log-likelihood over batches, and the evaluation of a finished run on a corpus."""

import math
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch

from actbench.data.tokens.batches import Batch, MaskedSequences, TextSequences, fixed_batches
from actbench.data.tokens.information_loss import check_unknown, lost_parts, unknown_share
from actbench.errors import BadInput, Problem, RunFailed
from actbench.evaluation.evaluate import Evaluation, EvaluationFacts, Result
from actbench.evaluation.load import TOKENIZER, check_pretrained, has_untrained_head
from actbench.evaluation.text import Text, load_tokenizer_once, lossy_identity
from actbench.messages import log
from actbench.nn.bert import Bert
from actbench.nn.gpt import Gpt
from actbench.store import Run, identity_hash

BATCH_SIZE = 32
FEW_SEQUENCES = 20  # with fewer sequences, a GPT's last partial sequence may be more than 5% of the corpus
MAX_BYTES_PER_TOKEN = 100  # a generous bound, which leaves room for the other fields of a JSON file
PROGRESS_EVERY_S = 10.0


class Likelihood(NamedTuple):
    """A summed negative log-likelihood in nats, and the number of tokens in the sum."""

    nats: float
    tokens: int


@torch.no_grad()
def likelihood(
    model: Bert | Gpt,
    batches: Iterable[Batch],
    autocast: AbstractContextManager[None] | None = None,
    rank: int = 0,
    world_size: int = 1,
    before_repeat: Callable[[], object] = lambda: None,
) -> Likelihood:
    """Returns the summed negative log-likelihood, with dropout off. Tokens count equally regardless of batching.

    Several processes can share the work, and their results add up to the result for all batches. If the batches do not
    divide evenly, a process with one batch fewer than the others also runs the last batch, but does not count it. It
    calls `before_repeat` first, so that hooks can ignore that batch too.
    """
    device, was_training = next(model.parameters()).device, model.training
    model.eval()
    nats, tokens = 0.0, 0
    # Validation sets are too small to repay the time for compiling a second graph.
    with torch.compiler.set_stance("force_eager"), autocast or nullcontext():
        for batch, counts in _batches_of_rank(batches, rank, world_size):
            if not counts:
                before_repeat()
            count = batch["targets"].numel() if counts else 0
            nats += model(**{key: value.to(device) for key, value in batch.items()}).item() * count
            tokens += count
    model.train(was_training)
    return Likelihood(nats, tokens)


@torch.no_grad()
def accuracy(model: Gpt, batches: Iterable[Batch], autocast: AbstractContextManager[None]) -> float:
    """Returns the top-1 accuracy on the targets, with dropout off."""
    device, was_training = next(model.parameters()).device, model.training
    model.eval()
    correct = []
    with torch.compiler.set_stance("force_eager"), autocast:
        for batch in batches:
            logits = model(**{key: value.to(device) for key, value in batch.items() if key != "targets"})
            correct.append(logits.argmax(-1).cpu() == batch["targets"])
    model.train(was_training)
    return torch.cat(correct).double().mean().item()


def _batches_of_rank(batches: Iterable[Batch], rank: int, world_size: int) -> Iterator[tuple[Batch, bool]]:
    """Yields every `world_size`-th batch, and whether it counts.

    Every rank gets the same number of batches, because a sharded model needs all ranks in each forward pass. A rank
    that is one short repeats the last batch, which does not count.
    """
    number = -1
    for number, batch in enumerate(batches):
        if number % world_size == rank:
            yield batch, True
    if number >= 0 and number % world_size < rank:
        yield batch, False


def perplexity_of(loss: float) -> float | None:
    return math.exp(loss) if loss < 700 else None


def plan_perplexities(
    parents: Sequence[Run],
    files: Sequence[str] | None,
    runs: Path,
    literal_end: bool | None = None,
    length: int | None = None,
) -> list[Evaluation]:
    """Plans perplexity evaluations of several runs, with one sequence length for all runs on the same corpus.

    The length must be shared, because longer sequences give a lower perplexity whatever the weights. It defaults to the
    shortest of those runs' own lengths. Raises BadInput if `plan_perplexity` does.
    """
    plans = []
    for parent in parents:
        on_same_text = [run for run in parents if files or run.info["data"]["hash"] == parent.info["data"]["hash"]]
        shared_length = min(_own_length(run, files) for run in on_same_text)
        if length is None and shared_length < _own_length(parent, files):
            log.info(f"{parent.id} is measured at a length of {shared_length} tokens, like the other runs")
        plans.append(plan_perplexity(parent, files, runs, literal_end, length or shared_length))
    return plans


def _own_length(run: Run, files: Sequence[str] | None) -> int:
    """Returns the default sequence length: the training length for held-out data, else the full context length."""
    return run.recipe.context_length if files else run.recipe.batch.length


def plan_perplexity(
    parent: Run, files: Sequence[str] | None, runs: Path, literal_end: bool | None = None, length: int | None = None
) -> Evaluation:
    """Plans a perplexity evaluation of a finished run on files or its held-out data, in sequences of `length` tokens.

    Raises BadInput if the run, the files or the length cannot be used.
    """
    check_pretrained(parent)
    if has_untrained_head(parent):
        message = f"{parent.id} was imported without a masked-LM head, and its new one is untrained"
        raise BadInput(Problem(message, hint="train it further first: actbench pretrain --from"))
    if length is not None and length > parent.recipe.context_length:
        message = f"{parent.id} has positions for {parent.recipe.context_length} tokens, not {length}"
        raise BadInput(Problem(message, "--length"))
    text = Text(parent, tuple(files or ()), literal_end, length or _own_length(parent, files))
    identity = {"measure": "perplexity", **text.identity, **text.other_length, **lossy_identity(parent)}
    record: EvaluationFacts = {"kind": "evaluate", "data": text.record}
    if _scores_remainder(text):  # stored results without the remainder are neither reused nor paired with this one
        identity["remainder"] = "scored"
        record["data"]["hash"] = with_remainder(record["data"]["hash"])
    return Evaluation(parent, "perplexity", runs, identity, record, partial(_measure, text))


def with_remainder(data_hash: str) -> str:
    """Returns the data hash of an evaluation that also scores the last partial sequence."""
    return identity_hash({"text": data_hash, "remainder": "scored"})


def _scores_remainder(text: Text) -> bool:
    """Whether to score the tokens after the last full sequence too: always for a BERT, and for a GPT on short files."""
    if text.parent.recipe.model.family == "bert":
        return True
    if not text.files:
        return False
    assert text.length is not None
    if text.file_bytes > FEW_SEQUENCES * text.length * MAX_BYTES_PER_TOKEN:  # saves tokenising it while planning
        return False
    return text.n_tokens <= FEW_SEQUENCES * text.length


def _remainder(sequences: TextSequences) -> Iterator[Batch]:
    """Yields the tokens after the last full sequence as one shorter sequence, if there are any."""
    starts = sequences.starts
    if not isinstance(starts, range):  # a mixture's sample consists of full sequences
        return
    start = len(starts) * starts.step
    n_tokens = len(sequences.tokens) - start
    # A BERT adds [CLS] and [SEP]. A GPT's last token is only a target.
    length = n_tokens + 2 if isinstance(sequences, MaskedSequences) else n_tokens - 1
    if n_tokens > 0 and length > 0:
        yield from fixed_batches(replace(sequences, length=length, offsets=np.array([start])), 1)


def _measure(text: Text, model: Bert | Gpt) -> Result:
    """Measures the loss in nats per scored token, and the perplexity, over the whole corpus.

    A masked model is scored at the masked positions (the same for all runs with one mask_fraction), so its perplexity
    is not comparable with a causal model's. `bits_per_byte` and, for files, `word_perplexity` (words are separated by
    spaces) compare causal models across tokenizers. Both are None for masked models. They are also None if the
    tokenizer drops part of the text, because the model would incur no loss on that part.

    The computation is in fp32, so that the result depends on neither the batch size nor the machine's low-precision
    arithmetic.
    """
    assert text.length is not None  # set by `plan_perplexity`
    sequences, tokens = text.sequences()
    tokenizer = load_tokenizer_once(text.parent.file(TOKENIZER))
    unknown = unknown_share(tokenizer, tokens.ids, tokens.n_bytes)
    check_unknown(unknown, f"tokens of {text.name}")

    def batches() -> Iterator[Batch]:
        last = time.monotonic()
        for number, batch in enumerate(fixed_batches(sequences, BATCH_SIZE)):
            if time.monotonic() >= last + PROGRESS_EVERY_S:
                last = time.monotonic()
                log.info(f"{text.parent.id}: {number * BATCH_SIZE / len(sequences):.0%} of the corpus is scored")
            yield batch
        if _scores_remainder(text):
            yield from _remainder(sequences)

    scored_nats, scored_tokens = likelihood(model, batches())
    if not scored_tokens:
        raise BadInput(Problem(f"too short to score in sequences of {text.length} tokens", text.name))
    loss = scored_nats / scored_tokens
    if not math.isfinite(loss):
        raise RunFailed(f"{text.parent.id}: the loss is not finite")
    lost = lost_parts(tokenizer, unknown) if isinstance(model, Gpt) else []
    bits_per_byte = word_perplexity = None
    if isinstance(model, Gpt) and not lost:
        nats = loss * len(tokens.ids)
        bits_per_byte = nats / math.log(2) / tokens.n_bytes
        word_perplexity = perplexity_of(nats / tokens.n_words) if tokens.n_words else None
    return Result(
        {
            "text": text.name,
            "loss": loss,
            "perplexity": perplexity_of(loss),
            "length": text.length,
            "scored_tokens": scored_tokens,
            "text_tokens": len(tokens.ids),
            "bits_per_byte": bits_per_byte,
            "word_perplexity": word_perplexity,
            "tokenizer_drops": lost,
            "unknown_share": unknown,
            "trained_share": text.trained_share(),
            "headline": {"metric": "perplexity", "value": perplexity_of(loss)},
        }
    )
