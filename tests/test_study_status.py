"""What a study will take, how far it is, and what its rows are called: from its file and the store alone."""

import json
import re
from collections import Counter
from pathlib import Path

import pytest
from fake_runs import reseal
from studies import carry_out, planned

from actbench.cli import study as cli
from actbench.errors import BadInput
from actbench.store import claim
from actbench.store.atomic import write_json
from actbench.study import Changes, graph, load_study, open_study, report_study, tasks
from actbench.study.estimate import BYTES_A_PARAMETER, estimate
from actbench.study.follow_ups import EvaluateFollowUp, LabelsFollowUp
from actbench.study.labels import follow_up_titles
from actbench.study.launchers.local import log_name
from actbench.study.status import Progress, status
from actbench.study.tasks import Task, perform

STUDIES = Path(__file__).parents[1] / "recipes" / "studies"
STEPS, TOKENS_A_STEP = 12, 8 * 32
PROBES = {"finetune": "probes", "seeds": [0, 1], "tasks": ["probe_swap"], "settings": {"train_size": 20, "epochs": 1}}


@pytest.fixture
def path(study_file, tiny_recipe):
    """GELU and RAF in a tiny BERT, one seed, each fine-tuned twice and measured once."""
    tiny_recipe("bert")
    axes = {"model.activation.name": ["gelu", "raf"]}
    follow_ups = [PROBES, {"eval": "perplexity"}]
    return study_file(experiments=[{"recipe": "bert.yaml", "axes": axes, "follow_ups": follow_ups}])


def output(capsys, command, *arguments, **options):
    """What the command prints on stdout."""
    capsys.readouterr()
    command(*arguments, **options)
    return capsys.readouterr().out


def test_a_plan_goes_by_what_finished_runs_took(path, tmp_path, capsys):
    """Nothing is known at first; a run of another machine tells nothing. Plans train nothing."""
    planned_study, runs = planned(path), tmp_path / "runs"
    plan = estimate(planned_study)
    assert (plan["runs"], plan["finished"], plan["tokens"]) == (2 * (1 + 2 + 1), 0, 2 * STEPS * TOKENS_A_STEP)
    assert plan["hours"] is None and plan["parts"][0]["seconds"] is None and not runs.exists()
    node = planned_study.nodes[0]
    assert plan["parts"][0]["disk_bytes"] == BYTES_A_PARAMETER * node.plan.model["parameters"]
    assert "of disk" in output(capsys, cli.plan, path, 1, runs)
    with pytest.raises(BadInput, match="none of its runs is finished"):
        cli.report(path, runs)
    for _ in range(2):  # the pre-training, then the fine-tunings
        perform(planned_study.next_tasks(node, retry=False)[0], runs)
    plan = estimate(planned_study)
    done, tuned, evaluated, to_do, to_tune, _ = plan["parts"]
    assert (plan["finished"], plan["tokens"], plan["hours"]) == (3, STEPS * TOKENS_A_STEP, None)
    assert done["seconds"] == done["disk_bytes"] == tuned["seconds"] == 0 and evaluated["basis"] == "unknown"
    assert to_do["basis"] == to_tune["basis"] == "measured with another activation"
    assert to_do["seconds"] == pytest.approx(node.run.summary["seconds"])
    head_only = open_study(path, runs, print, Changes(("probes.tune=head",)))
    assert estimate(head_only)["parts"][1]["basis"] == "unknown"
    facts = json.loads(output(capsys, cli.status, path, False, runs, as_json=True))
    assert facts["counts"] == {"finished": 2, "to do": 2, "waiting": 2}
    assert node.run.id in output(capsys, cli.status, path, False, runs)
    report = json.loads(output(capsys, cli.report, path, runs, as_json=True))
    assert report["finished"] == 3 and (tmp_path / report["report"]).exists()
    elsewhere = node.run.info
    elsewhere["environment"]["processor"] = "another"
    write_json(node.run.folder / "run.json", elsewhere)
    reseal(node.run)
    assert estimate(planned_study)["parts"][3]["seconds"] is None


def test_many_seeds_and_rates_are_prepared_once(study_file, tiny_recipe, monkeypatch):
    tiny_recipe("bert")
    calls = Counter()
    for module, name in ((tasks, "plan"), (graph, "check_data")):
        real = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *args, name=name, real=real: (calls.update([name]), real(*args))[1])
    axes = {"model.activation.name": ["gelu", "raf"], "seed": list(range(20)), "optimizer.lr": [1e-3, 2e-3]}
    path = study_file(experiments=[{"recipe": "bert.yaml", "axes": axes, "follow_ups": [PROBES]}])
    assert len(planned(path).nodes) == 80 and calls == {"plan": 2, "check_data": 2}


def test_budgets_in_minutes_pass_at_once(study_file, tiny_recipe):
    tiny_recipe("bert", budget={"steps": None, "minutes": 2.0})
    path = study_file()
    plan = estimate(planned(path))
    assert plan["parts"][0]["seconds"] == 120 and plan["parts"][0]["basis"] == "its budget"
    assert plan["hours"] == 240 / 3600 == 2 * estimate(planned(path), jobs=2)["hours"]


