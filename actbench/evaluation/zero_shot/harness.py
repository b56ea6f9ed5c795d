"""Wraps a GPT as a model for lm-evaluation-harness 0.4 (the `eval` extra), and scores it on the harness' tasks."""

import contextlib
import os
import random
import sys
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np
import torch
from lm_eval.api.model import TemplateLM
from lm_eval.api.registry import register_model
from lm_eval.defaults import DEFAULT_OTHER_SEED, DEFAULT_RANDOM_SEED
from lm_eval.evaluator import evaluate
from lm_eval.models.utils import handle_stop_sequences, normalize_gen_kwargs
from lm_eval.tasks import TaskManager
from lm_eval.utils import get_rolling_token_windows, make_disjoint_window

from actbench.data.corpus.eos import contains_eos
from actbench.data.tasks.requests import MAIN_METRICS
from actbench.data.tokens.tokenizer import END_OF_TEXT
from actbench.errors import BadInput, Problem, RunFailed, did_you_mean, first_line
from actbench.evaluation.generation import complete
from actbench.evaluation.load import load_on_device
from actbench.evaluation.zero_shot.harness_items import Sample, each_once, scored_items
from actbench.evaluation.zero_shot.metrics import bits_per_byte, gives_one_answer, summarize
from actbench.evaluation.zero_shot.scoring import Request, Scorer
from actbench.evaluation.zero_shot.task_names import LOCAL, HarnessTask
from actbench.files import user_path
from actbench.store import Run, identity_hash
from actbench.store.schema import Summary

# For a task that is not in MAIN_METRICS, the main metric is the first of these that the task reports.
FALLBACK_METRICS = ("acc", "acc_norm", "exact_match", "f1", "mcc", "acc_bytes")
IN_HARNESS = {"lambada": "lambada_openai"}  # in the harness, "lambada" is a tag for two tasks
RESAMPLES = 100  # bootstrap iterations for metrics that are not a mean over items
MAX_GENERATED = 256  # tokens, unless the task sets its own limit


@register_model("actbench")
class ActbenchLM(TemplateLM):
    """A pre-trained GPT. Importing this module registers it: model="actbench", model_args="run=runs/NAME".

    The harness encodes requests with its own code; actbench computes the log-likelihoods.
    """

    def __init__(
        self, run: str | Path | None = None, batch_size: int | str = 32, scorer: Scorer | None = None, **_: Any
    ):
        """Takes a run's folder, or a scorer. Raises BadInput for a run that is not a GPT."""
        super().__init__()
        decoder = Run(user_path(run or ""))
        size = 32 if str(batch_size).startswith("auto") else int(batch_size)
        self.scorer = scorer or Scorer(decoder, load_on_device(decoder), size)
        self._truncated: set[tuple[str, ...]] = set()  # the texts of each request that exceeded the context length

    def was_truncated(self, sample: Sample) -> bool:
        """Whether any request of this already scored item exceeded the model's context length."""
        for arguments in sample["arguments"]:
            texts = tuple(argument for argument in arguments if isinstance(argument, str))
            if texts in self._truncated:
                return True
        return False

    @property
    def eot_token_id(self) -> int:
        return self.scorer.end_of_text

    @property
    def prefix_token_id(self) -> int:
        return self.scorer.empty_context[0]

    @property
    def max_length(self) -> int:
        return self.scorer.length

    @property
    def tokenizer_name(self) -> str:
        """A hash of the tokenizer, for caches of requests."""
        return identity_hash({"tokenizer": self.scorer.tokenizer.to_str()})

    def tok_encode(self, string: str, add_special_tokens: bool | None = None, **_: Any) -> list[int]:
        tokens = self.scorer.tokens(string)
        return tokens if add_special_tokens is False else [*self.scorer.start, *tokens]

    def _loglikelihood_tokens(
        self, requests: list[tuple[Any, list[int], list[int]]], **_: Any
    ) -> list[tuple[float, bool]]:
        encoded = []
        for texts, context, continuation in requests:
            request = Request(context, continuation)
            encoded.append(request)
            self.scorer.answers.add(texts[1])
            if request.is_truncated(self.max_length):
                self._truncated.add(texts)
        return self.scorer.score(encoded)

    def loglikelihood_rolling(self, requests: list[Any], disable_tqdm: bool = False) -> list[float]:
        """Returns the log-likelihoods of whole texts, each token scored once with as much context as fits."""
        likelihoods = []
        for request in requests:
            tokens = self.tok_encode(request.args[0])
            windows = get_rolling_token_windows(tokens, self.prefix_token_id, self.max_length, 1)
            scores = self.scorer.score([Request(*make_disjoint_window(window)) for window in windows])
            likelihoods.append(sum(nats for nats, _ in scores))
        return likelihoods

    def generate_until(self, requests: list[Any], disable_tqdm: bool = False) -> list[str]:
        """Returns greedy continuations. Raises BadInput for a task that samples."""
        texts = []
        for request in requests:
            context, settings = request.args
            settings = normalize_gen_kwargs(settings, MAX_GENERATED)
            if settings["do_sample"]:
                raise BadInput("only greedy generation is computed here, and the task asks for samples")
            if len(self.tok_encode(context)) > self.max_length:
                self._truncated.add((context,))
            until = handle_stop_sequences(settings["until"], END_OF_TEXT)
            texts.append(complete(self.scorer, context, until, settings["max_gen_toks"]))
        return texts


