"""Estimates the tokens, hours and disk space that a study still needs, from the timings of finished runs."""

from collections.abc import Sequence
from pathlib import Path
from statistics import fmean, median
from typing import Any, NamedTuple

from actbench.config import FinetuneSettings
from actbench.config.placement import short_name
from actbench.store import Run, environment
from actbench.store.index import records
from actbench.study.follow_ups import FollowUp, expected_runs
from actbench.study.graph import Graph, Node
from actbench.study.status import Progress, status_by_node
from actbench.training.hf.import_model import ImportPlan

BYTES_PER_PARAMETER = 16  # the weights, and the checkpoint's weights and two moments, in fp32
BYTES_PER_WEIGHT = 4
SMALL_RUN_BYTES = 400_000  # a fine-tuning's or an evaluation's files
MACHINE = ("processor", "cores", "gpu")
SAME_SIZE = 0.05  # models count as the same size if their FLOPs per token differ by less than this fraction
# The sources of a time estimate, from most to least reliable.
BASES = {
    "measured": "as long as finished runs of a model of this size and activation took on this machine.",
    "measured with another activation": "as long as finished runs of a model of this size took on this machine.",
    "unknown": "no comparable run has finished on this machine. Finish a short one, and plan again.",
}


class Timing(NamedTuple):
    """A run's time on this machine: per token for pre-training, and in thread-seconds on a CPU."""

    work: tuple[Any, ...]
    flops_per_token: float
    activation: str
    seconds: float


def estimate(graph: Graph, jobs: int = 1) -> dict[str, Any]:
    """Returns JSON data: sums, and `parts`, each a pre-training run or a follow-up of one. Trains nothing.

    `seconds` and `hours` are None without a comparable finished run. `once_seconds` is time budgeted in minutes, which
    does not depend on the number of parallel jobs. `basis` gives the sources of the estimates.
    """
    timings = _timings(graph.runs)
    groups = status_by_node(graph)
    parts: list[dict[str, Any]] = []
    for node, (first, *lines) in zip(graph.nodes, groups, strict=False):
        parts.append(_pretraining(node, first, timings))
        parts += [_follow_up(node, *pair, timings) for pair in zip(node.follow_ups, lines, strict=True)]
    sums = {key: sum(part[key] for part in parts) for key in ("runs", "finished", "tokens", "disk_bytes")}
    hours = None
    if all(part["seconds"] is not None for part in parts):  # jobs share the cores, but not their budgets
        once = sum(part["once_seconds"] for part in parts)
        hours = (sum(part["seconds"] for part in parts) - once + once / jobs) / 3600
    used = {part["basis"] for part in parts}
    basis = [f"{name}: {meaning}" for name, meaning in BASES.items() if name in used]
    if graph.study.approximation is not None and (fits := groups[-1][0]).state != "finished":
        basis.append(
            f"{fits.done} of {fits.total} fits of smooth functions are finished; the others follow the runs, one at a "
            "time, and are not counted above."
        )
    return {**sums, "jobs": jobs, "hours": hours, "basis": basis, "parts": parts}


def _part(line: Progress, runs: int, finished: int, **costs: Any) -> dict[str, Any]:
    """One part of the estimate. Costs not given in `costs` are zero."""
    facts = {"title": line.title, "label": line.label, "state": line.state, "runs": runs, "finished": finished}
    return {**facts, "tokens": 0, "seconds": 0.0, "once_seconds": 0.0, "disk_bytes": 0, "basis": "finished", **costs}


def _pretraining(node: Node, line: Progress, timings: Sequence[Timing]) -> dict[str, Any]:
    plan, recipe = node.plan, node.plan.recipe
    parameters = int(plan.model["parameters"])
    if line.state == "finished":
        return _part(line, 1, 1)
    if isinstance(plan, ImportPlan):
        return _part(line, 1, 0, disk_bytes=BYTES_PER_WEIGHT * parameters, basis="imported as it is")
    per_token, basis = _seconds(node, timings, "pretrain")
    costs = {"disk_bytes": BYTES_PER_PARAMETER * parameters, "basis": basis}
    if recipe.budget.minutes is not None:
        seconds = 60 * recipe.budget.minutes
        tokens = int(seconds / per_token) if per_token else 0
        costs["basis"] = "its budget"
        return _part(line, 1, 0, tokens=tokens, seconds=seconds, once_seconds=seconds, **costs)
    tokens = ((recipe.total_steps or 0) - line.done) * recipe.tokens_per_step
    return _part(line, 1, 0, tokens=tokens, seconds=per_token and tokens * per_token, **costs)


def _follow_up(node: Node, follow_up: FollowUp, line: Progress, timings: Sequence[Timing]) -> dict[str, Any]:
    expected = expected_runs(follow_up, node.plan.recipe)
    to_do = len(expected) - line.done
    if not to_do:
        return _part(line, line.done, line.done)
    times, bases = zip(*(_seconds(node, timings, *run) for run in dict.fromkeys(expected)), strict=True)
    size = SMALL_RUN_BYTES
    if follow_up.keeps_weights:
        size += BYTES_PER_WEIGHT * int(node.plan.model["parameters"])
    seconds = None if None in times else to_do * fmean(times)
    basis = max(bases, key=list(BASES).index)
    return _part(line, len(expected), line.done, seconds=seconds, disk_bytes=to_do * size, basis=basis)


def _timings(runs: Path) -> list[Timing]:
    """The timings of the runs under `runs` that finished on this machine."""
    finished = [Run(record.folder) for record in records(runs)[0] if record.status == "finished"]
    here, timings = environment() if finished else {}, []
    for run in finished:
        info, hardware = run.info, run.info["hardware"]
        if run.imported or any(info["environment"].get(key) != here.get(key) for key in MACHINE):
            continue
        settings = info["finetune"] if run.kind == "finetune" else {}
        work = _work(hardware["device"], run.kind, (info.get("task") or {}).get("name"), settings)
        seconds = run.summary["seconds"] / (run.summary["tokens"] if run.kind == "pretrain" else 1)
        seconds *= hardware.get("threads", 1) if hardware["device"] == "cpu" else 1
        timings.append(Timing(work, info["model"]["flops_per_token"], short_name(run.activation), seconds))
    return timings


def _seconds(
    node: Node, timings: Sequence[Timing], kind: str, task: str | None = None, settings: FinetuneSettings | None = None
) -> tuple[float | None, str]:
    """The median time of finished runs that did the same with a model of the node's size, and its basis."""
    hardware, flops = node.plan.hardware, node.plan.model["flops_per_token"]
    work = _work(hardware.device, kind, task, settings.model_dump() if settings else {})
    alike = [
        timing for timing in timings if timing.work == work and abs(timing.flops_per_token / flops - 1) < SAME_SIZE
    ]
    if not alike:
        return None, "unknown"
    activation = short_name(node.plan.recipe.model.activation.name)
    same = [timing for timing in alike if timing.activation == activation]
    threads = hardware.threads if hardware.device == "cpu" else 1
    basis = "measured" if same else "measured with another activation"
    return median(timing.seconds for timing in same or alike) / threads, basis


def _work(device: str, kind: str, task: str | None, settings: dict[str, Any]) -> tuple[Any, ...]:
    """The factors other than the model that determine a run's time."""
    return device, kind, task, settings.get("train_size"), settings.get("epochs"), settings.get("tune", "full")
