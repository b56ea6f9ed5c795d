"""In a terminal of 80 columns, every table of every command fits and has all its words and numbers."""

import re
import shutil
from unittest import mock

import pytest

from actbench.analysis.plan import Claim
from actbench.report.tables import layout
from support import fake_runs, nli_files, request_files, trainer_logs
from support.studies import Here, experiment
from support.terminal import in_terminal

LONG = "a-decoder-on-the-notes-of-all-my-lectures"
LONGEST_WORD = 72  # a longer one, such as a path in the cache, may have to continue on the next line


@pytest.fixture
def shown(monkeypatch, tmp_path):
    """Runs a command in the terminal, checks the tables that it lays out, and returns the screen."""
    monkeypatch.chdir(tmp_path)
    laid_out = []

    def record(headers, rows, *more, lay_out=layout.aligned):
        laid_out.append([headers, *rows])
        return lay_out(headers, laid_out[-1][1:], *more)

    for module in ("report.tables.table", "cli.output", "cli.study"):
        monkeypatch.setattr(f"actbench.{module}.aligned", record)

    def show(*words):
        laid_out.clear()
        screen = in_terminal(*words)
        assert laid_out, "the command printed no table"
        if words[0] == "try":  # its live table is drawn once a second, and skips the states between
            del laid_out[:-1]
        for cell in {cell for table in laid_out for row in table for cell in row}:
            for whole in (*cell.split(), *re.findall(r"\[[−+\d., ]+\]", cell)):
                if len(whole) > LONGEST_WORD:
                    assert whole in "".join(screen.split()), screen
                else:
                    assert whole in screen, screen
        for table in re.findall(r"^.*\n *─.*\n(?:.+\n)*", screen, re.MULTILINE):
            lines = [line for line in table.splitlines() if "  " in line]  # a message may follow at once
            assert max(map(len, lines)) <= 80, table
        return screen

    return show


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Six pairs of a model with a long name, with a task and a text."""
    root = tmp_path_factory.mktemp("runs")
    for run in fake_runs.pairs(root, name=LONG, layers=1, steps=40):
        fake_runs.finetune(root, run, "probe_shuffle")
        fake_runs.perplexity(root, run)
    return root


@pytest.mark.slow
@pytest.mark.parametrize("words", ["recipe list", "recipe list --all", "activations list"])
def test_lists(shown, words):
    shown(*words.split())


@pytest.mark.slow
def test_tables_of_stored_runs(shown, runs):
    gelu, raf = (fake_runs.pretrain(runs.parent / "two", name, name=LONG, layers=1) for name in ("gelu", "raf"))
    identity = {"numerator": [0, 1, 0, 0, 0, 0], "denominator": [0] * 4}
    fake_runs.log_coefficients(raf, {10: {"layers.0": identity}})
    shown("runs", "compare", gelu.folder, raf.folder)
    shown("activations", "shapes", raf.folder)
    shown("analyze", "coefficients", raf.folder)
    shown("runs", "list", "--runs", runs)
    shown("compare", gelu.folder, raf.folder)
    assert "A gain may fade" in " ".join(shown("runs", "test", "--runs", runs).split())


def test_facts_wrap_between_words_and_a_path_stays_whole(runs):
    run = fake_runs.pretrain(runs.parent / "one", name=LONG, options={"approximate": "tanh"})
    run.info["environment"] |= {"libraries": {f"library{n}": "1.23.4" for n in range(9)}, "platform": "x" * 90}
    with mock.patch("actbench.store.find_run", return_value=run):
        screen = in_terminal("runs", "show", run.folder)
    assert screen.count("1.23.4") == 9
    assert [line.split() for line in screen.splitlines() if len(line) > 80] == [["platform", "x" * 90]]


@pytest.mark.slow
def test_tables_of_a_decoder(shown, decoder, tmp_path):
    run = shutil.copytree(decoder.folder, tmp_path / "runs" / decoder.id)
    assert "byte" in shown("eval", "perplexity", run)
    shown("eval", "zero-shot", run, "--data", request_files.choices(tmp_path / "eval"), "--tasks", "pick")
    with mock.patch("actbench.report.inspection.save"):
        shown("analyze", "rank", run)
        shown("analyze", "similarity", run, "--sequences", 2)
        shown("analyze", "activity", run, "--sequences", 2)
    shown("data", "list")


@pytest.mark.slow
def test_tables_of_an_encoder(shown, encoder, tmp_path):
    run, glue = shutil.copytree(encoder.folder, tmp_path / "runs" / encoder.id), nli_files.mnli(tmp_path / "GLUE")
    shown("finetune", "glue", "--from", run, "--tasks", "mnli", "--data", glue, "--set", "epochs=1", "--keep-weights")
    (tuned,) = run.parent.glob("*mnli*")
    shown("eval", "transfer", tuned, "--task", "nli", "--data", glue / "MNLI" / "dev_matched.tsv")
    shown("eval", "predictions", tuned, "--data", glue)
    shown("activations", "formula", run)


@pytest.mark.slow
def test_tables_of_logs_fits_and_benchmarks(shown, tmp_path):
    trainer_logs.write_examples(tmp_path)
    shown("verdict", "logs/relu2", (tmp_path / "logs/mine").rename(tmp_path / "logs" / LONG))
    shown("analyze", "approximation", "--targets", "square", "--activations", "relu", "--sizes", "4,8", "--seeds", 0)
    shown("bench", "activations", "relu", "--modes", "eager", "--dtypes", "fp32", "--shapes", "8x8", "--rounds", 2)


@pytest.mark.slow
def test_tables_of_a_study_and_a_trial(shown, study_file, tiny_recipe, monkeypatch):
    monkeypatch.setattr("actbench.study.launchers.open_launcher", lambda name, runs, folder, options: Here(runs))
    monkeypatch.setattr("actbench.report.page.sections", lambda *_: [])
    recipe = tiny_recipe("gpt", name=LONG, budget={"steps": 2}, model={"n_layers": 1})
    claim = Claim(text="SiLU beats GELU in a decoder that has read the notes of all my lectures.", activation="silu")
    experiments = [experiment("gpt.yaml", ["gelu", "silu"], seeds=range(6))]
    path = study_file(experiments=experiments, claim=claim.model_dump(exclude_defaults=True))
    differences, claims = shown("study", "run", path).split("\nClaims\n")
    assert "verdict" in differences and re.search(r"\] nats +\w+\n", claims)
    for words in (["plan"], ["status"], ["status", "--watch"]):
        shown("study", *words, path)
    shown("try", "silu", "--against", "gelu", "--recipe", recipe, "--seeds", 2)
