"""`actbench bench growth`: how time and memory scale with the size of a training step, a corpus and a study."""

import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from statistics import linear_regression, median
from tempfile import TemporaryDirectory, gettempdir
from typing import Any

import numpy as np

from actbench.bench.harness import Json, Results, quartiles, run_in_process, take_turns, unknown, with_quartiles
from actbench.bench.peers import ACTBENCH, write_corpus
from actbench.bench.training_step import TrainingStep, hardware, small_recipe
from actbench.errors import BadInput, Problem, RunFailed
from actbench.nn.size import size as model_size
from actbench.store import list_runs
from actbench.store.atomic import write_json

BASE = {"width": 128, "depth": 4, "length": 128, "batch": 8, "vocabulary": 4096}  # one varies, the others are fixed
AXES: dict[str, tuple[int, ...]] = {
    "width": (64, 128, 256, 512),
    "depth": (1, 2, 4, 8, 16),
    "length": (64, 128, 256, 512, 1024),
    "batch": (4, 8, 16, 32),
}
PARTS = (*AXES, "text", "studies")
LISTED = (1, 10, 100, 1000)  # numbers of stored runs at which `runs list` is timed
DISK_FACTOR = 4  # disk space needed for packing, as a multiple of the corpus size


def run(parts: Sequence[str], *, rounds: int, text_mb: Sequence[str], runs: Sequence[str]) -> Results:
    """Measures the named parts, by default all. Raises BadInput listing every problem."""
    problems = unknown("part", parts, PARTS)
    parts = [part for part in PARTS if part in parts or not parts]

    def numbers(words: Sequence[str], option: str, low: float, high: float, kind: type) -> list[Any]:
        try:
            values = sorted({kind(word) for word in words})
        except ValueError:
            values = []
        if len(values) < 2 or not all(low <= value <= high for value in values):
            hint = f"two or more from {low:g} to {high:g}, as in 1,2,4"
            problems.append(Problem(f"'{','.join(words)}' is not a list of distinct numbers", option, hint=hint))
        return values

    megabytes, counts = numbers(text_mb, "--text-mb", 0.1, 1e6, float), numbers(runs, "--runs", 1, 10_000, int)
    if not problems and "text" in parts:
        needed, free = DISK_FACTOR * 1e6 * megabytes[-1], shutil.disk_usage(gettempdir()).free
        if needed > free:
            message = f"needs {needed / 1e9:.1f} GB in {gettempdir()}, where {free / 1e9:.1f} GB are free"
            problems.append(Problem(message, "--text-mb", hint="set TMPDIR to another folder, or use smaller sizes"))
    if problems:
        raise BadInput(problems)

    machine = hardware()
    settings = {"parts": parts, "rounds": rounds, "text_mb": megabytes, "runs": counts, "base": BASE}
    base = ", ".join(f"{name} {value}" for name, value in BASE.items())
    mode = "compiled" if machine.compiled else "eager"
    results = Results("growth", settings, f"{machine.precision}, {mode}; {rounds} rounds; base: {base}")
    results.data |= {"hardware": machine.facts(), "axes": [], "text": None, "studies": None}
    jobs = {axis: partial(_step_growth, results, axis, rounds) for axis in AXES}
    jobs |= {"text": partial(_text_growth, results, megabytes), "studies": partial(_study_growth, results, counts)}
    results.measure({part: jobs[part] for part in parts}, lambda _: "done")
    return results


def exponents(points: Sequence[Json], size: str, cost: str) -> Json:
    """Returns the exponent p in `cost` ~ `size`^p, fitted over all points and between neighbouring points."""
    x, y = np.log([(point[size], point[cost]) for point in points]).T
    return {"whole": linear_regression(x, y).slope, "steps": (np.diff(y) / np.diff(x)).tolist()}


def linear_fit(points: Sequence[Json], size: str) -> dict[str, float]:
    """Fits seconds = fixed + each * `size` by least squares on relative errors. `worst` is the largest such error."""
    x, y = np.array([(point[size], point["seconds"]) for point in points], float).T
    each, fixed = np.polyfit(x, y, 1, w=1 / y)
    return {"fixed": float(fixed), "each": float(each), "worst": float(np.abs((fixed + each * x) / y - 1).max())}


