"""A study: all its runs and follow-ups, its report, nothing twice, and a failure that costs no other run."""

import json
import signal
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import fake_runs
import pytest
from conftest import refusal
from studies import Here, carry_out, planned

from actbench.cli import study as cli
from actbench.errors import BadInput, Interrupted, RunFailed
from actbench.store import Run, claim, list_runs
from actbench.study import open_study, run, tasks
from actbench.study.select import select
from actbench.study.status import status
from actbench.study.tasks import Task, perform

PROBES = {"finetune": "probes", "tasks": ["probe_swap"], "seeds": [0], "settings": {"train_size": 20, "epochs": 1}}


@pytest.fixture
def study(study_file, tiny_recipe):
    """Writes a study over a BERT and a GPT that train for three steps."""
    tiny_recipe("bert", budget={"steps": 3})
    tiny_recipe("gpt", budget={"steps": 3})
    return study_file


def one_run(*follow_ups, recipe="gpt.yaml", seeds=(0,)):
    return [{"recipe": recipe, "axes": {"seed": list(seeds)}, "follow_ups": list(follow_ups)}]


def test_a_study_trains_follows_up_reports_and_does_nothing_twice(study, corpus_file, tmp_path):
    text = {"eval": "perplexity", "corpus": str(corpus_file)}
    pair = {"recipe": "bert.yaml", "axes": {"model.activation.name": ["gelu", "raf"]}, "follow_ups": [PROBES, text]}
    path = study(experiments=[pair, *one_run(text), *one_run()])  # the last one is the same run again
    first = carry_out(path)
    kinds = Counter(run.kind for run in list_runs(tmp_path / "runs"))
    assert not first.failed and kinds == {"pretrain": 3, "finetune": 2, "evaluate": 3} and first.finished == 8
    page = first.report.read_text()
    assert "A small study" in page and "stand-in" in page and "<svg" in page
    again = Here(tmp_path / "runs")
    assert carry_out(path, again).facts() == first.facts()
    assert again.submitted == [] and first.report.read_text() == page, "the same runs give the same page"
    assert carry_out(study(name="other", experiments=one_run(seeds=(0, 1))), again).finished == 2
    assert len(again.submitted) == 1, "a run that another study made is found by its content"


def test_a_failing_run_stops_no_other_and_is_retried_on_request_alone(study, tmp_path, capsys):
    axes = {"optimizer.lr": [1e38, 1e-3], "optimizer.clip_norm": [None]}
    path = study(experiments=[{"recipe": "gpt.yaml", "axes": axes, "follow_ups": [{"eval": "perplexity"}]}])
    messages, again = [], Here(tmp_path / "runs")
    first = carry_out(path, messages=messages)
    ((failed, reason),) = first.failed.items()
    assert first.finished == 2 and "no longer finite" in reason and any("failed: the" in line for line in messages)
    assert carry_out(path, again).failed == first.failed and again.submitted == []
    assert carry_out(path, again, retry=True).failed == first.failed and again.submitted == [f"pretrain {failed}"]
    with pytest.raises(RunFailed, match=r"no longer finite.*\n--retry") as caught:
        cli.run(path, runs=tmp_path / "runs", as_json=True)
    facts = json.loads(capsys.readouterr().out)
    assert caught.value.exit_code == 1 and facts["finished"] == 2 and Path(facts["report"]).exists()


