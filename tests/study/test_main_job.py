"""What `make reproduce` says. Its runs are made up here, because the real ones take many minutes."""

import json
import re
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from actbench.cli.study import _print_outcome
from actbench.report.evidence import our_evidence
from actbench.report.numbers import millions, with_interval
from actbench.study import Graph, load_study, run_study
from actbench.study.node import Node
from actbench.study.selection import select
from support import fake_runs
from support.faults import refusal
from support.paths import ROOT
from support.rows import screen
from support.studies import CopyingLauncher, experiment

GAINS = {"raf": -0.002, "poly_norm": -0.03, "poly_relu": 0.03}
EARLY_GAIN = -0.038  # of RAF, on top of its lasting one
STEPS = {"gpt-findings": 20, "bert-findings": 40, "bert-first-look": 10}


def graph_of(name, runs, folder):
    plans = [SimpleNamespace(folder=folder / run.id, recipe=run.recipe) for run in runs]
    return Graph(load_study(Path(name)).study, tuple(Node(plan, ()) for plan in plans), folder)


@pytest.fixture(scope="module")
def job(tmp_path_factory):
    """The main job, in a folder in which the study `reproduce` has run before."""
    source, folder = tmp_path_factory.mktemp("source"), tmp_path_factory.mktemp("runs")
    runs, events = [], []
    for planned in load_study(Path("findings")).jobs:
        model, name, seed = planned.recipe.name, planned.recipe.model.activation.name, planned.recipe.seed
        loss = 5 + GAINS[name] + fake_runs.NOISE[seed % 6] if name in GAINS else 5.0
        if (model, name) == ("bert-first-look", "raf"):
            loss += EARLY_GAIN
        sizes = {"family": planned.recipe.model.family, "layers": 2, "steps": STEPS[model]}
        runs.append(fake_runs.pretrain(source, name, seed, name=model, loss=loss, **sizes))
    launcher = CopyingLauncher(source, folder)
    earlier = graph_of("reproduce", [fake_runs.pretrain(source, steps=20)], folder)
    run_study(earlier, launcher)
    graph = graph_of("findings", runs, folder)
    outcome = run_study(graph, launcher, on_progress=lambda ended: events.append(ended.done), on_verdicts=events.append)
    report = shutil.copytree(folder / "reproduce", tmp_path_factory.mktemp("kept") / "report")
    return SimpleNamespace(folder=folder, graph=graph, earlier=earlier, outcome=outcome, events=events, report=report)


def test_make_reproduce_trains_six_seeds_of_one_activation_after_another():
    (file,) = re.findall(r"study run (\S+)", (ROOT / "Makefile").read_text())
    planned = [(job.recipe.model.activation.name, job.recipe.seed) for job in load_study(ROOT / file).jobs]
    names = ("gelu", "raf", "gelu", "raf", "swiglu", "poly_norm", "poly_relu")
    assert planned == [(name, seed) for name in names for seed in range(1100, 1106)]


@pytest.mark.slow
def test_both_studies_of_one_folder_keep_the_dates_of_their_claims(job):
    assert job.outcome.report == job.folder / "reproduce" / "report.html"
    assert run_study(job.earlier, None).finished == 1
    for folder, n_claims in ((job.report, 4), (job.folder / "reproduce", 6)):
        text = (folder / "report.md").read_text("utf-8")
        assert text.count("before the first run was finished") == n_claims and "changed after" not in text


def test_each_model_has_its_own_baseline(job):
    text = (job.report / "report.md").read_text("utf-8")
    assert "is better than swiglu" in text and "raf does not differ significantly from gelu" in text
    assert not re.search("no finished run|comparison is possible", text)
    data = json.loads((job.report / "tables.json").read_text("utf-8"))
    assert data["baseline"] == "gelu"
    assert data["baselines"] == {"bert-findings": "gelu", "bert-first-look": "gelu", "gpt-findings": "swiglu"}
    assert {node.activation for node in select(job.graph, ["poly_norm"]).nodes} == {"swiglu", "poly_norm"}


