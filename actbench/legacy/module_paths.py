"""Four modules of actbench.experiments were in actbench.study, and runs record them under that path.

A run keeps such an activation as a file of one line, `from actbench.study.found import raf_simple`. The run's name
hashes that line, so new runs write it too.
"""

RECORDED_AS = {
    f"actbench.experiments.{module}": f"actbench.study.{module}"
    for module in ("controls", "formulas", "found", "found_muon")
}
MOVED_TO = {recorded: module for module, recorded in RECORDED_AS.items()}


def with_current_import(code: bytes) -> bytes:
    """Returns a run's one-line file with the module's path of today. Any other code is returned as it is."""
    for recorded, module in MOVED_TO.items():
        if code.startswith(f"from {recorded} import ".encode()):
            return code.replace(recorded.encode(), module.encode(), 1)
    return code
