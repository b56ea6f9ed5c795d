"""The report's tables, findings and caveats follow from its runs."""

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.claims import Claim
from actbench.analysis.comparisons import PlannedComparison, compare_runs
from actbench.report.caveats import caveats
from actbench.report.claims import claim_text
from actbench.report.findings import ONE_CHECKPOINT, describe_runs, findings
from actbench.report.provenance import facts_table, hashes_table, runs_table
from actbench.report.tables.differences import result_tables
from actbench.report.tables.ranking import ranking_table
from actbench.report.tables.verdicts import verdicts_table
from support import fake_runs
from support.fake_runs import pairs


def tables(runs, baseline="gelu", stated=()):
    comparison_set = compare_runs(runs, baseline, (), [PlannedComparison(activation=a, against=b) for a, b in stated])
    return {table.name: table for table in result_tables(comparison_set)}


def cells(table, activation):
    """The cells of an activation's only row, by heading."""
    (row,) = (row for row in table.rows if row.values["activation"] == activation)
    return dict(zip((column.title for column in table.columns), row.cells, strict=True))


def test_results_and_differences_hold_the_paired_statistics_and_name_what_is_left_out(tmp_path):
    runs = fake_runs.over_seeds(tmp_path, {"gelu": (5.00, 5.02, 4.98), "raf": (4.94, 4.97, 4.93), "silu": (5, 4)})
    runs += [fake_runs.pretrain(tmp_path, "swiglu", 9), fake_runs.pretrain(tmp_path, "relu", finished=False)]
    results, differences, seeds = tables(runs).values()
    assert cells(results, "raf")["validation loss"] == "4.9467 ± 0.0208"
    assert cells(differences, "raf")["Δ (95% CI)"] == "−0.0533 [−0.0740, −0.0326]", "the interval of one of two tests"
    assert differences.rows[0].values["difference"]["interval_95"] == pytest.approx((-0.0677, -0.0390), abs=1e-4)
    assert cells(differences, "swiglu")["pairs"] == "0 (no seed in common, 4 dropped)"
    assert (
        "5 runs without a paired run" in differences.notes[-1] and f"{runs[-1].id} (interrupted)" in results.notes[-1]
    )
    assert [row.values["seeds_needed"] is None for row in seeds.rows] == [False, True], "two pairs are too few to plan"
    assert "no finished run with swigl" in tables(runs, "swigl")["pretraining"].notes[0]


def test_finetuning_counts_pretraining_seeds_and_does_not_widen_the_interval_of_the_loss(tmp_path):
    scores = {"gelu": [(70, 72), (74, 74), (71, 71)], "raf": [(75, 77), (75, 77), (73, 75)]}
    runs = pairs(tmp_path, seeds=3)
    for parent in runs[:]:
        for seed, score in enumerate(scores[parent.activation][parent.seed]):
            runs.append(fake_runs.finetune(tmp_path, parent, "sst2", seed, score=score / 100))
    loss, score = (table.rows[0].values["difference"] for name, table in tables(runs).items() if "differences" in name)
    assert score["p_value"] == pytest.approx(stats.ttest_rel((76, 76, 74), (71, 74, 71)).pvalue)
    assert [loss["holm_p"], score["holm_p"]] == pytest.approx([loss["p_value"], score["p_value"]])


def test_stated_comparisons_count_in_the_correction_unless_a_side_is_missing_or_the_baseline(tmp_path):
    """A label with a tuning mode means the fine-tuned model, and no pre-trained one."""
    losses = {"gelu": (5.00, 5.02, 4.98), "raf": (4.94, 4.97, 4.93), "swiglu": (4.99, 5.00, 4.97)}
    stated = [("raf", "swiglu"), ("raf", "relu"), ("raf (tune=bitfit)", "swiglu"), ("raf", "gelu")]
    table = tables(fake_runs.over_seeds(tmp_path, losses), stated=stated)["stated-differences"]
    first, *others = (row.values["difference"] for row in table.rows)
    assert first["p_value"] == pytest.approx(stats.ttest_rel(losses["raf"], losses["swiglu"]).pvalue)
    assert others == [None] * 3 and len(table.rows[0].runs) == 6 and first["tests"] == 3


def test_all_scores_stand_beside_the_headline(tmp_path):
    parent = fake_runs.pretrain(tmp_path)
    sets = [{"dev": {"accuracy": 0.7, "f1": 0.5}}, {"matched": {"accuracy": 0.7}, "mismatched": {"accuracy": 0.25}}]
    for scores, others in zip(sets, ("f1 50.00", "mismatched accuracy 25.00"), strict=True):
        run = fake_runs.finetune(tmp_path, parent, f"task{len(scores)}", score=0.7, scores=scores)
        assert tables([run])["finetuning"].rows[0].cells[-2:] == ("70.00", others)


