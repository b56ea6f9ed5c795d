"""Reads zero-shot tasks from files: continuations for a causal LM to score, and which of them is correct.

An item is one question, and a request is one of its candidate answers: a context and a continuation. A request file is
JSON Lines, optionally compressed, with one row per request, as the evaluation suite OLMES writes it:

- `doc_id` identifies the item, and `idx` is the index of the request within the item.
- `request` holds `context` and `continuation`.
- `doc.gold` is the index of the correct request. If it is absent, `label` is used.

BLiMP (Warstadt et al. 2020, arXiv 1912.00582) has sentence pairs in which one sentence is grammatical. The pairs are
grouped into paradigms, each of which tests one grammatical contrast.
"""

import hashlib
import json
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Any, Literal, NamedTuple

from actbench.data.file_formats import Row, parse_rows, text_of
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.files import read_object
from actbench.store.atomic import sha256

OFFICIAL = {
    "piqa": {"validation": 1838, "train": 16_113},
    "arc_easy": {"validation": 570, "test": 2376, "train": 2251},
    "sciq": {"validation": 1000, "test": 1000, "train": 11_679},
    "boolq": {"validation": 3270, "train": 9427},
    "lambada": {"test": 5153},
    "arc_challenge": {"validation": 299, "test": 1172, "train": 1119},
    "hellaswag": {"validation": 10_042, "train": 39_905},
    "winogrande": {"validation": 1267, "train": 40_398},
    "openbookqa": {"validation": 500, "test": 500, "train": 4957},
}
"""The numbers of items of the published splits."""

MAIN_METRICS = {
    **dict.fromkeys(("arc_easy", "boolq", "copa", "lambada", "sciq", "winogrande"), "acc"),
    **dict.fromkeys(("arc_challenge", "hellaswag", "piqa", "rte"), "acc_norm"),
    # OLMo, OLMES and lm-evaluation-harness have different names for these.
    **dict.fromkeys(("commonsense_qa", "csqa"), "acc_norm"),
    **dict.fromkeys(("mmlu", "mmlu_continuation", "mmlu_var"), "acc_norm"),
    **dict.fromkeys(("openbook_qa", "openbookqa"), "acc_norm"),
    **dict.fromkeys(("social_iqa", "socialiqa"), "acc_norm"),
}
"""Each task's main metric, regardless of its source. All but LAMBADA's are from PolyCom's `downstream.py`."""

BLIMP = "blimp"
PARADIGMS = 67  # of BLiMP
PAIRS = 1000  # of each paradigm
UNCONDITIONAL = 1_000_000  # OLMES adds this to the doc_id of rows that repeat an item without its question
METRIC_NAMES = {"acc_raw": "acc", "acc_per_char": "acc_norm", "acc_per_byte": "acc_bytes"}  # by OLMES' names
SUFFIXES = (".jsonl", ".jsonl.gz", ".jsonl.zst")


@dataclass(frozen=True)
class Request:
    """A text to score after its context; the space between them belongs to the continuation."""

    context: str
    continuation: str

    @property
    def answer(self) -> str:
        """The continuation without its leading space, which length-normalised metrics do not count."""
        return self.continuation.removeprefix(" ")


@dataclass(frozen=True)
class Item:
    """A question. Request number `gold` is the correct answer. `group` is the paradigm, for BLiMP."""

    id: str
    requests: tuple[Request, ...]
    gold: int = 0
    group: str = ""


@dataclass(frozen=True)
class RequestTask:
    """A zero-shot task's items. `headline` is the main metric, which tables show.

    `kind` says how the model answers:

    - "choice": with the most likely of several continuations.
    - "last word": with the word that greedy decoding gives.
    - "pairs": with the more likely of two sentences.

    `facts` is JSON metadata for a run's record: the items' source and count, the size of the full set (under the key
    "of"; None if unknown), and whether the items are a subset.
    """

    name: str
    kind: Literal["choice", "last word", "pairs"]
    items: tuple[Item, ...]
    headline: str
    facts: dict[str, Any]

    @property
    def requests(self) -> list[Request]:
        return list(chain.from_iterable(item.requests for item in self.items))


