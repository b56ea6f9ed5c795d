"""Which examples a study's pairs learn from."""

import json

import pytest

from actbench.study import open_study
from actbench.study.file import load_study
from actbench.study.follow_ups import plan_finetuning_runs
from actbench.study.tasks import perform
from support.commands import command
from support.faults import refusal
from support.pretraining import train
from support.studies import experiment, finetuning


@pytest.mark.slow
def test_each_pair_and_its_control_have_their_own_examples(tiny_recipe, study_file, tmp_path):
    tiny_recipe("bert")
    follow_ups = [finetuning(tmp_path, seeds=[0, 1], train_size=8)]
    control = {"recipe": "bert.yaml", "axes": {"name": ["control"], "seed": [7], "budget.steps": [1]}}
    pairs = experiment(activations=["gelu", "relu"], seeds=[0, 7])
    path = study_file(experiments=[{**each, "follow_ups": follow_ups} for each in (pairs, control)])
    graph, plans = open_study(path, tmp_path / "runs"), []
    for node in graph.nodes:
        perform(*graph.next_tasks(node, retry=False), graph.runs)
        plans += plan_finetuning_runs(node.run, *node.follow_ups, graph.runs)
    assert [plan.seed for plan in plans] == [0, 1, 7000, 7001, 0, 1, 7000, 7001, 7000, 7001]
    assert len({str(plan.train_and_selection()) for plan in plans}) == 4


@pytest.mark.slow
def test_the_command_draws_the_examples_as_a_study_does(tiny_recipe, tmp_path):
    parent = train(tiny_recipe("bert", budget={"steps": 1}), "seed=7")
    options = ("--from", parent.folder, "--tasks", "sst2", "--data", finetuning(tmp_path)["data"], "--epochs", 1)
    for size, seed in ((8, 7001), ("all", 1)):
        done = command("finetune", "glue", *options, "--seeds", 1, "--train-size", size, "--runs", tmp_path, "--json")
        assert [result["seed"] for result in json.loads(done.stdout)["results"]] == [seed]


def test_no_study_gives_two_pairs_the_same_examples(tiny_recipe, study_file, tmp_path):
    tiny_recipe("bert")

    def jobs(**keys):
        follow_ups = [finetuning(tmp_path, train_size=8) | keys]
        return load_study(study_file(experiments=[experiment(follow_ups=follow_ups)])).jobs

    assert "a multiple of 1000" in refusal(jobs, seeds=[0, 1000])
    assert "delete the key 'draws'" in refusal(jobs, draws="shared")
    assert jobs(draws="per_pair") == jobs(), "as in an archive of 0.8"
