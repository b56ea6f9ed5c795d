"""Runs on disk: found by what a user types, and not trusted if they are damaged or an old bug affected them."""

import errno
import json
import os
import random
import shutil
from functools import partial

import pytest
from safetensors.numpy import save_file

from actbench.analysis.cohorts import cohorts
from actbench.analysis.curves import input_samples, recorded_slots
from actbench.analysis.results import compare_runs
from actbench.errors import BadInput
from actbench.evaluation.load import load
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.store import Run, claim, find_run, identity_hash
from actbench.store.atomic import replacing
from actbench.training.results import describe_run
from support import fake_runs
from support.commands import command
from support.faults import refusal
from support.pretraining import plan_run


def make(root, name, finished=True):
    with claim(root / name) as writer:
        writer.describe({"kind": "pretrain"})
        writer.log({"step": 1, "kind": "epoch", "loss": 2.0})
        return writer.commit({"validation_loss": 2.0}) if finished else Run(writer.folder)


def test_a_run_is_found_by_folder_name_and_prefix(tmp_path, monkeypatch):
    run, raf = make(tmp_path, "bert-gelu-s0-12345678"), make(tmp_path, "bert-raf-s0-abcdef01")
    make(tmp_path, f"{run.id}-cola-100-s0-00000000")  # fine-tuned from it: does not make its name ambiguous
    for seed in range(12):  # these sort before the run that a typo should suggest
        make(tmp_path, f"albert-raf-s{seed}-00000000")
    monkeypatch.chdir(run.folder)
    for reference in (str(run.folder), run.id, "bert-g", "."):
        assert find_run(reference, tmp_path) == run
    for reference, message in {"bert": "could be any of 3", "bert-raff-s0-abcdef01": raf.id, "": "no run ''"}.items():
        assert message in refusal(find_run, reference, tmp_path)


@pytest.mark.parametrize(("umask", "mode"), [(0o077, 0o600), (0o002, 0o664)])
def test_new_files_follow_the_umask_and_replaced_ones_keep_their_mode(tmp_path, umask, mode):
    new, old = tmp_path / "new", tmp_path / "old"
    old.touch()
    old.chmod(0o640)
    before = os.umask(umask)
    try:
        for path in (new, old):
            with replacing(path) as temporary:
                save_file({}, temporary)
    finally:
        os.umask(before)
    assert [path.stat().st_mode & 0o777 for path in (new, old)] == [mode, 0o640]


def test_a_link_or_folder_in_place_of_the_lock_stops_no_run(tmp_path):
    (tmp_path / "a" / ".lock").mkdir(parents=True)
    (tmp_path / "b").mkdir()
    (tmp_path / "b" / ".lock").symlink_to("gone/lock")
    assert [make(tmp_path, name).status for name in "ab"] == ["finished"] * 2


def test_a_run_that_finishes_while_it_is_read_has_its_manifest(tmp_path):
    run = make(tmp_path, "a", finished=False)
    assert run.manifest is None
    make(tmp_path, "a")
    assert run.status == "finished" and run.manifest["summary"] == {"validation_loss": 2.0}


@pytest.mark.slow
def test_status_follows_the_folder_also_on_a_read_only_disk(tmp_path, monkeypatch):
    run, real_open = make(tmp_path, "a", finished=False), os.open

    def read_only(path, flags, *rest, **options):
        if flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT):
            raise OSError(errno.EROFS, "Read-only file system", str(path))
        return real_open(path, flags, *rest, **options)

    def status():
        with monkeypatch.context() as patch:
            patch.setattr(os, "open", read_only)
            return run.status

    assert status() == "interrupted"
    with claim(run.folder) as writer:
        assert status() == "running" and "another process is training" in refusal(claim(run.folder).__enter__)
        writer.fail("no room")
    assert (status(), run.failure) == ("failed", "no room")
    with claim(run.folder) as writer:
        writer.commit({})
    assert (status(), run.failure) == ("finished", "")


