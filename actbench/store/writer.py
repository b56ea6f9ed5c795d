"""Writes a run's folder: locks it, appends metrics, and commits it with a manifest."""

import contextlib
import hashlib
import json
import os
import platform
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Mapping
from datetime import UTC, datetime
from pathlib import Path

from actbench import __version__
from actbench.errors import BadInput, Problem
from actbench.store.atomic import append, flush, sha256, write_json, write_text
from actbench.store.cuda import has_cuda
from actbench.store.rows import Row, read_rows
from actbench.store.run import FINDINGS, FORMAT, LEFT_OUT, Run, data_sha256, lock_of
from actbench.store.schema import Description, Environment, Failure, Manifest, RunInfo, Summary

JOURNALS = ("tensorboard", "trackio", "wandb", "mlflow")  # loggers' folders, which may change after a run has ended
LOCK_TIMEOUT_S = 1.0  # how long to wait for a run's lock, which a status check may hold briefly
UNRECORDED = ("checkpoints", *JOURNALS, "manifest.json", "failure.json", LEFT_OUT)
SEALED = ("run.json", "recipe.yaml", "tokenizer.json", "metrics.jsonl", "activation-*.py", "activation-*/**/*")
RECORDS = ("run.json", "recipe.yaml", FINDINGS)  # the files in which a run records paths
START_OVER = "remove the run's folder to start over"
LIBRARIES = ("torch", "lightning", "tokenizers", "datasets", "numpy", "scipy", "safetensors")


@contextlib.contextmanager
def claim(folder: Path) -> Iterator[RunWriter]:
    """Creates the folder and holds its lock. Raises BadInput if another process is training into it."""
    from filelock import Timeout

    folder.mkdir(parents=True, exist_ok=True)
    lock = lock_of(folder)
    with contextlib.suppress(OSError):  # a copying tool may have left a link or an empty folder in its place
        path = Path(lock.lock_file)
        if path.is_symlink():
            path.unlink()
        else:
            path.rmdir()
    try:
        lock.acquire(timeout=LOCK_TIMEOUT_S)
    except Timeout:
        raise BadInput(Problem(f"another process is training {folder}", hint="wait for it, or stop it first")) from None
    try:
        for leftover in folder.rglob(".*.partial"):  # left by a process that was killed during a write
            leftover.unlink()
        yield RunWriter(folder)
    finally:
        lock.release()


