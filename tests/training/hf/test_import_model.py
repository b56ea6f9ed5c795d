"""A pretrained checkpoint becomes a finished run: the library's numbers, swapped activations, honest records."""

import json

import pytest
import torch
from safetensors.torch import load_file

from actbench.activations import create
from actbench.analysis.two_runs import side_by_side
from actbench.cli import finetune
from actbench.config.placement import placement
from actbench.data.tasks.probes import TASKS
from actbench.evaluation.evaluate import evaluate
from actbench.evaluation.inspection.measurements import plan_analysis
from actbench.evaluation.load import load
from actbench.evaluation.perplexity import plan_perplexity
from actbench.messages import sent_to
from actbench.study.estimate import estimate
from actbench.study.status import status
from actbench.training.hf.conversion import read_config
from actbench.training.hf.export_model import export_model
from actbench.training.hf.import_model import plan_checkpoint
from actbench.training.warm_start import warm_start_recipe
from support import squad_files
from support.checkpoints import LENGTH, RAF, WORDS, bpe_tokenizer, imported, reference, save
from support.commands import command
from support.faults import refusal
from support.studies import carry_out, planned
from support.toy_finetuning import toy_data

CLOSE = {"rtol": 1e-5, "atol": 1e-5}
TOKENS = torch.randint(5, len(WORDS), (3, 40), generator=torch.Generator().manual_seed(1))
ATTENTION = torch.arange(40) < torch.tensor([[40], [31], [2]])
TEXT = "the house of the wind is in the river and the stone " * 60


@pytest.fixture(scope="module")
def bert(tmp_path_factory):
    return save(reference(), tmp_path_factory.mktemp("hub") / "Tiny-BERT")


@pytest.fixture(autouse=True)
def toy_probes(monkeypatch):
    """Extracting the built-in corpus for the real ones takes half a minute."""
    monkeypatch.setattr(
        "actbench.data.tasks.probes.probes_for", lambda _: {"probe_swap": toy_data(TASKS["probe_swap"])}
    )


@pytest.mark.parametrize("changes", [{}, {"hidden_act": "gelu_new", "layer_norm_eps": 1e-5}])
def test_a_bert_gives_the_librarys_numbers_with_padding_and_token_types(tmp_path, changes):
    original = reference(**changes)
    model = load(imported(save(original, tmp_path / "model"))).eval()
    segments = (torch.arange(40) >= 20).long().expand_as(TOKENS)
    expected = original.bert(TOKENS, attention_mask=ATTENTION.long(), token_type_ids=segments)
    logits = original.cls.predictions(expected.last_hidden_state)
    for gradients in (False, True):  # the two ways to compute attention
        with torch.set_grad_enabled(gradients):
            hidden = model.encode(TOKENS, segments, ATTENTION)
            torch.testing.assert_close(model.head.logits(hidden)[ATTENTION], logits[ATTENTION], **CLOSE)
            torch.testing.assert_close(model.pooler(hidden), expected.pooler_output, **CLOSE)


@pytest.mark.parametrize("changes", [{}, {"pad_token_id": 4, "hidden_act": "gelu_new", "type_vocab_size": 2}])
def test_a_roberta_gives_the_librarys_numbers_with_its_offset_positions(tmp_path, changes):
    original = reference("roberta", **changes)
    run, pad = imported(save(original, tmp_path / "model")), original.config.pad_token_id
    model, tokens = load(run).eval(), TOKENS.where(ATTENTION, pad)
    logits = model.head.logits(model.encode(tokens, torch.zeros_like(tokens), ATTENTION))
    expected = original(tokens, attention_mask=ATTENTION.long()).logits
    torch.testing.assert_close(logits[ATTENTION], expected[ATTENTION], **CLOSE)
    assert run.recipe.batch.length == LENGTH - pad - 1 and run.info["origin"]["new"] == ["pooler"]


