"""A claim on a mean is about the tasks that the study had when it was stated. The runs are fake."""

import json
from types import SimpleNamespace

import pytest

from actbench.store import Run
from actbench.study import Graph, Study, report_study
from actbench.study.node import Node
from actbench.study.run import _statements
from support import fake_runs

pytestmark = pytest.mark.slow

TASKS = ["cola", "rte", "sst2"]
CLAIM = {"text": "SiLU is better.", "activation": "silu", "task": "glue"}
IN_ADVANCE = "before the first run was finished"


@pytest.fixture
def tuned(tmp_path, monkeypatch):
    """The fine-tunings that the study finds, by parent and task. SiLU is 5 points better."""
    runs = {}
    for seed, noise in enumerate(fake_runs.NOISE):
        for activation, score in (("gelu", 0.7), ("silu", 0.75 + noise)):
            parent = fake_runs.pretrain(tmp_path, activation, seed, layers=1, steps=20)
            runs[parent.id] = {
                task: fake_runs.finetune(tmp_path, parent, task, score=score, stand_in=False) for task in TASKS
            }

    def follow_up_runs(graph, node, follow_up):
        return [runs[node.run.id][task] for task in follow_up.task_names]

    monkeypatch.setattr(Graph, "follow_up_runs", follow_up_runs)
    graph = graph_of(runs, TASKS, tmp_path)
    _statements(graph.study, graph.folder, graph.claimed_means, finished=0, record=True)
    return runs


def graph_of(parents, tasks, root):
    """Each task has a follow-up of its own."""
    follow_ups = [
        {"finetune": "glue", "tasks": [task], "seeds": [0], "settings": {"train_size": 300}} for task in tasks
    ]
    study = Study(
        name="mine", title="t", claim=CLAIM, experiments=[{"recipe": "r", "axes": {}, "follow_ups": follow_ups}]
    )
    plans = [SimpleNamespace(folder=root / name, recipe=Run(root / name).recipe) for name in parents]
    return Graph(study, tuple(Node(plan, study.experiments[0].follow_ups) for plan in plans), root)


def report_on(parents, tasks, root):
    page, _ = report_study(graph_of(parents, tasks, root))
    return page.with_suffix(".md").read_text(encoding="utf-8")


def test_other_tasks_change_the_claim_and_their_order_does_not(tuned, tmp_path):
    report = report_on(tuned, TASKS[::-1], tmp_path)
    assert "**Supported.**" in report and IN_ADVANCE in report
    report = report_on(tuned, TASKS[:2], tmp_path)
    assert "No record says" in report and IN_ADVANCE not in report


@pytest.mark.parametrize("has_failed", [True, False], ids=["failed", "not begun"])
def test_there_is_no_verdict_while_a_task_has_no_result(has_failed, tuned, tmp_path):
    for runs in tuned.values():
        runs["rte"] = fake_runs.failed_copy(runs["rte"]) if has_failed else Run(tmp_path / "absent")
    report = report_on(tuned, TASKS, tmp_path)
    assert "**Cannot be judged.**" in report and "the mean over tasks with 300 examples has no result on rte." in report


def test_a_record_without_tasks_is_no_change(tuned, tmp_path):
    record = tmp_path / "mine/stated.json"
    (statement,) = json.loads(record.read_text())["statements"]
    assert statement.pop("means")[0]["tasks"] == TASKS
    record.write_text(json.dumps({"statements": [statement]}))
    assert IN_ADVANCE in report_on(tuned, TASKS, tmp_path)
