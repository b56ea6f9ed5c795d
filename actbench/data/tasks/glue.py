"""The nine tasks of GLUE (Wang et al. 2019), from its TSV files, the hub's Parquet files, or the Hugging Face hub.

The test sets have no labels, so fine-tuning evaluates on the official development sets. Test predictions are written to
a leaderboard submission file, a TSV with the columns `index` and `prediction`.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path
from typing import Any

from actbench.data.file_formats import Row, UnknownLabel, find_columns, parse_rows, text_of
from actbench.data.hub import download
from actbench.data.tasks.base import Example, Task, TaskData, digest, example_of, file_facts, split_files, task_data
from actbench.data.tasks.class_names import stored_class_names, with_class_names
from actbench.data.tasks.labels import parse_number
from actbench.errors import BadInput, Problem, rewriting_problems, unknown_name_hint
from actbench.files import no_folder

HUB_DATASET = "nyu-mll/glue"
TOLERANCE = 0.0025  # fraction of QQP's rows that may be lost: releases differ, and tabs or newlines break some rows


NLI = ("entailment", "neutral", "contradiction")
_ENTAILMENT = ("entailment", "not_entailment")
_PAIR = ("sentence1", "sentence2")
_ZERO_ONE = ("0", "1")


@dataclass(frozen=True)
class Layout:
    """A task and its files. A regression has neither `labels` nor `classes`."""

    folder: str
    metrics: tuple[str, ...]
    official: dict[str, int]  # the number of rows of each split
    tests: dict[str, int]  # the number of rows of each submission file for the leaderboard
    labels: tuple[str, ...] = ()  # the classes, named and ordered as on the hub
    classes: tuple[str, ...] = ()  # the same classes, as GLUE's files name them
    texts: tuple[str, ...] = _PAIR  # the columns of the texts in GLUE's files
    label: str = "label"  # the column of the label in GLUE's files
    hub_texts: tuple[str, ...] = _PAIR  # the columns of the texts on the hub


LAYOUTS = {
    "cola": Layout(
        folder="CoLA",
        metrics=("matthews",),
        official={"train": 8551, "dev": 1043},
        tests={"CoLA": 1063},
        labels=("unacceptable", "acceptable"),
        classes=_ZERO_ONE,
        texts=("sentence",),
        hub_texts=("sentence",),
    ),
    "sst2": Layout(
        folder="SST-2",
        metrics=("accuracy",),
        official={"train": 67_349, "dev": 872},
        tests={"SST-2": 1821},
        labels=("negative", "positive"),
        classes=_ZERO_ONE,
        texts=("sentence",),
        hub_texts=("sentence",),
    ),
    "mrpc": Layout(
        folder="MRPC",
        metrics=("accuracy", "f1"),
        official={"train": 3668, "dev": 408},
        tests={"MRPC": 1725},
        labels=("not_equivalent", "equivalent"),
        classes=_ZERO_ONE,
        texts=("#1 string", "#2 string"),
        label="quality",
    ),
    "stsb": Layout(
        folder="STS-B",
        metrics=("pearson", "spearman"),
        official={"train": 5749, "dev": 1500},
        tests={"STS-B": 1379},
        label="score",
    ),
    "qqp": Layout(
        folder="QQP",
        metrics=("accuracy", "f1"),
        official={"train": 363_846, "dev": 40_430},
        tests={"QQP": 390_965},
        labels=("not_duplicate", "duplicate"),
        classes=_ZERO_ONE,
        texts=("question1", "question2"),
        label="is_duplicate",
        hub_texts=("question1", "question2"),
    ),
    "mnli": Layout(
        folder="MNLI",
        metrics=("accuracy",),
        official={"train": 392_702, "dev_matched": 9815, "dev_mismatched": 9832},
        tests={"MNLI-m": 9796, "MNLI-mm": 9847, "AX": 1104},
        labels=NLI,
        classes=NLI,
        label="gold_label",
        hub_texts=("premise", "hypothesis"),
    ),
    "qnli": Layout(
        folder="QNLI",
        metrics=("accuracy",),
        official={"train": 104_743, "dev": 5463},
        tests={"QNLI": 5463},
        labels=_ENTAILMENT,
        classes=_ENTAILMENT,
        texts=("question", "sentence"),
        hub_texts=("question", "sentence"),
    ),
    "rte": Layout(
        folder="RTE",
        metrics=("accuracy",),
        official={"train": 2490, "dev": 277},
        tests={"RTE": 3000},
        labels=_ENTAILMENT,
        classes=_ENTAILMENT,
    ),
    "wnli": Layout(
        folder="WNLI",
        metrics=("accuracy",),
        official={"train": 635, "dev": 71},
        tests={"WNLI": 146},
        labels=("not_entailment", "entailment"),
        classes=_ZERO_ONE,
    ),
}

TASKS = {
    name: Task(name, "classification" if layout.labels else "regression", layout.labels, layout.metrics)
    for name, layout in LAYOUTS.items()
}
GROUPS = {"all": tuple(TASKS), "raft": tuple(name for name in TASKS if name != "wnli")}
"""Named groups of tasks. RAFT's eight tasks are all except WNLI."""

