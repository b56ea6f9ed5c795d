"""A table of results gives the same runs however it was typed, saved or joined. An ambiguous one is refused."""

import json
from pathlib import Path

import pytest

from actbench.verdict.formats import read_entries
from actbench.verdict.table import read_table
from support.commands import command
from support.faults import refusal

pytestmark = pytest.mark.usefixtures("write")

HEADER = "activation,seed,val_loss\n"
SILU, OTHER = "silu,0,2.75\nsilu,1,2.5\n", "other,0,2.25\nother,1,2.125\n"
RUNS = [("silu", "0", 2.75), ("silu", "1", 2.5), ("other", "0", 2.25), ("other", "1", 2.125)]


def read(text, metric="val_loss", by=None):
    Path("runs.csv").write_text(text)
    _, runs = read_table(Path("runs.csv"), [metric], None, by)
    return [(run.variant, run.seed, run.value) for run in runs if not run.fault]


def column(metric, *cells):
    rows = "".join(f'silu,{seed},"{cell}"\n' for seed, cell in enumerate(cells))
    return [value for _, _, value in read(f"activation,seed,{metric}\n{rows}", metric)]


SAME = {
    "title": f'"Results, so far",,\n,,\n{HEADER}{SILU}{OTHER}',
    "title and semicolons": "Results\n\n" + f"{HEADER}{SILU}{OTHER}".replace(",", ";").replace(".", ","),
    "joined": f"{HEADER}{SILU}\ufeff{HEADER}{OTHER}",
    "joined in another order": f"{HEADER}{SILU}val_loss,seed,activation\n2.25,0,other\n2.125,1,other\n",
    "spellings": f"{HEADER}silu,0,2.75\nSiLU.,1,2.5\n{OTHER}",
    "total": f"{HEADER}{SILU}{OTHER}Total,2,9.625\n",
    "seeds": f"{HEADER}silu,00,2.75\nsilu,1.0,2.5\nother,seed0,2.25\nother,001,2.125\n",
    "unused columns with one heading": f"note,note,{HEADER}"
    + "".join(f"a,b,{row}\n" for row in (SILU + OTHER).split()),
}


@pytest.mark.parametrize("name", SAME)
def test_the_runs_are_those_of_the_clean_table(name):
    assert read(SAME[name]) == RUNS


def test_names_that_differ_in_their_numbers_stay_apart():
    names = ["a_1_2", "a_12", "slope_-1", "slope_1", "relu2", "ReLU²"]
    runs = read(HEADER + "".join(f"{name},0,2.5\n" for name in names))
    assert [variant for variant, _, _ in runs] == [*names[:5], "relu2"]


@pytest.mark.parametrize("name", ["val_loss", "seed", "activation"])
def test_a_needed_column_may_not_have_two_values(name):
    message = refusal(read, f"{name},{HEADER}7,silu,0,2.75\n8,other,0,2.25\n")
    assert f"runs.csv:2: two columns mean {name}" in message


@pytest.mark.parametrize(
    ("metric", "cells", "values"),
    [
        ("val_loss", ["2,125", "2,250"], [2.125, 2.25]),
        ("val_ppl", ["21,125", "21,25"], [21.125, 21.25]),
        ("val_ppl", ["21.125", "22"], [21.125, 22]),
        ("val_ppl", ["121.125", "121.5", "122"], [121.125, 121.5, 122]),
    ],
)
def test_a_column_shows_its_decimal_separator(metric, cells, values):
    assert column(metric, *cells) == values


@pytest.mark.parametrize("cells", [("870", "1,250"), ("870", "1.250"), ("870.5", "1,250"), ("1,250", "1,125")])
def test_a_separator_that_may_mark_thousands_is_refused(cells):
    assert "250' may mark thousands" in refusal(column, "val_ppl", *cells)


@pytest.mark.parametrize(
    ("log", "cause"),
    [('step,val_ppl\n1,"1,250"\n', "thousands"), ("step,val_loss,val_loss\n1,2.5,3.5\n", "two columns")],
)
def test_an_ambiguous_log_is_refused_too(write, log, cause):
    assert cause in refusal(list, read_entries(write(log, "metrics.csv")))


