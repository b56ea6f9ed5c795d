"""Loads a user's labelled table as a task. Each row has one or two texts and a label, in any of `file_formats`."""

import hashlib
import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

from actbench.config.table import TableSection
from actbench.data.file_formats import Row, find_columns, parse_rows, read_rows, text_of
from actbench.data.tasks import glue, probes, squad
from actbench.data.tasks.base import (
    HELD_OUT_EVERY,
    Example,
    Task,
    TaskData,
    digest,
    example_of,
    file_facts,
    split_files,
)
from actbench.data.tasks.class_names import stored_class_names, with_class_names
from actbench.data.tasks.labels import Cell, Labels, check_placeholders, find_labels
from actbench.errors import BadInput, Problem, unknown_name_hint
from actbench.messages import log

# The usual names of columns, in the spelling of `_normalised_name`.
PAIRS = (
    ("sentence1", "sentence2"),
    ("sentencea", "sentenceb"),
    ("text1", "text2"),
    ("texta", "textb"),
    ("text", "textpair"),
    ("premise", "hypothesis"),
    ("question1", "question2"),
    ("question", "sentence"),
    ("question", "passage"),
    ("query", "document"),
    ("query", "passage"),
)
TEXTS = ("text", "sentence", "review", "reviewtext", "content", "comment", "commenttext", "tweet", "message", "body")
LABELS = (
    *("label", "labels", "goldlabel", "class", "category", "target", "sentiment", "intent", "isduplicate"),
    *("score", "similarity", "similarityscore", "relatedness", "relatednessscore", "rating", "stars"),
)
ROW_NUMBERS = ("", "id", "idx", "index", "unnamed0", "indexlevel0")

BUILT_IN = (*glue.TASKS, *probes.TASKS, *squad.TASKS)
MAX_NAME = 40  # characters, as it is part of a folder's name
MAX_SHOWN = 10  # classes in a message


@dataclass(frozen=True)
class LabelledRow:
    texts: tuple[str, ...]
    label: Cell


def table_name(table: TableSection) -> str:
    """Returns `table.name`, or else the file or folder name. A name that clashes with a built-in task gets a prefix."""
    path = Path(table.data).absolute()
    name = re.sub(r"\.\w+(\.gz|\.zst)?$", "", path.name)
    if re.fullmatch(r"train(-\d+-of-\d+.*)?", name, re.IGNORECASE):
        name = path.parent.name
    name = re.sub(r"\W+", "-", (table.name or name).lower())[:MAX_NAME].strip("-") or "table"
    if _normalised_name(name) in map(_normalised_name, (*BUILT_IN, "glue")):
        return f"own-{_normalised_name(name)}"
    return name


def load_table(table: TableSection) -> TaskData[Example]:
    """Reads a table as a task, whose evaluation set is the validation file or else a fifth of the rows.

    Raises BadInput, naming file and line, for columns that cannot be found and for a row without a usable label.
    """
    files = _files(table)
    text_columns, label_column = choose_columns(files["train"][0], table.text, table.label)
    by_name = table.kind != "score"
    rows = {split: _read(paths, text_columns, label_column, by_name=by_name) for split, paths in files.items()}
    kind = table.kind
    stored_names = stored_class_names(files["train"][0]).get(label_column, [])
    if kind is None and stored_names:
        kind = "classes"
    if kind is None:
        check_placeholders([row.label for row in chain.from_iterable(rows.values())])
    labels = find_labels([row.label for row in rows["train"]], _normalised_name(label_column), kind)
    if labels.classes and set(labels.classes) <= set(stored_names):  # the classes keep the file's order
        labels = Labels(tuple(sorted(labels.classes, key=stored_names.index)))
    splits = {split: _examples(rows[split], labels) for split in rows}
    if "dev" not in splits:
        splits["train"], splits["dev"] = _hold_out(splits["train"], table.data)
    name = table_name(table)
    if labels.classes:
        task = Task(name, "classification", labels.classes, ("accuracy", "macro_f1"))
    else:
        task = Task(name, "regression", (), ("pearson", "spearman"))
    facts: dict[str, Any] = {
        "source": "table",
        "task": name,
        "subset": False,
        "columns": {"text": list(text_columns), "label": label_column},
        "held_out": "dev" not in files,
        "splits": {split: _facts(files.get(split, files["train"]), splits[split], labels) for split in splits},
    }
    if not labels.classes:
        facts["score"] = {"mean": labels.mean, "sd": labels.sd}
    return TaskData(task, splits["train"], {"dev": splits["dev"]}, facts)


