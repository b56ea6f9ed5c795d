"""Read-only access to a run's folder, `runs/<name>-<short hash>/`, for everything except training.

run.json         what the run is: kind, recipe, data, model size, hardware, environment
metrics.jsonl    one row per event, appended
checkpoints/     last.ckpt, the training state to resume from
manifest.json    written last, to mark the run as finished: the summary, the other files' sha256, and a checksum
"""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, cast

from actbench.errors import BadInput, Problem, did_you_mean
from actbench.files import read_json, user_path
from actbench.store import schema
from actbench.store.atomic import sha256, sha256_once
from actbench.store.rows import Row, read_rows

if TYPE_CHECKING:
    from filelock import FileLock

    from actbench.config import Recipe

FORMAT = 1  # the version of the run folder's layout; part of every run's identity
FINDINGS = "analysis.json"  # in the folder of a run that is an analysis
PREDICTIONS = "predictions.json"  # the answers to questions, which quote the task's texts
LEFT_OUT = "left_out.json"  # in an imported run's folder: the files that its archive omitted
LISTED = 6  # the maximum number of runs that a hint lists

Status = Literal["finished", "running", "failed", "interrupted"]
HELD_OUT = "held-out documents"  # the corpus name of an evaluation that was given no corpus


def identity_hash(identity: Mapping[str, object]) -> str:
    """An eight-digit hex hash of everything that determines a run's result."""
    canonical = json.dumps({"format": FORMAT, **identity}, sort_keys=True, allow_nan=False)
    return hashlib.sha256(canonical.encode()).hexdigest()[:8]


def data_sha256(data: Mapping[str, object]) -> str:
    return hashlib.sha256(json.dumps(data, sort_keys=True).encode()).hexdigest()


