"""The import paths of released modules that have moved.

Users' files, also those that runs keep, may import `actbench.activations.rational`, which is the module
`actbench.activations.functions.rational`. Both paths lead to one module object.
"""

import importlib
import sys
from collections.abc import Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType

# By folder, the modules that were directly in the package above it. A new module needs no entry.
MOVED = {
    "activations.custom": "adapter check check_subject loading",
    "activations.functions": "classic coefficients fitting gated piecewise poly_norm polynomial radial rational smooth",
    "config.reading": "problems resolve yaml_source",
    "data.corpus": "builtin documents overlap prose shards split",
    "data.tasks": "encoding glue probes requests squad",
    "data.tokens": "batches document_encoder packing tokenizer",
    "evaluation.inspection": "weight_rank",
    "evaluation.zero_shot": "harness scoring",
    "nn.moe": "experts router",
    "report.figures": "results",
    "report.tables": "table",
    "training.finetuning": "finetune trainable",
    "training.hf": "export_model import_model",
    "training.optimization": "optimizer",
    "training.runtime": "distributed hardware loggers peak processes signals",
}
ALIASES = {
    f"actbench.{folder.partition('.')[0]}.{module}": f"actbench.{folder}.{module}"
    for folder, modules in MOVED.items()
    for module in modules.split()
}
ALIASES["actbench.analysis.formula.exact"] = "actbench.activations.plain_code"
for released in ("training.memory", "training.runtime.memory"):
    ALIASES[f"actbench.{released}"] = "actbench.training.runtime.machine"

# All of `try` is in actbench.trial.
OF_TRIAL = {
    "study.trial": "trial",
    "study.trial.comparison": "trial.results.comparison",
    "study.trial.conclusions": "trial.results.conclusions",
    "study.trial.summary": "trial.results.summary",
    "report.trial": "trial.results",
    "analysis.advice": "trial.results.evidence",
}
for name in ("checks", "defaults", "ladder", "plan", "request", "run", "scales", "settings", "timing"):
    OF_TRIAL[f"study.trial.{name}"] = f"trial.{name}"
for name in ("advice", "figure", "result", "table"):
    OF_TRIAL[f"report.trial.{name}"] = f"trial.results.{name}"
ALIASES |= {f"actbench.{released}": f"actbench.{module}" for released, module in OF_TRIAL.items()}

# The released paths of modules that recipes name. They are part of runs' names, so runs go on recording them.
RECORDED_AS = {
    f"actbench.experiments.{module}": f"actbench.study.{module}"
    for module in ("controls", "formulas", "found", "found_muon")
}
ALIASES |= {released: module for module, released in RECORDED_AS.items()}


class Aliases(MetaPathFinder, Loader):
    """Imports an alias when it is asked for. It must come before Python's own finders.

    They would find the files of a package that has moved, and load each a second time under its released name.
    Entries in sys.modules would need no finder, but would have to import all of these modules, and torch, at once.
    """

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in ALIASES else None

    def exec_module(self, module: ModuleType) -> None:
        """Python returns what sys.modules holds after this call, so the empty `module` is dropped."""
        sys.modules[module.__name__] = importlib.import_module(ALIASES[module.__name__])
