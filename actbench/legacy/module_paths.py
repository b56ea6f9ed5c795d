"""Maps four modules of actbench.experiments to their former paths in actbench.study.

A run stores an activation from these modules as a one-line file, such as `from actbench.study.found import raf_simple`.
The run's name hashes that line, so new runs write the former path too.
"""

RECORDED_AS = {
    f"actbench.experiments.{module}": f"actbench.study.{module}"
    for module in ("controls", "formulas", "found", "found_muon")
}
MOVED_TO = {recorded: module for module, recorded in RECORDED_AS.items()}


def with_current_import(code: bytes) -> bytes:
    """Rewrites a run's one-line file to import from the module's current path. Other code is returned unchanged."""
    for recorded, module in MOVED_TO.items():
        if code.startswith(f"from {recorded} import ".encode()):
            return code.replace(recorded.encode(), module.encode(), 1)
    return code
