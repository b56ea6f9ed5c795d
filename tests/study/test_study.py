"""A study makes all its runs and follow-ups once, reports them, and lets no failure cost another run."""

import json
import signal
from collections import Counter
from contextlib import ExitStack
from unittest import mock

import pytest

from actbench.data.tasks.probes import build_probes
from actbench.errors import Interrupted
from actbench.legacy import compat
from actbench.messages import log, sent_to
from actbench.store import Run, claim, list_runs
from actbench.study import tasks
from actbench.study.estimate import estimate
from actbench.study.scheduler import TaskEnded, _summary
from actbench.study.selection import select
from actbench.study.tasks import TaskResult
from actbench.training.runtime import hardware
from support import fake_runs
from support.commands import command
from support.faults import full_disk, refusal
from support.studies import Here, carry_out, experiment, finetuning, planned

PERPLEXITY = {"eval": "perplexity"}
ONE_RUN = experiment("gpt.yaml", ["gelu"])


@pytest.fixture
def study(study_file, tiny_recipe):
    """Writes a study of the given experiments, on a BERT and a GPT that train for three steps."""
    for family in ("bert", "gpt"):
        tiny_recipe(family, budget={"steps": 3}, model={"n_layers": 1})
    return lambda *experiments, **keys: study_file(experiments=list(experiments), **keys)


@pytest.fixture
def launcher(tmp_path):
    return Here(tmp_path / "runs")


@pytest.fixture
def no_report():
    """Saves the second that a report takes."""
    with mock.patch("actbench.report.page.write_report") as write_report:
        yield write_report


def rows(outcome, title):
    """The rows of the report's table with these words in its title."""
    tables = json.loads(outcome.report.with_name("tables.json").read_text())["tables"]
    return next(table["rows"] for table in tables if title in table["title"])


def test_a_study_trains_follows_up_reports_and_does_nothing_twice(study, launcher, tmp_path):
    tuning = {**finetuning(tmp_path), "grid": {"activation_lr": [1e-3, 1e-2]}}  # one point for gelu, two for raf
    pair = experiment(follow_ups=[tuning, finetuning(tmp_path, tune="bitfit+activation")])
    path = study(pair, {**ONE_RUN, "follow_ups": [PERPLEXITY]}, ONE_RUN)
    assert estimate(planned(path))["runs"] == 8
    first = carry_out(path, messages=(messages := []))
    assert Counter(run.kind for run in list_runs(launcher.runs)) == {"pretrain": 3, "finetune": 4, "evaluate": 1}
    assert (first.finished, first.failed) == (8, {}) and messages[-2].startswith("[7/7] ")
    tuned = {row["activation"] for row in rows(first, "on GLUE")}
    assert tuned == {"gelu", "raf", "raf (tune=bitfit+activation)"}
    page = first.report.read_text()
    assert "A small study" in page and "gelu over 1 grid point, raf over 2 grid points" in page
    assert carry_out(path, launcher, retry=True).finished == first.finished
    assert launcher.submitted == [] and first.report.read_text() == page
    assert len(planned(study(ONE_RUN, name="other")).finished()) == 1, "runs are found by their content"


@pytest.mark.slow
def test_the_report_calls_probes_a_stand_in(study, monkeypatch):
    probes = {"finetune": "probes", "tasks": ["probe_swap"], "seeds": [0], "settings": {"train_size": 20, "epochs": 1}}
    texts = [f"The old river holds one stone {n} with the child {n + 1000}." for n in range(1000)]
    texts = [" ".join(texts[start::50]) for start in range(50)]
    monkeypatch.setattr("actbench.data.tasks.probes.built_in_probes", lambda fraction: build_probes(texts))
    page = carry_out(study(experiment(activations=["gelu"], follow_ups=[probes]))).report.read_text()
    assert "probe_swap (stand-in)" in page and "The data of probe_swap is a synthetic stand-in" in page


