"""The lists of commands that --help shows."""

import sys
from typing import Any

from typer.core import TyperGroup

# The top-level commands, grouped by what a user wants to do. Each summary must fit on one line of 80 columns.
OVERVIEW = {
    "Find out whether an activation is better": {
        "try": "Compare an activation with GELU in a small GPT.",
        "study": "Train many models as one experiment, and write a report.",
        "verdict": "Test for significant differences in your own training logs.",
        "init": "Write a starter activation, recipe and study.",
        "activations": "List, inspect and check activation functions.",
    },
    "Train one model": {
        "pretrain": "Pre-train a BERT or a GPT from a recipe.",
        "finetune": "Fine-tune a model on GLUE, SQuAD or your own dataset.",
        "recipe": "List, show and check recipes (training configurations).",
        "data": "Tokenise a corpus before training, and manage the cache.",
    },
    "Use a trained model": {
        "eval": "Measure perplexity, zero-shot accuracy and transfer.",
        "analyze": "Inspect weight rank, dead neurons and coefficients.",
        "generate": "Generate text from a prompt with a GPT.",
    },
    "Work with results": {
        "runs": "List, share and remove runs; test them for significance.",
        "compare": "Measure how much sooner a run reaches GELU's final loss.",
        "plot": "Plot fixed or learned activations, and loss curves.",
        "bench": "Measure time and memory on this machine.",
    },
}


class Overview(TyperGroup):
    """The `actbench` command, whose help groups the commands."""

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, self.commands))
        for purpose, summaries in OVERVIEW.items():
            with formatter.section(purpose):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in summaries.items()])


class Group(TyperGroup):
    """A group of commands, whose help wraps a long summary instead of cutting it off."""

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        rows = [(name, command.get_short_help_str(limit=sys.maxsize)) for name, command in self.commands.items()]
        with formatter.section("Commands"):
            formatter.write_dl(rows)