def test_losses_are_set_beside_the_unigram_loss(tmp_path):
    run = fake_runs.pretrain(tmp_path, loss=4.95)
    for unigram, reached in ((6.0, "the best activation reaches 4.95"), (4.9, "no activation does better yet")):
        run.summary["unigram_loss"] = unigram
        assert tables([run])["pretraining"].notes[0].endswith(f"has a loss of {unigram:.2f} nats; {reached}.")


def test_findings_state_each_significant_difference_and_why_others_are_not(tmp_path):
    noise = np.array((0.1, -0.11, 0.08, -0.09, 0.1, -0.08))
    losses = {"gelu": [5.0] * 6, "mish": 5.05 + noise, "relu": 4.87 + noise, "raf": 4.5 + noise[:5] / 100}
    runs = fake_runs.over_seeds(tmp_path, losses | {"silu": 4.8 + noise / 50, "relu2": 5.3 + noise / 50}, steps=5)
    runs += [fake_runs.finetune(tmp_path, run, task) for run in (runs[0], runs[6]) for task in ("cola", "rte")]
    assert [sentence.partition(": Δ")[0] for sentence in findings(compare_runs(runs, "gelu"))["bert-nano"]] == [
        "mish does not differ significantly from gelu",
        "raf against gelu has no verdict: too few seeds (5 paired, 6 needed).",
        "relu does not differ significantly from gelu",
        "relu2 is worse than gelu",
        "silu is better than gelu",
        "On cola (stand-in), rte (stand-in) and stand-in tasks (mean of 2), "
        "mish against gelu has no verdict: too few seeds (1 paired, 6 needed).",
    ]
    assert findings(compare_runs(runs[:1], "gelu")) == {
        "bert-nano": ["Only gelu was run: there is nothing to compare."]
    }
    assert findings(compare_runs(runs[6:7], "gelu"))["bert-nano"][0].startswith(
        "No comparison is possible for mish (no"
    )


def test_a_variant_whose_runs_all_failed_is_named_and_no_other_takes_its_label(tmp_path):
    runs = pairs(tmp_path, recipe={"optimizer": {"lr": 1e-3, "activation": {"frozen": True}}})
    comparison_set = compare_runs([*runs, fake_runs.pretrain(tmp_path, "raf", finished=False)], "gelu")
    assert findings(comparison_set)["bert-nano"] == [
        "raf (frozen=True) is better than gelu: Δ = −0.0498 nats (95% CI −0.0609 to −0.0387; 6 paired seeds).",
        "No run of raf has a result (failed or unfinished).",
    ]
    assert comparison_set.cohorts[0].find_variant("raf") is None
    assert ranking_table(comparison_set, []).notes[-1] == "bert-nano: no finished run of raf."


def test_a_score_that_is_not_finite_is_left_out(tmp_path):
    runs = [fake_runs.finetune(tmp_path, run) for run in pairs(tmp_path, seeds=2)]
    for run in runs[:3]:
        run.summary["headline"]["value"] = None
    assert len(compare_runs(runs, "gelu").all) == 1


def test_the_runs_are_described_by_size_and_text(tmp_path):
    run = fake_runs.pretrain(tmp_path)
    run.info["model"]["active_parameters"] = 234_567
    parts = [{"source": "files", "files": ["own.txt"], "weight": 3.0}, {"source": "builtin", "weight": 1.0}]
    run.info["recipe"]["corpus"] = {"source": "mixture", "parts": parts}
    size, corpus = describe_runs([run])
    assert "434,816 parameters (234,567 active per token" in size
    assert "75% the corpus in own.txt and 25% the built-in" in corpus


def test_a_large_study_on_real_text_has_only_the_caveat_on_learning_rates(tmp_path):
    runs = pairs(tmp_path, seeds=1, recipe={"corpus": {"source": "hub", "dataset": "openwebtext"}})
    for run in runs:
        run.info["model"]["parameters"], run.summary["tokens"] = 125_000_000, 2_000_000_000
    (only,) = caveats(runs, "gelu")
    assert "same learning rate (0.001)" in only


def test_a_shared_learning_rate_is_named_unless_a_grid_has_chosen_it(tmp_path):
    def text(*tuned):
        recipes = [{"optimizer": {"lr": lr}} for lr in (1e-4, 1e-2)]
        tuning_runs = [fake_runs.pretrain(tmp_path, name, 99, recipe=recipe) for name in tuned for recipe in recipes]
        return " ".join(caveats(runs, "gelu", ["optimizer.lr"], tuning_runs))

    runs = pairs(tmp_path, seeds=1)
    assert "same learning rate" in text() and "same learning rate" not in text("raf", "gelu")