def test_a_failing_run_stops_no_other_and_is_retried_only_on_request(study, launcher, no_report):
    axes = {"optimizer.lr": [1e38, 1e-3], "optimizer.clip_norm": [None]}
    path = study({"recipe": "gpt.yaml", "axes": axes, "follow_ups": [PERPLEXITY]})
    first = carry_out(path)
    ((failed, reason),) = first.failed.items()
    assert first.finished == 2 and "no longer finite" in reason
    again = command("study", "run", path, "--runs", launcher.runs, "--json", check=1)
    assert json.loads(again.stdout) == first.facts() and "jobs remaining: 0" in again.stderr
    assert "--retry" not in again.stderr, "it would diverge again"
    assert carry_out(path, launcher, retry=True) == first and launcher.submitted == [f"pretrain {failed}"]


def test_an_evaluation_on_the_training_corpus_says_so_in_its_row(study, corpus_file):
    outcome = carry_out(study({**ONE_RUN, "follow_ups": [{**PERPLEXITY, "corpus": str(corpus_file)}]}))
    assert "training data" in outcome.report.read_text()


@pytest.mark.slow
def test_each_activation_gets_the_best_value_of_a_grid(study, launcher):
    """0.01 is best for both after three steps, and a rate that diverges is not chosen."""
    path, axes = study(), {"seed": [0, 1], "model.activation.name": ["gelu", "raf"]}
    searched = {"recipe": "gpt.yaml", "axes": axes, "grid": {"optimizer.lr": [1e-9, 1e-2, 1e38]}}
    path.write_text(json.dumps({"name": "small", "title": "t", "experiments": [searched]}))  # with the seed first
    outcome = carry_out(path, launcher, messages := [])
    assert (outcome.finished, outcome.failed) == (8, {}) and messages[-2].startswith("[10/10] ")
    trained = [(task.recipe.seed, task.recipe.optimizer.lr) for task in launcher.tasks[6:]]
    assert trained == [(0, 1e-2), (0, 1e-2), (1, 1e-2), (1, 1e-2)], "after the tuning runs, pair after pair"
    graph = planned(path)
    assert not any(graph.next_tasks(node, retry=True) for node in graph.nodes)
    assert [(row["seeds"], row["lr"]) for row in rows(outcome, "Mean validation loss")] == [(2, 1e-2)] * 2


def test_a_trial_that_was_killed_is_not_taken_for_the_worst_point(study, launcher, no_report):
    path = study({**ONE_RUN, "grid": {"optimizer.lr": [1e-9, 1e-2]}, "extend_grid": False})
    launcher.outcome = lambda job: TaskResult("SIGKILL") if job == 1 else Here.outcome(launcher, job)
    outcome = carry_out(path, launcher, messages := [])
    assert [*outcome.failed.values()] == ["SIGKILL"] and "not started: 1 run" in messages[-1]
    assert carry_out(path, retry=True).finished == 3 and planned(path).nodes[-1].run.recipe.optimizer.lr == 1e-2


def test_a_retry_that_fails_before_it_trains_reports_its_own_reason(study, launcher):
    for reason in ("killed", "damaged checkpoint"):
        launcher.outcome = lambda job, reason=reason: TaskResult(reason)
        assert [*carry_out(study(ONE_RUN), launcher, retry=True).failed.values()] == [reason]


