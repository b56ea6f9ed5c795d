"""Patches for the local launcher's workers. They are spawned, and so do not have a test's monkeypatches."""

from functools import partial

from actbench.study.launchers import pool


def in_workers(monkeypatch, patch):
    """Has every new worker call `patch` first. It is pickled, so it must be a module's function, or its `partial`."""
    monkeypatch.setattr(pool, "run_module", partial(_patched, patch, pool.run_module))


def _patched(patch, run_module, *arguments):
    patch()
    run_module(*arguments)
