"""RAFT's protocol and the official one: which examples a run sees, what identifies it, and how it is reported."""

import random

import fake_runs
import pytest
from datasets import Dataset
from toy_finetuning import SETTINGS, plans, toy_data

from actbench.analysis.cohorts import cohorts
from actbench.analysis.comparisons import compare
from actbench.analysis.tasks import how_counted, mean_over_tasks, over_tasks
from actbench.config import FinetuneSettings
from actbench.report.caveats import caveats
from actbench.store import identity_hash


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
    means = {(mean.model, mean.label): mean.mean.mean for mean in over_tasks(compare(runs, "gelu").finetuning)}
    assert means["bert-nano (protocol raft)", "raf"] == pytest.approx(72)
    assert means["bert-nano (protocol official)", "raf"] == pytest.approx(80)
    assert "(protocol official)" in " ".join(caveats(runs, "gelu"))


def test_a_run_recorded_without_the_newer_settings_is_compared_with_unclipped_runs(tmp_path):
    now = FinetuneSettings(train_size=300, epochs=5, keep_weights=True, clip_norm=None).model_dump(mode="json")
    gelu, raf = (fake_runs.pretrain(tmp_path, activation) for activation in ("gelu", "raf"))
    runs = [fake_runs.finetune(tmp_path, gelu), fake_runs.finetune(tmp_path, raf, settings=now)]
    clipped = fake_runs.finetune(tmp_path, raf, settings={**now, "clip_norm": 1.0})
    assert len(cohorts(runs)) == 1 and len(cohorts([*runs, clipped])) == 2
