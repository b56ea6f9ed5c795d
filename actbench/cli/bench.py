"""`actbench bench`: benchmark time and memory on this machine."""

from __future__ import annotations

import math
import os
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from actbench.cli.options import JsonOption, RecipeOption, SetOption
from actbench.cli.output import print_json, terminal_width
from actbench.errors import BadInput, Problem, RunFailed
from actbench.messages import log

if TYPE_CHECKING:
    from actbench.bench.harness import Results


def _writable(paths: list[Path] | None) -> list[Path] | None:
    """Returns the paths. Raises BadInput, before anything is measured, if any of them cannot take the results."""
    problems = []
    for path in paths or []:
        if path.suffix not in (".md", ".json"):
            problems.append(Problem(f"cannot write '{path.suffix}' files", str(path), hint="use .md or .json"))
        elif not path.parent.is_dir():
            problems.append(Problem(f"no such folder: {path.parent}", str(path)))
        elif path.suffix == ".md" and (page := _page(path)) and not re.search(r"<!-- actbench bench .* -->\n", page):
            hint = "add the lines <!-- actbench bench peers --> and <!-- end of actbench bench peers -->, or the like"
            problems.append(Problem("has no marked section for the results", str(path), hint=hint))
    if problems:
        raise BadInput(problems)
    return paths


OutputOption = Annotated[
    list[Path] | None,
    typer.Option(
        "-o",
        "--output",
        help="Also write the results to a .json file, or to their section of a .md page.",
        callback=_writable,
    ),
]

app = typer.Typer(no_args_is_help=True, help="Benchmark time and memory on this machine.")


@app.command()
def activations(
    name: Annotated[
        list[str] | None, typer.Argument(help="Activations, registered or mine.py:MyAct. Default: all learnable.")
    ] = None,
    dtypes: Annotated[str, typer.Option(help="Input dtypes: fp32, bf16.")] = "fp32,bf16",
    modes: Annotated[str, typer.Option(help="Execution modes: eager, compiled (as in training).")] = "eager,compiled",
    shapes: Annotated[str, typer.Option(help="Rows and width of the inputs.")] = "2048x3072,8192x1024",
    rounds: Annotated[
        int, typer.Option(min=2, help="Timing rounds, alternating between GELU and the activation.")
    ] = 30,
    peers: Annotated[bool, typer.Option("--peers", help="Also time third-party raf and poly_norm code.")] = False,
    in_model: Annotated[
        bool, typer.Option("--in-model", help="Also time whole training steps of a BERT and a GPT.")
    ] = False,
    sequences: Annotated[int, typer.Option(min=1, help="128-token sequences per --in-model step.")] = 16,
    output: OutputOption = None,
    as_json: JsonOption = False,
) -> None:
    """Measure the time and peak memory of activations' forward and backward passes, relative to GELU.

    Example: actbench bench activations raf --modes compiled --dtypes fp32 --shapes 2048x3072
    """
    from actbench.bench.activations import run

    lists = {"dtypes": _split(dtypes), "modes": _split(modes), "shapes": _split(shapes)}
    results = run(name or [], **lists, rounds=rounds, peers=peers, in_model=in_model, sequences=sequences)
    _report(results, output, as_json)


@app.command()
def peers(
    name: Annotated[
        list[str] | None, typer.Argument(help="Comparisons, as in gpt-loop. Default: all for this device.")
    ] = None,
    rounds: Annotated[int, typer.Option(min=2, help="Timing rounds, alternating between the two implementations.")] = 8,
    glue: Annotated[
        Path | None, typer.Option(help="A folder with GLUE's TSV files, for glue-cola and glue-rte.")
    ] = None,
    output: OutputOption = None,
    as_json: JsonOption = False,
) -> None:
    """Measure actbench's speed-up over alternatives: Hugging Face's Trainer and a plain training loop.

    Alternatives that are not installed are skipped. The full benchmark takes about 15 minutes.

    Example: actbench bench peers gpt-loop tokenising --rounds 5
    """
    from actbench.bench.peers import run

    _report(run(name or [], rounds=rounds, glue=glue), output, as_json)