def test_a_status_tells_every_state(path, monkeypatch, capfd):
    planned_study = planned(path)
    assert [line.state for line in status(planned_study)] == ["to do", "waiting", "waiting"] * 2
    gelu, raf = planned_study.nodes
    with claim(gelu.run.folder) as writer:
        writer.log({"kind": "train", "step": 3, "seconds": 1.0, "loss": 5.5, "tokens": 9, "tokens_per_second": 100.0})
        line = status(planned_study)[0]
    assert (line.state, line.done, line.total, line.loss) == ("running", 3, STEPS, 5.5)
    assert line.seconds_left == pytest.approx((STEPS - 3) * TOKENS_A_STEP / 100)
    assert status(planned_study)[0].state == "interrupted"
    with claim(raf.run.folder) as writer:
        writer.fail("no room")
    assert status(planned_study)[3].failed == {raf.run.id: "no room"}
    monkeypatch.setattr(cli, "sleep", lambda seconds: carry_out(path))
    lines = cli._watch(planned_study)  # ends though a run has failed
    assert "3 finished, 1 failed, 2 waiting" in capfd.readouterr().out
    assert [(line.done, line.total) for line in lines[:3]] == [(STEPS, STEPS), (2, 2), (1, 1)]
    quiet = [Progress("a", "finished", 0, 1), Progress("  finetune", "to do", 0, 1)]
    urgent = [Progress("b", "finished", 0, 1), Progress("  eval", "failed", 0, 1)]
    assert cli._urgent_first([*quiet, *urgent]) == [*urgent, *quiet]


def test_fits_of_functions_are_made_once_and_stand_in_the_report(study_file, tiny_recipe, tmp_path):
    """Missing ones are made and no more; a damaged one stops no other."""
    tiny_recipe("bert", budget={"steps": 1})
    fits = {"targets": ["square"], "activations": ["relu", "poly_relu"], "sizes": [14, 20], "seeds": [0, 1]}
    experiment = {"recipe": "bert.yaml", "axes": {"model.activation.name": ["gelu"]}}
    path = study_file(experiments=[experiment], approximation=fits)
    line = status(planned(path))[-1]
    assert (line.title, line.state, line.done, line.total) == ("approximation", "to do", 0, 4)
    assert "0 of 4 fits of smooth functions are there" in estimate(planned(path))["basis"][-1]
    messages = []
    report = carry_out(path, messages=messages).report
    assert sum(message.startswith("fitting ") for message in messages) == 4
    page = report.read_text()
    assert "How fast functions are approximated" in page and (report.parent / "figures" / "approximation.svg").is_file()
    missing, damaged, *_ = sorted((tmp_path / "runs" / "approximation").iterdir())
    missing.unlink()
    damaged.write_text("{}")
    assert report_study(planned(path), lambda _: None)[1] == 1 and "2 of 4 fits are there" in report.read_text()
    (reason,) = carry_out(path).failed.values()
    assert "damaged" in reason and damaged.name in reason and status(planned(path))[-1].done == 3
    damaged.unlink()
    messages.clear()
    carry_out(path, messages=messages)
    assert sum(message.startswith("fitting ") for message in messages) == 1 and report.read_text() == page


def test_runs_with_alike_names_are_labelled_by_what_differs(study_file, tiny_recipe, tmp_path, capsys):
    tiny_recipe("bert", optimizer={"lr": 1e-3})
    norms = [{"name": "poly_norm"}, {"name": "poly_norm", "order": 2}, {"name": "gelu"}]
    rates = {"model.activation.name": ["poly_norm"], "seed": [1], "optimizer.lr": [5e-4, 1e-3]}
    slow = {"model.activation.name": ["poly_norm"], "optimizer.activation.lr": [1e-4]}
    probes = [{**PROBES, "settings": {"train_size": n, "epochs": 1}} for n in (20, 40)]
    axes_and_follow_ups = (({"model.activation": norms}, []), (rates, probes), (slow, []))
    experiments = [{"recipe": "bert.yaml", "axes": axes, "follow_ups": after} for axes, after in axes_and_follow_ups]
    path = study_file(experiments=experiments, baseline="poly_norm")
    lines = status(planned(path))
    tuned = ["  finetune probes train_size=20", "  finetune probes train_size=40"]
    assert [line.title if line.is_follow_up else line.label for line in lines] == [
        "", "order=2", "", "lr=0.0005", *tuned, "lr=0.001", *tuned, "activation.lr=0.0001"
    ]  # fmt: skip
    for command, arguments in ((cli.plan, (1,)), (cli.status, (False,))):
        shown = output(capsys, command, path, *arguments, tmp_path / "runs")
        assert f"{lines[1].title} order=2  " in shown and f"{lines[3].title} lr=0.0005  " in shown
        assert max(map(len, shown.partition("\n\n")[0].splitlines())) <= 100


def test_every_follow_up_has_a_title_and_a_log_of_its_own():
    """A log's name is typed without quotes."""
    titles = follow_up_titles(each for job in load_study(STUDIES / "raft-text.yaml").jobs for each in job.follow_ups)
    expected = {"finetune glue bitfit", "finetune glue (mnli, cola)", "finetune squad train_size=100"}
    assert expected <= set(titles.values())
    probes = [LabelsFollowUp(finetune="probes", seeds=[0], settings={"lr": lr}) for lr in (5e-5, 1e-3)]
    texts = [EvaluateFollowUp(eval="perplexity", corpus=corpus) for corpus in (None, "over/there/news.txt")]
    assert list(follow_up_titles([*probes, *probes, *texts]).values()) == [
        *("finetune probes lr=5e-05", "finetune probes lr=0.001", "eval perplexity", "eval perplexity corpus=news.txt")
    ]
    long = [EvaluateFollowUp(eval="perplexity", corpus=f"{'far/' * 9}{'a' * 40}{n}.txt") for n in (1, 2)]
    assert list(follow_up_titles(long).values()) == ["eval perplexity #1", "eval perplexity #2"]
    names = [log_name(Task(f"{title} raft-bert-mini-raf-s0-1a2b3c4d", ())) for title in titles.values()]
    odd = [log_name(Task(f"eval perplexity corpus=a{sign}b.txt run", ())) for sign in ";/_"]
    assert len({*names, *odd}) == len(names) + 3 and all(re.fullmatch(r"[a-z0-9_.,+=-]+", name) for name in names)