def test_each_activation_gets_the_best_value_of_a_grid(study, tmp_path):
    """0.01 is best for both after three steps, and a rate that ends in nan is no choice."""
    axes = {"seed": [0, 1], "model.activation.name": ["gelu", "raf"]}
    grid = {"optimizer.lr": [1e-9, 1e-2, 1e38]}
    path, experiments = study(), [{"recipe": "gpt.yaml", "axes": axes, "grid": grid}]
    path.write_text(json.dumps({"name": "small", "title": "t", "experiments": experiments}))  # with the seed first
    assert Counter(line.state for line in status(planned(path))) == {"to do": 6, "waiting": 4}
    outcome = carry_out(path, launcher := Here(tmp_path / "runs"))
    assert [task.recipe.seed for task in launcher.tasks[6:]] == [0, 0, 1, 1], "pair after pair"
    assert not outcome.failed and outcome.finished == 8
    graph = planned(path)
    assert not any(graph.next_tasks(node, retry=True) for node in graph.nodes)
    page = outcome.report.read_text()
    assert "1e+38: diverged" in page and "the same learning rate" not in page
    compared = [run for run in list_runs(tmp_path / "runs") if run.seed < 2]
    assert len(compared) == 4 and {run.info["recipe"]["optimizer"]["lr"] for run in compared} == {1e-2}
    tables = {
        table["title"]: table["rows"]
        for table in json.loads((tmp_path / "runs/small/tables.json").read_text())["tables"]
    }
    (tried,) = (rows for title, rows in tables.items() if title.startswith("Values of optimizer.lr"))
    assert [[point["optimizer.lr"] for point in row["points"]] for row in tried] == [[1e-2, 1e-9, 1e38]] * 2
    (losses,) = (rows for title, rows in tables.items() if title.startswith("Pre-training: loss"))
    assert [row["validation_loss"]["seeds"] for row in losses] == [2, 2]


def test_only_trains_a_part_with_its_baseline_and_reports_all_that_is_finished(study, tmp_path):
    tuned = {**PROBES, "tasks": ["probe_swap", "probe_shuffle"]}
    axes, grid = {"model.activation.name": ["gelu", "relu", "silu"]}, {"optimizer.lr": [1e-9, 1e-2]}
    path = study(experiments=[{"recipe": "gpt.yaml", "axes": axes, "grid": grid}, *one_run(tuned, recipe="bert.yaml")])
    carry_out(path, launcher := Here(tmp_path / "runs"), only=["relu"])
    trained = Counter((task.recipe.name, task.recipe.model.activation.name) for task in launcher.tasks)
    assert trained == {("tiny-gpt", "gelu"): 3, ("tiny-gpt", "relu"): 3}, "two trials and a run"
    outcome = carry_out(path, only=["probe_swap"])
    assert [run.summary["task"] for run in list_runs(tmp_path / "runs") if run.kind == "finetune"] == ["probe_swap"]
    assert outcome.finished == 8 and "Not begun: 3 pre-training runs" in outcome.report.read_text()
    assert "Verdicts are provisional" in outcome.report.read_text()
    assert "did you mean 'relu'?" in refusal(carry_out, path, only=["rellu"])
    assert "no run has silu and tiny-bert together" in refusal(carry_out, path, only=["silu", "tiny-bert"])
    stated = [{"activation": "relu", "against": "silu"}]
    graph = planned(study(experiments=[{"recipe": "gpt.yaml", "axes": axes}], comparisons=stated))
    assert [len(select(graph, [name]).nodes) for name in ("relu", "silu")] == [3, 2]


def test_a_trial_that_was_killed_is_not_the_worst_point(study, tmp_path):
    path = study(experiments=[{**one_run()[0], "grid": {"optimizer.lr": [1e-9, 1e-2]}}])

    class Kills(Here):
        def outcome(self, job):
            return "SIGKILL" if job == 1 else super().outcome(job)

    outcome = carry_out(path, Kills(tmp_path / "runs"), messages := [])
    assert outcome.finished == 1 and [*outcome.failed.values()] == ["SIGKILL"] and "not begun: 1 run" in messages[-1]
    assert carry_out(path, retry=True).finished == 3
    assert planned(path).nodes[-1].run.recipe.optimizer.lr == 1e-2


def test_a_study_warns_of_its_text_once(study, corpus_file, tiny_recipe, tmp_path):
    (tmp_path / corpus_file.name).write_bytes(corpus_file.read_bytes())
    tiny_recipe("gpt", corpus={"files": [str(corpus_file), str(tmp_path / corpus_file.name)]})
    path = study(experiments=[{"recipe": "gpt.yaml", "axes": {"model.activation.name": ["gelu", "relu"]}}])
    open_study(path, tmp_path / "runs", (messages := []).append)
    assert sum("hold the same text" in message for message in messages) == 1


