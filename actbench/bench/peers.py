"""`actbench bench peers`: actbench's speed-up over alternative tools."""

from __future__ import annotations

import itertools
import json
import os
import random
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Any, Literal

import torch

from actbench.bench.comparison import Comparison, with_quartiles
from actbench.bench.processes import WARM_UP, MeasuredSide, run_side, take_turns
from actbench.bench.results import Results
from actbench.bench.training_step import hardware, small_recipe
from actbench.config.finetuning import FinetuneSettings
from actbench.data import builtin, packing
from actbench.data.glue import load_glue
from actbench.errors import BadInput, Problem, nearest, say
from actbench.training.signals import interruptible

ACTBENCH, TRAINER, LOOP = (f"actbench.bench.{module}" for module in ("actbench_side", "hugging_face", "plain_loop"))
TEXT_BYTES = 8_000_000  # of the text to tokenise
BATCH = 32  # examples in a batch of fine-tuning
GPU_STEPS = 20  # per turn on a GPU, where one step is too short to time
FINETUNING_STEPS = 5  # per turn on a CPU, since batches differ in length
NEW_WORD_EVERY = 100  # words; a text that only repeats itself would be tokenised from a cache
READING = (
    "Times faster: the median over rounds of the peer's time by actbench's in the same round [its quartiles]; ✗ marks "
    "a missed target. After it stand actbench's value / the peer's. The loss is the mean over the last quarter of "
    "the steps, from the same weights, data and rates; the score is that of the task's development set and shows that "
    "both learn the same: after so few steps it is not a result."
)


@dataclass(frozen=True)
class Peer:
    """An alternative implementation of actbench's function `work`. `subject` is a model family or a GLUE task."""

    name: str
    title: str
    target: float
    work: Literal["pretrain", "finetune", "pack"]
    subject: str = ""
    module: str = TRAINER
    compiles: bool = False
    padding: Literal["max_length", "longest"] = "longest"

    @property
    def unit(self) -> str:
        """The unit of throughput."""
        return {"pretrain": "tokens", "finetune": "examples", "pack": "MB"}[self.work]


PEERS = (
    Peer("bert-hf-fp32", "Hugging Face Trainer, fp32", 5.0, "pretrain", "bert"),
    Peer("bert-hf-bf16", "the Trainer, bf16 + compile", 3.5, "pretrain", "bert", compiles=True),
    Peer("gpt-hf-fp32", "Hugging Face Trainer, fp32", 4.0, "pretrain", "gpt"),
    Peer("gpt-hf-bf16", "the Trainer, bf16 + compile", 2.3, "pretrain", "gpt", compiles=True),
    Peer("gpt-loop", "plain loop, bf16 + compile", 1.8, "pretrain", "gpt", LOOP, compiles=True),
    Peer("glue-cola", "the Trainer, padded to 128", 4.0, "finetune", "cola", padding="max_length"),
    Peer("glue-cola", "the Trainer, padded per batch", 2.0, "finetune", "cola"),
    Peer("glue-rte", "the Trainer, padded to 128", 4.0, "finetune", "rte", padding="max_length"),
    Peer("glue-rte", "the Trainer, padded per batch", 2.0, "finetune", "rte"),
    Peer("tokenising", "datasets.map", 3.0, "pack"),
)


