"""Runs on disk: one folder per run, locked while it is written, immutable once its manifest exists."""

from actbench.store.run import FINDINGS, Run, find_run, identity_hash, list_runs
from actbench.store.writer import RunWriter, claim, environment

__all__ = ["FINDINGS", "Run", "RunWriter", "claim", "environment", "find_run", "identity_hash", "list_runs"]
