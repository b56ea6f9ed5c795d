"""The reference pages in docs/reference/, from the code: commands, keys, and the Python interface."""

import ast
import importlib
import inspect
import json
import re
import textwrap
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any

import typer
from pydantic import BaseModel

from actbench.analysis.plan import Claim
from actbench.cli.main import app
from actbench.config import corpus, finetuning, model, schema
from actbench.config.approximation import ApproximationSection
from actbench.config.table import TableSection
from actbench.study import follow_ups
from actbench.study.schema import Experiment, Study

DOCS = Path(__file__).parents[1] / "docs"
GENERATED = "<!-- Written by `make docs` from the code. Change the code, not this page. -->"

RECIPE_KEYS: dict[str, type[BaseModel]] = {  # by heading
    "Top level": schema.Recipe,
    "`model`": model.ModelSection,
    "`model` of a BERT": model.BertSection,
    "`model` of a GPT": model.GptSection,
    "`model.activation_overrides`": model.Selector,
    "`model.moe`": model.MoeSection,
    "`corpus` from files": corpus.FilesCorpus,
    "`corpus` from the hub": corpus.HubCorpus,
    "`corpus` as a mixture": corpus.MixtureCorpus,
    "`corpus` for recall": corpus.RecallCorpus,
    "`tokenizer`": schema.TokenizerSection,
    "`batch`": schema.BatchSection,
    "`budget`": schema.BudgetSection,
    "`optimizer`": schema.OptimizerSection,
    "`optimizer.activation`": schema.ActivationOptimizer,
    "`schedule`": schema.ScheduleSection,
    "`validation`": schema.ValidationSection,
    "`logging`": schema.LoggingSection,
    "`checkpoint`": schema.CheckpointSection,
    "`hardware`": schema.HardwareSection,
    "`finetuning`": schema.FinetuningSection,
}
STUDY_KEYS: dict[str, type[BaseModel]] = {
    "Top level": Study,
    "`experiments`": Experiment,
    "`claim`": Claim,
    "`approximation`": ApproximationSection,
    "Fine-tuning": follow_ups.FinetuneFollowUp,
    "Fine-tuning on your own table": TableSection,
    "Zero-shot evaluation": follow_ups.ZeroShotFollowUp,
}
SETTINGS: dict[str, type[BaseModel]] = {
    "All tasks": finetuning.FinetuneSettings,
    "What SQuAD adds or changes": finetuning.SquadSettings,
}
# What users call: module -> function or class -> the class's members to show. Everything listed here is a promise.
PYTHON: dict[str, dict[str, Sequence[str]]] = {
    "actbench": {
        "try_activations": [],
        "swap": [],
        "restore": [],
        "parameter_groups": [],
        "plot_activations": [],
        "runs": [],
        "load": [],
        "Run": ["__init__", "metrics"],
        "PretrainingModule": ["__init__", "load_from_checkpoint"],
        "PretrainingData": ["__init__"],
    },
    "actbench.trial.summary": {
        "TrialSummary": ["results", "first_look", "advice", "report", "failed", "to_frame", "to_markdown"]
    },
    "actbench.trial.results": {"Result": ["model", "label", "as_written", "at_matched_scale", "standing", "wins"]},
    "actbench.analysis.rows": {"Comparison": ["verdict", "reason", "mean", "pairs", "sd", "p_value"]},
    "actbench.activations.swapping.swap": {"Swap": [], "Replacement": ["name", "old"]},
    "actbench.activations": {
        "create": [],
        "available": [],
        "register": [],
        "Activation": ["curve"],
        "ElementwiseActivation": ["__init__", "coefficient", "spread", "terms"],
    },
    "actbench.config": {"load_recipe": []},
    "actbench.training.plan": {"plan": []},
    "actbench.training.pretrain": {"pretrain": []},
    "actbench.training.loop": {"TrainingModule": ["__init__"]},
    "actbench.store": {"Run": ["folder", "id", "status", "summary", "scores", "recipe"]},
}
COMMON = 5  # an option that this many commands share is described at the top of the page


