"""YAML 1.2 as recipes use it: a safe loader that knows the line of every key.

pyyaml reads YAML 1.1, in which `6e-4` is a string, `on` a boolean and a second `lr:` silently wins. Here floats and
booleans follow YAML 1.2's core schema and a duplicate key is an error.
"""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import yaml

from actbench.config.shipped import derived_recipes, shipped
from actbench.errors import BadInput, Problem, closest_name
from actbench.files import read_text

MAX_REPEATS = 100_000  # limit on nodes repeated by aliases: far above any recipe, but stops nested-alias blow-up
MAX_DEPTH = 50
_CLOSERS = {"[": "]", "{": "}", "'": "'", '"': '"'}


class _Loader(yaml.SafeLoader):
    """SafeLoader with YAML 1.2's implicit types."""


def _recognise(kind: str, pattern: str, first_characters: list[str]) -> None:
    _Loader.add_implicit_resolver(f"tag:yaml.org,2002:{kind}", re.compile(f"^({pattern})$"), first_characters)


_DECIMAL = r"[-+]?(\.[0-9]+|[0-9][0-9_]*(\.[0-9]*)?)([eE][-+]?[0-9]+)?"
_NOT_FINITE = r"[-+]?\.(inf|Inf|INF)|\.(nan|NaN|NAN)"

_Loader.yaml_implicit_resolvers = {}
_recognise("bool", "true|True|TRUE|false|False|FALSE", list("tTfF"))
_recognise("null", "~|null|Null|NULL|", ["~", "n", "N", ""])
_recognise("int", "[-+]?[0-9][0-9_]*", list("-+0123456789"))
_recognise("float", f"{_DECIMAL}|{_NOT_FINITE}", list("-+0123456789."))


def _integer(loader: yaml.SafeLoader, node: yaml.ScalarNode) -> int:
    return int(loader.construct_scalar(node).replace("_", ""))


def _number(loader: yaml.SafeLoader, node: yaml.ScalarNode) -> float:
    text = loader.construct_scalar(node).lower()
    return float(re.sub(r"_|\.(?=[in])", "", text))  # Python writes .inf and .nan without the dot


_Loader.add_constructor("tag:yaml.org,2002:int", _integer)
_Loader.add_constructor("tag:yaml.org,2002:float", _number)


@dataclass
class Source:
    """Parsed YAML, with the origin of each value.

    places: maps each dotted key to its location, "file:line".
    numbers: maps the dotted key of each number to its original spelling.
    """

    data: dict[str, Any]
    places: dict[str, str] = field(default_factory=dict)
    numbers: dict[str, str] = field(default_factory=dict)

    def place(self, key: str) -> str:
        """The location of `key` or, if it is absent, of the nearest enclosing mapping."""
        while key and key not in self.places:
            key = key.rpartition(".")[0]
        return self.places.get(key, "")


def as_mapping(value: Any) -> dict[str, Any]:
    """Returns `value` if it is a mapping, and otherwise {}. Schema validation reports the wrong type."""
    return value if isinstance(value, dict) else {}


def children(value: Any) -> list[tuple[str, Any]]:
    if isinstance(value, dict):
        return [(str(key), item) for key, item in value.items()]
    if isinstance(value, list):
        return [(str(index), item) for index, item in enumerate(value)]
    return []


def parse(text: str, name: str) -> Source:
    """Reads one YAML mapping, called `name` in messages. Raises BadInput listing every duplicate key."""
    try:
        loader = _Loader(text)
        node = loader.get_single_node()
        if isinstance(node, yaml.MappingNode):
            reader = _Reader(loader, name)
            data = reader.convert(node, "")
            if reader.problems:
                raise BadInput(reader.problems)
            return Source(data, reader.places, reader.numbers)
    except RecursionError:
        raise BadInput(Problem("nested too deeply", where=name)) from None
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        where = f"{name}:{mark.line + 1}" if mark else name
        message = error.problem or "not YAML"
        raise BadInput(Problem(message, where=where, hint=_hint(message, mark, name))) from None
    except yaml.YAMLError as error:
        raise BadInput(Problem(f"not YAML: {error}", where=name)) from None
    if node is None:
        raise BadInput(Problem("the file is empty", where=name))
    raise BadInput(Problem("expected a mapping, as in 'seed: 0'", where=f"{name}:1"))


