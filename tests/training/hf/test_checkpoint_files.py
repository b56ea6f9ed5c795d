"""The files of pretrained checkpoints as people have them: what is read, downloaded and refused."""

import json
import pickle
import subprocess
import sys

import pytest
import torch
from safetensors.torch import load_file, save_file
from tokenizers import Tokenizer
from transformers import AutoTokenizer

import actbench
from actbench.data.tasks.base import Answer, Example, Question
from actbench.data.tasks.encoding import encode, windows_of
from actbench.store import identity_hash
from actbench.training.hf.import_model import plan_checkpoint
from actbench.training.hf.pretrained import open_checkpoint
from support.checkpoints import BPE_IDS, MERGES, RAF, WORDS, bpe_tokenizer, imported, reference, save
from support.faults import refusal
from support.hub_stand_in import COMMIT, HubStandIn


def pickle_weights(folder, weights):
    """Replaces model.safetensors by a pytorch_model.bin."""
    torch.save(weights, folder / "pytorch_model.bin")
    (folder / "model.safetensors").unlink()


def with_two_tokenizer_files(folder, merges=MERGES):
    for file in folder.glob("tokenizer*"):
        file.unlink()
    (folder / "vocab.json").write_text(json.dumps(BPE_IDS))
    (folder / "merges.txt").write_text("\n".join(["#version: 0.2", *merges, ""]), encoding="utf-8")
    return folder


@pytest.fixture
def sharded(tmp_path):
    folder = save(reference(), tmp_path / "sharded")
    (folder / "model.safetensors").unlink()
    reference().save_pretrained(folder, max_shard_size="20KB")
    return folder


@pytest.mark.slow
def test_old_and_sharded_files_give_the_same_weights(sharded, tmp_path):
    """Old checkpoints are pickled, call their norms' parameters gamma and beta, and have no model_type."""
    old, index = save(reference(), tmp_path / "old", model_type=None), sharded / "model.safetensors.index.json"
    weights = load_file(old / "model.safetensors")
    for new, former in (("Norm.weight", "Norm.gamma"), ("Norm.bias", "Norm.beta")):
        weights = {name.replace(new, former): tensor for name, tensor in weights.items()}
    pickle_weights(old, weights)
    for file in (old / "config.json", index):
        file.write_text(file.read_text(), encoding="utf-8-sig")
    runs = [imported(folder) for folder in (old, sharded, save(reference(), tmp_path / "new"))]
    assert len({run.manifest["files"]["model.safetensors"] for run in runs}) == 1


def with_tensors(folder, tensors):
    file = folder / "model.safetensors"
    save_file(load_file(file) | tensors, file)
    return folder


def test_weights_that_the_configuration_leaves_out_are_refused(tmp_path):
    shorter = save(reference("gpt2"), tmp_path / "shorter", n_layer=1)
    assert "the weights have 2 layers, and config.json has 1" in refusal(imported, shorter)
    pickle_weights(shorter, load_file(shorter / "model.safetensors"))
    assert "the weights have 2 layers" in refusal(imported, shorter)

    slope = "transformer.h.1.mlp.act.slope"
    assert slope in refusal(imported, with_tensors(save(reference("gpt2"), tmp_path / "own"), {slope: torch.ones(1)}))
    adapted = save(reference("gpt2"), tmp_path / "adapted")
    (adapted / "adapter_config.json").write_text("{}")
    assert "adapter" in refusal(imported, adapted)
    assert not list(tmp_path.glob("runs/*/manifest.json"))


def test_the_constants_that_old_checkpoints_store_are_not_taken_for_weights(tmp_path):
    masks = {f"transformer.h.0.attn.{name}": torch.ones(1) for name in ("bias", "masked_bias")}
    assert imported(with_tensors(save(reference("gpt2"), tmp_path / "gpt2"), masks)).status == "finished"
    frequencies = {"model.layers.0.self_attn.rotary_emb.inv_freq": torch.ones(4)}
    assert imported(with_tensors(save(reference("llama"), tmp_path / "llama"), frequencies)).status == "finished"