def pages() -> dict[Path, str]:
    """Returns the content of each reference page."""
    texts = {
        "commands": ["# Commands", GENERATED, *_commands()],
        "recipe-keys": _keys_page(
            "Recipe keys", "The guide [Recipes](../recipes.md) explains how to use these keys.", RECIPE_KEYS, "recipes"
        ),
        "study-keys": _keys_page(
            "Study keys", "The guide [Studies](../studies.md) explains how to use these keys.", STUDY_KEYS, "studies"
        ),
        "finetuning-settings": _keys_page(
            "Fine-tuning settings",
            "Change these settings [with `--set`](../tasks.md#hyperparameters-and-data-splits), or in a study file.",
            SETTINGS,
            "tasks",
        ),
        "python": [
            "# Python interface",
            GENERATED,
            "[From Python](../python.md) has examples. Names that the manual does not show are internal.",
            *_python(),
        ],
    }
    return {DOCS / "reference" / f"{name}.md": "\n\n".join(parts) + "\n" for name, parts in texts.items()}


def anchors(page: Path) -> list[str]:
    """Returns the link anchor of each of the page's headings."""
    headings = re.findall("^#+ (.*)", page.read_text(encoding="utf-8"), re.MULTILINE)
    return [re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings]


def _cell(text: str) -> str:
    """Formats text for a table cell. A vertical bar is escaped, because it ends the cell even inside backticks."""
    return " ".join(text.split()).replace("|", r"\|")


def _commands() -> Iterator[str]:
    """Describes each command. An option is described once, for all commands or for those of one group."""
    commands = {}
    root: Any = typer.main.get_command(app)
    for name, group in sorted(root.commands.items()):
        for word, command in getattr(group, "commands", {"": group}).items():
            commands[f"{name} {word}".strip()] = command
    counts = Counter(row for command in commands.values() for row in _options(command).values())
    common = [row for row, count in counts.items() if count >= COMMON and row.startswith("| `-")]

    yield "With `--json`, a command prints its result as one JSON object, and everything else goes to stderr."
    yield "`--against` and `--baseline` are interchangeable, and so are `--out` and `--output`."
    yield "Many commands take some of these *common options*:"
    yield _options_table(common)

    first_with: dict[tuple[str, str], str] = {}  # (group, row) -> the command that describes the option
    for title, command in commands.items():
        yield f"## {title}"
        yield from _about(command)
        rows, shared = [], defaultdict(list)
        for flag, row in _options(command).items():
            first = first_with.setdefault((title.split()[0], row), title)
            if row in common:
                shared["Common options"].append(f"`{flag}`")
            elif first != title and flag.startswith("-"):
                shared[f"As in [`{first}`](#{first.replace(' ', '-')})"].append(f"`{flag}`")
            else:
                rows.append(row)
        if rows:
            yield _options_table(rows)
        if shared:
            yield " ".join(f"{where}: {', '.join(flags)}." for where, flags in sorted(shared.items()))


def _about(command: Any) -> Iterator[str]:
    """Yields a command's description, and its first example."""
    about, _, examples = inspect.cleandoc(command.help).partition("Example:")
    yield _escaped(about)
    first_example = " ".join(examples.strip().split("\n\n")[0].split())
    if first_example:
        yield f"```sh\n{first_example}\n```"


def _options(command: Any) -> dict[str, str]:
    """Returns the table row of each argument and option, by its longest name."""
    context = typer.Context(command)
    return {max(each.opts, key=len): _option(each, context) for each in command.params if "--json" not in each.opts}


def _options_table(rows: Sequence[str]) -> str:
    return "\n".join(["| option | default | meaning |", "|---|---|---|", *rows])


def _escaped(text: str) -> str:
    """Escapes a --help text, in which only backticks are meant as Markdown."""
    return re.sub(r"([*<])", r"\\\1", " ".join(text.split()))


def _option(parameter: Any, context: typer.Context) -> str:
    if parameter.param_type_name == "argument":
        typed = parameter.name.upper() + ("..." if parameter.nargs == -1 else "")
    else:  # as --help shows it, but without the name of the Python type
        typed = re.sub(r" <[\w \[\]]+>", "", parameter.get_help_record(context)[0])
    value = parameter.show_default if isinstance(parameter.show_default, str) else parameter.default
    default = "" if value in (None, "") or value is False else f"`{value}`"
    return f"| `{_cell(typed)}` | {'required' if parameter.required else default} | {_cell(_escaped(parameter.help))} |"


def _keys_page(title: str, lead: str, sections: dict[str, type[BaseModel]], guide: str) -> list[str]:
    parts = [f"# {title}", GENERATED, lead]
    for heading, section in sections.items():
        table = re.sub(r"\]\(([\w/-]+\.md)?(#[\w-]+)?\)", lambda link: _link(link[1], link[2], guide), _keys(section))
        parts += [f"## {heading}", table]
    return parts


