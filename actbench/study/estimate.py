"""Estimates the tokens, FLOPs, memory, hours and disk space that a study still needs.

Times come from similar finished runs if there are any, and otherwise from a run's FLOPs and the device's peak FLOP/s.
A node is one pre-training run with its downstream jobs (`follow_ups`), such as fine-tuning or evaluation.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from statistics import fmean, median
from typing import NamedTuple, TypedDict

from actbench.config.placement import short_name
from actbench.store import Run, environment
from actbench.store.index import records
from actbench.store.schema import Environment
from actbench.study.follow_ups import ExpectedRun, FollowUp, expected_runs
from actbench.study.graph import Graph
from actbench.study.node import Node, TunedNode
from actbench.study.retraining import retraining_notes
from actbench.study.sketch import Sketch
from actbench.study.status import Progress, status_by_node
from actbench.study.tasks import AnyPlan
from actbench.training.hf.import_model import ImportPlan
from actbench.training.identity import name_prefix
from actbench.training.runtime import footprint
from actbench.training.runtime.machine import visible_gpus
from actbench.training.runtime.peak import measured_peak

SMALL_RUN_BYTES = 400_000  # the files of a fine-tuning or evaluation run
SAME_SIZE = 0.05  # models count as the same size if their FLOPs per token differ by less than this fraction
MFU = 0.3  # the share of a device's peak FLOP/s that training is assumed to reach
TUNING, PRETRAINING, SHORTER = "tuning", "pre-training", "shorter runs"
MEASURED, OTHER_ACTIVATION, UNKNOWN = "measured", "measured with another activation", "unknown"
# The sources of a time from finished runs, from most to least reliable.
ESTIMATE_SOURCES = {
    MEASURED: "based on this machine's finished runs with the same model size and activation.",
    OTHER_ACTIVATION: "based on this machine's finished runs with the same model size.",
    UNKNOWN: "no comparable downstream job has finished on this machine.",
}
FROM_PEAK = "peak FLOP/s"


class Work(NamedTuple):
    """The factors other than the model that determine a run's time."""

    device: str
    kind: str
    task: str | None
    train_size: object
    epochs: object
    tune: object  # which parameters are fine-tuned


class Timing(NamedTuple):
    """A finished run's time on this machine.

    For pre-training, `seconds` is per token. It is multiplied by the number of devices and, on a CPU, of threads.
    """

    work: Work
    flops_per_token: float
    activation: str
    seconds: float


class Part(TypedDict):
    """The remaining cost of one pre-training run, or of one of its downstream jobs."""

    title: str
    label: str
    model: str
    job: str  # TUNING, PRETRAINING, SHORTER, or the title of a downstream job
    epochs: float | None  # over the pre-training corpus; None if its size is not known yet
    state: str
    runs: int
    finished: int
    tokens: int
    flops: float
    memory_bytes: int  # of each of the run's devices
    seconds: float | None  # with one run at a time; None for a downstream job without a comparable finished run
    parallel: int  # how many such runs proceed at that speed at once
    disk_bytes: int
    basis: str  # the source of the estimate


class StudyCost(TypedDict):
    """The remaining cost of a study, summed over its `parts`."""

    runs: int
    finished: int
    tokens: int
    flops: float
    disk_bytes: int  # includes the cache of a corpus that is not tokenised yet
    jobs: int
    hours: float | None  # None if the time of a part is unknown
    basis: list[str]  # sentences that explain the sources of the estimates, and why any runs are trained again
    parts: list[Part]