@dataclass
class SharedData:
    """The data that both sides use, in `folder`. Data shared by several peers is created once, on first use."""

    folder: Path
    glue: Path | None = None
    model: dict[str, Any] = field(default_factory=dict)  # passed to `small_recipe`
    sizes: dict[str, Any] = field(default_factory=dict)

    def arguments(self, peer: Peer, steps: int) -> tuple[dict[str, Any], float]:
        """Returns both sides' arguments for `steps` steps, and the size of one step in the peer's unit."""
        if peer.work == "pretrain":
            self._tokens(peer.subject)  # pack now, so that neither side is timed for it
            recipe = small_recipe(peer.subject, self.model, steps=steps, **self.sizes)
            return {"recipe": recipe, "bf16_and_compile": peer.compiles}, recipe.tokens_per_step
        if peer.work == "pack":
            path, size = self._text
            tokenizer = self._tokens("gpt").tokenizer_file.resolve()
            return {"text": path, "tokenizer": tokenizer, "length": 128, "times": steps}, size / 1e6
        available = len(load_glue(peer.subject, self.glue).train) // 2 // BATCH * BATCH
        train_size = max(BATCH, min(steps * BATCH, available))
        machine = hardware()
        settings = FinetuneSettings(
            train_size=train_size,
            epochs=-(-steps * BATCH // train_size),
            batch_size=BATCH,
            length=128,
            patience=None,
            compile="always" if machine.compiled and machine.device == "cpu" else "never",  # as a longer run would be
        )
        shared = {"parent": self._pretrained, "glue": self.glue, "task": peer.subject, "settings": settings}
        return {**shared, "padding": peer.padding}, BATCH

    def _tokens(self, family: str) -> packing.TokenData:
        recipe = small_recipe(family, self.model, **self.sizes)
        return packing.prepare(recipe.corpus, recipe.tokenizer, recipe.validation.fraction, say)

    @cached_property
    def _pretrained(self) -> Path:
        """A briefly pre-trained BERT that both sides fine-tune; only speed matters, not its quality."""
        say("pre-training a BERT to fine-tune, 20 steps")
        arguments, _ = self.arguments(PEERS[0], 20)
        run: Path = run_side(f"{ACTBENCH}:pretrain", folder=Path(tempfile.mkdtemp(dir=self.folder)), **arguments)["run"]
        return run

    @cached_property
    def _text(self) -> tuple[Path, int]:
        path = self.folder / "text.jsonl"
        return path, write_text(path, TEXT_BYTES)


def write_text(path: Path, size: int) -> int:
    """Fills a .jsonl file with about `size` bytes by repeating the built-in corpus; returns the text's actual size.

    Every hundredth word is replaced by a random one, with a fixed seed.
    """
    letters, words, written = random.Random(0), 0, 0
    documents = itertools.chain.from_iterable(builtin.cached_documents(say) for _ in itertools.count())
    with path.open("w", encoding="utf-8") as file:
        for document in documents:
            text = document.split(" ")
            for place in range(-words % NEW_WORD_EVERY, len(text), NEW_WORD_EVERY):
                text[place] = "".join(letters.choices("abcdefghijklmnopqrstuvwxyz", k=9))
            words += len(text)
            line = " ".join(text)
            file.write(json.dumps({"text": line}) + "\n")
            written += len(line.encode())
            if written >= size:
                break
    return written


def run(names: Sequence[str], *, rounds: int, glue: Path | None = None, output: Sequence[Path] = ()) -> Results:
    """Measures the named peers, by default all, skipping any whose requirements are missing.

    Raises BadInput, before anything is measured, for an unknown name and for GLUE data that cannot be read.
    """
    known = list(dict.fromkeys(peer.name for peer in PEERS))
    if unknown := [name for name in names if name not in known]:
        raise BadInput([Problem(f"unknown comparison '{name}'", hint=nearest(name, known)) for name in unknown])
    names = [name for name in known if name in names or not names]
    settings = {"comparisons": names, "rounds": rounds, "glue": glue and str(glue)}
    results = Results(["peers"], settings, f"{rounds} rounds, each side in a process of its own, in turn", output)
    chosen = []
    for peer in PEERS:
        if peer.name in names:
            if reason := _missing(peer, glue):
                results.skip(f"{peer.name}, {peer.title}: {reason}")
                continue
            if peer.work == "finetune":
                load_glue(peer.subject, glue)
            chosen.append(peer)
    use_equal_threads()
    with interruptible("stopped"), tempfile.TemporaryDirectory(prefix="actbench-peers-") as folder:
        data = SharedData(Path(folder), glue and glue.resolve())
        jobs = {f"{peer.name}, {peer.title}": partial(_measure, peer, data, rounds) for peer in chosen}
        rows = results.measure(jobs, _times_faster)
    results.data = {"comparisons": rows}
    cells = [
        {
            "comparison": row["name"],
            "against": row["against"],
            "times faster": _times_faster(row),
            "target": f"{row['target']:g}",
            "a second": f"{_both(row, 'per_second', ',.4g' if row['unit'] == 'MB' else ',.0f')} {row['unit']}",
            "loss": _both(row, "loss", ".3f"),
            "score": _both(row, "score", ".3f"),
            "peak memory": f"{_both(row, 'peak_memory_bytes', '.2f', 1e-9)} GB",
            "first step": f"{_both(row, 'first_step_seconds', '.0f')} s",
        }
        for row in rows
    ]
    results.table("actbench beside its peers", cells, [READING], texts=2)
    return results


def _missing(peer: Peer, glue: Path | None) -> str | None:
    """Says why the peer cannot be measured here, or returns None."""
    packages = {LOOP: (), TRAINER: ("transformers", "datasets" if peer.work == "pack" else "accelerate")}[peer.module]
    absent = [package for package in packages if find_spec(package) is None]
    if absent:
        return f"not installed: pip install {' '.join(absent)}"
    if peer.compiles and not hardware().compiled:
        return "no compiler found"
    if peer.work == "finetune" and glue is None:
        return "no data: give --glue DIR, a folder with GLUE's TSV files"
    return None


def use_equal_threads() -> None:
    """Makes child processes use the same number of threads as this one, and stay offline."""
    threads = str(torch.get_num_threads())
    os.environ.update(OMP_NUM_THREADS=threads, RAYON_NUM_THREADS=threads, HF_HUB_OFFLINE="1")


def _measure(peer: Peer, data: SharedData, rounds: int) -> dict[str, Any]:
    """Measures both sides as JSON data. The ratio is the peer's time divided by actbench's, i.e. the speed-up."""
    steps = FINETUNING_STEPS if peer.work == "finetune" else 1
    if hardware().device == "cuda" and peer.work != "pack":
        steps = GPU_STEPS
    total = WARM_UP + rounds * steps
    arguments, amount = data.arguments(peer, total)
    functions = (
        (f"{module}:{peer.work}", {"folder": Path(tempfile.mkdtemp(dir=data.folder)), **arguments})
        for module in (ACTBENCH, peer.module)
    )
    sides = take_turns(*functions, rounds=rounds, steps=steps)
    comparison = Comparison(*sides)

    def facts(side: MeasuredSide) -> dict[str, Any]:
        return {
            "per_second": amount * steps / median(side.seconds),
            "round_seconds": list(side.seconds),
            "first_step_seconds": side.first_step_seconds,
            "peak_memory_bytes": side.memory_bytes,
            "loss": side.report.get("loss"),
            "score": side.report.get("score"),
            "packed_tokens": side.report.get("tokens"),
        }

    return {
        "name": peer.name,
        "against": peer.title,
        "ratio": comparison.time_ratio,
        "quartiles": comparison.to_json()["time_quartiles"],
        "target": peer.target,
        "met": comparison.time_ratio >= peer.target,
        "steps": total,
        "unit": peer.unit,
        "actbench": facts(sides[0]),
        "peer": facts(sides[1]),
    }


def _times_faster(row: dict[str, Any]) -> str:
    return with_quartiles(row["ratio"], row["quartiles"]) + ("" if row["met"] else " ✗")


def _both(row: dict[str, Any], key: str, form: str, scale: float = 1.0) -> str | None:
    """actbench's value / the peer's; None where neither has one."""
    values = [row[side][key] for side in ("actbench", "peer")]
    cells = ["–" if value is None else format(value * scale, form) for value in values]
    return None if values == [None, None] else " / ".join(cells)