def load_requests(name: str, data: Path, limit: int | None, *, alone: bool = False) -> RequestTask:
    """Reads a task from DATA/NAME or DATA/requests/NAME: its first `limit` items, or all of them for None.

    `alone` means that this is the only task requested, so its files may also be directly in DATA. Raises BadInput for a
    missing or broken file, naming file and line, and for an unknown main metric.
    """
    is_in_data = alone and task_folder(name, data) is None and data.is_dir() and _files(data)
    folder = data if is_in_data else _request_folder(name, data)
    config_file = _config_file(folder) or _config_file(task_folder(name, data) or folder)
    config = _config(config_file)
    settings = _settings(config)
    files = _files(folder)
    items: list[Item] = []
    for path in files:
        items += _items(path)
    items = list(dict.fromkeys(items))  # an item in two files counts once
    if not items:
        raise BadInput(Problem("no items", where=str(folder)))
    published_name = _published_name(name, settings)
    sizes = OFFICIAL.get(published_name, {})
    n_written = max(_count(config, "num_instances", folder), len(items))
    full_size = _full_size(n_written, sizes, settings)
    items = items[:limit]
    facts = {
        "files": {path.name: sha256(path) for path in files},
        "split": settings.get("split"),
        "shots": _count(settings, "num_shots", folder),
        "of": full_size,
        "subset": full_size is None or len(items) < full_size,
    }
    stated_metric = str(settings.get("primary_metric") or "acc")
    metric = MAIN_METRICS.get(published_name) or METRIC_NAMES.get(stated_metric, stated_metric)
    if all(len(item.requests) == 1 for item in items):
        if "validation" in sizes:  # all but LAMBADA are multiple choice
            raise BadInput(Problem(f"{name} needs a row for each choice, and its items have one", str(folder)))
        if metric not in ("acc", "greedy_acc"):
            message = f"'{metric}' cannot be computed for items with a single answer"
            hint = "write greedy_acc: how often greedy decoding gives that answer"
            raise BadInput(Problem(message, str(config_file), "task_config.primary_metric", hint=hint))
        return _task(name, "last word", items, "acc", folder, facts)
    if metric not in METRIC_NAMES.values():
        hint = f"choose one of {', '.join(METRIC_NAMES)}"
        raise BadInput(Problem(f"unknown metric '{metric}'", str(config_file), "task_config.primary_metric", hint=hint))
    return _task(name, "choice", items, metric, folder, facts)


def _published_name(name: str, settings: dict[str, Any]) -> str:
    """Returns the known task that OLMES' settings or the folder name refer to, or else `name`.

    For example, "ARC-Easy" gives "arc_easy".
    """
    for candidate in (settings.get("task_core"), settings.get("task_name"), name):
        spelling = str(candidate).lower().replace("-", "_")
        if spelling in MAIN_METRICS:
            return spelling
    return name


def _full_size(n_written: int, sizes: dict[str, int], settings: dict[str, Any]) -> int | None:
    """Returns the size of the full set from which OLMES wrote `n_written` items, or None if it is unknown."""
    official = sizes.get(str(settings.get("split")))
    if not official:  # the smallest split that the items can be from
        official = min((size for size in sizes.values() if size >= n_written), default=0)
    limit = settings.get("limit")  # a maximum item count, or a fraction, of a set whose size is not recorded
    has_reached_limit = isinstance(limit, int | float) and 0 < limit <= n_written
    if has_reached_limit and n_written != official:
        return None
    return max(official, n_written)


