"""A GPT is fine-tuned on its last real token, and computes what transformers' classifiers do."""

import json
import pickle
import string
from dataclasses import replace

import numpy as np
import pytest
import torch
import transformers
import yaml

import actbench
from actbench.config import FinetuneSettings
from actbench.config.schema import GptSection
from actbench.data.tasks.base import Example
from actbench.data.tasks.encoding import decoder_tokenizer
from actbench.data.tasks.squad import load_squad
from actbench.data.tokens.tokenizer import load as load_tokenizer
from actbench.evaluation.load import load, load_any, settings_of, with_head
from actbench.evaluation.predict import encode_examples, predict
from actbench.nn.build import build
from actbench.nn.gpt import GptClassifier
from actbench.nn.heads import Classifier
from actbench.store import Run
from actbench.training.finetuning.plan import plan_finetuning
from actbench.training.hf.export_model import export_model
from support.checkpoints import imported, reference, save
from support.commands import command
from support.faults import refusal
from support.model_sections import randomized
from support.nli_files import mnli
from support.pretraining import train
from support.squad_files import made_up
from support.studies import carry_out, experiment, finetuning
from support.tiny import write_recipe
from support.toy_finetuning import CLASSES, finetuned, plans, toy_data

LENGTHS = torch.tensor([1, 7, 19, 12])
MOE = {"experts": 4, "top_k": 2, "d_expert": 16}


def padded_batch(width, pad=1):
    """The same four sequences, padded on the right to `width` tokens, and their mask."""
    tokens = torch.full((len(LENGTHS), width), pad)
    tokens[:, :19] = torch.randint(4, 200, (len(LENGTHS), 19), generator=torch.Generator().manual_seed(0))
    mask = torch.arange(width) < LENGTHS[:, None]
    return tokens.masked_fill(~mask, pad), mask


