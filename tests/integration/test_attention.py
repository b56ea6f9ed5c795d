"""The function in attention is trained, compared and reported as an activation is."""

import csv
import math
from pathlib import Path

import pytest

from actbench.analysis import two_runs
from actbench.analysis.results import compare_runs
from actbench.config import load_recipe
from actbench.evaluation.load import load
from actbench.report.tables.comparisons import main_table
from actbench.study import open_study
from actbench.training.hf.export_model import export_model
from support.faults import refusal
from support.pretraining import plan_run, train
from support.toy_finetuning import finetuned

RECALL = """
extends: rebased/recall-nano
corpus: {pairs: 2, examples: 4000}
tokenizer: {vocab_size: 300}
batch: {sequences: 64, length: 8}
budget: {steps: 150}
optimizer: {lr: 3e-3}
validation: {sequences: 100}
"""


@pytest.fixture(scope="module")
def recall_recipe(tmp_path_factory):
    path = tmp_path_factory.mktemp("recall") / "recall.yaml"
    path.write_text(RECALL)
    return path


@pytest.mark.slow
def test_the_hybrid_learns_from_the_listed_pairs_and_records_its_accuracy(recall_recipe):
    run = train(recall_recipe)
    model = load(run).eval()
    correct = 0
    for batch in plan_run(recall_recipe).validation_batches():
        predictions = model(batch["tokens"]).argmax(-1).gather(1, batch["at"])
        correct += (predictions == batch["targets"]).sum().item()
    assert run.summary["validation_accuracy"] == correct / 200 > 0.3  # without the pairs, it is 1 in 150
    assert run.summary["unigram_loss"] == pytest.approx(math.log(150))


@pytest.mark.slow
def test_a_study_of_recall_ends_with_verdicts_and_accuracies(actbench, study_file, recall_recipe, tmp_path):
    axes = {"model.attention": ["softmax", "rebased"], "seed": list(range(6)), "budget.steps": [2]}
    claim = {"text": "ReBased is better.", "activation": "rebased"}
    study = study_file(baseline="softmax", claim=claim, experiments=[{"recipe": str(recall_recipe), "axes": axes}])
    done = actbench("study", "run", study, check=0)
    said = " ".join((done.stdout + done.stderr).split())
    assert "differences from softmax in recall-nano, 6 pairs" in said
    (table,) = (tmp_path / "runs" / "small").rglob("main.csv")
    rows = list(csv.DictReader(table.read_text(encoding="utf-8").splitlines()))
    assert [row["activation"] for row in rows if row["accuracy_percent"]] == ["softmax", "rebased"]
    report = (tmp_path / "runs" / "small" / "report.md").read_text(encoding="utf-8")
    assert "recalled, %" in report and "at least 100 M" not in report
    run = "recall-nano-rebased-s0"
    assert "cannot read a text" in actbench("eval", "perplexity", run, check=2).stderr
    assert "no feed-forward blocks" in actbench("analyze", "rank", run, check=2).stderr
    assert "reads only numbers below 300" in actbench("generate", run, "2 300", check=2).stderr
    assert "only a model of text" in actbench("pretrain", "--recipe", recall_recipe, "--from", run, check=2).stderr
    assert "the axis model.attention" in actbench("try", "relu", "--recipe", recall_recipe, check=2).stderr
    assert "no activations to draw" in actbench("plot", "activations", run, check=2).stderr
    actbench("plot", "activations", run, "--form", "training", check=2)


def test_a_follow_up_that_needs_a_text_is_refused_before_training(study_file, recall_recipe, tmp_path):
    experiment = {"recipe": str(recall_recipe), "axes": {}, "follow_ups": [{"eval": "perplexity"}]}
    study = study_file(baseline="rebased", experiments=[experiment])
    assert "cannot read a text" in refusal(open_study, study, tmp_path / "runs")


