"""`actbench bench growth`: how time and memory grow with the size of a training step, a text and a study."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import linear_regression, median
from typing import Any

import numpy as np

from actbench.bench.comparison import quartiles, with_quartiles
from actbench.bench.harness import take_turns
from actbench.bench.peers import use_equal_threads, write_text
from actbench.bench.processes import run_side
from actbench.bench.results import Results
from actbench.bench.training_step import TrainingStep, hardware, small_recipe
from actbench.errors import BadInput, Problem, RunFailed, nearest
from actbench.nn.size import size as model_size
from actbench.store import list_runs
from actbench.store.atomic import write_json
from actbench.training.hardware import Hardware
from actbench.training.signals import interruptible

BASE = {"width": 128, "depth": 4, "length": 128, "batch": 8, "vocabulary": 4096}  # one varies, the others are fixed
AXES: dict[str, tuple[int, ...]] = {
    "width": (64, 128, 256, 512),
    "depth": (1, 2, 4, 8, 16),
    "length": (64, 128, 256, 512, 1024),
    "batch": (4, 8, 16, 32),
}
PARTS = (*AXES, "text", "studies")
LISTED = (1, 10, 100, 1000)  # runs in the folder that `runs list` is timed in
ROOM = 4  # disk space needed for packing, as a multiple of the text's size


def run(parts: Sequence[str] = (), *, rounds: int, text_mb: str, runs: str, output: Sequence[Path] = ()) -> Results:
    """Measures the named parts, by default all. `text_mb` and `runs` are lists such as "1,4,16".

    Raises BadInput listing every problem. A part that fails is recorded, and the others continue.
    """
    problems = [Problem("unknown part", part, hint=nearest(part, PARTS)) for part in parts if part not in PARTS]

    def parse_list(text: str, option: str, low: float, high: float, kind: type) -> list[Any]:
        try:
            numbers = sorted({kind(word) for word in text.split(",")})
        except ValueError:
            numbers = []
        if len(numbers) < 2 or not low <= numbers[0] <= numbers[-1] <= high:
            hint = f"two or more from {low:g} to {high:g}, as in 1,2,4"
            problems.append(Problem(f"'{text}' is not a list of distinct numbers", option, hint=hint))
        return numbers

    megabytes, counts = parse_list(text_mb, "--text-mb", 0.1, 1e6, float), parse_list(runs, "--runs", 1, 10_000, int)
    chosen = [part for part in PARTS if part in parts or not parts]
    if not problems and "text" in chosen:
        needed, folder = ROOM * 1e6 * megabytes[-1], tempfile.gettempdir()
        if needed > (free := shutil.disk_usage(folder).free):
            message = f"needs {needed / 1e9:.1f} GB in {folder}, where {free / 1e9:.1f} GB are free"
            problems.append(Problem(message, "--text-mb", hint="set TMPDIR to another folder, or take smaller texts"))
    if problems:
        raise BadInput(problems)
    machine = hardware()
    settings = {"parts": chosen, "rounds": rounds, "text_mb": megabytes, "runs": counts, "base": BASE}
    base = ", ".join(f"{name} {value}" for name, value in BASE.items())
    how = f"{machine.precision}, {'compiled' if machine.compiled else 'without a compiler'}; {rounds} rounds"
    data: dict[str, Any] = {"hardware": machine.facts(), "axes": [], "text": None, "studies": None}
    results = Results(["growth"], settings, f"{how}; base: {base}", output, data)
    jobs: dict[str, Callable[[], None]] = {
        **{axis: partial(step_growth, results, axis, rounds, machine) for axis in AXES},
        "text": partial(text_growth, results, [round(1e6 * size) for size in megabytes]),
        "studies": partial(study_growth, results, counts),
    }
    use_equal_threads()
    with interruptible("stopped"):
        results.measure({part: jobs[part] for part in chosen}, lambda _: "done")
    return results


def powers(sizes: Sequence[float], values: Sequence[float]) -> dict[str, Any]:
    """The exponent p with which positive values grow as size^p: over all sizes, and between consecutive sizes."""
    x, y = np.log(sizes), np.log(values)
    return {"whole": linear_regression(x, y).slope, "steps": (np.diff(y) / np.diff(x)).tolist()}


def line(sizes: Sequence[float], values: Sequence[float]) -> dict[str, float]:
    """value = fixed + each * size, by least squares of the relative errors; `worst` is the largest of them."""
    x, y = np.asarray(sizes, float), np.asarray(values, float)
    each, fixed = np.polyfit(x, y, 1, w=1 / y)
    return {"fixed": float(fixed), "each": float(each), "worst": float(np.abs((fixed + each * x) / y - 1).max())}


def step_growth(results: Results, axis: str, rounds: int, machine: Hardware) -> None:
    """Times a GPT's training step at each size along `axis`, interleaved: smallest, ..., largest, smallest, ..."""
    steps = []
    points: list[dict[str, Any]] = []
    for value in AXES[axis]:
        size = {**BASE, axis: value}
        width, vocabulary = size["width"], size["vocabulary"]
        model: dict[str, Any] = {
            "n_layers": size["depth"],
            "d_model": width,
            "n_heads": max(1, width // 32),
            "d_ff": 4 * width,
        }
        model |= {"layout": "llama", "dropout": 0.0}
        recipe = small_recipe("gpt", model, sequences=size["batch"], length=size["length"], vocabulary=vocabulary)
        steps.append(TrainingStep(recipe, machine))
        per_token = float(model_size(recipe.model, vocabulary, size["length"])["flops_per_token"])
        points.append({"value": value, "flops": recipe.tokens_per_step * per_token})
    measured = take_turns(*steps, rounds=rounds, device=machine.device)
    for point, step, side in zip(points, steps, measured, strict=True):
        point |= {"seconds": median(side.seconds), "quartiles": quartiles(side.seconds)}
        point |= {"held_bytes": step.held_bytes(), "peak_bytes": step.held_bytes() + side.memory_bytes}
    keys = {"time": "seconds", "flops": "flops", "memory": "peak_bytes"}
    exponents = {name: powers(AXES[axis], [point[key] for point in points]) for name, key in keys.items()}
    rows = []
    for i, point in enumerate(points):
        by = {name: f"{exponents[name]['steps'][i - 1]:.2f}" if i else None for name in keys}
        rows.append(
            {
                axis: str(point["value"]),
                "a step, in ms": with_quartiles(1000 * point["seconds"], [1000 * q for q in point["quartiles"]], ".3g"),
                "GFLOP": f"{point['flops'] / 1e9:.3g}",
                "tensors' peak": f"{point['peak_bytes'] / 1e6:.3g} MB",
                "time grows by the power": by["time"],
                "FLOPs by": by["flops"],
                "memory by": by["memory"],
            }
        )
    results.table(f"A training step against its {axis}", rows)
    nearest_line = line(AXES[axis], [point["seconds"] for point in points])
    results.data["axes"].append({"axis": axis, "points": points, "exponents": exponents, "line": nearest_line})


def text_growth(results: Results, sizes: Sequence[int]) -> None:
    """Packs each text twice, in separate processes: first training a tokenizer on it, then reusing that tokenizer."""
    points, rows = [], []
    for size in sizes:
        with tempfile.TemporaryDirectory(prefix="actbench-growth-") as name:
            folder, text = Path(name), Path(name) / "text.jsonl"
            point: dict[str, Any] = {"bytes": write_text(text, size)}
            tokenizer: int | Path = BASE["vocabulary"]
            for how in ("learnt", "given"):
                function = "actbench.bench.actbench_side:pack"
                point[how] = run_side(function, folder=folder / how, text=text, tokenizer=tokenizer)
                tokenizer = Path(point[how].pop("tokenizer"))
        points.append(point)
        packings = [point["learnt"], point["given"]]
        costs = [f"{packing['seconds']:.3g} s, {packing['peak_bytes'] / 1e6:.0f} MB" for packing in packings]
        rows.append(
            {
                "MB of text": f"{point['bytes'] / 1e6:.3g}",
                "tokens": f"{point['given']['tokens']:,}",
                "packing and learning a tokenizer": costs[0],
                "packing with a ready one": costs[1],
            }
        )
    exponents = {
        f"{how}_{name}": powers([point["bytes"] for point in points], [point[how][key] for point in points])
        for how in ("learnt", "given")
        for name, key in (("time", "seconds"), ("memory", "peak_bytes"))
    }
    results.table("Packing against the text's size: seconds, and the process's peak memory", rows)
    results.data["text"] = {"points": points, "exponents": exponents}


def study_growth(results: Results, counts: Sequence[int]) -> None:
    """Times `actbench study run` and `actbench runs list` with increasing numbers of runs."""
    with tempfile.TemporaryDirectory(prefix="actbench-growth-") as name:
        folder = Path(name)
        write_text(folder / "text.jsonl", 300_000)
        points = []
        for number, n in enumerate((1, *counts)):  # the first study fills the caches and is not counted
            study, runs = write_study(folder, n), folder / f"runs-{number}"
            points.append({"runs": n, "seconds": _seconds("study", "run", str(study), "--runs", str(runs))})
        (model, *_) = list_runs(folder / "runs-0")
        listed = []
        for n in LISTED:
            for i in range(n):
                copy = folder / "listed" / f"run-{i:06d}"
                if not copy.exists():
                    copy.mkdir(parents=True)
                    for file in ("run.json", "manifest.json"):
                        shutil.copy(model.folder / file, copy)
            listed.append({"runs": n, "seconds": _seconds("runs", "list", "--runs", str(folder / "listed"), "--json")})
    rows, lines = [], []
    for command, timed in {"study run": points[1:], "runs list": listed}.items():
        rows += [{"command": command, "runs": f"{p['runs']:,}", "seconds": f"{p['seconds']:.3g}"} for p in timed]
        lines.append(line([point["runs"] for point in timed], [point["seconds"] for point in timed]))
    results.table("Commands against the number of runs", rows)
    results.data["studies"] = {"points": points[1:], "line": lines[0], "listed": listed, "list_line": lines[1]}


def write_study(folder: Path, runs: int) -> Path:
    """Writes a study whose runs differ in their seeds, and its recipe: a two-layer GPT, 20 steps."""
    recipe = {
        "name": "tiny",
        "model": {"family": "gpt", "n_layers": 2, "d_model": 64, "n_heads": 2, "d_ff": 256, "dropout": 0.0},
        "corpus": {"source": "files", "files": [str(folder / "text.jsonl")]},
        "tokenizer": {"kind": "byte_bpe", "vocab_size": 1024},
        "batch": {"sequences": 8, "length": 64},
        "budget": {"steps": 20},
        "validation": {"sequences": 16},
    }
    write_json(folder / "recipe.yaml", recipe)  # JSON is YAML
    path = folder / f"study-{runs}.yaml"
    experiment = {"recipe": "recipe.yaml", "axes": {"seed": list(range(runs))}}
    write_json(path, {"name": f"study-{runs}", "title": "Tiny runs", "experiments": [experiment]})
    return path


def _seconds(*arguments: str) -> float:
    """Times the command as a process. Raises RunFailed with its last line."""
    began = time.perf_counter()
    done = subprocess.run([sys.executable, "-P", "-m", "actbench", *arguments], capture_output=True, text=True)
    if done.returncode:
        last = (done.stderr.strip() or "it said nothing").splitlines()[-1]
        raise RunFailed(f"actbench {arguments[0]} {arguments[1]} ended with exit code {done.returncode}: {last}")
    return time.perf_counter() - began
