"""What the large recipes would cost to train, estimated from their FLOPs."""

from functools import cache

from actbench.config import load_recipe
from actbench.config.shipped import FOLDER
from actbench.nn.size import size
from actbench.report.numbers import count, duration

LARGE_RECIPES = ("small/bert", "small/gpt", "raft/paper/pretrain-bert-raf", "polycom/dense-paper", "polycom/moe-paper")
BERT_VOCABULARY = 30522  # of the vocab.txt that RAFT's recipe names
PEAK_TFLOPS, UTILISATION = {"A100": 312, "H100": 989}, 0.4  # as scaling-out.md states them


def tables() -> dict[str, str]:
    """Each table without its first heading, by that heading."""
    text = f"| parameters | tokens | FLOPs | {' | '.join(PEAK_TFLOPS)} |\n|---|---:|---:|---:|---:|---:|\n"
    for name in LARGE_RECIPES:
        counts = counts_of(name)
        active = f", {count(counts['active_parameters'])} active" if "active_parameters" in counts else ""
        flops = f"{counts['flops']:.1e}".replace("+", "")
        cells = [f"`{name}`", count(counts["parameters"]) + active, count(counts["tokens"]), flops]
        times = [duration(seconds(name, card)) for card in PEAK_TFLOPS]
        text += f"| {' | '.join([*cells, *times])} |\n"
    return {"pre-training": text}


@cache
def counts_of(name: str, *changes: str) -> dict[str, int]:
    """A shipped recipe's parameters, and the tokens and FLOPs of its whole training."""
    recipe = load_recipe(FOLDER / f"{name}.yaml", changes)
    vocabulary = BERT_VOCABULARY if recipe.tokenizer.file else recipe.tokenizer.vocab_size
    counts = size(recipe.model, vocabulary, recipe.batch.length)
    assert recipe.total_steps is not None
    tokens = recipe.total_steps * recipe.tokens_per_step
    return {**counts, "tokens": tokens, "flops": tokens * counts["flops_per_token"]}


def seconds(name: str, card: str) -> float:
    """The estimated time of a recipe on one such card."""
    return counts_of(name)["flops"] / (UTILISATION * PEAK_TFLOPS[card] * 1e12)


def millions(name: str, *changes: str) -> str:
    """A small recipe's parameters, as in "0.43 M"."""
    return f"{counts_of(name, *changes)['parameters'] / 1e6:.2g} M"