def test_only_selects_runs_with_their_baselines_and_tuning_runs(study, tmp_path):
    searched = experiment("gpt.yaml", ["gelu", "relu", "silu"], grid={"optimizer.lr": [1e-9, 1e-2]})
    tuned = experiment(activations=["gelu"], follow_ups=[finetuning(tmp_path, tasks=["sst2", "mrpc"]), PERPLEXITY])
    graph = planned(study(searched, tuned, comparisons=[{"activation": "relu", "against": "silu"}]))
    for name, expected in {"silu": ["gelu", "silu"], "relu": ["gelu", "relu", "silu"]}.items():
        assert Counter(node.activation for node in select(graph, [name]).nodes) == dict.fromkeys(expected, 3)
    assert select(graph, ["silu()"]).nodes == select(graph, ["silu"]).nodes
    (node,) = select(graph, ["mrpc"]).nodes
    assert [follow_up.task_names for follow_up in node.follow_ups] == [["mrpc"]]
    assert "did you mean 'relu'?" in refusal(select, graph, ["rellu"])
    assert "no run has silu and tiny-bert together" in refusal(select, graph, ["silu", "tiny-bert"])


def test_the_report_of_a_part_says_what_is_missing(study):
    outcome = carry_out(study(experiment("gpt.yaml", ["gelu", "relu", "silu"])), only=["gelu"])
    assert outcome.finished == 1 and "exclude 2 runs" in outcome.report.read_text()


def test_follow_ups_that_never_began_are_missing_too(study, no_report, tmp_path):
    tuned = experiment(activations=["gelu"], follow_ups=[finetuning(tmp_path, tasks=["sst2", "mrpc"])])
    carry_out(study(tuned), only=["sst2"])
    assert no_report.call_args.args[1].plan.not_begun == 1


@pytest.mark.slow
def test_shared_runs_are_made_once_and_those_that_a_dead_job_never_began_did_not_fail(
    study, launcher, no_report, tmp_path
):
    follow_ups = [finetuning(tmp_path, seeds) for seeds in ([0], [0, 1, 2])]
    path = study(experiment(activations=["gelu"], follow_ups=follow_ups))

    def die_in_the_first_finetuning(job):
        if launcher.tasks[job].follow_up is None:
            return Here.outcome(launcher, job)
        (launcher.runs / launcher.tasks[job].run_ids[0]).mkdir()
        return TaskResult("out of memory")

    launcher.outcome = die_in_the_first_finetuning
    assert Counter(carry_out(path, launcher).failed.values()) == {"out of memory": 2, "not reached: out of memory": 1}
    assert [len(task.run_ids) for task in launcher.tasks] == [1, 1, 2]
    assert carry_out(path).finished == 2
    assert carry_out(path, retry=True).finished == 4


def test_ctrl_c_stops_the_launcher_and_says_how_to_resume(study, launcher):
    launcher.outcome, launcher.stop = lambda job: signal.raise_signal(signal.SIGINT), mock.Mock()
    with pytest.raises(Interrupted, match="the same command") as caught:
        carry_out(study(ONE_RUN), launcher)
    launcher.stop.assert_called_once_with(signal.SIGINT)
    assert caught.value.exit_code == 130 and signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_a_run_that_another_process_holds_is_waited_for(study, monkeypatch):
    """If that process leaves the run unfinished, this one resumes it. If it fails, its reason stands."""
    graph, other = planned(study({**ONE_RUN, "follow_ups": [PERPLEXITY]})), ExitStack()
    (node,) = graph.nodes
    monkeypatch.setattr(tasks.log, "warning", lambda message: other.close())
    monkeypatch.setattr("actbench.store.writer.LOCK_TIMEOUT_S", 0)
    other.enter_context(claim(node.run.folder))
    assert tasks.perform(*graph.next_tasks(node, retry=False), graph.runs) == TaskResult() and node.run.manifest
    (evaluation,) = graph.next_tasks(node, retry=False)
    other.enter_context(claim(graph.runs / evaluation.run_ids[0])).fail("no room")
    assert (
        tasks.perform(evaluation, graph.runs) == TaskResult()
        and Run(graph.runs / evaluation.run_ids[0]).failure == "no room"
    )


def test_a_machine_whose_recipe_leads_to_another_run_refuses_the_task(study, tmp_path):
    task = tasks.Task("pretrain other", ("other",), recipe=planned(study(ONE_RUN)).nodes[0].plan.recipe)
    assert "its corpus, tokenizer or activation code has changed" in tasks.perform(task, tmp_path / "elsewhere").failure


