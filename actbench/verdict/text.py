"""Parses the lines that a trainer prints into numbers, each with its step, epoch and split."""

import math
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from actbench.files import open_text
from actbench.verdict.names import SPLITS, TIMES, canonical, in_split, under
from actbench.verdict.runs import Entry

MAX_LINE = 1 << 16  # characters that are read at once
SECONDS = {"ms": 0.001, "m": 60, "min": 60, "h": 3600}
NUMBER = r"[-+]?(?:\d+\.?\d*(?:e[-+]?\d+)?|nan|inf(?:inity)?)"

_COUNT = r"\d{1,12}(?:,\d{3})*"
_IS = r"""["']?[\s:=]++["'\[]? *+"""  # between a name and its value
_NO_RATE = r"\b(?<!s/)(?<!time/)(?<!per )"  # as in "ms/step: 52"
_STEP_WORD = r"(?:(?:global)?_?step|iter|iteration|num_updates)"
_STEP = re.compile(rf"(?:{_NO_RATE}{_STEP_WORD}{_IS}|^s:)((?>{_COUNT}))(?!\.\d)(?: ?/ *({_COUNT}))?")
_BARE_STEP = re.compile(rf"^(?:[^a-z]{{0,40}}[\s\[])?({_COUNT})/ *({_COUNT})(?=[\]\s:|]+(?:train|val|eval|loss))")
_EPOCH = re.compile(rf"{_NO_RATE}epoch(?:{_IS}|\[)(\d{{1,9}}(?:\.\d+)?)(?: ?/ *\d+)?")
# A name may have several words, so that "best val loss" is not taken for "val loss".
_NAME = r"(?<![\w/@-])_?[a-z][\w/@-]*+(?: [a-z][\w/@-]*+){0,3}?"
_ALONE = r"(?!\w|[:,]\d| ?/ ?\d+\.\d)"  # rejects 12:30, and the 3.1 in "train / val loss 3.1 / 3.2"
_VALUE = re.compile(rf"({_NAME}){_IS}(?:tensor\(|np\.float\d\d\()?((?>{NUMBER}))(?: ?(ms|s|min|m|h))?{_ALONE}")
# Matches the " at |" that remains of "loss at step 5: 3.2" after `_parse` has replaced the step by "|".
_ASIDE = re.compile(r" (?:at |after |for |@ ?|\()\|\)?(?= ?[:=])")
_MARK = re.compile(rf"(?<![\w/.=-])(best|{'|'.join(SPLITS)})(?![\w/=-]|\.\w|['\"]:)")  # a word, not a path or a key
_HEADING = re.compile(r"[a-z][a-z\d]*_\w+(?= [a-z])")
_STEP_TIME = re.compile(r"(?:\btime|\bdt|\|):? +(\d+\.?\d*) ?ms\b")
_SEED = re.compile(rf"\b(?:random_)?seed(?: set to)?{_IS}(\d{{1,15}})\b")
_STOPPED = re.compile(r"stopping.early|early stopping(?! counter| patience)|time (budget|limit) reached")
_DIVERGED = re.compile(r"error: .*\bnan\b|loss is (nan|inf)\b")
_COLOUR = re.compile(r"\x1b\[[\d;]*[a-zA-Z]")
_CODE = re.compile(r"""\s*+(#|(\S+ = )?(?!epoch\()[\w.]+\(|\S+ = \w?["'\[{]|(if|elif|except|assert|return) )""")


def text_entries(path: Path) -> Iterator[Entry]:
    """Yields an entry for each line that is not source code. Raises BadInput for a file that cannot be read."""
    with open_text(path, newline="") as file:
        for number, line in _without_code(iter(lambda: file.readline(MAX_LINE), "")):
            entry = Entry({}, f"{path}:{number}", line)
            _parse(line.lower().partition(" # ")[0], entry)
            if end := re.search(r"[\s:=](\d+\.?\d{0,2})\Z", line[-20:]):
                entry.short_end = float(end[1])
            yield entry


def _without_code(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Yields (line number, line), and skips echoed source code, whose comments and strings could look like results."""
    in_script, in_string = True, False
    number = 1
    for raw in lines:
        line = _COLOUR.sub("", raw)
        lower = line.lower()
        in_script |= line.startswith(("import ", "def "))
        n_quotes = line.count('"""') + line.count("'''") if in_script else 0  # a model's samples have stray quotes
        in_string ^= n_quotes % 2 == 1
        if not (in_string or n_quotes or _CODE.match(lower)):
            if in_script and " = " not in line:
                in_script = not any(label.search(lower) for label in (_STEP, _BARE_STEP, _EPOCH)) or "loss" not in lower
            yield number, line
        number += line.endswith("\n")  # a progress bar redraws one line


def _parse(line: str, entry: Entry) -> None:
    if step := _STEP.search(line) or _BARE_STEP.match(line):
        entry.numbers["step"] = int(step[1].replace(",", ""))
        if step[2]:
            entry.numbers["max_steps"] = int(step[2].replace(",", ""))
        if step_time := _STEP_TIME.search(line):
            entry.step_seconds = float(step_time[1]) * SECONDS["ms"]
        line = f"{line[: step.start()]}|{line[step.end() :]}"
    if epoch := _EPOCH.search(line):
        entry.numbers["epoch"] = float(epoch[1])
        line = f"{line[: epoch.start()]}|{line[epoch.end() :]}"
    if seed := _SEED.search(line):
        entry.numbers["seed"] = int(seed[1])
    entry.is_stop = bool(_STOPPED.search(line))
    entry.is_crash = "traceback (most recent call last)" in line
    if _DIVERGED.search(line):  # many trainers stop rather than log such a loss
        entry.numbers["loss"] = math.nan
    entry.numbers = _named_numbers(_ASIDE.sub("", line), has_label=bool(step or epoch)) | entry.numbers


def _named_numbers(line: str, has_label: bool) -> dict[str, float]:
    """Returns a line's numbers, each named by the words before it.

    Examples of such lines are "validate | loss 3.2" and "after_int8 stride:64 val_loss:3.3".
    """
    named: dict[str, float] = {}
    marked: dict[str, float] = {}
    heading, split, position = "", "", 0
    if not has_label and (start := _HEADING.match(line)):
        heading, position = start[0], start.end()
    for match in _VALUE.finditer(line, position):
        for mark in _MARK.findall(line, position, match.start()):
            if mark == "best":
                heading = mark
            elif split != "test" or not mark.startswith("eval"):  # as in "test set evaluation"
                split = SPLITS[mark]
        position = match.end()
        name, value = under(split, canonical(f"{heading} {match[1]}")), float(match[2])
        is_code = not has_label and " = " in line and (value.is_integer() or math.isinf(value))  # as in val_loss = 0
        is_progress = line.startswith("%|", position)  # tqdm's bar
        if is_code or is_progress or name in ("step", "epoch"):
            continue
        if name in TIMES:
            value *= SECONDS.get(match[3], 1)
        *words, last_word = match[1].split()
        if not (has_label or named or heading) and last_word.startswith("val_"):
            heading = " ".join(words)  # in "quantized val_loss 3.3 val_bpb 1.1", "quantized" applies to both
        named.setdefault(name, value)
        marked.setdefault(in_split(name, split), value)
    # In "eval | loss 3.1 | valid loss 3.2", one loss names its own split, so "eval" is not applied to the other.
    if split and any("loss" in name and in_split(name, split) == name for name in named):
        return named
    return marked | named
