"""A model with swapped activations is saved, loaded again, resumed by Hugging Face's Trainer, and drawn."""

import copy
import json
import os
import re
import subprocess
import sys

import pytest
import torch
from peft import LoraConfig, get_peft_model
from safetensors.torch import load_file, save_file
from tokenizers import Tokenizer, models, pre_tokenizers
from torch.distributed.fsdp import fully_shard
from transformers import (
    AutoModel,
    AutoModelForCausalLM,
    BloomConfig,
    PreTrainedTokenizerFast,
    Trainer,
    TrainingArguments,
)

import actbench
from actbench.activations import create
from actbench.activations.swapping.record import RECORD
from actbench.errors import BadInput
from support.faults import refusal
from support.foreign_models import TRANSFORMERS, Gpt, build, logits, token_ids, train
from support.paths import ROOT

MINE = """
import torch
from torch import nn

class Act(nn.Module):
    def __init__(self, d_mlp):
        super().__init__()
        self.norm = nn.LayerNorm(d_mlp)
        self.slope = nn.Parameter(torch.tensor(1.0))

    def forward(self, x):
        return self.norm(x * torch.sigmoid(self.slope * x))
"""
LOAD = """
import actbench, torch
from safetensors.torch import load_file
from support.foreign_models import Gpt, token_ids

model, state = Gpt().eval(), load_file("model.safetensors")
actbench.restore(model, state, trust_code=True).load_state_dict(state)
assert torch.equal(model(token_ids()), torch.load("logits.pt"))
"""
LOAD_ELSEWHERE = """
import peft, pytest, torch
from transformers import AutoModelForCausalLM, BloomForCausalLM

for cls in (AutoModelForCausalLM, BloomForCausalLM):
    with pytest.raises(ValueError, match="actbench.restore"):
        cls.from_pretrained("swapped")
with pytest.raises(ValueError, match="actbench.restore"):
    peft.PeftModel.from_pretrained(BloomForCausalLM.from_pretrained("base"), "adapter")

import actbench

ids, expected = torch.load("expected.pt")
model = AutoModelForCausalLM.from_pretrained("swapped")
torch.testing.assert_close(actbench.restore(model, "swapped")(ids).logits, expected)
"""


def trained(kind, activation="raf", **options):
    model, batch = build(kind)
    actbench.swap(model, activation, sample=batch, **options)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=1e-3, activation_lr=1e-2)), steps=2)
    return model, batch


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "activation"), [*((kind, "prelu") for kind in TRANSFORMERS), ("gpt2", "raf"), ("gpt2", "relu2")]
)
def test_a_loaded_model_raises_until_restore_brings_its_activations_back(kind, activation, tmp_path):
    model, batch = trained(kind, activation)
    model.save_pretrained(tmp_path, max_shard_size="20KB")
    loaded, report = type(model).from_pretrained(tmp_path, output_loading_info=True)
    assert any("needs_actbench_restore" in key for key in report["unexpected_keys"])
    for module in (loaded, loaded.base_model):
        assert "actbench.restore" in refusal(module, **batch)
    assert "actbench.restore" in refusal(loaded.save_pretrained, tmp_path / "again")
    actbench.restore(loaded, tmp_path)
    torch.testing.assert_close(logits(loaded, batch), logits(model, batch))


@pytest.mark.slow
def test_a_program_without_actbench_cannot_load_it_and_is_told_how(tmp_path):
    """Bloom's config does not name its activation."""
    config = BloomConfig(vocab_size=50, hidden_size=16, n_layer=2, n_head=2, initializer_range=0.3)
    model = AutoModelForCausalLM.from_config(config).eval()
    model.save_pretrained(tmp_path / "base")
    actbench.swap(model.transformer, "relu2")
    model.save_pretrained(tmp_path / "swapped")
    torch.save([token_ids(), model(token_ids()).logits.detach()], tmp_path / "expected.pt")
    get_peft_model(model, LoraConfig(task_type="CAUSAL_LM")).save_pretrained(tmp_path / "adapter")
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    subprocess.run([sys.executable, "-c", LOAD_ELSEWHERE], check=True, cwd=tmp_path, env=environment)


@pytest.mark.parametrize(
    ("kind", "name", "options", "configured", "needs_restore"),
    [
        ("llama", "swiglu", {}, "silu", False),
        ("llama", "relu2", {}, "relu2", False),
        ("llama", "geglu", {}, "silu", True),
        ("llama", "bounded_swiglu", {}, "silu", True),
        ("llama", "silu", {"from_scratch": True, "plain_blocks": True}, "silu", True),
        ("llama", "relu2", {"where": "*.0.*"}, "relu2", True),
        ("bert", "relu2", {}, "relu2", True),  # the config would change the head's function too
    ],
)
def test_restore_is_needed_unless_the_config_describes_the_model(
    kind, name, options, configured, needs_restore, tmp_path
):
    model, batch = build(kind)
    actbench.swap(model, name, **options)
    model.config.hidden_act = configured
    model.save_pretrained(tmp_path)
    loaded = type(model).from_pretrained(tmp_path)
    if needs_restore:
        assert "actbench.restore" in refusal(loaded, **batch)
    else:
        torch.testing.assert_close(logits(loaded, batch), logits(model, batch))


