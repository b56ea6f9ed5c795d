"""`actbench verdict` reads other trainers' logs and tables, and never averages a doubtful run silently."""

import json
import re
import shutil
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest
from scipy import stats

from actbench.analysis.results import compare_runs
from actbench.report.tables.runs import runs_table
from actbench.verdict.logs import read_folders
from support import fake_runs
from support.commands import command
from support.paths import ROOT
from support.trainer_logs import FOLDERS, LOSSES, SPEEDRUN, assert_paired, log, verdict, write_examples

TABLE = ("results.csv", "--baseline", "relu2")
HERE = Path()
NANOGPT = "step {step}: train loss 1.1000, val loss {loss:.4f}\niter {step}: loss 1.2000, time {dt}.00ms, mfu 9.1%\n"
SCRIPT = '''import torch
"""The last record:
step:9000/9000 val_loss:1.1111
"""
# step:9000/9000 val_loss:1.1111
state = dict(step=9000, val_loss=1.1111)
target = 3  # step 9000 val_loss 1.1111
seed = 7
val_loss = 0
print("step:9000 val_loss:1.1111")
'''


@pytest.fixture(autouse=True)
def in_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    ("template", "time_ratio"),
    [
        (SPEEDRUN, 1.02),
        (NANOGPT, 1.02),
        ("step {step:05}/02000 | total time: {minutes:f}m\nStep {step:05} | Validation bpb: {loss:f}\n", 1.02),
        ("s:{step} tel:{loss:f}\ns:{step} trl:1.5\n", None),
        ("step {step:5}/2000 | loss 1.5 (+nanz)| {dt}.0 ms | 900 tok/s\nval loss {loss:f}\n", 1.02),
        ("12:00:01 INFO \x1b[32mstep = {step:,}\x1b[0m best val loss = 1.5, eval/loss = {loss:e}\n", None),
        ('{{"val_loss": {loss:f}, "step": {step}}}\n', None),
        ("ms/step: {dt} iter {step} val_loss {loss:f}\n", None),
    ],
    ids=["modded-nanogpt", "nanoGPT", "nanochat", "llm.c", "llm.c's screen", "logging", "JSON", "ms/step"],
)
def test_text_logs_give_the_last_value_and_the_time(template, time_ratio):
    write_examples(HERE, template)
    _, row = verdict()
    assert_paired(row)
    assert row["steps"] == [2000] * 3 and row["time_ratio"] == pytest.approx(time_ratio)


def test_source_code_and_summaries_are_no_results():
    tail = f"after_int8 stride:64 val_loss:9.5\nbest: step:1500 val_loss:9.5\n{SCRIPT}"
    write_examples(HERE, SPEEDRUN + 'A sample """\n', name="{seed}.log", head=SCRIPT + "Using seed={seed}\n", tail=tail)
    facts, row = verdict()
    assert_paired(row)
    assert facts["failed"] == {}


def test_json_lines_may_have_numbers_as_text():
    write_examples(HERE, '{{"global_step": {step}, "steps": 9, "eval_loss": "{loss:f}"}}\n', name="run-s{seed}.jsonl")
    assert_paired(verdict()[1])


def test_one_log_may_hold_all_seeds():
    for variant, losses in LOSSES.items():
        Path(variant).write_text("".join(f"seed:{seed}\n{log(loss)}" for seed, loss in enumerate(losses)))
    assert_paired(verdict("relu2", "mine")[1])


def test_runs_without_seeds_get_welchs_test():
    write_examples(HERE, name="run{seed}.txt")
    facts, row = verdict()
    assert (row["test"], row["verdict"]) == ("welch", "not shown") and "Welch" in facts["advice"][0]
    assert row["p"] == pytest.approx(stats.ttest_ind(*LOSSES.values(), equal_var=False).pvalue)


def test_repetitions_of_one_seed_are_one_seed():
    write_examples(HERE, name="run{seed}.txt", head="seed: 1337\n")
    _, row = verdict()
    assert (row["seeds"], row["verdict"]) == (1, "too few seeds")


@pytest.mark.parametrize(("steps", "dt", "expected"), [(4000, 50, "no verdict"), (4000, 25, "better")])
def test_more_steps_get_a_verdict_only_in_equal_time(steps, dt, expected):
    write_examples(HERE)
    for seed, loss in enumerate(LOSSES["mine"]):
        Path(f"logs/mine/seed{seed}.txt").write_text(log(loss, dt=dt, steps=steps))
    assert verdict()[1]["verdict"] == expected


