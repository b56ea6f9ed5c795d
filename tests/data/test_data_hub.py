"""Data from the hub: offline, it is read from a local copy, or there is one prompt, clear error."""

import contextlib
import json
import re
import socket
import subprocess
import sys
from unittest.mock import Mock

import pytest

from actbench.config.corpus import HubCorpus
from actbench.data.hub import hub_source, unusable
from actbench.errors import BadInput
from support.hub_stand_in import COMMIT, REPO, HubStandIn, client_environment
from support.studies import planned

pytestmark = pytest.mark.slow

# The hub's client reads its address when it is imported, so it runs in another process, which answers line by line.
CLIENT = """
import json, os, sys, time
from actbench.config.corpus import HubCorpus
from actbench.config.schema import TokenizerSection
from actbench.data import hub
from actbench.data.corpus import documents, shards
from actbench.data.tokens import packing
from actbench.errors import ActbenchError
shards.SHARD_BYTES = 1 << 14

def read(eos_strings=(), **options):
    source = documents.open_source(HubCorpus(source="hub", **{"dataset": "org/name", **options}), eos_strings)
    return [source.key["revision"], *("".join(document.blocks) for document in source.documents(None))]

def one_by_one(switches):
    texts, position = [], None
    for streaming in switches:
        source = documents.open_source(HubCorpus(source="hub", dataset="org/name", streaming=streaming))
        document = next(source.documents(position))
        texts.append("".join(document.blocks))
        position = json.loads(json.dumps(document.position()))
    return texts

def tokenizer(file):
    return sorted(path.name for path in hub.tokenizer_path(file).iterdir())

def download(dataset):
    return (hub.download(dataset, "train*", "look elsewhere") / "train.jsonl").read_text()

def pack(cache, streaming=True):
    os.environ["ACTBENCH_CACHE"] = cache
    corpus = HubCorpus(source="hub", dataset="org/name", subset="large", streaming=streaming)
    return packing.prepare(corpus, TokenizerSection(vocab_size=300), 0.1).hash

time.sleep = lambda seconds: print("waited", file=sys.stderr)
for function, options in map(json.loads, sys.stdin):
    try:
        answer = globals()[function](**options)
    except ActbenchError as error:
        answer = f"{type(error).__name__}: {error}"
    print(json.dumps(answer), flush=True)
"""
ROWS = [f"document {number}" for number in range(5)]
LONG_ROWS = [f"Document {n}. " + " ".join(f"word{(n + k) ** 2 * (n + 1) % 997}" for k in range(60)) for n in range(300)]
CARD = b"""---
configs:
- {config_name: default, data_files: train.jsonl, default: true}
- {config_name: large, data_files: large-*.jsonl}
- {config_name: lines, data_files: lines.jsonl}
---
"""


def json_lines(texts):
    return "".join(json.dumps({"text": text}) + "\n" for text in texts).encode()


FILES = {"README.md": CARD, "train.jsonl": json_lines(ROWS)}
FILES["lines.jsonl"] = json_lines(["", " = Title = \n", "", " A line . \n", " Another . \n"])
FILES |= {f"large-{n}.jsonl": json_lines(LONG_ROWS[50 * n : 50 * n + 50]) for n in range(6)}


@contextlib.contextmanager
def client(environment):
    """Yields a function that calls one of CLIENT's, and returns its result or its error message."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-c", CLIENT], env=environment, **pipes) as process:

        def ask(function, **options):
            print(json.dumps([function, options]), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        yield ask


@pytest.fixture(scope="module")
def online(tmp_path_factory):
    """The hub, a client of it, and the folder of that client's caches, which hold a copy of the data set."""
    home = tmp_path_factory.mktemp("hub")
    with HubStandIn(FILES) as hub, client(hub.environment(home)) as ask:
        assert ask("read", streaming=False) == [COMMIT, *ROWS]
        assert ask("download", dataset=REPO) == FILES["train.jsonl"].decode()
        yield hub, ask, home


def test_a_data_set_is_streamed_or_the_problem_is_named(online):
    _, ask, _ = online
    assert ask("read", revision=COMMIT, max_documents=3) == [COMMIT, *ROWS[:3]]
    assert "org/name: row 1: corpus.text_field: no field 'txt'" in ask("read", text_field="txt")
    assert "Bad split: test" in ask("read", split="test")
    assert "no revision 'v9' on the hub" in ask("read", revision="v9")
    assert "org/other: corpus.dataset: not found on the hub, or private" in ask("read", dataset="org/other")
    assert "not found on the hub, or private (look elsewhere)" in ask("download", dataset="org/other")


