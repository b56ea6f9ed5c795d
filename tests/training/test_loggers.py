"""TensorBoard, trackio, wandb and MLflow hold what metrics.jsonl does, each step once, resumed or not.

Those that are not installed are skipped; TensorBoard alone is part of the development tools, CI installs the others.
"""

import json
import os
import sqlite3
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from actbench.store.writer import JOURNALS
from actbench.training.runtime.loggers import LOGGERS, SCALARS, Trackio, log_row
from support.faults import full_disk, refusal
from support.pretraining import plan_run
from support.toy_finetuning import finetuned

Points = list[tuple[str, int, float]]


def of_tensorboard(folder: Path) -> Points:
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    events = EventAccumulator(str(folder), size_guidance={"scalars": 0})
    events.Reload()
    return [(tag, event.step, event.value) for tag in events.Tags()["scalars"] for event in events.Scalars(tag)]


def of_trackio(folder: Path) -> Points:
    (database,) = folder.glob("*.db")
    rows = sqlite3.connect(database).execute("SELECT step, metrics, run_name FROM metrics").fetchall()
    assert {name for _, _, name in rows} == {folder.parent.name}
    return [(key, step, value) for step, values, _ in rows for key, value in json.loads(values).items()]


def of_wandb(folder: Path) -> Points:
    from wandb.proto.wandb_internal_pb2 import Record

    (file,) = folder.glob("offline-run-*/run-*.wandb")
    points: Points = []
    for data in leveldb_records(file.read_bytes()):
        record = Record.FromString(data)
        assert not record.run.run_id or folder.parent.name.endswith(record.run.run_id)
        values = {item.key or item.nested_key[0]: json.loads(item.value_json) for item in record.history.item}
        points += [(key, values["_step"], value) for key, value in values.items() if "/" in key]
    return points


def leveldb_records(content: bytes) -> Iterator[bytes]:
    """The records of a LevelDB log (checksum, length, type, data), which wandb's file is after its first 7 bytes."""
    block, at, record = 32768, 7, b""
    while at + 7 <= len(content):
        if block - at % block < 7:
            at += block - at % block
            continue
        length, kind = struct.unpack_from("<HB", content, at + 4)
        record += content[at + 7 : at + 7 + length]
        at += 7 + length
        if kind in (1, 4):  # a complete record, or its last part
            yield record
            record = b""


def of_mlflow(folder: Path) -> Points:
    from mlflow.tracking import MlflowClient

    client = MlflowClient(tracking_uri=f"sqlite:///{folder / 'mlflow.db'}")
    (run,) = client.search_runs([e.experiment_id for e in client.search_experiments()])
    assert run.info.run_name == folder.parent.name and run.info.status == "FINISHED"
    assert run.data.params["model.activation.name"] == "gelu"
    return [
        (m.key, m.step, m.value) for key in run.data.metrics for m in client.get_metric_history(run.info.run_id, key)
    ]


READERS = {"tensorboard": of_tensorboard, "trackio": of_trackio, "wandb": of_wandb, "mlflow": of_mlflow}


@pytest.mark.slow
@pytest.mark.parametrize("name", LOGGERS)
def test_a_log_holds_each_step_once_resumed_or_not(actbench, tiny_recipe, tmp_path, name):
    """Trained by the command; then as if it had been killed before its manifest, two rows after the checkpoint."""
    assert set(READERS) == set(LOGGERS) == set(JOURNALS)
    for library in LOGGERS[name].libraries:
        pytest.importorskip(library, reason=f"{library} is not installed")
    recipe = tiny_recipe(logging={"every_steps": 1, name: True})
    folder = tmp_path / json.loads(actbench("pretrain", "-r", recipe, "--json", check=0).stdout)["folder"]
    lines = (folder / "metrics.jsonl").read_text().splitlines()
    rows = [json.loads(line) for line in lines]
    expected = {(f"{row['kind']}/{key}", row["step"]): row[key] for row in rows for key in SCALARS if key in row}

    def check() -> None:
        points = READERS[name](folder / name)
        assert sorted(point[:2] for point in points) == sorted(expected) and len(points) > 12
        assert all(value == pytest.approx(expected[key, step], rel=1e-6) for key, step, value in points)  # some in fp32

    check()
    assert not any(name in file for file in json.loads((folder / "manifest.json").read_text())["files"])
    torn = [json.dumps({**rows[-2], "step": step}) for step in (13, 14)]
    (folder / "metrics.jsonl").write_text("\n".join([*lines, *torn]) + "\n")
    (folder / "manifest.json").unlink()
    actbench("pretrain", "-r", recipe, "--resume", "--json", check=0)
    check()


@pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")
def test_tensorboard_on_a_full_disk_names_its_file(tmp_path):
    logger = LOGGERS["tensorboard"](tmp_path / "tensorboard", "project", {})
    with full_disk(100), pytest.raises(OSError, match=r"File too large: .*tfevents"):
        for step in range(1000):
            logger.log(step, {"train/loss": 1.0})
    logger.close()


@pytest.mark.slow
def test_mlflow_writes_into_a_folder_whose_name_means_something_in_a_url(tmp_path, monkeypatch):
    pytest.importorskip("mlflow", reason="mlflow is not installed")
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "why? 5%25 #1" / "run" / "mlflow"
    folder.parent.mkdir(parents=True)
    logger = LOGGERS["mlflow"](folder, "project", {})
    log_row([logger], {"step": 3, "kind": "evaluation", "scores": {"dev": {"accuracy": 0.75}}})
    logger.close()
    rows = sqlite3.connect(folder / "mlflow.db").execute("SELECT key, step, value FROM metrics").fetchall()
    assert rows == [("dev/accuracy", 3, 0.75)]
    assert list(tmp_path.iterdir()) == [folder.parents[1]]


def test_trackio_writes_into_the_runs_folder_wherever_the_environment_sends_it(tmp_path, monkeypatch):
    """A stand-in notes the variables that trackio.init finds: nothing is contacted."""
    variables: dict[str, str] = {}
    monkeypatch.setitem(sys.modules, "trackio", SimpleNamespace(init=lambda **_: variables.update(os.environ)))
    monkeypatch.setenv("TRACKIO_DIR", str(tmp_path / "trackio"))
    for name in ("SERVER_URL", "SPACE_ID", "BUCKET_ID", "DATASET_ID", "WEBHOOK_URL"):
        monkeypatch.setenv(f"TRACKIO_{name}", "elsewhere")
    Trackio(tmp_path / "trackio", "project", {})
    assert {name for name in variables if name.startswith("TRACKIO_")} == {"TRACKIO_DIR"}


def test_a_logger_that_is_not_installed_is_refused(tiny_recipe, tmp_path, monkeypatch):
    (tmp_path / "a_folder").mkdir()
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(LOGGERS["wandb"], "libraries", ("a_folder",))
    monkeypatch.setattr(LOGGERS["mlflow"], "libraries", ("nowhere",))
    message = refusal(plan_run, tiny_recipe(logging={"wandb": True, "mlflow": True}))
    assert "pip install wandb" in message and "pip install mlflow" in message


def test_a_logger_gets_the_metrics_of_each_epoch_of_a_finetuning(encoder, tmp_path):
    run = finetuned(encoder, tmp_path, logger="tensorboard")
    (row,) = (row for row in run.metrics() if row["kind"] == "epoch")
    logged = {(name, step): value for name, step, value in of_tensorboard(run.folder / "tensorboard")}
    expected = {("epoch/loss", 3): row["loss"], ("selection/accuracy", 3): row["selection"]["accuracy"]}
    assert {key: logged[key] for key in expected} == pytest.approx(expected)