def test_runs_with_other_learning_rates_are_not_pooled():
    table = "activation,lr,seed,val_loss\nsilu,3e-4,0,2.75\nsilu,0.0003,1,2.5\nother,1e-3,0,2.25\n"
    assert len(read(table)) == 3
    table += "other,2e-3,1,2.125\n"
    assert "--by activation,lr" in refusal(read, table)
    assert [variant for variant, _, _ in read(table, by="activation,lr")][2:] == ["other,1e-3", "other,2e-3"]


def test_runs_in_other_precisions_are_compared_only_on_request():
    table = "activation,trainer.precision,eval/precision,val_loss\nsilu,bf16,0.5,2.75\nother,{},0.75,2.25\n"
    assert len(read(table.format("BF16"))) == 2
    assert "--by activation,trainer_precision" in refusal(read, table.format("fp32"))
    assert len(read(table.format("fp32"), by="activation,trainer.precision")) == 2


@pytest.mark.parametrize("scores", [("71.5", "74"), ("71", "64"), ("71,5 %", "74 %")])
def test_precision_in_percent_is_a_score_and_in_bits_a_number_format(scores):
    table = 'activation,precision,val_loss\nsilu,"{}",2.75\nother,"{}",2.25\n'
    assert len(read(table.format(*scores))) == 2
    assert "differ in precision" in refusal(read, table.format(16, 32))


@pytest.mark.parametrize("column", ["dataset", "data.dataset_name"])
def test_each_dataset_is_compared_separately(column):
    rows = [f"activation,{column},seed,val_loss"]
    for dataset, loss in {"wiki": 4.0, "math": 1.0}.items():
        for seed in range(3):
            rows += [f"gelu,{dataset},{seed},{loss}", f"other,{dataset},{seed},{loss + 0.05 + seed / 1000}"]
    Path("runs.csv").write_text("\n".join(rows))
    results = json.loads(command("verdict", "runs.csv", "--json").stdout)["results"]
    differences = {row["model"]: row["difference"] for row in results if row["activation"] == "other"}
    assert differences == pytest.approx({"wiki": 0.051, "math": 0.051})


def test_a_runs_task_tokens_and_parameters_are_read():
    Path("runs.csv").write_text('variant,task,tokens,model.n_params,val_loss\nsilu,rte,"2,000",500,2.5\nb,rte,1M,,2\n')
    _, runs = read_table(Path("runs.csv"), ["val_loss"], None, None)
    assert [(run.task, run.tokens, run.parameters) for run in runs] == [("rte", 2000, 500), ("rte", 10**6, None)]


@pytest.mark.parametrize(
    ("column", "cells", "verdict"),
    [
        ("parameters", ["124M"] * 6, "better"),
        ("parameters", ["124M"] * 3 + ["0.35 B"] * 3, "no verdict"),
        ("tokens", ["1B"] * 3 + ["2B"] * 3, "no verdict"),
        ("steps", ["1000"] * 3 + ["2000", "2000", ""], "no verdict"),
    ],
)
def test_sizes_and_budgets_count_although_they_are_abbreviated_or_incomplete(column, cells, verdict):
    rows = ["silu,0,2.75", "silu,1,2.5", "silu,2,2.6", "other,0,2.25", "other,1,2.01", "other,2,2.12"]
    lines = [f"{row},{cell}" for row, cell in zip(rows, cells, strict=True)]
    assert verdict_of("\n".join([f"activation,seed,val_loss,{column}", *lines])) == verdict


def test_an_empty_result_counts_as_a_failed_run():
    assert verdict_of(f"{HEADER}{SILU}{OTHER}silu,2,2.6\nother,2,\n") == "runs failed"


def verdict_of(text):
    Path("runs.csv").write_text(text)
    results = json.loads(command("verdict", "runs.csv", "--baseline", "silu", "--json").stdout)["results"]
    return next(row["verdict"] for row in results if row["activation"] == "other")
