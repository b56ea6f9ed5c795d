"""Estimates the tokens, hours and disk space that a study still needs, from the timings of finished runs.

A node is one pre-training run with its downstream jobs (`follow_ups`), such as fine-tuning or evaluation.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean, median
from typing import NamedTuple, TypedDict

from actbench.config import Recipe
from actbench.config.corpus import HubCorpus
from actbench.config.placement import short_name
from actbench.data.hub import was_opened
from actbench.data.tokens.packing import needs_download
from actbench.store import Run, environment
from actbench.store.index import records
from actbench.store.schema import Environment
from actbench.study.follow_ups import ExpectedRun, FollowUp, expected_runs
from actbench.study.graph import Graph
from actbench.study.labels import follow_up_titles
from actbench.study.node import Node
from actbench.study.reading.jobs import Job
from actbench.study.retraining import retraining_notes
from actbench.study.status import Progress, status_by_node
from actbench.training.hf.import_model import ImportPlan
from actbench.training.identity import name_prefix
from actbench.training.plan import Plan
from actbench.training.runtime.footprint import parameters as count_parameters

BYTES_PER_PARAMETER = 16  # the weights, and the checkpoint's weights and two moments, in fp32
BYTES_PER_WEIGHT = 4
SMALL_RUN_BYTES = 400_000  # the files of a fine-tuning or evaluation run
SAME_SIZE = 0.05  # models count as the same size if their FLOPs per token differ by less than this fraction
ON_HUB = "not downloaded"
# The sources of a time estimate, from most to least reliable.
ESTIMATE_SOURCES = {
    "measured": "based on this machine's finished runs with the same model size and activation.",
    "measured with another activation": "based on this machine's finished runs with the same model size.",
    "unknown": "no comparable run has finished on this machine. Finish a short run, then plan again.",
    ON_HUB: "the corpus is on the hub, so the number of epochs is not known yet. study run downloads it.",
}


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

    For pre-training, `seconds` is per token. On a CPU, it is multiplied by the number of threads.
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
    job: str  # "tuning", "pre-training", or the title of a downstream job
    epochs: float | None  # over the pre-training corpus; None if the corpus is not available yet
    state: str
    runs: int
    finished: int
    tokens: int
    seconds: float | None  # None without a comparable finished run
    once_seconds: float  # the part of `seconds` that comes from a wall-clock budget (`budget.minutes`)
    disk_bytes: int
    basis: str  # the source of the estimate


class StudyCost(TypedDict):
    """The remaining cost of a study, summed over its `parts`."""

    runs: int
    finished: int
    tokens: int
    disk_bytes: int
    jobs: int
    hours: float | None  # None if the time of a part is unknown
    basis: list[str]  # sentences that explain the sources of the estimates, and why any runs are trained again
    parts: list[Part]


def estimate(graph: Graph, jobs: int = 1, on_hub: Sequence[Job] = ()) -> StudyCost:
    """Estimates the remaining cost of the study when `jobs` runs train at a time.

    `on_hub` holds the runs that are missing from `graph` because their corpus has not been downloaded.
    """
    timings = _timings(graph.runs)
    groups = status_by_node(graph)  # one for each node, and a last one if the study has approximation fits
    parts: list[Part] = []
    for node, (pretraining, *downstream) in zip(graph.nodes, groups[: len(graph.nodes)], strict=True):
        job = "tuning" if node.run.id in graph.tuning_ids else "pre-training"
        parts.append(
            {**_pretraining(node, pretraining, timings), "model": node.model, "job": job, "epochs": _epochs(node)}
        )
        for follow_up, progress in zip(node.follow_ups, downstream, strict=True):
            parts.append({**_follow_up(node, follow_up, progress, timings), "model": node.model})
    parts += _without_corpus(on_hub)
    sizes = {node.model: node.parameters for node in graph.nodes}
    parts.sort(key=lambda part: sizes.get(part["model"], math.inf))
    used = {part["basis"] for part in parts}
    basis = [f"{name}: {meaning}" for name, meaning in ESTIMATE_SOURCES.items() if name in used]
    basis += retraining_notes(graph)
    if graph.study.approximation is not None:
        (fits,) = groups[-1]
        if fits.state != "finished":
            basis.append(
                f"{fits.done} of {fits.total} function-approximation fits are finished; the rest run one at a time "
                "after training, and are not counted above."
            )
    return {
        "runs": sum(part["runs"] for part in parts),
        "finished": sum(part["finished"] for part in parts),
        "tokens": sum(part["tokens"] for part in parts),
        "disk_bytes": sum(part["disk_bytes"] for part in parts),
        "jobs": jobs,
        "hours": _hours(parts, jobs),
        "basis": basis,
        "parts": parts,
    }


def needs_hub(recipe: Recipe) -> bool:
    """Whether planning the recipe's run would download its corpus."""
    if recipe.corpus.source == "mixture":
        return any(isinstance(part, HubCorpus) and not was_opened(part) for part in recipe.corpus.parts)
    return needs_download(recipe)


