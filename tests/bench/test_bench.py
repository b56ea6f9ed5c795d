"""`actbench bench`: sides take turns and do the same work, and pages keep their text."""

import json
import os
from functools import partial
from multiprocessing import Pipe
from pkgutil import resolve_name
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import torch
from typer.testing import CliRunner

from actbench.bench import activations, growth, harness, peers, sides, training_step
from actbench.cli.bench import app
from actbench.config.corpus import FilesCorpus
from actbench.data.corpus import builtin
from actbench.errors import RunFailed
from actbench.nn.build import build
from actbench.store import Run
from actbench.training.runtime.hardware import Hardware
from support.faults import refusal
from support.paths import ROOT

DOCUMENTED = (ROOT / "benchmarks" / "README.md").read_text()


def bench(command):
    """Runs the command in this process. Returns its JSON, whose keys must be documented."""
    printed = CliRunner().invoke(app, f"{command} --json", catch_exceptions=False).stdout
    data = json.loads(printed.splitlines()[-1])  # a Trainer in this process prints too
    assert [key for key in data if f"`{key}`" not in DOCUMENTED] == ["benchmark"]
    return data


def run_here(function, steps=None, /, **arguments):
    """Runs a side in this process without a pause, and checks the number of its steps."""
    parent, child = Pipe()
    parent.send(100)
    gate = sides.Gate(child)
    report = resolve_name(function)(gate, **arguments)
    assert steps in (None, 100 - gate.steps_left)
    return report