def test_a_folder_that_was_saved_after_a_swap_is_not_read_as_the_original(tmp_path):
    model = reference("gpt2")
    actbench.swap(model, "relu2")  # without coefficients, so that only its record tells
    assert "actbench.restore" in refusal(imported, save(model, tmp_path / "swapped"))


@pytest.mark.parametrize("file", ["config.json", "tokenizer_config.json"])
@pytest.mark.parametrize("name", ["BertJapaneseTokenizer", "OurOwnTokenizer"])
def test_a_tokenizer_that_is_named_is_not_replaced_by_berts(file, name, tmp_path):
    folder = save(reference(), tmp_path / "model")
    (folder / "tokenizer_config.json").write_text('{"word_tokenizer_type": "basic"}')
    settings = json.loads((folder / file).read_text())
    (folder / file).write_text(json.dumps(settings | {"tokenizer_class": name}))
    assert f"tokenizer_class: {name}" in refusal(imported, folder)


def test_a_tokenizer_with_its_own_code_is_refused_and_berts_own_class_is_read(tmp_path):
    folder = save(reference(), tmp_path / "model", tokenizer_class="BertTokenizerFast")
    assert open_checkpoint(str(folder)).tokenizer().encode("The ant").tokens[1:-1] == ["the", "a", "##n", "##t"]
    (folder / "tokenizer_config.json").write_text('{"auto_map": {"AutoTokenizer": ["own.Tokenizer", null]}}')
    assert "custom code" in refusal(imported, folder)


def test_a_model_that_does_not_fit_the_memory_is_refused_before_it_is_read(tmp_path, monkeypatch):
    model = reference("gpt2")
    folder = save(model, tmp_path / "model")
    n_bytes = 4 * model.num_parameters()
    monkeypatch.setattr("actbench.training.runtime.footprint.machine_bytes", lambda: int(2.5 * n_bytes))
    assert imported(folder).status == "finished"
    assert "this machine has" in refusal(plan_checkpoint, str(folder), [RAF], tmp_path), "a swap needs a third copy"
    monkeypatch.setattr("actbench.training.runtime.footprint.machine_bytes", lambda: int(1.5 * n_bytes))
    assert f"{model.num_parameters():,} parameters" in refusal(plan_checkpoint, str(folder), [], tmp_path)


def test_a_pointer_to_weights_is_told(tmp_path):
    folder = save(reference("gpt2"), tmp_path / "model")
    (folder / "model.safetensors").write_text("version https://git-lfs.github.com/spec/v1\noid sha256:0\nsize 9\n")
    assert "git lfs pull" in refusal(imported, folder)


def test_a_truncated_or_missing_shard_is_named(sharded):
    (shard,) = sharded.glob("*-00002-of-*")
    shard.write_bytes(shard.read_bytes()[:-100])
    assert refusal(imported, sharded).startswith(f"{shard}: the weights do not load")
    shard.unlink()
    assert f"{shard.name}, which model.safetensors.index.json names, is missing" in refusal(imported, sharded)


CASED = [*WORDS[:5], "The", "Wind", "caf\u00e9", "\u98ce", *WORDS[5:]]


@pytest.mark.parametrize(
    ("words", "settings", "lowercase"),
    [
        (CASED, {}, False),
        (CASED, {"do_lower_case": False, "strip_accents": True}, False),
        (CASED, {"do_lower_case": True}, True),
        (WORDS, {}, True),
        (WORDS, {"strip_accents": False, "tokenize_chinese_chars": False}, True),
    ],
)
def test_a_berts_texts_are_tokenised_as_by_the_library(tmp_path, words, settings, lowercase):
    folder, text = save(reference(vocab_size=len(words)), tmp_path), "The wind, the Wind, a caf\u00e9 in \u98ce\u98ce"
    (folder / "vocab.txt").write_text("\n".join(words), encoding="utf-8")
    expected = AutoTokenizer.from_pretrained(folder, **{"do_lower_case": lowercase, **settings})
    (folder / "vocab.txt").write_text("\ufeff" + "\r\n".join([*words, "", " "]), encoding="utf-8")
    for _ in ("vocab.txt", "tokenizer.json"):
        (folder / "tokenizer_config.json").write_text(json.dumps(settings))
        tokenizer = Tokenizer.from_str(open_checkpoint(str(folder)).tokenizer().to_str())
        assert tokenizer.encode(text).ids == expected(text)["input_ids"] and tokenizer.get_vocab_size() == len(words)
        expected.save_pretrained(folder)


