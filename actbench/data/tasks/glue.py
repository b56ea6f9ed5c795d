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

from actbench.data.file_formats import Row, find_columns, parse_rows, text_of
from actbench.data.hub import download
from actbench.data.tasks.base import Example, T, Task, TaskData, digest, file_facts, split_files, task_data
from actbench.data.tasks.labels import parse_number
from actbench.errors import BadInput, Problem, nearest, rewriting_problems
from actbench.files import no_folder

HUB_DATASET = "nyu-mll/glue"
TOLERANCE = 0.0025  # of QQP's rows: releases differ by a few, some broken by a tab or line end in a text


NLI = ("entailment", "neutral", "contradiction")
_ENTAILMENT = ("entailment", "not_entailment")
_PAIR = ("sentence1", "sentence2")
_01 = ("0", "1")


@dataclass(frozen=True)
class Layout:
    """A task and its files. `labels` are its classes in the hub's order, `classes` their names in the files.

    Both are empty for regression. `official` maps splits to row counts, and `tests` maps the leaderboard's submission
    files to row counts. `texts` and `label` are column names.
    """

    folder: str
    metrics: tuple[str, ...]
    labels: tuple[str, ...]
    classes: tuple[str, ...]
    official: dict[str, int]
    tests: dict[str, int]
    texts: tuple[str, ...] = _PAIR
    label: str = "label"
    hub_texts: tuple[str, ...] = _PAIR


_SENTENCE = ("sentence",)
_ACCURACY, _ACCURACY_F1 = ("accuracy",), ("accuracy", "f1")
LAYOUTS = {
    "cola": Layout(
        "CoLA", ("matthews",), ("unacceptable", "acceptable"), _01,
        {"train": 8551, "dev": 1043}, {"CoLA": 1063}, _SENTENCE, hub_texts=_SENTENCE,
    ),
    "sst2": Layout(
        "SST-2", _ACCURACY, ("negative", "positive"), _01,
        {"train": 67_349, "dev": 872}, {"SST-2": 1821}, _SENTENCE, hub_texts=_SENTENCE,
    ),
    "mrpc": Layout(
        "MRPC", _ACCURACY_F1, ("not_equivalent", "equivalent"), _01,
        {"train": 3668, "dev": 408}, {"MRPC": 1725}, ("#1 string", "#2 string"), "quality",
    ),
    "stsb": Layout(
        "STS-B", ("pearson", "spearman"), (), (), {"train": 5749, "dev": 1500}, {"STS-B": 1379}, label="score"
    ),
    "qqp": Layout(
        "QQP", _ACCURACY_F1, ("not_duplicate", "duplicate"), _01, {"train": 363_846, "dev": 40_430},
        {"QQP": 390_965}, ("question1", "question2"), "is_duplicate", ("question1", "question2"),
    ),
    "mnli": Layout(
        "MNLI", _ACCURACY, NLI, NLI, {"train": 392_702, "dev_matched": 9815, "dev_mismatched": 9832},
        {"MNLI-m": 9796, "MNLI-mm": 9847, "AX": 1104}, label="gold_label", hub_texts=("premise", "hypothesis"),
    ),
    "qnli": Layout(
        "QNLI", _ACCURACY, _ENTAILMENT, _ENTAILMENT, {"train": 104_743, "dev": 5463}, {"QNLI": 5463},
        texts=("question", "sentence"), hub_texts=("question", "sentence"),
    ),
    "rte": Layout("RTE", _ACCURACY, _ENTAILMENT, _ENTAILMENT, {"train": 2490, "dev": 277}, {"RTE": 3000}),
    "wnli": Layout("WNLI", _ACCURACY, _ENTAILMENT[::-1], _01, {"train": 635, "dev": 71}, {"WNLI": 146}),
}  # fmt: skip

TASKS = {
    name: Task(name, "classification" if layout.labels else "regression", layout.labels, layout.metrics)
    for name, layout in LAYOUTS.items()
}
GROUPS = {"all": tuple(TASKS), "raft": tuple(name for name in TASKS if name != "wnli")}
"""Names for several tasks: RAFT's eight are all but WNLI."""

