"""actbench's side of `bench peers`: runs its commands' code in a separate process. Imports torch lazily."""

from __future__ import annotations

import os
import time
from pathlib import Path
from typing import Any

from actbench.bench.processes import Gate
from actbench.config.corpus import FilesCorpus
from actbench.config.finetuning import FinetuneSettings
from actbench.config.schema import Recipe, TokenizerSection
from actbench.errors import RunFailed, silent
from actbench.store import Run
from actbench.training.memory import keep_freed_memory, peak_memory_bytes


def last_quarter(losses: list[float]) -> float:
    """The mean of the last quarter of the losses."""
    tail = losses[-max(1, len(losses) // 4) :]
    return sum(tail) / len(tail)


def pretrain(gate: Gate, *, folder: Path, recipe: Recipe, **_: Any) -> dict[str, Any]:
    """Trains as `actbench pretrain` does."""
    keep_freed_memory()
    from actbench.training import plan, pretrain

    planned = plan.plan(recipe, folder, silent)
    gate.follow_optimizers()
    run = pretrain.pretrain(planned, resume=False, say=silent)
    return {"loss": last_quarter([row["loss"] for row in run.metrics() if row["kind"] == "train"]), "run": run.folder}


def finetune(
    gate: Gate, *, folder: Path, parent: Path, glue: Path, task: str, settings: FinetuneSettings, **_: Any
) -> dict[str, Any]:
    """Trains as `actbench finetune glue` does."""
    keep_freed_memory()
    from actbench.data.glue import load_glue
    from actbench.training import finetune, finetune_plan

    plans = finetune_plan.plan_finetuning(Run(parent), [load_glue(task, glue)], [0], settings, folder)
    gate.follow_optimizers()
    (run,) = finetune.finetune(plans, silent)
    if run.manifest is None:
        raise RunFailed(run.failure)
    epochs = [row["loss"] for row in run.metrics() if row["kind"] == "epoch"]
    return {"loss": epochs[-1], "score": run.summary["headline"]["value"]}


def pack(gate: Gate, *, folder: Path, text: Path, tokenizer: Path | int, times: int = 1, **_: Any) -> dict[str, Any]:
    """Packs a text the same way as the commands do, starting from an empty cache each time.

    `tokenizer` is a file, or the size of the vocabulary to learn from the text.
    """
    keep_freed_memory()
    from actbench.data import packing

    corpus = FilesCorpus(source="files", files=[str(text)])
    trained = {"vocab_size": tokenizer} if isinstance(tokenizer, int) else {"file": str(tokenizer)}
    section = TokenizerSection.model_validate({"kind": "byte_bpe", **trained})
    report: dict[str, Any] = {"bytes_before": peak_memory_bytes("cpu")}
    for number in range(times):
        os.environ["ACTBENCH_CACHE"] = str(folder / str(number))
        began = time.perf_counter()
        packed = packing.prepare(corpus, section, 0.05, silent)
        report |= {
            "seconds": time.perf_counter() - began,
            "peak_bytes": peak_memory_bytes("cpu"),  # before a gate imports torch
            "tokens": len(packed.train) + len(packed.validation),
            "tokenizer": str(packed.tokenizer_file),
        }
        gate.step_done()
    return report
