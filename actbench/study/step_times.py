"""Times an activation's training steps against its baseline's, for the effective speed-up.

The runs' own speeds will not do: they shared their machine with other runs, or ran at different times or on different
devices. So once the runs have ended, the two models take turns on one device, in a process of their own.
"""

import math
import os
from dataclasses import replace
from pathlib import Path

from pydantic import TypeAdapter, ValidationError

from actbench.analysis.exchange import StepTimes, step_times_of, token_equivalent
from actbench.analysis.results import Results, run_of
from actbench.bench.harness import WARM_UP, run_in_process
from actbench.bench.sides import Gate
from actbench.config import Recipe
from actbench.errors import RunFailed
from actbench.messages import log
from actbench.store import Run, environment
from actbench.store.atomic import write_bytes
from actbench.study.graph import Graph
from actbench.training.runtime import footprint
from actbench.training.runtime.hardware import Hardware, keep_compiled_code, now, use_threads
from actbench.training.runtime.machine import keep_freed_memory

FILE = "step-times.json"
ROUNDS = 20
TURN_S = 0.2  # shorter steps are repeated within a turn
STORED = TypeAdapter(tuple[StepTimes, ...])


def stored_step_times(folder: Path) -> tuple[StepTimes, ...]:
    """Returns what has been measured for the study in `folder`. Anything unreadable is measured again."""
    try:
        return STORED.validate_json((folder / FILE).read_bytes())
    except OSError, ValidationError:
        return ()


def time_steps(graph: Graph, results: Results) -> None:
    """Measures and stores the step times of each comparison that has an equivalent in tokens, unless it has them.

    Runs from another type of device than this machine's are left out. A failure costs only that one speed-up.
    """
    timed = stored_step_times(graph.folder)
    plans = {node.run.id: node.plan for node in graph.nodes}
    for comparison in results.pretraining:
        worth = token_equivalent(comparison, results.shorter)
        if worth is None or not (worth.at_least or worth.at_most) or step_times_of(comparison, timed):
            continue
        runs = [run_of(comparison.observations), run_of(comparison.baseline_observations)]
        device = plans[runs[0].id].hardware.device
        if device != runs[0].info["hardware"]["device"]:
            continue
        log.info(f"timing the steps of {comparison.activation} and {comparison.against} in {comparison.setup.model}")
        sides = [_on_one_device(plans[run.id].recipe, run) for run in runs]
        try:
            seconds, baseline_seconds = run_in_process(f"{__name__}:take_turns", sides=sides)
        except RunFailed as error:
            log.warning(f"no effective speed-up for {comparison.activation}, since timing its steps failed: {error}")
            continue
        machine = environment()
        name = (machine["gpu"] if device == "cuda" else machine["processor"]) or device
        timed += (StepTimes(runs[0].id, runs[1].id, name, tuple(seconds), tuple(baseline_seconds)),)
        write_bytes(graph.folder / FILE, STORED.dump_json(timed))


def _on_one_device(recipe: Recipe, run: Run) -> tuple[Recipe, Hardware]:
    """Returns the recipe and hardware of one of the run's processes. Its step fits into half of the device's memory."""
    used = run.info["hardware"]
    changes = {
        "hardware": recipe.hardware.model_copy(update={"strategy": "single", "devices": 1, "nodes": 1}),
        "batch": recipe.batch.model_copy(update={"sequences": recipe.batch.sequences // recipe.hardware.processes}),
        "tokenizer": recipe.tokenizer.model_copy(
            update={"file": None, "vocab_size": run.info["data"]["vocabulary_size"]}
        ),
    }
    recipe = recipe.model_copy(update=changes)
    hardware = Hardware(
        device=used["device"],
        precision=used["precision"],
        compiled=used["compiled"] and not used.get("compile_failed", False),
        threads=min(used["threads"], os.process_cpu_count() or 1),
        deterministic=used.get("deterministic", False),
        fused_dropout=used.get("fused_dropout", False),
    )
    return recipe, replace(hardware, pieces=footprint.oom_splits_that_fit(recipe, hardware, share=0.5))


def take_turns(gate: Gate, *, sides: list[tuple[Recipe, Hardware]]) -> list[list[float]]:
    """Returns each side's seconds per step in each round. The steps are those of training, on random tokens."""
    from actbench.bench.training_step import TrainingStep  # it imports Lightning

    keep_freed_memory()
    keep_compiled_code()  # or building the second model would discard the first one's
    device = sides[0][1].device
    use_threads(sides[0][1].threads)
    steps = [TrainingStep(recipe, hardware) for recipe, hardware in sides]

    def seconds_per_step(step: TrainingStep, n_steps: int) -> float:
        began = now(device)
        for _ in range(n_steps):
            step()
        return (now(device) - began) / n_steps

    for step in steps:
        seconds_per_step(step, 2 * WARM_UP)
    n_steps = math.ceil(TURN_S / seconds_per_step(steps[0], 1))
    seconds: list[list[float]] = [[] for _ in steps]
    order = list(range(len(steps)))
    for _round in range(ROUNDS):
        for side in order:
            seconds[side].append(seconds_per_step(steps[side], n_steps))
        order.reverse()  # so that a drift in the device's speed favours neither side
    return seconds
