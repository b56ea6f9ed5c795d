"""The papers' spellings of activations and tasks, and safe file names. CSV and JSON keep the registered names."""

import json
import re
from pathlib import Path

from actbench.store import identity_hash

# `make docs` copies each built-in activation's `spelling` to this file, so that drawing a figure need not import torch.
SPELLINGS_FILE = Path(__file__).with_name("spellings.json")
SPELLINGS: dict[str, str] = json.loads(SPELLINGS_FILE.read_text(encoding="utf-8"))
TASK_SPELLINGS = {
    "cola": "CoLA",
    "sst2": "SST-2",
    "mrpc": "MRPC",
    "stsb": "STS-B",
    "qqp": "QQP",
    "mnli": "MNLI",
    "qnli": "QNLI",
    "rte": "RTE",
    "wnli": "WNLI",
    "squad": "SQuAD",
    "squad_v2": "SQuAD 2.0",
    "arc_challenge": "ARC-C",
    "arc_easy": "ARC-E",
    "blimp": "BLiMP",
    "boolq": "BoolQ",
    "copa": "COPA",
    "hellaswag": "HellaSwag",
    "lambada": "LAMBADA",
    "mmlu_continuation": "MMLU-cont",
    "openbookqa": "OpenBookQA",
    "piqa": "PIQA",
    "sciq": "SciQ",
    "winogrande": "WinoGrande",
    "rank_up": "rank",
    "rank_down": "rank",
}
MAX_SLUG = 100  # characters; a file name holds up to two slugs, and at most 255 bytes
# Matches a word only if it is not part of a run's name, of a path, or of an option such as init=relu.
WORD = re.compile(r"(?<![\w=.:/\\-])\w+(?![\w=/\\-]|[.:]\w)")


class Verbatim(str):
    """Text that a user wrote, which `spelled` leaves unchanged."""


def spelled(text: str) -> str:
    """Returns the text with each built-in activation spelled as in its paper: "RAF (init=relu) minus GELU"."""
    if isinstance(text, Verbatim):
        return text
    return WORD.sub(lambda word: SPELLINGS.get(word[0], word[0]), text)


def task_title(task: str) -> str:
    """Returns a task's name as papers spell it, as in "CoLA"."""
    return TASK_SPELLINGS.get(task, task)


def slug(name: str) -> str:
    """Returns the name in a form that is safe in file names. If that changes it, a hash keeps it unique."""
    words = re.sub(r"[^a-z0-9._]+", "-", name.lower())[:MAX_SLUG].strip("-.")
    return words if words == name else f"{words}-{identity_hash({'label': name})[:4]}"