SUBMITTED = {name: layout.tests for name, layout in LAYOUTS.items()}
"""Per task, the submission files and their required row counts. AX, the diagnostic set, is listed under MNLI."""

_FOLDERS = ", ".join(layout.folder for layout in LAYOUTS.values())
_TEST_SPLITS = {"MNLI-m": "test_matched", "MNLI-mm": "test_mismatched"}
_AX_FILES = ("diagnostic/diagnostic.tsv", "AX/AX.tsv", "AX/test.tsv", "AX.tsv")  # as the usual downloads place it
# CoLA's training files do not name their columns; QQP's published texts have doubled quotes.
_OPTIONS: dict[str, Any] = {"cola": {"names": ("source", "label", "star", "sentence")}, "qqp": {"doubled": True}}


def load_glue(name: str, data: Path | None) -> TaskData[Example]:
    """Reads GLUE's task `name` from the folder `data` (its files, one folder a task), or from the hub for None.

    Raises BadInput for an unknown task, a missing folder or file, a broken row (with its file and line) and a hub that
    cannot be reached. QQP's few malformed rows are skipped and counted in the facts.
    """
    if name not in TASKS:
        raise BadInput(Problem(f"GLUE has no task '{name}'", hint=nearest(name, list(TASKS))))
    source, tolerance = "files", TOLERANCE if name == "qqp" else 0
    if data is None:
        hint = f"give --data DIR (in a study --data glue=DIR), a folder with GLUE's TSV files in {_FOLDERS}; "
        hint += "or try the built-in stand-in tasks: actbench finetune probes"
        source, data = HUB_DATASET, download(HUB_DATASET, f"{name}/*.parquet", hint)
    folder, splits, files_read = task_folder(name, data), {}, {}
    for split in LAYOUTS[name].official:
        if files := split_files(folder, split, f"{split}.tsv", required=split != "dev_mismatched"):
            with rewriting_problems(_suggest_table):
                splits[split], files_read[split] = _read(name, files, partial(_example, name), tolerance)
    facts = {"source": source, "folder": str(folder), "splits": files_read}
    return task_data(TASKS[name], splits, LAYOUTS[name].official, facts, tolerance)


def _suggest_table(problem: Problem) -> Problem:
    """Points to the command for one's own table, where columns or labels are not GLUE's."""
    if not problem.message.startswith(("no column", "unknown label")):
        return problem
    hints = (problem.hint, "for data of your own there is `finetune table`")
    return replace(problem, hint="; ".join(filter(None, hints)))


def expand(names: Iterable[str]) -> list[str]:
    """Replaces the names of groups by their tasks; returns each task once."""
    return list(dict.fromkeys(task for name in names for task in GROUPS.get(name, (name,))))


def task_folder(name: str, data: Path) -> Path:
    """Returns the task's folder in `data`, in any usual spelling, or `data` itself."""
    if not data.is_dir():
        raise no_folder(data, "give the folder that holds GLUE's task folders")
    inside = sorted(path for path in data.glob("[!.]*") if path.is_dir())
    folders = {re.sub(r"[\W_]", "", path.absolute().name.lower()): path for path in (data, *inside)}  # SST-2 and sst_2
    if name in folders:
        return folders[name]
    expected, known = LAYOUTS[name].folder, [folders[task].name for task in TASKS if task in folders]
    message = f"no folder {expected} here; task folders found: {', '.join(known) or 'none'}"
    hint = nearest(expected, [path.name for path in inside]) or f"expected: {_FOLDERS}"
    raise BadInput(Problem(message, str(data), hint=hint))


def _read(
    name: str, files: Sequence[Path], parse: Callable[[Row], T], tolerance: float = 0
) -> tuple[list[T], dict[str, Any]]:
    """Parses the files' rows, and returns the results with facts on the files."""
    parsed: list[T] = []
    skipped = 0
    for file in files:
        rows, broken = parse_rows(file, parse, tolerance, **_OPTIONS.get(name, {}))
        parsed, skipped = parsed + rows, skipped + broken
    if not parsed:
        raise BadInput(Problem("the file has no rows", where=str(files[0])))
    return parsed, file_facts(files) | {"skipped_rows": skipped}


