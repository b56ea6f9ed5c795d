"""Which examples a study's pairs learn from."""

import pytest

from actbench.study import Changes, open_study
from actbench.study.file import load_study
from actbench.study.follow_ups import plan_finetuning_runs
from actbench.study.subsets import with_subsets_decided
from actbench.study.tasks import perform
from support.faults import refusal
from support.studies import experiment, finetuning


@pytest.mark.slow
def test_each_pair_and_its_control_can_have_their_own_examples(tiny_recipe, study_file, tmp_path):
    tiny_recipe("bert")
    follow_ups = [finetuning(tmp_path, seeds=[0, 1], train_size=8)]
    control = {"recipe": "bert.yaml", "axes": {"name": ["control"], "seed": [7], "budget.steps": [1]}}
    pairs = experiment(activations=["gelu", "relu"], seeds=[0, 7])
    path = study_file(experiments=[{**each, "follow_ups": follow_ups} for each in (pairs, control)])

    def finetunings(*keys):
        graph, plans = open_study(path, tmp_path / "runs", changes=Changes(keys)), []
        for node in graph.nodes:
            if node.run.manifest is None:
                perform(*graph.next_tasks(node, retry=False), graph.runs)
            plans += plan_finetuning_runs(node.run, *node.follow_ups, graph.runs)
        return plans

    def n_draws(plans):
        return len({str(plan.train_and_selection()) for plan in plans})

    per_pair, shared = finetunings(), finetunings("glue.draws=shared")
    assert [plan.seed for plan in shared] == [0, 1] * 5
    assert [plan.seed for plan in per_pair] == [0, 1, 7000, 7001, 0, 1, 7000, 7001, 7000, 7001]
    assert (n_draws(shared), n_draws(per_pair)) == (2, 4)
    assert shared[0].folder == per_pair[0].folder, "the key is no part of a run's name"


def test_stored_runs_on_shared_subsets_stay_in_their_study(tiny_recipe, study_file, tmp_path):
    tiny_recipe("bert")

    def seeds_of_last_pair(pretraining_seeds, seeds=(0,)):
        follow_ups = [finetuning(tmp_path, seeds=list(seeds), train_size=8)]
        path = study_file(experiments=[experiment(seeds=pretraining_seeds, follow_ups=follow_ups)])
        *_, job = with_subsets_decided(load_study(path).jobs, tmp_path / "runs")
        return job.follow_ups[0].seeds_for(job.recipe.seed)

    def store(name):
        (tmp_path / "runs" / f"tiny-bert-gelu-{name}-0123abcd").mkdir(parents=True)

    assert seeds_of_last_pair([7]) == [0], "a single pair shares nothing"
    assert "a multiple of 1000" in refusal(seeds_of_last_pair, [0, 7], [0, 1000])
    for other in ("s0-4567abcd-sst2-8-s0", "s7-4567abcd-sst2-80-s0"):
        store(other)
        assert seeds_of_last_pair([0, 7]) == [7000]
    store("s7-4567abcd-sst2-8-s0")
    assert seeds_of_last_pair([0, 7]) == [0]
    store("s7-4567abcd-sst2-8-s7000")
    assert seeds_of_last_pair([0, 7]) == [7000]