@pytest.mark.parametrize("column", ["parameters", "tokens"])
def test_a_table_of_unequal_sizes_or_tokens_gets_no_verdict(column):
    write_table(f"activation,seed,val_loss,{column}", "{variant},{seed},{loss},{variant}00000")
    table = Path("results.csv").read_text()
    for digits, expected in {"12": "no verdict", "10": "better"}.items():
        Path("results.csv").write_text(table.replace(",mine0", f",{digits}0").replace(",relu20", ",100"))
        assert verdict(*TABLE)[1]["verdict"] == expected


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (log(3.3123).partition("step:2000")[0], "cut off at step 1,500 of 2,000"),
        (log(3.3123, NANOGPT).partition("step 1500")[0], "cut off at step 1,000 of 2,000"),
        (log(3.3123).rpartition("123 val_acc")[0], "cut off at step 1,500"),
        (log(3.1, steps=4000), "has 4,000 steps"),
        (log(LOSSES["mine"][0]), "duplicate"),
        (log(3.3), "no paired run"),
        ("CUDA out of memory\n", "no val_loss"),
        ("\0" * 99, "damaged"),
        (log(3.4, steps=20) + "train_runtime: 1.5\n", "has 20 steps"),
    ],
    ids=range(9),
)
def test_a_run_that_would_distort_the_mean_is_left_out_and_named(text, reason):
    write_examples(HERE)
    Path("logs/mine/seed3.txt").write_text(text)
    facts, row = verdict()
    assert_paired(row)
    assert reason in facts["failed"]["logs/mine/seed3.txt"]
    assert reason in command("verdict", *FOLDERS).stdout


@pytest.mark.parametrize(
    ("name", "text", "note", "loss"),
    [
        ("seed2.txt", log(7.5), "either may", 7.5),
        ("seed2.txt", log(3.3) + "step:2000 val_loss:3.4\n", "at step 2,000", 3.4),
        ("seed2.txt", "step:1900/2000 val_loss:3.3\nstopping_early: time is up\n", "the budgets are unequal", 3.3),
        ("seed2.txt", "step 0 val_loss 9.25\nstep 2000 val_loss 3.25", "at step 2,000", 3.25),
        ("seed2.txt", log(3.3, NANOGPT) + "iter 2100: loss 3.1\n", "trained on to step 2,100", 3.3),
        ("seed2.txt", log(3.2812), "has the same numbers", 3.2812),
    ],
    ids=range(6),
)
def test_a_doubtful_run_counts_with_a_note(name, text, note, loss):
    write_examples(HERE)
    Path("logs/mine", name).write_text(text)
    assert verdict()[1]["loss"] == pytest.approx((sum(LOSSES["mine"][:2]) + loss) / 3)
    assert note in command("verdict", *FOLDERS).stdout


def test_logs_of_two_settings_in_one_folder_are_not_averaged():
    write_examples(HERE)
    Path("logs/mine/higher-lr").mkdir()
    Path("logs/mine/higher-lr/seed2.txt").write_text(log(3.4))
    result = command("verdict", *FOLDERS, check=2)
    assert "has the same variant and seed as" in " ".join(result.stderr.split())


@pytest.mark.parametrize(("steps_per_second", "has_time"), [(20, True), (2, False)])
def test_the_time_of_a_resumed_runs_last_part_is_not_its_training_time(steps_per_second, has_time):
    write_examples(HERE)
    for path in Path("logs").glob("*/*.txt"):
        path.write_text(f"{path.read_text()}train_runtime: 100 train_steps_per_second: {steps_per_second}\n")
    assert (verdict()[1]["time_ratio"] is not None) == has_time


def test_a_variant_whose_runs_all_break_off_gets_no_verdict():
    write_examples(HERE)
    for path in Path("logs/mine").iterdir():
        path.write_text(path.read_text().partition("step:2000")[0])
    assert "cut off at step 1,500 of 2,000" in command("verdict", *FOLDERS, check=2).stderr
    for path in Path("logs/relu2").iterdir():
        path.write_text(path.read_text().partition("step:1500")[0])
    facts, _ = verdict()
    assert "unequal: 1,500 steps against 1,000" in facts["advice"][0] and "may be cut off" in str(facts["notes"])


def test_a_run_that_is_on_record_in_two_formats_counts_once():
    write_examples(HERE, NANOGPT, name="run{seed}/output.log")
    for number, loss in enumerate(LOSSES["mine"]):
        Path(f"logs/mine/run{number}/meta.json").write_text(json.dumps({"iter": 2000, "val/loss": loss + 3e-5}))
    assert verdict()[1]["values"] == LOSSES["mine"]


def test_a_run_that_was_begun_again_keeps_the_seed_in_its_name():
    write_examples(HERE, name="seed{seed}-s512.txt")
    path = Path("logs/mine/seed1-s512.txt")
    path.write_text(path.read_text().partition("step:1500")[0] + path.read_text())
    assert_paired(verdict()[1])