@cache
def manager() -> TaskManager:
    """Returns the index of the harness' tasks, which takes seconds to build."""
    return TaskManager()


def check_name(name: str) -> None:
    """Raises BadInput for a task that the harness does not have, suggesting the closest name."""
    if name not in manager().all_tasks:
        listed = f"the built-in tasks are {', '.join(LOCAL)}; `lm_eval ls tasks` lists those of the harness"
        hint = did_you_mean(name, [*LOCAL, *manager().all_tasks]) or listed
        message = f"unknown task '{name}': neither actbench nor lm-evaluation-harness has it"
        raise BadInput(Problem(message, "--tasks", hint=hint))


def score_task(task: HarnessTask, scorer: Scorer) -> tuple[Summary, dict[str, Any]]:
    """Scores a task zero-shot. Returns the run's summary and the items' metadata.

    Raises BadInput if `_load` fails, or if the harness rejects the task as multimodal or unsafe. Raises RunFailed if
    the task reports none of the metrics in FALLBACK_METRICS.
    """
    _seed()
    name = IN_HARNESS.get(task.name, task.name)
    loaded = _load(name)
    model = ActbenchLM(scorer=scorer)
    os.environ["DISABLE_MULTIPROC"] = "1"  # otherwise the harness forks to bootstrap while torch's threads are running
    try:
        with contextlib.redirect_stdout(sys.stderr):
            output = evaluate(model, loaded, limit=task.limit, bootstrap_iters=RESAMPLES)
    except ValueError as error:
        raise BadInput(Problem(str(error), task.name)) from error
    items = sum(count["effective"] for count in output["n-samples"].values())
    all_items = sum(count["original"] for count in output["n-samples"].values())
    summary = _summary_with_bits(name, loaded["tasks"], output, items)
    summary["cut_items"] = sum(model.was_truncated(sample) for _, sample in each_once(output["samples"]))
    samples = list(chain.from_iterable(output["samples"].values()))
    data = {
        "source": "lm-evaluation-harness",
        "versions": {key: output["versions"].get(key) for key in loaded["tasks"]},
        "shots": 0,
        "items": items,
        "of": all_items,
        "subset": items < all_items,
        "items_sha256": _items_hash(samples, scorer.eos_strings),
    }
    return summary, data


def _summary_with_bits(name: str, tasks: dict[str, Any], output: dict[str, Any], items: int) -> Summary:
    """Summarises the harness' results and adds bits per byte.

    Also computes the task's main metric if the harness does not report it, as is the case for MMLU.
    """
    results = output["results"].get(name, {})
    scored = scored_items(name, tasks, output["samples"])
    if scored is None:
        return _summary(name, results, items)
    metric = MAIN_METRICS.get(name)
    if metric and f"{metric},none" not in results:
        computed = summarize(*scored)
        results[f"{metric},none"] = computed["scores"].get(metric)
        results[f"{metric}_stderr,none"] = computed["standard_errors"].get(metric)
    summary = _summary(name, results, items) | bits_per_byte(*scored)
    if scored[0].kind == "choice" and gives_one_answer(*scored):
        summary["constant_answer"] = {name: True}
    return summary


