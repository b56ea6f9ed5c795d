"""Mixtures, separate documents and batches: parts are drawn by weight, and a batch is a function of its number."""

import json
import re
from pathlib import Path

import numpy as np
import pytest
import torch

from actbench.config import load_recipe
from actbench.config.corpus import FilesCorpus
from actbench.config.schema import GptSection, TokenizerSection
from actbench.data.tokens import batches, packing
from actbench.data.tokens import tokenizer as tokenizing
from actbench.data.tokens.batches import BLOCK, CausalSequences, Mixed, TrainingStream, fixed_batches, sequences_for
from actbench.messages import sent_to
from actbench.nn.build import build
from actbench.nn.dropout import set_keys
from actbench.training.plan import plan
from support.faults import refusal
from support.pretraining import plan_run
from support.recipe_text import GOOD, the_problem

LENGTHS, WEIGHTS = [5000, 300], [0.7, 0.3]


def test_every_position_of_a_mixture_can_be_sought_and_an_epoch_has_each_sequence_once():
    order, sought = Mixed(LENGTHS, WEIGHTS, seed=3), Mixed(LENGTHS, WEIGHTS, seed=3)
    forward = [order.at(position) for position in range(3 * BLOCK)]
    for position in range(3 * BLOCK - 1, 0, -499):
        n_second = sum(sample >= LENGTHS[0] for _, sample in forward[:position])
        assert sought.at(position) == forward[position]
        assert sought.samples_before(position) == [position - n_second, n_second]
    assert [Mixed(LENGTHS, WEIGHTS, seed=4).at(position) for position in range(50)] != forward[:50]
    epochs = [[sample for epoch, sample in forward if epoch == number and sample >= 5000] for number in range(3)]
    assert all(sorted(epoch) == list(range(5000, 5300)) for epoch in epochs) and epochs[0] != epochs[1]


def test_the_order_of_one_corpus_never_changes():
    """Or every run that was trained would be another experiment."""
    order = batches.Shuffled(1000, 7)
    expected = {0: (0, 605), 1: (0, 111), 999: (0, 122), 1000: (1, 594), 2001: (2, 40)}
    assert {position: order.at(position) for position in expected} == expected


def test_a_part_that_cannot_be_drawn_is_named():
    assert "corpus.parts.1: its held-out data is shorter" in refusal(batches.without_repeats, [1000, 0], WEIGHTS)
    assert "corpus.parts.1: its training data is shorter" in refusal(Mixed, [100, 0], WEIGHTS, 0)
    assert "corpus.parts.1: its weight is less than one in 4,096" in refusal(Mixed, LENGTHS, [0.9999, 0.0001], 0)


@pytest.fixture
def mixed(write):
    """Loads, with overrides, a recipe of much prose and little arithmetic, half and half; returns it and its tokens."""
    texts = {
        "a.jsonl": [f"The river of the {n}th stone house. " * 8 for n in range(300)],
        "b.jsonl": [f"{n} + {n} = {2 * n}; " * 8 for n in range(60)],
    }
    for name, lines in texts.items():
        write("".join(json.dumps({"text": text}) + "\n" for text in lines), name)
    recipe = {
        "name": "mixed",
        "model": {"family": "gpt", "n_layers": 1, "d_model": 16, "n_heads": 2, "d_ff": 32},
        "corpus": {"source": "mixture", "parts": [{"weight": 2, "source": "files", "files": [name]} for name in texts]},
        "tokenizer": {"vocab_size": 400},
        "batch": {"sequences": 16, "length": 32},
        "budget": {"steps": 3},
        "validation": {"fraction": 0.1},
    }
    path = write(json.dumps(recipe))

    def load(*overrides):
        loaded = load_recipe(path, overrides)
        return loaded, packing.prepare_recipe(loaded)[0]

    return load


def test_parts_are_packed_as_each_alone(mixed):
    _, data = mixed()
    section = TokenizerSection(file=str(data.tokenizer_file))
    alone = [packing.prepare(FilesCorpus(source="files", files=[f"{x}.jsonl"]), section, 0.1) for x in "ab"]
    assert np.array_equal(data.train, np.concatenate([part.train for part in alone]))
    assert np.array_equal(data.validation, np.concatenate([part.validation for part in alone]))
    assert [part["splits"] for part in data.facts["parts"]] == [part.facts["splits"] for part in alone]


