"""`actbench bench`: sides take turns, ratios survive a machine that changes its speed, and pages keep their text."""

import json
import math

import pytest
import torch
from conftest import ROOT, refusal
from torch.optim.optimizer import register_optimizer_step_post_hook

from actbench.activations import Activation
from actbench.bench import (
    actbench_side,
    activations,
    growth,
    harness,
    hugging_face,
    optimisations,
    peers,
    plain_loop,
    processes,
    results,
    step,
    training_step,
)
from actbench.bench.comparison import Comparison
from actbench.config.corpus import FilesCorpus
from actbench.data import builtin
from actbench.training.hardware import Hardware

EAGER = Hardware("cpu", "fp32", compiled=False, threads=1)


def test_a_slower_machine_changes_no_ratio(monkeypatch):
    """Time passes only when work is done, at a speed that changes. Short work is repeated within a round."""
    machine = {"now": 0.0, "order": ""}
    monkeypatch.setattr(harness, "now", lambda device: machine["now"])

    def work(name, seconds, slows_down=1.0):
        def call():
            machine["order"] += name
            machine["now"] += seconds / machine["speed"]
            machine["speed"] *= slows_down

        return call

    for seconds, slows_down, order in ((1.0, 0.7, "bc" * 5), (0.0011, 1.0, ("b" * 5 + "c" * 2) * 5)):
        machine["speed"] = 1.0
        works = work("b", seconds), work("c", 3 * seconds, slows_down)
        comparison = Comparison(*harness.take_turns(*works, rounds=5, device="cpu"))
        assert machine["order"].endswith(order) and comparison.time_ratios == pytest.approx([3] * 5)


class Saving(torch.autograd.Function):
    """The identity, which saves k copies of its input for a backward pass that needs none."""

    @staticmethod
    def forward(ctx, x, k):
        ctx.save_for_backward(*(x.clone() for _ in range(k)))
        return x.clone()

    @staticmethod
    def backward(ctx, grad):
        return grad.clone(), None


def test_every_tensor_saved_for_the_backward_pass_counts_as_memory():
    class Identity(Activation):
        def compute(self, x):
            return Saving.apply(x, 3)

    comparison = activations.compare(Identity(), shape=(16, 32), rounds=2)
    size = 4 * 16 * 32
    assert comparison.baseline.memory_bytes == 2 * size, "nn.GELU has its output and the input's gradient"
    assert comparison.candidate.memory_bytes == 5 * size


def test_the_command_writes_pages_and_json_and_goes_on_after_a_failure(actbench, tmp_path):
    (tmp_path / "bad.py").write_text(
        "def bad(x):\n    if x.shape[0] == 8:\n        raise ArithmeticError('no eights')\n    return x\n"
    )
    begin, end = results.marks("activations eager")
    (tmp_path / "page.md").write_text(f"Before.\n{begin}\nold\n{end}\nAfter.\n")
    options = ("--shapes", "8x16", "--rounds", "2", "--dtypes", "fp32", "--modes", "eager")
    files = ("-o", "page.md", "-o", "data.json")
    done = actbench("bench", "activations", "bad.py:bad", "raf", *options, *files, "--json", check=1)
    report = json.loads(done.stdout)
    assert report == json.loads((tmp_path / "data.json").read_text())
    (cell,) = report["cells"]
    assert (cell["name"], cell["against"], cell["shape"]) == ("raf", "nn.GELU", [8, 16])
    assert cell["target"] == {"time": 4.0, "memory": None} and cell["time_ratio"] > 0
    assert "ArithmeticError: no eights" in report["failed"][0] and "no eights" in done.stderr
    documented = (ROOT / "benchmarks" / "README.md").read_text()
    assert [key for key in {*report, *cell} - {"benchmark"} if f"`{key}`" not in documented] == []
    page = (tmp_path / "page.md").read_text()
    assert page.startswith(f"Before.\n{begin}\n") and page.endswith(f"{end}\nAfter.\n")
    assert "| raf |" in page and "old" not in page
    actbench("bench", "activations", "bad.py:bad", *options, "-o", "page.md", check=1)
    assert (tmp_path / "page.md").read_text() == page, "where nothing was measured, earlier results stay"


