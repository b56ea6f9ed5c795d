"""What a study will take, how far it is, and what its rows are called: from its file and the store alone."""

import json
import re
from pathlib import Path
from unittest import mock

import pytest

from actbench.store import claim
from actbench.store.atomic import write_json
from actbench.study import Changes, graph, load_study, open_study, tasks
from actbench.study.estimate import estimate
from actbench.study.follow_ups import PerplexityFollowUp
from actbench.study.labels import follow_up_titles
from actbench.study.launchers.local import log_name
from actbench.study.status import status
from support.commands import command
from support.fake_runs import reseal
from support.studies import carry_out, experiment, finetuning, planned
from support.terminal import in_terminal

STEPS, TOKENS_PER_STEP = 4, 8 * 32


@pytest.fixture
def path(study_file, tiny_recipe, tmp_path, monkeypatch):
    """GELU and RAF in a tiny BERT, each fine-tuned twice and evaluated once, in the working folder."""
    monkeypatch.chdir(tmp_path)
    tiny_recipe("bert", budget={"steps": STEPS})
    return study_file(experiments=[experiment(follow_ups=[finetuning(tmp_path, [0, 1]), {"eval": "perplexity"}])])


def test_a_plan_counts_runs_tokens_and_bytes_and_trains_nothing(path):
    plan = json.loads(command("study", "plan", path, "--json").stdout)
    assert (plan["runs"], plan["finished"], plan["tokens"], plan["hours"]) == (8, 0, 2 * STEPS * TOKENS_PER_STEP, None)
    assert plan["parts"][0]["disk_bytes"] == 16 * planned(path).nodes[0].plan.model["parameters"]
    assert plan["parts"][0]["seconds"] > 0 and plan["parts"][1]["seconds"] is None, "nothing says what a job takes"
    assert "unknown time" in command("study", "plan", path).stdout and not Path("runs").exists()
    assert "none of its runs is finished" in command("study", "report", path, check=2).stderr


@pytest.mark.slow
def test_a_plan_goes_by_what_like_runs_took_on_this_machine(path):
    study = planned(path)
    node = study.nodes[0]
    for _ in range(2):  # the pre-training, then the fine-tunings
        tasks.perform(study.next_tasks(node, retry=False)[0], study.runs)
    done, tuned, evaluated, to_train, to_tune, _ = estimate(study)["parts"]
    assert done["seconds"] == done["disk_bytes"] == tuned["seconds"] == 0 and evaluated["basis"] == "unknown"
    assert to_train["basis"] == to_tune["basis"] == "measured with another activation"
    assert to_train["seconds"] == pytest.approx(node.run.summary["seconds"])
    assert (
        estimate(open_study(path, study.runs, changes=Changes(("glue.tune=head",))))["parts"][1]["basis"] == "unknown"
    )
    info = node.run.info
    info["environment"]["processor"] = "another"
    write_json(node.run.folder / "run.json", info)
    reseal(node.run)
    assert estimate(study)["parts"][3]["basis"] == "peak FLOP/s"


@pytest.mark.parametrize(
    ("minutes", "time"), [(0.2, "under a minute of training"), (0.6, "about 1 minute,"), (45.0, "about 1.5 hours")]
)
def test_a_plan_says_its_time_in_a_fitting_unit(study_file, tiny_recipe, minutes, time):
    tiny_recipe("bert", budget={"steps": None, "minutes": minutes})  # of each of the two runs
    assert time in command("study", "plan", study_file()).stdout


def test_budgets_in_minutes_pass_in_parallel(study_file, tiny_recipe):
    tiny_recipe("bert", budget={"steps": None, "minutes": 30.0})
    assert [estimate(planned(study_file()), jobs)["hours"] for jobs in (1, 2)] == [1, 0.5]


@pytest.mark.slow
@pytest.mark.parametrize("mixed", [False, True])
def test_many_seeds_and_rates_are_prepared_once(path, study_file, corpus_file, monkeypatch, mixed):
    monkeypatch.setattr(tasks, "plan", mock.Mock(wraps=tasks.plan))
    monkeypatch.setattr(graph, "check_data", mock.Mock())
    many = experiment(seeds=range(10), follow_ups=[{"eval": "perplexity"}])
    many["axes"]["optimizer.lr"] = [1e-3, 2e-3]
    if mixed:
        parts = [{"source": "files", "files": [str(corpus_file)], "weight": weight} for weight in (1, 2)]
        many["axes"]["corpus"] = [{"source": "mixture", "parts": parts}]
    assert len(planned(study_file(experiments=[many])).nodes) == 40
    assert tasks.plan.call_count == graph.check_data.call_count == 2


