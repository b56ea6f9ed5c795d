"""Pretrained checkpoints are imported and runs exported with the same logits as in `transformers`."""

import json
import logging
from functools import partial

import pytest
import torch
import transformers
from safetensors.torch import load_file, save_file
from tokenizers import decoders

import actbench
from actbench.cli.generate import generate
from actbench.evaluation.generation import complete
from actbench.evaluation.load import load
from actbench.evaluation.zero_shot.scoring import Scorer
from actbench.nn.build import skeleton
from actbench.training.hf.export_model import NEEDS_CODE, export_model, model_type
from support.checkpoints import LENGTH, WORDS, bpe_tokenizer, imported, reference, save
from support.commands import command
from support.faults import full_disk, refusal
from support.model_sections import act, bert_section, gpt_section
from support.pretraining import train

CLOSE = {"rtol": 1e-5, "atol": 1e-5}
IDS = torch.randint(5, len(WORDS), (2, LENGTH), generator=torch.Generator().manual_seed(1))
MINE = """
import torch

def clamped(gate, up):
    return gate.sigmoid() * (up.clamp(-7, 7) + 1)

class Awkward(torch.nn.Module):
    def __init__(self, width):
        super().__init__()
        self.register_buffer("order", torch.randperm(width))

    def forward(self, x):
        with torch.no_grad():
            mask = x > 0
        return mask * x.float() + torch.linspace(0, 1, x.shape[-1], device=x.device) * x[..., self.order].sin()

class Bounded(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.a, self.b, self.c = (torch.nn.Parameter(torch.tensor(0.25)) for _ in range(3))
        self.register_buffer("shift", torch.tensor(0.5), persistent=False)

    def forward(self, x):
        self.a.data.clamp_(0, 1)
        self.b.data = torch.clamp(self.b, 0, 2)
        with torch.no_grad():
            self.c.clamp_(0, 3)
        return self.a * x.relu() + self.b * x.tanh() + (x + self.c + self.shift).sin()

class Step(torch.autograd.Function):
    forward = staticmethod(lambda context, x: (x > 0).float())
    backward = staticmethod(lambda context, gradient: gradient)

class StraightThrough(torch.nn.Module):
    surrogate_gradient = True

    def forward(self, x):
        return Step.apply(x)

def branching(x):
    return x.relu() if x.isfinite().all() else x
"""


def exported(run, folder):
    """Loads the exported folder with `transformers`, as a user would."""
    facts = export_model(run, folder)
    auto = getattr(transformers, facts["class"])
    return auto.from_pretrained(folder, trust_remote_code=facts["trust_remote_code"]).eval()


load_classifier = partial(transformers.AutoModelForSequenceClassification.from_pretrained, trust_remote_code=True)


def swapped(folder, kind, activation):
    (folder / "mine.py").write_text(MINE)
    activation = activation.replace("mine.py", str(folder / "mine.py"))
    return imported(save(reference(kind), folder / "model"), f"model.activation={activation}")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["gpt2", "llama", "arcee", "bert", "distilbert"])
def test_a_checkpoint_is_imported_and_exported_with_the_same_logits(tmp_path, kind):
    original = reference(kind)
    run, expected = imported(save(original, tmp_path / "model")), original(IDS)[0]
    model, tokenizer = actbench.load(run.folder)
    for gradients in (False, True):  # the two ways to compute attention
        with torch.set_grad_enabled(gradients):
            torch.testing.assert_close(model(IDS), expected, **CLOSE)
    if run.recipe.model.family == "gpt":  # GPT-2 ties its embeddings, the others do not
        assert sum(p.numel() for p in model.parameters()) == original.num_parameters()
    torch.testing.assert_close(exported(run, tmp_path / "copy")(IDS).logits, expected, **CLOSE)
    copy = transformers.AutoTokenizer.from_pretrained(tmp_path / "copy")
    assert copy("the house")["input_ids"] == tokenizer("the house")["input_ids"]
    if kind == "bert":
        pooled = transformers.AutoModel.from_pretrained(tmp_path / "copy")(IDS).pooler_output
        torch.testing.assert_close(pooled, original.bert(IDS).pooler_output, **CLOSE)