@dataclass(frozen=True)
class Run:
    """One run's folder, read-only. Reading a damaged file raises BadInput that names it."""

    folder: Path

    @property
    def id(self) -> str:
        """The folder's name."""
        return self.folder.name

    @cached_property
    def info(self) -> schema.RunInfo:
        """The contents of run.json."""
        path = self.folder / "run.json"
        info = schema.check(self._json(path), schema.RunInfo, str(path))
        schema.require(info, schema.KEYS_OF_KIND[info["kind"]], str(path))
        self.file(path.name)
        return info

    @property
    def is_finished(self) -> bool:
        """Whether the run has completed. Its manifest is written last, so only a finished run has one."""
        return self.manifest is not None

    @property
    def manifest(self) -> schema.Manifest | None:
        """manifest.json, or None while the run is not finished. None is not cached: another process may finish it."""
        exists = "_manifest" in vars(self) or (self.folder / "manifest.json").exists()
        return self._manifest if exists else None

    @cached_property
    def _manifest(self) -> schema.Manifest:
        path = self.folder / "manifest.json"
        manifest = schema.check(self._json(path), schema.Manifest, str(path))
        digest = manifest.pop("sha256", None)  # older manifests have none
        if digest is not None and digest != data_sha256(manifest):
            raise self._damaged(path)
        return manifest

    @property
    def file_hashes(self) -> dict[str, str]:
        """The sha256 of each file that the manifest records; empty while the run is not finished."""
        return self.manifest["files"] if self.manifest else {}

    def file(self, name: str) -> Path:
        """Returns the path of one of the run's files, verified against the manifest if the run is finished.

        An activation's source file is verified together with the other files that were copied with it.
        """
        if name.startswith("activation-") and "/" in name:
            folder = name.partition("/")[0]
            for other in self.file_hashes:
                if other.startswith(f"{folder}/"):
                    self._verified(other)
        return self._verified(name)

    def _verified(self, name: str) -> Path:
        path = self.folder / name
        digest = self.file_hashes.get(name)
        if digest is None:
            return path
        if not path.is_file():
            hint = "the archive did not include it" if name in self.left_out else self._restore
            raise BadInput(Problem(f"this file of {self.id} is not here", str(path), hint=hint))
        if sha256_once(path) != digest:
            raise self._damaged(path)
        return path

    def read[T](self, name: str, shape: type[T]) -> T:
        """Returns the data of one of the run's JSON files, validated against the type `shape`."""
        data = schema.check(self._json(self.folder / name), shape, str(self.folder / name))
        self.file(name)
        return data

    def _json(self, path: Path) -> Any:
        try:
            return read_json(path)
        except BadInput:
            if os.access(path, os.R_OK):  # the run wrote it, so advice on encodings or syntax cannot help
                raise self._damaged(path) from None
            raise

    def _damaged(self, path: Path) -> BadInput:
        return BadInput(Problem("damaged: not what the run wrote", str(path), hint=self._restore))

    @property
    def _restore(self) -> str:
        return f"restore it from a copy, or remove the run and make it again: actbench runs rm {self.id}"

    @property
    def kind(self) -> schema.Kind:
        """The kind of run: pretrain, finetune, evaluate or analyze."""
        return self.info["kind"]

    @property
    def measure(self) -> schema.Measure:
        """What the run measured. This equals `kind`, except for imports, transfer tests and zero-shot evaluations."""
        return "import" if self.imported else self.info.get("measure", self.kind)

    @property
    def task(self) -> str | None:
        """The name of the task that the run was fine-tuned or tested on, if any."""
        return self.info["task"]["name"] if "task" in self.info else None

    @cached_property
    def summary(self) -> schema.Summary:
        """The finished run's results. Raises BadInput when it is not finished."""
        if self.manifest is None:
            raise BadInput(Problem(f"run {self.id} is not finished ({self.status})"))
        where = f"{self.folder}/manifest.json: summary"
        summary = schema.check(self.manifest["summary"], schema.Summary, where)
        schema.require(summary, schema.KEYS_OF_MEASURE[self.measure], where)
        return summary

    @property
    def scores(self) -> dict[str, schema.Scores]:
        """A finished run's scores on its task, by evaluation set and metric. A zero-shot task has a single set, ""."""
        scores = self.summary["scores"]
        return cast(dict[str, schema.Scores], {"": scores} if self.measure == "zero-shot" else scores)

    @cached_property
    def recipe(self) -> Recipe:
        """The run's recipe. A user's activation in it refers to the run's copy of the source file.

        Raises BadInput if the recipe was recorded by an incompatible version of actbench.
        """
        from actbench.config.reading.resolve import read_recorded

        return read_recorded(dict(self.info["recipe"]), str(self.folder / "run.json"))

    @property
    def activation(self) -> str:
        """The registered name of the model's activation, or of its attention if it has no feed-forward blocks."""
        model = self.info["recipe"]["model"]
        return model["attention"] if model.get("layout") == "hybrid" else model["activation"]["name"]

    @property
    def imported(self) -> bool:
        """Whether the run is an imported published checkpoint: a pre-training run with no training, losses or times."""
        return "origin" in self.info

    @property
    def seed(self) -> int:
        """The pre-training seed."""
        return self.info["recipe"]["seed"]

    @property
    def parent_id(self) -> str | None:
        """The run that this one fine-tuned, measured or trained further."""
        if "parent" in self.info:
            return self.info["parent"]
        start = self.info["recipe"].get("start")
        return Path(start["run"]).name if start else None

    @cached_property
    def pretraining(self) -> Run:
        """The pre-training run at the root of this run's lineage, or else the earliest readable ancestor."""
        try:
            parent = replace(self, folder=self.folder.parent / self.info.get("parent", self.id))
            # A run's ID begins with its parent's. Requiring a shorter one rules out a cycle.
            if len(parent.id) < len(self.id) and parent.info:
                return parent.pretraining
        except BadInput:
            pass
        return self

    @property
    def status(self) -> Status:
        """finished, running (another process holds it), failed, or interrupted."""
        if (self.folder / "manifest.json").exists():
            return "finished"
        if is_locked(self.folder):
            return "running"
        return "failed" if (self.folder / "failure.json").exists() else "interrupted"

    @property
    def failure(self) -> str:
        """Why the last attempt failed; empty if it did not."""
        exists = (self.folder / "failure.json").exists()
        return self.read("failure.json", schema.Failure)["reason"] if exists else ""

    @property
    def speed_conditions(self) -> tuple[object, ...]:
        """The hardware, and whether the model was compiled. Two runs' speeds are comparable only if these are equal."""
        environment, hardware = self.info["environment"], self.info["hardware"]
        devices = environment.get("processor"), environment.get("gpu"), hardware.get("threads"), hardware.get("devices")
        return *devices, hardware.get("compiled")

    @property
    def answers_constantly(self) -> bool:
        """Whether the finished run predicted the same answer for every example of an evaluation set."""
        return any(self.summary.get("constant_answer", {}).values())

    @property
    def is_training(self) -> bool:
        """Whether the run is a pre-training or fine-tuning run, as opposed to an evaluation or an analysis."""
        return self.kind in ("pretrain", "finetune")

    @property
    def diverged(self) -> bool:
        """Whether the run failed on non-finite values. Unlike a machine fault, that would happen again on a retry."""
        if not (self.folder / "failure.json").exists():
            return False
        failure = self.read("failure.json", schema.Failure)
        if "diverged" in failure:
            return failure["diverged"]
        return "no longer finite" in failure["reason"]  # released versions recorded only their message

    @property
    def leaked(self) -> bool:
        """Whether the run failed because its predictions depended on future tokens."""
        exists = (self.folder / "failure.json").exists()
        return exists and self.read("failure.json", schema.Failure).get("leaked", False)

    def metrics(self) -> list[Row]:
        """The rows of metrics.jsonl in order. An incomplete last line, left by a kill during a write, is skipped."""
        rows = list(read_rows(self.folder / "metrics.jsonl"))
        self.file("metrics.jsonl")
        return rows

    @property
    def left_out(self) -> list[str]:
        """Names of recorded files that were deliberately omitted from the run's archive and are still missing."""
        if not (self.folder / LEFT_OUT).exists():
            return []
        omitted = self.read(LEFT_OUT, schema.LeftOut)["left_out"]
        return [name for name in self.file_hashes if name in omitted and not (self.folder / name).exists()]

    def damaged_files(self) -> list[str]:
        """Names of the files that do not match the manifest, except those that the run's archive omitted."""
        left_out = self.left_out
        damaged = []
        for name, digest in self.file_hashes.items():
            path = self.folder / name
            is_intact = path.is_file() and sha256(path) == digest
            if not is_intact and name not in left_out:
                damaged.append(name)
        return damaged