@app.command()
def step(
    recipe: RecipeOption,
    overrides: SetOption = None,
    steps: Annotated[int, typer.Option(min=2, help="Steps to measure, after three warm-up steps.")] = 20,
    peak: Annotated[float | None, typer.Option(help="The hardware's peak TFLOP/s. Default: measured.")] = None,
    output: OutputOption = None,
    as_json: JsonOption = False,
) -> None:
    """Profile a recipe's training step: time per phase and per kernel, and utilisation of the machine's peak.

    Trains on the recipe's own data and leaves no run behind.

    Example: actbench bench step --recipe nano/bert-local --set model.activation.name=raf --steps 30
    """
    began = time.perf_counter()
    os.environ.setdefault("TORCH_CPP_LOG_LEVEL", "ERROR")  # or the profiler warns about untracked allocations
    from actbench.config import load_recipe

    if peak is not None and not 0 < peak < math.inf:
        raise BadInput(Problem(f"{peak:g} is not a valid peak", "--peak", hint="TFLOP/s, above 0, as in 0.4"))
    resolved = load_recipe(recipe, overrides or [])
    from actbench.bench.training_step import run

    _report(run(resolved, steps=steps, tflops=peak, began=began), output, as_json)


@app.command()
def growth(
    part: Annotated[
        list[str] | None, typer.Argument(help="What to vary: width, depth, length, batch, text, studies. Default: all.")
    ] = None,
    rounds: Annotated[int, typer.Option(min=2, help="Timing rounds, alternating between the sizes.")] = 7,
    text_mb: Annotated[str, typer.Option(help="Corpus sizes to tokenise and pack, in MB.")] = "1,4,16,64",
    runs: Annotated[str, typer.Option(help="Numbers of runs in the studies.")] = "1,2,4,8",
    output: OutputOption = None,
    as_json: JsonOption = False,
) -> None:
    """Measure how time and memory grow with width, depth, sequence length, batch size, corpus size and number of runs.

    Works in temporary folders and leaves no run behind. The full benchmark takes a few minutes on two cores.

    Example: actbench bench growth length text --text-mb 10,100,1000
    """
    from actbench.bench.growth import run

    _report(run(part or [], rounds=rounds, text_mb=_split(text_mb), runs=_split(runs)), output, as_json)


@app.command()
def tricks(
    name: Annotated[list[str] | None, typer.Argument(help="Optimisations, as in loss-by-parts. Default: all.")] = None,
    models: Annotated[str, typer.Option(help="Model families: bert, gpt.")] = "bert,gpt",
    layers: Annotated[int, typer.Option(min=1, help="Model depth.")] = 4,
    width: Annotated[int, typer.Option(min=8, help="Model width, a multiple of 8.")] = 256,
    vocabulary: Annotated[int, typer.Option(min=300, help="Vocabulary size.")] = 8192,
    sequences: Annotated[int, typer.Option(min=1, help="Sequences per step, of 128 tokens each.")] = 16,
    rounds: Annotated[
        int, typer.Option(min=2, help="Timing rounds, alternating with and without the optimisation.")
    ] = 5,
    output: OutputOption = None,
    as_json: JsonOption = False,
) -> None:
    """Ablate each optimisation of the training step: time the same step with and without it.

    A full run takes several minutes on two cores, mostly for compilation.

    Example: actbench bench tricks loss-by-parts fused-adamw --models gpt --sequences 64 --rounds 10
    """
    from actbench.bench.optimisations import run

    sizes = {"layers": layers, "width": width, "vocabulary": vocabulary, "sequences": sequences}
    _report(run(name or [], families=_split(models), rounds=rounds, sizes=sizes), output, as_json)


def _split(text: str) -> list[str]:
    """The distinct items of a comma-separated list."""
    return list(dict.fromkeys(item.strip() for item in text.split(",")))


def _page(path: Path) -> str:
    return path.read_text(encoding="utf-8") if path.exists() else ""


def _report(results: Results, output: list[Path] | None, as_json: bool) -> None:
    """Writes the files and prints the results. Raises RunFailed when something could not be measured."""
    from actbench.store.atomic import write_json, write_text

    for path in output or []:
        if path.suffix == ".json":
            write_json(path, results.data)
        else:
            write_text(path, results.fill(_page(path)))
        log.info(f"wrote {path}")
    if as_json:
        print_json(results.data)
    else:
        print(results.to_text(terminal_width()), end="")
    if failed := results.data["failed"]:
        raise RunFailed("could not measure\n" + "\n".join(failed))