def test_bad_input_is_reported_before_anything_is_measured(tmp_path):
    (tmp_path / "page.md").write_text("A page of something else.\n")
    grown = {"rounds": 2, "text_mb": "1,2", "runs": "1,2"}
    for message, run, arguments, options in (
        ("unknown 'fp23' (did you mean 'fp32'?)", activations.run, ["rafe"], {"dtypes": "fp23"}),
        ("unknown activation 'rafe' (did you mean 'raf'?)", activations.run, ["rafe"], {"shapes": "8"}),
        ("'0x4' is not a shape", activations.run, [], {"shapes": "0x4"}),
        ("unknown comparison 'gptloop' (did you mean 'gpt-loop'?)", peers.run, ["gptloop"], {"rounds": 2}),
        ("--runs: '3' is not a list of distinct numbers", growth.run, ["studies"], {**grown, "runs": "3"}),
        ("needs 4000.0 GB", growth.run, ["text"], {**grown, "text_mb": "1,1000000"}),
        ("unknown trick 'bf61' (did you mean 'bf16'?)", optimisations.run, ["bf61"], {}),
        ("--width: 20 is not a multiple of 8 (16)", optimisations.run, [], {"width": 20}),
        ("masked-only is for bert alone", optimisations.run, ["masked-only"], {"models": "gpt"}),
        ("cannot write '.mdd' files", peers.run, [], {"rounds": 2, "output": [tmp_path / "a.mdd"]}),
        ("no such folder", peers.run, [], {"rounds": 2, "output": [tmp_path / "no" / "a.md"]}),
        ("has no place for the results", peers.run, [], {"rounds": 2, "output": [tmp_path / "page.md"]}),
    ):
        assert message in refusal(run, arguments, **options)


def side(name, log, **options):
    return "bench_sides:work", {"name": name, "log": log, "steps": 8, **options}


def test_two_processes_take_turns(tmp_path):
    log = tmp_path / "log"
    sides = processes.take_turns(side("a", log), side("b", log), rounds=3, steps=2)
    assert log.read_text().strip() == "a0 b0 a1 b1 a2 a3 b2 b3 a4 a5 b4 b5 a6 a7 b6 b7"
    assert Comparison(*sides).time_ratio > 2 and [each.report for each in sides] == [8, 8]
    for fails, reason in (
        ("error", "ArithmeticError: no third step"),
        ("killed", "the process ended with exit code -9"),
        ("no steps", "finished without doing the steps"),
    ):
        with pytest.raises(processes.SideFailed, match=reason):
            processes.take_turns(side("a", log), side("b", log, fails=fails), rounds=3, steps=2)


def test_a_steps_parts_and_kernels_make_up_its_time(actbench, tiny_recipe):
    recipe = tiny_recipe("bert", batch={"accumulate": 2})
    report = json.loads(actbench("bench", "step", "-r", recipe, "--steps", 3, "--peak", 100, "--json", check=0).stdout)
    seconds, memory = report["seconds"], report["memory_bytes"]
    assert sum(seconds[part]["share"] for part in (*step.PARTS, "rest")) == pytest.approx(1)
    assert all(seconds[part]["median"] > 0 for part in step.PARTS)
    assert sum(report["shares"].values()) == pytest.approx(1) and report["shares"]["matmul"] > 0
    assert report["utilisation"] == pytest.approx(report["tflops"] / 100)
    assert memory["weights_and_optimiser"] > 11 * report["model"]["parameters"], "weights and AdamW's two averages"
    assert memory["weights_and_optimiser"] < memory["tensors"] < memory["process"]


def test_powers_and_lines_are_those_of_the_values():
    assert growth.powers([1, 2, 4], [3, 12, 48])["whole"] == pytest.approx(2)
    assert growth.powers([1, 2, 4], [1, 1, 2])["steps"] == pytest.approx([0, 1])
    assert growth.line([1, 2, 4], [5, 7, 11]) == pytest.approx({"fixed": 3, "each": 2, "worst": 0}, abs=1e-9)


@pytest.fixture
def small(monkeypatch):
    """Benchmarks without a compiler, on a text of a few words."""
    document = "A small river flows under the old stone house. " * 20
    monkeypatch.setattr(builtin, "cached_documents", lambda say: [document])
    for module in (training_step, growth, peers):
        monkeypatch.setattr(module, "hardware", lambda: EAGER)


def test_growth_of_steps_texts_and_studies_is_measured(small, monkeypatch, tmp_path):
    monkeypatch.setattr(growth, "AXES", {"width": (32, 64)})
    monkeypatch.setattr(growth, "BASE", {"width": 32, "depth": 1, "length": 16, "batch": 2, "vocabulary": 300})
    monkeypatch.setattr(growth, "LISTED", (1, 2))
    monkeypatch.setattr(growth, "_seconds", lambda *words: float(words[-1].endswith("json")) + 1)
    monkeypatch.setattr(growth, "list_runs", lambda folder: [type("Run", (), {"folder": tmp_path})])
    for name in ("run.json", "manifest.json"):
        (tmp_path / name).touch()
    measured = growth.run(["width", "text", "studies"], rounds=2, text_mb="0.1,0.2", runs="1,2")
    assert measured.failed == []
    (width,) = measured.data["axes"]
    assert [point["value"] for point in width["points"]] == [32, 64] and width["exponents"]["flops"]["whole"] > 0.5
    small_text, large_text = measured.data["text"]["points"]
    assert large_text["learnt"]["tokens"] == large_text["given"]["tokens"] > 1.5 * small_text["given"]["tokens"]
    assert [point["seconds"] for point in measured.data["studies"]["listed"]] == [2, 2]
    assert "Packing against the text's size" in measured.to_markdown("growth")