def test_changed_and_missing_files_are_noticed_and_hidden_ones_are_no_part_of_a_run(tmp_path):
    folder = tmp_path / ".hidden" / "a"
    (folder / ".ipynb_checkpoints").mkdir(parents=True)
    (folder / ".ipynb_checkpoints" / "run.json").touch()
    run = make(folder.parent, "a")
    assert list(run.manifest["files"]) == ["metrics.jsonl", "run.json"] and run.damaged_files() == []
    (folder / "metrics.jsonl").write_text('{"step": 1, "kind": "a"}\n{"st\n')
    (folder / "run.json").unlink()
    assert "metrics.jsonl:2: damaged" in refusal(run.metrics) and run.damaged_files() == list(run.manifest["files"])


def test_a_torn_row_is_left_out_and_rows_past_the_checkpoint_are_dropped(tmp_path):
    with claim(tmp_path) as writer:
        writer.metrics_path.write_text('{"step": 1, "kind": "a"}\n{"step": 2, "kind": "a"}\n{"step": 3, "lo')
        assert [row["step"] for row in Run(tmp_path).metrics()] == [1, 2]
        writer.keep_metrics_until(1)
        with pytest.raises(ValueError):
            writer.log({"loss": float("nan")})  # not JSON
        assert writer.metrics_path.read_text() == '{"step": 1, "kind": "a"}\n'


def test_identity_does_not_depend_on_the_order_of_keys():
    assert identity_hash({"a": 1, "b": 2}) == identity_hash({"b": 2, "a": 1}) != identity_hash({"a": 1, "b": 3})


def finish(planned):
    with claim(planned.folder) as writer:
        describe_run(planned, writer)
        return writer.commit(fake_runs.pretrain_summary(5.0, 12))


def test_a_mixture_with_the_weights_of_another_recipe_is_trained_again(tiny_recipe, corpus_file, tmp_path):
    parts = [{"source": "files", "files": [str(corpus_file)], "weight": weight} for weight in (1, 3)]
    messages = []
    plan = partial(plan_run, tiny_recipe(), f"corpus={{source: mixture, parts: {parts}}}", say=messages.append)
    planned = plan()
    assert finish(planned).folder == plan().folder
    for part in planned.tokens.facts["parts"]:
        part["weight"] = 0.5
    old = finish(planned)
    new = finish(plan())
    assert new != old and f"{old.id} was trained with the mixture weights of another recipe" in messages[-1]
    assert len(cohorts([old, new, *(fake_runs.perplexity(tmp_path / "runs", run) for run in (old, new))])) == 4
    shutil.rmtree(old.folder)
    assert plan().folder == new.folder


def test_the_old_z_loss_and_initial_weights_are_not_pooled_with_the_new(tiny_recipe):
    for family, model, is_faulty in (
        ("gpt", {"d_ff": 16, "moe": {"experts": 4, "d_expert": 16, "top_k": 2, "router_z": 0.001}}, True),
        ("gpt", {"d_ff": 16, "moe": {"experts": 4, "d_expert": 16, "top_k": 1, "router_z": 0.001}}, False),
        ("bert", {"ffn_in_std": "as_released"}, True),
    ):
        path = tiny_recipe(family, model=model)
        runs = [finish(plan_run(path, f"seed={seed}")) for seed in (0, 1)]
        del runs[0].info["recipe"]["start"]
        assert len(cohorts(runs)) == 1 + is_faulty
        assert sum(bool(each.outdated) for each in compare_runs(runs, "gelu").observations) == is_faulty


USES = {
    "run.json": lambda run: run.info,
    "manifest.json": lambda run: run.manifest,
    "model.safetensors": load,
    "tokenizer.json": lambda run: Scorer(run, load(run), 1),
    "activations.json": recorded_slots,
    "activation_inputs.safetensors": input_samples,
    "metrics.jsonl": Run.metrics,
}
ODD = (None, 3, -1, 1.5, "x", "", [], ["x"], {}, True, float("nan"), 1e308, 10**400)
COMMANDS = ("runs list --json --sort loss", "runs show RUN", "runs test", "runs compare RUN OTHER")