def test_a_baseline_that_shares_the_config_is_saved_and_loaded_as_ever(tmp_path):
    model, batch = build("gpt2")
    baseline = type(model)(model.config).eval()
    actbench.swap(model, "relu2")
    for each in (model, baseline):
        each.save_pretrained(tmp_path)
    assert torch.equal(logits(type(model).from_pretrained(tmp_path), batch), logits(baseline, batch))


@pytest.mark.slow
def test_a_model_is_restored_without_its_head(tmp_path):
    model, batch = trained("llama")
    model.save_pretrained(tmp_path)
    loaded = actbench.restore(AutoModel.from_pretrained(tmp_path), tmp_path)
    torch.testing.assert_close(logits(loaded, batch), logits(model.model, batch))


@pytest.mark.slow
def test_a_new_process_restores_it_and_runs_a_users_file_only_if_that_is_trusted(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.py").write_text(MINE)
    model, batch = trained("by_hand", "mine.py:Act")
    actbench.swap(model, "raf", sample=batch, where="head.1")
    save_file(model.state_dict(), "model.safetensors")
    torch.save(logits(model, batch).detach(), "logits.pt")
    with pytest.raises(BadInput, match=r"mine\.py:Act.*trust_code=True"):
        actbench.restore(Gpt(), "model.safetensors")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(ROOT), str(ROOT / "tests")])}
    subprocess.run([sys.executable, "-c", LOAD], check=True, env=environment)


def test_a_folder_without_a_mark_is_not_saved_without_its_coefficients(tmp_path):
    model, batch = build("gpt2")
    actbench.swap(model, "raf", sample=batch)
    model.save_pretrained(tmp_path)
    (tmp_path / "swapped_activations.txt").unlink()
    model.config.save_pretrained(tmp_path)
    loaded = AutoModelForCausalLM.from_pretrained(tmp_path)
    assert "would lose them" in refusal(loaded.save_pretrained, tmp_path)
    actbench.restore(loaded, tmp_path).save_pretrained(tmp_path / "again")


