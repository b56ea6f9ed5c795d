"""Where a trial trains: the runs folder, the launcher, and the number of parallel runs."""

import shlex
import shutil
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from actbench.config import Recipe
from actbench.errors import BadInput, Problem
from actbench.files import RUNS
from actbench.study import launchers
from actbench.study.graph import Graph
from actbench.study.launchers.local import default_jobs


@dataclass(frozen=True)
class Machine:
    """The options of `try` that affect no result. `options` are the launcher's, including `jobs`."""

    runs: Path
    launcher: str = "local"
    options: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_local(self) -> bool:
        return self.launcher == "local"

    @property
    def arguments(self) -> str:
        """The command-line options that select this machine; empty for the default."""
        words = [] if self.is_local else ["--launcher", self.launcher]
        for key, value in self.options.items():
            words += ["--jobs", value] if key == "jobs" else ["--launcher-set", f"{key}={value}"]
        if self.runs != RUNS:
            words += ["--runs", str(self.runs)]
        return shlex.join(words)

    def jobs(self, recipes: Sequence[Recipe]) -> int:
        """Returns how many runs of these recipes train at a time. A cluster counts as one, unless `jobs` is given."""
        if self.options.get("jobs", "").isdecimal():  # the launcher rejects anything else
            return max(1, int(self.options["jobs"]))
        return default_jobs(recipes) if self.is_local else 1

    def open_launcher(self, graph: Graph) -> launchers.Launcher:
        options = dict(self.options)
        if self.is_local:
            recipes = {node.model: node.plan.recipe for node in graph.nodes}
            options.setdefault("jobs", str(self.jobs(list(recipes.values()))))
        return launchers.open_launcher(self.launcher, graph.runs, graph.folder, options)


def check_disk(folder: Path, n_bytes: float, hint: str) -> None:
    """Raises BadInput unless the folder's disk has room for this many bytes."""
    existing = next(path for path in (folder, *folder.resolve().parents) if path.exists())
    free = shutil.disk_usage(existing).free
    if n_bytes > free:
        message = f"training needs {disk_size(n_bytes)} of disk, and {disk_size(free)} are free"
        raise BadInput(Problem(message, str(folder), hint=hint))


def disk_size(n_bytes: float) -> str:
    return f"{n_bytes / 1e9:,.1f} GB" if n_bytes >= 1e9 else f"{n_bytes / 1e6:,.1f} MB"
