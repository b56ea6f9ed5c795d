"""The README.md of an exported model: how to load it, what its run recorded, and the licence that it inherits.

The card is meant to be published, so it contains none of the user's paths.
"""

import textwrap
from pathlib import PureWindowsPath
from string import Template
from typing import Any

import yaml

from actbench import __version__
from actbench.config.identity import DATA_PATH_KEYS
from actbench.evaluation.load import recipe_of
from actbench.store import Run
from actbench.training.identity import activation_tag
from actbench.training.lineage import origin_of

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
    origin = _public_origin(run)
    header = {"library_name": "transformers", "license": origin.get("licence") or "unknown", "tags": ["actbench"]}
    facts = {"run": run.id, "results": run.summary, "origin": origin, "recipe": _public_recipe(run)}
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


def _public_origin(run: Run) -> dict[str, Any]:
    """Returns the pretrained model's origin. Its source is included if it is a hub ID, but not if it is a path."""
    origin = origin_of(run)
    if not origin.get("commit"):
        origin.pop("from", None)
    return origin


def _public_recipe(run: Run) -> dict[str, Any]:
    """The recorded recipe without the keys that locate the user's data."""
    recipe = run.recipe.model_dump(mode="json", exclude=DATA_PATH_KEYS)
    recipe["model"] = _without_folders(recipe["model"])  # any option of an activation may be a path
    return recipe


def _without_folders(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _without_folders(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_without_folders(item) for item in value]
    if isinstance(value, str):
        return PureWindowsPath(value).name  # it splits at both kinds of slash
    return value
