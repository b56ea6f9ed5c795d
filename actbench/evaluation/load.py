"""Loads a finished run's model, and reads the parts of its record that are needed to use it."""

from __future__ import annotations

import inspect
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from safetensors import SafetensorError
from safetensors.torch import load_model
from torch import nn

from actbench.activations.custom.sources import SEEDED, TAG
from actbench.config import FinetuneSettings, Recipe, SquadSettings
from actbench.config.placement import with_copied_files
from actbench.config.reading.resolve import read_recorded_settings
from actbench.data.tasks.base import Task
from actbench.data.tasks.encoding import decoder_tokenizer, encoder_tokenizer
from actbench.data.tokens.special_tokens import record
from actbench.data.tokens.tokenizer import encoder_specials, special_tokens
from actbench.data.tokens.tokenizer import load as load_tokenizer
from actbench.errors import BadInput, Problem
from actbench.evaluation.kinds import check_keeps_weights, check_pretrained
from actbench.legacy.corrected import as_trained
from actbench.nn.bert import Bert, BertClassifier, BertSpans, Finetuned
from actbench.nn.build import seed_activations, skeleton
from actbench.nn.gpt import Gpt, GptClassifier
from actbench.nn.heads import Classifier, Spans
from actbench.nn.init import initialize_head
from actbench.store import Run
from actbench.store.cuda import has_cuda
from actbench.store.installed_code import check_installed_code
from actbench.store.schema import TaskRecord

if TYPE_CHECKING:
    from transformers import PreTrainedTokenizerFast

WEIGHTS, TOKENIZER = "model.safetensors", "tokenizer.json"


def recipe_of(run: Run) -> Recipe:
    """Returns the run's recipe, with user-defined activations pointing to the run's own copies of their files."""
    recipe = with_copied_files(run.recipe, run.file)
    return recipe.model_copy(update={"model": as_trained(recipe.model, run.info.get("code", {}))})


def mask_padding(model: nn.Module, pad_id: int) -> None:
    """Makes the model ignore padding at the end of each row, whenever it is called without an attention mask.

    Only the end counts as padding, because a GPT pads with the same token that separates the two texts of a pair.
    """
    model.register_forward_pre_hook(partial(_with_attention_mask, pad_id), with_kwargs=True)


