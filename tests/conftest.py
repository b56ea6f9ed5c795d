"""What all tests share: one thread, one token cache, no network, no GPU, and a tiny recipe that trains in seconds."""

import os

os.environ.setdefault("OMP_NUM_THREADS", "1")  # several workers with several threads each would fight for the cores
os.environ["HF_HUB_OFFLINE"] = "1"
os.environ["NO_COLOR"] = "1"
os.environ["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = "0"  # Ray's switch to stay on loopback, as it does on those systems

import json
import signal
import subprocess
from functools import partial
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
import yaml

from support.commands import COMMAND, checked, main_here
from support.tiny import write_recipe

signal.signal(signal.SIGINT, signal.default_int_handler)  # `make test &` has it ignored, by all that is started
signal.signal(signal.SIGHUP, signal.SIG_DFL)  # as `nohup make test` has this one


def pytest_configure(config):
    """Hides NVIDIA's GPUs, except from `make test-gpu`. CUDA reads the variable once, so no fixture can do this."""
    if config.option.markexpr != "gpu":
        os.environ["CUDA_VISIBLE_DEVICES"] = ""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Drawing takes most of a report's time. So its figures stay blank, unless the test is `slow` or for `figures`."""
    if item.get_closest_marker("figures") or item.get_closest_marker("slow"):
        return (yield)
    from actbench.report.sections import draw

    def draw_blank(folder, name, title, caption, plot):
        return draw(folder, name, title, caption, _write_blank_figure)

    with mock.patch("actbench.report.sections.draw", draw_blank):
        return (yield)


def _write_blank_figure(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    for suffix in (".svg", ".pdf"):
        path.with_suffix(suffix).write_text("<svg></svg>")


@pytest.fixture(scope="session")
def cache_folder(tmp_path_factory, worker_id):
    """One token cache for the whole session, shared by all workers."""
    base = tmp_path_factory.getbasetemp()
    return (base if worker_id == "master" else base.parent) / "actbench-cache"


@pytest.fixture(scope="session", autouse=True)
def _use_cache(cache_folder):
    os.environ["ACTBENCH_CACHE"] = str(cache_folder)


@pytest.fixture(scope="session")
def corpus_file(tmp_path_factory):
    """A few hundred short documents of varied made-up prose, one a line."""
    random = np.random.default_rng(0)
    text = "the a one small old river stone house wind child sees holds finds carries under over near with and"
    words = text.split()
    path = tmp_path_factory.mktemp("corpus") / "prose.jsonl"
    with path.open("w") as file:
        for _ in range(400):
            sentences = [" ".join(random.choice(words, random.integers(5, 12))).capitalize() + "." for _ in range(8)]
            file.write(json.dumps({"text": " ".join(sentences)}) + "\n")
    return path


@pytest.fixture
def tiny_recipe(tmp_path, corpus_file):
    """Writes a recipe that trains in seconds; call it with "bert" or "gpt" and the sections that differ."""
    return partial(write_recipe, tmp_path, corpus_file)


@pytest.fixture(scope="session")
def decoder(tmp_path_factory, corpus_file):
    """A finished tiny GPT that has begun to learn the word frequencies."""
    from support.pretraining import train

    folder = tmp_path_factory.mktemp("decoder")
    return train(write_recipe(folder, corpus_file, "gpt", budget={"steps": 20}, optimizer={"lr": 1e-2}))


@pytest.fixture(scope="session")
def encoder(tmp_path_factory, corpus_file):
    """A finished tiny BERT with rational activations, in its pooler too."""
    from support.pretraining import train

    folder = tmp_path_factory.mktemp("encoder")
    pooler = {"slot": "pooler", "name": "raf", "init": "tanh"}
    model = {"activation": {"name": "raf"}, "activation_overrides": [pooler]}
    return train(write_recipe(folder, corpus_file, model=model, budget={"steps": 4}))


@pytest.fixture
def study_file(tmp_path):
    """Writes a study: GELU and RAF in the tiny BERT, unless a keyword says otherwise."""

    def write(**changes):
        experiment = {"recipe": "bert.yaml", "axes": {"model.activation.name": ["gelu", "raf"]}}
        data = {"name": "small", "title": "A small study", "experiments": [experiment], **changes}
        path = tmp_path / "study.yaml"
        path.write_text(yaml.safe_dump(data))
        return path

    return write


@pytest.fixture
def installed(tmp_path):
    """Runs the installed command in a fresh folder and a new process, and returns the finished process."""

    def run(*arguments, timeout=250, check=None, **environment):
        words = [COMMAND, *map(str, arguments)]
        variables = {**os.environ, **environment}
        done = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=timeout)
        return checked(done, check)

    return run


@pytest.fixture
def actbench(request, tmp_path, installed):
    """Like `installed`, but a quick test runs the command in its own process, which has imported torch already.

    A variable that is given may be one that is read when Python or a library starts: then the process is a new one.
    """
    has_time = request.node.get_closest_marker("slow") or request.node.get_closest_marker("gpu")

    def run(*arguments, timeout=250, check=None, **environment):
        if has_time or environment:
            return installed(*arguments, timeout=timeout, check=check, **environment)
        return checked(main_here(arguments, tmp_path), check)

    return run


@pytest.fixture
def write(tmp_path, monkeypatch):
    """Writes a text into the working folder, so that a message names the file by its bare name."""
    monkeypatch.chdir(tmp_path)

    def write_file(text, name="r.yaml"):
        Path(name).write_text(text, encoding="utf-8")
        return Path(name)

    return write_file


@pytest.fixture(scope="session")
def slurm_cluster(tmp_path_factory):
    """A real Slurm of one node and two cores, as the environment variables that its commands need."""
    from support import slurm_service

    if reason := slurm_service.missing():
        pytest.skip(reason)
    with slurm_service.slurm(tmp_path_factory.mktemp("slurm")) as environment:
        yield environment


@pytest.fixture(scope="session")
def ray_cluster(tmp_path_factory):
    """A real Ray cluster with one worker node, which a test can kill."""
    from support import ray_service

    if reason := ray_service.missing():
        pytest.skip(reason)
    with ray_service.ray_cluster(tmp_path_factory.mktemp("ray")) as cluster:
        yield cluster