def _step_growth(results: Results, axis: str, rounds: int) -> None:
    """Times a GPT's training step at each size along `axis`, interleaving the sizes in each round."""
    machine, steps = hardware(), []
    for value in AXES[axis]:
        size = {**BASE, axis: value}
        width = size["width"]
        model = {"n_layers": size["depth"], "d_model": width, "n_heads": width // 32, "d_ff": 4 * width}
        batch = {"sequences": size["batch"], "length": size["length"], "vocabulary": size["vocabulary"]}
        steps.append(TrainingStep(small_recipe("gpt", **batch, **model, layout="llama", dropout=0.0), machine))
    points: list[Json] = []
    measured = take_turns(*steps, rounds=rounds, device=machine.device)
    for value, step, side in zip(AXES[axis], steps, measured, strict=True):
        per_token = model_size(step.recipe.model, BASE["vocabulary"], step.recipe.batch.length)["flops_per_token"]
        point = {"value": value, "flops": step.recipe.tokens_per_step * float(per_token)}
        times = {"seconds": median(side.seconds), "quartiles": quartiles(side.seconds)}
        memory = {"held_bytes": step.held_bytes(), "peak_bytes": step.held_bytes() + side.memory_bytes}
        points.append({**point, **times, **memory})
    costs = {"time": "seconds", "flops": "flops", "memory": "peak_bytes"}
    growth = {name: exponents(points, "value", cost) for name, cost in costs.items()}
    line = linear_fit(points, "value")
    results.data["axes"].append({"axis": axis, "points": points, "exponents": growth, "line": line})
    rows = [
        {
            axis: str(point["value"]),
            "ms": with_quartiles(point["seconds"], point["quartiles"], 1000),
            "GFLOP": f"{point['flops'] / 1e9:.3g}",
            "peak MB of tensors": f"{point['peak_bytes'] / 1e6:,.1f}",
        }
        for point in points
    ]
    results.table(f"Cost of a training step by {axis}", rows, _exponents_note(growth))


def _text_growth(results: Results, megabytes: Sequence[float]) -> None:
    """Packs each corpus twice, in separate processes: first training a tokenizer, then reusing that tokenizer."""
    points, rows = [], []
    for size in megabytes:
        with TemporaryDirectory(prefix="actbench-growth-") as name:
            folder, text = Path(name), Path(name) / "text.jsonl"
            point: Json = {"bytes": write_corpus(text, round(1e6 * size))}
            row = {"MB of text": f"{point['bytes'] / 1e6:.3g}"}
            tokenizer = BASE["vocabulary"]
            for how in ("learnt", "given"):
                point[how] = run_in_process(f"{ACTBENCH}:pack", folder=folder / how, text=text, tokenizer=tokenizer)
                tokenizer = point[how].pop("tokenizer")
                row[f"tokenizer {how}"] = f"{point[how]['seconds']:.3g} s, {point[how]['peak_bytes'] / 1e6:.0f} MB"
        points.append(point)
        rows.append({**row, "tokens": f"{point['given']['tokens']:,}"})
    growth = {
        f"{how}_{name}": exponents([{**point, **point[how]} for point in points], "bytes", cost)
        for how in ("learnt", "given")
        for name, cost in (("time", "seconds"), ("memory", "peak_bytes"))
    }
    results.data["text"] = {"points": points, "exponents": growth}
    results.table("Tokenising and packing by corpus size: time and peak process memory", rows, _exponents_note(growth))


def _exponents_note(growth: Json) -> str:
    powers = ", ".join(f"{name.replace('_', ' ')} {exponent['whole']:.2f}" for name, exponent in growth.items())
    return f"Scaling exponents: {powers}."


def _study_growth(results: Results, counts: Sequence[int]) -> None:
    """Times `actbench study run` and `actbench runs list` with increasing numbers of runs."""
    with TemporaryDirectory(prefix="actbench-growth-") as name:
        folder = Path(name)
        write_corpus(folder / "text.jsonl", 300_000)
        _time_study(folder / "first", 1)  # fills the caches
        trained = [{"runs": n, "seconds": _time_study(folder / str(n), n)} for n in counts]
        (template,) = list_runs(folder / "first")
        listed = []
        for n in LISTED:
            for i in range(n):
                copy = folder / f"listed-{n}" / f"run-{i:06d}"
                copy.mkdir(parents=True)
                for file in ("run.json", "manifest.json"):
                    shutil.copy(template.folder / file, copy)
            listed.append({"runs": n, "seconds": _time("runs", "list", "--runs", folder / f"listed-{n}", "--json")})
    lines = {"line": linear_fit(trained, "runs"), "list_line": linear_fit(listed, "runs")}
    results.data["studies"] = {"points": trained, "listed": listed, **lines}
    rows = [
        {"command": command, "number of runs": f"{point['runs']:,}", "seconds": f"{point['seconds']:.3g}"}
        for command, points in (("study run", trained), ("runs list", listed))
        for point in points
    ]
    results.table("Command time by number of runs", rows)


def _time_study(runs: Path, seeds: int) -> float:
    """Times a study that trains a two-layer GPT for 20 steps per seed, on the text.jsonl next to the folder `runs`."""
    recipe = {
        "name": "tiny",
        "model": {"family": "gpt", "n_layers": 2, "d_model": 64, "n_heads": 2, "d_ff": 256, "dropout": 0.0},
        "corpus": {"source": "files", "files": [str(runs.parent / "text.jsonl")]},
        "tokenizer": {"kind": "byte_bpe", "vocab_size": 1024},
        "batch": {"sequences": 8, "length": 64},
        "budget": {"steps": 20},
        "validation": {"sequences": 16},
    }
    experiment = {"recipe": "recipe.yaml", "axes": {"seed": list(range(seeds))}}
    write_json(runs.parent / "recipe.yaml", recipe)  # JSON is YAML
    write_json(runs.parent / "study.yaml", {"name": "tiny", "title": "Tiny runs", "experiments": [experiment]})
    return _time("study", "run", runs.parent / "study.yaml", "--runs", runs)


def _time(*arguments: str | Path) -> float:
    """Times an actbench command in a subprocess. If it fails, raises RunFailed with the last line of its stderr."""
    began = time.perf_counter()
    done = subprocess.run([sys.executable, "-P", "-m", "actbench", *arguments], capture_output=True, text=True)
    if done.returncode:
        last = (done.stderr.strip() or "no message").splitlines()[-1]
        raise RunFailed(f"actbench {arguments[0]} {arguments[1]} ended with exit code {done.returncode}: {last}")
    return time.perf_counter() - began
