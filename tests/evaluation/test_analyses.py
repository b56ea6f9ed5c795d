"""Measurements inside models (singular values, hidden states, dead units, gradients), stored and reported."""

import json
import math

import numpy as np
import pytest
import torch

from actbench.cli.analyze import rank
from actbench.evaluation.inspection.measurements import LIMIT, activity, plan_analysis, similarity
from actbench.evaluation.inspection.weight_rank import matrix_ranks, model_ranks
from actbench.nn.build import build
from actbench.report.inspection import rank_history
from actbench.store import FINDINGS, Run, list_runs
from support import fake_runs
from support.checkpoints import reference, save
from support.commands import command
from support.faults import refusal
from support.model_sections import act, gpt_section
from support.pretraining import train
from support.studies import carry_out

TOKENS = torch.randint(64, (2, 2, 4, 8), generator=torch.Generator().manual_seed(0))
BATCHES = [{"tokens": inputs, "targets": targets} for inputs, targets in TOKENS]
N_TOKENS = 2 * 4 * 8
EXPERTS = {"experts": 3, "top_k": 2, "d_expert": 12, "activation_sharing": "expert"}


def gpt(activation, **changes):
    return build(gpt_section(**{"layout": "gpt2", "d_ff": 40, **changes}, activation=act(activation)), 64, 8, seed=0)


def test_the_ranks_of_matrices_with_known_singular_values():
    ranks = matrix_ranks(torch.tensor([[0.0, 3.0, 0.0], [1.0, 0.0, 0.0]]))
    entropy = -(0.75 * math.log(0.75) + 0.25 * math.log(0.25))
    assert ranks["effective_rank"] == pytest.approx(math.exp(entropy)) == 2 * ranks["effective_rank_share"]
    assert ranks["stable_rank"] == pytest.approx((9 + 1) / 9) and ranks["full_rank"] == 2
    assert matrix_ranks(torch.tensor([2.0, 0.0201, 0.0199]).diag())["share_above_1_percent"] == pytest.approx(2 / 3)
    means = matrix_ranks(torch.stack([torch.eye(4), torch.tensor([1.0, 0.0, 0.0, 0.0]).diag(), torch.zeros(4, 4)]))
    assert means["stable_rank"] == means["effective_rank"] == pytest.approx((4 + 1 + 0) / 3)
    for shape in ((256, 256), (256, 704)):
        weight = 0.02 * torch.randn(shape, generator=torch.Generator().manual_seed(0))
        assert matrix_ranks(weight)["effective_rank_of_random"] == pytest.approx(1, abs=5e-3)


def test_every_feed_forward_matrix_is_measured_and_no_router():
    model = gpt("swiglu", layout="llama")
    assert model_ranks(model)["layers.1"]["gate"] == matrix_ranks(model.layers[1].feed_forward.gate.weight)
    assert list(model_ranks(gpt("poly_relu", layout="llama", d_ff=None, moe=EXPERTS))["layers.0"]) == ["in", "out"]


def test_similarity_is_the_mean_cosine_over_all_tokens_of_the_states_between_blocks():
    model, states = gpt("gelu"), []
    documents = (torch.arange(8) >= 3).long().expand(4, 8)
    batches = [{"tokens": TOKENS[0, 0], "documents": documents}, {"tokens": TOKENS[1, 0, :1]}]
    cosines = similarity(model, batches)["cosines"]
    model.layers[1].register_forward_hook(lambda _, inputs, output: states.append((inputs[0], output)))
    for batch in batches:
        model.encode(**batch)
    expected = torch.cat([torch.cosine_similarity(*pair, dim=-1).flatten() for pair in states]).mean().item()
    assert len(cosines) == 3 and cosines[1][2] == cosines[2][1] == pytest.approx(expected) and expected < 0.9999


