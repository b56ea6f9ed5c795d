"""With peft, in either order, the coefficients learn and come back."""

import copy

import pytest
import torch
from peft import LoraConfig, PeftModel, get_peft_model

import actbench
from support.faults import refusal
from support.foreign_models import build, logits, train

pytestmark = pytest.mark.filterwarnings("error:.*swapped activations")


def with_lora(model, target="up_proj", **settings):
    return get_peft_model(model, LoraConfig(r=2, target_modules=[target], **settings))


@pytest.mark.slow
@pytest.mark.parametrize("swap_first", [True, False])
@pytest.mark.parametrize(
    ("kind", "settings"),
    [
        ("llama", {"target_modules": ["up_proj"], "task_type": "CAUSAL_LM"}),
        ("llama", {"target_modules": ["up_proj"], "modules_to_save": ["act_fn"]}),
        ("by_hand", {"target_modules": ["qkv"]}),
        ("by_hand", {"target_modules": ["qkv"], "modules_to_save": ["mlp.1"]}),
        ("mixtral", {"target_modules": "all-linear"}),  # peft wraps the stack of experts
    ],
)
def test_coefficients_learn_and_come_back(kind, settings, swap_first, tmp_path):
    model, batch = build(kind)
    if swap_first:
        actbench.swap(model, "swish_beta", sample=batch)
    reference = logits(model, batch)
    model = get_peft_model(model, LoraConfig(r=2, **settings)).eval()
    if not swap_first:
        assert len(actbench.swap(model, "swish_beta", sample=batch).replaced) == 2
    before = logits(model, batch)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0, activation_lr=0.02)))
    after = logits(model, batch)
    assert not torch.allclose(after, before, atol=1e-3)
    with model.disable_adapter():
        torch.testing.assert_close(logits(model, batch), reference)

    model.save_pretrained(tmp_path)
    loaded = PeftModel.from_pretrained(actbench.restore(build(kind)[0], tmp_path), tmp_path)
    not_restored = PeftModel.from_pretrained(build(kind)[0], tmp_path)
    restored_last = actbench.restore(PeftModel.from_pretrained(build(kind)[0], tmp_path), tmp_path)
    for each in (loaded, not_restored, restored_last, model.merge_and_unload()):
        torch.testing.assert_close(logits(each, batch), after)
    if kind != "by_hand":
        merged = loaded.merge_and_unload()
        merged.save_pretrained(tmp_path / "merged")
        merged = actbench.restore(type(merged).from_pretrained(tmp_path / "merged"), tmp_path / "merged")
        torch.testing.assert_close(logits(merged, batch), after)


def save_adapter(folder, activation, saved=None, swap_first=False):
    """Trains and saves an adapter for the Llama, and returns its logits."""
    model, batch = build("llama")
    if swap_first:
        actbench.swap(model, activation)
    model = with_lora(model, "q_proj", modules_to_save=saved and [saved])
    if not swap_first:
        actbench.swap(model, activation)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0.01, activation_lr=0.02)), steps=1)
    model.save_pretrained(folder)
    return logits(model, batch)


@pytest.mark.slow
@pytest.mark.parametrize("swap_first", [True, False])
@pytest.mark.parametrize(("activation", "saved"), [("prelu", "act_fn"), ("relu2", None), ("prelu", "mlp")])
def test_a_loaded_adapter_leaves_the_base_model_as_it_was(activation, saved, swap_first, tmp_path):
    adapted = save_adapter(tmp_path, activation, saved, swap_first)
    base, batch = build("llama")
    before, keys = logits(base, batch), base.state_dict().keys()
    model = PeftModel.from_pretrained(actbench.restore(base, tmp_path), tmp_path)
    assert copy.deepcopy(model).unload().state_dict().keys() == keys
    with model.disable_adapter():
        assert torch.equal(logits(model, batch), before)
    torch.testing.assert_close(logits(model, batch), adapted)


@pytest.mark.slow
@pytest.mark.parametrize("own", ["swapped", "function"])
def test_the_base_model_keeps_whatever_function_it_has(own, tmp_path):
    save_adapter(tmp_path, "prelu")
    base, batch = build("llama")
    if own == "swapped":
        actbench.swap(base, "swish_beta")
    else:
        del base.model.layers[0].mlp.act_fn
        base.model.layers[0].mlp.act_fn = torch.tanh
    before = logits(base, batch)
    model = PeftModel.from_pretrained(actbench.restore(base, tmp_path), tmp_path)
    with model.disable_adapter():
        assert torch.equal(logits(model, batch), before)


