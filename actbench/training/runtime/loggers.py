"""Experiment trackers that mirror a run's metrics.jsonl.

Each tracker's log is stored in the run's folder under the tracker's name. On resume, the tracker is not queried: its
log is rebuilt, under the same name, from the rows up to the checkpoint.

Lightning's loggers are not used, because they change global state: MLFlowLogger sets the global tracking URI, and
WandbLogger writes into any run that the user has open. Lightning also has no logger for Trackio.
"""

import contextlib
import logging
import os
import shutil
import sys
import time
from collections.abc import Iterable, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote

from actbench.config.schema import LoggingSection
from actbench.errors import BadInput, Problem
from actbench.store.atomic import naming
from actbench.store.index import flat
from actbench.store.run import Run, read_rows

SCALARS = (
    *("loss", "lr", "grad_norm", "perplexity", "tokens_per_second"),
    *("load_balance", "router_z", "router_entropy", "busiest_expert"),
)


class Logger(Protocol):
    """A tracker that logs one run of a project into a folder. It imports its library on construction."""

    libraries: tuple[str, ...]

    def __init__(self, folder: Path, project: str, config: dict[str, Any]): ...

    def log(self, step: int, values: Mapping[str, float]) -> None:
        """Logs a step's metrics, such as {"train/loss": 3.2}. Steps never decrease."""

    def close(self) -> None:
        """Flushes pending writes."""


class TensorBoard(Logger):
    """Logs to TensorBoard. View the logs with `tensorboard --logdir runs`.

    This class writes the event file itself, because SummaryWriter's thread prints a traceback when the disk is full.
    """

    libraries = ("tensorboard",)

    def __init__(self, folder: Path, project: str, config: dict[str, Any]):
        folder.mkdir()
        self.path = folder / f"events.out.tfevents.{int(time.time())}.actbench"
        self._append_event(file_version="brain.Event:2")

    def log(self, step: int, values: Mapping[str, float]) -> None:
        scalars = [{"tag": key, "simple_value": value} for key, value in values.items()]
        self._append_event(step=step, summary={"value": scalars})

    def close(self) -> None:
        """Nothing is pending."""

    def _append_event(self, **fields: Any) -> None:
        from tensorboard.compat.proto.event_pb2 import Event
        from tensorboard.summary.writer.record_writer import RecordWriter

        with naming(self.path), self.path.open("ab") as file:
            RecordWriter(file).write(Event(wall_time=time.time(), **fields).SerializeToString())


class Trackio(Logger):
    """Logs to Trackio. View the logs with `TRACKIO_DIR=runs/RUN/trackio trackio show`."""

    libraries = ("trackio",)

    def __init__(self, folder: Path, project: str, config: dict[str, Any]):
        place = str(folder.resolve())
        if "trackio" in sys.modules and os.environ.get("TRACKIO_DIR") != place:
            hint = "train each run in a process of its own"
            raise BadInput(Problem("trackio supports one folder per process", key="logging.trackio", hint=hint))
        os.environ["TRACKIO_DIR"] = place  # read once, when it is imported
        for name in ("SERVER_URL", "SPACE_ID", "BUCKET_ID", "DATASET_ID", "WEBHOOK_URL"):  # these send data elsewhere
            os.environ.pop(f"TRACKIO_{name}", None)
        with contextlib.redirect_stdout(sys.stderr):  # Trackio prints its dashboard's address
            import trackio

            self.trackio = trackio
            quiet = {"embed": False, "auto_log_gpu": False, "auto_log_cpu": False}
            self.run = trackio.init(project=project, name=folder.parent.name, config=config, **quiet)

    def log(self, step: int, values: Mapping[str, float]) -> None:
        self.run.log(dict(values), step=step)

    def close(self) -> None:
        with contextlib.redirect_stdout(sys.stderr):
            self.trackio.finish()  # with run.finish(), Trackio would finish the run a second time at exit


class Wandb(Logger):
    """Logs to Weights & Biases, offline unless WANDB_MODE=online. Upload with `wandb sync runs/RUN/wandb/offline-*`."""

    libraries = ("wandb",)

    def __init__(self, folder: Path, project: str, config: dict[str, Any]):
        import wandb

        online = os.environ.get("WANDB_MODE") == "online"
        run = folder.parent.name
        self.run = wandb.init(
            dir=str(folder.parent),  # it adds wandb/ itself
            project=project,
            id=run.rpartition("-")[2],  # the run's identity hash
            name=run,
            config=config,
            mode="online" if online else "offline",
            resume="allow" if online else None,
            settings=wandb.Settings(console="off", silent=True, x_disable_stats=True),
        )

    def log(self, step: int, values: Mapping[str, float]) -> None:
        self.run.log(dict(values), step=step)

    def close(self) -> None:
        self.run.finish()