@pytest.mark.parametrize("offline", ["0", "1"])
def test_without_a_connection_a_copy_is_read_or_the_error_comes_at_once(online, capfd, offline):
    with socket.socket() as closed:  # bound, so that nobody else gets the port, but not listening
        closed.bind(("127.0.0.1", 0))
        environment = client_environment(f"http://127.0.0.1:{closed.getsockname()[1]}", online[2])
        with client(environment | {"HF_HUB_OFFLINE": offline}) as ask:
            assert ask("download", dataset=REPO) == FILES["train.jsonl"].decode()
            for function in ("read", "download"):
                assert re.match("Unreachable: org/other: .*cannot be reached", ask(function, dataset="org/other"))
            if offline == "1":
                assert ask("read") == [COMMIT, *ROWS]
                assert "the copy on this machine is not of commit ffffffffffff" in ask("read", revision="f" * 40)
            else:
                assert "HF_HUB_OFFLINE=1 reads a downloaded copy" in ask("read")
    assert "waited" not in capfd.readouterr().err


def test_a_tokenizer_is_downloaded_by_its_models_name_without_the_weights(tmp_path):
    files = {"tokenizer.json": b"{}", "tokenizer_config.json": b"{ }", "model.safetensors": b"large"}
    with HubStandIn(files, kind="models") as hub, client(hub.environment(tmp_path)) as ask:
        assert ask("tokenizer", file=f"hf:{REPO}") == ["tokenizer.json", "tokenizer_config.json"]
        assert "hf:org/other: tokenizer.file: not found on the hub" in ask("tokenizer", file="hf:org/other")


def test_packing_resumes_after_a_lost_connection(online, tmp_path):
    """It resumes from the stream, or from a download, where the stream's position does not apply."""
    hub, ask, _ = online
    unbroken = ask("pack", cache=str(tmp_path / "unbroken"))
    for streaming in (True, False):
        cache = str(tmp_path / str(streaming))
        hub.unreachable = {"large-5.jsonl"}
        assert ask("pack", cache=cache).startswith("RunFailed: org/name: the connection was lost after 250 rows")
        hub.unreachable, hub.requests = set(), []
        assert ask("pack", cache=cache, streaming=streaming) == unbroken
        assert not streaming or not [line for line in hub.requests if re.match("GET .*large-[12]", line)]


def test_a_row_is_split_at_a_written_out_end_of_text_token(online):
    _, ask, _ = online
    assert ask("read", eos_strings=["ment"], max_documents=2) == [COMMIT, "docu", " 0", "docu", " 1"]
    assert ask("read", eos_strings=["ment"], literal_end_of_text=True) == [COMMIT, *ROWS]


def test_rows_that_are_lines_are_one_document(online):
    _, ask, _ = online
    assert ask("read", subset="lines", max_documents=4) == [COMMIT, " \n = Title = \n \n A line . \n"]


def test_a_gate_is_named_also_where_a_library_wraps_its_error():
    class RepositoryNotFoundError(Exception): ...

    class GatedRepoError(RepositoryNotFoundError): ...

    wrapped = RepositoryNotFoundError()
    assert "HF_TOKEN" not in str(unusable(wrapped, "org/name", None, "", ""))
    wrapped.__cause__ = GatedRepoError()
    for error in (wrapped, GatedRepoError()):
        assert "HF_TOKEN" in str(unusable(error, "org/name", None, "", ""))


def test_reading_resumes_again_after_a_switch_between_streamed_and_local_rows(online):
    _, ask, _ = online
    for switches in ([True, False, False, False], [False, True, True, False]):
        assert ask("one_by_one", switches=switches) == ROWS[:4]


@pytest.mark.parametrize("source", ["glue", "squad", "corpus"])
def test_a_study_asks_an_unreachable_hub_once(tiny_recipe, study_file, monkeypatch, source):
    calls = []

    def fail(*names, **_):
        calls.append(names)
        raise ConnectionError("no route to the hub")

    monkeypatch.setattr("huggingface_hub.snapshot_download", fail)
    monkeypatch.setattr("actbench.data.hub._commit", fail)
    experiment = {"recipe": "bert.yaml", "axes": {"model.activation.name": ["gelu", "raf"]}}
    recipe = tiny_recipe("bert")
    if source == "corpus":
        recipe.write_text(re.sub(r"corpus:\n( .*\n)+", "corpus: {source: hub, dataset: a/b}\n", recipe.read_text()))
    else:
        experiment["follow_ups"] = [{"finetune": source, "seeds": [0], "settings": {"lr": lr}} for lr in (1e-4, 1e-3)]
    with pytest.raises(BadInput, match="the hub cannot be reached") as caught:
        planned(study_file(experiments=[experiment]))
    (problem,) = caught.value.problems
    assert len(calls) == 1 and (source == "corpus" or f"--data {source}=DIR" in problem.hint)


@pytest.mark.parametrize("status", [429, 503, 404])
def test_a_busy_hub_leaves_the_cached_commit_in_use_but_a_refusal_counts(monkeypatch, status):
    class HfHubHTTPError(Exception):
        response = Mock(status_code=status)

    corpus = HubCorpus(source="hub", dataset=f"org/answers-{status}")
    monkeypatch.setattr("actbench.data.hub._commit", Mock(side_effect=[COMMIT, HfHubHTTPError("no")]))
    hub_source(corpus)
    with pytest.raises(BadInput) if status == 404 else contextlib.nullcontext():
        assert hub_source(corpus).key["revision"] == COMMIT