SUBMITTED = {name: layout.tests for name, layout in LAYOUTS.items()}
"""Per task, the submission files and their required row counts. AX, the diagnostic set, is listed under MNLI."""

_FOLDERS = ", ".join(layout.folder for layout in LAYOUTS.values())
_TEST_SPLITS = {"MNLI-m": "test_matched", "MNLI-mm": "test_mismatched"}
_AX_FILES = ("diagnostic/diagnostic.tsv", "AX/AX.tsv", "AX/test.tsv", "AX.tsv")  # as the usual downloads place it
# CoLA's training files do not name their columns; QQP's published texts have doubled quotes.
_OPTIONS: dict[str, Any] = {"cola": {"names": ("source", "label", "star", "sentence")}, "qqp": {"doubled": True}}


def load_glue(name: str, data: Path | None) -> TaskData[Example]:
    """Reads GLUE's task `name` from the folder `data` (one subfolder per task), or from the hub if `data` is None.

    Raises BadInput for an unknown task, a missing folder or file, a broken row (with its file and line) and a hub that
    cannot be reached. QQP's few malformed rows are skipped and counted in the metadata.
    """
    if name not in TASKS:
        raise BadInput(Problem(f"GLUE has no task '{name}'", hint=unknown_name_hint(name, list(TASKS))))
    source = "files"
    tolerance = TOLERANCE if name == "qqp" else 0
    if data is None:
        hint = f"give --data DIR (in a study --data glue=DIR), a folder with GLUE's TSV files in {_FOLDERS}; "
        hint += "or try the built-in synthetic tasks: actbench finetune probes"
        source = HUB_DATASET
        data = download(HUB_DATASET, f"{name}/*.parquet", hint)
    folder = task_folder(name, data)
    splits = {}
    files_read = {}
    for split in LAYOUTS[name].official:
        if files := split_files(folder, split, f"{split}.tsv", required=split != "dev_mismatched"):
            with rewriting_problems(_suggest_table):
                splits[split], files_read[split] = _read(name, files, partial(_example, name), tolerance)
    facts = {"source": source, "folder": str(folder), "splits": files_read}
    return task_data(TASKS[name], splits, LAYOUTS[name].official, facts, tolerance)


def _suggest_table(problem: Problem) -> Problem:
    """Adds a hint to use `finetune table` if the problem is that the columns or labels are not GLUE's."""
    if problem.kind != "unexpected columns":
        return problem
    hints = (problem.hint, "for your own data, use `finetune table`")
    return replace(problem, hint="; ".join(filter(None, hints)))


def expand(names: Iterable[str]) -> list[str]:
    tasks: list[str] = []
    for name in names:
        tasks += GROUPS.get(name, [name])
    return list(dict.fromkeys(tasks))


def task_folder(name: str, data: Path) -> Path:
    """Returns the task's folder in `data`, in any usual spelling, or `data` itself if it holds a task's files."""
    if not data.is_dir():
        raise no_folder(data, "give the folder that holds GLUE's task folders")
    inside = sorted(path for path in data.glob("[!.]*") if path.is_dir())
    folders = {re.sub(r"[\W_]", "", path.absolute().name.lower()): path for path in (data, *inside)}  # SST-2 and sst_2
    if name in folders:
        return folders[name]
    expected = LAYOUTS[name].folder
    known = [folders[task].name for task in TASKS if task in folders]
    if not known and holds_splits(data):
        return data
    message = f"no folder {expected} here; task folders found: {', '.join(known) or 'none'}"
    hint = unknown_name_hint(expected, [path.name for path in inside]) or f"expected: {_FOLDERS}"
    raise BadInput(Problem(message, str(data), hint=hint))


def holds_splits(folder: Path) -> bool:
    splits = ("train", "dev", "dev_matched")
    files = [file for split in splits for file in split_files(folder, split, f"{split}.tsv", required=False)]
    return any(file.parent == folder for file in files)


def check_one_folder_each(names: Sequence[str], data: Path) -> None:
    """Raises BadInput if the files directly in `data` would be read as more than one task."""
    if len(names) > 1 and holds_splits(data) and task_folder(names[0], data) == task_folder(names[1], data):
        hint = "name their task with --tasks, or give the folder that holds GLUE's task folders"
        raise BadInput(Problem(f"holds the files of one task, but {len(names)} were requested", str(data), hint=hint))


def _read[T](
    name: str, files: Sequence[Path], parse: Callable[[Row], T], tolerance: float = 0
) -> tuple[list[T], dict[str, Any]]:
    parsed: list[T] = []
    skipped = 0
    for file in files:
        rows, broken = parse_rows(
            file, with_class_names(parse, stored_class_names(file)), tolerance, **_OPTIONS.get(name, {})
        )
        parsed += rows
        skipped += broken
    if not parsed:
        raise BadInput(Problem("the file has no rows", where=str(files[0])))
    return parsed, file_facts(files) | {"skipped_rows": skipped}


