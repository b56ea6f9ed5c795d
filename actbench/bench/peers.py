"""`actbench bench peers`: actbench's speed-up over alternative tools, called peers.

A comparison has two sides, actbench and a peer. Each runs in its own process, and they take turns of a few steps.
"""

import itertools
import json
import math
import random
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory, mkdtemp
from typing import Literal

from actbench.bench import harness
from actbench.bench.harness import CostRatios, Json, Measured, Results, unknown, with_quartiles
from actbench.bench.training_step import hardware, small_recipe
from actbench.config.finetuning import FinetuneSettings
from actbench.data.corpus import builtin
from actbench.data.tasks.glue import load_glue
from actbench.data.tokens import packing
from actbench.errors import BadInput
from actbench.messages import log
from actbench.nn.matmul import cpu_has

ACTBENCH, TRAINER, LOOP = (f"actbench.bench.{module}" for module in ("sides", "hugging_face", "plain_loop"))
UNITS = {"pretrain": "tokens", "finetune": "examples", "pack": "MB"}
# Steps per turn. A turn needs several in fine-tuning, where batch lengths vary, and on a GPU, where one is too short.
STEPS = {"cpu": {"pretrain": 1, "finetune": 5, "pack": 1}, "cuda": {"pretrain": 20, "finetune": 20, "pack": 1}}
TEXT_BYTES = 8_000_000  # size of the corpus to tokenise
BATCH = 32  # fine-tuning batch size
GPT2_SMALL = {"n_layers": 12, "d_model": 768, "n_heads": 12, "d_ff": 3072, "vocabulary": 50257, "length": 1024}
NEW_WORD_EVERY = 100  # without new words, every word of a repeated corpus would be in the tokenizer's cache
LEGEND = (
    "Times faster is the other tool's time divided by actbench's, as the median over rounds [quartiles]; ✗ marks a "
    "missed target. The small models' targets apply only on a CPU with AMX, and the gpt-125m targets only on a GPU. "
    "Paired values are actbench / the other tool. Loss (over the last quarter of the steps) and score (on the task's "
    "development set) only confirm that both train alike; the runs are too short to measure quality."
)


@dataclass(frozen=True)
class Peer:
    """Another tool's implementation of the workload named by `work`. `subject` is a model family or a GLUE task.

    A `large` peer has the size of GPT-2 small. It is meant for a GPU, so it is measured only if requested by name.
    """

    name: str
    title: str
    target: float
    work: Literal["pretrain", "finetune", "pack"]
    subject: str = ""
    module: str = TRAINER
    compiles: bool = False
    padding: Literal["max_length", "longest"] = "longest"
    large: bool = False

    @property
    def as_run(self) -> str:
        """The title, with `{precision}` replaced by the precision that actbench would choose on this machine."""
        return self.title.format(precision=hardware().precision)


PEERS = (
    Peer("bert-hf-fp32", "Hugging Face Trainer, fp32", 5.0, "pretrain", "bert"),
    Peer("bert-hf-bf16", "the Trainer, bf16 + compile", 3.5, "pretrain", "bert", compiles=True),
    Peer("gpt-hf-fp32", "Hugging Face Trainer, fp32", 4.0, "pretrain", "gpt"),
    Peer("gpt-hf-bf16", "the Trainer, bf16 + compile", 2.3, "pretrain", "gpt", compiles=True),
    Peer("gpt-loop", "plain loop, {precision} + compile", 1.8, "pretrain", "gpt", LOOP, compiles=True),
    Peer("gpt-125m", "Hugging Face Trainer, fp32", 2.0, "pretrain", "gpt", large=True),
    Peer("gpt-125m", "the Trainer, bf16 + compile", 2.0, "pretrain", "gpt", compiles=True, large=True),
    Peer("glue-cola", "the Trainer, padded to 128", 4.0, "finetune", "cola", padding="max_length"),
    Peer("glue-cola", "the Trainer, padded per batch", 2.0, "finetune", "cola"),
    Peer("glue-rte", "the Trainer, padded to 128", 4.0, "finetune", "rte", padding="max_length"),
    Peer("glue-rte", "the Trainer, padded per batch", 2.0, "finetune", "rte"),
    Peer("tokenising", "datasets.map", 3.0, "pack"),
)


def run(names: Sequence[str], *, rounds: int, glue: Path | None) -> Results:
    """Measures the named peers, by default the small ones, skipping any whose requirements are missing.

    Raises BadInput, before anything is measured, for an unknown name and for GLUE data that cannot be read.
    """
    known = list(dict.fromkeys(peer.name for peer in PEERS))
    if problems := unknown("comparison", names, known):
        raise BadInput(problems)
    wanted = names or [peer.name for peer in PEERS if not peer.large]
    names = [name for name in known if name in wanted]
    settings = {"comparisons": names, "rounds": rounds, "glue": glue and str(glue)}
    results = Results("peers", settings, f"{rounds} rounds, alternating between one process per tool")
    with TemporaryDirectory(prefix="actbench-peers-") as folder:
        jobs = {}
        for peer in (peer for peer in PEERS if peer.name in names):
            if reason := _missing(peer, glue):
                results.note("skipped", f"{peer.name}, {peer.as_run}: {reason}")
                continue
            if peer.work == "finetune":
                load_glue(peer.subject, glue)
            jobs[f"{peer.name}, {peer.as_run}"] = partial(_measure, peer, Path(folder), glue, rounds)
        results.data["comparisons"] = comparisons = results.measure(jobs, lambda each: _row(each)["times faster"])
    results.table("actbench compared with other tools", [_row(each) for each in comparisons], LEGEND)
    return results


