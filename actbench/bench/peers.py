"""`actbench bench peers`: actbench's speed-up over alternative tools, called peers.

A comparison has two sides, actbench and a peer. Each runs in its own process, and they take turns of a few steps.
"""

import itertools
import json
import math
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory, mkdtemp
from typing import Literal

from actbench.bench import harness
from actbench.bench.harness import CostRatios, Json, Measured, Results, unknown, with_quartiles
from actbench.bench.training_step import hardware, small_recipe
from actbench.config.corpus import FilesCorpus
from actbench.config.finetuning import FinetuneSettings
from actbench.config.schema import LoggingSection, Recipe
from actbench.data.corpus import builtin
from actbench.data.tasks.glue import load_glue
from actbench.data.tokens import packing
from actbench.errors import BadInput
from actbench.messages import log
from actbench.nn.matmul import cpu_has
from actbench.training.runtime.machine import gpu_bytes

ACTBENCH, TRAINER, LOOP = (f"actbench.bench.{module}" for module in ("sides", "hugging_face", "plain_loop"))
UNITS = {"pretrain": "tokens", "finetune": "examples", "pack": "MB"}
# Steps per turn. A turn needs several in fine-tuning, where batch lengths vary, and on a GPU, where one is too short.
STEPS = {"cpu": {"pretrain": 1, "finetune": 5, "pack": 1}, "cuda": {"pretrain": 20, "finetune": 20, "pack": 1}}
TEXT_BYTES = 8_000_000  # size of the corpus to tokenise
BATCH = 32  # fine-tuning batch size
GPU_WARM_UP = 10  # steps
NEW_WORD_EVERY = 100  # without new words, every word of a repeated corpus would be in the tokenizer's cache
LEGEND = (
    "Times faster is the other tool's time divided by actbench's, as the median over rounds [quartiles]; ✗ marks a "
    "missed target. The targets of the comparisons for a GPU apply only on one, and the others' on a CPU with AMX. "
    "Paired values are actbench / the other tool. Loss (over the last quarter of the steps) and score (on the task's "
    "development set) only confirm that both train alike; the runs are too short to measure quality."
)


@dataclass(frozen=True)
class GpuWorkload:
    """A model and a batch, as arguments of `small_recipe`; the steps per turn; and the GPU memory of both sides."""

    settings: Mapping[str, float]
    steps: int
    gigabytes: int


def _sized(n_layers: int, d_model: int, n_heads: int, dropout: float = 0.0, **others: int) -> dict[str, float]:
    return {
        "n_layers": n_layers, "d_model": d_model, "n_heads": n_heads, "d_ff": 4 * d_model, "dropout": dropout, **others
    }  # fmt: skip


GPT_1M = GpuWorkload(_sized(3, 192, 4, vocabulary=512, sequences=16, length=128), steps=200, gigabytes=2)
GPT_13M = GpuWorkload(_sized(6, 256, 8, vocabulary=32000, sequences=64, length=512), steps=20, gigabytes=20)
GPT2_SMALL = GpuWorkload(_sized(12, 768, 12, vocabulary=50257, sequences=16, length=1024), steps=10, gigabytes=30)
GPT2_SMALL_64 = GpuWorkload({**GPT2_SMALL.settings, "sequences": 64}, steps=5, gigabytes=75)
BERT_BASE = GpuWorkload(_sized(12, 768, 12, 0.1, vocabulary=30522, sequences=128, length=128), steps=10, gigabytes=30)


@dataclass(frozen=True)
class Peer:
    """Another tool's implementation of the workload named by `work`. `subject` is a model family or a GLUE task.

    A peer with a `gpu_workload` is meant for a GPU. The peer always uses GELU, and actbench uses `activation`.
    """

    name: str
    title: str
    target: float | None
    work: Literal["pretrain", "finetune", "pack"]
    subject: str = ""
    module: str = TRAINER
    compiles: bool = False
    padding: Literal["max_length", "longest"] = "longest"
    gpu_workload: GpuWorkload | None = None
    activation: str = "gelu"

    @property
    def as_run(self) -> str:
        """The title, with `{precision}` replaced by the precision that actbench would choose on this machine."""
        return self.title.format(precision=hardware().precision)


def _on_gpu(name: str, module: str, target: float | None, workload: GpuWorkload, activation: str = "gelu") -> Peer:
    titles = {LOOP: "plain loop, {precision} + compile", TRAINER: "the Trainer, bf16 + compile", ACTBENCH: "GELU"}
    family = name.partition("-")[0]
    return Peer(name, titles[module], target, "pretrain", family, module, True, "longest", workload, activation)