def test_a_result_that_is_not_finite_is_printed_as_such(tmp_path):
    evaluated = fake_runs.perplexity(tmp_path, fake_runs.pretrain(tmp_path))
    evaluated.summary["headline"]["value"] = None
    assert _summary([evaluated]) == "perplexity not finite"


def test_the_mean_of_two_metrics_is_printed_with_their_names(tmp_path):
    tuned = fake_runs.finetune(tmp_path, fake_runs.pretrain(tmp_path), score=0.5)
    tuned.info["task"]["metrics"] = ["accuracy", "f1"]
    tuned.summary["headline"]["metric"] = "mean"
    assert _summary([tuned]) == "the mean of accuracy and f1 50.00%"


def test_only_a_score_is_printed_in_percent(tmp_path):
    parent = fake_runs.pretrain(tmp_path, layers=1, steps=20)
    tuned, evaluated = fake_runs.finetune(tmp_path, parent, score=0.5), fake_runs.perplexity(tmp_path, parent)
    assert _summary([tuned]) == "accuracy 50.00%"
    shown = command("runs", "show", evaluated.folder).stdout
    assert [line for line in (_summary([evaluated]), *shown.splitlines()) if "%" in line] == []


def test_a_progress_line_breaks_only_between_words():
    line = "[1/2] pretrain an-encoder-of-my-lecture-notes-poly_norm-s0-0123abcd: validation loss 5.0 after 3 s"
    lines = TaskEnded.to_text(mock.Mock(__str__=lambda _: line), 40).splitlines()
    assert len(lines) > 1 and " ".join(lines).split() == line.split()


def test_a_full_disk_fails_a_task_without_a_traceback(study, launcher, capsys):
    graph = planned(study(ONE_RUN))
    (task,) = graph.next_tasks(graph.nodes[0], retry=False)
    with full_disk(20_000):
        assert tasks.perform(task, launcher.runs).failure.endswith("last.ckpt: File too large")
    assert "Traceback" not in capsys.readouterr().err


@pytest.mark.slow
def test_a_grid_of_rates_is_extended_until_its_best_is_inside(tiny_recipe, study_file):
    """Rates so high that every tuning run diverges lead downwards too."""
    tiny_recipe("gpt", model={"n_layers": 1}, budget={"steps": 3}, optimizer={"clip_norm": None})
    for name, rates in {"low": [1e-4, 1e-3], "diverging": [1e20, 1e24]}.items():
        tuned = experiment("gpt.yaml", ["gelu"], grid={"optimizer.lr": rates})
        file = study_file(name=name, experiments=[tuned])
        assert not carry_out(file).failed
        (node,) = (node for node in planned(file).nodes if node.tuning_runs)
        tried = sorted(plan.recipe.optimizer.lr for plan in node.search.tried)
        assert len(tried) > 2 and node.run.status == "finished"
        assert tried[0] < node.plan.recipe.optimizer.lr < tried[-1] or len(tried) == 2 + node.grid.extensions


@pytest.mark.slow
def test_the_runs_train_at_the_vertex_of_the_grid_and_the_report_says_so(tiny_recipe, study_file):
    tiny_recipe("gpt", model={"n_layers": 1}, budget={"steps": 3})
    rates = [1e-4, 2e-2, 4.0]
    tuned = experiment("gpt.yaml", ["gelu"], grid={"optimizer.lr": rates}, interpolate_grid=True)
    file = study_file(experiments=[tuned], exchange_rate=True)
    report = carry_out(file).report
    *tuning, full, shorter = (node.run for node in planned(file).nodes)
    low, middle, high = (run.summary["validation_loss"] for run in tuning)
    vertex = rates[1] * 200 ** ((low - high) / (2 * (low - 2 * middle + high)))
    assert full.recipe.optimizer.lr == shorter.recipe.optimizer.lr == pytest.approx(vertex, rel=5e-3)
    assert f">{full.recipe.optimizer.lr}<" in report.read_text(encoding="utf-8")


