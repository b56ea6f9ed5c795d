"""SQuAD 1.1 and 2.0 (Rajpurkar et al. 2016, 2018): from its JSON files, other files of that format, or the hub.

The test sets are not public, so `evaluation` holds the official development sets.
"""

import unicodedata
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from actbench.data.file_formats import read_rows, text_of
from actbench.data.hub import download
from actbench.data.tasks.base import Answer, Question, Task, TaskData, file_facts, split_files, task_data
from actbench.errors import BadInput, Problem, bad_file, unknown_name_hint
from actbench.files import no_folder

TASKS: dict[str, Task] = {name: Task(name, "spans", (), ("f1", "exact_match")) for name in ("squad", "squad_v2")}
"""The tasks by name; in `squad_v2`, SQuAD 2.0, some questions are unanswerable."""

VERSIONS = {"1.1": "squad", "2.0": "squad_v2"}
OFFICIAL = {"squad": {"train": 87_599, "dev": 10_570}, "squad_v2": {"train": 130_319, "dev": 11_873}}
OTHER_VERSION = {"squad": "squad_v2", "squad_v2": "plain_text"}  # the hub's subfolder for the other version's shards
FORMAT = 'SQuAD\'s format is {"data": [{"paragraphs": [{"context": ..., "qas": [...]}]}]}'
# The writing systems that put no spaces between words, given as prefixes of their letters' Unicode names.
UNSPACED_SCRIPTS = ("CJK", "HIRAGANA", "KATAKANA", "HALFWIDTH KATAKANA", "THAI", "LAO", "KHMER", "MYANMAR", "TIBETAN")
TOLERATED_UNSPACED = 0.01  # fraction of a file's answers. SQuAD itself has a few Chinese names


def load_squad(name: str, data: Path | None) -> TaskData[Question]:
    """Reads the task `name` from the folder `data` (train-v1.1.json and dev-v1.1.json), or from the hub if it is None.

    Raises BadInput for an unknown task, a missing or broken file (with the location in it) and a hub that cannot be
    reached. In `squad`, training questions without an answer are left out and counted in the metadata, and
    development questions without an answer raise BadInput.
    """
    if name not in TASKS:
        raise BadInput(Problem(f"SQuAD has no task '{name}'", hint=unknown_name_hint(name, list(TASKS))))
    version = next(version for version, task in VERSIONS.items() if task == name)
    files = {split: f"{split}-v{version}.json" for split in OFFICIAL[name]}
    hint = f"give --data DIR (in a study --data {name}=DIR), a folder with {' and '.join(files.values())}"
    source = "files"
    if data is None:
        source = f"rajpurkar/{name}"
        data = download(source, "*.parquet", hint)
    if not data.is_dir():
        raise no_folder(data, hint)
    splits: dict[str, list[Question]] = {}
    split_facts: dict[str, dict[str, Any]] = {}
    for split, published in files.items():
        paths = split_files(data, split, published, skip=OTHER_VERSION[name])
        splits[split] = []
        for path in paths:
            questions, _ = read_questions(path, training=split == "train")
            splits[split] += questions
        split_facts[split] = file_facts(paths)
    if name == "squad":
        if n_unanswerable := sum(not question.answers for question in splits["dev"]):
            message = f"{n_unanswerable:,} development questions have no answer, which SQuAD 1.1 cannot score"
            hint = "name the files train-v2.0.json and dev-v2.0.json and give --version 2.0 (in a study, squad_v2)"
            raise BadInput(Problem(message, str(data), hint=hint))
        answered = [question for question in splits["train"] if question.answers]
        split_facts["train"]["without_answer"] = len(splits["train"]) - len(answered)
        splits["train"] = answered
    facts = {"source": source, "folder": str(data), "splits": split_facts, "version": version}
    return task_data(TASKS[name], splits, OFFICIAL[name], facts)