def test_runs_that_tie_in_their_only_measurement_are_no_duplicates():
    write_examples(HERE, "step {step} loss {loss}\n", tail="step 2000 test_acc 0.75\n")
    assert verdict(*FOLDERS, "--metric", "test_acc")[1]["pairs"] == 3


def test_a_metrics_own_name_comes_before_its_aliases():
    write_examples(HERE, "step {step} val_loss {accuracy} eval_loss {loss:f}\n")
    write_table("activation,seed,eval/loss,val/loss", "{variant},{seed},{loss},1.5")
    for paths in (FOLDERS, TABLE):
        assert_paired(verdict(*paths, "--metric", "eval/loss")[1])


def test_more_of_an_accuracy_is_better():
    write_examples(HERE, "step {step} val_acc {accuracy}\n")
    _, row = verdict(*FOLDERS, "--metric", "val/acc")
    assert row["difference"] > 0 and row["verdict"] == "better"
    assert verdict(*FOLDERS, "--metric", "val/acc", "--better", "lower")[1]["verdict"] == "worse"


def write_table(header, template, *more):
    rows = []
    for variant in ("mine", "relu2"):
        for seed, loss in enumerate(LOSSES[variant]):
            rows.append(template.format(variant=variant, seed=seed, loss=loss, comma=str(loss).replace(".", ",")))
    Path("results.csv").write_text("\n".join([header, *rows, *more]))


@pytest.mark.parametrize(
    ("header", "template"),
    [
        ('"Name","State","Runtime","eval/loss"', '"{variant}-seed{seed}","finished","90","{loss}"'),
        (",name,config.mlp,config.seed,summary.val/loss", "{seed},calm-sea-{loss},{variant},{seed}.0,{loss}"),
        ("name,seed,loss", "{variant}_{seed},{seed},{loss}"),
        ("Variant;Seed;Steps;Validation loss", "{variant};{seed};2.000;{comma}"),
    ],
)
def test_a_table_has_a_row_for_each_run(header, template):
    write_table(header, template)
    assert_paired(verdict(*TABLE)[1])


@pytest.mark.parametrize("rows", ["a;3.2;800\nb;3.1;1,200", "a;3,2;800\nb;3,1;1.200", "a;3,2;800,0\nb;3,1;1 200"])
def test_a_tables_times_may_have_separators_of_thousands(rows):
    Path("results.csv").write_text(f"variant;loss;seconds\n{rows}")
    assert verdict("results.csv")[1]["time_ratio"] == 1.5


def test_a_tables_unfinished_runs_and_other_settings_are_left_out():
    more = {
        "small,mine,1,2,crashed,4.0": "crashed",
        "small,mine,1,4,running,3.5": "running",
        "small,mine,1,1,finished,": "no val_loss",
        "small,mine,1,0,finished,3.2791": "duplicate",
        "small,mine,1,9,finished,3.4": "several rows",
        "small,mine,1,9,finished,3.5": "several rows",
        "large,mine,1,0,finished,2.5": "does not have both",
    }
    write_table("model,activation,lr,seed,state,val_loss", "small,{variant},1,{seed},finished,{loss}", *more)
    facts, row = verdict(*TABLE)
    assert_paired(row)
    for reason, fault in zip(more.values(), facts["failed"].values(), strict=True):
        assert reason in fault
    more = ["mine,2,9,3.4", "mine,3,9,3.5"]
    write_table("activation,lr,seed,val_loss", "{variant},1,{seed},{loss}", *more)
    facts, row = verdict("results.csv", "--by", "activation,lr", "--baseline", "relu2,1")
    assert [row["activation"] for row in facts["results"]] == ["relu2,1", "mine,1", "mine,2", "mine,3"]
    assert row["verdict"] == "too few seeds"


def test_an_equal_row_without_a_seed_is_a_duplicate_unless_it_is_rounded():
    write_table("activation,val_loss", "{variant},{loss}", "mine,3.2791", "mine,3.28", "mine,3.28")
    assert verdict(*TABLE)[1]["values"] == [*LOSSES["mine"], 3.28, 3.28]


def test_variants_may_differ_in_a_number():
    write_table("name,val_loss", "{variant}_2,{loss}", "mine_3,3.3", "mine_3,3.4")
    assert [row["activation"] for row in verdict("results.csv")[0]["results"]] == ["mine_2", "relu2_2", "mine_3"]


def test_made_up_names_are_no_variants():
    write_table("name,mlp,val_loss", "calm{loss}-sea-{seed},{variant},{loss}")
    assert "--by" in command("verdict", "results.csv", check=2).stderr