@pytest.mark.slow
@pytest.mark.parametrize("change", [lambda folder: folder, with_two_tokenizer_files], ids=["one file", "two files"])
def test_a_robertas_inputs_are_the_librarys(tmp_path, change):
    file, library = imported(change(save(reference("roberta"), tmp_path / "m"))).file("tokenizer.json"), bpe_tokenizer()
    for a, b in (
        ("The other house, in  the wind.", "Na\u00efve caf\u00e9? A longer second text that has to be truncated."),
        (" A text that begins after a space", None),
        ("The <mask> is one token </s>", "and <|endoftext|> is none."),
    ):
        encoded = encode(file, [Example(a, b, 0.0)], 40)
        assert encoded.tokens.tolist() == library(a.strip(), b, truncation=True, max_length=40)["input_ids"]
        assert not encoded.segments.any() and encoded.pad == BPE_IDS["<pad>"]
    question = Question("q", " Which is there? ", "\n The other house, in the wind. ", (Answer("house", 12),))
    windows = windows_of(file, [question], 64, 64, 128)
    assert windows.tokens.tolist() == library(question.text.strip(), question.context.strip())["input_ids"]
    first, last = windows.labels[0].astype(int) - windows.texts[0]
    assert question.context[windows.characters[0][first, 0] : windows.characters[0][last, 1]] == "house"
    short = windows_of(file, [Question("q", "b c d f g k", "x y z " * 30, ())], 17, 64, 128)
    assert max(short.lengths) == 17 and set(short.texts) == {9}, "<s>, 6 of the question, and two </s>"


def test_a_roberta_gets_a_prefix_space_where_its_settings_say_so(tmp_path):
    folder = with_two_tokenizer_files(save(reference("roberta"), tmp_path / "model"))
    (folder / "tokenizer_config.json").write_text(json.dumps({"add_prefix_space": True}))
    encoded = encode(imported(folder).file("tokenizer.json"), [Example("the", None, 0.0)], 16)
    assert encoded.tokens.tolist() == [BPE_IDS[token] for token in ("<s>", "\u0120the", "</s>")]


def test_the_files_content_decides_which_run_it_is(tmp_path):
    def has_released_id(folder):
        plan = plan_checkpoint(str(folder), (), tmp_path)
        identity = {"kind": "import", "recipe": plan.recipe.identity(), "data": plan.origin["sha256"], "code": {}}
        return plan.run.id.endswith(identity_hash(identity))

    bert = save(reference(), tmp_path / "bert")
    assert has_released_id(bert)
    (bert / "vocab.txt").write_text("\n".join([*WORDS[:-1], "The"]))
    assert not has_released_id(bert), "released versions read it as if it were uncased"
    ids = []
    for number, merges in enumerate((MERGES, MERGES, MERGES[:-1])):
        folder = with_two_tokenizer_files(save(reference("roberta"), tmp_path / str(number) / "model"), merges)
        ids.append(plan_checkpoint(str(folder), (), tmp_path).run.id)
    assert ids[0] == ids[1] != ids[2]


@pytest.mark.parametrize(
    ("config", "expected"),
    [
        ({"model_type": "xlm-roberta", "type_vocab_size": 7}, "model_type: 'xlm-roberta' is not supported"),
        ({"model_type": ["bert"]}, "model_type: ['bert'] is not supported"),
        ({"hidden_act": "relu"}, "hidden_act: 'relu' is not supported"),
        ({"is_decoder": True, "add_cross_attention": True}, "add_cross_attention: "),
        ({"attention_probs_dropout_prob": 0.2}, "different dropout rates"),
        ({"layer_norm_eps": None}, "norm_eps"),
        ({"model_type": "roberta", "pad_token_id": None}, "pad_token_id: null"),
        ({"num_hidden_layers": 3}, "layer.2.attention.output.LayerNorm.bias is missing"),
        ({"intermediate_size": 96}, "has shape (64,), but config.json implies (96,)"),
        ({"vocab_size": 20}, "the model embeds 20"),
    ],
)
def test_an_unsupported_or_wrong_configuration_is_refused_by_key(tmp_path, config, expected):
    assert expected in refusal(imported, save(reference(), tmp_path / "model", **config))


