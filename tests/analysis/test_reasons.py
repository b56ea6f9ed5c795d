"""Where anything but the activation can explain a difference, there is no verdict, and the comparison says why."""

import pytest

from actbench.analysis.compare import compare
from actbench.analysis.plan import PlannedRuns, StudyPlan
from actbench.analysis.results import compare_runs
from actbench.analysis.rows import Budget, Comparison, Observation
from actbench.report.tables.by_task import suite_tables
from support import fake_runs
from support.fake_runs import NOISE
from support.rows import SETUP, judged

SMALL = {"layers": 1, "steps": 20}


def verdict_on(mine, base, value=2.9):
    """Six pairs in which mine is clearly ahead. The two dictionaries have each side's further fields."""
    observations = []
    for seed, noise in enumerate(NOISE):
        observations.append(Observation(setup=SETUP, activation="mine", seed=seed, value=value + noise, **mine))
        observations.append(Observation(setup=SETUP, activation="base", seed=seed, value=3.0, **base))
    (comparison,) = compare(observations, [Comparison(SETUP, "mine", "base")])
    assert bool(comparison.reason) != comparison.has_verdict
    return comparison.verdict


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


def test_biases_that_only_one_block_has_can_explain_its_gain_but_not_its_loss():
    with_biases, without = {"has_biases": True}, {"has_biases": False}
    assert verdict_on(with_biases, without) == "no verdict"
    assert verdict_on(with_biases, without, value=3.1) == "worse"
    assert verdict_on(with_biases, with_biases) == verdict_on(without, with_biases) == "better"


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ({"loss_rise": 0.004, "loss_gap": 0.9}, "better"),
        ({"loss_rise": 0.01}, "no verdict"),
        ({"loss_gap": 1.1}, "no verdict"),
    ],
)
def test_overfitting_on_either_side_leaves_no_verdict(facts, expected):
    assert verdict_on(facts, {}) == verdict_on({}, facts) == expected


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
    return [each.verdict for each in compare_runs(runs, "gelu", **options).comparisons]


@pytest.mark.parametrize("activation", ["gelu", "raf"])
def test_a_failed_pretraining_of_either_side_leaves_only_survivors_downstream_too(runs, tmp_path, activation):
    seventh = fake_runs.pretrain(tmp_path, activation, 6, finished=False, **SMALL)
    assert verdicts([*runs, seventh]) == ["better"] * 4, "an interrupted run has not failed"
    runs.append(fake_runs.failed_copy(seventh))
    assert verdicts(runs) == ["runs failed"] * 4
    assert judged(runs).verdict == "cannot be judged"


def test_a_failure_does_not_count_if_its_seed_has_a_result(runs):
    assert verdicts([*runs, fake_runs.failed_copy(runs[0])]) == ["better"] * 4


def test_a_constant_prediction_voids_its_task_and_the_mean(runs):
    runs[-1].summary["constant_answer"] = {"dev": True}
    assert verdicts(runs) == ["better", "better", "no verdict", "no verdict"]


@pytest.mark.parametrize(("share", "has_verdict"), [(0.01, True), (0.5, False), (None, False)])
def test_a_text_that_was_or_may_have_been_trained_on_gets_no_verdict(tmp_path, share, has_verdict):
    parents = fake_runs.pairs(tmp_path, layers=1, steps=20)
    on_text = [fake_runs.perplexity(tmp_path, parent) for parent in parents]
    on_text[0].summary["trained_share"] = share
    assert verdicts(parents + on_text) == ["better", "better" if has_verdict else "no verdict"]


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
    assert judged(runs, activation="relu").verdict == "not supported"


def test_a_score_that_is_not_finite_is_a_divergence(runs):
    runs[-1].summary["headline"]["value"] = None
    assert verdicts(runs) == ["better", "better", "runs failed", "runs failed"]


def test_a_tuned_learning_rate_is_not_compared_with_an_untuned_one(runs, tmp_path):
    def grid(activation):
        return fake_runs.grid(tmp_path, activation, {5e-4: 5.1, 1e-3: 5.0, 2e-3: 5.1}, **SMALL)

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


@pytest.mark.parametrize("losses", [(5.2, 5.1, 5.0), (5.0, 5.1, 5.2)])
def test_a_learning_rate_at_the_edge_of_its_grid_leaves_no_verdict(runs, tmp_path, losses):
    lrs = (5e-4, 1e-3, 2e-3)
    tuning = fake_runs.grid(tmp_path, "raf", dict(zip(lrs, (5.1, 5.0, 5.1), strict=True)), **SMALL)
    tuning += fake_runs.grid(tmp_path, "gelu", dict(zip(lrs, losses, strict=True)), **SMALL)
    assert verdicts(runs, tuning_runs=tuning) == ["no verdict"] * 4


@pytest.mark.parametrize(("epochs", "expected"), [(0.5, "better"), (2, "no verdict")])
def test_a_validation_loss_that_rose_is_overfitting_only_if_the_corpus_was_repeated(tmp_path, epochs, expected):
    runs = fake_runs.pairs(tmp_path, **SMALL)
    for run in runs:
        run.info["data"]["splits"] = {"train": {"tokens": run.summary["tokens"] / epochs}}
        run.summary["validation_loss"] += 0.1
    assert verdicts(runs) == [expected]


def test_an_unfinished_study_judges_only_complete_comparisons_and_corrects_for_those_to_come(tmp_path):
    losses = {"gelu": [5.0] * 6, "raf": [4.95 + noise for noise in NOISE], "silu": [4.9 + noise for noise in NOISE[:4]]}
    runs = fake_runs.over_seeds(tmp_path, losses, **SMALL)
    planned = [
        PlannedRuns(model="bert-nano", activation=name, is_matched=False, seeds=tuple(range(6)))
        for name in (*losses, "relu")
    ]
    raf, silu = compare_runs(runs, "gelu", StudyPlan(planned_runs=tuple(planned), not_begun=8)).comparisons
    assert raf.verdict == "better" and raf.tests >= 3
    assert (silu.verdict, silu.reason) == ("too few seeds", "only 4 of its 6 planned seeds are finished")


def test_a_damaged_log_of_a_repeated_corpus_leaves_no_verdict(tmp_path):
    runs = fake_runs.pairs(tmp_path, **SMALL)
    for run in runs:
        run.info["data"]["splits"] = {"train": {"tokens": run.summary["tokens"] / 2}}
    assert verdicts(runs) == ["better"]
    (runs[0].folder / "metrics.jsonl").write_text("damaged\n{}\n")
    assert verdicts(runs) == ["no verdict"]
