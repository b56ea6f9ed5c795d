"""A run's result is its last validation, and it counts once, whichever files hold it."""

import cProfile
import json
import math
import sys
from pathlib import Path

import pytest
from tensorboard.compat.proto.event_pb2 import Event
from tensorboard.summary.writer.record_writer import RecordWriter
from tensorboard.util.tensor_util import make_tensor_proto

from actbench.verdict import logs
from support.commands import command
from support.trainer_logs import FOLDERS, LOSSES, assert_paired, log, verdict, write_examples

PLAIN = "step {step}: val loss {loss:.4f}\n"


@pytest.fixture(autouse=True)
def in_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(name, text):
    """Writes a file for each of six runs. LOSS, SEED and END stand for its result, its seed and its own last step."""
    for variant, losses in LOSSES.items():
        for seed, loss in enumerate(losses):
            path = Path("logs", variant, name.replace("SEED", str(seed)))
            path.parent.mkdir(parents=True, exist_ok=True)
            end = str(700 + 20 * seed + len(variant))
            path.write_text(text.replace("LOSS", str(loss)).replace("SEED", str(seed)).replace("END", end) + "\n")


@pytest.mark.parametrize(
    ("before", "line", "after"),
    [
        ("loop on at step:30\n400/9000 val_loss: 3.5", "END/9000 val_loss: LOSS", "stopping_early\nema val_loss: 3.1"),
        ("step END | loss: 3.6", "val_bpb: LOSS", ""),
        ("iter 40: val loss 3.5\niter 55 | loss train: 3.1, val: 3.5", "Final evaluation | val loss: LOSS", ""),
        ("step 40 val_loss 3.5", "Final validation loss: LOSS", "Best epoch 1, val loss 3.1"),
        ("{'eval_loss': 3.5, 'epoch': 0.5}", "{'eval_loss': 'LOSS', 'epoch': 1.0}", "{'train_loss': 3.9}"),
        ("***** eval metrics *****", "eval_loss = LOSS", ""),
        (
            "iteration 80/ 80 | lm loss: 3.6E+00 |",
            "validation loss at iteration 80 | lm loss value: LOSSE+00 |",
            "validation loss at iteration 80 on test set | lm loss value: 3.7E+00 |",
        ),
        ("INFO - step: 80 loss: 3.6", "INFO - validate step: 80 loss: LOSS", "INFO - step: 81 loss: 3.6"),
        ("train | epoch 3 | loss 3.6", "epoch 3 | valid on 'valid' subset | loss LOSS | best_loss 3.1", ""),
        ("Epoch [1/2], Step [50/50], Val Loss: 3.5", "Epoch [2/2], Step [50/50], Val Loss: LOSS", ""),
        ("Epoch 1/2\n9/9 - val_loss: 3.5\nEpoch 2/2", "9/9 - 2s - loss: 3.1 - val_loss: LOSS", ""),
        ("step 1 val_loss 4\nstep 2 val_loss 3.1", "step 3 val_loss LOSS", "Restored step 2, val_loss 3.1"),
        ("val loss 3.5", "val loss LOSS", "wrote out/eval/last.pt, loss 3.6"),
        ("Eval loss at step 40: 3.5", "Eval loss at step 80: LOSS", ""),
        ("Val loss (epoch 1): 3.5", "Val loss (epoch 2): LOSS", ""),
        ("Epoch: 1 | Vali Loss: 3.5", "Epoch: 2 | Train Loss: 3.1 Vali Loss: LOSS Test Loss: 3.7", ""),
        ("{'loss': 3.6}", "{'eval_loss': LOSS}", "Test results: {'eval_loss': 3.7}"),
        ("val loss 3.5", "val loss LOSS", "Test set evaluation: loss 3.7"),
        ("val loss 3.5", "val loss LOSS", "val loss:  50%|#####     | 10/20"),
        ("Warning: loss is nan, skipping", "val loss LOSS", "except ValueError: pass_over(nan)"),
    ],
    ids=range(20),
)
def test_the_last_validation_is_read_and_quoted(before, line, after):
    write("seedSEED.log", f"{before}\n{line}\n{after}")
    facts, row = verdict()
    assert_paired(row)
    number = before.count("\n") + 2
    quote = f"logs/mine/seed0.log:{number}: " + line.replace("LOSS", "3.2791").replace("END", "704")
    assert row["lines"][0] == quote and quote in facts["notes"][1] and facts["failed"] == {}