def test_a_published_decoder_reads_its_start_token_first(tmp_path):
    original = reference("llama", rope_theta=5e5)
    run = imported(save(original, tmp_path / "model"))
    scorer, ids = Scorer(run, load(run), 1), bpe_tokenizer()("the house")["input_ids"][:-1]
    assert scorer.encode("the", " house") == (ids[:2], ids[2:]) and scorer.encode("", "the").context == ids[:1] == [0]
    expected = original.generate(torch.tensor([ids]), max_new_tokens=6, do_sample=False)[0]
    assert "the house" + complete(scorer, "the house", (), 6) == scorer.tokenizer.decode(expected.tolist())
    export_model(run, tmp_path / "copy")
    config = json.loads((tmp_path / "copy" / "config.json").read_text())
    assert (config["bos_token_id"], config["rope_theta"]) == (0, 5e5), "transformers 4 reads the base there"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "activation"),
    [
        ("bert", "{name: raf, sharing: channel}"),
        ("gpt2", "{name: mine.py:Awkward}"),
        ("llama", "{name: mine.py:clamped}"),
        ("llama", "{name: glu, inner: raf}"),
    ],
)
def test_an_activation_that_transformers_lacks_is_exported_as_code(tmp_path, kind, activation):
    """The folder works without actbench, and its coefficients can be trained further."""
    run = swapped(tmp_path, kind, activation)
    (model, _), copy = actbench.load(run.folder), exported(run, tmp_path / "copy")
    torch.testing.assert_close(copy(IDS).logits, model(IDS), **CLOSE)
    assert "actbench" not in (tmp_path / "copy" / "modeling_actbench.py").read_text()
    assert any("numerator" in name for name, _ in copy.named_parameters()) == ("raf" in activation)
    classifier = load_classifier(tmp_path / "copy")
    torch.testing.assert_close(classifier.base_model(IDS)[0], copy.base_model(IDS)[0])
    assert classifier.config.to_dict().get("hidden_act", NEEDS_CODE) == NEEDS_CODE, "also when it is saved again"
    with pytest.raises(KeyError, match="trust_remote_code=True"):
        transformers.AutoModel.from_pretrained(tmp_path / "copy", trust_remote_code=False)
    if kind == "gpt2":  # on another device than the one that it was exported on
        assert copy.to("meta").transformer.h[0].mlp(torch.ones(2, 32, device="meta")).is_meta


@pytest.mark.slow
def test_a_model_made_from_an_exports_configuration_starts_as_the_activation_does(tiny_recipe, tmp_path):
    section = {"activation": {"name": "raf", "sharing": "channel"}}
    run = train(tiny_recipe("bert", model=section, budget={"steps": 3}))
    trained = exported(run, tmp_path / "copy")
    config = transformers.AutoConfig.from_pretrained(tmp_path / "copy")
    config.num_hidden_layers += 1
    new = transformers.AutoModelForMaskedLM.from_config(config, trust_remote_code=True)
    weights = load_file(tmp_path / "copy" / "model.safetensors")
    save_file({name: x for name, x in weights.items() if "act_fn" not in name}, tmp_path / "copy" / "model.safetensors")
    without_coefficients = load_classifier(tmp_path / "copy")

    x = torch.linspace(-3, 3, config.intermediate_size)[None]
    start = skeleton(run.recipe.model, 8, 8).layers[0].feed_forward.activation(x)
    for layer in (*new.bert.encoder.layer, *without_coefficients.bert.encoder.layer):
        assert torch.equal(layer.intermediate.intermediate_act_fn(x), start)
    assert not torch.equal(trained.bert.encoder.layer[0].intermediate.intermediate_act_fn(x), start)
    assert (tmp_path / "copy" / "modeling_actbench.py").stat().st_size < 20_000, "equal channels are written once"