@pytest.mark.slow
@pytest.mark.parametrize(("first", "second"), [("fp32", "bf16"), ("bf16", "fp32")])
def test_a_study_goes_on_in_the_precision_that_it_began_in(
    study, launcher, no_report, monkeypatch, tmp_path, first, second
):
    monkeypatch.setattr(hardware, "BF16_WIDTH", 0)
    pair = experiment(follow_ups=[finetuning(tmp_path)])
    pair["axes"]["hardware.precision"] = ["auto"]
    path = study(pair)
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: first == "bf16")
    carry_out(path, only=["gelu"])
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: second == "bf16")
    carry_out(path, messages=(messages := []))
    assert [run.info["hardware"]["precision"] for run in list_runs(launcher.runs)] == [first] * 4
    assert f"warning: continuing in {first} as before, although {second} would be faster here" in messages


@pytest.mark.slow
def test_a_run_that_is_only_begun_decides_the_precision_too(study, launcher, no_report, monkeypatch):
    monkeypatch.setattr(hardware, "BF16_WIDTH", 0)
    pair = experiment()
    pair["axes"]["hardware.precision"] = ["auto"]
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: False)
    with mock.patch("actbench.training.pretrain.Pretraining.finish", side_effect=RuntimeError("time is up")):
        assert carry_out(study(pair), only=["gelu"]).failed
    monkeypatch.setattr(hardware, "bf16_is_faster", lambda device: True)
    carry_out(study(pair), retry=True)
    assert [run.info["hardware"]["precision"] for run in list_runs(launcher.runs)] == ["fp32"] * 2


def test_a_warning_that_runs_give_in_their_logs_is_passed_on_once(study, launcher, no_report, monkeypatch):
    def fit_and_warn(recipe, hardware):
        log.warning("this is slow")
        return 1

    def in_its_log(job):
        with sent_to(lambda line: None):
            return Here.outcome(launcher, job)

    monkeypatch.setattr("actbench.training.pretrain.oom_splits_that_fit", fit_and_warn)
    launcher.outcome = in_its_log
    carry_out(study(experiment()), launcher, messages=(messages := []))
    assert messages.count("warning: this is slow") == 1


@pytest.mark.slow
def test_a_study_prints_a_line_for_each_task_and_each_warning_once(study, actbench, tmp_path):
    """Each run's fine-tuning warns of its own number of cut examples."""
    follow_up = finetuning(tmp_path, tasks=("sst2", "mrpc"), length=512)
    for split in ("train", "dev"):
        rows = "".join(f"{'stone ' * 2 * n}{split}\t{n % 2}\n" for n in range(40))
        (tmp_path / "SST-2" / f"{split}.tsv").write_text(f"sentence\tlabel\n{rows}")
    path = study(experiment(activations=["gelu"], seeds=(0, 1), follow_ups=[follow_up]))
    lines = actbench("study", "run", path, check=0).stderr.splitlines()
    while_running = lines[lines.index("finished runs: 0; jobs remaining: 4") + 2 : -2]
    warnings = [line for line in while_running if line.startswith("warning: ")]
    assert [line[:5] for line in while_running if line not in warnings] == ["[1/4]", "[2/4]", "[3/4]", "[4/4]"]
    assert sum("examples are truncated" in line for line in warnings) == 1
    assert "epoch  1 of 1" in "".join(file.read_text() for file in (tmp_path / "runs/small/logs").iterdir())


def test_planning_lists_the_runs_folder_once(study):
    path = study(experiment("gpt.yaml", seeds=range(5)))
    with mock.patch.object(compat, "subfolders", wraps=compat.subfolders) as listings:
        assert len(planned(path).nodes) == 10
    assert listings.call_count == 1