def test_shared_runs_are_made_once_and_those_that_a_dead_job_never_began_did_not_fail(study, tmp_path):
    path = study(experiments=one_run(PROBES, {**PROBES, "seeds": [0, 1, 2]}, recipe="bert.yaml"))

    class Dies(Here):
        def outcome(self, job):
            task = self.tasks[job]
            if task.follow_up is None:
                return super().outcome(job)
            (tmp_path / "runs" / task.run_ids[0]).mkdir()
            return "out of memory"

    dies = Dies(tmp_path / "runs")
    failed = carry_out(path, dies).failed
    assert Counter(failed.values()) == {"out of memory": 2, "not reached: out of memory": 1}
    trained = planned(path).nodes[0].run.id
    assert dies.submitted[1:] == [f"finetune probes seeds={seeds} {trained}" for seeds in ("0", "0,1,2")]
    again = carry_out(path)
    assert list(again.failed.values()) == ["out of memory"] * 2 and again.finished == 2
    assert carry_out(path, retry=True).finished == 4


def test_ctrl_c_stops_the_launcher_and_tells_to_go_on(study, tmp_path):
    signals = []

    class Impatient(Here):
        def outcome(self, job):
            signal.raise_signal(signal.SIGINT)

        def stop(self, signal_number):
            signals.append(signal_number)

    with pytest.raises(Interrupted, match="goes on from here") as caught:
        carry_out(study(experiments=one_run()), Impatient(tmp_path / "runs"))
    assert caught.value.exit_code == 130 and signals == [signal.SIGINT]
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_a_run_of_another_process_is_waited_for(study, tmp_path, monkeypatch):
    """If that leaves the run unfinished, this process goes on with it. If it fails, the reason stands."""
    graph = planned(study(experiments=one_run({"eval": "perplexity"})))
    (node,) = graph.nodes
    others = []

    def say(message):
        assert "waiting for its result" in message
        others.pop().close()

    def hold(run):
        others.append(ExitStack())
        return others[0].enter_context(claim(run.folder))

    monkeypatch.setattr(tasks, "say", say)
    hold(node.run)
    (train,) = graph.next_tasks(node, retry=False)
    assert perform(train, graph.runs) == "" and node.run.manifest
    (evaluate,) = graph.next_tasks(node, retry=False)
    hold(Run(graph.runs / evaluate.run_ids[0])).fail("no room")
    assert perform(evaluate, graph.runs) == "" and graph.failed() == {evaluate.run_ids[0]: "no room"}
    assert not others
    other = Task("pretrain other", ("other",), recipe=node.plan.recipe)
    assert "this machine has another text" in perform(other, tmp_path / "elsewhere")


def test_bad_input_is_told_by_its_place(study, tmp_path):
    much = {**PROBES, "settings": {"train_size": 10**6}}
    follow_ups = [much, {"eval": "perplexity"}, {"eval": "perplexity", "corpus": "nowhere/*.txt"}]
    path = study(experiments=one_run(*follow_ups, recipe="bert.yaml"))
    first, second = refusal(planned, path).splitlines()
    assert first.startswith(f"{path}:") and "experiments.0.follow_ups.0: probe_swap has" in first
    assert second.startswith(f"{path}:") and "experiments.0.follow_ups.2: nowhere/*.txt: matches no file" in second
    with pytest.raises(BadInput, match=r"job=.*expected key=value"):
        cli.run(path, launcher="slurm", launcher_set=["=job="], runs=path.parent / "runs")
    assert not (path.parent / "runs").exists()
    evaluated = fake_runs.perplexity(tmp_path, fake_runs.pretrain(tmp_path))
    evaluated.summary["headline"]["value"] = None
    assert run._in_words([evaluated]) == "perplexity not finite"
