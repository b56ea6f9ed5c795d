"""Settings of fine-tuning are chosen on the selection set, whatever the test scores; reports say among how many."""

import json
from pathlib import Path

import fake_runs
import pytest
from conftest import refusal
from studies import carry_out, planned

from actbench.analysis.cohorts import cohorts
from actbench.analysis.comparisons import compare
from actbench.analysis.grids import choose
from actbench.errors import BadInput
from actbench.report.caveats import caveats
from actbench.report.provenance import runs_table
from actbench.report.tables import finetuning_table, grid_table
from actbench.store import list_runs
from actbench.study.estimate import estimate

AXES = ("lr", "activation_lr")


class Grid:
    """Fine-tunings of made-up pre-trained models, on one task."""

    def __init__(self, root: Path):
        self.root, self.runs = root, []

    def tune(self, activation, selection, score=0.5, seed=0, finetune_seed=0, **more):
        parent = fake_runs.pretrain(self.root, activation, seed)
        scores = {"score": score, "selection": selection}
        self.runs.append(fake_runs.finetune(self.root, parent, finetune_seed=finetune_seed, settings=more, **scores))
        return self.runs[-1]

    def variants(self):
        return {variant.label: variant for cohort in cohorts(self.runs, AXES) for variant in cohort.variants}


@pytest.fixture
def grid(tmp_path):
    return Grid(tmp_path / "runs")


def test_the_selection_set_decides_and_the_test_set_has_no_say(grid):
    best = grid.tune("raf", 0.80, 0.70, lr=1e-4)
    grid.tune("raf", 0.79, 0.95, lr=5e-5)
    assert list(grid.variants()["raf"].runs.values()) == [best]
    assert compare(grid.runs, "raf", AXES).finetuning[0].value.mean == pytest.approx(70)


def test_the_mean_over_seeds_decides_for_each_pre_trained_model(grid):
    for seed, better in ((0, 1e-4), (1, 1e-3)):
        for lr in (1e-4, 1e-3):
            for finetune_seed, luck in ((0, 0.2), (1, -0.1)):
                selection = 0.5 + (0.01 if lr == better else -luck / 10) + luck
                grid.tune("raf", selection, seed=seed, finetune_seed=finetune_seed, lr=lr)
    variant = grid.variants()["raf"]
    assert {seed: choice.chosen.values["lr"] for seed, choice in variant.choices.items()} == {0: 1e-4, 1: 1e-3}
    rates = {key: run.info["finetune"]["lr"] for key, run in variant.runs.items()}
    assert rates == {(0, 0): 1e-4, (0, 1): 1e-4, (1, 0): 1e-3, (1, 1): 1e-3}


def test_points_are_compared_at_the_same_seeds_and_the_smaller_values_win_a_tie(grid):
    grid.tune("raf", 0.9, lr=1e-2)  # its other seed failed
    for seeds, lr, selection in (((2, 3), 1e-5, 0.9), ((0, 1), 1e-3, 0.7), ((0, 1), 1e-4, 0.7)):
        for seed in seeds:
            grid.tune("raf", selection, finetune_seed=seed, lr=lr)
    choice = choose(grid.runs, ["lr"])
    assert (choice.chosen.values, choice.points, len(choice.not_chosen)) == ({"lr": 1e-4}, 4, 5)


def test_nothing_is_chosen_on_the_set_that_is_reported_on(grid):
    for lr, score in ((1e-4, 0.7), (1e-3, 0.9)):
        tuned = grid.tune("raf", score, score, lr=lr, protocol="official")
        grid.runs.append(fake_runs.transfer(grid.root, tuned, score))
    ids = [[run.id for run in v.runs.values()] for cohort in cohorts(grid.runs, AXES) for v in cohort.variants]
    assert sorted(ids) == sorted([run.id] for run in grid.runs)


def test_transfers_of_the_chosen_point_count(grid):
    for activation, better in (("gelu", 1e-4), ("raf", 1e-3)):
        for lr in (1e-3, 1e-4):
            tuned = grid.tune(activation, 0.8 if lr == better else 0.6, lr=lr)
            grid.runs.append(fake_runs.transfer(grid.root, tuned, 0.7 if lr == better else 0.9))
    comparisons = compare(grid.runs, "gelu", AXES).transfer
    assert [c.variant.first.info["finetune"]["lr"] for c in comparisons] == [1e-4, 1e-3]
    assert [c.value.mean for c in comparisons] == pytest.approx([70, 70])
    alone = cohorts([run for run in grid.runs if run.kind == "evaluate"], AXES)
    assert [cohort.name for cohort in alone] == ["bert-nano (lr 0.0001)", "bert-nano (lr 0.001)"]


def test_each_tuning_mode_has_its_own_choice_and_may_be_the_baseline(grid):
    full, bitfit = grid.tune("gelu", 0.6, lr=1e-4), grid.tune("gelu", 0.9, lr=1e-3, tune="bitfit")
    grid.tune("gelu", 0.5, lr=1e-3)
    chosen = {label: list(variant.runs.values()) for label, variant in grid.variants().items()}
    assert chosen == {"gelu": [full], "gelu (tune=bitfit)": [bitfit]}
    on_text, on_task = cohorts([fake_runs.pretrain(grid.root, "gelu"), *grid.runs], AXES)
    labels = [v.label for cohort in (on_task, on_text) if (v := cohort.called("gelu (tune=bitfit)"))]
    assert labels == ["gelu (tune=bitfit)", "gelu"], "in pre-training it means the activation"
    assert cohorts([full])[0].called("gelu (tune=bitfit)") is None, "another mode does not stand in for it"