def _without_corpus(jobs: Sequence[Job]) -> Iterator[Part]:
    """Yields estimates from the recipes alone, for runs whose corpus has not been downloaded.

    A run's name depends on the hash of its tokens. Without the corpus, finished runs therefore cannot be recognised,
    and every run counts as still to do.
    """
    titles = follow_up_titles(follow_up for job in jobs for follow_up in job.follow_ups)
    tuning = {}
    for job in jobs:
        if job.points:  # the job has a grid search
            for recipe in (job.recipe, *job.points):
                tuning[recipe.model_dump_json(exclude={"seed"})] = recipe
    planned = [("tuning", recipe) for recipe in tuning.values()]
    planned += [("pre-training", job.recipe) for job in jobs]
    for name, recipe in planned:
        part = _part(Progress(name_prefix(recipe), "to do", 0, recipe.total_steps), runs=1, finished=0)
        tokens = (recipe.total_steps or 0) * recipe.tokens_per_step
        disk = BYTES_PER_PARAMETER * count_parameters(recipe)
        yield {
            **part,
            "model": recipe.name,
            "job": name,
            "tokens": tokens,
            "disk_bytes": disk,
            "seconds": None,
            "basis": ON_HUB,
        }
    for job in jobs:
        for follow_up in job.follow_ups:
            n_runs = len(expected_runs(follow_up, job.recipe))
            part = _part(Progress(titles[follow_up], "waiting", 0, n_runs), runs=n_runs, finished=0)
            yield {
                **part,
                "model": job.recipe.name,
                "disk_bytes": n_runs * SMALL_RUN_BYTES,
                "seconds": None,
                "basis": ON_HUB,
            }


def _epochs(node: Node) -> float | None:
    """Returns the number of epochs over the run's corpus. For a mixture, this is the maximum over its parts."""
    if not isinstance(node.plan, Plan):
        return None
    facts = node.plan.facts()
    if mixture := facts.get("mixture"):
        return max(part["epochs"] for part in mixture.values())
    return facts["tokens"] / facts["training_tokens_available"] if facts["tokens"] else None


def _hours(parts: Sequence[Part], jobs: int) -> float | None:
    """Returns the total time in hours, or None if the time of any part is unknown.

    Parallel jobs share the cores, so they save time only on runs with a budget in minutes.
    """
    seconds = [part["seconds"] for part in parts if part["seconds"] is not None]
    if len(seconds) < len(parts):
        return None
    budgeted = sum(part["once_seconds"] for part in parts)
    return (sum(seconds) - budgeted + budgeted / jobs) / 3600


def _part(progress: Progress, runs: int, finished: int) -> Part:
    """Returns a Part with no remaining cost, for the caller to fill in."""
    return {
        "title": progress.title,
        "label": progress.label,
        "model": "",
        "job": progress.title.strip(),
        "epochs": None,
        "state": progress.state,
        "runs": runs,
        "finished": finished,
        "tokens": 0,
        "seconds": 0.0,
        "once_seconds": 0.0,
        "disk_bytes": 0,
        "basis": "finished",
    }


def _pretraining(node: Node, progress: Progress, timings: Sequence[Timing]) -> Part:
    if progress.state == "finished":
        return _part(progress, runs=1, finished=1)
    part = _part(progress, runs=1, finished=0)
    recipe, parameters = node.plan.recipe, node.plan.model["parameters"]
    if isinstance(node.plan, ImportPlan):
        return {**part, "disk_bytes": BYTES_PER_WEIGHT * parameters, "basis": "imported as it is"}
    part["disk_bytes"] = BYTES_PER_PARAMETER * parameters
    per_token, basis = _seconds(node, timings, ExpectedRun("pretrain"))
    if recipe.budget.minutes is not None:
        seconds = 60 * recipe.budget.minutes
        tokens = int(seconds / per_token) if per_token else 0
        return {**part, "tokens": tokens, "seconds": seconds, "once_seconds": seconds, "basis": "its budget"}
    tokens = ((recipe.total_steps or 0) - progress.done) * recipe.tokens_per_step
    return {**part, "tokens": tokens, "seconds": None if per_token is None else tokens * per_token, "basis": basis}


def _follow_up(node: Node, follow_up: FollowUp, progress: Progress, timings: Sequence[Timing]) -> Part:
    expected = expected_runs(follow_up, node.plan.recipe)
    part = _part(progress, runs=len(expected), finished=progress.done)
    to_do = len(expected) - progress.done
    if not to_do:
        return part
    times, sources = zip(*(_seconds(node, timings, run) for run in dict.fromkeys(expected)), strict=True)
    size = SMALL_RUN_BYTES
    if follow_up.keeps_weights:
        size += BYTES_PER_WEIGHT * node.plan.model["parameters"]
    seconds = None if None in times else to_do * fmean(times)
    least_reliable = max(sources, key=list(ESTIMATE_SOURCES).index)  # the least reliable is listed last
    return {**part, "seconds": seconds, "disk_bytes": to_do * size, "basis": least_reliable}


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
        seconds /= run.summary["tokens"]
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
        return None, "unknown"
    same_activation = [timing for timing in same_size if timing.activation == node.activation]
    threads = hardware.threads if hardware.device == "cpu" else 1
    basis = "measured" if same_activation else "measured with another activation"
    return median(timing.seconds for timing in same_activation or same_size) / threads, basis


def _work(device: str, kind: str, task: str | None, settings: Mapping[str, object]) -> Work:
    return Work(device, kind, task, settings.get("train_size"), settings.get("epochs"), settings.get("tune", "full"))