class FreeGate:
    """Lets a side of this process work without a pause, and counts its steps."""

    steps = 0

    def follow_optimizers(self):
        self.handle = register_optimizer_step_post_hook(lambda *_: self.step_done())

    def step_done(self):
        self.steps += 1


@pytest.fixture
def data(small, tmp_path, corpus_file, monkeypatch):
    monkeypatch.setattr(torch, "compile", lambda model, **_: model)  # compiled code is tried elsewhere
    monkeypatch.setattr(torch.nn.Module, "compile", lambda self, **_: None)
    monkeypatch.setattr(peers, "TEXT_BYTES", 60_000)
    monkeypatch.setattr(peers, "BATCH", 4)
    corpus = FilesCorpus(source="files", files=[str(corpus_file)])
    model = {"n_layers": 1, "d_model": 16, "d_ff": 64, "dropout": 0.0}
    return peers.SharedData(tmp_path, tmp_path, model, {"vocabulary": 400, "sequences": 4, "corpus": corpus})


def both(data, peer, sides, steps):
    """Returns what both sides report of so many steps."""
    arguments, _ = data.arguments(peer, steps)
    reports = []
    for number, function in enumerate(sides):
        gate, folder = FreeGate(), data.folder / f"side{number}"
        folder.mkdir()
        reports.append(function(gate, folder=folder, **arguments))
        if hasattr(gate, "handle"):
            gate.handle.remove()
        assert gate.steps == steps
    return reports


@pytest.mark.parametrize(
    ("name", "module"), [("bert-hf-fp32", hugging_face), ("gpt-hf-fp32", hugging_face), ("gpt-loop", plain_loop)]
)
def test_pretraining_has_the_same_losses_on_both_sides(data, name, module):
    (peer,) = (peer for peer in peers.PEERS if peer.name == name)
    losses = [report["loss"] for report in both(data, peer, (actbench_side.pretrain, module.pretrain), 8)]
    assert losses[0] == pytest.approx(losses[1], abs=2e-3)  # GPT-2 scores a token less


def test_finetuning_learns_the_same_examples(data, tmp_path):
    rows = [f"x\t{number % 2}\t\tThe {'old' if number % 2 else 'cold'} river ." for number in range(40)]
    (tmp_path / "CoLA").mkdir()
    for name in ("train.tsv", "dev.tsv"):
        (tmp_path / "CoLA" / name).write_text("\n".join(rows) + "\n")
    recipe = training_step.small_recipe("bert", data.model, steps=2, **data.sizes)
    vars(data)["_pretrained"] = actbench_side.pretrain(FreeGate(), folder=tmp_path, recipe=recipe)["run"]
    peer = next(peer for peer in peers.PEERS if peer.subject == "cola" and peer.padding == "longest")
    losses = [report["loss"] for report in both(data, peer, (actbench_side.finetune, hugging_face.finetune), 5)]
    assert losses[0] == pytest.approx(losses[1], abs=0.1) and 0.5 < losses[0] < 0.9


def test_packing_finds_the_same_tokens(data, tmp_path, monkeypatch):
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))  # which actbench's side replaces
    tokens = [report["tokens"] for report in both(data, peers.PEERS[-1], (actbench_side.pack, hugging_face.pack), 1)]
    documents = len((tmp_path / "text.jsonl").read_text().splitlines())
    # actbench ends each document with a token; the peer drops what does not fill a sequence.
    assert 0 <= tokens[0] - documents - tokens[1] < 128


def test_a_step_without_an_optimisation_has_the_same_loss():
    for optimisation in optimisations.OPTIMISATIONS:
        for family in optimisation.families if optimisation.in_process else ():
            model = {"n_layers": 1, "d_model": 16, "d_ff": 64, **optimisation.model, "dropout": 0.0}
            recipe = training_step.small_recipe(family, model, sequences=4, vocabulary=400)
            plain = optimisations.step_without(optimisation, recipe, EAGER)
            losses = [[each().item() for _ in range(3)] for each in (training_step.TrainingStep(recipe, EAGER), plain)]
            close = [math.isclose(a, b, rel_tol=optimisation.tolerance) for a, b in zip(*losses, strict=True)]
            assert all(close), (optimisation.name, losses)