class RunsCode:
    def __reduce__(self):
        return exec, ("raise SystemExit('code in a checkpoint was run')",)


def test_unusable_weights_are_refused_and_nothing_is_made(tmp_path):
    for name, value, expected in (
        ("cls.predictions.transform.dense.bias", torch.full((32,), torch.nan), "has non-finite values"),
        ("cls.predictions.decoder.weight", torch.ones(len(WORDS), 32), "decoder has weights of its own"),
    ):
        folder = save(reference(), tmp_path / name)
        pickle_weights(folder, load_file(folder / "model.safetensors") | {name: value})
        assert expected in refusal(imported, folder)
    (folder / "pytorch_model.bin").write_bytes(pickle.dumps({"bert.x": RunsCode()}, protocol=2))
    assert "do not load as tensors alone" in refusal(imported, folder) and not (tmp_path / "runs").exists()


def test_an_incomplete_tokenizer_is_refused(tmp_path):
    folder = save(reference("roberta"), tmp_path / "model")
    (folder / "tokenizer.json").write_text((folder / "tokenizer.json").read_text().replace("<mask>", "<masked>"))
    assert "has no <mask>" in refusal(imported, folder)
    (with_two_tokenizer_files(folder) / "merges.txt").unlink()
    assert "without its merges" in refusal(imported, folder)
    (folder / "vocab.json").unlink()
    assert "no tokenizer" in refusal(imported, folder)


OPEN_EACH_LINE = """
import sys
from actbench.training.hf.pretrained import open_checkpoint
for line in sys.stdin:
    try:
        print(open_checkpoint(line.strip()).reference, flush=True)
    except Exception as error:
        print(repr(error), flush=True)
"""


@pytest.mark.slow
def test_a_supported_model_is_downloaded_at_its_commit_and_then_works_offline(tmp_path, monkeypatch):
    """The hub's client reads its address on import, so the downloads need a new process."""
    files = {path.name: path.read_bytes() for path in save(reference(), tmp_path / "model").iterdir()}
    log = (tmp_path / "stderr").open("w")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log, "text": True}
    with (
        log,
        HubStandIn({**files, "config.json": b'{"model_type": "t5"}'}, commit="f" * 40, kind="models") as hub,
        subprocess.Popen([sys.executable, "-c", OPEN_EACH_LINE], env=hub.environment(tmp_path), **pipes) as client,
    ):

        def download(name):
            print(name, file=client.stdin, flush=True)
            return client.stdout.readline().strip()

        assert "'t5' is not supported" in download("org/name") and "safetensors" not in str(hub.requests)
        assert "100%" not in (tmp_path / "stderr").read_text(), "only weights have a progress bar"
        huge = json.loads(files["config.json"]) | {"hidden_size": 2**20}
        hub.files, hub.commit = {**files, "config.json": json.dumps(huge).encode()}, "e" * 40
        assert "this machine has" in download("org/name") and "safetensors" not in str(hub.requests)
        hub.files, hub.commit = {**files, "pytorch_model.bin": b"not needed"}, COMMIT
        assert download("org/name") == f"org/name@{COMMIT}" and "pytorch_model" not in str(hub.requests)
        progress = (tmp_path / "stderr").read_text()
        assert "100%" in progress and download("org/name") == f"org/name@{COMMIT}"
        assert (tmp_path / "stderr").read_text() == progress, "cached files have no progress bar"
        assert "not found on the hub" in download("org/other") and "no revision 'v9'" in download("org/name@v9")
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "hf" / "hub"))
    facts = open_checkpoint("org/name").facts()
    assert (facts["commit"], facts["licence"]) == (COMMIT, "apache-2.0") and "model.safetensors" in facts["sha256"]
    assert "the hub cannot be reached" in refusal(open_checkpoint, "org/other")
