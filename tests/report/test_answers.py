"""The report's sentences, tables and caveats follow from its runs."""

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.plan import PlannedComparison, StudyPlan
from actbench.analysis.results import compare_runs
from actbench.report.answers import answers
from actbench.report.caveats import caveats
from actbench.report.tables.comparisons import differences_table, main_table
from actbench.report.tables.runs import runs_table
from support import fake_runs
from support.fake_runs import pairs
from support.rows import screen

LOSSES = {"gelu": (5.00, 5.02, 4.98), "raf": (4.94, 4.97, 4.93), "swiglu": (4.99, 5.00, 4.97)}


def caveats_on(runs, **more):
    return " ".join(caveats(compare_runs(runs, "gelu", **more)))


def test_a_row_has_the_corrected_interval_and_the_seeds_that_a_new_study_needs(tmp_path):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": LOSSES["gelu"], "raf": LOSSES["raf"], "silu": (5, 4)})
    runs.append(fake_runs.pretrain(tmp_path, "swiglu", 9))
    raf, silu, swiglu = differences_table(compare_runs(runs, "gelu").comparisons, difference=0.01).rows
    assert "−0.0533 [−0.0740, −0.0326]" in raf.cells, "the interval of one of two tests"
    assert raf.values["difference"]["interval_95"] == pytest.approx((-0.0677, -0.0390), abs=1e-4)
    assert "seeds_needed" in raf.values and "seeds_needed" not in silu.values, "two pairs are too few to plan"
    assert (swiglu.values["pairs"], swiglu.values["difference"]["dropped"]) == (0, 4)


def test_finetuning_counts_pretraining_seeds_and_does_not_widen_the_interval_of_the_loss(tmp_path):
    scores = {"gelu": [(70, 72), (74, 74), (71, 71)], "raf": [(75, 77), (75, 77), (73, 75)]}
    runs = pairs(tmp_path, seeds=3)
    for parent in runs[:]:
        for seed, score in enumerate(scores[parent.activation][parent.seed]):
            runs.append(fake_runs.finetune(tmp_path, parent, "sst2", seed, score=score / 100))
    loss, score = compare_runs(runs, "gelu").comparisons
    assert score.p_value == pytest.approx(stats.ttest_rel((76, 76, 74), (71, 74, 71)).pvalue)
    assert [loss.holm_p, score.holm_p] == pytest.approx([loss.p_value, score.p_value])


def test_extra_comparisons_count_in_the_correction_unless_a_side_is_missing_or_the_baseline(tmp_path):
    """A label with a tuning mode means the fine-tuned model, and no pre-trained one."""
    stated = [("raf", "swiglu"), ("raf", "relu"), ("raf (tune=bitfit)", "swiglu"), ("raf", "gelu")]
    plan = StudyPlan(comparisons=tuple(PlannedComparison(activation=a, against=b) for a, b in stated))
    _, _, extra = compare_runs(fake_runs.over_seeds(tmp_path, LOSSES), "gelu", plan).comparisons
    assert extra.p_value == pytest.approx(stats.ttest_rel(LOSSES["raf"], LOSSES["swiglu"]).pvalue)
    assert (extra.role, len(extra.run_ids), extra.tests) == ("extra", 6, 3)


def test_few_activations_get_a_sentence_each_and_many_are_listed_by_verdict(tmp_path):
    noise = np.array((0.1, -0.11, 0.08, -0.09, 0.1, -0.08))
    losses = {"gelu": [5.0] * 6, "mish": 5.05 + noise, "raf": [4.5], "silu": 4.8 + noise / 50}
    runs = fake_runs.over_seeds(tmp_path, losses, steps=5)
    assert [sentence.partition(": Δ")[0] for sentence in answers(compare_runs(runs, "gelu"))] == [
        "In bert-nano, mish does not differ significantly from gelu",
        "In bert-nano, raf against gelu has no verdict: too few seeds (1 paired, 2 needed).",
        "In bert-nano, silu is better than gelu",
    ]
    more = fake_runs.over_seeds(tmp_path, {"relu": 4.7 + noise / 50}, steps=5)
    assert answers(compare_runs(runs + more, "gelu")) == [
        "In bert-nano, against gelu, better: relu and silu; inconclusive: mish; too few seeds: raf."
    ]
    assert (
        "better (by less than the margin): relu" in answers(compare_runs(runs + more, "gelu", StudyPlan(margin=1)))[0]
    )
    assert answers(compare_runs(runs[:1], "gelu")) == ["Only the baseline was run: there is nothing to compare."]
    assert "no comparison is possible for mish (no finished run" in answers(compare_runs(runs[6:7], "gelu"))[0]


