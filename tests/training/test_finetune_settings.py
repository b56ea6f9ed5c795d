"""Settings of fine-tuning: a protocol decides the examples, a mode what is trained, and a grid tries each once."""

import random
import shutil
from dataclasses import replace

import numpy as np
import pytest
import torch
from datasets import Dataset

from actbench.analysis.cohorts import cohorts
from actbench.analysis.curves import curves_over_training
from actbench.analysis.results import compare_runs
from actbench.analysis.suites import how_counted, mean_over_tasks
from actbench.config import FinetuneSettings, SquadSettings
from actbench.config.finetuning import FinetuneGrid, SquadGrid
from actbench.data.tasks.squad import TASKS
from actbench.evaluation.load import load, load_any, with_head
from actbench.report.caveats import caveats
from actbench.report.figures.activations import plot_over_training
from actbench.store import identity_hash
from actbench.training.finetuning.plan import trains_coefficients
from actbench.training.finetuning.trainable import count_tunable, set_trainable
from support import fake_runs
from support.faults import refusal
from support.model_sections import act, bert_section
from support.toy_finetuning import CLASSES, SETTINGS, finetuned, plans, toy_data


def test_the_official_protocol_trains_on_everything_and_selects_on_the_development_set(encoder, tmp_path):
    (plan,) = plans(encoder, tmp_path, protocol="official", train_size=None)
    assert plan.train_and_selection() == (plan.data.train, plan.data.evaluation["dev"])


@pytest.mark.parametrize("size", [None, 50, 150])
def test_rafts_examples_are_those_of_its_released_code(encoder, tmp_path, size):
    """As run_glue.py (UKPLab/2022-RAFT): a fixed seed shuffles the set, and the run's seed samples from either part."""
    data, expected = toy_data(n=420), []
    order = list(Dataset.from_dict({"number": range(400)}).shuffle(seed=96)["number"])
    for part in (order[:300], order[300:]):
        random.seed(3)
        chosen = random.sample(range(len(part)), min(size, len(part))) if size else range(len(part))
        expected.append([data.train[part[i]] for i in chosen])
    assert list(plans(encoder, tmp_path, 4, data, train_size=size)[3].train_and_selection()) == expected


def test_a_runs_id_is_that_of_released_versions_and_ignores_what_changes_no_result(encoder, tmp_path):
    def run_id(**changes):
        return plans(encoder, tmp_path, **changes)[0].run.id

    data = {"drawing": "2022-RAFT", "train": "train", "dev": "dev"}
    weights = encoder.manifest["files"]["model.safetensors"]
    released = {"kind": "finetune", "parent": weights, "task": "toy", "data": data, "settings": SETTINGS, "seed": 0}
    assert run_id(clip_norm=None) == f"{encoder.id}-toy-20-s0-{identity_hash(released)}" != run_id()
    assert run_id() == run_id(logger="tensorboard", keep_weights=True, tune="full", clip_norm=1.0)


def test_mnli_counts_with_the_mean_of_its_sets_and_a_seed_only_with_all_tasks():
    def result(task, seed, **sets):
        scores = {name: {"accuracy": value} for name, value in sets.items()}
        headline = {"metric": "accuracy", "value": next(iter(sets.values()))}
        return {"task": task, "seed": seed, "scores": scores, "headline": headline}

    mnli = result("mnli", 0, dev_matched=0.8, dev_mismatched=0.6)
    average = mean_over_tasks([mnli, result("rte", 0, dev=0.3), result("rte", 1, dev=0.9)], ["mnli", "rte"])
    assert (average.mean, average.seeds) == (pytest.approx(0.5), 1)
    assert mean_over_tasks([mnli], ["mnli"]) is None and mean_over_tasks([mnli], ["mnli", "rte"]) is None
    assert "dev_mismatched is missing" in how_counted({"mnli": ["dev_matched"]})


def test_protocols_are_never_compared_and_a_report_says_which_score_chose_the_epoch(tmp_path):
    runs = []
    for activation, score in (("gelu", 0.7), ("raf", 0.72)):
        runs.append(parent := fake_runs.pretrain(tmp_path, activation))
        for task in ("qnli", "rte"):
            runs.append(fake_runs.finetune(tmp_path, parent, task, score=score))
            runs.append(fake_runs.finetune(tmp_path, parent, task, score=0.8, settings={"protocol": "official"}))
    results = compare_runs(runs, "gelu")
    means = {each.setup.model: each.mean for each in results.comparisons if each.setup.tasks}
    assert means == pytest.approx({"bert-nano (protocol raft)": 2, "bert-nano (protocol official)": 0})
    assert "(protocol official)" in " ".join(caveats(results))


def test_a_run_recorded_without_the_newer_settings_is_compared_with_unclipped_runs(tmp_path):
    now = FinetuneSettings(train_size=300, epochs=5, keep_weights=True, clip_norm=None).model_dump(mode="json")
    gelu, raf = (fake_runs.pretrain(tmp_path, activation) for activation in ("gelu", "raf"))
    runs = [fake_runs.finetune(tmp_path, gelu), fake_runs.finetune(tmp_path, raf, settings=now)]
    clipped = fake_runs.finetune(tmp_path, raf, settings={**now, "clip_norm": 1.0})
    assert len(cohorts(runs)) == 1 and len(cohorts([*runs, clipped])) == 2


MODES = {  # what they train besides the head
    "full": {"weight", "bias", "coefficient"},
    "fixed-activation": {"weight", "bias"},
    "bitfit": {"bias"},
    "activation": {"coefficient"},
    "bitfit+activation": {"bias", "coefficient"},
    "head": set(),
}