@pytest.mark.parametrize("activation", ["relu", "gelu"])
def test_units_without_output_and_gradient_are_dead_and_others_are_not(activation):
    model = gpt(activation)
    first, second = (layer.feed_forward for layer in model.layers)
    with torch.no_grad():
        first.up.bias[:7] = -1e3  # never on
        second.up.weight[:5], second.up.bias[:5] = 0.0, 1e-6  # always on, with next to no output
        second.down.weight[:, 5] = 0.0  # no gradient, but an output
        second.up.weight[6], second.up.bias[6] = 0.0, 0.0  # no output; a gradient where the function is smooth
    off, weak = activity(model, BATCHES)["slots"].values()
    assert off["dead_share"] == off["weak_share"] == 7 / 40 <= off["zero_share"]
    assert (weak["dead_share"], weak["weak_share"]) == (1 / 40 if activation == "relu" else 0, 6 / 40)
    assert (off["rows"], off["units"]) == (N_TOKENS, 40)
    once = (torch.tensor(0), torch.tensor(0), torch.tensor(3))
    first.up.register_forward_hook(lambda _, inputs, output: output.index_put(once, torch.tensor(1.0)))
    assert activity(model, BATCHES)["slots"]["layers.0"]["dead_share"] == 6 / 40, "one token is enough"


def test_gradient_norms_are_those_of_the_mean_loss():
    model = gpt("poly_relu")
    norms, layer = activity(model, BATCHES)["gradient_norms"]["layers.1"], model.layers[1]
    torch.stack([model(**batch) for batch in BATCHES]).mean().backward()
    for key, part in (("block", layer), ("feed_forward", layer.feed_forward), ("attention", layer.attention)):
        gradient = torch.cat([parameter.grad.flatten() for parameter in part.parameters()])
        assert norms[key] == pytest.approx(gradient.norm().item(), rel=1e-4)


def test_histograms_hold_every_value():
    model, inputs = gpt("swiglu", layout="llama"), []
    gate = model.layers[0].feed_forward.gate
    gate.weight.data.mul_(40)
    gate.register_forward_hook(lambda module, _, output: inputs.append(output.detach().clone()))
    facts, values = activity(model, BATCHES)["slots"]["layers.0"]["inputs"], torch.cat(inputs).double()
    assert facts["below"] == pytest.approx((values < -LIMIT).double().mean().item())
    assert facts["above"] == pytest.approx((values >= LIMIT).double().mean().item()) and facts["above"] > 0
    assert sum(facts["fractions"]) + facts["below"] + facts["above"] == pytest.approx(1)
    assert (facts["mean"], facts["sd"]) == pytest.approx((values.mean().item(), values.std(correction=0).item()))


def test_the_activations_of_experts_are_one_slot_weighted_by_rows():
    model, rows = gpt("poly_relu", layout="llama", d_ff=None, moe=EXPERTS), []
    dead = model.layers[0].feed_forward.activation.experts[0]
    dead.register_forward_hook(lambda module, inputs, output: rows.append(len(output)))
    for parameter in dead.parameters():
        parameter.data.zero_()
    facts = activity(model, BATCHES)["slots"]["layers.0"]
    assert (facts["rows"], facts["units"]) == (2 * N_TOKENS, 12)
    assert 0 < facts["dead_share"] == pytest.approx(sum(rows) / facts["rows"])


@pytest.mark.slow
def test_a_study_analyses_its_models_once_and_reports_means_over_layers_and_seeds(study_file, tiny_recipe, tmp_path):
    tiny_recipe("gpt", budget={"steps": 2})
    follow_ups = [{"analyze": "rank"}, {"analyze": "activity", "sequences": 4}]
    path = study_file(experiments=[{"recipe": "gpt.yaml", "axes": {"seed": [0, 1]}, "follow_ups": follow_ups}])
    assert carry_out(path).finished == 2 * 3
    runs, report = list_runs(tmp_path / "runs"), tmp_path / "runs" / "small"
    tables = json.loads((report / "tables.json").read_text())["tables"]
    (activity,), (_, out) = (table["rows"] for table in tables if "means over layers" in table["title"])
    ranks = [run.read(FINDINGS, dict)["slots"] for run in runs if run.id in out["runs"]]
    expected = np.mean([seed[f"layers.{i}"]["out"]["stable_rank"] for seed in ranks for i in (0, 1)])
    assert out["stable_rank"]["mean"] == pytest.approx(expected) and activity["seeds"] == 2
    assert plan_analysis(runs[0], "activity", None, report.parent, sequences=4).run in runs
    assert plan_analysis(runs[0], "activity", None, report.parent, sequences=5).run not in runs