@pytest.mark.parametrize(
    "files",
    [
        {"summary.csv": "epoch,train_loss,eval_loss\n0,4.5,3.5\n1,4.1,LOSS"},
        {"log.jsonl": '{"loss": LOSS, "split": "val"}\n{"split": "train", "loss": 3.9}'},
        {"log.jsonl": '{"step": 9, "val": {"loss": LOSS}, "train": {"loss": 3.9}}'},
        {"trainer_state.json": '[{"eval_loss": 3.5, "step": 5}]', "eval_results.json": '{"eval_loss": LOSS}'},
        {"train.log": log(3.5), "eval_results.json": '{"eval_loss": LOSS}'},
        {"job9.out": log(3.5, PLAIN), "job10.out": "step 2000: val loss 3.5\nstep 2020: val loss LOSS"},
        {"job1.out": "step 50: val loss 3.5", "job2.out": "step 100: val loss LOSS", "job3.out": "nothing to do"},
        {"a.log": "step 1 val_loss 4\nstep 9 val_loss LOSS", "notes.txt": "aim: val_loss 3.1", "pip.txt": "torch"},
        {"result.json": '{"final": {"val_loss": LOSS}, "best": {"val_loss": 3.1}}'},
        {"result.json": '{"val": {"eval_loss": LOSS}, "test": {"eval_loss": 3.7}}'},
        {
            "log.jsonl": '{"step": 1, "val_loss": 4}\n{"step": 9, "val_loss": LOSS}',
            "best.json": '{"step": 9, "train_loss": 3.0, "val_loss": 3.1}',
        },
    ],
    ids=range(11),
)
def test_the_files_in_a_runs_folder_are_one_run(files):
    for name, text in files.items():
        write(f"seedSEED/{name}", text)
    facts, row = verdict()
    assert_paired(row)
    assert facts["failed"] == {}


@pytest.mark.parametrize("heading", ["quantized", "12.5 after the EMA", "final_int8"])
def test_a_lines_first_words_hold_for_all_its_numbers(heading):
    write("seedSEED.log", f"step 9 val_loss:7.5 val_bpb:LOSS\n{heading} val_loss:7.7 val_bpb:3.5")
    assert_paired(verdict(*FOLDERS, "--metric", "val_bpb")[1])


def test_the_checkpoint_that_the_trainer_pushes_is_no_run():
    write("runSEED/trainer_state.json", '[{"eval_loss": LOSS, "step": 100}]')
    write("runSEED/last-checkpoint/trainer_state.json", '[{"eval_loss": 3.5SEED, "step": 99}]')
    facts, row = verdict()
    assert row["values"] == LOSSES["mine"] and facts["failed"] == {}


def test_a_seed_may_stand_in_a_side_file():
    write("runSEED/config.json", '{"seed": SEED}')
    write("runSEED/out.log", "val_loss LOSS")
    assert_paired(verdict()[1])


def test_a_summary_of_all_seeds_is_no_run():
    write_examples(Path())
    write("entry.json", json.dumps([{"steps": 1990, "val_loss": 3.1}, {"steps": 2000, "val_loss": 3.2}]))
    facts, row = verdict()
    assert_paired(row)
    assert facts["failed"] == {} and "Skipped" in str(facts["notes"])


def test_first_halves_do_not_outvote_the_runs_that_were_resumed():
    write("job1SEED.out", "step 0: val loss 9.5\nstep 50: val loss 1LOSS")
    write("job2SEED.out", "step 100: val loss LOSS")
    Path("logs/mine/job13.out").write_text("step 0: val loss 9.5\nstep 50: val loss 3.6\n")
    assert verdict()[1]["values"] == LOSSES["mine"]


def test_the_parts_of_a_resumed_run_are_refused_if_no_steps_show_their_order():
    write("seedSEED/job1.log", "val_loss 9.5\nval_loss 5.SEED\nval_loss 1LOSS")
    write("seedSEED/job2.log", "val_loss 4.SEED\nval_loss LOSS")
    assert "concatenate its logs" in command("verdict", *FOLDERS, check=2).stderr


