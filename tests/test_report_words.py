"""What a report says follows from its runs: tables of results and differences, caveats where there is reason, facts."""

import fake_runs
import numpy as np
import pytest
from fake_runs import pairs
from scipy import stats

from actbench.analysis.comparisons import compare
from actbench.report.caveats import caveats
from actbench.report.difference_tables import result_tables, seeds_table
from actbench.report.provenance import facts_table, hashes_table, runs_table
from actbench.report.words import findings, statement


def tables(runs, baseline="gelu"):
    return {table.name: table for table in result_tables(compare(runs, baseline))}


def row(table, activation):
    """The cells, by heading, and the values of the only row of an activation."""
    (found,) = (row for row in table.rows if row.values["activation"] == activation)
    return dict(zip((column.title for column in table.columns), found.cells, strict=True)), found.values


def test_results_and_differences_hold_the_paired_statistics(tmp_path):
    losses = {"gelu": (5.00, 5.02, 4.98), "raf": (4.94, 4.97, 4.93)}
    runs = fake_runs.over_seeds(tmp_path, losses)
    runs += [fake_runs.pretrain(tmp_path, "swiglu", 9), fake_runs.pretrain(tmp_path, "relu", finished=False)]
    found = tables(runs)
    results, differences = found["pretraining"], found["pretraining-differences"]
    cells, values = row(results, "raf")
    assert (cells["validation loss"], cells["parameters"]) == ("4.9467 ± 0.0208", "434,856")
    assert {*results.rows[1].runs} == {run.id for run in runs[3:6]}
    cells, values = row(differences, "raf")
    expected = stats.ttest_rel(losses["raf"], losses["gelu"])
    assert values["difference"]["p_value"] == pytest.approx(expected.pvalue)
    assert cells["Δ [95 %]"] == "−0.0533 [−0.0677, −0.0390]" and cells["pairs"] == "3 (too few seeds)"
    assert cells["permutation p (least)"] == "0.250 (0.250)" and "bootstrap [95 %]" not in cells
    assert row(differences, "swiglu")[0]["pairs"] == "0 (no seed in common, 4 dropped)"
    assert "4 runs without a partner" in differences.notes[-1] and f"{runs[-1].id} (interrupted)" in results.notes[-1]
    assert "did you mean 'swiglu'" in tables(runs, "swigl")["pretraining"].notes[0], "a baseline that is not there"
    assert all(len(table.columns) <= 9 for table in found.values()), "more than a page holds"


def test_finetuning_counts_pretraining_seeds_and_is_corrected_with_all_comparisons(tmp_path):
    scores = {"gelu": [(70, 72), (74, 74), (71, 71)], "raf": [(75, 77), (75, 77), (73, 75)]}
    pretrained = pairs(tmp_path, seeds=3)
    runs = [
        fake_runs.finetune(tmp_path, parent, "sst2", seed, score=scores[parent.activation][parent.seed][seed] / 100)
        for parent in pretrained
        for seed in (0, 1)
    ]
    found = tables([*pretrained, *runs])
    cells, values = row(found["finetuning-differences"], "raf")
    assert values["difference"]["p_value"] == pytest.approx(stats.ttest_rel((76, 76, 74), (71, 74, 71)).pvalue)
    assert values["difference"]["pairs"] == 3 and cells["task"] == "sst2 (stand-in)"
    each = [row(found[name], "raf")[1]["difference"] for name in ("pretraining-differences", "finetuning-differences")]
    low, high = sorted(each, key=lambda one: float(one["p_value"]))
    assert low["holm_p"] == pytest.approx(2 * low["p_value"]) and "p, Holm of 2" in cells
    assert high["holm_p"] == pytest.approx(max(high["p_value"], 2 * low["p_value"]))


def test_all_scores_stand_beside_the_headline(tmp_path):
    parent = fake_runs.pretrain(tmp_path)
    sets = [{"dev": {"accuracy": 0.7, "f1": 0.5}}, {"matched": {"accuracy": 0.7}, "mismatched": {"accuracy": 0.25}}]
    for scores, said in zip(sets, ("f1 50.00", "mismatched accuracy 25.00"), strict=True):
        run = fake_runs.finetune(tmp_path, parent, f"task{len(scores)}", score=0.7, scores=scores)
        assert tables([run])["finetuning"].rows[0].cells[-2:] == ("70.00", said)


def test_skew_that_changes_the_answer_is_told(tmp_path):
    raf = (5.010, 5.020, 5.015, 5.030, 5.012, 5.018, 5.120)
    table = tables(fake_runs.over_seeds(tmp_path, {"gelu": [5.0] * 7, "raf": raf}))["pretraining-differences"]
    assert any("bert-nano, raf: skewed?" in note for note in table.notes) and row(table, "raf")[0]["bootstrap [95 %]"]


def test_losses_are_set_beside_what_word_frequencies_give(tmp_path):
    runs = pairs(tmp_path)
    for guessing, reached in ((6.0, "the best activation reaches 4.95"), (4.9, "no activation does better yet")):
        for run in runs:
            run.summary["unigram_loss"] = guessing
        (note,) = tables(runs)["pretraining"].notes
        assert note.endswith(f"gives a loss of {guessing:.2f} nats; {reached}.")