def load_blimp(data: Path, limit: int | None, *, alone: bool = False) -> RequestTask:
    """Reads BLiMP from DATA/blimp, one file per paradigm: the first `limit` pairs of each, or all pairs for None.

    A sentence is scored as a document of its own, with the leading space that lm-evaluation-harness gives it.
    `alone` is as for `load_requests`. Raises BadInput for a missing or broken file.
    """
    folder = data / BLIMP
    if alone and not folder.exists() and _files(data):
        folder = data
    files = _files(folder)
    if not files:
        raise BadInput(Problem("no BLiMP here", str(folder), hint=f"its files end in {' or '.join(SUFFIXES)}"))
    items: list[Item] = []
    for path in files:
        pairs, _ = parse_rows(path, _pair)
        items += pairs[:limit]
    items = list(dict.fromkeys(items))
    sizes = Counter(item.group for item in items)
    facts = {
        "paradigms": len(sizes),
        "of_paradigms": max(PARADIGMS, len(sizes)),
        "of": PARADIGMS * PAIRS,
        "subset": len(sizes) < PARADIGMS or min(sizes.values()) < PAIRS,
    }
    return _task(BLIMP, "pairs", items, "acc", folder, facts)


def _task(
    name: str, kind: Any, items: Sequence[Item], headline: str, folder: Path, facts: dict[str, Any]
) -> RequestTask:
    common = {"source": "files", "folder": str(folder), "items": len(items), "items_sha256": digest(items)}
    return RequestTask(name, kind, tuple(items), headline, common | facts)


def digest(items: Sequence[Item]) -> str:
    """Returns the sha256 of all requests and their right answers, in hexadecimal, whatever files they are from."""
    total = hashlib.sha256()
    for item in items:
        texts = [[request.context, request.continuation] for request in item.requests]
        total.update(json.dumps([texts, item.gold, item.group]).encode() + b"\n")
    return total.hexdigest()


def _files(folder: Path) -> list[Path]:
    """Returns the folder's JSON Lines files. Skips hidden files, OLMES' other outputs and compressed duplicates."""
    files = [path for path in folder.glob("[!.]*") if path.name.lower().endswith(SUFFIXES)]
    files = [path for path in files if not path.name.endswith(("-predictions.jsonl", "-recorded-inputs.jsonl"))]
    return sorted(path for path in files if path.suffix.lower() == ".jsonl" or path.with_suffix("") not in files)


def task_folder(name: str, data: Path) -> Path | None:
    return next((folder for folder in (data / name, data / "requests" / name) if folder.is_dir()), None)


def _request_folder(name: str, data: Path) -> Path:
    """Returns the folder with the task's files. If there are several, picks the one whose config is zero-shot."""
    folder = task_folder(name, data)
    if folder is None:
        known = [path.name for path in (*data.glob("[!.]*"), *data.glob("requests/[!.]*"))]
        raise BadInput(Problem(f"no folder {name} here", where=str(data), hint=unknown_name_hint(name, known)))
    folders = []
    for path in sorted([folder, *folder.rglob("*")]):
        is_hidden = any(part.startswith(".") for part in path.relative_to(folder).parts)
        if path.is_dir() and not is_hidden and _files(path):
            folders.append(path)
    if not folders:
        raise BadInput(Problem("no request file here", where=str(folder), hint=f"files end in {' or '.join(SUFFIXES)}"))
    if len(folders) > 1:
        zero_shot = [path for path in folders if _settings(_config(_config_file(path))).get("num_shots") == 0]
        folders = zero_shot or folders
    if len(folders) > 1:
        names = ", ".join(str(path.relative_to(folder)) for path in folders)
        raise BadInput(Problem(f"several sets of requests: {names}", where=str(folder), hint="leave one in the folder"))
    return folders[0]


def _config_file(folder: Path) -> Path | None:
    """Returns the file with OLMES' settings for the folder's requests: config.json, or else a *-metrics.json."""
    paths = (folder / "config.json", *sorted(folder.glob("[!.]*-metrics.json")))
    return next((path for path in paths if path.is_file()), None)


def _config(file: Path | None) -> dict[str, Any]:
    return read_object(file) if file else {}


def _settings(config: dict[str, Any]) -> dict[str, Any]:
    settings = config.get("task_config")
    return settings if isinstance(settings, dict) else {}