def test_a_run_that_goes_back_to_a_checkpoint_counts_with_its_last_validation():
    """Resumed with fewer steps, it ends before the step at which it was killed."""
    write(
        "seedSEED.log", "step 0: val loss 9.5\nstep 50: val loss 4.5\nstep 150: val loss 4.1\nstep 100: val loss LOSS"
    )
    assert verdict()[1]["values"] == LOSSES["mine"]


def test_under_a_time_budget_a_slow_run_counts_and_a_killed_one_does_not():
    write("seedSEED.log", "step END loss 3.6\nval_bpb: LOSS\ntraining_seconds: 60.SEED")
    slow = Path("logs/mine/seed0.log")
    slow.write_text(slow.read_text().replace("704", "500"))
    Path("logs/mine/seed3.log").write_text("step 500 val_bpb 3.5\n")
    facts, row = verdict()
    assert_paired(row)
    assert facts["failed"] == {"logs/mine/seed3.log": "it is cut off at step 500 of 744"}


@pytest.mark.parametrize(("last", "has_failed"), [(4.7, False), (4.9, True)])
def test_a_run_that_was_stopped_while_its_loss_rose_has_diverged(last, has_failed):
    write("seedSEED.log", "step 100: val loss 4.0\nstep 200: val loss 3.9\nstep 900: val loss LOSS")
    Path("logs/mine/seed3.log").write_text(f"step 100: val loss 4.0\nstep 200: val loss {last}\n")
    assert (verdict()[1]["verdict"] == "runs failed") == has_failed


def test_no_hint_offers_a_training_loss():
    write("seedSEED.log", "step 5 | lm loss: LOSS | val_ppl: 20.5")
    message = command("verdict", *FOLDERS, check=2).stderr
    assert "val_ppl" in message and "lm_loss" not in message
    assert "training loss" in str(verdict(*FOLDERS, "--metric", "lm_loss")[0]["notes"])


@pytest.mark.parametrize("line", ["train / val loss = 3.1 / LOSS", "train/val loss: 3.1/LOSS"])
def test_the_first_of_two_losses_is_not_taken_for_the_validation(line):
    write("seedSEED.log", f"step 5 {line}")
    assert "found no validation metric" in command("verdict", *FOLDERS, check=2).stderr


@pytest.mark.parametrize("variant", LOSSES)
@pytest.mark.parametrize(
    "text",
    [
        log(math.nan),
        log(3.3) + "step 2001 loss nan\n",
        "step 3 loss inf\n",
        "step 500 val_loss 4.5\nLoss is nan, stopping\n",
        "step 500 val_loss 4.5\n[rank0]: RuntimeError: found NaN in the gradients\n",
    ],
    ids=range(5),
)
def test_a_diverged_run_of_either_side_prevents_a_verdict(variant, text):
    write_examples(Path())
    write("config.json", '{"lr": 0.1}')
    Path("logs", variant, "seed3.txt").write_text(text)
    facts, row = verdict()
    assert row["verdict"] == "runs failed" and "better" not in facts["advice"][0]
    assert f"{variant} diverged on 1 of 4 seeds" in facts["advice"][0]


def write_events(name, tag, is_tensor=False):
    for variant, losses in LOSSES.items():
        for seed, loss in enumerate(losses):
            folder = Path("logs", variant, f"seed{seed}", name)
            folder.mkdir(parents=True)
            with (folder / "events.out.tfevents.17.node").open("wb") as file:
                for step, value in enumerate([4.0, loss]):
                    scalar = {"tensor": make_tensor_proto(value)} if is_tensor else {"simple_value": value}
                    values = [{"tag": tag, **scalar}, {"tag": "sample", "tensor": make_tensor_proto("text")}]
                    RecordWriter(file).write(Event(step=step, summary={"value": values}).SerializeToString())
                file.write(b"\x20\0\0")  # a record that was cut off


@pytest.mark.parametrize("layout", [("", "Loss/val"), ("validation", "epoch_loss", True)], ids=["PyTorch", "Keras"])
def test_tensorboards_events_are_read(layout):
    write_events(*layout)
    _, row = verdict()
    assert row["values"] == pytest.approx(LOSSES["mine"]) and (row["pairs"], row["steps"]) == (3, [1] * 3)