@pytest.fixture(autouse=True)
def _small(monkeypatch, tmp_path):
    """No compiler, no other processes for untimed sides, and a built-in corpus of a few words."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ACTBENCH_CACHE", str(tmp_path / "cache"))
    monkeypatch.setattr(training_step, "choose", lambda _: Hardware("cpu", "fp32", compiled=False, threads=1))
    monkeypatch.setattr(torch, "compile", lambda model, **_: model)
    documents = [f"{n} small rivers flow under the old stone house. " * 20 for n in range(100)]
    monkeypatch.setattr(builtin, "documents", lambda: documents)
    for module in (harness, growth):
        monkeypatch.setattr(module, "run_in_process", run_here)


@pytest.mark.parametrize(("seconds", "slowdown", "round_"), [(1.0, 1.4, "bc"), (0.0011, 1.0, "bbbbbcc")])
def test_a_machine_that_slows_down_changes_no_ratio_and_short_work_is_repeated(monkeypatch, seconds, slowdown, round_):
    machine = {"now": 0.0, "seconds": seconds, "calls": ""}
    monkeypatch.setattr(harness, "now", lambda device: machine["now"])

    def work(name, cost, slowdown):
        machine["calls"] += name
        machine["now"] += cost * machine["seconds"]
        machine["seconds"] *= slowdown

    measured = harness.take_turns(partial(work, "b", 1, 1), partial(work, "c", 3, slowdown), rounds=5, device="cpu")
    assert machine["calls"] == "bc" * (harness.WARM_UP + 2) + round_ * 5
    assert harness.CostRatios(*measured).time_quartiles == pytest.approx([3, 3])


def test_tensors_saved_for_the_backward_pass_count_as_memory():
    chain = torch.nn.Sequential(*(torch.nn.Tanh() for _ in range(4)))  # each saves its output
    comparison = activations.compare(chain, shape=(16, 32), rounds=2)
    size = 4 * 16 * 32
    assert comparison.baseline.memory_bytes == 2 * size, "nn.GELU has its output and the input's gradient"
    assert comparison.candidate.memory_bytes == 6 * size, "four outputs and two gradients"


@pytest.mark.slow
def test_two_processes_take_turns(tmp_path):
    both = [("support.bench_sides:work", {"log": tmp_path / "log", "name": name}) for name in "ab"]
    a, b = harness.take_turns_in_processes(*both, rounds=2, steps=2)
    assert (tmp_path / "log").read_text() == "a0 b0 a1 b1 a2 a3 b2 b3 a4 a5 b4 b5 "
    assert (a.report, b.report) == ({"name": "a"}, {"name": "b"})
    assert len(a.seconds) == len(b.seconds) == 2, "a time for each round"


@pytest.mark.parametrize(
    ("name", "device", "amx", "met"),
    [
        ("gpt-loop", "cpu", True, False),
        ("gpt-loop", "cpu", False, None),
        ("gpt-loop", "cuda", True, None),
        ("gpt-125m", "cpu", True, None),
        ("gpt-125m", "cuda", False, False),
        ("tokenising", "cpu", False, False),
    ],
)
def test_a_peers_target_counts_only_on_the_processor_that_it_was_set_for(monkeypatch, tmp_path, name, device, amx, met):
    monkeypatch.setattr(peers, "hardware", lambda: SimpleNamespace(device=device, precision="fp32"))
    monkeypatch.setattr(peers, "cpu_has", lambda capability: amx)
    monkeypatch.setattr(peers, "prepare", lambda *_: ({}, 1))
    equally_fast = harness.Measured([1.0, 1.0], 1)
    monkeypatch.setattr(harness, "take_turns_in_processes", lambda *_, **__: [equally_fast, equally_fast])
    result = peers._measure(next(peer for peer in peers.PEERS if peer.name == name), tmp_path, None, rounds=2)
    assert result["met"] is met
    assert ("✗" in peers._row(result)["times faster"]) == (met is False)


def test_starting_a_side_leaves_this_process_online(monkeypatch):
    monkeypatch.delenv("HF_HUB_OFFLINE")
    before = dict(os.environ)
    harness.SideProcess("builtins:id", {}).close()
    assert os.environ == before


@pytest.mark.slow
def test_a_process_that_fails_says_why():
    for function, fails, reason in (
        ("support.bench_sides:work", "error", "ArithmeticError: no steps"),
        ("support.bench_sides:work", "killed", "code -9"),
        ("support.bench_sides:work", "early", "too few steps"),
        ("no_such_peer:work", "", "No module named 'no_such_peer'"),
    ):
        with pytest.raises(RunFailed, match=reason):
            harness.take_turns_in_processes((function, {"log": None, "fails": fails}), rounds=2)


@pytest.mark.parametrize(("seconds", "memory", "marked"), [(1.1, 100, []), (1.2, 100, ["time"]), (1, 110, ["memory"])])
def test_the_ratio_that_misses_its_target_is_marked(monkeypatch, seconds, memory, marked):
    measured = [harness.Measured([1, 1], 100), harness.Measured([seconds] * 2, memory)]
    monkeypatch.setattr(activations, "compare", lambda *_, **__: harness.CostRatios(*measured))
    cell = activations._measure_function("function", "raf", [8, 16], "fp32", "compiled", rounds=2)
    assert [key for key, text in activations._row(cell).items() if "✗" in text] == marked
    assert cell["met"] is (not marked)


def test_a_failure_stops_no_other_measurement_and_a_page_keeps_its_text(tmp_path):
    (tmp_path / "bad.py").write_text("def bad(x):\n    assert len(x) != 8, 'no eights'\n    return x\n")
    begin, end = "<!-- actbench bench activations eager -->", "<!-- end of actbench bench activations eager -->"
    before = f"The tables go between `{begin}` and `{end}`."
    (tmp_path / "page.md").write_text(f"{before}\n{begin}\nold\n{end}\nAfter.\n")
    options = "--shapes 8x16 --rounds 2 --dtypes fp32 --modes eager -o page.md -o data.json"
    for names in ("bad.py:bad", "bad.py:bad raf"):
        assert "old" in (tmp_path / "page.md").read_text(), "where nothing was measured, earlier results stay"
        with pytest.raises(RunFailed, match="no eights"):
            bench(f"activations {names} {options}")
    (cell,) = json.loads((tmp_path / "data.json").read_text())["cells"]
    assert (cell["name"], cell["against"], cell["target"]) == ("raf", "nn.GELU", {"time": 4.0, "memory": None})
    assert [key for key in cell if f"`{key}`" not in DOCUMENTED] == []
    page = (tmp_path / "page.md").read_text()
    assert page.startswith(f"{before}\n{begin}\n") and page.endswith(f"{end}\nAfter.\n")
    assert "| raf |" in page and "\nold\n" not in page


@pytest.mark.slow
def test_benchmarks_share_a_page_as_in_make_bench(tmp_path):
    bench("activations poly_norm --peers --shapes 8x16 --rounds 2 --modes eager -o page.md")
    first = (tmp_path / "page.md").read_text()
    bench("tricks fused-adamw --layers 1 --width 8 --vocabulary 300 --sequences 1 --rounds 2 -o page.md")
    before, _, added = (tmp_path / "page.md").read_text().partition("<!-- actbench bench tricks -->")
    assert before == first and "Liger" in first and "| fused-adamw |" in added


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("activations rafe --dtypes fp23", "did you mean 'fp32'?"),
        ("activations rafe --shapes 8", "did you mean 'raf'?"),
        ("activations --shapes 0x4", "'0x4' is not a shape"),
        ("peers gptloop", "did you mean 'gpt-loop'?"),
        ("growth studies --runs 3", "--runs: '3' is not a list"),
        ("growth text --text-mb 1,1000000", "needs 4000.0 GB"),
        ("tricks bf61", "did you mean 'bf16'?"),
        ("tricks --width 20", "20 is not a multiple of 8"),
        ("tricks masked-only --models gpt", "applies only to bert"),
        ("peers -o a.mdd", "cannot write '.mdd' files"),
        ("peers -o no/a.md", "no such folder"),
        ("peers glue-rte -o other.md", "has no marked section for the results"),
    ],
)
def test_bad_input_is_refused_before_anything_is_measured(tmp_path, command, message):
    (tmp_path / "other.md").write_text("A page that only mentions `<!-- actbench bench peers -->`.\n")
    assert message in refusal(bench, command)


@pytest.mark.slow
def test_a_steps_phases_and_kernels_make_up_its_time(tiny_recipe):
    data = bench(f"step -r {tiny_recipe('bert', batch={'accumulate': 2})} --steps 3 --peak 100")
    phases, memory = [data["seconds"][name] for name in (*training_step.PHASES, "rest")], data["memory_bytes"]
    assert sum(phase["share"] for phase in phases) == pytest.approx(1) and all(p["median"] > 0 for p in phases)
    assert all(data["shares"][kind] > 0 for kind in ("matmul", "optimiser", "between kernels"))
    assert data["utilisation"] == pytest.approx(data["tflops"] / 100)
    assert memory["weights_and_optimiser"] > 11 * data["model"]["parameters"], "weights and AdamW's two averages"
    assert memory["weights_and_optimiser"] < memory["tensors"] < memory["process"]


def test_exponents_and_lines_are_those_of_the_points():
    points = [{"n": n, "square": 3 * n * n, "kink": max(n, 2), "seconds": 3 + 2 * n} for n in (1, 2, 4)]
    assert growth.exponents(points, "n", "square")["whole"] == pytest.approx(2)
    assert growth.exponents(points, "n", "kink")["steps"] == pytest.approx([0, 1])
    assert growth.linear_fit(points, "n") == pytest.approx({"fixed": 3, "each": 2, "worst": 0}, abs=1e-9)


@pytest.mark.slow
def test_growth_of_steps_texts_and_studies_is_measured(monkeypatch, tmp_path):
    monkeypatch.setitem(growth.AXES, "width", (32, 64))
    monkeypatch.setattr(growth, "BASE", {"width": 32, "depth": 1, "length": 16, "batch": 2, "vocabulary": 300})
    monkeypatch.setattr(growth, "LISTED", (1, 3))
    monkeypatch.setattr(growth, "list_runs", lambda folder: [Run(tmp_path)])
    for name in ("run.json", "manifest.json"):
        (tmp_path / name).write_text("{}")
    monkeypatch.setattr(growth, "_time", lambda *words: 1 + len(list(words[3].iterdir())) if "list" in words else 1)
    data = bench("growth width text studies --rounds 2 --text-mb 0.1,0.2 --runs 1,2")
    assert data["axes"][0]["exponents"]["flops"]["whole"] > 0.5
    small, large = data["text"]["points"]
    assert large["learnt"]["tokens"] == large["given"]["tokens"] > 1.5 * small["given"]["tokens"]
    assert [point["seconds"] for point in data["studies"]["listed"]] == [2, 4]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "key", "tolerance"),
    [
        ("bert-hf-fp32", "loss", 2e-3),
        ("gpt-hf-fp32", "loss", 2e-3),  # GPT-2 scores one token fewer
        ("gpt-loop", "loss", 1e-5),
        ("gpt-1.5m", "loss", 0.02),  # one of its peers is in bf16
        ("glue-cola", "loss", 0.1),  # the classifiers start from different weights
        ("tokenising", "packed_tokens", 11 + 127),  # 11 end-of-document tokens; the peer drops a partial row
    ],
)
def test_actbench_and_its_peer_do_the_same_work(monkeypatch, tmp_path, corpus_file, name, key, tolerance):
    tiny = {"n_layers": 1, "d_model": 16, "d_ff": 64, "dropout": 0.0, "vocabulary": 300, "sequences": 2}
    corpus = FilesCorpus(source="files", files=[str(corpus_file)])

    def tiny_recipe(family, steps, activation=None, **_):
        recipe = training_step.small_recipe(family, steps=steps, activation=activation or {"name": "gelu"}, **tiny)
        return recipe.model_copy(update={"corpus": corpus})

    def one_after_the_other(*both, rounds, steps, warm_up):
        total = warm_up + rounds * steps
        reports = [run_here(function, total, **arguments) for function, arguments in both]
        return [harness.Measured([seconds] * rounds, 1, 1, report) for seconds, report in enumerate(reports, start=1)]

    monkeypatch.setattr(harness, "take_turns_in_processes", one_after_the_other)
    monkeypatch.setattr(peers, "small_recipe", tiny_recipe)
    monkeypatch.setattr(peers, "TEXT_BYTES", 10_000)
    monkeypatch.setattr(peers, "BATCH", 4)
    monkeypatch.setattr(peers, "_missing", lambda *_: None)  # the plain loop runs without its compiler
    (tmp_path / "CoLA").mkdir()
    for split in ("train", "dev"):
        (tmp_path / "CoLA" / f"{split}.tsv").write_text("x\t0\t\tThe old river .\nx\t1\t\tA stone house .\n" * 48)
    comparisons = bench(f"peers {name} --rounds 2 --glue .")["comparisons"]
    assert comparisons
    for comparison in comparisons:
        assert comparison["actbench"][key] == pytest.approx(comparison["peer"][key], abs=tolerance)
        assert comparison["ratio"] == 2, "the peer's time over actbench's"
        assert (comparison["peer"]["precision"] == "bf16") == ("bf16" in comparison["against"])
        assert name != "gpt-loop" or comparison["actbench"]["precision"] in comparison["against"]


def test_by_default_the_comparisons_are_those_for_the_device(monkeypatch):
    monkeypatch.setattr(peers, "_missing", lambda *_: "not measured here")
    on_cpu = set(bench("peers")["settings"]["comparisons"])
    assert bench("peers gpt-125m")["settings"]["comparisons"] == ["gpt-125m"]
    monkeypatch.setattr(peers, "hardware", lambda: SimpleNamespace(device="cuda", precision="bf16"))
    on_gpu = set(bench("peers")["settings"]["comparisons"])
    assert {"gpt-1.5m", "gpt-13m", "gpt-125m", "bert-base"} <= on_gpu and "gpt-loop" in on_cpu and not on_cpu & on_gpu
    assert [name for name in on_cpu | on_gpu if f"`{name}`" not in DOCUMENTED] == []


def test_an_activation_is_compared_with_gelu(monkeypatch, tmp_path):
    monkeypatch.setattr(peers.packing, "prepare", lambda *_: None)
    monkeypatch.setattr(peers, "TEXT_BYTES", 100)
    take_turns = Mock(return_value=[harness.Measured([1.0, 1.0], 1)] * 2)
    monkeypatch.setattr(harness, "take_turns_in_processes", take_turns)
    monkeypatch.setattr(peers, "_missing", lambda *_: None)
    bench("peers gpt-125m-raf --rounds 2")
    assert [arguments["recipe"].model.activation.name for _, arguments in take_turns.call_args.args] == ["raf", "gelu"]


@pytest.mark.parametrize(
    ("name", "millions"), [("gpt-1.5m", 1.5), ("gpt-13m", 13.1), ("gpt-125m", 124.4), ("bert-base", 109.8)]
)
def test_a_model_for_a_gpu_has_the_size_of_its_name(monkeypatch, tmp_path, name, millions):
    monkeypatch.setattr(peers.packing, "prepare", lambda *_: None)
    monkeypatch.setattr(peers, "TEXT_BYTES", 100)
    arguments, _ = peers.prepare(next(peer for peer in peers.PEERS if peer.name == name), 1, tmp_path, None)
    recipe = arguments["recipe"]
    with torch.device("meta"):
        model = build(recipe.model, recipe.tokenizer.vocab_size, recipe.batch.length, seed=0)
    assert round(sum(parameter.numel() for parameter in model.parameters()) / 1e6, 1) == millions


@pytest.mark.slow
def test_a_step_without_an_optimisation_has_the_same_loss(monkeypatch):
    monkeypatch.setattr("actbench.bench.optimisations.small_recipe", partial(training_step.small_recipe, dropout=0.0))
    names = "loss-by-parts masked-only dropout-by-hash attention-written-out experts-sorted fused-adamw"
    ablations = bench(f"tricks {names} --layers 1 --width 16 --vocabulary 300 --sequences 2 --rounds 2")["tricks"]
    assert len(ablations) == 10
    assert [each for each in ablations if each["loss_difference"] > each["tolerance"]] == []


def test_the_losses_of_sides_in_separate_processes_are_compared_too(monkeypatch):
    def with_different_seeds(*both, rounds):
        for seed, (function, arguments) in enumerate(both):
            recipe = arguments["recipe"].model_copy(update={"seed": seed})
            yield harness.Measured([1] * rounds, 1, 1, run_here(function, **arguments | {"recipe": recipe}))

    monkeypatch.setattr(harness, "take_turns_in_processes", with_different_seeds)
    data = bench("tricks freed-memory-kept --models gpt --layers 1 --width 8 --vocabulary 300 --sequences 1 --rounds 2")
    assert data["tricks"][0]["loss_difference"] > 0