def test_findings_state_each_difference_that_is_shown_and_why_others_are_not(tmp_path):
    noise = np.array((0.1, -0.11, 0.08, -0.09, 0.1, -0.08))
    losses = {"gelu": [5.0] * 6, "poly_norm": 5.05 + noise, "relu": 4.87 + noise, "raf": 4.5 + noise[:5] / 100}
    losses |= {"silu": 4.8 + noise / 50, "relu2": 5.3 + noise / 50}
    assert findings(compare(fake_runs.over_seeds(tmp_path, losses), "gelu"))["bert-nano"] == [
        "silu is 0.200 nats better than gelu.",
        "relu2 is 0.300 nats worse than gelu.",
        "No difference to gelu is shown for poly_norm and relu.",
        "No difference to gelu is shown for raf (it takes 6 seeds to tell).",
    ]
    (sentence,) = findings(compare([fake_runs.pretrain(tmp_path)], "gelu"))["bert-nano"]
    assert sentence == "Only gelu was run: there is nothing to compare."


def test_tasks_that_show_nothing_for_one_reason_share_a_sentence(tmp_path):
    pretrained = pairs(tmp_path, seeds=1)
    tuned = [fake_runs.finetune(tmp_path, run, task) for run in pretrained for task in ("cola", "rte")]
    for runs, places in ((tuned, "cola"), ([*pretrained, *tuned], "held-out text, cola")):
        assert findings(compare(runs, "gelu"))["bert-nano"] == [
            f"On {places} (stand-in) and rte (stand-in), no difference to gelu is shown for raf "
            "(it takes 6 pre-training seeds to tell)."
        ]


def test_two_pairs_are_no_ground_to_count_seeds_by(tmp_path):
    two, three = (
        seeds_table(compare(pairs(tmp_path / str(n), seeds=n), "gelu").pretraining, 0.01, 0.8) for n in (2, 3)
    )
    assert two.rows[0].values["seeds_needed"] is None and two.rows[0].cells[-1] == "–"
    assert three.rows[0].values["seeds_needed"]["seeds"] >= 6 and three.rows[0].values["visible"] is None


def test_a_score_beyond_all_numbers_is_no_result_to_compare(tmp_path):
    runs = [fake_runs.finetune(tmp_path, run) for run in pairs(tmp_path, seeds=1)]
    runs[0].summary["headline"]["value"] = None
    assert len(compare(runs, "gelu").all) == 1


def test_the_runs_are_told_by_size_and_text(tmp_path):
    runs = pairs(tmp_path, seeds=1)
    runs[0].info["model"]["active_parameters"] = 234_567
    parts = [{"source": "files", "files": ["own.txt"], "weight": 3.0}, {"source": "builtin", "weight": 1.0}]
    for run in runs:
        run.info["recipe"]["corpus"] = {"source": "mixture", "parts": parts}
    size, corpus = statement(runs)
    assert "434,816 to 434,856 parameters (234,567 a token in mixtures of experts)" in size
    assert "a mixture: 75 % the files own.txt and 25 % the built-in corpus, English prose" in corpus


def test_a_study_without_reason_for_caveats_has_but_that_of_rates(tmp_path):
    runs = pairs(tmp_path)
    for run in runs:  # as if trained at the papers' scale, on text of one's own
        run.info["recipe"]["corpus"] = {"source": "hub", "dataset": "openwebtext"}
        run.info["model"]["parameters"] = 125_000_000
        run.summary["tokens"] = 2_000_000_000
    (only,) = caveats(runs, "gelu")
    assert "same learning rate (0.001)" in only


def test_each_caveat_is_made_of_the_fact_it_is_about(tmp_path):
    runs = pairs(tmp_path)
    tuned = [fake_runs.finetune(tmp_path, parent, score=0.5) for parent in runs[:3]]
    everything = " ".join(caveats([*runs, *tuned, fake_runs.pretrain(tmp_path, "relu", finished=False)], "gelu"))
    for expected in (
        "1 run not finished and left out of every number (1 interrupted)",
        "not the papers' results",
        "sst2 is a stand-in",
        "built-in corpus stands in",
        "All runs have the same score on sst2",
        "saw 300 training examples",
    ):
        assert everything.count(expected) == 1, expected
    tuned.append(fake_runs.finetune(tmp_path, runs[3], score=0.6, stand_in=False))
    assert "same score" not in " ".join(caveats(tuned, "gelu"))
    assert "stand-in" not in " ".join(caveats(tuned[-1:], "gelu"))


def test_machines_and_sizes_that_differ_are_told(tmp_path):
    runs = pairs(tmp_path)
    runs[0].info["environment"]["processor"] = "another"
    for run in runs[6:]:
        run.info["model"]["parameters"] *= 1.5
    said = " ".join(caveats(runs, "gelu"))
    assert "differ in processor" in said and "beside gelu: raf +50.0 %" in said
    rows = {row.cells[:2]: row for row in facts_table("environment", runs).rows}
    assert rows["processor", "another"].runs == (runs[0].id,) and rows["processor", "another"].cells[-1] == "1"
    assert {row.cells[-1] for (fact, _), row in rows.items() if fact != "processor"} == {"all"}


def test_a_run_is_told_by_what_it_changes_in_the_baselines_and_by_its_hashes(tmp_path):
    runs = [*pairs(tmp_path, seeds=2), fake_runs.pretrain(tmp_path, "raf", 5)]
    beside = [row.cells[-1] for row in runs_table(runs, "gelu").rows]
    assert [beside[0], beside[2], beside[4]] == [
        *("the baseline itself", "model.activation.name: gelu → raf", "no such run")
    ]  # fmt: skip
    hashes = hashes_table(runs).rows[0]
    digest = hashes.values["files"]["metrics.jsonl"]
    assert runs[0].manifest and digest == runs[0].manifest["files"]["metrics.jsonl"] and digest[:12] in hashes.cells