@pytest.mark.parametrize("name", USES)
def test_a_changed_digit_is_reported_where_the_file_is_used(decoder, tmp_path, name):
    run = Run(shutil.copytree(decoder.folder, tmp_path / decoder.id))
    USES[name](run)
    content = bytearray((run.folder / name).read_bytes())
    last = max(i for i, byte in enumerate(content) if chr(byte).isdigit())
    content[last] ^= 1
    (run.folder / name).write_bytes(content)
    with pytest.raises(BadInput, match=rf"{name}: damaged: .*actbench runs rm {run.id}"):
        USES[name](Run(run.folder))


@pytest.mark.parametrize("name", ["run.json", "manifest.json", "activations.json"])
def test_a_record_that_is_no_json_is_called_damaged(decoder, tmp_path, name):
    path = shutil.copytree(decoder.folder, tmp_path / decoder.id) / name
    for content in (b"\x8a" + path.read_bytes(), path.read_bytes()[:10]):
        path.write_bytes(content)
        assert f"{name}: damaged: not what the run wrote (restore" in refusal(USES[name], Run(path.parent))


def test_a_lost_file_and_a_lost_key_of_the_metrics_are_named(decoder, tmp_path):
    folder = shutil.copytree(decoder.folder, tmp_path / decoder.id)
    (folder / "activations.json").unlink()
    assert "activations.json: this file of" in refusal(recorded_slots, Run(folder))
    (folder / "manifest.json").unlink()
    (folder / "metrics.jsonl").write_text((folder / "metrics.jsonl").read_text().replace("per_second", "per_secone"))
    assert "tokens_per_second: damaged: missing" in refusal(Run(folder).metrics)


@pytest.mark.slow
def test_no_malformed_record_ends_in_a_traceback(tmp_path, monkeypatch):
    """One value of a record is lost or replaced, in finished runs whose hashes fit and in one that is not finished."""
    monkeypatch.chdir(tmp_path)
    other = fake_runs.pretrain(tmp_path / "runs", "gelu", layers=1, steps=20)
    runs = [
        fake_runs.pretrain(tmp_path / "runs", "raf", layers=1, steps=20),
        fake_runs.pretrain(tmp_path / "runs", "relu", finished=False),
        fake_runs.finetune(tmp_path / "runs", other),
        fake_runs.perplexity(tmp_path / "runs", other),
    ]
    draw = random.Random(4)
    for _ in range(60):
        run = draw.choice(runs)
        path = draw.choice(sorted(path for path in run.folder.glob("*.json") if path.stem in ("run", "manifest")))
        before = {file: file.read_bytes() for file in run.folder.glob("*.json")}
        data = json.loads(path.read_text())
        data.pop("sha256", None)  # as in older manifests
        changed = change(data, draw)
        path.write_text(json.dumps(data))
        if path.name == "run.json" and run.manifest is not None:
            fake_runs.reseal(run)
        for words in COMMANDS:
            try:
                command(*words.replace("RUN", run.id).replace("OTHER", other.id).split(), check=None)
            except Exception as error:
                pytest.fail(f"{path.name}: {changed}: {words}: {error!r}")
        for file, content in before.items():
            file.write_bytes(content)


def change(data, draw):
    """Deletes or replaces something in JSON data, and says what."""
    inner, key = draw.choice(list(places(data)))
    if draw.random() < 0.5:
        del inner[key]
        return f"without {key}"
    inner[key] = draw.choice(ODD)
    return f"{key} = {str(inner[key])[:20]}"


def places(data):
    """Every container with each of its keys."""
    for key in data if isinstance(data, dict) else range(len(data)) if isinstance(data, list) else ():
        yield data, key
        yield from places(data[key])