def test_similarity_is_reported_for_each_layers_input_and_output(decoder, tmp_path):
    options = ["--sequences", 4, "--runs", tmp_path, "-o", tmp_path / "s.svg", "--json"]
    facts = json.loads(command("analyze", "similarity", decoder.folder, *options).stdout)
    cosines, rows = facts["results"][0]["cosines"], facts["tables"][0]["rows"]
    assert [row["cosine"]["mean"] for row in rows] == [cosines[0][1], cosines[1][2]]
    assert sorted(path.name for path in tmp_path.glob("*.svg")) == ["s-adjacent.svg", "s.svg"]


def test_logged_ranks_leave_the_weights_unchanged_and_are_read_back(tiny_recipe):
    a, b = (train(tiny_recipe("gpt", budget={"steps": 2}, logging={"ranks": on}), runs=str(on)) for on in (False, True))
    assert a.id == b.id and a.file("model.safetensors").read_bytes() == b.file("model.safetensors").read_bytes()
    last = rank_history([b])[-1]
    assert [last[key] for key in ("run", "step", "layer", "matrix", "full_rank")] == [b.id, 2, "layers.1", "out", 32]


def test_runs_and_formats_that_cannot_be_analysed_are_refused(tmp_path):
    unfinished = fake_runs.pretrain(tmp_path, finished=False)
    pretrained = fake_runs.pretrain(tmp_path, "raf")
    tuned = fake_runs.finetune(tmp_path, pretrained)
    assert "not finished" in refusal(rank, run=[unfinished.id], runs=tmp_path)
    assert "not a pre-training run" in refusal(rank, run=[tuned.id], runs=tmp_path)
    assert "a.gif" in refusal(rank, run=[pretrained.id], runs=tmp_path, output=tmp_path / "a.gif")


def analyzed(tmp_path, *words):
    options = ["--runs", tmp_path / "runs", "-o", tmp_path / "s.svg", "--json"]
    return json.loads(command("analyze", "similarity", *words, *options).stdout)


def test_models_with_other_lengths_read_the_same_number_of_tokens(decoder, corpus_file, tmp_path):
    published = save(reference("llama", max_position_embeddings=512), tmp_path / "long")
    facts = analyzed(tmp_path, decoder.folder, f"hf:{published}", "--corpus", corpus_file, "--sequences", 3)
    tokens = 3 * decoder.recipe.batch.length
    assert [result["tokens"] for result in facts["results"]] == [tokens, tokens]
    assert f"{tokens} tokens" in facts["tables"][0]["notes"][-1]


def test_two_folders_of_one_name_are_told_apart(corpus_file, tmp_path):
    names = []
    for day, width in (("may", 48), ("june", 56)):
        folder = save(reference("llama", intermediate_size=width), tmp_path / day / "final")
        names.append(f"hf:{folder}")
    facts = analyzed(tmp_path, *names, "--corpus", corpus_file, "--sequences", 1)
    run_of = {result["activation"]: Run(tmp_path / "runs" / result["run"]) for result in facts["results"]}
    assert [run_of[f"{day}/final: swiglu"].recipe.model.d_ff for day in ("may", "june")] == [48, 56]


@pytest.mark.slow
def test_held_out_data_of_two_corpora_do_not_share_a_table(encoder, tiny_recipe, write, tmp_path):
    text = write("".join(f"Line {n} of a long book.\n" for n in range(4000)), "book.txt")
    path = tiny_recipe("gpt", budget={"steps": 1})
    prose, book = train(path), train(path, f"corpus.files=[{text}]")
    assert len(analyzed(tmp_path, prose.folder, encoder.folder, "--sequences", 1)["results"]) == 2
    assert "different corpora" in command("analyze", "similarity", prose.folder, book.folder, check=2).stderr
    results = analyzed(tmp_path, prose.folder, book.folder, "--corpus", text, "--sequences", 1)["results"]
    assert {result["activation"] for result in results} == {f"{prose.id}: gelu", f"{book.id}: gelu"}