def estimate(graph: Graph, jobs: int = 1) -> StudyCost:
    """Estimates the remaining cost of the study when `jobs` runs train at a time."""
    timings = _timings(graph.runs)
    groups = status_by_node(graph)  # one for each node, and a last one if the study has approximation fits
    parts: list[Part] = []
    for plan in graph.tuning_to_come:
        waiting = Progress(name_prefix(plan.recipe), "waiting", 0, plan.recipe.total_steps)
        parts.append({**_pretraining(Node(plan), waiting, timings, jobs), "job": TUNING})
    for node, (progress, *downstream) in zip(graph.nodes, groups[: len(graph.nodes)], strict=True):
        part = _pretraining(node, progress, timings, jobs)
        if node.run.id in graph.tuning_ids:
            part["job"] = TUNING
        elif node.shortens:
            part["model"], part["job"] = node.shortens.model, SHORTER
        parts.append(part)
        for follow_up, of_job in zip(node.follow_ups, downstream, strict=True):
            parts.append(_follow_up(node, follow_up, of_job, timings, jobs))
    sizes = {node.model: node.parameters for node in graph.nodes}
    parts.sort(key=lambda part: (sizes[part["model"]], part["model"], part["job"] != TUNING))

    sketches = [node.plan for node in graph.nodes if isinstance(node.plan, Sketch)]
    corpora = {each.recipe.model_dump_json(include={"corpus", "tokenizer"}): each for each in sketches}
    cache_bytes = sum(each.cache_bytes for each in corpora.values())
    basis = [*_time_notes(graph, parts), *_data_notes(sketches, cache_bytes), *retraining_notes(graph)]
    grids = [node.grid for node in graph.nodes if isinstance(node, TunedNode) and node.is_waiting]
    if any(grid.lrs and grid.extensions for grid in grids):
        basis.append("If a best learning rate is at an end of its grid, the grid is extended. That is not counted.")
    if graph.study.approximation is not None:
        (fits,) = groups[-1]
        if fits.state != "finished":
            basis.append(
                f"{fits.done} of {fits.total} function-approximation fits are finished; the rest run one at a time "
                "after training, and are not counted above."
            )
    seconds = wall_seconds(parts)
    return {
        "runs": sum(part["runs"] for part in parts),
        "finished": sum(part["finished"] for part in parts),
        "tokens": sum(part["tokens"] for part in parts),
        "flops": sum(part["flops"] for part in parts),
        "disk_bytes": cache_bytes + sum(part["disk_bytes"] for part in parts),
        "jobs": jobs,
        "hours": None if seconds is None else seconds / 3600,
        "basis": list(dict.fromkeys(basis)),
        "parts": parts,
    }


def wall_seconds(parts: Sequence[Part]) -> float | None:
    """Returns the time of these parts with their parallel jobs, or None if the time of any part is unknown."""
    total = longest = 0.0
    for part in parts:
        if part["seconds"] is None:
            return None
        total += part["seconds"] / part["parallel"]
        longest = max(longest, part["seconds"])
    return max(total, longest)


def _time_notes(graph: Graph, parts: Sequence[Part]) -> Iterator[str]:
    used = {part["basis"] for part in parts}
    yield from (f"{name}: {meaning}" for name, meaning in ESTIMATE_SOURCES.items() if name in used)
    from_peak = {part["model"] for part in parts if part["basis"] == FROM_PEAK}
    for plan in (node.plan for node in graph.nodes if node.model in from_peak):
        rate = f"Times assume a model FLOPs utilisation (MFU) of {MFU:.0%} of {_peak_flops(plan) / 1e12:.3g} TFLOP/s"
        if _stated_tflops(plan):
            yield f"{rate}, as hardware.peak_tflops states, and that each job has its own GPUs."
        else:
            here = f"measured on this machine's {'CPU' if plan.hardware.device == 'cpu' else 'GPU'}"
            yield f"{rate}, {here}. --set hardware.peak_tflops=989 plans for an H100."