def test_a_bare_encoder_gets_a_new_head_that_is_not_taken_for_a_trained_one(tmp_path):
    original, messages = reference().bert, []
    run = imported(save(original, tmp_path / "model"), say=messages.append)
    assert run.info["origin"]["new"] == ["head"] and "has no head" in messages[0]
    model = load(run).eval()
    torch.testing.assert_close(model.pooler(model.encode(TOKENS)), original(TOKENS).pooler_output, **CLOSE)
    again = imported(tmp_path / "model", "name=again")
    assert again.manifest["files"]["model.safetensors"] == run.manifest["files"]["model.safetensors"]
    assert "was imported without a masked-LM head" in refusal(plan_perplexity, run, ["text.txt"], tmp_path)
    (text := tmp_path / "text.txt").write_text(TEXT)
    export_model(run, tmp_path / "copy")
    assert not [name for name in load_file(tmp_path / "copy" / "model.safetensors") if name.startswith("cls.")]
    assert "has no masked-LM head" in refusal(plan_analysis, run, "units", [str(text)], tmp_path)
    options = ["--corpus", text, "--sequences", 1, "--runs", tmp_path, "-o", tmp_path / "activity.svg", "--json"]
    facts = json.loads(command("analyze", "activity", run.folder, *options).stdout)
    (result,) = facts["results"]
    assert (result["gradient_norms"], facts["units"]) == ({}, []) and len(result["slots"]) == 2


def test_settings_that_contradict_the_checkpoint_or_do_nothing_are_refused(bert, tmp_path):
    for change, expected in {
        "model.activation.name=swiglu": "'swiglu' is gated",
        "model.d_model=64": "model.d_model: the checkpoint has 32, not 64",
        "model={family: gpt, n_layers: 2, d_model: 32, n_heads: 4, d_ff: 64}": "not a gpt",
        "budget.steps=10": "has no budget",
        "corpus.source=builtin": "not trained on a corpus",
        "corpus=3": "corpus: ",
        "seed=1": "the same for every seed",
        "validation.sequences=8": "validation.sequences: a pretrained checkpoint is not trained",
        "batch.length=64": f"positions for {LENGTH} tokens",
    }.items():
        assert expected in refusal(plan_checkpoint, str(bert), [change], tmp_path)


def test_a_raf_is_fitted_to_the_function_that_it_replaces(bert):
    overrides = "[{layers: 0, name: raf}, {slot: layers.1, name: raf, init: gelu}, {slot: pooler, name: raf}]"
    recipe = plan_checkpoint(str(bert), [f"model.activation_overrides={overrides}"], bert).recipe
    block, explicit, pooler = (spec.options for spec in placement(recipe.model).values())
    assert explicit == {"init": "gelu"}
    x = torch.linspace(-60, 60, 12001)  # as far as inputs of bert-base-uncased reach
    error = (create("raf", **block)(x) - torch.nn.functional.gelu(x)).abs()
    assert error[x.abs() <= 8].max() < 0.0035 and error.max() < 0.3
    error = (create("raf", **pooler)(x) - x.tanh()).abs()
    assert error[x.abs() <= 8].max() < 0.0004 and error[x.abs() <= 10].max() < 0.008


@pytest.mark.slow
def test_the_effect_of_a_swap_is_measured(bert):
    messages = []
    small, large = (
        imported(bert, f"model.activation.name={name}", f"name={name}", say=messages.append).summary["swap"]
        for name in ("raf", "poly_norm")
    )
    assert 0 < small["relative"] < 0.02 and small["same_top"] > 0.95
    assert large["relative"] > 0.05
    assert f"the swap changes the logits by {large['relative']:.2%}" in messages[1]


@pytest.mark.slow
def test_the_record_has_the_source_and_nothing_that_is_not_known(bert):
    command("runs", "import-hf", bert, "--runs", bert.parent / "runs")
    run = plan_checkpoint(str(bert), (), bert.parent / "runs").run
    origin = run.info["origin"]
    assert (origin["from"], origin["licence"], origin["commit"]) == (f"hf:{bert}", "apache-2.0", None)
    assert set(origin["sha256"]) == {"config.json", "model.safetensors", "vocab.txt"}
    assert set(run.summary) == {"parameters", "swap"} and run.summary["swap"] is None
    assert side_by_side(run, imported(bert, RAF))["pair"]
    assert "--corpus" in refusal(plan_perplexity, run, None, bert.parent)