PEERS = (
    Peer("bert-hf-fp32", "Hugging Face Trainer, fp32", 5.0, "pretrain", "bert"),
    Peer("bert-hf-bf16", "the Trainer, bf16 + compile", 3.5, "pretrain", "bert", compiles=True),
    Peer("gpt-hf-fp32", "Hugging Face Trainer, fp32", 4.0, "pretrain", "gpt"),
    Peer("gpt-hf-bf16", "the Trainer, bf16 + compile", 2.3, "pretrain", "gpt", compiles=True),
    Peer("gpt-loop", "plain loop, {precision} + compile", 1.8, "pretrain", "gpt", LOOP, compiles=True),
    Peer("glue-cola", "the Trainer, padded to 128", 4.0, "finetune", "cola", padding="max_length"),
    Peer("glue-cola", "the Trainer, padded per batch", 2.0, "finetune", "cola"),
    Peer("glue-rte", "the Trainer, padded to 128", 4.0, "finetune", "rte", padding="max_length"),
    Peer("glue-rte", "the Trainer, padded per batch", 2.0, "finetune", "rte"),
    Peer("tokenising", "datasets.map", 3.0, "pack"),
    _on_gpu("gpt-1.5m", LOOP, 5.0, GPT_1M),
    _on_gpu("gpt-1.5m", TRAINER, None, GPT_1M),
    _on_gpu("gpt-13m", LOOP, 1.5, GPT_13M),
    _on_gpu("gpt-13m", TRAINER, None, GPT_13M),
    _on_gpu("gpt-125m", LOOP, 1.1, GPT2_SMALL),
    _on_gpu("gpt-125m", TRAINER, None, GPT2_SMALL),
    _on_gpu("gpt-125m-batch-64", LOOP, 1.1, GPT2_SMALL_64),
    _on_gpu("bert-base", TRAINER, 1.5, BERT_BASE),
    _on_gpu("gpt-125m-swiglu", ACTBENCH, None, GPT2_SMALL, "swiglu"),
    _on_gpu("gpt-125m-raf", ACTBENCH, 0.97, GPT2_SMALL, "raf"),
    _on_gpu("gpt-125m-poly-relu", ACTBENCH, 0.97, GPT2_SMALL, "poly_relu"),
    _on_gpu("gpt-125m-poly-norm", ACTBENCH, 0.97, GPT2_SMALL, "poly_norm"),
)


def run(names: Sequence[str], *, rounds: int, glue: Path | None) -> Results:
    """Measures the named peers, by default those for this device, skipping any whose requirements are missing.

    Raises BadInput, before anything is measured, for an unknown name and for GLUE data that cannot be read.
    """
    known = list(dict.fromkeys(peer.name for peer in PEERS))
    if problems := unknown("comparison", names, known):
        raise BadInput(problems)
    has_gpu = hardware().device == "cuda"
    wanted = names or [peer.name for peer in PEERS if bool(peer.gpu_workload) == has_gpu]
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
    packages = ("transformers", "datasets" if peer.work == "pack" else "accelerate") if peer.module == TRAINER else ()
    absent = [package for package in packages if find_spec(package) is None]
    if absent:
        return f"not installed: pip install {' '.join(absent)}"
    if peer.compiles and not hardware().compiled:
        return "no compiler found"
    if peer.gpu_workload and hardware().device == "cuda" and gpu_bytes() < peer.gpu_workload.gigabytes * 1e9:
        return f"needs a GPU with {peer.gpu_workload.gigabytes} GB"
    if peer.work == "finetune" and glue is None:
        return "no data: give --glue DIR, a folder with GLUE's TSV files"
    return None


def _measure(peer: Peer, folder: Path, glue: Path | None, rounds: int) -> Json:
    """Measures both sides. The ratio is the peer's time divided by actbench's, i.e. the speed-up."""
    device = hardware().device
    steps = peer.gpu_workload.steps if peer.gpu_workload and device == "cuda" else STEPS[device][peer.work]
    warm_up = GPU_WARM_UP if device == "cuda" else harness.PROCESS_WARM_UP
    total = warm_up + rounds * steps
    own_arguments, step_size = prepare(peer, total, folder, glue)
    peers_arguments = own_arguments
    if peer.activation != "gelu":
        peers_arguments, _ = prepare(replace(peer, activation="gelu"), total, folder, glue)
    sides = [
        (f"{module}:{peer.work}", {"folder": Path(mkdtemp(dir=folder)), **arguments})
        for module, arguments in ((ACTBENCH, own_arguments), (peer.module, peers_arguments))
    ]
    comparison = CostRatios(*harness.take_turns_in_processes(*sides, rounds=rounds, steps=steps, warm_up=warm_up))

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
        "met": comparison.time_ratio >= peer.target if peer.target and _target_applies(peer) else None,
        "steps": total,
        "unit": UNITS[peer.work],
        "actbench": facts(comparison.baseline),
        "peer": facts(comparison.candidate),
    }


def _target_applies(peer: Peer) -> bool:
    """Whether this machine is of the kind that the peer's target was set for."""
    if peer.work == "pack":
        return True
    if peer.gpu_workload:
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
    recipe = _recipe(peer, steps, folder)
    tokens = packing.prepare(recipe.corpus, recipe.tokenizer, recipe.validation.fraction)
    if peer.work == "pretrain":
        return {"recipe": recipe, "bf16_and_compile": peer.compiles}, recipe.tokens_per_step
    text = folder / "text.jsonl"
    n_bytes = write_corpus(text, TEXT_BYTES)
    return {"text": text, "tokenizer": tokens.tokenizer_file.resolve(), "steps": steps}, n_bytes / 1e6


def _recipe(peer: Peer, steps: int, folder: Path) -> Recipe:
    if peer.gpu_workload is None:
        return small_recipe(peer.subject or "gpt", steps=steps)
    settings: Json = {**peer.gpu_workload.settings, "activation": {"name": peer.activation}}
    recipe = small_recipe(peer.subject, steps=steps, **settings)
    text = folder / "new-words.jsonl"  # the built-in corpus alone has too few words to fill these vocabularies
    write_corpus(text, TEXT_BYTES)
    corpus = FilesCorpus(source="files", files=[str(text)])
    return recipe.model_copy(update={"corpus": corpus, "logging": LoggingSection(every_steps=min(steps, GPU_WARM_UP))})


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