def read_questions(file: Path, *, training: bool) -> tuple[list[Question], dict[str, Any]]:
    """Reads a file in SQuAD's format. Returns its questions and its metadata (file name and sha256).

    It also accepts articles or hub rows as a JSON array or JSON Lines. For `training`, each answer must occur at its
    stated offset; scoring needs only the answer text. Raises BadInput, with the location, for a missing or malformed
    file.
    """
    questions: list[Question] = []
    contexts: dict[str, str] = {}
    problems = []
    ids = set()
    for location, context, fields in _questions(file):
        try:
            shared_context = contexts.setdefault(context, context)  # one string for all questions about a text
            question = _question(fields, shared_context, training)
            if question.id in ids:
                raise ValueError(f"duplicate id '{question.id}'")
            ids.add(question.id)
            questions.append(question)
        except (KeyError, TypeError, AttributeError, OverflowError) as error:
            problems.append(Problem(_fault(error), str(file), location, FORMAT))
        except ValueError as error:
            problems.append(Problem(str(error), str(file), location))
    if problems:
        raise bad_file(problems, file)
    if not questions:
        raise BadInput(Problem("the file has no questions", where=str(file)))
    if _unspaced_share(questions) > TOLERATED_UNSPACED:
        questions = [replace(question, unspaced=True) for question in questions]
    return questions, file_facts([file])


def is_unspaced(character: str) -> bool:
    return unicodedata.name(character, "").startswith(UNSPACED_SCRIPTS)


def _unspaced_share(questions: Sequence[Question]) -> float:
    texts = []
    for question in questions:
        texts += [answer.text for answer in question.answers]
    n_unspaced = sum(any(map(is_unspaced, text)) for text in texts if not text.isascii())
    return n_unspaced / max(1, len(texts))


def _questions(file: Path) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yields the location in the file, the context and the fields of each question."""
    articles: Any = list(read_rows(file))
    if len(articles) == 1 and "data" in articles[0]:
        articles = articles[0]["data"]
    location = "data"
    try:
        for i, article in enumerate(articles):
            location = f"data[{i}]"
            if "context" in article and "paragraphs" not in article:  # a row of the hub is a single question
                paragraphs = [{**article, "qas": [article]}]
            else:
                paragraphs = article["paragraphs"]
            for j, paragraph in enumerate(paragraphs):
                location = f"data[{i}].paragraphs[{j}]"
                context = text_of(paragraph, "context")
                for k, fields in enumerate(paragraph["qas"]):
                    yield f"{location}.qas[{k}]", context, fields
    except (KeyError, TypeError, ValueError) as error:
        raise BadInput(Problem(_fault(error), str(file), location, FORMAT)) from None


def _question(fields: dict[str, Any], context: str, training: bool) -> Question:
    """Raises ValueError for contradictory fields, KeyError or TypeError for fields not in SQuAD's format."""
    rows = fields["answers"]
    if isinstance(rows, dict):  # the hub has a list for each column
        columns = rows
        rows = [dict(zip(columns, values, strict=False)) for values in zip(*columns.values(), strict=False)]
    answers = tuple(Answer(text_of(row, "text"), int(row["answer_start"])) for row in rows)
    if fields.get("is_impossible") and answers:
        raise ValueError("is_impossible is true, but it has answers")
    if training:
        for answer in answers:
            _check_offset(answer, context)
    return Question(text_of(fields, "id"), text_of(fields, "question"), context, answers)


def _check_offset(answer: Answer, context: str) -> None:
    text = context[max(0, answer.start) : max(0, answer.start + len(answer.text))]
    if answer.start < 0 or not answer.text or text.lower() != answer.text.lower():
        raise ValueError(f"answer_start {answer.start} points at '{text}' instead of '{answer.text}'")


def _fault(error: Exception) -> str:
    if isinstance(error, KeyError):
        return f"no key {error}"
    return str(error) if isinstance(error, ValueError) else "not in SQuAD's format"
