"""A claim's verdict follows from the paired differences, and the report says when it was stated."""

import json
import shutil
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import fake_runs
import numpy as np
import pytest
from fake_runs import NOISE, pairs
from pydantic import ValidationError
from scipy import stats

from actbench.analysis.claims import Claim, Statement, judge
from actbench.analysis.comparisons import Stated, compare
from actbench.errors import BadInput
from actbench.report.difference_tables import stated_differences
from actbench.report.words import claim_text, findings, in_time, too_late
from actbench.study import Graph, Study, report_study, run_study
from actbench.study.graph import Node


def judged(runs, **claim):
    """The verdict on a claim about RAF, and the first model's finding."""
    verdict, findings = judge(Claim(**{"text": "t", "activation": "raf", **claim}), compare(runs, "gelu"))
    return verdict, findings[0]


def test_a_claim_is_judged_by_its_difference_margin_and_direction(tmp_path):
    for shift, claims in {
        -0.05: {0.0: "supported", 0.02: "supported", 0.045: "not supported", 0.1: "refuted"},
        0.0: {0.0: "not supported", 0.05: "refuted"},
        0.05: {0.0: "refuted"},
    }.items():
        runs = pairs(tmp_path / str(shift), shift)
        assert {margin: judged(runs, margin=margin)[0] for margin in claims} == claims
    assert judged(runs, direction="higher")[0] == "supported"


def test_the_test_is_against_the_margin_and_corrected_for_all_comparisons(tmp_path):
    runs = pairs(tmp_path, -0.05)
    p = stats.ttest_1samp(-0.05 + np.array(NOISE), -0.04).pvalue
    assert judged(runs, margin=0.04)[1].p_value == pytest.approx(p)
    runs += fake_runs.over_seeds(tmp_path, {"silu": [5 + noise for noise in NOISE]})
    assert judged(runs, margin=0.04)[1].p_value == pytest.approx(min(1.0, 2 * p))


def test_a_claim_is_about_every_model_it_names_or_a_task(tmp_path):
    runs = pairs(tmp_path, -0.05)
    others = pairs(tmp_path, 0.0, name="gpt-small", steps=240)
    assert judged(runs + others)[0] == "not supported" and judged(runs + others, model="bert-nano")[0] == "supported"
    scores = [0.70 if run.activation == "gelu" else 0.75 + NOISE[run.seed] for run in runs]
    tuned = [fake_runs.finetune(tmp_path, run, score=score) for run, score in zip(runs, scores, strict=True)]
    assert judged(tuned, task="sst2")[0] == "supported" and judged(tuned, task="sst2", margin=10)[0] == "refuted"
    assert "did you mean 'sst2'?" in judged(tuned, task="sst")[1].why


def test_the_reason_why_a_claim_cannot_be_judged(tmp_path):
    runs = pairs(tmp_path, -0.5)
    equal = fake_runs.over_seeds(tmp_path / "equal", {"gelu": [5.0] * 6, "raf": [4.0] * 6})
    cases = [
        (runs, {"activation": "ralf"}, "did you mean 'raf'?"),
        (runs, {"task": "sst2"}, "no finished run on any task"),
        (runs[:10], {}, "too few seeds"),
        (equal, {}, "equal differences: no interval"),
        (runs[6:], {}, "no finished run with gelu"),
    ]
    for some, claim, why in cases:
        verdict, finding = judged(some, **claim)
        assert verdict == "cannot be judged" and why in finding.why


def test_the_report_states_the_claim_and_its_test(tmp_path):
    text = claim_text(Claim(text="t", activation="raf", margin=0.02), compare(pairs(tmp_path, -0.05), "gelu"))
    assert "raf has a lower validation loss after pre-training than gelu by more than 0.02 nats" in text.tested
    assert "against the margin of 0.02, p < 0.001 after Holm's correction for 1 comparison" in text.reasons[0]
    assert (text.data["verdict"], text.data["direction"]) == ("supported", "lower")
    with pytest.raises(ValidationError):
        Claim(text="t", activation="raf", margin=-1.0)


@pytest.fixture
def three(tmp_path):
    """Three seeds of GELU, RAF and SwiGLU; RAF fine-tuned, also with its functions fixed."""
    losses = {"gelu": (5.00, 5.02, 4.98), "raf": (4.94, 4.97, 4.93), "swiglu": (4.99, 5.00, 4.97)}
    runs = fake_runs.over_seeds(tmp_path, losses)
    modes = [{}, {"tune": "fixed-activation"}]
    return [*runs, *(fake_runs.finetune(tmp_path, run, settings=mode) for run in runs[3:6] for mode in modes)]


def with_stated(runs, *stated):
    return compare(runs, "gelu", (), [Stated(activation=a, against=b) for a, b in stated])


def test_a_stated_comparison_is_of_its_two_sides_and_counts_in_the_correction(three):
    family = with_stated(three, ("raf", "swiglu"), ("raf", "raf (tune=fixed-activation)"))
    row, tuned = stated_differences(family).rows
    expected = stats.ttest_rel((4.94, 4.97, 4.93), (4.99, 5.00, 4.97))
    assert row.values["difference"]["p_value"] == pytest.approx(expected.pvalue)
    assert row.cells[:3] == ("bert-nano", "pre-training", "raf − swiglu") and len(row.runs) == 6
    assert tuned.cells[1] == "sst2 (stand-in)" and tuned.values["against"] == "raf (tune=fixed-activation)"
    assert family.tested == with_stated(three).tested + 1, "equal scores have no test"
    assert (
        "No difference to swiglu is shown for raf (it takes 6 pre-training seeds to tell)."
        in findings(family)["bert-nano"]
    )