def test_a_path_in_the_home_folder_loads_again_and_keeps_the_tensors_shapes(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (file := tmp_path / "mine.py").write_text(MINE)
    model, batch = build("llama")
    actbench.swap(model, f"{file}:Act", sample=batch)
    state = model.state_dict()
    model.load_state_dict(state)
    restored = actbench.restore(build("llama")[0], state, trust_code=True).state_dict()
    assert all(restored[key].shape == tensor.shape for key, tensor in state.items())


def test_a_folder_names_no_home_folder_and_refuses_an_edited_function(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (file := tmp_path / "mine.py").write_text(MINE)
    model, batch = build("gpt2")
    actbench.swap(model, f"{file}:Act", from_scratch=True)
    file.write_text(MINE.replace("sigmoid", "tanh"))  # while the model trains
    model.save_pretrained(folder := tmp_path / "saved")

    def restored(**trust):
        return actbench.restore(AutoModelForCausalLM.from_pretrained(folder), folder, **trust)

    assert "names: ~/mine.py:Act" in refusal(restored)
    assert "has been edited" in refusal(restored, trust_code=True)
    weights = folder / "model.safetensors"
    assert "has been edited" in refusal(lambda: actbench.restore(build("gpt2")[0], weights, trust_code=True))
    file.write_text(f"# a comment changes nothing\n{MINE}")
    torch.testing.assert_close(logits(restored(trust_code=True), batch), logits(model, batch))


def test_a_folder_refuses_a_function_whose_helper_module_was_edited(tmp_path):
    (helper := tmp_path / "shapes.py").write_text("def shape(x):\n    return x * x.sigmoid()\n")
    (file := tmp_path / "mine.py").write_text("import shapes\n\ndef act(x):\n    return shapes.shape(x)\n")
    model, _ = build("gpt2")
    actbench.swap(model, f"{file}:act", from_scratch=True)
    model.save_pretrained(folder := tmp_path / "saved")
    actbench.restore(build("gpt2")[0], folder, trust_code=True)
    helper.write_text("def shape(x):\n    return x.relu()\n")
    assert "shapes.py has been edited" in refusal(actbench.restore, build("gpt2")[0], folder, trust_code=True)


@pytest.mark.slow
def test_saved_coefficients_are_the_formulas_own_and_decide():
    model, _ = trained("by_hand")
    raf, state = model.blocks[0].mlp[1], model.state_dict()
    state["blocks.0.mlp.1.numerator"] = 2 * state["blocks.0.mlp.1.numerator"]
    own = {name: state[f"blocks.0.mlp.1.{name}"].tolist() for name in ("numerator", "denominator")}
    plain, x = create("raf", **own, range=raf.range, outside="linear"), torch.linspace(-20, 20, 41)
    torch.testing.assert_close(2 * raf(x), plain(x))
    model.load_state_dict(state)
    torch.testing.assert_close(raf(x), plain(x))


@pytest.mark.slow
def test_a_state_dict_fits_a_model_that_was_swapped_on_another_sample():
    model, batch = trained("by_hand")
    other = Gpt().eval()
    actbench.swap(other, "raf", range=(-7, 7))  # as if its inputs had been larger
    other.load_state_dict(model.state_dict())
    assert torch.equal(logits(other, batch), logits(model, batch))


def test_a_state_dict_fits_no_model_with_another_activation():
    state, model = trained("by_hand", "relu2")[0].state_dict(), Gpt()
    with pytest.raises(RuntimeError, match="needs_actbench_restore"):
        model.load_state_dict(state)
    actbench.swap(model, "silu")
    with pytest.raises(RuntimeError, match="was saved as relu2, but is silu"):
        model.load_state_dict(state, strict=False)
    with pytest.raises(BadInput, match="holds no swapped activation"):
        actbench.restore(model, Gpt().state_dict())


@pytest.mark.slow
def test_the_state_dict_has_the_parameters_and_buffers_in_shapes_that_no_sample_changes():
    model, other = trained("by_hand")[0], Gpt(torch.nn.SiLU())
    other.tokens.weight.data *= 10
    actbench.swap(other, "raf", sample=token_ids())
    assert other.blocks[0].mlp[1].range != model.blocks[0].mlp[1].range
    shapes = {name: tensor.shape for name, tensor in [*model.named_parameters(), *model.named_buffers()]}
    assert {name: tensor.shape for name, tensor in other.state_dict().items()} == shapes


@pytest.mark.slow
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_an_average_of_state_dicts_loads(dtype):
    model, batch = trained("by_hand")
    early = copy.deepcopy(model.state_dict())
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=1e-3)))
    late = model.state_dict()
    average = {key: (0.3 * early[key] + 0.699 * late[key]).to(dtype).to(late[key].dtype) for key in late}
    model.load_state_dict(average)
    for raf in (model.blocks[0].mlp[1], actbench.restore(Gpt(), average).blocks[0].mlp[1]):
        torch.testing.assert_close(raf.numerator, average["blocks.0.mlp.1.numerator"])
        assert raf.swap_coordinates.offset.any()  # a figure still shows where it started


def test_the_parameters_and_buffers_load_as_a_state_dict():
    model, batch = trained("by_hand", "prelu")
    model.load_state_dict(model.state_dict())
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0)))
    before = logits(model, batch)
    model.load_state_dict(dict([*model.named_parameters(), *model.named_buffers()]))
    assert torch.equal(logits(model, batch), before)


def test_an_average_of_different_activations_is_refused():
    first, second = (trained("by_hand", name)[0].state_dict() for name in ("gelu", "relu"))
    with pytest.raises(BadInput, match="swapped with the same activation"):
        actbench.restore(Gpt(), {key: (first[key] + second[key]) / 2 for key in first})


def test_the_record_of_an_earlier_release_is_read():
    model, batch = trained("by_hand", "prelu", where="blocks.0.*")
    record = {"slot": "blocks.0.mlp.1", "name": "prelu", "options": {}, "fitted": {}, "width": 24}
    state = model.state_dict()
    state[f"blocks.0.mlp.1.{RECORD}"] = torch.tensor(list(json.dumps(record).encode()), dtype=torch.uint8)
    loaded = actbench.restore(Gpt().eval(), state)
    loaded.load_state_dict(state)
    assert torch.equal(logits(loaded, batch), logits(model, batch))


@pytest.mark.slow
@pytest.mark.parametrize("assign", [True, False])
def test_a_checkpoint_loads_into_a_model_on_the_meta_device(assign):
    model, batch = trained("by_hand")
    loaded = actbench.restore(Gpt().eval().to("meta"), model.state_dict())
    assert all(parameter.is_meta for parameter in loaded.parameters())
    if not assign:
        loaded.to_empty(device="cpu")
    loaded.load_state_dict(model.state_dict(), assign=assign)
    assert torch.equal(logits(loaded, batch), logits(model, batch))


