"""The Hugging Face workloads that `bench peers` times.

They use the Trainer as documented, and get the same data in the same order as actbench's workloads.
"""

from collections.abc import Iterable
from itertools import chain
from pathlib import Path
from typing import Any

import datasets
import torch
from transformers import (
    BertForMaskedLM,
    BertForSequenceClassification,
    DataCollatorWithPadding,
    GPT2LMHeadModel,
    PreTrainedTokenizerFast,
    Trainer,
    TrainingArguments,
    default_data_collator,
)

from actbench.bench.sides import Gate, final_loss
from actbench.config.finetuning import FinetuneSettings
from actbench.config.schema import Recipe
from actbench.data.tasks.encoding import EncodedExamples, encode, epoch_order
from actbench.data.tasks.glue import load_glue
from actbench.data.tokens.batches import Batch
from actbench.evaluation.load import load, recipe_of
from actbench.evaluation.metrics import score
from actbench.messages import muted
from actbench.nn.bert import Bert
from actbench.nn.build import build
from actbench.nn.gpt import Gpt
from actbench.store import Run
from actbench.store.cuda import has_cuda
from actbench.training.finetuning.plan import plan_finetuning
from actbench.training.hf.conversion import KEYS, to_transformers, write_config
from actbench.training.plan import plan

IGNORE_INDEX = -100  # the label of tokens that the loss ignores
LENGTH = 128  # tokens per packed sequence


def pretrain(gate: Gate, *, folder: Path, recipe: Recipe, bf16_and_compile: bool) -> dict[str, Any]:
    """Trains BertForMaskedLM or GPT2LMHeadModel from the recipe's initial weights."""
    with muted():
        planned = plan(recipe, folder)
    steps, optimizer = recipe.budget.steps, recipe.optimizer
    assert steps is not None
    model = build(recipe.model, planned.vocab_size, recipe.batch.length, recipe.seed)
    trainer = _trainer(
        folder,
        _with_weights(BertForMaskedLM if isinstance(model, Bert) else GPT2LMHeadModel, model, recipe),
        [row for step in range(steps) for row in _rows(planned.stream.batch(step))],
        per_device_train_batch_size=recipe.batch.sequences,
        max_steps=steps,
        learning_rate=optimizer.lr,
        lr_scheduler_type="constant",
        adam_beta1=optimizer.betas[0],
        adam_beta2=optimizer.betas[1],
        adam_epsilon=optimizer.eps,
        weight_decay=optimizer.weight_decay,
        max_grad_norm=optimizer.clip_norm or 0.0,
        bf16=bf16_and_compile,
        torch_compile=bf16_and_compile,
        logging_steps=recipe.logging.every_steps,
    )
    return {"loss": final_loss(_train(gate, trainer)), "precision": "bf16" if trainer.args.bf16 else "fp32"}


