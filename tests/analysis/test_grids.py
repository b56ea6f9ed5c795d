"""Settings of fine-tuning are chosen on the selection set, whatever the test scores; reports say among how many."""

import json

import pytest

from actbench.analysis.cohorts import cohorts
from actbench.analysis.comparisons import compare_runs
from actbench.analysis.grids import choose
from actbench.report.caveats import caveats
from actbench.report.provenance import runs_table
from actbench.report.tables.grids import grid_table
from actbench.report.tables.scores import finetuning_table
from support import fake_runs
from support.commands import command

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
    (comparison,) = compare_runs(runs, "raf", AXES).finetuning
    assert list(comparison.variant.runs.values()) == runs[::2] and comparison.value.mean == pytest.approx(70)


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
    assert [c.value.mean for c in compare_runs([chosen, other, *tests], "gelu", AXES).transfer] == pytest.approx([70])
    assert [cohort.name for cohort in cohorts(tests, AXES)] == ["bert-nano (lr 0.0001)", "bert-nano (lr 0.001)"]


def test_each_tuning_mode_has_its_own_choice_and_may_be_the_baseline(tune):
    full, bitfit = tune("gelu", 0.6, lr=1e-4), tune("gelu", 0.9, lr=1e-3, tune="bitfit")
    on_text, on_task = cohorts([full.pretraining, full, bitfit, tune("gelu", 0.5, lr=1e-3)], AXES)
    assert {v.label: v.ids for v in on_task.variants} == {"gelu": (full.id,), "gelu (tune=bitfit)": (bitfit.id,)}
    assert on_text.find_variant("gelu (tune=bitfit)").label == "gelu", "in pre-training it means the activation"
    assert cohorts([full])[0].find_variant("gelu (tune=bitfit)") is None, "another mode does not stand in for it"


def test_without_a_grid_runs_that_differ_in_a_rate_stand_side_by_side(tune):
    runs = [tune("raf", 0.5, activation_lr=rate) for rate in (1e-3, 1e-2)]
    assert [v.label for v in cohorts(runs)[0].variants] == ["raf (activation_lr=0.001)", "raf (activation_lr=0.01)"]
    assert len(cohorts([*runs, tune("raf", 0.5, lr=1e-3)])) == 2


def test_the_report_names_the_points_and_the_chosen_one(tune, tmp_path):
    runs = [tune("gelu", 0.6, lr=1e-3), tune("raf", 0.7, lr=1e-4, activation_lr=1e-3)]
    assert "as given for each activation" in finetuning_table(compare_runs(runs, "gelu", AXES)).notes[0]
    runs += [tune("gelu", 0.5, lr=1e-4), *(tune("raf", 0.6, lr=lr, activation_lr=1e-2) for lr in (1e-4, 1e-3))]
    results = compare_runs(runs, "gelu", AXES)
    gelu, raf = grid_table(results).rows
    assert gelu.cells[2:] == ("gelu", "2", "lr=0.001 (1)", "60.00")
    assert raf.cells[2:] == ("raf", "3", "lr=0.0001 activation_lr=0.001 (1)", "70.00")
    assert "chosen on the selection set" in finetuning_table(results).notes[0]
    assert "gelu was tuned over 2 grid points and raf over 3" in "\n".join(caveats(runs, "gelu", AXES))
    assert {row.values["baseline_run"] for row in runs_table(runs, "gelu", AXES).rows} == {runs[0].id}
    printed = command("runs", "test", "--runs", tmp_path, "--json", "--grid", "lr,activation_lr").stdout
    assert any("chosen on the selection set" in table["title"] for table in json.loads(printed)["tables"])