def test_an_activation_without_a_finished_run_is_named_and_no_other_takes_its_label(tmp_path):
    runs = pairs(tmp_path, recipe={"optimizer": {"lr": 1e-3, "activation": {"frozen": True}}})
    results = compare_runs([*runs, fake_runs.pretrain(tmp_path, "raf", finished=False)], "gelu")
    verdicts = {each.activation: each.verdict for each in results.comparisons}
    assert verdicts == {"raf": "too few seeds", "raf (frozen=True)": "better"}


def test_a_large_study_on_real_text_has_only_the_caveat_on_learning_rates(tmp_path):
    runs = pairs(tmp_path, seeds=1, recipe={"corpus": {"source": "hub", "dataset": "openwebtext"}})
    for run in runs:
        run.info["model"]["parameters"], run.summary["tokens"] = 125_000_000, 2_000_000_000
    assert caveats_on(runs) == "In bert-nano, the verdicts hold for one learning rate, which was not tuned."
    grid = {1e-4: 5.1, 1e-3: 5.0, 1e-2: 5.1}
    tuning_runs = [run for name in ("gelu", "raf") for run in fake_runs.grid(tmp_path, name, grid)]
    assert "not tuned" not in caveats_on(pairs(tmp_path, seeds=1), tuning_runs=tuning_runs)


def test_each_limitation_has_its_caveat(tmp_path):
    runs = pairs(tmp_path, seeds=2)
    runs += [fake_runs.finetune(tmp_path, parent, score=0.5) for parent in runs]
    runs[0].info["environment"]["processor"] = "another"
    text = caveats_on([*runs, fake_runs.pretrain(tmp_path, "relu", finished=False)])
    for expected in (
        *("exclude 1 run (1 interrupted)", "small-scale results", "not a general pre-training corpus"),
        *("sst2 is a synthetic stand-in", "differ in processor"),
    ):
        assert text.count(expected) == 1, expected
    real = [fake_runs.finetune(tmp_path, parent, "rte", stand_in=False) for parent in runs[:2] + runs[3:4]]
    assert "stand-in" not in caveats_on(real)


def test_the_table_of_runs_has_each_runs_data_and_machine(tmp_path):
    runs = pairs(tmp_path, seeds=1)
    runs[0].info["environment"]["processor"] = "another"
    gelu, _ = runs_table(compare_runs(runs, "gelu")).rows
    assert (gelu.values["data_hash"], gelu.values["environment"]["processor"]) == ("c0ffee12", "another")


def test_a_checkpoint_has_an_estimate_over_finetuning_seeds_and_no_test(tmp_path):
    checkpoint = {"corpus": {"source": "checkpoint", "checkpoint": "bert"}, "budget": {}}
    gelu, raf = (fake_runs.pretrain(tmp_path, name, recipe=checkpoint) for name in ("gelu", "raf"))
    runs = []
    for seed in range(6):
        for parent, rate, score in ((gelu, None, 0.8), (raf, 1e-6, 0.7 - seed / 100), (raf, 1e-2, 0.5)):
            result = {"score": score, "selection": score, "settings": {"activation_lr": rate}}
            runs.append(fake_runs.finetune(tmp_path, parent, "sst2", seed, stand_in=False, **result))
    ending = screen(compare_runs(runs, "gelu", chosen=["activation_lr"]))
    assert "−12.5 [−14.5, −10.5]  not tested" in ending and "the interval is over fine-tuning seeds" in ending


def test_a_gate_with_its_baselines_very_losses_is_said_never_to_reach_its_bound(tmp_path):
    losses = {"swiglu": [5.0, 5.1], "bounded_swiglu": [5.0, 5.1], "situ_glu": [5.1, 5.0]}
    results = compare_runs(fake_runs.over_seeds(tmp_path, losses, layers=1, steps=20), "swiglu")
    for table in (main_table(results), differences_table(results.comparisons)):
        assert [note.split()[0] for note in table.notes if "never reached" in note] == ["bounded_swiglu"]


def test_without_a_loss_or_a_mean_the_report_opens_with_its_only_task(tmp_path):
    runs = [fake_runs.finetune(tmp_path, parent) for parent in pairs(tmp_path, seeds=2)]
    (sentence,) = answers(compare_runs(runs, "gelu"))
    assert sentence.startswith("In bert-nano, by the score on sst2, raf")
