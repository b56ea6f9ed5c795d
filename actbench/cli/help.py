"""The lists of commands that --help shows."""

import sys
from typing import Any

from typer.core import TyperGroup

# The top-level commands, by what a user wants to do. A summary fits a line of 80 columns.
OVERVIEW = {
    "Find out whether an activation is better": {
        "try": "Train it against GELU and see whether a gain lasts.",
        "study": "Run many models as one experiment, and write a report.",
        "verdict": "Get a verdict on the logs of your own trainer.",
        "init": "Write a starter activation, recipe and study.",
        "activations": "List and check activations.",
    },
    "Train one model": {
        "pretrain": "Pre-train a BERT or a GPT from a recipe.",
        "finetune": "Fine-tune a model on GLUE, SQuAD or your own table.",
        "recipe": "List, show and check recipes.",
        "data": "Tokenise texts ahead of training, and manage the cache.",
    },
    "Use a trained model": {
        "eval": "Measure its perplexity and its scores on tasks.",
        "analyze": "Look inside it: weight rank, dead units, coefficients.",
        "generate": "Continue a text with a GPT.",
    },
    "Work with results": {
        "runs": "List, share and remove runs; test their final results.",
        "compare": "See where a loss curve crosses GELU's final loss.",
        "plot": "Draw activations, learned or not, and loss curves.",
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