def test_each_limitation_has_its_caveat(tmp_path):
    runs = pairs(tmp_path, seeds=2)
    runs += [fake_runs.finetune(tmp_path, parent, score=0.5) for parent in runs]
    runs[0].info["environment"]["processor"] = "another"
    text = " ".join(caveats([*runs, fake_runs.pretrain(tmp_path, "relu", finished=False)], "gelu"))
    for expected in (
        *("exclude 1 unfinished run", "do not replicate the papers' numbers", "not a general pre-training corpus"),
        "sst2 is a synthetic stand-in",
        *("a subset of 300 training examples", "differ in processor"),
    ):
        assert text.count(expected) == 1, expected
    real = [fake_runs.finetune(tmp_path, parent, "rte", stand_in=False) for parent in runs[:2] + runs[3:4]]
    assert "stand-in" not in " ".join(caveats(real, "gelu"))


def test_a_constant_answer_that_the_runs_recorded_has_one_caveat(tmp_path):
    runs = [fake_runs.finetune(tmp_path, parent, score=0.5) for parent in pairs(tmp_path, seeds=2)]
    for run in runs:
        run.summary["constant_answer"] = {"dev": True}
    text = " ".join(caveats(runs, "gelu"))
    assert "the same answer in 4 of 4 runs" in text


def test_provenance_has_each_runs_changes_to_the_baseline_its_hashes_and_its_machine(tmp_path):
    runs = [*pairs(tmp_path, seeds=1), fake_runs.pretrain(tmp_path, "raf", 5)]
    changes = [row.cells[-1] for row in runs_table(runs, "gelu").rows]
    assert changes == ["the baseline itself", "model.activation.name: gelu → raf", "no such run"]
    assert runs[0].manifest["files"]["metrics.jsonl"][:12] in hashes_table(runs).rows[0].cells
    runs[0].info["environment"]["processor"] = "another"
    assert {row.cells[0]: row.runs for row in facts_table("environment", runs).rows}["processor"] == (runs[0].id,)


def test_a_checkpoint_has_estimates_over_finetuning_seeds_and_no_test(tmp_path):
    checkpoint = {"corpus": {"source": "checkpoint", "checkpoint": "bert"}, "budget": {}}
    gelu, raf = (fake_runs.pretrain(tmp_path, name, recipe=checkpoint) for name in ("gelu", "raf"))
    runs = []
    for seed in range(6):
        for parent, rate, score in ((gelu, None, 0.8), (raf, 1e-6, 0.7 - seed / 100), (raf, 1e-2, 0.5)):
            result = {"score": score, "selection": score, "settings": {"activation_lr": rate}}
            runs.append(fake_runs.finetune(tmp_path, parent, "sst2", seed, stand_in=False, **result))
    comparison_set = compare_runs(runs, "gelu", ["activation_lr"])
    estimate = "On sst2, raf at activation_lr=1e-06 minus gelu is −12.5 [−14.5, −10.5] points (6 fine-tuning seeds)."
    assert findings(comparison_set) == {"bert-nano": [estimate, ONE_CHECKPOINT]}
    assert [c.difference.is_significant for c in comparison_set.checkpoint_estimates.values()] == [False]


def test_a_larger_model_gets_its_size_in_the_place_of_a_verdict(tmp_path):
    runs = pairs(tmp_path, layers=1)
    for run in runs[6:]:
        run.info["model"]["parameters"] = 434_816 * 5 // 4
    comparison_set = compare_runs(runs, "gelu")
    reason = "the model with raf has 25.0% more parameters than the one with gelu"
    table, claim = (
        verdicts_table(comparison_set, [], 0, {}),
        claim_text(Claim(text="RAF wins.", activation="raf"), comparison_set),
    )
    assert (table.rows[0].values["verdict"], claim.verdict) == ("no verdict", "cannot be judged")
    assert all(reason in str(text) for text in (findings(comparison_set), table.notes, claim.meaning))


def test_a_caveat_names_the_functions_whose_outputs_alone_were_matched(tmp_path):
    runs = [fake_runs.pretrain(tmp_path, name, layers=1) for name in ("poly_relu", "silu")]
    for run, k in zip(runs, (1.0, 1.7), strict=True):
        run.info["recipe"]["model"]["activation_scale"] = "matched"
        run.info["recipe"]["model"]["activation"]["matched_scale"] = {"input": k, "output": 0.5}
    assert "rescaled only the outputs of poly_relu. " in " ".join(caveats(runs, "gelu"))