class RunWriter:
    """Writes a run's folder. Only the process that holds the folder's lock may write to it; see `claim`."""

    def __init__(self, folder: Path):
        self.folder = folder
        self.checkpoint = folder / "checkpoints" / "last.ckpt"
        self.metrics_path = folder / "metrics.jsonl"

    def describe(self, info: Description) -> None:
        """Writes run.json, which describes the run before it starts."""
        record: RunInfo = {"format": FORMAT, "id": self.folder.name, "created": _now(), **info}
        write_json(self.folder / "run.json", record)

    def log(self, row: Row) -> None:
        append(self.metrics_path, json.dumps(row, allow_nan=False) + "\n")

    def file_hashes(self) -> dict[str, tuple[int, str]]:
        """The size and sha256 of each file needed to resume, to be stored with the checkpoint."""
        self._flush_metrics()
        hashes = {}
        for pattern in SEALED:
            for path in self.folder.glob(pattern):
                if path.is_file():
                    hashes[path.relative_to(self.folder).as_posix()] = _size_and_hash(path.read_bytes())
        return hashes

    def check_hashes(self, hashes: Mapping[str, tuple[int, str]]) -> None:
        """Raises BadInput naming the files that changed since `hashes` were taken; metrics.jsonl may have grown."""
        problems = []
        in_manifest = Run(self.folder).file_hashes
        for name, (size, digest) in hashes.items():
            if name in RECORDS and name in in_manifest:  # an export may have rewritten these files and the manifest
                continue
            path = self.folder / name
            data = path.read_bytes() if path.is_file() else b""
            sealed_part = data[:size] if path == self.metrics_path else data
            if _size_and_hash(sealed_part) != (size, digest):
                message = "changed since the last checkpoint was saved" if data else "missing or empty"
                problems.append(Problem(message, str(path), hint=f"put it back, or {START_OVER}"))
        if problems:
            raise BadInput(problems)

    def keep_metrics_until(self, step: int, hashes: Mapping[str, tuple[int, str]] | None = None) -> None:
        """Drops the rows that a resumed run will write again: those after `step`, and an incomplete last line.

        If the checkpoint's `hashes` are given, truncates the file to the size recorded there. That also drops anything
        that a power cut has corrupted.
        """
        if hashes is not None:
            size, _ = hashes[self.metrics_path.name]
            os.truncate(self.metrics_path, size)
        else:
            rows = [json.dumps(row) + "\n" for row in read_rows(self.metrics_path) if row["step"] <= step]
            write_text(self.metrics_path, "".join(rows))

    def begin(self) -> None:
        """Starts a new attempt by clearing the recorded failure of the previous one."""
        (self.folder / "failure.json").unlink(missing_ok=True)

    def fail(self, reason: str, *, diverged: bool = False, leaked: bool = False) -> None:
        """Records why the run could not finish, and whether it diverged or leaked information from future tokens."""
        failure = Failure(failed=_now(), reason=reason, diverged=diverged, leaked=leaked)
        write_json(self.folder / "failure.json", failure)

    def commit(self, summary: Summary) -> Run:
        """Writes the manifest, after which the run is finished and immutable."""
        self.begin()
        self._flush_metrics()
        files = {name: sha256(self.folder / name) for name in files_in(self.folder, UNRECORDED)}
        manifest: Manifest = {
            "format": FORMAT,
            "id": self.folder.name,
            "finished": _now(),
            "summary": summary,
            "files": files,
        }
        write_json(self.folder / "manifest.json", {**manifest, "sha256": data_sha256(manifest)})
        return Run(self.folder)

    def _flush_metrics(self) -> None:
        if self.metrics_path.exists():
            flush(self.metrics_path)


class PlannedRun(ABC):
    """A run that may not exist yet."""

    @property
    @abstractmethod
    def folder(self) -> Path:
        """The run's folder, whose name ends in a hash of everything that the result depends on."""

    @property
    def run(self) -> Run:
        return Run(self.folder)

    def write_once(self, write: Callable[[RunWriter], object]) -> Run:
        """Locks the folder and calls `write`, unless the run is already finished.

        `write` must describe and commit the run. Raises BadInput if another process holds the lock.
        """
        if not self.run.is_finished:
            with claim(self.folder) as writer:
                if not self.run.is_finished:  # another process may have finished it meanwhile
                    write(writer)
        return self.run


def files_in(folder: Path, without: Collection[str]) -> list[str]:
    """The names of a run's files. Skips hidden files, such as .DS_Store, and the files and folders in `without`."""
    names = []
    for path in sorted(folder.rglob("*")):
        parts = path.relative_to(folder).parts
        is_hidden = any(part.startswith(".") for part in parts)
        if path.is_file() and parts[0] not in without and not is_hidden:
            names.append("/".join(parts))
    return names


def environment() -> Environment:
    """The machine, Python and the versions of the numerical libraries, for a run's record."""
    from importlib import metadata  # both imports are slow, and only new runs need them

    import torch

    record: Environment = {
        "actbench": __version__,
        "python": platform.python_version(),
        "platform": platform.platform(),
        "processor": _processor(),
        "cores": os.cpu_count(),
    }
    if has_cuda():
        record["gpu"] = torch.cuda.get_device_name()
    record["libraries"] = {name: metadata.version(name) for name in LIBRARIES}
    return record


def _processor() -> str:
    cpuinfo = Path("/proc/cpuinfo")
    if cpuinfo.exists():
        for line in cpuinfo.read_text(encoding="utf-8", errors="replace").splitlines():
            if line.startswith("model name"):
                return line.partition(":")[2].strip()
    return platform.processor() or platform.machine()


def _now() -> str:
    return datetime.now(UTC).isoformat(timespec="seconds")


def _size_and_hash(data: bytes) -> tuple[int, str]:
    return len(data), hashlib.sha256(data).hexdigest()
