"""With peft, in either order, the coefficients learn and come back, or a warning says what to write."""

import copy

import pytest
import torch
from peft import LoraConfig, PeftModel, get_peft_model

import actbench
from support.faults import refusal
from support.foreign_models import build, logits, train

pytestmark = pytest.mark.filterwarnings("error:.*swapped activations")
ADVICE = r'modules_to_save=\["act_fn"\]'


def with_lora(model, target="up_proj", **settings):
    return get_peft_model(model, LoraConfig(r=2, target_modules=[target], **settings))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*unexpected adapter keys")  # where `restore` comes last
@pytest.mark.parametrize("swap_first", [True, False])
@pytest.mark.parametrize(("kind", "target", "saved"), [("llama", "up_proj", "act_fn"), ("by_hand", "qkv", "mlp.1")])
def test_coefficients_in_modules_to_save_learn_and_come_back(kind, target, saved, swap_first, tmp_path):
    model, batch = build(kind)
    if swap_first:
        actbench.swap(model, "raf", sample=batch)
    model = with_lora(model, target, modules_to_save=[saved]).eval()
    if not swap_first:
        assert len(actbench.swap(model, "raf", sample=batch).replaced) == 2
    before = logits(model, batch)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0, activation_lr=0.02)))
    after = logits(model, batch)
    assert not torch.allclose(after, before, atol=1e-3)

    model.save_pretrained(tmp_path)
    loaded = PeftModel.from_pretrained(actbench.restore(build(kind)[0], tmp_path), tmp_path)
    restored_last = actbench.restore(PeftModel.from_pretrained(build(kind)[0], tmp_path), tmp_path)
    for each in (loaded, restored_last, model.merge_and_unload()):
        torch.testing.assert_close(logits(each, batch), after)


def save_adapter(folder, activation, saved="act_fn", swap_first=False):
    """Trains and saves an adapter for the Llama, and returns its logits."""
    model, batch = build("llama")
    if swap_first:
        actbench.swap(model, activation)
    model = with_lora(model, "q_proj", modules_to_save=[saved])
    if not swap_first:
        actbench.swap(model, activation)
    train(model, batch, torch.optim.AdamW(actbench.parameter_groups(model, lr=0.01, activation_lr=0.02)), steps=1)
    model.save_pretrained(folder)
    return logits(model, batch)


@pytest.mark.slow
@pytest.mark.parametrize("swap_first", [True, False])
@pytest.mark.parametrize(("activation", "saved"), [("prelu", "act_fn"), ("relu2", "act_fn"), ("prelu", "mlp")])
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


def test_an_adapter_that_transformers_loads_leaves_the_base_model_too(tmp_path):
    adapted = save_adapter(tmp_path, "prelu")
    model, batch = build("llama")
    before = logits(model, batch)
    actbench.restore(model, tmp_path).load_adapter(str(tmp_path))
    torch.testing.assert_close(logits(model, batch), adapted)
    model.disable_adapters()
    assert torch.equal(logits(model, batch), before)


@pytest.mark.slow
@pytest.mark.parametrize("saved", ["act_fn", "mlp"])
def test_each_further_adapter_brings_its_own_activations(saved, tmp_path):
    expected = {name: save_adapter(tmp_path / name, name, saved) for name in ("prelu", "xielu")}
    base, batch = build("llama")
    model = PeftModel.from_pretrained(actbench.restore(base, tmp_path / "prelu"), tmp_path / "prelu", "prelu")
    assert not model.load_adapter(tmp_path / "xielu", "xielu").unexpected_keys
    assert not any(parameter.requires_grad for parameter in model.parameters())
    for name, adapted in expected.items():
        model.set_adapter(name)
        torch.testing.assert_close(logits(model, batch), adapted)


def test_a_restore_among_several_adapters_says_which_one_it_changes(tmp_path):
    save_adapter(tmp_path, "relu2")
    model = PeftModel.from_pretrained(actbench.restore(build("llama")[0], tmp_path), tmp_path)
    model.load_adapter(tmp_path, "second")
    with pytest.warns(UserWarning, match="several adapters"):
        actbench.restore(model, tmp_path)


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


@pytest.mark.parametrize("activation", ["prelu", "relu2"])
def test_a_swap_after_lora_says_what_to_write(activation):
    with pytest.warns(UserWarning, match=ADVICE):
        actbench.swap(with_lora(build("llama")[0]), activation)


def test_the_advice_names_no_other_module():
    with pytest.warns(UserWarning, match=r'modules_to_save=\["mlp.1"\]'):
        actbench.swap(with_lora(build("by_hand")[0], "qkv"), "relu")


@pytest.mark.parametrize("thawed", [False, True])
def test_lora_after_a_swap_says_what_to_write_whoever_makes_the_optimiser(thawed):
    base, batch = build("llama")
    actbench.swap(base, "prelu")
    base(**batch)
    model = with_lora(base, task_type="CAUSAL_LM")
    for layer in base.model.layers:
        layer.mlp.act_fn.requires_grad_(thawed)
    with pytest.warns(UserWarning, match=ADVICE):
        actbench.parameter_groups(model, lr=1e-3)
    with pytest.warns(UserWarning, match=ADVICE):
        model(**batch)


def test_frozen_coefficients_are_reported_only_where_something_else_learns():
    model, batch = build("by_hand")
    actbench.swap(model, "prelu")
    model.requires_grad_(False)(**batch)
    model.head.requires_grad_()
    with pytest.warns(UserWarning, match="are frozen"):
        actbench.parameter_groups(model, lr=1e-3)
