"""A side of a comparison that logs its steps. It has its own file, so that its process imports no torch."""

import os
import signal


def work(gate, *, log, name="a", fails=""):
    """Takes six steps. `fails` selects a failure."""
    if fails == "error":
        raise ArithmeticError("no steps")
    if fails == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
    for step in range(0 if fails else 6):
        with log.open("a") as file:
            file.write(f"{name}{step} ")
        gate.step_done()
    return {"name": name}