def test_a_copy_of_torchs_decoder_layer_keeps_its_function_after_a_figure(tmp_path):
    layer, x = torch.nn.TransformerDecoderLayer(4, 1, 12).eval(), torch.randn(3, 4)
    actbench.swap(layer, "mish")
    actbench.plot_activations(layer, tmp_path / "figure.svg", sample=(x, x))
    assert torch.equal(copy.deepcopy(layer)(x, x), layer(x, x))


@pytest.mark.slow
def test_a_copy_learns_apart_from_its_original():
    model, batch = trained("by_hand")
    before, copied = logits(model, batch), copy.deepcopy(model)
    train(copied, batch, torch.optim.AdamW(actbench.parameter_groups(copied, lr=0)), steps=1)
    assert torch.equal(logits(model, batch), before) and not torch.equal(logits(copied, batch), before)


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "own_optimizer"), [("llama", True), ("llama", False), ("gpt_neox", True)])
def test_the_trainer_trains_the_functions_and_resumes_exactly(kind, own_optimizer, tmp_path):
    def fit(folder, sample, checkpoint=None):
        model, _ = build(kind)
        if checkpoint and kind == "gpt_neox":  # the Trainer alone does not find all of its weights
            model = actbench.restore(type(model).from_pretrained(checkpoint), checkpoint)
        else:
            actbench.swap(model, "raf", sample=sample)
        optimizer = torch.optim.AdamW(actbench.parameter_groups(model, lr=1e-3)) if own_optimizer else None
        settings = {"max_steps": 4, "save_steps": 2, "per_device_train_batch_size": 2}
        arguments = TrainingArguments(folder, use_cpu=True, disable_tqdm=True, **settings)
        examples = [{"input_ids": ids, "labels": ids} for ids in token_ids()]
        Trainer(model, arguments, train_dataset=examples, optimizers=(optimizer, None)).train(checkpoint)
        return load_file(folder / "checkpoint-4" / "model.safetensors")

    halfway = tmp_path / "whole" / "checkpoint-2"
    whole = fit(tmp_path / "whole", token_ids())
    resumed = fit(tmp_path / "resumed", token_ids(seed=5), str(halfway))
    torch.testing.assert_close(resumed, whole, rtol=0, atol=0)
    key = next(key for key in whole if key.endswith(".numerator"))
    assert not torch.equal(whole[key], load_file(halfway / "model.safetensors")[key])


@pytest.mark.slow
def test_the_learned_functions_are_drawn(tmp_path):
    model, batch = trained("t5", "poly_norm")
    before = logits(model, batch)
    actbench.plot_activations(model, tmp_path / "learned.svg", sample=batch)
    text = (tmp_path / "learned.svg").read_text()
    assert all(words in text for words in ("Layer 1, encoder", "Layer 1, decoder", "before training"))
    assert torch.equal(logits(model, batch), before)
    with pytest.raises(BadInput, match="no swapped activation"):
        actbench.plot_activations(Gpt(), tmp_path / "none.svg")


@pytest.fixture
def mesh(monkeypatch):
    """A process group of this process alone."""
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo0" if sys.platform == "darwin" else "lo")
    torch.distributed.init_process_group("gloo", store=torch.distributed.HashStore(), rank=0, world_size=1)
    yield torch.distributed.init_device_mesh("cpu", (1,))
    torch.distributed.destroy_process_group()


@pytest.mark.parametrize("wrap", [torch.nn.parallel.DistributedDataParallel, fully_shard])
def test_coefficients_that_the_ranks_would_not_share_are_refused(wrap, mesh):
    model = wrap(Gpt(), mesh=mesh) if wrap is fully_shard else wrap(Gpt())
    assert "swap before" in refusal(actbench.swap, model, "prelu")


@pytest.mark.slow
def test_the_manuals_python_works(tmp_path, monkeypatch, mesh):
    """A tiny model in a folder stands in for the published one of that name."""
    monkeypatch.chdir(tmp_path)
    tokenizer = Tokenizer(models.WordLevel({"?": 0, "The": 1, "river": 2}, unk_token="?"))
    tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    PreTrainedTokenizerFast(tokenizer_object=tokenizer).save_pretrained("distilbert/distilgpt2")
    build("gpt2")[0].save_pretrained("distilbert/distilgpt2")
    page = (ROOT / "docs/swap.md").read_text()
    names = {}
    exec("".join(re.findall(r"```python\n(.*?)```", page, flags=re.DOTALL)), names)
    assert (tmp_path / "learned.svg").exists()

    model, batch = build("gpt2")
    names["swap_and_shard"](model, batch, mesh)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=1e-3)), steps=2)
    offset = model.transformer.h[0].mlp.act.swap_coordinates.offset.full_tensor()
    assert model.dtype == torch.bfloat16 and offset.dtype == torch.float32 and offset.any()