@pytest.mark.parametrize("kind", ["gpt2", "llama"])
@torch.no_grad()
def test_the_logits_are_those_of_transformers_whatever_the_padding(tmp_path, kind):
    folder = save(reference(kind), tmp_path / kind)
    run = imported(folder)
    ours = with_head(load(run), run.recipe, CLASSES, seed=0).eval()
    theirs = transformers.AutoModelForSequenceClassification.from_pretrained(folder, pad_token_id=1).eval()
    assert not ours.classifier.dense.weight.any(), "a new head starts at zero"
    ours.classifier.dense.load_state_dict(theirs.score.state_dict())
    expected = theirs(*padded_batch(19)[:1], attention_mask=padded_batch(19)[1]).logits
    for width, pad in ((19, 1), (45, 77)):
        tokens, mask = padded_batch(width, pad)
        torch.testing.assert_close(ours(tokens, None, mask), expected, rtol=1e-4, atol=1e-5)
        on_the_left = (torch.arange(width) + LENGTHS[:, None]) % width
        left_padded = ours(tokens.gather(1, on_the_left), None, mask.gather(1, on_the_left))
        torch.testing.assert_close(left_padded, expected, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize(
    "changes",
    [
        {"layout": "gpt2", "d_ff": 64},
        {"layout": "llama", "recency_bias": True, "copying_heads": 1, "d_ff": 64},
        {"layout": "llama", "moe": MOE, "qk_norm": True},
        {"layout": "llama", "attention": "rebased", "d_ff": 64},
        {"layout": "hybrid"},
    ],
)
@pytest.mark.parametrize("with_gradients", [False, True])  # which take different kernels
def test_every_kind_of_gpt_classifies_the_state_that_it_has_without_padding(changes, with_gradients):
    section = GptSection(family="gpt", n_layers=2, d_model=32, n_heads=4, dropout=0.0, **changes)
    model = randomized(GptClassifier(build(section, 200, 21, seed=0), Classifier(32, 3, 0.0, bias=False)))
    tokens, mask = padded_batch(21)
    alone = [model.encoder.encode(row[None, :length])[0, -1] for row, length in zip(tokens, LENGTHS, strict=True)]
    with torch.set_grad_enabled(with_gradients):
        torch.testing.assert_close(
            model(tokens, None, mask), model.classifier(torch.stack(alone)), rtol=1e-4, atol=1e-4
        )


def test_a_pair_is_separated_by_the_end_of_text_and_an_empty_text_has_a_token(decoder):
    tokenizer = load_tokenizer(decoder.file("tokenizer.json"))
    river, stone = tokenizer.encode("the river").ids, tokenizer.encode("a stone").ids
    end = tokenizer.token_to_id("<|endoftext|>")
    examples = [Example("the river", None, 0), Example("the river", "a stone", 1), Example("", None, 0)]
    encoded = encode_examples(decoder, FinetuneSettings(), examples)
    rows = [row.tolist() for row in np.split(encoded.tokens, encoded.offsets[1:-1])]
    assert rows == [river, [*river, end, *stone], [end]]


@pytest.mark.slow
@pytest.mark.parametrize(
    "model", [{"activation": {"name": "poly_norm"}}, {"layout": "llama", "moe": MOE, "d_ff": None}]
)
def test_a_gpt_learns_a_task(tmp_path, corpus_file, model):
    parent = train(write_recipe(tmp_path, corpus_file, "gpt", model=model, budget={"steps": 2}))
    run = finetuned(parent, tmp_path / "tuned", train_size=None, epochs=20, lr=5e-3)
    first_epoch = next(row for row in run.metrics() if row["kind"] == "epoch")
    assert first_epoch["loss"] == pytest.approx(np.log(2), abs=0.1), "the task's loss alone"
    assert run.summary["headline"]["value"] >= 0.9


def test_white_space_around_a_text_is_not_read(decoder):
    clean = [Example("the river", None, 0), Example("the river", "a stone", 1)]
    spaced = [Example("the river ", None, 0), Example(" the river\n", "\ta stone\N{NO-BREAK SPACE}", 1)]
    first, second = (encode_examples(decoder, FinetuneSettings(), examples) for examples in (clean, spaced))
    assert np.array_equal(first.tokens, second.tokens)


def test_only_runs_that_read_that_white_space_are_not_reused(encoder, decoder, tmp_path):
    clean = toy_data()  # its hashes are fixed, so the names of its runs are those that the spaced data had
    spaced = replace(clean, train=[replace(example, text_a=f"{example.text_a} ") for example in clean.train])
    for parent, n_distinct in ((encoder, 1), (decoder, 2)):
        both = [plans(parent, tmp_path, data=data)[0] for data in (clean, spaced)]
        assert len({plan.folder for plan in both}) == len({plan.data_hash for plan in both}) == n_distinct


def test_a_classifier_that_cannot_pad_is_not_exported(tmp_path):
    """A vocabulary of nanoGPT has characters alone."""
    letters = dict(enumerate(f" {string.ascii_lowercase}"))
    meta = {"vocab_size": len(letters), "itos": letters, "stoi": {letter: n for n, letter in letters.items()}}
    (tmp_path / "meta.pkl").write_bytes(pickle.dumps(meta))
    for seed, split in enumerate(("train", "val")):
        np.random.default_rng(seed).integers(0, len(letters), 2000, np.uint16).tofile(tmp_path / f"{split}.bin")
    recipe = write_recipe(tmp_path, tmp_path / "*.bin", "gpt", budget={"steps": 1})
    parent = train(recipe, f"tokenizer={{file: {tmp_path / 'meta.pkl'}}}")
    run = finetuned(parent, tmp_path / "runs", keep_weights=True)
    assert "no token for padding" in refusal(export_model, run, tmp_path / "exported")


@pytest.mark.parametrize("kind", ["gpt2", "llama", "wordpiece"])
def test_an_exported_classifier_gives_the_same_logits_for_texts_and_pairs(tmp_path, corpus_file, kind):
    if kind == "wordpiece":  # it has [PAD], but no end-of-text token
        parent = train(write_recipe(tmp_path, corpus_file, "gpt", tokenizer={"kind": kind}, budget={"steps": 1}))
    else:
        parent = imported(save(reference(kind), tmp_path / kind))
    run = finetuned(parent, tmp_path / "runs", keep_weights=True)
    export_model(run, tmp_path / "exported")
    classify = transformers.pipeline("text-classification", str(tmp_path / "exported"), device="cpu")
    for seconds in (None, ["a stone", "the other thing"]):
        firsts = ["the river", "the river holds a stone"]
        examples = [Example(first, seconds and seconds[i], 0) for i, first in enumerate(firsts)]
        ours = predict(load_any(run), encode_examples(run, settings_of(run), examples))
        theirs = classify.model(**classify.tokenizer(firsts, seconds, padding=True, return_tensors="pt")).logits
        np.testing.assert_allclose(np.stack(ours), theirs.detach(), rtol=1e-4, atol=1e-5)
        model, tokenizer = actbench.load(run.folder)
        without_mask = model(tokenizer(firsts, seconds, padding=True, return_tensors="pt")["input_ids"])
        np.testing.assert_allclose(np.stack(ours), without_mask.detach(), rtol=1e-4, atol=1e-5)


def test_the_default_learning_rate_falls_with_the_width_and_is_low_for_a_published_gpt(decoder, tmp_path, corpus_file):
    def lr(parent, **settings):
        return plan_finetuning(parent, [toy_data()], [0], FinetuneSettings(**settings), tmp_path)[0].settings.lr

    def trained(**sections):
        return train(write_recipe(tmp_path, corpus_file, "gpt", budget={"steps": 1}, **sections))

    assert [lr(decoder), lr(trained(model={"d_model": 192}))] == [1e-3, 4e-4]
    assert lr(imported(save(reference("gpt2"), tmp_path / "gpt2"))) == 1e-4
    assert [lr(decoder, lr=5e-5), lr(trained(finetuning={"lr": 2e-5}))] == [5e-5, 2e-5]


def test_what_a_gpt_cannot_do_is_refused(decoder, tmp_path, corpus_file):
    questions = load_squad("squad", made_up(tmp_path / "data"))
    assert "SQuAD needs a BERT" in refusal(plans, decoder, tmp_path, data=questions)
    llama = train(write_recipe(tmp_path, corpus_file, "gpt", model={"layout": "llama"}, budget={"steps": 1}))
    assert "the model has none" in refusal(plans, llama, tmp_path, tune="bitfit")
    scores = replace(toy_data(), task=replace(CLASSES, kind="regression", labels=(), metrics=("pearson",)))
    scores.facts["score"] = {"mean": 3.0, "sd": 1.0}
    run = finetuned(llama, tmp_path, data=scores, keep_weights=True)
    assert "has no bias" in refusal(export_model, run, tmp_path / "exported")


@pytest.mark.slow
def test_the_commands_fine_tune_a_gpt_and_predict_with_it(decoder, tmp_path):
    data, runs = mnli(tmp_path / "GLUE"), tmp_path / "runs"
    options = ("--data", data, "--epochs", 1, "--keep-weights", "--runs", runs, "--json")
    done = command("finetune", "glue", "--from", decoder.folder, "--tasks", "MNLI", *options)
    (result,) = json.loads(done.stdout)["results"]
    run = Run(runs / result["run"])
    dev = data / "MNLI" / "dev_matched.tsv"
    done = command("eval", "transfer", run.folder, "--task", "nli", "--data", dev, "--runs", runs, "--json")
    assert json.loads(done.stdout)["results"][0]["headline"] == result["headline"]
    command("eval", "predictions", run.folder, "--data", data, "-o", tmp_path / "out")
    assert len((tmp_path / "out" / "MNLI-m.tsv").read_text().splitlines()) == 1 + 7


@pytest.mark.slow
def test_a_study_fine_tunes_gpts(tmp_path, corpus_file):
    write_recipe(tmp_path, corpus_file, "gpt", budget={"steps": 1})
    follow_ups = [finetuning(tmp_path, tasks=("SST-2", "mrpc"))]
    study = {"name": "gpts", "title": "GPTs", "experiments": [experiment("gpt.yaml", follow_ups=follow_ups)]}
    (tmp_path / "study.yaml").write_text(yaml.safe_dump(study))
    outcome = carry_out(tmp_path / "study.yaml")
    assert (outcome.finished, outcome.failed) == (6, {})
    assert "sst2" in outcome.report.read_text()


def test_with_wordpiece_a_pair_is_separated_by_sep(encoder):
    assert decoder_tokenizer(encoder.file("tokenizer.json")).encode("a", "a").tokens == ["a", "[SEP]", "a"]