def test_a_models_differences_come_with_its_last_run(job):
    look, first = (event for event in job.events if not isinstance(event, int))
    assert [job.events[job.events.index(table) - 1] for table in (look, first)] == [12, 24]
    assert look.title.startswith("Early result for bert-findings") and "Early result" not in first.title
    (final,) = (each for each in job.outcome.results.pretraining if each.setup.model == "bert-findings")
    assert [row.values["difference"]["interval"] for row in first.rows] == [final.interval]


def test_the_ending_has_the_early_and_the_late_difference(job):
    ending = screen(job.outcome.results)
    assert re.search(r"bert-first-look +raf +gelu +−0.0398.* early result", ending)
    assert re.search(r"bert-findings +raf +gelu +−0.00.* inconclusive", ending)


def test_the_last_screen_has_the_claims_and_then_the_readers_runs_beside_all_ours(job, capsys, monkeypatch):
    monkeypatch.setattr("actbench.cli.study.terminal_width", lambda: 80)
    _print_outcome(job.outcome)
    lines = capsys.readouterr().out.splitlines()[-23:]
    screen = " ".join(" ".join(lines).split())
    assert max(map(len, lines)) <= 80
    assert "3. PolyNorm has a lower loss than SwiGLU −0.019 −0.0298 [−0.0409, −0.0187] nats supported" in screen
    assert "−0.012 +0.0302 [+0.0191, +0.0413] nats refuted Your runs beside ours" in screen
    assert "and 20 steps of gpt-findings (0.43 M parameters). A gain may fade" in screen
    assert "PolyReLU−SwiGLU +0.030 [+0.019, +0.041]" in screen
    assert screen.count("RAF−GELU") == 1 and "RAF−GELU −0.002 [−0.013, +0.009]" in screen
    largest = next(each.models[-1] for each in our_evidence() if each.activation == "poly_relu")
    size, difference = millions(largest.parameters), with_interval(largest.mean, largest.interval, 3, "+")
    assert largest.interval[0] > 0 and f"PolyReLU is worse at {size} parameters ({difference} nats)" in screen


SHAPES = {"text": "They differ.", "activation": "raf", "about": "shapes"}


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"baselines": {"gtp": "swiglu"}}, "baselines.gtp.*'gpt'"),
        ({"baselines": {"gpt": "swigul"}}, "baselines.gpt.*did you mean 'swiglu'"),
        ({"first_looks": {"gpt": "gtp"}}, "first_looks.gpt.*did you mean 'gpt'"),
        ({"first_looks": {"gpt": "gpt"}}, "first_looks.gpt.*its own shorter version"),
        ({"exchange_rate": True}, "exchange_rate.*one baseline"),
        ({"record": "tables.json"}, "record.*stated-NAME.json"),
        ({"claim": {"text": "It wins.", "activation": "swiglu"}}, "claim.activation.*baseline itself"),
        ({"claim": SHAPES | {"about": "shape"}}, "claim.about.*'shapes'"),
        ({"claim": SHAPES | {"margin": 0.1}}, "claim.margin.*leave it out"),
        ({"claim": SHAPES | {"activation": "swiglu"}}, "claim.activation.*has no learnable shape"),
    ],
)
def test_a_mistake_in_its_keys_gets_one_error(study_file, tiny_recipe, keys, words):
    tiny_recipe("gpt", name="gpt", model={"n_layers": 2})
    good = {"experiments": [experiment("gpt.yaml", ["swiglu", "raf"], range(6))], "baselines": {"gpt": "swiglu"}}
    (line,) = refusal(load_study, study_file(**good | keys)).splitlines()
    assert re.search(words, line)


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"claim": {"text": "It wins.", "activation": "raf"}}, "claim.*including the short runs.*claim.model"),
        ({"baselines": {"short": "raf"}}, "first_looks.gpt.*add short: gelu to baselines"),
    ],
)
def test_a_first_look_has_its_models_baseline_and_decides_no_claim(study_file, tiny_recipe, keys, words):
    tiny_recipe("gpt", name="gpt")
    long, short = experiment("gpt.yaml", seeds=range(6)), experiment("gpt.yaml", seeds=range(6))
    short["axes"] |= {"name": ["short"], "budget.steps": [1]}
    good = {"experiments": [short, long], "first_looks": {"gpt": "short"}}
    assert load_study(study_file(**good)).study.first_looks
    (line,) = refusal(load_study, study_file(**good | keys)).splitlines()
    assert re.search(words, line)