def test_a_roberta_is_fine_tuned_on_questions_and_measured_without_end_of_text_tokens(tmp_path, capsys):
    folder, data = save(reference("roberta"), tmp_path / "model"), squad_files.made_up(tmp_path / "SQuAD", train=16)
    finetune.squad(f"hf:{folder}", data=str(data), epochs=1, runs=tmp_path / "runs", as_json=True)
    assert len(json.loads(capsys.readouterr().out)["results"]) == 1
    (text := tmp_path / "text.txt").write_text(TEXT)
    (run,) = evaluate([plan_perplexity(imported(folder), [str(text)], tmp_path)])
    assert run.summary["text_tokens"] == len(bpe_tokenizer().tokenize(TEXT))


def test_a_bad_fine_tuning_is_refused_before_anything_is_imported(bert, tmp_path):
    for source, options, expected in (
        (f"hf:{bert}", {"train_size": "1000000"}, "too few for a train size of 1000000"),
        (f"hf:{bert}", {"tune": "activation"}, "gelu has none (use 'head' instead)"),
        ("hf:./nowhere", {}, "./nowhere: no such folder"),
        ("bert-base-uncased", {}, "a pretrained checkpoint is hf:bert-base-uncased"),
    ):
        assert expected in refusal(finetune.probes, source, tasks="probe_swap", runs=tmp_path / "runs", **options)
    assert not (tmp_path / "runs").exists()


@pytest.mark.slow
def test_a_study_of_a_pretrained_checkpoint(bert, study_file):
    def study(follow_up):
        axes = {"model.activation.name": ["gelu", "raf"]}
        return study_file(experiments=[{"recipe": f"hf:{bert}", "axes": axes, "follow_ups": [follow_up]}])

    assert "give it a corpus" in refusal(planned, study({"eval": "perplexity"}))
    settings = {"train_size": 8, "epochs": 1}
    path = study({"finetune": "probes", "tasks": ["probe_swap"], "seeds": [0, 1], "settings": settings})
    assert estimate(planned(path))["tokens"] == 0
    partial = carry_out(path, only=["gelu"]).report.read_text()
    assert "The results exclude" in partial
    report = carry_out(path).report.with_name("report.md").read_text()
    assert "| checkpoint |" in report
    assert "No verdict on raf" in report
    assert "figures/learned.svg" in report, "from fine-tuning, since the import itself has learned nothing"
    assert [line.state for line in status(planned(path))] == ["finished"] * 4


def test_a_mistral_gives_the_librarys_numbers_up_to_its_sliding_window(tmp_path, tiny_recipe):
    original = reference("mistral", sliding_window=40)
    run = imported(save(original, tmp_path / "model"))
    torch.testing.assert_close(load(run).eval().logits(TOKENS), original(TOKENS).logits, **CLOSE)
    assert "positions for 40 tokens" in refusal(imported, tmp_path / "model", "batch.length=41")
    for length in (40, 41):
        with sent_to((said := []).append):
            warm_start_recipe(tiny_recipe("gpt"), [f"batch.length={length}"], run)
        assert ("grows from 40 to 41 tokens" in " ".join(said)) == (length > 40)


@pytest.mark.parametrize("version", [4, 5])
def test_rotary_positions_are_read_as_either_version_of_the_library_writes_them(version):
    def read(**rope):
        as_in_4 = {"rope_theta": 5e5, "rope_scaling": rope or None}
        as_in_5 = {"rope_parameters": {"rope_theta": 5e5, "rope_type": "default", **rope}}
        return read_config({"model_type": "llama", **(as_in_4 if version == 4 else as_in_5)}, "config.json")

    assert read().model["rope_theta"] == 5e5
    assert "'linear' is not supported" in refusal(read, rope_type="linear", factor=2.0)