def describe_table(data: TaskData[Example]) -> None:
    """Logs how the table was interpreted: its columns, classes and split sizes."""
    task = data.task
    columns = data.facts["columns"]
    dev = data.evaluation["dev"]
    counts = Counter(int(example.label) for example in (*data.train, *dev))
    classes = [f"{name} {counts[index]:,}" for index, name in enumerate(task.labels[:MAX_SHOWN])]
    if len(task.labels) > MAX_SHOWN:
        classes.append("...")
    label = f"{len(task.labels)} classes ({', '.join(classes)})" if task.labels else "a score"
    source = "held out from the table" if data.facts["held_out"] else f"of {data.facts['splits']['dev']['file']}"
    texts = " and ".join(f"'{column}'" for column in columns["text"])
    log.info(f"{task.name}: text in {texts}, {label} in '{columns['label']}'")
    log.info(f"{task.name}: {len(data.train):,} training rows; scored on {len(dev):,} rows {source}")


def labels_of(task: Task, facts: Mapping[str, Any]) -> Labels:
    return Labels(task.labels, **facts.get("score", {}))


def read_labelled(file: Path, task: Task, facts: Mapping[str, Any]) -> tuple[list[Example], dict[str, Any]]:
    """Reads a file with the same columns and labels as a run's fine-tuning table. Returns examples and metadata."""
    labels = labels_of(task, facts)
    columns = facts["columns"]
    stored_names = stored_class_names(file).get(columns["label"], [])
    by_name = not set(stored_names).isdisjoint(labels.classes)  # otherwise the run was trained on class indices
    examples = _examples(_read([file], columns["text"], columns["label"], by_name=by_name), labels)
    return examples, _facts([file], examples, labels)


def read_unlabelled(file: Path, facts: Mapping[str, Any]) -> list[Example]:
    _first_row(file)
    texts, _ = parse_rows(file, partial(_texts, facts["columns"]["text"]))
    return [example_of(of_row, label=0.0) for of_row in texts]


def own_table_in(task: str, data: Path) -> Path | None:
    """Returns a GLUE task's folder if it holds a user's table: as many text columns as GLUE's, but with other names."""
    layout = glue.LAYOUTS[task]
    try:
        folder = glue.task_folder(task, data)
        file = split_files(folder, "train", "train.tsv")[0]
        texts, _ = choose_columns(file, None, None)
    except BadInput:  # the error is reported later, when the folder is read as GLUE
        return None
    is_glue = texts in (layout.texts, layout.hub_texts)
    return None if is_glue or len(texts) != len(layout.texts) else folder


def choose_columns(file: Path, texts: Sequence[str] | None, label: str | None) -> tuple[tuple[str, ...], str]:
    """Returns the columns of the texts and of the label, in lower case: those given, or else those with usual names.

    Raises BadInput if a given column is missing, or if a column that must be inferred has no candidate or several.
    """
    columns = [name.lower() for name in _first_row(file)]
    texts = [_given_column(name, columns, file) for name in texts or ()]
    if label is None:
        label = _infer_column([name for name in columns if name not in texts], LABELS, "label", file)
    label = _given_column(label, columns, file)
    if label in texts:
        raise BadInput(Problem(f"the column '{label}' cannot be both text and label", str(file)))
    if texts:
        return tuple(texts), label
    candidates = [name for name in columns if name != label]
    others = {_normalised_name(name): name for name in candidates if _normalised_name(name) not in ROW_NUMBERS}
    for first, second in PAIRS:
        if first in others and second in others:
            return (others[first], others[second]), label
    if len(others) == 1:
        return tuple(others.values()), label
    return (_infer_column(candidates, TEXTS, "text", file),), label


def _infer_column(columns: Collection[str], usual: Sequence[str], role: str, file: Path) -> str:
    """Returns the column named `role` ("text" or "label"), or else the only column with one of the `usual` names."""
    if role in columns:
        return role
    candidates = [name for name in columns if _normalised_name(name) in usual]
    if len(candidates) == 1:
        return candidates[0]
    hint = f"name it with --{role}, in a study with {role}"
    if candidates:
        raise BadInput(Problem(f"the {role} may be in {' or '.join(candidates)}", str(file), hint=hint))
    hint += "; the first row must name the columns, which are separated by tabs, in a .csv by commas"
    raise BadInput(Problem(f"no {role} among the columns {', '.join(columns)[:300]}", str(file), hint=hint))


