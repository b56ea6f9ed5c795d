"""What the large recipes would cost to train, estimated from their FLOPs."""

from functools import cache

from actbench.config import load_recipe
from actbench.config.shipped import FOLDER
from actbench.nn.size import size
from actbench.report.numbers import count, duration
from actbench.training.runtime import footprint
from actbench.trial import ladder, settings

LARGE_RECIPES = ("small/bert", "small/gpt", "raft/paper/pretrain-bert-raf", "polycom/dense-paper", "polycom/moe-paper")
BERT_VOCABULARY = 30522  # of the vocab.txt that RAFT's recipe names
PEAK_TFLOPS, UTILISATION = {"A100": 312, "H100": 989}, 0.4  # scaling-out.md quotes these
MODEST_TFLOPS, MODEST_BYTES, RUNS_PER_SIZE = 25, 10 * 2**30, 18  # try.md quotes these


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    text = f"| parameters | tokens | FLOPs | {' | '.join(PEAK_TFLOPS)} |\n|---|---:|---:|---:|---:|---:|\n"
    for name in LARGE_RECIPES:
        counts = counts_of(name)
        active = f", {count(counts['active_parameters'])} active" if "active_parameters" in counts else ""
        flops = f"{counts['flops']:.1e}".replace("+", "")
        cells = [f"`{name}`", count(counts["parameters"]) + active, count(counts["tokens"]), flops]
        times = [duration(seconds(name, card)) for card in PEAK_TFLOPS]
        text += f"| {' | '.join([*cells, *times])} |\n"
    return {"pre-training": text, "rung": _ladder()}


def _ladder() -> str:
    """The model sizes of `try --ladder`, and the cost of comparing one activation with GELU on a modest GPU."""
    text = "| recipe | parameters | tokens | GPU memory | GPU hours | disk | download |\n|---|---|" + "---:|" * 6 + "\n"
    for rung, file in enumerate((settings.LONG_RECIPES["muon"], *settings.HIGHER_RUNGS), start=1):
        recipe, counts = load_recipe(file), counts_of(str(file))
        fetched = getattr(recipe.corpus, "max_tokens", None) or 0
        disk: float = RUNS_PER_SIZE * footprint.stored_bytes(recipe) * counts["parameters"]
        disk += footprint.packing_bytes(recipe, fetched)
        memory, hours, download = "runs on a CPU", "", "none"
        if rung > ladder.CPU_RUNGS:
            needs = [footprint.memory_bytes(recipe, "bf16", splits) for splits in footprint.possible_oom_splits(recipe)]
            memory = f"{max(need for need in needs if need <= MODEST_BYTES) / 2**30:.1f} GiB"
            hours = f"{RUNS_PER_SIZE * counts['flops'] / (UTILISATION * MODEST_TFLOPS * 1e12) / 3600:.0f}"
            download = f"{footprint.text_bytes(recipe, fetched) / 1e9:.1f} GB"
        size_cells = f"{rung} | `{file}` | {count(counts['parameters'])} | {count(counts['tokens'])}"
        text += f"| {size_cells} | {memory} | {hours} | {disk / 1e9:.2g} GB | {download} |\n"
    return text


@cache
def counts_of(name: str, *changes: str) -> dict[str, int]:
    """Returns a built-in recipe's parameter counts, and the steps, tokens and FLOPs of its whole training."""
    recipe = load_recipe(FOLDER / f"{name}.yaml", changes)
    vocabulary = footprint.known_vocabulary_size(recipe.tokenizer) or BERT_VOCABULARY
    counts = size(recipe.model, vocabulary, recipe.batch.length)
    assert recipe.total_steps is not None
    tokens = recipe.total_steps * recipe.tokens_per_step
    return {**counts, "steps": recipe.total_steps, "tokens": tokens, "flops": tokens * counts["flops_per_token"]}


def seconds(name: str, card: str) -> float:
    """Returns the estimated training time of a recipe on one GPU of the type `card`."""
    return counts_of(name)["flops"] / (UTILISATION * PEAK_TFLOPS[card] * 1e12)
