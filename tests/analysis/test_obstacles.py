"""Where anything but the activation can explain a difference, there is no verdict, and the finding says why."""

import pytest

from actbench.analysis.claims import Claim, judge
from actbench.analysis.comparisons import compare_runs
from actbench.analysis.findings import Question, compare
from actbench.analysis.observations import LOSS, Budget, Observation
from actbench.analysis.speedups import speedups
from actbench.analysis.verdicts import Policy
from actbench.report.tables.by_task import suite_tables
from support import fake_runs
from support.fake_runs import NOISE

SMALL = {"layers": 1, "steps": 20}


def verdict_on(mine, base):
    """Six pairs in which mine is clearly ahead. The two dictionaries have each side's further fields."""
    observations = []
    for seed, noise in enumerate(NOISE):
        observations.append(Observation(setup=None, variant="mine", seed=seed, metric=LOSS, value=2.9 + noise, **mine))
        observations.append(Observation(setup=None, variant="base", seed=seed, metric=LOSS, value=3.0, **base))
    (finding,) = compare(observations, [Question("mine", "base")], Policy())
    assert finding.difference.loss_verdict == finding.verdict and bool(finding.reason) != finding.has_verdict
    return finding.verdict


@pytest.mark.parametrize(
    ("mine", "base", "expected"),
    [
        (Budget(steps=1010), Budget(steps=1000), "no verdict"),
        (Budget(steps=990), Budget(steps=1000), "no verdict"),
        (Budget(steps=99), Budget(steps=100), "better"),  # one of them counts from zero
        (Budget(epochs=4), Budget(epochs=3), "no verdict"),
        (Budget(steps=1200, seconds=600), Budget(steps=1000, seconds=605), "better"),
        (Budget(steps=1200, seconds=660), Budget(steps=1000, seconds=600), "no verdict"),
        (Budget(steps=1000, seconds=900), Budget(steps=1000, seconds=600), "better"),
        (Budget(tokens=1e6, steps=500), Budget(tokens=1e6, steps=1000), "better"),
        (Budget(tokens=2e6, steps=1000), Budget(tokens=1e6, steps=1000), "no verdict"),
    ],
)
def test_a_budget_is_fair_if_its_length_or_its_time_is_equal(mine, base, expected):
    assert verdict_on({"budget": mine}, {"budget": base}) == expected


@pytest.mark.parametrize(("parameters", "expected"), [(1009, "better"), (1011, "no verdict"), (989, "no verdict")])
def test_sizes_may_differ_by_one_percent(parameters, expected):
    assert verdict_on({"parameters": parameters}, {"parameters": 1000}) == expected


@pytest.fixture
def runs(tmp_path):
    """Six pairs and their fine-tunings on two tasks. RAF is better in all three."""
    runs = fake_runs.pairs(tmp_path, **SMALL)
    for parent in list(runs):
        score = 0.6 if parent.activation == "gelu" else 0.7 + NOISE[parent.seed]
        runs += [fake_runs.finetune(tmp_path, parent, task, score=score) for task in ("cola", "rte")]
    return runs


def verdicts(runs, **options):
    """On the loss, the two tasks and their mean."""
    comparison_set = compare_runs(runs, "gelu", **options)
    return [each.finding.verdict for each in comparison_set.all + comparison_set.means if each.finding]


@pytest.mark.parametrize("activation", ["gelu", "raf"])
def test_a_failed_pretraining_of_either_side_leaves_only_survivors_downstream_too(runs, tmp_path, activation):
    seventh = fake_runs.pretrain(tmp_path, activation, 6, finished=False, **SMALL)
    assert verdicts([*runs, seventh]) == ["better"] * 4, "an interrupted run has not failed"
    runs.append(fake_runs.failed_copy(seventh))
    assert verdicts(runs) == ["runs failed"] * 4
    assert judge(Claim(text="RAF is better.", activation="raf"), compare_runs(runs, "gelu"))[0] == "cannot be judged"
    assert {(each.ratio, each.at_least, each.at_most) for each in speedups(runs, "gelu")} == {(None, None, None)}


