"""Planning and training a recipe's run, in this process or in one that is killed, and what must be equal in two."""

import json
import signal
import time
from contextvars import ContextVar
from unittest import mock

from actbench.config import load_recipe
from actbench.messages import sent_to
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from support.commands import Running
from support.faults import silent


def plan_run(recipe, *overrides, runs="runs", say=silent):
    """The plan of the recipe's file, whose runs are in a folder beside it."""
    loaded = load_recipe(recipe, overrides)
    with sent_to(say):
        return plan(loaded, recipe.parent / runs)


def train(recipe, *overrides, runs="runs"):
    """Trains that plan to its end, or resumes it."""
    return pretrain(plan_run(recipe, *overrides, runs=runs), resume=True)


def rows_of(folder):
    return [json.loads(line) for line in (folder / "metrics.jsonl").read_text().splitlines()]


def the_run(runs):
    (folder,) = [path.parent for path in runs.glob("*/run.json")]
    return folder


def results(folder):
    """What must be equal between two runs of the same recipe: every number except the times."""
    clock = ("seconds", "tokens_per_second")
    rows = [{key: value for key, value in row.items() if key not in clock} for row in rows_of(folder)]
    return rows, (folder / "model.safetensors").read_bytes(), (folder / "activations.json").read_bytes()


def started(recipe, runs, step, timeout=200):  # a slow machine compiles for more than a minute
    """The command's process, once its run has logged `step` and has a checkpoint."""
    process, end = Running(["pretrain", "-r", recipe, "--runs", runs], runs.parent), time.time() + timeout
    while time.time() < end and process.poll() is None:
        for saved in runs.glob("*/checkpoints/last.ckpt"):
            lines = (saved.parents[1] / "metrics.jsonl").read_text().split("\n")
            if len(lines) > 1 and json.loads(lines[-2])["step"] >= step:  # the last line may be incomplete
                return process
        time.sleep(0.005)
    raise AssertionError(f"never reached step {step}: {process.communicate(timeout=0)[1]}")


def as_before_0_9():
    """Within the block, runs are trained and recorded as by 0.8 where it found too few copies to act."""
    return mock.patch("actbench.legacy.corpora._selected", ContextVar("selected", default={}))  # noqa: B039


def killed_after(step, recipe, runs):
    """The folder of a run that was killed after `step`."""
    process = started(recipe, runs, step)
    process.send_signal(signal.SIGKILL)
    assert process.wait() == -signal.SIGKILL and not (the_run(runs) / "manifest.json").exists()
    return the_run(runs)
