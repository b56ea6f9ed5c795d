"""Each paper's study fits a node with eight GPUs of 80 GB, by the estimate of its memory. The GPUs are mocks."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch

from actbench.config import load_recipe
from actbench.evaluation.zero_shot.accuracy import find_tasks
from actbench.messages import sent_to
from actbench.study import Changes, load_study, plan_graph
from actbench.training.plan import plan
from actbench.training.pretrain import pretrain
from actbench.training.runtime import footprint
from support.faults import refusal
from support.paths import ROOT

CARD_BYTES = 80e9
DENSE, MIXTURE = Path("polycom/dense-paper"), Path("polycom/moe-paper-fsdp")
ON_EIGHT = ["hardware.strategy=fsdp", "hardware.devices=8"]
TABLE_1 = {"arc_easy", "arc_challenge", "hellaswag", "piqa", "sciq", "winogrande"}
TABLE_3 = TABLE_1 | {"mmlu_continuation", "openbookqa", "copa"}


def with_gpus(count, monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: count)
    monkeypatch.setattr(torch.cuda, "is_bf16_supported", lambda including_emulation: True)
    monkeypatch.setattr(torch.cuda, "get_device_properties", lambda index: SimpleNamespace(total_memory=CARD_BYTES))


@pytest.fixture
def short_text(tmp_path, corpus_file):
    """The keys that give a recipe a text which is just long enough for a micro-batch of the papers."""
    text = tmp_path / "text.jsonl"
    text.write_text(8 * corpus_file.read_text())
    return (f"corpus={{source: files, files: [{text}]}}", "validation.fraction=0.1")


@pytest.mark.slow
@pytest.mark.parametrize(("study", "n_runs"), [("raft-paper", 12), ("polycom-paper", 22), ("rebased-paper", 600)])
def test_a_papers_study_fits_a_node(study, n_runs, short_text, tmp_path, monkeypatch):
    less_data = {
        "raft-paper": (*short_text, "tokenizer.file=null", "tokenizer.vocab_size=30522"),
        "polycom-paper": short_text,
        "rebased-paper": ("corpus.examples=64", "validation.sequences=8"),
    }
    with_gpus(8, monkeypatch)
    monkeypatch.setattr("actbench.study.graph.check_data", lambda *_: None)  # the tasks are on the hub
    graph = plan_graph(load_study(Path(study), Changes(less_data[study])), tmp_path / "runs")
    assert len(graph.nodes) == n_runs
    plans = {(node.model, str(node.plan.recipe.model)): node.plan for node in graph.nodes}  # without seeds and rates
    for planned in plans.values():
        recipe, hardware = planned.recipe, planned.hardware
        pieces = footprint.oom_splits_that_fit(recipe, hardware)
        assert hardware.device == "cuda" and hardware.processes <= 8
        assert footprint.memory_bytes(recipe, hardware.precision, pieces) < CARD_BYTES, planned.folder.name


@pytest.mark.slow
def test_a_machine_with_one_gpu_plans_the_mixture_but_does_not_train_it(short_text, tmp_path, monkeypatch):
    with_gpus(1, monkeypatch)
    planned = plan(load_recipe(MIXTURE, short_text), tmp_path / "runs")
    assert planned.stream.batch_size == 4 * planned.hardware.devices == 32, "OLMoE has four sequences on each device"
    for name, value in {"LOCAL_WORLD_SIZE": "8", "WORLD_SIZE": "8"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(footprint, "machine_bytes", lambda: 10**12)
    assert "8 GPUs are needed, and this machine has 1" in refusal(lambda: pretrain(planned, resume=False))


def test_a_batch_that_the_devices_cannot_split_gets_advice_that_works():
    assert "set batch.accumulate to 8" in refusal(load_recipe, DENSE, ON_EIGHT)
    assert load_recipe(DENSE, [*ON_EIGHT, "batch.accumulate=8"]).tokens_per_step == 262_144
    assert "change batch.sequences" in refusal(load_recipe, MIXTURE, ["hardware.devices=6"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("recipe", "row", "keys"),
    [
        (DENSE, "one device", []),
        (DENSE, "`ddp` on 8", ["hardware.strategy=ddp", "hardware.devices=8", "batch.accumulate=2"]),
        (DENSE, "`fsdp` on 8", [*ON_EIGHT, "batch.accumulate=2"]),
        (MIXTURE, "`fsdp` on 8", []),
    ],
)
def test_the_manual_has_the_estimates_of_memory(recipe, row, keys):
    cells = [f"`{recipe}`, {row}"]
    for recomputes in ("false", "true"):
        changed = load_recipe(recipe, [*keys, f"hardware.checkpoint_activations={recomputes}"])
        cells.append(f"{footprint.memory_bytes(changed, 'bf16') / 1e9:.0f}")
    assert f"| {' | '.join(cells)} |" in (ROOT / "docs/scaling-out.md").read_text(encoding="utf-8")


def test_polycoms_models_are_scored_on_the_tasks_of_their_tables():
    for job in load_study(Path("polycom-paper")).jobs:
        tasks = {task for follow_up in job.follow_ups for task in follow_up.task_names}
        assert tasks == (TABLE_3 if job.recipe.model.moe else TABLE_1)


@pytest.mark.slow
def test_polycoms_study_is_planned_without_the_harness(short_text, tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "lm_eval", None)
    messages = []
    with sent_to(messages.append):
        graph = plan_graph(load_study(Path("polycom-paper"), Changes(short_text)), tmp_path / "runs")
    assert len(graph.nodes) == 22 and not any(follow_up.task_names for follow_up in graph.titles)
    assert "zero-shot tasks are left out" in " ".join(messages)


def test_the_released_mixture_can_be_shrunk_for_one_process():
    assert load_recipe(Path("polycom/moe-paper"), ["batch.sequences=2", "batch.accumulate=1"]).hardware.processes == 1


def test_rafts_study_is_the_released_one_with_more_seeds():
    released, recommended = (load_study(Path(name)).jobs for name in ("raft/paper/glue-low", "raft-paper"))
    for old, new in zip(released, recommended[:2], strict=True):
        assert old.recipe == new.recipe
        assert old.follow_ups == new.follow_ups


@pytest.mark.slow
def test_the_harness_has_polycoms_tasks():
    pytest.importorskip("lm_eval")
    assert {task.name for task in find_tasks(sorted(TABLE_3), data=None, limit=None)} == TABLE_3
