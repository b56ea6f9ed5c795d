"""The output of `actbench activations formula`: the Python file, the table, the figure and the suggested command."""

import hashlib
import shlex
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import torch

from actbench.activations.plain_code import NotWritten, body_of
from actbench.analysis.cohorts import cohorts
from actbench.analysis.formula.learned import Learned, learned_functions
from actbench.analysis.formula.simple import fit_families
from actbench.analysis.grids import GRID_SEED
from actbench.config.placement import LAYER, short_name
from actbench.errors import BadInput, Problem, strip_control_chars
from actbench.report.figures.colours import MUTED, PALETTE
from actbench.report.figures.drawing import Line, LinePanel, line_figure, save
from actbench.report.numbers import plural
from actbench.report.tables.table import Table, number, text
from actbench.store import Run
from actbench.store.atomic import write_text

HEADER = "# Written by `actbench activations formula`, which replaces it only if it is unedited (checksum {})."
BINS = 64
TRY_LAYERS = 2  # the depth of the GPT that `actbench try` trains
EXACT = '''

LAYERS = [{names}]


def exact({inputs}, layer_idx: int):
    """The function of that layer, counted from 0."""
    if layer_idx >= len(LAYERS):
        raise ValueError(f"exact has the functions of {{len(LAYERS)}} layers, and this model has more: use simple")
    return LAYERS[layer_idx]({inputs})
'''


class Formulas:
    """Closed-form formulas for the activations that the runs learned.

    `simple` is the best fit to all layers of all runs, and `exact` reproduces each layer of the first run. Raises
    BadInput if the runs have no learned function.
    """

    def __init__(self, runs: Sequence[Run]):
        self.runs = runs
        self.by_run = learned_functions(runs)
        self.layers = [layer for layers in self.by_run for layer in layers]
        self.families = fit_families(self.layers)
        self.bodies: list[list[str]] = []  # the lines of code of `exact`, by layer
        self.why_no_exact = ""
        try:
            self.bodies = _bodies(self.by_run[0])
        except NotWritten as reason:
            self.why_no_exact = str(reason)

    def source(self) -> str:
        """Returns the source code of the Python file, which imports only torch."""
        best, first = self.families[0], self.runs[0]
        is_gated = self.layers[0].module.gated
        inputs, result = ("x, value", f"({best.expression}) * value") if is_gated else ("x", best.expression)
        learned = f"what {short_name(first.activation)} learned in {plural(len(self.runs), 'run')}"
        docstring = f'"""A {best.family} function, fitted to {learned}."""'
        code = f"\n\ndef simple({inputs}):\n    {docstring}\n    return {result}\n"
        if self.bodies:
            code += f"\n\n# The functions that {first.id} learned.\n"
            definitions = [[f"def layer_{n}({inputs}):", *body] for n, body in enumerate(self.bodies)]
            code += "\n\n".join("\n    ".join(lines) + "\n" for lines in definitions)
            code += EXACT.format(names=", ".join(f"layer_{n}" for n in range(len(self.bodies))), inputs=inputs)
        imports = {"torch.": "import torch\n", "F.": "import torch.nn.functional as F\n"}
        code = "".join(line for name, line in imports.items() if name in code) + code
        return f"{_header(code)}\n{code}"

    def write(self, path: Path) -> None:
        """Writes the Python file. Raises BadInput if `check_output` refuses the path."""
        check_output(path)
        path.parent.mkdir(parents=True, exist_ok=True)
        write_text(path, self.source())

    def table(self) -> Table:
        """Returns a table with a row per function family: its fitted formula and its error. The best fit is first."""
        columns = [text("family"), text("formula", "expression"), number("error", show=_percent)]
        title = f"Fits to {plural(len(self.layers), 'learned function')} of {plural(len(self.runs), 'run')}"
        return Table.of("formulas", title, columns, map(asdict, self.families), self.notes())

    def notes(self) -> list[str]:
        """Returns notes that define the error, and name what could not be done."""
        notes = [
            "Error: the RMS error on the layers' actual inputs, divided by the standard deviation of their outputs. It "
            "includes the variation between layers and runs. The first row is `simple`. Only training can show how "
            "good it is."
        ]
        variants = [variant for cohort in cohorts(self.runs) for variant in cohort.variants]
        if len(variants) > 1:
            notes.append(f"The runs differ in more than their seeds: the fit pools runs of {len(variants)} set-ups.")
        if self.why_no_exact:
            notes.append(f"There is no `exact`: {self.why_no_exact}.")
        elif len(self.bodies) != TRY_LAYERS:
            notes.append(f"`exact` needs a model of {plural(len(self.bodies), 'layer')}, which the command below sets.")
        return notes

    def command(self, path: Path) -> str:
        """Returns the `actbench try` command that evaluates the formulas, on seeds that were not used for the fit."""
        functions = [f"{path}:simple", f"{path}:exact"] if self.bodies else [f"{path}:simple"]
        first_seed = 1 + max((run.seed for run in self.runs if run.seed != GRID_SEED), default=-1)
        words = ["actbench", "try", *functions, "--against", "relu2", "--set", f"seed={first_seed}"]
        if self.bodies and len(self.bodies) != TRY_LAYERS:
            words += ["--set", f"model.n_layers={len(self.bodies)}"]
        return strip_control_chars(shlex.join(words))

    def facts(self, path: Path) -> dict[str, object]:
        """Returns the results as JSON data."""
        return {
            "file": str(path),
            "runs": [run.id for run in self.runs],
            "families": list(map(asdict, self.families)),
            "exact_of": self.runs[0].id if self.bodies else None,
            "notes": self.notes(),
            "command": self.command(path),
        }

    def plot(self, path: Path) -> None:
        """Draws a panel for each function family: its fit, the learned functions, and a histogram of their inputs."""
        inputs = torch.cat([layer.x for layer in self.layers])
        low, high = inputs.quantile(inputs.new_tensor([0.002, 0.998])).tolist()
        x = torch.linspace(low, high, 200, dtype=torch.float64)
        counts, edges = inputs.histogram(BINS, range=(low, high))
        histogram = Line("", MUTED, edges.numpy(), counts.numpy())
        learned = [Line("learned", MUTED, x.numpy(), layer.at(x).numpy(), width=0.7) for layer in self.layers]
        panels = []
        for formula in self.families:
            fit = Line("fit", PALETTE[1], x.numpy(), formula.at(x).numpy(), width=1.8)
            title = f"{formula.family}: {_percent(formula.error)}"
            panels.append(LinePanel(title, "input", "output", [*learned, fit], inputs=[histogram]))
        save(line_figure(panels), path)


def check_output(path: Path) -> None:
    """Raises BadInput unless `path` is a new Python file, or an unedited file that this command wrote earlier."""
    if path.suffix != ".py":
        raise BadInput(Problem("the file must end in .py", str(path)))
    if not path.exists():
        return
    first_line, _, code = path.read_text(encoding="utf-8", errors="replace").partition("\n")
    if first_line != _header(code):
        raise BadInput(Problem("exists, and your edits would be lost", str(path), hint="give another name with -o"))


def _header(code: str) -> str:
    return HEADER.format(hashlib.sha256(code.encode()).hexdigest()[:8])


def _bodies(layers: Sequence[Learned]) -> list[list[str]]:
    if [layer.slot for layer in layers] != [f"{LAYER}{index}" for index in range(len(layers))]:
        raise NotWritten("each expert has a function of its own")
    return [body_of(layer.module) for layer in layers]


def _percent(fraction: float) -> str:
    return f"{100 * fraction:.1f}%"