def test_events_without_tensorboard_say_what_to_install(monkeypatch):
    write_events("", "eval/loss")
    write("seedSEED/config.json", '{"val_fraction": 0.1}')
    monkeypatch.setitem(sys.modules, "tensorboard.backend.event_processing.event_file_loader", None)
    message = command("verdict", *FOLDERS, check=2).stderr
    assert "[tensorboard]" in message and "pip install tensorboard" in message


def test_the_work_is_linear_in_the_number_of_files():
    def count_calls(n_runs):
        for run in range(n_runs):
            Path(f"{run}.log").write_text(f"step 1 val_loss {run}.125\n")
            Path(f"{run}.csv").write_text(f"step,val_loss\n1,{run}.125\n")
        with cProfile.Profile() as profile:
            _, runs = logs.read_folders({"mine": [Path()]}, ["val_loss"])
        assert sum(not run.fault for run in runs) == n_runs
        return sum(function.callcount for function in profile.getstats())

    assert 5 * count_calls(20) > count_calls(80)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("result.json", '{"val_loss": MEAN}'),
        ("result.json", '{"val_loss_mean": 3.1}'),
        ("median/result_0.json", '{"val_loss": 3.1}'),
    ],
)
def test_a_file_that_sums_up_the_runs_is_no_run(name, text):
    write("result_SEED.json", '{"seed": SEED, "val_loss": LOSS}')
    for variant, losses in LOSSES.items():
        path = Path("logs", variant, name)
        path.parent.mkdir(exist_ok=True)
        path.write_text(text.replace("MEAN", f"{sum(losses) / 3:.4f}"))
    facts, row = verdict()
    assert_paired(row)
    assert any("summarises other runs" in note for note in facts["notes"])


def test_a_run_without_a_number_is_still_a_run_even_if_it_rounds_to_the_mean():
    write("result_SEED.json", '{"val_loss": 3.3SEED}')
    Path("logs/mine/result.json").write_text('{"val_loss": 3.31}')
    Path("logs/mine/result_1.json").write_text('{"val_loss": 3.32}')
    assert len(verdict()[1]["runs"]) == 4


def test_a_summary_beside_runs_without_numbers_is_no_run():
    for variant, losses in LOSSES.items():
        Path("logs", variant).mkdir(parents=True)
        for name, loss in zip(("x", "y", "z", "summary"), (*losses, 3.1), strict=True):
            Path("logs", variant, f"{name}.json").write_text(f'{{"val_loss": {loss}}}')
    assert verdict()[1]["values"] == LOSSES["mine"]


def test_a_last_row_with_the_mean_leaves_the_last_seed_alone():
    for variant, losses in LOSSES.items():
        Path("logs", variant).mkdir(parents=True)
        rows = [f"{seed},{loss}" for seed, loss in enumerate(losses)]
        Path("logs", variant, "results.csv").write_text("\n".join(["seed,val_loss", *rows, "mean,3.1\n"]))
    assert_paired(verdict()[1])


def test_a_pattern_finds_the_seeds_in_the_folders_that_it_spans():
    for variant, losses in LOSSES.items():
        for seed, loss in enumerate(losses):
            Path(f"seed{seed}").mkdir(exist_ok=True)
            Path(f"seed{seed}", variant).write_text(log(loss))
    assert_paired(verdict("*/relu2", "*/mine")[1])


@pytest.mark.parametrize("name", ["{}_seed{}.log", "{}-s{}.txt", "{}_seed{}/train.log", "seed{1}_{0}.log"])
def test_logs_in_one_folder_are_sorted_by_their_names(name):
    for variant, losses in LOSSES.items():
        for seed, loss in enumerate(losses):
            path = Path("logs", name.format(variant, seed))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(log(loss))
    assert_paired(verdict("logs", "--baseline", "relu2")[1])
    assert_paired(verdict(*sorted(Path("logs").glob("*relu2*")), *sorted(Path("logs").glob("*mine*")))[1])
    assert_paired(verdict("logs/*relu2*", "logs/*mine*")[1])


def test_a_step_counts_for_its_whole_object_wherever_it_stands():
    write("seedSEED.json", '{"_step": 7, "eval/loss": LOSS, "_wandb": {"runtime": 9}, "train/global_step": 500}')
    row = verdict()[1]
    assert_paired(row)
    assert row["steps"] == [500] * 3