def test_a_stated_comparison_without_both_sides_is_reported_and_one_with_the_baseline_not_repeated(
    three,
):
    """A label with a tuning mode means the fine-tuned model, and no pre-trained one."""
    family = with_stated(three, ("raf", "relu"), ("raf (tune=fixed-activation)", "swiglu"), ("raf", "gelu"))
    rows = stated_differences(family).rows
    assert [row.values["difference"] for row in rows] == [None] * 3
    assert rows[0].cells[-1].startswith("no model has finished runs of both")
    assert family.tested == with_stated(three).tested and not stated_differences(with_stated(three)).rows


RAF = {"text": "RAF is better.", "activation": "raf"}
HIGHER = {**RAF, "direction": "higher"}
PAIRS = [{"activation": "raf", "against": "swiglu"}, {"activation": "raf", "against": "relu"}]


class FakeStudy:
    """A study of twelve runs that are finished in another folder, from which its launcher copies them."""

    def __init__(self, root: Path):
        self.root, self.made, self.runs = root, pairs(root / "done", -0.05), root / "runs"
        self.stated = self.runs / "mine" / "stated.json"

    def graph(self, **changes):
        text = {"name": "mine", "title": "t", "experiments": [{"recipe": "r.yaml", "axes": {}}], **changes}
        plans = [SimpleNamespace(folder=self.runs / run.id, recipe=run.info["recipe"]) for run in self.made]
        return Graph(Study(**text), tuple(Node((plan,), ()) for plan in plans), self.runs)

    def run(self, **changes):
        run_study(self.graph(**changes), self, lambda _: None)
        return self.stated.with_name("report.md").read_text(encoding="utf-8")

    def report(self, **changes):
        report_study(self.graph(**changes), lambda _: None)
        return self.stated.with_name("report.md").read_text(encoding="utf-8")

    def submit(self, tasks):
        return [task.run_ids[0] for task in tasks]

    def outcome(self, job):
        shutil.copytree(self.root / "done" / job, self.runs / job)
        return ""


def test_the_report_says_whether_a_claim_was_stated_before_the_runs(tmp_path):
    study = FakeStudy(tmp_path)
    page = study.run(claim=RAF)
    (first,) = json.loads(study.stated.read_text())["statements"]
    early, late = f"Stated on {first['time'][:10]}, before", "The claim was changed after 12 of the study's runs"
    assert first["finished"] == 0 and early in page and late not in page
    before = study.stated.read_bytes()
    assert study.report(claim={**RAF, "direction": "lower"}) == page, "the default written out is the same claim"
    changed = study.report(claim=HIGHER)
    assert late in changed and "Refuted" in changed and "Stated on" not in changed
    assert study.stated.read_bytes() == before and early in study.report(claim=RAF)
    assert late in study.run(claim=HIGHER)
    assert [statement["finished"] for statement in json.loads(study.stated.read_text())["statements"]] == [0, 12]


def test_without_a_record_nothing_is_said_and_a_damaged_one_is_refused(tmp_path):
    study = FakeStudy(tmp_path)
    study.stated.parent.mkdir(parents=True)
    for text in ("", "[]", '{"statements": []}', '{"statements": [{"finished": 0}]}'):
        study.stated.write_text(text)
        with pytest.raises(BadInput, match=r"stated\.json: damaged: .*remove it"):
            study.run(claim=RAF)
        assert not study.graph(claim=RAF).finished() and study.stated.read_text() == text
    study.stated.unlink()
    study.run()
    page = study.report(claim=RAF)
    assert "Stated on" not in page and "runs were finished" not in page and not study.stated.exists()


def statement(finished, **parts):
    time = datetime(2026, 3, 1, 23, 59, tzinfo=UTC)
    return Statement(**{"time": time, "finished": finished, "baseline": "gelu", **parts})


def test_each_late_change_is_reported():
    changed = [statement(3, claim=RAF, comparisons=PAIRS), statement(4, claim=RAF, baseline="silu")]
    assert in_time(changed) == "" and too_late(changed) == [
        "The claim and the comparisons were stated after 3 of the study's runs were finished.",
        "The comparisons were withdrawn after 4 of the study's runs were finished.",
        "The baseline was changed after 4 of the study's runs were finished.",
    ]
    reordered = [statement(0, claim=RAF, comparisons=PAIRS), statement(5, claim=RAF, comparisons=PAIRS[::-1])]
    assert in_time(reordered).startswith("Stated on 2026-03-01, before") and too_late(reordered) == []
    removed = [statement(0, claim=RAF), statement(4, claim=HIGHER), statement(0, claim=RAF)]
    assert too_late(removed) == ["The claim was changed after 4 of the study's runs were finished."]
    assert in_time(removed) == "", "runs that were removed had been there to be read"


def test_a_model_without_a_finished_run_is_not_passed_over(tmp_path):
    runs = [*pairs(tmp_path), fake_runs.pretrain(tmp_path, "raf", 6, finished=False)]
    text = claim_text(Claim(text="t", activation="raf"), compare(runs, "gelu"))
    assert text.verdict == "supported" and "leaves out 1 failed or unfinished run" in text.meaning
    runs.append(fake_runs.pretrain(tmp_path, "raf", name="large", layers=8, finished=False))
    assert judged(runs)[0] == "cannot be judged" and judged(runs, model="bert-nano")[0] == "supported"