def changed(parent, run):
    """For each parameter of the encoder, which of its entries fine-tuning has changed."""
    before, after = (dict(model.named_parameters()) for model in (load(parent), load_any(run).encoder))
    return {name: before[name] != after[name] for name in before if not name.startswith("head.")}


def kind_of(name):
    return "coefficient" if ".activation." in name else name.rpartition(".")[2]


@pytest.mark.parametrize("mode", MODES)
def test_a_mode_trains_what_it_names_and_nothing_else(encoder, tmp_path, mode):
    run = finetuned(encoder, tmp_path, weight_decay=0.5, tune=mode, keep_weights=True)
    entries = changed(encoder, run)
    expected = {name for name in entries if kind_of(name) in MODES[mode]}
    assert {name for name in entries if entries[name].any()} == expected
    count = sum(entries[name].numel() for name in expected)
    assert count == run.summary["trained_parameters_without_head"] == run.summary["trained_parameters"] - 2 * (32 + 1)
    assert any(row["kind"] == "coefficients" for row in run.metrics()) == ("coefficient" in MODES[mode])


def test_random_biases_are_drawn_by_the_seed(encoder, tmp_path):
    run = finetuned(encoder, tmp_path, tune="random-bias:25", keep_weights=True)
    counts = {name: int(entries.sum()) for name, entries in changed(encoder, run).items() if entries.any()}
    assert sum(counts.values()) == 25 and set(map(kind_of, counts)) == {"bias"}
    assert "logged no coefficients" in refusal(curves_over_training, run, 9)

    def sampled(seed):
        set_trainable(model := with_head(load(encoder), encoder.recipe, CLASSES, 0), "random-bias:5", seed)
        return [parameter.requires_grad for parameter in model.parameters()]

    assert sampled(0) == sampled(0) != sampled(1)


def test_question_answering_trains_and_counts_nothing_of_the_pooler(encoder):
    model = with_head(load(encoder), encoder.recipe, TASKS["squad"], 0)
    sizes = count_tunable(encoder.recipe.model, pools=False)
    assert set_trainable(model, "bitfit+activation", seed=0) == sizes["bias"] + sizes["activation"]
    assert not any(parameter.requires_grad for parameter in model.encoder.pooler.parameters())


def test_coefficients_are_logged_drawn_and_decayed(encoder, tmp_path):
    runs = [finetuned(encoder, tmp_path, activation_weight_decay=decay, keep_weights=True) for decay in (0.0, 50.0)]
    plain, decayed = (load_any(run).encoder.pooler.activation.numerator.detach() for run in runs)
    assert torch.linalg.norm(decayed) < 0.99 * torch.linalg.norm(plain)
    (row,) = (row for row in runs[0].metrics() if row["kind"] == "coefficients")
    np.testing.assert_array_equal(row["values"]["pooler"]["numerator"], plain)
    assert row["gradients"]["pooler"]["denominator"] is not None
    plot_over_training(runs[0], tmp_path / "f.svg")
    assert ">pre-trained<" in (tmp_path / "f.svg").read_text(encoding="utf-8")


def test_every_hyperparameter_can_be_an_axis():
    for settings, grid in ((FinetuneSettings, FinetuneGrid), (SquadSettings, SquadGrid)):
        kinds = {name: str(field.annotation) for name, field in settings.model_fields.items()}
        numbers = {name for name, kind in kinds.items() if "int" in kind or "float" in kind}
        assert set(grid.model_fields) == numbers - {"train_size", "accumulate"}


def test_settings_of_coefficients_add_no_points_where_none_are_trained():
    grid = FinetuneGrid(lr=(1e-4, 1e-3), activation_lr=(1e-4, 1e-3, 1e-2), activation_weight_decay=(0.0, 0.1))
    for name, mode, expected in (("raf", "full", 12), ("raf", "bitfit", 2), ("gelu", "full", 2)):
        model = bert_section(activation=act(name))
        learn = trains_coefficients(mode, model, spans=False)
        assert len(grid.points(FinetuneSettings(tune=mode), coefficients_learn=learn)) == expected


def test_the_coefficients_rate_makes_a_new_run_only_where_they_learn(encoder, tmp_path):
    def plan(mode, rate):
        return plans(encoder, tmp_path, tune=mode, activation_lr=rate)[0]

    assert plan("full", 1e-4).folder != plan("full", None).folder
    assert plan("fixed-activation", 1e-4).folder == plan("fixed-activation", None).folder
    earlier = replace(plan("fixed-activation", 1e-4), coefficients_learn=True).folder  # the first release's name
    earlier.mkdir()
    assert plan("fixed-activation", 1e-4).folder == earlier


def test_a_run_is_trained_again_only_if_it_lacks_the_weights_asked_for(encoder, tmp_path):
    first = finetuned(encoder, tmp_path, tune="head", activation_lr=1e-4)
    second = finetuned(encoder, tmp_path, tune="head", keep_weights=True)
    assert "model.safetensors" in second.manifest["files"] and not first.damaged_files()
    shutil.rmtree(first.folder)
    assert finetuned(encoder, tmp_path, tune="head", keep_weights=True) == second
    assert finetuned(encoder, tmp_path, keep_weights=True) == finetuned(encoder, tmp_path)


def test_eps_and_the_place_where_it_is_added_reach_the_optimiser(encoder, tmp_path):
    choices = ({}, {"eps": 1e-4}, {"eps": 1e-4, "eps_before_bias_correction": True})
    assert len({finetuned(encoder, tmp_path, **choice).metrics()[0]["loss"] for choice in choices}) == 3
