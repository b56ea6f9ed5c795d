"""`actbench recipe`: list, show and check recipes."""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from actbench.cli.options import JsonOption, SetOption
from actbench.cli.output import print_json, print_rows, readable
from actbench.errors import BadInput
from actbench.files import user_path

if TYPE_CHECKING:
    from actbench.config import Recipe

app = typer.Typer(no_args_is_help=True, help="List, show and check recipes.")


@app.command("list")
def list_(as_json: JsonOption = False) -> None:
    """List the recipes and studies that come with actbench, by the name that --recipe and actbench study take.

    Example: actbench recipe list
    """
    from actbench.config.shipped import shipped

    files: dict[str, dict[str, str]] = {"recipes": {}, "studies": {}}
    for name, path in shipped().items():
        text = path.read_text(encoding="utf-8")
        first_line = text.partition("\n")[0].lstrip("# ")
        files["studies" if "\nexperiments:" in text else "recipes"][name] = re.split(r" \(|\. |\.?$", first_line)[0]
    if as_json:
        print_json(files)
        return
    for kind, command in {"recipes": "actbench pretrain --recipe NAME", "studies": "actbench study run NAME"}.items():
        print_rows([kind, command], files[kind].items())
        print()


@app.command()
def show(
    recipe: Annotated[Path, typer.Argument(help="A recipe file, or one that comes with actbench, as in nano/gpt.")],
    overrides: SetOption = None,
    as_json: JsonOption = False,
) -> None:
    """Print a recipe with every default written out, as a run will see it, and the size of its model.

    The size is computed without building the model and printed as comments, so the output is a valid recipe.

    Example: actbench recipe show nano/bert --set model.activation.name=raf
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
    from actbench.data.tokens import tokenizer as tokenizing
    from actbench.nn.size import size

    vocabulary, file = recipe.tokenizer.vocab_size, recipe.tokenizer.file
    if file is not None:
        if not user_path(file).exists():
            return None
        vocabulary = tokenizing.vocabulary_size(tokenizing.load(Path(file), recipe.tokenizer.lowercase))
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