def _link(page: str | None, anchor: str | None, guide: str) -> str:
    """Returns the target of a link in a key's description.

    If the link has an anchor but no page, the anchor is looked up in `guide` first, and then in the other guides.
    """
    if page is None:
        guides = [DOCS / f"{guide}.md", *sorted(DOCS.glob("*.md"))]
        with_heading = [path.name for path in guides if str(anchor)[1:] in anchors(path)]
        assert with_heading, f"no guide has the heading {anchor}"
        page = with_heading[0]
    return f"](../{page}{anchor or ''})"


def _keys(section: type[BaseModel]) -> str:
    """Returns a table of the keys that the section defines, without inherited keys. A key's docstring describes it."""
    types = section.model_json_schema()["properties"]
    rows = ["| key | type | default | meaning |", "|---|---|---|---|"]
    # Each optimiser defines its keys in a base class of `optimizer`.
    parts = [*reversed(section.__bases__), section] if section is schema.OptimizerSection else [section]
    for key, text in pairwise(line for part in parts for line in _definition(part).body):
        if isinstance(key, ast.AnnAssign) and isinstance(key.target, ast.Name):
            name, field = key.target.id, section.model_fields[key.target.id]
            default = field.get_default(call_default_factory=True)
            if isinstance(default, BaseModel):
                default = default.model_dump(exclude_defaults=True)
            shown = "required" if field.is_required() else f"`{json.dumps(default)}`".replace('"', "").replace("``", "")
            meaning = _cell(ast.literal_eval(text.value)) if isinstance(text, ast.Expr) else ""
            rows.append(f"| `{name}` | {', '.join(_types(types[name]))} | {shown} | {meaning} |")
    return "\n".join(rows)


def _types(schema: dict[str, Any]) -> list[str]:
    """Returns the types and values that a JSON schema allows, as in ["number", "`small`"]."""
    if "anyOf" in schema:
        return [word for option in schema["anyOf"] for word in _types(option)]
    if "enum" in schema or "const" in schema:
        return [f"`{value}`" for value in schema.get("enum", [schema.get("const")])]
    words = {"string": "text", "boolean": "`true`, `false`", "array": "list", "object": "section"}
    kind = schema.get("type", "object")
    return [words.get(kind, kind)]


def _definition(value: Any) -> Any:
    """Returns the syntax tree of a class or function, which keeps annotations as they are spelled in the source."""
    return ast.parse(textwrap.dedent(inspect.getsource(value))).body[0]


def _python() -> Iterator[str]:
    for module_name, names in PYTHON.items():
        module = importlib.import_module(module_name)
        yield f"## `{module_name}`"
        for name, members in names.items():
            node = _definition(getattr(module, name))
            yield f"### `{name}`"
            if isinstance(node, ast.FunctionDef):
                yield f"```python\n{_signature(node)}\n```"
            yield ast.get_docstring(node) or ""
            if members:
                yield "\n".join(_member(node, member) for member in members)


def _signature(function: ast.FunctionDef) -> str:
    """Returns the signature on one line if it fits, and otherwise with a line for each argument."""
    arguments = _arguments(function)
    result = f" -> {ast.unparse(function.returns)}" if function.returns else ""
    if len(function.name + arguments + result) > 100:
        outside_brackets = r", (?![^\[(]*[\])])"
        arguments = "".join(f"\n    {argument}," for argument in re.split(outside_brackets, arguments)) + "\n"
    return f"{function.name}({arguments}){result}"


def _arguments(function: ast.FunctionDef) -> str:
    """Formats the arguments as in PEP 8, with spaces around the = of an annotated argument."""
    return re.sub(r"(: [^=]*)=", r"\1 = ", ast.unparse(function.args))


def _member(cls: ast.ClassDef, name: str) -> str:
    """Returns the list item for one of a class's attributes, properties or methods."""
    for member in cls.body:
        if isinstance(member, ast.AnnAssign) and ast.unparse(member.target) == name:
            return f"- `{name}: {ast.unparse(member.annotation)}`"
        if isinstance(member, ast.FunctionDef) and member.name == name:
            arguments = re.sub(r"^(self|cls)(, )?", "", _arguments(member))
            if name == "__init__":
                return f"- `{cls.name}({arguments})`"
            is_property = any("property" in ast.unparse(decorator) for decorator in member.decorator_list)
            about = " ".join((ast.get_docstring(member) or "").split())
            return f"- `{name}{'' if is_property else f'({arguments})'}`" + (f": {about}" if about else "")
    raise LookupError(f"PYTHON lists {cls.name}.{name}, which does not exist")