def test_a_reports_table_of_runs_is_read(tmp_path):
    runs = [fake_runs.pretrain(tmp_path / "runs", name, seed=seed) for name in ("raf", "gelu") for seed in range(3)]
    table = runs_table(compare_runs(runs, "gelu"))
    Path("runs.csv").write_text(table.to_csv())
    _, row = verdict("runs.csv")
    assert (row["model"], row["activation"], row["pairs"]) == (runs[0].recipe.name, "raf", 3)
    assert row["values"] == [each.values["result"] for each in table.rows[3:]]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("logs/relu2 logs/mien", "did you mean 'logs/mine'"),
        ("logs/relu2 logs/relu2", "named twice"),
        ("logs/relu2 copy", "duplicate"),
        ("logs/relu2", "for each variant"),
        ("logs/relu2 logs/mine --metric val_ac", "did you mean 'val_acc'"),
        ("logs/relu2 logs/mine --metric step_avg", "--better"),
        ("logs/relu2 logs/mine --by lr", "only a table"),
        ("results.csv --baseline relu", "did you mean 'relu2'"),
        ("results.csv --by activaton", "did you mean 'activation'"),
        ("results.csv --metric activation", "results.csv:2: 'relu2' is not a number"),
        ("chart.csv", "export its runs table"),
    ],
)
def test_bad_input_gets_a_hint(words, message):
    write_examples(HERE)
    shutil.copytree("logs/relu2", "copy")
    Path("chart.csv").write_text("Step,a - loss,a - loss__MIN\n1,3.2,3.2\n")
    assert message in command("verdict", *words.split(), check=2).stderr


def test_two_spellings_of_the_metric_complete_each_other_and_may_not_disagree():
    table = "activation,val/loss,val_loss\nrelu2,3.2,\nrelu2,,3.4\nmine,3.0,3.0\nmine,3.2,\n"
    Path("results.csv").write_text(table)
    assert verdict(*TABLE)[1]["difference"] == pytest.approx(-0.2)
    Path("results.csv").write_text(table + "mine,3.1,2.5\n")
    assert "results.csv:6: two columns mean val_loss" in command("verdict", *TABLE, check=2).stderr


def test_the_manual_shows_the_real_output():
    write_examples(HERE)
    shown = re.search("```text\n(.*?)```", (ROOT / "docs/verdict.md").read_text(), re.DOTALL)[1]
    assert shown.split() == command("verdict", *FOLDERS).stdout.split()


@pytest.mark.slow
def test_a_verdict_and_its_figure_need_no_torch():
    write_examples(HERE)
    code = "import sys; from actbench.cli.main import app; app(standalone_mode=False); sys.exit('torch' in sys.modules)"
    subprocess.run([sys.executable, "-c", code, "verdict", *FOLDERS, "-o", "verdict.svg"], check=True)
    assert "−0.002<" in Path("verdict.svg").read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "head", "line", "tail"),
    [
        ("log.txt", "", "step {} val_loss 3.25 time 5ms {}\n", ""),
        ("metrics.csv", "step,val_loss,note\n", "{},3.25,{}\n", ""),
        ("log.jsonl", "", '{{"step": {}, "eval_loss": 3.25, "note": "{}"}}\n', '{"step": 1'),
    ],
)
def test_memory_does_not_grow_with_a_log(name, head, line, tail):
    peaks = []
    for steps in (2000, 6000):
        Path(name).write_text(head + "".join(line.format(step + 1, "x" * 80) for step in range(steps)) + tail)
        tracemalloc.start()
        _, (run,) = read_folders({"mine": [Path(name)]}, ["val_loss"])
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
        assert (run.step, run.value) == (steps, 3.25)
    assert peaks[1] < peaks[0] + 50_000


def test_a_log_that_is_cut_off_by_a_traceback_has_crashed():
    traceback = 'Traceback (most recent call last):\n  File "train.py", line 9, in <module>\nRuntimeError: no memory\n'
    write_examples(HERE, tail=traceback)
    assert_paired(verdict()[1])  # after the last step, it does no harm
    cut_off = "".join(log(3.28).splitlines(keepends=True)[:3])
    for ending, expected in (("", "better"), (traceback, "runs failed")):
        Path("logs/mine/seed3.txt").write_text(cut_off + ending)
        assert json.loads(command("verdict", *FOLDERS, "--json").stdout)["results"][-1]["verdict"] == expected


@pytest.mark.parametrize(("label", "expected"), [("epoch", "no verdict"), ("step", "better")])
def test_a_loss_that_rises_after_the_first_epoch_gets_no_verdict(label, expected):
    write_examples(HERE, "", head=f"{label} 1 val_loss 4.0\n{label} 2 val_loss 3.1\n")
    for variant, losses in LOSSES.items():
        for seed, loss in enumerate(losses):
            path = Path(f"logs/{variant}/seed{seed}.txt")
            path.write_text(f"{path.read_text()}{label} 3 val_loss {loss}\n")
    assert verdict()[1]["verdict"] == expected