def _missing(peer: Peer, glue: Path | None) -> str | None:
    """Returns the reason why the peer cannot be measured on this machine, or None if it can."""
    packages = {LOOP: (), TRAINER: ("transformers", "datasets" if peer.work == "pack" else "accelerate")}[peer.module]
    absent = [package for package in packages if find_spec(package) is None]
    if absent:
        return f"not installed: pip install {' '.join(absent)}"
    if peer.compiles and not hardware().compiled:
        return "no compiler found"
    if peer.work == "finetune" and glue is None:
        return "no data: give --glue DIR, a folder with GLUE's TSV files"
    return None


def _measure(peer: Peer, folder: Path, glue: Path | None, rounds: int) -> Json:
    """Measures both sides. The ratio is the peer's time divided by actbench's, i.e. the speed-up."""
    steps = STEPS[hardware().device][peer.work]
    total = harness.PROCESS_WARM_UP + rounds * steps
    arguments, step_size = prepare(peer, total, folder, glue)
    sides = [
        (f"{module}:{peer.work}", {"folder": Path(mkdtemp(dir=folder)), **arguments})
        for module in (ACTBENCH, peer.module)
    ]
    comparison = CostRatios(*harness.take_turns_in_processes(*sides, rounds=rounds, steps=steps))

    def facts(side: Measured) -> Json:
        return {
            "per_second": step_size * steps / median(side.seconds),
            "round_seconds": side.seconds,
            "first_step_seconds": side.first_step_seconds,
            "peak_memory_bytes": side.memory_bytes,
            "loss": side.report.get("loss"),
            "precision": side.report.get("precision"),
            "score": side.report.get("score"),
            "packed_tokens": side.report.get("tokens"),
        }

    return {
        "name": peer.name,
        "against": peer.as_run,
        "ratio": comparison.time_ratio,
        "quartiles": comparison.time_quartiles,
        "target": peer.target,
        "met": comparison.time_ratio >= peer.target if _target_applies(peer) else None,
        "steps": total,
        "unit": UNITS[peer.work],
        "actbench": facts(comparison.baseline),
        "peer": facts(comparison.candidate),
    }


def _target_applies(peer: Peer) -> bool:
    """Whether this machine is of the kind that the peer's target was set for."""
    if peer.work == "pack":
        return True
    if peer.large:
        return hardware().device == "cuda"
    return hardware().device == "cpu" and cpu_has("amx_bf16")


def prepare(peer: Peer, steps: int, folder: Path, glue: Path | None) -> tuple[Json, float]:
    """Prepares the data, so that neither side is timed for it.

    Returns the arguments with which both sides run `steps` steps, and the amount of work per step, in UNITS[peer.work].
    """
    if peer.work == "finetune":
        available = len(load_glue(peer.subject, glue).train) // 2 // BATCH * BATCH
        train_size, machine = max(BATCH, min(steps * BATCH, available)), hardware()
        settings = FinetuneSettings(
            train_size=train_size,
            epochs=math.ceil(steps * BATCH / train_size),
            batch_size=BATCH,
            length=128,
            patience=None,
            compile="always" if machine.compiled and machine.device == "cpu" else "never",  # as in a longer run
        )
        arguments = {"parent": _pretrained_bert(folder), "glue": glue, "task": peer.subject, "settings": settings}
        return {**arguments, "padding": peer.padding}, BATCH
    size = {**GPT2_SMALL, "sequences": 8} if peer.large else {}
    recipe = small_recipe(peer.subject or "gpt", steps=steps, **size)
    tokens = packing.prepare(recipe.corpus, recipe.tokenizer, recipe.validation.fraction)
    if peer.work == "pretrain":
        return {"recipe": recipe, "bf16_and_compile": peer.compiles}, recipe.tokens_per_step
    text = folder / "text.jsonl"
    n_bytes = write_corpus(text, TEXT_BYTES)
    return {"text": text, "tokenizer": tokens.tokenizer_file.resolve(), "steps": steps}, n_bytes / 1e6


@cache
def _pretrained_bert(folder: Path) -> Path:
    """A briefly pre-trained BERT that both sides fine-tune; only speed matters, not its quality."""
    log.info("pre-training a BERT to fine-tune, 20 steps")
    recipe = small_recipe("bert", steps=20)
    return Path(harness.run_in_process(f"{ACTBENCH}:pretrain", folder=folder, recipe=recipe)["run"])


def write_corpus(path: Path, size: int) -> int:
    """Fills a .jsonl file with about `size` bytes by repeating the built-in corpus; returns the text's actual size.

    Every hundredth word is replaced by a random one, with a fixed seed.
    """
    letters, words, written = random.Random(0), 0, 0
    documents = itertools.cycle(builtin.documents())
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


def _row(comparison: Json) -> dict[str, str]:
    def both(key: str, digits: int, scale: float = 1.0) -> str:
        values = [comparison[side][key] for side in ("actbench", "peer")]
        return "–" if None in values else " / ".join(f"{scale * value:,.{digits}f}" for value in values)

    missed = " ✗" if comparison["met"] is False else ""
    return {
        "comparison": comparison["name"],
        "against": comparison["against"],
        "times faster": with_quartiles(comparison["ratio"], comparison["quartiles"]) + missed,
        "target": "–" if comparison["met"] is None else f"{comparison['target']:g}",
        "per second": f"{both('per_second', 1)} {comparison['unit']}",
        "precision": " / ".join(comparison[side].get("precision") or "–" for side in ("actbench", "peer")),
        "loss": both("loss", 3),
        "score": both("score", 3),
        "peak GB": both("peak_memory_bytes", 2, 1e-9),
        "first step, s": both("first_step_seconds", 0),
    }