def _with_attention_mask(pad_id: int, model: nn.Module, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    given = inspect.signature(model.forward).bind(*args, **kwargs).arguments
    n_tokens_to_come = (given["tokens"] != pad_id).flip(-1).cumsum(-1).flip(-1)
    is_token = n_tokens_to_come > 0
    is_token[..., 0] = True  # a GPT's empty text is a single end-of-text token
    if given.get("attention") is None and not is_token.all():
        given["attention"] = is_token
    return (), given


def tokenizer_of(run: Run) -> PreTrainedTokenizerFast:
    """Returns the run's tokenizer as a `transformers` object. A BERT's puts [CLS] and [SEP] around a text."""
    from transformers import PreTrainedTokenizerFast

    if run.recipe.model.family == "bert":
        tokenizer, _ = encoder_tokenizer(run.file(TOKENIZER))
        specials = dict(zip(("pad", "unk", "cls", "sep", "mask"), encoder_specials(tokenizer), strict=True))
    else:
        tokenizer = load_tokenizer(run.file(TOKENIZER))
        start, end, padding, _ = special_tokens(tokenizer)
        encoder_padding = encoder_specials(tokenizer).pad
        if not (padding or end) and tokenizer.token_to_id(encoder_padding) is not None:  # as with WordPiece
            padding = encoder_padding
        if run.kind == "finetune":
            tokenizer = decoder_tokenizer(run.file(TOKENIZER))
            padding = padding or end
        else:
            record(tokenizer, None)  # `transformers` stores the special tokens in its own files
            if not run.imported and run.recipe.start is None:  # trained from scratch: every text follows an end token
                start = end
            if not run.imported and tokenizer.encode("").ids:  # the model was trained without these added tokens
                tokenizer.post_processor = None
        specials = {name: token for name, token in (("bos", start), ("eos", end), ("pad", padding)) if token}
    segments = ["token_type_ids"] if "cls" in specials else []
    return PreTrainedTokenizerFast(
        tokenizer_object=tokenizer,
        model_max_length=run.recipe.finetuning_length,
        model_input_names=["input_ids", *segments, "attention_mask"],
        **{f"{name}_token": token for name, token in specials.items()},
    )


def start_tokens(run: Run) -> list[int]:
    """Returns the tokens that an imported GPT puts before every text, such as Llama's <s>. Other runs have none."""
    if not run.imported:
        return []
    encoded = load_tokenizer(run.file(TOKENIZER)).encode("a")
    n_leading_specials = [*encoded.special_tokens_mask, 0].index(0)
    return list(encoded.ids[:n_leading_specials])


def task_of(run: Run) -> Task:
    task = run.info["task"]
    kind = cast(Any, task["kind"])  # the store does not know the kinds of tasks
    return Task(task["name"], kind, tuple(task["labels"]), tuple(task["metrics"]), task["stand_in"])


def task_record(task: Task) -> TaskRecord:
    return {
        "name": task.name,
        "kind": task.kind,
        "labels": list(task.labels),
        "metrics": list(task.metrics),
        "stand_in": task.stand_in,
        "headline": task.headline,
    }


def settings_of(run: Run) -> FinetuneSettings:
    """Returns a fine-tuned run's settings. Raises BadInput if this version of actbench cannot read them."""
    section = SquadSettings if run.info["task"]["kind"] == "spans" else FinetuneSettings
    return read_recorded_settings(run.info["finetune"], section, str(run.folder / "run.json"))


def has_untrained_head(run: Run) -> bool:
    """Whether the run is a pretrained checkpoint that came without a language-model head."""
    return run.imported and "head" in run.info["origin"].get("new", ())


def device_of(run: Run) -> str:
    return "cuda" if has_cuda() and run.recipe.hardware.device != "cpu" else "cpu"


def load(run: Run) -> Bert | Gpt:
    """Loads a pre-trained run's model. Raises BadInput for any other kind of run, or if the weights do not load."""
    check_pretrained(run)
    model = load_untrained(run, run.info["data"]["vocabulary_size"], run.recipe.finetuning_length)
    _load_weights(model, run)
    return model


def load_any(run: Run) -> Bert | Gpt | Finetuned:
    """Like `load`, but also accepts a fine-tuned run. Raises BadInput if that run did not keep its weights."""
    if run.kind != "finetune":
        return load(run)
    check_keeps_weights(run)
    size = run.info["encoder"]
    encoder = load_untrained(run, size["vocabulary_size"], size["length"])
    model = with_head(encoder, run.recipe, task_of(run), seed=0)
    _load_weights(model, run)
    return model


def load_on_device(run: Run) -> Bert | Gpt | Finetuned:
    return load_any(run).to(device_of(run))


def with_head(encoder: Bert | Gpt, recipe: Recipe, task: Task, seed: int) -> Finetuned:
    """Adds a new task head to a pre-trained model. A BERT's head is initialised from `seed`, a GPT's to zero."""
    section = recipe.model
    if isinstance(encoder, Gpt):
        classifier = Classifier(section.d_model, task.n_classes, dropout=0.0, bias=False)
        # A GPT has a few outlier features. Random head weights would turn them into noise that is slow to train away.
        nn.init.zeros_(classifier.dense.weight)
        return GptClassifier(encoder, classifier)
    if task.kind == "spans":
        spans = Spans(section.d_model)
        initialize_head(spans, section, seed)
        return BertSpans(encoder, spans)
    classifier = Classifier(section.d_model, task.n_classes, section.dropout)
    initialize_head(classifier, section, seed)
    return BertClassifier(encoder, classifier)


def check_reads_text(run: Run) -> None:
    """Raises BadInput for a run that was trained on synthetic tokens, which do not represent text."""
    if run.recipe.corpus.source == "recall":
        message = f"{run.id} was trained on associative recall, and cannot read a text"
        raise BadInput(Problem(message, hint="actbench runs show gives its validation_accuracy"))


def load_untrained(run: Run, vocab_size: int, length: int) -> Bert | Gpt:
    """Builds the run's model. Its activations start as they did in the run, so plots can show their initial shape."""
    model = skeleton(recipe_of(run).model, vocab_size, length)
    if any(SEEDED in code.split(TAG) for code in run.info.get("code", {}).values()):
        seed_activations(model, run.recipe.seed)
    return model


def _load_weights(model: nn.Module, run: Run) -> None:
    check_installed_code(run)
    try:
        load_model(model, run.file(WEIGHTS))
    except (SafetensorError, RuntimeError) as error:
        raise BadInput(Problem(f"the weights do not load: {error}", where=str(run.folder / WEIGHTS))) from None