def test_a_failure_does_not_count_if_its_seed_has_a_result(runs):
    assert verdicts([*runs, fake_runs.failed_copy(runs[0])]) == ["better"] * 4


def test_a_constant_prediction_voids_its_task_and_the_mean(runs):
    runs[-1].summary["constant_answer"] = {"dev": True}
    assert verdicts(runs) == ["better", "better", "no verdict", "no verdict"]


@pytest.mark.parametrize(("share", "has_verdict"), [(0.01, True), (0.5, False)])
def test_a_text_that_was_trained_on_gets_no_verdict(tmp_path, share, has_verdict):
    parents = fake_runs.pairs(tmp_path, layers=1, steps=20)
    on_text = [fake_runs.perplexity(tmp_path, parent) for parent in parents]
    on_text[0].summary["trained_share"] = share
    (finding,) = (each.finding for each in compare_runs(parents + on_text, "gelu").evaluation if each.finding)
    assert (finding.verdict == "better") == has_verdict


def test_a_control_with_a_constant_prediction_gets_no_verdict(runs, tmp_path):
    for seed, noise in enumerate(NOISE):
        parent = fake_runs.pretrain(tmp_path, "gelu", seed, name="brief", layers=1, steps=5)
        runs += [parent, *(fake_runs.finetune(tmp_path, parent, task, score=0.5 + noise) for task in ("cola", "rte"))]

    def by_row():
        (table,) = suite_tables(compare_runs(runs, "gelu"))
        return {row.values["activation"]: row.values.get("verdict") for row in table.rows[1:]}

    assert by_row() == {"raf": "better", "brief": "worse"}
    runs[-1].summary["constant_answer"] = {"dev": True}
    assert by_row() == {"raf": "better", "brief": "no verdict"}


def test_identical_pairs_are_equivalent_and_leave_a_claim_inconclusive(tmp_path):
    losses = [5 + noise for noise in NOISE]
    runs = fake_runs.over_seeds(tmp_path, {"gelu": losses, "relu": losses}, **SMALL)
    assert verdicts(runs) == ["level"]
    assert judge(Claim(text="ReLU is better.", activation="relu"), compare_runs(runs, "gelu"))[0] == "not supported"


def test_a_score_that_is_not_finite_is_a_divergence(runs):
    runs[-1].summary["headline"]["value"] = None
    assert verdicts(runs) == ["better", "better", "runs failed", "runs failed"]


def test_a_tuned_learning_rate_is_not_compared_with_an_untuned_one(runs, tmp_path):
    def grid(activation):
        recipes = [{"optimizer": {"lr": lr}} for lr in (1e-3, 2e-3)]
        return [fake_runs.pretrain(tmp_path, activation, 99, recipe=recipe, **SMALL) for recipe in recipes]

    assert verdicts(runs, tuning_runs=grid("raf")) == ["no verdict"] * 4
    assert verdicts(runs, tuning_runs=grid("raf") + grid("gelu")) == ["better"] * 4


@pytest.mark.parametrize(("budget", "expected"), [({"minutes": 5}, "no verdict"), ({"steps": 20}, "better")])
def test_equal_minutes_on_two_processors_are_no_equal_budget(tmp_path, budget, expected):
    runs = fake_runs.pairs(tmp_path, recipe={"budget": budget}, **SMALL)
    assert verdicts(runs) == ["better"]
    runs[-1].info["environment"]["processor"] = "another"
    assert verdicts(runs) == [expected]


@pytest.mark.parametrize(("dropout", "expected"), [(0.1, "no verdict"), (0.0, "better")])
def test_attention_with_dropout_is_not_compared_with_one_that_has_none(tmp_path, dropout, expected):
    runs = fake_runs.pairs(tmp_path, family="gpt", **SMALL)
    for run in runs:
        attention = "based" if run.activation == "raf" else "softmax"
        run.info["recipe"]["model"] |= {"dropout": dropout, "attention": attention}
    assert verdicts(runs) == [expected]