def _given_column(name: str, columns: Sequence[str], file: Path) -> str:
    if name.strip().lower() not in columns:
        raise BadInput(Problem(f"no column '{name}'", str(file), hint=unknown_name_hint(name, columns)))
    return name.strip().lower()


def _normalised_name(name: str) -> str:
    return re.sub(r"[\W_]", "", name.lower())


def _first_row(file: Path) -> Row:
    row = next(read_rows(file), None)
    if row is None:
        raise BadInput(Problem("the file has no rows", str(file)))
    if not row:
        hint = "the first row must name the columns, and a text with the separator in it needs quotes"
        raise BadInput(Problem(row.fault or "an empty row", row.where, hint=hint))
    return row


def _files(table: TableSection) -> dict[str, list[Path]]:
    data = Path(table.data)
    files = {"train": [data], "dev": []}
    if data.is_dir():
        files["train"] = split_files(data, "train", "train.tsv")
        files["dev"] = split_files(data, "dev", "dev.tsv", required=False)
    if table.validation is not None:
        files["dev"] = [Path(table.validation)]
    return {split: paths for split, paths in files.items() if paths}


def _read(files: Iterable[Path], text_columns: Sequence[str], label_column: str, *, by_name: bool) -> list[LabelledRow]:
    """Reads the rows. If a file stores class names, -1 means no label, and `by_name` maps other indices to names."""

    def parse(row: Row) -> LabelledRow:
        texts = _texts(text_columns, row)
        label = _label(label_column, row)
        if not all(texts):  # as in a row of totals
            raise ValueError(f"no text under {text_columns[texts.index('')]}")
        if (texts[0].lower(), label.lower()) == (text_columns[0], label_column):
            raise ValueError("a repeated header row, as in files that were concatenated")
        return LabelledRow(texts, (label, row.where))

    rows = []
    for file in files:
        _first_row(file)
        names = stored_class_names(file).get(label_column, [])
        of_file = parse_rows(file, with_class_names(parse, {label_column: names} if by_name else {}))[0]
        labelled = [row for row in of_file if not names or "-1" in names or row.label[0] != "-1"]
        if not labelled:
            raise BadInput(Problem("no row has a label: all have -1", str(file)))
        if len(labelled) < len(of_file):
            log.info(f"{file}: {len(of_file) - len(labelled):,} rows have no label (-1), and are left out")
        rows += labelled
    return rows


def _texts(columns: Sequence[str], row: Row) -> tuple[str, ...]:
    return tuple(text_of(row, column).strip() for column in find_columns(row, columns))


def _label(column: str, row: Row) -> str:
    find_columns(row, [column])
    value = row[column]
    if isinstance(value, list | dict):
        raise ValueError(f"several labels under {column}, but a row can have only one")
    text = "" if value is None else str(value).strip()
    if not text:
        raise ValueError(f"no label under {column}")
    return text


def _examples(rows: Iterable[LabelledRow], labels: Labels) -> list[Example]:
    return [example_of(row.texts, labels.target(row.label)) for row in rows]


def _hold_out(examples: Sequence[Example], where: str) -> tuple[list[Example], list[Example]]:
    """Holds out a fifth of the distinct texts, stratified by label. Rows with identical texts stay in the same split.

    The split depends neither on a seed nor on the order of the rows.
    """

    def text_hash(example: Example) -> bytes:
        return hashlib.sha256(repr((example.text_a, example.text_b)).encode()).digest()

    by_label = sorted((example.label, text_hash(example)) for example in examples)
    hashes = list(dict.fromkeys(hashed for _, hashed in by_label))
    if len(hashes) < 2 * HELD_OUT_EVERY:
        message = f"{len(hashes)} different texts are too few to hold some out"
        raise BadInput(Problem(message, where, hint="give more rows, or --validation FILE"))
    held_out = set(hashes[HELD_OUT_EVERY // 2 :: HELD_OUT_EVERY])
    train = [example for example in examples if text_hash(example) not in held_out]
    dev = [example for example in examples if text_hash(example) in held_out]
    return train, dev


def _facts(files: Sequence[Path], examples: Sequence[Example], labels: Labels) -> dict[str, Any]:
    """Returns a split's metadata.

    The hash `examples_sha256` is part of a run's name. It covers the label mapping too, because the run stores that
    mapping.
    """
    content = repr((labels.classes, labels.mean, labels.sd, digest(examples)))
    return file_facts(files) | {"rows": len(examples), "examples_sha256": hashlib.sha256(content.encode()).hexdigest()}
