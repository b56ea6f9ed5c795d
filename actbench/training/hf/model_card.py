"""The README.md of an exported model: how to load it, what its run recorded, and the licence that it inherits."""

import textwrap
from contextlib import suppress
from pathlib import Path
from string import Template
from typing import Any

import yaml

from actbench import __version__
from actbench.errors import BadInput
from actbench.evaluation.load import WEIGHTS, recipe_of
from actbench.store import Run
from actbench.training.identity import activation_tag

CARD = Template("""$header
# $name

A $family with the activation function `$activation`, written by actbench $version.

```python
from transformers import $auto, AutoTokenizer

model = $auto.from_pretrained("FOLDER"$trust)
tokenizer = AutoTokenizer.from_pretrained("FOLDER")
```

What the run recorded:

$facts""")


def model_card(run: Run, auto: str, *, trust: bool) -> str:
    """The model card. User-written content goes in an indented code block, so it is not rendered as Markdown."""
    recipe = recipe_of(run)
    origin = origin_of(run)
    header = {"library_name": "transformers", "license": origin.get("licence") or "unknown", "tags": ["actbench"]}
    facts = {"run": run.id, "results": run.summary, "origin": origin, "recipe": run.info["recipe"]}
    return CARD.substitute(
        header=f"---\n{yaml.safe_dump(header)}---\n",
        name=recipe.name,
        family="BERT" if recipe.model.family == "bert" else "GPT",
        activation=activation_tag(recipe.model),
        version=__version__,
        auto=auto,
        trust=", trust_remote_code=True" if trust else "",
        facts=textwrap.indent(yaml.safe_dump(facts, sort_keys=False), "    "),
    )


def origin_of(run: Run) -> dict[str, Any]:
    """The source and licence of the pretrained checkpoint that the run is or was trained from; empty if unknown."""
    if run.kind == "finetune":
        with suppress(BadInput, OSError):
            return origin_of(Run(run.folder.parent / run.info["parent"]))
        return {}
    start = run.recipe.start
    if start is None:
        return dict(run.info.get("origin", {}))
    for folder in (run.folder.parent / Path(start.run).name, Path(start.run)):  # the runs may have been moved
        with suppress(BadInput, OSError):  # a damaged or unreadable parent does not prevent the export
            parent = Run(folder)
            if parent.file_hashes.get(WEIGHTS) == start.weights:
                return origin_of(parent)
    return {}