def _summary(name: str, results: dict[str, Any], items: int) -> Summary:
    """Turns the harness' results for a task into a run's summary. Raises RunFailed if they have no accuracy."""
    # Keys are "acc,none" and "acc_stderr,none"; a filter's name may replace "none".
    values = {key.removesuffix(",none"): value for key, value in results.items()}
    numbers = {}
    for key, value in values.items():
        if isinstance(value, int | float) and "_stderr" not in key:
            numbers[key] = float(value)
    scores = {key: value for key, value in numbers.items() if _metric(key) in FALLBACK_METRICS}
    if not scores:
        measured = ", ".join(sorted(numbers.keys() - {"sample_len"})) or "nothing"
        raise RunFailed(f"{name} reports no accuracy, only {measured}")

    errors = {}
    for key in scores:
        metric, comma, filter_name = key.partition(",")
        error = values.get(f"{metric}_stderr{comma}{filter_name}")
        errors[key] = error if isinstance(error, float) else None
    preferred = (MAIN_METRICS.get(name), *FALLBACK_METRICS)
    headline = min(scores, key=lambda key: preferred.index(_metric(key)))

    summary: Summary = {"scores": scores}
    if "perplexity" in numbers:
        summary["perplexity"] = numbers["perplexity"]
    summary["standard_errors"] = errors
    summary["items"] = items
    summary["headline"] = {"metric": headline, "value": scores[headline]}
    return summary


def _metric(key: str) -> str:
    return key.partition(",")[0]


def _items_hash(samples: list[dict[str, Any]], eos_strings: tuple[str, ...]) -> str:
    """Hashes the items. If an item contains an EOS string, the hash covers those strings too."""
    content: dict[str, Any] = {"items": [[sample["doc_hash"], sample["prompt_hash"]] for sample in samples]}
    if any(_contains_eos(sample, eos_strings) for sample in samples):
        content["documents_end_at"] = eos_strings
    return identity_hash(content)


def _contains_eos(sample: dict[str, Any], eos_strings: tuple[str, ...]) -> bool:
    arguments = chain.from_iterable(sample["arguments"])  # of all its requests
    return any(isinstance(argument, str) and contains_eos(argument, eos_strings) for argument in arguments)


def _seed() -> None:
    """Seeds the global generators as the harness' own command does: some tasks shuffle their choices with them."""
    random.seed(DEFAULT_RANDOM_SEED)
    np.random.seed(DEFAULT_OTHER_SEED)
    torch.manual_seed(DEFAULT_OTHER_SEED)


def _load(name: str) -> Any:
    """Loads a task or a group. Raises BadInput if a data set is missing, or if a group has no aggregate metric."""
    try:
        loaded = manager().load([name])
    except Exception as error:  # every data set's loader raises its own type of exception
        message = f"the task's data set cannot be loaded: {type(error).__name__}: {first_line(error)}"
        hint = "lm-evaluation-harness reads it from the Hugging Face hub, which needs a network"
        if name in (*LOCAL, *IN_HARNESS.values()):
            hint += "; --data DIR reads files instead"
        raise BadInput(Problem(message, name, hint=hint)) from error
    tasks = loaded["tasks"]
    if name not in tasks and not getattr(loaded["groups"].get(name), "has_aggregation", False):
        hint = f"name those you want, as in {','.join(list(tasks)[:6])}"
        raise BadInput(Problem(f"a set of {len(tasks)} tasks, for which the harness reports no mean", name, hint=hint))
    for task in tasks.values():
        task.set_config(key="num_fewshot", value=0)
        task.set_fewshot_seed(DEFAULT_OTHER_SEED)
    return loaded