def finetune(
    gate: Gate, *, folder: Path, parent: Path, glue: Path, task: str, settings: FinetuneSettings, padding: str
) -> dict[str, Any]:
    """Trains BertForSequenceClassification from the same pre-trained weights and scores it on the same examples."""
    run, data = Run(parent), load_glue(task, glue)
    (planned,) = plan_finetuning(run, [data], [0], settings, folder)
    tokenizer = run.file("tokenizer.json")
    train = encode(tokenizer, planned.train_and_selection()[0], settings.length)
    orders = [epoch_order(len(train), planned.seed, epoch) for epoch in range(settings.epochs)]
    collator: Any = default_data_collator
    if padding == "longest":
        collator = DataCollatorWithPadding(PreTrainedTokenizerFast(tokenizer_file=str(tokenizer), pad_token="[PAD]"))
    encoder = load(run)
    assert isinstance(encoder, Bert)
    trainer = _trainer(
        folder,
        _with_weights(BertForSequenceClassification, encoder, recipe_of(run), num_labels=data.task.n_classes),
        [row for order in orders for row in _examples(train, order, padding)],
        collator,
        per_device_train_batch_size=settings.batch_size,
        max_steps=settings.epochs * -(-len(train) // settings.batch_size),
        learning_rate=settings.lr,
        lr_scheduler_type="linear",
        weight_decay=settings.weight_decay,
        max_grad_norm=settings.clip_norm or 0.0,
        logging_steps=1,
    )
    losses = _train(gate, trainer)[-len(train) // settings.batch_size :]
    examples = encode(tokenizer, next(iter(data.evaluation.values())), settings.length)
    outputs = trainer.predict(_examples(examples, range(len(examples)), padding))
    scores = score(data.task, outputs.predictions.argmax(-1), examples.labels)
    return {"loss": sum(losses) / len(losses), "score": scores[data.task.headline], "precision": "fp32"}


def pack(gate: Gate, *, folder: Path, text: Path, tokenizer: Path, steps: int) -> dict[str, Any]:
    """Tokenises rows and packs them into sequences with `datasets.map`, like Hugging Face's example run_clm.py."""
    datasets.disable_progress_bars()
    tokenize = PreTrainedTokenizerFast(tokenizer_file=str(tokenizer), model_input_names=["input_ids", "attention_mask"])

    def group_texts(rows: dict[str, list[Any]]) -> dict[str, list[Any]]:
        joined = {name: list(chain(*rows[name])) for name in rows}
        end = len(joined["input_ids"]) // LENGTH * LENGTH
        grouped = {name: [ids[at : at + LENGTH] for at in range(0, end, LENGTH)] for name, ids in joined.items()}
        return {**grouped, "labels": grouped["input_ids"].copy()}

    for step in range(steps):
        cache = str(folder / str(step))
        raw = datasets.load_dataset("json", data_files=str(text), split="train", cache_dir=cache)
        tokenized = raw.map(lambda rows: tokenize(rows["text"]), batched=True, remove_columns=raw.column_names)
        tokens = len(tokenized.map(group_texts, batched=True)) * LENGTH
        gate.step_done()
    return {"tokens": tokens}


def _with_weights(peer: Any, model: Bert | Gpt, recipe: Recipe, **settings: Any) -> Any:
    """Copies `model` into the Hugging Face class `peer`. Only a classifier head may be newly initialised."""
    kind = "bert" if isinstance(model, Bert) else "gpt2"
    config = write_config(vars(recipe.model), kind, len(model.tokens.weight), recipe.batch.length)
    config.update({KEYS[kind].activation: "gelu", **settings})
    copy = peer(config)
    missing, _ = copy.load_state_dict(to_transformers(model.state_dict(), kind, len(model.layers)), strict=False)
    assert all(name.startswith("classifier.") for name in missing), missing
    return copy


def _trainer(folder: Path, model: Any, rows: list[dict[str, Any]], collator: Any = None, **arguments: Any) -> Trainer:
    """A Trainer with default settings, except for data order, logging and checkpointing."""
    settings = TrainingArguments(
        output_dir=str(folder / "trainer"),
        use_cpu=not has_cuda(),
        train_sampling_strategy="sequential",
        logging_nan_inf_filter=False,  # it would wait for the GPU in every step
        save_strategy="no",
        report_to=[],
        disable_tqdm=True,
        **arguments,
    )
    return Trainer(model=model, args=settings, train_dataset=rows, data_collator=collator)


def _train(gate: Gate, trainer: Trainer) -> list[float]:
    with gate.after_optimizer_steps():
        trainer.train()
    return [row["loss"] for row in trainer.state.log_history if "loss" in row]


def _rows(batch: Batch) -> list[dict[str, Any]]:
    """Converts an actbench batch into Hugging Face rows, each with one sequence's token ids and labels."""
    tokens = batch["tokens"]
    if "masked" in batch:
        labels = torch.full_like(tokens, IGNORE_INDEX).scatter(1, batch["masked"], batch["targets"])
    else:  # the model shifts labels and the Trainer divides by their count; the first token has no context
        labels = torch.cat((torch.full_like(tokens[:, :1], IGNORE_INDEX), tokens[:, 1:]), dim=1)
    return [{"input_ids": ids, "labels": label} for ids, label in zip(tokens, labels, strict=True)]


def _examples(encoded: EncodedExamples, order: Iterable[int], padding: str) -> list[dict[str, Any]]:
    """Returns examples in a tokenizer's output format, either padded to a fixed length or left for the collator."""
    rows = []
    for number in order:
        start, stop = (int(offset) for offset in encoded.offsets[number : number + 2])
        pads = encoded.length - (stop - start) if padding == "max_length" else 0
        rows.append(
            {
                "input_ids": encoded.tokens[start:stop].tolist() + pads * [encoded.pad],
                "token_type_ids": encoded.segments[start:stop].tolist() + pads * [0],
                "attention_mask": (stop - start) * [1] + pads * [0],
                "labels": int(encoded.labels[number]),
            }
        )
    return rows
