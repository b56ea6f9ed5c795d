"""Warns of problems that a task's score hides: truncated or lossy inputs, and constant predictions."""

import logging
from collections.abc import Mapping, Sequence

from actbench.config import FinetuneSettings
from actbench.data.tasks.base import AnyExample
from actbench.data.tasks.encoding import EncodedExamples, Windows
from actbench.data.tokens.information_loss import check_unknown, removed_marks, unknown_share, warn_of_marks
from actbench.evaluation.load import TOKENIZER
from actbench.evaluation.text import load_tokenizer_once
from actbench.messages import log
from actbench.store import Run
from actbench.store.schema import MANY_CUT


def warn_of_texts(name: str, run: Run, examples: Sequence[AnyExample], encoded: EncodedExamples) -> None:
    """Warns if the run's tokenizer loses parts of the examples. Raises BadInput if too much is unknown to it."""
    tokenizer = load_tokenizer_once(run.file(TOKENIZER))
    check_unknown(unknown_share(tokenizer, encoded.tokens), f"tokens of {name}")
    texts: set[str] = set()  # many questions share a context
    for example in examples:
        texts.update(example.texts)
    warn_of_marks(removed_marks(tokenizer, sorted(texts)), name, "a cased model keeps them")


def report_cuts(name: str, run: Run, settings: FinetuneSettings, sets: Mapping[str, EncodedExamples]) -> None:
    """Logs how many examples of each set are truncated to fit the run's model, and what fraction of tokens is lost."""
    cuts = {set_name: encoded.cut for set_name, encoded in sets.items() if encoded.cut.examples}
    if not cuts:
        return
    first, *_ = sets.values()
    longest = max(cut.longest for cut in cuts.values())
    if isinstance(first, Windows):
        what = f"questions are truncated to {first.cut.length} tokens"
        hint = "--set max_query_length=N allows more, up to half of the length"
    else:
        what = f"examples are truncated to {first.cut.length} tokens"
        hint = _truncation_hint(run, settings, longest)
    counts = " and ".join(f"{cut.examples:,} of {cut.of_examples:,} {set_name}" for set_name, cut in cuts.items())
    n_lost = sum(cut.tokens for cut in cuts.values())
    n_tokens = sum(cut.of_tokens for cut in cuts.values())
    are_many = any(cut.share >= MANY_CUT for cut in cuts.values())
    message = f"{name}: {counts} {what}, which drops {n_lost / n_tokens:.1%} of the tokens ({hint})"
    log.log(logging.WARNING if are_many else logging.INFO, message)


def _truncation_hint(run: Run, settings: FinetuneSettings, longest: int) -> str:
    context = run.recipe.finetuning_length
    if settings.length >= context:
        key = "finetuning.length" if context > run.recipe.context_length else "batch.length"
        return f"the longest has {longest:,}, and the pre-training recipe has {key}: {context}"
    if longest <= context:
        return f"fine-tuning with --set length={longest} avoids truncation"
    return f"the longest has {longest:,}; fine-tuning with --set length={context} uses the model's full context"


def warn_of_results(runs: Sequence[Run]) -> None:
    """Warns if a task's finished runs predicted a constant, or were scored on many truncated examples."""
    name = runs[0].summary["task"]
    for set_name in runs[0].scores:
        where = name if len(runs[0].scores) == 1 else f"{name} ({set_name})"
        share = max(run.summary.get("truncated", {}).get(set_name, 0.0) for run in runs)
        if share >= MANY_CUT:
            log.warning(f"{where}: {share:.0%} of the scored examples were truncated")
        n_constant = sum(run.summary.get("constant_answer", {}).get(set_name, False) for run in runs)
        if n_constant:
            who = "the model gives" if len(runs) == 1 else f"{n_constant} of {len(runs)} runs give"
            warn_of_constant(where, who)


def warn_of_constant(name: str, who_gives: str) -> None:
    """Warns that a task's score comes from a constant prediction. `who_gives` is, for example, "the model gives"."""
    log.warning(f"{name}: {who_gives} every example the same answer, so the score is that of a constant")