def _data_notes(sketches: Sequence[Sketch], cache_bytes: int) -> Iterator[str]:
    if sketches:
        tokenising = f" Its cache takes up to {cache_bytes / 1e9:,.1f} GB of that disk space." if cache_bytes else ""
        yield f"The corpus has not been read yet, and the time for that is not counted.{tokenising}"
    for tokenizer in {each.recipe.tokenizer for each in sketches}:
        if footprint.known_vocabulary_size(tokenizer) is None:
            assumed = f"its vocabulary is assumed to have tokenizer.vocab_size = {tokenizer.vocab_size:,} tokens"
            yield f"The tokenizer {tokenizer.file} is not on this machine, so {assumed}."


def _epochs(plan: AnyPlan) -> float | None:
    """Returns the number of epochs over the run's corpus. For a mixture, this is the maximum over its parts."""
    if isinstance(plan, ImportPlan) or plan.recipe.total_steps is None:
        return None
    tokens = plan.recipe.total_steps * plan.recipe.tokens_per_step
    if isinstance(plan, Sketch):
        return tokens / plan.training_tokens if plan.training_tokens else None
    facts = plan.facts()
    if mixture := facts.get("mixture"):
        return max(part["epochs"] for part in mixture.values())
    return tokens / facts["training_tokens_available"]


def _part(node: Node, progress: Progress, job: str, runs: int, finished: int) -> Part:
    """Returns a Part with no remaining cost, for the caller to fill in."""
    return {
        "title": progress.title,
        "label": progress.label,
        "model": node.model,
        "job": job,
        "epochs": None,
        "state": progress.state,
        "runs": runs,
        "finished": finished,
        "tokens": 0,
        "flops": 0.0,
        "memory_bytes": 0,
        "seconds": 0.0,
        "parallel": 1,
        "disk_bytes": 0,
        "basis": "finished",
    }


def _pretraining(node: Node, progress: Progress, timings: Sequence[Timing], jobs: int) -> Part:
    plan, recipe = node.plan, node.plan.recipe
    part = _part(node, progress, PRETRAINING, runs=1, finished=int(progress.state == "finished"))
    part["epochs"] = _epochs(plan)
    if part["finished"]:
        return part
    if isinstance(plan, ImportPlan):
        return {**part, "disk_bytes": footprint.WEIGHT_BYTES * node.parameters, "basis": "imported as it is"}

    per_token, part["basis"] = _seconds(node, timings, ExpectedRun("pretrain"))
    is_elsewhere = per_token is None and _stated_tflops(plan) is not None
    if per_token is None:
        devices = recipe.hardware.processes if is_elsewhere or plan.hardware.device == "cuda" else 1
        per_token, part["basis"] = plan.model["flops_per_token"] / (MFU * _peak_flops(plan) * devices), FROM_PEAK
    if recipe.budget.minutes is None:
        tokens = ((recipe.total_steps or 0) - progress.done) * recipe.tokens_per_step
        part["seconds"] = tokens * per_token
        part["parallel"] = jobs if is_elsewhere else _parallel(plan, recipe.hardware.devices, jobs)
    else:
        tokens = int(60 * recipe.budget.minutes / per_token)
        part["seconds"], part["parallel"] = 60 * recipe.budget.minutes, jobs

    if is_elsewhere and plan.hardware.device != "cuda":
        memory = footprint.memory_bytes(recipe, "bf16")
    else:
        oom_splits = footprint.oom_splits_that_fit(recipe, plan.hardware)
        memory = footprint.memory_bytes(recipe, plan.hardware.precision, oom_splits, plan.hardware.device)
    return {
        **part,
        "tokens": tokens,
        "flops": tokens * plan.model["flops_per_token"],
        "memory_bytes": int(memory),
        "disk_bytes": footprint.stored_bytes(recipe) * node.parameters,
    }


