"""Writes the manual's tables of keys, costs and results, and the commands at the end of a page."""

import ast
import json
import re
import sys
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import control_tables
import finetuning_tables
import league_figure
import league_tables
import study_tables
import typer
from pydantic import BaseModel

from actbench.analysis.claims import Claim
from actbench.cli.main import app
from actbench.config import corpus, finetuning, load_recipe, model, schema
from actbench.config.approximation import ApproximationSection
from actbench.config.reading.resolve import read_chain
from actbench.config.shipped import FOLDER
from actbench.nn.size import size
from actbench.report.numbers import count, duration
from actbench.study import follow_ups
from actbench.study.schema import Experiment, Study

DOCS = Path(__file__).parents[1] / "docs"
COMMANDS = {  # by page
    "recipes": ("init", "pretrain", "recipe", "data"),
    "your-own-activation": ("activations",),
    "studies": ("try", "study"),
    "tasks": ("finetune", "eval", "generate"),
    "runs": ("runs", "compare", "plot", "analyze"),
    "scaling-out": ("bench",),
}
KEYS: dict[str, type[BaseModel]] = {  # by the heading of a table's first column
    "key of a recipe": schema.Recipe,
    "key of an override": model.Selector,
    "with `source: mixture`": corpus.MixtureCorpus,
    "with `source: recall`": corpus.RecallCorpus,
    "key of `approximation`": ApproximationSection,
    "key of `model`": model.ModelSection,
    "with `family: bert`": model.BertSection,
    "with `family: gpt`": model.GptSection,
    "key of `model.moe`": model.MoeSection,
    "with `source: files`": corpus.FilesCorpus,
    "with `source: hub`": corpus.HubCorpus,
    "key of `tokenizer`": schema.TokenizerSection,
    "key of `batch`": schema.BatchSection,
    "key of `budget`": schema.BudgetSection,
    "key of `optimizer`": schema.OptimizerSection,
    "key of `schedule`": schema.ScheduleSection,
    "key of `optimizer.activation`": schema.ActivationOptimizer,
    "key of `validation`": schema.ValidationSection,
    "key of `logging`": schema.LoggingSection,
    "key of `checkpoint`": schema.CheckpointSection,
    "key of `hardware`": schema.HardwareSection,
    "setting": finetuning.FinetuneSettings,
    "for SQuAD": finetuning.SquadSettings,
    "key of a study": Study,
    "key of an experiment": Experiment,
    "key of `claim`": Claim,
    "with `finetune`": follow_ups.FinetuneFollowUp,
    "with `eval: zero-shot`": follow_ups.ZeroShotFollowUp,
}
LARGE_RECIPES = ("small/bert", "small/gpt", "raft/paper/pretrain-bert-raf", "polycom/dense-paper", "polycom/moe-paper")
BERT_VOCABULARY = 30522  # of the vocab.txt that RAFT's recipe names
PEAK_TFLOPS, UTILISATION = {"A100": 312, "H100": 989}, 0.4  # as scaling-out.md states them


def pages() -> dict[Path, str]:
    """The text that each page should have."""
    tables = {heading: _keys(section) for heading, section in KEYS.items()}
    tables |= {"study": _studies(), "pre-training": _costs()}
    for results in (control_tables, finetuning_tables, league_tables, study_tables):
        tables |= results.tables()
    texts, written = {}, []
    for path in DOCS.glob("*.md"):
        text = path.read_text(encoding="utf-8")
        for match in re.finditer(r"(?<=\n\n)\| (.*?) \|.*\n(\|.*\n)+", text):
            if match[1] in tables:
                text = text.replace(match[0], f"| {match[1]} {tables[match[1]]}")
                written.append(match[1])
        if path.stem in COMMANDS:
            text = text.partition("\n## Commands\n")[0] + "\n".join(_commands(COMMANDS[path.stem]))
        texts[path] = text
    for heading in tables:
        assert written.count(heading) == 1, f"exactly one table of the manual must begin with '{heading}'"
    return texts


def _studies() -> str:
    rows = [
        f"| `{path.stem}` | {read_chain(path).data['title']} |\n"
        for path in sorted(FOLDER.glob("studies/*.yaml"), key=lambda path: path.stem)
    ]
    return "".join(["| title |\n|---|---|\n", *rows])