def _count(settings: dict[str, Any], name: str, folder: Path) -> int:
    try:
        return int(settings.get(name) or 0)
    except TypeError, ValueError, OverflowError:
        raise BadInput(Problem(f"{name} is not an integer", str(folder / "config.json"))) from None


class _Choice(NamedTuple):
    """A row of a request file: continuation `number` of an item, whose correct continuation is `gold`."""

    item_id: str
    number: int
    request: Request
    gold: int | None


def _choice(row: Row) -> _Choice:
    texts = row["request"]
    request = Request(text_of(texts, "context"), text_of(texts, "continuation"))
    if not request.continuation.strip():
        raise ValueError("the continuation must not be empty")
    gold = (row.get("doc") or {}).get("gold")
    label = str(row.get("label")).removesuffix(".0")  # pandas writes integers as floats if values are missing
    if gold is None and label.isdecimal():
        gold = label
    item_id = text_of(row, "doc_id").removesuffix(".0")
    return _Choice(item_id, int(row["idx"]), request, None if gold is None else int(gold))


def _is_unconditional(item_id: str, contexts: dict[str, str]) -> bool:
    """Whether an item repeats another without its question, rather than just having a large id."""
    if not item_id.isdecimal() or int(item_id) < UNCONDITIONAL:
        return False
    original = contexts.get(str(int(item_id) - UNCONDITIONAL), "")
    prompt = contexts[item_id].strip()
    return prompt in ("", "Answer:") or original.rstrip().endswith(prompt)


def _items(path: Path) -> list[Item]:
    """Reads a request file. Raises BadInput if an item has no correct continuation, or has too few continuations."""
    by_item = _choices_by_item(path)
    is_multiple_choice = any(len(choices) > 1 for choices in by_item.values())
    items = []
    for item_id, choices in by_item.items():
        if is_multiple_choice and len(choices) == 1:  # it would always count as right
            message = f"item {item_id}: one continuation, where others have several"
            raise BadInput(Problem(message, str(path), hint="cut a file after an item's last row"))
        gold = choices[0].gold if is_multiple_choice else 0  # with one continuation, the label is not an index
        if gold is None:
            message = f"item {item_id}: neither doc.gold nor label gives the correct continuation"
            raise BadInput(Problem(message, str(path)))
        if not 0 <= gold < len(choices):
            raise BadInput(Problem(f"item {item_id}: gold is {gold} of {len(choices)} continuations", str(path)))
        items.append(Item(item_id, tuple(choice.request for choice in choices), gold))
    return items


def _choices_by_item(path: Path) -> dict[str, list[_Choice]]:
    """Groups a file's rows by item. Raises BadInput if an item's rows are out of order or contradict one another."""
    all_choices, _ = parse_rows(path, _choice)
    contexts = {choice.item_id: choice.request.context for choice in all_choices}
    by_item: dict[str, list[_Choice]] = defaultdict(list)
    for choice in all_choices:
        if _is_unconditional(choice.item_id, contexts):
            continue
        earlier = by_item[choice.item_id]
        if choice.number != len(earlier):
            message = f"item {choice.item_id}: found continuation {choice.number}, expected {len(earlier)}"
            raise BadInput(Problem(message, where=str(path)))
        if earlier and choice.gold not in (None, earlier[0].gold):
            hint = "doc.gold or label is the index of the correct continuation, the same in each row"
            raise BadInput(Problem(f"item {choice.item_id}: its rows name different answers", str(path), hint=hint))
        earlier.append(choice)
    return by_item


def _pair(row: Row) -> Item:
    good, bad, group = (text_of(row, key) for key in ("sentence_good", "sentence_bad", "UID"))
    if not good or not bad:
        raise ValueError("sentence_good and sentence_bad must not be empty")
    pair = row["pair_id" if "pair_id" in row else "pairID"]  # the hub's files use pair_id
    return Item(f"{group}/{pair}", (Request("", f" {good}"), Request("", f" {bad}")), 0, group)