def _follow_up(node: Node, follow_up: FollowUp, progress: Progress, timings: Sequence[Timing], jobs: int) -> Part:
    expected = expected_runs(follow_up, node.plan.recipe)
    part = _part(node, progress, progress.title.strip(), runs=len(expected), finished=progress.done)
    to_do = len(expected) - progress.done
    if not to_do:
        return part
    times, sources = zip(*(_seconds(node, timings, run) for run in dict.fromkeys(expected)), strict=True)
    size = SMALL_RUN_BYTES
    if follow_up.keeps_weights:
        size += footprint.WEIGHT_BYTES * node.parameters
    return {
        **part,
        "seconds": None if None in times else to_do * fmean(times),
        "parallel": _parallel(node.plan, 1, jobs),
        "disk_bytes": to_do * size,
        "basis": max(sources, key=list(ESTIMATE_SOURCES).index),  # the least reliable is listed last
    }


def _parallel(plan: AnyPlan, devices: int, jobs: int) -> int:
    """Returns how many jobs get their own GPUs on this machine. Jobs that share a GPU, or the cores, save no time."""
    return max(1, min(jobs, len(visible_gpus()) // devices)) if plan.hardware.device == "cuda" else 1


def _stated_tflops(plan: AnyPlan) -> float | None:
    stated = plan.recipe.hardware.peak_tflops
    return None if stated == "measured" else stated


def _peak_flops(plan: AnyPlan) -> float:
    """Returns the peak FLOP/s of one GPU, or of all cores."""
    if stated := _stated_tflops(plan):
        return stated * 1e12
    # On a CPU, bf16 can multiply matrices many times faster, but the rest of a step gains nothing from it.
    return _measured_flops("fp32" if plan.hardware.device == "cpu" else plan.hardware.precision, plan.hardware.device)


@cache
def _measured_flops(precision: str, device: str) -> float:
    return measured_peak(precision, device).flops


def _timings(runs: Path) -> list[Timing]:
    """The timings of the runs under `runs` that finished on this machine."""
    table, _ = records(runs)
    finished = [Run(record.folder) for record in table if record.status == "finished"]
    if not finished:
        return []
    here = _machine(environment())
    return [_timing(run) for run in finished if not run.imported and _machine(run.info["environment"]) == here]


def _machine(record: Environment) -> tuple[object, ...]:
    return record.get("processor"), record.get("cores"), record.get("gpu")


def _timing(run: Run) -> Timing:
    hardware = run.info["hardware"]
    seconds = run.summary["seconds"]
    if run.kind == "pretrain":
        seconds *= hardware.get("devices", 1) * hardware.get("nodes", 1) / run.summary["tokens"]
    if hardware["device"] == "cpu":
        seconds *= hardware.get("threads", 1)
    settings = run.info["finetune"] if run.kind == "finetune" else {}
    work = _work(hardware["device"], run.kind, run.task, settings)
    return Timing(work, run.info["model"]["flops_per_token"], short_name(run.activation), seconds)


def _seconds(node: Node, timings: Sequence[Timing], run: ExpectedRun) -> tuple[float | None, str]:
    """Estimates a run's time as the median over finished runs with the same `Work` and the same model size.

    Returns the time, which is per token for pre-training, and its source, a key of `ESTIMATE_SOURCES`.
    """
    hardware, flops = node.plan.hardware, node.plan.model["flops_per_token"]
    work = _work(hardware.device, run.kind, run.task, run.settings.model_dump() if run.settings else {})
    same_work = [timing for timing in timings if timing.work == work]
    same_size = [timing for timing in same_work if abs(timing.flops_per_token / flops - 1) < SAME_SIZE]
    if not same_size:
        return None, UNKNOWN
    same_activation = [timing for timing in same_size if timing.activation == node.activation]
    seconds = median(timing.seconds for timing in same_activation or same_size)
    if hardware.device == "cpu":
        seconds /= hardware.threads
    elif run.kind == "pretrain":
        seconds /= hardware.processes
    return seconds, MEASURED if same_activation else OTHER_ACTIVATION


def _work(device: str, kind: str, task: str | None, settings: Mapping[str, object]) -> Work:
    return Work(device, kind, task, settings.get("train_size"), settings.get("epochs"), settings.get("tune", "full"))