def test_without_a_grid_runs_that_differ_in_a_rate_stand_side_by_side(grid):
    for activation_lr in (1e-3, 1e-2):
        grid.tune("raf", 0.5, activation_lr=activation_lr)
    (cohort,) = cohorts(grid.runs)
    assert [v.label for v in cohort.variants] == ["raf (activation_lr=0.001)", "raf (activation_lr=0.01)"]
    grid.tune("raf", 0.5, lr=1e-3)
    assert len(cohorts(grid.runs)) == 2


def test_the_report_names_the_points_and_the_chosen_one(actbench, grid):
    """GELU has two points and RAF four, each in two pre-trained models."""
    for seed in (0, 1):
        for number, lr in enumerate((1e-4, 1e-3)):
            grid.tune("gelu", 0.5 + number / 10, 0.6, seed=seed, lr=lr)
            for activation_lr in (1e-3, 1e-2):
                selection = 0.7 - (activation_lr - 1e-3) - number / 10
                grid.tune("raf", selection, 0.8, seed=seed, lr=lr, activation_lr=activation_lr)
    family = compare(grid.runs, "gelu", AXES)
    gelu, raf = grid_table(family).rows
    assert gelu.cells[2:] == ("gelu", "2", "lr=0.001 (2)", "60.00")
    assert raf.cells[2:] == ("raf", "4", "lr=0.0001 activation_lr=0.001 (2)", "70.00")
    assert [point["lr"] for point in gelu.values["by_pretraining_seed"]["0"]] == [1e-3, 1e-4]
    assert "chosen on the selection set" in finetuning_table(family).notes[0]
    (sentence,) = [text for text in caveats(grid.runs, "gelu", AXES) if "selection set" in text]
    assert "gelu among 2 points of a grid, and those of raf among 4, on sst2 of bert-nano" in sentence
    partners = {row.values["baseline_run"] for row in runs_table(grid.runs, "gelu", AXES).rows}
    assert partners == {*cohorts(grid.runs, AXES)[0].variants[0].ids}, "the baseline's chosen ones, for every run"
    tables = json.loads(actbench("runs", "test", "--json", "--grid", "lr,activation_lr", check=0).stdout)["tables"]
    assert any("chosen on the selection set" in table["title"] for table in tables)
    assert "--grid: 'rate' cannot be chosen" in actbench("runs", "test", "--grid", "rate", check=2).stderr


def test_a_single_point_is_not_called_chosen(grid):
    grid.tune("gelu", 0.5, lr=5e-4)
    grid.tune("raf", 0.5, lr=5e-3)
    family = compare(grid.runs, "gelu", ("lr",))
    assert [row.cells[3:5] for row in grid_table(family).rows] == [("1", "lr=0.0005 (1)"), ("1", "lr=0.005 (1)")]
    assert "lr: as given for each activation and mode" in finetuning_table(family).notes[0]


def study_of(study_file, *follow_ups):
    axes = {"model.activation.name": ["gelu", "raf"]}
    return study_file(experiments=[{"recipe": "bert.yaml", "axes": axes, "follow_ups": list(follow_ups)}])


def probes(tune="full", **more):
    settings = {"train_size": 20, "epochs": 1, "tune": tune}
    return {"finetune": "probes", "tasks": ["probe_swap"], "seeds": [0], "settings": settings, **more}


def test_a_study_tunes_in_several_modes_chooses_and_repeats_nothing(study_file, tiny_recipe, tmp_path):
    tiny_recipe("bert", budget={"steps": 2})
    path = study_of(study_file, probes(grid={"activation_lr": [1e-3, 1e-2]}), probes("bitfit+activation"))
    assert estimate(planned(path))["runs"] == 2 + 1 + 2 + 1  # a GELU has no coefficients
    outcome = carry_out(path)
    assert not outcome.failed and outcome.finished == 2 + 4 == len(list_runs(tmp_path / "runs"))
    tables = json.loads((tmp_path / "runs/small/tables.json").read_text())["tables"]
    (rows,) = (table["rows"] for table in tables if table["title"].endswith("settings chosen on the selection set"))
    points = {"gelu": 1, "raf": 2, "raf (tune=bitfit+activation)": 1}
    assert {row["activation"]: row["points"] for row in rows} == points
    notes = " ".join(note for table in tables for note in table["notes"])
    assert "Numbers trained besides the head: raf (tune=bitfit+activation) 660." in notes
    graph = planned(path)
    assert [graph.next_tasks(node, retry=True) for node in graph.nodes] == [[], []]


def test_a_grid_or_mode_that_means_nothing_is_refused(study_file, tiny_recipe):
    tiny_recipe("bert")
    official = {**probes(grid={"lr": [1e-4]}), "settings": {"protocol": "official"}}
    for follow_up, expected in (
        (probes(grid={"lrr": [1e-3]}), "grid.lrr: unknown key (did you mean 'experiments.0.follow_ups.0.grid.lr'?)"),
        (probes(grid={"lr": []}), "grid.lr: no values to try"),
        (probes(grid={"lr": [-1.0]}), "grid.lr.0"),
        (probes("fixed"), "no mode 'fixed'"),
        (official, "a grid would be chosen on the set that is reported on"),
    ):
        text = refusal(planned, study_of(study_file, follow_up))
        assert expected in text and "study.yaml:" in text
    experiment = {"recipe": "bert.yaml", "axes": {"seed": [0]}, "follow_ups": [probes("activation")]}
    with pytest.raises(BadInput, match=r"'activation': no run has an activation with coefficients \(use 'head'"):
        planned(study_file(experiments=[experiment]))
