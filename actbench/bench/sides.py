"""Code for benchmark subprocesses: the Gate that pauses them between turns, and actbench's own workloads.

A side is one of the implementations being compared. The sides take turns: one runs a few steps while the others wait.

torch is imported only for training, so that it adds neither time nor memory to the tokenisation benchmark.
"""

import os
import sys
import time
import traceback
from contextlib import AbstractContextManager
from multiprocessing.connection import Connection
from pathlib import Path
from pkgutil import resolve_name
from statistics import fmean
from typing import Any, NamedTuple

from actbench.config.corpus import FilesCorpus
from actbench.config.finetuning import FinetuneSettings
from actbench.config.schema import Recipe, TokenizerSection
from actbench.errors import RunFailed, first_line
from actbench.messages import muted
from actbench.store import Run
from actbench.training.runtime.machine import keep_freed_memory, peak_memory_bytes


class Turn(NamedTuple):
    """The seconds that a side's steps took, and its process's peak memory so far."""

    seconds: float
    peak_bytes: int


class Gate:
    """Pauses a subprocess between turns. Call `step_done` after each step.

    The parent process starts a turn by sending the number of steps to take.
    """

    def __init__(self, pipe: Connection):
        self.pipe = pipe
        self._wait()

    def _wait(self) -> None:
        self.steps_left = self.pipe.recv()
        self.began = time.perf_counter()

    def step_done(self) -> None:
        """Counts a step. After the last one of a turn, reports the turn and waits for the next."""
        self.steps_left -= 1
        if self.steps_left > 0:
            return
        device = "cpu"
        if (torch := sys.modules.get("torch")) and torch.cuda.is_initialized():
            device = "cuda"
            torch.cuda.synchronize()
        self.pipe.send(Turn(time.perf_counter() - self.began, peak_memory_bytes(device)))
        self._wait()

    def after_optimizer_steps(self) -> AbstractContextManager[object]:
        """Within the block, every optimiser step calls `step_done`. This works with any training loop."""
        from torch.optim.optimizer import register_optimizer_step_post_hook

        return register_optimizer_step_post_hook(lambda *_: self.step_done())


def serve(pipe: Connection, function: str, arguments: dict[str, Any]) -> None:
    """Calls `function` (given as "module:name") with a Gate and `arguments`, and sends back its result or error."""
    os.setsid()  # Ctrl-C reaches only the parent, which then kills this process group
    null = os.open(os.devnull, os.O_WRONLY)  # keeps library output off the parent's terminal
    os.dup2(null, 1)
    os.dup2(null, 2)
    try:
        pipe.send(resolve_name(function)(Gate(pipe), **arguments))
    except Exception as error:
        frame = traceback.extract_tb(error.__traceback__)[-1]
        pipe.send(RunFailed(f"{type(error).__name__}: {first_line(error)} ({frame.name}, line {frame.lineno})"))


def final_loss(losses: list[float]) -> float:
    return fmean(losses[-max(1, len(losses) // 4) :])


def pretrain(gate: Gate, *, folder: Path, recipe: Recipe, **_: Any) -> dict[str, Any]:
    """Trains through the same code as `actbench pretrain`."""
    keep_freed_memory()
    from actbench.training import plan, pretrain

    with gate.after_optimizer_steps(), muted():
        run = pretrain.pretrain(plan.plan(recipe, folder), resume=False)
    losses = [row["loss"] for row in run.metrics() if row["kind"] == "train"]
    return {"loss": final_loss(losses), "run": run.folder, "precision": run.info["hardware"]["precision"]}


def finetune(
    gate: Gate, *, folder: Path, parent: Path, glue: Path, task: str, settings: FinetuneSettings, **_: Any
) -> dict[str, Any]:
    """Fine-tunes through the same code as `actbench finetune glue`."""
    keep_freed_memory()
    from actbench.data.tasks.glue import load_glue
    from actbench.training.finetuning import finetune
    from actbench.training.finetuning import plan as finetune_plan

    plans = finetune_plan.plan_finetuning(Run(parent), [load_glue(task, glue)], [0], settings, folder)
    with gate.after_optimizer_steps(), muted():
        (run,) = finetune.finetune(plans)
    if not run.is_finished:
        raise RunFailed(run.failure)
    losses = [row["loss"] for row in run.metrics() if row["kind"] == "epoch"]
    return {
        "loss": losses[-1],
        "score": run.summary["headline"]["value"],
        "precision": run.info["hardware"]["precision"],
    }


def pack(gate: Gate, *, folder: Path, text: Path, tokenizer: Path | int, steps: int = 1) -> dict[str, Any]:
    """Tokenises and packs a corpus through the same code as the commands, with an empty cache in each step.

    `tokenizer` is a tokenizer file, or the vocabulary size of a tokenizer to train on the corpus.
    """
    keep_freed_memory()
    from actbench.data.tokens import packing

    corpus = FilesCorpus(source="files", files=[str(text)])
    source = {"vocab_size": tokenizer} if isinstance(tokenizer, int) else {"file": str(tokenizer)}
    section = TokenizerSection.model_validate({"kind": "byte_bpe", **source})
    bytes_before, began = peak_memory_bytes("cpu"), time.perf_counter()
    for step in range(steps):
        os.environ["ACTBENCH_CACHE"] = str(folder / str(step))
        with muted():
            packed = packing.prepare(corpus, section, 0.05)
        gate.step_done()
    return {
        "bytes_before": bytes_before,
        "seconds": time.perf_counter() - began,
        "peak_bytes": peak_memory_bytes("cpu"),
        "tokens": len(packed.train) + len(packed.validation),
        "tokenizer": packed.tokenizer_file,
    }
