"""`actbench recipe`: list, show and check recipes."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from actbench.cli.options import JsonOption, SetOption
from actbench.cli.output import print_json, print_rows, readable
from actbench.errors import BadInput

if TYPE_CHECKING:
    from actbench.config import Recipe

app = typer.Typer(no_args_is_help=True, help="List, show and check recipes.")

TO_START_FROM = {
    "recipes": {
        "nano/bert-pairs": "A BERT that learns to compare two texts: minutes on a CPU",
        "nano/bert-local": "A BERT of 0.8 M parameters: minutes on a CPU",
        "nano/gpt": "A LLaMA-style GPT of 0.5 M parameters: a minute on a CPU",
        "femto/gpt-lasting": "The GPT of try's long runs: two minutes on a CPU",
        "polycom/moe-nano": "A small mixture of experts, for a CPU",
        "fineweb/13m": "A GPT of 13 M parameters on FineWeb-Edu, for a modest GPU",
        "fineweb/124m": "The same at the size of GPT-2 small, for some hours on a GPU",
        "small/bert": "A BERT for some hours on a GPU",
        "raft/paper/pretrain-bert-raf": "RAFT's BERT with RAF, at the paper's size",
        "polycom/dense-paper": "PolyCom's dense model, at the paper's size",
        "polycom/moe-paper": "PolyCom's mixture of experts, at the paper's size",
    },
    "studies": {
        "fineweb": "Your activation in GPTs of 13 M to 124 M parameters, for a GPU",
        "raft-glue": "RAFT's GLUE table with 100 training examples, for a laptop",
        "raft-paper": "The same at the paper's size, for a cluster",
        "polycom-zero-shot": "PolyCom's table of zero-shot tasks, for a laptop",
        "polycom-paper": "PolyCom's own runs, for a cluster: one seed, so no verdict",
        "rebased": "ReBased's associative recall experiment, for a laptop",
        "rebased-paper": "The same at the paper's size, for a GPU",
        "findings": "Tests RAFT's and PolyCom's loss claims (make reproduce)",
        "league-long": "31 built-in functions against GELU, with tuned learning rates",
        "gates": "GLU variants of recent LLMs against SwiGLU, with sparsity",
    },
}
# Recipes that only serve to reproduce our published results, or to resume runs of earlier releases.
FOR_THE_RECORD = (
    *(f"ladder/{name}" for name in ("2", "3", "4", "5", "13m", "35m", "110m")),
    *(f"polycom/{name}" for name in ("dense-nano-short", "dense-tuned-muon", "moe-nano-short", "moe-quiet")),
    *("femto/gpt-deep", "pico/bert-short"),
)


@app.command("list")
def list_(
    show_all: Annotated[bool, typer.Option("--all", help="List the other recipes and studies too.")] = False,
    as_json: JsonOption = False,
) -> None:
    """List suggested recipes and studies. Pass a name to --recipe, or to actbench study run.

    Example: actbench recipe list
    """
    files = _all_summaries() if show_all or as_json else TO_START_FROM
    if as_json:
        print_json(files)
        return
    for kind, command in {"recipes": "actbench pretrain --recipe NAME", "studies": "actbench study run NAME"}.items():
        print_rows([kind, command], files[kind].items())
        print()
    if not show_all:
        print("--all lists the others too. study run --add adds your activation to a study.")


def _all_summaries() -> dict[str, dict[str, str]]:
    """Summarises each shipped file for users: the title of a study, or the first sentence of a recipe's file."""
    from actbench.config.reading.resolve import read_chain
    from actbench.config.shipped import shipped

    files: dict[str, dict[str, str]] = {"recipes": {}, "studies": {}}
    for name, path in shipped().items():
        if name in FOR_THE_RECORD:
            continue
        keys = read_chain(path).data
        if "experiments" in keys:
            files["studies"][name] = keys["title"]
        else:
            first_line = path.read_text(encoding="utf-8").partition("\n")[0].lstrip("# ")
            files["recipes"][name] = re.split(r" \(|\. |\.?$", first_line)[0]  # up to a parenthesis or a full stop
    return files


@app.command()
def show(
    recipe: Annotated[Path, typer.Argument(help="A recipe file, or one that comes with actbench, as in nano/gpt.")],
    overrides: SetOption = None,
    as_json: JsonOption = False,
) -> None:
    """Print a recipe with every default written out, as a run will see it, and the size of its model.

    The size is computed without building the model and printed as comments, so the output is a valid recipe.

    Example: actbench recipe show nano/bert-local --set model.activation.name=raf
    """
    from actbench.config import dump, load_recipe

    loaded = load_recipe(recipe, overrides or [])
    size = _size(loaded)
    if as_json:
        print_json({**loaded.model_dump(mode="json"), "size": size})
    else:
        print(dump(loaded), end="")
        for name, value in (size or {}).items():
            print(f"# {name.replace('_', ' ')}: {readable(name, value)}")
        if size is None:
            print("# size: not known without the tokenizer's file")


def _size(recipe: Recipe) -> dict[str, Any] | None:
    """Computes the model's size; None if the tokenizer file that defines its vocabulary is missing."""
    from actbench.nn.size import size
    from actbench.training.runtime.footprint import known_vocabulary_size

    vocabulary = known_vocabulary_size(recipe.tokenizer)
    if vocabulary is None:
        return None
    return {"vocabulary": vocabulary, **size(recipe.model, vocabulary, recipe.batch.length)}


@app.command()
def check(
    recipes: Annotated[list[Path], typer.Argument(help="Recipe files.")],
    overrides: SetOption = None,
    as_json: JsonOption = False,
) -> None:
    """Check recipes, and list everything that is wrong with them.

    Example: actbench recipe check recipes/nano/*.yaml
    """
    from actbench.config import load_recipe

    problems = []
    for recipe in recipes:
        try:
            load_recipe(recipe, overrides or [])
        except BadInput as error:
            problems.extend(error.problems)
    if as_json:
        print_json({"recipes": len(recipes), "problems": [str(problem) for problem in problems]})
    if problems:
        raise BadInput(problems)
    if not as_json:
        print(f"{len(recipes)} good")
