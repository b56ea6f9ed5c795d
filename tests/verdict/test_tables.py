"""Which rows of a table are runs, which test they get, and what withholds a verdict."""

import pytest
from scipy import stats

from support.commands import command
from support.trainer_logs import LOSSES, assert_paired, verdict


@pytest.fixture
def judge(tmp_path):
    def on_table(header, template, *more):
        rows = [header]
        for variant, losses in LOSSES.items():
            for seed, loss in enumerate(losses):
                rows.append(template.format(variant=variant, seed=seed, loss=loss))
        (tmp_path / "runs.csv").write_text("\n".join([*rows, *more]))
        return verdict(tmp_path / "runs.csv")

    return on_table


@pytest.mark.parametrize(
    ("header", "template"),
    [
        ("model.activation,data.seed,trainer.seed,val/loss", "{variant},7,{seed},{loss}"),
        ("params.activation,params.seed,metrics.eval_loss", "{variant},{seed},{loss}"),
        ("variant,seed,step,val_loss", "{variant},{seed},20,{loss}\n{variant},{seed},10,3.5\n{variant},{seed},21,"),
        ("variant,seed,split,loss", "{variant},{seed},val,{loss}\n{variant},{seed},train,2.5"),
    ],
)
def test_each_seeds_last_validation_is_found(judge, header, template):
    assert_paired(judge(header, template)[1])


def test_a_loss_beside_a_validations_column_is_not_the_default(tmp_path):
    table = tmp_path / "runs.csv"
    table.write_text("variant,loss,best_val_loss\nrelu2,2.5,3.2\nmine,2.4,3.3\n")
    assert "best_val_loss" in command("verdict", table, check=2).stderr
    assert verdict(table, "--metric", "loss")[1]["values"] == [2.4]


def test_epochs_are_no_runs(judge):
    facts, row = judge("variant,epoch,val_loss", "{variant},1,3.6\n{variant},2,{loss}")
    assert row["values"] == LOSSES["mine"] and "which has a row per epoch" in str(facts["notes"])


def test_epochs_are_no_runs_in_curves_of_unequal_length_with_a_hole(judge):
    longer = [f"mine,{epoch},3.1{epoch}" for epoch in range(4, 10)]
    assert judge("variant,epoch,val_loss", "{variant},{seed},{loss}", "mine,3,", *longer)[1]["values"] == [3.19]


def test_runs_that_end_at_different_steps_are_no_curve(judge):
    assert judge("variant,steps,val_loss", "{variant},9{seed}0,{loss}")[1]["values"] == LOSSES["mine"]


@pytest.mark.parametrize(("more", "failure"), [("mine,3,crash,0.0", "crashed"), ("mine,3,keep,NaN", "diverged")])
def test_a_failed_row_is_no_result_and_prevents_a_verdict(judge, more, failure):
    facts, row = judge("variant,seed,status,val_loss", "{variant},{seed},keep,{loss}", more, "wild,0,keep,inf")
    assert (row["values"], row["verdict"]) == (LOSSES["mine"], "runs failed")
    assert f"mine {failure} on 1 of 4 seeds" in facts["advice"][0] and "wild diverged" in facts["advice"][1]


@pytest.mark.parametrize(("n_unmatched", "test", "n_used"), [(2, "paired", 3), (8, "welch", 11)])
def test_most_runs_are_not_given_up_for_a_few_pairs(judge, n_unmatched, test, n_used):
    more = [f"relu2,1{seed},3.281{seed}" for seed in range(n_unmatched)]
    facts, row = judge("variant,seed,val_loss", "{variant},{seed},{loss}", *more)
    assert (row["test"], facts["results"][0]["seeds"]) == (test, n_used)


def test_several_variants_are_corrected_by_holms_method(judge):
    lucky, level = [3.2797, 3.2850, 3.2739], [3.2822, 3.2860, 3.2770]
    more = [f"level,{seed},{level[seed]}\nlucky,{seed},{lucky[seed]}" for seed in range(3)]
    _, row = judge("variant,seed,val_loss", "{variant},{seed},{loss}", *more)
    alone = stats.ttest_rel(lucky, LOSSES["relu2"])
    assert alone.pvalue < 0.05 and row["verdict"] == "level"
    assert row["p"] == pytest.approx(2 * alone.pvalue)  # the second smallest of three
    assert row["interval"] == pytest.approx(list(alone.confidence_interval(0.975)))


@pytest.mark.parametrize(
    ("column", "cell"), [("seed", "Mean"), ("seed", "mean (n=3)"), ("seed", "all"), ("run", "std"), ("run", "mine avg")]
)
def test_a_row_that_sums_up_others_is_no_run(judge, column, cell):
    facts, row = judge(
        f"activation,{column},val_loss", "{variant},{seed},{loss}", f"relu2,{cell},3.1", f"mine,{cell},3"
    )
    assert row["values"] == LOSSES["mine"] and any("summarises other runs" in note for note in facts["notes"])