class MLflow(Logger):
    """Logs to MLflow. View the logs with `mlflow ui --backend-store-uri sqlite:///runs/RUN/mlflow/mlflow.db`."""

    libraries = ("mlflow", "sqlalchemy", "alembic")

    def __init__(self, folder: Path, project: str, config: dict[str, Any]):
        os.environ.setdefault("MLFLOW_DISABLE_TELEMETRY", "true")  # before it is imported: nothing leaves the machine
        logging.getLogger("mlflow").setLevel(logging.WARNING)  # it reports every table that it makes
        from mlflow.entities import Metric, Param
        from mlflow.tracking import MlflowClient

        folder.mkdir()
        self.metric = Metric
        # Slashes are percent-encoded too. SQLAlchemy decodes the path, but MLflow does not, and would create folders
        # with the encoded names.
        database = quote(str(folder.resolve() / "mlflow.db"), safe="")
        self.client = MlflowClient(tracking_uri=f"sqlite:///{database}")
        artifacts = (folder / "artifacts").resolve().as_uri()
        experiment = self.client.create_experiment(project, artifact_location=artifacts)
        self.id = self.client.create_run(experiment, run_name=folder.parent.name).info.run_id
        params = [Param(key, str(value)[:500]) for key, value in flat(config)]  # the length limit of older databases
        for first in range(0, len(params), 100):  # MLflow's limit per call
            self.client.log_batch(self.id, params=params[first : first + 100])

    def log(self, step: int, values: Mapping[str, float]) -> None:
        now = int(time.time() * 1000)
        self.client.log_batch(self.id, metrics=[self.metric(key, value, now, step) for key, value in values.items()])

    def close(self) -> None:
        self.client.set_terminated(self.id)


LOGGERS: dict[str, type[Logger]] = {"tensorboard": TensorBoard, "trackio": Trackio, "wandb": Wandb, "mlflow": MLflow}


def log_row(loggers: Iterable[Logger], row: Mapping[str, Any]) -> None:
    """Forwards the scalars in a row of metrics.jsonl, or a fine-tuning's final `scores`, to the loggers."""
    kind = f"validation/{row['set']}" if row["kind"] == "validation_set" else row["kind"]
    values = {f"{kind}/{key}": float(row[key]) for key in SCALARS if row.get(key) is not None}
    values |= {f"selection/{metric}": float(score) for metric, score in row.get("selection", {}).items()}
    for set_name, scores in row.get("scores", {}).items():
        values |= {f"{set_name}/{metric}": float(score) for metric, score in scores.items()}
    if values:
        for logger in loggers:
            logger.log(row["step"], values)


def enabled_loggers(section: LoggingSection) -> list[str]:
    return [name for name in LOGGERS if getattr(section, name)]


def check_installed(names: Iterable[str]) -> None:
    """Raises BadInput, listing every logger whose library is not installed."""
    missing = [name for name in names if not all(map(_is_installed, LOGGERS[name].libraries))]
    if missing:
        raise BadInput(
            Problem(f"{name} is not installed", key=f"logging.{name}", hint=f"pip install {name}") for name in missing
        )


def open_loggers(names: Sequence[str], folder: Path) -> list[Logger]:
    """The loggers of the run in `folder`, each with the rows that the run has logged so far."""
    if not names:
        return []
    info = Run(folder).info
    loggers = []
    config: dict[str, Any] = dict(info["recipe"])
    if "task" in info:
        config["task"] = info["task"]
    if "finetune" in info:
        config["finetune"] = info["finetune"]
    for name in names:
        shutil.rmtree(folder / name, ignore_errors=True)
        loggers.append(LOGGERS[name](folder / name, config["name"], config))
    for row in read_rows(folder / "metrics.jsonl"):
        log_row(loggers, row)
    return loggers


def _is_installed(library: str) -> bool:
    spec = find_spec(library)
    return spec is not None and spec.origin is not None  # a plain folder with the same name has no origin