def _costs() -> str:
    text = f"| parameters | tokens | FLOPs | {' | '.join(PEAK_TFLOPS)} |\n|---|---:|---:|---:|---:|---:|\n"
    for name in LARGE_RECIPES:
        recipe = load_recipe(FOLDER / f"{name}.yaml")
        vocabulary = BERT_VOCABULARY if recipe.tokenizer.file else recipe.tokenizer.vocab_size
        counts = size(recipe.model, vocabulary, recipe.batch.length)
        assert recipe.total_steps is not None
        tokens = recipe.total_steps * recipe.tokens_per_step
        flops = tokens * counts["flops_per_token"]
        active = f", {count(counts['active_parameters'])} active" if "active_parameters" in counts else ""
        cells = [f"`{name}`", count(counts["parameters"]) + active, count(tokens), f"{flops:.1e}".replace("+", "")]
        times = [duration(flops / (UTILISATION * peak * 1e12)) for peak in PEAK_TFLOPS.values()]
        text += f"| {' | '.join([*cells, *times])} |\n"
    return text


def _commands(names: tuple[str, ...]) -> Iterator[str]:
    """A section for each command. An option is explained where it first stands on the page."""
    yield "\n## Commands\n"
    yield "With `--json`, each prints its result as one JSON object.\n"
    root: Any = typer.main.get_command(app)
    explained = set()
    for name in names:
        group = root.commands[name]
        for word, command in getattr(group, "commands", {"": group}).items():
            yield f"### {name} {word}".strip() + "\n"
            yield " ".join(command.help.partition("Example:")[0].split()) + "\n"
            parameters = {_typed(parameter, typer.Context(command)): parameter for parameter in command.params}
            del parameters["--json"]
            items = {typed: _option(typed, parameter) for typed, parameter in parameters.items()}
            new = [item for item in items.values() if item not in explained]
            again = [f"`{typed.split(', ')[-1].split()[0]}`" for typed, item in items.items() if item in explained]
            if items:
                yield "".join(new) + (f"- As above: {', '.join(again)}\n" if again else "")
            explained.update(new)


def _typed(parameter: Any, context: typer.Context) -> str:
    """An option or argument as --help has it, without Python's name for its type."""
    if parameter.param_type_name == "argument":
        return str(parameter.name.upper() + ("..." if parameter.nargs == -1 else ""))
    return re.sub(r" <[\w \[\]]+>", "", parameter.get_help_record(context)[0])


def _option(typed: str, parameter: Any) -> str:
    value = parameter.show_default if isinstance(parameter.show_default, str) else parameter.default
    default = "" if value in (None, "") or value is False else f" (default `{value}`)"
    return f"- `{typed}`{' (required)' if parameter.required else default}: {parameter.help}\n"


def _keys(section: type[BaseModel]) -> str:
    """A row for each key that the section itself defines; the text under the key in the code is its meaning."""
    code = ast.parse(Path(sys.modules[section.__module__].__file__ or "").read_text(encoding="utf-8"))
    (body,) = (node.body for node in code.body if isinstance(node, ast.ClassDef) and node.name == section.__name__)
    types, rows = section.model_json_schema()["properties"], "| type | default | meaning |\n|---|---|---|---|\n"
    for key, text in pairwise(body):
        if isinstance(key, ast.AnnAssign) and isinstance(key.target, ast.Name):
            name, field = key.target.id, section.model_fields[key.target.id]
            default = field.get_default(call_default_factory=True)
            if isinstance(default, BaseModel):
                default = default.model_dump(exclude_defaults=True)
            shown = "required" if field.is_required() else f"`{json.dumps(default)}`".replace('"', "").replace("``", "")
            meaning = " ".join(ast.literal_eval(text.value).split()) if isinstance(text, ast.Expr) else ""
            rows += f"| `{name}` | {', '.join(_types(types[name]))} | {shown} | {meaning} |\n"
    return rows


def _types(schema: dict[str, Any]) -> list[str]:
    """What a JSON schema allows, in words: ["number", "`small`"]."""
    if "anyOf" in schema:
        return [word for option in schema["anyOf"] for word in _types(option)]
    if "enum" in schema or "const" in schema:
        return [f"`{value}`" for value in schema.get("enum", [schema.get("const")])]
    words = {"string": "text", "boolean": "`true`, `false`", "array": "list", "object": "section"}
    kind = schema.get("type", "object")
    return [words.get(kind, kind)]


if __name__ == "__main__":
    league_figure.draw()
    for page, content in pages().items():
        page.write_text(content, encoding="utf-8")