@pytest.mark.slow
@pytest.mark.parametrize("name", ["Awkward", "Bounded"])
def test_a_users_buffers_and_constants_start_as_they_do_here(tmp_path, name):
    run = swapped(tmp_path, "gpt2", f"{{name: mine.py:{name}}}")
    config = exported(run, tmp_path / "copy").config
    new = transformers.AutoModelForCausalLM.from_config(config, trust_remote_code=True)
    original = load(run).layers[1].feed_forward
    x = torch.randn(2, original.width)
    torch.testing.assert_close(new.transformer.h[1].mlp.act(x), original.activation(x))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["raf", "poly_norm", "mine.py:Awkward", "mine.py:StraightThrough"])
def test_an_export_trains_only_if_its_gradient_is_the_originals(tmp_path, name):
    copy = exported(swapped(tmp_path, "gpt2", f"{{name: {name}}}"), tmp_path / "copy")
    assert copy(IDS).logits.isfinite().all()
    if name.endswith("StraightThrough"):
        with pytest.raises(RuntimeError, match="is for inference"):
            copy.train()(IDS)
    else:
        copy.train()(IDS, labels=IDS).loss.backward()
        assert copy.transformer.h[0].mlp.c_fc.weight.grad.norm() > 0


@pytest.mark.slow
def test_coefficients_that_are_clamped_in_place_stay_clamped_and_learn(tmp_path):
    copy = exported(swapped(tmp_path, "gpt2", "{name: mine.py:Bounded}"), tmp_path / "copy").train()
    coefficients = list(copy.transformer.h[0].mlp.act.parameters())
    for coefficient in coefficients:
        coefficient.data.fill_(9)
    (copy(IDS, labels=IDS).loss + copy(IDS, labels=IDS).loss).backward()
    assert [coefficient.item() for coefficient in coefficients] == [1, 2, 3]
    assert all(coefficient.grad != 0 for coefficient in coefficients)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "tasks"), [("gpt2", ["text-generation"]), ("bert", ["fill-mask", "text-classification"])]
)
def test_pipelines_support_an_export_and_other_models_keep_their_classes(tmp_path, monkeypatch, kind, tasks):
    export_model(swapped(tmp_path, kind, "{name: mish}"), tmp_path / "copy")
    errors = []
    monkeypatch.setattr(logging.getLogger("transformers.pipelines.base"), "error", errors.append)
    for task in tasks:
        pipeline = transformers.pipeline(task, str(tmp_path / "copy"), trust_remote_code=True)
        assert type(pipeline.model).__name__.startswith("Actbench") and not errors
    assert type(transformers.AutoModel.from_pretrained(tmp_path / "model")).__module__.startswith("transformers.models")


@pytest.mark.slow
def test_an_activation_that_branches_is_refused(tmp_path):
    run = swapped(tmp_path, "gpt2", "{name: mine.py:branching}")
    assert "cannot be exported" in refusal(export_model, run, tmp_path / "copy")
    assert actbench.runs(folder=run.folder.parent)["activation"].tolist() == ["branching"]


@pytest.mark.slow
@pytest.mark.parametrize(("positions", "becomes"), [("learned", "BertForMaskedLM"), ("rotary", "RoFormerForMaskedLM")])
def test_a_trained_deepnet_needs_no_code(tiny_recipe, tmp_path, positions, becomes):
    section = {"norm_placement": "deepnet", "activation": {"name": "gelu"}, "positions": positions}
    run = train(tiny_recipe("bert", model=section, budget={"steps": 2}))
    (model, _), copy = actbench.load(run.folder), exported(run, tmp_path / "copy")
    assert type(copy).__name__ == becomes
    torch.testing.assert_close(copy(IDS[:, :9]).logits, model(IDS[:, :9]), **CLOSE)


def test_attention_that_started_local_is_exported_with_its_biases(tiny_recipe, tmp_path):
    section = {"positions": "rotary", "attention_start": "local", "init_std": 0.1}
    run = train(tiny_recipe(model=section, budget={"steps": 1}))
    (model, _), copy = actbench.load(run.folder), exported(run, tmp_path / "copy")
    torch.testing.assert_close(copy(IDS[:, :9]).logits, model(IDS[:, :9]), **CLOSE)


