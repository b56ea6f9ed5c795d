"""Keeps the import path of a module that moved into a folder of its package.

Users' files, also those that runs keep, may import `actbench.activations.rational`, which is the module
`actbench.activations.functions.rational`. Both paths lead to one module object.
"""

import importlib
import sys
from collections.abc import Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType


class MovedModules(MetaPathFinder, Loader):
    """Finds `actbench.PACKAGE.MODULE` in a folder of PACKAGE. Python asks it only after its own finders have failed."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        package, _, module = name.rpartition(".")
        if not path or not package.startswith("actbench."):
            return None
        files = list(Path(path[0]).glob(f"*/{module}.py"))
        if len(files) != 1:
            return None
        return ModuleSpec(name, self, loader_state=f"{package}.{files[0].parent.name}.{module}")

    def exec_module(self, module: ModuleType) -> None:
        """Python returns what sys.modules holds after this call, so the empty `module` is dropped."""
        assert module.__spec__ is not None
        sys.modules[module.__name__] = importlib.import_module(module.__spec__.loader_state)
