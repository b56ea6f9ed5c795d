"""`actbench init`: write a starter recipe, study and activation."""

from pathlib import Path
from typing import Annotated

import typer

from actbench.cli.options import JsonOption
from actbench.cli.output import print_json
from actbench.errors import BadInput, Problem

FILES = {
    "mine.py": '''\
"""A custom activation. To check it: actbench activations check mine.py:SoftCube"""

import torch
from actbench.activations import Activation


class SoftCube(Activation):
    def __init__(self, start: float = 0.1):  # a recipe can set arguments: {name: mine.py:SoftCube, start: 0.2}
        super().__init__()
        self.a = torch.nn.Parameter(torch.tensor(start))  # learnable

    def compute(self, x):  # (..., F) -> (..., F), in fp32 even if the model uses lower precision
        return x + self.a * x**3 / (1 + x.abs() ** 3)
''',
    "recipe.yaml": """\
# A small GPT that trains in a minute on two CPU cores: actbench pretrain --recipe recipe.yaml
# All keys and their values: actbench recipe show recipe.yaml
extends: nano/gpt              # all other keys come from this recipe; see actbench recipe list
name: my-gpt                   # the prefix of the run's name

model:
  activation:
    name: mine.py:SoftCube     # or a built-in one: actbench activations list

corpus:
  source: builtin              # the built-in corpus. For your own: {source: files, files: [texts/*.txt]}

budget:
  steps: 500                   # or tokens, or minutes

optimizer:
  lr: 3e-3
""",
    "study.yaml": """\
# Is SoftCube better than GELU? Twelve runs and a report: actbench study run study.yaml --jobs 2
# How long that takes on this machine: actbench study plan study.yaml --jobs 2
name: my-study
title: SoftCube against GELU
baseline: gelu                 # all other activations are compared with this one

experiments:
  - recipe: recipe.yaml
    axes:                      # every combination is a run
      seed: [0, 1, 2, 3, 4, 5] # fewer seeds give much wider intervals
      model.activation.name: [gelu, mine.py:SoftCube]
""",
}


def init(
    folder: Annotated[Path, typer.Argument(help="Folder to write the files to; created if missing.")] = Path(),
    as_json: JsonOption = False,
) -> None:
    """Write a starter recipe, study and custom activation, commented and ready to run.

    Example: actbench init experiments
    """
    files = {folder / name: text for name, text in FILES.items()}
    if existing := [path for path in files if path.exists() or path.is_symlink()]:
        hint = "nothing was written; give another folder"
        raise BadInput(Problem("exists already", str(path), hint=hint) for path in existing)
    folder.mkdir(parents=True, exist_ok=True)
    for path, text in files.items():
        with path.open("x", encoding="utf-8") as file:
            file.write(text)
    if as_json:
        print_json({"files": list(map(str, files))})
        return
    print("\n".join(map(str, files)))
    print("\nThe first line of each file gives the command to run" + ("." if folder == Path() else f", in {folder}/."))
