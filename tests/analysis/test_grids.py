"""Settings of fine-tuning are chosen on the selection set, whatever the test scores; reports say among how many."""

import pytest

from actbench.analysis.cohorts import cohorts
from actbench.analysis.grids import choose
from actbench.analysis.results import compare_runs
from actbench.report.caveats import caveats
from actbench.report.methods import methods
from support import fake_runs

AXES = ("lr", "activation_lr")


@pytest.fixture
def tune(tmp_path):
    """Makes up a fine-tuning with these scores on the selection set and the test set."""

    def tune(activation, selection, score=0.5, seed=0, finetune_seed=0, **settings):
        parent = fake_runs.pretrain(tmp_path, activation, seed, layers=1, steps=5)
        return fake_runs.finetune(
            tmp_path, parent, "sst2", finetune_seed, score=score, selection=selection, settings=settings
        )

    return tune


def test_the_mean_selection_score_decides_for_each_model_and_the_test_set_has_no_say(tune):
    runs = []
    for seed, better, worse in ((0, 1e-4, 1e-3), (1, 1e-3, 1e-4)):
        for finetune_seed, luck in enumerate((0.1, -0.2)):
            runs.append(tune("raf", 0.6, 0.70, seed, finetune_seed, lr=better))
            runs.append(tune("raf", 0.6 + luck, 0.95, seed, finetune_seed, lr=worse))
    assert [each.run for each in compare_runs(runs, "raf", chosen=AXES).observations] == runs[::2]


def test_points_are_compared_at_the_same_seeds_and_the_smaller_value_wins_a_tie(tune):
    points = (((0,), 1e-2, 0.9), ((2, 3), 1e-5, 0.9), ((0, 1), 1e-3, 0.7), ((0, 1), 1e-4, 0.7))
    runs = [tune("raf", selection, finetune_seed=seed, lr=lr) for seeds, lr, selection in points for seed in seeds]
    choice = choose(runs, ["lr"])
    assert (choice.chosen.values, choice.points, len(choice.not_chosen)) == ({"lr": 1e-4}, 4, 5)


def test_nothing_is_chosen_on_the_set_that_is_reported_on(tune):
    runs = [tune("raf", score, score, lr=lr, protocol="official") for lr, score in ((1e-4, 0.7), (1e-3, 0.9))]
    assert len(cohorts(runs, AXES)) == 2


def test_only_transfers_of_the_chosen_point_count(tune, tmp_path):
    chosen, other = tune("gelu", 0.8, lr=1e-4), tune("gelu", 0.6, lr=1e-3)
    tests = [fake_runs.transfer(tmp_path, chosen, 0.7), fake_runs.transfer(tmp_path, other, 0.9)]
    observations = compare_runs([chosen, other, *tests], "gelu", chosen=AXES).observations
    assert [each.run for each in observations] == [chosen, tests[0]]
    assert [cohort.name for cohort in cohorts(tests, AXES)] == ["bert-nano (lr 0.0001)", "bert-nano (lr 0.001)"]


def test_each_tuning_mode_has_its_own_choice_and_may_be_the_baseline(tune):
    full, bitfit = tune("gelu", 0.6, lr=1e-4), tune("gelu", 0.9, lr=1e-3, tune="bitfit")
    runs = [full.pretraining, full, bitfit, tune("gelu", 0.5, lr=1e-3)]
    _, on_task = cohorts(runs, AXES)
    assert {v.label: v.ids for v in on_task.variants} == {"gelu": (full.id,), "gelu (tune=bitfit)": (bitfit.id,)}
    baselines = compare_runs(runs, "gelu (tune=bitfit)", chosen=AXES).baselines
    assert list(baselines.values()) == ["gelu", "gelu (tune=bitfit)"], "in pre-training it means the activation"
    assert list(compare_runs([full], "gelu (tune=bitfit)").baselines.values()) == [None], "no other mode stands in"


def test_without_a_grid_runs_that_differ_in_a_rate_stand_side_by_side(tune):
    runs = [tune("raf", 0.5, activation_lr=rate) for rate in (1e-3, 1e-2)]
    assert [v.label for v in cohorts(runs)[0].variants] == ["raf (activation_lr=0.001)", "raf (activation_lr=0.01)"]
    assert len(cohorts([*runs, tune("raf", 0.5, lr=1e-3)])) == 2


def test_the_report_says_that_settings_were_chosen_and_among_how_many(tune):
    runs = [tune("gelu", 0.6, lr=1e-3), tune("gelu", 0.5, lr=1e-4), tune("raf", 0.7, lr=1e-4, activation_lr=1e-3)]
    runs += [tune("raf", 0.6, lr=lr, activation_lr=1e-2) for lr in (1e-4, 1e-3)]
    results = compare_runs([runs[0].pretraining, runs[-1].pretraining, *runs], "gelu", chosen=AXES)
    assert "we tuned gelu over 2 grid points and raf over 3" in " ".join(caveats(results))
    assert "selection set" in methods(results).to_markdown()