@pytest.mark.slow
def test_the_status_shows_every_state(path, monkeypatch, capfd):
    study = planned(path)
    gelu, raf = (node.run for node in study.nodes)
    assert json.loads(command("study", "status", path, "--json").stdout)["counts"] == {"to do": 2, "waiting": 4}
    with claim(gelu.folder) as writer:
        writer.log({"kind": "train", "step": 3, "seconds": 1.0, "loss": 5.5, "tokens": 9, "tokens_per_second": 128.0})
        line = status(study)[0]
    assert (line.state, line.done, line.total, line.loss, line.seconds_left) == ("running", 3, STEPS, 5.5, 2.0)
    assert status(study)[0].state == "interrupted"
    with claim(raf.folder) as writer:
        writer.fail("no room")
    monkeypatch.setattr("actbench.report.page.write_report", mock.Mock())
    monkeypatch.setattr("actbench.cli.study.sleep", lambda seconds: carry_out(path))
    assert f"{raf.id}: no room" in command("study", "status", path, "--watch").stdout
    table = capfd.readouterr().out
    assert "3 finished, 1 failed, 2 waiting" in table and table.index("-raf-") < table.index("-gelu-")
    assert json.loads(command("study", "report", path, "--json").stdout)["finished"] == 4


@pytest.mark.slow
def test_missing_fits_are_made_and_reported_and_a_damaged_one_stops_no_other(path, study_file):
    fits = {"targets": ["square"], "activations": ["relu"], "sizes": [4, 7], "seeds": [0]}
    path = study_file(experiments=[experiment(activations=["gelu"])], approximation=fits)
    assert "0 of 2 function-approximation fits" in estimate(planned(path))["basis"][-1]
    assert "How fast functions are approximated" in carry_out(path).report.read_text()
    damaged, missing = sorted(Path("runs/approximation").iterdir())
    damaged.write_text("{}")
    missing.unlink()
    outcome = carry_out(path, messages=(messages := []))
    assert sum(message.startswith("fitting ") for message in messages) == status(planned(path))[-1].done == 1
    assert damaged.name in str(outcome.failed) and "1 of 2 fits" in outcome.report.read_text()


def test_runs_with_like_names_are_labelled_by_what_differs(path, study_file):
    norms = {"model.activation": [{"name": "poly_norm"}, {"name": "poly_norm", "order": 2}, {"name": "gelu"}]}
    rates = {"model.activation.name": ["poly_norm"], "seed": [1], "optimizer.lr": [5e-4, 1e-3]}
    path = study_file(experiments=[{"recipe": "bert.yaml", "axes": axes} for axes in (norms, rates)])
    assert [line.label for line in status(planned(path))] == ["", "order=2", "", "lr=0.0005", "lr=0.001"]
    assert " order=2 " in command("study", "status", path).stdout


def test_every_follow_up_has_its_own_title_and_a_log_whose_name_needs_no_quotes():
    titles = follow_up_titles(each for job in load_study(Path("raft-text")).jobs for each in job.follow_ups).values()
    assert {"finetune glue bitfit", "finetune squad train_size=100"} <= set(titles)
    for files, labels in (([None, "there/a.txt"], ["", " corpus=a.txt"]), (["a" * 40, "b" * 40], [" #1", " #2"])):
        follow_ups = [PerplexityFollowUp(eval="perplexity", corpus=file) for file in files]
        assert list(follow_up_titles(follow_ups).values()) == [f"eval perplexity{label}" for label in labels]
    names = {log_name(tasks.Task(title, ())) for title in (*titles, "a;b", "a/b", "a_b")}
    assert len(names) == len(titles) + 3 and all(re.fullmatch(r"[a-z0-9_.,+=-]+", name) for name in names)


def test_a_plan_has_a_row_for_each_model_and_job_however_many_runs_there_are(path, study_file):
    many = experiment(seeds=range(10), grid={"optimizer.lr": [1e-3, 2e-3]}, follow_ups=[{"eval": "perplexity"}])
    lines = in_terminal("study", "plan", study_file(experiments=[many])).splitlines()
    assert re.findall(r" 0/(\d+) ", "\n".join(lines)) == ["4", "20", "20"]
    assert len(lines) < 15 and max(map(len, lines)) <= 80


@pytest.mark.parametrize(("steps", "repeats"), [(4, False), (4000, True)])
def test_a_plan_says_how_often_the_corpus_repeats(path, tiny_recipe, steps, repeats):
    tiny_recipe("bert", budget={"steps": steps})
    epochs = steps * TOKENS_PER_STEP / planned(path).nodes[0].plan.facts()["training_tokens_available"]
    parts = json.loads(command("study", "plan", path, "--json").stdout)["parts"]
    assert [part["epochs"] for part in parts] == [pytest.approx(epochs), None, None] * 2
    assert (f"{epochs:.3g} epochs" in " ".join(command("study", "plan", path).stdout.split())) == repeats


def test_a_plan_counts_the_tokens_of_a_corpus_on_the_hub_without_asking_the_hub(path, study_file, monkeypatch):
    monkeypatch.setattr("actbench.data.hub._commit", hub := mock.Mock(side_effect=ConnectionError))
    on_glue = {"finetune": "glue", "tasks": ["rte"], "seeds": [0]}
    tuned = experiment(seeds=range(3), grid={"optimizer.lr": [1e-3, 2e-3]}, follow_ups=[on_glue])
    for corpus in ({"source": "hub", "dataset": "a/b", "max_tokens": 20_000}, None):  # or only the task is there
        axes = tuned["axes"] | ({"corpus": [corpus]} if corpus else {})
        plan = json.loads(command("study", "plan", study_file(experiments=[tuned | {"axes": axes}]), "--json").stdout)
        assert (plan["runs"], plan["tokens"]) == (4 + 6 + 6, 10 * STEPS * TOKENS_PER_STEP) and not hub.called