@pytest.mark.parametrize("saved", [None, "act_fn"])
def test_an_adapter_that_transformers_loads_leaves_the_base_model_too(saved, tmp_path):
    adapted = save_adapter(tmp_path, "prelu", saved)
    model, batch = build("llama")
    before = logits(model, batch)
    actbench.restore(model, tmp_path).load_adapter(str(tmp_path))
    torch.testing.assert_close(logits(model, batch), adapted)
    model.disable_adapters()
    assert torch.equal(logits(model, batch), before)


@pytest.mark.slow
@pytest.mark.parametrize("saved", [None, "act_fn", "mlp"])
def test_each_further_adapter_brings_its_own_activations(saved, tmp_path):
    expected = {name: save_adapter(tmp_path / name, name, saved) for name in ("prelu", "xielu")}
    base, batch = build("llama")
    model = PeftModel.from_pretrained(actbench.restore(base, tmp_path / "prelu"), tmp_path / "prelu", "prelu")
    assert not model.load_adapter(tmp_path / "xielu", "xielu").unexpected_keys
    assert not any(parameter.requires_grad for parameter in model.parameters())
    for name, adapted in expected.items():
        model.set_adapter(name)
        torch.testing.assert_close(logits(model, batch), adapted)


def test_a_restore_among_several_adapters_is_refused(tmp_path):
    save_adapter(tmp_path, "relu2")
    model = PeftModel.from_pretrained(actbench.restore(build("llama")[0], tmp_path), tmp_path)
    model.load_adapter(tmp_path, "second")
    assert "several adapters" in refusal(actbench.restore, model, tmp_path)


def test_a_further_adapter_runs_only_code_that_was_trusted(write, tmp_path):
    for name in ("known", "unknown"):
        file = write("def act(x):\n    return x * x.tanh()\n", f"{name}.py")
        save_adapter(tmp_path / name, f"{file}:act")
    base = actbench.restore(build("llama")[0], tmp_path / "known", trust_code=True)
    model = PeftModel.from_pretrained(base, tmp_path / "known")
    assert not model.load_adapter(tmp_path / "known", "again").unexpected_keys
    assert "trust_code=True" in refusal(model.load_adapter, tmp_path / "unknown", "other")


def test_a_figure_shows_only_the_adapters_functions(tmp_path):
    model, batch = build("llama")
    actbench.swap(model, "prelu")
    actbench.plot_activations(with_lora(model, modules_to_save=["act_fn"]), tmp_path / "figure.svg", sample=batch)
    text = (tmp_path / "figure.svg").read_text()
    assert "Layer 2" in text and "original" not in text


def test_an_adapter_that_transformers_loads_raises_until_it_is_restored(tmp_path):
    adapted = save_adapter(tmp_path, "prelu")
    model, batch = build("llama")
    model.load_adapter(str(tmp_path))
    assert "actbench.restore" in refusal(model, **batch)
    torch.testing.assert_close(logits(actbench.restore(model, tmp_path), batch), adapted)


def test_a_resumed_adapter_keeps_the_coefficients_that_the_optimiser_holds(tmp_path):
    adapted = save_adapter(tmp_path, "prelu")
    base, batch = build("llama")
    model = with_lora(base, "q_proj")
    actbench.swap(model, "prelu")
    parameters = set(model.parameters())
    model.load_adapter(tmp_path, "default", is_trainable=True)
    assert set(model.parameters()) == parameters
    torch.testing.assert_close(logits(model, batch), adapted)


def test_an_adapter_without_activations_loads_into_a_swapped_model(tmp_path):
    with_lora(build("llama")[0]).save_pretrained(tmp_path)
    model, batch = build("llama")
    actbench.swap(model, "prelu")
    swapped = logits(model, batch)
    assert torch.equal(logits(PeftModel.from_pretrained(model, tmp_path, is_trainable=True), batch), swapped)


def test_frozen_coefficients_are_reported_only_where_something_else_learns():
    model, batch = build("by_hand")
    actbench.swap(model, "prelu")
    model.requires_grad_(False)(**batch)
    model.head.requires_grad_()
    with pytest.warns(UserWarning, match="are frozen"):
        actbench.parameter_groups(model, lr=1e-3)


def test_an_adapter_may_hold_whole_blocks_whose_matrices_have_changed(tmp_path):
    base, batch = build("llama")
    model = with_lora(base, "q_proj", modules_to_save=["mlp"])
    reference = logits(model, batch)
    assert len(actbench.swap(model, "relu2").replaced) == 2
    base.model.layers[0].mlp.gate_proj.weight.data *= 2
    with model.disable_adapter():
        assert torch.equal(logits(model, batch), reference)
    model.save_pretrained(tmp_path)
    loaded = PeftModel.from_pretrained(actbench.restore(build("llama")[0], tmp_path), tmp_path)
    torch.testing.assert_close(logits(loaded, batch), logits(model, batch))