def test_validation_on_little_text_is_warned_of(mixed):
    with sent_to((said := []).append):
        plan(mixed("corpus.parts.1.weight=20")[0], Path("runs"))
    assert sum("held-out sequences are scored" in line for line in said) == 1


def test_a_faulty_part_is_named(mixed):
    Path("b.jsonl").write_text('{"txt": "a"}\n')
    assert "b.jsonl:1: corpus.parts.1.text_field: no field 'text'" in refusal(mixed)
    Path("b.jsonl").unlink()
    assert "b.jsonl: corpus.parts.1.files: no such file" in refusal(mixed)


BERT = ("model={family: bert, n_layers: 1, d_model: 16, n_heads: 2, d_ff: 32}", "tokenizer.kind=wordpiece")


@pytest.mark.parametrize("changes", [(), BERT], ids=["gpt", "bert"])
def test_batches_hold_parts_by_weight_and_no_sequence_spans_two(mixed, changes):
    recipe, data = mixed(*changes)
    split, end = sequences_for(recipe, data), data.facts["parts"][0]["splits"]["train"]["tokens"]
    starts = split.train.starts[[split.order.at(position)[1] for position in range(BLOCK)]]
    assert (starts >= end).sum() == BLOCK // 2
    assert not ((split.train.starts < end) & (split.train.starts + 30 > end)).any()
    held_out, end = split.validation.starts, data.facts["parts"][0]["splits"]["validation"]["tokens"]
    assert 2 * (held_out >= end).sum() == len(held_out) == len(set(held_out))
    tokenizer = tokenizing.load(data.tokenizer_file)
    assert len(tokenizer.encode(" river +").ids) == 2, "the tokenizer was trained on both"


def test_weights_are_part_of_a_runs_identity_and_paths_are_not(mixed):
    loaded = f"tokenizer.file={mixed()[1].tokenizer_file}"
    Path("c.jsonl").write_bytes(Path("a.jsonl").read_bytes())
    recipe, _ = mixed(loaded)
    assert mixed(loaded, "corpus.parts.0.files=[c.jsonl]")[0].identity() == recipe.identity()
    other, data = mixed(loaded, "corpus.parts.0.weight=6")
    assert other.identity() != recipe.identity()
    assert not data.built and [part["weight"] for part in data.facts["parts"]] == [0.75, 0.25], "not the cached ones"


def test_a_run_records_how_often_each_part_was_read(actbench, mixed):
    done = actbench("pretrain", "-r", "r.yaml", "--json", "--set", "hardware.compile=never", check=0)
    mixture = json.loads(done.stdout)["mixture"]
    assert sum(part["sequences"] for part in mixture.values()) == 48
    assert 0 < mixture["0"]["epochs"] < mixture["1"]["epochs"]
    (scored,) = json.loads(actbench("eval", "perplexity", "mixed", "--json", check=0).stdout)["results"]
    assert scored["loss"] == pytest.approx(json.loads(done.stdout)["validation_loss"], abs=1e-5), "weighted alike"


@pytest.mark.parametrize("layout", ["llama", "gpt2"])
@pytest.mark.parametrize("mode", ["training", "dropout", "no gradient"])
def test_a_token_changes_the_losses_of_its_document_alone(layout, mode):
    sizes = {"n_layers": 2, "d_model": 32, "n_heads": 2, "d_ff": 64, "dropout": 0.1 * (mode == "dropout")}
    gpt = build(GptSection(family="gpt", layout=layout, init_std=0.3, **sizes), 50, 64, 0).train(mode == "dropout")
    set_keys(gpt, 0, 0)

    def losses(token):
        tokens = np.random.default_rng(0).integers(1, 50, 65)
        tokens[[12, 15, 30]] = 0, token, 0  # the second of three documents has it
        batch = CausalSequences(tokens, 64, separator=0).batch(np.array([0]), [()])
        with torch.set_grad_enabled(mode != "no gradient"):
            logits = gpt.head.logits(gpt.encode(batch["tokens"], batch["documents"]))
        return torch.nn.functional.cross_entropy(logits[0], batch["targets"][0], reduction="none")

    # The position before the changed token predicts it; a separator predicts its document's first token.
    assert (losses(1) != losses(2)).nonzero().flatten().tolist() == [*range(14, 30)]