def _hint(message: str, mark: Any, name: str) -> str:
    if "'\\t'" in message:
        return "use spaces instead of tabs"
    if "another document" in message:
        return "remove the line ---"
    if mark and re.search(r"[*?\\]", mark.get_snippet() or ""):
        return "text with *, ? or \\ in it needs single quotes, as in '*.txt'"
    return "close every bracket, and quote text with # or [ in it, as in ['my #1.txt']" if name == "--set" else ""


def read(path: Path) -> Source:
    """Reads a YAML file. Raises BadInput when it is missing, unreadable or malformed."""
    if derived := derived_recipes().get(path):
        return parse(derived, str(path))
    if path.exists():
        return parse(read_text(path), str(path))
    raise BadInput(Problem("no such file", where=str(path), hint=_other_files(path), kind="no file"))


def _other_files(path: Path) -> str:
    beside = []
    if path.parent.is_dir():
        beside = [file.name for file in sorted(path.parent.glob("*.y*ml"))]
    if close := closest_name(path.name, beside):
        return f"did you mean '{path.with_name(close)}'?"
    if close := closest_name(str(path.with_suffix("")), shipped()):
        return f"did you mean '{close}'?"
    return f"in that folder: {', '.join(beside)}" if beside else ""


def parse_value(text: str) -> Source:
    """Parses the value of a `--set key=value` into a Source with the single key `value`.

    A list, mapping, quoted string, number, boolean or null is parsed as YAML. Any other text is taken literally, even
    if it would mean something else in a file: `my #1.json`, `a: b`, `[1]/a`.
    """
    text = text.strip()
    is_text = _Loader("").resolve(yaml.ScalarNode, text, (True, False)).endswith(":str")
    closer = _CLOSERS.get(text[:1])
    is_enclosed = closer and (text.endswith(closer) or closer not in text[1:])  # unclosed: report the YAML error
    if is_text and not is_enclosed and "\n" not in text:
        return Source({"value": text})
    return parse(f"value: {text}", "--set")


class _Reader:
    """Turns pyyaml's node tree into data, noting each key's line. Problems are collected, not raised."""

    def __init__(self, loader: yaml.SafeLoader, name: str):
        self.loader = loader
        self.name = name
        self.places: dict[str, str] = {}
        self.numbers: dict[str, str] = {}
        self.problems: list[Problem] = []
        self.seen: set[int] = set()
        self.repeats = 0

    def convert(self, node: yaml.Node, path: str, depth: int = 0) -> Any:
        """The node's data; `path` is its dotted key."""
        where = f"{self.name}:{node.start_mark.line + 1}"
        if id(node) in self.seen:  # through an alias
            self.repeats += 1
        self.seen.add(id(node))
        if self.repeats > MAX_REPEATS or depth > MAX_DEPTH:
            raise BadInput(Problem("nested too deeply, or too many nested aliases", where=where))
        self.places.setdefault(path, where)
        if isinstance(node, yaml.SequenceNode):
            return [self.convert(child, f"{path}.{i}".lstrip("."), depth + 1) for i, child in enumerate(node.value)]
        if isinstance(node, yaml.MappingNode):
            return self._mapping(node, path, depth)
        return self._scalar(node, path, where)

    def _mapping(self, node: yaml.MappingNode, path: str, depth: int) -> dict[str, Any]:
        data: dict[str, Any] = {}
        for key_node, value_node in node.value:
            key = str(key_node.value)
            dotted = f"{path}.{key}".lstrip(".")
            where = f"{self.name}:{key_node.start_mark.line + 1}"
            if not isinstance(key_node, yaml.ScalarNode):
                self.problems.append(Problem("a key must be a word", where=where, key=path))
            elif key == "<<":
                hint = "write the keys out, or give a whole value by its alias, as in 'axes: *shared'"
                self.problems.append(Problem("YAML's merge key << is not read", where=where, key=path, hint=hint))
            elif key in data:
                first_line = self.places[dotted].rpartition(":")[2]
                message = f"duplicate key, first given on line {first_line}"
                self.problems.append(Problem(message, where=where, key=dotted))
            else:
                self.places[dotted] = where
                data[key] = self.convert(value_node, dotted, depth + 1)
        return data

    def _scalar(self, node: yaml.Node, path: str, where: str) -> Any:
        if node.tag.endswith((":int", ":float")):
            self.numbers[path] = node.value
        try:
            return self.loader.construct_object(node)
        except (yaml.YAMLError, ValueError, KeyError, AttributeError) as error:  # raised by a tag's constructor
            kind = node.tag.rpartition(":")[2]
            message = getattr(error, "problem", None) or f"'{node.value[:40]}' is not a valid {kind}"
            self.problems.append(Problem(message, where=where, key=path))
            return None