@pytest.mark.slow
def test_each_pair_differs_in_the_activation_or_in_the_attention_but_not_in_both(tiny_recipe):
    recipe = tiny_recipe("gpt", budget={"steps": 1})
    runs = []
    for activation in ("gelu", "relu"):
        for attention in ("softmax", "based"):
            runs.append(train(recipe, f"model.activation.name={activation}", f"model.attention={attention}"))
    partners = {each.activation: each.against for each in compare_runs(runs, "gelu").comparisons}
    assert partners == {
        "relu": "gelu",
        "gelu (based attention)": "gelu",
        "relu (based attention)": "gelu (based attention)",
    }
    assert "is relative to gelu (based attention)" in str(main_table(compare_runs(runs, "gelu")).notes)
    assert two_runs.side_by_side(runs[0], runs[1])["pair"]
    assert "relu (based attention) against gelu" in two_runs.side_by_side(runs[0], runs[3])["why"]


@pytest.mark.parametrize(
    ("attentions", "compared", "message"),
    [
        (["softmax", "rebased"], "relu (rebased attention)", None),
        (["softmax", "rebased"], "gelu (rebased attention)", "'gelu' is the baseline"),
        (["softmax", "rebased"], "relu (rebase attention)", "did you mean 'relu (rebased attention)'"),
        (["softmax", "rebased"], "relu (based attention)", "no run has"),
        (["based", "rebased"], None, "gelu (based attention)"),
        (["based"], None, None),
    ],
)
def test_a_studys_labels_must_name_an_attention_that_it_trains(
    study_file, tiny_recipe, tmp_path, attentions, compared, message
):
    axes = {"model.attention": attentions, "model.activation.name": ["gelu", "relu"]}
    comparisons = [{"activation": compared, "against": "gelu"}] if compared else []
    study = study_file(comparisons=comparisons, experiments=[{"recipe": str(tiny_recipe("gpt")), "axes": axes}])
    if message is None:
        assert len(open_study(study, tmp_path / "runs").nodes) == 2 * len(attentions)
    else:
        assert message in refusal(open_study, study, tmp_path / "runs")


def test_a_bert_with_a_kernel_is_fine_tuned_but_not_exported(tiny_recipe, tmp_path):
    run = train(tiny_recipe("bert", budget={"steps": 2}), "model.attention=rebased", "hardware.precision=bf16")
    assert run.id.startswith("tiny-bert-gelu-rebased-s0-")
    assert load(run).layers[0].attention.query_norm.bias.any(), "the kernel learns"
    tuned = finetuned(run, tmp_path / "runs")
    assert tuned.status == "finished"
    message = refusal(export_model, run, tmp_path / "exported")
    assert message.endswith("transformers has no such model with rebased (pre-train with model.attention=softmax)")
    assert not (tmp_path / "exported").exists()


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("nano/gpt model.attention=rebase", "'rebased'"),
        ("nano/gpt model.attention=rebased model.qk_norm=true", "has its own norm"),
        ("nano/gpt model.activation.name=rebased", "set model.attention to rebased"),
        ("rebased/recall-nano corpus.examples=3", "corpus.examples: 3 are too few"),
        ("nano/bert corpus.source=recall corpus.pairs=4", "needs a GPT"),
        ("rebased/recall-nano model.activation.name=raf", "activation: layout hybrid has no feed-forward"),
        ("rebased/recall-nano model.d_ff=64", "d_ff: layout hybrid has no feed-forward"),
        ("rebased/recall-nano optimizer.activation.lr=0.1", "layout hybrid has no feed-forward"),
        ("rebased/recall-nano logging.ranks=true", "layout hybrid has no feed-forward"),
        ("rebased/recall-nano model.n_layers=3", "must be even"),
        ("rebased/recall-nano batch.separate_documents=true", "reads across documents"),
        ("rebased/recall-nano corpus.pairs=100", "batch.length of at least 400"),
        ("rebased/recall-nano corpus.pairs=1000 batch.length=4000", "vocab_size of at least 2002"),
        ("rebased/recall-nano tokenizer.file=vocab.txt", "tokenizer.file needs a text corpus"),
    ],
)
def test_a_setting_that_cannot_work_is_refused(arguments, message):
    name, *changes = arguments.split()
    assert message in refusal(load_recipe, Path(name), changes)