def _example(name: str, row: Row) -> Example:
    layout = LAYOUTS[name]
    columns = (*layout.texts, layout.label)
    *texts, label = (text_of(row, column) for column in find_columns(row, columns, (*layout.hub_texts, "label")))
    numbered = "idx" in row or layout.label not in row  # as on the hub
    return Example(
        texts[0], texts[1] if len(texts) > 1 else None, _label_of(label, _classes_of(name, numbered=numbered))
    )


@cache
def _classes_of(name: str, *, numbered: bool) -> dict[str, float]:
    """Returns the index of each class by its names in files, and with `numbered` also by its number on the hub."""
    words, labels = LAYOUTS[name].classes, TASKS[name].labels
    numbers = [str(index) for index in range(len(words))] if numbered else ()
    return {word: float(index) for known in (words, labels, numbers) for index, word in enumerate(known)}


def _label_of(text: str, classes: Mapping[str, float]) -> float:
    """Returns a class index, or STS-B's score of 0 to 5. Raises ValueError, saying what is accepted."""
    if classes:
        word = text.strip().lower().removesuffix(".0")  # pandas writes integers as floats if values are missing
        if word not in classes:
            raise ValueError(f"unknown label '{text}', accepted: {', '.join(classes)}")
        return classes[word]
    score = parse_number(text)
    if score is None or not 0 <= score <= 5:
        raise ValueError(f"'{text}' is not a score from 0 to 5")
    return score


_NLI_COLUMNS, _HUB_COLUMNS = ("sentence1", "sentence2", "gold_label"), ("premise", "hypothesis", "label")
_NO_GOLD = ("-", "-1")  # the annotators of the pair did not agree


def read_nli(file: Path) -> tuple[list[Example], dict[str, Any]]:
    """Returns the pairs of a file of SNLI (Bowman et al. 2015) or MNLI, labels as indices into NLI, and facts on it.

    Rows without a gold label are left out, as SNLI's authors do, and counted. Raises BadInput, naming file and line,
    for a missing file, column or key and for a label that is none of the three.
    """
    rows, _ = parse_rows(file, _nli_example)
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

    __test__ = False  # pytest: no test

    name: str
    examples: tuple[Example, ...]
    indices: tuple[str, ...]
    words: tuple[str, ...]
    facts: dict[str, Any]

    def written(self, predictions: Sequence[float]) -> str:
        """Returns the submission file's content, given a class index or a score per example."""
        words = [self.words[int(x)] if self.words else f"{min(5.0, max(0.0, x)):.3f}" for x in predictions]
        rows = (f"{index}\t{word}\n" for index, word in zip(self.indices, words, strict=True))
        return "".join(["index\tprediction\n", *rows])


def load_tests(task: str, data: Path) -> list[TestSet]:
    """Reads the test sets of GLUE's `task` from TSV or Parquet files in the folder `data`.

    Raises BadInput for a missing folder or file and, since every row must be answered, for any broken row. AX may be
    absent.
    """
    folder, layout, tests = task_folder(task, data), LAYOUTS[task], []
    for name, official in layout.tests.items():
        if name == "AX":
            files = [file for path in _AX_FILES if (file := data / path).is_file()][:1]
            files = files or split_files(data / "ax", "test", "test.tsv", required=False)
        else:
            split = _TEST_SPLITS.get(name, "test")
            files = split_files(folder, split, f"{split}.tsv")
        if files:
            rows, facts = _read(task, files, partial(_test_row, layout))
            indices, examples = zip(*rows, strict=True)
            facts = {"file": ", ".join(map(str, files)), "sha256": facts["sha256"], "rows": len(rows)}
            tests.append(TestSet(name, examples, indices, layout.classes, {**facts, "official_rows": official}))
    return tests


def _test_row(layout: Layout, row: Row) -> tuple[str, Example]:
    """Returns a test row's index, which QQP calls id and the hub idx, and its texts."""
    choices = [(index, *texts) for texts in (layout.texts, layout.hub_texts) for index in ("index", "id", "idx")]
    index, *texts = (text_of(row, column) for column in find_columns(row, *choices))
    return index, Example(texts[0], texts[1] if len(texts) > 1 else None, 0.0)