def test_training_and_measuring_keep_documents_apart(actbench, tiny_recipe, tmp_path, write):
    assert "batch.separate_documents needs a GPT" in the_problem(write(GOOD), "batch.separate_documents=true").message
    recipe = tiny_recipe("gpt", batch={"sequences": 8, "length": 32, "separate_documents": True})
    assert load_recipe(recipe, ["batch.separate_documents=false"]).identity() != load_recipe(recipe).identity()
    actbench("pretrain", "-r", recipe, check=0)
    (run,) = [path.name for path in (tmp_path / "runs").iterdir() if path.is_dir()]
    actbench("eval", "perplexity", run, check=0)


TOKENS = np.random.default_rng(0).integers(5, 1000, 30_000).astype(np.uint16)


def masked(length=32):
    return batches.MaskedSequences(TOKENS, length, cls_id=2, sep_id=3, masking=batches.Masking(0.15, 4, 1000))


def test_batches_are_a_function_of_seed_and_position():
    stream, *parts = (TrainingStream(masked(), 12, seed=3) for _ in range(4))
    for number, part in enumerate(parts):
        part.shard(number, 3)
    for position in (0, 5, 82, 200):  # 82 batches an epoch: across its end, and in the next ones
        batch = stream.batch(position)
        rows = [part.batch(position) for part in parts]
        assert all(torch.equal(torch.cat([row[key] for row in rows]), value) for key, value in batch.items())
    assert not torch.equal(stream.batch(0)["tokens"], TrainingStream(masked(), 12, seed=4).batch(0)["tokens"])


def test_an_epoch_sees_each_sequence_once_and_the_next_in_another_order_with_other_masks():
    epochs = [TrainingStream(masked(), len(masked()), seed=0).batch(epoch) for epoch in range(2)]
    first, second = (
        batch["tokens"].scatter(1, batch["masked"], batch["targets"])[:, 1:-1].tolist() for batch in epochs
    )
    assert sorted(first) == sorted(second) == sorted(TOKENS.reshape(-1, 30).tolist()) and first != second
    assert not torch.equal(epochs[0]["masked"][0], epochs[1]["masked"][second.index(first[0])])


def test_masking_is_berts():
    batch = masked(length=130).batch(np.arange(200), [("key", i) for i in range(200)])
    tokens, targets = batch["tokens"].gather(1, batch["masked"]), batch["targets"]
    assert targets.shape == (200, round(0.15 * 128))
    assert (tokens == 4).float().mean().item() == pytest.approx(0.8, abs=0.02)
    assert (tokens == targets).float().mean().item() == pytest.approx(0.1, abs=0.02)
    assert batch["masked"].min() >= 1 and batch["masked"].max() <= 128, "[CLS] and [SEP] are never masked"


def test_causal_targets_are_the_next_tokens_and_no_token_is_lost_between_sequences():
    batch = CausalSequences(TOKENS, 32).batch(np.array([0, 1]), [(), ()])
    assert batch["targets"].flatten().tolist() == TOKENS[1:65].tolist()
    assert batch["tokens"].flatten().tolist() == TOKENS[:64].tolist()


def test_validation_does_not_depend_on_the_batch_size():
    large, small = (torch.cat([b["tokens"] for b in fixed_batches(masked(), size, 70)]) for size in (50, 16))
    assert len(large) == 70 and torch.equal(large, small)


def test_too_little_held_out_text_gets_a_hint_that_helps(tiny_recipe, write):
    rows = [json.dumps({"text": f"The river of the {n}th stone house."}) + "\n" for n in range(200)]
    recipe = tiny_recipe("gpt", corpus={"files": [str(write("".join(rows), "train.jsonl"))]}, batch={"sequences": 1})
    small = ("validation.fraction=0.02", "batch.length=200")
    fraction = re.search(r"raise validation.fraction to ([0-9.]+),", refusal(plan_run, recipe, *small))[1]
    assert len(plan_run(recipe, "batch.length=200", f"validation.fraction={fraction}").validation) > 0
    assert "tokens: use a larger corpus, or lower batch.length" in refusal(plan_run, recipe, "batch.length=2000")
    write(rows[0].replace("river", "wind"), "valid.jsonl")
    assert "(give a longer validation file" in refusal(plan_run, recipe, "corpus.files=['*.jsonl']")