def _example(name: str, row: Row) -> Example:
    layout = LAYOUTS[name]
    columns = find_columns(row, (*layout.texts, layout.label), (*layout.hub_texts, "label"))
    *texts, label = (text_of(row, column) for column in columns)
    is_from_hub = "idx" in row or layout.label not in row
    classes = _classes_of(name, numbered=is_from_hub)
    return example_of(texts, _label_of(label, classes))


@cache
def _classes_of(name: str, *, numbered: bool) -> dict[str, float]:
    """Maps each class name used in files to the class's index. If `numbered`, also maps the hub's numeric labels."""
    layout = LAYOUTS[name]
    spellings: list[Sequence[str]] = [layout.classes, layout.labels]
    if numbered:
        spellings.append([str(index) for index in range(len(layout.classes))])
    indices = {}
    for words in spellings:
        for index, word in enumerate(words):
            indices[word] = float(index)
    return indices


def _label_of(text: str, classes: Mapping[str, float]) -> float:
    """Returns a class index, or STS-B's score of 0 to 5. Raises ValueError, saying what is accepted."""
    if classes:
        word = text.strip().lower().removesuffix(".0")  # pandas writes integers as floats if values are missing
        word = word.replace(" ", "_")
        if word not in classes:
            raise UnknownLabel(f"unknown label '{text}', accepted: {', '.join(classes)}")
        return classes[word]
    score = parse_number(text)
    if score is None or not 0 <= score <= 5:
        raise ValueError(f"'{text}' is not a score from 0 to 5")
    return score


_NLI_COLUMNS = ("sentence1", "sentence2", "gold_label")
_HUB_COLUMNS = ("premise", "hypothesis", "label")
_NO_GOLD = ("-", "-1")  # the annotators of the pair did not agree


def read_nli(file: Path) -> tuple[list[Example], dict[str, Any]]:
    """Returns the sentence pairs and metadata of an SNLI (Bowman et al. 2015) or MNLI file. Labels index `NLI`.

    Rows without a gold label are counted and left out, as in the SNLI paper. Raises BadInput, naming file and line,
    for a missing file, column or key and for a label that is none of the three.
    """
    rows, _ = parse_rows(file, with_class_names(_nli_example, stored_class_names(file)))
    examples = [example for example in rows if example is not None]
    if not examples:
        raise BadInput(Problem("the file has no labelled rows", where=str(file)))
    facts = {"rows": len(examples), "without_label": len(rows) - len(examples), "examples_sha256": digest(examples)}
    return examples, file_facts([file]) | facts


def _nli_example(row: Row) -> Example | None:
    columns = find_columns(row, _NLI_COLUMNS, _HUB_COLUMNS)
    first, second, label = (text_of(row, column) for column in columns)
    if label.removesuffix(".0") in _NO_GOLD:
        return None
    return Example(first, second, _label_of(label, _classes_of("mnli", numbered=columns == _HUB_COLUMNS)))


@dataclass(frozen=True)
class TestSet:
    """The rows of one test file. `name` names the submission file; `words` are class names, empty for regression."""

    __test__ = False  # stops pytest from collecting this class

    name: str
    examples: tuple[Example, ...]
    indices: tuple[str, ...]
    words: tuple[str, ...]
    facts: dict[str, Any]

    def written(self, predictions: Sequence[float]) -> str:
        """Returns the submission file's content, given a class index or a score per example."""
        lines = ["index\tprediction\n"]
        for index, prediction in zip(self.indices, predictions, strict=True):
            if self.words:
                lines.append(f"{index}\t{self.words[int(prediction)]}\n")
            else:
                score = min(5.0, max(0.0, prediction))
                lines.append(f"{index}\t{score:.3f}\n")
        return "".join(lines)


def load_tests(task: str, data: Path) -> list[TestSet]:
    """Reads the test sets of GLUE's `task` from TSV or Parquet files in the folder `data`.

    Raises BadInput for a missing folder or file and, since every row must be answered, for any broken row. AX may be
    absent.
    """
    folder = task_folder(task, data)
    layout = LAYOUTS[task]
    tests = []
    for name, official in layout.tests.items():
        if name == "AX":
            files = _diagnostic_files(data)
        else:
            split = _TEST_SPLITS.get(name, "test")
            files = split_files(folder, split, f"{split}.tsv")
        if files:
            rows, facts = _read(task, files, partial(_test_row, layout))
            indices, examples = zip(*rows, strict=True)
            facts = {"file": ", ".join(map(str, files)), "sha256": facts["sha256"], "rows": len(rows)}
            tests.append(TestSet(name, examples, indices, layout.classes, {**facts, "official_rows": official}))
    return tests


def _diagnostic_files(data: Path) -> list[Path]:
    for name in _AX_FILES:
        if (data / name).is_file():
            return [data / name]
    return split_files(data / "ax", "test", "test.tsv", required=False)


def _test_row(layout: Layout, row: Row) -> tuple[str, Example]:
    """Returns a test row's index and texts. The index column is named `id` in QQP, and `idx` on the hub."""
    choices = []
    for text_columns in (layout.texts, layout.hub_texts):
        choices += [(index_column, *text_columns) for index_column in ("index", "id", "idx")]
    index, *texts = (text_of(row, column) for column in find_columns(row, *choices))
    return index, example_of(texts, label=0.0)