def subfolders(root: Path) -> list[str]:
    """Sorted names of possible run folders. Skips hidden ones, which hold runs being imported or deleted."""
    try:
        with os.scandir(root) as entries:
            return sorted(entry.name for entry in entries if entry.name[0] != "." and _has(entry, "is_dir"))
    except FileNotFoundError, NotADirectoryError:
        return []


def _has(path: os.DirEntry[str] | Path, test: Literal["is_dir", "is_file"]) -> bool:
    try:
        return bool(getattr(path, test)())
    except OSError:  # a symlink loop, or another user's folder
        return False


def list_runs(root: Path) -> list[Run]:
    """Returns all runs under `root`, sorted by name. Skips runs that this user is not allowed to read."""
    return [Run(root / name) for name in subfolders(root) if _has(root / name / "run.json", "is_file")]


def find_run(reference: str, root: Path) -> Run:
    """Finds a run by its folder, its name, or a unique prefix of its name.

    A fine-tuned run's name begins with its parent's, so a prefix that matches a run and its descendants selects that
    run. Raises BadInput, with suggestions, if no run matches or the prefix is ambiguous.
    """
    folder = user_path(reference)
    if reference and (folder / "run.json").is_file():  # "", as from an unset shell variable, must not mean "."
        return Run(folder if folder.name not in ("", "..") else folder.resolve())  # the folder's name is the run's ID
    if folder.name == reference and (root / reference / "run.json").is_file():
        return Run(root / reference)
    ids = [run.id for run in list_runs(root)]
    prefix = f"{reference}-" if re.search(r"-s\d+$", reference) else reference  # seed 1 is not seed 10
    matches = [id_ for id_ in ids if reference and id_.startswith(prefix)]
    if matches and all(id_.startswith(matches[0]) for id_ in matches):  # sorted: a parent precedes its children
        return Run(root / matches[0])
    if matches:
        raise BadInput(Problem(f"'{reference}' could be any of {len(matches)} runs", hint=", ".join(matches[:LISTED])))
    raise BadInput(Problem(f"no run '{reference}' in {root}/", hint=_hint(reference, ids, root)))


def _hint(reference: str, ids: list[str], root: Path) -> str:
    """Suggests the closest of the IDs, or else lists the first few."""
    if reference.startswith("hf:"):
        return f"make this published model a run first: actbench runs import-hf {reference.removeprefix('hf:')}"
    if reference.endswith(".ckpt"):
        return f"make a Trainer's checkpoint a run first: actbench runs import {reference}"
    if not ids:
        return f"there are no runs in {root}/"
    more = ", ..." if len(ids) > LISTED else ""
    return did_you_mean(reference, ids) or f"known: {', '.join(ids[:LISTED])}{more}"


def lock_of(folder: Path) -> FileLock:
    from filelock import FileLock  # slow to import, and most listings need no lock

    return FileLock(folder / ".lock")


def is_locked(folder: Path) -> bool:
    """Whether a process is training into `folder`. Also works on a read-only disk and for another user's run.

    A lock file that cannot be opened counts as held. If the path is not a file at all, the run is not locked.
    """
    try:
        if not (folder / ".lock").is_file():
            return False
        descriptor = os.open(folder / ".lock", os.O_RDONLY)
    except FileNotFoundError:
        return False
    except OSError:
        return True
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)  # released when it is closed
    except BlockingIOError:
        return True
    except OSError:  # a file system without locks
        return False
    finally:
        os.close(descriptor)
    return False
