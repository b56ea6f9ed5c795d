"""A claim's verdict follows from the paired differences, and the report says when it was stated."""

import json
from datetime import UTC, datetime
from types import SimpleNamespace

import numpy as np
import pytest
from scipy import stats

from actbench.analysis.plan import Claim, Statement, late_changes, preregistered_at
from actbench.report.claims import NOT_PREREGISTERED
from actbench.study import Graph, Study, report_study, run_study
from actbench.study.node import Node
from support import fake_runs
from support.fake_runs import NOISE, pairs
from support.faults import refusal
from support.rows import judged
from support.studies import CopyingLauncher

RAF = {"text": "RAF is better.", "activation": "raf"}
HIGHER = {**RAF, "direction": "higher"}


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Six pairs in which RAF is 0.05 nats better."""
    return pairs(tmp_path_factory.mktemp("runs"), -0.05, steps=20)


def test_a_claim_is_judged_by_its_margin_and_direction(runs):
    verdicts = {0.0: "supported", 0.02: "supported", 0.045: "not supported", 0.1: "refuted"}
    assert {margin: judged(runs, margin=margin).verdict for margin in verdicts} == verdicts
    assert judged(runs, direction="higher").verdict == "refuted"


def test_the_test_is_against_the_margin_and_corrected_for_all_comparisons(runs, tmp_path):
    p = stats.ttest_1samp(-0.05 + np.array(NOISE), -0.04).pvalue
    silu = fake_runs.over_seeds(tmp_path, {"silu": [5 + noise for noise in NOISE]}, steps=20)
    text = judged(runs + silu, margin=0.04)
    assert text.judgements[0].p_value == pytest.approx(2 * p)
    assert "The claim needs a difference of more than 0.04." in text.sentences


def test_a_claim_covers_every_model_unless_it_names_one_or_a_task(runs, tmp_path):
    both = runs + pairs(tmp_path, 0.0, name="gpt-small", steps=40)
    assert (judged(both).verdict, judged(both, model="bert-nano").verdict) == ("not supported", "supported")
    scores = [0.70 if run.activation == "gelu" else 0.75 + NOISE[run.seed] for run in runs]
    tuned = [fake_runs.finetune(tmp_path, run, score=score) for run, score in zip(runs, scores, strict=True)]
    assert [judged(tuned, task="sst2", margin=margin).verdict for margin in (0, 10)] == ["supported", "refuted"]


def test_a_claim_that_cannot_be_judged_has_a_reason(runs, tmp_path):
    unfinished = fake_runs.pretrain(tmp_path, "raf", name="large", layers=8, finished=False)
    for some, claim, why in (
        (runs, {"activation": "rbf"}, "no finished run with rbf here to compare with."),
        (runs, {"task": "sst2"}, "no finished run has measured"),
        (runs[:7], {}, "too few seeds (1 paired, 2 needed)"),
        (runs[6:], {}, "no finished run with gelu"),
        ([*runs, unfinished], {}, "large: no finished run with gelu"),
    ):
        text = judged(some, **claim)
        assert text.verdict == "cannot be judged" and why in " ".join(text.sentences)


def graph_of(runs, folder, **changes):
    """A study whose runs are copies of `runs`."""
    study = Study(name="mine", title="t", experiments=[{"recipe": "r.yaml", "axes": {}}], **changes)
    plans = [SimpleNamespace(folder=folder / run.id, recipe=run.recipe) for run in runs]
    return Graph(study, tuple(Node(plan, ()) for plan in plans), folder)


def test_the_report_says_whether_a_claim_was_stated_before_the_runs(runs, tmp_path):
    launcher = CopyingLauncher(runs[0].folder.parent, tmp_path)
    record, report = tmp_path / "mine" / "stated.json", tmp_path / "mine" / "report.md"
    run_study(graph_of(runs[:1], tmp_path, claim=RAF), launcher)
    recorded = record.read_text()
    assert f"Stated on {json.loads(recorded)['statements'][0]['time'][:10]}, before" in report.read_text("utf-8")
    report_study(graph_of(runs[:1], tmp_path, claim=HIGHER))
    assert "changed after 1 run had" in report.read_text("utf-8") and record.read_text() == recorded
    run_study(graph_of(runs[:1], tmp_path, claim=HIGHER), launcher)
    assert [statement["finished"] for statement in json.loads(record.read_text())["statements"]] == [0, 1]


def test_a_claim_that_is_added_after_the_runs_is_late(runs, tmp_path):
    run_study(graph_of(runs[:1], tmp_path), CopyingLauncher(runs[0].folder.parent, tmp_path))
    report_study(graph_of(runs[:1], tmp_path, claim=RAF))
    assert "No record says that the claim was stated before" in (tmp_path / "mine" / "report.md").read_text("utf-8")
    run_study(graph_of(runs[:1], tmp_path, claim=RAF), None)
    (caveat, *_) = json.loads((tmp_path / "mine" / "tables.json").read_text("utf-8"))["caveats"]
    assert caveat == "Stated or changed after 1 run had finished: the study's claims and baseline."


def test_a_damaged_record_of_the_claim_is_refused_and_kept(runs, tmp_path):
    record = tmp_path / "mine" / "stated.json"
    record.parent.mkdir()
    for text in ("", '{"statements": []}', '{"statements": [{"finished": 0}]}'):
        record.write_text(text)
        assert "stated.json: damaged" in refusal(run_study, graph_of(runs, tmp_path, claim=RAF), None)
        assert record.read_text() == text


def test_each_late_change_is_reported():
    def stated(finished, baseline="gelu", **parts):
        return Statement(time=datetime(2026, 3, 1, tzinfo=UTC), finished=finished, baseline=baseline, **parts)

    two = [{"activation": "raf", "against": name} for name in ("swiglu", "relu")]
    changed = [stated(3, claim=RAF, comparisons=two), stated(4, "silu", claim=RAF)]
    assert [*late_changes(changed)] == [(3, ["claims", "comparisons", "baseline"]), (4, ["comparisons", "baseline"])]
    spelled_out = {**RAF, "direction": "lower"}
    same = [stated(0, claim=RAF, comparisons=two), stated(5, claim=spelled_out, comparisons=two[::-1])]
    assert preregistered_at(Claim(**RAF), same) == same[0].time and not any(late_changes(same))
    runs_removed = [stated(0, claim=RAF), stated(4, claim=HIGHER), stated(0, claim=RAF)]
    assert {preregistered_at(Claim(**RAF), statements) for statements in (changed, runs_removed, [])} == {None}


def test_a_released_record_stays_valid_and_a_models_baseline_counts_but_the_papers_figure_does_not():
    record = {"time": "2026-03-01T00:00:00Z", "finished": 0, "baseline": "gelu", "claim": RAF}
    released = Statement.model_validate_json(json.dumps(record))
    later = released.model_copy(update={"finished": 3, "claim": Claim(**RAF, paper=-0.02)})
    assert not any(late_changes([released, later]))
    assert [*late_changes([released, later.model_copy(update={"baselines": {"gpt": "swiglu"}})])] == [(3, ["baseline"])]


def test_each_of_several_claims_has_its_own_family_date_and_verdict(tmp_path):
    source = tmp_path / "source"
    losses = {"gelu": [4.0] * 6, "mish": [4.0 + noise for noise in NOISE]}
    losses |= {name: [mean + noise for noise in NOISE] for name, mean in (("raf", 3.9), ("relu", 4.1), ("silu", 3.9))}
    runs = fake_runs.over_seeds(source, losses, steps=20)
    raf, relu, silu = ({"text": f"{name} is better.", "activation": name} for name in ("raf", "relu", "silu"))
    run_study(graph_of(runs, tmp_path, claims=[raf, relu]), CopyingLauncher(source, tmp_path))
    report_study(graph_of(runs, tmp_path, claims=[raf, relu, silu]))

    data = json.loads((tmp_path / "mine" / "tables.json").read_text("utf-8"))
    assert [claim["verdict"] for claim in data["claims"]] == ["supported", "refuted", "supported"]
    assert data["claim"] == data["claims"][0]
    alone = stats.ttest_1samp(-0.1 + np.array(NOISE), 0).pvalue
    early, _, late = (claim["findings"][0]["p_value"] for claim in data["claims"])
    assert (early, late) == pytest.approx((alone, 2 * alone))  # the late one is corrected together with mish
    assert data["caveats"][0] == "Stated or changed after 30 runs had finished: the study's claims."
    for file in ("report.md", "report.html"):
        text = (tmp_path / "mine" / file).read_text("utf-8")
        assert (text.count("Stated on"), text.count(NOT_PREREGISTERED)) == (2, 1)