@pytest.mark.slow
def test_a_roformer_with_its_own_activation_classifies_and_is_saved_again(tiny_recipe, tmp_path):
    run = train(tiny_recipe(model={"activation": {"name": "mish"}, "positions": "rotary"}, budget={"steps": 1}))
    export_model(run, tmp_path / "copy")
    (model := load_classifier(tmp_path / "copy")).save_pretrained(tmp_path / "again")
    assert type(model).__name__ == "ActbenchRoFormerForSequenceClassification"
    torch.testing.assert_close(load_classifier(tmp_path / "again")(IDS[:, :9]).logits, model(IDS[:, :9]).logits)


def test_what_transformers_has_no_model_for_is_refused_by_key():
    for section, key in (
        (bert_section(norm_placement="pre"), "norm_placement"),
        (gpt_section(qk_norm=True), "qk_norm"),
        (gpt_section(recency_bias=True), "recency_bias"),
        (gpt_section(copying_heads=1), "copying_heads"),
        (gpt_section(layout="gpt2", activation=act("swiglu")), "activation"),
        (gpt_section(activation_overrides=[{"layers": 0, "name": "swiglu"}]), "activation_overrides"),
    ):
        assert f"model.{key}: transformers has no" in refusal(model_type, section)


def test_the_command_writes_a_readable_folder_with_a_card(decoder, tmp_path):
    folder = tmp_path / "exported"
    command("runs", "export", decoder.folder, "--to-hf", folder)
    assert {path.stat().st_mode & 0o444 for path in folder.iterdir()} == {0o444}
    assert f"validation_loss: {decoder.summary['validation_loss']}" in (folder / "README.md").read_text()
    assert "exists already" in refusal(export_model, decoder, folder)


def test_generation_is_the_librarys_and_sampling_follows_the_seed(decoder, tmp_path, capsys):
    def continuation(**options):
        generate(str(decoder.folder), "The old house", 8, as_json=True, **options)
        return json.loads(capsys.readouterr().out)["text"]

    _, tokenizer = actbench.load(decoder.folder)
    ids = tokenizer("The old house", return_tensors="pt")["input_ids"]
    expected = exported(decoder, tmp_path / "copy").generate(ids, max_new_tokens=8, do_sample=False)
    assert continuation() == tokenizer.decode(expected[0, ids.shape[1] :], skip_special_tokens=True) != ""
    assert continuation(temperature=2) == continuation(temperature=2) != continuation(temperature=2, seed=1)
    assert continuation(temperature=1e-50) == continuation()
    assert "not UTF-8" in refusal(generate, str(decoder.folder), "caf\udce9")


def test_a_continuation_keeps_a_space_that_the_decoder_strips_from_the_start_of_a_text(decoder):
    scorer = Scorer(decoder, load(decoder), 1)
    (word,) = scorer.tokens(" river")
    scorer.model.head.logits = lambda state: torch.eye(word + 1)[word]
    scorer.tokenizer.decoder = decoders.Sequence([decoders.ByteLevel(), decoders.Strip(" ", left=1)])  # as Llama 2's
    assert complete(scorer, "The old", (), 2) == " river river"


def test_a_tilde_is_the_home_folder_in_a_runs_path_and_text_in_a_prompt(decoder, actbench, monkeypatch):
    monkeypatch.setenv("HOME", str(decoder.folder.parent))
    done = actbench("generate", f"~/{decoder.id}", "~/notes", "--max-tokens", "1", "--json", check=0)
    assert json.loads(done.stdout)["prompt"] == "~/notes"


def test_tables_for_notebooks(decoder, monkeypatch):
    folder = decoder.folder.parent
    assert actbench.runs("activation=gelu", folder)["run"].tolist() == [decoder.id]
    monkeypatch.setenv("ACTBENCH_RUNS", str(folder))
    metrics = actbench.Run(decoder.id).metrics()
    assert metrics[metrics["kind"] == "validation"]["loss"].iloc[-1] == decoder.summary["validation_loss"]


@pytest.mark.parametrize("size", [3_000, 50_000], ids=["tokenizer", "weights"])
def test_a_full_disk_names_the_folder_and_leaves_nothing(decoder, tmp_path, size):
    with full_disk(size), pytest.raises(OSError, match="File too large") as caught:
        export_model(decoder, tmp_path / "model")
    assert caught.value.filename == str(tmp_path / "model") and not list(tmp_path.iterdir())
